/* files.c -- stores each object as a file, whose path below the root folder is its key.
 *
 * Several processes, also on other machines, may use the folder at once. They share no lock.
 *
 * Each job opens the root folder by its path, and works relative to that descriptor. So a missing
 * root is told apart from a missing key, and the plugin recovers when the root is back.
 *
 * The static functions return 0 or an errno value; ECANCELED if the job is aborted.
 */
#include "files.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#define TEMP_FOLDER "~tmp" /* not a valid key, so `list` leaves it out */

enum {
    CHUNK_BYTES = 256 << 10, /* of one read or write */
    STALE_S = 3600,          /* a temporary file that is unchanged for this long has no writer */
    RENAME_TRIES = 100,
    PATH_BYTES = STI_OBJECTS_KEY_MAX + NAME_MAX + 3
};

/* True if the error means that a path does not exist. */
static bool is_absent(int error)
{
    return error == ENOENT || error == ENOTDIR;
}

/* The length of the next read or write. */
static size_t chunk_len(uint64_t left)
{
    return left < CHUNK_BYTES ? (size_t)left : CHUNK_BYTES;
}

/* Cut the last part off a path. @return false if it had only one part */
static bool cut_to_parent(char *path)
{
    char *slash = strrchr(path, '/');
    *(slash == NULL ? path : slash) = '\0';
    return slash != NULL;
}

/* @param path  "" is the root  @return a descriptor, or -1 with errno */
static int open_folder(int root, const char *path)
{
    return openat(root, path[0] == '\0' ? "." : path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
}

/* @return NULL with errno */
static DIR *open_listing(int root, const char *path)
{
    int fd = open_folder(root, path);
    DIR *dir = fd < 0 ? NULL : fdopendir(fd);
    if (dir == NULL && fd >= 0) {
        (void)close(fd);
        errno = ENOMEM;
    }
    return dir;
}

/* Sync all folders on the path of a key. Another process may have created or removed one of them
 * without a sync so far. A folder that is gone needs none. */
static int sync_folders(int root, const char *key)
{
    char path[PATH_BYTES];
    int error = 0;
    (void)snprintf(path, sizeof path, "%s", key);
    for (bool more = true; more && error == 0;) {
        more = cut_to_parent(path);
        int fd = open_folder(root, path);
        if (fd < 0) {
            error = is_absent(errno) ? 0 : errno;
        } else {
            error = fsync(fd) == 0 ? 0 : errno;
            (void)close(fd);
        }
    }
    return error;
}

/* ---- put ------------------------------------------------------------------------------------ */

/* Delete the temporary files of crashed processes, at most once in STALE_S. The new file `fd` gives
 * the time of the file server, whose clock may differ from ours. */
static void remove_stale_files(struct ofo_folder *folder, int root, int fd)
{
    uint64_t now = sti_now_us(folder->host);
    struct stat fresh, st;
    if (now < folder->cleanup_due_us || fstat(fd, &fresh) != 0) {
        return;
    }
    folder->cleanup_due_us = now + STALE_S * UINT64_C(1000000);
    DIR *dir = open_listing(root, TEMP_FOLDER);
    if (dir == NULL) {
        return;
    }
    for (const struct dirent *entry; (entry = readdir(dir)) != NULL;) {
        if (fstatat(dirfd(dir), entry->d_name, &st, AT_SYMLINK_NOFOLLOW) == 0 &&
            S_ISREG(st.st_mode) && st.st_mtime < fresh.st_mtime - STALE_S) {
            (void)unlinkat(dirfd(dir), entry->d_name, 0);
        }
    }
    (void)closedir(dir);
}

static int write_content(int fd, struct obj_job *job)
{
    char *chunk = malloc(chunk_len(job->len));
    int error = chunk == NULL ? ENOMEM : 0;
    for (uint64_t pos = 0; pos < job->len && error == 0;) {
        size_t len = chunk_len(job->len - pos);
        if (!obj_job_read(job, pos, chunk, len)) {
            error = ECANCELED;
            break;
        }
        ssize_t written = write(fd, chunk, len);
        if (written > 0) {
            pos += (uint64_t)written;
        } else if (written == 0 || errno != EINTR) {
            error = written == 0 ? EIO : errno;
        }
    }
    free(chunk);
    if (error == 0 && fdatasync(fd) != 0) {
        error = errno;
    }
    /* Old records are rarely read, and should not push recent ones out of the page cache. */
    (void)posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
    return error;
}

static int make_folders(int root, const char *key)
{
    char path[PATH_BYTES];
    for (const char *slash = strchr(key, '/'); slash != NULL; slash = strchr(slash + 1, '/')) {
        (void)snprintf(path, sizeof path, "%.*s", (int)(slash - key), key);
        if (mkdirat(root, path, 0770) != 0 && errno != EEXIST) {
            return errno;
        }
    }
    return 0;
}

/* Rename a file to its key. A remove may delete the new folders while they are empty, so this
 * tries again. */
static int publish(int root, const char *temp, const char *key)
{
    int error = ENOENT;
    for (int i = 0; i < RENAME_TRIES && (error == ENOENT || error == ESTALE); i++) {
        error = i == 0 ? 0 : make_folders(root, key);
        if (error == 0 && renameat(root, temp, root, key) != 0) {
            error = errno;
        }
    }
    return error;
}

static int put_file(struct ofo_folder *folder, int root, struct obj_job *job)
{
    char temp[sizeof TEMP_FOLDER + 33];
    uint64_t id[2];
    folder->host->random(folder->host->ctx, id, sizeof id);
    (void)snprintf(temp, sizeof temp, TEMP_FOLDER "/%016" PRIx64 "%016" PRIx64, id[0], id[1]);
    int error = make_folders(root, temp);
    if (error != 0) {
        return error;
    }
    int fd = openat(root, temp, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0660);
    if (fd < 0) {
        return errno;
    }
    remove_stale_files(folder, root, fd);
    error = write_content(fd, job);
    if (close(fd) != 0 && error == 0) {
        error = errno;
    }
    if (error == 0) {
        error = obj_job_is_aborted(job) ? ECANCELED : publish(root, temp, job->key);
    }
    if (error != 0) {
        (void)unlinkat(root, temp, 0);
        return error;
    }
    return sync_folders(root, job->key);
}

/* ---- get, list and remove ------------------------------------------------------------------- */

static int read_content(int fd, struct obj_job *job, uint64_t len)
{
    char *chunk = malloc(chunk_len(len));
    int error = chunk == NULL ? ENOMEM : 0;
    for (uint64_t pos = 0; pos < len && error == 0;) {
        ssize_t got = pread(fd, chunk, chunk_len(len - pos), (off_t)(job->pos + pos));
        if (got > 0) {
            error = obj_job_write(job, pos, chunk, (size_t)got) ? 0 : ECANCELED;
            pos += (uint64_t)got;
        } else if (got == 0 || errno != EINTR) {
            error = got == 0 ? EIO : errno;
        }
    }
    free(chunk);
    return error;
}

/* @return also ENOMSG if there is no such object, and ERANGE if it ends before the position */
static int get_file(int root, struct obj_job *job)
{
    struct stat st;
    int fd = openat(root, job->key, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return is_absent(errno) ? ENOMSG : errno;
    }
    int error = 0;
    if (fstat(fd, &st) != 0) {
        error = errno;
    } else if (!S_ISREG(st.st_mode)) {
        error = ENOMSG;
    } else if (job->pos >= (uint64_t)st.st_size) {
        error = ERANGE;
    } else {
        job->object_len = (uint64_t)st.st_size;
        uint64_t left = job->object_len - job->pos;
        error = read_content(fd, job, left < job->len ? left : job->len);
    }
    (void)close(fd);
    return error;
}

/* Visit the objects below the folder in path[0..len), which is empty or ends with a slash. The
 * length of a key limits the depth. */
static int list_folder(int root, struct obj_job *job, char path[PATH_BYTES], size_t len)
{
    DIR *dir = open_listing(root, path);
    if (dir == NULL) {
        return is_absent(errno) ? 0 : errno;
    }
    int error = 0;
    while (error == 0) {
        struct stat st;
        errno = 0;
        const struct dirent *entry = readdir(dir);
        if (entry == NULL || obj_job_is_aborted(job)) {
            error = entry == NULL ? errno : ECANCELED;
            break;
        }
        size_t end = len + (size_t)snprintf(path + len, PATH_BYTES - len, "%s", entry->d_name);
        if (!sti_objects_key_ok(path, false)) {
            continue;
        }
        if (fstatat(dirfd(dir), entry->d_name, &st, 0) != 0) {
            error = is_absent(errno) ? 0 : errno;
        } else if (S_ISDIR(st.st_mode)) {
            memcpy(path + end, "/", 2);
            error = list_folder(root, job, path, end + 1);
        } else if (S_ISREG(st.st_mode) && !obj_job_visit(job, path, (uint64_t)st.st_size)) {
            error = ECANCELED;
        }
    }
    (void)closedir(dir);
    return error;
}

static int remove_file(int root, const char *key)
{
    char path[PATH_BYTES];
    if (unlinkat(root, key, 0) != 0 && !is_absent(errno) && errno != EISDIR) {
        return errno;
    }
    /* Only an empty folder can be removed. A put that needs it creates it again. */
    (void)snprintf(path, sizeof path, "%s", key);
    while (cut_to_parent(path) && (unlinkat(root, path, AT_REMOVEDIR) == 0 || errno == ENOENT)) {
    }
    return sync_folders(root, key);
}

int ofo_run(struct ofo_folder *folder, struct obj_job *job, struct sti_err *err)
{
    char path[PATH_BYTES];
    int error = ECANCELED, root = open_folder(AT_FDCWD, folder->path);
    if (root < 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "cannot open the folder: %s%s", strerror(errno),
                           errno == ENOENT ? "; create or mount it, or correct `path`" : "");
    }
    if (job->op == OBJ_GET) {
        error = get_file(root, job);
    } else if (job->op == OBJ_PUT) {
        error = put_file(folder, root, job);
    } else if (job->op == OBJ_LIST) {
        memcpy(path, job->key, sizeof job->key);
        error = list_folder(root, job, path, strlen(path));
    } else if (!obj_job_is_aborted(job)) {
        error = remove_file(root, job->key);
    }
    (void)close(root);
    if (job->op == OBJ_GET && error == ENOMSG) {
        return sti_err_set(err, STI_E_NOT_FOUND, "no such object");
    }
    if (job->op == OBJ_GET && error == ERANGE) {
        return sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE, "the object has no byte %" PRIu64,
                           job->pos);
    }
    return error == 0 ? STI_OK
                      : sti_err_set(err, error == ENOMEM ? STI_E_NO_MEMORY : STI_E_UNAVAILABLE,
                                    "%s", strerror(error));
}
