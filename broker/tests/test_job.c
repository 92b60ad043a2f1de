/* test_job.c -- background work on a log. */
#include <string.h>

#include "broker/partition/partition.h"
#include "fixture.h"

/* A job that copies one batch to another log, as a storage move does. */
struct copy_job {
    struct broker_job job;
    struct broker_log *to;
    struct broker_replicated_set *set;
    struct sti_append_batch *entry;
    struct flag ended;
};

static void copy_append(struct broker_job *job)
{
    struct copy_job *copy = STI_CONTAINER_OF(job, struct copy_job, job);

    assert_non_null(job->slice.owner);
    assert_int_equal(broker_replicated_set_parse(&job->slice, 1, &copy->set), STI_OK);
    copy->entry = &copy->set->batches[0].batch.entry;
    memcpy(copy->entry->head, job->slice.data, sizeof copy->entry->head);
    const struct sti_storage_append op = {.batch_count = 1, .batches = &copy->entry};
    broker_job_append(job, copy->to, &op, NULL);
}

static void copy_end(struct broker_job *job)
{
    flag_raise(&STI_CONTAINER_OF(job, struct copy_job, job)->ended);
}

static void test_a_job_releases_what_it_has_copied(void **state)
{
    struct fixture *fix = *state = fix_new();

    fix_start(fix);
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    struct copy_job copy = {.job.end = copy_end,
                            .to = broker_log_get(fake_replication_partition(fix->fr, "t", 1).ctx)};
    fix_produce(fix, "t", 0, 10);
    broker_job_init(&copy.job, broker_log_get(fake_replication_partition(fix->fr, "t", 0).ctx));
    broker_job_read(&copy.job, 0, 10, 1 << 20, copy_append);
    flag_wait(&copy.ended, 1);

    bool pinned = copy.job.slice.owner != NULL;
    broker_log_put(copy.to);
    broker_job_finish(&copy.job, copy.set);
    assert_true(fake_storage_same(fix->fs, "t", 0, 1));
    assert_false(pinned);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_a_job_releases_what_it_has_copied, fix_teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
