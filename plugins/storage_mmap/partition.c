/* partition.c -- opens and closes a partition, reports its state, and refuses appends after a
 * failed write or sync ("poisoned"). */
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
#include "storage_mmap.h"

enum { INDEX_INTERVAL_DEFAULT = 4096 };

int seglog_name_format(char *out, size_t len, const struct sti_partition_id *id,
                       struct sti_err *err)
{
    /* Kafka's rules for topic names, which also keep a name from being a path. */
    size_t topic_len = strlen(id->topic);
    bool ok = topic_len >= 1 && topic_len <= SEGLOG_TOPIC_LEN_MAX && id->partition >= 0;
    for (const char *p = id->topic; ok && *p != '\0'; p++) {
        ok = isalnum((unsigned char)*p) || *p == '.' || *p == '_' || *p == '-';
    }

    int n = -1;
    if (ok) {
        n = snprintf(out, len, "%s-%" PRId32, id->topic, id->partition);
    }
    if (n <= 0 || (size_t)n >= len || n > NAME_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%.60s-%" PRId32 " is not a valid folder name", id->topic,
                           id->partition);
    }
    return STI_OK;
}

int seglog_part_dir(const struct sti_storage_partition *part)
{
    return openat(part->store->dir_fd, part->name, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW);
}

int seglog_part_file(const struct sti_storage_partition *part, int64_t base_offset,
                     const char *suffix, int flags)
{
    char name[SEGLOG_NAME_LEN];
    char path[NAME_MAX + 1 + SEGLOG_NAME_LEN];
    sti_log_name(name, base_offset, suffix);
    (void)snprintf(path, sizeof path, "%s/%s", part->name, name);
    return openat(part->store->dir_fd, path, flags | O_CLOEXEC | O_NOFOLLOW, 0640);
}

int seglog_part_dir_sync(const struct sti_storage_partition *part)
{
    int fd = seglog_part_dir(part);
    if (fd < 0) {
        return errno;
    }

    int rc = 0;
    if (fsync(fd) != 0) {
        rc = errno;
    }
    (void)close(fd);
    return rc;
}

void seglog_mark_sync_failed(const struct seglog_store *store, const char *name)
{
    char path[NAME_MAX + 1 + sizeof SEGLOG_FILE_SYNC_FAILED];
    (void)snprintf(path, sizeof path, "%s/" SEGLOG_FILE_SYNC_FAILED, name);

    struct disk_reserve_use use = seglog_reserve_use(store, SEGLOG_TO_FREE);
    int fd;
    do {
        fd = openat(store->dir_fd, path, O_WRONLY | O_CREAT | O_CLOEXEC, 0640);
    } while (disk_reserve_retry(&use, fd < 0 && errno_lacks_space(errno)));
    seglog_fd_close(fd);
}

void seglog_poison(struct sti_storage_partition *part, const struct sti_err *err)
{
    pthread_mutex_lock(&part->mu);
    bool first = !part->poisoned;
    part->poisoned = true;
    seglog_pace_count_waiting(part);
    pthread_mutex_unlock(&part->mu);

    if (!first) {
        return;
    }

    seglog_mark_sync_failed(part->store, part->name);
    seglog_reserve_write_failed(part->store); /* some file systems report a full disk to the sync */
    sti_metric_add(part->store->metrics.poisoned, 1);
    sti_log(part->store->host, STI_LOG_ERROR, "partition_poisoned",
            "a write or sync failed: no appends until the log was read again",
            STI_F_STR("partition", part->name), STI_F_STR("error", err->msg));

    if (part->events != NULL && part->events->failed != NULL) {
        part->events->failed(part->events_ctx, err);
    }
}

/* ---- settings ------------------------------------------------------------------------------ */

static int check_settings(const struct sti_storage_settings *settings, struct sti_err *err)
{
    if (settings->flush_policy < STI_FLUSH_ONROLL || settings->flush_policy > STI_FLUSH_COMMIT) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "flush policy %" PRId32 " is unknown",
                           settings->flush_policy);
    }
    if (settings->segment_bytes < 1) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "segment_bytes %" PRId64 ": must be positive",
                           settings->segment_bytes);
    }
    if (settings->flush_policy == STI_FLUSH_INTERVAL && settings->flush_interval_ms < 1) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "flush_interval_ms %" PRId64 ": must be positive",
                           settings->flush_interval_ms);
    }

    return STI_OK;
}

static void apply_settings(struct sti_storage_partition *part,
                           const struct sti_storage_settings *settings)
{
    part->settings = *settings;
    if (part->settings.index_interval_bytes < 1) {
        part->settings.index_interval_bytes = INDEX_INTERVAL_DEFAULT;
    }
}

int seglog_configure(struct sti_storage_partition *part,
                     const struct sti_storage_settings *settings, struct sti_err *err)
{
    int rc = check_settings(settings, err);
    if (rc != STI_OK) {
        return rc;
    }

    pthread_mutex_lock(&part->write_mu);
    bool commits = settings->flush_policy == STI_FLUSH_COMMIT;
    bool changes_token = commits != (part->settings.flush_policy == STI_FLUSH_COMMIT);
    if (changes_token) {
        seglog_flush_pause(part);
        seglog_journal_cancel(part);
    }

    /* Take all three locks, so that any one of them is enough to read the settings. */
    pthread_mutex_lock(&part->side_mu);
    pthread_mutex_lock(&part->mu);
    apply_settings(part, settings);

    if (changes_token) {
        seglog_token_suspend(part, /* revokes */ !commits && part->member.has_entries);
        part->direct_end = part->written_end;
    } else if (part->synced_end < part->written_end && !part->poisoned) {
        seglog_flush_appended(part); /* the new policy applies to existing data */
    }
    pthread_mutex_unlock(&part->mu);
    pthread_mutex_unlock(&part->side_mu);

    if (changes_token) {
        seglog_flush_resume(part);
    }
    pthread_mutex_unlock(&part->write_mu);
    return STI_OK;
}

/* ---- state --------------------------------------------------------------------------------- */

void seglog_state(struct sti_storage_partition *part, struct sti_storage_state *out)
{
    struct sti_storage_state state = {.struct_size = sizeof state};

    pthread_mutex_lock(&part->mu);
    state.last_epoch = part->last_epoch;
    state.log_start = part->log_start;
    state.written_end = part->written_end;
    state.synced_end = part->durable_end;
    state.max_timestamp = part->index.max_timestamp;
    state.bytes = part->bytes;
    state.segment_count = part->seg_count;
    state.flags = (part->poisoned ? STI_STORAGE_STATE_POISONED : 0u) |
                  (part->corrupt ? STI_STORAGE_STATE_DAMAGED : 0u) |
                  (part->journal_lost ? STI_STORAGE_STATE_MAYBE_SHORT : 0u);
    state.recovered_bytes = part->recovered_bytes;
    state.truncated_bytes = part->truncated_bytes;

    const struct seglog_segment *active = seglog_segment_active(part);
    bool empty = active->size == 0;
    int64_t base_offset = active->base_offset;
    pthread_mutex_unlock(&part->mu);

    /* This may ask the file system, so it runs without the lock. */
    if (!empty) {
        state.max_timestamp = seglog_segment_newest(part, base_offset, state.max_timestamp);
    }
    sti_result_copy(out, &state);
}

/* ---- open ---------------------------------------------------------------------------------- */

static void part_free(struct sti_storage_partition *part)
{
    for (uint32_t i = 0; i < part->seg_count; i++) {
        free(part->segs[i]);
    }

    free(part->segs);
    free(part->corruption);
    free(part->sync_job);
    free(part->tick_job);
    seglog_index_fini(&part->index);
    pthread_cond_destroy(&part->changed);
    pthread_mutex_destroy(&part->mu);
    pthread_mutex_destroy(&part->side_mu);
    pthread_mutex_destroy(&part->write_mu);
    free(part);
}

static struct sti_storage_partition *part_new(struct seglog_store *store, const char *name,
                                              const struct sti_storage_open *args)
{
    struct sti_storage_partition *part = xcalloc(1, sizeof *part + strlen(name) + 1);

    memcpy(part->name, name, strlen(name) + 1);
    part->store = store;
    part->events = args->events;
    part->events_ctx = args->events_ctx;
    part->partition = args->id->partition;
    part->last_epoch = -1;
    part->epoch_end = args->epoch_end;
    part->start_marker = -1;
    part->member.token = -1;
    part->scrub_pass = SEGLOG_SCRUB_NEVER;
    memcpy(part->topic_id, args->id->topic_id, sizeof part->topic_id);
    apply_settings(part, args->settings);
    seglog_index_init(&part->index);

    pthread_mutex_init(&part->write_mu, NULL);
    pthread_mutex_init(&part->side_mu, NULL);
    pthread_mutex_init(&part->mu, NULL);
    pthread_cond_init(&part->changed, NULL);

    part->sync_job = seglog_job_new(store, part, seglog_flush_run);
    part->tick_job = seglog_job_new(store, part, seglog_flush_tick);
    return part;
}

/* Set *found if the folder contains a log file. @return 0 or an errno */
static int find_log(int dir_fd, bool *found)
{
    DIR *dir = seglog_dir_list(dir_fd, ".");
    struct dirent *entry;

    *found = false;
    if (dir == NULL) {
        return errno;
    }

    int rc = 0;
    while (!*found && (entry = seglog_dir_next(dir, &rc)) != NULL) {
        int64_t base_offset;
        *found = sti_log_name_parse(entry->d_name, ".log", &base_offset);
    }

    (void)closedir(dir);
    return rc;
}

int seglog_part_probe(int dir_fd, uint8_t topic_id[16])
{
    int rc = seglog_meta_read(dir_fd, topic_id);
    if (rc == ENOENT) {
        /* Without a log, the folder is what an interrupted creation has left. */
        bool found;
        rc = find_log(dir_fd, &found);
        if (rc == 0) {
            rc = found ? EPROTO : ENOENT;
        }
    }
    return rc;
}

/* Create and open the folder. A folder without metadata and logs is reused.
 * @param set_aside  rename a folder that another topic left under this name
 * @return 0; EEXIST (the folder holds a partition); SEGLOG_OTHER_CASE; another errno */
static int make_folder(struct sti_storage_partition *part, bool set_aside, int *dir_fd)
{
    int rc = 0;

    /* The loop repeats only after a folder was set aside. */
    while (rc == 0) {
        uint8_t topic_id[16];
        bool is_new = mkdirat(part->store->dir_fd, part->name, 0750) == 0;
        if (!is_new && errno != EEXIST) {
            return errno;
        }

        STI_CRASH_POINT("partition.create.after_mkdir");
        *dir_fd = seglog_part_dir(part);
        if (*dir_fd < 0) {
            rc = errno;
            if (is_new) {
                (void)unlinkat(part->store->dir_fd, part->name, AT_REMOVEDIR);
            }
            return rc;
        }

        rc = seglog_part_probe(*dir_fd, topic_id);
        bool is_own = rc == 0 && memcmp(topic_id, part->topic_id, sizeof topic_id) == 0;

        /* Only a folder with exactly this name is a leftover. One with another spelling belongs to
         * a topic that may be alive, and may be writing its first files right now. */
        int case_error = 0;
        if (!is_new && !is_own) {
            case_error = seglog_dir_check_case(part->store->dir_fd, part->name);
        }
        if (rc == ENOENT && case_error == 0) {
            return 0;
        }

        (void)close(*dir_fd);
        *dir_fd = -1;
        if (case_error != 0) {
            return case_error;
        }

        bool holds_partition = rc == 0 || rc == EPROTO || rc == EPROTONOSUPPORT;
        if (!holds_partition) {
            return rc;
        }

        if (!set_aside || is_own) {
            return EEXIST;
        }
        rc = seglog_store_set_aside(part->store, part->name);
    }

    return rc;
}

/* Make an empty folder a partition, durably. @return 0 or an errno */
static int write_first_files(struct sti_storage_partition *part, int dir_fd)
{
    /* Record the boot ID at once: without it, recovery cannot detect a reboot. The folder sync for
     * the metadata also makes the checkpoint's name durable. */
    int rc = seglog_checkpoint_write(part, 0, SEGLOG_CHECKPOINT_BOOT_ID);
    if (rc != 0) {
        return rc;
    }

    /* An interrupted creation may have left a token too. The open keeps only one. */
    if (part->settings.flush_policy == STI_FLUSH_COMMIT && part->member.token < 0) {
        seglog_token_create(part, dir_fd);
    }

    rc = seglog_meta_write(dir_fd, part->topic_id);
    if (rc != 0) {
        return rc;
    }

    part->dir_dirty = false;
    rc = STI_FAULT("partition.create.after_metadata");
    if (rc != 0) {
        return rc;
    }

    /* The name of the folder itself must be durable too. */
    if (fsync(part->store->dir_fd) != 0) {
        return errno;
    }
    return 0;
}

static int other_case_error(const struct sti_storage_partition *part, int status,
                            struct sti_err *err)
{
    return sti_err_set(err, status,
                       "%.100s: the file system ignores case, and another topic's name differs "
                       "only in case: use another name",
                       part->name);
}

static int create_folder(struct sti_storage_partition *part, bool set_aside, struct sti_err *err)
{
    /* On a full disk, the broker creates only the topics that groups and transactions need. */
    struct disk_reserve_use use = seglog_reserve_use(part->store, SEGLOG_TO_CONTINUE);
    int dir_fd = -1;
    int rc = seglog_store_sync_name(part->store);
    if (rc == 0) {
        do {
            rc = make_folder(part, set_aside, &dir_fd);
        } while (seglog_reserve_retry_errno(part->store, &use, rc));
    }
    if (rc == SEGLOG_OTHER_CASE) {
        return other_case_error(part, STI_E_IN_USE, err); /* the broker retries this code */
    }
    if (rc == EEXIST) {
        return sti_err_set(err, STI_E_ALREADY_EXISTS, "%s: the partition exists already",
                           part->name);
    }

    if (rc == 0) {
        use = seglog_reserve_use(part->store, SEGLOG_TO_CONTINUE);
        do {
            rc = write_first_files(part, dir_fd);
        } while (seglog_reserve_retry_errno(part->store, &use, rc));
    }

    seglog_fd_close(dir_fd);
    if (rc != 0) {
        return sti_err_set(err, sti_errno_status(rc), "%s: create: %s", part->name, strerror(rc));
    }
    return STI_OK;
}

static bool checkpoint_is_ours(const struct sti_storage_partition *part, int dir_fd)
{
    struct sti_recovery_point point;
    struct sti_log_segment *listed;
    (void)seglog_checkpoint_read(dir_fd, &point, &listed);
    free(listed);
    return seglog_recover_is_ours(part, &point);
}

/* Check that the folder exists and belongs to the topic. Missing or corrupted metadata next to a
 * log is rewritten. That is safe because a deleted topic's folder is renamed before its name is
 * reused. */
static int check_folder(struct sti_storage_partition *part, struct sti_err *err)
{
    uint8_t topic_id[16];
    int dir_fd = seglog_part_dir(part);
    if (dir_fd < 0) {
        if (errno == ENOENT) {
            return sti_err_set(err, STI_E_NOT_FOUND, "%s: there is no such partition", part->name);
        }
        return sti_err_set(err, sti_errno_status(errno), "%s: %s", part->name, strerror(errno));
    }

    int status = STI_OK;
    int rc = seglog_part_probe(dir_fd, topic_id);
    bool is_own = rc == 0 && memcmp(topic_id, part->topic_id, sizeof topic_id) == 0;

    int case_error = is_own ? 0 : seglog_dir_check_case(part->store->dir_fd, part->name);
    if (case_error == SEGLOG_OTHER_CASE) {
        status = other_case_error(part, STI_E_NOT_FOUND, err);
    } else if (case_error != 0) {
        status = sti_err_set(err, sti_errno_status(case_error), "%s: %s", part->name,
                             strerror(case_error));
    } else if (rc == EPROTONOSUPPORT) {
        status = sti_err_set(err, STI_E_UNSUPPORTED,
                             "%s/" STI_FILE_META ": written by a newer version", part->name);
    } else if (rc == ENOENT) {
        status = sti_err_set(err, STI_E_NOT_FOUND, "%s: there is no such partition", part->name);
    } else if (rc == EPROTO && !checkpoint_is_ours(part, dir_fd)) {
        status = sti_err_set(err, STI_E_NOT_FOUND,
                             "%s: the folder holds the files of another partition", part->name);
    } else if (rc == EPROTO) {
        sti_log(part->store->host, STI_LOG_WARN, "metadata_rewritten",
                "the file " STI_FILE_META " was missing or corrupted: wrote it again",
                STI_F_STR("partition", part->name));
        rc = seglog_meta_write(dir_fd, part->topic_id);

        /* A full disk must not keep the partition closed. The next open retries. */
        if (rc != 0 && sti_errno_status(rc) != STI_E_DISK_FULL) {
            status = sti_err_set(err, sti_errno_status(rc), "%s: %s", part->name, strerror(rc));
        }
    } else if (rc != 0) {
        status = sti_err_set(err, sti_errno_status(rc), "%s/" STI_FILE_META ": %s", part->name,
                             strerror(rc));
    } else if (!is_own) {
        /* The broker names the partition, and keeps only 100 characters of this text. */
        status = sti_err_set(err, STI_E_NOT_FOUND,
                             "the folder belongs to another topic; the records may be in a folder "
                             "whose name ends in .aside");
    }

    (void)close(dir_fd);
    return status;
}

/* Have the token of a partition that is being opened settled: at once if its folder is new and
 * synced, and otherwise by the sync job. */
static void plan_token(struct sti_storage_partition *part, bool is_new)
{
    struct seglog_member *member = &part->member;

    /* This process may have closed the log with entries, and recovery may have changed it since. */
    bool has_entries = !is_new && member->token >= 0 && part->store->journal->has_closed;
    atomic_store(&member->has_entries, has_entries);

    pthread_mutex_lock(&part->mu);
    if (member->token >= 0 || part->settings.flush_policy == STI_FLUSH_COMMIT) {
        seglog_token_suspend(part, /* revokes */ has_entries);
    }
    bool needs_no_io = is_new && member->token >= 0 && !part->dir_dirty &&
                       part->settings.flush_policy == STI_FLUSH_COMMIT;
    pthread_mutex_unlock(&part->mu);

    if (needs_no_io) {
        (void)seglog_token_settle(part, NULL);
    }
}

/* Open or create the partition in the folder `name`. */
static int open_named(struct seglog_store *store, const char *name,
                      const struct sti_storage_open *args, struct sti_storage_partition **out,
                      struct sti_storage_state *state, struct sti_err *err)
{
    struct sti_storage_partition *part = part_new(store, name, args);

    /* Register first: that excludes a second open and a removal of the folder. */
    int rc = seglog_store_register(store, part, err);
    if (rc != STI_OK) {
        part_free(part);
        return rc;
    }

    /* Recovery must see the records that only the journal has. */
    rc = seglog_replay_partition(store->journal, name, err);
    if (rc == STI_OK) {
        if ((args->flags & STI_STORAGE_CREATE) != 0) {
            rc = create_folder(part, (args->flags & STI_STORAGE_SET_ASIDE) != 0, err);
        } else {
            rc = check_folder(part, err);
        }
    }
    if (rc == STI_OK) {
        rc = seglog_recover(part, err);
    }

    /* A corrupt log opens too, so that it can be read and refetched. */
    if (rc != STI_OK && rc != STI_E_DATA_LOSS) {
        for (uint32_t i = 0; i < part->seg_count; i++) {
            seglog_file_drop(part, part->segs[i]);
        }
        seglog_store_unregister(store, part);
        part_free(part);
        return rc;
    }

    plan_token(part, /* is_new */ (args->flags & STI_STORAGE_CREATE) != 0);
    part->notified_end = part->durable_end;
    seglog_state(part, state);
    atomic_store(&part->opened, true);
    seglog_flush_opened(part);
    seglog_scrub_add(part);
    seglog_reserve_adjust(store);
    *out = part;
    return rc;
}

int seglog_open(void *self, const struct sti_storage_open *args, struct sti_storage_partition **out,
                struct sti_storage_state *state, struct sti_err *err)
{
    char name[SEGLOG_FOLDER_NAME_LEN];

    *out = NULL;
    int rc = seglog_name_format(name, sizeof name, args->id, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = check_settings(args->settings, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = seglog_disk_check_present(self, err);
    if (rc != STI_OK) {
        return rc;
    }

    return open_named(self, name, args, out, state, err);
}

int seglog_open_staged(struct sti_storage_partition *part, struct sti_storage_partition **out,
                       struct sti_err *err)
{
    char name[SEGLOG_DELETED_NAME_LEN];
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct sti_partition_id id = {.struct_size = sizeof id, .partition = part->partition};

    memcpy(id.topic_id, part->topic_id, sizeof id.topic_id);

    pthread_mutex_lock(&part->mu);
    struct sti_storage_settings settings = part->settings;
    pthread_mutex_unlock(&part->mu);

    settings.flush_policy = STI_FLUSH_ONROLL;
    settings.segment_ms = 0; /* a slow rewrite must not produce small segments */
    const struct sti_storage_open args = {
        .struct_size = sizeof args, .flags = STI_STORAGE_CREATE, .id = &id, .settings = &settings};

    /* With this name, the startup after a crash removes the folder. */
    seglog_store_deleted_name(part->store, id.topic_id, id.partition, name);

    int rc = open_named(part->store, name, &args, out, &state, err);
    if (rc == STI_OK) {
        (*out)->staged = true;
    }
    return rc;
}

/* ---- close --------------------------------------------------------------------------------- */

/* Sync the log, and make a truncation durable. Other entries in the journal stay harmless. */
static int sync_for_close(struct sti_storage_partition *part, struct sti_err *err)
{
    int rc = seglog_flush_now(part, INT64_MAX, err);
    if (rc == STI_OK && part->member.must_revoke) {
        rc = seglog_token_settle(part, err);
    }
    return rc;
}

/* Sync the log and write a clean checkpoint, so that the next open need not scan the log. */
static int write_clean_state(struct sti_storage_partition *part, struct sti_err *err)
{
    struct seglog_segment *seg = seglog_segment_active(part);
    struct seglog_file *file = NULL;

    STI_CRASH_POINT("partition.close.before_sync");
    int rc = sync_for_close(part, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The next open uses the indexes only if the time index ends with the largest timestamp. */
    bool pending = part->index.pending > 0 || part->index.time_pending > 0 ||
                   part->index.time_lost || part->index.max_timestamp > part->index.last_time;
    if (seg->exists && pending) {
        seglog_index_flush(part, seg->base_offset, /* closing */ true);
    }

    if (seg->exists && seg->reserved_end > seg->write_size &&
        seglog_file_acquire(part, seg->base_offset, seg->serial, &file, NULL) == STI_OK) {
        seglog_segment_unreserve(seg, file->log_fd);
        seglog_file_unref(file);
    }

    /* The records are synced, so a failure from here on costs only time at the next open. */
    int saved = STI_FAULT("partition.close.before_mark");
    if (saved == 0) {
        saved = seglog_checkpoint_write(part, part->written_end, SEGLOG_CHECKPOINT_CLEAN);
    }

    STI_CRASH_POINT("partition.close.after_mark");
    if (saved != 0) {
        sti_log(part->store->host, STI_LOG_WARN, "clean_mark_not_written",
                "the partition could not be marked as closed: its next open reads the log from the "
                "recovery point",
                STI_F_STR("partition", part->name), STI_F_STR("error", strerror(saved)));
    }

    return STI_OK;
}

/* Close and free a partition. If `keep` is false, it will be removed and is not synced. */
static int close_partition(struct sti_storage_partition *part, bool keep, struct sti_err *err)
{
    struct seglog_store *store = part->store;
    int rc = STI_OK;
    struct sti_err failure = {0};

    keep = keep && !part->staged;
    seglog_scrub_remove(part);

    pthread_mutex_lock(&part->write_mu);
    struct seglog_waiter *waiters = seglog_flush_detach(part);
    seglog_journal_cancel(part);
    seglog_spare_end(part);
    bool untouched = part->written_end == 0 && part->recovered_bytes == 0 &&
                     !seglog_segment_active(part)->exists;

    if (!keep) {
        sti_err_set(&failure, STI_E_CANCELLED, "%s: the partition is being deleted", part->name);
    } else if (part->poisoned) {
        rc = sti_err_set(&failure, STI_E_IO, "%s: an earlier write or sync failed", part->name);
    } else if (!untouched) { /* a corrupt log gets no clean checkpoint */
        if (part->corrupt) {
            rc = sync_for_close(part, &failure);
        } else {
            rc = write_clean_state(part, &failure);
        }
        if (rc != STI_OK) {
            seglog_mark_sync_failed(part->store, part->name);
        }
    }

    /* This follows the last sync, which releases the pins of the journal. */
    seglog_member_close(part);
    seglog_flush_complete(waiters, keep ? rc : STI_E_CANCELLED, part->durable_end, &failure);

    for (uint32_t i = 0; i < part->seg_count; i++) {
        seglog_file_drop(part, part->segs[i]);
    }
    pthread_mutex_unlock(&part->write_mu);

    /* Wait for any thread that is evicting a file of this partition. */
    pthread_mutex_lock(&store->files_mu);
    pthread_mutex_unlock(&store->files_mu);

    seglog_store_unregister(store, part);
    if (part->staged) {
        seglog_store_post_removal(store, part->name);
    }

    part_free(part);
    if (rc != STI_OK && err != NULL) {
        *err = failure;
    }
    return rc;
}

int seglog_close(struct sti_storage_partition *part, struct sti_err *err)
{
    return close_partition(part, /* keep */ true, err);
}

int seglog_discard(struct sti_storage_partition *part, struct sti_err *err)
{
    return close_partition(part, /* keep */ false, err);
}
