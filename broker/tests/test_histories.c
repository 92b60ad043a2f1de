/* test_histories.c -- no acknowledged record is lost, whatever happens to nodes and disks.
 *
 * The test models nodes with small logs. The leader appends, followers copy, and a record is
 * acknowledged when every member of the ISR has reported it. At random, processes are killed,
 * machines lose power, disks are replaced, healthy nodes are fenced, settings and replicas change,
 * commands are repeated, and the state is restored from a snapshot.
 *
 * After each command, the test checks that each epoch has one leader, which is up and in sync. Its
 * log must have every acknowledged record, unless the epoch began with an unclean election.
 *
 *     test_broker_histories [SEED]     one history, step by step
 */
#include <stdlib.h>
#include <string.h>

#include "fixture.h"

enum { NODES = 6, STEPS = 250, SEEDS = 3000, EPOCHS = 4096, COMMAND_MAX = 1024 };

static const uint8_t topic_id[16] = {1};

struct record {
    int32_t epoch, id;
};

struct node {
    struct record log[STEPS];
    int len, synced;
    int stated; /* its end, as the leader of this epoch knows it; -1: not yet */
    bool alive; /* the process */
    bool power_lost;
    uint8_t disk;
    uint64_t incarnation, known; /* of this process, and of the one before it */
};

struct world {
    struct catalog catalog;
    uint64_t index, random;
    struct node nodes[NODES]; /* from 1 on */
    struct record acked[STEPS];
    int acked_count, records;
    int start; /* end of the leader's log when its epoch began */
    int32_t leader_of[EPOCHS];
    uint8_t last[COMMAND_MAX]; /* command */
    size_t last_len;
    bool commit, tell;
};

static uint32_t pick(struct world *w, uint32_t below)
{
    w->random = w->random * 6364136223846793005u + 1442695040888963407u;
    return (uint32_t)(w->random >> 33) % below;
}

#define TELL(w, ...)                                                                               \
    do {                                                                                           \
        if ((w)->tell) {                                                                           \
            print_message(__VA_ARGS__);                                                            \
        }                                                                                          \
    } while (0)

static const struct catalog_partition *part(const struct world *w)
{
    return &catalog_find_id(w->catalog.image, topic_id)->partitions[0];
}

static bool is_in(const struct catalog_partition *p, uint32_t set, int32_t node)
{
    int replica = catalog_replica_index(p, node);
    return replica >= 0 && (set >> replica & 1u) != 0;
}

/* How many records of two logs are the same. */
static int common(const struct record *a, int a_len, const struct record *b, int b_len)
{
    int i = 0;
    while (i < a_len && i < b_len && a[i].id == b[i].id && a[i].epoch == b[i].epoch) {
        i++;
    }
    return i;
}

/* ---- what must hold ------------------------------------------------------------------------ */

static void check(struct world *w, const struct catalog_partition *was)
{
    const struct catalog_partition *p = part(w);
    struct node *leader = p->leader < 0 ? NULL : &w->nodes[p->leader];

    assert_true(p->leader_epoch >= was->leader_epoch && p->leader_epoch < EPOCHS);
    assert_int_equal(p->isr & p->eligible, 0);
    assert_int_equal((p->isr | p->eligible) & p->may_lack_records, 0);

    if (leader != NULL) {
        int32_t *leads = &w->leader_of[p->leader_epoch];
        assert_true(*leads == 0 || *leads == p->leader);
        *leads = p->leader;
        assert_true(is_in(p, p->isr, p->leader));
        assert_true(catalog_node_is_up(w->catalog.image, p->leader));
    }

    if (p->loss_epoch != was->loss_epoch) {
        assert_int_equal(p->loss_epoch, p->leader_epoch);
        assert_non_null(leader);
        w->acked_count =
            leader == NULL ? 0 : common(w->acked, w->acked_count, leader->log, leader->len);
    }

    if (p->leader_epoch != was->leader_epoch) {
        for (int i = 1; i < NODES; i++) {
            w->nodes[i].stated = -1;
        }
        w->start = leader == NULL ? 0 : leader->len;
    }

    if (leader != NULL && leader->alive) {
        assert_int_equal(common(w->acked, w->acked_count, leader->log, leader->len),
                         w->acked_count);
    }
}

static int apply_once(struct world *w, const uint8_t *command, size_t len)
{
    struct catalog_image *next;
    struct sti_err err;
    int verdict = STI_OK;
    const struct catalog_topic *topic = catalog_find_id(w->catalog.image, topic_id);
    const struct catalog_image *before = catalog_get(&w->catalog);

    assert_int_equal(
        catalog_apply(w->catalog.image, w->index + 1, command, len, &next, &verdict, &err), STI_OK);
    w->index++;
    catalog_publish(&w->catalog, next);

    if (topic != NULL) {
        check(w, &topic->partitions[0]);
    }

    catalog_unref(before);
    return verdict;
}

static int apply(struct world *w, uint8_t *command, size_t len)
{
    assert_non_null(command);
    assert_true(len <= COMMAND_MAX);
    memcpy(w->last, command, len);
    w->last_len = len;
    free(command);

    int verdict = apply_once(w, w->last, len);
    if (w->tell && w->index > NODES) {
        const struct catalog_partition *p = part(w);
        print_message("  %s: leader %d epoch %d replicas", sti_status_name(verdict), p->leader,
                      p->leader_epoch);

        for (uint32_t i = 0; i < p->replica_count; i++) {
            print_message(" %d", p->replicas[i]);
        }

        print_message(" isr %x eligible %x doubtful %x; %d acked\n", p->isr, p->eligible,
                      p->may_lack_records, w->acked_count);
    }

    return verdict;
}

/* ---- what nodes do ------------------------------------------------------------------------- */

static void register_node(struct world *w, int32_t id)
{
    struct node *n = &w->nodes[id];
    struct catalog_node row = {.id = id,
                               .disk_id = {n->disk},
                               .incarnation = n->incarnation,
                               .level = CATALOG_LEVEL,
                               .address = "",
                               .rack = "",
                               .version = ""};
    const struct catalog_register reg = {.node = &row,
                                         .known = &n->known,
                                         .known_count = 1,
                                         .end = n->power_lost ? CATALOG_END_POWER_LOST
                                                              : CATALOG_END_KILLED,
                                         .seen = w->index};
    size_t len;

    uint8_t *command = catalog_encode_register(&reg, &len);
    if (apply(w, command, len) == STI_OK) {
        n->power_lost = false;
        n->known = n->incarnation;
        n->alive = true;
        n->stated = -1; /* positions are those of a process */
        if (catalog_find_id(w->catalog.image, topic_id) != NULL) {
            check(w, part(w));
        }
    }
}

static void change(struct world *w, int32_t id, enum catalog_node_action action)
{
    size_t len;
    uint8_t *command = catalog_encode_node(id, 0, action, 0, &len);
    (void)apply(w, command, len);
}

static void copy(struct world *w, struct node *to, const struct node *leader)
{
    int same = common(to->log, to->len, leader->log, leader->len);
    int end = same + (int)pick(w, (uint32_t)(leader->len - same) + 1);

    memcpy(to->log, leader->log, (size_t)end * sizeof to->log[0]);
    to->synced = to->synced < same ? to->synced : same;
    to->len = end;
    to->synced = w->commit ? end : to->synced;
    to->stated = end;
}

static void acknowledge(struct world *w, const struct catalog_partition *p, struct node *leader)
{
    int end = leader->stated = leader->len;
    uint32_t members = 0;

    leader->synced = w->commit ? leader->len : leader->synced;
    for (uint32_t i = 0; i < p->replica_count; i++) {
        if ((p->isr >> i & 1u) != 0) {
            int stated = w->nodes[p->replicas[i]].stated;
            end = stated < end ? stated : end;
            members++;
        }
    }

    if (members >= p->min_insync && end > w->acked_count) {
        memcpy(w->acked, leader->log, (size_t)end * sizeof w->acked[0]);
        w->acked_count = end;
    }
}

/* The leader asks for another ISR: with `id`, if it has caught up, or without. */
static void change_isr(struct world *w, const struct catalog_partition *p, int32_t id)
{
    int32_t isr[NODES];
    uint64_t incarnations[NODES];
    uint32_t count = 0;
    bool member = is_in(p, p->isr, id);
    const struct node *n = &w->nodes[id];

    TELL(w, "leader changes the ISR: node %d\n", id);
    if (id == p->leader || (!member && (n->stated < w->start || n->stated < w->acked_count))) {
        return;
    }

    for (int32_t i = 1; i < NODES; i++) {
        if (i == id ? !member : is_in(p, p->isr, i)) {
            incarnations[count] = w->nodes[i].known;
            isr[count++] = i;
        }
    }

    const struct catalog_isr row = {.id = topic_id,
                                    .partition_epoch = p->epoch,
                                    .leader_epoch = p->leader_epoch,
                                    .nodes = isr,
                                    .incarnations = incarnations,
                                    .count = count};
    size_t len;
    uint8_t *command = catalog_encode_isr(&row, 1, &len);
    (void)apply(w, command, len);
}

static void replicate(struct world *w, int32_t id)
{
    const struct catalog_partition *p = part(w);
    struct node *leader = p->leader < 0 ? NULL : &w->nodes[p->leader], *n = &w->nodes[id];
    if (leader == NULL || !leader->alive) {
        return;
    }

    switch (pick(w, 4)) {
    case 0:
        leader->log[leader->len++] = (struct record){.epoch = p->leader_epoch, .id = ++w->records};
        break;
    case 1:
        if (n->alive && id != p->leader && catalog_replica_index(p, id) >= 0) {
            copy(w, n, leader);
        }
        break;
    case 2:
        acknowledge(w, p, leader);
        break;
    default:
        if (n->alive && catalog_replica_index(p, id) >= 0 && pick(w, 2) == 0) {
            change_isr(w, p, id);
        }
    }
}

/* ---- what happens to them ------------------------------------------------------------------ */

static void process_ends(struct world *w, struct node *n)
{
    n->alive = false;
    if (pick(w, 3) == 0) {
        TELL(w, " with its power\n");
        n->power_lost = true;
        n->len = n->synced + (int)pick(w, (uint32_t)(n->len - n->synced) + 1);
    }
}

static void process_starts(struct world *w, int32_t id)
{
    struct node *n = &w->nodes[id];
    if (pick(w, 12) == 0) { /* on an empty disk */
        TELL(w, " on an empty disk\n");
        n->disk++;
        n->len = n->synced = 0;
        n->known = 0;
        n->power_lost = false;
    }

    n->incarnation = w->index + 1000;
    register_node(w, id);
}

/* All doubtful replicas are up, and nobody else has everything: the longest log leads. */
static void resolve_doubts(struct world *w)
{
    const struct catalog_partition *p = part(w);
    int32_t best = -1;

    if (p->leader >= 0 || (p->isr | p->eligible) != 0 || p->may_lack_records == 0) {
        return;
    }

    for (uint32_t i = 0; i < p->replica_count; i++) {
        int32_t id = p->replicas[i];
        const struct node *n = &w->nodes[id], *other = best < 0 ? NULL : &w->nodes[best];

        bool up = n->alive && catalog_node_is_up(w->catalog.image, id);
        if ((p->may_lack_records >> i & 1u) != 0 && !up) {
            return;
        }

        int32_t epoch = n->len == 0 ? -1 : n->log[n->len - 1].epoch;
        int32_t best_epoch =
            other == NULL || other->len == 0 ? -1 : other->log[other->len - 1].epoch;
        if (up &&
            (other == NULL || epoch > best_epoch || (epoch == best_epoch && n->len > other->len))) {
            best = id;
        }
    }

    const struct catalog_elect row = {
        .id = topic_id, .partition_epoch = p->epoch, .leader = best, .accept_loss = true};
    size_t len;
    uint8_t *command = catalog_encode_elect(&row, 1, 0, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
    assert_int_equal(part(w)->leader, best);
}

static void set_min(struct world *w)
{
    static const char *const values[] = {"1", "2", NULL};
    const struct catalog_setting row = {.key = "min.insync.replicas", .value = values[pick(w, 3)]};
    const struct catalog_alter alter = {.id = topic_id, .settings = &row, .setting_count = 1};
    size_t len;
    uint8_t *command = catalog_encode_alter(&alter, &len);
    (void)apply(w, command, len);
}

static void move(struct world *w)
{
    int32_t replicas[3];
    uint32_t count = 0, wanted = 1 + pick(w, 3);
    while (count < wanted) {
        int32_t id = 1 + (int32_t)pick(w, NODES - 1);
        bool twice = false;
        for (uint32_t i = 0; i < count; i++) {
            twice = twice || replicas[i] == id;
        }
        replicas[count] = id;
        count += twice ? 0 : 1;
    }

    const struct catalog_move row = {.id = topic_id,
                                     .partition_epoch = part(w)->epoch,
                                     .replicas = replicas,
                                     .replica_count = count};
    size_t len;
    uint8_t *command = catalog_encode_reassign(&row, 1, &len);
    (void)apply(w, command, len);
}

/* A node that has no replica any more deletes its copy. */
static void delete_copies(struct world *w)
{
    for (int32_t i = 1; i < NODES; i++) {
        if (catalog_replica_index(part(w), i) < 0) {
            w->nodes[i].len = w->nodes[i].synced = 0;
        }
    }
}

static void report(struct world *w, int32_t id)
{
    const struct catalog_report row = {.id = topic_id,
                                       .partition_epoch = part(w)->epoch,
                                       .node = id,
                                       .incarnation = w->nodes[id].known,
                                       .state = CATALOG_UNWRITABLE};
    size_t len;
    uint8_t *command = catalog_encode_report(&row, &len);
    (void)apply(w, command, len);
}

static void assert_same(const struct catalog_partition *a, const struct catalog_partition *b)
{
    assert_int_equal(a->leader, b->leader);
    assert_int_equal(a->leader_epoch, b->leader_epoch);
    assert_int_equal(a->epoch, b->epoch);
    assert_int_equal(a->loss_epoch, b->loss_epoch);
    assert_int_equal(a->isr, b->isr);
    assert_int_equal(a->eligible, b->eligible);
    assert_int_equal(a->may_lack_records, b->may_lack_records);
    assert_int_equal(a->target, b->target);
    assert_int_equal(a->joining, b->joining);
    assert_int_equal(a->min_insync, b->min_insync);
    assert_int_equal(a->added, b->added);
    assert_int_equal(a->replica_count, b->replica_count);
    assert_memory_equal(a->replicas, b->replicas, a->replica_count * sizeof a->replicas[0]);
}

/* The last command comes again, as after a timeout. */
static void repeat(struct world *w)
{
    const struct catalog_image *before = catalog_get(&w->catalog);
    const struct catalog_topic *topic = catalog_find_id(before, topic_id);
    (void)apply_once(w, w->last, w->last_len);
    assert_same(&topic->partitions[0], part(w));
    catalog_unref(before);
}

struct bytes {
    uint8_t data[8192];
    size_t len;
};

static int bytes_write(void *ctx, const void *data, size_t len, struct sti_err *err)
{
    struct bytes *bytes = ctx;
    (void)err;

    assert_true(bytes->len + len <= sizeof bytes->data);
    memcpy(bytes->data + bytes->len, data, len);
    bytes->len += len;
    return STI_OK;
}

/* Go on with what a snapshot holds. */
static void restore(struct world *w)
{
    struct bytes bytes = {.len = 0};
    const struct sti_metadata_sink sink = {.write = bytes_write, .ctx = &bytes};
    struct catalog_image *image;
    struct sti_err err;

    assert_int_equal(catalog_snapshot(w->catalog.image, &sink, &err), STI_OK);
    assert_int_equal(catalog_restore(w->index, bytes.data, bytes.len, &image, &err), STI_OK);
    assert_same(part(w), &catalog_find_id(image, topic_id)->partitions[0]);

    for (uint32_t i = 0; i < image->nodes->count; i++) {
        const struct catalog_node *a = image->nodes->nodes[i],
                                  *b = w->catalog.image->nodes->nodes[i];
        assert_true(a->id == b->id && a->fenced == b->fenced && a->draining == b->draining &&
                    a->incarnation == b->incarnation && a->changed == b->changed);
    }

    catalog_publish(&w->catalog, image);
}

static void happen(struct world *w, int32_t id)
{
    static const enum catalog_node_action actions[] = {CATALOG_DRAIN, CATALOG_UNDRAIN};
    static const char *const names[] = {"end",     "start",   "start",  "fence",
                                        "unfence", "unfence", "sync",   "resolve",
                                        "repeat",  "restore", "report", "change"};
    struct node *n = &w->nodes[id];
    const struct catalog_node *row = catalog_node(w->catalog.image, id);
    uint32_t what = pick(w, 12);

    TELL(w, "%s node %d (%s, %s)\n", names[what], id, n->alive ? "alive" : "dead",
         row->fenced ? "fenced" : "up");

    switch (what) {
    case 0:
        if (n->alive) {
            process_ends(w, n);
        }
        break;
    case 1:
    case 2:
        if (!n->alive) {
            process_starts(w, id);
        }
        break;
    case 3:
        change(w, id, CATALOG_FENCE); /* rightly or not */
        break;
    case 4:
    case 5:
        if (n->alive && row->fenced) {
            change(w, id, CATALOG_UNFENCE);
        }
        break;
    case 6:
        n->synced = n->alive ? n->len : n->synced;
        break;
    case 7:
        resolve_doubts(w);
        break;
    case 8:
        repeat(w);
        break;
    case 9:
        restore(w);
        break;
    case 10:
        if (n->alive && !row->fenced && catalog_replica_index(part(w), id) >= 0) {
            report(w, id);
        }
        break;
    default:
        if (pick(w, 3) == 0) {
            change(w, id, actions[pick(w, 2)]);
        } else if (pick(w, 2) == 0) {
            set_min(w);
        } else {
            move(w);
            delete_copies(w);
        }
    }
}

static int run(uint64_t seed, bool tell)
{
    static struct world w;
    static const int32_t replicas[] = {1, 2, 3};
    static const struct catalog_setting commit = {.key = "flush.policy", .value = "commit"};

    memset(&w, 0, sizeof w);
    w.random = seed * 7919u;
    w.tell = tell;
    w.commit = pick(&w, 4) == 0;
    pthread_mutex_init(&w.catalog.mu, NULL);
    w.catalog.image = catalog_image_copy(NULL, 0);

    for (int32_t i = 1; i < NODES; i++) {
        process_starts(&w, i);
    }

    const struct catalog_create topic = {.name = "t",
                                         .id = topic_id,
                                         .partitions = 1,
                                         .replication = 1 + (int32_t)pick(&w, 3),
                                         .replicas = replicas,
                                         .settings = &commit,
                                         .setting_count = w.commit ? 1 : 0};
    size_t len;
    uint8_t *command = catalog_encode_create(&topic, &len);
    assert_int_equal(apply(&w, command, len), STI_OK);

    for (int i = 0; i < STEPS - 1; i++) {
        int32_t id = 1 + (int32_t)pick(&w, NODES - 1);
        if (pick(&w, 5) > 0) {
            replicate(&w, id);
        } else {
            happen(&w, id);
        }
    }

    catalog_unref(w.catalog.image);
    pthread_mutex_destroy(&w.catalog.mu);
    return w.acked_count;
}

static uint64_t seed_now;

static void test_random_histories(void **state)
{
    int acked = 0;
    (void)state;

    for (seed_now = 1; seed_now <= SEEDS; seed_now++) {
        acked += run(seed_now, false);
    }
    assert_true(acked > SEEDS * 5); /* or nothing was at stake */
}

static int tell_seed(void **state)
{
    (void)state;
    print_message("last seed: %llu\n", (unsigned long long)seed_now);
    return 0;
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test_teardown(test_random_histories, tell_seed)};

    if (argc > 1) {
        print_message("%d acked\n", run(strtoull(argv[1], NULL, 10), true));
        return 0;
    }
    return cmocka_run_group_tests_name("broker_histories", tests, NULL, NULL);
}
