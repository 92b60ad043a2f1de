/* world.c -- see world.h. */
#include "world.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

extern const struct sti_plugin sti_plugin, sti_plugin_peer_sim;

#define REPLICATION ((const struct sti_replication *)(const void *)sti_plugin.provides[0])
#define NETWORK     ((const struct sti_peer_sim *)(const void *)sti_plugin_peer_sim.provides[1])

static const uint64_t magic = UINT64_C(0x1c0ffee12345678f);

/* A partition of a process. */
struct replica {
    struct process *process;
    int partition;
    struct disk *disk;
    struct sti_replication_partition *repl; /* NULL: not open */
    struct sti_strand strand;
    struct sti_replication_role role;
    int32_t replicas[WORLD_NODES_MAX], isr[WORLD_NODES_MAX];
    bool told; /* a watermark, in this generation */
};

struct process {
    struct process *next; /* of those that were killed */
    struct world *world;
    int node;
    struct virtual_node *virtual;
    const struct sti_host *host;
    void *peer, *isr;
    void *peer_conf, *isr_conf;
    struct replica *replicas;
    struct sti_isr_change *ops; /* without an outcome when it was killed */
};

/* A killed process leaves its memory. */
static struct process *killed;

static const char *const addresses[WORLD_NODES_MAX] = {"a", "b", "c", "d", "e"};

static void *allocate(size_t size)
{
    void *memory = calloc(1, size == 0 ? 1 : size);
    assert_non_null(memory);
    return memory;
}

uint32_t world_random(struct world *w, uint32_t below)
{
    return below == 0 ? 0 : (uint32_t)(virtual_host_random(w->vh) >> 8) % below;
}

/* ---- later ----------------------------------------------------------------------------------- */

struct later {
    struct sti_timer timer; /* first */
    struct world *world;
    void (*run)(struct world *w, struct later *later);
    struct process *process;
    struct sti_isr_change *op;
    int node, partition, status;
    uint64_t incarnations[WORLD_NODES_MAX];
};

static void later_run(struct sti_task *task)
{
    struct later *later = (struct later *)(void *)task;
    later->run(later->world, later);
    free(later);
}

static void after(struct world *w, uint64_t us, struct later what)
{
    struct later *later = allocate(sizeof *later);
    *later = what;
    later->world = w;
    later->timer.task.run = later_run;
    w->host->timer_arm(w->host->ctx, &later->timer, virtual_host_now_us(w->vh) + us);
}

/* ---- logs ------------------------------------------------------------------------------------ */

static void log_put(struct record **log, int64_t *room, int64_t at, struct record record)
{
    if (at >= *room) {
        *room = at * 2 + 64;
        *log = realloc(*log, (size_t)*room * sizeof(**log));
        assert_non_null(*log);
    }
    (*log)[at] = record;
}

static int32_t last_epoch(const struct disk *disk)
{
    return disk->written > disk->start ? disk->log[disk->written - 1].epoch : -1;
}

/* Where the last epoch that is not above `epoch` ends. */
static int64_t epoch_end(const struct disk *disk, int32_t epoch, int32_t *found)
{
    int64_t end = disk->written;
    while (end > disk->start && disk->log[end - 1].epoch > epoch) {
        end--;
    }
    *found = end > disk->start ? disk->log[end - 1].epoch : -1;
    return end;
}

static bool same(struct record a, struct record b)
{
    return a.epoch == b.epoch && a.value == b.value;
}

/* Every member of the ISR has what is committed. */
static void check_members(const struct world *w, int partition)
{
    const struct agreed *agreed = &w->agreed[partition];
    for (int node = 0; node < w->conf.nodes; node++) {
        const struct disk *disk = &w->disks[node][partition];
        int64_t end = w->conf.durable ? disk->synced : disk->written;
        bool member = ((agreed->isr & ~agreed->excused) >> node & 1u) != 0;
        if (member && end < agreed->committed_count) {
            fail_msg("seed %llu, partition %d: node %d is in sync, and ends at %lld of %lld",
                     (unsigned long long)w->conf.seed, partition, node, (long long)end,
                     (long long)agreed->committed_count);
        }
        int64_t from = agreed->committed_count - 50;
        from = from > disk->start ? from : disk->start;
        for (int64_t i = from; member && i < agreed->committed_count; i++) {
            assert_true(same(disk->log[i], agreed->committed[i]));
        }
    }
}

/* ---- the broker's operations ----------------------------------------------------------------- */

static void tell_role(struct replica *r)
{
    r->role.log_start = r->disk->start;
    r->role.written_end = r->disk->written;
    r->role.synced_end = r->disk->synced;
    r->role.high_watermark = r->disk->high_watermark;
    r->role.last_epoch = last_epoch(r->disk);
    REPLICATION->role(r->repl, &r->role);
}

static void new_generation(struct replica *r)
{
    r->role.generation++;
    r->told = false;
}

static void on_high_watermark(void *ctx, uint32_t generation, int64_t offset, int32_t replicas,
                              int32_t synced)
{
    struct replica *r = ctx;
    struct world *w = r->process->world;
    struct agreed *agreed = &w->agreed[r->partition];
    struct disk *disk = r->disk;
    bool leads = r->role.leader == r->role.node;
    assert_non_null(r->repl);
    offset = offset < disk->written ? offset : disk->written;
    if (generation != r->role.generation) {
        return;
    }
    for (int64_t i = disk->high_watermark; i < offset; i++) {
        if (i < agreed->committed_count) {
            if (i >= disk->start && !same(disk->log[i], agreed->committed[i])) {
                fail_msg("partition %d, epoch %d: node %d, which %s, has another record at %lld",
                         r->partition, r->role.leader_epoch, r->process->node,
                         leads ? "leads" : "follows", (long long)i);
            }
        } else {
            assert_true(leads);
            log_put(&agreed->committed, &agreed->committed_room, i, disk->log[i]);
            agreed->committed_count = i + 1;
        }
    }
    r->told = true;
    if (offset > disk->high_watermark) {
        disk->high_watermark = offset;
        assert_true(!leads || replicas >= w->conf.min_insync);
        assert_true(!leads || !w->conf.durable || synced >= w->conf.min_insync);
        check_members(w, r->partition);
    }
    if (leads && agreed->leader == r->process->node && agreed->isr != 0) {
        assert_true(disk->high_watermark >= agreed->visible);
        agreed->visible = disk->high_watermark;
    }
}

/* An entry's memory, which is freed with its last reference. */
struct buffer {
    struct sti_slice_owner owner; /* first */
    unsigned refs;
    uint8_t bytes[];
};

static void buffer_ref(struct sti_slice_owner *owner)
{
    ((struct buffer *)(void *)owner)->refs++;
}

static void buffer_unref(struct sti_slice_owner *owner)
{
    struct buffer *buffer = (struct buffer *)(void *)owner;
    if (--buffer->refs == 0) {
        free(buffer);
    }
}

static void read_records(const struct disk *disk, struct sti_storage_read *read)
{
    int64_t end = read->end_offset > 0 ? read->end_offset : disk->written;
    int64_t count = (int64_t)(read->max_bytes / ENTRY), left = end - read->offset;
    count = count < 1 ? 1 : count;
    count = count < left ? count : left;
    read->next_offset = read->offset + count;
    read->last_epoch = -1;
    read->slice_count = 0;
    read->bytes = (uint64_t)count * ENTRY;
    if (count == 0) {
        return;
    }
    struct buffer *buffer = allocate(sizeof *buffer + read->bytes);
    buffer->owner = (struct sti_slice_owner){.ref = buffer_ref, .unref = buffer_unref};
    buffer->refs = 1;
    for (int64_t i = 0; i < count; i++) {
        int64_t offset = read->offset + i;
        memcpy(buffer->bytes + i * ENTRY, &offset, 8);
        memcpy(buffer->bytes + i * ENTRY + 8, &disk->log[offset], 8);
        memcpy(buffer->bytes + i * ENTRY + 16, &magic, 8);
        read->last_epoch = disk->log[offset].epoch;
    }
    read->slices[0] = sti_slice_borrow(buffer->bytes, read->bytes);
    read->slices[0].owner = &buffer->owner;
    read->slice_count = 1;
}

/* What is done on the strand of a partition. */
struct job {
    struct sti_task task; /* first */
    struct replica *replica;
    struct sti_replica_read *read;
    struct sti_replica_append *append;
    struct sti_replica_truncate *truncate;
    int64_t start;
    uint32_t generation;
    int count; /* of records to produce, 0: take over the role */
};

static void job_post(struct replica *r, void (*run)(struct sti_task *task), struct job what)
{
    const struct sti_host *host = r->process->host;
    struct job *job = allocate(sizeof *job);
    *job = what;
    job->task.run = run;
    job->replica = r;
    if (what.read != NULL) {
        host->post(host->ctx, &job->task);
    } else {
        host->strand_post(host->ctx, &r->strand, &job->task);
    }
}

static int read_now(struct replica *r, struct sti_replica_read *op)
{
    const struct disk *disk = r->disk;
    int32_t epoch;
    if (r->role.leader != r->role.node) {
        return STI_E_NOT_LEADER;
    }
    if (op->leader_epoch != r->role.leader_epoch) {
        return op->leader_epoch < r->role.leader_epoch ? STI_E_STALE_EPOCH : STI_E_UNKNOWN_EPOCH;
    }
    op->high_watermark = disk->high_watermark;
    op->log_start = disk->start;
    op->diverging_offset = op->diverging_epoch = -1;
    op->read.slice_count = 0;
    op->read.bytes = 0;
    if (op->last_epoch >= 0 && op->read.offset > disk->start) {
        int64_t end = epoch_end(disk, op->last_epoch, &epoch);
        if (end < op->read.offset || epoch != op->last_epoch) {
            op->diverging_offset = end;
            op->diverging_epoch = epoch;
            return STI_OK;
        }
    }
    if (op->read.offset < disk->start || op->read.offset > disk->written) {
        return STI_E_OFFSET_OUT_OF_RANGE;
    }
    read_records(disk, &op->read);
    return STI_OK;
}

static void read_run(struct sti_task *task)
{
    struct job *job = (struct job *)(void *)task;
    struct sti_replica_read *op = job->read;
    int rc = read_now(job->replica, op);
    free(job);
    op->done(op, rc, NULL);
}

static int on_read(void *ctx, struct sti_replica_read *op)
{
    struct replica *r = ctx;
    assert_non_null(r->repl);
    if (world_random(r->process->world, 4) == 0) { /* it has to wait for the disk */
        job_post(r, read_run, (struct job){.read = op});
        return STI_OK;
    }
    int rc = read_now(r, op);
    if (rc == STI_OK) {
        op->done(op, rc, NULL);
    }
    return rc;
}

static void sync_run(struct sti_task *task)
{
    struct job *job = (struct job *)(void *)task;
    struct replica *r = job->replica;
    if (r->repl != NULL && r->role.generation == job->generation &&
        r->disk->synced < r->disk->written) {
        r->disk->synced = r->disk->written;
        REPLICATION->progress(r->repl, r->role.generation, r->disk->written, r->disk->synced);
    }
    free(job);
}

/* Records were appended: tell it, and sync them soon. */
static void progress(struct replica *r)
{
    REPLICATION->progress(r->repl, r->role.generation, r->disk->written, r->disk->synced);
    job_post(r, sync_run, (struct job){.generation = r->role.generation});
}

static int check_follows(const struct replica *r, int32_t leader_epoch)
{
    return leader_epoch == r->role.leader_epoch && r->role.leader != r->role.node ? STI_OK
           : leader_epoch <= r->role.leader_epoch ? STI_E_STALE_EPOCH
                                                  : STI_E_UNKNOWN_EPOCH;
}

static int append_entry(struct disk *disk, const uint8_t *entry)
{
    int64_t offset;
    struct record record;
    uint64_t mark;
    memcpy(&offset, entry, 8);
    memcpy(&record, entry + 8, 8);
    memcpy(&mark, entry + 16, 8);
    assert_true(mark == magic);
    if (offset < disk->written) {
        return offset < disk->start || same(disk->log[offset], record) ? STI_OK
                                                                       : STI_E_PRECONDITION;
    }
    if (offset > disk->written || record.epoch < last_epoch(disk)) {
        return STI_E_PRECONDITION;
    }
    log_put(&disk->log, &disk->room, disk->written++, record);
    return STI_OK;
}

static void append_run(struct sti_task *task)
{
    struct job *job = (struct job *)(void *)task;
    struct replica *r = job->replica;
    struct sti_replica_append *op = job->append;
    int rc = check_follows(r, op->leader_epoch);
    uint64_t len = sti_slices_len(op->slices, op->slice_count), at = 0;
    uint8_t *bytes = allocate(len);
    assert_true(len % ENTRY == 0);
    free(job);
    for (uint32_t i = 0; i < op->slice_count; i++) {
        memcpy(bytes + at, op->slices[i].data, op->slices[i].len);
        at += op->slices[i].len;
    }
    for (at = 0; at < len && rc == STI_OK; at += ENTRY) {
        rc = append_entry(r->disk, bytes + at);
    }
    free(bytes);
    progress(r);
    op->end_offset = r->disk->written;
    op->last_epoch = last_epoch(r->disk);
    op->done(op, rc, NULL);
}

static int on_append(void *ctx, struct sti_replica_append *op)
{
    struct replica *r = ctx;
    int rc = check_follows(r, op->leader_epoch);
    assert_non_null(r->repl);
    if (rc == STI_OK) {
        job_post(r, append_run, (struct job){.append = op});
    }
    return rc;
}

static void truncate_run(struct sti_task *task)
{
    struct job *job = (struct job *)(void *)task;
    struct replica *r = job->replica;
    struct sti_replica_truncate *op = job->truncate;
    struct disk *disk = r->disk;
    int32_t epoch;
    int rc = check_follows(r, op->leader_epoch);
    int64_t end = epoch_end(disk, op->diverging_epoch, &epoch);
    end = end < op->diverging_offset ? end : op->diverging_offset;
    free(job);
    if (rc == STI_OK && end < disk->high_watermark) {
        r->process->world->data_losses++;
        rc = STI_E_DATA_LOSS;
    }
    if (rc == STI_OK) {
        disk->written = end;
        disk->synced = disk->synced < end ? disk->synced : end;
        new_generation(r);
        r->process->world->truncations++;
        tell_role(r);
    }
    op->done(op, rc, NULL);
}

static int on_truncate(void *ctx, struct sti_replica_truncate *op)
{
    assert_non_null(((struct replica *)ctx)->repl);
    job_post(ctx, truncate_run, (struct job){.truncate = op});
    return STI_OK;
}

static void renew_run(struct sti_task *task)
{
    struct job *job = (struct job *)(void *)task;
    struct replica *r = job->replica;
    struct disk *disk = r->disk;
    if (r->repl != NULL && job->generation == r->role.generation && job->start > disk->written) {
        log_put(&disk->log, &disk->room, job->start, (struct record){0});
        disk->start = disk->written = disk->synced = disk->high_watermark = job->start;
        new_generation(r);
        tell_role(r);
    }
    free(job);
}

static void on_log_start(void *ctx, uint32_t generation, int64_t offset)
{
    struct replica *r = ctx;
    assert_non_null(r->repl);
    if (generation != r->role.generation || r->role.leader == r->role.node) {
        return;
    }
    if (offset > r->disk->written) {
        job_post(r, renew_run, (struct job){.start = offset, .generation = generation});
    } else if (offset > r->disk->start) {
        r->disk->start = offset;
    }
}

/* ---- the controller -------------------------------------------------------------------------- */

static void role_run(struct sti_task *task);

/* A node learns what the cluster has agreed on by now. */
static void image(struct world *w, struct later *later)
{
    struct process *p = later->process;
    struct sti_replication_node rows[WORLD_NODES_MAX];
    const struct sti_replication_node *nodes[WORLD_NODES_MAX];
    uint32_t count = 0;
    if (w->processes[p->node] != p) {
        return;
    }
    for (int i = 0; i < w->conf.nodes; i++) {
        if (w->processes[i] != NULL) {
            rows[count] = (struct sti_replication_node){.struct_size = sizeof rows[count],
                                                        .node_id = i + 1,
                                                        .address = addresses[i],
                                                        .incarnation = w->incarnations[i],
                                                        .up = w->up[i]};
            nodes[count] = &rows[count];
            count++;
        }
    }
    REPLICATION->nodes(p->isr, nodes, count);
    for (int i = 0; i < w->conf.partitions; i++) {
        job_post(&p->replicas[i], role_run, (struct job){.count = 0});
    }
}

static void publish(struct world *w)
{
    for (int i = 0; i < w->conf.nodes; i++) {
        if (w->processes[i] != NULL) {
            after(w, 200 + world_random(w, w->conf.unsteady ? 20 * MS : 1000),
                  (struct later){.run = image, .process = w->processes[i]});
        }
    }
}

static void elect(struct world *w, int partition)
{
    struct agreed *agreed = &w->agreed[partition];
    for (int i = 0; i < w->conf.nodes; i++) {
        int node = (partition + i) % w->conf.nodes;
        if ((agreed->isr >> node & 1u) != 0 && w->up[node]) {
            agreed->leader = node;
            agreed->leader_epoch++;
            agreed->epoch++;
            return;
        }
    }
}

void world_elect(struct world *w, int partition, int leader)
{
    struct agreed *agreed = &w->agreed[partition];
    assert_true((agreed->isr >> leader & 1u) != 0);
    agreed->leader = leader;
    agreed->leader_epoch++;
    agreed->epoch++;
    publish(w);
}

void world_fence(struct world *w, int node)
{
    w->up[node] = false;
    for (int i = 0; i < w->conf.partitions; i++) {
        struct agreed *agreed = &w->agreed[i];
        uint32_t others = agreed->isr & ~(1u << node);
        if (others != 0 && others != agreed->isr) {
            agreed->isr = others;
            agreed->epoch++;
        }
        if (agreed->leader == node) {
            agreed->leader = -1;
            agreed->epoch++;
            elect(w, i);
        }
    }
    publish(w);
}

void world_unfence(struct world *w, int node)
{
    w->up[node] = true;
    for (int i = 0; i < w->conf.partitions; i++) {
        if (w->agreed[i].leader < 0) {
            elect(w, i);
        }
    }
    publish(w);
}

/* The proposer hears of the outcome. */
static void isr_outcome(struct world *w, struct later *later)
{
    if (w->processes[later->process->node] == later->process) {
        later->op->done(later->op, later->status, NULL);
    } else { /* nobody frees it, but it is not lost */
        later->op->user = later->process->ops;
        later->process->ops = later->op;
    }
}

static int isr_apply(struct world *w, const struct later *later)
{
    struct agreed *agreed = &w->agreed[later->partition];
    const struct sti_isr_change *op = later->op;
    uint32_t isr = 0;
    if (op->partition_epoch != agreed->epoch) {
        return STI_E_STALE_EPOCH;
    }
    if (agreed->leader != later->process->node) {
        return STI_E_NOT_LEADER;
    }
    for (uint32_t i = 0; i < op->isr_count; i++) {
        int node = op->isr[i] - 1;
        bool joins = (agreed->isr >> node & 1u) == 0;
        if (op->incarnations[i] != w->incarnations[node] || (joins && !w->up[node])) {
            return STI_E_INVALID_ARGUMENT;
        }
        isr |= 1u << node;
    }
    assert_true((isr >> agreed->leader & 1u) != 0 && isr != agreed->isr);
    agreed->isr = isr;
    agreed->excused &= isr;
    agreed->epoch++;
    w->isr_changes++;
    check_members(w, later->partition);
    publish(w);
    return STI_OK;
}

static void isr_propose(struct world *w, struct later *later)
{
    uint32_t luck = w->conf.unsteady ? world_random(w, 10) : 9;
    bool lives = w->processes[later->process->node] == later->process;
    int status = luck == 0 || !lives || w->deaf ? STI_E_TIMED_OUT : isr_apply(w, later);
    after(w, 100 + world_random(w, w->conf.unsteady ? 50 * MS : 1000),
          (struct later){.run = isr_outcome,
                         .process = later->process,
                         .op = later->op,
                         .status = luck == 1 ? STI_E_TIMED_OUT : status});
}

static int on_change_isr(void *ctx, struct sti_isr_change *op)
{
    struct replica *r = ctx;
    struct world *w = r->process->world;
    assert_non_null(r->repl);
    if (op->partition_epoch != r->role.partition_epoch) {
        return STI_E_STALE_EPOCH;
    }
    after(w, 100 + world_random(w, w->conf.unsteady ? 50 * MS : 1000),
          (struct later){
              .run = isr_propose, .process = r->process, .partition = r->partition, .op = op});
    return STI_OK;
}

static int on_digest(void *ctx, int32_t leader_epoch, struct sti_replica_part *op)
{
    const struct replica *r = ctx;
    op->log_start = r->disk->start;
    op->digest = r->disk->log[op->offset].value + r->disk->log[op->end_offset - 1].value;
    return leader_epoch != r->role.leader_epoch ? STI_E_STALE_EPOCH
           : op->offset < r->disk->start        ? STI_E_OFFSET_OUT_OF_RANGE
                                                : STI_OK;
}

/* ---- processes ------------------------------------------------------------------------------- */

static const struct sti_replication_ops ops = {.struct_size = sizeof ops,
                                               .set_high_watermark = on_high_watermark,
                                               .read = on_read,
                                               .append = on_append,
                                               .truncate = on_truncate,
                                               .set_log_start = on_log_start,
                                               .change_isr = on_change_isr,
                                               .digest = on_digest};

/* Take over what the cluster has agreed on. */
static void role_run(struct sti_task *task)
{
    struct job *job = (struct job *)(void *)task;
    struct replica *r = job->replica;
    const struct world *w = r->process->world;
    const struct agreed *agreed = &w->agreed[r->partition];
    struct sti_replication_role *role = &r->role;
    free(job);
    if (r->process->isr == NULL || (r->repl != NULL && agreed->epoch <= role->partition_epoch)) {
        return;
    }
    bool newer = agreed->leader_epoch != role->leader_epoch;
    role->leader = agreed->leader + (agreed->leader >= 0 ? 1 : 0);
    role->leader_epoch = agreed->leader_epoch;
    role->partition_epoch = agreed->epoch;
    role->isr_count = 0;
    for (int i = 0; i < w->conf.nodes; i++) {
        if ((agreed->isr >> i & 1u) != 0) {
            r->isr[role->isr_count++] = i + 1;
        }
    }
    if (newer) {
        new_generation(r);
    }
    if (r->repl != NULL) {
        tell_role(r);
        return;
    }
    struct sti_replication_open open = {.struct_size = sizeof open,
                                        .partition = r->partition,
                                        .topic = "t",
                                        .topic_id = {1, 2, 3},
                                        .ops = &ops,
                                        .ctx = r,
                                        .role = role};
    role->log_start = r->disk->start;
    role->written_end = r->disk->written;
    role->synced_end = r->disk->synced;
    role->high_watermark = r->disk->high_watermark;
    role->last_epoch = last_epoch(r->disk);
    r->repl = (void *)r; /* operations may be called within open */
    assert_int_equal(REPLICATION->open(r->process->isr, &open, &r->repl, NULL), STI_OK);
}

/* Fill the struct that a plugin's options describe. */
static void *conf_new(const struct sti_plugin *plugin, const char *const *given)
{
    char *conf = allocate(plugin->conf_size);
    for (const struct sti_option *const *o = plugin->options; *o != NULL; o++) {
        const char *value = (*o)->def;
        for (const char *const *at = given; at != NULL && *at != NULL; at += 2) {
            value = strcmp(at[0], (*o)->key) == 0 ? at[1] : value;
        }
        if ((*o)->type == STI_OPT_STRING) {
            memcpy(conf + (*o)->offset, &value, sizeof value);
        } else if (value != NULL) {
            char *end;
            int64_t number = strtoll(value, &end, 10);
            number <<= *end == 'K' ? 10 : *end == 'M' ? 20 : *end == 'G' ? 30 : 0;
            memcpy(conf + (*o)->offset, &number, sizeof number);
        }
    }
    return conf;
}

void world_start(struct world *w, int node)
{
    struct process *p = allocate(sizeof *p);
    char network[32], seed[32], lost[32];
    assert_null(w->processes[node]);
    p->world = w;
    p->node = node;
    (void)snprintf(network, sizeof network, "%u", w->number);
    (void)snprintf(seed, sizeof seed, "%llu", (unsigned long long)w->conf.seed);
    (void)snprintf(lost, sizeof lost, "%u", w->conf.lost_per_million);
    const char *const peer_options[] = {"network",
                                        network,
                                        "address",
                                        addresses[node],
                                        "seed",
                                        seed,
                                        "delay_min_us",
                                        "50",
                                        "delay_max_us",
                                        "500",
                                        "detect_ms",
                                        "300",
                                        "reconnect_max_ms",
                                        "100",
                                        "lost_per_million",
                                        lost,
                                        NULL};
    p->virtual = virtual_node_new(w->vh, &(struct sti_node){.node_id = node + 1}, "c1");
    p->host = virtual_node_host(p->virtual, "broker");
    const struct sti_host *peer_host = virtual_node_host(p->virtual, "peer");
    const struct sti_host *isr_host = virtual_node_host(p->virtual, "replication_isr");
    p->peer_conf = conf_new(&sti_plugin_peer_sim, peer_options);
    p->isr_conf = conf_new(&sti_plugin, w->conf.options);
    assert_int_equal(sti_plugin_peer_sim.life->create(peer_host, p->peer_conf, &p->peer, NULL),
                     STI_OK);
    assert_int_equal(sti_plugin_peer_sim.life->start(p->peer, NULL), STI_OK);
    virtual_node_provide(p->virtual, "peer", sti_plugin_peer_sim.provides[0], p->peer);
    assert_int_equal(sti_plugin.life->create(isr_host, p->isr_conf, &p->isr, NULL), STI_OK);
    assert_int_equal(sti_plugin.life->start(p->isr, NULL), STI_OK);
    p->replicas = allocate((size_t)w->conf.partitions * sizeof(struct replica));
    for (int i = 0; i < w->conf.partitions; i++) {
        struct replica *r = &p->replicas[i];
        r->process = p;
        r->partition = i;
        r->disk = &w->disks[node][i];
        for (int n = 0; n < w->conf.nodes; n++) {
            r->replicas[n] = n + 1;
        }
        r->role = (struct sti_replication_role){.struct_size = sizeof r->role,
                                                .node = node + 1,
                                                .leader_epoch = -1,
                                                .partition_epoch = -1,
                                                .replicas = r->replicas,
                                                .isr = r->isr,
                                                .replica_count = (uint32_t)w->conf.nodes,
                                                .min_insync = w->conf.min_insync,
                                                .durable_ends = w->conf.durable};
        p->host->strand_init(p->host->ctx, &r->strand);
    }
    w->processes[node] = p;
    w->incarnations[node] = p->host->node->incarnation;
    world_unfence(w, node);
}

struct world *world_new(const struct world_conf *conf)
{
    static unsigned worlds;
    struct world *w = allocate(sizeof *w);
    w->conf = *conf;
    w->number = ++worlds;
    w->vh = virtual_host_new(conf->seed);
    if (conf->unsteady) {
        virtual_host_jitter(w->vh, 200);
    }
    struct virtual_node *controller =
        virtual_node_new(w->vh, &(struct sti_node){.node_id = 100}, "c1");
    w->host = virtual_node_host(controller, "controller");
    w->agreed = allocate((size_t)conf->partitions * sizeof(struct agreed));
    for (int i = 0; i < conf->partitions; i++) {
        w->agreed[i].leader = -1;
        w->agreed[i].isr = (1u << conf->nodes) - 1u;
    }
    for (int i = 0; i < conf->nodes; i++) {
        w->disks[i] = allocate((size_t)conf->partitions * sizeof(struct disk));
    }
    for (int i = 0; i < conf->nodes; i++) {
        w->up[i] = true;
        world_start(w, i);
    }
    for (int i = 0; i < conf->partitions; i++) {
        w->agreed[i].leader = -1;
        elect(w, i);
    }
    publish(w);
    return w;
}

void world_run(struct world *w, uint64_t us)
{
    virtual_host_run(w->vh, us);
}

void world_free(struct world *w)
{
    world_heal(w);
    for (int i = 0; i < w->conf.nodes; i++) {
        if (w->processes[i] != NULL) {
            assert_int_equal(sti_plugin.life->drain(w->processes[i]->isr, 1000, NULL), STI_OK);
        }
    }
    world_run(w, 10 * SECOND);
    for (int i = 0; i < w->conf.nodes; i++) {
        struct process *p = w->processes[i];
        for (int n = 0; n < w->conf.partitions; n++) {
            if (p != NULL && p->replicas[n].repl != NULL) {
                REPLICATION->close(p->replicas[n].repl);
                p->replicas[n].repl = NULL;
            }
            free(w->disks[i][n].log);
        }
        free(w->disks[i]);
        if (p != NULL) {
            assert_int_equal(sti_plugin.life->stop(p->isr, 1000, NULL), STI_OK);
            sti_plugin.life->destroy(p->isr);
            assert_int_equal(sti_plugin_peer_sim.life->drain(p->peer, 1000, NULL), STI_OK);
        }
    }
    world_run(w, 10 * SECOND);
    for (int i = 0; i < w->conf.nodes; i++) {
        struct process *p = w->processes[i];
        if (p != NULL) {
            assert_int_equal(sti_plugin_peer_sim.life->stop(p->peer, 1000, NULL), STI_OK);
            sti_plugin_peer_sim.life->destroy(p->peer);
            free(p->peer_conf);
            free(p->isr_conf);
            free(p->replicas);
            free(p);
        }
    }
    for (int i = 0; i < w->conf.partitions; i++) {
        free(w->agreed[i].committed);
    }
    free(w->agreed);
    virtual_host_free(w->vh);
    free(w);
}

static void produce_run(struct sti_task *task)
{
    struct job *job = (struct job *)(void *)task;
    struct replica *r = job->replica;
    struct disk *disk = r->disk;
    for (int i = 0; i < job->count && r->role.leader == r->role.node; i++) {
        struct record record = {.epoch = r->role.leader_epoch,
                                .value = ++r->process->world->produced};
        log_put(&disk->log, &disk->room, disk->written++, record);
    }
    free(job);
    progress(r);
}

int64_t world_produce(struct world *w, int node, int partition, int count)
{
    struct process *p = w->processes[node];
    struct replica *r = p == NULL ? NULL : &p->replicas[partition];
    if (r == NULL || r->repl == NULL || r->role.leader != r->role.node) {
        return -1;
    }
    job_post(r, produce_run, (struct job){.count = count});
    return r->disk->written + count;
}

/* ---- faults ---------------------------------------------------------------------------------- */

static void *anybody(const struct world *w)
{
    for (int i = 0; i < w->conf.nodes; i++) {
        if (w->processes[i] != NULL) {
            return w->processes[i]->peer;
        }
    }
    return NULL;
}

void world_cut_link(struct world *w, int from, int to)
{
    if (anybody(w) != NULL) {
        assert_int_equal(NETWORK->cut(anybody(w), addresses[from], addresses[to], false, NULL),
                         STI_OK);
    }
}

void world_heal(struct world *w)
{
    if (anybody(w) != NULL) {
        NETWORK->heal(anybody(w), NULL, NULL, true);
    }
}

static void fence_later(struct world *w, struct later *later)
{
    if (w->processes[later->node] == NULL) {
        world_fence(w, later->node);
    }
}

void world_kill(struct world *w, int node, uint64_t after_us)
{
    struct process *p = w->processes[node];
    virtual_node_kill(p->virtual);
    NETWORK->die(p->peer);
    p->next = killed;
    killed = p;
    for (int i = 0; i < w->conf.partitions; i++) {
        struct disk *disk = &w->disks[node][i];
        if (w->conf.durable) { /* and the power is lost */
            disk->written = disk->synced;
        }
        if (disk->high_watermark > disk->start) { /* it is stored from time to time only */
            disk->high_watermark -=
                world_random(w, (uint32_t)(disk->high_watermark - disk->start) + 1);
        }
    }
    w->processes[node] = NULL;
    after(w, after_us, (struct later){.run = fence_later, .node = node});
}

void world_pause(struct world *w, int node, bool paused)
{
    virtual_node_pause(w->processes[node]->virtual, paused);
}

void world_trim(struct world *w, int node, int partition, int64_t start)
{
    struct replica *r = &w->processes[node]->replicas[partition];
    r->disk->start = start;
    tell_role(r);
}

struct sti_replication_partition *world_opened(const struct world *w, int node, int partition,
                                               const struct sti_replication_role **role)
{
    *role = &w->processes[node]->replicas[partition].role;
    return w->processes[node]->replicas[partition].repl;
}

void world_throttle(struct world *w, int node, int64_t rate)
{
    REPLICATION->throttle(w->processes[node]->isr, rate);
}

void world_wipe(struct world *w, int node, int partition)
{
    struct disk *disk = &w->disks[node][partition];
    assert_null(w->processes[node]);
    *disk = (struct disk){.log = disk->log, .room = disk->room};
    w->agreed[partition].excused |= 1u << node;
}

/* ---- looking --------------------------------------------------------------------------------- */

uint64_t world_messages(const struct world *w)
{
    struct sti_peer_sim_trace trace = {.struct_size = sizeof trace};
    NETWORK->trace(anybody(w), &trace);
    return trace.events;
}

void world_check_equal(const struct world *w)
{
    for (int i = 0; i < w->conf.partitions; i++) {
        const struct agreed *agreed = &w->agreed[i];
        int64_t end = w->disks[0][i].written;
        assert_int_equal(agreed->isr, (1u << w->conf.nodes) - 1u);
        assert_int_equal(agreed->committed_count, end);
        for (int node = 0; node < w->conf.nodes; node++) {
            const struct disk *disk = &w->disks[node][i];
            assert_int_equal(disk->written, end);
            assert_int_equal(disk->high_watermark, end);
            for (int64_t at = disk->start; at < end; at++) {
                assert_true(same(disk->log[at], agreed->committed[at]));
            }
        }
    }
}
