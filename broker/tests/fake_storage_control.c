/* fake_storage_control.c -- lets a test inspect the fake storage, and inject events into it. */
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "fake_storage.h"
#include "fixture.h"

void fake_storage_wait(struct fake_storage *fs, const unsigned *counter, unsigned at_least)
{
    struct timespec until;
    int rc = 0;

    clock_gettime(CLOCK_REALTIME, &until);
    until.tv_sec += FIX_PATIENCE_S;

    pthread_mutex_lock(&fs->mu);
    while (*counter < at_least && rc == 0) {
        rc = pthread_cond_timedwait(&fs->changed, &fs->mu, &until);
    }

    bool reached = *counter >= at_least;
    pthread_mutex_unlock(&fs->mu);
    assert_true(reached);
}

unsigned fake_storage_get(struct fake_storage *fs, const unsigned *counter)
{
    pthread_mutex_lock(&fs->mu);
    unsigned value = *counter;
    pthread_mutex_unlock(&fs->mu);
    return value;
}

struct sti_storage_settings fake_storage_settings(struct fake_storage *fs)
{
    pthread_mutex_lock(&fs->mu);
    struct sti_storage_settings settings = fs->settings;
    pthread_mutex_unlock(&fs->mu);
    return settings;
}

/* Tell the broker of something that has happened to an open log. @locks fs->mu held */
static struct sti_storage_partition *event_begin(const struct fake_storage_log *log)
{
    log->handle->events_running++;
    return log->handle;
}

static void event_end(struct sti_storage_partition *part)
{
    struct fake_storage *fs = part->fs;
    pthread_mutex_lock(&fs->mu);
    part->events_running--;
    pthread_cond_broadcast(&fs->changed);
    pthread_mutex_unlock(&fs->mu);
}

void fake_storage_sync(struct fake_storage *fs, const char *topic, int32_t partition)
{
    pthread_mutex_lock(&fs->mu);
    struct fake_storage_log *log = fake_storage_log_find(fs, topic, partition);
    assert_non_null(log);

    log->synced = log->end;
    int64_t end = log->end;
    pthread_mutex_unlock(&fs->mu);
    fake_storage_sync_late(fs, topic, partition, end);
}

void fake_storage_sync_late(struct fake_storage *fs, const char *topic, int32_t partition,
                            int64_t end)
{
    pthread_mutex_lock(&fs->mu);
    struct sti_storage_partition *part = event_begin(fake_storage_log_find(fs, topic, partition));
    pthread_mutex_unlock(&fs->mu);
    part->events->synced(part->ctx, end);
    event_end(part);
}

void fake_storage_fail(struct fake_storage *fs, const char *topic, int32_t partition)
{
    struct sti_err err;

    pthread_mutex_lock(&fs->mu);
    struct fake_storage_log *log = fake_storage_log_find(fs, topic, partition);
    assert_non_null(log);

    log->poisoned = true;
    struct sti_storage_partition *part = event_begin(log);
    pthread_mutex_unlock(&fs->mu);

    sti_err_set(&err, STI_E_IO, "fdatasync: the fake has failed");
    part->events->failed(part->ctx, &err);
    event_end(part);
}

void fake_storage_move_start(struct fake_storage *fs, const char *topic, int32_t partition,
                             int64_t start)
{
    pthread_mutex_lock(&fs->mu);
    fake_storage_log_find(fs, topic, partition)->start = start;
    pthread_mutex_unlock(&fs->mu);
}

void fake_storage_corrupt(struct fake_storage *fs, const char *topic, int32_t partition)
{
    struct sti_err err;

    pthread_mutex_lock(&fs->mu);
    struct fake_storage_log *log = fake_storage_log_find(fs, topic, partition);
    assert_non_null(log);

    log->poisoned = true; /* refuses appends; syncs go on */
    struct sti_storage_partition *part = event_begin(log);
    pthread_mutex_unlock(&fs->mu);

    sti_err_set(&err, STI_E_DATA_LOSS, "offsets 0 to 0 are damaged");
    part->events->damaged(part->ctx, &err);
    event_end(part);
}

void fake_storage_lose(struct fake_storage *fs, const char *topic, int32_t partition)
{
    pthread_mutex_lock(&fs->mu);
    struct fake_storage_log *log = fake_storage_log_find(fs, topic, partition);
    assert_non_null(log);
    assert_null(log->handle);

    fake_storage_log_drop(fs, log);
    pthread_mutex_unlock(&fs->mu);
}

void fake_storage_cut(struct fake_storage *fs, const char *topic, int32_t partition, int64_t end)
{
    pthread_mutex_lock(&fs->mu);
    assert_true(fake_storage_log_cut(fake_storage_log_find(fs, topic, partition), end));
    pthread_mutex_unlock(&fs->mu);
}

bool fake_storage_has(struct fake_storage *fs, const char *topic, int32_t partition)
{
    pthread_mutex_lock(&fs->mu);
    bool has = fake_storage_log_find(fs, topic, partition) != NULL;
    pthread_mutex_unlock(&fs->mu);
    return has;
}

int64_t fake_storage_check_dense(struct fake_storage *fs, const char *topic, int32_t partition)
{
    int64_t at = -1;

    pthread_mutex_lock(&fs->mu);
    struct fake_storage_log *log = fake_storage_log_find(fs, topic, partition);
    if (log != NULL) {
        at = log->start;
        for (struct fake_storage_batch *b = log->batches; b != NULL; b = b->next) {
            struct sti_slice slice = sti_slice_borrow(b->bytes, (size_t)b->len);
            struct sti_batch_header header;
            struct sti_err err;

            assert_int_equal(b->base, at);
            assert_int_equal(sti_batch_check(&slice, 1, STI_CHECK_CRC, b->len, &header, &err), 0);
            assert_int_equal(header.base_offset, at);
            assert_int_equal(sti_batch_last_offset(&header), b->last);
            at = b->last + 1;
        }
        assert_int_equal(at, log->end);
    }
    pthread_mutex_unlock(&fs->mu);
    return at;
}

bool fake_storage_same(struct fake_storage *fs, const char *topic, int32_t a, int32_t b)
{
    pthread_mutex_lock(&fs->mu);
    const struct fake_storage_batch *left = fake_storage_log_find(fs, topic, a)->batches;
    const struct fake_storage_batch *right = fake_storage_log_find(fs, topic, b)->batches;
    while (left != NULL && right != NULL && left->len == right->len &&
           memcmp(left->bytes, right->bytes, (size_t)left->len) == 0) {
        left = left->next;
        right = right->next;
    }
    pthread_mutex_unlock(&fs->mu);
    return left == NULL && right == NULL;
}

void fake_storage_blob_set(struct fake_storage *fs, const char *topic, int32_t partition,
                           const char *name, const char *text)
{
    pthread_mutex_lock(&fs->mu);
    struct fake_storage_log *log = fake_storage_log_find(fs, topic, partition);
    assert_non_null(log);
    blobs_set(&log->blobs, name, text, strlen(text));
    pthread_mutex_unlock(&fs->mu);
}

char *fake_storage_blob(struct fake_storage *fs, const char *topic, int32_t partition,
                        const char *name)
{
    pthread_mutex_lock(&fs->mu);
    const struct fake_storage_log *log = fake_storage_log_find(fs, topic, partition);
    size_t len;
    char *copy = log == NULL ? NULL : blobs_get(&log->blobs, name, &len);
    pthread_mutex_unlock(&fs->mu);
    return copy;
}
