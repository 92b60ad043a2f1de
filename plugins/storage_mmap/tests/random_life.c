/* random_life.c -- the program that test_power_cuts.py runs below the fault layer.
 *
 *     random_life live FOLDER SEED   change some logs at random, and end without a stop
 *     random_life show FOLDER        print what the logs have: "PARTITION STATUS FLAGS START END IDS"
 *
 * Each batch has one record, and its timestamp is its ID. A life writes a line to FOLDER/history
 * before each change and after each promise, so the fault layer puts them in order with its calls.
 * test_power_cuts.py has their meanings.
 */
#include "storage_fixture.h"

#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "journal.h"

enum { PARTS = 3, STEPS = 120, SEGMENT_BYTES = 6000, OFFSETS_MAX = 4096 };

static struct log {
    const char *topic;
    struct fixture fx; /* a copy, so that the events name the partition */
    struct sti_storage_partition *part;
    int32_t epoch;
    int64_t ids[OFFSETS_MAX];
    int32_t epochs[OFFSETS_MAX];
} logs[PARTS] = {{.topic = "a"}, {.topic = "b"}, {.topic = "c"}};

static struct fixture fx;
static int history_fd = -1;
static uint64_t seed;
static int64_t next_id = 1;

static uint32_t below(uint32_t limit)
{
    seed = seed * UINT64_C(6364136223846793005) + UINT64_C(1442695040888963407);
    return (uint32_t)(seed >> 33) % limit;
}

static void note(const char *what, const struct log *log, int64_t a, int64_t b, int64_t c)
{
    char line[100];
    int len = snprintf(line, sizeof line, "%s %s %" PRId64 " %" PRId64 " %" PRId64 "\n", what,
                       log->topic, a, b, c);
    assert_int_equal(write(history_fd, line, (size_t)len), len);
}

static void on_synced(void *ctx, int64_t end)
{
    note("synced", STI_CONTAINER_OF(ctx, struct log, fx), end, 0, 0);
}

static struct sti_storage_state state_of(const struct log *log)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    fx.api->state(log->part, &state);
    return state;
}

/* An open may have undone a truncation. */
static int on_found(void *arg, const struct sti_batch_header *header)
{
    struct log *log = arg;

    log->ids[header->base_offset] = header->max_timestamp;
    log->epochs[header->base_offset] = header->leader_epoch;
    note("found", log, header->base_offset, header->max_timestamp, 0);
    return 0;
}

static void open_log(struct log *log, uint32_t flags)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    int rc = fixture_open(&log->fx, log->topic, flags, &log->part, &state);

    assert_int_not_equal(rc, STI_E_DATA_LOSS);
    if (rc == STI_OK && state.log_start < state.written_end) {
        assert_int_equal(
            fx.api->headers(log->part, state.log_start, INT64_MAX, on_found, log, NULL), STI_OK);
    }
    if (rc == STI_OK) {
        note("opened", log, state.log_start, state.written_end, state.synced_end);
    }
}

static void close_log(struct log *log, bool syncs)
{
    int rc = syncs ? fx.api->close(log->part, NULL) : fx.api->discard(log->part, NULL);
    log->part = NULL;
    if (syncs && rc == STI_OK) {
        note("settled", log, 0, 0, 0);
    }
}

static void append(struct log *log, size_t payload, uint32_t count)
{
    int64_t offset = state_of(log).written_end;
    assert_true(offset + count < OFFSETS_MAX);

    for (uint32_t i = 0; i < count; i++) {
        log->ids[offset + i] = next_id + i;
        log->epochs[offset + i] = log->epoch;
    }

    note("append", log, offset, next_id, count);
    int rc = fixture_append_epoch(&log->fx, log->part, offset, 1, payload, next_id, count,
                                  log->epoch, NULL);
    next_id += count;

    if (rc != STI_OK) {
        note("undone", log, offset, 0, 0);
    }
}

static void sync_log(struct log *log)
{
    int64_t end;
    if (fixture_sync(&log->fx, log->part, &end) == STI_OK) {
        note("synced", log, end, 0, 0);
        note("settled", log, 0, 0, 0);
    }
}

/* Half of the truncations keep the epoch, so that old and new batches fit each other. */
static void truncate_log(struct log *log)
{
    struct sti_storage_state state = state_of(log);
    int64_t offset = state.written_end - 1 - below(below(4) == 0 ? 20 : 3);
    if (offset < state.log_start) {
        return;
    }

    note("cutting", log, offset, 0, 0);
    if (fx.api->truncate(log->part, offset, NULL) == STI_OK) {
        note("cut", log, offset, 0, 0);
        log->epoch += (int32_t)below(2);
    } else {
        close_log(log, /* syncs */ false);
    }
}

/* Rewrite the first closed segment with smaller batches, which moves all their positions. */
static void compact(struct log *log)
{
    struct sti_storage_partition *staged;
    int64_t from = state_of(log).log_start;
    int64_t to = from + 1;
    if (fx.api->stage(log->part, &from, &to, &staged, NULL) != STI_OK) {
        return;
    }

    for (int64_t at = from; at < to; at++) {
        if (fixture_append_epoch(&fx, staged, at, 1, 20, log->ids[at], 1, log->epochs[at], NULL) !=
            STI_OK) {
            (void)fx.api->close(staged, NULL);
            return;
        }
    }
    (void)fx.api->replace(log->part, staged, NULL);
}

static void trim(struct log *log)
{
    struct sti_storage_state state = state_of(log);
    int64_t start = MAX(state.synced_end - below(12), state.log_start);

    note("trim", log, start, 0, 0);
    (void)fx.api->trim(log->part, start, NULL);
}

static void reset(struct log *log)
{
    int64_t offset = state_of(log).written_end + 5;

    note("resetting", log, offset, 0, 0);
    if (fx.api->reset(log->part, offset, NULL) == STI_OK) {
        note("reset", log, offset, 0, 0);
    } else {
        close_log(log, /* syncs */ false);
    }
}

static void change_policy_and_back(struct log *log)
{
    struct sti_storage_settings settings = fx.settings;
    settings.flush_policy = STI_FLUSH_ONROLL;

    assert_int_equal(fx.api->configure(log->part, &settings, NULL), STI_OK);
    append(log, 200, 1);
    assert_int_equal(fx.api->configure(log->part, &fx.settings, NULL), STI_OK);
}

static void step(struct log *log)
{
    uint32_t what = below(100);

    if (log->part == NULL) {
        open_log(log, 0);
    } else if ((state_of(log).flags & STI_STORAGE_STATE_POISONED) != 0) {
        close_log(log, /* syncs */ true);
    } else if (what < 60) {
        append(log, 500, 1 + below(3)); /* equal sizes are the worst case for mixing two logs */
    } else if (what < 66) {
        log->fx.append_flags = 0; /* direct, like a large one */
        append(log, 500, 1 + below(3));
        log->fx.append_flags = STI_APPEND_MAY_JOURNAL;
    } else if (what < 76) {
        truncate_log(log);
    } else if (what < 79) {
        sync_log(log);
    } else if (what < 82) {
        compact(log);
    } else if (what < 85) {
        trim(log);
    } else if (what < 86) {
        reset(log);
    } else if (what < 87) {
        change_policy_and_back(log);
    } else if (what < 90) {
        close_log(log, /* syncs */ below(2) == 0);
    } else {
        (void)usleep(below(3000));
    }
}

static void start(char *folder)
{
    fixture_init_at(&fx, folder, 6);
    fixture_use_journal(&fx);
    fx.settings.segment_bytes = SEGMENT_BYTES;
    fixture_option(&fx, "scrub_bytes_per_s", 0);
    fixture_option(&fx, "reserve_bytes_max", below(2) == 0 ? 0 : 4096);
    fixture_option(&fx, "journal_bytes_max", below(2) == 0 ? 8192 : 1 << 20);
    fixture_option(&fx, "idle_close_ms", below(2) == 0 ? 10 : 3600000);
    fixture_start(&fx);

    for (int i = 0; i < PARTS; i++) {
        logs[i].fx.api = fx.api;
        logs[i].fx.self = fx.self;
        logs[i].fx.settings = fx.settings;
        logs[i].fx.append_flags = fx.append_flags;
        logs[i].fx.events.struct_size = sizeof fx.events;
    }
}

static void live(const char *folder)
{
    char path[PATH_MAX];
    (void)snprintf(path, sizeof path, "%s/history", folder);
    history_fd = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0640);
    assert_true(history_fd >= 0);

    for (int i = 0; i < PARTS; i++) {
        logs[i].fx.events.synced = on_synced;
        open_log(&logs[i], STI_STORAGE_CREATE);
    }
    for (int i = 0; i < STEPS; i++) {
        step(&logs[below(PARTS)]);
    }
}

static int print_id(void *arg, const struct sti_batch_header *header)
{
    (void)arg;
    printf(" %" PRId64, header->max_timestamp);
    return 0;
}

static void show(void)
{
    for (struct log *log = logs; log < logs + PARTS; log++) {
        struct sti_storage_state state = {.struct_size = sizeof state};
        int rc = fixture_open(&log->fx, log->topic, 0, &log->part, &state);
        printf("%s %s %" PRIu32 " %" PRId64 " %" PRId64, log->topic, sti_status_name(rc),
               state.flags, state.log_start, state.written_end);

        if (rc == STI_OK && state.log_start < state.written_end) {
            assert_int_equal(
                fx.api->headers(log->part, state.log_start, INT64_MAX, print_id, NULL, NULL),
                STI_OK);
        }
        printf("\n");
    }
}

int main(int argc, char **argv)
{
    bool lives = argc == 4 && strcmp(argv[1], "live") == 0;
    if (!lives && (argc != 3 || strcmp(argv[1], "show") != 0)) {
        return 2;
    }

    seed = lives ? strtoull(argv[3], NULL, 10) : 0;
    start(argv[2]);
    if (lives) {
        live(argv[2]);
    } else {
        show();
    }

    (void)fflush(stdout);
    _exit(0);
}
