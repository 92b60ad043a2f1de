/* group_fixture.h -- one node with consumer groups, and the calls of their clients.
 *
 * The broker runs on a virtual host. Its tasks run while the test waits for a response or calls
 * virtual_host_run, and timeouts take no real time.
 */
#ifndef STREAMIT_BROKER_TESTS_GROUP_FIXTURE_H
#define STREAMIT_BROKER_TESTS_GROUP_FIXTURE_H

#include "fixture.h"
#include "virtual_host.h"

enum {
    RETRY_US = 2000,  /* the pause before each call */
    TICK_US = 1200000 /* longer than the period of a shard's timer */
};

enum { ROWS_MAX = 64 };

struct reader {
    struct sti_group_poll call;
    const char *topics[1];
    struct sti_group_row rows[ROWS_MAX];
    const struct sti_group_row *row_ptrs[ROWS_MAX];
    char names[ROWS_MAX][32];
    char id[40];
    int32_t epoch;
    struct flag done;
    unsigned polls;
};

struct offsets {
    struct sti_group_call call;
    struct sti_group_row rows[FIX_ROWS];
    struct sti_group_row *row_ptrs[FIX_ROWS];
    struct flag done;
    /* of the first group */
    char name[40];
    int32_t state;
    uint32_t members, count;
    uint32_t waits, rebalances;
    char awaited_member[200];
    struct sti_group_wait wait; /* the first one */
    struct sti_group_row out[FIX_ROWS];
};

extern struct virtual_host *vh;
extern struct virtual_node *vnode;
extern unsigned expired_groups;

int setup(void **state);
int setup_old_level(void **state);
int teardown(void **state);
void reader_init(struct reader *r, const char *group, const char *topic);
void reader_send(struct fixture *fix, struct reader *r);
/* Poll until there is a response that is not "try again". @return its status */
int reader_poll(struct fixture *fix, struct reader *r);
/* Poll until the member has `count` partitions. */
void reader_await(struct fixture *fix, struct reader *r, uint32_t count);
void offsets_init(struct offsets *o, int operation, const char *group, const struct reader *r);
void offsets_add(struct offsets *o, const char *topic, int32_t partition, int64_t offset);
int offsets_run(struct fixture *fix, struct offsets *o);
int commit(struct fixture *fix, const struct reader *r, int32_t partition, int64_t offset);
int64_t committed(struct fixture *fix, int32_t partition);
int operate(struct fixture *fix, struct offsets *o, int operation);
void leave(struct fixture *fix, const struct reader *r);

#define TEST(name)           cmocka_unit_test_setup_teardown(name, setup, teardown)
#define TEST_OLD_LEVEL(name) cmocka_unit_test_setup_teardown(name, setup_old_level, teardown)

/* From now on, a coordinator blocks for 100 ms after each round of its waiting calls. */
void slow_down(struct state_topic_queue *queue);
/* The same for the coordinator of "g". */
void slow_down_slices(struct fixture *fix);

/* The shard of the group "g". It is idle while the test runs. */
struct group_shard *shard_of_g(struct fixture *fix);

#endif /* STREAMIT_BROKER_TESTS_GROUP_FIXTURE_H */
