/* identity.c -- creates and locks the data folder, and reads and writes the file `identity`. */
#include "lib/datadir/identity.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <unistd.h>

#include "streamit/fault.h"

enum { TEXT_BYTES_MAX = 512 };

static const char checksum_key[] = "crc32=";

uint32_t datadir_identity_sum(const char *bytes, size_t len)
{
    uint32_t crc = 0xffffffffu;
    for (size_t i = 0; i < len; i++) {
        crc ^= (unsigned char)bytes[i];
        for (int bit = 0; bit < 8; bit++) {
            crc = crc >> 1 ^ ((crc & 1u) != 0 ? 0xedb88320u : 0u);
        }
    }
    return ~crc;
}

static int sync_folder(const char *path, struct sti_err *err)
{
    int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int rc = fd < 0 ? -1 : fsync(fd);
    int cause = errno;

    if (fd >= 0) {
        (void)close(fd);
    }

    return rc == 0
               ? STI_OK
               : sti_err_set(err, STI_E_IO, "folder %s: cannot sync it: %s", path, strerror(cause));
}

/* Create the folder and its parents. out->made points to the first one that is new. */
static int make_folder(const char *path, struct datadir_identity *out, struct sti_err *err)
{
    char part[PATH_MAX];
    if ((size_t)snprintf(part, sizeof part, "%s", path) >= sizeof part) {
        return sti_err_set(err, STI_E_IO, "data folder %.100s...: the path is too long", path);
    }

    for (char *slash = part + 1;; slash++) {
        const char *name = path + (slash - part);
        slash = strchr(slash, '/');
        if (slash != NULL) {
            *slash = '\0';
        }

        int rc = mkdir(part, 0750);
        if (rc != 0 && errno != EEXIST) {
            return sti_err_set(err, STI_E_IO, "data folder %s: cannot create %s: %s", path, part,
                               strerror(errno));
        }

        STI_CRASH_POINT("identity.after_mkdir");
        if (rc == 0 && out->made == NULL) {
            out->made = name;
        }
        if (slash == NULL) {
            return STI_OK;
        }
        *slash = '/';
    }
}

/* Sync the parent of each new folder, so that the folders survive a power failure. */
static int sync_names(const struct datadir_identity *identity, struct sti_err *err)
{
    char parent[PATH_MAX];
    int status = STI_OK;

    /* An earlier process may have created the folder and died before this sync. */
    const char *last = strrchr(identity->data_dir, '/') + 1;
    for (const char *name = identity->made == NULL ? last : identity->made;
         name != NULL && status == STI_OK;) {
        size_t len = (size_t)(name - identity->data_dir);
        memcpy(parent, identity->data_dir, len); /* ends with its '/' */
        parent[len] = '\0';
        status = sync_folder(parent, err);
        name = strchr(name, '/');
        name = name == NULL ? NULL : name + 1;
    }

    return status;
}

/* Lock a file without waiting. @return 0; EWOULDBLOCK if another daemon has the lock; another errno
 */
static int lock_file(int fd)
{
    return flock(fd, LOCK_EX | LOCK_NB) == 0 ? 0 : errno;
}

static int refuse_lock_file(const char *data_dir, int cause, struct sti_err *err)
{
    return sti_err_set(err, STI_E_IO, "data folder %s: cannot open its lock file: %s%s", data_dir,
                       strerror(cause),
                       cause == EACCES || cause == EROFS
                           ? ": make it writable for the node (under systemd, see ReadWritePaths)"
                           : "");
}

/* Lock the folder, and the file `lock` in it. On success both descriptors are in `out`. */
static int take_lock(const char *data_dir, int dir_fd, struct datadir_identity *out,
                     struct sti_err *err)
{
    char pid[32] = "";
    int fd = openat(dir_fd, "lock", O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0640);
    if (fd < 0) {
        return refuse_lock_file(data_dir, errno, err);
    }

    int cause = lock_file(dir_fd);
    if (cause == 0) {
        cause = lock_file(fd);
    }

    if (cause != 0) {
        ssize_t len = pread(fd, pid, sizeof pid - 1, 0);
        pid[len > 0 ? (size_t)len : 0] = '\0';
        pid[strcspn(pid, " \n")] = '\0';
        (void)close(fd);

        if (cause != EWOULDBLOCK) {
            return sti_err_set(err, STI_E_IO, "data folder %s: cannot lock it: %s", data_dir,
                               strerror(cause));
        }

        return sti_err_set(err, STI_E_IN_USE,
                           "data folder %s is in use by process %s: stop that daemon, or choose "
                           "another node.data_dir",
                           data_dir, pid[0] == '\0' ? "(unknown)" : pid);
    }

    /* The process id is only for the message above. It is padded and overwrites the old one in
     * place, because a full disk may have no new block for it. */
    int len = snprintf(pid, sizeof pid, "%-20ld\n", (long)getpid());
    if (pwrite(fd, pid, (size_t)len, 0) != len && errno != ENOSPC && errno != EDQUOT) {
        cause = errno;
        (void)close(fd);
        return sti_err_set(err, STI_E_IO, "data folder %s: cannot write its lock file: %s",
                           data_dir, strerror(cause));
    }

    STI_CRASH_POINT("identity.after_lock");
    out->lock_fd = fd;
    out->dir_fd = dir_fd;
    return STI_OK;
}

/* ---- the file ------------------------------------------------------------------------------ */

static int corrupt(const char *data_dir, const char *what, struct sti_err *err)
{
    return sti_err_set(err, STI_E_DATA_LOSS,
                       "data folder %s: the file identity is corrupt (%s): restore it from a "
                       "backup, or choose another node.data_dir",
                       data_dir, what);
}

/* Copy the value of the line that starts with `key=`. */
static bool value_of(const char *text, const char *key, char *out, size_t size)
{
    size_t key_len = strlen(key);

    for (const char *line = text; line != NULL && *line != '\0';) {
        const char *end = strchr(line, '\n');
        size_t len = end == NULL ? strlen(line) : (size_t)(end - line);
        if (len >= key_len && strncmp(line, key, key_len) == 0 && len - key_len < size) {
            memcpy(out, line + key_len, len - key_len);
            out[len - key_len] = '\0';
            return true;
        }
        line = end == NULL ? NULL : end + 1;
    }
    return false;
}

static bool is_id(const char *value, bool or_empty)
{
    size_t len = strlen(value);
    if (len == 0) {
        return or_empty;
    }
    return len == DATADIR_CLUSTER_ID_LEN && strspn(value, "0123456789abcdef") == len;
}

static int parse(const char *data_dir, const char *text, int32_t node_id,
                 struct datadir_identity *out, struct sti_err *err)
{
    char value[64], expected[64];
    const char *sum_at = strstr(text, checksum_key);
    if (sum_at == NULL || !value_of(sum_at, checksum_key, value, sizeof value)) {
        return corrupt(data_dir, "no checksum", err);
    }

    uint32_t sum = datadir_identity_sum(text, (size_t)(sum_at - text));
    (void)snprintf(expected, sizeof expected, "%s%08" PRIx32 "\n", checksum_key, sum);

    if (strcmp(sum_at, expected) != 0) { /* the checksum line must also end the file */
        char what[80];
        (void)snprintf(what, sizeof what, "checksum %.8s, its content has %08" PRIx32, value, sum);
        return corrupt(data_dir, what, err);
    }

    if (!value_of(text, "format_version=", value, sizeof value)) {
        return corrupt(data_dir, "no format_version", err);
    }

    long format = strtol(value, NULL, 10);
    if (format > DATADIR_IDENTITY_FORMAT) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "data folder %s: format_version %ld, this version of StreamIt supports "
                           "%d: upgrade StreamIt",
                           data_dir, format, DATADIR_IDENTITY_FORMAT);
    }
    if (!value_of(text, "node_id=", value, sizeof value)) {
        return corrupt(data_dir, "no node_id", err);
    }

    long stored_id = strtol(value, NULL, 10);
    if (stored_id != node_id) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "data folder %s belongs to node_id %ld, but node.node_id is %" PRId32
                           ": correct node.node_id or node.data_dir",
                           data_dir, stored_id, node_id);
    }
    if (!value_of(text, "cluster_id=", value, sizeof value) || !is_id(value, true)) {
        return corrupt(data_dir, "no cluster_id", err);
    }

    memcpy(out->cluster_id, value, DATADIR_CLUSTER_ID_LEN + 1);
    if (value_of(text, "disk_id=", value, sizeof value) && !is_id(value, false)) {
        return corrupt(data_dir, "no disk_id", err);
    }

    memcpy(out->disk_id, value, DATADIR_CLUSTER_ID_LEN + 1);
    out->node_id = node_id;
    return STI_OK;
}

static int choose_id(char out[DATADIR_CLUSTER_ID_LEN + 1])
{
    unsigned char id[DATADIR_CLUSTER_ID_LEN / 2];
    if (getrandom(id, sizeof id, 0) != (ssize_t)sizeof id) {
        return STI_E_IO;
    }

    for (size_t i = 0; i < sizeof id; i++) {
        (void)snprintf(out + 2 * i, 3, "%02x", id[i]);
    }
    return STI_OK;
}

static int choose_new(const char *data_dir, int32_t node_id, bool joins,
                      struct datadir_identity *out, struct sti_err *err)
{
    int rc = choose_id(out->disk_id);

    /* A node that joins a cluster learns the cluster's ID later. */
    if (rc == STI_OK && !joins) {
        rc = choose_id(out->cluster_id);
    }
    if (rc != STI_OK) {
        return sti_err_set(err, STI_E_IO, "data folder %s: no random bytes for its identity",
                           data_dir);
    }

    out->node_id = node_id;
    out->created = 1;
    return STI_OK;
}

/* Write and sync identity.tmp. @return 0 or an errno */
static int write_temporary(int dir_fd, const char *text, int len)
{
    int fd = openat(dir_fd, "identity.tmp", O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0640);
    if (fd < 0) {
        return errno;
    }

    int cause = STI_FAULT("identity.before_write");
    if (cause == 0) {
        ssize_t written = write(fd, text, (size_t)len);
        if (written >= 0 && written < len) {
            cause = ENOSPC; /* a short write sets no errno */
        } else if (written < 0 || fsync(fd) != 0) {
            cause = errno;
        }
    }

    (void)close(fd);
    return cause;
}

/* @return 0 or an errno */
static int write_new(const struct datadir_identity *identity, int dir_fd)
{
    char text[TEXT_BYTES_MAX];
    int len = snprintf(
        text, sizeof text, "format_version=%d\ndisk_id=%s\ncluster_id=%s\nnode_id=%" PRId32 "\n",
        DATADIR_IDENTITY_FORMAT, identity->disk_id, identity->cluster_id, identity->node_id);
    uint32_t sum = datadir_identity_sum(text, (size_t)len);

    len += snprintf(text + len, sizeof text - (size_t)len, "%s%08" PRIx32 "\n", checksum_key, sum);

    /* Rename last, so that a crash cannot leave half of an identity. */
    int cause = write_temporary(dir_fd, text, len);
    if (cause == 0) {
        cause = STI_FAULT("identity.before_rename");
    }
    if (cause == 0 && renameat(dir_fd, "identity.tmp", dir_fd, "identity") != 0) {
        cause = errno;
    }

    STI_CRASH_POINT("identity.after_rename");
    return cause;
}

/* @locks identity->mu held */
static int write_durably(const struct datadir_identity *identity, struct sti_err *err)
{
    const char *data_dir = identity->data_dir;
    int dir_fd = open(data_dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int cause = dir_fd < 0 ? errno : write_new(identity, dir_fd);

    if (dir_fd >= 0) {
        (void)close(dir_fd);
    }
    if (cause != 0) {
        return sti_err_set(err, cause == ENOSPC || cause == EDQUOT ? STI_E_DISK_FULL : STI_E_IO,
                           "data folder %s: cannot write its file identity: %s", data_dir,
                           strerror(cause));
    }
    return sync_folder(data_dir, err);
}

int datadir_identity_sync(struct datadir_identity *identity, struct sti_err *err)
{
    if (identity->created == 0) {
        return STI_OK;
    }
    if (sync_names(identity, err) != STI_OK) {
        return STI_E_IO;
    }

    pthread_mutex_lock(&identity->mu);
    int rc = write_durably(identity, err);
    pthread_mutex_unlock(&identity->mu);
    return rc == STI_OK ? STI_OK : STI_E_IO;
}

int datadir_identity_join(struct datadir_identity *identity, const char *cluster_id,
                          struct sti_err *err)
{
    int rc = STI_OK;

    pthread_mutex_lock(&identity->mu);
    if (identity->cluster_id[0] == '\0') {
        (void)snprintf(identity->cluster_id, sizeof identity->cluster_id, "%s", cluster_id);
        rc = write_durably(identity, err);
        if (rc != STI_OK) {
            identity->cluster_id[0] = '\0';
        }
    } else if (strcmp(identity->cluster_id, cluster_id) != 0) {
        rc = sti_err_set(err, STI_E_PRECONDITION,
                         "data folder %s belongs to cluster %s, and cannot join %s",
                         identity->data_dir, identity->cluster_id, cluster_id);
    }
    pthread_mutex_unlock(&identity->mu);
    return rc;
}

int datadir_identity_replace(struct datadir_identity *identity, const char *cluster_id,
                             struct sti_err *err)
{
    pthread_mutex_lock(&identity->mu);
    (void)snprintf(identity->cluster_id, sizeof identity->cluster_id, "%s", cluster_id);
    int rc = write_durably(identity, err);
    pthread_mutex_unlock(&identity->mu);
    return rc;
}

static int read_or_make(const char *data_dir, int dir_fd, int32_t node_id, bool joins,
                        struct datadir_identity *out, struct sti_err *err)
{
    char text[TEXT_BYTES_MAX];
    int fd = openat(dir_fd, "identity", O_RDONLY | O_CLOEXEC);
    if (fd < 0 && errno == ENOENT) {
        return choose_new(data_dir, node_id, joins, out, err);
    }

    ssize_t len = fd < 0 ? -1 : pread(fd, text, sizeof text - 1, 0);
    int cause = errno;

    if (fd >= 0) {
        (void)close(fd);
    }
    if (len < 0) {
        return sti_err_set(err, STI_E_IO, "data folder %s: cannot read its file identity: %s",
                           data_dir, strerror(cause));
    }

    text[len] = '\0';
    return parse(data_dir, text, node_id, out, err);
}

/* Check that the lock file can be written, or created. Permissions count only for the owner of the
 * folder, because the node may run as another user than the check. The folder of a running node
 * passes: each reload runs this check, and must still work after the disk has become read-only. */
static int check_writable(const char *data_dir, int dir_fd, struct sti_err *err)
{
    struct stat st;
    bool is_owner = fstat(dir_fd, &st) == 0 && st.st_uid == geteuid();
    const char *name = faccessat(dir_fd, "lock", F_OK, AT_EACCESS) == 0 ? "lock" : ".";
    int cause = faccessat(dir_fd, name, W_OK, AT_EACCESS) == 0 ? 0 : errno;
    bool fails = cause == EROFS || (cause == EACCES && is_owner);

    return fails && lock_file(dir_fd) != EWOULDBLOCK ? refuse_lock_file(data_dir, cause, err)
                                                     : STI_OK;
}

int datadir_identity_check(const char *data_dir, int32_t node_id, struct sti_err *err)
{
    struct datadir_identity identity = {.dir_fd = -1, .lock_fd = -1};
    int dir_fd = open(data_dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (dir_fd < 0) {
        return sti_err_set(err, STI_E_IO, "data folder %s: %s", data_dir, strerror(errno));
    }

    int status = check_writable(data_dir, dir_fd, err);
    if (status == STI_OK) {
        status = read_or_make(data_dir, dir_fd, node_id, false, &identity, err);
    }

    (void)close(dir_fd);
    return status;
}

int datadir_identity_open(const char *data_dir, int32_t node_id, bool joins,
                          struct datadir_identity *out, struct sti_err *err)
{
    *out = (struct datadir_identity){
        .dir_fd = -1, .lock_fd = -1, .node_id = node_id, .data_dir = data_dir};
    (void)pthread_mutex_init(&out->mu, NULL);

    int status = make_folder(data_dir, out, err);
    if (status != STI_OK) {
        return status;
    }

    int dir_fd = open(data_dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (dir_fd < 0) {
        return sti_err_set(err, STI_E_IO, "data folder %s: %s", data_dir, strerror(errno));
    }

    status = take_lock(data_dir, dir_fd, out, err);
    if (status != STI_OK) {
        (void)close(dir_fd);
        return status;
    }

    status = read_or_make(data_dir, dir_fd, node_id, joins, out, err);
    if (status != STI_OK) {
        datadir_identity_close(out);
    }
    return status;
}

void datadir_identity_close(struct datadir_identity *identity)
{
    if (identity->lock_fd >= 0) {
        (void)close(identity->lock_fd);
        (void)close(identity->dir_fd);
        identity->lock_fd = identity->dir_fd = -1;
    }
}
