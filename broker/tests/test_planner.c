/* test_planner.c -- plans that use sizes: space, even bytes, repair and relief.
 *
 * The catalog is real. The disks and the copies are a model, whose sizes are in MB. Nodes report
 * only when a test says so, so that reports can be late. STREAMIT_TEST_FULL=1 tries more clusters.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

#include "broker/catalog/replica_timers.h"
#include "streamit/minmax.h"

enum { NODES = 10, DISKS = 2, PARTITIONS = 256, MB = 1000000, DISK_MB = 1000, RESERVED_MB = 50 };

enum { AFTER_S = 100, US = 1000000 }; /* broker.repair_after_ms; a second */

static const char *const storages[DISKS] = {"first", "second"};

struct partition {
    uint8_t id[16];
    int32_t index;
    int disk, mb;
    int local_mb[NODES];
};

struct node {
    int total_mb, foreign_mb[DISKS]; /* of each disk, and what other programs use of it */
    bool down[DISKS];
    bool stalled, slow; /* its followers report that they cannot catch up, or just do not */
    bool overdue;       /* its failures have lasted long enough, whatever their timers say */
    bool may_overflow;  /* it got a repair while no report had the size of one of its partitions */
    struct catalog_disk disks[DISKS];
    struct catalog_replica_size sizes[PARTITIONS];
};

static struct world {
    struct catalog catalog;
    int32_t node_count;
    int topic_count, count;
    struct node nodes[NODES];
    struct partition partitions[PARTITIONS];
    struct catalog_node_space reports[NODES];
    struct catalog_space space;
    struct catalog_timers timers;
    uint64_t now_s;
    struct catalog_repair repair;
    struct catalog_repair_plan last;
    struct sti_err err;
    unsigned seed, random;
} w;

static const struct catalog_selection balance = {
    .partition = -1, .excluded_node = -1, .balance = true};

/* Like assert_true, but it names the seed of a random cluster. */
#define assert_holds(condition) check(condition, #condition)

static void check(bool holds, const char *text)
{
    if (!holds) {
        fail_msg("seed %u: %s", w.seed, text);
    }
}

/* ---- the model ------------------------------------------------------------------------------ */

static const struct catalog_partition *state_of(int p)
{
    return &catalog_find_id(w.catalog.image, w.partitions[p].id)->partitions[w.partitions[p].index];
}

static bool has(int p, int32_t node)
{
    return catalog_replica_index(state_of(p), node) >= 0;
}

static bool in_sync(int p, int32_t node)
{
    int replica = catalog_replica_index(state_of(p), node);
    return replica >= 0 && (state_of(p)->isr >> replica & 1u) != 0;
}

static bool works(int p, int32_t node)
{
    const struct node *n = &w.nodes[node];
    bool keeps_up = state_of(p)->leader == node || !(n->stalled || n->slow);
    return catalog_node_is_up(w.catalog.image, node) && !n->down[w.partitions[p].disk] && keeps_up;
}

static int used_mb(int32_t node, int disk)
{
    int mb = w.nodes[node].foreign_mb[disk];
    for (int p = 0; p < w.count; p++) {
        mb += w.partitions[p].disk == disk ? w.partitions[p].local_mb[node] : 0;
    }
    return mb;
}

static void apply(uint8_t *command, const size_t *len)
{
    struct catalog_image *next;
    int verdict;

    assert_int_equal(catalog_apply(w.catalog.image, w.catalog.image->index + 1, command, *len,
                                   &next, &verdict, &w.err),
                     STI_OK);
    check(verdict == STI_OK, w.err.msg);
    catalog_publish(&w.catalog, next);
    free(command);
}

static int teardown(void **state)
{
    (void)state;
    catalog_repair_plan_fini(&w.last);
    catalog_timers_fini(&w.timers);
    catalog_unref(w.catalog.image);
    w.catalog.image = NULL;
    return 0;
}

static void join(char rack)
{
    const struct catalog_node node = {.id = w.node_count++,
                                      .incarnation = 1,
                                      .level = CATALOG_LEVEL,
                                      .address = "",
                                      .rack = (char[]){rack, '\0'},
                                      .version = ""};
    size_t len;

    apply(catalog_encode_register(&(struct catalog_register){.node = &node}, &len), &len);
    w.nodes[node.id].total_mb = DISK_MB;
    w.reports[w.space.count++].node = -1;
}

/* Begin a cluster with one node for each letter, which is its rack. The first node has the ID 0. */
static void begin(const char *racks)
{
    size_t len;

    teardown(NULL);
    memset(&w, 0, sizeof w);
    w.catalog =
        (struct catalog){.mu = PTHREAD_MUTEX_INITIALIZER, .image = catalog_image_copy(NULL, 0)};
    w.space.nodes = w.reports;
    w.repair = (struct catalog_repair){.space = &w.space, .moving_max = 4};

    for (; *racks != '\0'; racks++) {
        join(*racks);
    }
    apply(catalog_encode_level(CATALOG_LEVEL, &len), &len);
}

static void resize(int p, int mb)
{
    w.partitions[p].mb = mb;
    for (int32_t node = 0; node < w.node_count; node++) {
        w.partitions[p].local_mb[node] = has(p, node) ? mb : 0;
    }
}

/* @param replicas  NULL: the planner chooses them */
static void create_topic(int disk, int32_t partitions, int32_t replication, const int32_t *replicas,
                         int mb)
{
    char name[16];
    (void)snprintf(name, sizeof name, "t%d", w.topic_count++);

    int32_t placed[PARTITIONS];
    const struct catalog_placement placement = {.topic = name,
                                                .storage = storages[disk],
                                                .partitions = partitions,
                                                .replication = replication,
                                                .space = &w.space};
    assert_int_equal(catalog_place(w.catalog.image, &placement, placed, &w.err), STI_OK);

    const uint8_t id[16] = {(uint8_t)w.topic_count};
    const struct catalog_setting storage = {.key = "storage", .value = storages[disk]};
    const struct catalog_create topic = {.name = name,
                                         .id = id,
                                         .partitions = partitions,
                                         .replication = replication,
                                         .replicas = replicas == NULL ? placed : replicas,
                                         .settings = &storage,
                                         .setting_count = 1};
    size_t len;
    apply(catalog_encode_create(&topic, &len), &len);

    for (int32_t i = 0; i < partitions; i++) {
        w.partitions[w.count] = (struct partition){.id = {id[0]}, .index = i, .disk = disk};
        resize(w.count++, mb);
    }
}

/* Read one node from each digit. Returns their number. */
static int32_t parse(const char *text, int32_t *nodes)
{
    int32_t count = 0;
    for (; *text != '\0'; text++) {
        if (*text != ' ') {
            nodes[count++] = *text - '0';
        }
    }
    return count;
}

/* Create a topic from lists of replicas: "01 12" has two partitions, which share node 1. */
static void create_on(int disk, const char *lists, int mb)
{
    int32_t replicas[PARTITIONS];
    int32_t replication = (int32_t)strcspn(lists, " ");
    create_topic(disk, parse(lists, replicas) / replication, replication, replicas, mb);
}

static void create(const char *lists, int mb)
{
    create_on(0, lists, mb);
}

/* The replicas of a partition. During a move, those that leave follow a '-'. */
static const char *replicas_of(int p)
{
    static char text[NODES + 2];
    char *at = text;

    for (uint32_t i = 0; i < state_of(p)->replica_count; i++) {
        *at++ = (char)('0' + state_of(p)->replicas[i]);
        if (i + 1 == state_of(p)->target) {
            *at++ = '-';
        }
    }
    *at = '\0';
    return text;
}

static void report(int32_t id)
{
    struct node *node = &w.nodes[id];
    uint32_t count = 0;

    for (int disk = 0; disk < DISKS; disk++) {
        int free_mb = node->total_mb - used_mb(id, disk);
        node->disks[disk] = (struct catalog_disk){.storage = storages[disk],
                                                  .total_bytes = (uint64_t)node->total_mb * MB,
                                                  .free_bytes = (uint64_t)MAX(free_mb, 0) * MB,
                                                  .reserved_bytes = RESERVED_MB * MB,
                                                  .down = node->down[disk]};
    }

    for (int p = 0; p < w.count; p++) {
        const struct partition *part = &w.partitions[p];
        if (has(p, id)) {
            node->sizes[count++] =
                (struct catalog_replica_size){.id = {part->id[0]},
                                              .partition = part->index,
                                              .behind = !in_sync(p, id),
                                              .stalled = node->stalled,
                                              .bytes = (uint64_t)part->local_mb[id] * MB};
        }
    }

    w.reports[id] =
        (struct catalog_node_space){.node = catalog_node_is_up(w.catalog.image, id) ? id : -1,
                                    .disks = node->disks,
                                    .disk_count = DISKS,
                                    .replicas = node->sizes,
                                    .replica_count = count};
}

static void report_all(void)
{
    for (int32_t node = 0; node < w.node_count; node++) {
        report(node);
    }
}

static void change(int32_t node, enum catalog_node_action action)
{
    size_t len;
    apply(catalog_encode_node(node, 0, action, 1, &len), &len);
}

/* The node goes down, and broker.repair_after_ms passes. */
static void lose(int32_t node)
{
    change(node, CATALOG_FENCE);
    w.nodes[node].overdue = true;
}

/* The node starts with a new process. */
static void restart(int32_t id)
{
    struct catalog_node node = *catalog_node(w.catalog.image, id);
    size_t len;

    uint64_t previous = node.incarnation++;
    const struct catalog_register entry = {
        .node = &node, .known = &previous, .known_count = 1, .seen = w.catalog.image->index};
    apply(catalog_encode_register(&entry, &len), &len);
}

/* The replicas report the syncs that a move waits for. */
static void report_syncs(int p)
{
    for (const struct catalog_partition *now; (now = state_of(p))->syncing != 0;) {
        const struct catalog_report report = {.id = w.partitions[p].id,
                                              .partition = w.partitions[p].index,
                                              .partition_epoch = now->epoch,
                                              .node = now->replicas[__builtin_ctz(now->syncing)],
                                              .incarnation = 1};
        size_t len;
        apply(catalog_encode_synced(&report, 1, &len), &len);
    }
}

/* Let the working replicas of a partition catch up, and delete those that have moved away. No copy
 * may use the reserve of its disk. */
static void catch_up(int p)
{
    struct partition *part = &w.partitions[p];
    const struct catalog_partition *now = state_of(p);
    int32_t nodes[NODES];
    struct catalog_isr isr = {.id = part->id,
                              .partition = part->index,
                              .partition_epoch = now->epoch,
                              .leader_epoch = now->leader_epoch,
                              .nodes = nodes};
    if (now->leader < 0) {
        return;
    }

    bool changed = false;
    for (uint32_t i = 0; i < now->replica_count; i++) {
        int32_t node = now->replicas[i];
        changed = changed || works(p, node) != in_sync(p, node);
        if (!works(p, node)) {
            continue;
        }

        nodes[isr.count++] = node;
        if (part->local_mb[node] < part->mb) {
            part->local_mb[node] = part->mb;
            assert_holds(w.nodes[node].may_overflow ||
                         used_mb(node, part->disk) <= w.nodes[node].total_mb - RESERVED_MB);
        }
    }

    if (changed) {
        size_t len;
        apply(catalog_encode_isr(&isr, 1, &len), &len);
    }
    report_syncs(p);
    for (int32_t node = 0; node < w.node_count; node++) {
        part->local_mb[node] = has(p, node) ? part->local_mb[node] : 0;
    }
}

static void catch_up_all(void)
{
    for (int p = 0; p < w.count; p++) {
        catch_up(p);
    }
}

static int start(const struct catalog_plan *plan)
{
    if (plan->count > 0) {
        size_t len;
        apply(catalog_encode_reassign(plan->moves, plan->count, &len), &len);
    }
    return (int)plan->count;
}

/* Start an operator's moves, with fresh reports. Returns their number, or the error. */
static int request(struct catalog_selection selection)
{
    struct catalog_plan plan;

    report_all();
    selection.space = &w.space;
    int rc = catalog_plan(w.catalog.image, &selection, &plan, &w.err);
    int moves = start(&plan);
    free(plan.moves);
    return rc == STI_OK ? moves : rc;
}

static int move(int p, const char *list)
{
    int32_t nodes[NODES];
    return request((struct catalog_selection){
        .topic = catalog_find_id(w.catalog.image, w.partitions[p].id)->name,
        .partition = w.partitions[p].index,
        .replicas = nodes,
        .replica_count = (uint32_t)parse(list, nodes),
        .excluded_node = -1});
}

static int cancel(void)
{
    return request(
        (struct catalog_selection){.partition = -1, .excluded_node = -1, .cancel = true});
}

/* Start the automatic moves, with the reports as they are. Returns their number. */
static int repair_as_reported(void)
{
    struct catalog_repair_plan plan;

    catalog_timers_follow(&w.timers, w.catalog.image, (w.now_s + 1) * US);
    catalog_timers_update(&w.timers, &w.space, (w.now_s + 1) * US, (uint64_t)AFTER_S * US,
                          w.last.outage);
    for (uint32_t i = 0; i < w.timers.failure_count; i++) {
        w.timers.failures[i].overdue |= w.nodes[w.timers.failures[i].node].overdue;
    }

    w.repair.failures = w.timers.failures;
    w.repair.failure_count = w.timers.failure_count;
    w.repair.relieving = w.last.relieving;
    w.repair.relieving_count = w.last.relieving_count;
    assert_int_equal(catalog_plan_repair(w.catalog.image, &w.repair, &plan, &w.err), STI_OK);

    catalog_repair_plan_fini(&w.last);
    w.last = plan;
    return start(&plan.plan);
}

static int repair(void)
{
    report_all();
    return repair_as_reported();
}

/* Plan now, and again after some time. Returns the number of moves in both plans. */
static int repair_after(int seconds)
{
    int moves = repair();
    w.now_s += (uint64_t)seconds;
    return moves + repair();
}

/* Complete automatic moves until there are none. Returns their number. */
static int settle(void)
{
    for (int moves = 0;;) {
        catch_up_all();
        int more = repair();
        if (more == 0) {
            return moves;
        }
        moves += more;
        assert_holds(moves <= 6 * w.count);
    }
}

static void assert_waits(enum catalog_reason reason, int32_t node)
{
    assert_int_equal(repair(), 0);
    check(w.last.waiting[reason].count > 0, catalog_reason_text(reason));
    assert_int_equal(w.last.waiting[reason].first.node, node);
}

/* The next plan has one move, which gives partition 0 these replicas. */
static void assert_moves(enum catalog_reason reason, const char *replicas)
{
    assert_int_equal(repair(), 1);
    check(w.last.decisions[0].reason == reason, catalog_reason_text(reason));
    assert_string_equal(replicas_of(0), replicas);
}

/* The bytes of the fullest node, in percent of the mean. */
static int fullest_percent(int disk)
{
    int most = 0;
    int sum = 0;
    for (int32_t node = 0; node < w.node_count; node++) {
        most = MAX(most, used_mb(node, disk));
        sum += used_mb(node, disk);
    }
    return sum == 0 ? 100 : (100 * most * w.node_count + sum - 1) / sum;
}

static int leads(int32_t node)
{
    int count = 0;
    for (int p = 0; p < w.count; p++) {
        count += state_of(p)->replicas[0] == node;
    }
    return count;
}

/* Balance, and check that a second run moves nothing. Returns the number of copies. */
static int balance_twice(void)
{
    assert_holds(request(balance) >= 0);

    int copies = 0;
    for (int p = 0; p < w.count; p++) {
        copies += __builtin_popcount(state_of(p)->joining);
    }

    catch_up_all();
    assert_holds(request(balance) == 0);
    return copies;
}

/* ---- space ---------------------------------------------------------------------------------- */

static void test_new_partitions_avoid_a_disk_that_is_full_or_down(void **state)
{
    (void)state;
    begin("aaaaa");
    w.nodes[0].foreign_mb[1] = 850;
    w.nodes[1].down[1] = true;
    report_all();

    create_topic(1, 10, 3, NULL, 0);
    assert_int_equal(catalog_replicas_on(w.catalog.image, 0), 0);
    assert_int_equal(catalog_replicas_on(w.catalog.image, 1), 0);

    create_topic(0, 10, 3, NULL, 0);
    assert_int_equal(catalog_replicas_on(w.catalog.image, 0), 6);
}

static void test_a_full_node_that_the_racks_need_gets_replicas_and_leads(void **state)
{
    (void)state;
    begin("abcc");
    w.nodes[0].foreign_mb[0] = 850;
    report_all();

    create_topic(0, 12, 3, NULL, 0);
    assert_int_equal(catalog_replicas_on(w.catalog.image, 0), 12);
    assert_int_equal(leads(0), 3);
}

static void test_nodes_that_share_a_full_file_system_are_equal(void **state)
{
    (void)state;
    for (int mb = 799; mb < DISK_MB; mb += 49) {
        begin("aaaa");
        for (int32_t node = 0; node < 4; node++) {
            w.nodes[node].foreign_mb[0] = mb + node; /* they measure at different times */
        }
        report_all();

        create_topic(0, 8, 1, NULL, 1);
        assert_int_equal(leads(3), 2);
        assert_int_equal(request(balance), 0);
        assert_int_equal(repair(), 0);
        assert_int_equal(w.last.waiting[CATALOG_WAITS_NO_RELIEF].count, 0);
    }
}

static void test_a_plan_counts_running_moves_and_not_their_sources(void **state)
{
    (void)state;
    begin("aaa");
    create("0 1", 500);
    assert_int_equal(move(0, "2"), 1);
    w.partitions[0].local_mb[2] = 100;

    assert_int_equal(move(1, "2"), STI_E_PRECONDITION);
    assert_non_null(strstr(w.err.msg, "node 2 lacks 50000000 bytes"));
    assert_int_equal(move(1, "0"), STI_E_PRECONDITION);

    catch_up_all();
    assert_int_equal(move(1, "0"), 1);

    w.nodes[1].foreign_mb[0] = 500;
    assert_int_equal(cancel(), 1);
}

static void test_a_removal_gives_up_even_counts_and_then_moves_what_fits(void **state)
{
    (void)state;
    struct catalog_selection removal = {.partition = -1, .excluded_node = 2};

    begin("aaa");
    create("2 2 2", 200);
    resize(2, 400);
    w.nodes[0].foreign_mb[0] = w.nodes[1].foreign_mb[0] = 550;
    assert_int_equal(request(removal), 3);
    assert_int_equal(cancel(), 3);

    w.nodes[1].foreign_mb[0]++;
    assert_int_equal(request(removal), STI_E_PRECONDITION);
    assert_non_null(strstr(w.err.msg, "node 1 lacks 1000000 bytes"));

    removal.partial = true;
    assert_int_equal(request(removal), 2);
    catch_up_all();
    assert_int_equal(request(removal), STI_E_PRECONDITION);
}

static void test_the_forecast_has_each_node_before_and_after(void **state)
{
    (void)state;
    const struct catalog_selection removal = {.partition = -1, .excluded_node = 0};
    struct catalog_forecast nodes[3];
    struct catalog_plan plan;

    begin("aaa");
    create("01", 100);
    create_on(1, "12", 30);
    w.partitions[1].local_mb[1] = 20; /* it is compacted further */
    change(0, CATALOG_FENCE);
    report_all();

    assert_int_equal(catalog_plan(w.catalog.image, &removal, &plan, &w.err), STI_OK);
    assert_int_equal(catalog_forecast(w.catalog.image, &w.space, &plan, nodes, &w.err), STI_OK);

    static const int expected[3][3] = {{100, 0, 0}, {120, 120, 0}, {30, 130, 100}};
    for (int i = 0; i < 3; i++) {
        assert_int_equal(nodes[i].node, i);
        assert_int_equal(nodes[i].before_bytes, expected[i][0] * MB);
        assert_int_equal(nodes[i].after_bytes, expected[i][1] * MB);
        assert_int_equal(nodes[i].copied_bytes, expected[i][2] * MB);
    }

    w.nodes[2].disks[0].free_bytes = 100 * MB;
    assert_int_equal(catalog_forecast(w.catalog.image, &w.space, &plan, NULL, &w.err),
                     STI_E_PRECONDITION);
    free(plan.moves);
}

/* ---- even bytes ----------------------------------------------------------------------------- */

static void test_balance_evens_out_topics_of_one_partition(void **state)
{
    (void)state;
    begin("aaaaaa");
    for (int i = 0; i < 12; i++) {
        create_topic(0, 1, 3, NULL, i % 2 == 0 ? 5 : 0);
    }

    int surplus = 0;
    for (int32_t node = 0; node < 6; node++) {
        surplus += MAX(used_mb(node, 0) / 5 - 3, 0);
    }

    /* An empty replica goes back for each full one. */
    assert_in_range(balance_twice(), 1, 2 * surplus);
    for (int32_t node = 0; node < 6; node++) {
        assert_int_equal(used_mb(node, 0), 15);
        assert_int_equal(catalog_replicas_on(w.catalog.image, node), 6);
        assert_int_equal(leads(node), 2);
    }
}

static void test_balance_swaps_replicas_on_each_storage(void **state)
{
    (void)state;
    begin("aa");
    create_on(0, "0 0 1 1", 10);
    create_on(1, "1 1 0 0", 10);
    for (int p = 0; p < 2; p++) {
        resize(p, 100);
        resize(4 + p, 100);
    }

    assert_int_equal(balance_twice(), 4);
    assert_int_equal(fullest_percent(0), 100);
    assert_int_equal(fullest_percent(1), 100);
}

static void test_balance_gives_up_even_counts_only_for_bytes_that_matter(void **state)
{
    (void)state;
    begin("aaa");
    create_topic(0, 12, 1, NULL, 10);
    resize(0, 50);
    assert_int_equal(balance_twice(), 2);
    assert_in_range(fullest_percent(0), 100, 115);

    begin("aaa");
    create_topic(0, 6, 1, NULL, 1);
    resize(0, 700);
    assert_int_equal(balance_twice(), 0);
}

static void test_balance_spreads_topics_although_the_bytes_are_even(void **state)
{
    (void)state;
    begin("aa");
    create("0 0", 100);
    create("1 1", 100);
    assert_int_equal(balance_twice(), 2);
    assert_int_equal(fullest_percent(0), 100);
}

static void test_balance_does_not_fill_a_small_disk(void **state)
{
    (void)state;
    begin("aa");
    create("0 0 0 0 0 0", 100);
    w.nodes[1].total_mb = 360;
    assert_int_equal(balance_twice(), 2);
    assert_int_equal(repair(), 0);
}

/* ---- repair --------------------------------------------------------------------------------- */

static void test_a_lost_replica_is_replaced_in_its_rack(void **state)
{
    (void)state;
    begin("abcba");
    create("012", 100);
    change(0, CATALOG_FENCE);
    assert_waits(CATALOG_WAITS_NOT_DUE, 0);

    lose(0);
    assert_moves(CATALOG_NODE_LOST, "412-0");
    assert_int_equal(w.last.decisions[0].target, 4);
    assert_int_equal(w.last.decisions[0].bytes, 100 * MB);
    assert_int_equal(repair(), 0);

    assert_int_equal(settle(), 0);
    assert_string_equal(replicas_of(0), "412");

    lose(2);
    assert_waits(CATALOG_WAITS_RACK, 2);
}

static void test_a_lost_disk_moves_only_its_own_replicas(void **state)
{
    (void)state;
    begin("aaaa");
    create_on(1, "012", 100);
    create_on(0, "012", 100);
    w.nodes[2].down[1] = true;
    catch_up_all();
    assert_waits(CATALOG_WAITS_NOT_DUE, 2);

    w.now_s += AFTER_S;
    assert_moves(CATALOG_DISK_LOST, "013-2");

    w.reports[2].node = -1;
    assert_int_equal(repair_as_reported(), 0);

    w.nodes[2].down[1] = false;
    assert_int_equal(repair(), 0);

    w.nodes[3].slow = true;
    catch_up(0);
    assert_moves(CATALOG_SOURCE_BACK, "012");
}

static void test_a_repair_says_why_it_waits(void **state)
{
    (void)state;
    begin("aaaa");
    create("012", 100);
    create("0", 100);
    lose(0);

    change(0, CATALOG_DRAIN);
    assert_waits(CATALOG_WAITS_DRAINED, 0);
    change(0, CATALOG_UNDRAIN);

    change(3, CATALOG_DRAIN);
    assert_waits(CATALOG_WAITS_NO_NODE, 0);
    change(3, CATALOG_UNDRAIN);

    for (int32_t silent = 1; silent <= 3; silent += 2) { /* the leader, and the target */
        report_all();
        w.reports[silent].node = -1;
        assert_int_equal(repair_as_reported(), 0);
        assert_int_equal(w.last.waiting[CATALOG_WAITS_REPORT].count, 1);
    }

    report_all();
    w.reports[1].replica_count = w.reports[2].replica_count = 0; /* the logs are not open yet */
    assert_int_equal(repair_as_reported(), 0);

    assert_moves(CATALOG_NODE_LOST, "312-0");
    assert_waits(CATALOG_WAITS_NO_LEADER, 0);
}

static void test_the_fewest_live_replicas_go_first(void **state)
{
    (void)state;
    begin("aaaaaa");
    create("023 145 012 345", 10);
    w.repair.moving_max = 1;
    assert_int_equal(move(3, "245"), 1); /* it does not delay a repair */
    lose(0);
    lose(1);

    assert_int_equal(repair(), 1);
    assert_int_equal(w.last.decisions[0].partition, 2);
    assert_waits(CATALOG_WAITS_TURN, 1);
    assert_int_equal(settle(), 3);
}

static void test_a_repair_is_cancelled_by_its_node_or_an_operator(void **state)
{
    (void)state;
    begin("aaaa");
    create("012", 100);
    lose(0);
    assert_moves(CATALOG_NODE_LOST, "312-0");

    change(0, CATALOG_UNFENCE);
    assert_int_equal(repair(), 0); /* it may die again before it has caught up */

    w.nodes[3].slow = true;
    catch_up(0);
    assert_moves(CATALOG_SOURCE_BACK, "012");

    change(0, CATALOG_FENCE);
    assert_moves(CATALOG_NODE_LOST, "312-0");
    assert_int_equal(cancel(), 1);
    assert_waits(CATALOG_WAITS_OPERATOR, 0);

    w.repair.settled_index = w.catalog.image->index;
    assert_moves(CATALOG_NODE_LOST, "312-0");
    change(0, CATALOG_DRAIN);
    assert_moves(CATALOG_SOURCE_BACK, "012");
}

static void test_a_repair_leaves_a_target_that_is_lost_or_full(void **state)
{
    (void)state;
    begin("aaaaa");
    create("012", 100);
    lose(0);
    assert_moves(CATALOG_NODE_LOST, "312-0");

    change(3, CATALOG_FENCE);
    assert_waits(CATALOG_WAITS_NOT_DUE, 3);
    lose(3);
    assert_moves(CATALOG_NODE_LOST, "412-0");

    /* The copy no longer fits, but it goes on while there is space below the mark. */
    w.nodes[4].foreign_mb[0] = 789;
    assert_int_equal(repair(), 0);
    w.nodes[4].foreign_mb[0]++;
    assert_moves(CATALOG_TARGET_FULL, "012");
    assert_waits(CATALOG_WAITS_NO_ROOM, 0);

    join('a');
    assert_moves(CATALOG_NODE_LOST, "512-0");
    lose(5);
    assert_moves(CATALOG_TARGET_AWAY, "012");
}

static void test_a_repair_stays_below_the_mark_for_relief(void **state)
{
    (void)state;
    begin("aaaa");
    create("012", 100);
    lose(0);

    w.nodes[3].foreign_mb[0] = 701;
    assert_waits(CATALOG_WAITS_NO_ROOM, 0);
    assert_int_equal(w.last.missing_bytes, 1 * MB);

    w.nodes[3].foreign_mb[0]--;
    assert_moves(CATALOG_NODE_LOST, "312-0");
    assert_int_equal(w.last.missing_bytes, 0);
}

static void test_an_urgent_repair_leaves_a_tenth_of_the_disk(void **state)
{
    (void)state;
    begin("aaaaa");
    create("012", 100);
    w.nodes[3].foreign_mb[0] = 801;
    w.nodes[4].foreign_mb[0] = 850;
    lose(0);
    lose(1);
    assert_waits(CATALOG_WAITS_NO_ROOM, 1);
    assert_int_equal(w.last.missing_bytes, 1 * MB);

    /* One copy lets the producers go on. The second is not urgent. */
    w.nodes[3].foreign_mb[0]--;
    assert_moves(CATALOG_NODE_LOST, "312-0");
    assert_int_equal(repair(), 0);
    w.nodes[4].foreign_mb[0] = 750;
    assert_int_equal(settle(), 0);
    assert_string_equal(replicas_of(0), "312");
    assert_int_equal(w.last.missing_bytes, 50 * MB);
}

/* Without the repair, the writes would at most make the disks nearly full. */
static void test_a_repair_leaves_room_for_the_growth_of_its_copies(void **state)
{
    (void)state;
    static const char *const clusters[] = {"abcabc", "aaaa", "aaaaa"};

    for (size_t i = 0; i < countof(clusters); i++) {
        for (int mb = 11; mb < 66; mb += 10) {
            begin(clusters[i]);
            create_topic(0, 4 * w.node_count, 3, NULL, mb);
            int before_mb = used_mb(1, 0), after_mb = MIN(2 * before_mb, DISK_MB * 8 / 10);
            assert_int_equal(fullest_percent(0), 100);

            lose(0);
            settle();
            for (int32_t node = 1; node < w.node_count; node++) {
                assert_in_range(used_mb(node, 0) * after_mb / before_mb, 0, DISK_MB - RESERVED_MB);
            }
        }
    }
}

static void test_growth_does_not_prevent_a_repair_that_has_room(void **state)
{
    (void)state;

    /* The data of the partner in the zone can still double. */
    begin("abcabc");
    create_topic(0, 24, 3, NULL, 19);
    lose(0);
    assert_int_equal(settle(), 12);

    /* Many nodes share the copies. */
    begin("aaaaaaaaaa");
    create_topic(0, 40, 3, NULL, 50);
    lose(0);
    assert_int_equal(settle(), 12);

    /* The files of other programs do not grow with the partitions. */
    begin("abcabc");
    create_topic(0, 24, 3, NULL, 5);
    for (int32_t node = 0; node < w.node_count; node++) {
        w.nodes[node].foreign_mb[0] = 600;
    }
    lose(0);
    assert_int_equal(settle(), 12);
}

/* In three zones, the other node of the zone would get all replicas. */
static void test_what_does_not_fit_waits_for_the_missing_room(void **state)
{
    (void)state;
    begin("abcabc");
    create("012 012 012 012 012 012 345 345 345 345 345 345", 100);
    lose(0);
    assert_int_equal(settle(), 1);
    assert_int_equal(used_mb(3, 0), 700);
    assert_int_equal(w.last.waiting[CATALOG_WAITS_NO_ROOM].count, 5);
    assert_in_range(w.last.missing_bytes, 487 * MB, 488 * MB);

    w.nodes[3].total_mb += 651; /* a quarter of that is for growth */
    assert_int_equal(settle(), 5);
}

static void test_a_requested_move_gets_another_target_and_keeps_its_purpose(void **state)
{
    (void)state;
    begin("aaaaa");
    create("012", 100);
    assert_int_equal(move(0, "312"), 1);
    lose(3);
    assert_waits(CATALOG_WAITS_OPERATOR, 3);

    w.repair.settled_index = UINT64_MAX;
    assert_moves(CATALOG_NODE_LOST, "412-0");
    assert_int_equal(repair(), 0);
}

/* Any node dies before any step of a move or of its cancellation, and stays dead. */
static void test_a_move_ends_whichever_side_dies(void **state)
{
    (void)state;
    static const char *const lists[][2] = {{"01", "31"},   {"01", "34"},  {"012", "312"},
                                           {"012", "342"}, {"012", "01"}, {"01", "013"}};
    enum { LISTS = countof(lists), VICTIMS = 5, STEPS = 4 };

    for (unsigned run = 0; run < LISTS * VICTIMS * STEPS * 2; run++) {
        const char *const *list = lists[run % LISTS];
        int32_t victim = (int32_t)(run / LISTS % VICTIMS);
        unsigned moment = run / LISTS / VICTIMS % STEPS;
        bool cancels = run >= LISTS * VICTIMS * STEPS;

        begin("aaaaaaa");
        w.seed = run;
        create(list[0], 10);
        create("56", 10);

        for (unsigned step = 0; step < STEPS; step++) {
            if (step == moment) {
                lose(victim);
            }

            if (step == 0) {
                assert_holds(move(0, list[1]) == 1);
            } else if (step == 1) {
                w.nodes[3].down[0] = true; /* only node 4 catches up */
                catch_up(0);
                w.nodes[3].down[0] = false;
            } else if (step == 2 && cancels) {
                assert_holds(cancel() >= 0);
                report_syncs(0);
                assert_holds(state_of(0)->target == 0);
            }
            assert_holds(state_of(0)->leader >= 0 &&
                         w.partitions[0].local_mb[state_of(0)->leader] == 10);
        }

        w.repair.settled_index = UINT64_MAX;
        settle();
        assert_holds(state_of(0)->target == 0 && !catalog_under_replicated(state_of(0)));
    }
}

/* ---- failures and outages ------------------------------------------------------------------- */

static void test_failures_add_up_until_the_replica_is_in_sync(void **state)
{
    (void)state;
    begin("aaaa");
    create("120", 100);
    change(0, CATALOG_FENCE);
    assert_int_equal(repair_after(AFTER_S - 1), 0);

    /* No plan sees the moment in which it is in sync. */
    change(0, CATALOG_UNFENCE);
    catch_up(0);
    change(0, CATALOG_FENCE);
    assert_int_equal(repair_after(AFTER_S - 1), 0);

    /* The time in which it copies does not count. */
    change(0, CATALOG_UNFENCE);
    assert_int_equal(repair_after(10 * AFTER_S), 0);
    change(0, CATALOG_FENCE);
    assert_int_equal(repair(), 0);

    w.now_s++;
    assert_moves(CATALOG_NODE_LOST, "123-0");
}

static void test_a_node_that_restarts_again_and_again_fails(void **state)
{
    (void)state;
    for (int period_s = AFTER_S / 4; period_s <= AFTER_S / 4 + 1; period_s++) {
        begin("aaaa");
        create("120", 100);
        w.nodes[0].slow = true;
        catch_up(0);

        int moves = repair();
        for (int starts = 0; starts < 20 && moves == 0; starts++) {
            restart(0);
            moves = repair();
            w.now_s += (uint64_t)period_s;
        }
        assert_int_equal(moves, period_s == AFTER_S / 4);
    }
}

static void test_a_stalled_replica_is_replaced_and_a_slow_one_is_not(void **state)
{
    (void)state;
    begin("aaaa");
    create("120", 100);
    w.nodes[0].stalled = true;
    assert_int_equal(repair_after(AFTER_S), 0); /* it is in sync while there are no records */

    w.nodes[0].stalled = false;
    w.nodes[0].slow = true;
    catch_up(0);
    assert_int_equal(repair_after(10 * AFTER_S), 0);
    assert_int_equal(w.timers.failure_count, 0);

    w.nodes[0].stalled = true;
    assert_int_equal(repair_after(AFTER_S - 1), 0);
    assert_waits(CATALOG_WAITS_NOT_DUE, 0);
    w.now_s++;
    assert_moves(CATALOG_REPLICA_STALLED, "123-0");
    assert_int_equal(repair_after(AFTER_S), 0);
}

static void test_time_without_a_working_leader_does_not_count(void **state)
{
    (void)state;
    for (int fenced = 0; fenced <= 1; fenced++) {
        begin("aaaa");
        create("10", 100);
        change(0, CATALOG_FENCE);
        w.nodes[1].down[0] = !fenced;
        if (fenced) {
            change(1, CATALOG_FENCE);
        }
        assert_int_equal(repair_after(10 * AFTER_S), 0);
        assert_int_equal(w.last.waiting[CATALOG_WAITS_NO_LEADER].count, 1);

        w.nodes[1].down[0] = false;
        if (fenced) {
            change(1, CATALOG_UNFENCE);
        }
        assert_int_equal(repair_after(AFTER_S - 1), 0);
        assert_int_equal(repair_after(1), 1);
    }
}

static void test_more_than_a_third_of_the_nodes_is_an_outage(void **state)
{
    (void)state;
    begin("aaaaaa");
    create("012 234 450", 10);
    change(1, CATALOG_FENCE);
    change(3, CATALOG_FENCE);
    assert_int_equal(repair_after(AFTER_S - 1), 0);
    assert_false(w.last.outage);

    change(5, CATALOG_FENCE);
    assert_int_equal(repair_after(10 * AFTER_S), 0);
    assert_waits(CATALOG_WAITS_OUTAGE, 1);

    /* The timers have paused, and a drained node does not count. */
    change(5, CATALOG_DRAIN);
    change(5, CATALOG_UNFENCE);
    assert_int_equal(repair(), 0);
    assert_int_equal(repair_after(1), 2);

    begin("aaa");
    create("01", 10);
    change(1, CATALOG_FENCE);
    assert_int_equal(repair_after(AFTER_S), 1); /* a single node is none */
}

/* Node 0 has died long ago, and keeps a replica. A new controller does not know for how long. */
static void test_an_old_failure_is_no_part_of_an_outage(void **state)
{
    (void)state;
    enum { MOVABLE, OVERDUE, DRAINED, NO_LEADER, NO_NODE, NO_ROOM, KINDS };
    static const char *const lists[KINDS] = {"023", "023", "023", "0", "01234", "023"};

    for (int kind = 0; kind < KINDS; kind++) {
        begin("aaaaa");
        create("123", 10);
        create("234", 10);
        create(lists[kind], kind == NO_ROOM ? 770 : 10);
        w.nodes[4].foreign_mb[0] = 30;
        w.nodes[0].overdue = kind == OVERDUE;
        if (kind == DRAINED) {
            change(0, CATALOG_DRAIN);
        }

        change(0, CATALOG_FENCE);
        change(1, CATALOG_FENCE);
        repair_after(AFTER_S);
        assert_string_equal(replicas_of(0), kind == MOVABLE ? "123" : "423-1");
    }
}

static void test_nothing_moves_while_most_followers_lag(void **state)
{
    (void)state;
    begin("aaaaaa");
    create("012 023 045", 10);
    w.nodes[2].slow = w.nodes[3].slow = true;
    catch_up_all();
    change(1, CATALOG_FENCE);
    assert_waits(CATALOG_WAITS_NOT_DUE, 1); /* three of six */

    w.nodes[4].slow = true;
    catch_up_all();
    assert_int_equal(repair_after(10 * AFTER_S), 0);
    assert_waits(CATALOG_WAITS_OUTAGE, 1);
}

static void test_two_full_disks_are_no_outage(void **state)
{
    (void)state;
    begin("aaaaa");
    create("034 034", 10);
    w.nodes[3].stalled = w.nodes[4].stalled = true;
    catch_up_all();
    assert_int_equal(repair_after(AFTER_S), 2);
}

/* ---- relief --------------------------------------------------------------------------------- */

static void test_relief_ends_well_below_where_it_begins(void **state)
{
    (void)state;
    begin("aaa");
    create_topic(0, 20, 1, (const int32_t[20]){0}, 40);
    create_on(1, "0", 500);
    w.repair.moving_max = 1;
    assert_int_equal(repair(), 0);

    w.nodes[0].foreign_mb[0] = 1;
    assert_int_equal(repair(), 1);
    assert_int_equal(w.last.decisions[0].reason, CATALOG_DISK_NEARLY_FULL);

    w.reports[0].node = -1;
    assert_int_equal(repair_as_reported(), 0);
    assert_int_equal(settle(), 2);
    assert_int_equal(used_mb(0, 0), 681);

    w.nodes[0].foreign_mb[0] = 110;
    assert_int_equal(repair(), 0);
}

static void test_relief_needs_much_more_room_and_copies_no_more_than_needed(void **state)
{
    (void)state;
    begin("aab");
    create("02", 150);
    create("02", 400);
    w.nodes[0].foreign_mb[0] = 300;
    w.nodes[1].foreign_mb[0] = 551;
    assert_waits(CATALOG_WAITS_NO_RELIEF, 0);

    w.nodes[1].foreign_mb[0] = 0;
    change(0, CATALOG_DRAIN);
    assert_int_equal(repair(), 0);
    change(0, CATALOG_UNDRAIN);
    assert_moves(CATALOG_DISK_NEARLY_FULL, "12-0");

    assert_int_equal(cancel(), 1);
    assert_int_equal(settle(), 1);
    assert_string_equal(replicas_of(0), "02");

    w.nodes[2].foreign_mb[0] = 300; /* its rack has no other node */
    w.repair.settled_index = UINT64_MAX;
    assert_waits(CATALOG_WAITS_NO_RELIEF, 2);
}

static void test_a_disk_that_other_programs_fill_is_reported(void **state)
{
    (void)state;
    begin("aaa");
    create("01", 1);
    for (int32_t node = 0; node < 3; node++) {
        w.nodes[node].foreign_mb[0] = 900; /* as on one file system */
    }
    assert_int_equal(repair(), 0);
    assert_int_equal(w.last.waiting[CATALOG_WAITS_NO_RELIEF].count, 0);

    w.nodes[1].foreign_mb[0] = w.nodes[2].foreign_mb[0] = 0;
    assert_waits(CATALOG_WAITS_NO_RELIEF, 0);
}

static void test_late_reports_cause_no_further_relief(void **state)
{
    (void)state;
    for (int32_t reporter = 0; reporter < 3; reporter++) {
        begin("aaa");
        create("0 0 0 0 0 0 0 0 0", 100);
        w.nodes[1].foreign_mb[0] = 550;
        w.nodes[2].foreign_mb[0] = 650;
        assert_int_equal(repair(), 1);

        catch_up_all();
        report(reporter);
        assert_int_equal(repair_as_reported(), 0);
    }
}

/* ---- random clusters ------------------------------------------------------------------------ */

static unsigned seeds(void)
{
    return getenv("STREAMIT_TEST_FULL") != NULL ? 3000 : 100;
}

static int below(int bound)
{
    w.random = w.random * 1664525u + 1013904223u;
    return (int)(w.random >> 12) % bound;
}

/* The racks are equally large. Their last nodes may have joined after the topics were created. */
static void begin_random(unsigned seed)
{
    static const char *const racks[] = {"aaa", "aaaaa", "aaaaaaaa", "abab", "abcabc", "abcde"};
    static const char *const added[] = {"a", "aa", "a", "ab", "abc", "f"};

    begin(racks[seed % 6]);
    w.seed = seed;
    w.random = seed * 2654435761u;

    int partitions_max = 1 + below(3) * 8;
    int disks = 1 + below(DISKS);
    for (int wanted = 5 + below(90); w.count < wanted;) {
        int first = w.count;
        int mb = below(4) == 0 ? 0 : 1 << below(8);
        int disk = below(disks);
        int32_t replication = 1 + below(3);
        create_topic(disk, 1 + below(partitions_max), replication, NULL, mb);

        for (int p = below(2) == 0 ? first : w.count; p < w.count; p++) {
            resize(p, below(2 * mb + 1));
        }
    }

    if (below(4) == 0) {
        resize(0, 1000); /* often more than the share of a node */
    }

    for (const char *rack = below(2) == 0 ? added[seed % 6] : ""; *rack != '\0'; rack++) {
        join(*rack);
    }
}

static int racks_of(int p)
{
    unsigned racks = 0;
    for (uint32_t i = 0; i < catalog_final_replica_count(state_of(p)); i++) {
        racks |= 1u << (catalog_node(w.catalog.image, state_of(p)->replicas[i])->rack[0] - 'a');
    }
    return __builtin_popcount(racks);
}

/* True if no partition is larger than a seventh of the mean of its disks. */
static bool sizes_allow_balance(int disk)
{
    int largest = 0;
    int sum = 0;
    for (int p = 0; p < w.count; p++) {
        if (w.partitions[p].disk == disk) {
            largest = MAX(largest, w.partitions[p].mb);
            sum += w.partitions[p].mb * (int)state_of(p)->replica_count;
        }
    }
    return 7 * largest * w.node_count <= sum && sum >= 20 * w.node_count;
}

static void test_random_clusters_become_even_in_one_run(void **state)
{
    (void)state;
    for (unsigned seed = 1; seed <= seeds(); seed++) {
        begin_random(seed);
        for (int32_t node = 0; node < w.node_count; node++) {
            w.nodes[node].total_mb = 100 * DISK_MB;
        }

        int racks[PARTITIONS] = {0};
        for (int p = 0; p < w.count; p++) {
            racks[p] = racks_of(p);
        }

        balance_twice();
        for (int p = 0; p < w.count; p++) {
            assert_holds(racks_of(p) >= racks[p]);
        }
        for (int disk = 0; disk < DISKS; disk++) {
            assert_holds(!sizes_allow_balance(disk) || fullest_percent(disk) <= 115);
        }
    }
}

/* What a disk has once the moves in progress are complete, in percent and rounded down. */
static int planned_percent(int32_t node, int disk)
{
    int mb = 0;
    for (int p = 0; p < w.count; p++) {
        uint32_t replica = (uint32_t)catalog_replica_index(state_of(p), node);
        if (w.partitions[p].disk == disk && replica < catalog_final_replica_count(state_of(p))) {
            mb += w.partitions[p].mb;
        }
    }
    return 100 * mb / w.nodes[node].total_mb;
}

/* True if a report has the full size of the partition. */
static bool is_measured(int p)
{
    for (const struct catalog_node_space *r = w.reports; r < w.reports + w.node_count; r++) {
        for (uint32_t i = 0; r->node >= 0 && i < r->replica_count; i++) {
            const struct catalog_replica_size *size = &r->replicas[i];
            if (size->id[0] == w.partitions[p].id[0] && size->partition == w.partitions[p].index &&
                !size->behind) {
                return true;
            }
        }
    }
    return false;
}

/* Plan once, and check the moves against the true sizes.
 * @param left  for each partition, the set of the nodes that a relief has taken it from */
static void repair_and_check(unsigned *left)
{
    const struct catalog_image *image = catalog_get(&w.catalog); /* the decisions point into it */
    int moves = repair_as_reported();

    for (const struct catalog_decision *d = w.last.decisions; d < w.last.decisions + moves; d++) {
        int p = 0;
        while (w.partitions[p].id[0] != d->topic->id[0] || w.partitions[p].index != d->partition) {
            p++;
        }

        assert_holds(state_of(p)->leader >= 0);
        if (d->reason == CATALOG_DISK_NEARLY_FULL) {
            assert_holds(planned_percent(d->target, w.partitions[p].disk) <=
                         CATALOG_RELIEVED_PERCENT);
            assert_holds((left[p] >> d->target & 1u) == 0);
            left[p] |= 1u << d->node;
        }

        /* A repair does not wait for such sizes. On a real node, the copy would pause. */
        for (int other = 0; d->reason == CATALOG_NODE_LOST && other < w.count; other++) {
            w.nodes[d->target].may_overflow |= has(other, d->target) && !is_measured(other);
        }
    }
    catalog_unref(image);
}

/* True if a move has copied all, but too few of the replicas that stay are in sync to end it. */
static bool needs_its_source(int p)
{
    const struct catalog_partition *now = state_of(p);
    uint32_t staying = now->isr & catalog_replica_mask(now->target);

    return (now->joining & ~staying) == 0 && staying != now->isr &&
           (uint32_t)__builtin_popcount(staying) < now->min_insync;
}

/* Nodes die and return, while reports and copies take any time. */
static void test_random_clusters_come_to_rest(void **state)
{
    (void)state;
    for (unsigned seed = 1; seed <= seeds(); seed++) {
        begin_random(seed);
        for (int32_t node = 0; node < w.node_count; node++) {
            int mb = MAX(used_mb(node, 0), used_mb(node, 1));
            w.nodes[node].total_mb = mb + RESERVED_MB + below(below(2) == 0 ? 100 : 2000);
            w.nodes[node].overdue = true;
        }

        int racks[PARTITIONS] = {0};
        unsigned left[PARTITIONS] = {0};
        for (int p = 0; p < w.count; p++) {
            racks[p] = racks_of(p);
        }

        report_all();
        for (int step = 0; step < 30; step++) {
            if (below(8) == 0) {
                int32_t node = below(3);
                change(node,
                       catalog_node_is_up(w.catalog.image, node) ? CATALOG_FENCE : CATALOG_UNFENCE);
                report(node);
                memset(left, 0, sizeof left);
            }

            report(below(w.node_count));
            repair_and_check(left);
            for (int p = below(3); p < w.count; p += 3) {
                catch_up(p);
            }
        }

        settle();
        assert_holds(w.last.waiting[CATALOG_WAITS_TURN].count == 0);
        for (int p = 0; p < w.count; p++) {
            assert_holds(racks_of(p) >= racks[p]);
            assert_holds(state_of(p)->target == 0 || state_of(p)->leader < 0 ||
                         needs_its_source(p));
        }
    }
}

static void test_absurd_reports_give_valid_plans(void **state)
{
    (void)state;
    static const uint64_t numbers[] = {0, 1, 1000000007, INT64_MAX, UINT64_MAX};

    for (unsigned seed = 1; seed <= seeds(); seed++) {
        begin_random(seed);
        lose(0);
        report_all();
        for (int i = 0; i < 10; i++) {
            struct node *node = &w.nodes[below(w.node_count)];
            node->disks[i % DISKS].total_bytes = numbers[below(5)];
            node->disks[i % DISKS].free_bytes = numbers[below(5)];
            node->sizes[i].bytes = numbers[below(5)];
            node->sizes[i].partition = below(4) - 1;
        }
        w.reports[1].disk_count = (uint32_t)below(3);
        w.reports[2].node = below(NODES);

        struct catalog_selection selection = balance;
        struct catalog_plan plan;
        selection.space = &w.space;
        repair_as_reported();
        assert_holds(catalog_plan(w.catalog.image, &selection, &plan, &w.err) == STI_OK);
        start(&plan);
        free(plan.moves);
    }
}

int main(void)
{
#define TEST(name) cmocka_unit_test_teardown(test_##name, teardown)
    const struct CMUnitTest tests[] = {
        TEST(new_partitions_avoid_a_disk_that_is_full_or_down),
        TEST(a_full_node_that_the_racks_need_gets_replicas_and_leads),
        TEST(nodes_that_share_a_full_file_system_are_equal),
        TEST(a_plan_counts_running_moves_and_not_their_sources),
        TEST(a_removal_gives_up_even_counts_and_then_moves_what_fits),
        TEST(the_forecast_has_each_node_before_and_after),
        TEST(balance_evens_out_topics_of_one_partition),
        TEST(balance_swaps_replicas_on_each_storage),
        TEST(balance_gives_up_even_counts_only_for_bytes_that_matter),
        TEST(balance_spreads_topics_although_the_bytes_are_even),
        TEST(balance_does_not_fill_a_small_disk),
        TEST(a_lost_replica_is_replaced_in_its_rack),
        TEST(a_lost_disk_moves_only_its_own_replicas),
        TEST(a_repair_says_why_it_waits),
        TEST(the_fewest_live_replicas_go_first),
        TEST(a_repair_is_cancelled_by_its_node_or_an_operator),
        TEST(a_repair_leaves_a_target_that_is_lost_or_full),
        TEST(a_repair_stays_below_the_mark_for_relief),
        TEST(an_urgent_repair_leaves_a_tenth_of_the_disk),
        TEST(a_repair_leaves_room_for_the_growth_of_its_copies),
        TEST(growth_does_not_prevent_a_repair_that_has_room),
        TEST(what_does_not_fit_waits_for_the_missing_room),
        TEST(failures_add_up_until_the_replica_is_in_sync),
        TEST(a_node_that_restarts_again_and_again_fails),
        TEST(a_stalled_replica_is_replaced_and_a_slow_one_is_not),
        TEST(time_without_a_working_leader_does_not_count),
        TEST(more_than_a_third_of_the_nodes_is_an_outage),
        TEST(an_old_failure_is_no_part_of_an_outage),
        TEST(nothing_moves_while_most_followers_lag),
        TEST(two_full_disks_are_no_outage),
        TEST(a_requested_move_gets_another_target_and_keeps_its_purpose),
        TEST(a_move_ends_whichever_side_dies),
        TEST(relief_ends_well_below_where_it_begins),
        TEST(relief_needs_much_more_room_and_copies_no_more_than_needed),
        TEST(a_disk_that_other_programs_fill_is_reported),
        TEST(late_reports_cause_no_further_relief),
        TEST(random_clusters_become_even_in_one_run),
        TEST(random_clusters_come_to_rest),
        TEST(absurd_reports_give_valid_plans),
    };
    return cmocka_run_group_tests_name("broker_planner", tests, NULL, NULL);
}
