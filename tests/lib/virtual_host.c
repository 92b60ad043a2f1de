/* virtual_host.c -- the event queue and the host services of the virtual host.
 *
 * Events are kept in a heap, ordered by due time and then by creation. An event is a task, a timer,
 * or a strand that has tasks. A strand has at most one event, so its tasks run one at a time.
 */
#include "lib/base/assert.h"
#include "virtual_inner.h"

#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "idle_services.h"

#define BEGIN_US UINT64_C(1000000)

/* The contents of a struct sti_strand. An idle strand is all zero. */
struct strand {
    struct sti_task *first, *last;
    bool busy; /* the strand has an event, or one of its tasks is running */
};

struct instance {
    struct instance *next;
    struct virtual_node *node;
    struct sti_host host;
    char name[64];
};

struct provided {
    struct provided *next;
    struct sti_binding binding;
};

static struct virtual_node *node_of(void *ctx)
{
    return ((struct instance *)ctx)->node;
}

static void *allocate(size_t size)
{
    void *memory = calloc(1, size);
    if (memory == NULL) {
        abort();
    }
    return memory;
}

/* ---- events -------------------------------------------------------------------------------- */

static bool is_before(const struct event *a, const struct event *b)
{
    return a->due_us != b->due_us ? a->due_us < b->due_us : a->number < b->number;
}

static void heap_put(struct virtual_host *vh, struct event *event)
{
    if (vh->event_count == vh->event_room) {
        vh->event_room = vh->event_room == 0 ? 256 : 2 * vh->event_room;
        vh->heap = realloc(vh->heap, vh->event_room * sizeof *vh->heap);
        if (vh->heap == NULL) {
            abort();
        }
    }

    size_t i = vh->event_count++;
    for (; i > 0 && is_before(event, vh->heap[(i - 1) / 2]); i = (i - 1) / 2) {
        vh->heap[i] = vh->heap[(i - 1) / 2];
    }
    vh->heap[i] = event;
}

static struct event *heap_take(struct virtual_host *vh)
{
    struct event *first = vh->heap[0], *last = vh->heap[--vh->event_count];
    size_t i = 0;
    for (size_t child = 1; child < vh->event_count; child = 2 * i + 1) {
        if (child + 1 < vh->event_count && is_before(vh->heap[child + 1], vh->heap[child])) {
            child++;
        }
        if (!is_before(vh->heap[child], last)) {
            break;
        }

        vh->heap[i] = vh->heap[child];
        i = child;
    }

    vh->heap[i] = last;
    return first;
}

struct event *virtual_event_new(struct virtual_node *node, uint64_t due_us)
{
    struct virtual_host *vh = node->vh;
    struct event *event = vh->free_events;
    if (event != NULL) {
        vh->free_events = event->next;
    } else {
        event = allocate(sizeof *event);
    }

    *event = (struct event){.due_us = due_us > vh->now_us ? due_us : vh->now_us,
                            .number = vh->event_number++,
                            .node = node};
    heap_put(vh, event);
    return event;
}

static void event_free(struct virtual_host *vh, struct event *event)
{
    event->next = vh->free_events;
    vh->free_events = event;
}

uint64_t virtual_soon_us(struct virtual_host *vh)
{
    return vh->now_us +
           (vh->jitter_us == 0 ? 0 : virtual_host_random(vh) % ((uint64_t)vh->jitter_us + 1u));
}

/* ---- strands ------------------------------------------------------------------------------- */

/* Run the given task on an idle strand, or the next task of a busy strand. */
static void strand_run(struct virtual_node *node, struct sti_strand *given, struct sti_task *task)
{
    struct virtual_host *vh = node->vh;
    struct frame frame = {.outer = vh->fiber->frame, .strand = (struct strand *)(void *)given};

    frame.strand->busy = true;
    vh->fiber->frame = &frame;
    strand_set_current(given, true);
    task->run(task);

    vh->fiber->frame = frame.outer;
    if (frame.strand != NULL) {
        strand_set_current(given, false);
        frame.strand->busy = frame.strand->first != NULL;
        if (frame.strand->busy) {
            virtual_event_new(node, virtual_soon_us(vh))->strand = given;
        }
    }
}

static struct sti_task *strand_take(struct strand *strand)
{
    struct sti_task *task = strand->first;
    strand->first = task->next;
    return task;
}

static void strand_put(struct strand *strand, struct sti_task *task)
{
    task->next = NULL;
    if (strand->first == NULL) {
        strand->first = task;
    } else {
        strand->last->next = task;
    }
    strand->last = task;
}

static void on_strand_init(void *ctx, struct sti_strand *strand)
{
    _Static_assert(sizeof(struct strand) <= sizeof(struct sti_strand), "a strand has room");
    (void)ctx;
    *strand = (struct sti_strand){0};
}

static void on_strand_post(void *ctx, struct sti_strand *given, struct sti_task *task)
{
    struct virtual_node *node = node_of(ctx);
    struct strand *strand = (struct strand *)(void *)given;

    if (node->dead) {
        return;
    }

    strand_put(strand, task);
    if (!strand->busy) {
        strand->busy = true;
        virtual_event_new(node, virtual_soon_us(node->vh))->strand = given;
    }
}

static bool on_strand_try_run(void *ctx, struct sti_strand *given, struct sti_task *task)
{
    if (((struct strand *)(void *)given)->busy) {
        return false;
    }
    strand_run(node_of(ctx), given, task);
    return true;
}

static void on_strand_fini(void *ctx, struct sti_strand *given)
{
    struct frame *frame = node_of(ctx)->vh->fiber->frame;
    while (frame != NULL && frame->strand != (struct strand *)(void *)given) {
        frame = frame->outer;
    }

    if (frame == NULL) {
        abort(); /* the caller is not a task of the strand */
    }
    frame->strand = NULL;
}

/* ---- tasks and timers ---------------------------------------------------------------------- */

static void on_post(void *ctx, struct sti_task *task)
{
    struct virtual_node *node = node_of(ctx);
    if (!node->dead) {
        virtual_event_new(node, virtual_soon_us(node->vh))->task = task;
    }
}

static void on_timer_arm(void *ctx, struct sti_timer *timer, uint64_t due_us)
{
    struct virtual_node *node = node_of(ctx);

    timer->due_us = due_us;
    if (!node->dead) {
        struct event *event = virtual_event_new(node, due_us);
        event->timer = timer;
        timer->words[0] = (uintptr_t)event;
    }
}

static bool on_timer_cancel(void *ctx, struct sti_timer *timer)
{
    struct event *event = (struct event *)(uintptr_t)timer->words[0];
    if (event == NULL || node_of(ctx)->dead) { /* the event of a killed node may have been reused */
        return false;
    }

    event->timer = NULL;
    timer->words[0] = 0;
    return true;
}

static void timer_fire(struct virtual_node *node, struct sti_timer *timer)
{
    timer->words[0] = 0;
    if (timer->strand == NULL) {
        timer->task.run(&timer->task);
    } else if (((struct strand *)(void *)timer->strand)->busy) {
        strand_put((struct strand *)(void *)timer->strand, &timer->task);
    } else {
        strand_run(node, timer->strand, &timer->task);
    }
}

static void hash_number(struct virtual_host *vh, uint64_t number)
{
    vh->hash = (vh->hash ^ number) * UINT64_C(1099511628211);
    vh->hash ^= vh->hash >> 32;
}

static void event_run(struct virtual_host *vh, struct event *event)
{
    struct event copy = *event;

    event_free(vh, event);
    hash_number(vh, vh->now_us);
    hash_number(vh, (uint64_t)copy.node->facts.node_id);
    vh->fiber->node = copy.node;

    if (copy.fiber != NULL) {
        virtual_fiber_continue(vh, copy.fiber);
    } else if (copy.task != NULL) {
        copy.task->run(copy.task);
    } else if (copy.strand != NULL) {
        strand_run(copy.node, copy.strand, strand_take((struct strand *)(void *)copy.strand));
    } else {
        timer_fire(copy.node, copy.timer);
    }
}

static bool is_cancelled(const struct event *event)
{
    return event->task == NULL && event->timer == NULL && event->strand == NULL &&
           event->fiber == NULL;
}

bool virtual_step(struct virtual_host *vh)
{
    if (vh->event_count == 0 || vh->heap[0]->due_us > vh->until_us) {
        return false;
    }

    struct event *event = heap_take(vh);
    struct virtual_node *node = event->node;
    vh->now_us = event->due_us;

    if (node->dead || is_cancelled(event)) {
        event_free(vh, event);
    } else if (node->paused) {
        event->next = NULL;
        *node->held_end = event;
        node->held_end = &event->next;
    } else {
        event_run(vh, event);
    }

    return true;
}

void virtual_host_run(struct virtual_host *vh, uint64_t us)
{
    uint64_t until_us = vh->now_us + us;
    vh->until_us = until_us;
    virtual_threads_run(vh);
    vh->now_us = until_us;
}

/* ---- the other services -------------------------------------------------------------------- */

static void on_log(void *ctx, int level, const char *event, const char *msg,
                   const struct sti_field *const *fields)
{
    static const char *const levels[] = {"debug", "info", "WARN", "ERROR"};
    const struct virtual_node *node = node_of(ctx);
    if (node->vh->logged != NULL) {
        node->vh->logged(node->vh->logged_arg, node->facts.node_id, event);
    }
    if (!node->vh->verbose) {
        return;
    }

    fprintf(stderr, "%11.6f node %d %s %s %s: %s", (double)node->vh->now_us / 1e6,
            (int)node->facts.node_id, ((struct instance *)ctx)->name, levels[level & 3], event,
            msg);

    for (; fields != NULL && *fields != NULL; fields++) {
        if ((*fields)->type == STI_FIELD_STR) {
            fprintf(stderr, " %s=%s", (*fields)->key, (*fields)->value.str);
        } else if ((*fields)->type == STI_FIELD_DOUBLE) {
            fprintf(stderr, " %s=%g", (*fields)->key, (*fields)->value.d);
        } else {
            fprintf(stderr, " %s=%lld", (*fields)->key, (long long)(*fields)->value.i);
        }
    }

    fputc('\n', stderr);
}

static bool on_log_enabled(void *ctx, int level)
{
    (void)level;
    return node_of(ctx)->vh->verbose;
}

static uint64_t on_clock(void *ctx, int clock_id)
{
    const struct virtual_node *node = node_of(ctx);
    return clock_id == STI_CLOCK_MONOTONIC
               ? node->vh->now_us
               : (uint64_t)((int64_t)(VIRTUAL_REAL_US + node->vh->now_us) + node->real_us);
}

static void on_random(void *ctx, void *buf, size_t len)
{
    for (size_t i = 0; i < len; i++) {
        ((uint8_t *)buf)[i] = (uint8_t)virtual_host_random(node_of(ctx)->vh);
    }
}

static struct sti_metric *on_metric(void *ctx, int type, const char *name, const char *labels,
                                    const char *help)
{
    (void)ctx;
    (void)type;
    (void)name;
    (void)labels;
    (void)help;
    return NULL;
}

static struct sti_histogram *on_histogram(void *ctx, const char *name, const char *labels,
                                          const char *help)
{
    (void)ctx;
    (void)name;
    (void)labels;
    (void)help;
    return NULL;
}

static int on_bind(void *ctx, const char *iface, const char *instance, uint16_t major,
                   uint16_t minor_min, struct sti_binding *out, struct sti_err *err)
{
    for (const struct provided *p = node_of(ctx)->provided; p != NULL; p = p->next) {
        const struct sti_iface *vtable = p->binding.vtable;
        if (strcmp(vtable->id, iface) != 0 ||
            (instance != NULL && instance[0] != '\0' && strcmp(p->binding.name, instance) != 0)) {
            continue;
        }
        if (vtable->major != major || vtable->minor < minor_min) {
            return sti_err_set(err, STI_E_ABI_MISMATCH, "%s: version", iface);
        }

        *out = p->binding;
        return STI_OK;
    }

    return sti_err_set(err, STI_E_NOT_FOUND, "no instance \"%s\" provides %s",
                       instance == NULL ? "" : instance, iface);
}

static void on_each(void *ctx, const char *iface,
                    void (*visit)(void *arg, const struct sti_binding *binding), void *arg)
{
    for (const struct provided *p = node_of(ctx)->provided; p != NULL; p = p->next) {
        if (strcmp(p->binding.vtable->id, iface) == 0) {
            visit(arg, &p->binding);
        }
    }
}

static void on_announce(void *ctx, const char *address)
{
    (void)ctx;
    (void)address;
}

static void on_health(void *ctx, const char *condition, int level, const char *detail)
{
    (void)ctx;
    (void)condition;
    (void)level;
    (void)detail;
}

static int on_node_state(void *ctx)
{
    return node_of(ctx)->state;
}

static void on_metrics_visit(void *ctx, const struct sti_metrics_visitor *visitor, void *arg)
{
    (void)ctx;
    (void)visitor;
    (void)arg;
}

static void on_health_visit(void *ctx,
                            void (*visit)(void *arg, const char *instance, const char *condition,
                                          int level, const char *detail),
                            void *arg)
{
    (void)ctx;
    (void)visit;
    (void)arg;
}

static void on_cluster_id(void *ctx, char id[STI_CLUSTER_ID_LEN + 1])
{
    memcpy(id, node_of(ctx)->cluster_id, STI_CLUSTER_ID_LEN + 1);
}

static int on_cluster_join(void *ctx, const char *id, struct sti_err *err)
{
    struct virtual_node *node = node_of(ctx);
    if (node->cluster_id[0] != '\0' && strcmp(node->cluster_id, id) != 0) {
        return sti_err_set(err, STI_E_PRECONDITION, "the node belongs to cluster %s, not to %s",
                           node->cluster_id, id);
    }

    (void)snprintf(node->cluster_id, sizeof node->cluster_id, "%s", id);
    return STI_OK;
}

/* ---- nodes --------------------------------------------------------------------------------- */

struct virtual_node *virtual_node_new(struct virtual_host *vh, const struct sti_node *facts,
                                      const char *cluster_id)
{
    struct virtual_node *node = allocate(sizeof *node);

    node->next = vh->nodes;
    vh->nodes = node;
    node->vh = vh;
    node->state = STI_NODE_READY;
    node->held_end = &node->held;
    (void)snprintf(node->cluster_id, sizeof node->cluster_id, "%s", cluster_id);
    node->facts = *facts;
    node->facts.struct_size = sizeof node->facts;
    node->facts.started_us = vh->now_us;

    const char **strings[] = {&node->facts.version, &node->facts.data_dir, &node->facts.disk_id,
                              &node->facts.commit};
    for (size_t i = 0; i < countof(strings); i++) {
        *strings[i] = *strings[i] == NULL ? "" : *strings[i];
    }

    if (node->facts.incarnation == 0) {
        node->facts.incarnation = virtual_host_random(vh);
    }
    return node;
}

const struct sti_host *virtual_node_host(struct virtual_node *node, const char *instance)
{
    for (struct instance *in = node->instances; in != NULL; in = in->next) {
        if (strcmp(in->name, instance) == 0) {
            return &in->host;
        }
    }

    struct instance *in = allocate(sizeof *in);
    in->next = node->instances;
    node->instances = in;
    in->node = node;
    (void)snprintf(in->name, sizeof in->name, "%s", instance);
    in->host = (struct sti_host){.struct_size = sizeof in->host,
                                 .abi_major = STI_ABI_MAJOR,
                                 .abi_minor = STI_ABI_MINOR,
                                 .ctx = in,
                                 .instance = in->name,
                                 .node = &node->facts,
                                 .log = on_log,
                                 .log_enabled = on_log_enabled,
                                 .clock_us = on_clock,
                                 .random = on_random,
                                 .post = on_post,
                                 .strand_init = on_strand_init,
                                 .strand_post = on_strand_post,
                                 .strand_fini = on_strand_fini,
                                 .timer_arm = on_timer_arm,
                                 .timer_cancel = on_timer_cancel,
                                 .metric = on_metric,
                                 .histogram = on_histogram,
                                 .bind = on_bind,
                                 .each = on_each,
                                 .announce = on_announce,
                                 .health = on_health,
                                 .node_state = on_node_state,
                                 .metrics_visit = on_metrics_visit,
                                 .health_visit = on_health_visit,
                                 .collector_add = idle_collector,
                                 .collector_remove = idle_collector,
                                 .log_visit = idle_log_visit,
                                 .audit = idle_audit,
                                 .resource_add = idle_resource,
                                 .resource_remove = idle_resource,
                                 .strand_try_run = on_strand_try_run,
                                 .urgent = &node->urgent,
                                 .cluster_id = on_cluster_id,
                                 .cluster_join = on_cluster_join};
    return &in->host;
}

void virtual_node_provide(struct virtual_node *node, const char *instance,
                          const struct sti_iface *vtable, void *self)
{
    const char *name = virtual_node_host(node, instance)->instance;
    struct provided **at = &node->provided;
    while (*at != NULL && ((*at)->binding.name != name || (*at)->binding.vtable != vtable)) {
        at = &(*at)->next;
    }

    if (*at == NULL) {
        *at = allocate(sizeof **at);
    }

    (*at)->binding =
        (struct sti_binding){.vtable = vtable, .self = self, .name = name, .generation = 1};
}

void virtual_node_state(struct virtual_node *node, int state)
{
    node->state = state;
}

void virtual_node_pause(struct virtual_node *node, bool paused)
{
    node->paused = paused;
    while (!paused && node->held != NULL) {
        struct event *event = node->held;
        node->held = event->next;
        event->due_us = node->vh->now_us;
        heap_put(node->vh, event);
    }

    if (!paused) {
        node->held_end = &node->held;
    }
}

void virtual_node_kill(struct virtual_node *node)
{
    virtual_node_pause(node, false);
    node->dead = true;
    virtual_threads_forget(node);
}

void virtual_node_clock_jump(struct virtual_node *node, int64_t us)
{
    node->real_us += us;
}

const char *virtual_node_cluster_id(const struct virtual_node *node)
{
    return node->cluster_id;
}

/* ---- the host ------------------------------------------------------------------------------ */

struct virtual_host *virtual_host_new(uint64_t seed)
{
    struct virtual_host *vh = allocate(sizeof *vh);

    vh->now_us = BEGIN_US;
    vh->random = seed;
    vh->hash = UINT64_C(14695981039346656037);
    vh->nobody = (struct virtual_node){.vh = vh, .held_end = &vh->nobody.held};
    virtual_threads_begin(vh);
    vh->verbose = getenv("STREAMIT_TEST_LOG") != NULL;
    return vh;
}

static void node_free(struct virtual_node *node)
{
    while (node->instances != NULL) {
        struct instance *next = node->instances->next;
        free(node->instances);
        node->instances = next;
    }

    while (node->provided != NULL) {
        struct provided *next = node->provided->next;
        free(node->provided);
        node->provided = next;
    }
    free(node);
}

void virtual_host_free(struct virtual_host *vh)
{
    for (struct virtual_node *node = vh->nodes; node != NULL; node = node->next) {
        virtual_node_pause(node, false);
    }

    while (vh->event_count > 0) {
        event_free(vh, vh->heap[--vh->event_count]);
    }

    while (vh->free_events != NULL) {
        struct event *next = vh->free_events->next;
        free(vh->free_events);
        vh->free_events = next;
    }

    while (vh->nodes != NULL) {
        struct virtual_node *next = vh->nodes->next;
        node_free(vh->nodes);
        vh->nodes = next;
    }

    virtual_threads_end(vh);
    free(vh->heap);
    free(vh);
}

uint64_t virtual_host_now_us(const struct virtual_host *vh)
{
    return vh->now_us;
}

void virtual_host_jitter(struct virtual_host *vh, uint32_t max_us)
{
    vh->jitter_us = max_us;
}

void virtual_host_sync_time(struct virtual_host *vh, uint32_t max_us)
{
    vh->sync_us = max_us;
}

void virtual_host_watch(struct virtual_host *vh,
                        void (*logged)(void *arg, int32_t node_id, const char *event), void *arg)
{
    vh->logged = logged;
    vh->logged_arg = arg;
}

uint64_t virtual_host_random(struct virtual_host *vh)
{
    /* splitmix64 */
    uint64_t z = (vh->random += UINT64_C(0x9e3779b97f4a7c15));
    z = (z ^ (z >> 30)) * UINT64_C(0xbf58476d1ce4e5b9);
    z = (z ^ (z >> 27)) * UINT64_C(0x94d049bb133111eb);
    return z ^ (z >> 31);
}

uint64_t virtual_host_hash(const struct virtual_host *vh)
{
    return vh->hash;
}
