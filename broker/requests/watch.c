/* watch.c -- links the rows of fetches to their partitions, and keeps them there between fetches.
 *
 * A row of a plain fetch is linked only while its fetch is parked. A row of a watch is in one of
 * three states:
 *
 *     quiet  -- the partition changes, or watch_update -->  news  -- a fetch takes it -->  taken
 *       ^                                                    ^                               |
 *       +------- it is at the end of its partition ----------+------- otherwise -------------+
 *
 * A quiet row is linked, and costs nothing until its partition changes. A fetch takes the rows with
 * news when it begins and each time it wakes, and gives them back when it responds. In between they
 * are ordinary rows of fetch.c.
 *
 * While a fetch runs, a row with news stays linked, so that it counts bytes for min_bytes. Otherwise
 * its first news unlinks it. So a watch that nobody reads costs each partition one check.
 *
 * Permissions and the contact to the cluster can change without an event at a partition. So a fetch
 * checks them for the quiet rows, but only every BROKER_RECHECK_US, while the node is impaired, or when
 * a follower has not heard from its leader in time.
 *
 * Locks. part->mu > watch->mu. What they do not protect belongs to the one user of the watch.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/requests/fetch.h"

enum { CAPACITY_MIN = 4 };

struct sti_watch {
    pthread_mutex_t mu;
    struct list news;           /* of struct watch_row, in the order of reading. @locks mu */
    uint32_t news_count;        /* @locks mu */
    struct broker_fetch *fetch; /* the one in progress, or NULL. @locks mu */
    int64_t grown;              /* bytes that have arrived since it took the news. @locks mu */
    bool changed;               /* since then, a row has news that ends a wait. @locks mu */

    struct list all; /* of struct watch_row */
    uint32_t count, capacity;
    uint64_t recheck_us;
    struct broker_fetch_row **taken; /* the rows of `fetch`; both arrays have `capacity` entries */
    struct sti_fetch_row **results;  /* the same rows, for its caller */
};

struct watch_row {
    struct broker_fetch_row base; /* first */
    struct list_node all_node;
    struct list_node news_node; /* @locks watch->mu */
    bool quiet;                 /* @locks watch->mu */
};
_Static_assert(sizeof(struct watch_row) + 6 * sizeof(void *) <= STI_WATCH_ROW_COST,
               "the cost covers a row, its allocation, and arrays that are half empty");

static struct watch_row *watch_row_of(struct broker_fetch_row *row)
{
    return STI_CONTAINER_OF(row, struct watch_row, base);
}

/* ---- rows at their partitions ---------------------------------------------------------------- */

/* Move a row to the end of the news. @locks watch->mu held */
static void news_append(struct sti_watch *watch, struct watch_row *row)
{
    watch->news_count += list_is_linked(&row->news_node) ? 0 : 1;
    row->quiet = false;
    list_remove(&row->news_node);
    list_push_back(&watch->news, &row->news_node);
}

/* True if the fetch in progress has a reason to read again. @locks watch->mu held */
static bool is_due(const struct sti_watch *watch)
{
    return watch->changed ||
           (watch->grown > 0 && watch->grown >= atomic_load(&watch->fetch->bytes_needed));
}

/* Record the news of a row in its watch. @return as broker_row_notify  @locks part->mu held */
static struct broker_fetch *watch_notify(struct broker_fetch_row *row, enum broker_news news,
                                         int64_t grown)
{
    struct sti_watch *watch = row->watch;
    pthread_mutex_lock(&watch->mu);
    struct broker_fetch *f = watch->fetch;
    if (watch_row_of(row)->quiet) {
        news_append(watch, watch_row_of(row));
    }
    watch->changed = watch->changed || news == BROKER_NEWS_STATE;
    watch->grown +=
        news == BROKER_NEWS_RECORDS ? MAX(grown, 1) : 0; /* the count of bytes can lag */
    if (f == NULL) {
        list_remove(&row->reader.node);
    }
    bool claimed = f != NULL && is_due(watch) && fetch_claim(f);
    pthread_mutex_unlock(&watch->mu);
    return claimed ? f : NULL;
}

/* True if the news is enough for a row without a watch. */
static bool ends_wait(struct broker_fetch_row *row, enum broker_news news, int64_t grown)
{
    return news == BROKER_NEWS_STATE ||
           (news == BROKER_NEWS_RECORDS &&
            atomic_fetch_sub(&row->fetch->bytes_needed, grown) <= grown);
}

struct broker_fetch *broker_row_notify(struct broker_fetch_row *row, enum broker_news news,
                                       int64_t grown)
{
    if (row->watch != NULL) {
        return watch_notify(row, news, grown);
    }
    return ends_wait(row, news, grown) && fetch_claim(row->fetch) ? row->fetch : NULL;
}

void broker_row_link(struct broker_fetch_row *row, uint64_t owner)
{
    /* The fetch is not parked, so the check only records the news in the watch. */
    broker_reader_link(row->part, &row->reader, row->row, owner, row->watch != NULL);
}

void broker_row_unlink(struct broker_fetch_row *row)
{
    if (row->part != NULL) {
        broker_reader_unlink(row->part, &row->reader);
    }
}

bool broker_rows_park(struct broker_fetch *f)
{
    struct sti_watch *watch = f->watch;
    bool ready = false;
    if (watch != NULL) { /* the lock keeps the next owner from responding, and so the watch alive */
        pthread_mutex_lock(&watch->mu);
        atomic_store(&f->state, FETCH_PARKED);
        ready = is_due(watch);
        pthread_mutex_unlock(&watch->mu);
        return ready;
    }
    atomic_store(&f->state, FETCH_PARKED);
    for (uint32_t i = 0; i < f->row_count; i++) {
        struct broker_fetch_row *row = f->rows[i];
        int64_t grown;
        enum broker_news news = broker_reader_poll(row->part, &row->reader, &grown);
        ready = ends_wait(row, news, grown) || ready;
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

/* Make the next fetch read a row, without changing its place if it has one. */
static void row_stir(struct sti_watch *watch, struct watch_row *row)
{
    pthread_mutex_lock(&watch->mu);
    if (row->quiet) {
        news_append(watch, row);
    }
    pthread_mutex_unlock(&watch->mu);
}

/* Find the quiet rows that would fail if they were read. */
static void recheck(struct broker_fetch *f)
{
    struct broker *broker = f->broker;
    const char *topic = "";
    bool allowed = false;
    uint64_t next_us = sti_now_us(broker->host) + BROKER_RECHECK_US;
    LIST_FOR_EACH (row, &f->watch->all, struct watch_row, all_node) {
        struct broker_partition *part = row->base.part;
        if (part != NULL && strcmp(part->topic, topic) != 0) {
            topic = part->topic;
            allowed = broker_is_authorized(broker, f->call->request, STI_OP_READ,
                                           STI_RESOURCE_TOPIC, topic);
        }
        uint64_t until_us = part != NULL && broker->clustered
                                ? broker_serves_until(part, f->in_rack)
                                : BROKER_NEVER;
        if (part != NULL && (!allowed || until_us == 0)) {
            row_stir(f->watch, row);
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
        return f->row_count;
    }
    pthread_mutex_lock(&watch->mu);
    uint32_t count = f->row_count + watch->news_count;
    pthread_mutex_unlock(&watch->mu);
    return must_recheck(f->broker, watch) ? watch->count : count;
}

void broker_watch_take(struct broker_fetch *f)
{
    struct sti_watch *watch = f->watch;
    uint32_t first = f->row_count;
    if (must_recheck(f->broker, watch)) {
        recheck(f);
    }
    pthread_mutex_lock(&watch->mu);
    watch->fetch = f;
    watch->grown = 0;
    watch->changed = false;
    for (; watch->news_count > 0; watch->news_count--) {
        struct watch_row *row =
            STI_CONTAINER_OF(list_pop_front(&watch->news), struct watch_row, news_node);
        watch->taken[f->row_count++] = &row->base;
    }
    pthread_mutex_unlock(&watch->mu);
    for (uint32_t i = first; i < f->row_count; i++) {
        broker_row_unlink(watch->taken[i]);
        watch->results[i] = watch->taken[i]->row;
    }
    f->recheck_us = watch->recheck_us;
    f->rows = watch->taken;
    f->call->rows = watch->results;
    f->call->row_count = f->row_count;
}

/* True if reading the row again would give the same result, as long as its partition stays. */
static bool is_settled(const struct broker_fetch_row *row)
{
    const struct sti_fetch_row *out = row->row;
    return out->status == STI_OK && out->high_watermark >= 0 && out->offset == row->reader.end &&
           out->diverging_offset < 0 && !row->reader.redirected;
}

/* Give up the partition of an unlinked row. If the row is read again, it is looked up again. */
static void row_detach(struct broker_fetch_row *row)
{
    if (row->part != NULL) {
        broker_partition_unref(row->part);
        row->part = NULL;
    }
}

void broker_watch_return(struct broker_fetch *f)
{
    struct sti_watch *watch = f->watch;
    struct watch_row *first_served = NULL;
    watch->recheck_us = f->recheck_us; /* the rows of followers may have lowered it */
    pthread_mutex_lock(&watch->mu);
    watch->fetch = NULL;
    for (uint32_t i = f->row_count; i-- > 0;) { /* backwards, so that they keep their order */
        struct watch_row *row = watch_row_of(f->rows[i]);
        row->quiet = is_settled(&row->base);
        if (!row->quiet) {
            list_push_front(&watch->news, &row->news_node);
            watch->news_count++;
            first_served = row->base.row->slice_count > 0 ? row : first_served;
        }
    }
    if (first_served != NULL) {
        news_append(watch, first_served);
    }
    pthread_mutex_unlock(&watch->mu);
    for (uint32_t i = 0; i < f->row_count; i++) {
        if (is_settled(f->rows[i])) {
            broker_row_link(f->rows[i], f->claim.owner);
        } else if (f->rows[i]->row->status != STI_OK) {
            row_detach(f->rows[i]);
        }
    }
}

void broker_watch_list_all(struct sti_watch *watch, struct sti_fetch *call)
{
    call->rows = watch->results;
    call->row_count = 0;
    LIST_FOR_EACH (row, &watch->all, struct watch_row, all_node) {
        broker_row_unlink(&row->base);
        row_stir(watch, row);
        watch->results[call->row_count++] = row->base.row;
    }
}

/* ---- the calls ------------------------------------------------------------------------------- */

struct sti_watch *broker_watch_open(void *self)
{
    const struct broker *broker = self;
    struct sti_watch *watch = calloc(1, sizeof *watch);
    if (watch != NULL) {
        pthread_mutex_init(&watch->mu, NULL);
        watch->recheck_us = sti_now_us(broker->host) + BROKER_RECHECK_US;
    }
    return watch;
}

/* Make room for one more row in the arrays. @return false if memory has run out */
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
    watch->taken = (struct broker_fetch_row **)taken;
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
    struct watch_row *row = in->state;
    (void)self;
    if (row == NULL) {
        row = watch_grow(watch) ? calloc(1, sizeof *row) : NULL;
        if (row == NULL) {
            return STI_E_NO_MEMORY;
        }
        row->base.watch = watch;
        row->base.row = in;
        in->state = row;
        list_push_back(&watch->all, &row->all_node);
        watch->count++;
    }
    pthread_mutex_lock(&watch->mu);
    news_append(watch, row);
    pthread_mutex_unlock(&watch->mu);
    return STI_OK;
}

void broker_watch_remove(void *self, struct sti_watch *watch, struct sti_fetch_row *in)
{
    struct watch_row *row = in->state;
    (void)self;
    broker_row_unlink(&row->base);
    row_detach(&row->base);
    pthread_mutex_lock(&watch->mu);
    watch->news_count -= list_is_linked(&row->news_node) ? 1 : 0;
    list_remove(&row->news_node);
    pthread_mutex_unlock(&watch->mu);
    list_remove(&row->all_node);
    watch->count--;
    in->state = NULL;
    free(row);
}

void broker_watch_close(void *self, struct sti_watch *watch)
{
    LIST_FOR_EACH_SAFE (row, &watch->all, struct watch_row, all_node) {
        broker_watch_remove(self, watch, row->base.row);
    }
    pthread_mutex_destroy(&watch->mu);
    free((void *)watch->taken);
    free((void *)watch->results);
    free(watch);
}
