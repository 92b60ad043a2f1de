/* librdkafka.c -- runs the load of `streamit bench` with librdkafka, against Kafka or StreamIt.
 *
 *     raw_kafka produce SERVERS TOPIC PARTITIONS RECORDS SIZE 1|all [one | RATE WARM_UP_MS]
 *     raw_kafka consume SERVERS TOPIC PARTITIONS RECORDS
 *
 *     {"records":N,"seconds":S,"records_per_s":N,"mb_per_s":N,"ack_us":H}
 *
 * `produce` sends records to the partitions in turn: at full speed, `one` at a time, or in an open
 * loop as redis_nats.c does. Before that it sends one record to each partition, to open the
 * connections. `consume` reads from the start and checks every CRC, as libstreamit does. Its time
 * starts at the first record.
 *
 * @thread the main thread sends; with a RATE, a second thread takes the acks and owns `load`
 */
#include <librdkafka/rdkafka.h>
#include <pthread.h>
#include <stdbool.h>

#include "../../programs/cli/histogram.h"
#include "../../programs/cli/load_generator.h"
#include "../raw.h"

enum { COUNT_MAX = 1000000000, SIZE_LIMIT = 1 << 19, POLL_MS = 100, AT_ONCE = 1024 };

static const char usage[] = "raw_kafka produce SERVERS TOPIC PARTITIONS RECORDS SIZE 1|all "
                            "[one | RATE WARM_UP_MS] | consume SERVERS TOPIC PARTITIONS RECORDS";

static struct {
    rd_kafka_t *client;
    rd_kafka_topic_t *topic;
    uint64_t partitions, records, bytes;
    uint64_t measure_us, last_us; /* records scheduled before measure_us are warm-up */
    uint64_t acks;
    struct histogram ack_us;
} load;

uint64_t cli_now_us(void) /* load.c reads the time from this function */
{
    return (uint64_t)(raw_now_s() * 1e6);
}

static _Noreturn void refused(const char *why)
{
    (void)fprintf(stderr, "error: librdkafka: %s\n", why);
    exit(EXIT_FAILURE);
}

/* The opaque pointer of a record holds the time at which it was scheduled. */
static void on_ack(rd_kafka_t *client, const rd_kafka_message_t *message, void *arg)
{
    uint64_t due = (uintptr_t)message->_private;
    (void)client;
    (void)arg;

    if (message->err != RD_KAFKA_RESP_ERR_NO_ERROR) {
        refused(rd_kafka_err2str(message->err));
    }

    load.acks++;
    if (due >= load.measure_us) {
        load.last_us = cli_now_us();
        load.bytes += message->len;
        histogram_record(&load.ack_us, load.last_us > due ? load.last_us - due : 0);
    }
}

/* @param settings  names and values in turn, then NULL */
static void open_client(rd_kafka_type_t type, char **argv, const char *const *settings)
{
    char why[256];
    rd_kafka_conf_t *conf = rd_kafka_conf_new();

    (void)rd_kafka_conf_set(conf, "bootstrap.servers", argv[2], NULL, 0);
    (void)rd_kafka_conf_set(conf, "socket.nagle.disable", "true", NULL, 0);

    for (; *settings != NULL; settings += 2) {
        if (rd_kafka_conf_set(conf, settings[0], settings[1], why, sizeof why) !=
            RD_KAFKA_CONF_OK) {
            refused(why);
        }
    }

    if (type == RD_KAFKA_PRODUCER) {
        rd_kafka_conf_set_dr_msg_cb(conf, on_ack);
    }

    load.client = rd_kafka_new(type, conf, why, sizeof why);
    if (load.client == NULL) {
        refused(why);
    }

    load.topic = rd_kafka_topic_new(load.client, argv[3], NULL);
    const struct rd_kafka_metadata *metadata = NULL;

    /* Without this request, the library can wait a second before it looks for the leaders. */
    if (load.topic == NULL || rd_kafka_metadata(load.client, 0, load.topic, &metadata, 30000) !=
                                  RD_KAFKA_RESP_ERR_NO_ERROR) {
        refused("cannot look up the topic");
    }

    rd_kafka_metadata_destroy(metadata);
}

/* ---- produce ------------------------------------------------------------------------------- */

static void send_record(struct load_values *values, uint64_t index, uint64_t due, bool polls)
{
    void *value = (void *)(uintptr_t)load_values_next(values);
    while (rd_kafka_produce(load.topic, (int32_t)(index % load.partitions), 0, value, values->size,
                            NULL, 0, (void *)(uintptr_t)due) != 0) {
        if (rd_kafka_last_error() != RD_KAFKA_RESP_ERR__QUEUE_FULL) {
            refused(rd_kafka_err2str(rd_kafka_last_error()));
        }

        if (polls) {
            (void)rd_kafka_poll(load.client, POLL_MS);
        } else {
            load_wait(cli_now_us() + 1000);
        }
    }
}

/* Take acks until there are as many as the uint64_t at `arg`. */
static void *wait_acks(void *arg)
{
    while (load.acks < *(uint64_t *)arg) {
        (void)rd_kafka_poll(load.client, POLL_MS);
    }
    return NULL;
}

static void send_paced(struct load_values *values, uint64_t rate, uint64_t warm_up_ms)
{
    pthread_t thread;
    uint64_t started = cli_now_us(), total = load.records + rate * warm_up_ms / 1000;

    load.measure_us = started + warm_up_ms * 1000;
    errno = pthread_create(&thread, NULL, wait_acks, &total);
    if (errno != 0) {
        raw_die("thread");
    }

    load_exact_sleep();
    for (uint64_t i = 0; i < total; i++) {
        uint64_t due = load_due_us(started, i, (double)rate);
        if (due > cli_now_us()) {
            load_wait(due);
        }
        send_record(values, i, due, false);
    }

    (void)pthread_join(thread, NULL);
}

static void send_unpaced(struct load_values *values, bool one)
{
    load.measure_us = cli_now_us();
    for (uint64_t sent = 1; sent <= load.records; sent++) {
        send_record(values, sent, cli_now_us(), true);
        if (one || sent == load.records) {
            (void)wait_acks(&sent);
        } else if (sent % AT_ONCE == 0) {
            (void)rd_kafka_poll(load.client, 0);
        }
    }
}

static void produce(int argc, char **argv)
{
    struct load_values values;
    struct sti_err err;
    size_t size = (size_t)raw_number(argv[6], SIZE_LIMIT, usage);
    bool one = argc == 9, paced = argc == 10;
    const char *linger_ms = one ? "0" : paced ? "1" : "5";

    /* librdkafka sends a request for each partition, and Kafka handles one request of a connection
     * at a time. Without a limit, small requests queue up in the socket and batches never grow.
     * Kafka's Java client and libstreamit have the same limit by default. */
    const char *in_flight = paced && load.partitions > 1 ? "5" : "1000000";

    if (load_values_init(&values, size, &err) != STI_OK) {
        raw_die("memory");
    }

    open_client(RD_KAFKA_PRODUCER, argv,
                (const char *[]){"acks", argv[7], "linger.ms", linger_ms, "message.timeout.ms",
                                 "30000", "max.in.flight", in_flight, NULL});
    load.measure_us = UINT64_MAX;

    for (uint64_t i = 0; i < load.partitions; i++) {
        send_record(&values, i, 0, true);
    }

    (void)wait_acks(&load.partitions);
    load.acks = 0;

    if (paced) {
        send_paced(&values, raw_number(argv[8], COUNT_MAX, usage),
                   raw_number(argv[9], COUNT_MAX, usage));
    } else {
        send_unpaced(&values, one);
    }

    load_values_fini(&values);
}

/* ---- consume ------------------------------------------------------------------------------- */

static void consume(char **argv)
{
    /* With its default queue, the library pauses for a second whenever the queue is full. */
    open_client(RD_KAFKA_CONSUMER, argv,
                (const char *[]){"check.crcs", "true", "queued.min.messages", "10000000",
                                 "queued.max.messages.kbytes", "2097151", NULL});

    rd_kafka_queue_t *queue = rd_kafka_queue_new(load.client);
    for (uint64_t i = 0; i < load.partitions; i++) {
        if (rd_kafka_consume_start_queue(load.topic, (int32_t)i, 0, queue) != 0) {
            refused(rd_kafka_err2str(rd_kafka_last_error()));
        }
    }

    for (uint64_t got = 0; got < load.records;) {
        rd_kafka_message_t *messages[AT_ONCE];
        size_t wanted = load.records - got < AT_ONCE ? (size_t)(load.records - got) : AT_ONCE;
        ssize_t count = rd_kafka_consume_batch_queue(queue, POLL_MS, messages, wanted);

        if (got == 0) {
            load.measure_us = cli_now_us();
        }

        for (ssize_t i = 0; i < count; i++, got++) {
            if (messages[i]->err != RD_KAFKA_RESP_ERR_NO_ERROR) {
                refused(rd_kafka_message_errstr(messages[i]));
            }
            load.bytes += messages[i]->len;
            rd_kafka_message_destroy(messages[i]);
        }
    }

    load.last_us = cli_now_us() + 1;
}

int main(int argc, char **argv)
{
    bool produces = argc >= 8 && argc <= 10 && strcmp(argv[1], "produce") == 0;
    if (produces ? argc == 9 && strcmp(argv[8], "one") != 0
                 : argc != 6 || strcmp(argv[1], "consume") != 0) {
        raw_usage(usage);
    }

    load.partitions = raw_number(argv[4], INT32_MAX, usage);
    load.records = raw_number(argv[5], COUNT_MAX, usage);

    if (produces) {
        produce(argc, argv);
    } else {
        consume(argv);
    }

    double seconds = (double)(load.last_us - load.measure_us) / 1e6;
    (void)printf("{\"records\":%" PRIu64 ",\"seconds\":%.6f,\"records_per_s\":%.0f,"
                 "\"mb_per_s\":%.1f,\"ack_us\":",
                 load.records, seconds, (double)load.records / seconds,
                 (double)load.bytes / seconds / 1e6);
    histogram_write_json(&load.ack_us, stdout);
    (void)fputs("}\n", stdout);
    (void)fflush(stdout);
    _Exit(EXIT_SUCCESS); /* an orderly end of the client can take a second */
}
