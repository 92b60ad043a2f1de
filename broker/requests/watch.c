/* watch.c -- links fetches to their partitions, and keeps the links between fetches.
 *
 * A fetch has one reader for each partition. A reader of a plain fetch is linked only while its
 * fetch is delayed. A reader of a watch is in one of three states:
 *
 *     idle   -- the partition changes, or watch_update --> changed -- a fetch takes it -->  taken
 *       ^                                                    ^                               |
 *       +------- it is at the end of its partition ----------+------- otherwise -------------+
 *
 * An idle reader is linked, and costs nothing until its partition changes. A fetch takes the
 * readers with changes when it begins and each time it wakes, and gives them back when it responds.
 * In between they are ordinary readers of fetch.c.
 *
 * While a fetch runs, a reader with changes stays linked, so that it counts bytes for min_bytes.
 * Otherwise its first change unlinks it. So a watch that nobody reads costs each partition one
 * check.
 *
 * Permissions and the contact to the cluster can change without an event at a partition. So a fetch
 * checks them for the idle readers, but only every BROKER_RECHECK_US, while the node is impaired,
 * or when a follower has not heard from its leader in time.
 *
 * Locks. part->mu > watch->mu. What they do not protect belongs to the one user of the watch.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/requests/fetch.h"
#include "lib/base/xalloc.h"

enum { CAPACITY_MIN = 4 };

struct sti_watch {
    pthread_mutex_t mu;
    struct list changed_partitions; /* in the order of reading. @locks mu */
    uint32_t changed_count;         /* @locks mu */
    struct broker_fetch *fetch;     /* the one in progress, or NULL. @locks mu */
    int64_t grown; /* bytes that have arrived since it took the changes. @locks mu */
    bool changed;  /* a change since then ends a wait. @locks mu */

    struct list all; /* of struct watch_partition */
    uint32_t count, capacity;
    uint64_t recheck_us;
    /* Both arrays have `capacity` entries. */
    struct broker_fetch_partition **taken; /* the readers of `fetch` */
    struct sti_fetch_row **results;        /* their results, for its caller */
};

struct watch_partition {
    struct broker_fetch_partition base; /* first */
    struct list_node all_node;
    struct list_node changed_node; /* @locks watch->mu */
    bool idle;                     /* @locks watch->mu */
};
_Static_assert(sizeof(struct watch_partition) + 6 * sizeof(void *) <= STI_WATCH_ROW_COST,
               "the cost covers a reader, its allocation, and arrays that are half empty");

static struct watch_partition *watch_partition_of(struct broker_fetch_partition *partition)
{
    return STI_CONTAINER_OF(partition, struct watch_partition, base);
}

/* ---- readers at their partitions ------------------------------------------------------------- */

/* Move a reader to the end of the changes. @locks watch->mu held */
static void changed_append(struct sti_watch *watch, struct watch_partition *partition)
{
    if (!list_is_linked(&partition->changed_node)) {
        watch->changed_count++;
    }

    partition->idle = false;
    list_remove(&partition->changed_node);
    list_push_back(&watch->changed_partitions, &partition->changed_node);
}

/* True if the fetch in progress has a reason to read again. @locks watch->mu held */
static bool is_due(const struct sti_watch *watch)
{
    return watch->changed ||
           (watch->grown > 0 && watch->grown >= atomic_load(&watch->fetch->bytes_needed));
}

/* Record the changes of a reader in its watch.
 * @return as broker_fetch_partition_notify
 * @locks part->mu held */
static struct broker_fetch *watch_notify(struct broker_fetch_partition *partition,
                                         enum broker_reader_change change, int64_t grown)
{
    struct sti_watch *watch = partition->watch;

    pthread_mutex_lock(&watch->mu);
    struct broker_fetch *f = watch->fetch;

    if (watch_partition_of(partition)->idle) {
        changed_append(watch, watch_partition_of(partition));
    }

    if (change == BROKER_CHANGED_STATE) {
        watch->changed = true;
    } else if (change == BROKER_CHANGED_RECORDS) {
        watch->grown += MAX(grown, 1); /* the count of bytes can lag */
    }

    bool claimed = false;
    if (f == NULL) {
        /* No fetch counts bytes, so further changes of the partition would add nothing. */
        list_remove(&partition->reader.node);
    } else if (is_due(watch)) {
        claimed = fetch_claim(f);
    }
    pthread_mutex_unlock(&watch->mu);
    return claimed ? f : NULL;
}

/* Count a change towards min_bytes of a fetch without a watch. True if its wait is over. */
static bool ends_wait(struct broker_fetch_partition *partition, enum broker_reader_change change,
                      int64_t grown)
{
    if (change == BROKER_CHANGED_RECORDS) {
        int64_t needed = atomic_fetch_sub(&partition->fetch->bytes_needed, grown);
        return needed <= grown;
    }
    return change == BROKER_CHANGED_STATE;
}

struct broker_fetch *broker_fetch_partition_notify(struct broker_fetch_partition *partition,
                                                   enum broker_reader_change change, int64_t grown)
{
    if (partition->watch != NULL) {
        return watch_notify(partition, change, grown);
    }
    if (!ends_wait(partition, change, grown)) {
        return NULL;
    }
    if (!fetch_claim(partition->fetch)) {
        return NULL; /* it runs, and checks its partitions before it waits again */
    }
    return partition->fetch;
}

void broker_fetch_link(struct broker_fetch_partition *partition, uint64_t client_key)
{
    /* The fetch is not delayed, so the check only records the changes in the watch. */
    broker_reader_link(partition->part, &partition->reader, partition->data, client_key,
                       partition->watch != NULL);
}

void broker_fetch_unlink(struct broker_fetch_partition *partition)
{
    if (partition->part != NULL) {
        broker_reader_unlink(partition->part, &partition->reader);
    }
}

bool broker_fetch_delay_partitions(struct broker_fetch *f)
{
    struct sti_watch *watch = f->watch;
    bool ready = false;
    if (watch != NULL) { /* the lock keeps the next owner from responding, and so the watch alive */
        pthread_mutex_lock(&watch->mu);
        atomic_store(&f->state, FETCH_DELAYED);
        ready = is_due(watch);
        pthread_mutex_unlock(&watch->mu);
        return ready;
    }

    /* The state is set first. So an append either can claim the fetch, or is seen by this loop. */
    atomic_store(&f->state, FETCH_DELAYED);
    for (uint32_t i = 0; i < f->partition_count; i++) {
        struct broker_fetch_partition *partition = f->partitions[i];
        int64_t grown;
        enum broker_reader_change change =
            broker_reader_poll(partition->part, &partition->reader, &grown);
        if (ends_wait(partition, change, grown)) {
            ready = true;
        }
    }

    return ready;
}

/* ---- a fetch with a watch -------------------------------------------------------------------- */

static bool must_recheck(const struct broker *broker, const struct sti_watch *watch)
{
    uint64_t now = sti_now_us(broker->host);
    return now >= watch->recheck_us || broker_is_cut_off(broker, now) ||
           atomic_load_explicit(&broker->stalled, memory_order_relaxed);
}

/* Make the next fetch take a reader, without changing its place if it has one. */
static void mark_changed(struct sti_watch *watch, struct watch_partition *partition)
{
    pthread_mutex_lock(&watch->mu);
    if (partition->idle) {
        changed_append(watch, partition);
    }
    pthread_mutex_unlock(&watch->mu);
}

/* Find the idle readers whose next read would fail. */
static void recheck(struct broker_fetch *f)
{
    struct broker *broker = f->broker;
    const char *topic = "";
    bool allowed = false;
    uint64_t next_us = sti_now_us(broker->host) + BROKER_RECHECK_US;

    LIST_FOR_EACH (partition, &f->watch->all, struct watch_partition, all_node) {
        struct broker_partition *part = partition->base.part;
        if (part == NULL) {
            continue; /* it is new or has failed, so it is not idle */
        }

        /* Adjacent readers often have the same topic, and then need only one check. */
        if (strcmp(part->topic, topic) != 0) {
            topic = part->topic;
            allowed = broker_is_authorized(broker, f->call->request, STI_OP_READ,
                                           STI_RESOURCE_TOPIC, topic);
        }

        uint64_t until_us = BROKER_NEVER;
        if (broker->clustered) {
            until_us = broker_serves_until(part, f->in_rack);
        }
        if (!allowed || until_us == 0) {
            mark_changed(f->watch, partition);
        } else {
            next_us = MIN(next_us, until_us);
        }
    }

    f->watch->recheck_us = next_us;
}

uint32_t broker_watch_count(const struct sti_watch *watch)
{
    return watch->count;
}

uint32_t broker_fetch_work(struct broker_fetch *f)
{
    struct sti_watch *watch = f->watch;
    if (watch == NULL) {
        return f->partition_count;
    }

    pthread_mutex_lock(&watch->mu);
    uint32_t count = f->partition_count + watch->changed_count;
    pthread_mutex_unlock(&watch->mu);
    return must_recheck(f->broker, watch) ? watch->count : count;
}

void broker_watch_take(struct broker_fetch *f)
{
    struct sti_watch *watch = f->watch;
    uint32_t first = f->partition_count;

    if (must_recheck(f->broker, watch)) {
        recheck(f);
    }

    pthread_mutex_lock(&watch->mu);
    watch->fetch = f;
    watch->grown = 0;
    watch->changed = false;

    for (; watch->changed_count > 0; watch->changed_count--) {
        struct watch_partition *partition = STI_CONTAINER_OF(
            list_pop_front(&watch->changed_partitions), struct watch_partition, changed_node);
        watch->taken[f->partition_count++] = &partition->base;
    }
    pthread_mutex_unlock(&watch->mu);

    /* Unlinking takes part->mu, which must not be taken under watch->mu. */
    for (uint32_t i = first; i < f->partition_count; i++) {
        broker_fetch_unlink(watch->taken[i]);
        watch->results[i] = watch->taken[i]->data;
    }

    f->recheck_us = watch->recheck_us;
    f->partitions = watch->taken;
    f->call->rows = watch->results;
    f->call->row_count = f->partition_count;
}

/* True if another read would give the same result, as long as its partition stays. */
static bool is_settled(const struct broker_fetch_partition *partition)
{
    const struct sti_fetch_row *out = partition->data;
    if (out->status != STI_OK || out->high_watermark < 0) {
        return false;
    }

    bool must_move = out->diverging_offset >= 0 || partition->reader.redirected;
    return !must_move && out->offset == partition->reader.end;
}

/* Give up the partition of an unlinked reader. The next read looks it up again. */
static void partition_detach(struct broker_fetch_partition *partition)
{
    if (partition->part != NULL) {
        broker_partition_unref(partition->part);
        partition->part = NULL;
    }
}

void broker_watch_return(struct broker_fetch *f)
{
    struct sti_watch *watch = f->watch;
    struct watch_partition *first_served = NULL;

    watch->recheck_us = f->recheck_us; /* the readers of followers may have lowered it */

    pthread_mutex_lock(&watch->mu);
    watch->fetch = NULL;

    for (uint32_t i = f->partition_count; i-- > 0;) { /* backwards, so that they keep their order */
        struct watch_partition *partition = watch_partition_of(f->partitions[i]);
        partition->idle = is_settled(&partition->base);
        if (!partition->idle) {
            list_push_front(&watch->changed_partitions, &partition->changed_node);
            watch->changed_count++;
            if (partition->base.data->slice_count > 0) {
                first_served = partition;
            }
        }
    }

    /* Rotate, so that a partition that fills every response cannot starve the others. */
    if (first_served != NULL) {
        changed_append(watch, first_served);
    }
    pthread_mutex_unlock(&watch->mu);

    for (uint32_t i = 0; i < f->partition_count; i++) {
        if (is_settled(f->partitions[i])) {
            broker_fetch_link(f->partitions[i], f->reservation.client_key);
        } else if (f->partitions[i]->data->status != STI_OK) {
            /* The partition may have been deleted, or have left this node. */
            partition_detach(f->partitions[i]);
        }
    }
}

void broker_watch_list_all(struct sti_watch *watch, struct sti_fetch *call)
{
    call->rows = watch->results;
    call->row_count = 0;

    LIST_FOR_EACH (partition, &watch->all, struct watch_partition, all_node) {
        broker_fetch_unlink(&partition->base);
        mark_changed(watch, partition);
        watch->results[call->row_count++] = partition->base.data;
    }
}

/* ---- the calls ------------------------------------------------------------------------------- */

struct sti_watch *broker_watch_open(void *self)
{
    const struct broker *broker = self;
    struct sti_watch *watch = xcalloc(1, sizeof *watch);
    pthread_mutex_init(&watch->mu, NULL);
    watch->recheck_us = sti_now_us(broker->host) + BROKER_RECHECK_US;
    return watch;
}

/* Make room for one more reader in the arrays. @return false if memory has run out */
static bool watch_grow(struct sti_watch *watch)
{
    if (watch->count < watch->capacity) {
        return true;
    }

    uint32_t capacity = MAX(2 * watch->capacity, (uint32_t)CAPACITY_MIN);
    void *taken = realloc((void *)watch->taken, capacity * sizeof(void *));
    if (taken == NULL) {
        return false;
    }

    watch->taken = (struct broker_fetch_partition **)taken;
    void *results = realloc((void *)watch->results, capacity * sizeof(void *));
    if (results == NULL) {
        return false;
    }

    watch->results = (struct sti_fetch_row **)results;
    watch->capacity = capacity;
    return true;
}

int broker_watch_update(void *self, struct sti_watch *watch, struct sti_fetch_row *in)
{
    struct watch_partition *partition = in->state;
    (void)self;

    if (partition == NULL) {
        if (!watch_grow(watch)) {
            return STI_E_NO_MEMORY;
        }

        partition = xcalloc(1, sizeof *partition);
        partition->base.watch = watch;
        partition->base.data = in;
        in->state = partition;
        list_push_back(&watch->all, &partition->all_node);
        watch->count++;
    }

    pthread_mutex_lock(&watch->mu);
    changed_append(watch, partition);
    pthread_mutex_unlock(&watch->mu);
    return STI_OK;
}

void broker_watch_remove(void *self, struct sti_watch *watch, struct sti_fetch_row *in)
{
    struct watch_partition *partition = in->state;
    (void)self;

    broker_fetch_unlink(&partition->base);
    partition_detach(&partition->base);

    pthread_mutex_lock(&watch->mu);
    if (list_is_linked(&partition->changed_node)) {
        watch->changed_count--;
    }
    list_remove(&partition->changed_node);
    pthread_mutex_unlock(&watch->mu);

    list_remove(&partition->all_node);
    watch->count--;
    in->state = NULL;
    free(partition);
}

void broker_watch_close(void *self, struct sti_watch *watch)
{
    LIST_FOR_EACH_SAFE (partition, &watch->all, struct watch_partition, all_node) {
        broker_watch_remove(self, watch, partition->base.data);
    }

    pthread_mutex_destroy(&watch->mu);
    free((void *)watch->taken);
    free((void *)watch->results);
    free(watch);
}
