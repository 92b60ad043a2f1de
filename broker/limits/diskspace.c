/* diskspace.c -- measures free disk space, and throttles or refuses appends.
 *
 * Checks. A timer runs every disk_check_interval_ms, and four times as often while space is low.
 * Appends also trigger a check once they have used an eighth of the distance to the next threshold,
 * so a fast writer cannot fill a small disk unnoticed. A check is one call of sti_storage.space.
 *
 * Throttling. The allowed rate falls with the space that is left above the read-only threshold,
 * down to a quarter. A writer at full speed takes about disk_slowdown_ms from the first slowed
 * append to the first refused one, on a disk of any size. A batch that comes too early fails with
 * THROTTLED and a retry time. It is not held back, because that would use memory that other storage
 * instances share.
 *
 * A full disk is checked twice: before a batch is queued, and again before it is passed to storage,
 * because space may have run out meanwhile.
 */
#include "broker/limits/diskspace.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "broker/limits/limits.h"
#include "lib/base/hash.h"
#include "lib/base/xalloc.h"
#include "lib/limits/client_key.h"
#include "lib/limits/resource_pool.h"
#include "streamit/minmax.h"

enum {
    CHECK_PART = 8,
    CHECK_BYTES_MIN = 64 * 1024,
    FAST_CHECKS = 4,
    RESERVE_FLOOR_MAX = 4 << 20, /* see broker_disk_has_reserve */
    RESERVE_PART = 16,           /* each client may write at least this part of a low reserve */
    RESERVE_RETRY_MS = 1000,
    COMMIT_BYTES = 4096,      /* a disk without this much reserve takes no commit */
    COPY_PAUSE_US = 10000000, /* a paused copy tries again sooner, unless it has ended */
    RETRY_MS_MIN = 20,
    RETRY_MS_MAX = 5000,
    RETENTION_EVERY_US = 10000000
};

/* ---- levels --------------------------------------------------------------------------------- */

static uint64_t threshold(int64_t percent, int64_t bytes, uint64_t total)
{
    uint64_t share = total / 100u * (uint64_t)percent + total % 100u * (uint64_t)percent / 100u;
    return MIN(share, (uint64_t)bytes);
}

void broker_disk_limits(const struct broker_disk_options *options, uint64_t total_bytes,
                        struct broker_disk_limits *out)
{
    uint64_t refuse = threshold(options->refuse_percent, options->refuse_bytes, total_bytes);
    uint64_t throttle = threshold(options->throttle_percent, options->throttle_bytes, total_bytes);

    throttle = MAX(throttle, refuse);
    uint64_t step = throttle > refuse ? (throttle - refuse) / 4 : refuse / 8;
    *out = (struct broker_disk_limits){.throttle_below = throttle,
                                       .throttle_until = throttle + step,
                                       .refuse_below = refuse,
                                       .refuse_until = refuse + step};
}

int broker_disk_next_level(int level, uint64_t free_bytes, const struct broker_disk_limits *limits)
{
    if (free_bytes < limits->refuse_below ||
        (level == BROKER_DISK_READ_ONLY && free_bytes < limits->refuse_until)) {
        return BROKER_DISK_READ_ONLY;
    }
    if (free_bytes < limits->throttle_below ||
        (level != BROKER_DISK_NORMAL && free_bytes < limits->throttle_until)) {
        return BROKER_DISK_THROTTLED;
    }
    return BROKER_DISK_NORMAL;
}

/* ---- checking ------------------------------------------------------------------------------- */

static void health_set(const struct broker_disk *disk, int level, const char *detail)
{
    const struct sti_host *host = disk->broker->host;
    char low[64], full[64];

    (void)snprintf(low, sizeof low, "disk_low:%.50s", disk->storage.name);
    (void)snprintf(full, sizeof full, "disk_full:%.50s", disk->storage.name);
    host->health(host->ctx, low,
                 level == BROKER_DISK_THROTTLED ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, detail);
    host->health(host->ctx, full,
                 level == BROKER_DISK_READ_ONLY ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, detail);
}

static const char *limit_name(const struct broker_disk *disk)
{
    switch (atomic_load(&disk->limit)) {
    case STI_SPACE_INODES:
        return "inodes";
    case STI_SPACE_QUOTA:
        return "quota";
    default:
        return "bytes";
    }
}

/* Say what a disk lacks, if that is not bytes. @return NULL if it is */
static const char *shortage(const struct broker_disk *disk)
{
    switch (atomic_load(&disk->limit)) {
    case STI_SPACE_INODES:
        return "has too few free inodes (see df -i)";
    case STI_SPACE_QUOTA:
        return "has used up its disk quota";
    default:
        return NULL;
    }
}

/* Set the health conditions, with the figures of the last measurement. */
static void level_show(const struct broker_disk *disk, int level, uint64_t until)
{
    char detail[192] = "";
    const char *name = disk->storage.name;
    const char *effect = level == BROKER_DISK_READ_ONLY ? "refused" : "slowed";
    bool stops_groups =
        level == BROKER_DISK_READ_ONLY && !broker_disk_has_reserve(disk, COMMIT_BYTES);
    const char *groups = stops_groups ? ", and groups can neither join nor commit" : "";

    if (shortage(disk) != NULL) {
        (void)snprintf(detail, sizeof detail, "storage %.50s %s; appends are %s%s", name,
                       shortage(disk), effect, groups);
    } else {
        (void)snprintf(detail, sizeof detail,
                       "storage %.50s has %" PRIu64 " bytes free; appends are %s until %" PRIu64
                       " are free%s",
                       name, atomic_load(&disk->free_bytes), effect, until, groups);
    }
    health_set(disk, level, detail);
}

/* Log a change of level. Only `check` leads here. */
static void level_log(struct broker_disk *disk, int level, uint64_t until)
{
    static const struct {
        const char *event, *msg;
        int log_level;
    } events[] = {
        [BROKER_DISK_NORMAL] = {"disk_room",
                                "enough disk space again: appends are no longer limited",
                                STI_LOG_INFO},
        [BROKER_DISK_THROTTLED] = {"disk_low", "disk space is low: appends are slowed",
                                   STI_LOG_WARN},
        [BROKER_DISK_READ_ONLY] = {"disk_full",
                                   "the disk is full: appends are refused; reads, "
                                   "deletions and retention continue",
                                   STI_LOG_ERROR},
    };

    sti_log(disk->broker->host, events[level].log_level, events[level].event, events[level].msg,
            STI_F_STR("storage", disk->storage.name), STI_F_STR("limit", limit_name(disk)),
            STI_F_UINT("free_bytes", atomic_load(&disk->free_bytes)),
            STI_F_UINT("total_bytes", atomic_load(&disk->total_bytes)),
            STI_F_UINT("until_bytes", until));
}

/* Set the level from a measurement. Returns true if the level rose. Only `check` leads here. */
static bool level_update(struct broker_disk *disk, const struct sti_storage_space *space)
{
    struct broker_disk_limits limits;
    int previous = atomic_load(&disk->level);

    broker_disk_limits(&disk->broker->limits->conf->disk, space->total_bytes, &limits);
    int level = disk->enforced ? broker_disk_next_level(previous, space->free_bytes, &limits)
                               : (int)BROKER_DISK_NORMAL;
    if (disk->enforced && (space->flags & STI_SPACE_REFUSES_WRITES) != 0) {
        level = BROKER_DISK_READ_ONLY;
    }

    uint64_t next = level == BROKER_DISK_NORMAL ? limits.throttle_below : limits.refuse_below;
    uint64_t distance = space->free_bytes > next ? (space->free_bytes - next) / CHECK_PART : 0;
    atomic_store(&disk->total_bytes, space->total_bytes);
    atomic_store(&disk->free_bytes, space->free_bytes);
    atomic_store(&disk->set_aside_bytes, space->reserve_bytes);
    atomic_store(&disk->limit, space->limit);
    atomic_store(&disk->refuse_below, limits.refuse_below);
    atomic_store(&disk->refuse_until, limits.refuse_until);
    atomic_store(&disk->gap_bytes, limits.throttle_below - limits.refuse_below);
    atomic_store(&disk->copies.reserved_bytes, disk->enforced ? limits.throttle_until : 0);
    atomic_store(&disk->check_after_bytes, MAX(distance, CHECK_BYTES_MIN));
    atomic_store(&disk->appended_bytes, 0);
    atomic_store(&disk->level, level);

    uint64_t tight_below = disk->enforced ? 2 * MAX(limits.throttle_below, limits.refuse_below)
                                          : space->total_bytes / 2;
    atomic_store(&disk->tight, space->free_bytes < tight_below);

    if (previous == BROKER_DISK_READ_ONLY && !broker_disk_reserve_is_low(disk)) {
        for (int i = 0; i < BROKER_RESERVE_SLOTS; i++) {
            atomic_store_explicit(&disk->reserve_used[i], 0, memory_order_relaxed);
        }
    }

    sti_metric_set(disk->free_metric, space->free_bytes);
    sti_metric_set(disk->total_metric, space->total_bytes);
    sti_metric_set(disk->level_metric, (uint64_t)level);

    uint64_t until = level == BROKER_DISK_READ_ONLY ? limits.refuse_until : limits.throttle_until;
    if (level != previous || level != BROKER_DISK_NORMAL) {
        level_show(disk, level, until);
    }
    if (level != previous) {
        level_log(disk, level, until);
    }
    return level > previous;
}

/* Show that a disk is down, or works again. Only `check` leads here. */
static void down_report(struct broker_disk *disk, bool down, const char *reason)
{
    const struct sti_host *host = disk->broker->host;
    if (down == disk->reported_down) {
        return;
    }
    disk->reported_down = down;

    char condition[64];
    (void)snprintf(condition, sizeof condition, "disk_failed:%.50s", disk->storage.name);
    host->health(host->ctx, condition, down ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, reason);
    sti_metric_set(disk->failed_metric, down);

    if (down) {
        sti_log(host, STI_LOG_ERROR, "disk_failed", reason,
                STI_F_STR("storage", disk->storage.name));
    } else if (!disk->dropped) {
        sti_log(host, STI_LOG_INFO, "disk_recovered", "the disk works again",
                STI_F_STR("storage", disk->storage.name));
    }
}

static bool has_room_for_copy(const struct broker_disk *disk, uint64_t bytes)
{
    return broker_disk_free_bytes(disk) >= disk->copies.reserved_bytes + bytes;
}

/* Show that copies are paused, or are not any more. Only `check` leads here. */
static void copies_report(struct broker_disk *disk)
{
    const struct sti_host *host = disk->broker->host;
    uint64_t refused_us = disk->copies.refused_us;
    uint64_t bytes = disk->copies.refused_bytes;

    bool is_waiting = refused_us != 0 && sti_now_us(host) < refused_us + COPY_PAUSE_US;
    bool paused = is_waiting && !disk->dropped && !has_room_for_copy(disk, bytes);
    if (atomic_exchange(&disk->copies.paused, paused) == paused) {
        return;
    }

    char condition[64], detail[192];
    (void)snprintf(condition, sizeof condition, "copy_paused:%.50s", disk->storage.name);
    (void)snprintf(detail, sizeof detail,
                   "storage %.50s has %" PRIu64
                   " bytes free; replicas that move to it are paused until %" PRIu64 " are free",
                   disk->storage.name, broker_disk_free_bytes(disk),
                   disk->copies.reserved_bytes + bytes);
    host->health(host->ctx, condition, paused ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, detail);

    if (paused) {
        sti_log(host, STI_LOG_WARN, "copy_paused", detail,
                STI_F_STR("storage", disk->storage.name));
    } else {
        sti_log(host, STI_LOG_INFO, "copy_resumed", "no replica waits for disk space any more",
                STI_F_STR("storage", disk->storage.name));
    }
}

uint32_t broker_disk_bit(const struct broker_disk *disk)
{
    if (disk == NULL || disk->separate == NULL) {
        return BROKER_DATA_DISK_BIT;
    }
    return 2u << hash32_text(0, disk->separate) % 31;
}

int broker_disk_check_usable(const struct broker_disk *disk, struct sti_err *err)
{
    if (!broker_disk_is_down(disk) || disk->separate == NULL) {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_IO,
                       "the disk of storage %.50s has failed, hangs or is not mounted",
                       disk->separate);
}

static void check_once(struct broker_disk *disk, bool timer)
{
    struct broker *broker = disk->broker;
    struct sti_storage_space space = {.struct_size = sizeof space};
    struct sti_err err;

    sti_err_clear(&err);
    int rc = sti_storage_of(&disk->storage)->space(disk->storage.self, &space, &err);
    bool level_rose = false;
    if (rc == STI_OK) {
        level_rose = level_update(disk, &space);
    }

    /* The check is repeated often, so only a change is logged. */
    if (rc != STI_OK && !disk->check_failed) {
        disk->check_failed = true;
        sti_log(broker->host, STI_LOG_WARN, "disk_not_measured", err.msg,
                STI_F_STR("storage", disk->storage.name));
    } else if (rc == STI_OK && disk->check_failed) {
        disk->check_failed = false;
        sti_log(broker->host, STI_LOG_INFO, "disk_measured",
                "the free space of the storage can be measured again",
                STI_F_STR("storage", disk->storage.name));
    }

    disk->failed = rc == STI_E_IO;
    disk->timed_out = rc == STI_E_TIMED_OUT;
    bool down = rc == STI_E_IO || rc == STI_E_TIMED_OUT;
    if (rc == STI_OK && disk->hangs) {
        sti_err_set(&err, STI_E_IO, "the disk of %s does not respond", disk->storage.name);
    }
    down_report(disk, down || err.code == STI_E_IO, err.msg);
    if (timer && down) {
        broker->limits->disk_down(broker);
    }

    /* Retention frees space, so it runs more often while the disk is low. */
    uint64_t now = sti_now_us(broker->host);
    bool low = atomic_load(&disk->level) != BROKER_DISK_NORMAL || atomic_load(&disk->trim_failed);
    bool run_retention = timer && low && (level_rose || now >= disk->retention_due_us);
    if (run_retention) {
        disk->retention_due_us = now + RETENTION_EVERY_US;
        atomic_store(&disk->trim_failed, false);
        broker->limits->run_retention(broker, disk);
    } else if (level_rose) { /* only the timer runs retention */
        disk->retention_due_us = 0;
        broker_periodic_task_schedule(&broker->limits->disk_task, now);
    }
}

/* Measure the free space. If another thread is measuring, that thread repeats its check instead.
 * @param timer  true if the timer is the caller; only the timer runs retention
 * @thread any executor thread */
static void check(struct broker_disk *disk, bool timer)
{
    if (!disk->measured || atomic_fetch_add(&disk->checking, 1) > 0) {
        return;
    }

    uint32_t requested;
    do {
        requested = atomic_load(&disk->checking);
        if (!disk->dropped) {
            check_once(disk, timer);
        } else {
            sti_metric_set(disk->level_metric, BROKER_DISK_NORMAL);
            health_set(disk, BROKER_DISK_NORMAL, "");
            down_report(disk, false, "");
        }
        copies_report(disk);
    } while (!atomic_compare_exchange_strong(&disk->checking, &requested, 0));
}

/* ---- timer and lifecycle -------------------------------------------------------------------- */

static uint64_t timer_run(void *ctx)
{
    struct broker *broker = ctx;
    uint64_t wait_us = (uint64_t)broker->limits->conf->disk.check_interval_ms * 1000u;
    bool low = false;
    const struct broker_disks *disks = broker->limits->disks;

    for (uint32_t i = 0; disks != NULL && i < disks->count; i++) {
        struct broker_disk *disk = disks->disks[i];
        check(disk, true);
        low = low || atomic_load(&disk->level) != BROKER_DISK_NORMAL;
    }
    return sti_now_us(broker->host) + (low ? wait_us / FAST_CHECKS : wait_us);
}

static void disk_count(void *arg, const struct sti_binding *binding)
{
    (void)binding;
    (*(uint32_t *)arg)++;
}

static void disk_init(struct broker *broker, struct broker_disk *disk,
                      const struct sti_binding *binding)
{
    const struct sti_host *host = broker->host;
    const struct sti_storage *vt = sti_storage_of(binding);
    char labels[128];
    (void)snprintf(labels, sizeof labels, "storage=\"%.64s\"", binding->name);

    disk->broker = broker;
    disk->older = broker->limits->newest_disk;
    disk->storage = *binding;
    disk->measured = STI_IFACE_HAS(vt, space);
    disk->enforced = disk->measured && (vt->iface.caps & STI_STORAGE_DURABLE) != 0;
    atomic_init(&disk->check_after_bytes, CHECK_BYTES_MIN);

    if (STI_IFACE_HAS(vt, has_separate_disk) && vt->has_separate_disk(binding->self)) {
        disk->separate = xstrdup(binding->name);
    }
    if (!disk->measured) {
        return;
    }

    disk->failed_metric =
        host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_disk_failed", labels,
                     "1 if the disk of a storage has failed, hangs or is missing");
    disk->level_metric = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_disk_level", labels,
                                      "Disk space of a storage: 0 normal, 1 low, appends are "
                                      "slowed, 2 full, appends are refused");
    disk->free_metric = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_disk_free_bytes",
                                     labels, "Free bytes on a storage");
    disk->total_metric =
        host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_disk_total_bytes", labels,
                     "Size in bytes of a storage's file system, or of its memory limit");
    disk->refused = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_disk_full_refused_total",
                                 labels, "Appends refused because the disk is full");
    disk->throttled =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_disk_throttled_total", labels,
                     "Appends refused with a time to retry, because disk space is low");
}

struct listing {
    struct broker *broker;
    struct broker_disks *disks;
    bool grown;
};

static void disk_list(void *arg, const struct sti_binding *binding)
{
    struct listing *listing = arg;
    struct broker_disk *disk = broker_disk_find(listing->broker, binding->name);
    if (disk == NULL) {
        disk = xcalloc(1, sizeof *disk);
        disk_init(listing->broker, disk, binding);
        listing->broker->limits->newest_disk = disk;
        listing->grown = true;
        check(disk, false);
    }

    listing->disks->disks[listing->disks->count++] = disk;
}

void broker_disks_bind(struct broker *broker)
{
    const struct sti_host *host = broker->host;
    struct broker_disks *old = broker->limits->disks;
    uint32_t count = 0;

    host->each(host->ctx, STI_STORAGE_ID, disk_count, &count);
    struct listing listing = {
        .broker = broker, .disks = xcalloc(1, sizeof *old + count * sizeof(struct broker_disk *))};
    host->each(host->ctx, STI_STORAGE_ID, disk_list, &listing);

    if (old != NULL && old->count == count && !listing.grown) {
        free(listing.disks);
        return;
    }

    /* Other threads read the list without a lock, so the old one must stay. */
    listing.disks->older = old;
    broker->limits->disks = listing.disks;

    for (uint32_t i = 0; old != NULL && i < old->count; i++) {
        if (broker_disk_find(broker, old->disks[i]->storage.name) == NULL) {
            old->disks[i]->dropped = true;
            check(old->disks[i], false); /* ends its conditions */
        }
    }
}

bool broker_disk_uses(struct broker *broker, const struct sti_binding *storage)
{
    bool used = broker_disk_find(broker, storage->name) != NULL;

    for (const struct broker_disk *disk = broker->limits->newest_disk; disk != NULL;
         disk = disk->older) {
        used = used || (disk->storage.self == storage->self && disk->checking > 0);
    }
    return used;
}

void broker_disk_start(struct broker *broker)
{
    broker_disks_bind(broker);

    uint64_t interval_us = (uint64_t)broker->limits->conf->disk.check_interval_ms * 1000u;
    broker_periodic_task_schedule(&broker->limits->disk_task,
                                  sti_now_us(broker->host) + interval_us);
}

void broker_disk_init(struct broker *broker)
{
    broker_periodic_task_init(&broker->limits->disk_task, broker->host, timer_run, broker);
}

void broker_disk_stop(struct broker *broker)
{
    broker_periodic_task_stop(&broker->limits->disk_task);
}

void broker_disk_fini(struct broker *broker)
{
    broker_periodic_task_fini(&broker->limits->disk_task);
    for (struct broker_disks *list = broker->limits->disks, *older; list != NULL; list = older) {
        older = list->older;
        free(list);
    }

    for (struct broker_disk *disk = broker->limits->newest_disk, *older; disk != NULL;
         disk = older) {
        older = disk->older;
        free(disk->separate);
        free(disk);
    }
}

struct broker_disk *broker_disk_find(const struct broker *broker, const char *storage)
{
    const struct broker_disks *disks = broker->limits->disks;
    for (uint32_t i = 0; disks != NULL && i < disks->count; i++) {
        if (strcmp(disks->disks[i]->storage.name, storage) == 0) {
            return disks->disks[i];
        }
    }
    return NULL;
}

bool broker_storage_is_volatile(const struct broker *broker, const char *storage)
{
    const struct broker_disk *disk = broker_disk_find(broker, storage);
    return disk != NULL && (disk->storage.vtable->caps & STI_STORAGE_DURABLE) == 0;
}

/* ---- appends -------------------------------------------------------------------------------- */

uint64_t broker_disk_free_bytes(const struct broker_disk *disk)
{
    uint64_t free_bytes = atomic_load_explicit(&disk->free_bytes, memory_order_relaxed);
    uint64_t appended = atomic_load_explicit(&disk->appended_bytes, memory_order_relaxed);
    return free_bytes > appended ? free_bytes - appended : 0;
}

/* Describe a full disk in `err`. Returns STI_E_DISK_FULL. */
static int disk_full_error(const struct broker_disk *disk, uint64_t bytes, struct sti_err *err)
{
    if (shortage(disk) != NULL) {
        return sti_err_set(err, STI_E_DISK_FULL,
                           "%" PRIu64 " bytes are needed, but storage %.40s %s", bytes,
                           disk->storage.name, shortage(disk));
    }

    uint64_t until = atomic_load(&disk->refuse_until);
    uint64_t needed = bytes + atomic_load(&disk->refuse_below);
    if (atomic_load(&disk->level) != BROKER_DISK_READ_ONLY && until < needed) {
        until = needed; /* a smaller batch may fit now, but this one needs more space */
    }

    return sti_err_set(err, STI_E_DISK_FULL,
                       "%" PRIu64 " bytes are needed, %" PRIu64
                       " are free on storage %.40s; writes resume at %" PRIu64 " free",
                       bytes, broker_disk_free_bytes(disk), disk->storage.name, until);
}

/* How long an append of `bytes` takes at the allowed rate, in microseconds. */
static uint64_t cost_us(const struct broker_disk *disk, uint64_t bytes)
{
    /* The rate is left / tau until `left` is a quarter of the gap, which takes tau * ln 4. The rest
     * passes at that rate in tau. So the slowdown lasts 2.39 tau, and tau is 0.419 of it. */
    uint64_t tau_us = (uint64_t)disk->broker->limits->conf->disk.slowdown_ms * 419u;
    uint64_t now = broker_disk_free_bytes(disk), below = atomic_load(&disk->refuse_below);
    uint64_t gap = atomic_load(&disk->gap_bytes), left = now > below ? now - below : 0;

    left = MAX(left, gap / 4);
    return left == 0 ? 0 : (uint64_t)((double)bytes * (double)tau_us / (double)left);
}

/* Returns true if an append is allowed now. It is then allowed whole and delays the next append, so
 * no batch is too large. */
static bool rate_take(struct broker_disk *disk, uint64_t bytes, uint32_t *retry_after_ms)
{
    uint64_t now = sti_now_us(disk->broker->host), cost = cost_us(disk, bytes);
    uint64_t next = atomic_load(&disk->next_us);

    do {
        if (next > now) {
            uint64_t wait_ms = (next - now) / 1000u + 1u;
            *retry_after_ms = (uint32_t)MIN(MAX(wait_ms, RETRY_MS_MIN), RETRY_MS_MAX);
            return false;
        }
    } while (!atomic_compare_exchange_weak(&disk->next_us, &next, now + cost));
    return true;
}

int broker_disk_admit(struct broker_disk *disk, uint64_t bytes, uint32_t *retry_after_ms,
                      struct sti_err *err)
{
    int level = disk == NULL ? (int)BROKER_DISK_NORMAL
                             : atomic_load_explicit(&disk->level, memory_order_relaxed);
    if (level == BROKER_DISK_NORMAL) {
        return STI_OK;
    }

    if (level == BROKER_DISK_READ_ONLY) {
        sti_metric_add(disk->refused, 1);
        return disk_full_error(disk, bytes, err);
    }

    if (rate_take(disk, bytes, retry_after_ms)) {
        return STI_OK;
    }

    sti_metric_add(disk->throttled, 1);
    return sti_err_set(err, STI_E_THROTTLED,
                       "disk space of storage %.40s is low (%" PRIu64
                       " bytes free): appends are slowed",
                       disk->storage.name, broker_disk_free_bytes(disk));
}

/* True if appending `bytes` more requires another check of the disk. */
static bool check_due(const struct broker_disk *disk, uint64_t bytes)
{
    return atomic_load_explicit(&disk->appended_bytes, memory_order_relaxed) + bytes >=
           atomic_load_explicit(&disk->check_after_bytes, memory_order_relaxed);
}

/* True if the node has another durable storage instance. */
static bool has_other_disk(const struct broker_disk *disk)
{
    const struct broker_disks *disks = disk->broker->limits->disks;

    for (uint32_t i = 0; i < disks->count; i++) {
        if (disks->disks[i] != disk && disks->disks[i]->enforced) {
            return true;
        }
    }
    return false;
}

bool broker_disk_may_inline(const struct broker_disk *disk, uint64_t bytes)
{
    if (disk == NULL) {
        return false;
    }

    /* A network thread that hangs there would stop the clients of all other disks. */
    if (disk->separate != NULL && (broker_disk_is_down(disk) || has_other_disk(disk))) {
        return false;
    }

    uint64_t slow_until = atomic_load_explicit(&disk->slow_until_us, memory_order_relaxed);
    if (slow_until != 0 && sti_now_us(disk->broker->host) < slow_until) {
        return false;
    }

    /* Measuring the free space can block too. */
    bool must_measure = disk->enforced && check_due(disk, bytes);
    return !must_measure;
}

void broker_disk_inline_done(struct broker_disk *disk, bool slow)
{
    _Atomic uint64_t *until = &disk->slow_until_us;
    uint64_t previous = atomic_load_explicit(until, memory_order_relaxed);

    if (slow) {
        atomic_store_explicit(until, sti_now_us(disk->broker->host) + BROKER_INLINE_PAUSE_US,
                              memory_order_relaxed);
    } else if (previous != 0 && sti_now_us(disk->broker->host) >= previous) {
        /* The pause is over. A fast append that ends during the pause does not shorten it. */
        atomic_store_explicit(until, 0, memory_order_relaxed);
    }
}

int broker_disk_check_append(struct broker_disk *disk, uint64_t bytes, struct sti_err *err)
{
    if (disk == NULL || !disk->enforced) {
        return STI_OK;
    }
    if (check_due(disk, bytes)) {
        check(disk, false);
    }
    if (atomic_load(&disk->level) != BROKER_DISK_READ_ONLY) {
        return STI_OK;
    }
    return disk_full_error(disk, bytes, err); /* the caller counts it as a failed append */
}

int broker_disk_check_copy(struct broker_disk *disk, uint64_t bytes, struct sti_err *err)
{
    if (disk == NULL) {
        return STI_OK;
    }
    if (disk->enforced && check_due(disk, bytes)) {
        check(disk, false);
    }

    bool is_limited = disk->enforced && disk->total_bytes > 0;
    if (is_limited && !has_room_for_copy(disk, bytes)) {
        disk->copies.refused_bytes = bytes;
        disk->copies.refused_us = sti_now_us(disk->broker->host);
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "the copy is paused until storage %.40s has more free space",
                           disk->storage.name);
    }

    disk->copies.admitted_bytes += bytes;
    return STI_OK;
}

/* True if `bytes` are free, beside what is left for deletions. */
static bool has_free_reserve(const struct broker_disk *disk, uint64_t bytes)
{
    uint64_t quarter = atomic_load(&disk->refuse_below) / 4;
    return broker_disk_free_bytes(disk) >= bytes + MIN(quarter, (uint64_t)RESERVE_FLOOR_MAX);
}

bool broker_disk_has_reserve(const struct broker_disk *disk, uint64_t bytes)
{
    return disk != NULL &&
           (has_free_reserve(disk, bytes) || atomic_load(&disk->set_aside_bytes) > bytes);
}

bool broker_disk_reserve_is_low(const struct broker_disk *disk)
{
    return disk != NULL && atomic_load(&disk->level) == BROKER_DISK_READ_ONLY &&
           !has_free_reserve(disk, atomic_load(&disk->refuse_below) / 2);
}

/* Return the disk of the internal topics if its reserve is low, or NULL. */
static struct broker_disk *low_state_topic_disk(struct broker *broker)
{
    const struct broker_disks *disks = broker->limits->disks;
    for (uint32_t i = 0; disks != NULL && i < disks->count; i++) {
        struct broker_disk *disk = disks->disks[i];
        if (atomic_load(&disk->has_state_topic) && broker_disk_reserve_is_low(disk)) {
            return disk;
        }
    }
    return NULL;
}

static _Atomic uint64_t *reserve_used_by(struct broker_disk *disk,
                                         const struct sti_request *request)
{
    uint64_t key = client_key_of(request);
    return &disk->reserve_used[client_key_slot(disk->reserve_clients, BROKER_RESERVE_SLOTS, key)];
}

void broker_reserve_charge(struct broker *broker, const struct sti_request *request, uint64_t bytes)
{
    struct broker_disk *disk = low_state_topic_disk(broker);
    if (disk != NULL && request != &broker_internal_request) {
        atomic_fetch_add(reserve_used_by(disk, request), bytes);
    }
}

int broker_reserve_check(struct broker *broker, const struct sti_request *request,
                         uint32_t *retry_after_ms, struct sti_err *err)
{
    struct broker_disk *disk = low_state_topic_disk(broker);
    char client[CLIENT_NAME_SIZE];

    if (disk == NULL || request == &broker_internal_request) {
        return STI_OK;
    }

    uint64_t used = atomic_load(reserve_used_by(disk, request));
    if (used <= atomic_load(&disk->refuse_below) / RESERVE_PART ||
        broker_disk_has_reserve(disk, used)) {
        return STI_OK;
    }

    client_name_of(request, client);
    *retry_after_ms = RESERVE_RETRY_MS;
    return sti_err_set(err, STI_E_THROTTLED,
                       "the disk of storage %.40s is full, and %.60s has used its share of "
                       "broker.disk_refuse_bytes: free some space",
                       disk->storage.name, client);
}

/* Reword a DISK_FULL error of storage. If enough bytes are free, the cause is something else, such
 * as inodes or a quota, and the original message is kept. */
static void refused_by_storage(const struct broker_disk *disk, uint64_t bytes, struct sti_err *err)
{
    char cause[sizeof err->msg];

    if (atomic_load(&disk->level) == BROKER_DISK_READ_ONLY ||
        broker_disk_free_bytes(disk) < bytes + atomic_load(&disk->refuse_below)) {
        (void)disk_full_error(disk, bytes, err);
        return;
    }

    memcpy(cause, err->msg, sizeof cause);
    sti_err_set(err, STI_E_DISK_FULL, "%" PRIu64 " bytes are needed, %" PRIu64 " are free: %.90s",
                bytes, broker_disk_free_bytes(disk), cause);
}

bool broker_disk_append_done(struct broker_disk *disk, uint64_t bytes, int status,
                             struct sti_err *err)
{
    if (disk == NULL || !disk->enforced) {
        return false;
    }
    if (status == STI_OK) {
        atomic_fetch_add_explicit(&disk->appended_bytes, bytes, memory_order_relaxed);
    }
    if (status != STI_E_DISK_FULL) {
        return false;
    }

    check(disk, false);
    sti_metric_add(disk->refused, 1);
    refused_by_storage(disk, bytes, err);
    return true;
}

int broker_disk_check_create(struct broker *broker, const char *storage, const char *topic,
                             struct sti_err *err)
{
    struct broker_disk *disk = broker_disk_find(broker, storage);
    if (disk == NULL || atomic_load(&disk->level) != BROKER_DISK_READ_ONLY) {
        return STI_OK;
    }

    if (shortage(disk) != NULL) {
        return sti_err_set(err, STI_E_DISK_FULL,
                           "topic %.80s: no partitions can be created while storage %.40s %s",
                           topic, disk->storage.name, shortage(disk));
    }

    return sti_err_set(err, STI_E_DISK_FULL,
                       "topic %.80s: no partitions can be created while the disk of storage %.40s "
                       "is full: %" PRIu64 " bytes are free, writes resume at %" PRIu64 " free",
                       topic, disk->storage.name, broker_disk_free_bytes(disk),
                       atomic_load(&disk->refuse_until));
}
