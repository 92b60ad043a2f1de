/* test_elections.c -- each rule for leaders and in-sync replicas, with a scenario that needs it.
 *
 * The tests use one partition. After each step, `state` gives its leader and its in-sync, eligible
 * and doubtful replicas: "1 isr 1,2 eligible 3 doubtful".
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "fixture.h"
#include "lib/base/buffer.h"

enum { NODES = 8 };

static const uint8_t topic_id[16] = {1};

struct world {
    struct catalog catalog;
    uint64_t index;
    uint64_t incarnations[NODES]; /* of the processes, 0: none was started */
    bool syncs[NODES];   /* what the next registration says about the default flush.policy */
    bool empty_unlisted; /* likewise */
    bool stays_durable;  /* what the next alteration says */
    uint32_t level;      /* that the nodes support; 0: CATALOG_LEVEL */
    char text[128];
};

/* ---- commands ------------------------------------------------------------------------------ */

static int apply(struct world *w, uint8_t *command, size_t len)
{
    struct catalog_image *next;
    struct sti_err err;
    int verdict = STI_OK;

    assert_non_null(command);
    assert_int_equal(
        catalog_apply(w->catalog.image, w->index + 1, command, len, &next, &verdict, &err), STI_OK);

    w->index++;
    free(command);
    catalog_publish(&w->catalog, next);
    return verdict;
}

/* A process registers that knows of one before it. */
static int join(struct world *w, int32_t id, enum catalog_node_end end, uint8_t disk,
                uint64_t known, uint64_t seen)
{
    struct catalog_node node = {.id = id,
                                .disk_id = {disk},
                                .incarnation = w->incarnations[id],
                                .syncs = w->syncs[id],
                                .level = w->level != 0 ? w->level : CATALOG_LEVEL,
                                .address = "",
                                .rack = "",
                                .version = ""};
    const struct catalog_register reg = {.node = &node,
                                         .known = &known,
                                         .known_count = 1,
                                         .empty_unlisted = w->empty_unlisted,
                                         .end = end,
                                         .seen = seen};
    size_t len;
    uint8_t *command = catalog_encode_register(&reg, &len);
    return apply(w, command, len);
}

/* The process of a node ends, and the next one registers. */
static void restart(struct world *w, int32_t id, enum catalog_node_end end)
{
    uint64_t known = w->incarnations[id];
    w->incarnations[id] = known == 0 ? (uint64_t)id * 100u : known + 1;
    assert_int_equal(join(w, id, end, 1, known, w->index), STI_OK);
}

static int change_in(struct world *w, int32_t id, enum catalog_node_action action, uint64_t term)
{
    size_t len;
    uint8_t *command = catalog_encode_node(id, w->incarnations[id], action, term, &len);
    return apply(w, command, len);
}

static void change(struct world *w, int32_t id, enum catalog_node_action action)
{
    assert_int_equal(change_in(w, id, action, 0), STI_OK);
}

static const struct catalog_partition *part(const struct world *w)
{
    return &catalog_find_id(w->catalog.image, topic_id)->partitions[0];
}

static int isr_of(struct world *w, const int32_t *nodes, const uint64_t *incarnations,
                  uint32_t count, int32_t lost)
{
    const struct catalog_isr row = {.id = topic_id,
                                    .partition_epoch = part(w)->epoch,
                                    .leader_epoch = part(w)->leader_epoch,
                                    .nodes = nodes,
                                    .incarnations = incarnations,
                                    .count = count,
                                    .lost = &lost,
                                    .lost_count = lost > 0 ? 1 : 0};
    size_t len;
    uint8_t *command = catalog_encode_isr(&row, 1, &len);
    return apply(w, command, len);
}

#define ISR(w, lost, ...)                                                                          \
    isr_of((w), (const int32_t[]){__VA_ARGS__}, NULL,                                              \
           sizeof((const int32_t[]){__VA_ARGS__}) / sizeof(int32_t), (lost))

static int report(struct world *w, int32_t id, enum catalog_replica_state replica_state)
{
    const struct catalog_report row = {.id = topic_id,
                                       .partition_epoch = part(w)->epoch,
                                       .node = id,
                                       .incarnation = w->incarnations[id],
                                       .state = replica_state};
    size_t len;
    uint8_t *command = catalog_encode_report(&row, &len);
    return apply(w, command, len);
}

static int elect(struct world *w, int32_t leader, bool accept_loss)
{
    const struct catalog_elect row = {.id = topic_id,
                                      .partition_epoch = part(w)->epoch,
                                      .leader = leader,
                                      .accept_loss = accept_loss};
    size_t len;
    uint8_t *command = catalog_encode_elect(&row, 1, 0, &len);
    return apply(w, command, len);
}

static int move_to(struct world *w, const int32_t *replicas, uint32_t count)
{
    const struct catalog_move row = {.id = topic_id,
                                     .partition_epoch = part(w)->epoch,
                                     .replicas = replicas,
                                     .replica_count = count};
    size_t len;
    uint8_t *command = catalog_encode_reassign(&row, 1, &len);
    return apply(w, command, len);
}

#define MOVE(w, ...)                                                                               \
    move_to((w), (const int32_t[]){__VA_ARGS__},                                                   \
            sizeof((const int32_t[]){__VA_ARGS__}) / sizeof(int32_t))

static int set(struct world *w, const char *key, const char *value)
{
    const struct catalog_setting row = {.key = key, .value = value};
    const struct catalog_alter alter = {
        .id = topic_id, .settings = &row, .setting_count = 1, .stays_durable = w->stays_durable};
    size_t len;
    uint8_t *command = catalog_encode_alter(&alter, &len);
    return apply(w, command, len);
}

/* ---- what came of it ----------------------------------------------------------------------- */

static void add_set(char *text, size_t max, const char *name, const struct catalog_partition *p,
                    uint32_t bits)
{
    const char *separator = " ";

    snprintf(text + strlen(text), max - strlen(text), " %s", name);
    for (uint32_t i = 0; i < p->replica_count; i++) {
        if ((bits >> i & 1u) != 0) {
            snprintf(text + strlen(text), max - strlen(text), "%s%d", separator, p->replicas[i]);
            separator = ",";
        }
    }
}

static const char *state(struct world *w)
{
    const struct catalog_partition *p = part(w);

    snprintf(w->text, sizeof w->text, "%d", p->leader);
    add_set(w->text, sizeof w->text, "isr", p, p->isr);
    add_set(w->text, sizeof w->text, "eligible", p, p->eligible);
    add_set(w->text, sizeof w->text, "doubtful", p, p->may_lack_records);
    return w->text;
}

#define EXPECT(w, text) assert_string_equal(state(w), text)

static void create(struct world *w, int32_t replication, const char *key, const char *value)
{
    static const int32_t replicas[] = {1, 2, 3, 4, 5, 6, 7};
    const struct catalog_setting row = {.key = key, .value = value};
    const struct catalog_create topic = {.name = "t",
                                         .id = topic_id,
                                         .partitions = 1,
                                         .replication = replication,
                                         .replicas = replicas,
                                         .settings = &row,
                                         .setting_count = key == NULL ? 0 : 1};
    size_t len;
    uint8_t *command = catalog_encode_create(&topic, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
}

/* Nodes 1 to 5 are up, and a topic has the first of them. */
static struct world *begin(void **state_at, int32_t replication, const char *key, const char *value)
{
    struct world *w = *state_at;
    for (int32_t i = 1; i <= 5; i++) {
        restart(w, i, CATALOG_END_KILLED);
    }

    create(w, replication, key, value);
    return w;
}

static int setup(void **state_at)
{
    struct world *w = calloc(1, sizeof *w);

    assert_non_null(w);
    pthread_mutex_init(&w->catalog.mu, NULL);
    w->catalog.image = catalog_image_copy(NULL, 0);
    *state_at = w;
    return 0;
}

static int teardown(void **state_at)
{
    struct world *w = *state_at;
    catalog_unref(w->catalog.image);
    pthread_mutex_destroy(&w->catalog.mu);
    free(w);
    return 0;
}

/* ---- elections ----------------------------------------------------------------------------- */

/* A node dies. Whoever leaves an ISR that stays large enough may miss what is acknowledged next;
 * whoever leaves a smaller one cannot. */
static void test_failover(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    int32_t epoch = part(w)->leader_epoch;

    EXPECT(w, "1 isr 1,2,3 eligible doubtful");
    change(w, 1, CATALOG_FENCE);
    EXPECT(w, "2 isr 2,3 eligible doubtful");
    assert_int_equal(part(w)->leader_epoch, epoch + 1);

    change(w, 2, CATALOG_FENCE);
    EXPECT(w, "3 isr 3 eligible 2 doubtful");
    change(w, 3, CATALOG_FENCE); /* the last one stays: nobody else has everything and is up */
    EXPECT(w, "-1 isr 3 eligible 2 doubtful");

    change(w, 1, CATALOG_UNFENCE);
    EXPECT(w, "-1 isr 3 eligible 2 doubtful");
    change(w, 2, CATALOG_UNFENCE);
    EXPECT(w, "2 isr 2 eligible 3 doubtful");

    /* With enough members something may be acknowledged that 3 lacks. */
    assert_int_equal(ISR(w, 0, 2, 1), STI_OK);
    EXPECT(w, "2 isr 1,2 eligible doubtful");
    assert_int_equal(part(w)->loss_epoch, -1);
}

/* With one replica that may acknowledge alone, nobody is eligible. */
static void test_min_insync_of_one(void **state_at)
{
    struct world *w = begin(state_at, 2, NULL, NULL);

    change(w, 1, CATALOG_FENCE);
    EXPECT(w, "2 isr 2 eligible doubtful");
    change(w, 2, CATALOG_FENCE);
    change(w, 1, CATALOG_UNFENCE);
    EXPECT(w, "-1 isr 2 eligible doubtful");

    change(w, 2, CATALOG_UNFENCE);
    EXPECT(w, "2 isr 2 eligible doubtful");
    assert_int_equal(part(w)->loss_epoch, -1);
}

/* A lower min.insync.replicas lets the leader acknowledge alone from that command on. */
static void test_settings_count_at_once(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);

    change(w, 1, CATALOG_FENCE);
    change(w, 2, CATALOG_FENCE);
    EXPECT(w, "3 isr 3 eligible 2 doubtful");

    int32_t epoch = part(w)->epoch;
    assert_int_equal(part(w)->min_insync, 2);
    assert_int_equal(set(w, "min.insync.replicas", "1"), STI_OK);
    EXPECT(w, "3 isr 3 eligible doubtful");
    assert_int_equal(part(w)->min_insync, 1);
    assert_true(part(w)->epoch > epoch); /* the leader is told with the ISR */
}

/* A restarted process leads in a new epoch only, also where nobody else can. */
static void test_restart(void **state_at)
{
    struct world *w = begin(state_at, 1, NULL, NULL);
    int32_t epoch = part(w)->leader_epoch;

    restart(w, 1, CATALOG_END_KILLED);
    EXPECT(w, "1 isr 1 eligible doubtful");
    assert_int_equal(part(w)->leader_epoch, epoch + 1);
    assert_int_equal(part(w)->loss_epoch, -1);

    /* Power was lost: with one replica no other could have more. */
    restart(w, 1, CATALOG_END_POWER_LOST);
    EXPECT(w, "1 isr 1 eligible doubtful");
    assert_int_equal(part(w)->loss_epoch, part(w)->leader_epoch);
}

/* The machines of all replicas lose power: unsynced records may be gone on each. */
static void test_power_loss(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);

    restart(w, 1, CATALOG_END_POWER_LOST);
    EXPECT(w, "2 isr 2,3 eligible doubtful"); /* two others have everything, as far as is known */
    restart(w, 2, CATALOG_END_POWER_LOST);
    EXPECT(w, "3 isr 3 eligible doubtful 2");

    restart(w, 3, CATALOG_END_POWER_LOST);
    EXPECT(w, "-1 isr eligible doubtful 2,3");
    assert_int_equal(elect(w, -1, false), STI_OK); /* not without accepting a loss */
    EXPECT(w, "-1 isr eligible doubtful 2,3");
    assert_int_equal(elect(w, 3, true), STI_OK);
    EXPECT(w, "3 isr 3 eligible doubtful");
    assert_int_equal(part(w)->loss_epoch, part(w)->leader_epoch);

    /* That was a decision for a partition without a leader. */
    assert_int_equal(elect(w, 2, true), STI_OK);
    EXPECT(w, "3 isr 3 eligible doubtful");
}

/* With flush.policy=commit nothing was acknowledged that a power cut can take back. */
static void test_power_loss_with_commit(void **state_at)
{
    struct world *w = begin(state_at, 3, "flush.policy", "commit");

    restart(w, 1, CATALOG_END_POWER_LOST);
    restart(w, 2, CATALOG_END_POWER_LOST);
    EXPECT(w, "3 isr 3 eligible 2 doubtful");

    restart(w, 3, CATALOG_END_POWER_LOST);
    EXPECT(w, "3 isr 3 eligible 2 doubtful");
    assert_int_equal(part(w)->loss_epoch, -1);
}

/* Records that were acknowledged before the policy was set may still not be on disk. */
static void test_commit_is_set_later(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);

    assert_int_equal(set(w, "flush.policy", "commit"), STI_OK);
    restart(w, 2, CATALOG_END_KILLED);
    assert_int_equal(ISR(w, 0, 1, 3, 2), STI_OK); /* that has synced everything */

    change(w, 3, CATALOG_FENCE);
    restart(w, 1, CATALOG_END_POWER_LOST);
    EXPECT(w, "2 isr 2 eligible doubtful 1");

    restart(w, 2, CATALOG_END_POWER_LOST);
    EXPECT(w, "2 isr 2 eligible doubtful 1");
    assert_int_equal(part(w)->loss_epoch, -1);
}

static void finalize_synced_moves(struct world *w)
{
    size_t len;
    uint8_t *command = catalog_encode_level(CATALOG_LEVEL_SYNCED_MOVES, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
}

static void finalize_default_syncs(struct world *w)
{
    size_t len;
    bool is_new = w->catalog.image->lowest_level >= CATALOG_LEVEL_DEFAULT_SYNCS;
    uint8_t *command =
        catalog_encode_level_and_key(CATALOG_LEVEL_DEFAULT_SYNCS, (uint64_t[2]){0}, is_new, &len);

    w->catalog.image->lowest_level = 0; /* as on a node that has loaded a snapshot */
    assert_int_equal(apply(w, command, len), STI_OK);
}

/* Nodes 1 to 3 are up, and have the default flush.policy. */
static struct world *begin_syncing(void **state_at)
{
    struct world *w = *state_at;
    for (int32_t i = 1; i <= 3; i++) {
        w->syncs[i] = true;
        restart(w, i, CATALOG_END_KILLED);
    }
    return w;
}

/* The same in a new cluster, with a topic that has at most one setting. */
static struct world *begin_with_defaults(void **state_at, const char *key, const char *value)
{
    struct world *w = begin_syncing(state_at);
    finalize_default_syncs(w);
    create(w, 3, key, value);
    return w;
}

/* Node 3 leaves the ISR and joins it again. */
static void rejoin(struct world *w)
{
    assert_int_equal(ISR(w, 0, 1, 2), STI_OK);
    assert_int_equal(ISR(w, 0, 1, 2, 3), STI_OK);
}

static int report_sync(struct world *w, int32_t id, int32_t partition_epoch, bool goes_on)
{
    const struct catalog_report row = {.id = topic_id,
                                       .partition_epoch = partition_epoch,
                                       .node = id,
                                       .incarnation = w->incarnations[id],
                                       .keeps_syncing = goes_on};
    size_t len;
    uint8_t *command = catalog_encode_synced(&row, 1, &len);
    return apply(w, command, len);
}

static int keeps_syncing(struct world *w, int32_t id, int32_t partition_epoch)
{
    return report_sync(w, id, partition_epoch, /* goes_on */ true);
}

/* The nodes report a sync, the leader first. */
static void sync_all(struct world *w)
{
    for (int32_t id = 1; id <= 3; id++) {
        assert_int_equal(keeps_syncing(w, id, part(w)->epoch), STI_OK);
    }
}

/* True if node 3 still counts as complete after a power failure. Afterwards it joins the ISR
 * again. */
static bool is_trusted(struct world *w)
{
    change(w, 2, CATALOG_FENCE);
    restart(w, 3, CATALOG_END_POWER_LOST);
    bool trusted = strcmp(state(w), "1 isr 1 eligible 3 doubtful") == 0;
    if (!trusted) {
        EXPECT(w, "1 isr 1 eligible doubtful 3");
    }

    change(w, 2, CATALOG_UNFENCE);
    assert_int_equal(ISR(w, 0, 1, 2, 3), STI_OK);
    return trusted;
}

static void test_power_loss_with_the_default(void **state_at)
{
    struct world *w = begin_with_defaults(state_at, NULL, NULL);

    for (int32_t i = 1; i <= 3; i++) {
        restart(w, i, CATALOG_END_POWER_LOST);
    }
    EXPECT(w, "-1 isr 3 eligible 2 doubtful"); /* the controller compares their logs next */
    assert_int_equal(part(w)->loss_epoch, -1);
}

/* Older nodes compute the same state, and an old metadata log gives what it always gave. */
static void test_the_default_is_not_trusted_before_its_level(void **state_at)
{
    struct world *w = begin_syncing(state_at);
    finalize_synced_moves(w);
    create(w, 3, NULL, NULL);

    rejoin(w);
    assert_false(is_trusted(w));

    /* The records so far may have been acknowledged before their sync. */
    finalize_default_syncs(w);
    assert_false(is_trusted(w));
    sync_all(w);
    assert_true(is_trusted(w));
}

/* A node of the earlier level may have sent a snapshot without the defaults of the nodes. */
static void test_nodes_register_their_default_again_after_an_upgrade(void **state_at)
{
    struct world *w = *state_at;
    w->level = CATALOG_LEVEL_DEFAULT_SYNCS - 1;
    begin_syncing(state_at);
    w->level = 0;
    begin_syncing(state_at);
    assert_true(catalog_nodes_sync(w->catalog.image));

    finalize_default_syncs(w);
    for (int32_t i = 1; i <= 3; i++) {
        assert_false(catalog_nodes_sync(w->catalog.image));
        assert_int_equal(join(w, i, CATALOG_END_KILLED, 1, w->incarnations[i], w->index), STI_OK);
    }
    assert_true(catalog_nodes_sync(w->catalog.image));
}

static void test_one_node_with_another_default_ends_the_trust(void **state_at)
{
    struct world *w = begin_with_defaults(state_at, NULL, NULL);
    assert_true(is_trusted(w));

    restart(w, 4, CATALOG_END_KILLED);
    rejoin(w);
    assert_false(is_trusted(w));

    /* A report from before the leader waits for syncs again is refused. */
    int32_t epoch = part(w)->epoch;
    w->syncs[4] = true;
    restart(w, 4, CATALOG_END_STOPPED);
    assert_int_equal(part(w)->epoch, epoch + 1);
    assert_false(is_trusted(w));
    sync_all(w);
    assert_true(is_trusted(w));
}

static void test_a_topic_with_onroll_is_not_trusted(void **state_at)
{
    struct world *w = begin_with_defaults(state_at, "flush.policy", "onroll");
    assert_false(is_trusted(w));

    assert_int_equal(set(w, "flush.policy", NULL), STI_OK);
    assert_false(is_trusted(w));
    sync_all(w);
    assert_true(is_trusted(w));
}

/* The default may have yielded on the old storage. */
static void test_a_change_of_storage_ends_the_trust(void **state_at)
{
    struct world *w = begin_with_defaults(state_at, "storage", "storage_memory");

    assert_int_equal(set(w, "storage", "storage_mmap"), STI_OK);
    assert_false(is_trusted(w));
    assert_false(is_trusted(w)); /* it may have joined under a leader that is still in memory */
    sync_all(w);
    assert_true(is_trusted(w));

    w->stays_durable = true;
    assert_int_equal(set(w, "storage", "disk2"), STI_OK);
    assert_true(is_trusted(w));
}

static void test_the_trust_begins_with_the_leader(void **state_at)
{
    struct world *w = begin_with_defaults(state_at, "flush.policy", "onroll");
    assert_int_equal(set(w, "flush.policy", NULL), STI_OK);

    /* The leader may acknowledge more without a sync, until it has reported. */
    assert_int_equal(keeps_syncing(w, 2, part(w)->epoch), STI_OK);
    assert_int_equal(part(w)->unsynced, 7);

    /* Its report does not count for a later change. */
    int32_t epoch = part(w)->epoch;
    assert_int_equal(set(w, "flush.policy", "onroll"), STI_OK);
    assert_int_equal(set(w, "flush.policy", NULL), STI_OK);
    assert_int_equal(keeps_syncing(w, 1, epoch), STI_E_STALE_EPOCH);

    assert_int_equal(keeps_syncing(w, 1, part(w)->epoch), STI_OK);
    assert_int_equal(keeps_syncing(w, 3, part(w)->epoch), STI_OK);
    assert_int_equal(part(w)->unsynced, 2);

    /* The next leader has not reported. */
    change(w, 1, CATALOG_FENCE);
    assert_int_equal(part(w)->leader, 2);
    assert_int_equal(part(w)->unsynced, 7);
}

/* In both cases the replica may still be in memory. */
static void test_neither_a_single_sync_nor_a_rejoin_ends_a_mark(void **state_at)
{
    struct world *w = begin_with_defaults(state_at, "flush.policy", "onroll");
    assert_int_equal(set(w, "flush.policy", NULL), STI_OK);
    assert_int_equal(keeps_syncing(w, 1, part(w)->epoch), STI_OK);

    assert_int_equal(report_sync(w, 2, part(w)->epoch, /* goes_on */ false), STI_OK);
    assert_int_equal(part(w)->unsynced, 6);
    rejoin(w);
    assert_int_equal(part(w)->unsynced, 6);
}

/* The first choice has reported, but a failover is spread over both followers. */
static void test_a_spread_failover_ends_the_trust_too(void **state_at)
{
    static const int32_t replicas[] = {1, 2, 3, 1, 2, 3};
    const struct catalog_alter growth = {
        .id = topic_id, .partitions = 3, .replicas = replicas, .replica_count = 6};
    struct world *w = begin_with_defaults(state_at, "flush.policy", "onroll");
    size_t len;

    uint8_t *command = catalog_encode_alter(&growth, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
    assert_int_equal(set(w, "flush.policy", NULL), STI_OK);
    assert_int_equal(keeps_syncing(w, 1, part(w)->epoch), STI_OK);
    assert_int_equal(keeps_syncing(w, 2, part(w)->epoch), STI_OK);

    change(w, 1, CATALOG_FENCE);
    assert_int_equal(part(w)->leader, 3);
    assert_int_equal(part(w)->unsynced, 7);
}

static void test_unlisted_topics_in_memory_are_not_trusted(void **state_at)
{
    struct world *w = begin_with_defaults(state_at, NULL, NULL);
    w->empty_unlisted = true;
    assert_false(is_trusted(w));
}

/* An empty disk, or a restored copy, leads nothing, also where it was the last member. */
static void test_new_disk(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);

    change(w, 1, CATALOG_FENCE);
    change(w, 2, CATALOG_FENCE);
    change(w, 3, CATALOG_FENCE);
    EXPECT(w, "-1 isr 3 eligible 2 doubtful");

    w->incarnations[3] = 900;
    assert_int_equal(join(w, 3, CATALOG_END_KILLED, 77, 900, w->index), STI_OK);
    EXPECT(w, "-1 isr eligible 2 doubtful");

    w->incarnations[2] = 901; /* its folder does not remember the last registration */
    assert_int_equal(join(w, 2, CATALOG_END_STOPPED, 1, 5, w->index), STI_OK);
    EXPECT(w, "-1 isr eligible doubtful");
}

/* A second machine with a copied configuration pushes nobody out. */
static void test_id_in_use(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    uint64_t first = w->incarnations[1];

    w->incarnations[1] = 900;
    assert_int_equal(join(w, 1, CATALOG_END_KILLED, 77, 900, w->index), STI_E_IN_USE);
    w->incarnations[1] = first;
    change(w, 1, CATALOG_FENCE);
    w->incarnations[1] = 900;
    assert_int_equal(join(w, 1, CATALOG_END_KILLED, 77, 900, w->index), STI_OK);
    EXPECT(w, "2 isr 2,3 eligible doubtful");
}

/* The registration of a process arrives after that of the next one. It would take that one's
 * replicas out of every ISR, since it does not know it. */
static void test_late_registration(void **state_at)
{
    struct world *w = begin(state_at, 1, NULL, NULL);
    uint64_t first = w->incarnations[1], seen = w->index;

    restart(w, 1, CATALOG_END_KILLED);
    uint64_t second = w->incarnations[1];
    w->incarnations[1] = 555;
    assert_int_equal(join(w, 1, CATALOG_END_KILLED, 1, first, seen), STI_E_STALE_EPOCH);
    EXPECT(w, "1 isr 1 eligible doubtful");

    w->incarnations[1] = second;
    assert_int_equal(join(w, 1, CATALOG_END_KILLED, 1, first, 0), STI_OK); /* only its address */
    EXPECT(w, "1 isr 1 eligible doubtful");
}

/* Storage in memory is empty after a restart. */
static void test_forgotten(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    static const uint8_t high[16] = {255}, low[16] = {0};
    const uint8_t *empty[] = {topic_id, low, high}; /* in any order */
    struct catalog_node node = {.id = 1,
                                .disk_id = {1},
                                .incarnation = 777,
                                .level = CATALOG_LEVEL,
                                .address = "",
                                .rack = "",
                                .version = ""};
    struct catalog_register reg = {
        .node = &node, .known = &w->incarnations[1], .known_count = 1, .seen = 1, .end = 1};
    size_t len;

    change(w, 2, CATALOG_FENCE);
    change(w, 3, CATALOG_FENCE);
    EXPECT(w, "1 isr 1 eligible 3 doubtful");

    uint8_t *command = catalog_encode_register(&reg, &len);
    assert_int_equal(apply(w, command, len), STI_E_STALE_EPOCH); /* it does not know the topic */
    reg.seen = w->index;
    reg.empty = empty;
    reg.empty_count = 3;
    command = catalog_encode_register(&reg, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
    EXPECT(w, "-1 isr eligible 3 doubtful 1");

    change(w, 3, CATALOG_UNFENCE);
    EXPECT(w, "3 isr 3 eligible doubtful 1");
}

/* Topics that are created all the time do not keep a fenced node from registering. */
static void test_registration_behind_a_new_topic(void **state_at)
{
    struct world *w = *state_at;
    size_t len;

    for (int32_t i = 1; i <= 3; i++) {
        restart(w, i, CATALOG_END_KILLED);
    }

    change(w, 3, CATALOG_FENCE);
    uint64_t known = w->incarnations[3]++, seen = w->index;
    create(w, 3, NULL, NULL);

    /* A node of the last release refuses it, so all must. */
    assert_int_equal(join(w, 3, CATALOG_END_KILLED, 1, known, seen), STI_E_STALE_EPOCH);
    uint8_t *command = catalog_encode_level(CATALOG_LEVEL, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
    assert_int_equal(join(w, 3, CATALOG_END_KILLED, 1, known, seen), STI_OK);
    EXPECT(w, "1 isr 1,2 eligible doubtful");

    known = w->incarnations[2]++; /* this one was in sync, and may have lost records */
    assert_int_equal(join(w, 2, CATALOG_END_KILLED, 1, known, seen), STI_E_STALE_EPOCH);
}

/* A standalone node becomes the first of a cluster: nobody has registered, and it has the data. */
static void test_first_registration(void **state_at)
{
    struct world *w = *state_at;

    create(w, 1, NULL, NULL);
    restart(w, 2, CATALOG_END_STOPPED);
    EXPECT(w, "1 isr 1 eligible doubtful");

    restart(w, 1, CATALOG_END_STOPPED);
    EXPECT(w, "1 isr 1 eligible doubtful");
    assert_int_equal(part(w)->loss_epoch, -1);
}

/* ---- changes of the ISR -------------------------------------------------------------------- */

static void test_joining_the_isr(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    const int32_t all[] = {1, 2, 3};
    uint64_t incarnations[] = {100, 200, 300};

    change(w, 3, CATALOG_FENCE);
    EXPECT(w, "1 isr 1,2 eligible doubtful");

    /* It is fenced; it is another process than the leader has seen; it is back. */
    assert_int_equal(isr_of(w, all, incarnations, 3, 0), STI_E_PRECONDITION);
    restart(w, 3, CATALOG_END_KILLED);
    assert_int_equal(isr_of(w, all, incarnations, 3, 0), STI_E_PRECONDITION);

    incarnations[2] = w->incarnations[3];
    assert_int_equal(isr_of(w, all, incarnations, 3, 0), STI_OK);
    EXPECT(w, "1 isr 1,2,3 eligible doubtful");
    assert_int_equal(ISR(w, 0, 2, 3), STI_E_INVALID_ARGUMENT); /* without the leader */
    assert_int_equal(ISR(w, 0, 1, 4), STI_E_INVALID_ARGUMENT); /* no replica */
}

/* A member that states a position below the high watermark has lost records. */
static void test_lost_records(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    assert_int_equal(ISR(w, 3, 1), STI_OK);
    EXPECT(w, "1 isr 1 eligible 2 doubtful");
    assert_int_equal(ISR(w, 2, 1), STI_OK); /* found out after it had left */
    EXPECT(w, "1 isr 1 eligible doubtful");
}

/* A disk fails. */
static void test_unwritable_replicas(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    int32_t epoch = part(w)->epoch;

    assert_int_equal(report(w, 1, CATALOG_UNWRITABLE), STI_OK);
    EXPECT(w, "2 isr 2,3 eligible doubtful");
    assert_true(part(w)->epoch > epoch);

    change(w, 3, CATALOG_FENCE);
    change(w, 3, CATALOG_UNFENCE);
    EXPECT(w, "2 isr 2 eligible 3 doubtful");
    assert_int_equal(report(w, 2, CATALOG_UNWRITABLE),
                     STI_OK); /* the eligible one has everything */
    EXPECT(w, "3 isr 3 eligible doubtful");

    epoch = part(w)->epoch;
    assert_int_equal(report(w, 3, CATALOG_UNWRITABLE),
                     STI_OK); /* no other: it serves what it can read */
    EXPECT(w, "3 isr 3 eligible doubtful");
    assert_int_equal(part(w)->epoch, epoch); /* or it would report again with each new role */
    assert_int_equal(report(w, 3, CATALOG_MAY_LACK_RECORDS), STI_OK);
    EXPECT(w, "-1 isr eligible doubtful 3");

    w->incarnations[3]++;
    assert_int_equal(report(w, 3, CATALOG_LOST), STI_E_PRECONDITION); /* of another process */
}

/* ---- operators ----------------------------------------------------------------------------- */

static void test_unclean(void **state_at)
{
    struct world *w = begin(state_at, 2, NULL, NULL);

    change(w, 2, CATALOG_FENCE);
    change(w, 1, CATALOG_FENCE);
    change(w, 2, CATALOG_UNFENCE);
    EXPECT(w, "-1 isr 1 eligible doubtful");
    assert_int_equal(set(w, "unclean.leader.election.enable", "true"), STI_OK);
    EXPECT(w, "-1 isr 1 eligible doubtful"); /* the controller compares the logs first */

    int32_t epoch = part(w)->epoch;
    assert_int_equal(set(w, "unclean.leader.election.enable", "false"), STI_OK);
    assert_int_equal(part(w)->epoch, epoch + 1); /* what it has decided meanwhile is refused */
    assert_int_equal(elect(w, 2, true), STI_OK);
    EXPECT(w, "2 isr 2 eligible doubtful");
    assert_int_equal(part(w)->loss_epoch, part(w)->leader_epoch);

    change(w, 1, CATALOG_UNFENCE);
    assert_int_equal(set(w, "unclean.leader.election.enable", "false"), STI_OK);
    change(w, 2, CATALOG_FENCE);
    EXPECT(w, "-1 isr 2 eligible doubtful");
    assert_int_equal(elect(w, -1, true), STI_OK);
    EXPECT(w, "1 isr 1 eligible doubtful");
}

static void test_a_node_that_refuses_clients_yields(void **state_at)
{
    struct world *w = begin(state_at, 2, NULL, NULL);
    const struct catalog_node node = {.id = 1,
                                      .refuses = true,
                                      .disk_id = {1},
                                      .incarnation = w->incarnations[1],
                                      .level = CATALOG_LEVEL,
                                      .address = "",
                                      .rack = "",
                                      .version = ""};
    size_t len;
    uint8_t *command = catalog_encode_register(&(struct catalog_register){.node = &node}, &len);

    change(w, 2, CATALOG_FENCE);
    assert_int_equal(apply(w, command, len), STI_OK);
    change(w, 2, CATALOG_UNFENCE);
    EXPECT(w, "1 isr 1 eligible doubtful");
    assert_int_equal(ISR(w, 0, 1, 2), STI_OK);
    EXPECT(w, "2 isr 1,2 eligible doubtful");
}

static void test_drain(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);

    change(w, 1, CATALOG_DRAIN);
    EXPECT(w, "2 isr 1,2,3 eligible doubtful");
    change(w, 2, CATALOG_FENCE);
    EXPECT(w, "3 isr 1,3 eligible doubtful");

    change(w, 3, CATALOG_FENCE); /* no other can */
    EXPECT(w, "1 isr 1 eligible 3 doubtful");
    change(w, 3, CATALOG_UNFENCE);
    assert_int_equal(ISR(w, 0, 1, 3), STI_OK);
    assert_int_equal(elect(w, -1, false), STI_OK);
    EXPECT(w, "3 isr 1,3 eligible doubtful");

    change(w, 1, CATALOG_UNDRAIN);
    assert_int_equal(elect(w, -1, false), STI_OK); /* the preferred one */
    EXPECT(w, "1 isr 1,3 eligible doubtful");
}

static void test_a_drain_gives_no_leader_to_a_drained_node(void **state_at)
{
    struct world *w = begin(state_at, 2, NULL, NULL);
    size_t len;

    /* Nodes of 0.4 hand it back, and all nodes must compute the same state. */
    change(w, 1, CATALOG_DRAIN);
    change(w, 2, CATALOG_DRAIN);
    EXPECT(w, "1 isr 1,2 eligible doubtful");
    change(w, 1, CATALOG_UNDRAIN);
    change(w, 2, CATALOG_UNDRAIN);

    uint8_t *command = catalog_encode_level(CATALOG_LEVEL_KEPT_DRAINS, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
    change(w, 1, CATALOG_DRAIN);
    change(w, 2, CATALOG_DRAIN);
    EXPECT(w, "2 isr 1,2 eligible doubtful");

    /* A drained leader is still better than none. */
    change(w, 2, CATALOG_FENCE);
    EXPECT(w, "1 isr 1 eligible doubtful");
}

static void test_move(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);

    assert_int_equal(MOVE(w, 4, 2, 5), STI_OK);
    EXPECT(w, "1 isr 2,1,3 eligible doubtful");
    assert_int_equal(part(w)->target, 3);
    assert_int_equal(ISR(w, 0, 1, 2, 3, 4), STI_OK);
    assert_int_equal(part(w)->replica_count, 5);
    assert_int_equal(ISR(w, 0, 1, 2, 3, 4, 5), STI_OK);
    EXPECT(w, "4 isr 4,2,5 eligible doubtful");
    assert_int_equal(part(w)->replica_count, 3);
    assert_int_equal(part(w)->target, 0);

    /* Cancelled by the old list: what has joined is not needed any more. */
    assert_int_equal(MOVE(w, 1, 3, 5), STI_OK);
    assert_int_equal(ISR(w, 0, 4, 2, 5, 1), STI_OK);
    assert_int_equal(MOVE(w, 4, 2, 5), STI_OK);
    EXPECT(w, "4 isr 4,2,5 eligible doubtful");
    assert_int_equal(part(w)->replica_count, 3);
    assert_int_equal(MOVE(w, 4, 4), STI_E_INVALID_ARGUMENT);
    assert_int_equal(MOVE(w, 4, 7), STI_E_INVALID_ARGUMENT);

    change(w, 4, CATALOG_REMOVE); /* it goes when others have its replicas */
    EXPECT(w, "2 isr 4,2,5 eligible doubtful");
    assert_true(catalog_node(w->catalog.image, 4)->leaving);

    /* Without replicas it goes when the controller has taken it out of the quorum. */
    change(w, 3, CATALOG_REMOVE);
    assert_true(catalog_node(w->catalog.image, 3)->leaving);
    assert_int_equal(change_in(w, 3, CATALOG_REMOVE, 1), STI_OK);
    assert_null(catalog_node(w->catalog.image, 3));
}

static void finalize_repair(struct world *w)
{
    size_t len;
    uint8_t *command = catalog_encode_level(CATALOG_LEVEL_REPAIR, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
}

static void test_a_move_ends_while_an_old_replica_is_down(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    change(w, 3, CATALOG_FENCE);

    /* Older nodes wait for every replica, even after a cancellation. */
    assert_int_equal(MOVE(w, 1, 2, 4), STI_OK);
    assert_int_equal(MOVE(w, 1, 2, 3), STI_OK);
    assert_int_equal(part(w)->target, 3);
    assert_int_equal(part(w)->requested, 0);

    finalize_repair(w);
    assert_int_equal(MOVE(w, 1, 2, 4), STI_OK);
    assert_int_equal(MOVE(w, 1, 2, 3), STI_OK);
    assert_int_equal(part(w)->target, 0);
    EXPECT(w, "1 isr 1,2 eligible doubtful");

    /* A replica in sync is not dropped without a replacement. */
    assert_int_equal(MOVE(w, 1, 3), STI_OK);
    assert_int_equal(part(w)->replica_count, 3);

    /* A cancellation keeps what is known about the replicas that are down. */
    change(w, 2, CATALOG_FENCE);
    assert_int_equal(MOVE(w, 1, 2, 3), STI_OK);
    EXPECT(w, "1 isr 1 eligible 2 doubtful");

    /* The leader stays while the partition would have too few replicas in sync without it. */
    assert_int_equal(MOVE(w, 4, 2, 3), STI_OK);
    assert_int_equal(ISR(w, 0, 1, 4), STI_OK);
    EXPECT(w, "1 isr 4,1 eligible doubtful");

    assert_int_equal(MOVE(w, 1, 2, 4), STI_OK);
    assert_int_equal(part(w)->replica_count, 3);
    EXPECT(w, "1 isr 1,4 eligible doubtful");
}

static int synced_in(struct world *w, int32_t id, int32_t partition_epoch)
{
    const struct catalog_report row = {.id = topic_id,
                                       .partition_epoch = partition_epoch,
                                       .node = id,
                                       .incarnation = w->incarnations[id]};
    size_t len;
    uint8_t *command = catalog_encode_synced(&row, 1, &len);
    return apply(w, command, len);
}

static void synced(struct world *w, int32_t id)
{
    assert_int_equal(synced_in(w, id, part(w)->epoch), STI_OK);
}

static void test_a_move_ends_when_all_that_remain_have_synced(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    assert_int_equal(synced_in(w, 1, part(w)->epoch), STI_E_UNSUPPORTED);
    finalize_synced_moves(w);

    /* A new order drops nothing, and neither does the cancellation of a copy that is behind. */
    assert_int_equal(MOVE(w, 1, 2, 4), STI_OK);
    assert_int_equal(MOVE(w, 2, 1, 3), STI_OK);
    assert_int_equal(part(w)->target, 0);

    /* A sync before the copy is in sync does not count, and neither does that of an old replica. */
    assert_int_equal(MOVE(w, 1, 4), STI_OK);
    synced(w, 4);
    int32_t copying_epoch = part(w)->epoch;
    assert_int_equal(ISR(w, 0, 1, 2, 3, 4), STI_OK);
    assert_int_equal(synced_in(w, 4, copying_epoch), STI_E_STALE_EPOCH);
    synced(w, 1);
    synced(w, 2);
    EXPECT(w, "1 isr 1,4,2,3 eligible doubtful");

    /* After a change of the leader, all must sync again. */
    assert_int_equal(elect(w, 2, false), STI_OK);
    synced(w, 4);
    EXPECT(w, "2 isr 1,4,2,3 eligible doubtful");

    /* So they must after a power failure, once the replica has caught up. */
    restart(w, 4, CATALOG_END_POWER_LOST);
    synced(w, 1);
    assert_int_equal(ISR(w, 0, 1, 2, 3, 4), STI_OK);
    synced(w, 1);
    assert_int_equal(part(w)->replica_count, 4);
    synced(w, 4);
    EXPECT(w, "1 isr 1,4 eligible doubtful");
    assert_int_equal(part(w)->replica_count, 2);
}

/* A full replica of an idle partition is in sync again at once. */
static void test_each_replica_gets_a_turn_when_leaders_give_up(void **state_at)
{
    static const int32_t leaders[] = {2, 1, /* from level 7: */ 2, 3, 1};
    struct world *w = begin(state_at, 3, NULL, NULL);

    for (size_t turn = 0; turn < countof(leaders); turn++) {
        if (turn == 2) {
            finalize_synced_moves(w);
        }

        assert_int_equal(report(w, part(w)->leader, CATALOG_BEHIND), STI_OK);
        assert_int_equal(part(w)->leader, leaders[turn]);
        assert_int_equal(ISR(w, 0, 1, 2, 3), STI_OK);
    }
}

static void test_a_cancellation_keeps_a_copy_while_no_replica_is_complete(void **state_at)
{
    struct world *w = begin(state_at, 1, NULL, NULL);
    finalize_synced_moves(w);
    assert_int_equal(MOVE(w, 4), STI_OK);
    restart(w, 1, CATALOG_END_POWER_LOST);

    assert_int_equal(MOVE(w, 1), STI_OK);
    assert_int_equal(part(w)->replica_count, 2);

    assert_int_equal(elect(w, 4, true), STI_OK);
    assert_int_equal(ISR(w, 0, 1, 4), STI_OK);
    synced(w, 1);
    EXPECT(w, "1 isr 1 eligible doubtful");
}

static void test_a_move_keeps_one_of_the_last_copies(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    finalize_repair(w);
    assert_int_equal(ISR(w, 0, 1), STI_OK);

    /* Only the old and the new replica have the records that are acknowledged from here on. */
    assert_int_equal(MOVE(w, 4, 2, 3), STI_OK);
    assert_int_equal(ISR(w, 0, 1, 4), STI_OK);
    change(w, 1, CATALOG_FENCE);
    EXPECT(w, "4 isr 4 eligible 1 doubtful");

    assert_int_equal(ISR(w, 0, 4, 2), STI_OK);
    assert_int_equal(part(w)->replica_count, 3);
}

/* A power failure may have cost the old replica nothing, and the new one may have the next. */
static void test_a_move_keeps_one_of_the_last_copies_after_its_power_failure(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    finalize_repair(w);
    assert_int_equal(ISR(w, 0, 1), STI_OK);

    assert_int_equal(MOVE(w, 4, 2, 3), STI_OK);
    assert_int_equal(ISR(w, 0, 1, 4), STI_OK);
    restart(w, 1, CATALOG_END_POWER_LOST);
    EXPECT(w, "4 isr 4 eligible doubtful 1");

    assert_int_equal(ISR(w, 0, 4, 2), STI_OK);
    assert_int_equal(part(w)->replica_count, 3);
}

static void test_dead_replicas_are_replaced_one_by_one(void **state_at)
{
    struct world *w = begin(state_at, 3, "min.insync.replicas", "3");
    finalize_repair(w);
    change(w, 2, CATALOG_FENCE);
    change(w, 3, CATALOG_FENCE);

    assert_int_equal(MOVE(w, 1, 4, 3), STI_OK);
    assert_int_equal(ISR(w, 0, 1, 4), STI_OK);
    assert_int_equal(part(w)->replica_count, 3);
    EXPECT(w, "1 isr 1,4 eligible 3 doubtful");
}

static int repair_to(struct world *w, int32_t node, int32_t partition_epoch)
{
    const int32_t replicas[] = {1, 2, node};
    const struct catalog_move row = {.id = topic_id,
                                     .partition_epoch = partition_epoch,
                                     .replicas = replicas,
                                     .replica_count = 3,
                                     .reason = CATALOG_MOVE_REPAIR};
    size_t len;
    uint8_t *command = catalog_encode_reassign(&row, 1, &len);
    return apply(w, command, len);
}

static int snapshot_write(void *ctx, const void *data, size_t len, struct sti_err *err)
{
    (void)err;
    buffer_put(ctx, data, len);
    return STI_OK;
}

/* Continue with what a snapshot holds, as a new controller may. */
static void restore_snapshot(struct world *w)
{
    struct buffer bytes = {0};
    const struct sti_metadata_sink sink = {.ctx = &bytes, .write = snapshot_write};
    struct catalog_image *image;
    struct sti_err err;

    assert_int_equal(catalog_snapshot(w->catalog.image, &sink, &err), STI_OK);
    assert_int_equal(catalog_restore(w->index, bytes.data, bytes.len, &image, &err), STI_OK);
    catalog_publish(&w->catalog, image);
    free(bytes.data);
}

static void test_an_operator_overrides_a_repair(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    finalize_repair(w);
    change(w, 3, CATALOG_FENCE);

    assert_int_equal(repair_to(w, 4, part(w)->epoch), STI_OK);
    assert_int_equal(part(w)->move_reason, CATALOG_MOVE_REPAIR);
    assert_int_equal(part(w)->requested, 0);

    /* The controller's next command was planned before the operator's. */
    int32_t planned_in = part(w)->epoch;
    assert_int_equal(MOVE(w, 1, 2, 5), STI_OK);
    assert_int_equal(repair_to(w, 3, planned_in), STI_E_STALE_EPOCH);
    assert_int_equal(part(w)->move_reason, CATALOG_MOVE_REQUESTED);

    assert_int_equal(ISR(w, 0, 1, 2, 5), STI_OK);
    uint64_t ended = w->index;
    assert_int_equal(part(w)->requested, ended);

    assert_int_equal(repair_to(w, 4, part(w)->epoch), STI_OK);
    restore_snapshot(w);
    assert_int_equal(ISR(w, 0, 1, 2, 4), STI_OK);
    assert_int_equal(part(w)->move_reason, CATALOG_MOVE_REQUESTED);
    assert_int_equal(part(w)->requested, ended);
}

/* Such a node deletes its files when it returns. */
static void test_dropped_nodes_are_known_until_a_recovery(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    finalize_repair(w);
    change(w, 3, CATALOG_FENCE);

    assert_int_equal(MOVE(w, 1, 2, 4), STI_OK);
    assert_int_equal(MOVE(w, 1, 2, 5), STI_OK);
    assert_int_equal(part(w)->dropped_nodes, catalog_node_bit(4));
    assert_int_equal(ISR(w, 0, 1, 2, 5), STI_OK);
    restore_snapshot(w);
    assert_int_equal(part(w)->dropped_nodes, catalog_node_bit(3) | catalog_node_bit(4));

    size_t len;
    uint8_t *command = catalog_encode_recovery_bump(NULL, 0, CATALOG_RECOVERED_EPOCHS, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
    assert_int_equal(part(w)->dropped_nodes, 0);
}

/* More replicas count when they are there, or the topic could not be written to meanwhile. */
static void test_more_and_fewer_replicas(void **state_at)
{
    struct world *w = begin(state_at, 1, NULL, NULL);

    assert_int_equal(MOVE(w, 1, 2, 3), STI_OK);
    assert_int_equal(part(w)->min_insync, 1);
    assert_int_equal(catalog_find_id(w->catalog.image, topic_id)->replication, 3);
    assert_int_equal(ISR(w, 0, 1, 2), STI_OK);
    assert_int_equal(part(w)->min_insync, 1);
    assert_int_equal(ISR(w, 0, 1, 2, 3), STI_OK);
    assert_int_equal(part(w)->min_insync, 2);
    assert_int_equal(part(w)->target, 0);
    assert_int_equal(MOVE(w, 2), STI_OK);
    EXPECT(w, "2 isr 2 eligible doubtful");
    assert_int_equal(part(w)->min_insync, 1);
    assert_int_equal(set(w, "min.insync.replicas", "1"), STI_OK);
    assert_int_equal(MOVE(w, 1, 2, 3), STI_OK);
    assert_int_equal(set(w, "min.insync.replicas", "2"), STI_OK);
    assert_int_equal(MOVE(w, 2), STI_E_INVALID_ARGUMENT);
}

/* A controller wakes after a pause, and fences everybody. */
static void test_old_controller(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);

    assert_int_equal(change_in(w, 3, CATALOG_FENCE, 7), STI_OK);
    assert_int_equal(change_in(w, 1, CATALOG_FENCE, 6), STI_E_NOT_CONTROLLER);
    w->incarnations[1]++; /* it was restarted since the controller decided that */
    assert_int_equal(change_in(w, 1, CATALOG_FENCE, 7), STI_E_STALE_EPOCH);
    EXPECT(w, "1 isr 1,2 eligible doubtful");
}

/* ---- data folders that may be copies ------------------------------------------------------- */

#define LOG(last_epoch, log_end, high)                                                             \
    {                                                                                              \
        .known = true, .epoch = (last_epoch), .end = (log_end), .high_watermark = (high)           \
    }

/* The controller has these responses. Returns the row that it proposes. */
static struct catalog_elect compare(struct world *w, uint64_t sessions,
                                    const struct broker_replica_end ends[3])
{
    const struct broker_log_election election = {.partition = part(w),
                                                 .ends = ends,
                                                 .up =
                                                     catalog_replicas_up(w->catalog.image, part(w)),
                                                 .sessions = sessions};
    struct catalog_elect row = {.id = topic_id, .partition_epoch = part(w)->epoch, .leader = -1};
    int32_t awaited;

    (void)broker_log_elect(&election, &row, &awaited);
    return row;
}

#define COMPARE(w, sessions, ...)                                                                  \
    compare((w), (sessions), (const struct broker_replica_end[3]){__VA_ARGS__})

/* Returns the leader that the controller proposes just after it has fenced a replica. */
static int32_t compare_after_fence(struct world *w, const struct broker_replica_end ends[3])
{
    const struct broker_log_election election = {.partition = part(w),
                                                 .ends = ends,
                                                 .up =
                                                     catalog_replicas_up(w->catalog.image, part(w)),
                                                 .sessions = 99,
                                                 .newly_down = true};
    struct catalog_elect row = {.leader = -1};
    int32_t awaited;

    (void)broker_log_elect(&election, &row, &awaited);
    return row.leader;
}

static int propose(struct world *w, struct catalog_elect row)
{
    size_t len;
    uint8_t *command = catalog_encode_elect(&row, 1, 0, &len);
    return apply(w, command, len);
}

static void finalize(struct world *w)
{
    size_t len;
    uint8_t *command = catalog_encode_level(CATALOG_LEVEL_COMPARE_LOGS, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
}

static void recover(struct world *w)
{
    size_t len;
    uint8_t *command = catalog_encode_recovery_bump(NULL, 0, CATALOG_RECOVERED_EPOCHS, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
}

/* Every node supports the comparison, but may still go back to a version that elects at once. */
static void test_no_comparison_before_its_level(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);

    restart(w, 1, CATALOG_END_KILLED);
    restart(w, 2, CATALOG_END_KILLED);
    restart(w, 3, CATALOG_END_KILLED);
    EXPECT(w, "3 isr 3 eligible 2 doubtful");
    assert_int_equal(part(w)->restarted, 0);

    recover(w);
    finalize(w);
    restart(w, 4, CATALOG_END_KILLED);
    EXPECT(w, "3 isr 3 eligible 2 doubtful");
}

/* All nodes have crashed. Nodes 1 and 2 are back. */
static struct world *begin_restarted(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);

    finalize(w);
    restart(w, 1, CATALOG_END_KILLED);
    restart(w, 2, CATALOG_END_KILLED);
    change(w, 3, CATALOG_FENCE);
    EXPECT(w, "-1 isr 3 eligible 2 doubtful");
    return w;
}

static void test_the_last_member_is_a_snapshot(void **state_at)
{
    struct world *w = begin_restarted(state_at);

    restart(w, 3, CATALOG_END_KILLED);
    assert_int_equal(elect(w, -1, false), STI_OK);
    EXPECT(w, "-1 isr 3 eligible 2 doubtful");

    struct catalog_elect row = COMPARE(w, 0, {0}, LOG(0, 200, 0), LOG(0, 100, 0));
    restart(w, 2, CATALOG_END_KILLED); /* the response came from another process */
    assert_int_equal(propose(w, row), STI_E_STALE_EPOCH);
    assert_int_equal(COMPARE(w, 99, LOG(0, 200, 0), {0}, LOG(0, 100, 0)).leader, -1);
    assert_int_equal(propose(w, COMPARE(w, 0, {0}, LOG(0, 200, 0), LOG(0, 100, 0))), STI_OK);
    EXPECT(w, "2 isr 2 eligible doubtful 3");
    assert_int_equal(part(w)->loss_epoch, -1);
    assert_int_equal(part(w)->restarted, 0);
}

/* A snapshot from before a deletion ends like the other log. */
static void test_a_snapshot_has_deleted_records(void **state_at)
{
    struct world *w = begin_restarted(state_at);
    const struct broker_replica_end all = LOG(0, 100, 0),
                                    some = {.known = true, .start = 50, .end = 100},
                                    none = {.known = true, .epoch = -1, .start = 100, .end = 100};

    restart(w, 3, CATALOG_END_KILLED);
    assert_int_equal(COMPARE(w, 0, {0}, all, some).leader, 3);
    assert_int_equal(COMPARE(w, 0, {0}, all, none).leader, 3);
    assert_int_equal(COMPARE(w, 0, {0}, none, all).leader, 2);
    assert_int_equal(COMPARE(w, 0, {0}, LOG(0, 101, 0), none).leader, 2);
}

static void test_one_complete_replica_is_back(void **state_at)
{
    struct world *w = begin_restarted(state_at);

    assert_int_equal(COMPARE(w, 0, LOG(0, 200, 0), LOG(0, 100, 0)).leader, -1);
    assert_int_equal(COMPARE(w, 1, {0}, LOG(0, 100, 0)).leader, -1);
    assert_int_equal(COMPARE(w, 99, {0}, LOG(0, 100, 0)).leader, 2);
    assert_int_equal(
        compare_after_fence(w, (const struct broker_replica_end[3]){{0}, LOG(0, 100, 0)}), -1);
    assert_int_equal(COMPARE(w, 1, LOG(0, 100, 0), LOG(0, 100, 0)).leader, 2);
    assert_int_equal(COMPARE(w, 1, LOG(0, 200, 0), LOG(0, 100, 0)).leader, 1);
    assert_int_equal(COMPARE(w, 1, LOG(0, 200, 0), LOG(-1, 300, 300)).leader, 2);
    assert_int_equal(COMPARE(w, 1, LOG(0, 200, 0), {.failed = true}).leader, 2);
    assert_int_equal(COMPARE(w, 1, LOG(0, 200, 0), {.known = true, .start = 50, .end = 100}).leader,
                     -1);

    /* Node 1 may have written as a leader that nobody followed, unless its watermark disproves
     * it. */
    assert_int_equal(COMPARE(w, 99, LOG(1, 200, 100), LOG(0, 100, 0)).leader, -1);
    assert_int_equal(propose(w, COMPARE(w, 1, LOG(1, 200, 101), LOG(0, 100, 0))), STI_OK);
    EXPECT(w, "1 isr 1 eligible 3 doubtful 2");
}

/* Only the shorter of two other logs has stored a high watermark beyond the complete one. */
static void test_a_shorter_log_proves_the_snapshot(void **state_at)
{
    struct world *w = begin_restarted(state_at);

    restart(w, 2, CATALOG_END_POWER_LOST);
    restart(w, 3, CATALOG_END_KILLED);
    EXPECT(w, "-1 isr 3 eligible doubtful 2");
    assert_int_equal(COMPARE(w, 1, LOG(1, 300, 0), LOG(1, 200, 101), LOG(0, 100, 0)).leader, 1);
    assert_int_equal(COMPARE(w, 1, LOG(1, 300, 0), LOG(1, 200, 100), LOG(0, 100, 0)).leader, 3);

    /* Node 1 may have written as a leader that nobody followed. */
    assert_int_equal(COMPARE(w, 1, LOG(2, 300, 0), LOG(1, 200, 101), LOG(0, 100, 0)).leader, 2);

    /* The offsets of an older epoch were given to other records after a loss. */
    assert_int_equal(COMPARE(w, 1, LOG(2, 300, 0), LOG(0, 200, 200), LOG(1, 100, 0)).leader, 3);
}

static void test_no_snapshot_is_possible(void **state_at)
{
    struct world *w = begin_restarted(state_at);

    restart(w, 3, CATALOG_END_STOPPED);
    EXPECT(w, "3 isr 3 eligible 2 doubtful");
    assert_int_equal(ISR(w, 0, 3, 2), STI_OK);

    change(w, 3, CATALOG_FENCE);
    EXPECT(w, "2 isr 2 eligible 3 doubtful");
}

static void test_recovered(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);

    finalize(w);
    recover(w);
    restart(w, 1, CATALOG_END_STOPPED);
    EXPECT(w, "-1 isr eligible doubtful 1,2,3");

    change(w, 3, CATALOG_FENCE);
    w->incarnations[2]++;
    w->incarnations[3]++;
    assert_int_equal(join(w, 2, CATALOG_END_KILLED, 1, 0, w->index),
                     STI_OK); /* without its notes */
    assert_int_equal(join(w, 3, CATALOG_END_KILLED, 2, 0, w->index), STI_OK); /* with a new disk */
    EXPECT(w, "-1 isr eligible doubtful 1,2");
    assert_int_equal(elect(w, 2, true), STI_OK);

    restart(w, 4, CATALOG_END_KILLED);
    EXPECT(w, "2 isr 2 eligible doubtful");
}

/* The others have left the ISR, but may have more than its last member has now. */
static void test_the_last_member_reports_a_loss(void **state_at)
{
    struct world *w = begin(state_at, 3, "min.insync.replicas", "1");

    finalize(w);
    assert_int_equal(report(w, 1, CATALOG_MAY_LACK_RECORDS), STI_OK);
    EXPECT(w, "2 isr 2,3 eligible doubtful");

    change(w, 2, CATALOG_FENCE);
    assert_int_equal(report(w, 3, CATALOG_MAY_LACK_RECORDS), STI_OK);
    EXPECT(w, "-1 isr eligible doubtful 1,2,3");
    assert_int_equal(elect(w, 1, true), STI_OK);
    EXPECT(w, "1 isr 1 eligible doubtful");
}

/* ---- the last copy of a record ------------------------------------------------------------- */

static bool election_is_due(const struct world *w)
{
    const struct catalog_image *image = w->catalog.image;
    return broker_log_election_is_due(image, catalog_find_id(image, topic_id), part(w));
}

/* Nodes of 0.4.0 report a stalled disk as unwritable. */
static void test_one_doubtful_log_waits_for_all_others(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);

    for (int32_t id = 2; id <= 3; id++) {
        assert_int_equal(report(w, id, CATALOG_UNWRITABLE), STI_OK);
        change(w, id, CATALOG_FENCE);
    }
    restart(w, 1, CATALOG_END_POWER_LOST);
    EXPECT(w, "-1 isr eligible doubtful 1");
    assert_false(election_is_due(w));

    restart(w, 2, CATALOG_END_KILLED);
    assert_false(election_is_due(w));

    restart(w, 3, CATALOG_END_KILLED);
    assert_true(election_is_due(w));
    assert_int_equal(COMPARE(w, 99, LOG(0, 1, 1), LOG(0, 5, 5), {.failed = true}).leader, -1);
    assert_int_equal(COMPARE(w, 99, LOG(0, 1, 1), LOG(0, 5, 5), LOG(0, 9, 5)).leader, 3);
}

/* With min.insync.replicas=1, a replica that leaves the ISR is never eligible. */
static void test_the_second_of_two_replicas_is_awaited(void **state_at)
{
    struct world *w = begin(state_at, 2, NULL, NULL);

    change(w, 2, CATALOG_FENCE);
    restart(w, 1, CATALOG_END_POWER_LOST);
    assert_false(election_is_due(w));

    restart(w, 2, CATALOG_END_KILLED);
    assert_true(election_is_due(w));
    assert_int_equal(COMPARE(w, 99, LOG(0, 1, 1), LOG(0, 5, 5)).leader, 2);
}

static void test_two_doubtful_logs_wait_only_for_a_replica_that_is_up(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);

    change(w, 3, CATALOG_FENCE);
    restart(w, 2, CATALOG_END_POWER_LOST);
    restart(w, 1, CATALOG_END_POWER_LOST);
    assert_true(election_is_due(w));
    assert_int_equal(COMPARE(w, 99, LOG(0, 1, 1), LOG(0, 5, 5)).leader, 2);

    /* It is still opening its log. */
    restart(w, 3, CATALOG_END_KILLED);
    assert_int_equal(COMPARE(w, 1, LOG(0, 1, 1), LOG(0, 5, 5)).leader, -1);
    assert_int_equal(COMPARE(w, 99, LOG(0, 1, 1), LOG(0, 5, 5)).leader, 2);
    assert_int_equal(COMPARE(w, 1, LOG(0, 1, 1), LOG(0, 5, 5), LOG(0, 9, 5)).leader, 3);

    /* Its disk hangs. */
    struct broker_replica_end stalled = {.failed = true, .end = 5};
    assert_int_equal(COMPARE(w, 1, LOG(0, 1, 1), LOG(0, 5, 5), stalled).leader, 2);
    stalled.end = 9;
    assert_int_equal(COMPARE(w, 99, LOG(0, 1, 1), LOG(0, 5, 5), stalled).leader, -1);
}

static void test_an_unclean_election_remembers_the_other_last_copy(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    size_t len;
    uint8_t *command = catalog_encode_level(CATALOG_LEVEL_LAST_COPIES, &len);
    assert_int_equal(apply(w, command, len), STI_OK);

    change(w, 3, CATALOG_FENCE);
    restart(w, 2, CATALOG_END_POWER_LOST);
    restart(w, 1, CATALOG_END_POWER_LOST);
    assert_int_equal(elect(w, 1, true), STI_OK);
    EXPECT(w, "1 isr 1 eligible doubtful 2");

    restart(w, 1, CATALOG_END_POWER_LOST);
    EXPECT(w, "-1 isr eligible doubtful 1,2");
    assert_true(election_is_due(w));

    /* An operator has given up on a replica that is down. */
    change(w, 2, CATALOG_FENCE);
    assert_int_equal(elect(w, 1, true), STI_OK);
    EXPECT(w, "1 isr 1 eligible doubtful");
}

static void test_a_leader_that_nobody_followed_does_not_win(void **state_at)
{
    struct world *w = begin(state_at, 3, NULL, NULL);
    struct broker_replica_end deposed = LOG(1, 9, 0);

    restart(w, 3, CATALOG_END_KILLED);
    restart(w, 2, CATALOG_END_POWER_LOST);
    restart(w, 1, CATALOG_END_POWER_LOST);

    deposed.epoch_count = -1;
    assert_int_equal(COMPARE(w, 1, LOG(0, 5, 0), LOG(0, 5, 0), deposed).leader, -1);

    deposed.epoch_count = 2;
    deposed.epochs[1] = (struct sti_epoch_entry){.epoch = 1, .start_offset = 4};
    assert_int_equal(COMPARE(w, 1, LOG(0, 5, 0), LOG(0, 5, 0), deposed).leader, 1);

    /* The others have lost the whole epoch. */
    assert_int_equal(COMPARE(w, 1, LOG(0, 4, 0), LOG(0, 3, 0), deposed).leader, 3);

    /* Its records were acknowledged, so the others must be old copies. */
    deposed.high_watermark = 6;
    assert_int_equal(COMPARE(w, 1, LOG(0, 5, 0), LOG(0, 5, 0), deposed).leader, 3);
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(failover),
        TEST(min_insync_of_one),
        TEST(settings_count_at_once),
        TEST(restart),
        TEST(power_loss),
        TEST(power_loss_with_commit),
        TEST(commit_is_set_later),
        TEST(power_loss_with_the_default),
        TEST(the_default_is_not_trusted_before_its_level),
        TEST(nodes_register_their_default_again_after_an_upgrade),
        TEST(one_node_with_another_default_ends_the_trust),
        TEST(a_topic_with_onroll_is_not_trusted),
        TEST(a_change_of_storage_ends_the_trust),
        TEST(the_trust_begins_with_the_leader),
        TEST(neither_a_single_sync_nor_a_rejoin_ends_a_mark),
        TEST(a_spread_failover_ends_the_trust_too),
        TEST(unlisted_topics_in_memory_are_not_trusted),
        TEST(new_disk),
        TEST(id_in_use),
        TEST(late_registration),
        TEST(forgotten),
        TEST(registration_behind_a_new_topic),
        TEST(first_registration),
        TEST(joining_the_isr),
        TEST(lost_records),
        TEST(unwritable_replicas),
        TEST(unclean),
        TEST(a_node_that_refuses_clients_yields),
        TEST(drain),
        TEST(a_drain_gives_no_leader_to_a_drained_node),
        TEST(move),
        TEST(a_move_ends_while_an_old_replica_is_down),
        TEST(a_move_ends_when_all_that_remain_have_synced),
        TEST(each_replica_gets_a_turn_when_leaders_give_up),
        TEST(a_cancellation_keeps_a_copy_while_no_replica_is_complete),
        TEST(a_move_keeps_one_of_the_last_copies),
        TEST(a_move_keeps_one_of_the_last_copies_after_its_power_failure),
        TEST(dead_replicas_are_replaced_one_by_one),
        TEST(an_operator_overrides_a_repair),
        TEST(dropped_nodes_are_known_until_a_recovery),
        TEST(more_and_fewer_replicas),
        TEST(old_controller),
        TEST(no_comparison_before_its_level),
        TEST(the_last_member_is_a_snapshot),
        TEST(a_snapshot_has_deleted_records),
        TEST(one_complete_replica_is_back),
        TEST(a_shorter_log_proves_the_snapshot),
        TEST(no_snapshot_is_possible),
        TEST(recovered),
        TEST(the_last_member_reports_a_loss),
        TEST(an_unclean_election_remembers_the_other_last_copy),
        TEST(one_doubtful_log_waits_for_all_others),
        TEST(a_leader_that_nobody_followed_does_not_win),
        TEST(the_second_of_two_replicas_is_awaited),
        TEST(two_doubtful_logs_wait_only_for_a_replica_that_is_up),
    };
    return cmocka_run_group_tests_name("broker_elections", tests, NULL, NULL);
}
