/* blob.c -- stores the broker's small files (blobs) next to the log. Each is replaced atomically.
 */
#include <errno.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "journal.h"
#include "storage_mmap.h"

enum { BLOB_BYTES_MAX = 1 << 30, BLOB_NAME_MAX = 64 };

static bool ends_with(const char *text, const char *suffix)
{
    size_t len = strlen(text);
    size_t suffix_len = strlen(suffix);
    return len >= suffix_len && strcmp(text + len - suffix_len, suffix) == 0;
}

/* True if a blob may have this name. Paths and the plugin's own file names are refused. */
static bool name_ok(const char *name)
{
    static const char *const taken[] = {STI_FILE_META, STI_FILE_RECOVERY, STI_FILE_LOG_START,
                                        STI_FILE_DAMAGE, SEGLOG_FILE_SYNC_FAILED};
    static const char *const suffixes[] = {
        ".log", ".index", ".timeindex", ".swap", ".tmp", SEGLOG_START_SUFFIX, SEGLOG_TOKEN_SUFFIX};

    size_t len = strlen(name);
    if (len < 1 || len > BLOB_NAME_MAX || name[0] == '.' ||
        strspn(name, "abcdefghijklmnopqrstuvwxyz0123456789.-") != len) {
        return false;
    }

    for (size_t i = 0; i < countof(taken); i++) {
        if (strcmp(name, taken[i]) == 0) {
            return false;
        }
    }

    for (size_t i = 0; i < countof(suffixes); i++) {
        if (ends_with(name, suffixes[i])) {
            return false;
        }
    }

    return true;
}

int seglog_blob_put(struct sti_storage_partition *part, const char *name, const void *data,
                    size_t len, struct sti_err *err)
{
    if (!name_ok(name) || len > BLOB_BYTES_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: \"%.64s\" is not a valid blob name",
                           part->name, name);
    }

    /* Two writers of one name would use the same temporary file. */
    pthread_mutex_lock(&part->side_mu);
    int dir_fd = seglog_part_dir(part);
    struct disk_reserve_use use = seglog_reserve_use(part->store, SEGLOG_TO_CONTINUE);
    int rc;
    do {
        rc = dir_fd < 0 ? errno : sti_file_replace(dir_fd, name, data, len, /* durable */ true);
    } while (seglog_reserve_retry_errno(part->store, &use, rc));
    seglog_fd_close(dir_fd);
    pthread_mutex_unlock(&part->side_mu);

    if (rc != 0) {
        return sti_err_set(err, sti_errno_status(rc), "%s: write blob %s: %s", part->name, name,
                           strerror(rc));
    }
    return STI_OK;
}

int seglog_blob_get(struct sti_storage_partition *part, const char *name, void **data, size_t *len,
                    struct sti_err *err)
{
    char *text = NULL;

    *data = NULL;
    *len = 0;

    if (!name_ok(name)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: \"%.64s\" is not a valid blob name",
                           part->name, name);
    }

    /* No lock is needed: a rename replaces the file as a whole. */
    int dir_fd = seglog_part_dir(part);
    int rc = dir_fd < 0 ? errno : sti_file_read(dir_fd, name, BLOB_BYTES_MAX, &text, len);
    seglog_fd_close(dir_fd);
    *data = text;
    if (rc == 0) {
        return STI_OK;
    }

    int status = sti_errno_status(rc);
    if (rc == ENOENT) {
        status = STI_E_NOT_FOUND;
    } else if (rc == EFBIG) {
        status = STI_E_IO; /* the file exceeds BLOB_BYTES_MAX; the disk is not full */
    }
    return sti_err_set(err, status, "%s: read blob %s: %s", part->name, name, strerror(rc));
}
