/* reserve.c -- keeps the reserve of an instance, and finds out why its disk refuses writes.
 *
 * An instance with partitions has a reserve (lib/base/disk_reserve.h). Operations that free space
 * or open a log may use all of it, and groups half of its least size. It grows with the journal,
 * because a power failure returns the blocks of unsynced records to the file system, and the replay
 * needs them again.
 *
 * A quota does not show in statvfs, nor does a btrfs without room for metadata. So after a failed
 * write, a probe tries to write a small file. If that fails too, the disk has no free space until a
 * probe succeeds.
 *
 * One task does both jobs, so that the slot `space` never waits for a write.
 */
#include <errno.h>

#include "storage_mmap.h"

enum {
    DISK_DIVISOR = 64, /* the least size is this part of the disk, within these bounds: */
    LEAST_BYTES_MIN = 1 << 20,
    LEAST_BYTES_MAX = 8 << 20,
    LEAST_BYTES_STEP = 2 * DISK_RESERVE_UNIT,
    LEFT_FREE_BYTES = 2 << 20 /* the reserve does not grow into the last free bytes */
};

/* The part of the reserve that only SEGLOG_TO_FREE may use. It is at least what a replay needs. It
 * grows in steps, so that a light load never changes the file. */
static uint64_t kept_bytes(const struct seglog_store *store)
{
    uint64_t step = store->reserve.least_bytes / 2;
    return step == 0 ? 0 : (store->reserve.replay_bytes / step + 1) * step;
}

static uint64_t wanted_bytes(const struct seglog_store *store)
{
    return kept_bytes(store) + store->reserve.least_bytes / 2;
}

static uint64_t probe_bytes(const struct seglog_store *store)
{
    return store->reserve.least_bytes / 2;
}

static bool has_open_partitions(struct seglog_store *store)
{
    return atomic_load(&store->open_count) > 0;
}

/* The size that the reserve should get now. It is `held` if nothing is to be done. */
static uint64_t next_size(const struct seglog_store *store, uint64_t held, uint64_t free_bytes)
{
    uint64_t wanted = wanted_bytes(store);
    if (held < wanted) {
        uint64_t room = free_bytes - MIN(free_bytes, (uint64_t)LEFT_FREE_BYTES);
        return MIN(wanted, held + room - room % DISK_RESERVE_UNIT);
    }

    /* A journal that is reused shrinks for a moment. On a full disk, a replay may still wait. */
    bool is_surplus = held >= 2 * wanted || wanted == store->reserve.least_bytes;
    bool shrinks = is_surplus && free_bytes > held;
    return shrinks ? wanted : held;
}

/* ---- the task ------------------------------------------------------------------------------ */

static void resize(struct seglog_store *store, uint64_t free_bytes)
{
    /* An instance whose last partition was removed must be empty. */
    if (!has_open_partitions(store)) {
        if (!seglog_folder_has_partitions(store->dir_fd, /* foreign */ false)) {
            (void)disk_reserve_resize(store->dir_fd, 0);
        }
        return;
    }

    uint64_t held = disk_reserve_size(store->dir_fd);
    uint64_t size = next_size(store, held, free_bytes);
    if (size != held && disk_reserve_resize(store->dir_fd, size) == EDQUOT) {
        store->reserve.was_refused = true;
    }
}

static void probe(struct seglog_store *store, uint64_t free_bytes)
{
    /* The measurement explains the failure. A probe would only take the last bytes from others. */
    if (free_bytes < probe_bytes(store)) {
        store->reserve.refusal = 0;
        return;
    }

    store->reserve.was_refused = false;
    int error = disk_reserve_probe(store->dir_fd, probe_bytes(store));

    store->reserve.refusal = errno_lacks_space(error) ? error : 0;
    if (errno_lacks_space(error)) {
        store->reserve.was_refused = true;
    }
}

static void adjust_once(struct seglog_store *store)
{
    struct sti_storage_space space = {.struct_size = sizeof space};
    if (seglog_space_measure(store, &space, NULL) != STI_OK) {
        return;
    }

    /* The reserve comes first, so that appends resume only when it is complete. */
    resize(store, space.free_bytes);
    if (store->reserve.was_refused && seglog_space_measure(store, &space, NULL) == STI_OK) {
        probe(store, space.free_bytes);
    }
}

static void adjust_run(struct sti_task *task)
{
    struct seglog_store *store = STI_CONTAINER_OF(task, struct seglog_store, reserve.task);
    uint32_t requests;

    do {
        requests = store->reserve.requests;
        adjust_once(store);
    } while (!atomic_compare_exchange_strong(&store->reserve.requests, &requests, 0));
    sti_work_end(store->work);
}

void seglog_reserve_adjust(struct seglog_store *store)
{
    if (store->reserve.least_bytes > 0 && atomic_fetch_add(&store->reserve.requests, 1) == 0) {
        store->reserve.task.run = adjust_run;
        sti_work_begin(store->work);
        store->host->post(store->host->ctx, &store->reserve.task);
    }
}

/* ---- what the rest of the plugin reports --------------------------------------------------- */

void seglog_reserve_write_failed(struct seglog_store *store)
{
    if (!atomic_exchange(&store->reserve.was_refused, true)) {
        seglog_reserve_adjust(store);
    }
}

void seglog_reserve_for_replay(struct seglog_store *store, uint64_t bytes)
{
    uint64_t before = wanted_bytes(store);

    store->reserve.replay_bytes = bytes;
    if (wanted_bytes(store) > before) {
        seglog_reserve_adjust(store);
    }
}

void seglog_reserve_report(struct seglog_store *store, struct sti_storage_space *space)
{
    uint64_t least = space->total_bytes / DISK_DIVISOR;
    least -= least % LEAST_BYTES_STEP;
    store->reserve.least_bytes = MIN(MAX(least, LEAST_BYTES_MIN), LEAST_BYTES_MAX);

    uint64_t held = disk_reserve_size(store->dir_fd);
    space->reserve_bytes = held - MIN(held, kept_bytes(store));

    bool is_short = space->free_bytes < probe_bytes(store);
    bool was_refused = store->reserve.was_refused;
    bool resizes = has_open_partitions(store) && next_size(store, held, space->free_bytes) != held;
    int refusal = store->reserve.refusal;
    if (resizes || (was_refused && !is_short)) {
        seglog_reserve_adjust(store);
    }

    if (is_short ? was_refused : refusal != 0) {
        space->flags |= STI_SPACE_REFUSES_WRITES;
    }
    if (refusal != 0 && !is_short) {
        space->free_bytes = 0;
        space->limit = refusal == EDQUOT ? STI_SPACE_QUOTA : space->limit;
    }
}

/* ---- using the reserve --------------------------------------------------------------------- */

struct disk_reserve_use seglog_reserve_use(const struct seglog_store *store, enum seglog_need need)
{
    return (struct disk_reserve_use){.dir_fd = store->dir_fd,
                                     .kept_bytes = need == SEGLOG_TO_FREE ? 0 : kept_bytes(store)};
}

bool seglog_reserve_retry(struct seglog_store *store, struct disk_reserve_use *use, int status)
{
    bool retries = disk_reserve_retry(use, status == STI_E_DISK_FULL);

    if (!retries && (status == STI_E_DISK_FULL || use->had_bytes > 0)) {
        seglog_reserve_write_failed(store);
    }
    return retries;
}

bool seglog_reserve_retry_errno(struct seglog_store *store, struct disk_reserve_use *use, int error)
{
    return seglog_reserve_retry(store, use, error == 0 ? STI_OK : sti_errno_status(error));
}
