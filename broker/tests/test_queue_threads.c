/* test_queue_threads.c -- workers on real threads, which cancel calls and close sessions. */
#include "worker_fixture.h"

enum { THREADS = 4, BATCHES = 200, BATCH = 3, RECORDS = BATCHES * BATCH };

static _Atomic int accepts[RECORDS], accepted;

static void *work(void *arg)
{
    struct fixture *fix = arg;
    struct worker w;

    worker_open(fix, &w, NULL);
    for (unsigned i = 1; accepted < RECORDS; i++) {
        assert_int_equal(worker_send(&w, 1, 5), STI_OK);
        if (i % 5 == 0) {
            fix->vt->queue_cancel(fix->self, &w.call);
        }

        (void)worker_wait(&w);
        int64_t offset = w.records == 0 ? -1 : w.call.deliveries[0].locks[0].first;

        if (i % 13 == 0) {
            worker_close(&w);
            worker_open(fix, &w, NULL);
        } else if (offset >= 0 && i % 11 == 0) {
            fix->vt->queue_return(fix->self, w.call.session, 0);
        } else if (offset >= 0 && i % 7 == 0) {
            ACK(&w, RELEASE, offset, offset);
        } else if (offset >= 0) {
            ACK(&w, ACCEPT, offset, offset);
            accepts[offset]++;
            accepted++;
        }
    }

    worker_close(&w);
    return NULL;
}

static void each_record_is_accepted_once(void **state)
{
    struct fixture *fix = fix_new();
    pthread_t threads[THREADS];
    (void)state;

    fix->fs->auto_sync = true;
    fix->conf.groups.partitions = 1;
    fix->node.last_end = STI_END_UNCLEAN; /* a new node finalizes the newest level */
    fix_start(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    queue_create(fix);
    queue_set(fix, "share.delivery.count.limit", "10000");

    for (int i = 0; i < THREADS; i++) {
        assert_int_equal(pthread_create(&threads[i], NULL, work, fix), 0);
    }

    for (int i = 0; i < BATCHES; i++) {
        (void)fix_produce(fix, "t", 0, BATCH);
    }

    for (int i = 0; i < THREADS; i++) {
        assert_int_equal(pthread_join(threads[i], NULL), 0);
    }

    for (int i = 0; i < RECORDS; i++) {
        assert_int_equal(accepts[i], 1);
    }
    fix_free(fix);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_record_is_accepted_once),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
