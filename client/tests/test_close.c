/* test_close.c -- how a producer ends its streams.
 *
 * A real server cannot choose the order in which gRPC reports events. So the linker replaces the
 * producer's wait by a function that delivers the next event.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "producer.h"

static struct pstream stream;
static int half_closes;

grpc_call_error __wrap_client_batch_start(grpc_call *call, const grpc_op *ops, size_t count,
                                          struct client_tag *tag);
bool __wrap_client_cond_wait_until(pthread_cond_t *cond, pthread_mutex_t *mu, uint64_t due_us);

grpc_call_error __wrap_client_batch_start(grpc_call *call, const grpc_op *ops, size_t count,
                                          struct client_tag *tag)
{
    assert_ptr_equal(call, stream.call);
    assert_ptr_equal(tag, &stream.close_tag);
    assert_int_equal(count, 1);
    assert_int_equal(ops[0].op, GRPC_OP_SEND_CLOSE_FROM_CLIENT);
    assert_false(stream.sending);

    half_closes++;
    return GRPC_CALL_OK;
}

bool __wrap_client_cond_wait_until(pthread_cond_t *cond, pthread_mutex_t *mu, uint64_t due_us)
{
    (void)cond;
    (void)mu;
    (void)due_us;

    if (stream.sending) {
        stream.sending = false;
    } else if (half_closes > 0) {
        stream.call = NULL; /* the server ends the call */
    } else {
        fail_msg("the producer waits for the end of a stream that it has not half-closed");
    }
    return true;
}

static void a_write_that_completes_late_does_not_delay_the_close(void **state)
{
    static char call; /* only its address is used */
    struct sti_producer producer = {.streams = &stream};
    (void)state;

    stream = (struct pstream){.call = (grpc_call *)&call, .state = PSTREAM_OPEN, .sending = true};
    producer_streams_close(&producer);

    assert_int_equal(half_closes, 1);
    assert_null(stream.call);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_write_that_completes_late_does_not_delay_the_close),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
