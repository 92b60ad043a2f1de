/* journal_pace.c -- fits the journal to the speed of its disk: which appends it takes, and when it
 * writes the next frame. See journal.h.
 *
 * A frame takes one round trip of the disk, but its bytes are written twice. A sync of a segment
 * writes them once, but takes about three round trips on a file system with a journal of its own.
 * So such syncs are faster only if enough bytes wait, in all partitions together, to keep the disk
 * busy for that long. The appends of a partition are then direct if its share is worth a sync. The
 * durations of the frames tell both the round trip and the bandwidth.
 *
 * Writers that wait for a frame come back soon after it. Without a pause they would just miss the
 * next frame, and a producer's window would be split between two syncs for ever. So the next frame
 * waits for as many bytes as the last one had, for at most half a sync. Writers with a rate of
 * their own never fulfil that, and after each such miss the pause is tried only half as often.
 */
#include "journal.h"

enum {
    BUSY_ROUND_TRIPS = 4,                         /* the waiting bytes of a busy disk take these */
    OWN_SYNC_BYTES = 2 * SEGLOG_SMALL_APPEND_MAX, /* smaller syncs would use up its IOPS first */
    ROUND_TRIP_BYTES_MIN = OWN_SYNC_BYTES,        /* also before the first measurement */
    ROUND_TRIP_BYTES_MAX = SEGLOG_FRAME_BYTES_MAX / BUSY_ROUND_TRIPS,
    DECAY = 16,            /* a maximum loses this part with each sample */
    EAGER_BYTES = 1 << 20, /* a frame of this size waits for nothing */
    GATHER_US_MIN = 100,   /* a shorter pause is not worth a timer */
    GATHER_US_MAX = 2000,
    SHORT_DIVISOR = 8, /* the other pauses take this part of a sync */
    MISSES_MAX = 8,
    BUSY_US = 1000000 /* a partition remembers a busy disk for this long */
};

static uint32_t round_trip_bytes(const struct seglog_pace *pace)
{
    return MAX(atomic_load(&pace->round_trip_bytes), (uint32_t)ROUND_TRIP_BYTES_MIN);
}

/* ---- the journal or the segment ------------------------------------------------------------ */

void seglog_pace_count_waiting(struct sti_storage_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    uint32_t bytes = 0;

    if (part->settings.flush_policy == STI_FLUSH_COMMIT && !part->closing && !part->poisoned) {
        const struct seglog_segment *seg = seglog_segment_active(part);
        bytes = seg->size - MIN(seg->size, MAX(seg->synced_size, seg->journaled_size));
    }

    if (bytes != part->member.waiting_bytes) {
        atomic_fetch_add(&part->store->journal->pace.waiting_bytes,
                         (int64_t)bytes - part->member.waiting_bytes);
        part->member.waiting_bytes = bytes;
    }
}

bool seglog_pace_is_worth_two_writes(struct sti_storage_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct seglog_pace *pace = &part->store->journal->pace;
    struct seglog_member *member = &part->member;

    /* With an interval, bytes wait by choice, and more syncs would defeat its purpose. */
    bool is_busy =
        part->store->conf->journal_interval_ms == 0 &&
        atomic_load(&pace->waiting_bytes) > (int64_t)BUSY_ROUND_TRIPS * round_trip_bytes(pace);

    if (!is_busy && member->busy_bytes == 0) {
        return true;
    }

    /* A maximum keeps the partition from changing sides after each sync. It ends with the burst. */
    uint64_t now_us = sti_now_us(part->store->host);
    uint32_t kept = now_us < member->busy_until_us ? member->busy_bytes : 0;
    member->busy_bytes = MAX(kept - kept / DECAY, is_busy ? member->waiting_bytes : 0);
    member->busy_until_us = is_busy ? now_us + BUSY_US : member->busy_until_us;
    return member->busy_bytes <= OWN_SYNC_BYTES;
}

/* ---- the time of the next frame ------------------------------------------------------------ */

/* Other writes can only slow a frame down, so the fastest recent ones describe the disk. */
static void measure_disk(struct seglog_pace *pace, uint32_t len, uint64_t took_us)
{
    bool is_small = len <= SEGLOG_SMALL_APPEND_MAX;

    if (pace->round_trip_us == 0 || took_us < pace->round_trip_us) {
        pace->round_trip_us = MAX(took_us, UINT64_C(1));
    } else if (is_small) {
        pace->round_trip_us += MIN(took_us - pace->round_trip_us, pace->round_trip_us) / DECAY;
    }

    /* A transfer that is too short to measure gives only a lower bound. */
    uint64_t round_trip_us = pace->round_trip_us;
    uint64_t transfer_us = took_us - MIN(took_us, round_trip_us);
    bool is_bound = is_small || transfer_us <= round_trip_us;
    uint64_t bytes = len * round_trip_us / MAX(transfer_us, round_trip_us);

    uint32_t old = atomic_load(&pace->round_trip_bytes);
    atomic_store(&pace->round_trip_bytes, MAX((uint32_t)MIN(bytes, (uint64_t)ROUND_TRIP_BYTES_MAX),
                                              is_bound ? old : old - old / DECAY));
}

/* Apply journal_interval_ms. Each frame uses one interval of the time that has passed, of which the
 * last few are saved. */
static void keep_interval(struct seglog_pace *pace, const struct seglog_store *store,
                          uint64_t begin_us)
{
    int64_t interval = store->conf->journal_interval_ms * 1000, begin = (int64_t)begin_us;
    int64_t earliest = begin - store->conf->journal_burst_syncs * interval;
    int64_t used = pace->used_us != 0 ? MAX(pace->used_us, earliest) : earliest;
    pace->used_us = MIN(used, begin) + interval;

    /* The last writes of a shutdown must not time out. */
    const struct sti_host *host = store->host;
    bool waits = interval > 0 && host->node_state(host->ctx) != STI_NODE_DRAINING;
    pace->next_us = waits && pace->used_us > begin ? (uint64_t)pace->used_us : 0;
}

/* Let the open frame wait for the writers of `synced`. */
static void gather(struct seglog_pace *pace, const struct seglog_frame *synced,
                   const struct seglog_frame *open, uint64_t took_us, uint64_t end_us)
{
    if (pace->wanted_len != 0) {
        pace->misses = synced->len >= pace->wanted_len ? 0 : MIN(pace->misses + 1, MISSES_MAX);
        pace->skips = (1u << pace->misses) - 1;
    } else if (pace->skips > 0) {
        pace->skips--;
    }
    pace->wanted_len = 0;

    if (synced->append_count + open->append_count <= 1) {
        return;
    }

    /* The next requests may be a little smaller. A larger frame would leave the disk idle. */
    uint32_t wanted_len = open->len + synced->len - synced->len / DECAY;
    bool tries =
        pace->skips == 0 && pace->next_us <= end_us && wanted_len <= round_trip_bytes(pace);

    uint64_t pause_us = MIN(took_us / (tries ? 2 : SHORT_DIVISOR), (uint64_t)GATHER_US_MAX);
    if (pause_us >= GATHER_US_MIN) {
        pace->next_us = MAX(pace->next_us, end_us + pause_us);
        pace->wanted_len = tries ? wanted_len : 0;
    }
}

void seglog_pace_synced(struct seglog_journal *journal, const struct seglog_frame *synced,
                        const struct seglog_frame *open, uint64_t begin_us, uint64_t end_us)
{
    STI_ASSERT_LOCKED(&journal->mu);

    journal->pace.synced_us = end_us;
    measure_disk(&journal->pace, synced->len, end_us - begin_us);
    keep_interval(&journal->pace, journal->store, begin_us);
    gather(&journal->pace, synced, open, end_us - begin_us, end_us);
}

bool seglog_pace_has_enough(const struct seglog_pace *pace, const struct seglog_frame *open)
{
    return open->len >= EAGER_BYTES || (pace->wanted_len != 0 && open->len >= pace->wanted_len);
}
