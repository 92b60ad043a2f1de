/* test_dead_letters.c -- the dead letters of group "g" for partition 0 of "t", in the topic
 * "dead". */
#include <time.h>

#include "broker/catalog/group_config.h"
#include "broker/gateway/forward.h"
#include "broker/queues/dead_letter.h"
#include "group_settings_fixture.h"
#include "lib/base/cursor.h"

#define REJECTED   "rejected by a worker"
#define NOT_COPIED REJECTED "; the record was not copied, because it "

static struct queue_dead_letters call;
static struct flag done;

static void set(struct fixture *fix, const struct sti_request *client, const char *key,
                const char *value)
{
    struct settings_call s;
    settings_init(&s, client, "g", key, value);
    assert_int_equal(settings_run(fix, &s), STI_OK);
}

/* Start a standalone node on which Eve has set up dead letters. */
static struct fixture *start(void **state, const char *message_bytes_max)
{
    struct fixture *fix = *state;

    fix_start(fix);
    assert_int_equal(fix_create(fix, "t", 1, TOPIC_CONFIG_DEAD_LETTERS, "true"), STI_OK);
    assert_int_equal(fix_create(fix, "dead", 1, "max.message.bytes", message_bytes_max), STI_OK);

    set(fix, &eve, DEAD_TOPIC, "dead");
    return fix;
}

/* Append the batch of a builder to "t", and free the builder. */
static void produce_built(struct fixture *fix, struct sti_batch_builder *builder)
{
    struct produce_call p;
    const uint8_t *data;
    size_t len;

    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
    produce_init(&p, STI_ACKS_QUORUM);
    produce_add(&p, "t", 0, 1, 1, 0);
    p.slices[0] = sti_slice_borrow(data, len);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);
    produce_fini(&p);
    sti_batch_builder_free(builder);
}

/* Append a batch to "t". Its keys are a, b, c and so on, and its values are zeros. */
static void produce(struct fixture *fix, int codec, int count, size_t value_len)
{
    struct sti_batch_builder *builder;
    char *value = calloc(1, value_len);

    assert_int_equal(sti_batch_builder_new(&builder, codec, 0, NULL), STI_OK);
    for (int i = 0; i < count; i++) {
        char key = (char)('a' + i);
        assert_int_equal(sti_batch_builder_append(builder, sti_now_ms(&fix->host), &key, 1, value,
                                                  value_len, NULL, 0, NULL),
                         STI_OK);
    }

    produce_built(fix, builder);
    free(value);
}

static void on_done(struct queue_dead_letters *ended)
{
    (void)ended;
    flag_raise(&done);
}

static void write_begin(struct fixture *fix, const struct group_queue_range *ranges, uint32_t count)
{
    call = (struct queue_dead_letters){
        .group = "g", .topic = "t", .ranges = ranges, .range_count = count, .done = on_done};
    done = (struct flag){0};
    queue_dead_letters_write(fix->self, &call);
}

/* Make one call for rejected records. @return its status */
static int reject(struct fixture *fix, int64_t first, int64_t last)
{
    static struct group_queue_range range;
    range = (struct group_queue_range){first, last, 1, GROUP_QUEUE_REJECTED};
    write_begin(fix, &range, 1);
    flag_wait(&done, 1);
    return call.status;
}

static void reject_all(struct fixture *fix, int64_t first, int64_t last)
{
    for (; first <= last; first = call.end) {
        assert_int_equal(reject(fix, first, last), STI_OK);
        assert_true(call.written > 0 && call.written == call.end - first);
    }
}

/* The key of a dead letter, the length of its value, and the values of its headers. */
static const char *letter(struct fixture *fix, int64_t offset)
{
    static char text[400];
    struct sti_batch_iter records = {0};
    struct sti_record record;
    struct fetch_call f;
    const char *name;
    uint32_t name_len;
    int64_t value_len;

    fetch_init(&f, 0);
    fetch_add(&f, "dead", 0, offset);
    fetch_send(fix, &f);
    fetch_wait(&f);
    assert_int_equal(
        sti_batch_iter_init_slices(&records, f.rows[0].slices, f.rows[0].slice_count, 0, NULL),
        STI_OK);

    do {
        assert_int_equal(sti_batch_iter_next(&records, &record, NULL), STI_OK);
    } while (record.offset < offset);

    int len = snprintf(text, sizeof text, "%c %u", record.key == NULL ? '-' : record.key[0],
                       record.value_len);
    const uint8_t *at = record.headers, *end = at + record.headers_len, *value;
    while (sti_record_header_next(&at, end, &name, &name_len, &value, &value_len) == STI_OK) {
        len += snprintf(text + len, sizeof text - (size_t)len, " %.*s", (int)value_len, value);
    }

    sti_batch_iter_fini(&records);
    fetch_fini(&f);
    return text;
}

static void test_ranges(void **state)
{
    static const struct group_queue_range ranges[] = {{1, 2, 3, GROUP_QUEUE_REJECTED},
                                                      {5, 5, 7, GROUP_QUEUE_EXHAUSTED}};
    struct fixture *fix = start(state, "1M");

    produce(fix, STI_CODEC_GZIP, 3, 10);
    produce(fix, STI_CODEC_NONE, 1, 20);
    produce(fix, STI_CODEC_ZSTD, 3, 30);
    fix_clock_stop(); /* so that one turn is enough */
    write_begin(fix, ranges, 2);
    flag_wait(&done, 1);
    fix_clock_resume();
    assert_true(call.status == STI_OK && call.end == 6 && call.written == 3 && call.dropped == 0);
    assert_string_equal(letter(fix, 0), "b 10 t 0 1 g 3 " REJECTED);
    assert_string_equal(letter(fix, 1), "c 10 t 0 2 g 3 " REJECTED);
    assert_string_equal(letter(fix, 2), "b 30 t 0 5 g 7 share.delivery.count.limit was reached");

    set(fix, &eve, COPIES, "false");
    assert_int_equal(reject(fix, 0, 4999), STI_OK);
    assert_int_equal(call.end, 1000);
    assert_string_equal(letter(fix, 1002), "- 0 t 0 999 g 1 " REJECTED);

    set(fix, &eve, DEAD_TOPIC, NULL);
    write_begin(fix, ranges, 2);
    assert_true(call.status == STI_OK && call.end == 6 && call.written == 0 && call.dropped == 3);
}

static void test_waits_for_the_replicas(void **state)
{
    static const struct group_queue_range range = {0, 0, 1, GROUP_QUEUE_REJECTED};
    struct fixture *fix = start(state, "1M");

    produce(fix, STI_CODEC_NONE, 1, 10);
    FAKE_SET(fix->fr, hold, true);
    write_begin(fix, &range, 1);
    fake_storage_wait(fix->fs, &fix->fs->appends, 2);
    fix_settle(fix, "dead", 0);
    assert_int_equal(flag_get(&done), 0);

    FAKE_SET(fix->fr, hold, false);
    fake_replication_release(fix->fr);
    flag_wait(&done, 1);
    assert_int_equal(call.status, STI_OK);
}

static void test_headers_are_copied(void **state)
{
    static const char large[1000];
    static const struct sti_record_header headers[] = {{"type", "refund", 4, 6},
                                                       {"__dlq.errors.topic", "forged", 18, 6},
                                                       {"type", "", 4, 0},
                                                       {"large", large, 5, sizeof large}};
    struct fixture *fix = start(state, "1k");
    struct sti_batch_builder *builder;

    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    for (size_t count = 3; count <= 4; count++) {
        assert_int_equal(sti_batch_builder_append(builder, sti_now_ms(&fix->host), NULL, 0, NULL, 0,
                                                  headers, count, NULL),
                         STI_OK);
    }
    produce_built(fix, builder);

    reject_all(fix, 0, 1);
    assert_string_equal(letter(fix, 0), "- 0 refund  t 0 0 g 1 " REJECTED);
    assert_says(letter(fix, 1), "- 0 t 0 1 g 1 " NOT_COPIED "exceeds max.message.bytes");
}

static void test_a_single_replica_is_synced(void **state)
{
    struct fixture *fix = start(state, "1M");
    struct broker_partition *part;
    produce(fix, STI_CODEC_NONE, 1, 10);
    FAKE_SET(fix->fs, auto_sync, false);

    reject_all(fix, 0, 0);
    assert_int_equal(broker_lookup(fix->self, "dead", (uint8_t[16]){0}, 0, &part, NULL), STI_OK);
    int64_t synced_end = atomic_load(&part->offsets.synced_end);
    broker_partition_unref(part);
    assert_int_equal(synced_end, 1);
}

static void test_sizes(void **state)
{
    struct fixture *fix = start(state, "1k");

    produce(fix, STI_CODEC_NONE, 2, 500);
    produce(fix, STI_CODEC_NONE, 1, 900);
    produce(fix, STI_CODEC_LZ4, 12, 1500000); /* it needs the queue for large batches */
    reject_all(fix, 0, 2);
    assert_true(call.oversized_count == 1 && call.oversized[0] == 2);
    assert_string_equal(letter(fix, 1), "b 500 t 0 1 g 1 " REJECTED);
    assert_says(letter(fix, 2), "- 0 t 0 2 g 1 " NOT_COPIED "exceeds max.message.bytes");
    assert_int_equal(fix_alter(fix, "dead", -1, "max.message.bytes", "4M"), STI_OK);
    assert_int_equal(reject(fix, 13, 14), STI_OK);
    assert_int_equal(call.end, 14);
    assert_string_equal(letter(fix, 3), "k 1500000 t 0 13 g 1 " REJECTED);
}

static void test_unreadable_records(void **state)
{
    struct fixture *fix = start(state, "1M");
    struct fetch_call f;

    for (int i = 0; i < 3; i++) {
        produce(fix, STI_CODEC_NONE, 2, 10);
    }

    fake_storage_move_start(fix->fs, "t", 0, 2);
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 2);
    fetch_send(fix, &f);
    fetch_wait(&f);
    ((uint8_t *)(uintptr_t)f.rows[0].slices[0].data)[STI_BATCH_HEADER_LEN + 10] ^=
        1; /* in the log */
    fetch_fini(&f);
    reject_all(fix, 0, 4);
    assert_says(letter(fix, 1), "- 0 t 0 1 g 1 " NOT_COPIED "is no longer in the log");
    assert_says(letter(fix, 3), "- 0 t 0 3 g 1 " NOT_COPIED "is corrupted");
    assert_string_equal(letter(fix, 4), "a 10 t 0 4 g 1 " REJECTED);
    assert_int_equal(reject(fix, 6, 6), STI_E_UNAVAILABLE);

    FAKE_SET(fix->fs, read_status, STI_E_IO);
    assert_int_equal(reject(fix, 5, 5), STI_E_IO);
    FAKE_SET(fix->fs, read_status, STI_E_DATA_LOSS);
    assert_int_equal(reject(fix, 5, 5), STI_OK);

    FAKE_SET(fix->fs, read_status, STI_OK);
    assert_says(letter(fix, 5), "- 0 t 0 5 g 1 " NOT_COPIED "is corrupted");
}

/* A mirror can append the batch that compaction leaves in place of records. */
static void test_compacted_records(void **state)
{
    struct fixture *fix = start(state, "1M");
    struct produce_call p;
    uint8_t gap[STI_BATCH_HEADER_LEN];

    assert_int_equal(fix_alter(fix, "t", -1, "append.mode", "mirror"), STI_OK);
    sti_batch_gap(gap, 0, 1, -1);
    produce_init(&p, STI_ACKS_QUORUM);
    produce_add(&p, "t", 0, 1, 1, 0);
    p.slices[0] = sti_slice_borrow(gap, sizeof gap);
    p.rows[0].flags = STI_PRODUCE_CONDITIONAL | STI_PRODUCE_KEEP_OFFSETS;
    produce_send(fix, &p);
    produce_wait(&p);
    produce_fini(&p);
    reject_all(fix, 0, 1);
    assert_says(letter(fix, 1), "- 0 t 0 1 g 1 " NOT_COPIED "is no longer in the log");
}

static void assert_refused(struct fixture *fix, int status, const char *text)
{
    assert_int_equal(reject(fix, 0, 0), status);
    assert_int_equal(call.written + call.dropped, 0);
    assert_says(call.err.msg, text);
}

static void test_unsuitable_topics(void **state)
{
    struct fixture *fix = start(state, "1M");

    produce(fix, STI_CODEC_NONE, 1, 10);
    assert_int_equal(fix_alter(fix, "dead", -1, "append.mode", "conditional"), STI_OK);
    assert_refused(fix, STI_E_INVALID_ARGUMENT, "without a validator or append.mode");
    fake_storage_allow_compacted(fix->fs);
    assert_int_equal(fix_alter(fix, "dead", -1, "cleanup.policy", "compact"), STI_OK);
    assert_refused(fix, STI_E_CONFIG, "set cleanup.policy=delete");

    set(fix, &eve, DEAD_TOPIC, "t");
    assert_refused(fix, STI_E_CONFIG, "the group reads this topic");
    set(fix, &eve, DEAD_TOPIC, "new");
    fix->conf.topics.auto_create_topics = false;
    assert_refused(fix, STI_E_UNKNOWN_TOPIC, "topic new: it does not exist; create it");

    fix->conf.topics.auto_create_topics = true;
    fix->conf.topics.auto_create_kafka_only = false;
    denied_to_eve = STI_OP_CREATE;
    assert_refused(fix, STI_E_UNKNOWN_TOPIC, "create it");

    denied_to_eve = -1;
    assert_refused(fix, STI_E_UNAVAILABLE, "is being created");
    fix_wait_idle(fix);
    assert_int_equal(reject(fix, 0, 0), STI_OK);
}

static void test_rights_and_quota(void **state)
{
    static const struct quota_rule rule = {.principal = "User:eve", .rate[QUOTA_PRODUCE_BYTES] = 1};
    static const void *rules[] = {&rule};
    struct fixture *fix = *state;

    fix->conf.limits.quota.rules = (struct sti_option_rows){.count = 1, .rows = rules};
    set(start(state, "1M"), &eve, COPIES, "false");
    denied_to_eve = STI_OP_READ;
    assert_refused(fix, STI_E_PERMISSION_DENIED, "User:eve may not read");

    denied_to_eve = STI_OP_WRITE;
    assert_refused(fix, STI_E_PERMISSION_DENIED, "User:eve may not write");
    denied_to_eve = -1;
    assert_int_equal(reject(fix, 0, 0), STI_OK);
    assert_refused(fix, STI_E_THROTTLED, "over its quota");

    set(fix, &root, DEAD_TOPIC, "dead");
    assert_int_equal(reject(fix, 0, 0), STI_OK);
}

/* ---- other nodes ---------------------------------------------------------------------------- */

/* The last call to the second node, which takes requests of up to 1,000 bytes. */
static struct {
    const struct sti_host *host;
    struct sti_task task;
    struct sti_peer_call *call;
    uint8_t bytes[4096];
    size_t len;
} sent;

static void second_responds(struct sti_task *task)
{
    static const uint8_t success[51];
    static struct sti_slice response;
    (void)task;

    response = sti_slice_borrow(success, sizeof success);
    sent.call->response = &response;
    sent.call->response_count = 1;
    sent.call->done(sent.call, sent.len > 1000 ? STI_E_MESSAGE_TOO_LARGE : STI_OK, NULL);
}

static int on_peer_call(struct sti_peer_connection *connection, struct sti_peer_call *peer_call,
                        struct sti_err *err)
{
    struct cursor in = cursor_of_slices(peer_call->request, peer_call->request_count);
    (void)connection;

    if (strcmp(peer_call->method, "gateway") != 0 || in.left > sizeof sent.bytes) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "not connected");
    }

    sent.call = peer_call;
    sent.len = in.left;
    sent.task.run = second_responds;
    (void)cursor_copy(&in, sent.bytes, in.left);
    sent.host->post(sent.host->ctx, &sent.task);
    return STI_OK;
}

static void on_respond(struct sti_peer_incoming *incoming, int status, const struct sti_err *err,
                       const struct sti_slice *response, uint32_t count)
{
    struct cursor in = cursor_of_slices(response, count);
    (void)err;
    *(int *)incoming->user = status == STI_OK ? (int32_t)cursor_get32(&in) : status;
    flag_raise(&done);
}

/* Let this node serve the first `len` bytes of the last request, in two slices. */
static int serve(struct fixture *fix, size_t len)
{
    const struct sti_slice slices[] = {sti_slice_borrow(sent.bytes, len / 2),
                                       sti_slice_borrow(sent.bytes + len / 2, len - len / 2)};
    int status = STI_E_INTERNAL;
    struct sti_peer_incoming incoming = {
        .method = "gateway", .request = slices, .request_count = 2, .user = &status};

    done = (struct flag){0};
    forward_serve(fix->self, &incoming);
    flag_wait(&done, 1);
    return status;
}

/* Change a setting as Eve, through another node. */
static void commit_setting(struct fixture *fix, const char *key, const char *value)
{
    const struct catalog_group_change change = {.name = "g",
                                                .owner = "",
                                                .principal = eve.principal,
                                                .settings = {{key, value}},
                                                .setting_count = 1};
    struct sti_err err;
    uint64_t index;
    size_t len;
    uint8_t *command = catalog_encode_group(&change, &len);

    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);
    free(command);
}

/* The second node leads partition 0 of "dead", and this node partition 1. One call has been
 * sent. */
static struct fixture *start_cluster(void **state)
{
    const struct timespec moment = {.tv_nsec = 1000000};
    struct fixture *fix = *state;
    struct topic_call t;

    sent.host = &fix->host;
    fix->fp->vtable.call = on_peer_call;
    fix->fp->vtable.respond = on_respond;

    cl_start(fix);
    cl_create(fix, "dead", cl_second_self, 2);
    topic_call_init(&t, "t", 1);
    t.call.replicas = cl_self;
    t.call.replica_count = 1;
    t.call.replication = 1;
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_OK);

    commit_setting(fix, DEAD_TOPIC, "dead");
    commit_setting(fix, COPIES, "false");
    for (int i = 0; i < FIX_PATIENCE_S * 1000 && reject(fix, 0, 0) == STI_E_UNAVAILABLE; i++) {
        nanosleep(&moment, NULL); /* until the node is dialed */
    }

    assert_int_equal(call.status, STI_OK);
    return fix;
}

static void test_another_leader(void **state)
{
    struct fixture *fix = start_cluster(state);

    commit_setting(fix, COPIES, "true");
    produce(fix, STI_CODEC_NONE, 4, 500);
    produce(fix, STI_CODEC_NONE, 1, 2000);
    assert_int_equal(reject(fix, 0, 3), STI_OK);
    assert_true(call.end == 1 && sent.len > 500);
    assert_int_equal(reject(fix, 4, 4), STI_OK);
    assert_non_null(memmem(sent.bytes, sent.len, NOT_COPIED, sizeof NOT_COPIED - 1));
    assert_int_equal(fake_storage_check_dense(fix->fs, "dead", 1), 0);

    cl_fence(fix, SECOND);
    reject_all(fix, 1, 3);
    assert_int_equal(fake_storage_check_dense(fix->fs, "dead", 1), 3);
}

static void test_calls_of_other_nodes(void **state)
{
    struct fixture *fix = start_cluster(state);

    assert_int_equal(serve(fix, sent.len), STI_E_NOT_LEADER);
    sent.bytes[19] = 1; /* the partition */
    denied_to_eve = STI_OP_WRITE;
    assert_int_equal(serve(fix, sent.len), STI_E_PERMISSION_DENIED);

    denied_to_eve = -1;
    assert_int_equal(serve(fix, sent.len), STI_OK);

    int stored = 1;
    for (size_t pos = 0; pos < sent.len; pos++) {
        assert_int_not_equal(serve(fix, pos), STI_OK);
        sent.bytes[pos] ^= 0x80;
        stored += serve(fix, sent.len) == STI_OK;
        sent.bytes[pos] ^= 0x80;
    }

    /* Only the client's names, its connection, the position of a read and the leader epoch of the
     * batch may differ. */
    size_t names_len = strlen(eve.principal) + 2 * strlen("dead_letters");
    assert_int_equal(stored, 1 + names_len + 8 + 12 + 4);
    assert_int_equal(fake_storage_check_dense(fix->fs, "dead", 1), stored);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        NODE_TEST(test_ranges),
        NODE_TEST(test_waits_for_the_replicas),
        NODE_TEST(test_headers_are_copied),
        NODE_TEST(test_a_single_replica_is_synced),
        NODE_TEST(test_sizes),
        NODE_TEST(test_unreadable_records),
        NODE_TEST(test_compacted_records),
        NODE_TEST(test_unsuitable_topics),
        NODE_TEST(test_rights_and_quota),
        NODE_TEST(test_another_leader),
        NODE_TEST(test_calls_of_other_nodes),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
