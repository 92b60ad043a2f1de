/* client.c -- the client object, its poll thread and its connections. */
#include "internal.h"

#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/localhost.h"
#include "streamit/minmax.h"

static _Thread_local const struct sti_client *polling;

bool client_on_poll_thread(const struct sti_client *client)
{
    return polling == client;
}

/* ---- completions --------------------------------------------------------------------------- */

#if defined(__SANITIZE_THREAD__)
void __tsan_acquire(void *addr);
void __tsan_release(void *addr);
#define TAG_TAKEN(tag) __tsan_acquire(tag)
#define TAG_GIVEN(tag) __tsan_release(tag)
#else
#define TAG_TAKEN(tag) ((void)0)
#define TAG_GIVEN(tag) ((void)0)
#endif

grpc_call_error client_batch_start(grpc_call *call, const grpc_op *ops, size_t count,
                                   struct client_tag *tag)
{
    TAG_GIVEN(tag);
    return grpc_call_start_batch(call, ops, count, tag, NULL);
}

void client_tag_post(struct sti_client *client, struct client_tag *tag)
{
    (void)client_batch_start(client->wake_call, NULL, 0, tag);
}

static void wake_complete(struct client_tag *tag, bool ok)
{
    (void)tag;
    (void)ok;
}

void client_wake(struct sti_client *client)
{
    if (!client_on_poll_thread(client)) {
        client_tag_post(client, &client->wake_tag);
    }
}

static void *poll_main(void *arg)
{
    struct sti_client *client = arg;

    polling = client;
    for (;;) {
        uint64_t due = client_timers_fire(client, client_now_us());
        grpc_event event = grpc_completion_queue_next(client->queue, client_deadline(due), NULL);
        if (event.type == GRPC_QUEUE_SHUTDOWN) {
            return NULL;
        }

        if (event.type == GRPC_OP_COMPLETE) {
            struct client_tag *tag = event.tag;
            TAG_TAKEN(tag);
            tag->complete(tag, event.success != 0);
        }

        if (client->throttled.over_quota) {
            client->throttled.over_quota = false;
            client->config.on_throttled(client->config.arg, client->throttled.err.msg,
                                        client->throttled.retry_after_ms);
        }
    }
}

/* ---- connections --------------------------------------------------------------------------- */

static const char *const method_names[CLIENT_METHOD_COUNT] = {
    [CLIENT_PRODUCE_STREAM] = "/streamit.v1.StreamIt/ProduceStream",
    [CLIENT_PRODUCE] = "/streamit.v1.StreamIt/Produce",
    [CLIENT_FETCH_STREAM] = "/streamit.v1.StreamIt/FetchStream",
    [CLIENT_LIST_OFFSETS] = "/streamit.v1.StreamIt/ListOffsets",
    [CLIENT_DELETE_RECORDS] = "/streamit.v1.StreamIt/DeleteRecords",
    [CLIENT_UPLOAD_RECORDS] = "/streamit.v1.StreamIt/UploadRecords",
    [CLIENT_LIST_PLUGINS] = "/streamit.v1.StreamIt/ListPlugins",
    [CLIENT_RELOAD] = "/streamit.v1.StreamIt/Reload",
    [CLIENT_LIST_REMOTE] = "/streamit.v1.StreamIt/ListRemote",
    [CLIENT_VERIFY_REMOTE] = "/streamit.v1.StreamIt/VerifyRemote",
    [CLIENT_RESTORE_TOPIC] = "/streamit.v1.StreamIt/RestoreTopic",
    [CLIENT_CREATE_TOPIC] = "/streamit.v1.StreamIt/CreateTopic",
    [CLIENT_ALTER_TOPIC] = "/streamit.v1.StreamIt/AlterTopic",
    [CLIENT_DELETE_TOPIC] = "/streamit.v1.StreamIt/DeleteTopic",
    [CLIENT_LIST_TOPICS] = "/streamit.v1.StreamIt/ListTopics",
    [CLIENT_DESCRIBE_TOPIC] = "/streamit.v1.StreamIt/DescribeTopic",
    [CLIENT_FIND_LEADER] = "/streamit.v1.StreamIt/FindLeader",
    [CLIENT_INIT_PRODUCER] = "/streamit.v1.StreamIt/InitProducer",
    [CLIENT_DESCRIBE_CLUSTER] = "/streamit.v1.StreamIt/DescribeCluster",
    [CLIENT_CHANGE_CLUSTER] = "/streamit.v1.StreamIt/ChangeCluster",
    [CLIENT_POLL_ASSIGNMENT] = "/streamit.v1.StreamIt/PollAssignment",
    [CLIENT_COMMIT_OFFSETS] = "/streamit.v1.StreamIt/CommitOffsets",
    [CLIENT_FETCH_OFFSETS] = "/streamit.v1.StreamIt/FetchOffsets",
    [CLIENT_LEAVE_GROUP] = "/streamit.v1.StreamIt/LeaveGroup",
    [CLIENT_LIST_GROUPS] = "/streamit.v1.StreamIt/ListGroups",
    [CLIENT_DESCRIBE_GROUP] = "/streamit.v1.StreamIt/DescribeGroup",
    [CLIENT_ALTER_GROUP] = "/streamit.v1.StreamIt/AlterGroup",
    [CLIENT_FAILED_RECORDS] = "/streamit.v1.StreamIt/FailedRecords",
    [CLIENT_RESET_OFFSETS] = "/streamit.v1.StreamIt/ResetOffsets",
    [CLIENT_DELETE_GROUP] = "/streamit.v1.StreamIt/DeleteGroup",
    [CLIENT_DELETE_OFFSETS] = "/streamit.v1.StreamIt/DeleteOffsets",
    [CLIENT_END_TRANSACTION] = "/streamit.v1.StreamIt/EndTransaction",
    [CLIENT_LIST_TRANSACTIONS] = "/streamit.v1.StreamIt/ListTransactions",
    [CLIENT_DESCRIBE_TRANSACTION] = "/streamit.v1.StreamIt/DescribeTransaction",
    [CLIENT_ABORT_TRANSACTION] = "/streamit.v1.StreamIt/AbortTransaction",
    [CLIENT_DESCRIBE_PRODUCERS] = "/streamit.v1.StreamIt/DescribeProducers",
    [CLIENT_LOGIN] = "/streamit.v1.StreamIt/Login",
    [CLIENT_CREATE_USER] = "/streamit.v1.StreamIt/CreateUser",
    [CLIENT_DELETE_USER] = "/streamit.v1.StreamIt/DeleteUser",
    [CLIENT_LIST_USERS] = "/streamit.v1.StreamIt/ListUsers",
    [CLIENT_ADD_ACLS] = "/streamit.v1.StreamIt/AddAcls",
    [CLIENT_REMOVE_ACLS] = "/streamit.v1.StreamIt/RemoveAcls",
    [CLIENT_LIST_ACLS] = "/streamit.v1.StreamIt/ListAcls",
    [CLIENT_ALTER_QUOTA] = "/streamit.v1.StreamIt/AlterQuota",
    [CLIENT_LIST_QUOTAS] = "/streamit.v1.StreamIt/ListQuotas",
    [CLIENT_PROBE] = "/streamit.v1.StreamIt/Nothing",
};

const ProtobufCMethodDescriptor *client_method_descriptor(enum client_method method)
{
    if (method >= CLIENT_BY_INDEX) {
        return &streamit__v1__stream_it__descriptor.methods[method - CLIENT_BY_INDEX];
    }
    return protobuf_c_service_descriptor_get_method_by_name(&streamit__v1__stream_it__descriptor,
                                                            strrchr(method_names[method], '/') + 1);
}

static grpc_arg int_arg(const char *key, int value)
{
    grpc_arg arg = {.type = GRPC_ARG_INTEGER, .key = (char *)(uintptr_t)key};
    arg.value.integer = value;
    return arg;
}

static grpc_channel *channel_create(const struct sti_client *client, const char *address)
{
    uint64_t receive = client->config.receive_bytes_max;
    int receive_max = receive > INT32_MAX ? INT32_MAX : (int)receive;
    uint32_t window = client->config.receive_window_bytes;
    bool is_narrow = (client->config.flags & STI_CLIENT_NARROW_LINK) != 0;
    static char name_key[] = "grpc.ssl_target_name_override", localhost[] = "localhost";
    static char agent_key[] = "grpc.primary_user_agent", agent[] = "libstreamit/" STREAMIT_VERSION;
    char loopback[32];

    bool by_number =
        strncmp(address, "localhost:", sizeof localhost) == 0 && localhost_is_undefined();
    if (by_number) {
        (void)snprintf(loopback, sizeof loopback, "127.0.0.1:%s", address + sizeof localhost);
        address = loopback;
    }

    grpc_arg args[] = {
        /* This argument must be first: it is left out unless `by_number` has hidden the name that
         * the certificate must have. */
        {.type = GRPC_ARG_STRING, .key = name_key, .value.string = localhost},
        {.type = GRPC_ARG_STRING, .key = agent_key, .value.string = agent},
        int_arg("grpc.max_receive_message_length", receive_max),
        int_arg("grpc.max_send_message_length", -1),
        int_arg("grpc.http2.max_frame_size", 1 << 20),
        int_arg("grpc.enable_retries", 0),
        int_arg("grpc.enable_http_proxy", 0),
        int_arg("grpc.enable_channelz", 0),
        int_arg("grpc.per_message_compression", 0),
        int_arg("grpc.per_message_decompression", 0),
        int_arg("grpc.service_config_disable_resolution", 1),
        int_arg("grpc.use_local_subchannel_pool", 1),
        int_arg("grpc.keepalive_time_ms", 60000),
        int_arg("grpc.keepalive_timeout_ms", is_narrow ? 180000 : 20000), /* and TCP_USER_TIMEOUT */
        int_arg("grpc.initial_reconnect_backoff_ms", 100),
        /* The connect timeout. TLS handshakes queue up when many clients connect at once. */
        int_arg("grpc.min_reconnect_backoff_ms", client->tls ? 3000 : 1000),
        int_arg("grpc.max_reconnect_backoff_ms", 1000),
        /* A server may come back with another IP address. gRPC's default is 30 s. */
        int_arg("grpc.dns_min_time_between_resolutions_ms", 100),
        int_arg("grpc.http2.bdp_probe", window == 0),
        /* This argument must be last: it is left out when gRPC chooses the window. On a fast
         * network under load, gRPC chooses a window that is too large for the CPU caches. */
        int_arg("grpc.http2.lookahead_bytes", window > INT32_MAX ? INT32_MAX : (int)window),
    };
    size_t count = countof(args) - (window == 0) - !by_number;
    grpc_channel_args channel_args = {.num_args = count, .args = args + !by_number};
    return grpc_channel_create(address, client->credentials, &channel_args);
}

static void methods_register(struct client_conn *conn)
{
    for (int i = 0; i < CLIENT_METHOD_COUNT; i++) {
        conn->methods[i] = grpc_channel_register_call(conn->channel, method_names[i], NULL, NULL);
    }
}

/* Create the connection to a server. Returns NULL if memory runs out. */
static struct client_conn *conn_new(struct sti_client *client, const char *address)
{
    struct client_conn *conn = calloc(1, sizeof *conn);
    if (conn == NULL) {
        return NULL;
    }

    conn->address = strdup(address);
    conn->client = client;
    if (conn->address != NULL) {
        conn->channel = channel_create(client, address);
    }
    if (conn->channel == NULL) {
        free(conn->address);
        free(conn);
        return NULL;
    }

    methods_register(conn);
    return conn;
}

struct client_conn *client_conn_get(struct sti_client *client, const char *address)
{
    pthread_mutex_lock(&client->mu);
    struct client_conn **at = &client->conns;
    while (*at != NULL && strcmp((*at)->address, address) != 0) {
        at = &(*at)->next;
    }

    struct client_conn *conn = *at;
    if (conn == NULL) {
        conn = conn_new(client, address);
        if (conn != NULL) {
            *at = conn;
            atomic_fetch_add(&client->conn_count, 1);
        }
    }
    pthread_mutex_unlock(&client->mu);
    return conn;
}

struct client_conn *client_conn_any(struct sti_client *client, const struct client_conn *after)
{
    pthread_mutex_lock(&client->mu);
    struct client_conn *first = after == NULL || after->next == NULL ? client->conns : after->next;
    struct client_conn *conn = first;
    while (conn != NULL && atomic_load(&conn->failing)) {
        conn = conn->next == NULL ? client->conns : conn->next;
        if (conn == first) {
            break; /* all servers are failing */
        }
    }
    pthread_mutex_unlock(&client->mu);
    return conn;
}

void client_conn_record_status(struct client_conn *conn, int code)
{
    bool failing = code == STI_E_UNAVAILABLE || code == STI_E_CONNECTION_LOST ||
                   code == STI_E_TIMED_OUT || code == STI_E_NOT_CONTROLLER;
    if (atomic_load(&conn->failing) != failing) {
        atomic_store(&conn->failing, failing);
    }
}

/* ---- channels that give up ----------------------------------------------------------------------
 *
 * A channel of gRPC 1.51 can stop connecting for ever, and its state does not show that. It takes a
 * name with two addresses, such as `localhost`. After a new lookup, the first address can fail
 * before the second has reported its initial state. pick_first then waits for the second address,
 * but never starts an attempt there. Also, a failed name lookup is repeated only after up to two
 * minutes.
 *
 * So a channel that stays disconnected gets a spare, which is created again while it fails too. The
 * first of the two that connects is kept. The old channel stays until then, because it remembers
 * its addresses while the name server is down. */

#define SPARE_AFTER_US   3000000u  /* the time without a connection before each new spare */
#define SPARE_CONNECT_US 30000000u /* the same, while the spare has not reported a failure */
#define STATE_CHECK_US   1000000u  /* a wait for a channel looks at its spare this often */

static void spare_drop(struct client_conn *conn)
{
    if (conn->spare != NULL) {
        grpc_channel_destroy(conn->spare);
        conn->spare = NULL;
    }
}

/* Create or renew the spare of a disconnected channel when that is due.
 * @return true if the spare has connected, and has replaced the channel */
static bool spare_advance(struct client_conn *conn)
{
    STI_ASSERT_LOCKED(&conn->client->call_mu);
    grpc_connectivity_state state = conn->spare == NULL
                                        ? GRPC_CHANNEL_TRANSIENT_FAILURE
                                        : grpc_channel_check_connectivity_state(conn->spare, 1);
    if (state == GRPC_CHANNEL_READY) {
        grpc_channel_destroy(conn->channel); /* its calls and watches have their own references */
        conn->channel = conn->spare;
        conn->spare = NULL;
        methods_register(conn);
        return true;
    }

    uint64_t now = client_now_us();
    uint64_t wait_us = state == GRPC_CHANNEL_TRANSIENT_FAILURE ? SPARE_AFTER_US : SPARE_CONNECT_US;
    if (conn->waiting_since_us == 0) {
        conn->waiting_since_us = now;
    } else if (now - conn->waiting_since_us >= wait_us) {
        spare_drop(conn);
        conn->spare = channel_create(conn->client, conn->address);
        conn->waiting_since_us = now;
        (void)grpc_channel_check_connectivity_state(conn->spare, 1);
    }
    return false;
}

/* Return the state of the channel to a server, and make it connect. */
static grpc_connectivity_state conn_state(struct client_conn *conn)
{
    pthread_mutex_lock(&conn->client->call_mu);
    grpc_connectivity_state state = grpc_channel_check_connectivity_state(conn->channel, 1);
    if (state == GRPC_CHANNEL_READY || spare_advance(conn)) {
        state = GRPC_CHANNEL_READY;
        conn->waiting_since_us = 0;
        spare_drop(conn);
    }
    pthread_mutex_unlock(&conn->client->call_mu);

    return state;
}

/* ---- connecting ---------------------------------------------------------------------------------
 *
 * A channel's state shows that connecting has failed, but not why. A probe call on such a channel
 * fails at once, with the reason.
 *
 * A node may advertise an address that this client cannot use, for example behind a load balancer.
 * If such a node has never been reached, a call is sent to it through another server. If that
 * succeeds, the node is alive, and the other server forwards its calls until it can be reached. */

#define RECONNECT_US     10000u
#define REFUSED_GRACE_US 300000u  /* long enough for a server that has just been started */
#define DETOUR_US        1000000u /* the timeout of such a call, and the time between two */
#define WAITING_US       900000u  /* the first attempt at a silent server takes 1 s */

static const char closed[] = "the server closed the connection; is this the gRPC port?";

/* Fragments of gRPC's error texts, and their plain replacements. */
static const struct {
    const char *grpc, *plain;
} reasons[] = {
    {"Connection refused", "connection refused"},
    {"Domain name not found", "no such host"},
    {"Misformatted domain name", "no such host"},
    {"answer with no data", "no such host"},
    {"not known", "no such host"}, /* from getaddrinfo */
    {"http1.x server", "the server does not speak gRPC; is this the gRPC port?"},
    {"Failed parsing HTTP/2", "the server does not speak gRPC; is this the gRPC port?"},
    {"ALPN", "the server does not speak gRPC; is this the gRPC port?"},
    {"Socket closed", closed},
    {"reset by peer", closed},
    {"Broken pipe", closed},
    {"before receiving SETTINGS", "connected, but the server does not respond"},
    {"handshaker shutdown", "cannot connect in time"},
    {"certificate verify failed",
     "TLS: the server's certificate has expired or is not signed by a trusted CA"},
    {"Hostname Verification", "TLS: the server's certificate is not valid for this host name"},
    {"wrong version number", "TLS: the server does not use TLS on this port"},
};

/* Record why a connection attempt has failed. */
static void conn_record_failure(struct client_conn *conn, const char *details, size_t len)
{
    char text[600], *last = text; /* large enough for the longest host name */

    (void)snprintf(text, sizeof text, "%.*s", (int)len, details);
    for (char *colon = text; (colon = strstr(colon, ": ")) != NULL;) {
        last = colon += 2;
    }

    const char *plain = last;
    for (size_t i = 0; i < countof(reasons); i++) {
        if (strstr(text, reasons[i].grpc) != NULL) {
            plain = reasons[i].plain;
        }
    }

    /* With TLS 1.3 a server refuses a client after the handshake, and gRPC drops the reason. */
    bool tls = conn->client->tls;
    if (tls && (plain == closed || strstr(text, "Endpoint read failed") != NULL)) {
        plain = "TLS: the server closed the connection; is the client certificate missing, "
                "revoked or not trusted?";
    }

    pthread_mutex_lock(&conn->client->mu);
    (void)snprintf(conn->reason, sizeof conn->reason, "%.119s", plain);

    /* A timeout is not a refusal: a busy server responds late. Nor is a closed connection: Docker
     * accepts and closes connections for a container that does not listen yet. */
    conn->refused = plain != closed && strcasestr(text, "timed out") == NULL &&
                    strcasestr(text, "timeout") == NULL &&
                    strcasestr(text, "handshaker shutdown") == NULL;
    pthread_mutex_unlock(&conn->client->mu);
}

/* Write the connection failure of each server into `text`. Returns true if all have refused. */
static bool conns_failure_text(struct sti_client *client, char *text, size_t size)
{
    bool all_refuse = true;
    size_t len = 0;

    text[0] = '\0';

    pthread_mutex_lock(&client->mu);
    for (const struct client_conn *conn = client->conns; conn != NULL; conn = conn->next) {
        all_refuse = all_refuse && conn->refused;

        const char *reason = conn->reason;
        if (reason[0] == '\0') {
            reason = atomic_load(&conn->tried) ? "no response" : "not tried yet";
        }
        len += (size_t)snprintf(text + len, size - len, "%s%.100s: %s", len > 0 ? "; " : "",
                                conn->address, reason);
        if (len >= size) {
            len = size - 1;
        }
    }
    pthread_mutex_unlock(&client->mu);
    return all_refuse;
}

bool client_all_servers_refuse(struct sti_client *client, uint64_t since_us, struct sti_err *err)
{
    char text[sizeof err->msg];
    if (atomic_load(&client->connected) || client_now_us() < since_us + REFUSED_GRACE_US ||
        !conns_failure_text(client, text, sizeof text)) {
        return false;
    }

    (void)sti_err_set(err, STI_E_UNAVAILABLE, "%s", text);
    return true;
}

void client_notify_throttled(struct sti_client *client, const struct client_failure *failure)
{
    if (client->config.on_throttled != NULL && client_on_poll_thread(client)) {
        client->throttled = *failure;
    }
}

/* Return true at most once: when on_waiting must be called. */
static bool waiting_is_due(struct sti_client *client, uint64_t since_us)
{
    return client->config.on_waiting != NULL && client_now_us() >= since_us + WAITING_US &&
           !atomic_exchange(&client->waiting_reported, true);
}

void client_notify_waiting(struct sti_client *client, uint64_t since_us)
{
    char text[512];
    if (!atomic_load(&client->connected) && waiting_is_due(client, since_us)) {
        (void)conns_failure_text(client, text, sizeof text);
        client->config.on_waiting(client->config.arg, text);
    }
}

void client_notify_refused(struct sti_client *client, uint64_t since_us, const char *why)
{
    if (waiting_is_due(client, since_us)) {
        client->config.on_waiting(client->config.arg, why);
    }
}

static void connect_complete(struct client_tag *tag, bool ok);
static void connect_step(struct client_connect *connect);

/* gRPC's handle for a method. It registers each path only once. @locks client->call_mu held */
static void *method_handle(const struct client_conn *conn, enum client_method method)
{
    if (method < CLIENT_BY_INDEX) {
        return conn->methods[method];
    }

    char path[128];
    (void)snprintf(path, sizeof path, "/%s/%s", streamit__v1__stream_it__descriptor.name,
                   client_method_descriptor(method)->name);
    return grpc_channel_register_call(conn->channel, path, NULL, NULL);
}

grpc_call *client_connect_call(const struct client_connect *connect, enum client_method method,
                               gpr_timespec deadline)
{
    const struct client_conn *via = connect->via;

    pthread_mutex_lock(&via->client->call_mu);
    grpc_call *call = grpc_channel_create_registered_call(
        via->channel, NULL, GRPC_PROPAGATE_DEFAULTS, via->client->queue, method_handle(via, method),
        deadline, NULL);
    pthread_mutex_unlock(&via->client->call_mu);

    return call;
}

static void connect_fail(struct client_connect *connect)
{
    struct client_conn *via = connect->via;
    struct client_failure failure = {.retry_after_ms = 0};

    pthread_mutex_lock(&via->client->mu);
    (void)sti_err_set(&failure.err, STI_E_UNAVAILABLE, "%.120s: %s", via->address,
                      via->reason[0] == '\0' ? "cannot connect in time" : via->reason);
    pthread_mutex_unlock(&via->client->mu);

    client_conn_record_status(via, STI_E_UNAVAILABLE);
    connect->done(connect, &failure);
}

struct detour {
    struct client_call call; /* first */
    struct client_connect *connect;
};

static void detour_done(struct client_call *call, grpc_byte_buffer *in,
                        const struct client_failure *failure)
{
    struct client_connect *connect = ((struct detour *)(void *)call)->connect;
    struct client_conn *conn = connect->conn, *via = call->connect.trial;
    struct sti_client *client = conn->client;
    char text[2 * CLIENT_ADDRESS_SIZE + 200];
    (void)in;

    free(call);
    if (failure != NULL) {
        connect_fail(connect);
        return;
    }

    atomic_store(&conn->via, via);
    atomic_store(&conn->detour_due_us, 0);

    if (client->config.on_forwarding != NULL &&
        !atomic_exchange(&client->forwarding_reported, true)) {
        (void)snprintf(
            text, sizeof text,
            "a node advertises %s, which cannot be reached; %s forwards its calls, which is slower",
            conn->address, via->address);
        client->config.on_forwarding(client->config.arg, text);
    }

    client_connect_start(connect, conn, connect->due_us);
}

/* Try to reach a node through another server. Returns false if there is no reason to. */
static bool detour_start(struct client_connect *connect)
{
    struct client_conn *conn = connect->conn, *via = NULL;
    uint64_t now = client_now_us();

    pthread_mutex_lock(&conn->client->mu);
    for (struct client_conn *other = conn->client->conns; other != NULL; other = other->next) {
        if (atomic_load(&other->reached) && (via == NULL || atomic_load(&via->failing))) {
            via = other;
        }
    }
    pthread_mutex_unlock(&conn->client->mu);

    /* Only an advertised address that has never worked needs a detour. */
    if (via == NULL || conn->given || atomic_load(&conn->reached)) {
        return false;
    }
    if (now >= connect->due_us || now < atomic_load(&conn->detour_due_us)) {
        return false;
    }

    /* This call is cheap, needs no permission, and is served by the node that it names. */
    Streamit__V1__ListTransactionsRequest request = STREAMIT__V1__LIST_TRANSACTIONS_REQUEST__INIT;
    request.older_than_ms = INT32_MAX;

    struct detour *detour = calloc(1, sizeof *detour);
    if (detour == NULL) {
        return false;
    }

    atomic_store(&conn->detour_due_us, now + DETOUR_US);
    *detour =
        (struct detour){.call = {.connect.trial = via, .done = detour_done}, .connect = connect};
    client_call_start(&detour->call, conn, CLIENT_LIST_TRANSACTIONS, client_pack(&request.base),
                      MIN(connect->due_us, now + DETOUR_US));
    return true;
}

static void connect_end(struct client_connect *connect, bool connected)
{
    struct client_conn *conn = connect->conn, *via = connect->via;

    if (connected) {
        if (!atomic_load(&via->reached)) {
            atomic_store(&via->reached, true);
            atomic_store(&conn->client->connected, true);
        }
        client_auth_connected(connect);
    } else if (via != conn) { /* the next attempt looks for another server */
        atomic_store(&conn->via, NULL);
        connect_fail(connect);
    } else if (!detour_start(connect)) {
        connect_fail(connect);
    }
}

static void probe_complete(struct client_tag *tag, bool ok)
{
    struct client_connect *connect = STI_CONTAINER_OF(tag, struct client_connect, tag);
    bool failed = connect->status == GRPC_STATUS_UNAVAILABLE;
    (void)ok;

    if (failed) {
        conn_record_failure(connect->via, (const char *)GRPC_SLICE_START_PTR(connect->details),
                            GRPC_SLICE_LENGTH(connect->details));
    }

    grpc_slice_unref(connect->details);
    grpc_metadata_array_destroy(&connect->initial);
    grpc_metadata_array_destroy(&connect->trailing);
    grpc_call_unref(connect->probe);

    if (failed || client_now_us() >= connect->due_us) {
        connect_end(connect, false);
    } else { /* the channel has connected meanwhile */
        connect->tag.complete = connect_complete;
        connect_step(connect);
    }
}

static void connect_probe(struct client_connect *connect)
{
    /* If the call reaches a server, gRPC reports its status only after its headers were received.
     */
    grpc_op ops[3] = {{.op = GRPC_OP_SEND_INITIAL_METADATA},
                      {.op = GRPC_OP_RECV_STATUS_ON_CLIENT},
                      {.op = GRPC_OP_RECV_INITIAL_METADATA}};

    connect->tag.complete = probe_complete;
    connect->details = grpc_empty_slice();
    grpc_metadata_array_init(&connect->initial);
    grpc_metadata_array_init(&connect->trailing);
    ops[1].data.recv_status_on_client.trailing_metadata = &connect->trailing;
    ops[1].data.recv_status_on_client.status = &connect->status;
    ops[1].data.recv_status_on_client.status_details = &connect->details;
    ops[2].data.recv_initial_metadata.recv_initial_metadata = &connect->initial;

    connect->probe = client_connect_call(connect, CLIENT_PROBE, client_deadline(connect->due_us));
    if (client_batch_start(connect->probe, ops, 3, &connect->tag) != GRPC_CALL_OK) {
        abort(); /* gRPC fails here only on API misuse */
    }
}

/* Continue with connect_step when the channel has left `state`, or at `due_us`. */
static void connect_watch(struct client_connect *connect, grpc_connectivity_state state,
                          uint64_t due_us)
{
    const struct client_conn *via = connect->via;
    struct sti_client *client = via->client;

    pthread_mutex_lock(&client->call_mu);
    if (state == GRPC_CHANNEL_TRANSIENT_FAILURE) {
        /* Skip gRPC's backoff of up to a second, because callers have their own. */
        grpc_channel_reset_connect_backoff(via->channel);
    }

    TAG_GIVEN(&connect->tag); /* the poll thread owns the tag from here on */
    grpc_channel_watch_connectivity_state(via->channel, state, client_deadline(due_us),
                                          client->queue, &connect->tag);
    pthread_mutex_unlock(&client->call_mu);
}

static void connect_step(struct client_connect *connect)
{
    grpc_connectivity_state state = conn_state(connect->via);
    uint64_t now = client_now_us();

    if (state == GRPC_CHANNEL_READY || now >= connect->due_us) {
        connect_end(connect, state == GRPC_CHANNEL_READY);
    } else if (state == GRPC_CHANNEL_TRANSIENT_FAILURE) {
        connect_probe(connect);
    } else {
        connect_watch(connect, state, MIN(connect->due_us, now + STATE_CHECK_US));
    }
}

static void connect_complete(struct client_tag *tag, bool ok)
{
    (void)ok; /* false at the deadline, which connect_step checks itself */
    connect_step(STI_CONTAINER_OF(tag, struct client_connect, tag));
}

/* Return the server whose channel carries the calls of `conn` now. */
static struct client_conn *via_of(struct client_conn *conn)
{
    struct client_conn *via = atomic_load(&conn->via);
    return via == NULL || conn_state(conn) == GRPC_CHANNEL_READY ? conn : via;
}

void client_connect_start(struct client_connect *connect, struct client_conn *conn, uint64_t due_us)
{
    connect->tag = (struct client_tag){.complete = connect_complete};
    connect->conn = conn;
    conn = connect->via = connect->trial != NULL ? connect->trial : via_of(conn);
    connect->due_us = due_us;
    if (!atomic_load(&conn->tried)) {
        atomic_store(&conn->tried, true);
    }

    if (conn_state(conn) != GRPC_CHANNEL_TRANSIENT_FAILURE) {
        connect_step(connect);
        return;
    }

    /* The channel keeps its failed state until a new attempt succeeds. */
    connect_watch(connect, GRPC_CHANNEL_TRANSIENT_FAILURE, client_now_us() + RECONNECT_US);
}

/* ---- addresses ----------------------------------------------------------------------------- */

#define DEFAULT_PORT "8080"

char *client_address_normalise(const char *server, size_t len)
{
    const char *colon = NULL;
    char *out = NULL;

    while (len > 0 && *server == ' ') {
        server++;
        len--;
    }

    while (len > 0 && server[len - 1] == ' ') {
        len--;
    }

    if (len > 0 && server[0] == '[') { /* [::1] or [::1]:8080 */
        const char *close = memchr(server, ']', len);
        if (close == NULL) {
            return NULL;
        }
        colon = close + 1 < server + len ? close + 1 : NULL;
    } else {
        colon = memchr(server, ':', len);
    }

    bool lacks_host = len == 0 || colon == server;
    bool text_follows_bracket = colon != NULL && *colon != ':';
    if (lacks_host || text_follows_bracket) {
        return NULL;
    }

    if (colon != NULL) {
        size_t digits = len - (size_t)(colon + 1 - server);
        char port[8] = "";

        if (digits == 0 || digits > 5) {
            return NULL;
        }

        memcpy(port, colon + 1, digits);
        long number = strtol(port, NULL, 10);
        if (strspn(port, "0123456789") != digits || number < 1 || number > 65535) {
            return NULL;
        }
    }

    if (asprintf(&out, colon == NULL ? "%.*s:" DEFAULT_PORT : "%.*s", (int)len, server) < 0) {
        return NULL;
    }
    return out;
}

void client_address_format(char out[CLIENT_ADDRESS_SIZE], const char *host, int32_t port)
{
    bool bare_v6 = strchr(host, ':') != NULL && host[0] != '[';
    (void)snprintf(out, CLIENT_ADDRESS_SIZE, bare_v6 ? "[%.255s]:%d" : "%.255s:%d", host, port);
}

static int servers_parse(struct sti_client *client, const char *servers, struct sti_err *err)
{
    if (strchr(servers, '@') != NULL) { /* the text before it may be a password */
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a server is HOST:PORT, without a user or a password");
    }

    for (const char *from = servers;;) {
        size_t len = strcspn(from, ",");
        char *address = client_address_normalise(from, len);
        if (address == NULL) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "server \"%.*s\": expected HOST:PORT or [IPV6]:PORT, with port 1 "
                               "to 65535",
                               (int)(len > 100 ? 100 : len), from);
        }

        struct client_conn *conn = client_conn_get(client, address);
        free(address);

        if (conn == NULL) {
            return client_no_memory(err);
        }

        conn->given = true;
        if (from[len] == '\0') {
            return STI_OK;
        }
        from += len + 1;
    }
}

/* ---- creating and freeing -------------------------------------------------------------------- */

void sti_client_config_init(struct sti_client_config *config)
{
    *config = (struct sti_client_config){.struct_size = sizeof *config,
                                         .timeout_ms = 30000,
                                         .servers = "localhost:8080",
                                         .client_id = "libstreamit",
                                         .receive_bytes_max = UINT64_C(256) << 20,
                                         .backoff_min_ms = 20,
                                         .backoff_max_ms = 1000,
                                         .metadata_refresh_ms = 300000,
                                         .receive_window_bytes = 4u << 20};
}

int client_config_copy(void *to, size_t size, const void *from, size_t size_min, const char *what,
                       struct sti_err *err)
{
    uint32_t given;

    memcpy(&given, from, sizeof given); /* struct_size is always the first field */
    if (given < size_min) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s: struct_size is %u, at least %zu: was it filled by its init "
                           "function?",
                           what, given, size_min);
    }

    memcpy(to, from, given < size ? given : size);
    return STI_OK;
}

static int config_take(struct sti_client *client, const struct sti_client_config *config,
                       struct sti_err *err)
{
    sti_client_config_init(&client->config);
    int rc = client_config_copy(&client->config, sizeof client->config, config,
                                offsetof(struct sti_client_config, backoff_min_ms), "client", err);

    /* The strings belong to the caller, so the client must not keep them, even after an error. */
    const struct sti_client_config given = client->config;
    const char *id = given.client_id;
    const char *trace = given.trace_id;
    const char *servers = given.servers;
    client->config.client_id = client->config.trace_id = NULL;
    client->config.servers = NULL;
    client->config.tls_ca = client->config.tls_certificate = client->config.tls_key = NULL;
    client->config.user = client->config.password = client->config.token = NULL;

    if (rc != STI_OK) {
        return rc;
    }

    if (servers == NULL || client->config.backoff_min_ms == 0 ||
        client->config.backoff_max_ms < client->config.backoff_min_ms) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "client: servers and 1 <= backoff_min_ms <= backoff_max_ms are needed; "
                           "the backoffs are %u and %u",
                           client->config.backoff_min_ms, client->config.backoff_max_ms);
    }

    client->config.client_id = strdup(id == NULL ? "libstreamit" : id);
    client->config.trace_id = trace == NULL ? NULL : strdup(trace);
    if (client->config.client_id == NULL || (trace != NULL && client->config.trace_id == NULL)) {
        return client_no_memory(err);
    }

    rc = client_tls_init(client, &given, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = client_auth_init(client, &given, err);
    if (rc != STI_OK) {
        return rc;
    }
    return servers_parse(client, servers, err);
}

int sti_client_new(struct sti_client **out, const struct sti_client_config *config,
                   struct sti_err *err)
{
    struct sti_client *client = calloc(1, sizeof *client);

    *out = NULL;
    if (client == NULL) {
        return client_no_memory(err);
    }

    grpc_init();
    client->queue = grpc_completion_queue_create_for_next(NULL);
    client->wake_channel =
        grpc_lame_client_channel_create("wake", GRPC_STATUS_UNAVAILABLE, "only for waking");
    client->wake_call = grpc_channel_create_registered_call(
        client->wake_channel, NULL, GRPC_PROPAGATE_DEFAULTS, client->queue,
        grpc_channel_register_call(client->wake_channel, "/wake", NULL, NULL),
        gpr_inf_future(GPR_CLOCK_MONOTONIC), NULL);
    client->wake_tag.complete = wake_complete;
    pthread_mutex_init(&client->timer_mu, NULL);
    pthread_mutex_init(&client->mu, NULL);
    pthread_mutex_init(&client->call_mu, NULL);
    client_cond_init(&client->idle);

    int rc = config_take(client, config, err);
    if (rc == STI_OK && pthread_create(&client->thread, NULL, poll_main, client) != 0) {
        rc = sti_err_set(err, STI_E_INTERNAL, "client: the poll thread cannot be started");
    }

    client->thread_started = rc == STI_OK;
    if (rc != STI_OK) {
        sti_client_free(client);
        return rc;
    }

    client_topics_watch(client);
    *out = client;
    return STI_OK;
}

void sti_client_cancel(struct sti_client *client)
{
    atomic_fetch_add(&client->cancels, 1);
    client_requests_cancel(client, false);
}

static void conns_free(struct sti_client *client)
{
    while (client->conns != NULL) {
        struct client_conn *conn = client->conns;
        client->conns = conn->next;
        grpc_channel_destroy(conn->channel);
        spare_drop(conn);
        free(conn->login);
        free(conn->address);
        free(conn);
    }
}

void sti_client_free(struct sti_client *client)
{
    if (client == NULL) {
        return;
    }

    client_requests_cancel(client, true);
    grpc_call_unref(client->wake_call);
    grpc_completion_queue_shutdown(client->queue);

    if (client->thread_started) {
        pthread_join(client->thread, NULL);
    } else {
        while (grpc_completion_queue_next(client->queue, gpr_inf_future(GPR_CLOCK_MONOTONIC), NULL)
                   .type != GRPC_QUEUE_SHUTDOWN) {
        }
    }

    conns_free(client);
    client_auth_fini(client);
    grpc_channel_credentials_release(client->credentials);
    grpc_channel_destroy(client->wake_channel);
    grpc_completion_queue_destroy(client->queue);
    client_topics_free(client);

    for (struct client_cluster *cluster = client->cluster, *next; cluster != NULL; cluster = next) {
        next = cluster->previous;
        free(cluster);
    }

    free((char *)(uintptr_t)client->config.client_id);
    free((char *)(uintptr_t)client->config.trace_id);
    pthread_cond_destroy(&client->idle);
    pthread_mutex_destroy(&client->timer_mu);
    pthread_mutex_destroy(&client->mu);
    pthread_mutex_destroy(&client->call_mu);
    free(client);
    grpc_shutdown();
}
