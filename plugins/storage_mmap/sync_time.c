/* sync_time.c -- measures syncs, and tells `streamit doctor` of a disk that slows the producers.
 *
 * Only the syncs that acknowledgements wait for count. Nearly all of the last ones must be slow, so
 * that a busy moment does not blame the disk.
 */
#include <stdio.h>

#include "storage_mmap.h"

enum {
    SLOW_US = 20000,
    WINDOW = 16,      /* the last syncs that are judged */
    RAISE_COUNT = 14, /* slow ones among them */
    CLEAR_COUNT = 4
};

static void advise(struct seglog_store *store, uint64_t mean_us)
{
    const struct sti_host *host = store->host;
    char detail[256];

    (void)snprintf(
        detail, sizeof detail,
        "a sync of %.40s in %.120s takes %llu ms, and each acknowledgement waits for one "
        "or two",
        host->instance, store->separate ? store->conf->folder : host->node->data_dir,
        (unsigned long long)(mean_us / 1000));
    host->health(host->ctx, "slow_syncs", STI_HEALTH_ADVICE, detail);
}

/* @locks store->awaited.mu held */
static void clear_advice(struct seglog_store *store)
{
    if (store->awaited.advised) {
        store->awaited.advised = false;
        store->host->health(store->host->ctx, "slow_syncs", STI_HEALTH_OK, "");
    }
}

void seglog_sync_timed(struct seglog_store *store, uint64_t begin_us, bool awaited)
{
    uint64_t now_us = sti_now_us(store->host);
    uint64_t took_us = now_us - begin_us;

    sti_histogram_record(store->metrics.sync_us, took_us);
    if (!awaited) {
        return;
    }

    /* Up to journal_interval_ms, the operator has chosen to let producers wait. */
    uint64_t interval_us = (uint64_t)store->conf->journal_interval_ms * 1000u;
    bool slow = took_us >= MAX(interval_us, (uint64_t)SLOW_US);
    struct seglog_awaited *recent = &store->awaited;

    pthread_mutex_lock(&recent->mu);
    recent->last_us = now_us;
    recent->slow_bits = (recent->slow_bits << 1 | (slow ? 1u : 0u)) & ((1u << WINDOW) - 1);
    if (slow) {
        recent->slow_us = recent->slow_bits == 1 ? took_us : (3 * recent->slow_us + took_us) / 4;
    }

    int count = __builtin_popcount(recent->slow_bits);
    if (count >= RAISE_COUNT && !recent->advised) {
        recent->advised = true;
        advise(store, recent->slow_us);
    } else if (count <= CLEAR_COUNT) {
        clear_advice(store);
    }
    pthread_mutex_unlock(&recent->mu);
}

void seglog_sync_time_expire(struct seglog_store *store, uint64_t before_us)
{
    pthread_mutex_lock(&store->awaited.mu);
    if (store->awaited.last_us <= before_us) {
        store->awaited.slow_bits = 0;
        clear_advice(store);
    }
    pthread_mutex_unlock(&store->awaited.mu);
}
