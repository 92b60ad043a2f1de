/* disk.c -- finds a disk that has failed, and keeps shared threads from waiting for a separate one.
 *
 * Idle partitions and cached reads never notice a dead disk. So each measurement of the free space
 * also asks whether the file system has shut down, or the folder was deleted. A separate disk is
 * probed too, with one direct read in each period. The host runs the tasks of such an instance on
 * threads of its own.
 *
 * The broker starts probes too, on any disk, and decides whether the disk hangs.
 */
#include <dirent.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/xattr.h>

#include "lib/base/siphash.h"
#include "storage_mmap.h"

enum { PROBE_PERIOD_US = 900000 };

int seglog_disk_check_present(const struct seglog_store *store, struct sti_err *err)
{
    if (!store->missing) {
        return STI_OK;
    }

    return sti_err_set(
        err, STI_E_IO,
        "%.40s has started without %.100s: mount or fix its disk, and restart the node",
        store->host->instance, store->conf->folder);
}

/* Open files still work in a deleted folder, but their records are lost when they are closed. */
static bool is_deleted(int dir_fd)
{
    struct stat st;
    if (fstat(dir_fd, &st) != 0 || st.st_nlink > 0) {
        return false;
    }

    /* Some file systems count no links at all. Linux refuses to list a deleted folder. */
    struct dirent64 entry;
    return getdents64(dir_fd, &entry, sizeof entry) < 0 && errno == ENOENT;
}

static void probe_run(struct sti_task *task)
{
    struct seglog_store *store = STI_CONTAINER_OF(task, struct seglog_store, probe.task);

    store->probe.queued = false;
    store->probe.error =
        is_deleted(store->dir_fd) ? ENOENT : seglog_folder_probe(store->dir_fd, store->separate);
    store->probe.ended++;
    store->probe.active = false;
    sti_work_end(store->work);
}

uint64_t seglog_disk_probe(void *self)
{
    struct seglog_store *store = self;
    if (store->missing) {
        return ++store->probe.ended; /* `space` reports the failure */
    }

    /* A backlog of the shared threads says nothing about the disk, so this probe is skipped. The
     * threads of a separate disk work only for that disk. */
    if (store->probe.queued && !store->separate) {
        return ++store->probe.ended;
    }

    /* While a probe hangs, another one would only block another thread. */
    uint64_t ended = store->probe.ended;
    if (!atomic_exchange(&store->probe.active, true)) {
        store->probe.due_us = sti_now_us(store->host) + PROBE_PERIOD_US;
        store->probe.task.run = probe_run;
        store->probe.queued = true;
        sti_work_begin(store->work);
        store->host->post(store->host->ctx, &store->probe.task);
    }
    return ended;
}

int seglog_disk_check(struct seglog_store *store, struct sti_err *err)
{
    const char *instance = store->host->instance;
    if (store->missing) {
        return seglog_disk_check_present(store, err);
    }

    int error = 0;
    if (store->separate) {
        if (sti_now_us(store->host) >= store->probe.due_us) {
            (void)seglog_disk_probe(store);
        }
        error = store->probe.error;
    } else if (fgetxattr(store->dir_fd, "user.streamit", NULL, 0) < 0 && errno == EIO) {
        /* The attribute does not exist. Unlike statvfs, this call fails after a shutdown. */
        error = EIO;
    } else if (is_deleted(store->dir_fd)) {
        error = ENOENT;
    }

    if (error == ENOENT) {
        return sti_err_set(err, STI_E_IO, "the folder of %s was deleted while the node was running",
                           instance);
    }
    if (error != 0) {
        return sti_err_set(err, STI_E_IO, "the disk of %s has failed: %s", instance,
                           strerror(error));
    }
    return STI_OK;
}

struct queued_read {
    struct fair_task entry;
    struct sti_storage_partition *part; /* stays open until op->done */
    struct sti_storage_read *op;
};

static void read_run(struct sti_task *task)
{
    struct queued_read *queued = STI_CONTAINER_OF(task, struct queued_read, entry.task);
    struct seglog_store *store = queued->part->store;

    int rc = seglog_read(queued->part, queued->op);
    STI_ASSERT(rc == STI_OK); /* errors go to `done` */
    (void)rc;

    fair_queue_leave(&store->reads, queued->entry.client_key);
    free(queued);
    sti_work_end(store->work);
}

int seglog_disk_read(struct sti_storage_partition *part, struct sti_storage_read *op)
{
    struct seglog_store *store = part->store;
    if (!store->separate || (op->flags & STI_READ_NO_WAIT) != 0) {
        return seglog_read(part, op);
    }

    struct queued_read *queued = xmalloc(sizeof *queued);
    *queued = (struct queued_read){.entry.task.run = read_run, .part = part, .op = op};
    queued->entry.client_key = siphash_slot(0, part->topic_id, sizeof part->topic_id);
    sti_work_begin(store->work);
    fair_queue_enter(&store->reads, &queued->entry);
    return STI_OK;
}
