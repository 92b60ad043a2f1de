/* backlog.c -- lets owners take turns by bytes in the batches of a coordinator.
 *
 * Each batch is the next range of a virtual position, and gives each owner the bytes of that range.
 * An entry cannot be divided, so an owner can get beyond the range. It then misses the batches of
 * other owners until they have caught up. The writer never rests for that: a range begins no
 * earlier than the position of the owner that is furthest behind.
 *
 * A small write still waits for those in progress. So all bytes count as load, and so does each batch
 * of groups until it is stored. An owner that writes much or often waits in its pauses (decision
 * 0093). That is not enough: a tiny request can rewrite a record of 12 MiB, whose replication outlasts
 * a pause. So an owner also has a rate, in all coordinators of the node together. It applies to turns
 * that are used up, and to all turns while owners compete.
 *
 * A new coordinator must replay all that is not compacted. So the rate also applies to all turns in a
 * partition whose log is too long. While its compaction is overdue, the rate is lower.
 */
#include "broker/journal/journal.h"

#include <string.h>
#include <sys/param.h>

#include "broker/compaction/compaction.h"
#include "lib/base/owner_key.h"

enum {
    SHARED_BYTES = 128 << 10, /* a turn, while several owners write */
    SHARED_US = 1000000,      /* that lasts this long after the writing owner has changed */
    BYTES_PER_US = 8,         /* the rate of an owner */
    OVERDUE_BYTES_PER_US = 1, /* its rate in a log whose compaction is overdue */
    LONG_FACTOR = 6,          /* with this many times the limit, a compaction is always overdue */
    WATCH_US = 500000,        /* the length of the log is checked this often */
    WATCH_BYTES = 4 << 20,    /* and after this many bytes */
    WARN_US = 10000000,       /* between two warnings about one owner */
    CREDIT_US = 4000000,      /* it may use that rate this far ahead */
    FREE_US = BRK_PERIOD_US,  /* with a smaller debt, it need not wait in pauses */
    BATCH_US = 2000           /* a batch of groups adds this, until the debt outlasts a pause */
};

static struct brk_backlog_lane *first_lane(const struct brk_backlog *backlog)
{
    return LIST_OBJECT(list_first(&backlog->due), struct brk_backlog_lane, node);
}

/* End the turn of a lane in this batch. */
static void lane_rest(struct brk_backlog *backlog, struct brk_backlog_lane *lane)
{
    list_remove(&lane->node);
    if (!list_is_empty(&lane->entries)) {
        list_push_back(&backlog->resting, &lane->node);
    }
}

/* How long a lane is beyond its rates. @param load  of its owner */
static uint64_t debt_us(const struct brk_backlog_lane *lane, const struct brk_load *load,
                        uint64_t now)
{
    uint64_t paid_us = MAX(lane->paid_us, lane->limited ? atomic_load(&load->journal_paid_us) : 0);
    return paid_us > now + CREDIT_US ? paid_us - now - CREDIT_US : 0;
}

/* How long a lane must wait for its next turn. */
static uint64_t wait_us(struct broker *broker, const struct brk_backlog_lane *lane, uint64_t now)
{
    const struct brk_load *load = brk_load_of(broker, lane->owner);
    uint64_t debt = load != NULL ? debt_us(lane, load, now) : 0;
    if (load == NULL || debt > 0) {
        return debt;
    }
    return atomic_load(&load->journal_paid_us) > now + FREE_US
               ? brk_load_pause_left_us(broker, load)
               : 0;
}

/* Count and log a write that must wait because the log is too long. */
static void report_wait(struct brk_backlog *backlog, struct brk_backlog_lane *lane,
                        const char *owner)
{
    struct broker *broker = backlog->broker;
    const struct brk_load *load = brk_load_of(broker, lane->owner);
    uint64_t now = sti_now_us(broker->host);
    if (load == NULL || debt_us(lane, load, now) == 0) {
        return;
    }
    sti_metric_add(broker->metrics.coordinator_writes_delayed, 1);
    if (now >= lane->warn_us) {
        lane->warn_us = now + WARN_US;
        sti_log(broker->host, STI_LOG_WARN, "coordinator_writes_delayed",
                "over broker.coordinator_log_bytes_max are not compacted, so the writes of this "
                "client wait: if this repeats, raise that option or broker.compaction_parallel",
                STI_F_STR("topic", backlog->topic), STI_F_INT("partition", backlog->partition),
                STI_F_STR("principal", owner));
    }
}

void brk_backlog_add(struct brk_backlog *backlog, const char *owner, struct list_node *entry)
{
    uint64_t key = owner_key(owner, strlen(owner));
    struct brk_backlog_lane *lane =
        &backlog->lanes[owner_slot(backlog->owners, BRK_JOURNAL_LANES, key)];
    lane->owner = key;
    list_push_back(&lane->entries, entry);
    if (!list_is_linked(&lane->node)) {
        list_push_back(&backlog->due, &lane->node);
    }
    if (backlog->length != BRK_LOG_SHORT) {
        report_wait(backlog, lane, owner);
    }
}

void brk_backlog_watch(struct brk_backlog *backlog, struct brk_partition *part)
{
    uint64_t max = (uint64_t)backlog->broker->partitions->conf->coordinator_log_bytes_max;
    uint64_t now = sti_now_us(backlog->broker->host);
    if (max == 0 || (now < backlog->watch_us && backlog->unwatched < WATCH_BYTES)) {
        return;
    }
    backlog->watch_us = now + WATCH_US;
    backlog->unwatched = 0;
    int64_t compacted = brk_partition_snapshot(part).compacted.end;
    bool wanted = brk_log_far_end(part, max / 2) > compacted;
    atomic_store(&part->compaction.wanted, wanted);
    bool running = atomic_load(&part->compaction.running);
    if (wanted && !running) {
        brk_ticker_schedule(&backlog->broker->compaction->ticker, now);
    }
    backlog->partition = part->index;
    if (!wanted || brk_log_far_end(part, max) <= compacted) {
        backlog->length = BRK_LOG_SHORT;
    } else if ((running || brk_compaction_is_blocked(part, max / 2)) &&
               brk_log_far_end(part, MIN(max, UINT64_MAX / LONG_FACTOR) * LONG_FACTOR) <=
                   compacted) {
        backlog->length = BRK_LOG_LONG;
    } else {
        backlog->length = BRK_LOG_OVERDUE;
    }
}

bool brk_backlog_begin(struct brk_backlog *backlog, uint64_t *due_us)
{
    struct broker *broker = backlog->broker;
    uint64_t now = sti_now_us(broker->host), lowest = UINT64_MAX;
    *due_us = BRK_NEVER;
    backlog->tag_rank = UINT64_MAX;
    list_move_all(&backlog->due, &backlog->resting);
    LIST_FOR_EACH_SAFE (lane, &backlog->due, struct brk_backlog_lane, node) {
        if (list_is_empty(&lane->entries)) {
            lane_rest(backlog, lane);
            continue;
        }
        uint64_t pause_us = wait_us(broker, lane, now);
        if (pause_us > 0) {
            lane_rest(backlog, lane);
            *due_us = MIN(*due_us, now + pause_us);
        } else {
            lowest = MIN(lowest, lane->pos);
        }
    }
    if (list_is_empty(&backlog->due)) {
        return false;
    }
    backlog->start = MAX(backlog->end, lowest);
    backlog->end =
        backlog->start + (now < backlog->shared_us ? SHARED_BYTES : BRK_JOURNAL_BATCH_BYTES);
    return true;
}

struct list_node *brk_backlog_next(struct brk_backlog *backlog)
{
    for (struct brk_backlog_lane *lane; (lane = first_lane(backlog)) != NULL;) {
        if (lane->pos < backlog->end && !list_is_empty(&lane->entries)) {
            return list_pop_front(&lane->entries);
        }
        lane_rest(backlog, lane);
    }
    return NULL;
}

/* Add a batch to the debt of an owner. @return true if it must now wait in its pauses */
static bool batch_charge(struct broker *broker, struct brk_load *load)
{
    uint64_t now = sti_now_us(broker->host), paid_us = atomic_load(&load->journal_paid_us);
    if (paid_us < now + FREE_US + BRK_PERIOD_US) {
        meter_add_debt(&load->journal_paid_us, now, BATCH_US, BRK_NEVER);
    }
    return paid_us > now + FREE_US;
}

void brk_backlog_charge_batch(struct brk_backlog *backlog)
{
    struct brk_load *load = brk_load_of(backlog->broker, first_lane(backlog)->owner);
    if (load != NULL && batch_charge(backlog->broker, load)) {
        brk_load_journaled(backlog->broker, load, (uint64_t)BATCH_US * BYTES_PER_US);
    }
}

void brk_backlog_hold(struct brk_backlog *backlog)
{
    struct brk_backlog_lane *lane = first_lane(backlog);
    struct brk_load *load = brk_load_of(backlog->broker, lane->owner);
    if (load != NULL && lane->load == NULL) {
        lane->load = load;
        lane->next_held = backlog->held;
        backlog->held = lane;
        atomic_fetch_add(&load->busy, 1);
        (void)batch_charge(backlog->broker, load);
    }
}

/* The owner with the lowest rank gets the tag of a batch. Among equals, that changes with each batch. */
static uint64_t tag_rank(const struct brk_backlog *backlog, const struct brk_load *load,
                         uint64_t owner)
{
    uint64_t busy = atomic_load(&load->paused) ? INT32_MAX : atomic_load(&load->busy);
    return busy << 32 | owner_mix(owner ^ owner_mix(backlog->end)) >> 32;
}

void brk_backlog_write(struct brk_backlog *backlog, struct sti_batch_builder *builder)
{
    uint64_t owner = first_lane(backlog)->owner;
    struct brk_load *load = brk_load_of(backlog->broker, owner);
    brk_load_write(backlog->broker, load);
    uint64_t rank = load != NULL ? tag_rank(backlog, load, owner) : UINT64_MAX;
    if (rank < backlog->tag_rank) {
        backlog->tag_rank = rank;
        sti_batch_builder_producer(builder, -1, -1, brk_load_tag(owner));
    }
}

void brk_backlog_release(struct brk_backlog *backlog)
{
    for (; backlog->held != NULL; backlog->held = backlog->held->next_held) {
        atomic_fetch_sub(&backlog->held->load->busy, 1);
        backlog->held->load = NULL;
    }
}

void brk_backlog_charge(struct brk_backlog *backlog, size_t bytes)
{
    struct broker *broker = backlog->broker;
    struct brk_backlog_lane *lane = first_lane(backlog);
    struct brk_load *load = brk_load_of(broker, lane->owner);
    uint64_t now = sti_now_us(broker->host);
    if (backlog->last != NULL && backlog->last != lane) {
        backlog->shared_us = now + SHARED_US;
    }
    backlog->last = lane;
    backlog->unwatched += bytes;
    lane->pos = MAX(lane->pos, backlog->start) + bytes;
    if (load == NULL) {
        return;
    }
    brk_load_journaled(broker, load, bytes);
    bool always = backlog->length != BRK_LOG_SHORT || brk_owners_compete(broker);
    lane->limited = always || lane->pos >= backlog->end;
    uint64_t owed = always ? bytes : lane->limited ? lane->pos - backlog->start : 0;
    if (backlog->length == BRK_LOG_OVERDUE) {
        lane->paid_us = MAX(lane->paid_us, now) + bytes / OVERDUE_BYTES_PER_US;
    }
    meter_add_debt(&load->journal_paid_us, now, owed / BYTES_PER_US, BRK_NEVER);
}
