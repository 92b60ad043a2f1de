/* gateway.c -- the option --gateway: clients publish and subscribe through "streamit.gateway".
 *
 * Each client has one connection at a time, to any node. It publishes to two topics and subscribes
 * to both. This file is also the transport, so a connection runs in the process of its node.
 *
 * The gateway may store a record twice, which history.c forbids. So these topics have no other
 * clients, and a history of their own. The value of a record is its number, which is also its tag.
 * Numbers count up over all connections, and start at 1.
 */
#include <pthread.h>
#include <stdlib.h>

#include "broker/gateway/internal.h"
#include "disk.h"
#include "streamit/engine.h"

enum {
    TOPICS = 2,
    PARTITIONS = 2,             /* of each topic */
    LOGS = TOPICS * PARTITIONS, /* log i is partition i % PARTITIONS of topic i / PARTITIONS */
    RECORDS_MAX = 1 << 18,
    THINK_US_MAX = 150000,
    GROUP_RECORDS_MAX = 6, /* that are published together */
    FLOOD_RECORDS = 1100,  /* more than the gateway accepts at once */
    FLOOD_ODDS = 600,
    INVALID_ODDS = 200,
    CLOSE_ODDS = 80,
    PAUSE_ODDS = 400,
    PAUSE_US_MAX = 2000000, /* long enough for the gateway to drop a read */
    SYNC_ODDS = 3,
    SYNCS_MAX = 8, /* that wait, of one connection */
    TIMEOUT_MS_MIN = 300,
    TIMEOUT_MS_MAX = 30000,
    RECONNECT_US_MAX = 100000,
    GIVE_UP_ODDS = 30, /* for each attempt to connect */
    PREEMPTION_US_MAX = 20000
};

/* Where the subscriptions of a new connection start. There is one client of each kind. */
enum start { START_WHERE_LEFT, START_AT_BEGINNING, START_AT_END, CLIENTS };

static const char *const topics[TOPICS] = {SIM_EVENTS, SIM_ALERTS};

struct record {
    struct connection *connection;
    uint32_t next; /* the next record of that connection; 0: none */
    int log;       /* -1: it names a partition that does not exist */
    uint64_t published_us;
    bool is_acknowledged;
    uint32_t copies_max, copies;
};

/* What is known about one partition. */
struct history {
    uint32_t numbers[RECORDS_MAX]; /* indexed by offset; 0: not observed */
    int64_t end;                   /* after the highest offset that was observed */
    int64_t watermark;             /* the highest that any leader has had */
    int32_t epoch;                 /* the newest in which a leader has set one */
};

struct client {
    struct sti_timer timer; /* replaces a connection that has ended */
    enum start start;
    struct sim_node *node;
    struct connection *connection; /* NULL while it waits for its node */
    int64_t offsets[LOGS];         /* of the next record to be delivered, or STI_FROM_END */
    bool is_served;                /* a record that it published after `finish` is acknowledged */
};

/* A call of `sync`. Its tag is its index in the connection. */
struct sync {
    uint64_t called_us; /* 0: it is unused */
    int64_t ends[LOGS]; /* what it must reach: the high watermarks at the call */
};

/* It is never freed. */
struct connection {
    struct sti_task poll;
    struct sti_timer step;
    pthread_mutex_t mu; /* calls for one client of the gateway must not overlap */
    struct client *client;
    const struct virtual_node *process;
    const struct sti_host *host;
    struct sti_gateway_client *handle; /* NULL before `open` and after `close` */
    uint32_t timeout_ms;
    bool is_over, is_woken, is_blocked;
    uint64_t resume_us;           /* 0: it is not paused */
    int32_t epochs[LOGS];         /* the leader epochs that its node knew at the beginning */
    uint64_t subscribed_us[LOGS]; /* 0: not yet */
    uint32_t oldest, newest;      /* of the records without a result; `oldest` is 0 without any */
    int64_t acknowledged_ends[LOGS];
    struct sync syncs[SYNCS_MAX];
    uint32_t stored[LOGS]; /* in the final check: the highest number so far */
};

static const struct sti_gateway *const gateway = &broker_gateway_vtable;

static struct sim *sim;
static struct client clients[CLIENTS];
static struct history histories[LOGS];
static struct record records[RECORDS_MAX];
static uint32_t record_count;
static uint64_t finish_us = UINT64_MAX;
static bool is_polling;

static uint64_t now_us(void)
{
    return virtual_host_now_us(sim->vh);
}

/* The arguments for "%s-%d". */
#define LOG_NAME(log) topics[(log) / PARTITIONS], (log) % PARTITIONS

/* @return -1 for another topic */
static int log_of(const char *topic, int32_t partition)
{
    for (int i = 0; i < TOPICS; i++) {
        if (strcmp(topic, topics[i]) == 0) {
            return i * PARTITIONS + partition;
        }
    }
    return -1;
}

/* ---- the history ---------------------------------------------------------------------------- */

void sim_gateway_watermark(const char *topic, int32_t partition, int32_t epoch, int64_t offset)
{
    int log = log_of(topic, partition);
    if (log >= 0) {
        histories[log].watermark = MAX(histories[log].watermark, offset);
        histories[log].epoch = MAX(histories[log].epoch, epoch);
    }
}

/* Note that an offset has this record. It must be committed, and keep the record forever. */
static void observe(int log, int64_t offset, uint32_t number, const char *source)
{
    struct history *history = &histories[log];

    if (offset < 0 || offset >= history->watermark || offset >= RECORDS_MAX) {
        sim_fail(sim, "%s has offset %lld of %s-%d, but the high watermark is %lld", source,
                 (long long)offset, LOG_NAME(log), (long long)history->watermark);
    }
    if (number == 0 || number > record_count || records[number].log != log) {
        sim_fail(sim, "%s has record %u in %s-%d, where nobody has published it", source, number,
                 LOG_NAME(log));
    }
    if (history->numbers[offset] != 0 && history->numbers[offset] != number) {
        sim_fail(sim, "offset %lld of %s-%d had record %u, but %s has record %u", (long long)offset,
                 LOG_NAME(log), history->numbers[offset], source, number);
    }

    history->numbers[offset] = number;
    history->end = MAX(history->end, offset + 1);
}

static uint32_t number_of(const struct sti_record *record)
{
    uint32_t number = 0;
    if (record->value_len == sizeof number) {
        memcpy(&number, record->value, sizeof number);
    }
    return number;
}

/* True if a record below `end` is known to have been published after this time. */
static bool has_newer(int log, int64_t end, uint64_t since_us)
{
    for (int64_t offset = end - 1; offset >= 0; offset--) {
        uint32_t number = histories[log].numbers[offset];
        if (number != 0 && records[number].published_us > since_us) {
            return true;
        }
    }
    return false;
}

/* ---- publishing ----------------------------------------------------------------------------- */

/* Publish one record, unless the gateway says to wait. */
static void publish(struct connection *connection)
{
    int log = (int)sim_random(sim, LOGS);
    bool is_valid = now_us() >= finish_us || !sim_chance(sim, INVALID_ODDS);
    uint32_t number = record_count + 1;
    const struct sti_gateway_message message = {.struct_size = sizeof message,
                                                .topic = topics[log / PARTITIONS],
                                                .partition =
                                                    is_valid ? log % PARTITIONS : PARTITIONS,
                                                .value = &number,
                                                .value_len = sizeof number};
    struct sti_err err;

    int rc = gateway->publish(connection->handle, &message, number, &err);
    if (rc == STI_E_WOULD_BLOCK) {
        connection->is_blocked = true;
        sim->reached[SIM_GATEWAY_WAITS]++;
        return;
    }
    if (rc != STI_OK) {
        sim_fail(sim, "the gateway does not accept a record: %s", err.msg);
    }
    if (++record_count != number || number == RECORDS_MAX) {
        abort();
    }

    records[number] = (struct record){.connection = connection,
                                      .log = is_valid ? log : -1,
                                      .published_us = now_us(),
                                      .copies_max = UINT32_MAX};
    if (connection->oldest == 0) {
        connection->oldest = number;
    } else {
        records[connection->newest].next = number;
    }
    connection->newest = number;
}

/* True if the gateway may give up a record with this status now. */
static bool may_fail(const struct record *record, int status)
{
    const struct connection *connection = record->connection;

    switch (status) {
    case STI_E_TIMED_OUT:
        return now_us() >= record->published_us + connection->timeout_ms * UINT64_C(1000);
    case STI_E_UNAVAILABLE:
        return connection->client->node->stopping;
    case STI_E_UNKNOWN_PARTITION:
        return record->log < 0;
    case STI_E_DISK_FULL:
        return sim->full_disks;
    default:
        return false;
    }
}

static void acknowledge(uint32_t number, int32_t partition, int64_t offset)
{
    struct record *record = &records[number];
    struct connection *connection = record->connection;
    int log = record->log;

    if (log < 0 || partition != log % PARTITIONS) {
        sim_fail(sim, "record %u is acknowledged for another partition than it names", number);
    }
    observe(log, offset, number, "an acknowledgement");
    if (offset < connection->acknowledged_ends[log]) {
        sim_fail(sim, "record %u got offset %lld of %s-%d, and a later record has overtaken it",
                 number, (long long)offset, LOG_NAME(log));
    }
    connection->acknowledged_ends[log] = offset + 1;

    record->is_acknowledged = true;
    connection->client->is_served |= record->published_us >= finish_us;
    sim->reached[SIM_GATEWAY_ACKNOWLEDGED]++;
}

static void on_published(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                         const struct sti_err *err)
{
    struct connection *connection = user;
    uint32_t number = connection->oldest;

    if (number == 0 || tag != number) {
        sim_fail(sim, "record %u has a result, but record %u is next", (uint32_t)tag, number);
    }
    connection->oldest = records[number].next;
    sim_note(sim, "gateway client %d: record %u: %s at %lld %s", (int)connection->client->start,
             number, sti_status_name(status), (long long)offset, err->msg);

    /* Before a retry, the gateway pauses for at least half of its minimum. So a quicker result is
     * that of the only attempt. After a retry, even a record that fails may be stored. */
    if (now_us() < records[number].published_us + GATEWAY_RETRY_MIN_US / 2) {
        records[number].copies_max = status == STI_OK ? 1 : 0;
    }

    if (status != STI_OK && (err->traits & STI_TRAIT_INDEFINITE) == 0) {
        records[number].copies_max = 0;
    }

    if (status == STI_OK) {
        acknowledge(number, partition, offset);
        return;
    }

    if (!may_fail(&records[number], status)) {
        sim_fail(sim, "record %u fails without a reason: %s %s", number, sti_status_name(status),
                 err->msg);
    }
    sim->reached[SIM_GATEWAY_FAILED]++;
}

static void on_writable(void *user)
{
    struct connection *connection = user;
    connection->is_blocked = false;
}

/* ---- subscribing ---------------------------------------------------------------------------- */

/* The tag of a subscription has a bit for each of its logs. */
static void subscribe(struct connection *connection, int log, int32_t partition, int64_t from)
{
    uint64_t logs = partition == STI_PARTITION_ALL ? (1u << PARTITIONS) - 1 : 1;
    const struct sti_gateway_subscription subscription = {.struct_size = sizeof subscription,
                                                          .topic = topics[log / PARTITIONS],
                                                          .partition = partition,
                                                          .from = from};
    struct sti_err err;

    if (gateway->subscribe(connection->handle, &subscription, logs << log, &err) != STI_OK) {
        sim_fail(sim, "the gateway does not accept a subscription: %s", err.msg);
    }
}

static void subscribe_all(struct connection *connection)
{
    struct client *client = connection->client;
    bool at_end = client->start == START_AT_END;

    for (int log = 0; log < LOGS; log++) {
        if (client->start == START_WHERE_LEFT) {
            subscribe(connection, log, log % PARTITIONS, client->offsets[log]);
            continue;
        }

        client->offsets[log] = at_end ? STI_FROM_END : 0;
        if (log % PARTITIONS == 0) {
            subscribe(connection, log, STI_PARTITION_ALL, at_end ? STI_FROM_END : STI_FROM_START);
        }
    }
}

static void on_subscribed(void *user, uint64_t tag)
{
    struct connection *connection = user;

    for (; tag != 0; tag &= tag - 1) {
        connection->subscribed_us[__builtin_ctzll(tag)] = now_us();
    }
}

static void on_record(void *user, uint64_t tag, const char *topic, int32_t partition,
                      const struct sti_record *record)
{
    struct connection *connection = user;
    int log = log_of(topic, partition);

    if (log < 0 || (tag >> log & 1) == 0 || connection->subscribed_us[log] == 0 ||
        connection->resume_us != 0) {
        sim_fail(sim, "a client gets a record of %s-%d while it is paused or not subscribed", topic,
                 (int)partition);
    }
    observe(log, record->offset, number_of(record), "a subscriber");

    int64_t *next = &connection->client->offsets[log];
    if (*next == STI_FROM_END && has_newer(log, record->offset, connection->subscribed_us[log])) {
        sim_fail(sim,
                 "a subscription of %s-%d starts at %lld, after a record that is newer than it",
                 LOG_NAME(log), (long long)record->offset);
    }
    if (*next != STI_FROM_END && *next != record->offset) {
        sim_fail(sim, "a subscriber gets offset %lld of %s-%d, but %lld is next",
                 (long long)record->offset, LOG_NAME(log), (long long)*next);
    }
    *next = record->offset + 1;
    sim->reached[SIM_GATEWAY_DELIVERED]++;

    /* This often interrupts a batch. */
    if (now_us() < finish_us && sim_chance(sim, PAUSE_ODDS)) {
        connection->resume_us = now_us() + sim_random(sim, PAUSE_US_MAX);
        gateway->pause(connection->handle);
    }
}

static void connection_close(struct connection *connection)
{
    gateway->close(connection->handle);
    connection->handle = NULL;
    connection->is_over = true;
}

static void on_unsubscribed(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct connection *connection = user;
    int log = __builtin_ctzll(tag);

    /* A leader that does not know yet that it was replaced lacks the offset at which the client
     * continues. The client then tries again, as a rereader of client.c does. */
    bool may_be_deposed = connection->epochs[log] < histories[log].epoch;
    if (status != STI_E_OFFSET_OUT_OF_RANGE || !may_be_deposed ||
        connection->client->start != START_WHERE_LEFT) {
        sim_fail(sim, "the subscription of %s-%d fails: %s %s", LOG_NAME(log),
                 sti_status_name(status), err->msg);
    }
    connection_close(connection);
}

/* ---- syncs ---------------------------------------------------------------------------------- */

/* Sync one of the subscriptions, unless the chosen slot is in use. */
static void sync_call(struct connection *connection)
{
    uint64_t slot = sim_random(sim, SYNCS_MAX), tag = UINT64_C(1) << sim_random(sim, LOGS);
    struct sync *sync = &connection->syncs[slot];
    struct sti_err err;

    if (sync->called_us != 0) {
        return;
    }
    if (connection->client->start != START_WHERE_LEFT) {
        tag = ((UINT64_C(1) << PARTITIONS) - 1) << sim_random(sim, TOPICS) * PARTITIONS;
    }

    sync->called_us = now_us();
    for (int log = 0; log < LOGS; log++) {
        /* A leader that does not know yet that it was replaced reports an old end. */
        bool may_ask_deposed =
            sim_node_topic_epoch(connection->client->node, LOG_NAME(log)) < histories[log].epoch;
        sync->ends[log] = may_ask_deposed ? 0 : histories[log].watermark;
    }
    if (gateway->sync(connection->handle, tag, slot, &err) != STI_OK) {
        sim_fail(sim, "the gateway does not accept a sync: %s", err.msg);
    }
}

static void on_synced(void *user, uint64_t tag, uint64_t sync_tag, int status,
                      const struct sti_err *err)
{
    struct connection *connection = user;
    struct sync *sync = &connection->syncs[sync_tag];
    bool is_late = now_us() >= sync->called_us + connection->timeout_ms * UINT64_C(1000);

    /* on_unsubscribed checks the last of these statuses. */
    if (sync->called_us == 0 || (status != STI_OK && !(status == STI_E_TIMED_OUT && is_late) &&
                                 status != STI_E_OFFSET_OUT_OF_RANGE)) {
        sim_fail(sim, "a sync ends twice, or fails without a reason: %s %s",
                 sti_status_name(status), err->msg);
    }
    sync->called_us = 0;

    for (uint64_t logs = tag; status == STI_OK && logs != 0; logs &= logs - 1) {
        int log = __builtin_ctzll(logs);
        int64_t position = gateway->position(connection->handle, tag, log % PARTITIONS);
        int64_t next = connection->client->offsets[log];

        if (position < sync->ends[log] || (next != STI_FROM_END && next != position)) {
            sim_fail(sim,
                     "a sync of %s-%d ends at %lld, with %lld as the next record, but %lld were "
                     "committed before it",
                     LOG_NAME(log), (long long)position, (long long)next,
                     (long long)sync->ends[log]);
        }
        sim->reached[SIM_GATEWAY_SYNCS]++;
    }
}

/* ---- the transport -------------------------------------------------------------------------- */

/* A real thread can be preempted in a poll, but a simulated task runs until it blocks. So block it
 * here: the node may then begin to serve between the checks for two records. */
SIM_WRAP(int, broker_node_check_serving, struct broker *broker, struct sti_err *err)
{
    int rc = __real_broker_node_check_serving(broker, err);

    if (is_polling && atomic_load(&broker->state) == BROKER_CREATED) {
        is_polling = false; /* other tasks run meanwhile */
        disk_sleep(sim_random(sim, PREEMPTION_US_MAX));
        is_polling = true;
        sim->reached[SIM_GATEWAY_STARTS] += atomic_load(&broker->state) == BROKER_SERVING;
    }
    return rc;
}

static void poll_run(struct sti_task *task)
{
    struct connection *connection = STI_CONTAINER_OF(task, struct connection, poll);

    pthread_mutex_lock(&connection->mu);
    connection->is_woken = false;
    if (!connection->is_over) {
        is_polling = true;
        gateway->poll(connection->handle);
        is_polling = false;
    }
    pthread_mutex_unlock(&connection->mu);
}

static void on_wake(void *user)
{
    struct connection *connection = user;

    if (connection->is_woken || connection->is_over) {
        sim_fail(sim, "the gateway wakes a client twice, or after its close");
    }
    connection->is_woken = true;
    connection->host->post(connection->host->ctx, &connection->poll);
}

static void on_ended(void *user, int status, const struct sti_err *err)
{
    (void)user;
    sim_fail(sim, "the gateway ends a client: %s %s", sti_status_name(status), err->msg);
}

static void connection_open(struct connection *connection)
{
    static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                           .wake = on_wake,
                                                           .ended = on_ended,
                                                           .published = on_published,
                                                           .writable = on_writable,
                                                           .subscribed = on_subscribed,
                                                           .record = on_record,
                                                           .unsubscribed = on_unsubscribed,
                                                           .synced = on_synced};
    const struct sim_node *node = connection->client->node;
    const struct sti_gateway_login login = {.struct_size = sizeof login,
                                            .listener = "sim",
                                            .peer = "sim",
                                            .client_id = "gateway",
                                            .timeout_ms = connection->timeout_ms};

    if (gateway->open(node->broker, &login, &callbacks, connection, &connection->handle, NULL) !=
        STI_OK) {
        connection->is_over = true;
        return;
    }

    sim_note(sim, "gateway client %d connects to node %d", (int)connection->client->start,
             (int)node->id);
    sim->reached[SIM_GATEWAY_CONNECTIONS]++;
    for (int log = 0; log < LOGS; log++) {
        connection->epochs[log] = sim_node_topic_epoch(node, LOG_NAME(log));
    }
    subscribe_all(connection);
}

/* Do what the client of an open connection does next. */
static void connection_act(struct connection *connection)
{
    bool finishes = now_us() >= finish_us;
    uint64_t count = 1 + sim_random(sim, GROUP_RECORDS_MAX);

    if (connection->resume_us != 0 && now_us() >= connection->resume_us) {
        connection->resume_us = 0;
        gateway->resume(connection->handle);
    }

    if (finishes) {
        count = !connection->client->is_served && connection->oldest == 0;
    } else if (sim_chance(sim, FLOOD_ODDS)) {
        count = FLOOD_RECORDS;
    }
    for (; count > 0 && !connection->is_blocked; count--) {
        publish(connection);
    }

    if (sim_chance(sim, SYNC_ODDS)) {
        sync_call(connection);
    }
    if (!finishes && sim_chance(sim, CLOSE_ODDS)) {
        connection_close(connection);
    }
}

static void step_run(struct sti_task *task)
{
    struct connection *connection = STI_CONTAINER_OF(task, struct connection, step.task);
    const struct sti_host *host = connection->host;

    pthread_mutex_lock(&connection->mu);
    if (!connection->is_over && connection->handle == NULL) {
        connection_open(connection);
    }
    if (!connection->is_over) {
        connection_act(connection);
        host->timer_arm(host->ctx, &connection->step, now_us() + sim_random(sim, THINK_US_MAX));
    }
    pthread_mutex_unlock(&connection->mu);
}

static bool is_connected(const struct client *client)
{
    const struct connection *connection = client->connection;
    return connection != NULL && !connection->is_over &&
           connection->process == client->node->process;
}

static void client_connect(struct client *client)
{
    struct connection *connection = sim_alloc(sizeof *connection);
    const struct sti_host *host = virtual_node_host(client->node->process, "clients");

    *connection = (struct connection){.poll.run = poll_run,
                                      .step.task.run = step_run,
                                      .client = client,
                                      .process = client->node->process,
                                      .host = host,
                                      .timeout_ms = sim_chance(sim, 2) ? TIMEOUT_MS_MAX
                                                                       : (uint32_t)TIMEOUT_MS_MIN
                                                                             << sim_random(sim, 4)};
    pthread_mutex_init(&connection->mu, NULL);

    client->connection = connection;
    host->timer_arm(host->ctx, &connection->step, now_us());
}

static void client_run(struct sti_task *task)
{
    struct client *client = STI_CONTAINER_OF(task, struct client, timer.task);

    if (!is_connected(client)) {
        /* A client often waits for a node that is down, and then meets it while it starts. */
        bool has_closed = client->connection != NULL && client->connection->is_over;
        if (has_closed || sim_chance(sim, GIVE_UP_ODDS)) {
            client->node = &sim->nodes[sim_random(sim, (uint64_t)sim->node_count)];
        }

        client->connection = NULL;
        if (client->node->broker != NULL) {
            client_connect(client);
        }
    }

    sim->host->timer_arm(sim->host->ctx, &client->timer,
                         now_us() + 1 + sim_random(sim, RECONNECT_US_MAX));
}

/* ---- entry points --------------------------------------------------------------------------- */

void sim_gateway_start(struct sim *started)
{
    static const char *const policies[] = {"onroll", "interval", "commit"};
    const struct sti_config_entry flush = {.key = "flush.policy",
                                           .value = policies[started->flush_policy]};

    sim = started;
    for (int i = 0; i < TOPICS; i++) {
        sim_topic_create_partitioned(sim, topics[i], PARTITIONS,
                                     (const struct sti_config_entry *[]){&flush},
                                     sim->defaults ? 0 : 1);
    }

    for (int i = 0; i < CLIENTS; i++) {
        clients[i] = (struct client){.timer.task.run = client_run,
                                     .start = (enum start)i,
                                     .node = &sim->nodes[i % sim->node_count]};
        sim->host->timer_arm(sim->host->ctx, &clients[i].timer, now_us());
    }
}

void sim_gateway_disconnect(const struct sim_node *node)
{
    for (int i = 0; i < CLIENTS; i++) {
        struct connection *connection = clients[i].connection;
        if (connection != NULL && connection->process == node->process) {
            pthread_mutex_lock(&connection->mu);
            connection_close(connection);
            pthread_mutex_unlock(&connection->mu);
        }
    }
}

void sim_gateway_finish(void)
{
    finish_us = now_us();
}

/* The log of a machine, or NULL. */
static struct sti_storage_partition *replica_of(const struct sim_node *node, int log)
{
    return sim_disk_find_topic(node->disk, LOG_NAME(log));
}

static int64_t end_of(struct sti_storage_partition *part)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    sim_disk_storage->state(part, &state);
    return state.written_end;
}

static const char *client_problem(const struct client *client)
{
    const struct connection *connection = client->connection;

    if (!is_connected(client) || !client->is_served || connection->oldest != 0 ||
        connection->is_blocked) {
        return "a publisher of the gateway still waits";
    }

    for (int log = 0; log < LOGS; log++) {
        int64_t end = histories[log].end, next = client->offsets[log];
        uint64_t since_us = connection->subscribed_us[log];
        bool is_behind = next == STI_FROM_END ? has_newer(log, end, since_us) : next < end;
        if (since_us == 0 || is_behind) {
            return "a subscriber of the gateway still waits";
        }
    }
    return NULL;
}

const char *sim_gateway_problem(void)
{
    for (int i = 0; i < CLIENTS; i++) {
        const char *problem = client_problem(&clients[i]);
        if (problem != NULL) {
            return problem;
        }
    }

    for (int log = 0; log < LOGS; log++) {
        int32_t complete = 0;
        for (int32_t i = 0; i < sim->node_count; i++) {
            struct sti_storage_partition *part = replica_of(&sim->nodes[i], log);
            complete += part != NULL && end_of(part) == histories[log].end;
        }
        if (complete != sim->replication) {
            return "a replica does not end where the subscribers of the gateway do";
        }
    }
    return NULL;
}

/* ---- at the end ----------------------------------------------------------------------------- */

static void replica_check(struct sti_storage_partition *part, int log)
{
    struct sti_batch_iter iter = {0};
    int64_t end = histories[log].end;

    for (int64_t next = 0; next < end;) {
        struct sti_slice slice;
        struct sti_record record;
        struct sti_err err;
        struct sti_storage_read read = {.struct_size = sizeof read,
                                        .flags = STI_READ_MEMORY,
                                        .offset = next,
                                        .end_offset = end,
                                        .max_bytes = 1,
                                        .slices = &slice,
                                        .slice_max = 1};

        if (sti_storage_read_wait(sim_disk_storage->read, part, &read, &err) != STI_OK ||
            read.slice_count == 0 ||
            sti_batch_iter_init(&iter, slice.data, slice.len, 0, &err) != STI_OK ||
            iter.header.base_offset != next) {
            sim_fail(sim, "a replica of %s-%d is broken at %lld", LOG_NAME(log), (long long)next);
        }

        while (sti_batch_iter_next(&iter, &record, &err) == STI_OK) {
            observe(log, record.offset, number_of(&record), "a replica");
        }
        next = read.next_offset;
        sti_slice_release(&slice);
    }

    sti_batch_iter_fini(&iter);
}

/* Count the copies of each record. The first copies must have the order of their connection. A
 * record that was not acknowledged is exempt, because its last attempt may arrive at any time. */
static void copies_check(int log)
{
    for (int64_t offset = 0; offset < histories[log].end; offset++) {
        uint32_t number = histories[log].numbers[offset];
        struct record *record = &records[number];
        uint32_t *highest = &record->connection->stored[log];

        if (++record->copies > record->copies_max) {
            sim_fail(sim,
                     "offset %lld of %s-%d has record %u, which may be stored %u times at most",
                     (long long)offset, LOG_NAME(log), number, record->copies_max);
        }
        if (record->copies == 1 && record->is_acknowledged && number < *highest) {
            sim_fail(sim, "record %u has overtaken record %u in %s-%d", *highest, number,
                     LOG_NAME(log));
        }

        *highest = MAX(*highest, number);
        sim->reached[SIM_GATEWAY_DUPLICATES] += record->copies > 1;
    }
}

void sim_gateway_check(void)
{
    for (int log = 0; log < LOGS; log++) {
        for (int32_t i = 0; i < sim->node_count; i++) {
            struct sti_storage_partition *part = replica_of(&sim->nodes[i], log);
            if (part != NULL) {
                replica_check(part, log);
            }
        }
        copies_check(log);
    }
}
