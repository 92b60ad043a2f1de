/* group_fixture.c -- starts the node, and makes the calls of members and other clients. */
#include "group_fixture.h"

#include <time.h>

#include "broker/groups/shard.h"

#include <stdio.h>
#include <string.h>

struct virtual_host *vh;
struct virtual_node *vnode;
unsigned expired_groups;

static void on_log(void *arg, int32_t node_id, const char *event)
{
    (void)arg;
    (void)node_id;
    expired_groups += strcmp(event, "group_expired") == 0;
}

/* A node whose first start follows no orderly stop is new, and finalizes the newest level. */
static int setup_after(void **state, int32_t last_end)
{
    const struct sti_node facts = {.node_id = 1,
                                   .last_end = STI_END_ORDERLY,
                                   .data_dir = "/nonexistent",
                                   .disk_id = "00000000000000000000000000000001"};

    vh = virtual_host_new(1);
    virtual_host_watch(vh, on_log, NULL);
    expired_groups = 0;
    struct virtual_node *node = vnode =
        virtual_node_new(vh, &facts, "00000000000000000000000000000001");
    struct fixture *fix = fix_new_on(virtual_node_host(node, "broker"));
    virtual_node_provide(node, "storage_mmap", &fix->fs->vtable.iface, fix->fs);
    virtual_node_provide(node, "metadata", &fix->fm->vtable.iface, fix->fm);
    virtual_node_provide(node, "replication", &fix->fr->vtable.iface, fix->fr);
    virtual_node_provide(node, "assignment", &fake_assignment.iface, NULL);
    fix->fs->auto_sync = true;
    fix->conf.groups.partitions = 2;
    fix->node.last_end = last_end;
    fix_start(fix);
    fix->node.last_end = STI_END_ORDERLY;
    *state = fix;
    return 0;
}

int setup(void **state)
{
    return setup_after(state, STI_END_UNCLEAN);
}

int setup_old_level(void **state)
{
    return setup_after(state, STI_END_ORDERLY);
}

int teardown(void **state)
{
    fix_free(*state);
    virtual_host_free(vh);
    return 0;
}

/* ---- a member ---- */

static void polled(struct sti_group_poll *call)
{
    struct reader *r = call->user;

    if (call->status == STI_OK && !call->unchanged) {
        assert_true(call->assigned_count <= ROWS_MAX);
        for (uint32_t i = 0; i < call->assigned_count; i++) {
            r->rows[i] = *call->assigned[i];
            snprintf(r->names[i], sizeof r->names[i], "%s", call->assigned[i]->topic);
            r->rows[i].topic = r->names[i];
            r->rows[i].metadata = NULL;
            r->row_ptrs[i] = &r->rows[i];
        }
        r->call.owned_count = call->assigned_count;
    }

    if (call->status == STI_OK) {
        snprintf(r->id, sizeof r->id, "%s", call->member);
        r->epoch = call->epoch;
    }
    flag_raise(&r->done);
}

void reader_init(struct reader *r, const char *group, const char *topic)
{
    memset(r, 0, sizeof *r);
    r->topics[0] = topic;
    r->call = (struct sti_group_poll){.struct_size = sizeof r->call,
                                      .group = group,
                                      .instance_id = "",
                                      .topics = r->topics,
                                      .topic_count = 1,
                                      .owned = r->row_ptrs,
                                      .start = {.timestamp_ms = STI_OFFSET_EARLIEST, .offset = -1},
                                      .done = polled,
                                      .user = r};
}

void reader_send(struct fixture *fix, struct reader *r)
{
    struct sti_err err;

    r->call.member_id = r->id;
    r->call.member_epoch = r->epoch;
    memset(r->call.state, 0, sizeof r->call.state);
    r->polls++;
    assert_int_equal(fix->vt->group_poll(fix->self, &r->call, &err), STI_OK);
}

int reader_poll(struct fixture *fix, struct reader *r)
{
    do {
        virtual_host_run(vh, RETRY_US);
        reader_send(fix, r);
        flag_wait(&r->done, r->polls);
    } while (r->call.status == STI_E_UNAVAILABLE);
    return r->call.status;
}

void reader_await(struct fixture *fix, struct reader *r, uint32_t count)
{
    do {
        assert_int_equal(reader_poll(fix, r), STI_OK);
    } while (r->call.owned_count != count);
}

/* ---- other calls ---- */

static void called(struct sti_group_call *call)
{
    struct offsets *o = call->user;

    o->count = 0;
    if (call->status == STI_OK && call->group_count > 0) {
        const struct sti_group_info *info = call->groups[0];
        snprintf(o->name, sizeof o->name, "%s", info->name);
        o->state = info->state;
        o->members = info->member_count;
        o->rebalances = info->rebalances == NULL ? 0 : info->rebalances->count;
        snprintf(o->awaited_member, sizeof o->awaited_member, "%s",
                 info->awaited_member == NULL ? "" : info->awaited_member);

        o->waits = info->wait_count;
        if (o->waits > 0) {
            o->wait = *info->waits[0];
        }

        for (uint32_t i = 0; i < info->row_count; i++) {
            o->out[o->count++] = *info->rows[i];
        }
    }

    flag_raise(&o->done);
}

void offsets_init(struct offsets *o, int operation, const char *group, const struct reader *r)
{
    *o = (struct offsets){.call = {.struct_size = sizeof o->call,
                                   .operation = operation,
                                   .group = group,
                                   .member_id = r == NULL ? "" : r->id,
                                   .member_epoch = r == NULL ? 0 : r->epoch,
                                   .done = called}};
    o->call.user = o;
    o->call.rows = o->row_ptrs;
}

void offsets_add(struct offsets *o, const char *topic, int32_t partition, int64_t offset)
{
    uint32_t i = o->call.row_count++;

    o->rows[i] = (struct sti_group_row){.struct_size = sizeof o->rows[i],
                                        .partition = partition,
                                        .topic = topic,
                                        .offset = offset,
                                        .last_epoch = -1};
    o->row_ptrs[i] = &o->rows[i];
}

int offsets_run(struct fixture *fix, struct offsets *o)
{
    struct sti_err err;
    unsigned calls = 0;
    do {
        virtual_host_run(vh, RETRY_US);
        memset(o->call.state, 0, sizeof o->call.state);
        assert_int_equal(fix->vt->group_call(fix->self, &o->call, &err), STI_OK);
        flag_wait(&o->done, ++calls);
    } while (o->call.status == STI_E_UNAVAILABLE);
    return o->call.status;
}

int commit(struct fixture *fix, const struct reader *r, int32_t partition, int64_t offset)
{
    struct offsets o;
    offsets_init(&o, STI_GROUP_COMMIT, "g", r);
    offsets_add(&o, "t", partition, offset);
    int rc = offsets_run(fix, &o);
    return rc != STI_OK ? rc : o.rows[0].status;
}

int64_t committed(struct fixture *fix, int32_t partition)
{
    struct offsets o;

    offsets_init(&o, STI_GROUP_OFFSETS, "g", NULL);
    offsets_add(&o, "t", partition, 0);
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_int_equal(o.rows[0].status, STI_OK);
    return o.rows[0].offset;
}

int operate(struct fixture *fix, struct offsets *o, int operation)
{
    offsets_init(o, operation, "g", NULL);
    return offsets_run(fix, o);
}

void leave(struct fixture *fix, const struct reader *r)
{
    struct offsets o;
    offsets_init(&o, STI_GROUP_LEAVE, "g", r);
    assert_int_equal(offsets_run(fix, &o), STI_OK);
}

struct group_shard *shard_of_g(struct fixture *fix)
{
    return group_shard_of(((struct broker *)fix->self)->groups->coordinator.shards['g' % 2]);
}

static void (*calls_ran)(struct state_topic_queue *queue);

static void ran_slowly(struct state_topic_queue *queue)
{
    assert_int_equal(nanosleep(&(struct timespec){.tv_nsec = GROUP_RETRY_US * 1000L}, NULL), 0);
    calls_ran(queue);
}

void slow_down(struct state_topic_queue *queue)
{
    calls_ran = queue->ran;
    queue->ran = ran_slowly;
}

void slow_down_slices(struct fixture *fix)
{
    slow_down(&shard_of_g(fix)->base.calls);
}
