/* pauses.c -- pauses an owner with a heavy load, so that a light owner has the node alone.
 *
 * Turns keep a request from waiting for the backlog of another owner. But each of its steps still
 * waits for a core, the disk or a replica that works on that backlog. So time is shared too
 * (decision 0093). A period has an open part, and then may have a pause. Periods follow the
 * real-time clock, so that the nodes of a cluster pause together.
 *
 * A partition is busy while it has a batch to append or acknowledge, or leads and has records above
 * its high watermark. The load of an owner is the mean number of its busy partitions and of its
 * requests at transaction coordinators. One partition can occupy a node too, so each BUSY_BYTES
 * that are appended or decompressed in a tick add one. A coordinator writes one batch at a time, so
 * the bytes of a backlog there count JOURNAL_TIMES. No request waits for the syncs of the
 * policy `interval`, so each counts as SYNC_BYTES. Tiny batches cost time too, so each adds BATCH_BYTES.
 *
 * An owner is paused if its load in the last open part was HEAVY_TIMES that of a light owner, which
 * must be light in the whole period. Its new appends, the checks of its compressed batches, the
 * syncs of its transactions and the reads for its followers then wait. The appends of a follower
 * and internal topics never wait, except for the markers that markers.c delays.
 *
 * A partition is also busy while its files are created or removed, and that work waits too. So do
 * the calls of the owner at transaction coordinators, the snapshots of producers, and the deletion
 * of old records. Each move of a log start replaces and syncs files, so it counts as TRIM_LOAD
 * partitions.
 *
 * Large batches that are in progress would take much of a pause. So would the tasks of thousands of
 * partitions, which must each run once to begin their wait. So the pause of their owner begins
 * earlier, by up to LEAD_MAX_US.
 *
 * A pause must be useful. After FREE_MISSES pauses in which a light owner did not append clearly
 * faster, it gets half as many each time, down to one in 2^RARITY_MAX periods. A commit of offsets
 * or a change of a group counts as an append of its client, also on followers. A node that cannot
 * keep up with the appends of a wide owner is an exception: one pause is too short there to show a
 * gain. So a light owner whose writes take SLOW_TICKS needs no gain. An attacker could stop its flood
 * during the rare pauses, so an owner also gets one when its rate has been below half of that in the
 * last one for SLOWED_PERIODS.
 *
 * Pauses slow the followers down, so an owner must not run far ahead of them. While it is heavy,
 * its backlog is limited to what they replicate in BACKLOG_PERIODS. Beyond that, its appends wait
 * for the next period. The followers stay busy, so this needs no proof of a gain. If they have
 * replicated nothing, there is no limit: a failed follower must not stop the appends.
 *
 * Followers outside the ISR are paused too, and must still catch up. So a paused owner may append to
 * its under-replicated partitions only half of what they read.
 *
 * A pause does not free the disk if the background syncs of an owner outlast it. So the debt of a
 * heavy owner grows while one of them runs and a light owner or an internal topic waits for a sync.
 * It shrinks while none runs. The owner's appends wait for whole periods while it owes
 * over DISK_DEBT_TICKS. This needs no proof of a gain either. The storage cannot report the kernel's
 * write-back, so the appends of such an owner request early syncs.
 *
 * With the flush policies `commit` and `interval`, an append causes a sync on every replica, and a sync
 * cannot wait. A wide owner could start more of them in one period than end in the next ten. So a paused
 * owner may make only as many such appends in a period as are synced in the open part. Between its
 * pauses, the syncs of an owner with WIDE_PARTITIONS may run for SYNC_TICKS of a period. With a longer
 * backlog, no pause could show a gain.
 *
 * An owner can be heavy on some nodes and light on others. Those would not pause it, so it would still
 * slow their writers. So a node reports its heavy owners. The others pause them by the reported load,
 * if that helps a writer which is heavy nowhere.
 *
 * A client can also occupy the cores without a load, with reads or refused requests. So the meter
 * (lib/base/meter.h) adds up its time on all threads. Beyond a CORES_PART of the cores it is in debt.
 * Its calls are then paused for any owner that has a writer without such a debt.
 * Writes to the topics of other owners count there as well, because each of those loads can be light.
 *
 * The ticker runs only while several owners append and one of them may have a load of HEAVY_TIMES, or
 * while one appends beside a client in debt. On a busy machine it is late. So it decides at the start
 * of a period, and the clock begins the pause.
 */
#include <float.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"
#include "lib/base/cores.h"
#include "lib/base/owner_key.h"

enum {
    PAUSE_TICKS = BRK_PERIOD_TICKS - BRK_OPEN_TICKS,
    OPEN_US = BRK_OPEN_TICKS * BRK_SAMPLE_US,
    LEAD_MAX_US = BRK_PERIOD_US * 15 / 100,
    PARTITION_LEAD_US = 5, /* for each busy partition */
    WIDE_PARTITIONS = 256,
    SYNCING_APPENDS_MIN = 16, /* in a period */
    WIDE_PERIODS = 20, /* an owner stays wide for this long, so that gaps do not end its limit */
    SYNC_TICKS = BRK_PERIOD_TICKS * 4 / 5,
    SLOW_TICKS = 2,
    AWAITED_MS = 2000,             /* an older batch of a coordinator is copied only to catch up */
    REPORT_US = 4 * BRK_PERIOD_US, /* between two reports of a heavy owner */
    REPORT_VALID_US = 3 * REPORT_US,
    REPORTS_MAX = 16, /* in one period; further owners follow in the next ones */
    HEAVY_TIMES = 4,
    CORES_PART = 3,
    TIME_CREDIT_US = BRK_PERIOD_US, /* a client may use its part of the cores this far ahead */
    TIME_DEBT_MAX_US = 2 * BRK_PERIOD_US,
    APPEND_US = 25, /* the estimated time of an append, without its bytes */
    APPEND_BYTES_PER_US = 1024,
    TRIM_LOAD = 2,
    BUSY_BYTES = 64 << 10,
    BATCH_BYTES = 512,
    SYNC_BYTES = BUSY_BYTES / 4, /* one partition with the shortest interval is not heavy */
    HEAVY_BYTES = HEAVY_TIMES * BUSY_BYTES,
    JOURNAL_TIMES = 4,
    BACKLOG_PERIODS = 2,
    BACKLOG_BYTES_MIN = 8 << 20,
    DISK_DEBT_TICKS = PAUSE_TICKS,
    DISK_DEBT_TICKS_MAX = 8 * BRK_PERIOD_TICKS,
    DISK_PERIODS_MAX = 16, /* then it gets one period, so that it always makes progress */
    LONE_PERIODS_MAX = 20, /* a writer whose sync is slow can seem idle for this long */
    WAITED_PERIODS = 10,   /* the ticks can miss short syncs, so one counts for this long */
    FREE_MISSES = 2,       /* one node that misses a pause must not make the others stop */
    SLOWED_PERIODS = 2,    /* a single dip of a rate causes no pause */
    RARITY_MAX = 5,
    GAIN_CREDIT = 3,   /* a gain cancels only this many misses, because it can be chance */
    GAIN_PERCENT = 135 /* the rate in a useful pause, relative to the open part */
};

static uint64_t real_us(const struct broker *broker)
{
    return broker->host->clock_us(broker->host->ctx, STI_CLOCK_REALTIME);
}

bool brk_owners_compete(const struct broker *broker)
{
    const struct brk_pauses *pauses = &broker->partitions->pauses;
    return atomic_load(&pauses->ticking) && atomic_load(&pauses->shared);
}

/* ---- partitions ------------------------------------------------------------------------------ */

struct brk_load *brk_load_of(struct broker *broker, uint64_t owner)
{
    struct brk_pauses *pauses = &broker->partitions->pauses;
    return pauses->enabled ? &pauses->loads[owner_slot(pauses->owners, BRK_LOADS, owner)] : NULL;
}

/* Note that bytes of an owner were appended, decompressed or replicated just now.
 * @return the time since the start of the period */
static uint32_t note_work(const struct broker *broker, struct brk_load *load)
{
    uint32_t at_us = (uint32_t)(real_us(broker) % BRK_PERIOD_US);
    if (at_us > atomic_load(&load->worked_us)) {
        atomic_store(&load->worked_us, at_us);
    }
    return at_us;
}

/* Remove the replicated part of a backlog. The size of each record is not known, so assume that all
 * are equal. @locks part->mu held */
static void backlog_update(struct brk_partition *part, bool replicating)
{
    int64_t high = atomic_load(&part->offsets.high_watermark), start = part->append.backlog_start;
    uint64_t bytes = part->append.backlog;
    if (replicating && high <= start) {
        return;
    }
    if (replicating) {
        int64_t end = atomic_load(&part->offsets.written_end);
        bytes = (uint64_t)((double)bytes * (double)(high - start) / (double)(end - start));
    }
    part->append.backlog -= bytes;
    part->append.backlog_start = high;
    atomic_fetch_sub(&part->load->backlog, bytes);
    atomic_fetch_add(&part->load->replicated, bytes);
    if (atomic_load(&part->load->paused)) {
        (void)note_work(part->broker, part->load);
    }
}

void brk_load_update(struct brk_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (part->load == NULL) {
        return;
    }
    bool replicating =
        part->leads && part->state == BRK_PART_ONLINE &&
        atomic_load(&part->offsets.high_watermark) < atomic_load(&part->offsets.written_end);
    bool appending = part->append.queue.head != NULL || part->append.active;
    bool busy = replicating || appending || part->acks.queue.head != NULL || part->file_jobs > 0;
    appending = appending && !part->append.paused;
    if (appending != part->append.appending) {
        part->append.appending = appending;
        atomic_fetch_add_explicit(&part->load->appending, appending ? 1 : UINT32_MAX,
                                  memory_order_relaxed);
    }
    if (busy != part->append.busy) {
        part->append.busy = busy;
        atomic_fetch_add_explicit(&part->load->busy, busy ? 1 : UINT32_MAX, memory_order_relaxed);
    }
    if (part->append.backlog > 0) {
        backlog_update(part, replicating);
    }
}

static bool owes_time(const struct brk_load *load, uint64_t now_us)
{
    return atomic_load(&load->time_paid_us) > now_us + TIME_CREDIT_US;
}

/* The load that another node has reported lately, or 0. */
static uint32_t reported_load(const struct broker *broker, struct brk_load *load)
{
    if (atomic_load(&load->reported) > 0 &&
        sti_now_us(broker->host) > atomic_load(&load->reported_us) + REPORT_VALID_US) {
        atomic_store(&load->reported, 0);
    }
    return atomic_load(&load->reported);
}

void brk_load_reported(struct broker *broker, uint64_t owner, uint32_t amount)
{
    struct brk_load *load = brk_load_of(broker, owner);
    uint64_t now_us = sti_now_us(broker->host);
    /* Several nodes may report an owner. The largest load counts, until its node is overdue. */
    if (load != NULL && (amount >= atomic_load(&load->reported) ||
                         now_us > atomic_load(&load->reported_us) + REPORT_US + BRK_PERIOD_US)) {
        atomic_store(&load->reported_us, now_us);
        atomic_store(&load->reported, amount);
    }
}

/* Note that an owner has work. Start the ticker if it is `heavy` and not alone, or if another client
 * is in debt at the meter. Call this only while the ticker does not run. */
static void watch(struct broker *broker, struct brk_load *load, bool heavy)
{
    struct brk_pauses *pauses = &broker->partitions->pauses;
    bool shared = atomic_load(&pauses->shared);
    if (!shared) {
        struct brk_load *other =
            atomic_load(&pauses->last) == load ? NULL : atomic_exchange(&pauses->last, load);
        if (other != NULL) {
            /* Count this append, because a slowed owner might have no other in this period. */
            atomic_store(&load->appends[0], atomic_load(&other->busy) >= HEAVY_TIMES);
            atomic_store(&pauses->shared, true);
        }
    }
    heavy = heavy || (shared && reported_load(broker, load) > 0);
    bool overdrawn = atomic_load(&pauses->overdrawn) && !owes_time(load, sti_now_us(broker->host));
    if (((shared && heavy) || overdrawn) && !atomic_exchange(&pauses->ticking, true)) {
        brk_ticker_schedule(&pauses->ticker, sti_now_us(broker->host));
    }
}

static void count_append(struct broker *broker, struct brk_load *load)
{
    if (atomic_load(&broker->partitions->pauses.ticking)) {
        atomic_fetch_add(&load->appends[real_us(broker) / BRK_SAMPLE_US % BRK_PERIOD_TICKS], 1);
    } else {
        watch(broker, load, atomic_load(&load->busy) >= HEAVY_TIMES);
    }
}

void brk_load_append(struct brk_partition *part)
{
    if (part->load != NULL) {
        brk_load_update(part);
        count_append(part->broker, part->load);
    }
}

void brk_load_write(struct broker *broker, struct brk_load *load)
{
    if (load != NULL) {
        count_append(broker, load);
    }
}

/* The load of the owner with this tag. All tags that this node does not know share one load. */
static struct brk_load *load_of_tag(struct broker *broker, int32_t tag)
{
    struct brk_pauses *pauses = &broker->partitions->pauses;
    for (size_t half = 0; half < BRK_LOADS; half += BRK_LOADS / 2) {
        for (size_t i = 0; i < OWNER_PROBES; i++) { /* as in owner_slot */
            size_t at = half + ((size_t)tag + i) % (BRK_LOADS / 2);
            if (brk_load_tag(atomic_load(&pauses->owners[at])) == tag) {
                return &pauses->loads[at];
            }
        }
    }
    return brk_load_of(broker, owner_key_of_topic(CAT_OFFSETS_TOPIC));
}

void brk_load_copied(struct brk_partition *part, const struct sti_batch_header *header)
{
    struct broker *broker = part->broker;
    if (part->load == NULL && broker->partitions->pauses.enabled && header->producer_id < 0 &&
        header->base_sequence >= 0 &&
        header->max_timestamp > sti_now_ms(broker->host) - AWAITED_MS) {
        count_append(broker, load_of_tag(broker, header->base_sequence));
    }
}

/* Count bytes of an owner. Without the ticker their rate is not known, so HEAVY_BYTES start it. */
static void count_bytes(struct broker *broker, struct brk_load *load, uint64_t bytes)
{
    struct brk_pauses *pauses = &broker->partitions->pauses;
    if (atomic_load(&pauses->ticking)) {
        bool open = note_work(broker, load) < OPEN_US;
        atomic_fetch_add(open ? &load->open_bytes : &load->later_bytes, bytes);
        return;
    }
    bool heavy = atomic_load(&pauses->shared) &&
                 atomic_fetch_add(&load->early_bytes, bytes) + bytes >= HEAVY_BYTES;
    if (heavy) {
        atomic_store(&load->early_bytes, 0);
    }
    watch(broker, load, heavy);
}

void brk_load_inflated(struct brk_partition *part, uint64_t bytes)
{
    if (part->load != NULL) {
        count_bytes(part->broker, part->load, bytes);
    }
}

void brk_load_journaled(struct broker *broker, struct brk_load *load, uint64_t bytes)
{
    if (load != NULL) {
        count_bytes(broker, load, bytes * JOURNAL_TIMES);
    }
}

void brk_load_synced(struct brk_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (part->load != NULL && part->config.values.flush_policy == STI_FLUSH_INTERVAL) {
        count_bytes(part->broker, part->load, SYNC_BYTES);
    }
}

void brk_load_syncing(struct brk_log *log, uint32_t flags)
{
    struct brk_partition *part = log->part;
    bool begins = (flags & STI_SYNCING_BEGINS) != 0;
    uint32_t step = begins ? 1 : UINT32_MAX;
    if (part->load != NULL) {
        atomic_fetch_add(&part->load->syncs, step);
    }
    if ((flags & STI_SYNCING_AWAITED) != 0) {
        struct brk_pauses *pauses = &part->broker->partitions->pauses;
        atomic_fetch_add(part->load != NULL ? &part->load->awaited_syncs : &pauses->internal_syncs,
                         step);
    } else if (part->load != NULL) {
        /* The appends of a follower never wait, so its owner could not pay for its syncs. */
        pthread_mutex_lock(&part->mu);
        bool counts = begins ? part->leads : log->sync_counts;
        log->sync_counts = begins && counts;
        pthread_mutex_unlock(&part->mu);
        atomic_fetch_add(&part->load->background_syncs, counts ? step : 0);
    }
}

static bool is_under_replicated(const struct brk_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    return part->leads && part->role->isr_count < part->role->replica_count;
}

void brk_load_served(struct brk_partition *part, const struct sti_storage_read *read)
{
    if (part->load == NULL || !atomic_load(&part->broker->partitions->pauses.ticking) ||
        read->next_offset >= atomic_load(&part->offsets.written_end)) {
        return;
    }
    pthread_mutex_lock(&part->mu);
    /* A read does not name its follower. Only those outside the ISR are below the high watermark,
     * but with a small ISR the watermark stands still. Then all followers that are behind count. */
    const struct brk_role *role = part->role;
    bool stands = (int64_t)role->isr_count < atomic_load(&part->min_insync);
    if (is_under_replicated(part) &&
        (stands || read->offset < atomic_load(&part->offsets.high_watermark))) {
        uint32_t followers = role->replica_count - (stands ? 1 : role->isr_count);
        atomic_fetch_add(&part->load->caught_up, read->bytes / MAX(followers, 1));
    }
    pthread_mutex_unlock(&part->mu);
}

/* True if an append causes another sync. Those within one flush interval share theirs. */
static bool append_causes_sync(const struct brk_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    int64_t policy = part->config.values.flush_policy;
    return part->leads && (policy == STI_FLUSH_COMMIT ||
                           (policy == STI_FLUSH_INTERVAL &&
                            sti_now_us(part->broker->host) - part->append.sync_caused_us >=
                                (uint64_t)part->config.values.flush_interval_ms * 1000));
}

void brk_load_written(struct brk_partition *part, uint64_t bytes, uint32_t batches)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (part->load == NULL) {
        return;
    }
    count_bytes(part->broker, part->load, bytes + (uint64_t)batches * BATCH_BYTES);
    if (atomic_load(&part->broker->partitions->pauses.ticking) && append_causes_sync(part)) {
        part->append.sync_caused_us = sti_now_us(part->broker->host);
        atomic_fetch_add(&part->load->syncing_appends, 1);
    }
    if (atomic_load(&part->load->catching_up) && is_under_replicated(part)) {
        atomic_fetch_sub(&part->load->allowance, (int64_t)bytes);
    }
    if (part->leads && part->role->isr_count > 1) {
        if (part->append.backlog == 0) {
            part->append.backlog_start = atomic_load(&part->offsets.high_watermark);
        }
        part->append.backlog += bytes;
        atomic_fetch_add(&part->load->backlog, bytes);
    }
}

void brk_load_files(struct brk_partition *part, bool begins)
{
    pthread_mutex_lock(&part->mu);
    part->file_jobs = (uint8_t)(part->file_jobs + (begins ? 1 : -1));
    brk_load_append(part); /* also at the end, because another owner may have begun to write */
    pthread_mutex_unlock(&part->mu);
}

void brk_load_trim(struct brk_partition *part, bool begins)
{
    struct brk_load *load = part->load;
    if (load == NULL) {
        return;
    }
    if (!begins) {
        atomic_fetch_sub(&load->busy, TRIM_LOAD);
        return;
    }
    uint32_t busy = atomic_fetch_add(&load->busy, TRIM_LOAD) + TRIM_LOAD;
    if (!atomic_load(&part->broker->partitions->pauses.ticking)) {
        watch(part->broker, load, busy >= HEAVY_TIMES);
    }
}

uint32_t brk_load_pause_left_us(const struct broker *broker, const struct brk_load *load)
{
    if (load == NULL || !atomic_load(&load->paused)) {
        return 0;
    }
    uint32_t at_us = (uint32_t)(real_us(broker) % BRK_PERIOD_US);
    return at_us + atomic_load(&load->lead_us) < OPEN_US ? 0 : BRK_PERIOD_US - at_us;
}

uint32_t brk_load_open_left_us(const struct broker *broker, const struct brk_load *load)
{
    uint32_t at_us = (uint32_t)(real_us(broker) % BRK_PERIOD_US);
    return OPEN_US - MIN(at_us + atomic_load(&load->lead_us), OPEN_US);
}

uint32_t brk_pause_left_us(const struct brk_partition *part)
{
    return brk_load_pause_left_us(part->broker, part->load);
}

uint32_t brk_pause_ahead_us(const struct brk_partition *part)
{
    const struct brk_load *load = part->load;
    return load != NULL && atomic_load(&load->paused) ? brk_load_open_left_us(part->broker, load)
                                                      : 0;
}

/* True if appends must wait for the followers or the disk. @locks part->mu held */
static bool is_held_back(const struct brk_partition *part)
{
    const struct brk_load *load = part->load;
    uint64_t max = atomic_load(&load->backlog_max);
    uint32_t appends_max = atomic_load(&load->syncing_appends_max);
    return atomic_load(&load->owes_disk) || (max > 0 && atomic_load(&load->backlog) > max) ||
           (appends_max > 0 && atomic_load(&load->syncing_appends) >= appends_max &&
            append_causes_sync(part)) ||
           (atomic_load(&load->catching_up) && atomic_load(&load->allowance) <= 0 &&
            is_under_replicated(part));
}

static inline bool must_wait(const struct brk_partition *part, bool appends)
{
    return part->load != NULL && (brk_pause_left_us(part) > 0 || (appends && is_held_back(part)));
}

/* @locks pauses->mu held */
static void queue_push(struct brk_pauses *pauses, struct sti_task *resume)
{
    resume->next = NULL;
    *(pauses->first == NULL ? &pauses->first : &pauses->newest->next) = resume;
    pauses->newest = resume;
}

static bool wait_in_queue(struct brk_partition *part, bool appends, struct sti_task *resume)
{
    struct brk_pauses *pauses = &part->broker->partitions->pauses;
    pthread_mutex_lock(&pauses->mu);
    bool waits = must_wait(part, appends); /* the ticker may have emptied the queue */
    if (waits) {
        queue_push(pauses, resume);
    }
    pthread_mutex_unlock(&pauses->mu);
    return waits;
}

bool brk_pause_wait(struct brk_partition *part, struct sti_task *resume)
{
    return must_wait(part, false) && wait_in_queue(part, false, resume);
}

bool brk_pause_wait_append(struct brk_partition *part, struct sti_task *resume)
{
    return must_wait(part, true) && wait_in_queue(part, true, resume);
}

bool brk_pause_wait_call(struct broker *broker, struct brk_load *load, struct sti_task *resume)
{
    struct brk_pauses *pauses = &broker->partitions->pauses;
    if (!atomic_load(&pauses->ticking) && atomic_load(&load->busy) >= HEAVY_TIMES) {
        watch(broker, load, true);
    }
    if (!atomic_load(&load->paused)) {
        return false;
    }
    pthread_mutex_lock(&pauses->mu);
    bool waits = atomic_load(&load->paused) && real_us(broker) % BRK_PERIOD_US >= OPEN_US;
    if (waits) {
        queue_push(pauses, resume);
    }
    pthread_mutex_unlock(&pauses->mu);
    return waits;
}

/* ---- the meter ------------------------------------------------------------------------------- */

void brk_load_writer(struct brk_partition *part, uint64_t client, uint64_t bytes)
{
    struct broker *broker = part->broker;
    struct brk_load *writer = brk_load_of(broker, client);
    if (writer != part->load) {
        (void)brk_pauses_spend(broker, client, APPEND_US + bytes / APPEND_BYTES_PER_US);
    }
    if (atomic_load(&broker->partitions->pauses.ticking) &&
        (atomic_load(&part->load->writer) == NULL ||
         !owes_time(writer, sti_now_us(broker->host)))) {
        atomic_store(&part->load->writer, writer);
    }
}

struct meter_pause brk_pauses_spend(void *ctx, uint64_t owner, uint64_t used_us)
{
    struct broker *broker = ctx;
    struct brk_load *load = brk_load_of(broker, owner);
    uint64_t now_us = sti_now_us(broker->host);
    uint64_t cost_us = used_us * CORES_PART / (uint64_t)cores_available();
    meter_add_debt(&load->time_paid_us, now_us, cost_us,
                   now_us + TIME_CREDIT_US + TIME_DEBT_MAX_US);
    if (owes_time(load, now_us)) {
        atomic_store(&broker->partitions->pauses.overdrawn, true);
    }
    if (!atomic_load(&load->calls_paused)) {
        return (struct meter_pause){0};
    }
    /* It begins one tick early, because the work in progress continues. */
    uint64_t until_us = now_us + BRK_PERIOD_US - real_us(broker) % BRK_PERIOD_US;
    return (struct meter_pause){until_us - (uint64_t)(PAUSE_TICKS + 1) * BRK_SAMPLE_US, until_us};
}

const struct meter *brk_pauses_meter(void *self)
{
    struct brk_pauses *pauses = &((struct broker *)self)->partitions->pauses;
    return pauses->enabled ? &pauses->meter : NULL;
}

/* ---- the ticker ------------------------------------------------------------------------------ */

/* Set `waits_for_disk` of all owners.
 * @return the number of these owners and of the awaited syncs of internal topics */
static uint32_t count_disk_waiters(struct brk_pauses *pauses)
{
    uint32_t count = atomic_load(&pauses->internal_syncs);
    for (struct brk_load *load = pauses->loads; load < pauses->loads + BRK_LOADS; load++) {
        load->waits_for_disk = !load->heavy_on_disk && atomic_load(&load->awaited_syncs) > 0;
        count += load->waits_for_disk;
    }
    return count;
}

static void disk_sample(struct brk_load *load, uint32_t waiters, uint32_t ticks)
{
    bool others_wait = waiters > (uint32_t)load->waits_for_disk;
    load->sync_ticks += atomic_load(&load->syncs) > 0 ? ticks : 0;
    load->others_waited = others_wait ? WAITED_PERIODS : load->others_waited;
    if (atomic_load(&load->background_syncs) == 0) {
        load->disk_debt -= MIN(load->disk_debt, ticks);
    } else if (others_wait) {
        load->disk_debt = MIN(load->disk_debt + ticks, DISK_DEBT_TICKS_MAX);
    }
}

/* Take one sample for the ticks of a period from `from` to before `to`. */
static void sample(struct brk_pauses *pauses, uint32_t from, uint32_t to)
{
    uint32_t open = MIN(to, BRK_OPEN_TICKS) - MIN(from, BRK_OPEN_TICKS);
    uint32_t waiters = count_disk_waiters(pauses);
    for (struct brk_load *load = pauses->loads; load < pauses->loads + BRK_LOADS; load++) {
        disk_sample(load, waiters, to - from);
        uint64_t busy = atomic_load_explicit(&load->busy, memory_order_relaxed);
        if (busy > 0) {
            load->open_sum += busy * open;
            load->period_sum += busy * (to - from);
            pauses->appending_sum += atomic_load(&load->appending) * (uint64_t)open;
        }
    }
}

/* Let the next pause of an owner with many bytes or partitions begin earlier, by the time for which
 * its work went on in the last one. PARTITION_LEAD_US is the minimum, also for a first pause. */
static void lead_update(struct brk_load *load, uint64_t open_bytes)
{
    uint32_t end_us = atomic_exchange(&load->worked_us, 0) + atomic_load(&load->lead_us);
    uint64_t partitions = load->open_sum / BRK_OPEN_TICKS;
    bool leads = atomic_load(&load->paused) &&
                 (open_bytes >= HEAVY_BYTES * BRK_OPEN_TICKS || partitions >= WIDE_PARTITIONS);
    uint64_t lead_us =
        MAX(leads && end_us > OPEN_US ? end_us - OPEN_US : 0, partitions * PARTITION_LEAD_US);
    atomic_store(&load->lead_us, (uint32_t)MIN(lead_us, LEAD_MAX_US));
}

/* Add the bytes of the last period to the samples. The appends of an owner may have waited for its
 * followers, so it stays as heavy as their work. */
static void add_bytes(struct brk_load *load)
{
    load->busy_sum = load->period_sum;
    uint64_t copied = (atomic_load(&load->backlog_max) > 0 ? atomic_load(&load->replicated) : 0) +
                      (atomic_load(&load->catching_up) ? atomic_load(&load->caught_up) : 0);
    if (atomic_load(&load->open_bytes) < copied) {
        atomic_store(&load->open_bytes, copied);
    }
    if (atomic_load(&load->worked_us) > 0 || atomic_load(&load->lead_us) > 0) {
        lead_update(load, atomic_load(&load->open_bytes));
    }
    if (atomic_load(&load->open_bytes) > 0 || atomic_load(&load->later_bytes) > 0) {
        uint64_t open = atomic_exchange(&load->open_bytes, 0);
        load->open_sum += open / BUSY_BYTES;
        load->period_sum += (open + atomic_exchange(&load->later_bytes, 0)) / BUSY_BYTES;
    }
}

/* Take the appends of the last period. If it had a pause for their owner, judge that pause. Most of
 * its ticks must show a gain, so that a burst does not count. A tick must exceed the expected count by
 * two appends. One is enough if the open part had at most one, or a slow writer could never gain.
 * @param overloaded  on average, WIDE_PARTITIONS waited for a thread or the disk; or the syncs of a
 *                    heavy owner ran all the time
 * @param ticks  in which its appends were counted
 * @return true if the owner has appended or waited */
static bool judge(struct brk_load *load, bool had_pause, bool overloaded, uint32_t ticks)
{
    uint64_t open = 0, all = 0, faster = 0;
    for (uint32_t i = 0; i < BRK_PERIOD_TICKS; i++) {
        uint64_t count =
            atomic_load(&load->appends[i]) == 0 ? 0 : atomic_exchange(&load->appends[i], 0);
        all += count;
        if (i < BRK_OPEN_TICKS) {
            open += count;
        } else if (count > open * GAIN_PERCENT / 100 / BRK_OPEN_TICKS + (open > 1)) {
            faster++;
        }
    }
    if (overloaded && all > 0 && load->busy_sum >= all * SLOW_TICKS) {
        load->misses = 0;
    } else if (had_pause && load->asks && !atomic_load(&load->paused) &&
               !atomic_load(&load->calls_paused)) {
        load->misses = faster * 2 >= PAUSE_TICKS ? MAX(load->misses, GAIN_CREDIT) - GAIN_CREDIT
                                                 : MIN(load->misses + 1, FREE_MISSES + RARITY_MAX);
        load->pause_appends = (uint32_t)all;
    }
    bool slowed = 2 * (all + 1) * BRK_PERIOD_TICKS < (uint64_t)load->pause_appends * ticks;
    load->slowed_periods = slowed ? MIN(load->slowed_periods + 1, SLOWED_PERIODS) : 0;
    return all > 0 || load->period_sum > 0;
}

static double open_load(const struct brk_load *load)
{
    return (double)load->open_sum / BRK_OPEN_TICKS;
}

/* Tell the other nodes about the owners that have at least this load here. */
static void report_heavy(struct broker *broker, double heavy, uint64_t now_us)
{
    struct brk_pauses *pauses = &broker->partitions->pauses;
    for (size_t i = 0, count = 0; i < BRK_LOADS && count < REPORTS_MAX; i++) {
        struct brk_load *load = &pauses->loads[i];
        if (open_load(load) >= heavy && now_us >= load->report_us) {
            load->report_us = now_us + REPORT_US - BRK_SAMPLE_US;
            broker->partitions->callbacks->heavy(broker, atomic_load(&pauses->owners[i]),
                                                 (uint32_t)MIN(open_load(load), UINT32_MAX));
            count++;
        }
    }
}

/* Set the limit of an owner's backlog for this period. The limit begins at the current backlog, and
 * falls half as fast as the followers work. So no append waits until a long backlog is gone. */
static void backlog_limit(struct brk_load *load, bool heavy)
{
    uint64_t max = atomic_load(&load->backlog_max);
    if (max == 0 && atomic_load(&load->replicated) == 0) {
        return;
    }
    uint64_t replicated = atomic_exchange(&load->replicated, 0);
    uint64_t backlog = atomic_load(&load->backlog);
    max = max > 0 ? MIN(max - MIN(max, replicated / 2), backlog) : backlog;
    max = MAX(max, MAX(replicated * BACKLOG_PERIODS, BACKLOG_BYTES_MIN));
    atomic_store(&load->backlog_max, heavy && replicated > 0 ? max : 0);
}

/* Let a paused owner append half of what its followers outside the ISR have read in the last period,
 * less what it has appended too much. */
static void allowance_renew(struct brk_load *load, bool paused)
{
    if (!atomic_load(&load->catching_up) && atomic_load(&load->caught_up) == 0) {
        return;
    }
    int64_t bytes = (int64_t)atomic_exchange(&load->caught_up, 0);
    int64_t excess = atomic_load(&load->catching_up) ? MIN(atomic_load(&load->allowance), 0) : 0;
    atomic_store(&load->allowance, bytes / 2 + excess);
    atomic_store(&load->catching_up, paused && bytes > 0);
}

/* Set how many appends that cause a sync an owner may make in this period. The number follows the time
 * for which its syncs ran in the last one. It grows by at most a quarter, and falls by at most half.
 * @return true if there is a limit */
static bool syncing_appends_limit(struct brk_load *load, bool paused)
{
    bool wide = load->heavy_on_disk && open_load(load) >= WIDE_PARTITIONS;
    load->wide_periods = wide ? WIDE_PERIODS : MAX(load->wide_periods, 1) - 1;
    uint32_t max = atomic_load(&load->syncing_appends_max), ticks = load->sync_ticks;
    if (max == 0 && ticks == 0 && atomic_load(&load->syncing_appends) == 0) {
        return false;
    }
    uint32_t appends = atomic_exchange(&load->syncing_appends, 0);
    uint32_t allowed_ticks = paused ? BRK_OPEN_TICKS : SYNC_TICKS;
    load->sync_ticks = 0;
    if (!paused && load->wide_periods == 0) {
        max = 0;
    } else if (ticks > allowed_ticks) {
        /* With `interval`, the syncs can come from the appends of an earlier period. */
        max = max > 0 ? max : MAX(appends, (uint32_t)open_load(load));
        max = MAX(MIN(max, appends) * allowed_ticks / ticks, MAX(max / 2, SYNCING_APPENDS_MIN));
    } else if (ticks < allowed_ticks && appends >= max) {
        max += max / 4;
    }
    atomic_store(&load->syncing_appends_max, max);
    return max > 0;
}

/* Decide how an owner may use the disk in this period. An owner that waits appends no bytes, so it
 * stays heavy while it owes much.
 * @param limited  the load from which an owner is heavy; DBL_MAX: all debts end
 * @return true if a limit applies */
static bool disk_limit(struct brk_load *load, double limited)
{
    bool shared = limited < DBL_MAX;
    bool waited = load->disk_periods > 0;
    bool heavy = MAX(open_load(load), (double)load->period_sum / BRK_PERIOD_TICKS) >= limited ||
                 (shared && load->competes_for_disk && load->disk_debt > DISK_DEBT_TICKS);
    load->heavy_on_disk = heavy;
    load->disk_debt = heavy ? load->disk_debt : 0;
    bool owes = load->disk_debt > DISK_DEBT_TICKS && load->disk_periods < DISK_PERIODS_MAX;
    load->disk_periods = owes ? load->disk_periods + 1 : 0;
    load->competes_for_disk = owes || (heavy && load->others_waited > 0);
    load->others_waited = load->others_waited > 0 ? load->others_waited - 1 : 0;
    bool soon = load->competes_for_disk || (shared && waited);
    if (soon || atomic_load(&load->syncs_soon)) {
        atomic_store(&load->syncs_soon, soon);
        atomic_store(&load->owes_disk, owes);
    }
    return soon;
}

/* Call disk_limit for all owners. @return true if a limit applies to any */
static bool disk_limits(struct brk_pauses *pauses, double limited)
{
    bool any = false;
    for (struct brk_load *load = pauses->loads; load < pauses->loads + BRK_LOADS; load++) {
        any = disk_limit(load, limited) || any;
    }
    return any;
}

/* Choose the owners that this period pauses: those with a load of at least `heavy`. Loads vary, so
 * half of that keeps an owner paused. Then resume the tasks that waited in the last pause.
 * @param heavy_elsewhere  the same for reported loads
 * @param limited  from this load on, the backlog of an owner has a limit
 * @return true if the syncing appends of an owner have a limit */
static bool period_begin(struct brk_pauses *pauses, double heavy, double heavy_elsewhere,
                         double limited)
{
    bool syncs_limited = false;
    pauses->pausing = false;
    for (struct brk_load *load = pauses->loads; load < pauses->loads + BRK_LOADS; load++) {
        bool was_paused = atomic_load(&load->paused);
        bool paused = open_load(load) >= (was_paused ? heavy / 2 : heavy) ||
                      load->elsewhere >= heavy_elsewhere;
        if (paused != was_paused) {
            atomic_store(&load->paused, paused);
        }
        pauses->pausing = pauses->pausing || paused;
        backlog_limit(load, paused || open_load(load) >= limited);
        allowance_renew(load, paused);
        syncs_limited = syncing_appends_limit(load, paused) || syncs_limited;
        load->open_sum = load->period_sum = 0;
    }
    pthread_mutex_lock(&pauses->mu);
    struct sti_task *task = pauses->first;
    pauses->first = NULL;
    pthread_mutex_unlock(&pauses->mu);
    while (task != NULL) {
        struct sti_task *next = task->next;
        task->run(task);
        task = next;
    }
    return syncs_limited;
}

/* Pause the calls of the clients that owe time, if `wanted`. Resume those of all others. */
static void calls_pause(struct brk_pauses *pauses, bool wanted, uint64_t now_us)
{
    for (struct brk_load *load = pauses->loads; load < pauses->loads + BRK_LOADS; load++) {
        bool paused = wanted && owes_time(load, now_us);
        if (paused != atomic_load(&load->calls_paused)) {
            atomic_store(&load->calls_paused, paused);
        }
        pauses->pausing = pauses->pausing || paused;
    }
}

/* True if the last period had a pause, and a paused owner still had work. */
static bool has_held_back(const struct brk_pauses *pauses)
{
    for (const struct brk_load *load = pauses->loads; load < pauses->loads + BRK_LOADS; load++) {
        if ((load->period_sum > 0 && atomic_load(&load->paused)) ||
            atomic_load(&load->calls_paused)) {
            return true;
        }
    }
    return false;
}

/* End a period, and begin the one of `tick`. @return false if owners no longer compete */
static bool period_next(struct broker *broker, uint64_t tick, uint64_t now_us)
{
    struct brk_pauses *pauses = &broker->partitions->pauses;
    /* If the ticker is so late that the open part is over, do not pause the same work again. */
    bool missed = pauses->pausing && tick % BRK_PERIOD_TICKS >= BRK_OPEN_TICKS;
    bool overloaded = pauses->appending_sum >= (uint64_t)WIDE_PARTITIONS * BRK_OPEN_TICKS;
    for (struct brk_load *load = pauses->loads; load < pauses->loads + BRK_LOADS; load++) {
        add_bytes(load);
        overloaded = overloaded || (load->heavy_on_disk && load->sync_ticks >= BRK_PERIOD_TICKS);
    }
    bool had_pause = has_held_back(pauses);
    pauses->appending_sum = 0;
    double heavy = DBL_MAX, heavy_elsewhere = DBL_MAX, limited = DBL_MAX, peak = 0;
    uint32_t owners = 0;
    bool needs_cores = false;
    for (struct brk_load *load = pauses->loads; load < pauses->loads + BRK_LOADS; load++) {
        bool active = judge(load, had_pause, overloaded, BRK_PERIOD_TICKS - pauses->late_ticks);
        uint32_t rarity = load->slowed_periods == SLOWED_PERIODS
                              ? 0
                              : MAX(load->misses, FREE_MISSES) - FREE_MISSES;
        owners += active;
        load->elsewhere = active ? reported_load(broker, load) : 0;
        peak = MAX(peak, MAX(open_load(load), load->elsewhere));
        load->asks = active && !missed && tick / BRK_PERIOD_TICKS % (1u << rarity) == 0;
        if (active) {
            double light = MAX(open_load(load), (double)load->period_sum / BRK_PERIOD_TICKS);
            double times = MAX(light, 1) * HEAVY_TIMES;
            limited = MIN(limited, times);
            heavy = load->asks ? MIN(heavy, times) : heavy;
            if (load->asks && load->elsewhere == 0 && light < HEAVY_TIMES) {
                heavy_elsewhere = MIN(heavy_elsewhere, times);
            }
            const struct brk_load *writer = atomic_exchange(&load->writer, NULL);
            bool owes = owes_time(writer != NULL ? writer : load, now_us);
            needs_cores = needs_cores || (load->asks && !owes);
        }
    }
    pauses->lone_periods = owners > 1 ? 0 : pauses->lone_periods + 1;
    pauses->heavy_load = owners > 1 ? limited : MAX(pauses->heavy_load, HEAVY_TIMES);
    if (owners > 1) {
        atomic_store(&pauses->shared, true); /* the meter may have started the ticker */
        report_heavy(broker, limited, now_us);
    }
    bool shared = atomic_load(&pauses->shared) && pauses->lone_periods < LONE_PERIODS_MAX;
    bool disk_limited = disk_limits(pauses, shared ? pauses->heavy_load : DBL_MAX);
    bool syncs_limited = period_begin(pauses, heavy, heavy_elsewhere, limited);
    calls_pause(pauses, needs_cores, now_us);
    atomic_store(&pauses->overdrawn, false);
    pauses->late_ticks = 0;
    /* A limit of a backlog implies another owner and such a peak, so it keeps the ticker running. */
    return pauses->pausing || disk_limited || syncs_limited || (owners > 1 && peak >= HEAVY_TIMES);
}

static bool any_owes_disk(const struct brk_pauses *pauses)
{
    for (const struct brk_load *load = pauses->loads; load < pauses->loads + BRK_LOADS; load++) {
        if (load->disk_periods > 0) {
            return true;
        }
    }
    return false;
}

uint64_t brk_pauses_tick(void *ctx)
{
    struct broker *broker = ctx;
    struct brk_pauses *pauses = &broker->partitions->pauses;
    uint64_t at_us = real_us(broker), now_us = sti_now_us(broker->host);
    uint64_t tick = at_us / BRK_SAMPLE_US, first = tick - tick % BRK_PERIOD_TICKS;
    uint64_t last = pauses->tick != 0 ? pauses->tick : first;
    pauses->late_ticks = pauses->tick == 0 ? (uint32_t)(tick - first) : pauses->late_ticks;
    pauses->tick = tick;
    if (last >= first && last <= tick) {
        sample(pauses, (uint32_t)(last - first), (uint32_t)(tick - first));
    } else { /* the next period, or the clock has jumped */
        sample(pauses, (uint32_t)(last % BRK_PERIOD_TICKS), BRK_PERIOD_TICKS);
        if (!period_next(broker, tick, now_us)) {
            pauses->tick = 0;
            pauses->lone_periods = 0;
            pauses->heavy_load = 0;
            atomic_store(&pauses->last, NULL);
            atomic_store(&pauses->shared, false);
            atomic_store(&pauses->ticking, false);
            return BRK_NEVER;
        }
        sample(pauses, 0, (uint32_t)(tick - first));
        sti_metric_add(broker->metrics.pauses, pauses->pausing || any_owes_disk(pauses));
    }
    return now_us + BRK_SAMPLE_US - at_us % BRK_SAMPLE_US;
}

void brk_pauses_stop(struct broker *broker)
{
    struct brk_pauses *pauses = &broker->partitions->pauses;
    brk_ticker_stop(&pauses->ticker);
    (void)disk_limits(pauses, DBL_MAX);
    for (struct brk_load *load = pauses->loads; load < pauses->loads + BRK_LOADS; load++) {
        load->wide_periods = 0;
    }
    (void)period_begin(pauses, DBL_MAX, DBL_MAX, DBL_MAX);
    calls_pause(pauses, false, 0);
}
