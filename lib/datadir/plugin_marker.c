/* plugin_marker.c -- reads, checks and writes the file `engine` in the folder of each instance. */
#include "lib/datadir/plugin_marker.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "lib/datadir/identity.h"

enum { TEXT_BYTES_MAX = 256, ENGINE_NAME_MAX = 64 };

static const char guide[] = "see \"Changing an engine\" in docs/guides/operators.md";

static int format_text(const char *engine, char *text, size_t size)
{
    int len = snprintf(text, size, "engine=%s\n", engine);
    uint32_t sum = datadir_identity_sum(text, (size_t)len);
    return len + snprintf(text + len, size - (size_t)len, "crc32=%08" PRIx32 "\n", sum);
}

/* Get the plugin's name from a marker. @return false if the text is malformed */
static bool parse_text(const char *text, size_t len, char engine[ENGINE_NAME_MAX])
{
    char expected[TEXT_BYTES_MAX];
    const char *name = text + strlen("engine=");

    if (len < strlen("engine=") || strncmp(text, "engine=", strlen("engine=")) != 0) {
        return false;
    }

    size_t name_len = strcspn(name, "\n");
    if (name_len == 0 || name_len >= ENGINE_NAME_MAX) {
        return false;
    }

    memcpy(engine, name, name_len);
    engine[name_len] = '\0';
    return format_text(engine, expected, sizeof expected) == (int)len &&
           memcmp(expected, text, len) == 0;
}

/* Read the marker of an open folder. @return STI_OK, with an empty `engine` if there is none */
static int read_marker(const char *data_dir, const char *instance, int dir_fd,
                       char engine[ENGINE_NAME_MAX], struct sti_err *err)
{
    char text[TEXT_BYTES_MAX];

    engine[0] = '\0';
    int fd = openat(dir_fd, PLUGIN_MARKER_FILE, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0 && errno == ENOENT) {
        return STI_OK;
    }

    ssize_t len = fd < 0 ? -1 : pread(fd, text, sizeof text - 1, 0);
    int cause = errno;

    if (fd >= 0) {
        (void)close(fd);
    }
    if (len < 0) {
        return sti_err_set(err, STI_E_IO, "%s/%s/" PLUGIN_MARKER_FILE ": %s", data_dir, instance,
                           strerror(cause));
    }

    text[len] = '\0';
    if (len == 0) {
        return STI_OK; /* a power failure has left an empty file */
    }
    if (parse_text(text, (size_t)len, engine)) {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_DATA_LOSS,
                       "%.100s/%s/" PLUGIN_MARKER_FILE
                       " is corrupt: restore it, or remove it if the "
                       "folder was written by the plugin that is configured",
                       data_dir, instance);
}

bool plugin_marker_link(int dir_fd, const char *file, char path[PATH_MAX])
{
    char text[PATH_MAX];
    int fd = openat(dir_fd, file, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    ssize_t len = fd < 0 ? -1 : pread(fd, text, sizeof text - 1, 0);

    if (fd >= 0) {
        (void)close(fd);
    }

    text[len > 0 ? len : 0] = '\0';
    const char *from = strstr(text, " /");
    if (from != NULL) {
        (void)snprintf(path, PATH_MAX, "%.*s", (int)strcspn(from + 1, "\n"), from + 1);
    }
    return from != NULL;
}

/* True if a folder contains anything besides the marker and the file `own`, or cannot be listed. */
static bool has_entries(int dir_fd, const char *own)
{
    /* closedir closes the descriptor, so it must not be the caller's. */
    int fd = openat(dir_fd, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) {
        return true;
    }

    DIR *dir = fdopendir(fd);
    if (dir == NULL) {
        (void)close(fd);
        return true;
    }

    bool found = false;
    for (;;) {
        errno = 0;
        const struct dirent *entry = readdir(dir);
        if (entry == NULL) {
            found = errno != 0;
            break;
        }

        const char *name = entry->d_name;
        bool of_file_system =
            strcmp(name, ".") == 0 || strcmp(name, "..") == 0 || strcmp(name, "lost+found") == 0;
        bool is_marker = strncmp(name, PLUGIN_MARKER_FILE, strlen(PLUGIN_MARKER_FILE)) == 0;
        if (!of_file_system && !is_marker && strcmp(name, own) != 0) {
            found = true;
            break;
        }
    }

    (void)closedir(dir);
    return found;
}

/* True if an instance has data, in its folder or in the one that it names. */
static bool holds_data(int dir_fd)
{
    char path[PATH_MAX];
    if (!plugin_marker_link(dir_fd, PLUGIN_MARKER_LINK, path)) {
        return has_entries(dir_fd, "");
    }

    /* If the folder or its ID is missing, the disk may have data and just not be mounted. */
    int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) {
        return true;
    }

    bool has_id = faccessat(fd, PLUGIN_MARKER_ID, F_OK, 0) == 0;
    bool found =
        !has_id || has_entries(fd, PLUGIN_MARKER_ID) || has_entries(dir_fd, PLUGIN_MARKER_LINK);
    (void)close(fd);
    return found;
}

static const struct plugin_marker *find(const struct plugin_marker *const *engines, size_t count,
                                        const char *instance)
{
    for (size_t i = 0; i < count; i++) {
        if (strcmp(engines[i]->instance, instance) == 0) {
            return engines[i];
        }
    }
    return NULL;
}

static int check_one(const char *data_dir, const char *name, int dir_fd,
                     const struct plugin_marker *configured, struct sti_err *err)
{
    char engine[ENGINE_NAME_MAX], path[PATH_MAX];
    int status = read_marker(data_dir, name, dir_fd, engine, err);
    if (status != STI_OK || engine[0] == '\0') {
        return status;
    }

    bool same_engine = configured != NULL && strcmp(configured->engine, engine) == 0;
    if (same_engine || !holds_data(dir_fd)) {
        return STI_OK;
    }

    if (configured != NULL) {
        return sti_err_set(err, STI_E_CONFIG,
                           "plugins.%s loads %s, but %.80s/%s holds data of %s: load %s there; %s",
                           name, configured->engine, data_dir, name, engine, engine, guide);
    }

    if (plugin_marker_link(dir_fd, PLUGIN_MARKER_LINK, path)) {
        return sti_err_set(
            err, STI_E_CONFIG,
            "plugins has no instance %.30s, but its folder %.70s is not empty, or "
            "not mounted: see \"Removing a disk\" in docs/guides/swapping-plugins.md",
            name, path);
    }

    return sti_err_set(err, STI_E_CONFIG,
                       "%.80s/%s holds data of %s, and plugins has no instance %s: configure it; "
                       "%s",
                       data_dir, name, engine, name, guide);
}

/* Remove the link of an instance that is gone, if the folder that it names is there and empty. */
static int forget_one(const char *data_dir, const char *name, int dir_fd,
                      const struct plugin_marker *configured, struct sti_err *err)
{
    char path[PATH_MAX];
    if (configured != NULL || !plugin_marker_link(dir_fd, PLUGIN_MARKER_LINK, path) ||
        holds_data(dir_fd)) {
        return STI_OK;
    }

    return unlinkat(dir_fd, PLUGIN_MARKER_LINK, 0) == 0 && fsync(dir_fd) == 0
               ? STI_OK
               : sti_err_set(err, STI_E_IO, "%s/%s/" PLUGIN_MARKER_LINK ": %s", data_dir, name,
                             strerror(errno));
}

/* Call `visit` with the folder of each instance, until it fails. */
static int folders_visit(const char *data_dir, const struct plugin_marker *const *engines,
                         size_t count,
                         int (*visit)(const char *data_dir, const char *name, int dir_fd,
                                      const struct plugin_marker *configured, struct sti_err *err),
                         struct sti_err *err)
{
    DIR *dir = opendir(data_dir);
    if (dir == NULL) {
        return sti_err_set(err, STI_E_IO, "data folder %s: %s", data_dir, strerror(errno));
    }

    int status = STI_OK;
    while (status == STI_OK) {
        errno = 0;
        struct dirent *entry = readdir(dir);
        if (entry == NULL) {
            if (errno != 0) {
                status =
                    sti_err_set(err, STI_E_IO, "data folder %s: %s", data_dir, strerror(errno));
            }
            break;
        }

        /* A plugin that has replaced its corrupted folder keeps it as <instance>.damaged-<time>. */
        if (entry->d_name[0] == '.' || strstr(entry->d_name, ".damaged-") != NULL) {
            continue;
        }

        int fd = openat(dirfd(dir), entry->d_name, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW);
        if (fd >= 0) {
            status = visit(data_dir, entry->d_name, fd, find(engines, count, entry->d_name), err);
            (void)close(fd);
            continue;
        }

        bool is_foreign = errno == ENOENT || errno == ENOTDIR || errno == ELOOP || errno == EACCES;
        if (!is_foreign) {
            status =
                sti_err_set(err, STI_E_IO, "%s/%s: %s", data_dir, entry->d_name, strerror(errno));
        }
    }

    (void)closedir(dir);
    return status;
}

int plugin_marker_check(const char *data_dir, const struct plugin_marker *const *engines,
                        size_t count, struct sti_err *err)
{
    return folders_visit(data_dir, engines, count, check_one, err);
}

int plugin_marker_forget(const char *data_dir, const struct plugin_marker *const *engines,
                         size_t count, struct sti_err *err)
{
    return folders_visit(data_dir, engines, count, forget_one, err);
}

/* @return 0 or an errno */
static int write_marker(int dir_fd, const char *engine)
{
    char text[TEXT_BYTES_MAX];
    int len = format_text(engine, text, sizeof text), cause = 0;

    int fd = openat(dir_fd, PLUGIN_MARKER_FILE ".tmp",
                    O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW, 0640);
    if (fd < 0) {
        return errno;
    }

    errno = ENOSPC; /* of a short write */

    /* Sync before the rename, so that a power failure cannot leave a partial marker. */
    if (write(fd, text, (size_t)len) != len || fsync(fd) != 0) {
        cause = errno;
    }

    (void)close(fd);
    if (cause == 0 &&
        renameat(dir_fd, PLUGIN_MARKER_FILE ".tmp", dir_fd, PLUGIN_MARKER_FILE) != 0) {
        cause = errno;
    }

    if (cause != 0) {
        (void)unlinkat(dir_fd, PLUGIN_MARKER_FILE ".tmp", 0);
        return cause;
    }
    return 0; /* the folder is not synced: the next start replaces a lost marker */
}

int plugin_marker_write(const char *data_dir, const struct plugin_marker *engine,
                        struct sti_err *err)
{
    char said[ENGINE_NAME_MAX];
    int parent = open(data_dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int fd = parent < 0 ? -1
                        : openat(parent, engine->instance,
                                 O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW);

    if (parent >= 0) {
        (void)close(parent);
    }
    if (fd < 0) {
        return STI_OK; /* the instance has no folder */
    }

    int cause = 0;
    if (strlen(engine->engine) < ENGINE_NAME_MAX &&
        (read_marker(data_dir, engine->instance, fd, said, NULL) != STI_OK ||
         strcmp(said, engine->engine) != 0)) {
        cause = write_marker(fd, engine->engine);
    }

    (void)close(fd);
    return cause == 0 ? STI_OK
                      : sti_err_set(err, STI_E_IO, "%s/%s/" PLUGIN_MARKER_FILE ": %s", data_dir,
                                    engine->instance, strerror(cause));
}
