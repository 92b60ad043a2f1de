/* cluster.c -- the nodes, partitions and roles of the scripted cluster: the calls to the plugin. */
#include "replication_suite.h"

#include <inttypes.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "streamit/minmax.h"
#include "streamit/peer.h"
#include "streamit/record_batch.h"

enum { CLUSTER = 1, ADDRESS_SIZE = 320, PAUSE_US = 500 };

pthread_mutex_t replication_mu = PTHREAD_MUTEX_INITIALIZER;
struct conform_node replication_nodes[REPLICATION_NODES + 1];

static struct conform *running;
static const struct sti_replication *vtable;
static int32_t node_count, partition_count;
static struct replication_partition *partitions[REPLICATION_PARTITIONS_MAX];
static struct {
    char address[ADDRESS_SIZE];
    uint64_t incarnation;
} known[REPLICATION_NODES + 1]; /* kept while a node is down */

int64_t replication_due_ms(void)
{
    return conform_poll_ms() + (int64_t)running->response_s * 1000;
}

bool replication_pause(int64_t due_ms)
{
    pthread_mutex_unlock(&replication_mu);
    (void)usleep(PAUSE_US);
    pthread_mutex_lock(&replication_mu);
    return conform_poll_ms() < due_ms;
}

const struct sti_replication *replication_vt(void)
{
    return vtable;
}

/* ---- jobs ----------------------------------------------------------------------------------- */

static void job_run(struct sti_task *task)
{
    struct replication_job job = *(struct replication_job *)(void *)task;
    free(task);
    job.run(job.replica, job.arg);
    REPLICATION_LOCKED(job.replica->jobs--);
}

struct replication_job *replication_job_new(struct replication_replica *r,
                                            void (*run)(struct replication_replica *r, void *arg),
                                            void *arg)
{
    struct replication_job *job = xmalloc(sizeof *job);
    *job = (struct replication_job){.task.run = job_run, .replica = r, .run = run, .arg = arg};
    r->jobs++;
    return job;
}

void replication_post(struct replication_job *job)
{
    const struct sti_host *host = replication_nodes[job->replica->node].host;
    host->strand_post(host->ctx, &job->replica->strand, &job->task);
}

struct waited {
    void (*run)(struct replication_replica *r, void *arg);
    void *arg;
    bool returned;
};

static void waited_run(struct replication_replica *r, void *arg)
{
    struct waited *call = arg;
    call->run(r, call->arg);
    REPLICATION_LOCKED(call->returned = true);
}

void replication_call(struct replication_replica *r,
                      void (*run)(struct replication_replica *r, void *arg), void *arg)
{
    struct waited call = {.run = run, .arg = arg};
    REPLICATION_LOCKED(replication_post(replication_job_new(r, waited_run, &call)));
    REPLICATION_AWAIT(call.returned, "a call of the plugin on node %d does not return", r->node);
}

void replication_stall(struct replication_replica *r, bool stalled)
{
    pthread_mutex_lock(&replication_mu);
    r->stalled = stalled;
    while (!stalled && r->held != NULL) {
        struct replication_job *job = r->held;
        r->held = job->next;
        replication_post(job);
    }
    pthread_mutex_unlock(&replication_mu);
}

/* ---- roles ---------------------------------------------------------------------------------- */

/* A role with its arrays. The plugin only borrows it, so it is overwritten after the call. */
struct lent_role {
    struct sti_replication_role role;
    int32_t replicas[REPLICATION_NODES], isr[REPLICATION_NODES];
};

static void role_fill(struct replication_replica *r, struct lent_role *out)
{
    const struct replication_partition *part = r->part;

    pthread_mutex_lock(&replication_mu);
    if (!r->deaf && r->view.leader_epoch != part->state.leader_epoch) {
        r->generation++;
        r->reported = false;
        r->leader_watermark = 0;
        r->inherited = part->committed_end;
    }

    r->view = r->deaf ? r->view : part->state;
    r->start = MAX(r->start, MIN(r->leader_start, r->watermark));

    out->role = (struct sti_replication_role){.struct_size = sizeof out->role,
                                              .generation = r->generation,
                                              .node = r->node,
                                              .leader = r->view.leader,
                                              .leader_epoch = r->view.leader_epoch,
                                              .partition_epoch = r->view.partition_epoch,
                                              .replicas = out->replicas,
                                              .isr = out->isr,
                                              .min_insync = r->view.min_insync,
                                              .last_epoch = replication_last_epoch(r),
                                              .log_start = r->start,
                                              .written_end = r->end,
                                              .synced_end = r->synced,
                                              .high_watermark = r->watermark,
                                              .durable_ends = r->view.durable};
    for (int32_t node = 1; node <= part->replica_count; node++) {
        out->replicas[out->role.replica_count++] = node;
        if ((r->view.isr & REPLICATION_BIT(node)) != 0) {
            out->isr[out->role.isr_count++] = node;
        }
    }
    pthread_mutex_unlock(&replication_mu);
}

/* Report the ends of a log, if it is open. */
static void tell_progress(struct replication_replica *r)
{
    pthread_mutex_lock(&replication_mu);
    struct sti_replication_partition *handle = r->handle;
    uint32_t generation = r->generation;
    int64_t end = r->end, synced = r->synced;
    pthread_mutex_unlock(&replication_mu);

    if (handle != NULL) {
        vtable->progress(handle, generation, end, synced);
    }
}

void replication_tell_role(struct replication_replica *r, void *unused)
{
    struct lent_role lent;
    bool has_grown;
    (void)unused;

    if (r->handle == NULL) {
        return;
    }

    role_fill(r, &lent);
    vtable->role(r->handle, &lent.role);
    REPLICATION_LOCKED(has_grown =
                           r->end != lent.role.written_end || r->synced != lent.role.synced_end);
    explicit_bzero(&lent, sizeof lent);

    if (has_grown) { /* the plugin may have ignored a `progress` that came before the role */
        tell_progress(r);
    }
}

void replication_announce(struct replication_replica *r)
{
    replication_call(r, replication_tell_role, NULL);
}

void replication_publish(struct replication_partition *part)
{
    part->state.partition_epoch++;
    for (int32_t node = 1; node <= part->replica_count; node++) {
        if (part->replicas[node].open) {
            replication_post(
                replication_job_new(&part->replicas[node], replication_tell_role, NULL));
        }
    }
}

void replication_elect(struct replication_partition *part, int32_t node)
{
    pthread_mutex_lock(&replication_mu);
    if ((part->state.isr & REPLICATION_BIT(node)) !=
        0) { /* else it has just left, and nothing changes */
        part->state.leader = node;
        part->state.leader_epoch++;
        replication_publish(part);
    }
    pthread_mutex_unlock(&replication_mu);
    replication_announce(&part->replicas[node]);
}

/* ---- partitions ----------------------------------------------------------------------------- */

struct replication_partition *replication_partition(int32_t replica_count)
{
    struct replication_partition *part = xcalloc(1, sizeof *part);

    CONFORM_CHECK(partition_count < REPLICATION_PARTITIONS_MAX);
    part->number = partition_count;
    part->replica_count = replica_count;
    part->state =
        (struct replication_state){.leader = 1,
                                   .min_insync = 1,
                                   .isr = REPLICATION_BIT(replica_count + 1) - REPLICATION_BIT(1)};

    for (int32_t node = 1; node <= replica_count; node++) {
        part->replicas[node].part = part;
        part->replicas[node].node = node;
    }

    partitions[partition_count++] = part;
    return part;
}

static void open_run(struct replication_replica *r, void *status)
{
    struct lent_role lent;
    struct sti_replication_partition *handle = NULL;
    struct sti_err err = {0};
    char topic[32];
    int32_t number = r->part->number;
    struct sti_replication_open args = {.struct_size = sizeof args,
                                        .partition = number % 2,
                                        .topic = topic,
                                        .topic_id = {1, [15] = (uint8_t)(number / 2)},
                                        .ops = &replication_ops,
                                        .ctx = r,
                                        .role = &lent.role,
                                        .owner = 1 + (uint64_t)number / 4};

    (void)snprintf(topic, sizeof topic, "topic-%d", number / 2);
    REPLICATION_LOCKED(r->open = true, r->view.leader_epoch = -1 /* begins a generation */);
    role_fill(r, &lent);
    int rc = vtable->open(replication_nodes[r->node].subject.self, &args, &handle, &err);
    *(int *)status = conform_responded("open", rc, &err);
    CONFORM_EXPECT(rc != STI_OK || handle != NULL, "open returned no handle");
    CONFORM_EXPECT(rc == STI_OK || err.msg[0] != '\0', "open failed without a message");

    explicit_bzero(&lent, sizeof lent);
    explicit_bzero(&args, sizeof args);
    explicit_bzero(topic, sizeof topic);
    REPLICATION_LOCKED(r->open = rc == STI_OK, r->handle = rc == STI_OK ? handle : NULL);
}

struct last_task {
    struct sti_task task; /* must be first */
    struct replication_replica *replica;
    bool ran;
};

static void last_run(struct sti_task *task)
{
    struct last_task *last = (struct last_task *)(void *)task;
    const struct sti_host *host = replication_nodes[last->replica->node].host;
    host->strand_fini(host->ctx, &last->replica->strand);
    REPLICATION_LOCKED(last->ran = true);
}

static void strand_end(struct replication_replica *r)
{
    const struct sti_host *host = replication_nodes[r->node].host;
    struct last_task last = {.task.run = last_run, .replica = r};
    REPLICATION_AWAIT(r->jobs == 0, "a `done` on node %d does not return", r->node);
    host->strand_post(host->ctx, &r->strand, &last.task);
    REPLICATION_AWAIT(last.ran, "the executor of node %d runs no task", r->node);
}

int replication_try_open(struct replication_replica *r)
{
    const struct sti_host *host = replication_nodes[r->node].host;
    int status;

    host->strand_init(host->ctx, &r->strand);
    replication_call(r, open_run, &status);

    if (status != STI_OK) {
        strand_end(r);
    }
    return status;
}

struct replication_partition *replication_open(struct replication_partition *part)
{
    for (int32_t node = 1; node <= part->replica_count; node++) {
        CONFORM_STATUS(replication_try_open(&part->replicas[node]), STI_OK);
    }
    return part;
}

static void close_run(struct replication_replica *r, void *unused)
{
    (void)unused;
    vtable->close(r->handle);
    REPLICATION_LOCKED(r->open = false, r->handle = NULL);
}

void replication_close(struct replication_replica *r)
{
    replication_call(r, close_run, NULL);
    replication_stall(r, false);
    strand_end(r);
}

static void partition_free(struct replication_partition *part)
{
    while (part->batches != NULL) {
        struct replication_batch *batch = part->batches;
        part->batches = batch->next;
        free(batch);
    }
    free(part);
}

/* ---- logs ----------------------------------------------------------------------------------- */

/* Append a batch whose bytes differ from those of all others. @locks replication_mu held */
static void batch_append(struct replication_replica *r, size_t value_len)
{
    static int64_t serial;
    struct sti_batch_builder *builder;
    const uint8_t *data;
    size_t len;
    uint8_t *value = xmalloc(value_len);

    CONFORM_CHECK(r->end / REPLICATION_RECORDS < REPLICATION_BATCHES_MAX);
    for (size_t i = 0; i < value_len; i++) {
        value[i] = (uint8_t)(i * 31 + (i >> 8) + (size_t)serial);
    }

    CONFORM_STATUS(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    for (int i = 0; i < REPLICATION_RECORDS; i++) {
        CONFORM_STATUS(sti_batch_builder_append(builder, ++serial, NULL, 0, value,
                                                i == 0 ? value_len : 0, NULL, 0, NULL),
                       STI_OK);
    }

    CONFORM_STATUS(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
    struct replication_batch *batch = xmalloc(sizeof *batch + len);

    *batch = (struct replication_batch){.next = r->part->batches,
                                        .offset = r->end,
                                        .epoch = r->view.leader_epoch,
                                        .crc = sti_crc32c(0, data, len),
                                        .len = len};
    memcpy(batch->data, data, len);
    sti_batch_patch(batch->data, batch->offset, len, batch->epoch);
    r->log[r->end / REPLICATION_RECORDS] = r->part->batches = batch;
    r->end += REPLICATION_RECORDS;
    r->synced = r->holds_syncs ? r->synced : r->end;
    sti_batch_builder_free(builder);
    free(value);
}

void replication_write(struct replication_replica *r, unsigned batches, size_t len)
{
    for (unsigned i = 0; i < batches; i++) {
        pthread_mutex_lock(&replication_mu);
        if (!r->open || r->view.leader == r->node) {
            batch_append(r, len);
        }
        pthread_mutex_unlock(&replication_mu);
        tell_progress(r);
    }
}

void replication_sync(struct replication_replica *r)
{
    REPLICATION_LOCKED(r->synced = r->end);
    tell_progress(r);
}

void replication_delete(struct replication_partition *part)
{
    pthread_mutex_lock(&replication_mu);
    struct replication_replica *leader = &part->replicas[part->state.leader];
    leader->start = leader->watermark;
    part->deleted_end = MAX(part->deleted_end, leader->start);
    pthread_mutex_unlock(&replication_mu);
    replication_announce(leader);
}

void replication_await_equal(struct replication_partition *part)
{
    const struct replication_replica *leader = &part->replicas[part->state.leader];
    for (int32_t node = 1; node <= part->replica_count; node++) {
        const struct replication_replica *r = &part->replicas[node];
        int64_t last = leader->end / REPLICATION_RECORDS - 1;
        REPLICATION_AWAIT(r->end == leader->end && (last < 0 || r->log[last] == leader->log[last]),
                          "node %d does not get the leader's log: it ends at %" PRId64
                          " in epoch %d, the leader's at %" PRId64 " in epoch %d",
                          node, r->end, replication_last_epoch(r), leader->end,
                          replication_last_epoch(leader));
    }

    REPLICATION_AWAIT(part->state.isr ==
                          REPLICATION_BIT(part->replica_count + 1) - REPLICATION_BIT(1),
                      "a replica has caught up, but does not join the ISR");

    for (int32_t node = 1; node <= part->replica_count; node++) {
        const struct replication_replica *r = &part->replicas[node];
        REPLICATION_AWAIT(r->watermark == leader->end && (r != leader || r->reported),
                          "the high watermark of the %s on node %d %s %" PRId64
                          ", expected %" PRId64,
                          r == leader ? "leader" : "follower", node,
                          r->reported ? "stays at" : "is not set in this generation, and is",
                          r->watermark, leader->end);
    }
}

/* ---- nodes ---------------------------------------------------------------------------------- */

static void tell_nodes(void)
{
    struct sti_replication_node infos[REPLICATION_NODES];
    const struct sti_replication_node *list[REPLICATION_NODES];

    for (int32_t node = 1; node <= node_count; node++) {
        infos[node - 1] = (struct sti_replication_node){.struct_size = sizeof infos[0],
                                                        .node_id = node,
                                                        .address = known[node].address,
                                                        .incarnation = known[node].incarnation,
                                                        .up = replication_nodes[node].host != NULL};
        list[node - 1] = &infos[node - 1];
    }

    for (int32_t node = 1; node <= node_count; node++) {
        if (replication_nodes[node].host != NULL && node_count > 1 &&
            STI_IFACE_HAS(vtable, nodes)) {
            vtable->nodes(replication_nodes[node].subject.self, list, (uint32_t)node_count);
        }
    }
}

static void node_start(int32_t node)
{
    struct conform_node started;
    struct sti_binding peer;
    struct sti_peer_info info = {.struct_size = sizeof info};

    conform_node_start(running, CLUSTER, node, NULL, &started);
    const struct sti_host *host = started.host;
    known[node].incarnation = host->node->incarnation;

    if (node_count > 1) {
        if (host->bind(host->ctx, STI_PEER_ID, NULL, STI_PEER_MAJOR, 0, &peer, NULL) != STI_OK) {
            conform_skip("the nodes need addresses: load peer_sim.so with --with");
        }
        CONFORM_STATUS(sti_peer_of(&peer)->info(peer.self, &info, NULL), STI_OK);
        (void)snprintf(known[node].address, ADDRESS_SIZE, "%s", info.address);
    }

    REPLICATION_LOCKED(replication_nodes[node] = started);
}

static void node_stop(int32_t node)
{
    struct conform_node stopping = replication_nodes[node];

    for (int32_t i = 0; i < partition_count; i++) {
        if (partitions[i]->replicas[node].handle != NULL) {
            replication_close(&partitions[i]->replicas[node]);
        }
    }

    REPLICATION_LOCKED(replication_nodes[node] = (struct conform_node){0});
    conform_node_stop(&stopping);
}

void replication_node_stop(int32_t node)
{
    node_stop(node);
    tell_nodes();

    for (int32_t i = 0; i < partition_count; i++) {
        REPLICATION_LOCKED(partitions[i]->state.isr &= ~REPLICATION_BIT(node),
                           replication_publish(partitions[i]));
    }
}

void replication_node_start(int32_t node)
{
    node_start(node);
    tell_nodes();
    for (int32_t i = 0; i < partition_count; i++) {
        CONFORM_STATUS(replication_try_open(&partitions[i]->replicas[node]), STI_OK);
    }
}

void replication_begin(struct conform *conform, int32_t count)
{
    running = conform;
    node_count = count;

    for (int32_t node = 1; node <= count; node++) {
        node_start(node);
    }

    vtable = sti_replication_of(&replication_nodes[1].subject);
    tell_nodes();
}

void replication_end(void)
{
    conform_step("stopping the nodes");
    for (int32_t node = node_count; node >= 1; node--) {
        node_stop(node);
    }

    CONFORM_EXPECT(atomic_load(&replication_references) == 0,
                   "%ld references to slices of reads are still held after stop",
                   atomic_load(&replication_references));

    while (partition_count > 0) {
        partition_free(partitions[--partition_count]);
    }
}
