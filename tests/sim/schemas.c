/* schemas.c -- the option --schemas: each node runs the schema registry, and an operator is careless.
 *
 * Clients register and delete schemas through any node, and look up ids. Meanwhile the operator
 * sends every ordinary command that could cost the topic _schemas its records, and then the one
 * that makes a read-only registry writable. This file does not check that they are refused. It
 * checks what users see: an id never means another schema, and in the end every node serves each
 * schema that was acknowledged, and still gives out ids although compaction has removed records.
 */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>

#include "sim.h"
#include "streamit/engine.h"
#include "streamit/http.h"

extern const struct sti_plugin sti_plugin_schema_registry;

enum {
    IDS_MAX = 8192,
    PAUSE_US_MAX = 120000,
    TIMEOUT_MS = 2000,
    DOC_BYTES = 900, /* so that segments fill up, and are compacted */
    STEP_US = 1000,
    ATTEMPTS_MAX = 20,
    SETTINGS_MAX = 3
};

bool sim_schemas;

/* Schema number N is a `fixed` of N bytes, and the only version of the subject "sN". */
static struct {
    struct sim *sim;
    struct sti_timer timer;
    bool has_ended;
    struct {
        const struct virtual_node *process;
        void *self;
    } registries[SIM_NODES_MAX];
    uint32_t numbers; /* of the schemas that were sent */
    struct {
        uint32_t id, number;
        bool is_deleted; /* somebody has asked for that */
    } known[IDS_MAX];    /* the acknowledged schemas, and then zeros */
    uint32_t known_count, highest_id;
} world;

/* A request to the registry or the broker of one node. That of a killed node never ends. */
struct call {
    struct sti_task task;
    const struct sim_node *node;
    int status; /* of HTTP; 0: no response yet */
    uint32_t number, id;

    struct sti_http_request http;
    const char *segments[4];
    char word[16], body[DOC_BYTES + 200];

    struct sti_topic_change change;
    const struct sti_config_entry *config[SETTINGS_MAX];
    struct sti_list_offsets deletion;
    struct sti_list_offsets_row row, *rows[1];
};

static const struct sti_request operator_request = {.struct_size = sizeof operator_request,
                                                    .principal = "User:anonymous",
                                                    .client_id = "operator",
                                                    .peer = "sim",
                                                    .listener = "sim",
                                                    .trace_id = ""};

static struct call *call_new(const struct sim_node *node, void (*run)(struct sti_task *task))
{
    struct call *call = sim_alloc(sizeof *call);
    call->node = node;
    call->task.run = run;
    return call;
}

static struct call *call_send(struct call *call)
{
    if (call->node->broker != NULL) {
        const struct sti_host *host = virtual_node_host(call->node->process, "clients");
        host->post(host->ctx, &call->task);
    }
    return call;
}

/* ---- the clients ---------------------------------------------------------------------------- */

static void meaning_check(uint32_t id, uint32_t number)
{
    uint32_t index = 0;
    while (index < world.known_count && world.known[index].id != id) {
        index++;
    }

    uint32_t meaning = world.known[index].number;
    if (id == 0 || index == IDS_MAX - 1 || (meaning != 0 && meaning != number)) {
        sim_fail(world.sim, "the id %u meant schema %u, and now means schema %u", id, meaning,
                 number);
    }
    world.known[index].id = id;
    world.known[index].number = number;
    world.known_count += index == world.known_count;
    world.highest_id = id > world.highest_id ? id : world.highest_id;
}

/* The first number after a word in a response; 0 if there is none. */
static uint32_t number_after(const char *reply, const char *word)
{
    const char *at = strstr(reply, word);
    return at == NULL ? 0 : (uint32_t)strtoul(at + strcspn(at, "0123456789"), NULL, 10);
}

static void on_response(const struct sti_http_request *http, int status, const char *content_type,
                        const void *body, size_t len)
{
    struct call *call = STI_CONTAINER_OF((void *)(uintptr_t)http, struct call, http);
    char reply[sizeof call->body];
    (void)content_type;

    (void)snprintf(reply, sizeof reply, "%.*s", (int)len, (const char *)body);
    sim_note(world.sim, "node %d: %s of %s: %d %.160s", (int)call->node->id, http->method,
             call->word, status, reply);

    call->status = status;
    if (status == 200 && call->number != 0) {
        meaning_check(number_after(reply, "id"), call->number);
    } else if (status == 200 && call->id != 0) {
        meaning_check(call->id, number_after(reply, "size"));
    }
}

static void keep_call(const struct sti_http_request *http)
{
    (void)http;
}

static void http_run(struct sti_task *task)
{
    const struct sti_http *handler = (const void *)sti_plugin_schema_registry.provides[0];
    struct call *call = STI_CONTAINER_OF(task, struct call, task);

    call->http.self = world.registries[call->node->id - 1].self;
    if (call->http.self != NULL) {
        call->http.state = sim_alloc(handler->state_size);
        handler->request(&call->http);
    }
}

/* The caller adds the segments of the path. */
static struct call *http_new(const struct sim_node *node, const char *method, size_t segment_count)
{
    struct call *call = call_new(node, http_run);

    call->http = (struct sti_http_request){.struct_size = sizeof call->http,
                                           .principal = "User:anonymous",
                                           .peer = "127.0.0.1:1",
                                           .listener = "sim",
                                           .method = method,
                                           .path = "",
                                           .segments = call->segments,
                                           .segment_count = segment_count,
                                           .body = call->body,
                                           .respond = on_response,
                                           .hold = keep_call,
                                           .release = keep_call};
    return call;
}

static struct call *subject_call(const struct sim_node *node, const char *method, uint32_t number)
{
    struct call *call = http_new(node, method, 2);

    (void)snprintf(call->word, sizeof call->word, "s%u", number);
    call->segments[0] = "subjects";
    call->segments[1] = call->word;
    return call;
}

static struct call *schema_register(const struct sim_node *node)
{
    struct call *call = subject_call(node, "POST", ++world.numbers);

    call->number = world.numbers;
    call->segments[call->http.segment_count++] = "versions";
    call->http.body_len =
        (size_t)snprintf(call->body, sizeof call->body,
                         "{\"schema\":\"{\\\"type\\\":\\\"fixed\\\",\\\"name\\\":\\\"F\\\","
                         "\\\"size\\\":%u,\\\"doc\\\":\\\"%*s\\\"}\"}",
                         call->number, DOC_BYTES, "");
    return call_send(call);
}

static struct call *schema_look_up(const struct sim_node *node, uint32_t id)
{
    struct call *call = http_new(node, "GET", 3);

    (void)snprintf(call->word, sizeof call->word, "%u", id);
    call->id = id;
    call->segments[0] = "schemas";
    call->segments[1] = "ids";
    call->segments[2] = call->word;
    return call_send(call);
}

/* The first call for an id is a soft deletion, and later ones are permanent. */
static void schema_delete(const struct sim_node *node, uint32_t index)
{
    static const struct sti_http_field permanent = {"permanent", "true", 4};
    struct call *call = subject_call(node, "DELETE", world.known[index].number);

    call->http.parameters = &permanent;
    call->http.parameter_count = world.known[index].is_deleted;
    world.known[index].is_deleted = true;
    (void)call_send(call);
}

/* ---- the operator --------------------------------------------------------------------------- */

static void on_changed(struct sti_topic_change *change)
{
    sim_note(world.sim, "the operator changes " SIM_SCHEMAS ": %s %s",
             sti_status_name(change->status), change->err.msg);
}

static void on_records_deleted(struct sti_list_offsets *deletion)
{
    sim_note(world.sim, "the operator deletes records of " SIM_SCHEMAS ": %s",
             sti_status_name(deletion->rows[0]->status));
}

static void operator_run(struct sti_task *task)
{
    static const struct sti_config_entry alterations[][SETTINGS_MAX] = {
        {{"cleanup.policy", "delete"}, {"retention.ms", "1"}},
        {{"cleanup.policy", "compact,delete"}, {"retention.bytes", "1"}},
        {{"cleanup.policy", NULL}, {"flush.policy", NULL}, {"append.mode", NULL}},
        {{"flush.policy", "onroll"}},
        {{"unclean.leader.election.enable", "true"}},
        {{"cleanup.policy", "compact"}, {"flush.policy", "commit"}, {"append.mode", "conditional"}},
        {{"segment.bytes", "16k"}, {"min.cleanable.dirty.ratio", "0.01"}}};
    const uint64_t count = countof(alterations);
    struct call *call = STI_CONTAINER_OF(task, struct call, task);
    void *broker = call->node->broker;
    struct sti_err err;

    call->change = (struct sti_topic_change){.struct_size = sizeof call->change,
                                             .partitions = -1,
                                             .replication = -1,
                                             .request = &operator_request,
                                             .name = SIM_SCHEMAS,
                                             .config = call->config,
                                             .timeout_ms = TIMEOUT_MS,
                                             .done = on_changed};

    uint64_t choice = sim_random(world.sim, count + 3);
    if (choice < count) {
        for (uint32_t i = 0; i < SETTINGS_MAX && alterations[choice][i].key != NULL; i++) {
            call->config[call->change.config_count++] = &alterations[choice][i];
        }
        (void)sim_broker->alter_topic(broker, &call->change, &err);
    } else if (choice == count) {
        call->change.partitions = 2;
        (void)sim_broker->alter_topic(broker, &call->change, &err);
    } else if (choice == count + 1) {
        (void)sim_broker->delete_topic(broker, &call->change, &err);
    } else {
        call->row = (struct sti_list_offsets_row){
            .struct_size = sizeof call->row, .topic = SIM_SCHEMAS, .offset = world.known_count};
        call->rows[0] = &call->row;
        call->deletion = (struct sti_list_offsets){.struct_size = sizeof call->deletion,
                                                   .row_count = 1,
                                                   .request = &operator_request,
                                                   .rows = call->rows,
                                                   .done = on_records_deleted};
        (void)sim_broker->delete_records(broker, &call->deletion, &err);
    }
}

/* ---- the run -------------------------------------------------------------------------------- */

static void act(struct sti_task *task)
{
    const struct sim *sim = world.sim;
    (void)task;

    if (world.has_ended) {
        return;
    }

    const struct sim_node *node = &sim->nodes[sim_random(sim, (uint64_t)sim->node_count)];
    uint32_t index = (uint32_t)sim_random(sim, world.known_count + 1);
    uint64_t choice = world.highest_id == 0 ? 0 : sim_random(sim, 6);

    if (choice < 2) {
        (void)schema_register(node);
    } else if (choice == 2) {
        (void)schema_look_up(node, index < world.known_count ? world.known[index].id
                                                             : world.highest_id + 1);
    } else if (choice == 3) {
        schema_delete(node, index % 8); /* so that compaction removes the first records */
    } else {
        (void)call_send(call_new(node, operator_run));
    }

    sim->host->timer_arm(sim->host->ctx, &world.timer,
                         sti_now_us(sim->host) + sim_random(sim, PAUSE_US_MAX));
}

void sim_schemas_started(struct sim_node *node)
{
    static const int64_t conf[] = {0, 1 << 20, TIMEOUT_MS}; /* the options, in their order */
    const struct sti_lifecycle *life = sti_plugin_schema_registry.life;
    struct sti_err err;
    void *self;

    if (!sim_schemas) {
        return;
    }
    if (life->create(virtual_node_host(node->process, "registry"), conf, &self, &err) != STI_OK ||
        life->start(self, &err) != STI_OK) {
        sim_fail(node->sim, "node %d: start the registry: %s", (int)node->id, err.msg);
    }
    world.registries[node->id - 1].process = node->process;
    world.registries[node->id - 1].self = self;

    if (world.sim == NULL) {
        world.sim = node->sim;
        world.timer.task.run = act;
        node->sim->host->timer_arm(node->sim->host->ctx, &world.timer, 0);
    }
}

void sim_schemas_stop(const struct sim_node *node)
{
    void *self = world.registries[node->id - 1].self;

    if (world.registries[node->id - 1].process == node->process && self != NULL) {
        world.registries[node->id - 1].self = NULL;
        (void)sti_plugin_schema_registry.life->stop(self, TIMEOUT_MS, NULL);
    }
}

/* Register a new schema if `id` is 0, or else look that up. @return the last status */
static int status_of(const struct sim_node *node, uint32_t id)
{
    int status = 503;

    for (int i = 0; i < ATTEMPTS_MAX && status == 503; i++) {
        const struct call *call = id == 0 ? schema_register(node) : schema_look_up(node, id);
        for (int waited_us = 0; call->status == 0; waited_us += STEP_US) {
            if (waited_us > 10 * TIMEOUT_MS * 1000) {
                sim_fail(node->sim, "the registry of node %d does not respond", (int)node->id);
            }
            virtual_host_run(node->sim->vh, STEP_US);
        }
        status = call->status;
    }
    return status;
}

void sim_schemas_check(struct sim *sim)
{
    world.has_ended = true;

    for (int32_t i = 0; sim_schemas && i < sim->node_count; i++) {
        const struct sim_node *node = &sim->nodes[i];
        int status = status_of(node, 0);
        if (status != 200) {
            sim_fail(sim, "node %d refuses a new schema with status %d", (int)node->id, status);
        }

        for (uint32_t index = 0; index < world.known_count; index++) {
            uint32_t id = world.known[index].id;
            if (!world.known[index].is_deleted && status_of(node, id) != 200) {
                sim_fail(sim, "node %d has lost the schema with the id %u", (int)node->id, id);
            }
        }
    }
}
