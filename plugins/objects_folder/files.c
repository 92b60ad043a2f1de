/* files.c -- stores each object as a file, whose path below the root folder is its key.
 *
 * Several processes, also on other machines, may use the folder at once. They share no lock.
 *
 * Each job opens the root folder by its path, and works relative to that descriptor. So a missing
 * root is told apart from a missing key, and the plugin recovers when the root is back.
 *
 * Others can write the folder, so nothing in it is trusted. A path is opened part by part, and no
 * symbolic link below the root is followed. Only regular files are objects.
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

#include "lib/base/xalloc.h"

#define TEMP_FOLDER "~tmp" /* not a valid key, so `list` leaves it out */

enum {
    CHUNK_BYTES = 256 << 10, /* of one read or write */
    STALE_S = 3600,          /* a temporary file that is unchanged for this long has no writer */
    RENAME_TRIES = 100,
    PATH_BYTES = STI_OBJECTS_KEY_MAX + NAME_MAX + 3
};

/* True if the error means that a path does not exist, or leads through a link. */
static bool is_absent(int error)
{
    return error == ENOENT || error == ENOTDIR || error == ELOOP;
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

/* The last part of a path. */
static const char *name_of(const char *path)
{
    const char *slash = strrchr(path, '/');
    return slash == NULL ? path : slash + 1;
}

/* Open the folder `name` in the folder `dir`. @return a descriptor, or -1 with errno */
static int open_child(int dir, const char *name)
{
    return openat(dir, name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
}

/* Open the folder that holds the last part of `path`; that part may be empty.
 * @param create  create the folders that are missing
 * @return a descriptor, or -1 with errno */
static int open_parent(int root, const char *path, bool create)
{
    char name[PATH_BYTES];
    int dir = open_child(root, ".");
    while (dir >= 0) {
        const char *slash = strchr(path, '/');
        if (slash == NULL) {
            break;
        }
        (void)snprintf(name, sizeof name, "%.*s", (int)(slash - path), path);
        path = slash + 1;

        int child = open_child(dir, name);
        if (child < 0 && errno == ENOENT && create) {
            /* Another job or node may create it first. */
            if (mkdirat(dir, name, 0770) == 0 || errno == EEXIST) {
                child = open_child(dir, name);
            }
        }

        int error = errno;
        (void)close(dir);
        errno = error;
        dir = child;
    }

    return dir;
}

/* Remove the file or, with AT_REMOVEDIR in `flags`, the empty folder at a path. */
static int unlink_path(int root, const char *path, int flags)
{
    int dir = open_parent(root, path, false);
    if (dir < 0) {
        return errno;
    }

    int error = unlinkat(dir, name_of(path), flags) == 0 ? 0 : errno;
    (void)close(dir);
    return error;
}

/* @param fd  given; -1 keeps errno  @return NULL with errno */
static DIR *open_listing(int fd)
{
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
        int fd = open_parent(root, path, false);
        if (fd < 0) {
            error = is_absent(errno) ? 0 : errno;
        } else {
            error = fsync(fd) == 0 ? 0 : errno;
            (void)close(fd);
        }
        more = cut_to_parent(path);
    }

    return error;
}

/* ---- put ------------------------------------------------------------------------------------ */

/* Delete the temporary files of crashed processes, at most once in STALE_S. The new file `fd` gives
 * the time of the file server, whose clock may differ from ours. */
static void remove_stale_files(struct ofo_folder *folder, int temp_dir, int fd)
{
    uint64_t now = sti_now_us(folder->host);
    struct stat fresh, st;

    if (now < folder->cleanup_due_us || fstat(fd, &fresh) != 0) {
        return;
    }

    folder->cleanup_due_us = now + STALE_S * UINT64_C(1000000);
    DIR *dir = open_listing(open_child(temp_dir, "."));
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

static int write_content(int fd, struct object_job *job)
{
    char *chunk = xmalloc(chunk_len(job->len));
    int error = 0;
    for (uint64_t pos = 0; pos < job->len && error == 0;) {
        size_t len = chunk_len(job->len - pos);
        if (!object_job_read(job, pos, chunk, len)) {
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

/* Rename a temporary file to its key. A remove may delete the new folders while they are empty, so
 * this tries again. */
static int publish(int root, int temp_dir, const char *temp, const char *key)
{
    int error = ENOENT;
    for (int i = 0; i < RENAME_TRIES && (error == ENOENT || error == ESTALE); i++) {
        int dir = open_parent(root, key, true);
        error = dir >= 0 && renameat(temp_dir, temp, dir, name_of(key)) == 0 ? 0 : errno;
        if (dir >= 0) {
            (void)close(dir);
        }
    }
    return error;
}

static int write_and_publish(struct ofo_folder *folder, int root, int temp_dir,
                             struct object_job *job)
{
    char temp[33];
    uint64_t id[2];

    folder->host->random(folder->host->ctx, id, sizeof id);
    (void)snprintf(temp, sizeof temp, "%016" PRIx64 "%016" PRIx64, id[0], id[1]);

    int fd = openat(temp_dir, temp, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0660);
    if (fd < 0) {
        return errno;
    }

    remove_stale_files(folder, temp_dir, fd);
    int error = write_content(fd, job);
    if (close(fd) != 0 && error == 0) {
        error = errno;
    }
    if (error == 0) {
        error = object_job_is_aborted(job) ? ECANCELED : publish(root, temp_dir, temp, job->key);
    }
    if (error != 0) {
        (void)unlinkat(temp_dir, temp, 0);
    }

    return error;
}

static int put_file(struct ofo_folder *folder, int root, struct object_job *job)
{
    int temp_dir = open_parent(root, TEMP_FOLDER "/", true);
    if (temp_dir < 0) {
        return errno;
    }

    int error = write_and_publish(folder, root, temp_dir, job);
    (void)close(temp_dir);
    if (error != 0) {
        return error;
    }

    /* The file survives a power loss only if each name on its path does. */
    return sync_folders(root, job->key);
}

/* ---- get, list and remove ------------------------------------------------------------------- */

static int read_content(int fd, struct object_job *job, uint64_t len)
{
    char *chunk = xmalloc(chunk_len(len));
    int error = 0;
    for (uint64_t pos = 0; pos < len && error == 0;) {
        ssize_t got = pread(fd, chunk, chunk_len(len - pos), (off_t)(job->pos + pos));
        if (got > 0) {
            error = object_job_write(job, pos, chunk, (size_t)got) ? 0 : ECANCELED;
            pos += (uint64_t)got;
        } else if (got == 0 || errno != EINTR) {
            error = got == 0 ? EIO : errno;
        }
    }

    free(chunk);
    return error;
}

/* @return also ENOMSG if there is no such object, and ERANGE if it ends before the position */
static int get_file(int root, struct object_job *job)
{
    struct stat st;
    int dir = open_parent(root, job->key, false);
    if (dir < 0) {
        return is_absent(errno) ? ENOMSG : errno;
    }

    /* Without O_NONBLOCK, opening a FIFO would wait for a writer. A socket gives ENXIO. */
    int fd =
        openat(dir, name_of(job->key), O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
    int error = fd < 0 ? errno : 0;
    (void)close(dir);

    if (fd < 0) {
        return is_absent(error) || error == ENXIO ? ENOMSG : error;
    }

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
 * length of a key limits the depth.
 * @param fd  given: that folder, or -1 with errno */
static int list_folder(int fd, struct object_job *job, char path[PATH_BYTES], size_t len)
{
    DIR *dir = open_listing(fd);
    if (dir == NULL) {
        return is_absent(errno) ? 0 : errno;
    }

    int error = 0;
    while (error == 0) {
        struct stat st;
        errno = 0;

        const struct dirent *entry = readdir(dir);
        if (entry == NULL || object_job_is_aborted(job)) {
            error = entry == NULL ? errno : ECANCELED;
            break;
        }

        size_t end = len + (size_t)snprintf(path + len, PATH_BYTES - len, "%s", entry->d_name);
        if (!sti_objects_key_ok(path, false)) {
            continue;
        }

        if (fstatat(dirfd(dir), entry->d_name, &st, AT_SYMLINK_NOFOLLOW) != 0) {
            error = is_absent(errno) ? 0 : errno;
        } else if (S_ISDIR(st.st_mode)) {
            memcpy(path + end, "/", 2);
            error = list_folder(open_child(dirfd(dir), entry->d_name), job, path, end + 1);
        } else if (S_ISREG(st.st_mode) && !object_job_visit(job, path, (uint64_t)st.st_size)) {
            error = ECANCELED;
        }
    }

    (void)closedir(dir);
    return error;
}

static int remove_file(int root, const char *key)
{
    char path[PATH_BYTES];
    int error = unlink_path(root, key, 0);
    if (error != 0 && !is_absent(error) && error != EISDIR) {
        return error;
    }

    /* Only an empty folder can be removed. A put that needs it creates it again. */
    (void)snprintf(path, sizeof path, "%s", key);

    for (error = 0; (error == 0 || error == ENOENT) && cut_to_parent(path);) {
        error = unlink_path(root, path, AT_REMOVEDIR);
    }
    return sync_folders(root, key);
}

int ofo_run(struct ofo_folder *folder, struct object_job *job, struct sti_err *err)
{
    char path[PATH_BYTES];
    int root = open(folder->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (root < 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "cannot open the folder: %s%s", strerror(errno),
                           errno == ENOENT ? "; create or mount it, or correct `path`" : "");
    }

    int error = ECANCELED;
    if (job->op == OBJECT_GET) {
        error = get_file(root, job);
    } else if (job->op == OBJECT_PUT) {
        error = put_file(folder, root, job);
    } else if (job->op == OBJECT_LIST) {
        memcpy(path, job->key, sizeof job->key);
        error = list_folder(open_parent(root, path, false), job, path, strlen(path));
    } else if (!object_job_is_aborted(job)) {
        error = remove_file(root, job->key);
    }

    (void)close(root);
    if (job->op == OBJECT_GET && error == ENOMSG) {
        return sti_err_set(err, STI_E_NOT_FOUND, "no such object");
    }
    if (job->op == OBJECT_GET && error == ERANGE) {
        return sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE, "the object has no byte %" PRIu64,
                           job->pos);
    }

    if (error != 0) {
        int status = error == ENOMEM ? STI_E_NO_MEMORY : STI_E_UNAVAILABLE;
        return sti_err_set(err, status, "%s", strerror(error));
    }
    return STI_OK;
}
