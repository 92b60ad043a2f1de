/* cluster.c -- the nodes, partitions and roles of the scripted cluster: the calls to the plugin. */
#include "replication_suite.h"

#include <inttypes.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "lib/base/timespec.h"
#include "streamit/peer.h"
#include "streamit/record_batch.h"

enum { CLUSTER = 1, ADDRESS_SIZE = 320, PAUSE_US = 500 };

pthread_mutex_t rep_mu = PTHREAD_MUTEX_INITIALIZER;
struct cfm_node rep_nodes[REP_NODES + 1];

static struct cfm *running;
static const struct sti_replication *vtable;
static int32_t node_count, partition_count;
static struct rep_partition *partitions[REP_PARTITIONS_MAX];
static struct {
    char address[ADDRESS_SIZE];
    uint64_t incarnation;
} known[REP_NODES + 1]; /* kept while a node is down */

int64_t rep_due_ms(void)
{
    return timespec_now_ms(CLOCK_MONOTONIC) + (int64_t)running->answer_s * 1000;
}

bool rep_pause(int64_t due_ms)
{
    pthread_mutex_unlock(&rep_mu);
    (void)usleep(PAUSE_US);
    pthread_mutex_lock(&rep_mu);
    return timespec_now_ms(CLOCK_MONOTONIC) < due_ms;
}

const struct sti_replication *rep_vt(void)
{
    return vtable;
}

/* ---- jobs ----------------------------------------------------------------------------------- */

static void job_run(struct sti_task *task)
{
    struct rep_job job = *(struct rep_job *)(void *)task;
    free(task);
    job.run(job.replica, job.arg);
    REP_LOCKED(job.replica->jobs--);
}

struct rep_job *rep_job_new(struct rep_replica *r, void (*run)(struct rep_replica *r, void *arg),
                            void *arg)
{
    struct rep_job *job = malloc(sizeof *job);
    CFM_CHECK(job != NULL);
    *job = (struct rep_job){.task.run = job_run, .replica = r, .run = run, .arg = arg};
    r->jobs++;
    return job;
}

void rep_post(struct rep_job *job)
{
    const struct sti_host *host = rep_nodes[job->replica->node].host;
    host->strand_post(host->ctx, &job->replica->strand, &job->task);
}

struct waited {
    void (*run)(struct rep_replica *r, void *arg);
    void *arg;
    bool returned;
};

static void waited_run(struct rep_replica *r, void *arg)
{
    struct waited *call = arg;
    call->run(r, call->arg);
    REP_LOCKED(call->returned = true);
}

void rep_call(struct rep_replica *r, void (*run)(struct rep_replica *r, void *arg), void *arg)
{
    struct waited call = {.run = run, .arg = arg};
    REP_LOCKED(rep_post(rep_job_new(r, waited_run, &call)));
    REP_AWAIT(call.returned, "a call of the plugin on node %d does not return", r->node);
}

void rep_stall(struct rep_replica *r, bool stalled)
{
    pthread_mutex_lock(&rep_mu);
    r->stalled = stalled;
    while (!stalled && r->held != NULL) {
        struct rep_job *job = r->held;
        r->held = job->next;
        rep_post(job);
    }
    pthread_mutex_unlock(&rep_mu);
}

/* ---- roles ---------------------------------------------------------------------------------- */

/* A role with its arrays. The plugin only borrows it, so it is overwritten after the call. */
struct lent_role {
    struct sti_replication_role role;
    int32_t replicas[REP_NODES], isr[REP_NODES];
};

static void role_fill(struct rep_replica *r, struct lent_role *out)
{
    const struct rep_partition *part = r->part;
    pthread_mutex_lock(&rep_mu);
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
                                              .last_epoch = rep_last_epoch(r),
                                              .log_start = r->start,
                                              .written_end = r->end,
                                              .synced_end = r->synced,
                                              .high_watermark = r->watermark,
                                              .durable_ends = r->view.durable};
    for (int32_t node = 1; node <= part->replica_count; node++) {
        out->replicas[out->role.replica_count++] = node;
        if ((r->view.isr & REP_BIT(node)) != 0) {
            out->isr[out->role.isr_count++] = node;
        }
    }
    pthread_mutex_unlock(&rep_mu);
}

/* Report the ends of a log, if it is open. */
static void tell_progress(struct rep_replica *r)
{
    pthread_mutex_lock(&rep_mu);
    struct sti_replication_partition *handle = r->handle;
    uint32_t generation = r->generation;
    int64_t end = r->end, synced = r->synced;
    pthread_mutex_unlock(&rep_mu);
    if (handle != NULL) {
        vtable->progress(handle, generation, end, synced);
    }
}

void rep_tell_role(struct rep_replica *r, void *unused)
{
    struct lent_role lent;
    bool has_grown;
    (void)unused;
    if (r->handle == NULL) {
        return;
    }
    role_fill(r, &lent);
    vtable->role(r->handle, &lent.role);
    REP_LOCKED(has_grown = r->end != lent.role.written_end || r->synced != lent.role.synced_end);
    explicit_bzero(&lent, sizeof lent);
    if (has_grown) { /* the plugin may have ignored a `progress` that came before the role */
        tell_progress(r);
    }
}

void rep_announce(struct rep_replica *r)
{
    rep_call(r, rep_tell_role, NULL);
}

void rep_publish(struct rep_partition *part)
{
    part->state.partition_epoch++;
    for (int32_t node = 1; node <= part->replica_count; node++) {
        if (part->replicas[node].open) {
            rep_post(rep_job_new(&part->replicas[node], rep_tell_role, NULL));
        }
    }
}

void rep_elect(struct rep_partition *part, int32_t node)
{
    pthread_mutex_lock(&rep_mu);
    if ((part->state.isr & REP_BIT(node)) != 0) { /* else it has just left, and nothing changes */
        part->state.leader = node;
        part->state.leader_epoch++;
        rep_publish(part);
    }
    pthread_mutex_unlock(&rep_mu);
    rep_announce(&part->replicas[node]);
}

/* ---- partitions ----------------------------------------------------------------------------- */

struct rep_partition *rep_partition(int32_t replica_count)
{
    struct rep_partition *part = calloc(1, sizeof *part);
    CFM_CHECK(part != NULL && partition_count < REP_PARTITIONS_MAX);
    part->number = partition_count;
    part->replica_count = replica_count;
    part->state = (struct rep_state){
        .leader = 1, .min_insync = 1, .isr = REP_BIT(replica_count + 1) - REP_BIT(1)};
    for (int32_t node = 1; node <= replica_count; node++) {
        part->replicas[node].part = part;
        part->replicas[node].node = node;
    }
    partitions[partition_count++] = part;
    return part;
}

static void open_run(struct rep_replica *r, void *status)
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
                                        .ops = &rep_ops,
                                        .ctx = r,
                                        .role = &lent.role,
                                        .owner = 1 + (uint64_t)number / 4};
    (void)snprintf(topic, sizeof topic, "topic-%d", number / 2);
    REP_LOCKED(r->open = true, r->view.leader_epoch = -1 /* begins a generation */);
    role_fill(r, &lent);
    int rc = vtable->open(rep_nodes[r->node].subject.self, &args, &handle, &err);
    *(int *)status = cfm_answered("open", rc, &err);
    CFM_EXPECT(rc != STI_OK || handle != NULL, "open returned no handle");
    CFM_EXPECT(rc == STI_OK || err.msg[0] != '\0', "open failed without a message");
    explicit_bzero(&lent, sizeof lent);
    explicit_bzero(&args, sizeof args);
    explicit_bzero(topic, sizeof topic);
    REP_LOCKED(r->open = rc == STI_OK, r->handle = rc == STI_OK ? handle : NULL);
}

struct last_task {
    struct sti_task task; /* must be first */
    struct rep_replica *replica;
    bool ran;
};

static void last_run(struct sti_task *task)
{
    struct last_task *last = (struct last_task *)(void *)task;
    const struct sti_host *host = rep_nodes[last->replica->node].host;
    host->strand_fini(host->ctx, &last->replica->strand);
    REP_LOCKED(last->ran = true);
}

static void strand_end(struct rep_replica *r)
{
    const struct sti_host *host = rep_nodes[r->node].host;
    struct last_task last = {.task.run = last_run, .replica = r};
    REP_AWAIT(r->jobs == 0, "a `done` on node %d does not return", r->node);
    host->strand_post(host->ctx, &r->strand, &last.task);
    REP_AWAIT(last.ran, "the executor of node %d runs no task", r->node);
}

int rep_try_open(struct rep_replica *r)
{
    const struct sti_host *host = rep_nodes[r->node].host;
    int status;
    host->strand_init(host->ctx, &r->strand);
    rep_call(r, open_run, &status);
    if (status != STI_OK) {
        strand_end(r);
    }
    return status;
}

struct rep_partition *rep_open(struct rep_partition *part)
{
    for (int32_t node = 1; node <= part->replica_count; node++) {
        CFM_STATUS(rep_try_open(&part->replicas[node]), STI_OK);
    }
    return part;
}

static void close_run(struct rep_replica *r, void *unused)
{
    (void)unused;
    vtable->close(r->handle);
    REP_LOCKED(r->open = false, r->handle = NULL);
}

void rep_close(struct rep_replica *r)
{
    rep_call(r, close_run, NULL);
    rep_stall(r, false);
    strand_end(r);
}

static void partition_free(struct rep_partition *part)
{
    while (part->batches != NULL) {
        struct rep_batch *batch = part->batches;
        part->batches = batch->next;
        free(batch);
    }
    free(part);
}

/* ---- logs ----------------------------------------------------------------------------------- */

/* Append a batch whose bytes differ from those of all others. @locks rep_mu held */
static void batch_append(struct rep_replica *r, size_t value_len)
{
    static int64_t serial;
    struct sti_batch_builder *builder;
    const uint8_t *data;
    size_t len;
    uint8_t *value = malloc(value_len);
    CFM_CHECK(value != NULL && r->end / REP_RECORDS < REP_BATCHES_MAX);
    for (size_t i = 0; i < value_len; i++) {
        value[i] = (uint8_t)(i * 31 + (i >> 8) + (size_t)serial);
    }
    CFM_STATUS(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    for (int i = 0; i < REP_RECORDS; i++) {
        CFM_STATUS(sti_batch_builder_append(builder, ++serial, NULL, 0, value,
                                            i == 0 ? value_len : 0, NULL, 0, NULL),
                   STI_OK);
    }
    CFM_STATUS(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
    struct rep_batch *batch = malloc(sizeof *batch + len);
    CFM_CHECK(batch != NULL);
    *batch = (struct rep_batch){.next = r->part->batches,
                                .offset = r->end,
                                .epoch = r->view.leader_epoch,
                                .crc = sti_crc32c(0, data, len),
                                .len = len};
    memcpy(batch->data, data, len);
    sti_batch_patch(batch->data, batch->offset, len, batch->epoch);
    r->log[r->end / REP_RECORDS] = r->part->batches = batch;
    r->end += REP_RECORDS;
    r->synced = r->holds_syncs ? r->synced : r->end;
    sti_batch_builder_free(builder);
    free(value);
}

void rep_write(struct rep_replica *r, unsigned batches, size_t len)
{
    for (unsigned i = 0; i < batches; i++) {
        pthread_mutex_lock(&rep_mu);
        if (!r->open || r->view.leader == r->node) {
            batch_append(r, len);
        }
        pthread_mutex_unlock(&rep_mu);
        tell_progress(r);
    }
}

void rep_sync(struct rep_replica *r)
{
    REP_LOCKED(r->synced = r->end);
    tell_progress(r);
}

void rep_delete(struct rep_partition *part)
{
    pthread_mutex_lock(&rep_mu);
    struct rep_replica *leader = &part->replicas[part->state.leader];
    leader->start = leader->watermark;
    part->deleted_end = MAX(part->deleted_end, leader->start);
    pthread_mutex_unlock(&rep_mu);
    rep_announce(leader);
}

void rep_await_equal(struct rep_partition *part)
{
    const struct rep_replica *leader = &part->replicas[part->state.leader];
    for (int32_t node = 1; node <= part->replica_count; node++) {
        const struct rep_replica *r = &part->replicas[node];
        int64_t last = leader->end / REP_RECORDS - 1;
        REP_AWAIT(r->end == leader->end && (last < 0 || r->log[last] == leader->log[last]),
                  "node %d does not get the leader's log: it ends at %" PRId64
                  " in epoch %d, the leader's at %" PRId64 " in epoch %d",
                  node, r->end, rep_last_epoch(r), leader->end, rep_last_epoch(leader));
    }
    REP_AWAIT(part->state.isr == REP_BIT(part->replica_count + 1) - REP_BIT(1),
              "a replica has caught up, but does not join the ISR");
    for (int32_t node = 1; node <= part->replica_count; node++) {
        const struct rep_replica *r = &part->replicas[node];
        REP_AWAIT(r->watermark == leader->end && (r != leader || r->reported),
                  "the high watermark of the %s on node %d %s %" PRId64 ", expected %" PRId64,
                  r == leader ? "leader" : "follower", node,
                  r->reported ? "stays at" : "is not set in this generation, and is", r->watermark,
                  leader->end);
    }
}

/* ---- nodes ---------------------------------------------------------------------------------- */

static void tell_nodes(void)
{
    struct sti_replication_node rows[REP_NODES];
    const struct sti_replication_node *list[REP_NODES];
    for (int32_t node = 1; node <= node_count; node++) {
        rows[node - 1] = (struct sti_replication_node){.struct_size = sizeof rows[0],
                                                       .node_id = node,
                                                       .address = known[node].address,
                                                       .incarnation = known[node].incarnation,
                                                       .up = rep_nodes[node].host != NULL};
        list[node - 1] = &rows[node - 1];
    }
    for (int32_t node = 1; node <= node_count; node++) {
        if (rep_nodes[node].host != NULL && node_count > 1 && STI_IFACE_HAS(vtable, nodes)) {
            vtable->nodes(rep_nodes[node].subject.self, list, (uint32_t)node_count);
        }
    }
}

static void node_start(int32_t node)
{
    struct cfm_node started;
    struct sti_binding peer;
    struct sti_peer_info info = {.struct_size = sizeof info};
    cfm_node_start(running, CLUSTER, node, NULL, &started);
    const struct sti_host *host = started.host;
    known[node].incarnation = host->node->incarnation;
    if (node_count > 1) {
        if (host->bind(host->ctx, STI_PEER_ID, NULL, STI_PEER_MAJOR, 0, &peer, NULL) != STI_OK) {
            cfm_skip("the nodes need addresses: load peer_sim.so with --with");
        }
        CFM_STATUS(sti_peer_of(&peer)->info(peer.self, &info, NULL), STI_OK);
        (void)snprintf(known[node].address, ADDRESS_SIZE, "%s", info.address);
    }
    REP_LOCKED(rep_nodes[node] = started);
}

static void node_stop(int32_t node)
{
    struct cfm_node stopping = rep_nodes[node];
    for (int32_t i = 0; i < partition_count; i++) {
        if (partitions[i]->replicas[node].handle != NULL) {
            rep_close(&partitions[i]->replicas[node]);
        }
    }
    REP_LOCKED(rep_nodes[node] = (struct cfm_node){0});
    cfm_node_stop(&stopping);
}

void rep_node_stop(int32_t node)
{
    node_stop(node);
    tell_nodes();
    for (int32_t i = 0; i < partition_count; i++) {
        REP_LOCKED(partitions[i]->state.isr &= ~REP_BIT(node), rep_publish(partitions[i]));
    }
}

void rep_node_start(int32_t node)
{
    node_start(node);
    tell_nodes();
    for (int32_t i = 0; i < partition_count; i++) {
        CFM_STATUS(rep_try_open(&partitions[i]->replicas[node]), STI_OK);
    }
}

void rep_begin(struct cfm *cfm, int32_t count)
{
    running = cfm;
    node_count = count;
    for (int32_t node = 1; node <= count; node++) {
        node_start(node);
    }
    vtable = sti_replication_of(&rep_nodes[1].subject);
    tell_nodes();
}

void rep_end(void)
{
    cfm_step("stopping the nodes");
    for (int32_t node = node_count; node >= 1; node--) {
        node_stop(node);
    }
    CFM_EXPECT(atomic_load(&rep_references) == 0,
               "%ld references to slices of reads are still held after stop",
               atomic_load(&rep_references));
    while (partition_count > 0) {
        partition_free(partitions[--partition_count]);
    }
}
