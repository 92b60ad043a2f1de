/* space.c -- collects the free bytes of each disk and the size of each replica from all nodes.
 *
 * Any node plans, so each node asks the others itself. It does that in rounds, one at a time. A
 * round ends when all nodes that are up have responded or timed out, and its reports then replace
 * the previous ones. Nothing is stored, and a node that does not know the calls has no report.
 *
 *     "disks"   Always, because creating a topic must not wait. The response has the results of
 *               the last disk check. It is small, and uses the connection of the pings.
 *     "sizes"   Only while somebody plans or watches moves, or a replica is out of sync. The
 *               response also lists the replicas. It is built on the executor, and uses the
 *               connection for queries.
 *
 * Neither response needs I/O. The intervals grow with the cluster, so that the cost stays level.
 */
#include "broker/cluster/space.h"

#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/limits/limits.h"
#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    DETAILS = BROKER_SPACE_REPLICAS + 1,
    TIMEOUT_MS = 2000,
    INTERVAL_MIN_US = 1000000,
    INTERVAL_PER_NODE_US = 50000,
    INTERVAL_PER_PARTITION_US = 100, /* of rounds with replicas */
    WAITERS_PER_PARTITION_US = 10,   /* the same while an operator waits */
    RATE_WINDOW_US = 5000000,        /* the rate of copies covers one or two of these */
    INCOMING_MAX = 64                /* calls that wait for the executor */
};

/* The call to one node. Only its `done` writes to it until the round has ended. */
struct query {
    struct sti_peer_call call;
    struct round *round;
    bool reported;
    struct catalog_node_space report; /* owns its arrays and strings */
    struct broker_copying copying;
};

/* A round. It is immutable after its end, when queries[i] belongs to space.nodes[i]. */
struct round {
    struct catalog_space space;
    struct broker *broker;
    _Atomic uint32_t refs;
    _Atomic uint32_t pending; /* calls in flight */
    enum broker_space_detail detail;
    uint64_t fresh_until_us;
    struct list waiters;
    uint32_t query_count;
    struct query queries[];
};

struct sample {
    uint64_t at_us, bytes;
};

struct broker_space {
    struct broker_periodic_task periodic_task;
    _Atomic uint64_t copy_bytes_per_s;

    /* Only the periodic task uses these, until it is stopped. */
    struct round *running;
    uint64_t started_us[DETAILS]; /* of the last round with at least this detail; 0: none */
    struct sample older, newer;   /* of the bytes that copies have appended */

    pthread_mutex_t mu; /* a leaf lock for the fields below */
    bool active;        /* between start and stop */
    bool replicas_wanted;
    struct round *newest[DETAILS];
    struct list waiters; /* for the next round */
    struct sti_peer_incoming *incoming[INCOMING_MAX];
    uint32_t incoming_count;
};

static void schedule(struct broker *broker)
{
    broker_periodic_task_schedule(&broker->cluster->space->periodic_task, sti_now_us(broker->host));
}

/* ---- the report of this node ---------------------------------------------------------------- */

struct columns {
    struct buffer ids, partitions, sizes, behind, stalled;
};

/* True if a follower cannot catch up, and its leader is not the cause. Only such a report, never a
 * lack of progress, lets the controller replace a replica whose node and disk work. */
static bool is_stalled(struct broker_partition *part, const struct broker_partition_snapshot *now)
{
    if (now->refuses_appends) {
        return true;
    }

    /* Another follower in sync shows that the leader can be reached. */
    return !now->electable && now->isr_count > 1 && now->leader >= 0 &&
           !broker_is_connected(part->broker, now->leader);
}

static void measure_replica(struct broker_partition *part, void *arg)
{
    struct columns *columns = arg;
    const struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
    protobuf_c_boolean behind = !snapshot.electable || !snapshot.readable;
    protobuf_c_boolean stalled = is_stalled(part, &snapshot);
    uint64_t bytes = broker_log_bytes(part);

    buffer_put(&columns->ids, part->topic_id, sizeof part->topic_id);
    buffer_put(&columns->partitions, &part->index, sizeof part->index);
    buffer_put(&columns->sizes, &bytes, sizeof bytes);
    buffer_put(&columns->behind, &behind, sizeof behind);
    buffer_put(&columns->stalled, &stalled, sizeof stalled);
}

static void measure_disks(struct broker *broker, Streamit__Internal__SpaceResponse *m)
{
    const struct broker_disks *disks = broker->limits->disks;
    const char *default_storage = broker->defaults->storage;

    m->n_disks = disks->count;
    m->disks = xcheck(catalog_alloc_repeated(m->n_disks, sizeof **m->disks));

    for (uint32_t i = 0; i < disks->count; i++) {
        const struct broker_disk *disk = disks->disks[i];
        Streamit__Internal__DiskSpace *entry = m->disks[i];

        streamit__internal__disk_space__init(entry);
        entry->storage = (char *)(uintptr_t)disk->storage.name;
        entry->total_bytes = disk->total_bytes;
        entry->free_bytes = broker_disk_free_bytes(disk);
        entry->reserved_bytes = disk->copies.reserved_bytes;
        entry->down = broker_disk_is_down(disk);
        entry->lacks = broker_storage_lacks(&disk->storage);
        m->copies_paused |= disk->copies.paused;

        if (strcmp(entry->storage, default_storage) == 0) {
            m->disks[i] = m->disks[0];
            m->disks[0] = entry;
        }
    }
}

/* Fill in the report of this node. The caller calls measured_fini. If memory runs out, the columns
 * differ in length, and the receiver ignores the report. */
static void measure(struct broker *broker, enum broker_space_detail detail,
                    Streamit__Internal__SpaceResponse *m)
{
    struct columns columns = {0};
    if (detail == BROKER_SPACE_REPLICAS) {
        broker_table_visit(broker, measure_replica, &columns);
    }

    streamit__internal__space_response__init(m);
    m->topic_ids = (ProtobufCBinaryData){.len = columns.ids.len, .data = columns.ids.data};
    m->partitions = (void *)columns.partitions.data;
    m->n_partitions = columns.partitions.len / sizeof *m->partitions;
    m->sizes = (void *)columns.sizes.data;
    m->n_sizes = columns.sizes.len / sizeof *m->sizes;
    m->behind = (void *)columns.behind.data;
    m->n_behind = columns.behind.len / sizeof *m->behind;
    m->stalled = (void *)columns.stalled.data;
    m->n_stalled = columns.stalled.len / sizeof *m->stalled;

    /* The disks come last, so that bytes which are copied meanwhile never count as free. */
    measure_disks(broker, m);
    m->copy_bytes_per_s = broker->cluster->space->copy_bytes_per_s;
}

static void measured_fini(Streamit__Internal__SpaceResponse *m)
{
    free((void *)m->disks);
    free(m->topic_ids.data);
    free(m->partitions);
    free(m->sizes);
    free(m->behind);
    free(m->stalled);
}

static void update_copy_rate(struct broker *broker, uint64_t now_us)
{
    struct broker_space *state = broker->cluster->space;
    const struct broker_disks *disks = broker->limits->disks;
    struct sample now = {.at_us = now_us};

    for (uint32_t i = 0; i < disks->count; i++) {
        now.bytes += disks->disks[i]->copies.admitted_bytes;
    }

    if (now_us - state->newer.at_us >= RATE_WINDOW_US) {
        state->older = state->newer;
        state->newer = now;
    }

    /* The idle time before a copy does not lower its rate. */
    if (now.bytes <= state->older.bytes) {
        state->older = state->newer = now;
    }

    uint64_t elapsed_ms = MAX(now_us - state->older.at_us, INTERVAL_MIN_US) / 1000;
    state->copy_bytes_per_s = (now.bytes - state->older.bytes) * 1000 / elapsed_ms;
}

static void respond(struct broker *broker, enum broker_space_detail detail,
                    struct sti_peer_incoming *const *incoming, uint32_t count)
{
    Streamit__Internal__SpaceResponse m;

    measure(broker, detail, &m);
    for (uint32_t i = 0; i < count; i++) {
        broker_peer_respond(broker, incoming[i], &m.base);
    }
    measured_fini(&m);
}

/* Give one report to all calls that wait for it. */
static void respond_to_waiting(struct broker *broker)
{
    struct broker_space *state = broker->cluster->space;
    struct sti_peer_incoming *incoming[INCOMING_MAX];

    pthread_mutex_lock(&state->mu);
    uint32_t count = state->incoming_count;
    memcpy((void *)incoming, (void *)state->incoming, sizeof incoming);
    state->incoming_count = 0;
    pthread_mutex_unlock(&state->mu);

    if (count > 0) {
        respond(broker, BROKER_SPACE_REPLICAS, incoming, count);
    }
}

void broker_space_serve(struct broker *broker, struct sti_peer_incoming *incoming,
                        enum broker_space_detail detail)
{
    struct broker_space *state = broker->cluster->space;

    if (detail == BROKER_SPACE_DISKS) {
        respond(broker, detail, &incoming, 1);
        return;
    }

    /* Before a node has joined, its table lacks the replicas that it has on its disks. */
    pthread_mutex_lock(&state->mu);
    bool accepted = state->active && state->incoming_count < INCOMING_MAX &&
                    atomic_load(&broker->state) == BROKER_SERVING;
    if (accepted) {
        state->incoming[state->incoming_count++] = incoming;
    }
    pthread_mutex_unlock(&state->mu);

    if (accepted) {
        schedule(broker);
    } else {
        sti_peer_of(&broker->cluster->peer)->respond(incoming, STI_E_UNAVAILABLE, NULL, NULL, 0);
    }
}

/* ---- rounds --------------------------------------------------------------------------------- */

/* Keep a copy of a report, unless it is malformed or memory runs out. */
static void query_store(struct query *query, const Streamit__Internal__SpaceResponse *m)
{
    size_t count = m->n_partitions;
    if (m->n_disks == 0 || m->topic_ids.len != count * 16 || m->n_sizes != count ||
        m->n_behind != count) {
        return;
    }

    struct catalog_disk *disks = calloc(m->n_disks, sizeof *disks);
    struct catalog_replica_size *replicas = calloc(count + 1, sizeof *replicas);
    if (disks == NULL || replicas == NULL) {
        free(disks);
        free(replicas);
        return;
    }

    for (size_t i = 0; i < m->n_disks; i++) {
        disks[i] = (struct catalog_disk){.storage = xstrdup(m->disks[i]->storage),
                                         .total_bytes = m->disks[i]->total_bytes,
                                         .free_bytes = m->disks[i]->free_bytes,
                                         .reserved_bytes = m->disks[i]->reserved_bytes,
                                         .down = m->disks[i]->down,
                                         .lacks = m->disks[i]->lacks};
    }

    for (size_t i = 0; i < count; i++) {
        replicas[i] = (struct catalog_replica_size){.partition = m->partitions[i],
                                                    .behind = m->behind[i],
                                                    .stalled = i < m->n_stalled && m->stalled[i],
                                                    .bytes = m->sizes[i]};
        memcpy(replicas[i].id, m->topic_ids.data + i * 16, 16);
    }

    query->report.disks = disks;
    query->report.disk_count = (uint32_t)m->n_disks;
    query->report.replicas = replicas;
    query->report.replica_count = (uint32_t)count;
    query->copying =
        (struct broker_copying){.bytes_per_s = m->copy_bytes_per_s, .paused = m->copies_paused};
    query->reported = true;
}

static void query_done(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct query *query = STI_CONTAINER_OF(call, struct query, call);
    struct broker *broker = query->round->broker;
    Streamit__Internal__SpaceResponse *m = NULL;
    (void)err;

    if (status == STI_OK) {
        m = broker_peer_unpack(&streamit__internal__space_response__descriptor, call->response,
                               call->response_count);
    }
    if (m != NULL) {
        query_store(query, m);
        streamit__internal__space_response__free_unpacked(m, NULL);
    }

    if (atomic_fetch_sub(&query->round->pending, 1) == 1) {
        schedule(broker);
    }
}

static void query_start(struct round *round, int32_t node)
{
    struct broker *broker = round->broker;
    struct query *query = &round->queries[round->query_count++];
    bool is_small = round->detail == BROKER_SPACE_DISKS;

    query->round = round;
    query->report.node = node;

    if (node == broker->host->node->node_id) {
        Streamit__Internal__SpaceResponse m;
        measure(broker, round->detail, &m);
        query_store(query, &m);
        measured_fini(&m);
        return;
    }

    query->call = (struct sti_peer_call){.struct_size = sizeof query->call,
                                         .timeout_ms = TIMEOUT_MS,
                                         .service = BROKER_CLUSTER_SERVICE,
                                         .method = is_small ? "disks" : "sizes",
                                         .done = query_done};
    round->pending++;

    int rc = is_small ? broker_controller_call(broker, node, &query->call)
                      : broker_query_call(broker, node, &query->call);
    if (rc != STI_OK) {
        round->pending--;
    }
}

static uint32_t node_count(const struct catalog_image *image)
{
    return image->nodes == NULL ? 0 : image->nodes->count;
}

static uint64_t interval_us(const struct catalog_image *image, enum broker_space_detail detail)
{
    uint64_t interval = (uint64_t)node_count(image) * INTERVAL_PER_NODE_US;
    if (detail == BROKER_SPACE_REPLICAS) {
        interval += (uint64_t)image->partition_count * INTERVAL_PER_PARTITION_US;
    }
    return MAX(interval, INTERVAL_MIN_US);
}

static void round_start(struct broker *broker, const struct catalog_image *image,
                        enum broker_space_detail detail, uint64_t now_us)
{
    struct broker_space *state = broker->cluster->space;
    struct round *round = xcalloc(1, sizeof *round + node_count(image) * sizeof(struct query));

    STI_ASSERT(state->running == NULL);
    state->running = round;
    state->started_us[BROKER_SPACE_DISKS] = state->started_us[detail] = now_us;

    /* The reports last until the next round has ended, even if both wait for a silent node. */
    round->fresh_until_us = now_us + interval_us(image, detail) + UINT64_C(2000) * TIMEOUT_MS;
    round->broker = broker;
    round->detail = detail;
    round->refs = 1;

    if (detail == BROKER_SPACE_REPLICAS) {
        pthread_mutex_lock(&state->mu);
        state->replicas_wanted = false;
        list_move_all(&round->waiters, &state->waiters);
        pthread_mutex_unlock(&state->mu);
    }

    for (uint32_t i = 0; i < node_count(image); i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        bool is_starting = node->id == broker->host->node->node_id &&
                           atomic_load(&broker->state) != BROKER_SERVING;
        if (!node->fenced && !node->controller_only && !is_starting) {
            query_start(round, node->id);
        }
    }
}

static const struct catalog_space *round_ref(struct round *round)
{
    if (round == NULL) {
        return NULL;
    }

    round->refs++;
    return &round->space;
}

static void round_unref(struct round *round)
{
    if (round == NULL || atomic_fetch_sub(&round->refs, 1) > 1) {
        return;
    }

    for (uint32_t i = 0; i < round->query_count; i++) {
        const struct catalog_node_space *report = &round->queries[i].report;
        for (uint32_t d = 0; d < report->disk_count; d++) {
            free((void *)(uintptr_t)report->disks[d].storage);
        }
        free((void *)(uintptr_t)report->disks);
        free((void *)(uintptr_t)report->replicas);
    }

    free((void *)(uintptr_t)round->space.nodes);
    free(round);
}

/* @param round  may be NULL */
static void publish(struct broker_space *state, enum broker_space_detail detail,
                    struct round *round)
{
    (void)round_ref(round);

    pthread_mutex_lock(&state->mu);
    struct round *previous = state->newest[detail];
    state->newest[detail] = round;
    pthread_mutex_unlock(&state->mu);

    round_unref(previous);
}

/* @param round  may be NULL */
static void complete_waiters(struct list *waiters, struct round *round)
{
    while (!list_is_empty(waiters)) {
        struct broker_space_waiter *waiter =
            STI_CONTAINER_OF(list_pop_front(waiters), struct broker_space_waiter, node);
        waiter->done(waiter, round_ref(round));
    }
}

static void round_end(struct broker_space *state)
{
    struct round *round = state->running;
    struct catalog_node_space *nodes = xcalloc(round->query_count + 1, sizeof *nodes);
    uint32_t count = 0;

    for (uint32_t i = 0; i < round->query_count; i++) {
        if (round->queries[i].reported) {
            round->queries[count] = round->queries[i];
            nodes[count++] = round->queries[i].report;
        }
    }
    round->query_count = count;
    round->space = (struct catalog_space){.nodes = nodes, .count = count};

    publish(state, BROKER_SPACE_DISKS, round);
    publish(state, round->detail, round);
    complete_waiters(&round->waiters, round);

    state->running = NULL;
    round_unref(round);
}

/* When the next round with replicas is due, or BROKER_NEVER. */
static uint64_t replicas_due_us(struct broker_space *state, const struct catalog_image *image)
{
    uint64_t last_us = state->started_us[BROKER_SPACE_REPLICAS];
    uint64_t due_us = BROKER_NEVER;

    pthread_mutex_lock(&state->mu);
    if (!list_is_empty(&state->waiters)) {
        due_us = last_us + (uint64_t)image->partition_count * WAITERS_PER_PARTITION_US;
    } else if (state->replicas_wanted) {
        due_us = last_us + interval_us(image, BROKER_SPACE_REPLICAS);
    }
    pthread_mutex_unlock(&state->mu);
    return due_us;
}

/* The function of the periodic task. @thread executor */
static uint64_t space_run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_space *state = broker->cluster->space;
    uint64_t now = sti_now_us(broker->host);

    update_copy_rate(broker, now);
    respond_to_waiting(broker);

    if (state->running != NULL && state->running->pending > 0) {
        return BROKER_NEVER; /* the last response schedules the next run */
    }
    if (state->running != NULL) {
        round_end(state);
    }

    /* The lists of replicas are large, so they do not stay. Only this task writes `newest`. */
    const struct round *large = state->newest[BROKER_SPACE_REPLICAS];
    if (large != NULL && now > large->fresh_until_us) {
        publish(state, BROKER_SPACE_REPLICAS, NULL);
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    uint64_t replicas_us = replicas_due_us(state, image);
    uint64_t disks_us =
        state->started_us[BROKER_SPACE_DISKS] + interval_us(image, BROKER_SPACE_DISKS);

    if (now >= replicas_us) {
        round_start(broker, image, BROKER_SPACE_REPLICAS, now);
    } else if (now >= disks_us) {
        round_start(broker, image, BROKER_SPACE_DISKS, now);
    }

    catalog_unref(image);
    return MAX(now, MIN(replicas_us, disks_us));
}

/* ---- readers -------------------------------------------------------------------------------- */

static struct round *round_of(const struct catalog_space *space)
{
    return STI_CONTAINER_OF((struct catalog_space *)(uintptr_t)space, struct round, space);
}

const struct catalog_space *broker_space_get(struct broker *broker, enum broker_space_detail detail)
{
    struct broker_space *state = broker->cluster->space;
    uint64_t now = sti_now_us(broker->host);

    pthread_mutex_lock(&state->mu);
    struct round *round = state->newest[detail];
    const struct catalog_space *space =
        round != NULL && now <= round->fresh_until_us ? round_ref(round) : NULL;
    bool orders = state->active && detail == BROKER_SPACE_REPLICAS;
    state->replicas_wanted |= orders;
    pthread_mutex_unlock(&state->mu);

    if (orders) {
        schedule(broker);
    }
    return space;
}

void broker_space_unref(const struct catalog_space *space)
{
    if (space != NULL) {
        round_unref(round_of(space));
    }
}

void broker_space_await(struct broker *broker, struct broker_space_waiter *waiter)
{
    struct broker_space *state = broker->cluster->space;

    pthread_mutex_lock(&state->mu);
    bool active = state->active;
    if (active) {
        list_push_back(&state->waiters, &waiter->node);
    }
    pthread_mutex_unlock(&state->mu);

    if (active) {
        schedule(broker);
    } else {
        waiter->done(waiter, NULL);
    }
}

struct broker_copying broker_space_copying(const struct catalog_space *space, uint32_t index)
{
    STI_ASSERT(index < space->count);
    return round_of(space)->queries[index].copying;
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

void broker_space_init(struct broker *broker)
{
    struct broker_space *state = xcalloc(1, sizeof *state);

    pthread_mutex_init(&state->mu, NULL);
    broker_periodic_task_init(&state->periodic_task, broker->host, space_run, broker);
    broker->cluster->space = state;
}

void broker_space_start(struct broker *broker)
{
    struct broker_space *state = broker->cluster->space;

    pthread_mutex_lock(&state->mu);
    state->active = true;
    pthread_mutex_unlock(&state->mu);

    schedule(broker);
}

void broker_space_stop(struct broker *broker)
{
    struct broker_space *state = broker->cluster->space;
    struct list waiters = {0};

    broker_periodic_task_stop(&state->periodic_task);

    pthread_mutex_lock(&state->mu);
    state->active = false;
    list_move_all(&waiters, &state->waiters);
    pthread_mutex_unlock(&state->mu);

    if (state->running != NULL) {
        list_move_all(&waiters, &state->running->waiters);
    }
    complete_waiters(&waiters, NULL);
    respond_to_waiting(broker);
}

void broker_space_fini(struct broker *broker)
{
    struct broker_space *state = broker->cluster->space;

    round_unref(state->running);
    for (int i = 0; i < DETAILS; i++) {
        round_unref(state->newest[i]);
    }

    broker_periodic_task_fini(&state->periodic_task);
    pthread_mutex_destroy(&state->mu);
    free(state);
}
