/* tombstones.c -- finds the keys that a compacted source has deleted, and that its copy still has.
 *
 * Compaction removes a tombstone after delete.retention.ms. A mirror that pauses or lags for that
 * long sees only a gap, and the copy would keep the key for ever. But gaps are common, and mostly
 * harmless. So such a gap only raises a doubt, and the keys of both logs are then compared: each key
 * that has a value in the copy must have some record in the source.
 *
 * The comparison comes before the gap is copied, so that a mirror which is killed doubts again. If
 * it finds tombstones that are not copied yet, they can still vanish, and a later gap repeats it.
 * It runs on the main thread. Other partitions go on copying, but none starts meanwhile.
 */
#include "lib/base/siphash.h"
#include "mirror.h"

enum {
    KEYS_MAX = 1 << 21,   /* 48 MB; more keys take several passes */
    PAUSE_MIN_MS = 60000, /* between two comparisons of a partition */
    PAUSE_FACTOR = 20     /* and as a multiple of their duration */
};

/* The newest record of a key in the copy. */
struct key {
    uint64_t hash;
    int64_t offset;
    bool is_deleted, is_in_source;
};

/* One pass over both logs. It covers the keys with a hash from `low` to `high`. */
struct pass {
    uint64_t low, high;
    struct key *keys;
    size_t count, capacity;
    bool has_waiting_tombstone; /* the source deletes one of these keys after the end of the copy */
};

struct verdict {
    uint64_t stale_count;
    int64_t stale_offset; /* of one such key */
    bool has_waiting_tombstone;
};

/* ---- the comparison -------------------------------------------------------------------------- */

static int by_hash(const void *a, const void *b)
{
    const struct key *x = a, *y = b;
    return (x->hash > y->hash) - (x->hash < y->hash);
}

/* Sort the keys, and keep the newest record of each. */
static void keys_merge(struct pass *pass)
{
    size_t count = 0;

    qsort(pass->keys, pass->count, sizeof *pass->keys, by_hash);
    for (size_t i = 0; i < pass->count; i++) {
        const struct key key = pass->keys[i];
        if (count == 0 || pass->keys[count - 1].hash != key.hash) {
            pass->keys[count++] = key;
        } else if (key.offset > pass->keys[count - 1].offset) {
            pass->keys[count - 1] = key;
        }
    }
    pass->count = count;
}

/* Free half of the table. At its limit, the higher hashes are left to the next pass. */
static void room_make(struct pass *pass)
{
    keys_merge(pass);
    if (pass->count <= pass->capacity / 2) {
        return;
    }

    if (pass->capacity < KEYS_MAX) {
        pass->capacity *= 2;
        pass->keys = must(reallocarray(pass->keys, pass->capacity, sizeof *pass->keys));
    } else {
        pass->count = pass->capacity / 2;
        pass->high = pass->keys[pass->count - 1].hash;
    }
}

static struct key key_of(const struct sti_record *record)
{
    return (struct key){.hash = siphash_slot(0, record->key, record->key_len),
                        .offset = record->offset,
                        .is_deleted = record->value == NULL};
}

static bool on_copy_record(void *ctx, const struct sti_record *record)
{
    struct pass *pass = ctx;
    if (record->key == NULL) {
        return true;
    }

    if (pass->count == pass->capacity) {
        room_make(pass);
    }

    const struct key key = key_of(record);
    if (key.hash >= pass->low && key.hash <= pass->high) {
        pass->keys[pass->count++] = key;
    }
    return true;
}

static bool on_source_record(void *ctx, const struct sti_record *record)
{
    struct pass *pass = ctx;
    if (record->key == NULL) {
        return true;
    }

    const struct key key = key_of(record);
    struct key *copied = bsearch(&key, pass->keys, pass->count, sizeof key, by_hash);
    if (copied != NULL) {
        copied->is_in_source = true;
        pass->has_waiting_tombstone |= key.is_deleted && key.offset > copied->offset;
    }
    return true;
}

static int pass_run(const struct mirror *m, const struct partition *part, rd_kafka_t *reader,
                    struct pass *pass, struct verdict *verdict, struct sti_err *err)
{
    const char *name = part->topic->name;
    struct scan copy = {name, part->index, STI_START_BEGINNING, on_copy_record, pass};
    struct scan source = {name, part->index, RD_KAFKA_OFFSET_BEGINNING, on_source_record, pass};
    int64_t start = 0, end = 0;

    int rc = target_scan(m, &copy, part->end, err);
    keys_merge(pass);
    if (rc == STI_OK) {
        rc = source_scan(m, reader, &source, err);
    }
    if (rc == STI_OK && part->topic->deletes) {
        rc = source_error(rd_kafka_query_watermark_offsets(reader, name, part->index, &start, &end,
                                                           source_timeout_ms(m)),
                          name, err);
    }

    /* Below the start of the source, retention has taken the key. The copy follows that. */
    for (size_t i = 0; rc == STI_OK && i < pass->count; i++) {
        const struct key *key = &pass->keys[i];
        if (!key->is_deleted && !key->is_in_source && key->offset >= start) {
            verdict->stale_count++;
            verdict->stale_offset = key->offset;
        }
    }
    verdict->has_waiting_tombstone |= pass->has_waiting_tombstone;
    return rc;
}

/* Call it without state_lock, while the partition is stopped. */
static int keys_compare(const struct mirror *m, const struct partition *part,
                        struct verdict *verdict, struct sti_err *err)
{
    struct pass pass = {.high = UINT64_MAX, .capacity = 1024};
    rd_kafka_t *reader = NULL;

    *verdict = (struct verdict){0};
    int rc = source_reader_new(&m->source, &reader, err);
    if (rc != STI_OK) {
        return rc;
    }

    pass.keys = must(calloc(pass.capacity, sizeof *pass.keys));
    do {
        pass.count = 0;
        pass.high = UINT64_MAX;
        rc = pass_run(m, part, reader, &pass, verdict, err);
        pass.low = pass.high + 1;
    } while (rc == STI_OK && pass.high < UINT64_MAX);

    free(pass.keys);
    rd_kafka_destroy(reader);
    return rc;
}

/* ---- when to compare ------------------------------------------------------------------------- */

bool tombstones_note_gap(const struct mirror *m, struct partition *part)
{
    struct deletions *deletions = &part->deletions;
    bool has_keys = part->topic->compacts && part->newest.offset >= 0;
    bool is_beyond_goal =
        m->options.until_end && !m->options.finish && part->end >= part->first_end;

    if (!has_keys || is_beyond_goal ||
        now_ms() - deletions->followed_ms < part->topic->tombstone_ms) {
        return false;
    }

    deletions->are_in_doubt = true;
    return now_ms() >= deletions->allowed_ms;
}

bool tombstones_are_due(const struct mirror *m, const struct partition *part)
{
    const struct options *options = &m->options;
    bool ends = options->finish ? partition_lag(part) == 0
                                : options->until_end && part->acked >= part->first_end;
    return part->deletions.are_in_doubt && (ends || now_ms() >= part->deletions.allowed_ms);
}

/* An earlier run has copied the newest record, so it has not stopped before that was written. */
static int64_t followed_estimate(const struct partition *part)
{
    if (part->newest.offset < 0) {
        return now_ms();
    }

    int64_t wall_ms = timespec_now_ms(CLOCK_REALTIME);
    int64_t written_ms = part->newest.timestamp;
    bool is_plausible = written_ms >= 0 && written_ms <= wall_ms + PAUSE_MIN_MS;
    return now_ms() - (is_plausible ? MAX(wall_ms - written_ms, 0) : wall_ms);
}

int tombstones_check(struct mirror *m, struct partition *part, struct sti_err *err)
{
    struct deletions *deletions = &part->deletions;
    if (!part->has_run) {
        *deletions = (struct deletions){.followed_ms = followed_estimate(part)};
    }
    if (part->source_start > part->end) {
        (void)tombstones_note_gap(m, part);
    }
    if (!tombstones_are_due(m, part)) {
        return STI_OK;
    }

    const char *name = part->topic->name;
    int64_t began_ms = now_ms();
    struct verdict verdict;

    report_line("%s-%d: comparing the keys, because the source may have removed tombstones", name,
                part->index);
    state_unlock();
    int rc = keys_compare(m, part, &verdict, err);
    if (rc == STI_OK && verdict.stale_count > 0) { /* the copy may have been compacted meanwhile */
        rc = keys_compare(m, part, &verdict, err);
    }
    state_lock();

    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "compare the keys of %.80s-%d", name, part->index);
    }

    if (verdict.stale_count > 0) {
        rc = sti_err_set(err, STI_E_DATA_LOSS,
                         "%.50s-%d: the copy has missed tombstones, and keeps deleted keys (%llu, "
                         "such as that of offset %lld)%s",
                         name, part->index, (unsigned long long)verdict.stale_count,
                         (long long)verdict.stale_offset,
                         m->options.allow_gaps
                             ? ""
                             : ": delete the copy to start over, or keep them with --allow-gaps");
        if (!m->options.allow_gaps) {
            part->topic->diverged = true;
            return rc;
        }
        report_line("warning: %s", err->msg);
    }

    deletions->are_in_doubt = false;
    deletions->allowed_ms = now_ms() + MAX(PAUSE_FACTOR * (now_ms() - began_ms), PAUSE_MIN_MS);
    if (!verdict.has_waiting_tombstone) {
        deletions->followed_ms = began_ms;
    }
    return STI_OK;
}
