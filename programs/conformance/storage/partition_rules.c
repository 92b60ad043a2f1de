/* partition_rules.c -- tests names, open, remove, list, sync, settings, blobs, and the threads on
 * which calls may be made.
 */
#include <dirent.h>
#include <inttypes.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "cases.h"
#include "lib/base/timespec.h"
#include "lib/base/xalloc.h"

/* ---- open, remove --------------------------------------------------------------------------- */

void storage_case_open(struct conform *conform)
{
    struct fixture fixture;
    struct storage_part *p, *other;

    storage_start(&fixture, conform);
    CONFORM_STATUS(storage_open(&fixture, "t", 0, &p), STI_E_NOT_FOUND);
    p = storage_created(&fixture, "t");
    CONFORM_STATUS(storage_open(&fixture, "t", 0, &other), STI_E_IN_USE);

    int rc = storage_open(&fixture, "t", STI_STORAGE_CREATE, &other);
    CONFORM_CHECK(rc == STI_E_IN_USE || rc == STI_E_ALREADY_EXISTS);

    /* The first handle must still work. */
    CONFORM_STATUS(storage_append_like(p, 0, 1, 100, 1, 1, 0), STI_OK);
    storage_closed(p);
    CONFORM_STATUS(storage_open(&fixture, "t", STI_STORAGE_CREATE, &p), STI_E_ALREADY_EXISTS);
    CONFORM_STATUS(storage_open(&fixture, "t", STI_STORAGE_CREATE | STI_STORAGE_SET_ASIDE, &p),
                   STI_E_ALREADY_EXISTS);
    p = storage_opened(&fixture, "t");
    CONFORM_EQ(p->opened.written_end, 1);
    storage_closed(p);

    /* Create a topic with the same name and another ID. The engine refuses, or the new log is
     * empty. */
    rc = storage_open_id(&fixture, "t", 0, 99, STI_STORAGE_CREATE | STI_STORAGE_SET_ASIDE, &p);
    CONFORM_CHECK(rc == STI_OK || rc == STI_E_ALREADY_EXISTS);

    if (rc == STI_OK) {
        CONFORM_EQ(p->opened.written_end, 0);
        storage_closed(p);
        CONFORM_STATUS(storage_open(&fixture, "t", 0, &p), STI_E_NOT_FOUND);
    }

    storage_stop(&fixture);
}

void storage_case_names(struct conform *conform)
{
    struct fixture fixture;
    struct storage_part *parts[16];
    char longest[256];

    memset(longest, 'x', 250);
    longest[250] = '\0';
    static const char *const bad[] = {"", "a/b", "a b", "\xc3\xa4", "a\n", "a%"};
    const struct {
        const char *topic;
        int32_t partition;
    } good[] = {{"..", 0},       {".", 0},         {"a-1", 0},
                {"a", 1},        {"a-1", 1},       {"a", 11},
                {"-", 0},        {"a.deleted", 0}, {"__consumer_offsets", 49},
                {"A", 0},        {"t", INT32_MAX}, {"lock", 0},
                {longest + 1, 7}};
    enum { GOOD = countof(good) };
    storage_start(&fixture, conform);

    for (unsigned i = 0; i < countof(bad); i++) {
        conform_step("open of the topic \"%s\"", bad[i]);
        CONFORM_STATUS(storage_open_id(&fixture, bad[i], 0, 1, STI_STORAGE_CREATE, &parts[0]),
                       STI_E_INVALID_ARGUMENT);
    }

    CONFORM_STATUS(storage_open_id(&fixture, longest, 0, 1, STI_STORAGE_CREATE, &parts[0]),
                   STI_E_INVALID_ARGUMENT);
    CONFORM_STATUS(storage_open_id(&fixture, "t", -1, 1, STI_STORAGE_CREATE, &parts[0]),
                   STI_E_INVALID_ARGUMENT);

    for (unsigned i = 0; i < GOOD; i++) {
        conform_step("open of %s-%d", good[i].topic, (int)good[i].partition);
        CONFORM_STATUS(storage_open_id(&fixture, good[i].topic, good[i].partition, (uint8_t)(i + 1),
                                       STI_STORAGE_CREATE, &parts[i]),
                       STI_OK);
        CONFORM_STATUS(storage_append_like(parts[i], 0, 1, 100 + i, 1, 1, 0), STI_OK);
    }

    for (unsigned i = 0; i < GOOD; i++) {
        CONFORM_EQ(storage_state(parts[i]).bytes, 100 + i);
        storage_closed(parts[i]);
    }

    for (unsigned i = 0; i < GOOD; i++) {
        CONFORM_STATUS(
            storage_remove_id(&fixture, good[i].topic, good[i].partition, (uint8_t)(i + 1)),
            STI_OK);
    }

    storage_stop(&fixture);
}

void storage_case_topic_id(struct conform *conform)
{
    struct fixture fixture;
    struct storage_part *p;

    storage_start(&fixture, conform);
    CONFORM_STATUS(storage_open_id(&fixture, "t", 0, 1, STI_STORAGE_CREATE, &p), STI_OK);
    CONFORM_STATUS(storage_append_like(p, 0, 1, 100, 1, 1, 0), STI_OK);
    storage_closed(p);

    /* A topic with the same name but another ID must not find the old partition. */
    CONFORM_STATUS(storage_open_id(&fixture, "t", 0, 2, 0, &p), STI_E_NOT_FOUND);
    CONFORM_STATUS(storage_open_id(&fixture, "t", 0, 1, 0, &p), STI_OK);
    CONFORM_EQ(p->opened.written_end, 1);
    storage_closed(p);
    storage_stop(&fixture);
}

/* A late removal with an old topic ID must not remove the newer topic of the same name. */
void storage_case_remove_other(struct conform *conform)
{
    struct fixture fixture;
    struct storage_part *p;

    storage_start(&fixture, conform);
    CONFORM_STATUS(storage_open_id(&fixture, "t", 0, 1, STI_STORAGE_CREATE, &p), STI_OK);
    CONFORM_STATUS(storage_append_like(p, 0, 1, 100, 1, 5, 0), STI_OK);
    CONFORM_STATUS(storage_remove_id(&fixture, "t", 0, 2), STI_OK);
    CONFORM_STATUS(storage_append_like(p, 5, 1, 100, 1, 1, 0), STI_OK);
    storage_closed(p);
    CONFORM_STATUS(storage_remove_id(&fixture, "t", 0, 2), STI_OK);

    int rc = storage_open_id(&fixture, "t", 0, 1, 0, &p);
    CONFORM_EXPECT(rc == STI_OK,
                   "remove took the partition of another topic of that name: open ends with %s",
                   sti_status_name(rc));

    CONFORM_EQ(p->opened.written_end, 6);
    storage_closed(p);
    CONFORM_STATUS(storage_remove_id(&fixture, "t", 0, 1), STI_OK);
    CONFORM_STATUS(storage_open_id(&fixture, "t", 0, 1, 0, &p), STI_E_NOT_FOUND);
    storage_stop(&fixture);
}

void storage_case_remove(struct conform *conform)
{
    struct fixture fixture;
    struct storage_part *p, *other;
    struct storage_read read;
    void *data;
    size_t len;
    bool blobs = (conform->caps & STI_STORAGE_BLOBS) != 0;

    storage_start(&fixture, conform);
    CONFORM_STATUS(storage_remove(&fixture, "t"),
                   STI_OK); /* removing a missing partition is no error */
    other = storage_created(&fixture, "u");
    CONFORM_STATUS(storage_append_like(other, 0, 1, 100, 1, 5, 0), STI_OK);

    for (int round = 0; round < 4; round++) {
        CONFORM_STATUS(storage_open_id(&fixture, "t", 0, (uint8_t)round, STI_STORAGE_CREATE, &p),
                       STI_OK);
        CONFORM_EQ(p->opened.written_end, 0);
        CONFORM_EQ(p->opened.last_epoch, -1);

        if (blobs) {
            CONFORM_STATUS(storage_blob_get(p, "kept", &data, &len), STI_E_NOT_FOUND);
            CONFORM_STATUS(storage_blob_put(p, "kept", "x", 1), STI_OK);
        }

        CONFORM_STATUS(storage_append_like(p, 0, 2, 900, 10, 40, round), STI_OK);
        CONFORM_STATUS(storage_trim(p, 40), STI_OK);
        CONFORM_STATUS(storage_remove_id(&fixture, "t", 0, (uint8_t)round), STI_E_IN_USE);
        CONFORM_STATUS(storage_read(p, 40, 80, 1 << 20, STI_READ_MEMORY, &read), STI_OK);
        storage_closed(p);
        CONFORM_STATUS(storage_remove_id(&fixture, "t", 0, (uint8_t)round), STI_OK);
        CONFORM_STATUS(storage_remove_id(&fixture, "t", 0, (uint8_t)round), STI_OK);
        CONFORM_CHECK(storage_walk(&read, 40) > 40); /* held slices stay readable */
        storage_release(&read);
        CONFORM_STATUS(storage_open_id(&fixture, "t", 0, (uint8_t)round, 0, &p), STI_E_NOT_FOUND);

        if (round % 2 == 1) {
            storage_closed(other);
            storage_restart(&fixture);
            CONFORM_STATUS(storage_open_id(&fixture, "t", 0, (uint8_t)round, 0, &p),
                           STI_E_NOT_FOUND);
            other = storage_durable(&fixture) ? storage_opened(&fixture, "u")
                                              : storage_created(&fixture, "u");
        }
    }

    CONFORM_EQ(storage_state(other).written_end, storage_durable(&fixture) ? 5 : 0);
    storage_closed(other);
    storage_stop(&fixture);
}

/* ---- list ----------------------------------------------------------------------------------- */

struct listing {
    unsigned count, stop_at;
    bool seen[8];
};

static int note_id(void *arg, const struct sti_partition_id *id)
{
    struct listing *l = arg;
    unsigned i = id->topic_id[0];
    char topic[32];

    CONFORM_EXPECT(i < 8 && !l->seen[i], "list visits what is not there, or twice: %s-%d",
                   id->topic, (int)id->partition);
    (void)snprintf(topic, sizeof topic, "topic.%u-x", i);
    CONFORM_EXPECT(strcmp(id->topic, topic) == 0, "list visits %s, expected %s", id->topic, topic);

    CONFORM_EQ(id->partition, i * 3);
    CONFORM_EQ(id->topic_id[15], i);
    l->seen[i] = true;
    return ++l->count == l->stop_at ? 77 : 0;
}

void storage_case_list(struct conform *conform)
{
    struct fixture fixture;
    struct storage_part *parts[5];
    struct listing l = {0};

    storage_start(&fixture, conform);
    CONFORM_STATUS(storage_list(&fixture, note_id, &l), STI_OK);
    CONFORM_EQ(l.count, 0);

    for (unsigned i = 0; i < 5; i++) {
        char topic[32];
        (void)snprintf(topic, sizeof topic, "topic.%u-x", i);
        CONFORM_STATUS(storage_open_id(&fixture, topic, (int32_t)i * 3, (uint8_t)i,
                                       STI_STORAGE_CREATE, &parts[i]),
                       STI_OK);
    }

    storage_closed(parts[0]);
    CONFORM_STATUS(storage_list(&fixture, note_id, &l),
                   STI_OK); /* lists both open and closed partitions */
    CONFORM_EQ(l.count, 5);
    l = (struct listing){.stop_at = 2};
    CONFORM_EQ(storage_list(&fixture, note_id, &l), 77);
    CONFORM_EQ(l.count, 2);

    for (unsigned i = 1; i < 5; i++) {
        storage_closed(parts[i]);
    }

    CONFORM_STATUS(storage_remove_id(&fixture, "topic.3-x", 9, 3), STI_OK);
    l = (struct listing){0};
    CONFORM_STATUS(storage_list(&fixture, note_id, &l), STI_OK);
    CONFORM_EQ(l.count, 4);
    CONFORM_CHECK(!l.seen[3]);

    storage_restart(&fixture);
    l = (struct listing){0};
    CONFORM_STATUS(storage_list(&fixture, note_id, &l), STI_OK);
    CONFORM_EQ(l.count, storage_durable(&fixture) ? 4 : 0);
    storage_stop(&fixture);
}

/* ---- what retention by time goes by --------------------------------------------------------- */

/* Check that the oldest and the newest segment report a time between from_ms and to_ms. A file
 * system may round that time down. */
static void check_arrival(struct storage_part *p, int64_t from_ms, int64_t to_ms)
{
    int64_t end, newest;
    uint64_t bytes;

    CONFORM_STATUS(storage_segment(p, 0, &end, &bytes, &newest), STI_OK);
    CONFORM_EXPECT(newest >= from_ms - 50 && newest <= to_ms,
                   "the oldest segment is from %" PRId64 ", appended %" PRId64 " to %" PRId64,
                   newest, from_ms, to_ms);

    newest = storage_state(p).max_timestamp;
    CONFORM_EXPECT(newest >= from_ms - 50 && newest <= to_ms,
                   "the newest segment is from %" PRId64 ", appended %" PRId64 " to %" PRId64,
                   newest, from_ms, to_ms);
}

void storage_case_early_timestamps(struct conform *conform)
{
    /* Unusable timestamps: none, the start of 1970, seconds instead of milliseconds, too small. */
    static const int64_t times[] = {-1, 0, 1700000000, STI_TIMESTAMP_MS_MIN - 1};
    const struct timespec pause = {.tv_nsec = 100000000};
    struct fixture fixture;

    storage_start(&fixture, conform);
    fixture.settings.segment_bytes = 4096;

    for (unsigned i = 0; i < countof(times); i++) {
        char topic[] = {'t', (char)('0' + i), '\0'};
        struct storage_part *p = storage_created(&fixture, topic);
        CONFORM_EQ(storage_state(p).max_timestamp, -1);
        int64_t from_ms = timespec_now_ms(CLOCK_REALTIME);

        for (int k = 0; k < 6; k++) {
            struct storage_batch b = {.base = k, .records = 1, .len = 1000, .timestamp = times[i]};
            CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
        }

        int64_t to_ms = timespec_now_ms(CLOCK_REALTIME);
        (void)nanosleep(&pause, NULL);
        check_arrival(p, from_ms, to_ms);

        if (storage_durable(&fixture)) {
            storage_closed(p);
            p = storage_opened(&fixture, topic);
            check_arrival(p, from_ms, to_ms);
        }

        /* A single usable timestamp determines the time of its segment. */
        CONFORM_STATUS(storage_append_like(p, 6, 1, 100, STI_TIMESTAMP_MS_MIN, 1, 0), STI_OK);
        CONFORM_EQ(storage_state(p).max_timestamp, STI_TIMESTAMP_MS_MIN);
        storage_closed(p);
    }

    storage_stop(&fixture);
}

/* ---- settings, sync ------------------------------------------------------------------------- */

void storage_case_policies(struct conform *conform)
{
    struct fixture fixture;
    struct storage_part *p;

    storage_start(&fixture, conform);
    static const int32_t policies[] = {STI_FLUSH_COMMIT, STI_FLUSH_INTERVAL};
    for (unsigned i = 0; i < 2; i++) {
        fixture.settings.flush_policy = policies[i];
        int want = storage_durable(&fixture) ? STI_OK : STI_E_UNSUPPORTED;
        CONFORM_STATUS(storage_open(&fixture, "t", STI_STORAGE_CREATE, &p), want);

        if (want == STI_OK) {
            CONFORM_STATUS(storage_append_like(p, 0, 1, 100, 1, 1, 0), STI_OK);
            storage_closed(p);
            CONFORM_STATUS(storage_remove(&fixture, "t"), STI_OK);
        }

        /* configure must accept and refuse the same policies as open. */
        struct sti_storage_settings settings = fixture.settings;
        fixture.settings.flush_policy = STI_FLUSH_ONROLL;
        p = storage_created(&fixture, "t");
        CONFORM_STATUS(storage_configure(p, &settings), want);
        CONFORM_STATUS(storage_append_like(p, 0, 1, 100, 1, 1, 0), STI_OK);
        storage_closed(p);
        CONFORM_STATUS(storage_remove(&fixture, "t"), STI_OK);
    }

    storage_stop(&fixture);
}

void storage_case_sync(struct conform *conform)
{
    struct fixture fixture;
    int64_t synced = -1;

    storage_start(&fixture, conform);
    if (fixture.api->sync == NULL) {
        conform_skip("the engine is not durable, and has no `sync`");
    }

    struct storage_part *p = storage_created(&fixture, "t");
    CONFORM_STATUS(storage_sync(p, &synced), STI_OK);
    CONFORM_EQ(synced, 0);

    for (int round = 1; round <= 10; round++) {
        CONFORM_STATUS(storage_append_like(p, (round - 1) * 20, 1, 3061, 1, 20, 0), STI_OK);
        CONFORM_STATUS(storage_sync(p, &synced), STI_OK);
        CONFORM_EQ(synced, round * 20);
        CONFORM_EQ(storage_state(p).synced_end, round * 20);
    }

    CONFORM_STATUS(storage_truncate(p, 50), STI_OK);
    CONFORM_STATUS(storage_sync(p, &synced), STI_OK);
    CONFORM_EQ(synced, 50);
    storage_closed(p);
    storage_stop(&fixture);
}

/* The synced end advances without a sync request, and an event reports each move. */
void storage_case_synced_events(struct conform *conform)
{
    struct fixture fixture;

    storage_start(&fixture, conform);
    static const int32_t policies[] = {STI_FLUSH_COMMIT, STI_FLUSH_INTERVAL};
    for (unsigned i = 0; i < 2; i++) {
        fixture.settings.flush_policy = policies[i];
        struct storage_part *p = storage_created(&fixture, "t");

        for (int round = 1; round <= 20; round++) {
            CONFORM_STATUS(storage_append_like(p, round - 1, 1, 900, 1, 1, 0), STI_OK);
            conform_step("waiting for the synced end %d under policy %s", round,
                         i == 0 ? "commit" : "interval");

            while (atomic_load(&p->synced) < round) {
                struct timespec span = {.tv_nsec = 1000000};
                (void)nanosleep(&span, NULL); /* the timeout of the case ends this loop */
            }

            CONFORM_EQ(atomic_load(&p->synced), round);
            CONFORM_CHECK(storage_state(p).synced_end >= round);
        }

        storage_closed(p);
        CONFORM_STATUS(storage_remove(&fixture, "t"), STI_OK);
    }

    storage_stop(&fixture);
}

/* Append and wait to be killed. */
static void leave_unsynced(void *arg, int fd)
{
    struct fixture *fixture = arg;

    storage_start(fixture, fixture->conform);
    struct storage_part *p = storage_created(fixture, "t");
    CONFORM_STATUS(storage_append_like(p, 0, 2, 900, 1, 5, 0), STI_OK);
    CONFORM_CHECK(write(fd, "", 1) == 1);
    (void)pause();
}

void storage_case_opened_synced(struct conform *conform)
{
    static const int32_t policies[] = {STI_FLUSH_COMMIT, STI_FLUSH_INTERVAL};
    for (unsigned i = 0; i < 2; i++) {
        struct fixture fixture = {.conform = conform};
        char byte;
        int fd;
        pid_t pid = conform_fork(leave_unsynced, &fixture, &fd);
        ssize_t n = read(fd, &byte, 1);

        conform_kill(pid);
        CONFORM_CHECK(n == 1 && close(fd) == 0);
        storage_start(&fixture, conform);
        fixture.settings.flush_policy = policies[i];

        struct storage_part *p = storage_opened(&fixture, "t");
        CONFORM_EQ(p->opened.written_end, 10);
        conform_step("waiting for the synced end after an open under policy %s, without an append",
                     i == 0 ? "commit" : "interval");

        while (storage_state(p).synced_end < 10) {
            struct timespec span = {.tv_nsec = 1000000};
            (void)nanosleep(&span, NULL); /* the timeout of the case ends this loop */
        }

        storage_closed(p);
        CONFORM_STATUS(storage_remove(&fixture, "t"), STI_OK);
        storage_stop(&fixture);
    }
}

/* The engine must create files only in its own folder, and not elsewhere in the data folder. */
void storage_case_own_folder(struct conform *conform)
{
    static const char *const kernels[] = {".", "..", "identity", "lock", "last-end"};
    struct fixture fixture;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");
    CONFORM_STATUS(storage_append_like(p, 0, 1, 900, 1, 50, 0), STI_OK);
    storage_closed(p);

    DIR *dir = opendir(conform->data_dir);
    CONFORM_CHECK(dir != NULL);

    for (const struct dirent *entry; (entry = readdir(dir)) != NULL;) {
        bool known = strcmp(entry->d_name, strrchr(conform->instance_dir, '/') + 1) == 0 ||
                     strncmp(entry->d_name, "with", 4) == 0; /* folders of other plugins */
        for (unsigned i = 0; i < countof(kernels); i++) {
            known = known || strcmp(entry->d_name, kernels[i]) == 0;
        }
        CONFORM_EXPECT(known, "%s/%s is not below the folder of the instance", conform->data_dir,
                       entry->d_name);
    }

    (void)closedir(dir);
    storage_stop(&fixture);
}

/* ---- blobs ---------------------------------------------------------------------------------- */

static void check_blob(struct storage_part *p, const char *name, uint8_t byte, size_t want_len)
{
    void *data;
    size_t len;

    CONFORM_STATUS(storage_blob_get(p, name, &data, &len), STI_OK);
    CONFORM_EXPECT(len == want_len, "blob %s has %zu bytes, expected %zu", name, len, want_len);

    for (size_t i = 0; i < len; i++) {
        CONFORM_EXPECT(((const uint8_t *)data)[i] == (uint8_t)(byte + i % 251),
                       "byte %zu of blob %s is wrong", i, name);
    }
    free(data);
}

static void put_blob(struct storage_part *p, const char *name, uint8_t byte, size_t len)
{
    uint8_t *data = xmalloc(len + 1);

    for (size_t i = 0; i < len; i++) {
        data[i] = (uint8_t)(byte + i % 251);
    }

    CONFORM_STATUS(storage_blob_put(p, name, data, len), STI_OK);
    memset(data, 0xdd, len);
    free(data);
}

void storage_case_blobs(struct conform *conform)
{
    struct fixture fixture;
    void *data;
    size_t len;
    char longest[66];
    static const char *const bad[] = {"", "a/b", "../a", "A", "a b", "a_b"};

    memset(longest, 'z', 65);
    longest[65] = '\0';
    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t"), *q = storage_created(&fixture, "u");
    CONFORM_STATUS(storage_blob_get(p, "leader-epoch-checkpoint", &data, &len), STI_E_NOT_FOUND);

    static const size_t lens[] = {10, 100000, 1, 0, 4096, 3, 1 << 20, 17};
    for (unsigned i = 0; i < countof(lens); i++) {
        put_blob(p, "leader-epoch-checkpoint", (uint8_t)i, lens[i]);
        check_blob(p, "leader-epoch-checkpoint", (uint8_t)i, lens[i]);
    }

    put_blob(p, longest + 1, 9, 50);
    put_blob(p, "00000000000000000042.snapshot", 8, 60);
    check_blob(p, longest + 1, 9, 50);
    check_blob(p, "leader-epoch-checkpoint", 7, 17);

    CONFORM_STATUS(storage_blob_get(q, "leader-epoch-checkpoint", &data, &len), STI_E_NOT_FOUND);
    for (unsigned i = 0; i < countof(bad); i++) {
        CONFORM_STATUS(storage_blob_put(p, bad[i], "x", 1), STI_E_INVALID_ARGUMENT);
        CONFORM_STATUS(storage_blob_get(p, bad[i], &data, &len), STI_E_INVALID_ARGUMENT);
    }

    CONFORM_STATUS(storage_blob_put(p, longest, "x", 1), STI_E_INVALID_ARGUMENT);

    /* Changes of the log must not affect the blobs. */
    CONFORM_STATUS(storage_append_like(p, 0, 1, 900, 1, 60, 0), STI_OK);
    CONFORM_STATUS(storage_trim(p, 40), STI_OK);
    CONFORM_STATUS(storage_truncate(p, 50), STI_OK);
    CONFORM_EQ(storage_state(p).bytes % 900, 0);
    check_blob(p, "leader-epoch-checkpoint", 7, 17);

    storage_closed(p);
    storage_closed(q);
    p = storage_opened(&fixture, "t");
    check_blob(p, "00000000000000000042.snapshot", 8, 60);

    storage_closed(p);
    if (storage_durable(&fixture)) {
        storage_restart(&fixture);
        p = storage_opened(&fixture, "t");
        check_blob(p, "leader-epoch-checkpoint", 7, 17);
        check_blob(p, longest + 1, 9, 50);
        storage_closed(p);
    }

    storage_stop(&fixture);
}

/* ---- figures -------------------------------------------------------------------------------- */

void storage_case_usage(struct conform *conform)
{
    struct fixture fixture;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");

    for (int i = 1; i <= 30; i++) {
        CONFORM_STATUS(storage_append_like(p, (i - 1) * 4, 1, 1500, 1, 4, 0), STI_OK);
        struct sti_storage_usage usage = storage_usage(p);
        CONFORM_EQ(usage.bytes, i * 6000);
        CONFORM_EQ(usage.bytes, storage_state(p).bytes);
    }

    CONFORM_STATUS(storage_trim(p, 120), STI_OK);
    CONFORM_EQ(storage_usage(p).bytes, 0);
    storage_closed(p);
    storage_stop(&fixture);
}

struct space_call {
    struct fixture *fixture;
    struct sti_storage_space space;
    struct sti_err err;
    int rc;
};

static void space_run(void *arg)
{
    struct space_call *call = arg;
    call->rc = call->fixture->api->space(call->fixture->self, &call->space, &call->err);
}

static struct sti_storage_space space_of(struct fixture *fixture)
{
    struct space_call call = {.fixture = fixture, .space = {.struct_size = sizeof call.space}};
    storage_run(fixture, NULL, space_run, &call);
    CONFORM_STATUS(call.rc, STI_OK);
    CONFORM_CHECK(call.space.total_bytes > 0 && call.space.free_bytes <= call.space.total_bytes);
    return call.space;
}

/* Ask for each result with a struct that ends before its last field, as an older caller would. */
static void short_results_run(void *arg)
{
    struct storage_part *p = arg;
    const struct sti_storage *api = p->fixture->api;
    struct sti_storage_state state = {.struct_size =
                                          offsetof(struct sti_storage_state, truncated_bytes),
                                      .truncated_bytes = UINT64_MAX};
    struct sti_storage_usage usage = {.struct_size = offsetof(struct sti_storage_usage, maps),
                                      .maps = UINT64_MAX};
    struct sti_storage_space space = {.struct_size = offsetof(struct sti_storage_space, free_bytes),
                                      .free_bytes = UINT64_MAX};

    api->state(p->part, &state);
    api->usage(p->part, &usage);

    if (STI_IFACE_HAS(api, space)) {
        CONFORM_STATUS(api->space(p->fixture->self, &space, NULL), STI_OK);
    }

    CONFORM_EXPECT(state.truncated_bytes == UINT64_MAX, "`state` writes beyond struct_size");
    CONFORM_EXPECT(usage.maps == UINT64_MAX, "`usage` writes beyond struct_size");
    CONFORM_EXPECT(space.free_bytes == UINT64_MAX, "`space` writes beyond struct_size");

    CONFORM_EQ(state.struct_size, offsetof(struct sti_storage_state, truncated_bytes));
    CONFORM_EQ(state.last_epoch, -1);
}

void storage_case_result_size(struct conform *conform)
{
    struct fixture fixture;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");
    storage_run(&fixture, NULL, short_results_run, p);
    storage_closed(p);
    storage_stop(&fixture);
}

void storage_case_space(struct conform *conform)
{
    struct fixture fixture;

    storage_start(&fixture, conform);
    if (!STI_IFACE_HAS(fixture.api, space)) {
        conform_skip("the plugin does not tell its space");
    }

    (void)space_of(&fixture);
    struct storage_part *p = storage_created(&fixture, "t");

    for (int i = 0; i < 40; i++) {
        CONFORM_STATUS(storage_append_like(p, (int64_t)i * 8, 1, 8000, 1, 8, 0), STI_OK);
        (void)space_of(&fixture);
    }

    storage_closed(p);
    (void)space_of(&fixture);
    storage_stop(&fixture);
}

/* ---- threads of calls ----------------------------------------------------------------------- */

struct plug {
    struct sti_task task; /* must be the first member */
    pthread_mutex_t *mu;
    pthread_cond_t *cond;
    unsigned *waiting;
    bool *open;
};

static void plug_run(struct sti_task *task)
{
    struct plug *plug = (struct plug *)(void *)task;

    pthread_mutex_lock(plug->mu);
    (*plug->waiting)++;
    pthread_cond_broadcast(plug->cond);

    while (!*plug->open) {
        pthread_cond_wait(plug->cond, plug->mu);
    }

    (*plug->waiting)--;
    pthread_cond_broadcast(plug->cond);
    pthread_mutex_unlock(plug->mu);
}

/* Non-blocking reads and `state` work while every executor thread is busy. */
void storage_case_no_wait_needs_nobody(struct conform *conform)
{
    enum { PLUGS = CONFORM_THREADS };
    struct fixture fixture;
    struct storage_read read;
    pthread_mutex_t mu = PTHREAD_MUTEX_INITIALIZER;
    pthread_cond_t cond = PTHREAD_COND_INITIALIZER;
    unsigned waiting = 0;
    bool open = false;
    struct plug plugs[PLUGS];
    storage_start(&fixture, conform);

    struct storage_part *p = storage_created(&fixture, "t");
    CONFORM_STATUS(storage_append_like(p, 0, 1, 900, 1, 60, 0), STI_OK);
    storage_settle(&fixture);

    for (unsigned i = 0; i < PLUGS; i++) {
        plugs[i] = (struct plug){
            .task.run = plug_run, .mu = &mu, .cond = &cond, .waiting = &waiting, .open = &open};
        conform->host->post(conform->host->ctx, &plugs[i].task);
    }

    pthread_mutex_lock(&mu);
    while (waiting < PLUGS) {
        pthread_cond_wait(&cond, &mu);
    }
    pthread_mutex_unlock(&mu);

    conform_step("a read without waiting while the executor is busy");
    for (int64_t offset = 0; offset < 60; offset++) {
        int rc = storage_read(p, offset, 60, 5000, STI_READ_MEMORY | STI_READ_NO_WAIT, &read);
        CONFORM_CHECK(rc == STI_OK || rc == STI_E_WOULD_BLOCK);
        if (rc == STI_OK) {
            (void)storage_walk(&read, offset);
            storage_release(&read);
        }
        CONFORM_EQ(storage_state(p).written_end, 60);
    }

    conform_step("ending");

    pthread_mutex_lock(&mu);
    open = true;
    pthread_cond_broadcast(&cond);

    while (waiting > 0) {
        pthread_cond_wait(&cond, &mu);
    }
    pthread_mutex_unlock(&mu);

    storage_closed(p);
    storage_stop(&fixture);
}

/* ---- many ----------------------------------------------------------------------------------- */

void storage_case_many_partitions(struct conform *conform)
{
    enum { COUNT = 300 };
    struct fixture fixture;
    static struct storage_part *parts[COUNT];
    storage_start(&fixture, conform);

    for (int i = 0; i < COUNT; i++) {
        CONFORM_STATUS(storage_open_id(&fixture, "many", i, 1, STI_STORAGE_CREATE, &parts[i]),
                       STI_OK);
    }

    for (int round = 0; round < 3; round++) {
        for (int i = 0; i < COUNT; i++) {
            CONFORM_STATUS(storage_append_like(parts[i], round * 2, 2, 200 + (uint32_t)i, i, 1, i),
                           STI_OK);
        }
    }

    for (int i = 0; i < COUNT; i++) {
        CONFORM_EQ(storage_read_all(parts[i], 0, 6), 3 * (200 + i));
        CONFORM_EQ(storage_state(parts[i]).last_epoch, i);
    }

    for (int i = 0; i < COUNT; i++) {
        storage_closed(parts[i]);
    }
    storage_stop(&fixture);
}
