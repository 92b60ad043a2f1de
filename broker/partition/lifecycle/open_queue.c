/* open_queue.c -- decides in which order partitions are opened.
 *
 * A node is ready before its partitions are open, because recovering all logs can take a long time.
 * Partitions wait in the background queue and are opened a few at a time. A request moves its
 * partition to the urgent queue, which has priority and one reserved slot. So a client never waits
 * behind a long background recovery. Partitions of new topics are urgent from the start. Internal
 * topics, and followers that a leader needs for its ISR, are promoted: they are urgent, but
 * requests go first. In the urgent queue, the owners of topics take turns.
 *
 *     BACKGROUND --request--> URGENT --free slot--> POSTED to the strand --> online or offline
 *
 * At most `parallel` partitions are opened at a time. That limits the memory and the executor
 * threads that recovery uses. After a crash, each open can take long. So if one client has all
 * slots, the others share one more. A new log needs little CPU and waits for four syncs, which the
 * disk can combine with those of others. So new logs have additional slots, up to CREATIONS_MAX in
 * all. An open on a separate disk that is down has no slot, because it may never return.
 *
 * Progress is logged at most once per second (recovery_progress), and once at the end
 * (recovery_done). /ready shows how many partitions are left. Neither counts a topic that waits for
 * the removal of a deleted one of its name; it is opened like a new topic.
 */
#include <sched.h>

#include "broker/partition/internal.h"
#include "lib/base/cores.h"
#include "lib/limits/client_key.h"

enum { PROGRESS_US = 1000000, HEALTH_US = 100000, PARALLEL_MIN = 2, PARALLEL_MAX = 64 };
enum { CREATIONS_MAX = 12 }; /* by default, the executor has at least 16 threads */

void broker_open_queue_init(struct broker *broker)
{
    struct broker_open_queue *queue = &broker->partitions->open_queue;
    int32_t cores = cores_available();
    int64_t parallel = broker->partitions->conf->opening_parallel;
    if (parallel == 0) {
        parallel = MIN(MAX(cores, PARALLEL_MIN), PARALLEL_MAX) + 1; /* one more for urgent ones */
        queue->creation_slots = (uint32_t)MAX(CREATIONS_MAX - parallel, 0);
    }

    pthread_mutex_init(&queue->mu, NULL);
    queue->parallel = (uint32_t)parallel;
}

void broker_open_queue_fini(struct broker *broker)
{
    pthread_mutex_destroy(&broker->partitions->open_queue.mu);
}

/* At startup, a log that may be missing may also need a long recovery. @locks queue->mu held */
static bool has_creation_slot(const struct broker_open_queue *queue,
                              const struct broker_partition *part)
{
    return queue->creation_slots > 0 && part->open.create && !part->open.at_startup;
}

static void start_open(struct broker_open_queue *queue, struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&queue->mu);

    list_remove(&part->open.node);
    part->open.queue_state = BROKER_OPEN_POSTED;

    part->open.in_creation_slot = has_creation_slot(queue, part);
    if (part->open.in_creation_slot) {
        queue->creation_slots--;
    } else {
        list_push_back(&queue->posted, &part->open.node);
        queue->running++;
    }
    broker_strand_post(part, &part->open.task);
}

static struct list *urgent_subqueue(struct broker_open_queue *queue,
                                    const struct broker_partition *part)
{
    return &queue->urgent[client_key_slot(queue->client_keys, BROKER_OPEN_SUBQUEUES,
                                          strand_client_key(&part->strand))];
}

/* Queue an urgent partition. Those that were only promoted stay behind all others of their
 * subqueue.
 * @locks queue->mu held */
static void push_urgent(struct broker_open_queue *queue, struct broker_partition *part,
                        bool promoted)
{
    struct list *subqueue = urgent_subqueue(queue, part);
    struct list_node *after = list_last(subqueue);
    while (!promoted && after != NULL &&
           STI_CONTAINER_OF(after, struct broker_partition, open.node)->open.promoted) {
        after = list_prev(subqueue, after);
    }

    part->open.promoted = promoted;
    part->open.queue_state = BROKER_OPEN_URGENT;
    list_insert_after(after != NULL ? after : list_sentinel(subqueue), &part->open.node);
}

/* True if there is a slot for an urgent partition. @locks queue->mu held */
static bool has_slot(struct broker_open_queue *queue, const struct broker_partition *part)
{
    if (queue->running != queue->parallel) {
        return queue->running < queue->parallel;
    }

    /* All slots are in use. If one client has them all, another client gets one more. */
    uint64_t client_key = strand_client_key(
        &STI_CONTAINER_OF(list_first(&queue->posted), struct broker_partition, open.node)->strand);

    LIST_FOR_EACH (other, &queue->posted, struct broker_partition, open.node) {
        if (strand_client_key(&other->strand) != client_key) {
            return false;
        }
    }
    return strand_client_key(&part->strand) != client_key;
}

/* Return the first urgent partition of the next client that may start, or NULL.
 * @locks queue->mu held */
static struct broker_partition *next_urgent(struct broker_open_queue *queue)
{
    STI_ASSERT_LOCKED(&queue->mu);

    for (int i = 0; i < BROKER_OPEN_SUBQUEUES; i++) {
        queue->subqueue = (queue->subqueue + 1) % BROKER_OPEN_SUBQUEUES;
        struct broker_partition *part = LIST_OBJECT(list_first(&queue->urgent[queue->subqueue]),
                                                    struct broker_partition, open.node);
        if (part != NULL && (has_creation_slot(queue, part) || has_slot(queue, part))) {
            return part;
        }
    }
    return NULL;
}

/* Start to open as many partitions as there are free slots. @locks queue->mu held */
static void start_next(struct broker_open_queue *queue)
{
    STI_ASSERT_LOCKED(&queue->mu);
    if (queue->pauses > 0) {
        return;
    }

    while (queue->running <= queue->parallel || queue->creation_slots > 0) {
        struct broker_partition *part = next_urgent(queue);
        if (part == NULL) {
            break;
        }
        start_open(queue, part);
    }

    /* Leave one slot free, so that a request never waits behind a long recovery. */
    uint32_t background = queue->parallel > 1 ? queue->parallel - 1 : 1;
    while (queue->running < background && !list_is_empty(&queue->background)) {
        start_open(queue,
                   LIST_OBJECT(list_first(&queue->background), struct broker_partition, open.node));
    }
}

/* Pass on the slot of a posted open, if it still has one. @locks queue->mu held */
static void release_slot(struct broker_open_queue *queue, struct broker_partition *part)
{
    if (part->open.in_creation_slot) {
        part->open.in_creation_slot = false;
        queue->creation_slots++;
    } else if (list_is_linked(&part->open.node)) {
        STI_ASSERT(queue->running > 0);
        list_remove(&part->open.node);
        queue->running--;
    }

    start_next(queue);
}

/* True if `period` has passed since *last. Only one of several concurrent callers gets true. */
static bool is_due(_Atomic uint64_t *last, uint64_t now, uint64_t period)
{
    uint64_t seen = atomic_load_explicit(last, memory_order_relaxed);
    return now - seen >= period && atomic_compare_exchange_strong(last, &seen, now);
}

static void health_report(struct broker *broker)
{
    struct broker_open_queue *queue = &broker->partitions->open_queue;
    const struct sti_host *host = broker->host;
    char detail[128];
    uint32_t pending;

    /* Another thread may report at the same time. Repeat until the reported count is current. */
    do {
        pending = atomic_load(&queue->pending);
        snprintf(detail, sizeof detail,
                 "%u of %u partitions are not open yet; partitions that clients request are opened "
                 "first",
                 pending, atomic_load(&queue->total));
        host->health(host->ctx, "opening_partitions",
                     pending == 0 ? STI_HEALTH_OK : STI_HEALTH_DEGRADED, detail);
        sti_metric_set(broker->metrics.partitions_opening, pending);
    } while (pending != atomic_load(&queue->pending));
}

static void progress_report(struct broker *broker)
{
    struct broker_open_queue *queue = &broker->partitions->open_queue;
    uint32_t total = atomic_load(&queue->total);
    uint32_t pending = atomic_load(&queue->pending);
    sti_log(broker->host, STI_LOG_INFO, "recovery_progress", "opening partitions",
            STI_F_UINT("partitions", total - pending), STI_F_UINT("of", total),
            STI_F_UINT("bytes", atomic_load(&queue->bytes)));
}

static void done_report(struct broker *broker)
{
    struct broker_open_queue *queue = &broker->partitions->open_queue;

    sti_log(broker->host, STI_LOG_INFO, "recovery_done", "every partition is open or offline",
            STI_F_UINT("partitions", atomic_load(&queue->total)),
            STI_F_UINT("offline", atomic_load(&queue->failed)),
            STI_F_UINT("bytes", atomic_load(&queue->bytes)),
            STI_F_UINT("cut_bytes", atomic_load(&queue->cut_bytes)),
            STI_F_UINT("ms", (sti_now_us(broker->host) - queue->started_us) / 1000u));
}

void broker_open_queue_pause(struct broker *broker)
{
    struct broker_open_queue *queue = &broker->partitions->open_queue;

    pthread_mutex_lock(&queue->mu);
    queue->pauses++;
    pthread_mutex_unlock(&queue->mu);

    queue->started_us = sti_now_us(broker->host);
    atomic_store(&queue->progress_us, queue->started_us);
}

void broker_open_queue_resume(struct broker *broker)
{
    struct broker_open_queue *queue = &broker->partitions->open_queue;
    if (atomic_load(&queue->pending) > 0) {
        health_report(broker);
    }

    pthread_mutex_lock(&queue->mu);
    STI_ASSERT(queue->pauses > 0);
    queue->pauses--;
    start_next(queue);
    pthread_mutex_unlock(&queue->mu);
}

void broker_open_queue_add(struct broker_partition *part, bool urgent)
{
    struct broker_open_queue *queue = &part->broker->partitions->open_queue;

    pthread_mutex_lock(&queue->mu);
    part->open.at_startup = !urgent;
    if (urgent) {
        push_urgent(queue, part, /* promoted */ false);
    } else {
        part->open.queue_state = BROKER_OPEN_BACKGROUND;
        atomic_fetch_add(&queue->total, 1);
        atomic_fetch_add(&queue->pending, 1);
        list_push_back(&queue->background, &part->open.node);
    }

    start_next(queue);
    pthread_mutex_unlock(&queue->mu);
}

static void make_urgent(struct broker_partition *part, bool requested)
{
    struct broker_open_queue *queue = &part->broker->partitions->open_queue;

    pthread_mutex_lock(&queue->mu);
    bool only_promoted = part->open.queue_state == BROKER_OPEN_URGENT && part->open.promoted;
    if (part->open.queue_state == BROKER_OPEN_BACKGROUND || (only_promoted && requested)) {
        list_remove(&part->open.node);
        push_urgent(queue, part, !requested);
        start_next(queue);
    }
    pthread_mutex_unlock(&queue->mu);
}

void broker_open_queue_prioritize(struct broker_partition *part)
{
    make_urgent(part, /* requested */ true);
}

void broker_open_queue_promote(struct broker_partition *part)
{
    make_urgent(part, /* requested */ false);
}

void broker_open_queue_post_now(struct broker_partition *part)
{
    struct broker_open_queue *queue = &part->broker->partitions->open_queue;
    STI_ASSERT_LOCKED(&part->mu);

    pthread_mutex_lock(&queue->mu);
    bool is_queued = part->open.queue_state == BROKER_OPEN_BACKGROUND ||
                     part->open.queue_state == BROKER_OPEN_URGENT;
    if (is_queued && (queue->pauses == 0 || broker_is_closing(part))) {
        broker_partition_set_disk(part, part->disk); /* it may have gone down in the meantime */
        start_open(queue, part);
    }

    /* An open on a disk that is down may never return. */
    if (part->open.queue_state == BROKER_OPEN_POSTED &&
        broker_disk_check_usable(part->disk, NULL) != STI_OK) {
        release_slot(queue, part);
    }
    pthread_mutex_unlock(&queue->mu);
}

void broker_open_queue_add_bytes(struct broker_partition *part, uint64_t bytes)
{
    struct broker *broker = part->broker;
    struct broker_open_queue *queue = &broker->partitions->open_queue;

    atomic_fetch_add(&queue->bytes, bytes);
    if (part->open.at_startup &&
        is_due(&queue->progress_us, sti_now_us(broker->host), PROGRESS_US)) {
        progress_report(broker);
    }
}

void broker_open_queue_finish(struct broker_partition *part, bool failed, uint64_t cut_bytes)
{
    struct broker *broker = part->broker;
    struct broker_open_queue *queue = &broker->partitions->open_queue;
    bool at_startup = part->open.at_startup;

    pthread_mutex_lock(&queue->mu);
    STI_ASSERT(part->open.queue_state == BROKER_OPEN_POSTED);
    part->open.queue_state = BROKER_OPEN_NONE;
    release_slot(queue, part);
    pthread_mutex_unlock(&queue->mu);

    if (!at_startup) {
        return;
    }

    /* Count before `pending` falls, so that the last open reports complete sums. */
    if (failed) {
        atomic_fetch_add(&queue->failed, 1);
    }
    atomic_fetch_add(&queue->cut_bytes, cut_bytes);
    bool last = atomic_fetch_sub(&queue->pending, 1) == 1;

    uint64_t now = sti_now_us(broker->host);
    if (last || is_due(&queue->health_us, now, HEALTH_US)) {
        health_report(broker);
    }

    if (last && atomic_load(&broker->state) != BROKER_STOPPED) {
        done_report(broker);
    } else if (!last && is_due(&queue->progress_us, now, PROGRESS_US)) {
        progress_report(broker);
    }

    /* Yield the CPU, so that requests are served between two background opens. */
    (void)sched_yield();
}
