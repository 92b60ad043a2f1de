/* store.c -- one instance: the table of open partitions, and background jobs.
 *
 * A removal renames the partition's folder to a name that no partition can have, and syncs the
 * instance's folder. The executor then deletes the files. After a crash, the next startup finishes
 * the removal. Other files in the instance's folder are never touched.
 *
 * One request can cause a sync or a removal in thousands of partitions. So these jobs use only a
 * part of the executor's threads, through a queue that is fair to topics.
 */
#include <ctype.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "journal.h"
#include "lib/base/hash.h"
#include "lib/base/siphash.h"
#include "storage_mmap.h"

/* ---- jobs ---------------------------------------------------------------------------------- */

static void job_run(struct seglog_job *job)
{
    int expected = SEGLOG_JOB_POSTED;
    if (atomic_compare_exchange_strong(&job->state, &expected, SEGLOG_JOB_RUNNING)) {
        job->fn(job); /* may free the job */
    } else {
        free(job); /* abandoned: its partition may be gone */
    }
}

static void job_on_timer(struct sti_task *task)
{
    struct seglog_job *job = STI_CONTAINER_OF(task, struct seglog_job, timer.task);
    struct seglog_store *store = job->store;
    job_run(job);
    sti_work_end(store->work);
}

static void job_on_dequeue(struct sti_task *task)
{
    struct seglog_job *job = STI_CONTAINER_OF(task, struct seglog_job, fair_task.task);

    /* Copy these first, because the job may be freed or posted again while it runs. */
    struct seglog_store *store = job->store;
    struct fair_queue *queue = job->queue;
    uint64_t client_key = job->fair_task.client_key;

    job_run(job);
    fair_queue_leave(queue, client_key);
    sti_work_end(store->work);
}

struct seglog_job *seglog_job_new(struct seglog_store *store, struct sti_storage_partition *part,
                                  void (*fn)(struct seglog_job *job))
{
    struct seglog_job *job = xcalloc(1, sizeof *job);

    job->timer.task.run = job_on_timer;
    job->fair_task.task.run = job_on_dequeue;
    job->store = store;
    job->part = part;
    job->fn = fn;
    atomic_init(&job->state, SEGLOG_JOB_IDLE);

    return job;
}

void seglog_job_post(struct seglog_job *job, struct fair_queue *queue)
{
    STI_ASSERT(job->state == SEGLOG_JOB_IDLE || job->state == SEGLOG_JOB_RUNNING);

    sti_work_begin(job->store->work);
    atomic_store(&job->state, SEGLOG_JOB_POSTED);
    job->fair_task.client_key = siphash_slot(0, job->part->topic_id, sizeof job->part->topic_id);
    job->queue = queue;
    fair_queue_enter(queue, &job->fair_task);
}

void seglog_job_arm(struct seglog_job *job, uint64_t due_us)
{
    STI_ASSERT(job->state == SEGLOG_JOB_IDLE || job->state == SEGLOG_JOB_RUNNING);
    sti_work_begin(job->store->work);
    atomic_store(&job->state, SEGLOG_JOB_POSTED);
    job->store->host->timer_arm(job->store->host->ctx, &job->timer, due_us);
}

bool seglog_job_cancel(struct seglog_job *job)
{
    if (!job->store->host->timer_cancel(job->store->host->ctx, &job->timer)) {
        return false;
    }

    atomic_store(&job->state, SEGLOG_JOB_IDLE);
    sti_work_end(job->store->work);
    return true;
}

/* ---- removal ------------------------------------------------------------------------------- */

enum { REMOVALS_CLIENT_KEY = 0 }; /* all removals count as one client of the fair queue */

struct removal {
    struct fair_task fair_task;
    struct seglog_store *store;
    char name[SEGLOG_DELETED_NAME_LEN];
};

/* Delete a partition's folder and its files. A folder with a subfolder is not removed. */
static void remove_folder(struct seglog_store *store, const char *name)
{
    DIR *dir = seglog_dir_list(store->dir_fd, name);
    if (dir == NULL) {
        return;
    }

    struct dirent *entry;
    while ((entry = readdir(dir)) != NULL) {
        if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0) {
            (void)unlinkat(dirfd(dir), entry->d_name, 0);
            STI_CRASH_POINT("remove.between_unlinks");
        }
    }

    (void)closedir(dir);
    STI_CRASH_POINT("remove.before_rmdir");

    if (unlinkat(store->dir_fd, name, AT_REMOVEDIR) != 0) {
        sti_log(store->host, STI_LOG_WARN, "removal_unfinished",
                "a deleted partition's folder could not be removed; the next start tries again",
                STI_F_STR("folder", name), STI_F_STR("error", strerror(errno)));
    }
}

static void removal_run(struct sti_task *task)
{
    struct removal *job = STI_CONTAINER_OF(task, struct removal, fair_task.task);
    struct seglog_store *store = job->store;

    remove_folder(store, job->name);
    seglog_reserve_adjust(store);
    free(job);
    fair_queue_leave(&store->fair_queue, REMOVALS_CLIENT_KEY);
    sti_work_end(store->work);
}

enum { TOPIC_ID_DIGITS = 32, SALT_DIGITS = 16 };

/* True for a name from seglog_store_deleted_name: 32 hex, '-', digits, '.', 16 hex, ".deleted". */
static bool is_deleted_name(const char *name)
{
    if (strspn(name, "0123456789abcdef") != TOPIC_ID_DIGITS || name[TOPIC_ID_DIGITS] != '-') {
        return false;
    }

    const char *partition = name + TOPIC_ID_DIGITS + 1;
    size_t digits = strspn(partition, "0123456789");
    if (digits == 0 || partition[digits] != '.') {
        return false;
    }

    const char *salt = partition + digits + 1;
    return strspn(salt, "0123456789abcdef") == SALT_DIGITS &&
           strcmp(salt + SALT_DIGITS, SEGLOG_DELETED_SUFFIX) == 0;
}

/* True for a name from seglog_store_set_aside: a name, '.', 16 hex, ".aside". */
static bool is_aside_name(const char *name)
{
    size_t len = strlen(name);
    size_t tail = 1 + SALT_DIGITS + strlen(SEGLOG_ASIDE_SUFFIX);
    if (len <= tail || name[len - tail] != '.') {
        return false;
    }

    const char *salt = name + len - tail + 1;
    return strspn(salt, "0123456789abcdef") == SALT_DIGITS &&
           strcmp(salt + SALT_DIGITS, SEGLOG_ASIDE_SUFFIX) == 0;
}

int seglog_store_set_aside(struct seglog_store *store, const char *name)
{
    char aside[256];
    uint64_t salt;

    store->host->random(store->host->ctx, &salt, sizeof salt);
    (void)snprintf(aside, sizeof aside, "%.200s.%016" PRIx64 SEGLOG_ASIDE_SUFFIX, name, salt);

    if (renameat(store->dir_fd, name, store->dir_fd, aside) != 0) {
        return errno;
    }

    sti_log(
        store->host, STI_LOG_WARN, "partition_set_aside",
        "renamed the folder of a topic that no longer exists, because a new topic needs its name",
        STI_F_STR("partition", name), STI_F_STR("folder", aside));
    return 0;
}

void seglog_store_post_removal(struct seglog_store *store, const char *name)
{
    struct removal *job = xcalloc(1, sizeof *job);

    job->fair_task = (struct fair_task){.task.run = removal_run, .client_key = REMOVALS_CLIENT_KEY};
    job->store = store;
    (void)snprintf(job->name, sizeof job->name, "%.*s", (int)sizeof job->name - 1, name);
    sti_work_begin(store->work);
    fair_queue_enter(&store->fair_queue, &job->fair_task);
}

/* ---- the table of open partitions ---------------------------------------------------------- */

static struct sti_storage_partition **bucket_of(struct seglog_store *store, const char *name)
{
    return &store->table[hash32_text(HASH32_INIT, name) % SEGLOG_BUCKETS];
}

static struct sti_storage_partition *find_open(struct seglog_store *store, const char *name)
{
    STI_ASSERT_LOCKED(&store->table_mu);
    struct sti_storage_partition *part = *bucket_of(store, name);
    while (part != NULL && strcmp(part->name, name) != 0) {
        part = part->table_next;
    }
    return part;
}

int seglog_store_register(struct seglog_store *store, struct sti_storage_partition *part,
                          struct sti_err *err)
{
    pthread_mutex_lock(&store->table_mu);
    bool taken = find_open(store, part->name) != NULL;
    if (!taken) {
        struct sti_storage_partition **bucket = bucket_of(store, part->name);
        part->table_next = *bucket;
        *bucket = part;
        store->open_count++;
    }
    pthread_mutex_unlock(&store->table_mu);

    if (taken) {
        return sti_err_set(err, STI_E_IN_USE, "%s: the partition is open already", part->name);
    }
    return STI_OK;
}

void seglog_store_unregister(struct seglog_store *store, struct sti_storage_partition *part)
{
    pthread_mutex_lock(&store->table_mu);
    struct sti_storage_partition **link = bucket_of(store, part->name);
    while (*link != part) {
        link = &(*link)->table_next;
    }

    *link = part->table_next;
    store->open_count--;
    pthread_mutex_unlock(&store->table_mu);
}

/* Check that a folder belongs to the topic `topic_id`. A folder with invalid metadata counts as
 * belonging to it if it has exactly this name, because it could otherwise never be deleted.
 * @return 0; ENOENT (no such folder, or another topic's); another errno if it cannot be read */
static int belongs_to(struct seglog_store *store, const char *name, const uint8_t topic_id[16])
{
    uint8_t found[16];
    struct stat st;

    if (fstatat(store->dir_fd, name, &st, AT_SYMLINK_NOFOLLOW) != 0) {
        return errno; /* works even if no descriptor is left */
    }

    int fd = openat(store->dir_fd, name, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0) {
        return errno;
    }

    int rc = seglog_meta_read(fd, found);
    (void)close(fd);

    if (rc == 0) {
        return memcmp(found, topic_id, sizeof found) == 0 ? 0 : ENOENT;
    }
    if (rc != ENOENT && rc != EPROTO && rc != EPROTONOSUPPORT) {
        return rc;
    }

    rc = seglog_dir_check_case(store->dir_fd, name);
    return rc == SEGLOG_OTHER_CASE ? ENOENT : rc;
}

void seglog_store_deleted_name(struct seglog_store *store, const uint8_t topic_id[16],
                               int32_t partition, char out[SEGLOG_DELETED_NAME_LEN])
{
    uint64_t salt;
    int n = 0;

    store->host->random(store->host->ctx, &salt, sizeof salt);
    for (unsigned i = 0; i < 16; i++) {
        n += snprintf(out + n, SEGLOG_DELETED_NAME_LEN - (size_t)n, "%02x", topic_id[i]);
    }

    (void)snprintf(out + n, SEGLOG_DELETED_NAME_LEN - (size_t)n,
                   "-%" PRId32 ".%016" PRIx64 SEGLOG_DELETED_SUFFIX, partition, salt);
}

/* Rename the folder `name` if it belongs to the topic. @return as belongs_to */
static int rename_for_removal(struct seglog_store *store, const char *name,
                              const uint8_t topic_id[16], const char *deleted)
{
    int rc = belongs_to(store, name, topic_id);
    if (rc != 0) {
        return rc;
    }

    rc = STI_FAULT("remove.before_rename");
    if (rc != 0) {
        return rc;
    }

    /* The folder above may have to grow for the new name. */
    struct disk_reserve_use use = seglog_reserve_use(store, SEGLOG_TO_FREE);
    do {
        rc = renameat(store->dir_fd, name, store->dir_fd, deleted) == 0 ? 0 : errno;
    } while (seglog_reserve_retry_errno(store, &use, rc));
    return rc;
}

/* The folder `name` is gone, so the journal need not keep its entries. */
static void forget_removed(struct seglog_store *store, const char *name)
{
    seglog_journal_forget(store->journal, name);

    /* The lock stays held, so that the open of another partition cannot come in between. */
    pthread_mutex_lock(&store->table_mu);
    if (store->open_count == 0) {
        seglog_journal_empty(store->journal);
    }
    pthread_mutex_unlock(&store->table_mu);
}

int seglog_store_remove(void *self, const struct sti_partition_id *id, struct sti_err *err)
{
    struct seglog_store *store = self;
    char name[SEGLOG_FOLDER_NAME_LEN];
    char deleted[SEGLOG_DELETED_NAME_LEN];

    int rc = seglog_name_format(name, sizeof name, id, err);
    if (rc == STI_OK) {
        rc = seglog_disk_check_present(store, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    seglog_store_deleted_name(store, id->topic_id, id->partition, deleted);
    int saved = 0;

    /* The lock stays held during the rename, so that nobody opens the partition meanwhile. */
    pthread_mutex_lock(&store->table_mu);
    const struct sti_storage_partition *part = find_open(store, name);
    bool open = part != NULL && memcmp(part->topic_id, id->topic_id, sizeof id->topic_id) == 0;

    if (part == NULL) {
        saved = rename_for_removal(store, name, id->topic_id, deleted);
    }
    pthread_mutex_unlock(&store->table_mu);

    if (part != NULL && !open) {
        return STI_OK; /* another topic has the name now */
    }
    if (open) {
        return sti_err_set(err, STI_E_IN_USE, "%s: the partition is still open", name);
    }

    if (saved == ENOENT) {
        if (faccessat(store->dir_fd, name, F_OK, 0) != 0 && errno == ENOENT) {
            forget_removed(store, name); /* no other topic has the name */
        }
        return STI_OK;
    }

    /* Sync the rename before any file is deleted, or a power failure could restore half a log. */
    if (saved == 0) {
        saved = STI_FAULT("remove.after_rename");
    }
    if (saved == 0 && fsync(store->dir_fd) != 0) {
        saved = errno;
    }
    if (saved != 0) {
        return sti_err_set(err, STI_E_IO, "%s: remove: %s", name, strerror(saved));
    }

    forget_removed(store, name);
    seglog_store_post_removal(store, deleted);
    return STI_OK;
}

/* Split "<topic>-<partition>" in place. @return false if the name has another form */
static bool parse_name(char *name, struct sti_partition_id *id)
{
    char *dash = strrchr(name, '-');
    if (dash == NULL || dash == name || dash - name > SEGLOG_TOPIC_LEN_MAX) {
        return false;
    }

    /* seglog_name_format writes no leading zero, so it would not find such a folder again. */
    if (!isdigit((unsigned char)dash[1]) || (dash[1] == '0' && dash[2] != '\0')) {
        return false;
    }

    int64_t value = 0;
    for (const char *p = dash + 1; *p != '\0'; p++) {
        if (!isdigit((unsigned char)*p)) {
            return false;
        }

        value = value * 10 + (*p - '0');
        if (value > INT32_MAX) {
            return false;
        }
    }

    *dash = '\0';
    id->partition = (int32_t)value;
    id->topic = name;
    return true;
}

int seglog_store_list(void *self, int (*visit)(void *arg, const struct sti_partition_id *id),
                      void *arg, struct sti_err *err)
{
    struct seglog_store *store = self;
    if (store->missing) {
        return seglog_disk_check_present(store, err);
    }

    DIR *dir = seglog_dir_list(store->dir_fd, ".");
    if (dir == NULL) {
        return sti_err_set(err, STI_E_IO, "list partitions: %s", strerror(errno));
    }

    int rc = STI_OK;
    int list_error = 0;
    int probe_error = 0;
    struct dirent *entry;

    while (rc == STI_OK && (entry = seglog_dir_next(dir, &list_error)) != NULL) {
        struct sti_partition_id id = {.struct_size = sizeof id};
        int part_fd =
            openat(store->dir_fd, entry->d_name, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW);
        int probed = part_fd < 0 ? errno : seglog_part_probe(part_fd, id.topic_id);
        seglog_fd_close(part_fd);

        bool is_foreign =
            probed == ENOENT || probed == ENOTDIR || probed == ELOOP || probed == EACCES;
        if (is_foreign || !parse_name(entry->d_name, &id)) {
            continue;
        }

        /* A partition with invalid metadata is listed too, without a topic ID. */
        if (probed != 0) {
            memset(id.topic_id, 0, sizeof id.topic_id);
        }
        if (probed == 0 || probed == EPROTO || probed == EPROTONOSUPPORT) {
            rc = visit(arg, &id);
        } else {
            probe_error = probed;
        }
    }
    (void)closedir(dir);

    /* An incomplete list must fail, because an instance without partitions may be removed. */
    int error = list_error != 0 ? list_error : probe_error;
    if (rc == STI_OK && error != 0) {
        return sti_err_set(err, STI_E_IO, "list partitions: %s", strerror(error));
    }
    return rc;
}

/* ---- start and stop ------------------------------------------------------------------------ */

/* Resume the removals that a crash interrupted, and warn about folders that were set aside. */
static void finish_removals(struct seglog_store *store)
{
    DIR *dir = seglog_dir_list(store->dir_fd, ".");
    if (dir == NULL) {
        return;
    }

    struct dirent *entry;
    while ((entry = readdir(dir)) != NULL) {
        if (is_deleted_name(entry->d_name)) {
            seglog_store_post_removal(store, entry->d_name);
        } else if (is_aside_name(entry->d_name)) {
            sti_log(store->host, STI_LOG_WARN, "folder_aside",
                    "the renamed folder of an old topic still exists: remove it if its data is not "
                    "needed",
                    STI_F_STR("folder", entry->d_name));
        }
    }

    (void)closedir(dir);
}

static void read_boot_id(struct seglog_store *store)
{
    int fd = open("/proc/sys/kernel/random/boot_id", O_RDONLY | O_CLOEXEC);
    ssize_t n = fd < 0 ? 0 : read(fd, store->boot_id, SEGLOG_BOOT_ID_LEN);
    seglog_fd_close(fd);
    store->boot_id[n == SEGLOG_BOOT_ID_LEN ? SEGLOG_BOOT_ID_LEN : 0] = '\0';
}

int seglog_store_sync_name(struct seglog_store *store)
{
    if (atomic_load(&store->name_synced)) {
        return 0;
    }

    int parent = open(store->host->node->data_dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int rc = 0;
    if (parent < 0 || fsync(parent) != 0) {
        rc = errno;
    }
    seglog_fd_close(parent);
    atomic_store(&store->name_synced, rc == 0);
    return rc;
}

int seglog_store_start(struct seglog_store *store, struct sti_err *err)
{
    int rc = seglog_folder_open(store, err);
    if (rc != STI_OK || store->missing) {
        return rc;
    }

    read_boot_id(store);
    seglog_space_start(store);
    rc = seglog_journal_start(store, err);
    if (rc != STI_OK) {
        (void)close(store->dir_fd);
        store->dir_fd = -1;
        return rc;
    }

    seglog_scrub_start(store);
    finish_removals(store);
    return STI_OK;
}

int seglog_store_stop(struct seglog_store *store, uint32_t deadline_ms, struct sti_err *err)
{
    if (store->missing) {
        return STI_OK;
    }

    seglog_scrub_stop(store);
    seglog_journal_stop(store->journal);

    /* A timer that cannot be cancelled sees `stopping`, and frees itself. */
    pthread_mutex_lock(&store->files_mu);
    store->stopping = true;
    if (store->evict_timer != NULL && seglog_job_cancel(store->evict_timer)) {
        free(store->evict_timer);
        store->evict_timer = NULL;
    }
    pthread_mutex_unlock(&store->files_mu);

    /* After a timeout the folder stays open, because tasks still use it. */
    int rc = sti_work_wait(store->work, deadline_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    (void)close(store->dir_fd);
    store->dir_fd = -1;
    return STI_OK;
}
