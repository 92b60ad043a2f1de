/* tickets.c -- a plugin that keeps state in a topic. Each node draws TICKETS numbers.
 *
 * A record has the number of records that its node had read, and the node's ID. So the numbers count
 * up only if each sync is complete, and each race has one winner. The plugin logs `tickets_drawn` or
 * `tickets_failed`. All calls of the gateway are made under `mu`.
 */
#include <pthread.h>
#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "streamit/engine.h"
#include "streamit/gateway.h"

#define TOPIC "tickets"

enum { TICKETS = 20, TEXT_SIZE = 32 };

struct tickets {
    const struct sti_host *host;
    const struct sti_gateway *gateway;
    struct sti_gateway_client *client; /* NULL after the close */
    struct sti_work *polls;
    struct sti_task poll;
    pthread_mutex_t mu;
    int read, own;
};

static void fail(const struct tickets *tickets, const struct sti_err *err)
{
    sti_log(tickets->host, STI_LOG_INFO, "tickets_failed", err->msg,
            STI_F_STR("code", sti_status_name(err->code)));
}

static void topic_ensure(struct tickets *tickets)
{
    static const char *const settings[] = {"append.mode=conditional", "flush.policy=commit", NULL};
    const struct sti_gateway_topic topic = {sizeof topic, 1, TOPIC, settings};
    struct sti_err err;

    if (tickets->gateway->ensure_topic(tickets->client, &topic, 0, &err) != STI_OK) {
        fail(tickets, &err);
    }
}

static void catch_up(struct tickets *tickets)
{
    struct sti_err err;

    if (tickets->gateway->sync(tickets->client, 0, 0, &err) != STI_OK) {
        fail(tickets, &err);
    }
}

static void on_ensured(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct tickets *tickets = user;
    const struct sti_gateway_subscription all = {sizeof all, 0, TOPIC, STI_FROM_START, 0};

    if (status == STI_OK) {
        (void)tickets->gateway->subscribe(tickets->client, &all, tag, NULL); /* `sync` reports it */
        catch_up(tickets);
    } else if (status == STI_E_TIMED_OUT) {
        topic_ensure(tickets);
    } else {
        fail(tickets, err);
    }
}

static void on_record(void *user, uint64_t tag, const char *topic, int32_t partition,
                      const struct sti_record *record)
{
    struct tickets *tickets = user;
    (void)tag, (void)topic, (void)partition;

    tickets->read++;
    tickets->own +=
        record->value_len > 0 &&
        ((const char *)record->value)[record->value_len - 1] - '0' == tickets->host->node->node_id;
}

static void draw(struct tickets *tickets)
{
    char offset[TEXT_SIZE], value[TEXT_SIZE];
    struct sti_err err;

    (void)snprintf(offset, sizeof offset, "%lld",
                   (long long)tickets->gateway->position(tickets->client, 0, 0));
    (void)snprintf(value, sizeof value, "%d/%d", tickets->read, tickets->host->node->node_id);

    const struct sti_record_header header = {STI_GATEWAY_OFFSET_HEADER, offset,
                                             sizeof STI_GATEWAY_OFFSET_HEADER - 1,
                                             (uint32_t)strlen(offset)};
    const struct sti_gateway_message message = {.struct_size = sizeof message,
                                                .topic = TOPIC,
                                                .value = value,
                                                .value_len = strlen(value),
                                                .headers = &header,
                                                .header_count = 1};
    if (tickets->gateway->publish(tickets->client, &message, 0, &err) != STI_OK) {
        fail(tickets, &err);
    }
}

static void on_synced(void *user, uint64_t tag, uint64_t sync_tag, int status,
                      const struct sti_err *err)
{
    struct tickets *tickets = user;
    (void)tag, (void)sync_tag;

    if (status == STI_E_TIMED_OUT) {
        catch_up(tickets);
    } else if (status != STI_OK) {
        fail(tickets, err);
    } else if (tickets->own < TICKETS) {
        draw(tickets);
    } else {
        sti_log(tickets->host, STI_LOG_INFO, "tickets_drawn", "this node has all its tickets");
    }
}

static void on_published(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                         const struct sti_err *err)
{
    (void)tag, (void)partition, (void)offset;

    if (status == STI_OK || status == STI_E_PRECONDITION || status == STI_E_TIMED_OUT) {
        catch_up(user);
    } else {
        fail(user, err);
    }
}

static void on_wake(void *user)
{
    struct tickets *tickets = user;

    sti_work_begin(tickets->polls);
    tickets->host->post(tickets->host->ctx, &tickets->poll);
}

static void poll_run(struct sti_task *task)
{
    struct tickets *tickets = STI_CONTAINER_OF(task, struct tickets, poll);

    pthread_mutex_lock(&tickets->mu);
    if (tickets->client != NULL) {
        tickets->gateway->poll(tickets->client);
    }
    pthread_mutex_unlock(&tickets->mu);
    sti_work_end(tickets->polls);
}

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    struct tickets *tickets = *self = xcalloc(1, sizeof *tickets);
    (void)conf, (void)err;

    tickets->host = host;
    tickets->polls = xcheck(sti_work_new());
    tickets->poll.run = poll_run;
    pthread_mutex_init(&tickets->mu, NULL);
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    static const char *const topics[] = {TOPIC, NULL};
    static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                           .wake = on_wake,
                                                           .published = on_published,
                                                           .record = on_record,
                                                           .synced = on_synced,
                                                           .ensured = on_ensured};
    struct tickets *tickets = self;
    const struct sti_host *host = tickets->host;
    const struct sti_gateway_plugin plugin = {.struct_size = sizeof plugin,
                                              .rights = STI_RIGHT_READ | STI_RIGHT_WRITE |
                                                        STI_RIGHT_CREATE,
                                              .instance = host->instance,
                                              .topics = topics};
    struct sti_binding binding;

    int rc = host->bind(host->ctx, STI_GATEWAY_ID, NULL, STI_GATEWAY_MAJOR, 1, &binding, err);
    if (rc != STI_OK) {
        return rc;
    }

    tickets->gateway = sti_gateway_of(&binding);
    pthread_mutex_lock(&tickets->mu);
    rc = tickets->gateway->open_plugin(binding.self, &plugin, &callbacks, tickets, &tickets->client,
                                       err);
    if (rc == STI_OK) {
        topic_ensure(tickets);
    }
    pthread_mutex_unlock(&tickets->mu);
    return rc;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct tickets *tickets = self;

    pthread_mutex_lock(&tickets->mu);
    tickets->gateway->close(tickets->client);
    tickets->client = NULL;
    pthread_mutex_unlock(&tickets->mu);
    return sti_work_wait(tickets->polls, deadline_ms, err);
}

static void destroy(void *self)
{
    struct tickets *tickets = self;

    sti_work_free(tickets->polls);
    pthread_mutex_destroy(&tickets->mu);
    free(tickets);
}

static const struct sti_requirement need_gateway = {.struct_size = sizeof need_gateway,
                                                    .major = STI_GATEWAY_MAJOR,
                                                    .minor = 1,
                                                    .iface = STI_GATEWAY_ID};
static const struct sti_requirement *const needs[] = {&need_gateway, NULL};

static const struct sti_lifecycle life = {
    .struct_size = sizeof life, .create = create, .start = start, .stop = stop, .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {.magic = STI_PLUGIN_MAGIC,
                                                        .struct_size = sizeof(struct sti_plugin),
                                                        .abi_major = STI_ABI_MAJOR,
                                                        .abi_minor = 4,
                                                        .name = "tickets",
                                                        .version = "0.1.0",
                                                        .license = "Apache-2.0",
                                                        .summary = "Draws numbers from a topic.",
                                                        .needs = needs,
                                                        .life = &life};
