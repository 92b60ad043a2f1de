/* test_wire.c -- tests the hand-written codecs against protobuf-c, the partitioner against Kafka's,
 * the traits of failures, the timers, adaptive batching, and the wait for a backlog.
 */
#include <sched.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#include "adaptive_batching.h"
#include "huge_pages.h"
#include "internal.h"
#include "producer.h"

/* Results of org.apache.kafka.common.utils.Utils.murmur2, from its own tests. */
static void test_murmur2_is_kafkas(void **state)
{
    static const struct {
        const char *key;
        int32_t hash;
    } vectors[] = {{"21", -973932308},
                   {"foobar", -790332482},
                   {"a-little-bit-long-string", -985981536},
                   {"a-little-bit-longer-string", -1486304829},
                   {"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58897971},
                   {"abc", 479470107}};
    (void)state;

    for (size_t i = 0; i < countof(vectors); i++) {
        assert_int_equal((int32_t)sti_murmur2(vectors[i].key, strlen(vectors[i].key)),
                         vectors[i].hash);
    }

    for (int i = 0; i < 1000; i++) {
        int32_t partition = sti_partition_of_key(&i, sizeof i, 7);
        assert_in_range(partition, 0, 6);
    }
}

static void check_request(const struct client_produce_head *head, const char *topic,
                          int32_t partition, size_t len)
{
    Streamit__V1__ProduceStreamRequest request = STREAMIT__V1__PRODUCE_STREAM_REQUEST__INIT;
    Streamit__V1__ProducePartition part = STREAMIT__V1__PRODUCE_PARTITION__INIT;
    Streamit__V1__ProducePartition *parts[] = {&part};
    uint8_t text[CLIENT_PRODUCE_HEAD_MAX + CLIENT_PRODUCE_PARTITION_MAX];
    uint8_t *batch = malloc(len + 1);

    memset(batch, 0x5a, len);
    request.id = head->id;
    request.answered = head->answered;
    request.acks = (Streamit__V1__Acks)head->acks;
    request.timeout_ms = head->timeout_ms;
    request.replicas_min = head->replicas_min;
    request.replicas_synced_min = head->replicas_synced_min;
    request.transaction = (Streamit__V1__Transaction *)(uintptr_t)head->transaction;
    request.n_partitions = 1;
    request.partitions = parts;
    part.topic = (char *)(uintptr_t)topic;
    part.partition = partition;

    uint8_t id[16] = {[15] = (uint8_t)(len % 2)}; /* zero: the partition has no topic id */
    part.topic_id = (ProtobufCBinaryData){.len = id[15] * sizeof id, .data = id};
    part.batch.data = batch;
    part.batch.len = len;

    size_t packed_len = streamit__v1__produce_stream_request__get_packed_size(&request);
    uint8_t *packed = malloc(packed_len);
    streamit__v1__produce_stream_request__pack(&request, packed);
    size_t head_len = client_encode_produce_head(text, head);
    assert_true(head_len <= CLIENT_PRODUCE_HEAD_MAX);

    head_len += client_encode_produce_partition(text + head_len, topic, partition, id, len);
    assert_int_equal(head_len + len, packed_len);
    assert_memory_equal(text, packed, head_len);

    free(packed);
    free(batch);
}

static void test_produce_request_is_protobuf(void **state)
{
    char longest[250];
    struct client_produce_head head = {.id = 1};
    (void)state;

    memset(longest, 't', 249);
    longest[249] = '\0';
    check_request(&head, "t", 0, 100);

    head = (struct client_produce_head){.id = 300, .answered = 127, .acks = 1, .timeout_ms = 30000};
    check_request(&head, "orders", 3, 61);
    head = (struct client_produce_head){.id = UINT64_MAX,
                                        .answered = UINT64_MAX - 1,
                                        .acks = 2,
                                        .timeout_ms = UINT32_MAX,
                                        .replicas_min = INT32_MAX,
                                        .replicas_synced_min = INT32_MIN};
    check_request(&head, longest, INT32_MAX, 1 << 20);
    check_request(&head, longest, 1, 127);
    check_request(&head, "t", 128, 128);

    Streamit__V1__Transaction transaction = STREAMIT__V1__TRANSACTION__INIT;
    char id[256] = "";
    transaction.id = memset(id, 'i', sizeof id - 1);
    transaction.producer_id = transaction.epoch = -1;
    head.transaction = &transaction;
    check_request(&head, longest, INT32_MAX, 1 << 20);
}

static uint8_t *fetch_message(size_t *len)
{
    Streamit__V1__FetchResponse response = STREAMIT__V1__FETCH_RESPONSE__INIT;
    Streamit__V1__FetchResult part[2] = {STREAMIT__V1__FETCH_RESULT__INIT,
                                         STREAMIT__V1__FETCH_RESULT__INIT};
    Streamit__V1__Error err = STREAMIT__V1__ERROR__INIT;
    Streamit__V1__FetchResult *parts[] = {&part[0], &part[1]};
    static uint8_t batches[] = "batches";
    static char topic[] = "t", message[] = "gone";

    response.n_partitions = 2;
    response.partitions = parts;
    part[0].topic = part[1].topic = topic;
    part[0].partition = 4;
    part[0].high_watermark = 77;
    part[0].log_start = 5;
    part[0].next_offset = 70;
    part[0].batches.data = batches;
    part[0].batches.len = sizeof batches;

    Streamit__V1__AbortedTransaction aborted = STREAMIT__V1__ABORTED_TRANSACTION__INIT;
    Streamit__V1__AbortedTransaction *twice[] = {&aborted, &aborted};
    aborted.producer_id = 300;
    aborted.last_offset = 9;
    part[0].aborted = twice;
    part[0].n_aborted = 2;
    part[1].partition = 5;
    part[1].high_watermark = -1;
    err.code = STREAMIT__V1__ERROR_CODE__OFFSET_OUT_OF_RANGE;
    err.message = message;
    part[1].error = &err;
    *len = streamit__v1__fetch_response__get_packed_size(&response);

    uint8_t *data = malloc(*len);
    streamit__v1__fetch_response__pack(&response, data);
    return data;
}

/* Lay a message out over slices of `piece` bytes. */
static size_t scatter(const uint8_t *data, size_t len, size_t piece, grpc_slice *out)
{
    size_t count = 0;
    for (size_t pos = 0; pos < len; pos += piece) {
        size_t n = len - pos < piece ? len - pos : piece;
        out[count++] = grpc_slice_from_copied_buffer((const char *)data + pos, n);
    }
    return count;
}

static void unref(grpc_slice *slices, size_t count)
{
    while (count > 0) {
        grpc_slice_unref(slices[--count]);
    }
}

struct seen {
    int parts;
    size_t bytes;
};

static void partition_check(void *arg, struct client_fetch_partition *part)
{
    struct seen *seen = arg;
    char batches[8];

    assert_string_equal(part->topic, "t");
    assert_int_equal(part->partition, 4 + seen->parts);

    if (seen->parts++ == 0) {
        assert_false(part->has_error);
        assert_int_equal(part->high_watermark, 77);
        assert_int_equal(part->log_start, 5);
        assert_int_equal(part->batches.left, 8);

        struct sti_aborted aborted[2];
        assert_int_equal(part->aborted_count, 2);
        client_decode_aborted(part, aborted);
        assert_memory_equal(&aborted[1], (&(struct sti_aborted){300, 0, 9}), sizeof *aborted);

        struct sti_slice pieces[8];
        struct client_cursor behind = part->batches;
        size_t at = 0, count = client_cursor_take(&behind, 8, pieces);
        for (size_t i = 0; i < count; i++) {
            assert_memory_equal(pieces[i].data, &"batches"[at], pieces[i].len);
            at += pieces[i].len;
        }

        assert_int_equal(at, 8);
        assert_int_equal(behind.left, 0);
        assert_int_equal(client_cursor_take(&behind, 1, pieces), 0);
        assert_true(client_cursor_copy(&part->batches, batches, 8));
        assert_string_equal(batches, "batches");
        assert_false(client_cursor_skip(&part->batches, 1));
    } else {
        assert_true(part->has_error);
        assert_int_equal(part->failure.err.code, STI_E_OFFSET_OUT_OF_RANGE);
        assert_string_equal(part->failure.err.msg, "gone");
        assert_int_equal(part->batches.left, 0);
    }
}

static void test_fetch_response_is_read(void **state)
{
    size_t len;
    (void)state;
    uint8_t *data = fetch_message(&len);
    grpc_slice *slices = calloc(len, sizeof *slices);

    for (size_t piece = 1; piece <= len; piece++) {
        struct seen seen = {0};
        size_t count = scatter(data, len, piece, slices);
        assert_true(client_decode_fetch(client_cursor_make(slices, count), partition_check, &seen));
        assert_int_equal(seen.parts, 2);
        unref(slices, count);
    }

    free(slices);
    free(data);
}

static void partition_touch(void *arg, struct client_fetch_partition *part)
{
    struct seen *seen = arg;

    seen->parts++;
    seen->bytes += part->batches.left;

    while (part->batches.left > 0) {
        uint8_t byte;
        assert_true(client_cursor_copy(&part->batches, &byte, 1));
    }
}

/* The decoder accepts or refuses every truncated or changed message, and never reads past its end.
 */
static void test_fetch_response_survives_corruption(void **state)
{
    grpc_slice slices[64];
    size_t len, refused = 0, whole = 0;
    (void)state;
    uint8_t *data = fetch_message(&len);

    for (size_t cut = 1; cut < len; cut++) {
        struct seen seen = {0};
        size_t count = scatter(data, cut, 7, slices);
        refused +=
            client_decode_fetch(client_cursor_make(slices, count), partition_touch, &seen) ? 0 : 1;
        whole += seen.parts == 2 ? 1 : 0;
        unref(slices, count);
    }

    assert_int_equal(refused, len - 2); /* a message that ends between partitions is valid */
    assert_int_equal(whole, 0);

    for (size_t i = 0; i < len * 256; i++) {
        struct seen seen = {0};
        uint8_t *copy = malloc(len);
        memcpy(copy, data, len);
        copy[i / 256] = (uint8_t)i;

        size_t count = scatter(copy, len, 5 + i % 9, slices);
        free(copy);
        (void)client_decode_fetch(client_cursor_make(slices, count), partition_touch, &seen);
        assert_true(seen.bytes <= len);
        unref(slices, count);
    }

    free(data);
}

static void test_only_known_failures_are_repeated(void **state)
{
    (void)state;

    assert_true(client_may_retry(sti_status_traits(STI_E_THROTTLED), false));
    assert_true(client_may_retry(sti_status_traits(STI_E_UNAVAILABLE), false));
    assert_true(client_may_retry(sti_status_traits(STI_E_NOT_LEADER), false));
    assert_false(client_may_retry(sti_status_traits(STI_E_CONNECTION_LOST), false));
    assert_true(client_may_retry(sti_status_traits(STI_E_CONNECTION_LOST), true));
    assert_false(client_may_retry(sti_status_traits(STI_E_TIMED_OUT), false));
    assert_false(client_may_retry(sti_status_traits(STI_E_DISK_FULL), true));
    assert_false(client_may_retry(sti_status_traits(STI_E_UNKNOWN_TOPIC), true));
}

static void test_statuses_become_codes(void **state)
{
    struct client_failure failure;
    uint8_t trailer[64];
    Streamit__V1__Error error = STREAMIT__V1__ERROR__INIT;
    static char message[] = "slow down";
    (void)state;

    client_failure_from_status(&failure, "h:1", GRPC_STATUS_UNAVAILABLE, "Socket closed", 13, NULL,
                               0);
    assert_int_equal(failure.err.code, STI_E_CONNECTION_LOST);
    assert_string_equal(failure.err.msg, "h:1: Socket closed");

    client_failure_from_status(&failure, "h:1", GRPC_STATUS_DEADLINE_EXCEEDED, "", 0, NULL, 0);
    assert_int_equal(failure.err.code, STI_E_TIMED_OUT);
    error.code = STREAMIT__V1__ERROR_CODE__THROTTLED;
    error.message = message;
    error.retriable = 1;
    error.retry_after_ms = 40;

    size_t len = streamit__v1__error__pack(&error, trailer);
    client_failure_from_status(&failure, "h:1", GRPC_STATUS_UNAVAILABLE, "x", 1, trailer, len);
    assert_int_equal(failure.err.code, STI_E_THROTTLED);
    assert_int_equal(failure.retry_after_ms, 40);
    assert_true(client_may_retry(failure.err.traits, false));

    client_failure_from_status(&failure, "h:1", GRPC_STATUS_INTERNAL, "x", 1, trailer, 3);
    assert_int_equal(failure.err.code, STI_E_INTERNAL);
}

/* ---- timers ---- */

struct test_timer {
    struct client_timer timer;
    _Atomic bool cancelled;
    _Atomic int fired;
};

static uint64_t fired_latest;

static void timer_fire(struct client_timer *timer, bool cancelled)
{
    struct test_timer *t = STI_CONTAINER_OF(timer, struct test_timer, timer);

    if (!cancelled) {
        assert_true(timer->due_us >= fired_latest);
        fired_latest = timer->due_us;
    }

    t->cancelled = cancelled;
    t->fired++;
}

/* Cancelled timers fire on the poll thread. This thread fires the others, which are far in the
 * future. */
static void test_timers_fire_in_order(void **state)
{
    enum { COUNT = 500 };
    struct sti_client_config config;
    struct sti_client *client;
    struct test_timer *timers = calloc(COUNT, sizeof *timers);
    uint64_t seed = 88172645463325252u, now = client_now_us();
    (void)state;
    sti_client_config_init(&config);
    config.metadata_refresh_ms = 0;
    assert_int_equal(sti_client_new(&client, &config, NULL), STI_OK);

    for (int round = 0; round < 20; round++) {
        fired_latest = 0;
        for (int i = 0; i < COUNT; i++) {
            seed = seed * 6364136223846793005u + 1442695040888963407u;
            timers[i] = (struct test_timer){.timer.fire = timer_fire};
            /* An hour away, so that the poll thread leaves them alone. */
            client_timer_start(client, &timers[i].timer, now + 3600000000u + (seed >> 40));
        }

        for (int i = 0; i < COUNT; i += 3) {
            client_timer_cancel(client, &timers[i].timer);
        }

        for (int i = 0; i < COUNT; i += 3) {
            while (timers[i].fired == 0) {
                usleep(100);
            }
        }

        uint64_t due = 0;
        for (int i = 0; i < COUNT; i++) {
            due =
                timers[i].fired == 0 && timers[i].timer.due_us > due ? timers[i].timer.due_us : due;
        }

        for (int i = 0; i < COUNT; i++) {
            assert_int_equal(timers[i].fired, i % 3 == 0 ? 1 : 0);
            assert_int_equal(timers[i].cancelled, i % 3 == 0);
        }

        (void)client_timers_fire(client, due);
        for (int i = 0; i < COUNT; i++) {
            assert_int_equal(timers[i].fired, 1);
        }
    }

    sti_client_free(client);
    free(timers);
}

static void test_backoff_grows_and_stays_in_bounds(void **state)
{
    struct sti_client client = {.config = {.backoff_min_ms = 20, .backoff_max_ms = 1000}};
    (void)state;

    for (uint32_t failures = 0; failures < 40; failures++) {
        uint64_t whole = failures < 6 ? 20000u << failures : 1000000u;
        for (int i = 0; i < 100; i++) {
            uint64_t wait = client_backoff_us(&client, failures, 0);
            assert_in_range(wait, whole / 2, whole);
            wait = client_backoff_us(&client, failures, 5000);
            assert_in_range(wait, 5000000, 5000000 + 5000000 / 8);
        }
    }
}

/* Send records at a fixed distance, and return how many of them release a request. */
static int pace_stream(struct pace *pace, uint64_t *now, int count, uint64_t gap_us, uint64_t bytes,
                       bool in_flight)
{
    int requests = 0;
    for (int i = 0; i < count; i++) {
        *now += gap_us;
        requests += pace_holds(pace, *now, bytes, in_flight) ? 0 : 1;
    }
    return requests;
}

static void test_only_a_steady_stream_is_held(void **state)
{
    struct pace pace = {0};
    uint64_t now = 1000000;
    (void)state;

    assert_int_equal(pace_stream(&pace, &now, 1000, 50, 100, false), 1000); /* one at a time */
    assert_int_equal(pace_stream(&pace, &now, 1000, 2 * PACE_US, 100, true), 1000);
    assert_int_equal(pace_stream(&pace, &now, PACE_STREAK_MIN, 1, 100, true), PACE_STREAK_MIN);
    assert_int_equal(pace_stream(&pace, &now, 1000, PACE_US / 10, 100, false), 100);
    assert_int_equal(pace_stream(&pace, &now, 1000, 1, PACE_BYTES / 4, true), 250);
    assert_int_equal(pace_stream(&pace, &now, 1, 2 * PACE_US, 100, true), 1); /* after a pause */
    assert_int_equal(pace_stream(&pace, &now, 5, 1, 100, true), 5);
}

/* An application that waits for its reports sends nothing while its records are held. */
static void test_holding_in_vain_becomes_rare(void **state)
{
    struct pace pace = {0};
    uint64_t now = 1000000;
    int misses = 0;
    (void)state;

    for (int i = 0; i < 10 * PACE_STREAK_MAX; i++) {
        if (pace_stream(&pace, &now, 1, 50, 100, true) == 0) {
            now = pace_pause_us(&pace);
            pace_missed(&pace);
            misses++;
        }
    }

    assert_in_range(misses, 10, 14);
    (void)pace_stream(&pace, &now, 2 * PACE_STREAK_MAX, 50, 100, true); /* it no longer waits */
    assert_int_equal(pace.penalty, 0);
}

static void test_a_backlog_waits_only_for_a_server_that_stores(void **state)
{
    enum { MIB = 1 << 20, STALL_US = 50000 };
    struct sti_producer producer = {.client = NULL};
    struct sti_producer_topic topic = {.producer = &producer};
    struct batch queued = {.first_us = 1000};
    struct partition part = {.topic = &topic, .queue = {&queued, &queued}, .load = 5 * MIB};
    struct pstream stream = {.progress_us = 7000};
    (void)state;
    sti_producer_config_init(&producer.config);
    list_push_back(&producer.unreported, &queued.node);
    assert_int_equal(producer_backlog_due_us(&part, MIB), 0);

    part.load++;
    assert_int_equal(producer_backlog_due_us(&part, MIB), 1000 + STALL_US); /* not connected */
    part.stream = &stream;
    assert_int_equal(producer_backlog_due_us(&part, MIB), 7000 + STALL_US);

    producer.config.window_bytes = 64 * MIB; /* a larger window takes a larger burst */
    assert_int_equal(producer_backlog_due_us(&part, MIB), 0);
    part.load = 20 * MIB;
    assert_int_equal(producer_backlog_due_us(&part, MIB), 7000 + STALL_US);

    part.queue.head = NULL; /* large records, all in flight */
    assert_int_equal(producer_backlog_due_us(&part, MIB), 0);
}

/* A producer with one partition that sends nothing. Each record fills a batch, and two records are
 * a backlog. The server counts as active for an hour, so no wait ends by itself. */
struct backlog {
    struct sti_client client;
    struct client_topic cached;
    struct sti_producer producer;
    struct sti_producer_topic topic;
    struct partition part, *parts;
    struct pstream stream;
    struct batch_list reported;
    pthread_t sender;
    uint32_t flags;
    atomic_int status; /* of the send; SENDING until it has returned */
};

enum { SENDING = 1, RECORD_BYTES = 1000, HOUR_MS = 3600000 };

static int backlog_setup(void **state)
{
    struct backlog *b = *state = calloc(1, sizeof *b);

    assert_non_null(b);
    b->producer = (struct sti_producer){.client = &b->client, .expiry_armed = true};
    sti_producer_config_init(&b->producer.config);
    b->producer.config.batch_bytes = 1;
    b->producer.config.window_bytes = 12 * (uint64_t)RECORD_BYTES;
    pthread_mutex_init(&b->producer.mu, NULL);
    client_cond_init(&b->producer.changed);
    b->parts = &b->part;
    b->topic.producer = &b->producer;
    b->topic.topic = &b->cached;
    b->topic.parts = &b->parts;
    b->topic.usable = 1;
    b->topic.sticky = -1;
    b->topic.message_bytes_max = 1 << 20;
    b->part = (struct partition){.topic = &b->topic, .stream = &b->stream, .backing_off = true};
    b->stream.progress_us = client_due_us(HOUR_MS);
    return 0;
}

static void batches_free(struct batch *batch)
{
    for (struct batch *next; batch != NULL; batch = next) {
        next = batch->next;
        sti_batch_builder_free(batch->builder);
        block_free(batch->block);
        free(batch->opaques);
        free(batch);
    }
}

static int backlog_teardown(void **state)
{
    struct backlog *b = *state;

    batches_free(b->part.open);
    batches_free(b->part.queue.head);
    batches_free(b->reported.head);
    block_free(b->producer.spare_block);
    pthread_cond_destroy(&b->producer.changed);
    pthread_mutex_destroy(&b->producer.mu);
    free(b);
    return 0;
}

static void *sender_main(void *arg)
{
    static const uint8_t value[RECORD_BYTES];
    struct backlog *b = arg;
    struct sti_producer_record record = {
        .value = value, .value_len = sizeof value, .flags = b->flags};

    atomic_store(&b->status, sti_producer_send(&b->topic, &record, NULL));
    return NULL;
}

static void expect_send_returns(struct backlog *b, int status)
{
    assert_int_equal(pthread_join(b->sender, NULL), 0);
    assert_int_equal(atomic_load(&b->status), status);
}

/* Send a record on another thread. If the send waits, expect_send_returns must follow. */
static bool send_waits(struct backlog *b, uint32_t flags)
{
    b->flags = flags;
    atomic_store(&b->status, SENDING);
    assert_int_equal(pthread_create(&b->sender, NULL, sender_main, b), 0);

    while (atomic_load(&b->status) == SENDING) {
        pthread_mutex_lock(&b->producer.mu);
        bool waits = b->producer.waiting > 0;
        pthread_mutex_unlock(&b->producer.mu);
        if (waits) {
            return true;
        }
        (void)sched_yield();
    }

    expect_send_returns(b, STI_OK);
    return false;
}

static void test_large_batches_share_huge_pages(void **state)
{
    static const uint8_t value[BLOCK_BYTES + 1];
    static const size_t lens[] = {BLOCK_BYTES / 2, BLOCK_BYTES / 2, 1, sizeof value, 1};
    const uint8_t *blocks[countof(lens)];
    struct backlog *b = *state;

    b->producer.config.window_bytes = 8 * (uint64_t)BLOCK_BYTES;
    for (size_t i = 0; i < countof(lens); i++) {
        struct sti_producer_record record = {
            .value = value, .value_len = lens[i], .flags = STI_SEND_NO_WAIT};
        assert_int_equal(sti_producer_send(&b->topic, &record, NULL), STI_OK);
        blocks[i] = b->part.open->block;
    }

    assert_null(blocks[0]);
    assert_ptr_equal(b->part.queue.head->next->data, blocks[1]);
    assert_int_equal((uintptr_t)blocks[1] % (2 * (size_t)BLOCK_BYTES), 0);
    assert_ptr_equal(blocks[2], blocks[1] + BLOCK_BYTES);
    assert_null(blocks[3]); /* after a small batch */
    assert_null(blocks[4]); /* after a batch that exceeds a block */
}

static void test_small_batches_get_few_huge_pages(void **state)
{
    struct backlog *b = *state;
    const struct sti_producer_record record = {.flags = STI_SEND_NO_WAIT};

    b->producer.config.window_bytes = 2 * (uint64_t)BLOCK_BYTES;
    for (int i = 0; i < 6; i++) { /* as in six partitions whose last batches were large */
        b->part.fills_blocks = true;
        assert_int_equal(sti_producer_send(&b->topic, &record, NULL), STI_OK);
        assert_int_equal(b->part.open->block != NULL, i < 4);
        batch_list_push(&b->reported, producer_open_take(&b->part));
    }
}

static void report_oldest(struct backlog *b)
{
    pthread_mutex_lock(&b->producer.mu);
    struct batch *batch = producer_take(&b->part);
    batch_list_push(&b->reported, batch);
    producer_batch_report(batch, NULL, NULL);
    pthread_mutex_unlock(&b->producer.mu);
}

static void test_a_send_waits_until_a_report_or_a_close(void **state)
{
    struct backlog *b = *state;
    assert_false(send_waits(b, 0));
    assert_false(send_waits(b, 0));
    assert_true(send_waits(b, 0));
    report_oldest(b);
    expect_send_returns(b, STI_OK);

    assert_false(send_waits(b, STI_SEND_NO_WAIT));
    assert_true(send_waits(b, 0));
    pthread_mutex_lock(&b->producer.mu);
    b->producer.closing = true;
    pthread_cond_broadcast(&b->producer.changed);
    pthread_mutex_unlock(&b->producer.mu);
    expect_send_returns(b, STI_E_CANCELLED);
}

static void test_a_partition_that_stalls_alone_delays_one_send(void **state)
{
    struct backlog *b = *state;
    assert_false(send_waits(b, 0));
    assert_false(send_waits(b, 0));
    b->part.queue.head->first_us = b->stream.progress_us = 0; /* this wait has already ended */
    assert_false(send_waits(b, 0));
    b->stream.progress_us =
        client_due_us(HOUR_MS); /* the server stores batches of other partitions */
    assert_false(send_waits(b, 0));

    report_oldest(b); /* the stall is over */
    assert_true(send_waits(b, 0));
    for (int i = 0; i < 2; i++) {
        report_oldest(b);
    }
    expect_send_returns(b, STI_OK);
}

static void check_address(const char *in, const char *out)
{
    char *got = client_address_normalise(in, strlen(in));

    if (out == NULL) {
        assert_null(got);
    } else {
        assert_non_null(got);
        assert_string_equal(got, out);
    }
    free(got);
}

static void test_addresses(void **state)
{
    (void)state;

    check_address("localhost", "localhost:8080");
    check_address(" h:1 ", "h:1");
    check_address("[::1]:9", "[::1]:9");
    check_address("[::1]", "[::1]:8080");
    check_address("", NULL);
    check_address(":80", NULL);
    check_address("h:", NULL);
    check_address("h:x", NULL);
    check_address("h:65536", NULL);
    check_address("[::1", NULL);
    check_address("[::1]9", NULL);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_murmur2_is_kafkas),
        cmocka_unit_test(test_produce_request_is_protobuf),
        cmocka_unit_test(test_fetch_response_is_read),
        cmocka_unit_test(test_fetch_response_survives_corruption),
        cmocka_unit_test(test_only_known_failures_are_repeated),
        cmocka_unit_test(test_statuses_become_codes),
        cmocka_unit_test(test_timers_fire_in_order),
        cmocka_unit_test(test_backoff_grows_and_stays_in_bounds),
        cmocka_unit_test(test_only_a_steady_stream_is_held),
        cmocka_unit_test(test_holding_in_vain_becomes_rare),
        cmocka_unit_test(test_a_backlog_waits_only_for_a_server_that_stores),
        cmocka_unit_test_setup_teardown(test_a_send_waits_until_a_report_or_a_close, backlog_setup,
                                        backlog_teardown),
        cmocka_unit_test_setup_teardown(test_a_partition_that_stalls_alone_delays_one_send,
                                        backlog_setup, backlog_teardown),
        cmocka_unit_test_setup_teardown(test_large_batches_share_huge_pages, backlog_setup,
                                        backlog_teardown),
        cmocka_unit_test_setup_teardown(test_small_batches_get_few_huge_pages, backlog_setup,
                                        backlog_teardown),
        cmocka_unit_test(test_addresses),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
