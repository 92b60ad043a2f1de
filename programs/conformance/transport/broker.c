/* broker.c -- the broker that a transport meets in the suite. It checks each request.
 *
 * It has every slot, because a corrupt request may reach any of them. Only `produce` succeeds.
 */
#include "transport_suite.h"

#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include "lib/base/timespec.h"
#include "streamit/broker_classic.h"
#include "streamit/broker_queues.h"
#include "streamit/record_batch.h"

struct transport_broker transport_broker;

static pthread_mutex_t held_mu = PTHREAD_MUTEX_INITIALIZER;
static uint32_t held_sums[TRANSPORT_HELD_MAX];
static _Atomic bool has_stopped;
static uint64_t started_us;

static uint64_t now_us(void)
{
    struct timespec now = timespec_in_ms(CLOCK_MONOTONIC, 0);
    return (uint64_t)now.tv_sec * 1000000u + (uint64_t)now.tv_nsec / 1000u;
}

static void check_running(const char *call)
{
    CONFORM_EXPECT(!atomic_load(&has_stopped), "%s was called after stop had returned", call);
}

static void check_request(const char *call, const struct sti_request *request)
{
    check_running(call);
    CONFORM_EXPECT(request != NULL && request->struct_size >=
                                          offsetof(struct sti_request, delay_ms) + sizeof(void *),
                   "%s has no request, or one without struct_size", call);
    CONFORM_EXPECT(request->client_id != NULL && request->trace_id != NULL && request->peer != NULL,
                   "%s: client_id, trace_id or peer of the request is NULL", call);
    CONFORM_EXPECT(request->listener != NULL && strcmp(request->listener, CONFORM_SUBJECT) == 0,
                   "%s: `listener` of the request is not the name of the instance", call);
    CONFORM_EXPECT(request->received_us >= started_us && request->received_us <= now_us(),
                   "%s: received_us of the request is not from the monotonic clock", call);
}

static int refuse(const char *call, const struct sti_request *request, struct sti_err *err)
{
    check_request(call, request);
    return sti_err_set(err, STI_E_UNAVAILABLE, "the broker of the suite refuses %s", call);
}

/* ---- produce -------------------------------------------------------------------------------- */

static uint32_t add_text(uint32_t sum, const char *text)
{
    return sti_crc32c(sum, text, strlen(text));
}

/* A checksum of what the transport must keep until `done`. */
static uint32_t sum_of(const struct sti_produce *call)
{
    const struct sti_request *request = call->request;
    uint32_t sum = add_text(add_text(0, request->principal), request->peer);

    sum = add_text(add_text(sum, request->client_id), request->trace_id);
    for (uint32_t i = 0; i < call->row_count; i++) {
        const struct sti_produce_row *row = call->rows[i];
        sum = add_text(sum, row->topic);
        for (uint32_t j = 0; j < row->slice_count; j++) {
            sum = sti_crc32c(sum, row->slices[j].data, row->slices[j].len);
        }
    }
    return sum;
}

static void complete(struct sti_produce *call)
{
    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_produce_row *row = call->rows[i];
        row->status = STI_OK;
        row->base_offset = row->log_start = 0;
        row->append_time_ms = row->leader_hint = -1;
        row->replicas = row->replicas_synced = 1;
        row->leader_epoch = 0;
        row->retry_after_ms = 0;
        row->bytes_needed = 0;
        sti_err_clear(&row->err);
    }
    call->done(call);
}

int transport_produce(void *self, struct sti_produce *call, struct sti_err *err)
{
    int mode = atomic_load(&transport_broker.mode);
    (void)self;

    check_request("produce", call->request);
    CONFORM_EXPECT(call->request->principal != NULL &&
                       strcmp(call->request->principal, TRANSPORT_PRINCIPAL) == 0,
                   "produce: the principal is not the one that `authenticate` has returned");
    CONFORM_CHECK(call->done != NULL);

    if (mode == TRANSPORT_HOLD) {
        pthread_mutex_lock(&held_mu);
        unsigned index = atomic_load(&transport_broker.held_count);
        CONFORM_CHECK(index < TRANSPORT_HELD_MAX);
        transport_broker.held[index] = call;
        held_sums[index] = sum_of(call);
        atomic_store(&transport_broker.held_count, index + 1);
        pthread_mutex_unlock(&held_mu);
    }

    (void)atomic_fetch_add(&transport_broker.produced, 1);
    if (mode == TRANSPORT_RESPOND) {
        complete(call);
    }
    return mode == TRANSPORT_REFUSE ? refuse("produce", call->request, err) : STI_OK;
}

void transport_respond(unsigned index)
{
    pthread_mutex_lock(&held_mu);
    struct sti_produce *call = transport_broker.held[index];
    transport_broker.held[index] = NULL;
    CONFORM_EXPECT(sum_of(call) == held_sums[index],
                   "the request or the records of a produce call have changed before its `done`");
    pthread_mutex_unlock(&held_mu);
    complete(call);
}

/* ---- the other calls that succeed ----------------------------------------------------------- */

static int on_authenticate(void *self, const struct sti_credentials *credentials, char *principal,
                           size_t principal_max, struct sti_err *err)
{
    (void)self;
    (void)err;

    check_running("authenticate");
    CONFORM_CHECK(credentials->mechanism != NULL && credentials->peer != NULL);
    CONFORM_CHECK(principal_max >= sizeof TRANSPORT_PRINCIPAL);

    memcpy(principal, TRANSPORT_PRINCIPAL, sizeof TRANSPORT_PRINCIPAL);
    return STI_OK;
}

static int on_admit(void *self, struct sti_admit *admit)
{
    (void)self;
    (void)admit;
    check_running("admit");
    return STI_OK;
}

/* ---- the calls that are refused ------------------------------------------------------------- */

/* NOLINTBEGIN(bugprone-macro-parentheses): the arguments are types */
#define REFUSE(type)                                                                               \
    static int refuse_##type(void *self, struct sti_##type *call, struct sti_err *err)             \
    {                                                                                              \
        (void)self;                                                                                \
        return refuse("a call with struct sti_" #type, call->request, err);                        \
    }

/* For a call that visits. `...` are its parameters between the request and `visit`. */
#define REFUSE_VISIT(slot, type, ...)                                                              \
    static int refuse_##slot(void *self, const struct sti_request *request,                        \
                             __VA_ARGS__ void (*visit)(void *arg, const struct type *item),        \
                             void *arg, struct sti_err *err)                                       \
    {                                                                                              \
        (void)self;                                                                                \
        (void)visit;                                                                               \
        (void)arg;                                                                                 \
        return refuse(#slot, request, err);                                                        \
    }

/* A cancellation is allowed only for a call that was accepted. */
#define NEVER_BEGUN(type)                                                                          \
    static void cancel_##type(void *self, struct sti_##type *call)                                 \
    {                                                                                              \
        (void)self;                                                                                \
        (void)call;                                                                                \
        CONFORM_FAIL("a refused call with struct sti_" #type " was cancelled");                    \
    }
/* NOLINTEND(bugprone-macro-parentheses) */

/* clang-format off */
REFUSE(fetch)
REFUSE(list_offsets)
REFUSE(topic_change)
REFUSE(await)
REFUSE(init_producer)
REFUSE(cluster_change)
REFUSE(group_poll)
REFUSE(group_call)
REFUSE(group_classic)
REFUSE(login)
REFUSE(access)
REFUSE(topology)
REFUSE(transaction_call)
REFUSE(remote_call)
REFUSE(plugins_call)
REFUSE(group_settings)
REFUSE(list_clients)
REFUSE(preview)
REFUSE_VISIT(list_topics, sti_topic_info, )
REFUSE_VISIT(describe_cluster, sti_cluster_info, )
REFUSE_VISIT(describe_options, sti_topic_config, )
REFUSE_VISIT(describe_topic, sti_topic_info, __attribute__((unused)) const char *name, )
REFUSE_VISIT(describe_settings, sti_topic_config, __attribute__((unused)) const char *name, )
NEVER_BEGUN(fetch)
NEVER_BEGUN(group_classic)
/* clang-format on */

static void cancel_group_poll(void *self, struct sti_group_poll *call, bool client_gone)
{
    (void)self;
    (void)call;
    (void)client_gone;
    CONFORM_FAIL("a refused call with struct sti_group_poll was cancelled");
}

static int refuse_find_leader(void *self, const struct sti_request *request, const char *topic,
                              int32_t partition, struct sti_node_info *out, struct sti_err *err)
{
    (void)self;
    (void)topic;
    (void)partition;
    (void)out;
    return refuse("find_leader", request, err);
}

static int refuse_authorize(void *self, const struct sti_request *request, int operation,
                            int resource, const char *name, struct sti_err *err)
{
    (void)self;
    (void)operation;
    (void)resource;
    (void)name;
    return refuse("authorize", request, err);
}

/* NOLINTNEXTLINE(readability-non-const-parameter): the slot has this type */
static int find_no_node(void *self, const struct sti_request *request, int32_t node_id, char *host,
                        struct sti_node_info *out)
{
    (void)self;
    (void)node_id;
    (void)host;
    (void)out;
    check_request("find_node", request);
    return STI_E_NOT_FOUND;
}

static int locate_nothing(void *self, struct sti_location *location)
{
    (void)self;
    (void)location;
    check_running("locate");
    return STI_E_NOT_FOUND;
}

/* Without a watch, the other three calls for watches cannot be made. */
static struct sti_watch *open_no_watch(void *self)
{
    (void)self;
    check_running("watch_open");
    return NULL;
}

/* Without a usage, the other two calls for it cannot be made. */
static struct sti_usage *open_no_usage(void *self, const struct sti_request *request,
                                       const char *software)
{
    (void)self;
    (void)request;
    (void)software;
    check_running("usage_open");
    return NULL;
}

/* Without a session, the other four calls for queues cannot be made. */
static int refuse_queue_open(void *self, const struct sti_request *request, const char *group,
                             struct sti_queue_session **out, struct sti_err *err)
{
    (void)self;
    (void)group;
    *out = NULL;
    return refuse("queue_open", request, err);
}

/* ---- the instance --------------------------------------------------------------------------- */

static const struct sti_broker broker = {.iface = {.struct_size = sizeof broker,
                                                   .major = STI_BROKER_MAJOR,
                                                   .minor = STI_BROKER_MINOR,
                                                   .id = STI_BROKER_ID},
                                         .produce = transport_produce,
                                         .admit = on_admit,
                                         .authenticate = on_authenticate,
                                         .fetch = refuse_fetch,
                                         .fetch_cancel = cancel_fetch,
                                         .list_offsets = refuse_list_offsets,
                                         .create_topic = refuse_topic_change,
                                         .alter_topic = refuse_topic_change,
                                         .delete_topic = refuse_topic_change,
                                         .list_topics = refuse_list_topics,
                                         .describe_topic = refuse_describe_topic,
                                         .find_leader = refuse_find_leader,
                                         .await_topic = refuse_await,
                                         .init_producer = refuse_init_producer,
                                         .find_node = find_no_node,
                                         .describe_cluster = refuse_describe_cluster,
                                         .change_cluster = refuse_cluster_change,
                                         .group_poll = refuse_group_poll,
                                         .group_poll_cancel = cancel_group_poll,
                                         .group_call = refuse_group_call,
                                         .delete_records = refuse_list_offsets,
                                         .authorize = refuse_authorize,
                                         .login = refuse_login,
                                         .access = refuse_access,
                                         .metadata = refuse_topology,
                                         .group_classic = refuse_group_classic,
                                         .group_classic_cancel = cancel_group_classic,
                                         .describe_settings = refuse_describe_settings,
                                         .describe_options = refuse_describe_options,
                                         .watch_open = open_no_watch,
                                         .transaction = refuse_transaction_call,
                                         .locate = locate_nothing,
                                         .upload_records = refuse_list_offsets,
                                         .remote = refuse_remote_call,
                                         .plugins = refuse_plugins_call,
                                         .queue_open = refuse_queue_open,
                                         .group_settings = refuse_group_settings,
                                         .usage_open = open_no_usage,
                                         .list_clients = refuse_list_clients,
                                         .preview = refuse_preview};

static const struct sti_auth auth = {.iface = {.struct_size = sizeof auth,
                                               .major = STI_AUTH_MAJOR,
                                               .minor = STI_AUTH_MINOR,
                                               .id = STI_AUTH_ID},
                                     .authenticate = on_authenticate,
                                     .authorize = refuse_authorize};

static const struct sti_iface *provides[] = {&broker.iface, &transport_gateway.iface, NULL, NULL};

void transport_broker_reset(bool secured)
{
    provides[2] = secured ? &auth.iface : NULL;
    memset(&transport_broker, 0, sizeof transport_broker);
    atomic_store(&has_stopped, false);
    started_us = now_us();
}

static void on_drained(void)
{
    if (transport_broker.drained != NULL) {
        transport_broker.drained();
    }
}

static void on_stopped(void)
{
    atomic_store(&has_stopped, true);
    CONFORM_EXPECT(atomic_load(&transport_broker.open_clients) == 0,
                   "stop returned before the `close` of a client of the gateway");

    pthread_mutex_lock(&held_mu);
    for (unsigned i = 0; i < atomic_load(&transport_broker.held_count); i++) {
        const struct sti_produce *call = transport_broker.held[i];
        CONFORM_EXPECT(call == NULL || transport_is_gateway_call(call),
                       "stop returned before the `done` of a produce call");
    }
    pthread_mutex_unlock(&held_mu);

    if (transport_broker.stopped != NULL) {
        transport_broker.stopped();
    }
}

const struct conform_broker transport_stand_in = {
    .provides = provides, .drained = on_drained, .stopped = on_stopped};
