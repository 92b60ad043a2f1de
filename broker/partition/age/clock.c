/* clock.c -- decides whether the wall clock can be trusted.
 *
 * A deletion cannot be undone, so all code that deletes by the wall clock calls broker_clock_read.
 * If it jumps relative to the monotonic clock, deletion by time pauses for
 * retention_clock_settle_ms. So it does after a start that finds the clock earlier, or much later,
 * than the last run has left it. In a cluster, the clock is also compared with those of the other
 * nodes (cluster/peer_service.c).
 *
 * A small step is not a jump. Time synchronisation and pauses of a virtual machine cause such steps
 * regularly, so a pause after each could stop deletion until the disk is full. A wrong step makes
 * a deletion early only by its own size, and the clocks of two nodes may differ by as much.
 *
 * After a jump forward, the stamps since the start are too early by its size. They are in logs and
 * in the object store, and cannot be changed. So the jump is remembered for broker_clock_correct.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/internal.h"

enum {
    /* The clocks may move apart by a step plus 1 % of the time since the reference reading. That
     * reading is kept for READING_MS, so a quick series of small steps adds up to a jump. */
    DRIFT_DIVISOR = 100,
    READING_MS = 60000,
    FUTURE_MS = 3600000,    /* the default of message.timestamp.after.max.ms */
    GAP_MAX_MS = 15 * 60000 /* longer than a reboot, and shorter than an error of the time zone */
};

static const char jump_text[] =
    "the system clock jumped: deletion by time pauses until the clock is steady";
static const char gap_text[] = "the node was off for long, or its clock is ahead: what has expired "
                               "since its last run is deleted after a pause";

void broker_clock_init(struct broker *broker)
{
    struct broker_clock *clock = &broker->partitions->clock;
    pthread_mutex_init(&clock->mu, NULL);
    clock->monotonic_us = clock->started_us = sti_now_us(broker->host);
    clock->wall_ms = sti_now_ms(broker->host);
}

static int64_t stamp_of(const struct broker_clock *clock, int64_t wall_ms)
{
    return wall_ms + MAX(clock->behind_ms, 0);
}

/* The times of this run, as a clock gives them that shows `stamp_ms` now. An arrival is stamped in
 * retrospect, so they begin at the start, and not at the last jump. The margins include the stamps
 * of other nodes whose clocks agree with this one. */
static struct broker_clock_jump run_so_far(const struct broker_clock *clock, uint64_t now_us,
                                           int64_t stamp_ms)
{
    int64_t run_ms = (int64_t)((now_us - clock->started_us) / 1000u);
    return (struct broker_clock_jump){.from_ms = stamp_ms - run_ms - BROKER_CLOCK_STEP_MAX_MS,
                                      .to_ms = stamp_ms + BROKER_CLOCK_STEP_MAX_MS};
}

/* Remember that the stamps have moved from `old_ms` to `new_ms`. @locks clock->mu held */
static void jump_add(struct broker_clock *clock, uint64_t now_us, int64_t old_ms, int64_t new_ms)
{
    if (clock->jump_count == BROKER_CLOCK_JUMPS_MAX) {
        memmove(clock->jumps, clock->jumps + 1, --clock->jump_count * sizeof *clock->jumps);
        clock->former_count -= clock->former_count > 0;
    }

    clock->jumps[clock->jump_count++] = run_so_far(clock, now_us, old_ms);

    /* The earlier stamps of this run move too, so a jump back undoes a jump forward. */
    for (uint32_t i = clock->former_count; i < clock->jump_count; i++) {
        clock->jumps[i].behind_ms += new_ms - old_ms;
    }
}

/* @locks clock->mu held, so that two threads cannot report in the wrong order */
static void pause_report(struct broker *broker)
{
    const struct sti_host *host = broker->host;
    const struct broker_clock *clock = &broker->partitions->clock;
    bool jumped = clock->paused && !clock->after_gap;

    host->health(host->ctx, "clock_jumped", jumped ? STI_HEALTH_DEGRADED : STI_HEALTH_OK,
                 jump_text);
}

bool broker_clock_read(struct broker *broker, int64_t *now_ms)
{
    const struct sti_host *host = broker->host;
    struct broker_clock *clock = &broker->partitions->clock;
    int64_t settle_ms = broker->partitions->conf->retention_clock_settle_ms;

    pthread_mutex_lock(&clock->mu);
    uint64_t now_us = sti_now_us(host);
    *now_ms = sti_now_ms(host);

    int64_t passed_ms = (int64_t)((now_us - clock->monotonic_us) / 1000u);
    int64_t wall_passed_ms = *now_ms - clock->wall_ms;
    bool jumped =
        llabs(wall_passed_ms - passed_ms) > BROKER_CLOCK_STEP_MAX_MS + passed_ms / DRIFT_DIVISOR;
    int64_t old_stamp_ms = stamp_of(clock, jumped ? clock->wall_ms + passed_ms : *now_ms);

    /* After the pause, the new time counts as the right one. */
    if (now_us >= clock->settled_us) {
        clock->behind_ms = 0;
    }

    if (jumped) {
        clock->behind_ms += passed_ms - wall_passed_ms;
        clock->settled_us = now_us + (uint64_t)settle_ms * 1000u;
    }

    if (stamp_of(clock, *now_ms) != old_stamp_ms) {
        jump_add(clock, now_us, old_stamp_ms, stamp_of(clock, *now_ms));
    }

    if (jumped || passed_ms >= READING_MS) {
        clock->monotonic_us = now_us;
        clock->wall_ms = *now_ms;
    }

    bool was_paused = clock->paused;
    bool paused = now_us < clock->settled_us;
    bool trusted = !paused && !atomic_load(&broker->clock_differs);
    clock->paused = paused;
    if (trusted) {
        clock->trusted_ms = *now_ms;
    }
    if (jumped || paused != was_paused) {
        clock->after_gap = false;
        pause_report(broker);
    }
    bool is_unsaved =
        jumped || paused != was_paused || (clock->after_gap && passed_ms >= READING_MS);
    pthread_mutex_unlock(&clock->mu);

    if (is_unsaved) {
        broker_arrivals_schedule(broker);
    }

    if (jumped) {
        sti_metric_add(broker->metrics.clock_jumps, 1);
        sti_log(host, STI_LOG_WARN, "clock_jumped", jump_text,
                STI_F_INT("wall_clock_passed_ms", wall_passed_ms),
                STI_F_INT("monotonic_clock_passed_ms", passed_ms), STI_F_INT("wait_ms", settle_ms));
    } else if (was_paused && !paused) {
        sti_log(host, STI_LOG_INFO, "clock_settled",
                "the system clock is steady: deletion by time continues",
                STI_F_INT("waited_ms", settle_ms));
    }

    return trusted;
}

int64_t broker_clock_stamp(struct broker *broker)
{
    struct broker_clock *clock = &broker->partitions->clock;
    int64_t now_ms;

    /* A time that is too early would expire at once when the clock is corrected. */
    if (broker_clock_read(broker, &now_ms)) {
        return now_ms;
    }

    pthread_mutex_lock(&clock->mu);
    int64_t stamp_ms = stamp_of(clock, now_ms);
    pthread_mutex_unlock(&clock->mu);

    /* Other nodes judge what this one has stamped, after a failover. */
    int64_t cluster_ms = now_ms + atomic_load(&broker->clock_behind_ms);
    return MAX(stamp_ms, cluster_ms);
}

int64_t broker_clock_correct(struct broker *broker, int64_t stamp_ms, int64_t now_ms)
{
    struct broker_clock *clock = &broker->partitions->clock;
    int64_t latest_ms = now_ms + BROKER_CLOCK_STEP_MAX_MS;
    bool may_be_behind = broker_clock_may_be_behind(broker);

    /* Only a stamp in the future moves back, so that it does not hold up deletion until then. */
    int64_t correct_ms = stamp_ms > latest_ms ? INT64_MIN : stamp_ms;

    pthread_mutex_lock(&clock->mu);
    for (uint32_t i = 0; i < clock->jump_count; i++) {
        const struct broker_clock_jump *jump = &clock->jumps[i];

        /* A jump into the future was wrong, unless the clock may be behind now. */
        if (jump->from_ms <= stamp_ms && stamp_ms <= jump->to_ms &&
            (stamp_ms + jump->behind_ms <= latest_ms || may_be_behind)) {
            correct_ms = MAX(correct_ms, stamp_ms + jump->behind_ms);
        }
    }
    pthread_mutex_unlock(&clock->mu);
    return correct_ms == INT64_MIN ? stamp_ms : correct_ms;
}

bool broker_clock_is_older(struct broker *broker, int64_t stamp_ms, int64_t now_ms,
                           int64_t period_ms)
{
    /* Most stamps are recent, and need no lock. */
    bool is_recent = stamp_ms >= now_ms - period_ms && stamp_ms <= now_ms;
    return !is_recent && broker_clock_correct(broker, stamp_ms, now_ms) < now_ms - period_ms;
}

int64_t broker_clock_floor(struct broker *broker)
{
    struct broker_clock *clock = &broker->partitions->clock;

    pthread_mutex_lock(&clock->mu);
    int64_t floor_ms = clock->floor_ms;
    pthread_mutex_unlock(&clock->mu);

    int64_t now_ms = floor_ms + (int64_t)(sti_now_us(broker->host) / 1000u);
    return floor_ms != 0 && now_ms > sti_now_ms(broker->host) + BROKER_CLOCK_STEP_MAX_MS ? now_ms
                                                                                         : 0;
}

bool broker_clock_may_be_behind(struct broker *broker)
{
    struct broker_clock *clock = &broker->partitions->clock;

    pthread_mutex_lock(&clock->mu);
    bool started_behind = clock->started_behind;
    pthread_mutex_unlock(&clock->mu);
    return started_behind && broker_clock_floor(broker) != 0;
}

int64_t broker_clock_reached(struct broker *broker)
{
    struct broker_clock *clock = &broker->partitions->clock;
    int64_t now_ms;

    if (!broker_clock_read(broker, &now_ms)) {
        pthread_mutex_lock(&clock->mu);
        now_ms = clock->after_gap && !atomic_load(&broker->clock_differs) ? clock->trusted_ms : -1;
        pthread_mutex_unlock(&clock->mu);
    }
    return now_ms;
}

bool broker_clock_is_future(struct broker *broker, int64_t time_ms)
{
    return time_ms > sti_now_ms(broker->host) + FUTURE_MS;
}

int64_t broker_clock_age_basis(struct broker *broker, int64_t newest_ms, int64_t arrived_ms)
{
    if (!broker_clock_is_future(broker, newest_ms)) {
        return MAX(newest_ms, arrived_ms);
    }

    /* If the clock has gone back, the timestamp may be right, and the arrival may come from an
     * earlier run whose clock was even further behind. Only the time of this run is certain. */
    bool may_be_right = newest_ms <= broker_clock_floor(broker) + FUTURE_MS;
    if (arrived_ms != 0 && !may_be_right) {
        return arrived_ms;
    }

    uint64_t run_us = sti_now_us(broker->host) - broker->partitions->clock.started_us;
    int64_t started_ms = broker_clock_stamp(broker) - (int64_t)(run_us / 1000u);
    return MAX(arrived_ms, started_ms);
}

void broker_clock_restore(struct broker *broker, const Streamit__Internal__Clock *stored)
{
    const struct sti_host *host = broker->host;
    struct broker_clock *clock = &broker->partitions->clock;
    int64_t wait_ms = broker->partitions->conf->retention_clock_settle_ms;

    pthread_mutex_lock(&clock->mu);
    clock->monotonic_us = sti_now_us(host);
    clock->wall_ms = sti_now_ms(host);

    int64_t gap_ms = clock->wall_ms - stored->time_ms;
    bool is_behind = gap_ms < -BROKER_CLOCK_STEP_MAX_MS;
    bool is_ahead = gap_ms > GAP_MAX_MS;

    /* Runs that are shorter than the pause share one, or such a node would never delete. */
    if (is_ahead) {
        wait_ms -= MIN(wait_ms, stored->waited_ms);
    }
    if ((is_behind || is_ahead) && wait_ms > 0) {
        clock->settled_us = MAX(clock->settled_us, clock->monotonic_us + (uint64_t)wait_ms * 1000u);
        clock->after_gap = is_ahead && !clock->paused;
        clock->paused = true;
        pause_report(broker);
    }

    /* Nothing was stamped in this run yet, so its jumps do not matter. The stamps follow a clock
     * that is behind, because those of all nodes must agree. */
    clock->behind_ms = 0;
    clock->started_behind = is_behind;
    if (is_behind || stored->floor_ms != 0) {
        clock->floor_ms =
            MAX(stored->time_ms, stored->floor_ms) - (int64_t)(clock->monotonic_us / 1000u);
    }
    clock->trusted_ms = stored->time_ms;
    clock->jump_count = clock->former_count =
        (uint32_t)MIN(stored->n_jumps / 3, BROKER_CLOCK_JUMPS_MAX);
    for (size_t i = 0; i < clock->jump_count; i++) {
        const int64_t *times = &stored->jumps[stored->n_jumps - 3 * (clock->jump_count - i)];
        clock->jumps[i] = (struct broker_clock_jump){times[0], times[1], times[2]};
    }
    pthread_mutex_unlock(&clock->mu);

    if (is_behind) {
        sti_metric_add(broker->metrics.clock_jumps, 1);
        sti_log(host, STI_LOG_WARN, "clock_jumped", jump_text,
                STI_F_INT("wall_clock_passed_ms", gap_ms), STI_F_INT("wait_ms", wait_ms));
    } else if (is_ahead && wait_ms > 0) {
        sti_log(host, STI_LOG_INFO, "clock_gap", gap_text,
                STI_F_INT("wall_clock_passed_ms", gap_ms), STI_F_INT("wait_ms", wait_ms));
    }
}

void broker_clock_doubt(struct broker *broker)
{
    struct broker_clock *clock = &broker->partitions->clock;
    int64_t wait_ms = broker->partitions->conf->retention_clock_settle_ms;

    pthread_mutex_lock(&clock->mu);
    if (!clock->paused && wait_ms > 0) {
        clock->settled_us = sti_now_us(broker->host) + (uint64_t)wait_ms * 1000u;
        clock->paused = clock->after_gap = true;
        clock->trusted_ms = 0;
    }
    pthread_mutex_unlock(&clock->mu);

    sti_log(broker->host, STI_LOG_INFO, "clock_gap", gap_text, STI_F_INT("wait_ms", wait_ms));
}

void broker_clock_store(struct broker *broker, Streamit__Internal__Clock *out,
                        int64_t times[BROKER_CLOCK_TIMES_MAX])
{
    struct broker_clock *clock = &broker->partitions->clock;
    uint64_t now_us = sti_now_us(broker->host);
    int64_t floor_ms = broker_clock_floor(broker);

    pthread_mutex_lock(&clock->mu);
    out->time_ms = clock->trusted_ms;
    out->floor_ms = floor_ms;
    if (clock->after_gap) {
        int64_t left_ms = (int64_t)((clock->settled_us - MIN(now_us, clock->settled_us)) / 1000u);
        out->waited_ms = broker->partitions->conf->retention_clock_settle_ms - left_ms;
    }

    /* The next run may find the right time, without seeing a jump. */
    int64_t stamp_ms = stamp_of(clock, sti_now_ms(broker->host));
    struct broker_clock_jump pending = run_so_far(clock, now_us, stamp_ms);
    pending.behind_ms = floor_ms - stamp_ms;

    out->jumps = times;
    for (uint32_t i = 0; i <= clock->jump_count; i++) {
        const struct broker_clock_jump *jump = i < clock->jump_count ? &clock->jumps[i] : &pending;
        if (jump == &pending ? jump->behind_ms > BROKER_CLOCK_STEP_MAX_MS : jump->behind_ms != 0) {
            times[out->n_jumps++] = jump->from_ms;
            times[out->n_jumps++] = jump->to_ms;
            times[out->n_jumps++] = jump->behind_ms;
        }
    }
    pthread_mutex_unlock(&clock->mu);
}
