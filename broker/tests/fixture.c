/* fixture.c -- runs a broker over the fake plugins, and makes calls for the tests. */
#include "fixture.h"

#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "broker/cluster/cluster.h"
#include "kernel/services/executor.h"
#include "lib/base/units.h"

/* ---- the broker ---------------------------------------------------------------------------------
 */

void fix_conf_defaults(struct broker_conf *conf)
{
    memset(conf, 0, sizeof *conf);
    for (const struct sti_option *const *o = sti_broker_plugin.options; *o != NULL; o++) {
        void *at = (char *)conf + (*o)->offset;
        if ((*o)->type == STI_OPT_INT) {
            assert_true((*o)->def == NULL || units_parse((*o)->unit, (*o)->def, at));
        } else if ((*o)->type == STI_OPT_STRING) {
            *(const char **)at = (*o)->def;
        } else if ((*o)->type == STI_OPT_BOOL) {
            *(bool *)at = strcmp((*o)->def, "true") == 0;
        } else if ((*o)->type == STI_OPT_ENUM) {
            int32_t i = 0;
            while (strcmp((*o)->choices[i], (*o)->def) != 0) {
                i++;
            }
            *(int32_t *)at = i;
        }
    }
}

static _Atomic uint64_t stopped_us; /* 0: the clock runs */

static uint64_t clock_read(void *ctx, int clock_id)
{
    uint64_t stopped = atomic_load(&stopped_us);
    (void)ctx;
    return clock_id == STI_CLOCK_MONOTONIC && stopped != 0 ? stopped : kernel_clock_us(clock_id);
}

void fix_clock_stop(void)
{
    atomic_store(&stopped_us, kernel_clock_us(STI_CLOCK_MONOTONIC));
}

void fix_clock_resume(void)
{
    atomic_store(&stopped_us, 0);
}

struct fixture *fix_new_on(const struct sti_host *host)
{
    struct fixture *fix = calloc(1, sizeof *fix);

    assert_non_null(fix);
    fix->fs = fake_storage_new();
    fix->fm = fake_metadata_new();
    fix->fr = fake_replication_new();
    fix->fp = fake_peer_new();
    fix_conf_defaults(&fix->conf);
    fix->conf.defaults.flush_policy =
        STI_FLUSH_ONROLL; /* the fake syncs only when a test says so */
    fix->host = *host;
    fix->node = *fix->host.node;
    fix->host.node = &fix->node;
    fix->vt = (const struct sti_broker *)(const void *)sti_broker_plugin.provides[0];
    return fix;
}

struct fixture *fix_new(void)
{
    struct test_host *th = test_host_new("/nonexistent", 4);
    struct fixture *fix = fix_new_on(test_host_for(th, "broker"));

    fix->th = th;
    fix->host.clock_us = clock_read;
    fix_clock_resume();
    return fix;
}

void fix_start(struct fixture *fix)
{
    struct sti_err err;
    sti_err_clear(&err);
    if (fix->th != NULL && !fix->provided) {
        test_host_provide(fix->th, "storage_mmap", &fix->fs->vtable.iface, fix->fs);
        test_host_provide(fix->th, "metadata", &fix->fm->vtable.iface, fix->fm);
        test_host_provide(fix->th, "replication", &fix->fr->vtable.iface, fix->fr);
        test_host_provide(fix->th, "peer", &fix->fp->vtable.iface, fix->fp);
        fix->provided = true;
    }
    assert_int_equal(sti_broker_plugin.life->create(&fix->host, &fix->conf, &fix->self, &err),
                     STI_OK);

    /* The other nodes of most tests exist only in the cluster state, and confirm nothing. */
    ((struct broker *)fix->self)->cluster->controller.barrier_timeout_us = 0;

    int rc = sti_broker_plugin.life->start(fix->self, &err);
    if (rc != STI_OK) {
        print_error("start: %s\n", err.msg);
    }
    assert_int_equal(rc, STI_OK);
    fix->started = true;
    if (!fix->lazy) {
        fix_wait_idle(fix);
    }
}

void fix_wait_serving(struct fixture *fix)
{
    struct broker *broker = fix->self;
    const struct timespec moment = {.tv_nsec = 1000000};
    for (int i = 0; atomic_load(&broker->state) != BROKER_SERVING && i < FIX_PATIENCE_S * 1000;
         i++) {
        nanosleep(&moment, NULL);
    }

    assert_int_equal(atomic_load(&broker->state), BROKER_SERVING);
    fix_wait_idle(fix);
}

void fix_stop(struct fixture *fix)
{
    struct sti_err err;

    sti_err_clear(&err);
    int rc = sti_broker_plugin.life->stop(fix->self, FIX_PATIENCE_S * 1000, &err);
    assert_string_equal(err.msg, "");
    assert_int_equal(rc, STI_OK);

    sti_broker_plugin.life->destroy(fix->self);
    fix->self = NULL;
    fix->started = false;
}

void fix_stop_unsaved(struct fixture *fix)
{
    struct sti_err err;
    int rc = sti_broker_plugin.life->stop(fix->self, FIX_PATIENCE_S * 1000, &err);

    assert_int_equal(rc, STI_E_IO);
    sti_broker_plugin.life->destroy(fix->self);
    fix->self = NULL;
    fix->started = false;
}

void fix_restart(struct fixture *fix)
{
    fix_stop(fix);
    fix_start(fix);
}

void fix_free(struct fixture *fix)
{
    if (fix->started) {
        fix_stop(fix);
    }
    if (fix->th != NULL) {
        test_host_free(fix->th);
    }

    assert_int_equal(fix->fs->violations, 0);
    assert_int_equal(fix->fs->opens, fix->fs->closes);
    assert_int_equal(fix->fr->opens, fix->fr->closes);
    assert_int_equal(fix->fm->held_count, 0);
    assert_int_equal(fix->fp->violations, 0);

    fake_storage_free(fix->fs);
    fake_metadata_free(fix->fm);
    fake_replication_free(fix->fr);
    fake_peer_free(fix->fp);
    free(fix);
}

int fix_setup(void **state)
{
    struct fixture *fix = fix_new();
    fix_start(fix);
    *state = fix;
    return 0;
}

int fix_teardown(void **state)
{
    fix_free(*state);
    return 0;
}

/* ---- flags
 * --------------------------------------------------------------------------------------- */

static pthread_mutex_t flag_mu = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t flag_cond = PTHREAD_COND_INITIALIZER;

void flag_raise(struct flag *flag)
{
    pthread_mutex_lock(&flag_mu);
    flag->raised++;
    pthread_cond_broadcast(&flag_cond);
    pthread_mutex_unlock(&flag_mu);
}

/* A call may be sent again. Its earlier answer must not end the wait for the next one. */
static void flag_lower(struct flag *flag)
{
    pthread_mutex_lock(&flag_mu);
    flag->raised = 0;
    pthread_mutex_unlock(&flag_mu);
}

unsigned flag_get(struct flag *flag)
{
    pthread_mutex_lock(&flag_mu);
    unsigned raised = flag->raised;
    pthread_mutex_unlock(&flag_mu);
    return raised;
}

void flag_wait(struct flag *flag, unsigned at_least)
{
    struct timespec until;
    int rc = 0;

    clock_gettime(CLOCK_REALTIME, &until);
    until.tv_sec += FIX_PATIENCE_S;

    pthread_mutex_lock(&flag_mu);
    while (flag->raised < at_least && rc == 0) {
        rc = pthread_cond_timedwait(&flag_cond, &flag_mu, &until);
    }

    unsigned raised = flag->raised;
    pthread_mutex_unlock(&flag_mu);
    assert_true(raised >= at_least);
}

/* ---- topics
 * -------------------------------------------------------------------------------------- */

static void topic_done(struct sti_topic_change *call)
{
    flag_raise(&((struct topic_call *)call->user)->done);
}

void topic_call_init(struct topic_call *t, const char *name, int32_t partitions)
{
    *t = (struct topic_call){.call = {.struct_size = sizeof t->call,
                                      .partitions = partitions,
                                      .replication = -1,
                                      .name = name,
                                      .done = topic_done}};
    t->call.user = t;
    t->call.config = t->rows;
}

void topic_call_set(struct topic_call *t, const char *key, const char *value)
{
    uint32_t i = t->call.config_count++;
    t->entries[i] = (struct sti_config_entry){.key = key, .value = value};
    t->rows[i] = &t->entries[i];
}

void topic_call_send(struct fixture *fix, fix_topic_fn *fn, struct topic_call *t)
{
    flag_lower(&t->done);
    int rc = fn(fix->self, &t->call, &t->err);
    assert_int_equal(rc, STI_OK);
}

int topic_call_run(struct fixture *fix, fix_topic_fn *fn, struct topic_call *t)
{
    topic_call_send(fix, fn, t);
    flag_wait(&t->done, 1);
    return t->call.status;
}

static int topic_once(struct fixture *fix, fix_topic_fn *fn, const char *name, int32_t partitions,
                      const char *key, const char *value)
{
    struct topic_call t;

    topic_call_init(&t, name, partitions);
    if (key != NULL) {
        topic_call_set(&t, key, value);
    }
    return topic_call_run(fix, fn, &t);
}

int fix_create(struct fixture *fix, const char *name, int32_t partitions, const char *key,
               const char *value)
{
    return topic_once(fix, fix->vt->create_topic, name, partitions, key, value);
}

int fix_alter(struct fixture *fix, const char *name, int32_t partitions, const char *key,
              const char *value)
{
    return topic_once(fix, fix->vt->alter_topic, name, partitions, key, value);
}

int fix_delete(struct fixture *fix, const char *name)
{
    return topic_once(fix, fix->vt->delete_topic, name, -1, NULL, NULL);
}

/* ---- produce
 * ------------------------------------------------------------------------------------- */

static void produce_done(struct sti_produce *call)
{
    flag_raise(&((struct produce_call *)call->user)->done);
}

void produce_init(struct produce_call *p, int acks)
{
    *p = (struct produce_call){
        .call = {.struct_size = sizeof p->call, .acks = acks, .done = produce_done}};
    p->call.user = p;
    p->call.rows = p->row_ptrs;
}

void produce_add(struct produce_call *p, const char *topic, int32_t partition, int records,
                 size_t value_len, int64_t timestamp_ms)
{
    uint32_t i = p->call.row_count++;
    struct sti_batch_builder *builder = NULL;
    const uint8_t *data = NULL;
    size_t len = 0;
    char *value = calloc(1, value_len + 1);

    assert_non_null(value);
    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);

    for (int r = 0; r < records; r++) {
        assert_int_equal(sti_batch_builder_append(builder, timestamp_ms, p->key,
                                                  p->key == NULL ? 0 : strlen(p->key), value,
                                                  value_len, NULL, 0, NULL),
                         STI_OK);
    }

    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
    p->bytes[i] = malloc(len);
    assert_non_null(p->bytes[i]);

    memcpy(p->bytes[i], data, len);
    sti_batch_builder_free(builder);
    free(value);
    p->slices[i] = sti_slice_borrow(p->bytes[i], len);
    p->rows[i] = (struct sti_produce_row){.struct_size = sizeof p->rows[i],
                                          .partition = partition,
                                          .topic = topic,
                                          .slices = &p->slices[i],
                                          .slice_count = 1};
    p->row_ptrs[i] = &p->rows[i];
}

void produce_rebase(struct produce_call *p, int64_t base_timestamp)
{
    struct sti_batch_builder *builder;
    struct sti_batch_iter iter = {.pos = NULL};
    struct sti_record record;
    const uint8_t *data;
    size_t len = p->slices[0].len;

    assert_int_equal(sti_batch_iter_init(&iter, p->bytes[0], len, len, NULL), STI_OK);
    struct sti_batch_header header = iter.header;
    header.base_timestamp = base_timestamp;
    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);

    sti_batch_builder_rewrite(builder, &header);
    while (sti_batch_iter_next(&iter, &record, NULL) == STI_OK) {
        assert_int_equal(sti_batch_builder_keep(builder, &record, NULL), STI_OK);
    }

    sti_batch_iter_fini(&iter);
    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
    free(p->bytes[0]);
    p->bytes[0] = malloc(len);
    assert_non_null(p->bytes[0]);

    p->slices[0] = sti_slice_borrow(memcpy(p->bytes[0], data, len), len);
    sti_batch_builder_free(builder);
}

void produce_send(struct fixture *fix, struct produce_call *p)
{
    flag_lower(&p->done);
    int rc = fix->vt->produce(fix->self, &p->call, &p->err);
    assert_int_equal(rc, STI_OK);
}

void produce_wait(struct produce_call *p)
{
    flag_wait(&p->done, 1);
}

void produce_fini(struct produce_call *p)
{
    produce_wait(p);
    assert_int_equal(flag_get(&p->done), 1);
    for (uint32_t i = 0; i < p->call.row_count; i++) {
        free(p->bytes[i]);
    }
}

int64_t fix_produce(struct fixture *fix, const char *topic, int32_t partition, int records)
{
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, topic, partition, records, 10, 1000);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_string_equal(p.rows[0].err.msg, "");
    assert_int_equal(p.rows[0].status, STI_OK);

    int64_t base = p.rows[0].base_offset;
    produce_fini(&p);
    return base;
}

/* ---- fetch
 * --------------------------------------------------------------------------------------- */

static void fetch_done(struct sti_fetch *call)
{
    flag_raise(&((struct fetch_call *)call->user)->done);
}

void fetch_init(struct fetch_call *f, uint32_t max_wait_ms)
{
    *f = (struct fetch_call){.call = {.struct_size = sizeof f->call,
                                      .flags = STI_FETCH_MEMORY,
                                      .max_bytes = 1 << 20,
                                      .max_wait_ms = max_wait_ms,
                                      .done = fetch_done}};
    f->call.user = f;
    f->call.rows = f->row_ptrs;
}

void fetch_add(struct fetch_call *f, const char *topic, int32_t partition, int64_t offset)
{
    uint32_t i = f->call.row_count++;

    f->rows[i] = (struct sti_fetch_row){.struct_size = sizeof f->rows[i],
                                        .partition = partition,
                                        .topic = topic,
                                        .offset = offset,
                                        .max_bytes = 1 << 20,
                                        .leader_epoch = -1,
                                        .last_epoch = -1};
    f->row_ptrs[i] = &f->rows[i];
}

void fetch_send(struct fixture *fix, struct fetch_call *f)
{
    flag_lower(&f->done);
    int rc = fix->vt->fetch(fix->self, &f->call, &f->err);
    assert_int_equal(rc, STI_OK);
}

void fetch_wait(struct fetch_call *f)
{
    flag_wait(&f->done, 1);
}

void fetch_fini(struct fetch_call *f)
{
    fetch_wait(f);
    assert_int_equal(flag_get(&f->done), 1);
    sti_fetch_release(&f->call);
}

/* ---- waiting
 * ------------------------------------------------------------------------------------- */

void fix_wait_metric(struct fixture *fix, const char *name, uint64_t value)
{
    const struct timespec moment = {.tv_nsec = 100000};
    for (int i = 0; i < FIX_PATIENCE_S * 10000; i++) {
        if (test_host_metric(fix->th, name, NULL) == value) {
            return;
        }
        nanosleep(&moment, NULL);
    }
    assert_int_equal(test_host_metric(fix->th, name, NULL), value);
}

void fix_wait_idle(struct fixture *fix)
{
    struct broker *broker = fix->self;
    assert_int_equal(sti_work_wait(broker->pending, FIX_PATIENCE_S * 1000, NULL), STI_OK);
}

void fix_wait_delayed(struct fixture *fix, uint64_t count)
{
    fix_wait_metric(fix, "streamit_fetch_parked", count);
}

/* The partition with a reference. */
static struct broker_partition *partition_get(struct fixture *fix, const char *topic,
                                              int32_t partition)
{
    struct broker_partition *part = NULL;
    struct sti_err err;
    assert_int_equal(broker_lookup(fix->self, topic, broker_any_topic_id, partition, &part, &err),
                     STI_OK);
    return part;
}

struct barrier {
    struct sti_task task;
    struct flag done;
};

static void barrier_run(struct sti_task *task)
{
    flag_raise(&STI_CONTAINER_OF(task, struct barrier, task)->done);
}

void fix_settle(struct fixture *fix, const char *topic, int32_t partition)
{
    struct broker_partition *part = partition_get(fix, topic, partition);
    struct barrier barrier = {.task.run = barrier_run};
    fix->host.strand_post(fix->host.ctx, &part->strand, &barrier.task);
    flag_wait(&barrier.done, 1);
    broker_partition_unref(part);
}

struct find_partition {
    int32_t partition;
    struct sti_partition_info found;
};

static void find_visit(void *arg, const struct sti_topic_info *topic)
{
    struct find_partition *find = arg;
    assert_true((uint32_t)find->partition < topic->partition_count);
    find->found = *topic->partitions[find->partition];
}

struct sti_partition_info fix_partition(struct fixture *fix, const char *topic, int32_t partition)
{
    struct find_partition find = {.partition = partition};
    struct sti_err err;
    assert_int_equal(fix->vt->describe_topic(fix->self, NULL, topic, find_visit, &find, &err),
                     STI_OK);
    return find.found;
}

int32_t fix_role_begin(struct fixture *fix, const char *topic, int32_t partition, int32_t leader,
                       int32_t replicas)
{
    int32_t nodes[] = {fix->node.node_id, 2, 3};
    struct broker_partition *part = partition_get(fix, topic, partition);

    pthread_mutex_lock(&part->mu);
    /* Further replicas are out of sync, if the partition needs more than are in sync. */
    int32_t needed = part->role->min_insync;
    struct catalog_partition next = {
        .leader = leader,
        .leader_epoch = part->role->leader_epoch + 1,
        .epoch = part->role->partition_epoch + 1,
        .loss_epoch = fix->loss ? part->role->leader_epoch + 1 : part->role->loss_epoch,
        .isr = (1u << replicas) - 1u,
        .min_insync = (uint32_t)needed,
        .replica_count = (uint32_t)(replicas > needed ? replicas : needed),
        .replicas = nodes};
    pthread_mutex_unlock(&part->mu);

    broker_partition_update_role(part, broker_role_new(&next));
    broker_partition_unref(part);
    return next.leader_epoch;
}

int32_t fix_leader(struct fixture *fix, const char *topic, int32_t partition, int32_t *leader)
{
    struct broker_partition *part = partition_get(fix, topic, partition);

    pthread_mutex_lock(&part->mu);
    int32_t epoch = part->role->leader_epoch;

    if (leader != NULL) {
        *leader = part->role->leader;
    }
    pthread_mutex_unlock(&part->mu);

    broker_partition_unref(part);
    return epoch;
}

void fix_role(struct fixture *fix, const char *topic, int32_t partition, int32_t leader,
              int32_t replicas)
{
    int32_t epoch = fix_role_begin(fix, topic, partition, leader, replicas);
    do { /* it may wait for an append that ends */
        fix_settle(fix, topic, partition);
    } while (fix_leader(fix, topic, partition, NULL) < epoch);
    fix_settle(fix, topic, partition);
}
