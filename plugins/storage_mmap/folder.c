/* folder.c -- opens and locks the folder of an instance, which may be on a disk of its own.
 *
 * Without the option `folder`, the partitions are in <data_dir>/<instance>, the *home*. With it,
 * the home has only the file `folder`, and the other folder has the file `folder-id`. Both start
 * with the same random id. So a disk that is not mounted, another disk, and a forgotten option
 * never look like an instance without partitions. They stop the start, except that a node of a
 * cluster starts without a disk that is not mounted, and any node without one that hangs or returns
 * I/O errors. The instance is then *missing*: it writes nothing, and every call fails with
 * STI_E_IO.
 *
 * The id is written into the other folder first. After a crash in between, the next start finds an
 * id without partitions, and replaces it. lib/datadir/plugin_marker.h reads both files too.
 */
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <time.h>
#include <unistd.h>

#include "storage_mmap.h"

#define LINK_FILE "folder"
#define ID_FILE   "folder-id"

enum { ID_LEN = 32, TEXT_MAX = ID_LEN + PATH_MAX + 3 };

struct folders {
    const char *instance, *path; /* of the other folder; NULL: there is none */
    char home[PATH_MAX];
    int home_fd, fd; /* -1: not open */
    bool linked;     /* the home has LINK_FILE */
    bool missing;    /* the node may start without the other folder */
};

/* The instances of this plugin file that have the option `folder`. A new folder has no id before
 * the start, so only this list shows `streamitd --check` that two instances overlap. */
static struct list claims;
static pthread_mutex_t claims_mu = PTHREAD_MUTEX_INITIALIZER;

static int open_dir(const char *path)
{
    return open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
}

bool seglog_folder_has_partitions(int dir_fd, bool foreign)
{
    DIR *dir = seglog_dir_list(dir_fd, ".");
    if (dir == NULL) {
        return true;
    }

    bool found = false;
    int error = 0;
    const struct dirent *entry;
    while (!found && (entry = seglog_dir_next(dir, &error)) != NULL) {
        const char *dash = strrchr(entry->d_name, '-');
        bool ends_in_number =
            dash != NULL && dash[1] != '\0' && dash[1 + strspn(dash + 1, "0123456789")] == '\0';
        if (!ends_in_number) {
            continue;
        }

        char meta[NAME_MAX + sizeof "/" STI_FILE_META];
        (void)snprintf(meta, sizeof meta, "%s/" STI_FILE_META, entry->d_name);
        found = !foreign || faccessat(dir_fd, meta, F_OK, 0) != 0;
    }

    (void)closedir(dir);
    return found || error != 0;
}

/* True if `path` is the data folder, or lies inside of it or of the folder of another instance. The
 * deletion of a topic there could remove it. */
static bool is_nested(const char *path, const char *data_dir)
{
    char at[PATH_MAX];
    char data[PATH_MAX];
    char id[PATH_MAX + sizeof "/" ID_FILE];
    if (realpath(path, at) == NULL) {
        return false;
    }

    /* Walk up to the root. The id in the folder itself does not count. */
    bool has_data = realpath(data_dir, data) != NULL;
    for (char *slash = strrchr(at, '/'); slash != NULL; slash = strrchr(at, '/')) {
        if (has_data && strcmp(at, data) == 0) {
            return true;
        }

        *slash = '\0';
        (void)snprintf(id, sizeof id, "%s/" ID_FILE, at);
        if (access(id, F_OK) == 0) {
            return true;
        }
    }
    return false;
}

/* Read a file into *text, which the caller frees. It is NULL if the folder or the file is
 * missing. */
static int read_text(int dir_fd, const char *dir, const char *name, char **text,
                     struct sti_err *err)
{
    size_t len;
    int rc = ENOENT;
    if (dir_fd >= 0) {
        rc = sti_file_read(dir_fd, name, TEXT_MAX, text, &len);
    }
    if (rc != 0 && rc != ENOENT) {
        return sti_err_set(err, STI_E_IO, "%.150s/%s: %s", dir, name, strerror(rc));
    }
    return STI_OK;
}

/* Check that the folder with the partitions belongs to the home. `link` and `id` may be NULL. */
static int compare(const struct folders *f, const char *link, const char *id, struct sti_err *err)
{
    /* The partitions are on another disk. A start here would take them for lost. */
    if (link != NULL && (id == NULL || strncmp(link, id, ID_LEN) != 0)) {
        const char *was = link + strcspn(link, " ");
        if (f->path == NULL) {
            return sti_err_set(err, STI_E_CONFIG,
                               "the partitions of %s are in%.*s: set plugins.%s.folder, or "
                               "remove %.90s/" LINK_FILE,
                               f->instance, (int)strcspn(was, "\n"), was, f->instance, f->home);
        }
        return sti_err_set(err, STI_E_CONFIG,
                           "%.70s is not the folder of %.30s: mount its disk. If that is lost, "
                           "remove %.90s/" LINK_FILE,
                           f->path, f->instance, f->home);
    }

    if (f->path == NULL) {
        return STI_OK;
    }

    if (f->home_fd >= 0 && seglog_folder_has_partitions(f->home_fd, /* foreign */ false)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%.80s has partitions: move its content to %.80s, or use the folder for "
                           "a new instance",
                           f->home, f->path);
    }
    if (link == NULL && id != NULL && seglog_folder_has_partitions(f->fd, /* foreign */ false)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%.100s has partitions of another node or instance: choose another "
                           "folder, or remove its file " ID_FILE " to take them over",
                           f->path);
    }

    if (link == NULL && seglog_folder_has_partitions(f->fd, /* foreign */ true)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%.100s has other files with a name like TOPIC-NUMBER, which the node "
                           "could delete: choose an empty folder",
                           f->path);
    }

    return STI_OK;
}

int seglog_folder_probe(int dir_fd, bool separate)
{
    enum { BLOCK_BYTES = 4096 };
    _Alignas(BLOCK_BYTES) uint8_t block[BLOCK_BYTES];

    struct statvfs st;
    if (fstatvfs(dir_fd, &st) == 0 && (st.f_flag & ST_RDONLY) != 0) {
        return EROFS; /* errors=remount-ro */
    }

    /* The page cache would still serve the file after the disk has died. */
    int fd = openat(dir_fd, separate ? ID_FILE : "engine", O_RDONLY | O_DIRECT | O_CLOEXEC);
    int error = fd < 0 || pread(fd, block, sizeof block, 0) < 0 ? errno : 0;
    seglog_fd_close(fd);

    /* A lack of descriptors, or of support for direct reads, says nothing about the disk. */
    bool failed =
        error == EIO || error == ENXIO || error == ENODEV || error == ESTALE || error == ENOTCONN;
    return failed ? error : 0;
}

/* True if the instance has used its other folder before, and the node may start without it.
 * @param open_error  the errno of opening that folder, or 0 */
static bool is_missing(const struct sti_host *host, const struct folders *f, int open_error)
{
    if (f->path == NULL || f->home_fd < 0 || faccessat(f->home_fd, LINK_FILE, F_OK, 0) != 0) {
        return false;
    }

    int error = open_error;
    if (error == 0 && faccessat(f->fd, ID_FILE, F_OK, 0) != 0) {
        error = errno;
    }
    if (error == 0) {
        return seglog_folder_probe(f->fd, /* separate */ true) != 0;
    }

    /* ENOENT means that the disk is not mounted. Only a cluster has other replicas to serve. */
    return error == EIO || (error == ENOENT && host->node->cluster_count > 0);
}

/* Open both folders, and check them. Nothing is written. folders_close must follow. */
static int folders_open(const struct seglog_store *store, struct folders *f, struct sti_err *err)
{
    const struct sti_host *host = store->host;
    const char *path = store->conf->folder;

    *f = (struct folders){.instance = host->instance,
                          .path = path != NULL && path[0] != '\0' ? path : NULL};
    (void)snprintf(f->home, sizeof f->home, "%s/%s", host->node->data_dir, host->instance);
    f->home_fd = open_dir(f->home);
    f->fd = open_dir(f->path != NULL ? f->path : f->home);
    int open_error = f->fd < 0 ? errno : 0;

    if (f->path != NULL && f->path[0] != '/') {
        return sti_err_set(err, STI_E_CONFIG, "plugins.%s.folder must be an absolute path",
                           f->instance);
    }

    f->missing = is_missing(host, f, open_error);
    if (f->missing) {
        f->linked = true;
        return STI_OK;
    }

    if (f->path != NULL && f->fd < 0) {
        return sti_err_set(err, open_error == EACCES ? STI_E_IO : STI_E_CONFIG,
                           "plugins.%s.folder: %.120s: %s; mount its disk, or create a new folder",
                           f->instance, f->path, strerror(open_error));
    }
    if (f->path != NULL && is_nested(f->path, host->node->data_dir)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "plugins.%s.folder: %.100s is inside the data folder, or inside the "
                           "folder of another instance: choose another place",
                           f->instance, f->path);
    }

    char *link = NULL;
    char *id = NULL;
    int rc = read_text(f->home_fd, f->home, LINK_FILE, &link, err);
    if (rc == STI_OK) {
        rc = read_text(f->fd, f->path != NULL ? f->path : f->home, ID_FILE, &id, err);
    }
    if (rc == STI_OK) {
        rc = compare(f, link, id, err);
    }

    f->linked = link != NULL;
    free(link);
    free(id);
    return rc;
}

static void folders_close(const struct folders *f)
{
    seglog_fd_close(f->home_fd);
    seglog_fd_close(f->fd);
}

/* Give the other folder a new id, and name it in the home. */
static int folders_link(struct seglog_store *store, const struct folders *f, struct sti_err *err)
{
    char text[TEXT_MAX];
    uint64_t id[2];

    store->host->random(store->host->ctx, id, sizeof id);
    int len =
        snprintf(text, sizeof text, "%016" PRIx64 "%016" PRIx64 " %s\n", id[0], id[1], f->path);

    int parent = openat(f->fd, "..", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (parent >= 0) { /* the operator may have created the folder a moment ago */
        (void)fsync(parent);
        (void)close(parent);
    }

    /* The link comes last: after a crash, a link without its id would look like a wrong disk. */
    int rc = seglog_store_sync_name(store);
    if (rc == 0) {
        rc = sti_file_replace(f->fd, ID_FILE, text, (size_t)len, /* durable */ true);
    }
    if (rc == 0) {
        rc = sti_file_replace(f->home_fd, LINK_FILE, text, (size_t)len, /* durable */ true);
    }

    if (rc != 0) {
        return sti_err_set(err, sti_errno_status(rc), "%s cannot take the folder %.120s: %s",
                           f->instance, f->path, strerror(rc));
    }
    return STI_OK;
}

/* Check that the id can be written into a new folder. Permissions count only for the owner of the
 * data folder, because a check may run as another user than the node. */
static int check_writable(const struct seglog_store *store, const struct folders *f,
                          struct sti_err *err)
{
    struct stat data;
    bool is_owner = stat(store->host->node->data_dir, &data) == 0 && data.st_uid == geteuid();
    if (f->linked || faccessat(AT_FDCWD, f->path, W_OK, AT_EACCESS) == 0) {
        return STI_OK;
    }

    bool node_would_fail = errno == EROFS || (errno == EACCES && is_owner);
    if (!node_would_fail) {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_CONFIG, "plugins.%s.folder: cannot write to %.120s: %s",
                       f->instance, f->path, strerror(errno));
}

/* True if `path` is `folder`, or lies inside of it. Both are results of realpath. */
static bool contains(const char *folder, const char *path)
{
    size_t len = strlen(folder);
    return strncmp(folder, path, len) == 0 && (len == 1 || path[len] == '/' || path[len] == '\0');
}

/* Add the instance to `claims`, unless its folder overlaps that of an instance with another
 * name. */
static int claim(struct seglog_store *store, const struct folders *f, struct sti_err *err)
{
    char *path = store->claimed = realpath(f->path, NULL);
    int rc = STI_OK;

    if (path == NULL) {
        return STI_OK; /* the start reports why it cannot be opened */
    }

    pthread_mutex_lock(&claims_mu);
    for (struct list_node *at = list_first(&claims); at != NULL; at = list_next(&claims, at)) {
        const struct seglog_store *other = LIST_OBJECT(at, struct seglog_store, claim);
        if (strcmp(other->host->instance, f->instance) != 0 &&
            (contains(other->claimed, path) || contains(path, other->claimed))) {
            rc = sti_err_set(err, STI_E_CONFIG,
                             "plugins.%s.folder: %.100s overlaps the folder of %.40s: choose "
                             "another place",
                             f->instance, f->path, other->host->instance);
        }
    }

    if (rc == STI_OK) {
        list_push_back(&claims, &store->claim);
    }
    pthread_mutex_unlock(&claims_mu);
    return rc;
}

/* Read from the disk of a folder, and free its path. */
static void *first_probe_main(void *path)
{
    int fd = open_dir(path);
    free(path);

    if (fd >= 0) {
        (void)seglog_folder_probe(fd, /* separate */ true);
        (void)close(fd);
    }
    return NULL;
}

/* True if the disk of a folder does not respond. A thread then stays behind. It cannot be one of
 * the executor, because a stop waits for those. */
static bool disk_hangs(const char *folder)
{
    /* Each try waits a second, so that a pause or a step of the clock costs only one. */
    enum { TRIES = 10 };

    pthread_t thread;
    char *path = xstrdup(folder);
    if (pthread_create(&thread, NULL, first_probe_main, path) != 0) {
        free(path);
        return false;
    }

    for (int i = 0; i < TRIES; i++) {
        struct timespec due;
        (void)clock_gettime(CLOCK_REALTIME, &due);
        due.tv_sec++;
        if (pthread_timedjoin_np(thread, NULL, &due) == 0) {
            return false;
        }
    }

    /* The thread may return at any time, so its code must stay mapped. */
    Dl_info plugin;
    if (dladdr(&claims, &plugin) != 0) {
        (void)dlopen(plugin.dli_fname, RTLD_NOW | RTLD_NOLOAD | RTLD_NODELETE);
    }
    (void)pthread_detach(thread);
    return true;
}

/* Let an instance whose disk hangs start as missing. A new one is refused. */
static int claim_hung(struct seglog_store *store, struct sti_err *err)
{
    const struct sti_host *host = store->host;
    char link[PATH_MAX];
    (void)snprintf(link, sizeof link, "%s/%s/" LINK_FILE, host->node->data_dir, host->instance);
    if (access(link, F_OK) != 0) {
        return sti_err_set(err, STI_E_CONFIG,
                           "plugins.%s.folder: the disk of %.120s does not respond", host->instance,
                           store->conf->folder);
    }

    store->separate = true;
    store->missing = true;
    return STI_OK;
}

int seglog_folder_claim(struct seglog_store *store, struct sti_err *err)
{
    /* This comes first, because every other call on such a disk would block the start. */
    if (store->conf->folder != NULL && disk_hangs(store->conf->folder)) {
        return claim_hung(store, err);
    }

    struct folders f;
    int rc = folders_open(store, &f, err);
    folders_close(&f);
    if (rc == STI_OK && f.path != NULL) {
        rc = check_writable(store, &f, err);
    }
    if (rc == STI_OK && f.path != NULL) {
        rc = claim(store, &f, err);
    }
    return rc == STI_E_CONFIG ? rc : STI_OK; /* a check may run as a user who cannot read them */
}

void seglog_folder_release(struct seglog_store *store)
{
    pthread_mutex_lock(&claims_mu);
    list_remove(&store->claim);
    pthread_mutex_unlock(&claims_mu);
    free(store->claimed);
}

/* True if the name of the instance leads to the folder of another one. */
static bool home_has_other_case(const struct sti_host *host)
{
    int data_fd = open_dir(host->node->data_dir);
    bool differs =
        data_fd >= 0 && seglog_dir_check_case(data_fd, host->instance) == SEGLOG_OTHER_CASE;
    seglog_fd_close(data_fd);
    return differs;
}

int seglog_folder_open(struct seglog_store *store, struct sti_err *err)
{
    if (store->missing) {
        return STI_OK;
    }

    const struct sti_host *host = store->host;
    struct folders f;
    (void)snprintf(f.home, sizeof f.home, "%s/%s", host->node->data_dir, host->instance);
    if (mkdir(f.home, 0750) != 0 && errno != EEXIST) {
        return sti_err_set(err, STI_E_IO, "create %.200s: %s", f.home, strerror(errno));
    }
    STI_CRASH_POINT("store.after_mkdir");

    if (home_has_other_case(host)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "plugins.%s: the file system ignores case, and the data folder has a "
                           "name that differs only in case: rename the instance",
                           host->instance);
    }

    int rc = folders_open(store, &f, err);
    store->separate = f.path != NULL;
    store->missing = f.missing;
    if (rc != STI_OK || f.missing) {
        goto done;
    }

    if (f.home_fd < 0 || f.fd < 0) {
        rc = sti_err_set(err, STI_E_IO, "%.200s: %s", f.home,
                         access(f.home, R_OK) != 0 ? strerror(errno) : "it cannot be opened");
        goto done;
    }

    /* The data folder is locked already, but this folder may be elsewhere, a link or a mount. */
    if (flock(f.fd, LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK) {
        rc = sti_err_set(err, STI_E_IN_USE,
                         "%.120s is in use by another node, through another data folder, or by "
                         "another instance: stop that node, or choose another folder",
                         f.path != NULL ? f.path : f.home);
        goto done;
    }

    if (f.path != NULL && !f.linked) {
        rc = folders_link(store, &f, err);
        if (rc != STI_OK) {
            goto done;
        }
    }

    /* The lock lasts as long as this descriptor. */
    store->dir_fd = f.fd;
    f.fd = -1;

done:
    folders_close(&f);
    return rc;
}
