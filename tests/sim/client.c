/* client.c -- the producers and consumers of the simulated cluster.
 *
 * Each client works on one partition. A producer numbers its records, and retries each batch until
 * it is acknowledged before it sends the next. A consumer reads from the beginning. A deleter
 * removes records that no client needs any more. All guess the
 * leader, and follow the leader hints in errors. Requests and responses have a network delay. A
 * client times out after a while, even if the node is still processing the request.
 *
 * In a tiered run, a rereader of each partition jumps back to old offsets, and at the end reads the
 * whole log. One producer sometimes sends an acknowledged batch again, after it may have left the
 * disks.
 *
 * With --conditional, each batch expects the last log end that its producer has seen; odd producers
 * put that into headers. After a conflict the records go into a new batch, so a false conflict
 * stores them twice.
 *
 * With --lasting, produce and fetch calls have the default timeouts of Kafka's clients, unless
 * their node has ended or is frozen. Half of the producers start as a new client after each batch,
 * and each partition gets one new consumer after the other.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "sim.h"
#include "streamit/minmax.h"
#include "streamit/record_batch.h"
#include "streamit/transport.h"

enum {
    PRODUCERS = 6,
    CONSUMERS = 4,
    WAY_US_MAX = 1000,      /* one-way network delay */
    PATIENCE_US = 2500000,  /* the client's timeout for a response */
    ACK_TIMEOUT_MS = 1500,  /* the timeout that is sent to the node */
    BACKOFF_US_MAX = 60000, /* delay after an error */
    THINK_US_MAX = 30000,   /* delay between two batches */
    BATCH_RECORDS_MAX = 5,
    FETCH_WAIT_MS = 300,
    DELETE_US_MAX = 1000000, /* delay between two deletions */
    FETCH_RECORDS_MAX = 4096,
    REREAD_US_MAX = 400000, /* delay between two fetches of a rereader */
    REREAD_BYTES = 100000,
    REPEAT_US_MAX = 6000000, /* delay until an acknowledged batch is sent again */
    TIER_US_MAX = 8000000,   /* delay until tiering is turned on */
    CREATE_S = 60,
    /* with --lasting */
    KAFKA_PATIENCE_US = 60000000,
    KAFKA_ACK_TIMEOUT_MS = 30000,
    CONNECTION_CHECK_US = 200000
};

struct call;

struct client {
    struct sti_timer timer; /* runs the next step, or the timeout */
    struct sim *sim;
    struct call *call; /* the call in flight */
    void (*step)(struct client *client);
    void (*responded)(struct client *client, struct call *call);
    unsigned target; /* array index of the presumed leader */
    unsigned guesses;
    int32_t partition;
    bool done;
    uint64_t served_us; /* the end of its pause after the last success */
    /* producers only */
    /* first, count: the current batch; count is 0 if there is none */
    uint32_t number, first, count;
    int64_t producer_id;
    int32_t sequence;
    int64_t expected; /* with --conditional: the offset that the batch must get */
    uint8_t *batch;
    size_t batch_len;
    /* The first offset that is still needed: a producer's last acknowledged batch, or a consumer's
     * next record. For a deleter, the confirmed log start. */
    int64_t offset;
    /* consumers only, but a deleter has the leader epoch of its confirmation */
    int64_t watermark;
    int32_t last_epoch, leader_epoch;
    bool last_pass; /* a rereader reads the whole log */
};

enum topic_operation { CREATE, TIER, UNTIER, DELETE };

struct sim_clients {
    struct client admin, producers[PRODUCERS], consumers[CONSUMERS];
    struct client deleters[SIM_PARTITIONS_MAX], rereaders[SIM_PARTITIONS_MAX];
    struct client new_consumers[SIM_PARTITIONS_MAX];
    enum topic_operation operation; /* of `admin` */
    struct {
        int32_t epoch;
        int64_t start;
    } newest[SIM_PARTITIONS_MAX]; /* the first acknowledged offset of the newest leader epoch */
    bool finish;
};

struct record {
    int64_t offset;
    uint64_t value;
};

/* A call in flight. It stays allocated after the client has timed out. */
struct call {
    struct sti_timer go, back;
    struct sim *sim;
    struct sim_node *node;
    struct client *owner; /* NULL after the client has timed out */
    void (*send)(struct call *call);
    const struct virtual_node *process; /* that got the call */
    uint64_t sent_us;
    bool patient; /* the client waits for KAFKA_PATIENCE_US while it is connected */
    int status;
    int32_t leader_hint;
    struct sti_err err;
    struct sti_request request;
    bool in_doubt;       /* the leader of a fetch may report too low a high watermark */
    bool by_follower;    /* a follower may have answered a fetch */
    bool deposed;        /* a batch went to a node that did not know the newest leader epoch */
    int64_t deleted_end; /* the confirmed log start when a fetch was sent */
    int32_t deleted_epoch;
    struct record *records; /* the fetched records */
    uint32_t record_count;
    union {
        struct {
            struct sti_topic_change args;
            enum topic_operation operation;
            const struct sti_config_entry *config[4 + SIM_TIER_SETTINGS];
        } topic;
        struct sti_init_producer init;
        struct {
            struct sti_produce args;
            struct sti_produce_row row, *rows[1];
            struct sti_slice slice;
        } produce;
        struct {
            struct sti_fetch args;
            struct sti_fetch_row row, *rows[1];
        } fetch;
        struct {
            struct sti_list_offsets args;
            struct sti_list_offsets_row row, *rows[1];
        } deletion;
    } of;
    uint8_t bytes[]; /* the batch of a producer */
};

/* ---- calls --------------------------------------------------------------------------------- */

static void arm(const struct sti_host *host, struct sti_timer *timer, uint64_t us)
{
    host->timer_arm(host->ctx, timer, sti_now_us(host) + us);
}

static void send_back(struct call *call, int status)
{
    call->status = status;
    arm(call->sim->host, &call->back, sim_random(call->sim, WAY_US_MAX));
}

/* Run the call on its node. @thread a task of that node */
static void on_go(struct sti_task *task)
{
    struct call *call = (struct call *)(void *)((char *)task - offsetof(struct call, go.task));
    if (call->node->broker == NULL) {
        send_back(call, STI_E_UNAVAILABLE);
    } else {
        call->send(call);
    }
}

static void on_back(struct sti_task *task)
{
    struct call *call = (struct call *)(void *)((char *)task - offsetof(struct call, back.task));
    struct client *client = call->owner;

    sim_space_count(call->sim, call->status);
    if (client != NULL) {
        client->call = NULL;
        (void)client->sim->host->timer_cancel(client->sim->host->ctx, &client->timer);
        client->responded(client, call);
    }

    free(call->records);
    free(call);
}

static struct call *call_new(struct client *client, void (*send)(struct call *call), size_t bytes)
{
    struct call *call = sim_alloc(sizeof *call + bytes);

    call->sim = client->sim;
    call->node = &client->sim->nodes[client->target];
    call->send = send;
    call->go.task.run = on_go;
    call->back.task.run = on_back;
    call->leader_hint = -1;
    call->sent_us = sti_now_us(client->sim->host);
    call->patient = client->sim->lasting;
    call->request = (struct sti_request){.struct_size = sizeof call->request,
                                         .principal = "User:anonymous",
                                         .client_id = "sim",
                                         .peer = "sim",
                                         .listener = "sim",
                                         .trace_id = "",
                                         .connection = client->number + 1};
    return call;
}

static void client_send(struct client *client, struct call *call)
{
    client->call = call;
    call->owner = client;
    call->process = call->node->process;
    arm(client->sim->host, &client->timer,
        client->sim->lasting ? CONNECTION_CHECK_US : PATIENCE_US);

    if (call->node->process == NULL) {
        send_back(call, STI_E_UNAVAILABLE); /* connection refused */
        return;
    }

    arm(virtual_node_host(call->node->process, "clients"), &call->go,
        sim_random(client->sim, WAY_US_MAX));
}

static void client_later(struct client *client, uint64_t us)
{
    arm(client->sim->host, &client->timer, us);
}

/* Note a success, and pause for up to `us_max`. */
static void client_served(struct client *client, uint64_t us_max)
{
    uint64_t us = 1 + sim_random(client->sim, sim_slowdown(client->sim) * us_max);
    client->served_us = sti_now_us(client->sim->host) + us;
    client_later(client, us);
}

static void on_disconnect(void *self, uint32_t waited_ms)
{
    struct sim_node *node = self;
    uint64_t sent_us = sti_now_us(node->sim->host) - waited_ms * UINT64_C(1000);
    node->disconnected_us = MAX(node->disconnected_us, sent_us);
}

void sim_clients_attach(struct sim_node *node)
{
    static const struct sti_transport transport = {.iface = {.struct_size = sizeof transport,
                                                             .major = STI_TRANSPORT_MAJOR,
                                                             .minor = STI_TRANSPORT_MINOR,
                                                             .id = STI_TRANSPORT_ID},
                                                   .disconnect = on_disconnect};
    virtual_node_provide(node->process, "transport", &transport.iface, node);
}

static bool is_worth_waiting_for(const struct call *call)
{
    const struct sim_node *node = call->node;
    bool connected = node->process == call->process && call->sent_us > node->disconnected_us;
    bool timed_out = sti_now_us(call->sim->host) >= call->sent_us + KAFKA_PATIENCE_US;
    return call->patient && connected && !node->paused && !timed_out;
}

/* Choose a node without a hint. If its time is judged, a client must not depend on luck. */
static unsigned guess_leader(struct client *client)
{
    unsigned count = (unsigned)client->sim->node_count;
    return client->sim->lasting ? client->guesses++ % count
                                : (unsigned)sim_random(client->sim, count);
}

static void client_timer(struct sti_task *task)
{
    struct client *client =
        (struct client *)(void *)((char *)task - offsetof(struct client, timer.task));
    if (client->call != NULL && is_worth_waiting_for(client->call)) {
        client_later(client, CONNECTION_CHECK_US);
        return;
    }

    if (client->call != NULL) { /* timeout */
        sim_note(client->sim, "client %u: no answer from node %d", client->number,
                 (int)client->call->node->id);
        client->call->owner = NULL;
        client->call = NULL;
        client->target = guess_leader(client);
    }
    client->step(client);
}

/* Retry after an error, at the node that the response names, or else at a random node. */
static void client_again(struct client *client, const struct call *call)
{
    const struct sim *sim = client->sim;

    sim_note(sim, "client %u: node %d: %s %s", client->number, (int)call->node->id,
             sti_status_name(call->status), call->err.msg);
    client->target = call->leader_hint >= 1 && call->leader_hint <= sim->node_count
                         ? (unsigned)call->leader_hint - 1
                         : guess_leader(client);
    client_later(client, 1 + sim_random(sim, (sim->lasting ? 3 : 1) * BACKOFF_US_MAX));
}

static void client_init(struct sim *sim, struct client *client, void (*step)(struct client *client),
                        void (*responded)(struct client *client, struct call *call))
{
    client->sim = sim;
    client->timer.task.run = client_timer;
    client->step = step;
    client->responded = responded;
    client->target = (unsigned)sim_random(sim, (uint64_t)sim->node_count);
    client->producer_id = client->last_epoch = client->leader_epoch = -1;
}

/* ---- the topic ----------------------------------------------------------------------------- */

static void topic_done(struct sti_topic_change *args)
{
    struct call *call = args->user;
    call->err = args->err;
    send_back(call, args->status);
}

static void topic_send(struct call *call)
{
    struct sti_topic_change *args = &call->of.topic.args;
    int rc = (call->of.topic.operation == CREATE ? sim_broker->create_topic
              : call->of.topic.operation == DELETE
                  ? sim_broker->delete_topic
                  : sim_broker->alter_topic)(call->node->broker, args, &call->err);
    if (rc != STI_OK) {
        send_back(call, rc);
    }
}

/* @return the number of settings */
static uint32_t topic_settings(const struct sim *sim, const struct sti_config_entry **config)
{
    static const struct sti_config_entry policies[] = {{.key = "flush.policy", .value = "onroll"},
                                                       {.key = "flush.policy", .value = "interval"},
                                                       {.key = "flush.policy", .value = "commit"}};
    static const struct sti_config_entry small = {.key = "segment.bytes", .value = "16k"};
    static const struct sti_config_entry mode = {.key = "append.mode", .value = "conditional"};
    static const struct sti_config_entry off[] = {
        {.key = "remote.storage.enable", .value = "false"},
        {.key = "remote.log.delete.on.disable", .value = "true"}};
    enum topic_operation operation = sim->clients->operation;
    uint32_t count = 0;

    if (operation == CREATE && !sim->defaults) {
        config[count++] = &policies[sim->flush_policy];
    }
    if (operation == CREATE && sim->conditional) {
        config[count++] = &mode;
    }
    if (operation == CREATE && sim->validated) {
        config[count++] = &sim_validator_setting;
    }
    if (operation == CREATE && sim->tiered) {
        config[count++] = &small;
    }

    for (int i = 0;
         sim->tiered && operation == (sim->tiered_later ? TIER : CREATE) && i < SIM_TIER_SETTINGS;
         i++) {
        config[count++] = &sim->tier_settings[i];
    }

    if (operation == UNTIER) {
        config[count++] = &off[0];
        config[count++] = &off[1];
    }
    return count;
}

static void topic_step(struct client *client)
{
    const struct sim *sim = client->sim;
    struct call *call = call_new(client, topic_send, 0);
    bool creates = (call->of.topic.operation = sim->clients->operation) == CREATE;
    uint32_t count = topic_settings(sim, call->of.topic.config);

    call->of.topic.args =
        (struct sti_topic_change){.struct_size = sizeof call->of.topic.args,
                                  .partitions = creates ? sim->partition_count : -1,
                                  .replication = creates ? sim->replication : -1,
                                  .request = &call->request,
                                  .name = SIM_TOPIC,
                                  .config = call->of.topic.config,
                                  .config_count = count,
                                  .timeout_ms = ACK_TIMEOUT_MS,
                                  .done = topic_done,
                                  .user = call};
    client_send(client, call);
}

static void topic_answered(struct client *client, struct call *call)
{
    if (call->status == STI_OK || call->status == STI_E_ALREADY_EXISTS ||
        (call->status == STI_E_UNKNOWN_TOPIC && call->of.topic.operation == DELETE)) {
        client->done = true;
        return;
    }
    client_again(client, call);
}

static void topic_start(struct sim *sim, enum topic_operation operation, uint64_t delay_us)
{
    sim->clients->operation = operation;
    sim->clients->admin.done = false;
    client_later(&sim->clients->admin, delay_us);
}

static void topic_change(struct sim *sim, enum topic_operation operation)
{
    const struct client *admin = &sim->clients->admin;

    topic_start(sim, operation, 0);
    for (int i = 0; i < CREATE_S * 100 && !admin->done; i++) {
        virtual_host_run(sim->vh, 10000);
    }

    if (!admin->done) {
        sim_fail(sim, "the topic could not be created or changed within %d s", CREATE_S);
    }
}

void sim_create_topic(struct sim *sim)
{
    sim->clients = sim_alloc(sizeof *sim->clients);
    client_init(sim, &sim->clients->admin, topic_step, topic_answered);
    topic_change(sim, CREATE);

    if (sim->tiered_later) {
        topic_start(sim, TIER, sim_random(sim, TIER_US_MAX));
    }
}

void sim_drop_remote_log(struct sim *sim)
{
    topic_change(sim, sim_chance(sim, 2) ? UNTIER : DELETE);
}

/* ---- producers ----------------------------------------------------------------------------- */

static void init_done(struct sti_init_producer *args)
{
    struct call *call = args->user;
    call->err = args->err;
    send_back(call, args->status);
}

static void init_send(struct call *call)
{
    int rc = sim_broker->init_producer(call->node->broker, &call->of.init, &call->err);
    if (rc != STI_OK) {
        send_back(call, rc);
    }
}

static void produce_done(struct sti_produce *args)
{
    struct call *call = args->user;
    call->err = call->of.produce.row.err;
    call->leader_hint = call->of.produce.row.leader_hint;
    send_back(call, call->of.produce.row.status);
}

static void produce_send(struct call *call)
{
    int32_t partition = call->of.produce.row.partition;

    call->deposed =
        sim_node_leader_epoch(call->node, partition) < call->sim->clients->newest[partition].epoch;

    int rc = sim_broker->produce(call->node->broker, &call->of.produce.args, &call->err);
    if (rc != STI_OK) {
        send_back(call, rc);
    }
}

static bool uses_headers(const struct client *client)
{
    return client->sim->conditional && client->number % 2 == 1;
}

static void batch_make(struct client *client)
{
    static const uint8_t padding[300];
    struct sti_batch_builder *builder;
    const uint8_t *data;

    client->count = 1 + (uint32_t)sim_random(client->sim, BATCH_RECORDS_MAX);
    if (sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL) != STI_OK) {
        abort();
    }

    for (uint32_t i = 0; i < client->count; i++) {
        uint8_t value[sizeof(uint64_t) + sizeof padding] = {0};
        uint64_t number = sim_value(client->number, client->first + i);
        memcpy(value, &number, sizeof number);
        size_t len = sizeof number + sim_random(client->sim, sizeof padding);
        char text[24];

        const struct sti_record_header header = {
            .name = STI_EXPECTED_OFFSET_HEADER,
            .name_len = strlen(STI_EXPECTED_OFFSET_HEADER),
            .value = text,
            .value_len =
                (uint32_t)snprintf(text, sizeof text, "%lld", (long long)client->expected + i)};
        if (sti_batch_builder_append(builder, sti_now_ms(client->sim->host), NULL, 0, value, len,
                                     &header, uses_headers(client), NULL) != STI_OK) {
            abort();
        }
    }

    sti_batch_builder_producer(builder, client->producer_id, 0, client->sequence);
    if (sti_batch_builder_finish(builder, &data, &client->batch_len, NULL) != STI_OK) {
        abort();
    }

    free(client->batch);
    client->batch = sim_alloc(client->batch_len);
    memcpy(client->batch, data, client->batch_len);
    sti_batch_builder_free(builder);
}

static void producer_step(struct client *client)
{
    if (client->producer_id < 0) {
        struct call *call = call_new(client, init_send, 0);
        call->patient = false; /* any node can respond */
        call->of.init = (struct sti_init_producer){.struct_size = sizeof call->of.init,
                                                   .request = &call->request,
                                                   .done = init_done,
                                                   .user = call};
        client_send(client, call);
        return;
    }

    if (client->count == 0) {
        if (client->sim->clients->finish) {
            client->done = true;
            return;
        }
        batch_make(client);
    }

    struct call *call = call_new(client, produce_send, client->batch_len);
    memcpy(call->bytes, client->batch, client->batch_len);
    call->of.produce.slice = sti_slice_borrow(call->bytes, client->batch_len);
    call->of.produce.rows[0] = &call->of.produce.row;
    call->of.produce.row = (struct sti_produce_row){.struct_size = sizeof call->of.produce.row,
                                                    .partition = client->partition,
                                                    .topic = SIM_TOPIC,
                                                    .slices = &call->of.produce.slice,
                                                    .slice_count = 1,
                                                    .expected_offset = client->expected,
                                                    .log_end = -1};

    if (client->sim->conditional) {
        call->of.produce.row.flags =
            STI_PRODUCE_GAPS | (uses_headers(client) ? 0 : STI_PRODUCE_CONDITIONAL);
    }

    uint32_t timeout_ms = client->sim->lasting ? KAFKA_ACK_TIMEOUT_MS : ACK_TIMEOUT_MS;
    call->of.produce.args = (struct sti_produce){.struct_size = sizeof call->of.produce.args,
                                                 .acks = STI_ACKS_QUORUM,
                                                 .timeout_ms = timeout_ms,
                                                 .row_count = 1,
                                                 .request = &call->request,
                                                 .rows = call->of.produce.rows,
                                                 .done = produce_done,
                                                 .user = call};
    client_send(client, call);
}

/* Check the response to a conditional append.
 * @return true if it was a conflict, which is handled */
static bool conflict_handle(struct client *client, const struct call *call)
{
    const struct sti_produce_row *row = &call->of.produce.row;
    if ((call->status == STI_OK || call->status == STI_E_IDEMPOTENT_REPLAY) &&
        row->base_offset != client->expected) {
        sim_fail(client->sim, "a batch that expects offset %lld of partition %d is stored at %lld",
                 (long long)client->expected, (int)client->partition, (long long)row->base_offset);
    }

    if (row->log_end > client->expected) {
        client->expected = row->log_end;
        client->sequence += (int32_t)client->count;
        client->count = 0;
        client_later(client, 1 + sim_random(client->sim, THINK_US_MAX / 3));
    } else if (row->log_end >= 0) { /* only a deposed leader has so short a log */
        client_again(client, call);
    }

    return row->log_end >= 0;
}

static void producer_answered(struct client *client, struct call *call)
{
    const struct sti_produce_row *row = &call->of.produce.row;
    struct sim *sim = client->sim;

    if (client->producer_id < 0 && call->status == STI_OK) {
        client->producer_id = call->of.init.producer_id;
        client_later(client, 1);
        return;
    }

    if (client->producer_id >= 0 && sim->conditional && conflict_handle(client, call)) {
        return;
    }

    if (client->producer_id >= 0 &&
        (call->status == STI_OK || call->status == STI_E_IDEMPOTENT_REPLAY)) {
        for (uint32_t i = 0; i < client->count; i++) {
            sim_history_record(sim, client->partition, row->base_offset + i,
                               sim_value(client->number, client->first + i), "an acknowledgement");
        }

        sim_note(sim, "client %u: node %d has %d-%lld+%u, sequence %d, epoch %d, %d replicas",
                 client->number, (int)call->node->id, (int)client->partition,
                 (long long)row->base_offset, client->count, (int)client->sequence,
                 (int)row->leader_epoch, (int)row->replicas);

        if (call->status == STI_OK) { /* a duplicate reports the epoch of the original append */
            sim_history_leader(sim, client->partition, row->leader_epoch, call->node->id);
        }

        if (row->leader_epoch > sim->clients->newest[client->partition].epoch) {
            sim->clients->newest[client->partition].epoch = row->leader_epoch;
            sim->clients->newest[client->partition].start = row->base_offset;
        }

        if (sim->tiered && client->number == 0 && !sim->clients->finish && sim_chance(sim, 4)) {
            client_later(client, sim_random(sim, REPEAT_US_MAX));
            return;
        }

        client->offset = row->base_offset;
        client->expected = row->base_offset + client->count;
        client->first += client->count;
        client->sequence += (int32_t)client->count;
        client->count = 0;

        if (sim->lasting && client->number >= PRODUCERS / 2) {
            client->sequence = 0;
            client_init(sim, client, producer_step, producer_answered);
        }

        /* A tiered run has fewer outages, and must not take longer. */
        client_served(client, (sim->tiered ? 3 : 1) * THINK_US_MAX);
        return;
    }

    if (sim->validated && call->status == STI_E_INVALID_ARGUMENT) {
        client_later(client, 1); /* validator.c has registered the schema */
        return;
    }

    /* A leader that does not know yet that it was replaced lacks the newer batches. */
    if (call->deposed && call->status == STI_E_OUT_OF_ORDER_SEQUENCE) {
        client_again(client, call);
        return;
    }

    if ((sti_status_traits(call->status) & STI_TRAIT_FATAL) != 0 ||
        call->status == STI_E_CORRUPT_BATCH || call->status == STI_E_INVALID_ARGUMENT) {
        sim_fail(sim, "node %d refuses batch %u of producer %u in partition %d: %s %s",
                 (int)call->node->id, client->first, client->number, (int)client->partition,
                 sti_status_name(call->status), call->err.msg);
    }

    client_again(client, call);
}

/* ---- consumers ----------------------------------------------------------------------------- */

static void take_records(struct call *call, const struct sti_slice *slice)
{
    struct sti_batch_iter iter = {0};
    struct sti_record record;

    for (size_t at = 0; at < slice->len; at += (size_t)iter.header.total_len) {
        if (sti_batch_iter_init(&iter, slice->data + at, slice->len - at, STI_BATCH_INFLATED_MAX,
                                &call->err) != STI_OK) {
            sim_fail(call->sim, "node %d sends a broken batch: %s", (int)call->node->id,
                     call->err.msg);
        }

        while (sti_batch_iter_next(&iter, &record, &call->err) == STI_OK) {
            if (record.offset < call->of.fetch.row.offset) {
                continue;
            }
            if (call->record_count == FETCH_RECORDS_MAX) {
                abort();
            }

            struct record *taken = &call->records[call->record_count++];
            taken->offset = record.offset;
            memcpy(&taken->value, record.value, sizeof taken->value);
        }
    }

    sti_batch_iter_fini(&iter);
}

/* A leader with fewer in-sync replicas than min.insync.replicas may report an old high watermark.
 * Mark such a fetch. */
static void look_at_isr(struct call *call)
{
    uint32_t in_sync = sim_node_isr(call->node, call->of.fetch.row.partition);
    call->in_doubt = call->in_doubt || in_sync < sim_min_insync(call->sim);
}

static void fetch_done(struct sti_fetch *args)
{
    struct call *call = args->user;
    const struct sti_fetch_row *row = &call->of.fetch.row;

    call->records = malloc(FETCH_RECORDS_MAX * sizeof *call->records); /* too large to clear */
    if (call->records == NULL) {
        abort();
    }

    for (uint32_t i = 0; i < row->slice_count; i++) {
        take_records(call, &row->slices[i]);
    }

    call->by_follower = sim_racks_check(call->node, row);
    sti_fetch_release(args);
    look_at_isr(call);
    call->err = row->err;
    call->leader_hint = row->leader_hint;
    send_back(call, row->status);
}

static void fetch_send(struct call *call)
{
    look_at_isr(call);
    int rc = sim_broker->fetch(call->node->broker, &call->of.fetch.args, &call->err);
    if (rc != STI_OK) {
        send_back(call, rc);
    }
}

static void consumer_step(struct client *client)
{
    struct call *call = call_new(client, fetch_send, 0);
    uint32_t bytes =
        client->last_pass ? REREAD_BYTES : 500 + (uint32_t)sim_random(client->sim, 20000);

    call->of.fetch.rows[0] = &call->of.fetch.row;
    call->deleted_end = client->sim->clients->deleters[client->partition].offset;
    call->deleted_epoch = client->sim->clients->deleters[client->partition].leader_epoch;
    call->of.fetch.row = (struct sti_fetch_row){.struct_size = sizeof call->of.fetch.row,
                                                .partition = client->partition,
                                                .topic = SIM_TOPIC,
                                                .offset = client->offset,
                                                .max_bytes = bytes,
                                                .leader_epoch = client->leader_epoch,
                                                .last_epoch = client->last_epoch};
    call->of.fetch.args = (struct sti_fetch){.struct_size = sizeof call->of.fetch.args,
                                             .flags = STI_FETCH_MEMORY,
                                             .request = &call->request,
                                             .rows = call->of.fetch.rows,
                                             .row_count = 1,
                                             .max_bytes = bytes,
                                             .min_bytes = 1,
                                             .max_wait_ms = FETCH_WAIT_MS,
                                             .rack = sim_rack_of(client->sim, client->number),
                                             .done = fetch_done,
                                             .user = call};
    client_send(client, call);
}

/* Check a fetch response against the guarantees for consumers. */
static void consumer_read(struct client *client, const struct call *call)
{
    const struct sti_fetch_row *row = &call->of.fetch.row;
    struct sim *sim = client->sim;
    int node_id = (int)call->node->id, partition = (int)client->partition;

    if (!call->by_follower) {
        sim_history_leader(sim, client->partition, row->current_leader_epoch, call->node->id);
    }
    if (row->preferred_replica > 0) {
        client->target = (unsigned)row->preferred_replica - 1;
    }
    if (row->diverging_offset >= 0 && row->diverging_offset < client->offset) {
        sim_fail(sim,
                 "node %d tells a consumer of partition %d at %lld that records are lost from "
                 "%lld on",
                 node_id, partition, (long long)client->offset, (long long)row->diverging_offset);
    }

    if (!call->by_follower && row->log_start >= 0 && row->log_start < call->deleted_end &&
        row->current_leader_epoch >= call->deleted_epoch) {
        sim_fail(sim, "node %d serves partition %d from %lld, but records below %lld were deleted",
                 node_id, partition, (long long)row->log_start, (long long)call->deleted_end);
    }

    bool knows = row->high_watermark >= 0 && !call->in_doubt && !call->by_follower;
    if (knows && row->high_watermark < client->watermark) {
        sim_fail(sim, "the high watermark of partition %d goes back from %lld to %lld at node %d",
                 partition, (long long)client->watermark, (long long)row->high_watermark, node_id);
    }
    if (call->record_count > 0 && row->high_watermark >= 0 &&
        row->next_offset > row->high_watermark) {
        sim_fail(sim, "node %d shows partition %d up to %lld, beyond the high watermark %lld",
                 node_id, partition, (long long)row->next_offset, (long long)row->high_watermark);
    }

    for (uint32_t i = 0; i < call->record_count; i++) {
        if (call->records[i].offset != client->offset + i) {
            sim_fail(sim, "node %d skips offset %lld of partition %d", node_id,
                     (long long)client->offset + i, partition);
        }
        sim_history_record(sim, client->partition, call->records[i].offset, call->records[i].value,
                           "a read");
    }

    client->leader_epoch = row->current_leader_epoch;
    client->watermark = knows ? row->high_watermark : client->watermark;

    if (call->record_count > 0) {
        client->offset = row->next_offset;
        client->last_epoch = row->next_last_epoch;
    }
}

static void consumer_answered(struct client *client, struct call *call)
{
    if (call->status == STI_OK) {
        consumer_read(client, call);
        if (call->record_count > 0) {
            client_served(client, THINK_US_MAX / 3);
        } else {
            client_later(client, 1 + sim_random(client->sim, THINK_US_MAX / 3));
        }

        if (client->offset >= sim_history_end(client->sim, client->partition)) {
            client->served_us = client->timer.due_us;
        }
    } else if (call->status == STI_E_OFFSET_OUT_OF_RANGE) {
        sim_fail(client->sim, "node %d: partition %d has no offset %lld, which a consumer reached",
                 (int)call->node->id, (int)client->partition, (long long)client->offset);
    } else {
        int32_t epoch = call->of.fetch.row.current_leader_epoch;
        if (call->status == STI_E_STALE_EPOCH && epoch > client->leader_epoch) {
            client->leader_epoch = epoch;
        }
        client_again(client, call);
    }
}

/* Once it has got the first records, another consumer takes its place. */
static void new_consumer_answered(struct client *client, struct call *call)
{
    if (call->status != STI_OK || call->record_count == 0) {
        client_again(client, call);
        return;
    }

    consumer_read(client, call);
    client->offset = client->watermark = 0;
    client_init(client->sim, client, consumer_step, new_consumer_answered);
    client_served(client, 2 * THINK_US_MAX);
}

/* ---- rereaders ----------------------------------------------------------------------------- */

static void rereader_step(struct client *client)
{
    struct sim *sim = client->sim;
    int64_t end = sim_history_end(sim, client->partition);
    bool finish = sim->clients->finish;
    if (!client->last_pass && (finish || sim_chance(sim, 4))) {
        client->last_pass = finish;
        client->offset = finish ? 0 : (int64_t)sim_random(sim, (uint64_t)end + 1);
        client->last_epoch = -1;
    }

    client->done = client->last_pass && client->offset >= end;
    if (!client->done) {
        consumer_step(client);
    }
}

static void rereader_answered(struct client *client, struct call *call)
{
    const struct sti_fetch_row *row = &call->of.fetch.row;

    if (call->status == STI_OK) {
        consumer_read(client, call);
    } else if (call->status == STI_E_OFFSET_OUT_OF_RANGE && client->offset < row->log_start &&
               row->log_start <= client->sim->deleted_ends[client->partition]) {
        client->offset = row->log_start;
        client->last_epoch = -1;
    } else if (call->status == STI_E_OFFSET_OUT_OF_RANGE && client->offset >= row->log_start &&
               client->offset > client->watermark) {
        client_again(client, call); /* it has jumped beyond the end of a deposed leader */
        return;
    } else {
        consumer_answered(client, call);
        return;
    }

    client_later(client, client->last_pass ? 1 : sim_random(client->sim, REREAD_US_MAX));
}

/* ---- deleters ------------------------------------------------------------------------------ */

static void deletion_done(struct sti_list_offsets *args)
{
    struct call *call = args->user;
    call->err = call->of.deletion.row.err;
    send_back(call, call->of.deletion.row.status);
}

static void deletion_send(struct call *call)
{
    const struct sti_host *host = virtual_node_host(call->node->process, "clients");

    call->request.deadline_us = sti_now_us(host) + ACK_TIMEOUT_MS * UINT64_C(1000);
    int rc = sim_broker->delete_records(call->node->broker, &call->of.deletion.args, &call->err);
    if (rc != STI_OK) {
        send_back(call, rc);
    }
}

/* The lowest offset of a partition that a client still needs. */
static int64_t first_needed(const struct sim *sim, int32_t partition)
{
    int64_t offset = sim_group_committed(sim, partition);

    for (uint32_t i = 0; i < PRODUCERS + CONSUMERS; i++) {
        const struct client *other =
            i < PRODUCERS ? &sim->clients->producers[i] : &sim->clients->consumers[i - PRODUCERS];
        if (other->partition == partition && other->offset < offset) {
            offset = other->offset;
        }
    }
    return offset;
}

static void deleter_step(struct client *client)
{
    struct sim *sim = client->sim;
    if (sim->clients->finish) {
        return;
    }

    /* Half of the way, so that there is something left to delete during an outage. */
    int64_t needed = first_needed(sim, client->partition), before = (client->offset + needed) / 2;
    if (sim->seed % 2 == 0) { /* stop where the log of an old leader may diverge */
        int64_t stop = sim->clients->newest[client->partition].start + 1;
        before = stop < needed ? stop : needed;
    }

    if (before > sim->deleted_ends[client->partition]) {
        sim->deleted_ends[client->partition] = before;
    }

    struct call *call = call_new(client, deletion_send, 0);
    call->of.deletion.rows[0] = &call->of.deletion.row;
    call->of.deletion.row =
        (struct sti_list_offsets_row){.struct_size = sizeof call->of.deletion.row,
                                      .partition = client->partition,
                                      .topic = SIM_TOPIC,
                                      .offset = before};
    call->of.deletion.args = (struct sti_list_offsets){.struct_size = sizeof call->of.deletion.args,
                                                       .row_count = 1,
                                                       .request = &call->request,
                                                       .rows = call->of.deletion.rows,
                                                       .done = deletion_done,
                                                       .user = call};
    client_send(client, call);
}

static void deleter_answered(struct client *client, struct call *call)
{
    const struct sti_list_offsets_row *row = &call->of.deletion.row;

    if (call->status != STI_OK) {
        client_again(client, call);
        return;
    }

    sim_note(client->sim, "node %d has deleted partition %d up to %lld", (int)call->node->id,
             (int)client->partition, (long long)row->offset);

    if (row->offset > client->offset) {
        client->offset = row->offset;
        client->leader_epoch = row->leader_epoch;
    }
    client_later(client, 1 + sim_random(client->sim, DELETE_US_MAX));
}

/* ---- entry points --------------------------------------------------------------------------- */

void sim_clients_start(struct sim *sim)
{
    struct sim_clients *clients = sim->clients;
    for (uint32_t i = 0; i < PRODUCERS; i++) {
        struct client *client = &clients->producers[i];
        client_init(sim, client, producer_step, producer_answered);
        client->number = i;
        client->partition = (int32_t)i % sim->partition_count;
        client_later(client, sim_random(sim, THINK_US_MAX));
    }

    for (uint32_t i = 0; i < CONSUMERS; i++) {
        struct client *client = &clients->consumers[i];
        client_init(sim, client, consumer_step, consumer_answered);
        client->number = PRODUCERS + i;
        client->partition = (int32_t)i % sim->partition_count;
        client_later(client, sim_random(sim, THINK_US_MAX));
    }

    for (int32_t p = 0; sim->deletions && p < sim->partition_count; p++) {
        struct client *client = &clients->deleters[p];
        client_init(sim, client, deleter_step, deleter_answered);
        client->number = PRODUCERS + CONSUMERS + (uint32_t)p;
        client->partition = p;
        client_later(client, sim_random(sim, DELETE_US_MAX));
    }

    for (int32_t p = 0; sim->tiered && p < sim->partition_count; p++) {
        struct client *client = &clients->rereaders[p];
        client_init(sim, client, rereader_step, rereader_answered);
        client->number = PRODUCERS + CONSUMERS + SIM_PARTITIONS_MAX + (uint32_t)p;
        client->partition = p;
        client_later(client, sim_random(sim, REREAD_US_MAX));
    }

    for (int32_t p = 0; sim->lasting && p < sim->partition_count; p++) {
        struct client *client = &clients->new_consumers[p];
        client_init(sim, client, consumer_step, new_consumer_answered);
        client->number = PRODUCERS + CONSUMERS + 2 * SIM_PARTITIONS_MAX + (uint32_t)p;
        client->partition = p;
        client_later(client, sim_random(sim, THINK_US_MAX));
    }
}

uint64_t sim_clients_served_us(const struct sim *sim, int32_t partition, enum sim_service service)
{
    const struct sim_clients *clients = sim->clients;
    uint64_t served_us = clients->new_consumers[partition].served_us;

    for (uint32_t i = 0; service == SIM_WRITES && i < PRODUCERS + CONSUMERS; i++) {
        const struct client *client =
            i < PRODUCERS ? &clients->producers[i] : &clients->consumers[i - PRODUCERS];
        if (client->partition == partition) {
            served_us = MIN(served_us, client->served_us);
        }
    }
    return served_us;
}

void sim_clients_undo_deletion(struct sim *sim, int32_t partition, int64_t start)
{
    struct client *deleter = &sim->clients->deleters[partition];
    deleter->offset = start < deleter->offset ? start : deleter->offset;
}

void sim_clients_finish(struct sim *sim)
{
    sim->clients->finish = true;
}

bool sim_clients_done(const struct sim *sim)
{
    const struct sim_clients *clients = sim->clients;
    bool done = clients->admin.done;
    for (int32_t p = 0; sim->tiered && p < sim->partition_count; p++) {
        done = done && clients->rereaders[p].done;
    }

    for (uint32_t i = 0; i < PRODUCERS; i++) {
        done = done && clients->producers[i].done;
    }

    for (uint32_t i = 0; i < CONSUMERS; i++) {
        const struct client *client = &clients->consumers[i];
        done = done && client->offset >= sim_history_end(sim, client->partition);
    }
    return done;
}

void sim_clients_check(struct sim *sim)
{
    uint32_t counts[PRODUCERS];
    for (uint32_t i = 0; i < PRODUCERS; i++) {
        counts[i] = sim->clients->producers[i].first;
    }
    sim_history_check(sim, counts, PRODUCERS);
}
