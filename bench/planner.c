/* planner.c -- how the time of a plan grows with the partitions of a cluster.
 *
 *     ninja -C build planner && build/bench/planner
 *
 * The cluster has 100 nodes in four racks, and 10,000 or 100,000 partitions of very different sizes
 * with three replicas on random nodes. Four nodes are new and empty. The program prints the least
 * CPU time of three rounds, and the ratio of the two clusters; 10 is linear.
 */
#include <math.h>

#include "broker/catalog/replica_timers.h"
#include "lib/base/xalloc.h"
#include "raw.h"
#include "streamit/minmax.h"

enum { NODES = 100, RACKS = 4, REPLICATION = 3, SMALL = 10000, LARGE = 100000, ROUNDS = 3 };
enum plan { BALANCE, REMOVAL, RELIEF, REPAIR, PLANS };

struct cluster {
    struct catalog catalog;
    struct catalog_disk disks[NODES];
    struct catalog_replica_size *sizes[NODES];
    struct catalog_node_space reports[NODES];
    uint64_t used[NODES];
    unsigned seed;
};

static void require(bool condition, const struct sti_err *err)
{
    if (!condition) {
        fprintf(stderr, "planner: %s\n", err->msg);
        exit(1);
    }
}

static void apply(struct cluster *c, uint8_t *command, const size_t *len)
{
    struct catalog_image *next;
    struct sti_err err;
    int verdict;

    int rc = catalog_apply(c->catalog.image, c->catalog.image->index + 1, command, *len, &next,
                           &verdict, &err);
    require(rc == STI_OK && verdict == STI_OK, &err);
    catalog_publish(&c->catalog, next);
    free(command);
}

static void add_topic(struct cluster *c, int32_t number, int32_t partitions)
{
    int32_t *replicas = xcalloc((size_t)partitions * REPLICATION, sizeof *replicas);
    struct catalog_replica_size size = {.partition = 0};
    memcpy(size.id, &number, sizeof number);

    for (int32_t *node = replicas; size.partition < partitions; size.partition++) {
        int rack = rand_r(&c->seed) % RACKS;
        size.bytes = (UINT64_C(1) << 36) / (uint64_t)(1 + rand_r(&c->seed) % 10000);
        for (int i = 0; i < REPLICATION; i++, node++) {
            *node = rand_r(&c->seed) % (NODES / RACKS - 1) * RACKS + (rack + i) % RACKS;
            c->sizes[*node][c->reports[*node].replica_count++] = size;
            c->used[*node] += size.bytes;
        }
    }

    char name[16];
    size_t len;
    snprintf(name, sizeof name, "t%d", number);
    const struct catalog_setting storage = {.key = "storage", .value = "disk"};
    const struct catalog_create topic = {.name = name,
                                         .id = size.id,
                                         .partitions = partitions,
                                         .replication = REPLICATION,
                                         .replicas = replicas,
                                         .settings = &storage,
                                         .setting_count = 1};
    apply(c, catalog_encode_create(&topic, &len), &len);
    free(replicas);
}

static struct cluster *cluster_new(int32_t partitions, int32_t topic_size)
{
    struct cluster *c = xcalloc(1, sizeof *c);
    c->catalog =
        (struct catalog){.mu = PTHREAD_MUTEX_INITIALIZER, .image = catalog_image_copy(NULL, 0)};

    for (int32_t id = 0; id < NODES; id++) {
        const char rack[] = {(char)('a' + id % RACKS), '\0'};
        const struct catalog_node node = {.id = id,
                                          .incarnation = 1,
                                          .level = CATALOG_LEVEL,
                                          .address = "",
                                          .rack = rack,
                                          .version = ""};
        size_t len;
        apply(c, catalog_encode_register(&(struct catalog_register){.node = &node}, &len), &len);

        c->sizes[id] = xcalloc((size_t)partitions, sizeof *c->sizes[id]);
        c->reports[id] = (struct catalog_node_space){
            .node = id, .disks = &c->disks[id], .disk_count = 1, .replicas = c->sizes[id]};
    }

    for (int32_t number = 1; number <= partitions / topic_size; number++) {
        add_topic(c, number, topic_size);
    }
    return c;
}

static void cluster_free(struct cluster *c)
{
    for (int i = 0; i < NODES; i++) {
        free(c->sizes[i]);
    }
    catalog_unref(c->catalog.image);
    free(c);
}

/* Give the cluster the trouble that a plan is for. */
static void prepare(struct cluster *c, enum plan kind)
{
    for (int i = 0; i < NODES; i++) {
        bool full = kind == RELIEF && i < NODES / 10;
        uint64_t free_bytes = full ? c->used[i] / 10 : UINT64_C(1) << 42;
        c->disks[i] = (struct catalog_disk){
            .storage = "disk", .total_bytes = c->used[i] + free_bytes, .free_bytes = free_bytes};
    }

    if (kind == REPAIR) {
        size_t len;
        apply(c, catalog_encode_node(0, 0, CATALOG_FENCE, 1, &len), &len);
    }
}

static double plan_ms(const struct cluster *c, enum plan kind)
{
    const struct catalog_space space = {.nodes = c->reports, .count = NODES};
    struct catalog_timers timers = {.image = NULL};
    catalog_timers_follow(&timers, c->catalog.image, 1);
    catalog_timers_update(&timers, &space, 1, 0, false);

    const struct catalog_repair repair = {.space = &space,
                                          .failures = timers.failures,
                                          .failure_count = timers.failure_count,
                                          .moving_max = 8};
    const struct catalog_selection selection = {.partition = -1,
                                                .excluded_node = kind == REMOVAL ? 0 : -1,
                                                .balance = kind == BALANCE,
                                                .space = &space};
    struct catalog_repair_plan out = {.decisions = NULL};
    struct sti_err err = {.msg = "the plan is empty"};

    clock_t start = clock();
    int rc = kind == BALANCE || kind == REMOVAL
                 ? catalog_plan(c->catalog.image, &selection, &out.plan, &err)
                 : catalog_plan_repair(c->catalog.image, &repair, &out, &err);
    double ms = 1e3 * (double)(clock() - start) / CLOCKS_PER_SEC;

    require(rc == STI_OK && out.plan.count > 0, &err);
    catalog_repair_plan_fini(&out);
    catalog_timers_fini(&timers);
    return ms;
}

/* The sizes are the partitions of each topic in the small and in the large cluster. */
static void compare(const char *shape, int32_t small_size, int32_t large_size)
{
    static const char *const names[PLANS] = {"balance", "removal", "relief", "repair"};
    struct cluster *small = cluster_new(SMALL, small_size);
    struct cluster *large = cluster_new(LARGE, large_size);

    for (enum plan kind = 0; kind < PLANS; kind++) {
        prepare(small, kind);
        prepare(large, kind);

        double least[2] = {HUGE_VAL, HUGE_VAL};
        for (int turn = 0; turn < 2 * ROUNDS; turn++) {
            double ms = plan_ms(turn % 2 == 0 ? small : large, kind);
            least[turn % 2] = MIN(least[turn % 2], ms);
        }

        printf("%-14s %-8s %10.1f %11.1f %6.1f\n", shape, names[kind], least[0], least[1],
               least[1] / least[0]);
        fflush(stdout);
    }

    cluster_free(small);
    cluster_free(large);
}

int main(void)
{
    printf("%-14s %-8s %10s %11s %6s\n", "topics", "plan", "10,000: ms", "100,000: ms", "ratio");
    compare("of 10", 10, 10);
    compare("of 1", 1, 1);
    compare("of 1,000", 1000, 1000);
    compare("ten in all", SMALL / 10, LARGE / 10);
    return 0;
}
