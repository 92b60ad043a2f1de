/* queue_group_calls.h -- the calls of workers, leaders and operators at the coordinator of "g". */
#ifndef STREAMIT_BROKER_TESTS_QUEUE_GROUP_CALLS_H
#define STREAMIT_BROKER_TESTS_QUEUE_GROUP_CALLS_H

#include <string.h>

#include "broker/groups/queue_store.h"
#include "group_users.h"
#include "streamit/broker_queues.h"

enum { SESSION_US = 45000000, PENDING = 1 /* the status of a call without a response */ };

struct worker {
    struct reader r;
    struct sti_group_heartbeat beat;
};

static inline void worker_init(struct worker *w, const char *topic)
{
    reader_init(&w->r, "g", topic);
    w->beat =
        (struct sti_group_heartbeat){.struct_size = sizeof w->beat, .flags = STI_HEARTBEAT_QUEUE};
    w->r.call.heartbeat = &w->beat;
    w->r.call.request = &eve;
}

/* Send a heartbeat that must succeed. @return the number of the worker's partitions */
static inline uint32_t worker_beat(struct fixture *fix, struct worker *w)
{
    assert_int_equal(reader_poll(fix, &w->r), STI_OK);
    w->r.call.topics = NULL;
    w->r.call.topic_count = 0;
    return w->r.call.owned_count;
}

static inline uint32_t worker_join(struct fixture *fix, struct worker *w, const char *topic)
{
    worker_init(w, topic);
    return worker_beat(fix, w);
}

static inline void worker_leave(struct fixture *fix, struct worker *w)
{
    w->r.epoch = STI_MEMBER_LEAVES;
    (void)worker_beat(fix, w);
    virtual_host_run(vh, RETRY_US);
}

/* Prepare a call with STI_GROUP_OF_QUEUE, about partition 0 of "t". */
static inline void queue_call_init(struct offsets *o, int operation, int64_t offset)
{
    offsets_init(o, operation, "g", NULL);
    offsets_add(o, "t", 0, offset);
    o->call.flags = STI_GROUP_OF_QUEUE;
    o->call.request = &eve;
    o->call.start.offset = offset;
}

/* Make a call once, and let a little time pass. @return its status, or PENDING */
static inline int call_once(struct fixture *fix, struct offsets *o)
{
    o->call.status = PENDING;
    assert_int_equal(fix->vt->group_call(fix->self, &o->call, NULL), STI_OK);
    virtual_host_run(vh, RETRY_US);
    return o->call.status;
}

/* Make such a call once, and wait for it. @return its status */
static inline int queue_call(struct fixture *fix, int operation, int64_t offset)
{
    struct offsets o;
    queue_call_init(&o, operation, offset);
    (void)call_once(fix, &o);
    flag_wait(&o.done, 1);
    return o.call.status;
}

/* Restart the node, and wait until it has loaded its groups. */
static inline void reload(struct fixture *fix)
{
    fix_restart(fix);
    virtual_host_run(vh, GROUP_RETRY_US);
}

static inline void altered(struct sti_group_settings *call)
{
    flag_raise(call->user);
}

static inline void configure(struct fixture *fix, const char *key, const char *value)
{
    const struct sti_config_entry entry = {.key = key, .value = value};
    const struct sti_config_entry *const entries[] = {&entry};
    struct flag done = {0};
    struct sti_group_settings call = {.struct_size = sizeof call,
                                      .operation = STI_GROUP_SETTINGS_ALTER,
                                      .request = &eve,
                                      .group = "g",
                                      .config = entries,
                                      .config_count = 1,
                                      .done = altered,
                                      .user = &done};

    assert_int_equal(fix->vt->group_settings(fix->self, &call, NULL), STI_OK);
    flag_wait(&done, 1);
    assert_int_equal(call.status, STI_OK);
}

#endif /* STREAMIT_BROKER_TESTS_QUEUE_GROUP_CALLS_H */
