/* folder.c -- creates and locks a metadata folder, and finds its logs and snapshots by name. */
#include "folder.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "file.h"
#include "lib/base/xalloc.h"
#include "streamit/engine.h"
#include "streamit/fault.h"

enum { INDEX_DIGITS = 20 };

static const char log_prefix[] = "log-";
static const char snapshot_prefix[] = "snapshot-";

int metalog_folder_open(const char *path, int *dir_fd, struct sti_err *err)
{
    bool created = mkdir(path, 0750) == 0;

    *dir_fd = -1;
    if (!created && errno != EEXIST) {
        return metalog_io_error(path, err, "creating the folder", errno);
    }

    int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) {
        return metalog_io_error(path, err, "opening the folder", errno);
    }
    if (created) {
        STI_CRASH_POINT("metadata.open.after_mkdir");
    }

    /* The kernel has locked the data folder, but this folder may be a link or a mount point. */
    if (flock(fd, LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK) {
        (void)close(fd);
        return sti_err_set(err, STI_E_IN_USE,
                           "%s is in use by another node, through another data folder: stop that "
                           "node, or choose another folder",
                           path);
    }

    *dir_fd = fd;
    return STI_OK;
}

int metalog_folder_sync_parent(const char *path, struct sti_err *err)
{
    char *parent = xstrdup(path);
    *strrchr(parent, '/') = '\0';

    int fd = open(parent, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int error = fd < 0 || fsync(fd) != 0 ? errno : 0;

    if (fd >= 0) {
        (void)close(fd);
    }

    free(parent);
    return error == 0 ? STI_OK : metalog_io_error(path, err, "syncing the folder above it", error);
}

/* True if `name` is the prefix and 20 digits, with or without ".tmp" (see `*tmp`). */
static bool parse_file_name(const char *name, const char *prefix, uint64_t *index, bool *tmp)
{
    size_t prefix_len = strlen(prefix);
    uint64_t value = 0;

    if (strncmp(name, prefix, prefix_len) != 0) {
        return false;
    }

    const char *at = name + prefix_len;
    for (int i = 0; i < INDEX_DIGITS; i++, at++) {
        if (*at < '0' || *at > '9' || value > (UINT64_MAX - 9) / 10) {
            return false;
        }
        value = value * 10 + (uint64_t)(*at - '0');
    }

    *tmp = strcmp(at, ".tmp") == 0;
    *index = value;
    return *tmp || *at == '\0';
}

static int compare_indexes(const void *a, const void *b)
{
    uint64_t x, y;
    memcpy(&x, a, sizeof x);
    memcpy(&y, b, sizeof y);
    return x < y ? -1 : x > y;
}

static void sort(struct metalog_indexes *list)
{
    if (list->count > 0) {
        qsort(list->items, list->count, sizeof(uint64_t), compare_indexes);
    }
}

static bool indexes_add(struct metalog_indexes *list, uint64_t index)
{
    if (list->count == list->capacity) {
        size_t capacity = list->capacity == 0 ? 8 : 2 * list->capacity;
        uint64_t *items = realloc(list->items, capacity * sizeof *items);
        if (items == NULL) {
            return false;
        }
        list->items = items;
        list->capacity = capacity;
    }

    list->items[list->count++] = index;
    return true;
}

void metalog_listing_fini(struct metalog_listing *listing)
{
    free(listing->logs.items);
    free(listing->snapshots.items);
    *listing = (struct metalog_listing){0};
}

int metalog_folder_clean_and_list(int dir_fd, const char *path, struct metalog_listing *out,
                                  struct sti_err *err)
{
    *out = (struct metalog_listing){0};
    int fd = openat(dir_fd, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    DIR *dir = fd < 0 ? NULL : fdopendir(fd);
    if (dir == NULL) {
        int error = errno;
        if (fd >= 0) {
            (void)close(fd);
        }
        return metalog_io_error(path, err, "listing it", error);
    }

    int rc = STI_OK;
    for (;;) {
        uint64_t index;
        bool tmp, is_log;

        errno = 0; /* readdir returns NULL both at the end and on an error */
        const struct dirent *entry = readdir(dir);
        if (entry == NULL) {
            if (errno != 0) {
                rc = metalog_io_error(path, err, "listing it", errno);
            }
            break;
        }

        is_log = parse_file_name(entry->d_name, log_prefix, &index, &tmp);
        if (!is_log && !parse_file_name(entry->d_name, snapshot_prefix, &index, &tmp)) {
            continue;
        }

        if (tmp) {
            (void)unlinkat(dir_fd, entry->d_name, 0);
        } else if (!indexes_add(is_log ? &out->logs : &out->snapshots, index)) {
            rc = sti_err_set(err, STI_E_NO_MEMORY, "no memory to list %s", metalog_path_tail(path));
            break;
        }
    }

    (void)closedir(dir);
    if (rc != STI_OK) {
        metalog_listing_fini(out);
        return rc;
    }

    sort(&out->logs);
    sort(&out->snapshots);
    return STI_OK;
}
