/* faults.c -- tests an engine under resource limits and with corrupted files.
 *
 * All faults are applied from outside the engine. The rules are always the same: the error has a
 * documented status, the log and other partitions are unchanged, and the engine works again once
 * the cause is gone.
 */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cases.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

static void fill(struct conform *conform, struct storage_part *p, struct storage_model *m,
                 int batches, uint32_t most)
{
    for (int i = 0; i < batches; i++) {
        uint32_t records = 1 + conform_below(conform, 4);
        struct storage_batch b = {.base = m->end,
                                  .records = records,
                                  .len =
                                      storage_len_fit(records, 150 + conform_below(conform, most)),
                                  .timestamp = 1000 + m->end * 3,
                                  .epoch = 1};

        CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
        storage_model_add(m, &b);
    }
}

static rlim_t set_limit(int resource, rlim_t value)
{
    struct rlimit limit;

    CONFORM_CHECK(getrlimit((__rlimit_resource_t)resource, &limit) == 0);
    rlim_t before = limit.rlim_cur;
    limit.rlim_cur = MIN(value, limit.rlim_max);
    CONFORM_CHECK(setrlimit((__rlimit_resource_t)resource, &limit) == 0);
    return before;
}

/* Close the partition and open it again, which clears the poisoned state. */
static struct storage_part *heal(struct fixture *fixture, struct storage_part *p, const char *topic)
{
    (void)storage_close(p); /* the close may report a failed sync */
    return storage_opened(fixture, topic);
}

/* ---- files that may not grow ---------------------------------------------------------------- */

/* Append until the engine refuses. @return the status of the refused append */
static int append_until_refused(struct conform *conform, struct storage_part *p,
                                struct storage_model *m)
{
    for (int i = 0; i < 400; i++) {
        struct storage_batch batches[3];
        int64_t next = m->end;
        for (uint32_t k = 0; k < 3; k++) {
            batches[k] = (struct storage_batch){.base = next,
                                                .records = 1,
                                                .len = 1000 + conform_below(conform, 5000),
                                                .timestamp = 1000 + next * 3,
                                                .epoch = 1};
            next++;
        }

        int rc = storage_append(p, batches, 3, NULL);
        if (rc != STI_OK) {
            return rc;
        }

        for (uint32_t k = 0; k < 3; k++) {
            storage_model_add(m, &batches[k]);
        }
    }

    conform_skip("appends are not refused when files may not grow");
}

/* Check a partition after a refused write: it is readable, and poisoned only if `rc` implies it. */
static void check_refused(struct storage_part *p, const struct storage_model *m, int rc)
{
    CONFORM_EXPECT(rc == STI_E_IO || rc == STI_E_DISK_FULL || rc == STI_E_RESOURCE_EXHAUSTED,
                   "a file that may not grow is %s", sti_status_name(rc));
    bool poisoned = (storage_state(p).flags & STI_STORAGE_STATE_POISONED) != 0;
    CONFORM_EQ(poisoned, rc == STI_E_IO);
    CONFORM_EQ(atomic_load(&p->failed_count) > 0, poisoned);
    storage_model_check(m, p);

    if (poisoned) {
        struct storage_batch b = {.base = m->end, .records = 1, .len = 100};
        CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_E_POISONED);
    }
}

void storage_case_file_limit(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0}, n = {0};

    (void)signal(SIGXFSZ, SIG_IGN);
    storage_start(&fixture, conform);
    fixture.settings.segment_bytes = 2 << 20;
    struct storage_part *p = storage_created(&fixture, "t"),
                        *other = storage_created(&fixture, "u");
    fill(conform, other, &n, 20, 2000);

    for (uint32_t round = 0; round < 4 * conform->rounds; round++) {
        fill(conform, p, &m, 10, 2000);
        uint64_t segment = storage_state(p).bytes;
        rlim_t before = set_limit(RLIMIT_FSIZE, segment + 20000 + conform_below(conform, 40000));
        int rc = append_until_refused(conform, p, &m);
        check_refused(p, &m, rc);

        storage_model_check(&n, other);
        (void)set_limit(RLIMIT_FSIZE, before);

        if (rc == STI_E_IO) {
            p = heal(&fixture, p, "t");
        }

        storage_model_check(&m, p);
        fill(conform, p, &m, 10, 2000);
        CONFORM_STATUS(storage_sync(p, NULL), STI_OK);
        CONFORM_STATUS(storage_truncate(p, m.batches[m.count / 2].base), STI_OK);
        storage_model_truncate(&m, m.batches[m.count / 2].base);
        storage_model_check(&m, p);
        CONFORM_EQ(atomic_load(&other->failed_count), 0);
    }

    fill(conform, other, &n, 20, 2000);
    storage_model_check(&n, other);
    storage_closed(p);
    storage_closed(other);
    storage_stop(&fixture);
    storage_model_fini(&m);
    storage_model_fini(&n);
}

/* Test the file size limit with the operations other than append that write. */
void storage_case_file_limit_others(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0};
    void *data;
    size_t len;
    static uint8_t big[20000];
    bool blobs = (conform->caps & STI_STORAGE_BLOBS) != 0;

    (void)signal(SIGXFSZ, SIG_IGN);
    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");
    fill(conform, p, &m, 60, 2000);

    if (blobs) {
        CONFORM_STATUS(storage_blob_put(p, "kept", "old", 3), STI_OK);
    }

    rlim_t before = set_limit(RLIMIT_FSIZE, 1000);
    if (blobs) {
        int rc = storage_blob_put(p, "kept", big, sizeof big);
        CONFORM_CHECK(rc == STI_E_IO || rc == STI_E_DISK_FULL || rc == STI_E_RESOURCE_EXHAUSTED);
        CONFORM_STATUS(storage_blob_get(p, "kept", &data, &len), STI_OK);
        CONFORM_EXPECT(len == 3 && memcmp(data, "old", 3) == 0,
                       "a blob that could not be replaced has lost its old bytes");
        free(data);
    }

    int64_t cut = m.batches[m.count - 3].base;
    int rc = storage_truncate(p, cut);
    CONFORM_CHECK(rc == STI_OK || rc == STI_E_IO || rc == STI_E_DISK_FULL ||
                  rc == STI_E_RESOURCE_EXHAUSTED);

    if (rc == STI_OK) {
        storage_model_truncate(&m, cut);
    }
    if ((storage_state(p).flags & STI_STORAGE_STATE_POISONED) == 0) {
        storage_model_check(&m, p);
    }

    (void)set_limit(RLIMIT_FSIZE, before);
    if ((storage_state(p).flags & STI_STORAGE_STATE_POISONED) != 0) {
        /* A failed truncation may still have taken effect after the reopen. */
        p = heal(&fixture, p, "t");
        if (p->opened.written_end == cut) {
            storage_model_truncate(&m, cut);
        }
    }

    storage_model_check(&m, p);
    fill(conform, p, &m, 20, 2000);

    if (blobs) {
        CONFORM_STATUS(storage_blob_put(p, "kept", big, sizeof big), STI_OK);
    }

    p = heal(&fixture, p, "t");
    storage_model_check(&m, p);
    storage_closed(p);
    storage_stop(&fixture);
    storage_model_fini(&m);
}

/* ---- no descriptors ------------------------------------------------------------------------- */

enum { PLUGS = 4096 };

/* Use up all file descriptors except `left`. free_fds closes them. @return how many were opened */
static unsigned take_fds(int *fds, unsigned left)
{
    unsigned count = 0;
    int fd = open("/dev/null", O_RDONLY | O_CLOEXEC);

    (void)set_limit(RLIMIT_NOFILE, (rlim_t)fd + 256);
    for (; fd >= 0 && count < PLUGS; fd = fcntl(fds[0], F_DUPFD_CLOEXEC, 0)) {
        fds[count++] = fd;
    }

    CONFORM_CHECK(count > left);
    for (; left > 0; left--) {
        (void)close(fds[--count]);
    }
    return count;
}

static void free_fds(const int *fds, unsigned count)
{
    while (count > 0) {
        (void)close(fds[--count]);
    }
}

/* Run each operation that may need a file descriptor once. @return true if one was refused */
static bool try_all(struct storage_part *p, struct storage_model *m, struct storage_read *read)
{
    bool refused = false;
    int rc = storage_read(p, m->log_start, m->end, 1 << 20, STI_READ_MEMORY, read);

    CONFORM_EXPECT(rc == STI_OK || rc == STI_E_RESOURCE_EXHAUSTED,
                   "a read without descriptors left ended with %s: %s", sti_status_name(rc),
                   read->err.msg);

    if (rc == STI_OK) {
        storage_model_check_bytes(m, read, m->log_start, m->end, 1 << 20);
    }

    refused = refused || rc != STI_OK;
    struct storage_batch b = {
        .base = m->end, .records = 1, .len = 5000, .timestamp = 9, .epoch = 1};
    struct storage_append response;
    rc = storage_append(p, &b, 1, &response);
    CONFORM_EXPECT(rc == STI_OK || rc == STI_E_RESOURCE_EXHAUSTED,
                   "an append without descriptors left ended with %s: %s", sti_status_name(rc),
                   response.err.msg);

    if (rc == STI_OK) {
        storage_model_add(m, &b);
    }

    CONFORM_EQ(storage_state(p).written_end, m->end);
    CONFORM_EQ(storage_state(p).flags, 0);
    return refused || rc != STI_OK;
}

void storage_case_descriptor_limit(struct conform *conform)
{
    enum { COUNT = 24 };
    struct fixture fixture;
    static struct storage_part *parts[COUNT];
    static struct storage_model models[COUNT];
    static struct storage_read reads[COUNT];
    static int plugs[PLUGS];
    unsigned refused = 0;
    storage_start(&fixture, conform);
    memset(models, 0, sizeof models);

    for (int i = 0; i < COUNT; i++) {
        CONFORM_STATUS(storage_open_id(&fixture, "many", i, 1, STI_STORAGE_CREATE, &parts[i]),
                       STI_OK);
        fill(conform, parts[i], &models[i], 30, 3000);
        if (storage_durable(&fixture)) {
            storage_closed(parts[i]);
        }
    }

    for (int i = 0; i < COUNT && storage_durable(&fixture); i++) {
        CONFORM_STATUS(storage_open_id(&fixture, "many", i, 1, 0, &parts[i]), STI_OK);
    }

    storage_settle(&fixture);
    unsigned taken = take_fds(plugs, conform_below(conform, 8));

    for (int i = 0; i < COUNT; i++) {
        refused += try_all(parts[i], &models[i], &reads[i]) ? 1 : 0;
    }

    struct storage_part *fresh;
    int rc = storage_open_id(&fixture, "many", COUNT, 1, STI_STORAGE_CREATE, &fresh);
    CONFORM_EXPECT(rc == STI_OK || rc == STI_E_RESOURCE_EXHAUSTED,
                   "an open without descriptors left ended with %s", sti_status_name(rc));

    free_fds(plugs, taken);
    if (rc != STI_OK) {
        CONFORM_STATUS(storage_open_id(&fixture, "many", COUNT, 1, STI_STORAGE_CREATE, &fresh),
                       STI_OK);
    }

    storage_closed(fresh);
    for (int i = 0; i < COUNT; i++) {
        storage_release(&reads[i]);
        storage_model_check(&models[i], parts[i]);
        fill(conform, parts[i], &models[i], 5, 3000);
        CONFORM_STATUS(storage_sync(parts[i], NULL), STI_OK);
        CONFORM_EQ(atomic_load(&parts[i]->failed_count), 0);
        storage_closed(parts[i]);
        storage_model_fini(&models[i]);
    }

    storage_stop(&fixture);
    if (refused == 0 && (conform->caps & STI_STORAGE_FILES) != 0) {
        conform_skip("no call has needed a new descriptor, so no refusal was tested");
    }
}

/* ---- corruption ----------------------------------------------------------------------------- */

struct tree {
    char paths[256][256]; /* relative to the root */
    uint64_t sizes[256];
    unsigned count;
};

static void join(char *out, size_t len, const char *a, const char *b)
{
    CONFORM_CHECK(snprintf(out, len, "%s/%s", a, b) < (int)len);
}

/* Add the regular files that are not empty to `tree`, until it is full. */
static void scan(struct tree *tree, const char *root, const char *below)
{
    char path[4096];
    struct dirent *entry;

    join(path, sizeof path, root, below);
    DIR *dir = opendir(path);
    CONFORM_EXPECT(dir != NULL, "%s: %s", path, strerror(errno));

    while ((entry = readdir(dir)) != NULL) {
        char name[256];
        struct stat st;

        if (strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0) {
            continue;
        }

        CONFORM_CHECK(snprintf(name, sizeof name, "%s%s%s", below, below[0] == '\0' ? "" : "/",
                               entry->d_name) < (int)sizeof name);
        join(path, sizeof path, root, name);
        CONFORM_CHECK(lstat(path, &st) == 0);

        if (S_ISDIR(st.st_mode)) {
            scan(tree, root, name);
        } else if (S_ISREG(st.st_mode) && st.st_size > 0 && tree->count < 256) {
            memcpy(tree->paths[tree->count], name, sizeof name);
            tree->sizes[tree->count++] = (uint64_t)st.st_size;
        }
    }

    (void)closedir(dir);
}

static void copy_file(const char *from, const char *to)
{
    static char buf[65536];
    int in = open(from, O_RDONLY | O_CLOEXEC);
    int out = open(to, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0640);
    ssize_t n;

    CONFORM_EXPECT(in >= 0 && out >= 0, "copy %s to %s: %s", from, to, strerror(errno));
    while ((n = read(in, buf, sizeof buf)) > 0) {
        CONFORM_CHECK(write(out, buf, (size_t)n) == n);
    }

    CONFORM_CHECK(n == 0);
    (void)close(in);
    (void)close(out);
}

/* Replace the folder `to` by a copy of `from`. */
static void copy_tree(const char *from, const char *to)
{
    char a[4096], b[4096];
    struct dirent *entry;
    struct stat st;

    conform_remove_dir(to);
    CONFORM_CHECK(mkdir(to, 0750) == 0);
    DIR *dir = opendir(from);
    CONFORM_CHECK(dir != NULL);

    while ((entry = readdir(dir)) != NULL) {
        join(a, sizeof a, from, entry->d_name);
        join(b, sizeof b, to, entry->d_name);
        CONFORM_CHECK(lstat(a, &st) == 0);

        if (S_ISREG(st.st_mode)) {
            copy_file(a, b);
        } else if (S_ISDIR(st.st_mode) && strcmp(entry->d_name, ".") != 0 &&
                   strcmp(entry->d_name, "..") != 0) {
            copy_tree(a, b);
        }
    }

    (void)closedir(dir);
}

/* Read everything that is readable, and compare it with the model. The leader epoch (bytes 12 to
 * 15) may differ, because no CRC covers it.
 * @return true if the whole log was valid */
static bool check_corrupt(const struct storage_model *m, struct storage_part *p, const char *what)
{
    bool sound = true;
    int64_t start = storage_state(p).log_start, end = storage_state(p).written_end;
    for (size_t i = storage_model_find(m, start); i < m->count && m->batches[i].base < end; i++) {
        const struct storage_batch *b = &m->batches[i];
        struct storage_read read;
        struct sti_batch_header header;
        int64_t offset = MAX(b->base, start);
        size_t len;

        conform_step("%s: read at %" PRId64, what, offset);
        int rc = storage_read(p, offset, storage_last(b) + 1, 1, STI_READ_MEMORY, &read);
        if (rc != STI_OK) {
            CONFORM_EXPECT(rc == STI_E_DATA_LOSS || rc == STI_E_IO,
                           "a read of a corrupt log ended with %s", sti_status_name(rc));
            sound = false;
            continue;
        }

        uint8_t *got = storage_bytes(&read, &len), *want = xmalloc(b->len);
        storage_encode(b, want);

        /* Corrupt bytes may be returned, as long as the reader can tell that they are corrupt. */
        enum { EPOCH_POS = 12, CHECKSUMMED_POS = 21 };
        bool looks_valid = sti_batch_header_decode(got, len, &header, NULL) == STI_OK &&
                           header.total_len <= len && header.base_offset == b->base &&
                           sti_crc32c(0, got + CHECKSUMMED_POS,
                                      (size_t)header.total_len - CHECKSUMMED_POS) == header.crc;
        if (looks_valid) {
            /* Kafka's checksum does not cover the leader epoch. */
            memcpy(got + EPOCH_POS, want + EPOCH_POS, sizeof(int32_t));
            CONFORM_EXPECT(header.total_len == b->len && memcmp(got, want, b->len) == 0,
                           "a read at %" PRId64 " returned wrong bytes under a sound checksum",
                           offset);
        }

        sound = sound && looks_valid;
        free(got);
        free(want);
        storage_release(&read);
    }

    return sound;
}

/* Corrupt a random file: flip a bit, or, unless `flips_only`, perhaps truncate or delete the file.
 * Describe the corruption in `what`. */
static void corrupt_file(struct conform *conform, const char *root, const struct tree *tree,
                         bool flips_only, char *what, size_t what_len)
{
    unsigned i = conform_below(conform, tree->count);
    char path[4096];
    uint64_t pos = conform_below(conform, (uint32_t)tree->sizes[i]);

    join(path, sizeof path, root, tree->paths[i]);
    int fd = open(path, O_RDWR | O_CLOEXEC);
    CONFORM_EXPECT(fd >= 0, "%s: %s", path, strerror(errno));

    switch (flips_only ? 2 : conform_below(conform, 5)) {
    case 0:
        (void)snprintf(what, what_len, "%s cut to %" PRIu64 " bytes", tree->paths[i], pos);
        CONFORM_CHECK(ftruncate(fd, (off_t)pos) == 0);
        break;

    case 1:
        (void)snprintf(what, what_len, "%s deleted", tree->paths[i]);
        CONFORM_CHECK(unlink(path) == 0);
        break;

    default: {
        uint8_t byte, flip = (uint8_t)(1u << conform_below(conform, 8));
        CONFORM_CHECK(pread(fd, &byte, 1, (off_t)pos) == 1);
        byte ^= flip;
        CONFORM_CHECK(pwrite(fd, &byte, 1, (off_t)pos) == 1);
        (void)snprintf(what, what_len, "%s, bit 0x%02x of byte %" PRIu64 " flipped", tree->paths[i],
                       flip, pos);
    }
    }

    (void)close(fd);
}

/* Check that lookups by time return the right offsets in an intact log. */
static void check_times(const struct storage_model *m, struct storage_part *p, const char *what)
{
    int64_t offset, found;

    for (size_t i = storage_model_find(m, m->log_start); i < m->count; i += 7) {
        int64_t timestamp = m->batches[i].timestamp;
        CONFORM_STATUS(storage_time(p, timestamp, &offset, &found), STI_OK);
        CONFORM_EXPECT(found == timestamp,
                       "%s: offset_for_time(%" PRId64 ") finds %" PRId64
                       ", though the log itself is sound",
                       what, timestamp, found);
    }
}

/* Check a partition whose files may be corrupted. The engine must report the corruption, or report
 * that it has truncated the log. */
static void check_partition(struct fixture *fixture, const char *topic,
                            const struct storage_model *m, const char *what)
{
    struct storage_part *p;
    int rc = storage_open(fixture, topic, 0, &p);
    if (rc == STI_E_NOT_FOUND) {
        /* The topic ID may be corrupted. A creation must not replace the partition. */
        rc = storage_open(fixture, topic, STI_STORAGE_CREATE, &p);
        CONFORM_EXPECT(rc == STI_E_ALREADY_EXISTS, "%s: a partition can be made over the old one",
                       what);
    }

    if (rc != STI_OK && rc != STI_E_DATA_LOSS) {
        return;
    }

    CONFORM_EXPECT(rc == STI_E_DATA_LOSS || p->opened.written_end == m->end ||
                       p->opened.truncated_bytes > 0,
                   "%s: the log ends at %" PRId64 " instead of %" PRId64 ", and nothing is said",
                   what, p->opened.written_end, m->end);

    bool sound = check_corrupt(m, p, what) && p->opened.written_end == m->end;
    if (sound && rc == STI_OK && p->opened.log_start == m->log_start) {
        check_times(m, p, what);
    }
    if (rc == STI_E_DATA_LOSS) {
        CONFORM_STATUS(storage_append_like(p, p->opened.written_end, 1, 100, 1, 1, INT32_MAX - 1),
                       STI_E_POISONED);
    }

    (void)storage_close(p);
}

/* Start the engine on corrupt files, and check both partitions.
 * @param shared  the corrupt file may belong to both partitions, or to the whole engine */
static void check_after_corruption(struct fixture *fixture, const struct storage_model *m,
                                   const struct storage_model *n, bool shared, const char *what)
{
    conform_step("opening with %s", what);
    if (!shared) {
        storage_start(fixture, fixture->conform);
    } else if (storage_try_start(fixture, fixture->conform) != STI_OK) {
        return;
    }

    check_partition(fixture, "t", m, what);
    if (shared) {
        check_partition(fixture, "u", n, what);
    } else {
        struct storage_part *other = storage_opened(fixture, "u");
        storage_model_check(n, other);
        storage_closed(other);
    }

    storage_stop(fixture);
}

void storage_case_damage(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0}, n = {0};
    static struct tree tree;
    char kept[4096], folder[4096], what[600];

    storage_start(&fixture, conform);
    fixture.settings.segment_bytes = 8192;
    struct storage_part *p = storage_created(&fixture, "t"),
                        *other = storage_created(&fixture, "u");
    fill(conform, p, &m, 80, 1200);
    fill(conform, other, &n, 20, 1200);
    m.log_start = storage_last(&m.batches[12]);
    CONFORM_STATUS(storage_trim(p, m.log_start), STI_OK);
    storage_closed(p);
    storage_closed(other);
    storage_stop(&fixture);

    struct stat st;
    join(folder, sizeof folder, conform->instance_dir, "t-0");
    bool shared = stat(folder, &st) != 0 || !S_ISDIR(st.st_mode);

    if (stat(conform->instance_dir, &st) == 0) {
        scan(&tree, conform->instance_dir, shared ? "" : "t-0");
    }
    if (tree.count == 0) {
        conform_skip("the plugin keeps no files in its folder, so nothing can be damaged");
    }

    join(kept, sizeof kept, conform->dir, "kept");
    copy_tree(conform->instance_dir, kept);

    for (uint32_t round = 0; round < 40 * conform->rounds; round++) {
        corrupt_file(conform, conform->instance_dir, &tree, shared, what, sizeof what);
        check_after_corruption(&fixture, &m, &n, shared, what);
        copy_tree(kept, conform->instance_dir);
    }

    storage_model_fini(&m);
    storage_model_fini(&n);
}
