/* journal_replay.c -- writes the entries of the journal back into their segments. See journal.h.
 *
 * A replay reads the whole file, sorts the entries by member, and syncs each segment once. It
 * changes neither the journal nor a marker, so it can be interrupted and repeated.
 *
 * An invalid frame is an unfinished write only if no valid one follows. Otherwise acknowledged
 * records of unknown partitions may be missing: the valid frames are replayed, and the start fails.
 * Each frame has the random ID of its file, so neither a client nor an old block can imitate one.
 * If the first frame is lost, any ID is accepted. An entry still needs the token of a marker.
 */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "journal.h"
#include "lib/base/encoding.h"

enum {
    BLOCK_BYTES = 4096,
    BAD_BLOCKS_MAX = 16 /* reading ends there, because a failing disk can take seconds for each */
};

/* The contents of the file. */
struct replay {
    uint8_t *data;
    size_t len;
    size_t valid_len;        /* the position of the first invalid frame, or the end */
    bool corrupted;          /* that frame is not an unfinished write */
    uint32_t bad_blocks;     /* could not be read; `data` has zeros for them */
    const uint8_t **entries; /* sorted by token, then by age */
    size_t count;
};

int seglog_pwrite(int fd, const uint8_t *data, size_t len, uint64_t pos)
{
    for (size_t done = 0; done < len;) {
        ssize_t n = pwrite(fd, data + done, len - done, (off_t)(pos + done));
        if (n == 0 || (n < 0 && errno != EINTR)) {
            return n == 0 ? EIO : errno;
        }
        done += (size_t)MAX(n, 0);
    }
    return 0;
}

/* ---- reading ------------------------------------------------------------------------------- */

/* The length of the frame at `pos`; 0 if there is no valid one. */
static size_t frame_len(const struct replay *r, size_t pos)
{
    if (pos + SEGLOG_FRAME_HEAD > r->len) {
        return 0;
    }

    const uint8_t *frame = r->data + pos;
    size_t len = load_be32(frame + SEGLOG_FRAME_LEN_AT);
    if (len <= SEGLOG_FRAME_HEAD || len > r->len - pos) {
        return 0;
    }

    /* The ID of the file is known only if the first frame is valid. */
    if (r->valid_len > 0 &&
        load_be64(frame + SEGLOG_FRAME_ID_AT) != load_be64(r->data + SEGLOG_FRAME_ID_AT)) {
        return 0;
    }

    uint32_t crc = sti_crc32c(0, frame + SEGLOG_FRAME_LEN_AT, len - SEGLOG_FRAME_LEN_AT);
    return load_be32(frame) == crc ? len : 0;
}

/* Add the entries between two positions. @return false if one is malformed */
static bool add_entries(struct replay *r, size_t pos, size_t end)
{
    while (pos + SEGLOG_ENTRY_HEAD <= end) {
        const uint8_t *entry = r->data + pos;
        uint64_t len = load_be32(entry + SEGLOG_ENTRY_LEN_AT);
        pos += SEGLOG_ENTRY_HEAD + entry[SEGLOG_ENTRY_NAME_LEN_AT] + len;
        if (pos > end || len < STI_BATCH_HEADER_LEN) {
            return false;
        }
        if (load_be32(entry + SEGLOG_ENTRY_POS_AT) + len > SEGLOG_POS_MAX) {
            return false;
        }

        /* The token and the base offset become file names, which have no sign. */
        if ((load_be64(entry) | load_be64(entry + SEGLOG_ENTRY_BASE_AT)) > INT64_MAX) {
            return false;
        }

        /* The name is opened in the folder of the instance, so it must not be a path. */
        const uint8_t *name = entry + SEGLOG_ENTRY_HEAD;
        size_t name_len = entry[SEGLOG_ENTRY_NAME_LEN_AT];
        if (name_len == 0 || name[0] == '\0' || memchr(name, '/', name_len) != NULL) {
            return false;
        }

        r->entries[r->count++] = entry;
    }

    return pos == end;
}

static int by_token(const void *a, const void *b)
{
    const uint8_t *x = *(const uint8_t *const *)a;
    const uint8_t *y = *(const uint8_t *const *)b;
    int order = memcmp(x, y, 8);

    /* qsort is not stable. The address keeps the entries of a member in their written order. */
    return order != 0 ? order : (x > y) - (x < y);
}

/* Find the entries of all valid frames. @return 0; EPROTONOSUPPORT (a newer format) */
static int parse(struct replay *r)
{
    size_t len = frame_len(r, 0);
    if (len == 0 || r->len < SEGLOG_FRAME_ALIGN) { /* it was synced before the file got its name */
        r->corrupted = true;
    } else if (memcmp(r->data + SEGLOG_FRAME_HEAD, SEGLOG_JOURNAL_MAGIC,
                      sizeof SEGLOG_JOURNAL_MAGIC) != 0) {
        return EPROTONOSUPPORT;
    } else {
        r->valid_len = SEGLOG_FRAME_ALIGN;
    }

    /* Search on after an invalid frame: a valid one behind it proves corruption. */
    for (size_t pos = SEGLOG_FRAME_ALIGN, next; pos < r->len; pos = next) {
        len = frame_len(r, pos);
        next = pos + roundup(MAX(len, 1), (size_t)SEGLOG_FRAME_ALIGN);
        if (len == 0) {
            continue;
        }

        bool well_formed = add_entries(r, pos + SEGLOG_FRAME_HEAD, pos + len);
        if (well_formed && pos == r->valid_len) {
            r->valid_len = next;
        } else {
            r->corrupted = true;
        }
    }

    qsort(r->entries, r->count, sizeof(*r->entries), by_token);
    return 0;
}

/* Read `len` bytes block by block, so that a bad sector costs only its own frames. */
static void read_blocks(struct replay *r, int fd, size_t len)
{
    while (r->len < len && r->bad_blocks < BAD_BLOCKS_MAX) {
        size_t want = MIN(len - r->len, (size_t)BLOCK_BYTES);
        size_t got;
        if (seglog_pread(fd, r->data + r->len, want, r->len, SEGLOG_MAY_WAIT, &got) != 0 ||
            got < want) {
            memset(r->data + r->len, 0, want);
            r->bad_blocks++;
        }
        r->len += want;
    }
}

/* Read and parse at most `most` bytes. replay_fini must follow. @return 0 or an errno */
static int replay_init(struct replay *r, const struct seglog_store *store, uint64_t most)
{
    struct stat st = {0};

    *r = (struct replay){0};
    int fd = openat(store->dir_fd, SEGLOG_JOURNAL_FILE, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    int rc = 0;
    if (fd < 0 || fstat(fd, &st) != 0) {
        rc = errno;
    }
    if (rc == 0) {
        size_t len = MIN((uint64_t)st.st_size, most);
        r->data = malloc(len + 1);

        /* Each entry has at least one batch, which bounds their number. */
        r->entries = malloc((len / STI_BATCH_HEADER_LEN + 1) * sizeof(*r->entries));
        if (r->data == NULL || r->entries == NULL) {
            rc = ENOMEM;
        } else {
            read_blocks(r, fd, len);
        }
    }

    seglog_fd_close(fd);
    return rc == 0 ? parse(r) : rc;
}

static void replay_fini(struct replay *r)
{
    free(r->data);
    free(r->entries);
}

/* ---- writing ------------------------------------------------------------------------------- */

/* Get the folder of entry `first`. @return the subscript after the last entry of its member */
static size_t member_end(const struct replay *r, size_t first, char name[NAME_MAX + 1])
{
    const uint8_t *entry = r->entries[first];
    size_t end = first + 1;

    memcpy(name, entry + SEGLOG_ENTRY_HEAD, entry[SEGLOG_ENTRY_NAME_LEN_AT]);
    name[entry[SEGLOG_ENTRY_NAME_LEN_AT]] = '\0';

    while (end < r->count && memcmp(r->entries[end], entry, 8) == 0) {
        end++;
    }
    return end;
}

/* Write and sync the entries of one member, if its marker exists. Recovery judges a missing
 * segment.
 * @return 0 or an errno */
static int replay_member(const struct seglog_store *store, const char *name,
                         const uint8_t *const *entries, size_t count)
{
    char marker[SEGLOG_NAME_LEN];
    char log[SEGLOG_NAME_LEN];

    sti_log_name(marker, (int64_t)load_be64(entries[0]), SEGLOG_JOURNAL_SUFFIX);
    sti_log_name(log, (int64_t)load_be64(entries[0] + SEGLOG_ENTRY_BASE_AT), ".log");

    /* Without the marker the entries are outdated: the log may have been truncated since. */
    int dir_fd = openat(store->dir_fd, name, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW);
    int fd = -1;
    if (dir_fd >= 0 && faccessat(dir_fd, marker, F_OK, 0) == 0) {
        fd = openat(dir_fd, log, O_RDWR | O_CLOEXEC | O_NOFOLLOW);
    }
    int rc = fd < 0 && errno != ENOENT ? errno : 0;
    seglog_fd_close(dir_fd);

    if (fd < 0) {
        return rc;
    }

    for (size_t i = 0; rc == 0 && i < count; i++) {
        rc = STI_FAULT("journal.replay");
        if (rc != 0) {
            break;
        }

        const uint8_t *entry = entries[i];
        rc = seglog_pwrite(fd, entry + SEGLOG_ENTRY_HEAD + entry[SEGLOG_ENTRY_NAME_LEN_AT],
                           load_be32(entry + SEGLOG_ENTRY_LEN_AT),
                           load_be32(entry + SEGLOG_ENTRY_POS_AT));
    }

    if (rc == 0 && fdatasync(fd) != 0) {
        rc = errno;
    }

    (void)close(fd);
    if (rc != 0) { /* the error may concern other bytes, and is reported only once */
        seglog_mark_sync_failed(store, name);
    }
    return rc;
}

int seglog_replay_all(struct seglog_journal *journal, struct sti_err *err)
{
    const struct seglog_store *store = journal->store;
    char name[NAME_MAX + 1];
    struct replay r;

    /* The last frame and the padding may lie beyond the size limit. */
    int rc = replay_init(&r, store, UINT64_C(2) * SEGLOG_JOURNAL_BYTES_MAX);
    for (size_t i = 0, end; rc == 0 && i < r.count; i = end) {
        end = member_end(&r, i, name);
        if (replay_member(store, name, r.entries + i, end - i) != 0) {
            /* One partition must not stop the node. Its open tries again. */
            struct seglog_member *member = seglog_member_new(name);
            list_push_back(&journal->unreplayed, &member->node);
        }
    }

    replay_fini(&r);
    journal->size = r.valid_len;

    if (r.corrupted || r.bad_blocks > 0) {
        return sti_err_set(
            err, r.bad_blocks > 0 ? STI_E_IO : STI_E_DATA_LOSS,
            "%s: the file " SEGLOG_JOURNAL_FILE " %s position %zu, so acknowledged "
            "records may be missing: see \"A corrupted journal\" in the operator guide",
            store->host->instance, r.bad_blocks > 0 ? "cannot be read after" : "is corrupted at",
            r.valid_len);
    }

    if (rc != 0 && rc != ENOENT) {
        bool newer = rc == EPROTONOSUPPORT;
        return sti_err_set(err, newer ? STI_E_UNSUPPORTED : sti_errno_status(rc),
                           "%s: read the file " SEGLOG_JOURNAL_FILE ": %s", store->host->instance,
                           newer ? "written by a newer version" : strerror(rc));
    }

    if (r.count > 0) {
        sti_log(store->host, STI_LOG_INFO, "journal_replayed",
                "copied the records of the shared journal to their segments",
                STI_F_UINT("bytes", r.valid_len));
    }

    return STI_OK;
}

int seglog_replay_partition(struct seglog_journal *journal, const char *name, struct sti_err *err)
{
    char found[NAME_MAX + 1];
    struct replay r;
    bool needed = false;

    pthread_mutex_lock(&journal->mu);
    LIST_FOR_EACH (member, &journal->unreplayed, struct seglog_member, node) {
        if (strcmp(member->name, name) == 0) {
            needed = true;
            break;
        }
    }
    pthread_mutex_unlock(&journal->mu);

    if (!needed) {
        return STI_OK;
    }

    uint64_t size = journal->size; /* the task may be writing after it */

    pthread_mutex_lock(&journal->replay_mu);
    int rc = replay_init(&r, journal->store, size);
    bool corrupted = rc == 0 && r.valid_len < size;

    for (size_t i = 0, end; rc == 0 && i < r.count; i = end) {
        end = member_end(&r, i, found);
        if (strcmp(found, name) == 0) {
            rc = replay_member(journal->store, name, r.entries + i, end - i);
        }
    }

    replay_fini(&r);
    pthread_mutex_unlock(&journal->replay_mu);

    if (rc != 0 || corrupted) {
        return sti_err_set(err, corrupted ? STI_E_IO : sti_errno_status(rc),
                           "%s: replay the file " SEGLOG_JOURNAL_FILE ": %s", name,
                           corrupted ? "it is corrupted or cannot be read" : strerror(rc));
    }

    seglog_journal_forget(journal, name);
    return STI_OK;
}

/* ---- a missing journal --------------------------------------------------------------------- */

int seglog_journal_set_in_use(const struct seglog_store *store, bool in_use)
{
    if (in_use) {
        int fd = openat(store->dir_fd, SEGLOG_JOURNAL_IN_USE,
                        O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0640);
        if (fd < 0) {
            return errno;
        }
        (void)close(fd);
    } else if (unlinkat(store->dir_fd, SEGLOG_JOURNAL_IN_USE, 0) != 0 && errno != ENOENT) {
        return errno;
    }

    return fsync(store->dir_fd) == 0 ? 0 : errno;
}

/* Rename the marker in the folder `name`, if it has one, and count it. @return 0 or an errno */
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
        if (!sti_log_name_parse(entry->d_name, SEGLOG_JOURNAL_SUFFIX, &token)) {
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

int seglog_replay_check_missing(struct seglog_store *store, struct sti_err *err)
{
    static const char text[] =
        "the shared journal is missing after a crash: acknowledged records may be lost";
    const struct sti_host *host = store->host;
    if (faccessat(store->dir_fd, SEGLOG_JOURNAL_IN_USE, F_OK, 0) != 0) {
        if (errno == ENOENT) {
            return STI_OK;
        }
        return sti_err_set(err, STI_E_IO, "%s/" SEGLOG_JOURNAL_IN_USE ": %s", host->instance,
                           strerror(errno));
    }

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
