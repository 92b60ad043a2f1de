/* power.c -- simulates a power failure with a model of the disk.
 *
 * conform_power_watch starts to observe the file calls of this process (file_calls.c). The model
 * keeps the last synced contents of each file, and every list of names that each folder has had
 * since its last sync. At the failure, the process writes a folder that the disk could contain, and
 * exits. conform_power_back installs that folder and changes the boot ID.
 *
 * The model allows the worst that ext4 and xfs may do:
 *
 *   - A file has its synced bytes. Each sector written since then may be old or new. The size is
 *     between the synced one and the newest one.
 *   - An unsynced truncation may be undone. Data written after it survives only if it does.
 *   - A folder has any list of names that it has had since its last sync. A name that moved between
 *     two folders is in one of them.
 *   - Syncing a file does not sync its name, and syncing a folder does not sync its files.
 *
 * Each sync reads the changed range from the real file. If a file differs outside that range at the
 * failure, calls were not observed and syncs may have been missed, so the case is skipped.
 */
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "power.h"
#include "runner.h"
#include "streamit/minmax.h"

enum { NO_CUT = -1, BUCKETS = 1024, BLOCK = 4096 };

/* The names of a folder at one time. */
struct listing {
    struct listing *next; /* the next newer listing */
    uint64_t number;
    size_t count;
    struct name {
        char *text;
        struct power_object *object;
    } names[];
};

struct power_object {
    struct power_object *next; /* in its hash bucket */
    ino_t inode;               /* 0: deleted, so the number may be reused */
    bool is_folder;
    char *path; /* its path at the power failure; NULL if it has no name */
    /* For a file: its contents at the last sync. */
    uint8_t *data;
    size_t size;
    off_t cut;      /* smallest size since the last sync, or NO_CUT */
    off_t from, to; /* the range written since the last sync */
    bool opaque;    /* any byte may have changed */
    /* For a folder: a descriptor, and its listings since the last sync. */
    int fd;
    struct listing *synced, *newest, *chosen;
};

/* A name that moved from one folder to another. */
struct move {
    struct move *next;
    struct power_object *from, *to;
    uint64_t gone, there; /* the first listings of both folders that show the move */
};

/* The results that the child processes report to the parent, in shared memory. */
struct outcome {
    bool over, has_files;
    char skip_reason[400];
};

static pthread_mutex_t mu = PTHREAD_MUTEX_INITIALIZER;
static _Thread_local bool inside; /* this thread's calls come from the model itself */
static _Atomic bool watching;
static struct power_object *objects[BUCKETS], *root;
static struct move *moves;
static uint64_t listings;
static uint32_t calls_left; /* calls until the power fails */
static struct conform dice; /* holds the state of the model's random numbers */
static const char *root_path;
static char *after; /* the folder with the state after the failure */
static struct outcome *outcome;
static char boot_id[40];

/* ---- objects -------------------------------------------------------------------------------- */

static struct power_object *find_inode(ino_t inode, bool is_folder)
{
    struct power_object *o = objects[inode % BUCKETS];
    while (o != NULL && (o->inode != inode || o->is_folder != is_folder)) {
        o = o->next;
    }
    return o;
}

static struct power_object *find(const struct stat *st)
{
    return find_inode(st->st_ino, S_ISDIR(st->st_mode));
}

/* Add a file or a folder to the model.
 * @param name  for a folder, its name in dir_fd; NULL for a file */
static struct power_object *add(const struct stat *st, int dir_fd, const char *name)
{
    struct power_object *o = xcalloc(1, sizeof *o), **bucket = &objects[st->st_ino % BUCKETS];

    *o = (struct power_object){
        .next = *bucket, .inode = st->st_ino, .is_folder = S_ISDIR(st->st_mode), .cut = NO_CUT};
    o->synced = o->newest = xcalloc(1, sizeof(struct listing));
    o->fd = name == NULL ? -1 : openat(dir_fd, name, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    *bucket = o;
    return o;
}

static int open_again(int fd)
{
    char path[40];
    (void)snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    return open(path, O_RDONLY | O_CLOEXEC);
}

/* Read a range of a file, and skip its holes. */
static void read_range(int fd, uint8_t *out, off_t pos, off_t end)
{
    while (pos < end) {
        off_t data = lseek(fd, pos, SEEK_DATA);
        off_t hole = data < 0 ? end : lseek(fd, data, SEEK_HOLE);

        if (data < 0 && errno == ENXIO) {
            return; /* the rest of the file is a hole */
        }

        pos = data < 0 ? pos : data;
        if (hole < 0 || hole > end) {
            hole = end;
        }

        while (pos < hole) {
            ssize_t n = pread(fd, out + pos, (size_t)(hole - pos), pos);
            if (n <= 0) {
                return;
            }
            pos += n;
        }
    }
}

/* Read the current contents of a file. The caller frees them. */
static uint8_t *read_all(int fd, size_t *size)
{
    struct stat st = {0};

    (void)fstat(fd, &st);
    *size = (size_t)st.st_size;
    uint8_t *data = xcalloc(1, *size + 1);
    read_range(fd, data, 0, st.st_size);
    return data;
}

/* ---- names ---------------------------------------------------------------------------------- */

/* The model's object for a directory entry; NULL unless the entry is a file or a folder. */
static struct power_object *entry_object(const struct power_object *folder,
                                         const struct dirent *entry)
{
    struct stat st;
    struct power_object *object = NULL;

    if (strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0) {
        return NULL;
    }
    if (entry->d_type == DT_REG || entry->d_type == DT_DIR) {
        object = find_inode(entry->d_ino, entry->d_type == DT_DIR);
    }

    if (object != NULL) {
        return object;
    }

    /* The entry is new, or the file system does not report types in its listings. */
    if (fstatat(folder->fd, entry->d_name, &st, AT_SYMLINK_NOFOLLOW) != 0) {
        return NULL;
    }
    if (!S_ISREG(st.st_mode) && !S_ISDIR(st.st_mode)) {
        return NULL;
    }

    object = find(&st);
    if (object == NULL) {
        object = add(&st, folder->fd, S_ISDIR(st.st_mode) ? entry->d_name : NULL);
    }
    return object;
}

/* Record the current names of a folder as its newest listing. */
static void list(struct power_object *folder)
{
    size_t capacity = folder->newest->count + 8;
    struct listing *l = xmalloc(sizeof *l + capacity * sizeof l->names[0]);
    int fd = openat(folder->fd, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    DIR *dir = fd < 0 ? NULL : fdopendir(fd);

    *l = (struct listing){.number = ++listings};
    while (dir != NULL) {
        const struct dirent *entry = readdir(dir);
        if (entry == NULL) {
            break;
        }

        struct power_object *object = entry_object(folder, entry);
        if (object == NULL) {
            continue;
        }

        if (l->count == capacity) {
            capacity *= 2;
            l = xrealloc(l, sizeof *l + capacity * sizeof l->names[0]);
        }

        if (folder != root && !object->is_folder) {
            outcome->has_files = true;
        }
        l->names[l->count++] = (struct name){.text = xstrdup(entry->d_name), .object = object};
    }

    if (dir != NULL) {
        (void)closedir(dir);
    }
    folder->newest = folder->newest->next = l;
}

/* Record that the current names of a folder are synced. */
static void names_synced(struct power_object *folder)
{
    while (folder->synced != folder->newest) {
        struct listing *old = folder->synced;
        folder->synced = old->next;
        for (size_t i = 0; i < old->count; i++) {
            free(old->names[i].text);
        }
        free(old);
    }
}

static bool has(const struct listing *l, const struct power_object *object)
{
    size_t i = 0;
    while (i < l->count && l->names[i].object != object) {
        i++;
    }
    return i < l->count;
}

/* ---- calls from file_calls.c ---------------------------------------------------------------- */

static bool enter(void)
{
    if (!watching || inside) {
        return false;
    }

    (void)pthread_mutex_lock(&mu);
    inside = true;
    return true;
}

void power_leave(void)
{
    inside = false;
    (void)pthread_mutex_unlock(&mu);
}

struct power_object *power_enter_fd(int fd)
{
    if (!watching || inside) {
        return NULL;
    }

    struct stat st;
    if (fstat(fd, &st) != 0 || (!S_ISREG(st.st_mode) && !S_ISDIR(st.st_mode))) {
        return NULL;
    }
    if (!enter()) {
        return NULL;
    }

    struct power_object *object = find(&st);
    if (object == NULL) {
        power_leave();
    }
    return object;
}

/* The watched folder that contains `path`. The model must be locked. */
static struct power_object *folder_of(int dir_fd, const char *path)
{
    struct stat st;
    const char *slash = strrchr(path, '/');
    char *parent = xcheck(slash == NULL ? strdup(".") : strndup(path, (size_t)(slash - path) + 1));
    struct power_object *folder = fstatat(dir_fd, parent, &st, 0) == 0 ? find(&st) : NULL;

    free(parent);
    return folder;
}

struct power_object *power_enter_folder(int dir_fd, const char *path)
{
    if (!enter()) {
        return NULL;
    }

    struct power_object *folder = folder_of(dir_fd, path);
    if (folder == NULL) {
        power_leave();
    }
    return folder;
}

void power_tick(bool is_sync)
{
    if (--calls_left > 0) {
        return;
    }

    calls_left = UINT32_MAX;
    power_leave();

    if (is_sync) {
        /* Delay the sync, so that an engine that reports it too early is caught. */
        (void)usleep(30000);
    }
    conform_power_cut();
}

struct power_object *power_opened(struct power_object *folder, int fd, bool is_new)
{
    struct stat st = {0};

    (void)fstat(fd, &st);
    struct power_object *file = find(&st);
    if (file != NULL && is_new) {
        file->inode = 0; /* a deleted file had the same inode number */
    }

    if (file == NULL || is_new) {
        file = add(&st, -1, NULL);
        list(folder);
    }
    return file;
}

static void changed(struct power_object *file, off_t from, off_t to)
{
    bool first = file->from == file->to;
    if (first || from < file->from) {
        file->from = from;
    }
    if (first || to > file->to) {
        file->to = to;
    }
}

void power_resized(struct power_object *file, off_t size)
{
    if (file->cut == NO_CUT || size < file->cut) {
        file->cut = size;
    }
    changed(file, size, INT64_MAX);
}

void power_opaque(struct power_object *file)
{
    file->opaque = true;
}

/* Sync a range of a file, and with `whole` also its size. */
static void sync_range(struct power_object *file, int fd, off_t pos, off_t end, bool whole)
{
    struct stat st = {0};
    int again = open_again(fd);

    (void)fstat(again, &st);
    end = MIN(end, st.st_size);

    size_t kept = file->size;
    if (file->cut != NO_CUT && (size_t)file->cut < kept) {
        kept = (size_t)file->cut;
    }

    size_t size = whole ? (size_t)st.st_size : MAX((size_t)end, kept);
    kept = MIN(kept, size);
    file->data = xrealloc(file->data, size + 1);
    memset(file->data + kept, 0, size - kept);

    if (pos < end) {
        memset(file->data + pos, 0, (size_t)(end - pos));
        read_range(again, file->data, pos, end);
    }

    file->size = size;
    file->cut = NO_CUT;
    (void)close(again);
}

void power_written(struct power_object *file, int fd, off_t pos, ssize_t len, bool is_synced)
{
    struct stat st;
    int flags = fcntl(fd, F_GETFL);
    if ((flags & O_APPEND) != 0 && fstat(fd, &st) == 0) {
        pos = st.st_size - len;
    } else if (pos < 0) {
        pos = lseek(fd, 0, SEEK_CUR) - len;
    }

    changed(file, pos, pos + len);
    if (is_synced || (flags & O_DSYNC) != 0) {
        sync_range(file, fd, pos, pos + len, false);
    }
}

void power_synced(struct power_object *object, int fd)
{
    if (object->is_folder) {
        list(object);
        names_synced(object);
        return;
    }

    if (object->opaque) {
        /* The whole file must be read, so a long file counts as more calls. */
        uint32_t cost = (uint32_t)(object->size >> 18);
        calls_left = calls_left > cost ? calls_left - cost : 1;
        object->from = 0;
        object->to = INT64_MAX;
    }

    sync_range(object, fd, object->from, object->to, true);
    object->from = object->to = 0;
}

/* ---- names that change ---------------------------------------------------------------------- */

struct power_names power_names_begin(int from_fd, const char *from, int to_fd, const char *to)
{
    struct power_names names = {0};
    struct stat st;

    if (!enter()) {
        return names;
    }

    names.from = folder_of(from_fd, from);
    names.to = to == NULL ? names.from : folder_of(to_fd, to);
    if (names.from == NULL && names.to == NULL) {
        power_leave();
        return names;
    }

    power_tick(false);
    if (fstatat(to == NULL ? from_fd : to_fd, to == NULL ? from : to, &st, AT_SYMLINK_NOFOLLOW) ==
            0 &&
        (S_ISDIR(st.st_mode) || st.st_nlink == 1)) {
        names.victim = find(&st);
    }

    return names;
}

int power_names_end(struct power_names *names, long result)
{
    struct power_object *from = names->from, *to = names->to, *victim = names->victim;
    if (from == NULL && to == NULL) {
        return (int)result;
    }
    if (result != 0) {
        power_leave();
        return (int)result;
    }

    if (from != NULL) {
        list(from);
    }
    if (to != NULL && to != from) {
        list(to);
    }

    /* Folders lose their changes independently, but a moved name must survive in one of them. */
    if (from != NULL && to != NULL && to != from) {
        struct move *move = xmalloc(sizeof *move);
        *move = (struct move){.next = moves,
                              .from = from,
                              .to = to,
                              .gone = from->newest->number,
                              .there = to->newest->number};
        moves = move;
    }

    /* A new file may get the inode number of a deleted one, and must not be mistaken for it. */
    if (victim != NULL) {
        bool has_name =
            (from != NULL && has(from->newest, victim)) || (to != NULL && has(to->newest, victim));
        if (!has_name) {
            victim->inode = 0;
        }
    }

    power_leave();
    return (int)result;
}

/* ---- syncs of several ----------------------------------------------------------------------- */

/* Sync the file range that is mapped between the addresses `from` and `to`. `line` describes the
 * map, in the format of /proc/self/maps: "START-END rw-s OFFSET DEVICE INODE PATH". */
static void sync_map(const char *line, uintptr_t from, uintptr_t to)
{
    char *at;
    struct stat st;
    uintptr_t start = strtoul(line, &at, 16);
    uintptr_t end = strtoul(at + 1, &at, 16);
    bool shared = strlen(at) > 5 && at[4] == 's';
    uintptr_t pos = shared ? strtoul(at + 5, &at, 16) : 0;

    const char *path = strchr(at, '/');
    bool overlaps = start < to && end > from;
    if (!shared || path == NULL || !overlaps) {
        return;
    }

    int fd = open(path, O_RDONLY | O_CLOEXEC);
    struct power_object *file = fd >= 0 && fstat(fd, &st) == 0 ? find(&st) : NULL;
    if (file != NULL) {
        uintptr_t first = MAX(start, from);
        uintptr_t last = MIN(end, to);
        sync_range(file, fd, (off_t)(pos + (first - start)), (off_t)(pos + (last - start)), false);
    }

    if (fd >= 0) {
        (void)close(fd);
    }
}

bool power_map_synced(const void *at, size_t len)
{
    char line[4400];
    if (!enter()) {
        return false;
    }

    power_tick(true);
    FILE *maps = fopen("/proc/self/maps", "re");
    while (maps != NULL && fgets(line, sizeof line, maps) != NULL) {
        line[strcspn(line, "\n")] = '\0';
        sync_map(line, (uintptr_t)at, (uintptr_t)at + len);
    }

    if (maps != NULL) {
        (void)fclose(maps);
    }

    power_leave();
    return true;
}

/* Visit all files and folders that have a name now. A folder comes before its contents. */
static void survey(struct power_object *folder, const char *path,
                   void (*visit)(struct power_object *object, const char *path))
{
    list(folder);
    const struct listing *l = folder->newest;
    for (size_t i = 0; i < l->count; i++) {
        char *below;
        if (asprintf(&below, "%s/%s", path, l->names[i].text) < 0) {
            abort();
        }

        if (l->names[i].object->is_folder) {
            survey(l->names[i].object, below, visit);
        } else {
            visit(l->names[i].object, below);
        }
        free(below);
    }

    visit(folder, path);
}

static void sync_one(struct power_object *object, const char *path)
{
    int fd = object->is_folder ? -1 : open(path, O_RDONLY | O_CLOEXEC);
    if (object->is_folder || fd >= 0) {
        power_synced(object, fd);
    }
    if (fd >= 0) {
        (void)close(fd);
    }
}

bool power_all_synced(void)
{
    if (!enter()) {
        return false;
    }

    power_tick(true);
    survey(root, root_path, sync_one);
    power_leave();
    return true;
}

/* ---- what is left --------------------------------------------------------------------------- */

enum mood { NOTHING, EVERYTHING, MIXED }; /* how much unsynced data survives */

static uint32_t below(size_t n)
{
    return conform_below(&dice, n > UINT32_MAX ? UINT32_MAX : (uint32_t)n);
}

static enum mood mood_of(enum mood mood)
{
    uint32_t n = below(4);
    if (mood != MIXED) {
        return mood;
    }

    /* Independent random choices would almost never keep nothing, or everything. */
    if (n == 0) {
        return NOTHING;
    }
    return n == 1 ? EVERYTHING : MIXED;
}

/* Copy the part of a sector that lies below `size`. */
static void copy_sector(uint8_t *out, const uint8_t *from, size_t pos, size_t len, size_t size)
{
    if (pos < size && memcmp(out + pos, from + pos, pos + len < size ? len : size - pos) != 0) {
        memcpy(out + pos, from + pos, pos + len < size ? len : size - pos);
    }
}

/* Make the surviving contents of a file, from its synced and its newest bytes. */
static uint8_t *mix(const struct power_object *file, const uint8_t *now, size_t now_size,
                    size_t *size)
{
    size_t sector = below(2) == 0 ? 512 : BLOCK, cut = SIZE_MAX;
    if (file->cut != NO_CUT) {
        cut = (size_t)file->cut;
    }

    size_t old_size = MIN(file->size, cut);
    old_size = MIN(old_size, now_size);
    if (old_size < file->size && below(2) == 0) {
        /* The truncation is undone, and so is everything written after it. */
        *size = old_size = file->size;
        now_size = MIN(now_size, cut);
        now_size -= now_size % sector;
    } else {
        size_t part = old_size + below(now_size - old_size + 1);
        part -= part % BLOCK;
        size_t sizes[] = {old_size, now_size, part < old_size ? old_size : part};
        *size = sizes[below(3)];
    }

    uint8_t *out = xcalloc(1, *size + 1);
    for (size_t pos = 0; pos < *size; pos += sector) {
        size_t len = *size - pos < sector ? *size - pos : sector;
        bool is_new = pos < now_size && below(2) == 0;
        copy_sector(out, is_new ? now : file->data, pos, len, is_new ? now_size : old_size);
    }

    return out;
}

static void write_file(const struct power_object *file, const char *path, enum mood mood)
{
    static const uint8_t zeros[BLOCK];
    int from = file->path == NULL ? -1 : open(file->path, O_RDONLY | O_CLOEXEC);
    int to = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0640);
    size_t size = file->size, now_size = 0;
    uint8_t *now = from < 0 ? NULL : read_all(from, &now_size), *mixed = NULL;
    const uint8_t *data = file->data;

    mood = from < 0 ? NOTHING : mood_of(mood);
    if (mood == EVERYTHING) {
        data = now;
        size = now_size;
    } else if (mood == MIXED) {
        data = mixed = mix(file, now, now_size, &size);
    }

    bool ok = to >= 0 && ftruncate(to, (off_t)size) == 0;
    for (size_t pos = 0; ok && pos < size; pos += BLOCK) {
        size_t len = size - pos < BLOCK ? size - pos : BLOCK;
        ok = memcmp(data + pos, zeros, len) == 0 ||
             pwrite(to, data + pos, len, (off_t)pos) == (ssize_t)len;
    }

    CONFORM_EXPECT(ok, "%s: %s", path, strerror(errno));
    free(now);
    free(mixed);
    (void)close(from);
    (void)close(to);
}

static void write_folder(const struct power_object *folder, const char *path, enum mood mood)
{
    const struct listing *l = folder->chosen;

    CONFORM_EXPECT(mkdir(path, 0750) == 0, "%s: %s", path, strerror(errno));
    for (size_t i = 0; i < l->count; i++) {
        char *name;
        if (asprintf(&name, "%s/%s", path, l->names[i].text) < 0) {
            abort();
        }

        if (l->names[i].object->is_folder) {
            write_folder(l->names[i].object, name, mood);
        } else {
            write_file(l->names[i].object, name, mood);
        }
        free(name);
    }
}

/* Choose the listing of a folder that survives the failure, not older than `least`. */
static void choose(struct power_object *folder, uint64_t least, enum mood mood)
{
    struct listing *l = folder->synced;
    uint32_t count = 0;

    while (l->number < least) {
        l = l->next;
    }

    for (const struct listing *i = l; i != folder->newest; i = i->next) {
        count++;
    }

    mood = mood_of(mood);
    uint32_t skip = 0;
    if (mood == EVERYTHING) {
        skip = count;
    } else if (mood != NOTHING) {
        skip = below(count + 1);
    }

    for (; skip > 0; skip--) {
        l = l->next;
    }

    folder->chosen = l;
}

/* Choose newer listings where needed, so that a moved name is in exactly one folder. */
static void settle_moves(void)
{
    for (const struct move *m = moves; m != NULL;) {
        bool gone = m->from->chosen->number >= m->gone, there = m->to->chosen->number >= m->there;
        if (gone == there) {
            m = m->next;
            continue;
        }
        choose(gone ? m->to : m->from, gone ? m->there : m->gone, NOTHING);
        m = moves;
    }
}

/* True if a file has changed outside the ranges of the observed writes. */
static bool changed_unseen(const struct power_object *file, const char *path)
{
    if (file->opaque) {
        return false;
    }

    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return false;
    }

    size_t size, from = (size_t)file->from, to = (size_t)file->to;
    uint8_t *now = read_all(fd, &size);
    size_t both = MIN(size, file->size);
    bool differs_before = both > 0 && memcmp(now, file->data, MIN(from, both)) != 0;
    bool differs_after = to < both && memcmp(now + to, file->data + to, both - to) != 0;
    bool resized = size != file->size && to < MAX(size, file->size);

    free(now);
    (void)close(fd);
    return differs_before || differs_after || resized;
}

static void note_path(struct power_object *object, const char *path)
{
    free(object->path);
    object->path = xstrdup(path);
    if (!object->is_folder && outcome->skip_reason[0] == '\0' && changed_unseen(object, path)) {
        (void)snprintf(outcome->skip_reason, sizeof outcome->skip_reason,
                       "%s was changed by calls that cannot be observed",
                       path + strlen(root_path) + 1);
    }
}

/* Detect io_uring, whose syncs bypass the C library. */
static void detect_io_uring(void)
{
    DIR *dir = opendir("/proc/self/fd");
    if (dir == NULL) {
        return;
    }

    const struct dirent *entry;
    while ((entry = readdir(dir)) != NULL) {
        char target[64] = "";
        if (readlinkat(dirfd(dir), entry->d_name, target, sizeof target - 1) > 0 &&
            strstr(target, "io_uring") != NULL) {
            (void)snprintf(outcome->skip_reason, sizeof outcome->skip_reason,
                           "the plugin uses io_uring, whose syncs cannot be observed");
        }
    }

    (void)closedir(dir);
}

static _Noreturn void cut_power(bool loses_all)
{
    (void)enter(); /* never unlocked: this stops all other threads */
    detect_io_uring();
    survey(root, root_path, note_path);

    enum mood mood = (enum mood)below(6);
    if (loses_all) {
        mood = NOTHING;
    } else if (mood > MIXED) {
        mood = MIXED;
    }

    for (size_t i = 0; i < BUCKETS; i++) {
        for (struct power_object *o = objects[i]; o != NULL; o = o->next) {
            if (o->is_folder) {
                choose(o, 0, mood);
            }
        }
    }

    settle_moves();
    write_folder(root, after, mood);
    outcome->over = true;
    (void)kill(getpid(), SIGKILL);

    for (;;) {
        (void)pause();
    }
}

void conform_power_cut(void)
{
    cut_power(/* loses_all */ false);
}

void conform_power_cut_all(void)
{
    cut_power(/* loses_all */ true);
}

/* ---- before and after it -------------------------------------------------------------------- */

/* Engines detect a reboot by the new boot ID. */
static void boot(struct conform *conform)
{
    (void)snprintf(boot_id, sizeof boot_id, "%08x-0000-4000-8000-%08x0000\n",
                   conform_below(conform, UINT32_MAX), conform_below(conform, UINT32_MAX));
}

bool power_is_simulated(void)
{
    return boot_id[0] != '\0';
}

int power_boot_id(const char *path)
{
    if (!power_is_simulated() || strcmp(path, "/proc/sys/kernel/random/boot_id") != 0) {
        return -1;
    }

    int fd = memfd_create("boot_id", MFD_CLOEXEC);
    if (fd >= 0 && pwrite(fd, boot_id, strlen(boot_id), 0) < 0) {
        (void)close(fd);
        return -1;
    }
    return fd;
}

void conform_power_begin(struct conform *conform)
{
    outcome =
        mmap(NULL, sizeof *outcome, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    CONFORM_CHECK(outcome != MAP_FAILED);

    if (asprintf(&after, "%s/after", conform->dir) < 0) {
        abort();
    }
    boot(conform);
}

/* Everything that exists at the start counts as synced. */
static void sync_first(struct power_object *object, const char *path)
{
    changed(object, 0, INT64_MAX);
    sync_one(object, path);
}

void conform_power_watch(struct conform *conform, uint32_t calls)
{
    struct stat st;

    CONFORM_EXPECT(dlsym(RTLD_DEFAULT, "fsync") == (void *)(uintptr_t)fsync,
                   "the calls of plugins do not reach this program");
    (void)mkdir(conform->data_dir, 0750);
    CONFORM_EXPECT(stat(conform->data_dir, &st) == 0, "%s: %s", conform->data_dir, strerror(errno));

    dice.random =
        ((uint64_t)conform_below(conform, UINT32_MAX) << 32) + conform_below(conform, UINT32_MAX);
    calls_left = calls;
    inside = true;
    root = add(&st, AT_FDCWD, conform->data_dir);
    root_path = conform->data_dir;
    survey(root, root_path, sync_first);
    inside = false;
    watching = true;
}

void conform_power_back(struct conform *conform)
{
    CONFORM_EXPECT(outcome->over, "the process died before the power went");
    outcome->over = false;

    if (outcome->skip_reason[0] != '\0') {
        conform_skip("durability cannot be proved: %s", outcome->skip_reason);
    }

    conform_remove_dir(conform->data_dir);
    CONFORM_EXPECT(rename(after, conform->data_dir) == 0, "%s: %s", after, strerror(errno));
    boot(conform);
}

void conform_power_end(void)
{
    if (!outcome->has_files) {
        conform_skip(
            "durability cannot be proved: the plugin keeps no files in its folder; the death "
            "of its process was tested");
    }
}
