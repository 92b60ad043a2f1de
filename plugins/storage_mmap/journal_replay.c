/* journal_replay.c -- writes the entries of the journal back into their segments. See journal.h.
 *
 * A replay writes only what the disk lacks, and reads that back (lib/base/rewrite.h). It syncs each
 * segment and each folder once. It changes neither the journal nor a token, so it can be
 * interrupted and repeated. If needed frames are missing, the valid ones are replayed, and the
 * start fails.
 */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "journal.h"
#include "lib/base/encoding.h"
#include "lib/base/rewrite.h"

/* ---- one partition ------------------------------------------------------------------------- */

/* Write and sync the entries of one segment. An entry beyond its end is skipped: it follows a
 * truncation, or a direct append that was lost, and so was never acknowledged or is not wanted.
 * @return 0 or an errno */
static int replay_segment(int dir_fd, const uint8_t *const *entries, size_t count)
{
    char name[SEGLOG_NAME_LEN];
    sti_log_name(name, (int64_t)load_be64(entries[0] + SEGLOG_ENTRY_BASE_AT), ".log");

    int creates = load_be32(entries[0] + SEGLOG_ENTRY_POS_AT) == 0 ? O_CREAT : 0;
    int fd = openat(dir_fd, name, O_RDWR | O_CLOEXEC | O_NOFOLLOW | creates, 0640);
    if (fd < 0) {
        return errno == ENOENT ? 0 : errno;
    }

    off_t end = lseek(fd, 0, SEEK_END);
    int rc = end < 0 ? errno : 0;

    struct rewrite_piece *pieces = malloc(count * sizeof *pieces);
    if (pieces == NULL) {
        rc = ENOMEM;
    }

    size_t used = 0;
    while (rc == 0 && used < count) {
        const uint8_t *entry = entries[used];
        uint32_t pos = load_be32(entry + SEGLOG_ENTRY_POS_AT);
        uint32_t len = load_be32(entry + SEGLOG_ENTRY_LEN_AT);
        if ((off_t)pos > end) {
            break;
        }

        rc = STI_FAULT("journal.replay");
        const uint8_t *data = entry + SEGLOG_ENTRY_HEAD + entry[SEGLOG_ENTRY_NAME_LEN_AT];
        pieces[used++] = (struct rewrite_piece){.data = data, .pos = pos, .len = len};
        end = MAX(end, (off_t)pos + (off_t)len);
    }

    if (rc == 0) {
        bool has_failed = faccessat(dir_fd, SEGLOG_FILE_SYNC_FAILED, F_OK, 0) == 0;
        rc = rewrite_pieces(fd, pieces, used, has_failed);
    }
    free(pieces);

    /* Whatever its cause, a failed sync must not look like a write that can be repeated. */
    if (rc == 0 && fdatasync(fd) != 0) {
        rc = EIO;
    }
    (void)close(fd);
    return rc;
}

/* Replay the entries `first` to `end`, which have one token, if the folder `name` has it.
 * @return 0 or an errno */
static int replay_group(struct seglog_store *store, const struct seglog_entries *all,
                        const char *name, size_t first, size_t end)
{
    char token[SEGLOG_NAME_LEN];
    sti_log_name(token, (int64_t)load_be64(all->entries[first]), all->token_suffix);

    /* Without the token the entries are outdated: the log may have been truncated since. */
    int dir_fd = openat(store->dir_fd, name, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW);
    if (dir_fd < 0 || faccessat(dir_fd, token, F_OK, 0) != 0) {
        int error = errno;
        seglog_fd_close(dir_fd);
        return error == ENOENT ? 0 : error;
    }

    int rc = 0;
    for (size_t i = first, next; rc == 0 && i < end; i = next) {
        next = i + 1;
        while (next < end &&
               memcmp(all->entries[next], all->entries[i], SEGLOG_ENTRY_POS_AT) == 0) {
            next++;
        }

        /* A power failure has returned the blocks of these records to the file system. */
        struct disk_reserve_use use = seglog_reserve_use(store, SEGLOG_TO_FREE);
        do {
            rc = replay_segment(dir_fd, all->entries + i, next - i);
        } while (seglog_reserve_retry_errno(store, &use, rc));
    }

    /* Even the name of a segment that was found may be only in the page cache. */
    if (rc == 0 && fsync(dir_fd) != 0) {
        rc = errno;
    }

    (void)close(dir_fd);
    if (rc != 0) { /* the error may concern other bytes, and is reported only once */
        seglog_mark_sync_failed(store, name);
    }
    return rc;
}

/* Replay the entries of the folder `name`. @return 0 or an errno */
static int replay_named(struct seglog_store *store, const struct seglog_entries *all,
                        const char *name)
{
    char found[NAME_MAX + 1];
    int rc = 0;

    for (size_t i = 0, end; rc == 0 && i < all->count; i = end) {
        end = seglog_entries_group(all, i, found);
        if (strcmp(found, name) == 0) {
            rc = replay_group(store, all, name, i, end);
        }
    }
    return rc;
}

int seglog_replay_partition(struct seglog_journal *journal, const char *name, struct sti_err *err)
{
    struct seglog_store *store = journal->store;
    uint64_t from_number = 0;
    uint64_t to_number = 0;
    bool needed = false;

    pthread_mutex_lock(&journal->mu);
    LIST_FOR_EACH (closed, &journal->unreplayed, struct seglog_unreplayed, node) {
        if (strcmp(closed->name, name) == 0) {
            needed = true;
            from_number = closed->from_number;
            to_number = closed->to_number;
        }
    }
    pthread_mutex_unlock(&journal->mu);

    if (!needed) {
        return STI_OK;
    }

    pthread_mutex_lock(&journal->replay_mu);
    struct seglog_entries all;
    int rc = journal->has_v1 && to_number == 0
                 ? seglog_entries_read_v1(&all, store)
                 : seglog_entries_read(&all, store, from_number, to_number);
    if (rc == 0) {
        rc = replay_named(store, &all, name);
    }
    seglog_entries_free(&all);
    pthread_mutex_unlock(&journal->replay_mu);

    if (rc != 0) {
        return sti_err_set(err, sti_errno_status(rc), "%s: replay the journal: %s", name,
                           strerror(rc));
    }
    if (all.bad_file != NULL && (to_number != 0 || journal->was_complete)) {
        return sti_err_set(err, STI_E_IO, "%s: replay the file %s: it is corrupted or unreadable",
                           name, all.bad_file);
    }

    seglog_journal_forget(journal, name);
    return STI_OK;
}

/* ---- all partitions ------------------------------------------------------------------------ */

/* A replay at the start. The main thread and some tasks take its partitions in turn, so that their
 * syncs overlap. */
struct replay {
    struct seglog_journal *journal;
    const struct seglog_entries *all;
    pthread_mutex_t mu; /* protects the rest, and journal->unreplayed */
    pthread_cond_t done;
    size_t next;      /* the first entry that nobody has taken */
    int helper_count; /* that have not ended */
};

struct helper {
    struct sti_task task;
    struct replay *replay;
};

/* Replay partitions until none is left. @locks replay->mu held; released during I/O */
static void replay_some(struct replay *replay)
{
    char name[NAME_MAX + 1];

    while (replay->next < replay->all->count) {
        size_t first = replay->next;
        size_t end = replay->next = seglog_entries_group(replay->all, first, name);
        pthread_mutex_unlock(&replay->mu);
        int rc = replay_group(replay->journal->store, replay->all, name, first, end);
        pthread_mutex_lock(&replay->mu);

        /* One partition must not stop the node. Its open tries again. */
        if (rc != 0) {
            list_push_back(&replay->journal->unreplayed, &seglog_unreplayed_new(name)->node);
        }
    }
}

static void helper_run(struct sti_task *task)
{
    struct replay *replay = STI_CONTAINER_OF(task, struct helper, task)->replay;

    pthread_mutex_lock(&replay->mu);
    replay_some(replay);
    replay->helper_count--;
    pthread_cond_signal(&replay->done);
    pthread_mutex_unlock(&replay->mu);
}

static void replay_together(struct seglog_journal *journal, const struct seglog_entries *all)
{
    const struct sti_host *host = journal->store->host;
    struct replay replay = {.journal = journal, .all = all};
    struct helper helpers[SEGLOG_AWAITED_SYNCS_MAX];
    char name[NAME_MAX + 1];

    pthread_mutex_init(&replay.mu, NULL);
    pthread_cond_init(&replay.done, NULL);
    pthread_mutex_lock(&replay.mu);

    /* One task for each partition after the first. */
    size_t at = seglog_entries_group(all, 0, name);
    while (replay.helper_count < SEGLOG_AWAITED_SYNCS_MAX && at < all->count) {
        struct helper *helper = &helpers[replay.helper_count++];
        *helper = (struct helper){.task.run = helper_run, .replay = &replay};
        host->post(host->ctx, &helper->task);
        at = seglog_entries_group(all, at, name);
    }

    replay_some(&replay);
    while (replay.helper_count > 0) {
        pthread_cond_wait(&replay.done, &replay.mu);
    }

    pthread_mutex_unlock(&replay.mu);
    pthread_cond_destroy(&replay.done);
    pthread_mutex_destroy(&replay.mu);
}

/* ---- a missing journal --------------------------------------------------------------------- */

/* Rename the token in the folder `name`, if it has one, and count it. @return 0 or an errno */
static int mark_lost(const struct seglog_store *store, const char *name, uint32_t *count)
{
    DIR *dir = seglog_dir_list(store->dir_fd, name);
    if (dir == NULL) {
        bool is_foreign = errno == ENOTDIR || errno == EACCES || errno == ELOOP || errno == ENOENT;
        return is_foreign ? 0 : errno;
    }

    int rc = 0;
    int fd = dirfd(dir);
    const struct dirent *entry;
    while (rc == 0 && (entry = seglog_dir_next(dir, &rc)) != NULL) {
        int64_t token;
        if (!sti_log_name_parse(entry->d_name, SEGLOG_TOKEN_SUFFIX, &token) &&
            !sti_log_name_parse(entry->d_name, SEGLOG_JOURNAL_V1_SUFFIX, &token)) {
            continue;
        }
        if (renameat(fd, entry->d_name, fd, SEGLOG_JOURNAL_LOST) != 0 || fsync(fd) != 0) {
            rc = errno;
        }
        (*count)++;
    }

    (void)closedir(dir);
    return rc;
}

/* @return 0 or an errno */
static int mark_all_lost(const struct seglog_store *store, uint32_t *count)
{
    DIR *dir = seglog_dir_list(store->dir_fd, ".");
    if (dir == NULL) {
        return errno;
    }

    int rc = 0;
    const struct dirent *entry;
    while (rc == 0 && (entry = seglog_dir_next(dir, &rc)) != NULL) {
        if (strchr(entry->d_name, '-') != NULL) { /* as in the name of each partition */
            rc = mark_lost(store, entry->d_name, count);
        }
    }

    (void)closedir(dir);
    return rc;
}

static int report_missing(const struct seglog_store *store, struct sti_err *err)
{
    static const char text[] =
        "the shared journal is missing after a crash: acknowledged records may be lost";
    const struct sti_host *host = store->host;

    /* Mark the partitions first, so that a crash in between does not hide the loss. */
    uint32_t count = 0;
    int rc = mark_all_lost(store, &count);
    if (rc == 0) {
        rc = seglog_journal_set_in_use(store, /* in_use */ false);
    }
    if (rc != 0) {
        return sti_err_set(err, STI_E_IO, "%s: %s; mark its partitions: %s", host->instance, text,
                           strerror(rc));
    }

    if (count > 0) {
        sti_log(host, STI_LOG_ERROR, "journal_missing", text, STI_F_UINT("partitions", count));
        host->health(host->ctx, "journal_missing", STI_HEALTH_DEGRADED, text);
    }
    return STI_OK;
}

/* ---- the start ----------------------------------------------------------------------------- */

/* Read the journal that a crash has left. If there is a file of the old format, the new files have
 * no entries: a node can go back only before it has written any. @return 0 or an errno */
static int read_any(struct seglog_journal *journal, struct seglog_entries *all)
{
    int rc = seglog_entries_read_v1(all, journal->store);
    journal->has_v1 = all->missing_count == 0;
    if (rc != 0 || journal->has_v1) {
        return rc;
    }
    return seglog_entries_read(all, journal->store, 0, 0);
}

/* @return false with errno set, if it is unknown whether the file exists */
static bool find_marker(const struct seglog_store *store, const char *name, bool *exists)
{
    *exists = faccessat(store->dir_fd, name, F_OK, 0) == 0;
    return *exists || errno == ENOENT;
}

int seglog_replay_all(struct seglog_journal *journal, bool *found, struct sti_err *err)
{
    const struct seglog_store *store = journal->store;
    const char *instance = store->host->instance;

    bool in_use;
    bool v1_in_use;
    if (!find_marker(store, SEGLOG_JOURNAL_IN_USE, &in_use) ||
        !find_marker(store, SEGLOG_JOURNAL_V1_IN_USE, &v1_in_use)) {
        return sti_err_set(err, STI_E_IO, "%s: look for the journal: %s", instance,
                           strerror(errno));
    }

    struct seglog_entries all;
    int rc = read_any(journal, &all);
    if (rc == 0 && all.count > 0) {
        replay_together(journal, &all);
    }
    seglog_entries_free(&all);

    if (rc != 0) {
        bool newer = rc == EPROTONOSUPPORT;
        return sti_err_set(err, newer ? STI_E_UNSUPPORTED : sti_errno_status(rc),
                           "%s: read the journal: %s", instance,
                           newer ? "written by a newer version" : strerror(rc));
    }

    /* Without the marker, a crash has interrupted the creation or the deletion of the files. */
    *found = all.missing_count < 2;
    journal->was_complete = journal->has_v1 || (in_use && all.missing_count == 0);
    if (journal->was_complete && all.bad_file != NULL) {
        return sti_err_set(
            err, all.unreadable ? STI_E_IO : STI_E_DATA_LOSS,
            "%s: the file %s %s position %" PRIu64 ", so acknowledged records may be "
            "missing: see \"A corrupted journal\" in the operator guide",
            instance, all.bad_file, all.unreadable ? "cannot be read after" : "is corrupted at",
            all.bad_pos);
    }

    if (all.count > 0) {
        sti_log(store->host, STI_LOG_INFO, "journal_replayed",
                "copied the records of the shared journal to their segments",
                STI_F_UINT("bytes", all.bytes));
    }

    bool is_missing = (in_use && !journal->was_complete) || (v1_in_use && !journal->has_v1);
    return is_missing ? report_missing(store, err) : STI_OK;
}
