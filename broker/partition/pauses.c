/* pauses.c -- pauses an owner with many busy partitions, so that a light owner has the node alone.
 *
 * Turns keep a request from waiting for the backlog of another owner. But each of its steps still
 * waits for a core, the disk or a replica that works on that backlog. So time is shared too
 * (decision 0093). A period has an open part with five samples, and then may have a pause.
 *
 * A partition is busy while it has a batch without a result, or leads and has records above its
 * high watermark. The load of an owner is the median number of its busy partitions in the open part,
 * including its calls that wait at a transaction coordinator. The next pause holds back the owners
 * that have HEAVY_TIMES the load of a light owner. Their new appends, the syncs of their transactions
 * and the reads for their followers wait. The appends of a follower and internal topics never wait.
 *
 * A pause must be useful. If a light owner does not append clearly faster in pauses, it gets half as
 * many each time, down to one in 2^RARITY_MAX periods.
 *
 * The ticker runs only while several owners append, and one of them has a load of HEAVY_TIMES. On a
 * busy machine it is late. So it decides at the start of a period, and the clock begins the pause.
 */
#include <string.h>

#include "broker/partition/internal.h"

enum {
    OPEN_TICKS = 5,
    TICK_US = PAUSE_OPEN_US / OPEN_TICKS,
    PERIOD_TICKS = PAUSE_PERIOD_US / TICK_US,
    HEAVY_TIMES = 4,
    RARITY_MAX = 5,
    NOISE_APPENDS = 4 /* a smaller gain can be chance */
};

static const double GAIN_MIN = 1.35; /* the rate in useful pauses, relative to the open part */
static const double KEPT = 0.75;     /* the weight of earlier pauses in that comparison */

/* ---- partitions ------------------------------------------------------------------------------ */

struct brk_load *brk_load_of(struct broker *broker, uint64_t owner)
{
    return &broker->partitions->pauses.loads[owner % BRK_LOADS];
}

void brk_load_update(struct brk_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    bool replicating =
        part->leads && part->state == BRK_PART_ONLINE &&
        atomic_load(&part->offsets.high_watermark) < atomic_load(&part->offsets.written_end);
    bool busy = replicating || part->append.queue.head != NULL || part->append.active ||
                part->acks.queue.head != NULL || part->transactions.parked.head != NULL;
    if (part->load != NULL && busy != part->append.busy) {
        part->append.busy = busy;
        atomic_fetch_add_explicit(&part->load->busy, busy ? 1 : UINT32_MAX, memory_order_relaxed);
    }
}

void brk_load_append(struct brk_partition *part)
{
    struct brk_pauses *pauses = &part->broker->partitions->pauses;
    struct brk_load *load = part->load;
    if (load == NULL) {
        return;
    }
    brk_load_update(part);
    if (atomic_load(&pauses->ticking)) {
        atomic_fetch_add(&load->appends[pause_left_us(part->broker->host) > 0], 1);
    } else if (!atomic_load(&pauses->shared)) {
        if (atomic_load(&pauses->last) != load && atomic_exchange(&pauses->last, load) != NULL) {
            atomic_store(&pauses->shared, true);
        }
    } else if (atomic_load(&load->busy) >= HEAVY_TIMES &&
               !atomic_exchange(&pauses->ticking, true)) {
        brk_ticker_schedule(&pauses->ticker, sti_now_us(part->broker->host));
    }
}

bool brk_pause_wait(struct brk_partition *part, struct sti_task *resume)
{
    struct brk_pauses *pauses = &part->broker->partitions->pauses;
    if (!brk_is_paused(part)) {
        return false;
    }
    pthread_mutex_lock(&pauses->mu);
    bool waits = brk_is_paused(part);
    if (waits) {
        resume->next = NULL;
        *(pauses->first == NULL ? &pauses->first : &pauses->newest->next) = resume;
        pauses->newest = resume;
    }
    pthread_mutex_unlock(&pauses->mu);
    return waits;
}

/* ---- the ticker ------------------------------------------------------------------------------ */

/* Take the same sample `count` times. */
static void sample(struct brk_pauses *pauses, uint64_t count)
{
    for (struct brk_load *load = pauses->loads; load < pauses->loads + BRK_LOADS; load++) {
        uint32_t now = atomic_load_explicit(&load->busy, memory_order_relaxed);
        for (uint64_t n = 0; now > 0 && n < count; n++) {
            for (uint32_t i = 0, busy = now; i < BRK_PEAKS; i++) {
                uint32_t lower = MIN(busy, load->peaks[i]);
                load->peaks[i] = MAX(busy, load->peaks[i]);
                busy = lower;
            }
        }
    }
}

static uint64_t median_of(const struct brk_load *load)
{
    return load->peaks[BRK_PEAKS - 1];
}

/* Take the appends of the last period, and judge whether its pause has helped their owner.
 * @return true if the owner has appended or waited */
static bool judge(struct brk_load *load, bool had_pause)
{
    if (atomic_load(&load->appends[0]) == 0 && atomic_load(&load->appends[1]) == 0 &&
        load->peaks[0] == 0) {
        return false;
    }
    uint32_t open = atomic_exchange(&load->appends[0], 0);
    uint32_t paused = atomic_exchange(&load->appends[1], 0);
    if (had_pause && !atomic_load(&load->paused)) {
        load->in_open = load->in_open * KEPT + open;
        load->in_pauses = load->in_pauses * KEPT + paused;
        bool gains = paused > open && load->in_pauses > load->in_open * GAIN_MIN + NOISE_APPENDS;
        load->rarity = gains ? 0 : (uint8_t)MIN(load->rarity + 1, RARITY_MAX);
    }
    return true;
}

/* Pause the owners with a load of `heavy` in this period, and resume what waits since the last. */
static void period_begin(struct brk_pauses *pauses, uint64_t heavy)
{
    pauses->pausing = false;
    for (struct brk_load *load = pauses->loads; load < pauses->loads + BRK_LOADS; load++) {
        bool paused = median_of(load) >= heavy;
        if (paused != atomic_load(&load->paused)) {
            atomic_store(&load->paused, paused);
        }
        pauses->pausing = pauses->pausing || paused;
        memset(load->peaks, 0, sizeof load->peaks);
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
}

/* End a period, and begin `period`. @return false if owners no longer compete */
static bool period_next(struct brk_pauses *pauses, uint64_t period)
{
    uint64_t heavy = UINT64_MAX;
    uint32_t owners = 0, peak = 0;
    for (struct brk_load *load = pauses->loads; load < pauses->loads + BRK_LOADS; load++) {
        bool active = judge(load, pauses->pausing);
        owners += active;
        peak = MAX(peak, load->peaks[0]);
        if (active && period % (1u << load->rarity) == 0) {
            heavy = MIN(heavy, MAX(median_of(load), 1) * HEAVY_TIMES);
        }
    }
    period_begin(pauses, heavy);
    return pauses->pausing || (owners > 1 && peak >= HEAVY_TIMES);
}

/* The number of samples that are due up to a tick. */
static uint64_t samples_until(uint64_t tick)
{
    return tick / PERIOD_TICKS * OPEN_TICKS + MIN(tick % PERIOD_TICKS, OPEN_TICKS);
}

uint64_t brk_pauses_tick(void *ctx)
{
    struct broker *broker = ctx;
    struct brk_pauses *pauses = &broker->partitions->pauses;
    uint64_t real_us = broker->host->clock_us(broker->host->ctx, STI_CLOCK_REALTIME);
    uint64_t now_us = sti_now_us(broker->host), tick = real_us / TICK_US;
    uint64_t last = pauses->tick != 0 ? pauses->tick : tick;
    pauses->tick = tick;
    /* The first run takes a sample too, because the period may end before another is due. */
    sample(pauses, tick == last ? 1 : MIN(samples_until(tick) - samples_until(last), OPEN_TICKS));
    if (tick / PERIOD_TICKS != last / PERIOD_TICKS) {
        if (!period_next(pauses, tick / PERIOD_TICKS)) {
            pauses->tick = 0;
            atomic_store(&pauses->last, NULL);
            atomic_store(&pauses->shared, false);
            atomic_store(&pauses->ticking, false);
            return BRK_NEVER;
        }
        sti_metric_add(broker->metrics.pauses, pauses->pausing);
    }
    uint64_t ticks = tick % PERIOD_TICKS < OPEN_TICKS ? 1 : PERIOD_TICKS - tick % PERIOD_TICKS;
    return now_us + ticks * TICK_US - real_us % TICK_US;
}

void brk_pauses_stop(struct broker *broker)
{
    brk_ticker_stop(&broker->partitions->pauses.ticker);
    period_begin(&broker->partitions->pauses, UINT64_MAX);
}
