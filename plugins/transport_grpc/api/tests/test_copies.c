/* Batches pass through client, wire and server without being copied in user space: memcpy and
 * memmove of the whole process are counted while a megabyte is produced and fetched, unary and on
 * streams. Not with sanitizers, which have those functions themselves. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>
#include <grpc/byte_buffer.h>
#include <grpc/slice.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include "codec/protobuf_reader.h"
#include "copies.h"
#include "grpc_client.h"
#include "served.h"
#include "streamit/record_batch.h"

#define API "/streamit.v1.StreamIt/"

enum { PAYLOAD = 1 << 20, ROUNDS = 5 };

/* Of each message that arrives: what may come together with headers, before its place is known. */
static size_t received_copied_max;
static const uint8_t *batch; /* one record of PAYLOAD bytes */
static size_t batch_len;
static struct sti_batch_builder *builder;

static int setup(void **state)
{
    static uint8_t value[PAYLOAD];
    struct sti_err err;

    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, &err), STI_OK);
    assert_int_equal(
        sti_batch_builder_append(builder, 1, NULL, 0, value, sizeof value, NULL, 0, &err), STI_OK);
    assert_int_equal(sti_batch_builder_finish(builder, &batch, &batch_len, &err), STI_OK);

    *state = served_new("", 8);
    return 0;
}

static int teardown(void **state)
{
    served_free(*state);
    sti_batch_builder_free(builder);
    return 0;
}

/* `head` holds what comes before the partition; the message ends with the batch, in place. */
static size_t request_slices(const uint8_t *head, size_t head_len, const char *topic,
                             grpc_slice slices[2])
{
    uint8_t part[64], all[128];
    size_t n = 0, len = 0, topic_len = strlen(topic);

    part[n++] = 0x0a;
    part[n++] = (uint8_t)topic_len;
    memcpy(part + n, topic, topic_len);
    n += topic_len;
    part[n++] = 0x7a;
    n += store_uvarint(part + n, batch_len);
    memcpy(all, head, head_len);
    len = head_len;
    all[len++] = 0x7a;
    len += store_uvarint(all + len, n + batch_len);
    memcpy(all + len, part, n);
    len += n;
    slices[0] = grpc_slice_from_copied_buffer((const char *)all, len);
    slices[1] = grpc_slice_from_static_buffer(batch, batch_len);
    return 2;
}

static size_t fetch_slices(grpc_slice slices[1])
{
    static const char request[] = "\x2a\x08\x0a\x06orders";
    slices[0] = grpc_slice_from_static_buffer(request, sizeof request - 1);
    return 1;
}

/* A unary call, over a stream's functions: one message each way. */
static void unary(struct served *f, const char *path, grpc_slice *slices, size_t count,
                  size_t len_min)
{
    struct test_stream s;
    char text[256];

    test_stream_open(&s, f->channel, path, 30000);
    assert_true(test_stream_send_slices(&s, slices, count));
    test_stream_half_close(&s);
    grpc_byte_buffer *response = test_stream_receive_buffer(&s);
    assert_non_null(response);
    assert_true(grpc_byte_buffer_length(response) >= len_min);

    grpc_byte_buffer_destroy(response);
    assert_int_equal(test_stream_end(&s, text, sizeof text), GRPC_STATUS_OK);
}

static void check(struct served *f, const char *what, size_t before, size_t copied_max)
{
    size_t copied = copies_bytes() - before;
    if (copied > ROUNDS * copied_max) {
        fail_msg("%s: %zu bytes were copied for %d messages of %zu", what, copied, ROUNDS,
                 batch_len);
    }
    assert_int_equal(test_host_metric(f->th, "streamit_grpc_copied_bytes_total", LISTENER), 0);
}

static void test_unary(void **state)
{
    static const uint8_t head[] = {0x08, 0x01};
    struct served *f = *state;
    grpc_slice slices[2];

    /* The broker of the test copies what it keeps: before counting, once. */
    unary(f, API "Produce", slices, request_slices(head, sizeof head, "orders", slices), 1);
    size_t before = copies_bytes();

    for (int i = 0; i < ROUNDS; i++) {
        unary(f, API "Produce", slices, request_slices(head, sizeof head, "sink", slices), 1);
    }

    check(f, "Produce", before, received_copied_max);
    before = copies_bytes();

    for (int i = 0; i < ROUNDS; i++) {
        unary(f, API "Fetch", slices, fetch_slices(slices), batch_len);
    }

    check(f, "Fetch", before, 0);
    assert_int_equal(fake_broker_facts(f->fb).produces, ROUNDS + 1);
}

static void test_streams(void **state)
{
    struct served *f = *state;
    struct test_stream s;
    char text[256];
    size_t before = copies_bytes();
    grpc_slice slices[2];

    test_stream_open(&s, f->channel, API "ProduceStream", 30000);
    for (int i = 1; i <= ROUNDS; i++) {
        const uint8_t head[] = {0x08, (uint8_t)i, 0x10, 0x01};
        assert_true(test_stream_send_slices(&s, slices, request_slices(head, 4, "sink", slices)));
    }

    test_stream_half_close(&s);
    assert_int_equal(test_stream_end(&s, text, sizeof text), GRPC_STATUS_OK);
    check(f, "ProduceStream", before, received_copied_max);
    before = copies_bytes();

    for (int i = 0; i < ROUNDS; i++) {
        test_stream_open(&s, f->channel, API "FetchStream", 30000);
        assert_true(test_stream_send_slices(&s, slices, fetch_slices(slices)));
        test_stream_half_close(&s);
        grpc_byte_buffer *message = test_stream_receive_buffer(&s);
        assert_non_null(message);
        assert_true(grpc_byte_buffer_length(message) >= batch_len);

        grpc_byte_buffer_destroy(message);
        assert_int_equal(grpc_call_cancel(s.call, NULL), GRPC_CALL_OK);
        (void)test_stream_end(&s, text, sizeof text);
    }

    check(f, "FetchStream", before, 0);
}

/* The counting counts. */
static void test_counting(void **state)
{
    static uint8_t from[COPIES_LARGE], to[COPIES_LARGE];
    void *(*volatile copy)(void *restrict, const void *restrict, size_t) = memcpy;
    (void)state;
    size_t before = copies_bytes();

    (void)copy(to, from, sizeof from);
    assert_int_equal(copies_bytes() - before, COPIES_LARGE);
    grpc_slice slice = grpc_slice_from_copied_buffer((const char *)from, sizeof from);
    assert_true(copies_bytes() - before >= (size_t)2 * COPIES_LARGE); /* within the library too */
    grpc_slice_unref(slice);
}

int main(int argc, char **argv)
{
    served_file = argc > 1 ? argv[1] : "";
    received_copied_max = argc > 2 ? strtoul(argv[2], NULL, 10) : 0;
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_counting),
                                       cmocka_unit_test(test_unary),
                                       cmocka_unit_test(test_streams)};
    return cmocka_run_group_tests(tests, setup, teardown);
}
