/* limits.c -- tests the registration of services, limits, and the shutdown of a node. */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "peer_suite.h"

PEER_CASE(no_service)
{
    struct peer_world w;
    struct peer_call call = {0};

    peer_world_start(conform, &w);
    CONFORM_STATUS(peer_begin_slices(&w.link, &call, "other", "echo", NULL, 0, 0), STI_OK);
    CONFORM_STATUS(peer_wait(conform, &call), STI_E_UNAVAILABLE);
    CONFORM_EXPECT(strstr(call.err.msg, "other") != NULL, "the service is not named: %s",
                   call.err.msg);

    CONFORM_EQ(atomic_load(&w.service.begun), 0);
    peer_echo(conform, &w.link, 10);
    peer_call_free(&call);
    peer_world_stop(&w);
}

PEER_CASE(withdraw)
{
    struct peer_world w;
    struct peer_service again, other;
    struct peer_call call = {0}, held = {0};
    struct sti_err err = {0};

    peer_world_start(conform, &w);
    struct sti_peer_service same = {.struct_size = sizeof same, .name = "test"};
    CONFORM_STATUS(w.service.vt->serve(w.service.self, &same, &err), STI_E_ALREADY_EXISTS);
    CONFORM_STATUS(w.service.vt->withdraw(w.service.self, "nothing", &err), STI_E_NOT_FOUND);
    peer_serve(&other, &w.two, "other");
    CONFORM_STATUS(peer_begin(&w.link, &held, "hold", "kept", 4, 0), STI_OK);
    PEER_UNTIL(conform, peer_held(&w.service) == 1, "the call was not handled");
    peer_withdraw(&w.service);
    CONFORM_STATUS(w.service.vt->withdraw(w.service.self, "test", &err), STI_E_NOT_FOUND);
    CONFORM_STATUS(peer_call(conform, &w.link, &call, "echo", "x", 1, 0), STI_E_UNAVAILABLE);
    CONFORM_EXPECT(atomic_load(&w.service.begun) == 1, "a handler ran after withdraw");

    CONFORM_STATUS(peer_begin_slices(&w.link, &call, "other", "echo", NULL, 0, 0), STI_OK);
    CONFORM_STATUS(peer_wait(conform, &call), STI_OK);
    peer_serve(&again, &w.two, "test");
    peer_echo(conform, &w.link, 10);
    peer_release(&w.service); /* a withdrawn service can still respond to its calls */
    CONFORM_STATUS(peer_wait(conform, &held), STI_OK);
    CONFORM_EQ(held.len, 4);
    peer_withdraw(&again);
    peer_withdraw(&other);
    peer_hang_up(&w.link);
    peer_call_free(&call);
    peer_call_free(&held);
    conform_node_stop(&w.one);
    conform_node_stop(&w.two);
}

PEER_CASE(withdraw_waits)
{
    struct peer_world w;
    struct peer_call call = {0};

    peer_world_start(conform, &w);
    for (unsigned i = 0; i < 5; i++) {
        CONFORM_STATUS(peer_begin(&w.link, &call, "slow", "x", 1, 0), STI_OK);
        PEER_UNTIL(conform, atomic_load(&w.service.inside) > 0, "the call was not handled");
        peer_withdraw(&w.service);
        CONFORM_EXPECT(atomic_load(&w.service.inside) == 0,
                       "withdraw returned while a handler ran");
        CONFORM_STATUS(peer_wait(conform, &call), STI_OK);
        peer_serve(&w.service, &w.two, "test");
    }

    peer_call_free(&call);
    peer_world_stop(&w);
}

PEER_CASE(names)
{
    struct peer_world w;
    struct peer_call call = {0};
    struct sti_err err = {0};
    char longest[STI_PEER_NAME_MAX + 1], too_long[STI_PEER_NAME_MAX + 2];

    memset(longest, 'n', sizeof longest - 1);
    memset(too_long, 'n', sizeof too_long - 1);
    longest[sizeof longest - 1] = too_long[sizeof too_long - 1] = '\0';
    const char *const bad[] = {"", too_long, "with space", "line\n", "caf\xc3\xa9"};
    struct sti_slice many[STI_PEER_SLICE_MAX + 1];
    peer_world_start(conform, &w);

    for (size_t i = 0; i < countof(bad); i++) {
        struct sti_peer_service service = {.struct_size = sizeof service, .name = bad[i]};
        CONFORM_STATUS(w.service.vt->serve(w.service.self, &service, &err), STI_E_INVALID_ARGUMENT);
        CONFORM_STATUS(peer_begin_slices(&w.link, &call, bad[i], "echo", NULL, 0, 0),
                       STI_E_INVALID_ARGUMENT);
        CONFORM_STATUS(peer_begin_slices(&w.link, &call, "test", bad[i], NULL, 0, 0),
                       STI_E_INVALID_ARGUMENT);
    }

    for (size_t i = 0; i <= STI_PEER_SLICE_MAX; i++) {
        many[i] = sti_slice_borrow("x", 1);
    }

    CONFORM_STATUS(
        peer_begin_slices(&w.link, &call, "test", "echo", many, STI_PEER_SLICE_MAX + 1, 0),
        STI_E_INVALID_ARGUMENT);
    struct sti_peer_connection *none = NULL;
    struct sti_peer_dial dial = {.struct_size = sizeof dial, .node_id = 2, .address = ""};
    CONFORM_STATUS(w.link.vt->dial(w.one.subject.self, &dial, &none, &err), STI_E_INVALID_ARGUMENT);
    CONFORM_CHECK(none == NULL);

    struct peer_service service;
    peer_serve(&service, &w.two, longest);
    CONFORM_STATUS(peer_begin_slices(&w.link, &call, longest, longest, NULL, 0, 0), STI_OK);
    CONFORM_STATUS(peer_wait(conform, &call), STI_E_OFFSET_OUT_OF_RANGE);
    peer_withdraw(&service);
    peer_echo(conform, &w.link, 10);
    peer_call_free(&call);
    peer_world_stop(&w);
}

PEER_CASE(too_large)
{
    struct peer_world w;
    struct peer_call call = {0};

    peer_world_start(conform, &w);
    size_t max = (size_t)peer_info(&w.one).message_bytes_max;
    uint8_t *bytes = calloc(1, max + 1);
    CONFORM_CHECK(bytes != NULL && max < UINT32_MAX);

    CONFORM_STATUS(peer_begin(&w.link, &call, "echo", bytes, max + 1, 0), STI_E_MESSAGE_TOO_LARGE);
    uint32_t size = (uint32_t)max + 1;
    CONFORM_STATUS(peer_call(conform, &w.link, &call, "size", &size, sizeof size, 0),
                   STI_E_MESSAGE_TOO_LARGE);
    CONFORM_EQ(call.len, 0);
    size--;
    CONFORM_STATUS(peer_call(conform, &w.link, &call, "size", &size, sizeof size, 0), STI_OK);
    CONFORM_EXPECT(call.len == size && peer_is(call.bytes, size, size, 0),
                   "an answer came back wrong");

    CONFORM_EQ(atomic_load(&w.link.downs), 0);
    peer_call_free(&call);
    free(bytes);
    peer_world_stop(&w);
}

PEER_CASE(calls_max)
{
    struct peer_world w;
    struct peer_link other;

    peer_world_start(conform, &w);
    uint32_t max = peer_info(&w.one).calls_max;
    if (max >= PEER_HELD_MAX) {
        conform_skip("calls_max is %u: the case holds %d calls", max, PEER_HELD_MAX - 1);
    }

    struct peer_call *calls = xcalloc((size_t)max + 1, sizeof *calls);
    for (uint32_t i = 0; i < max; i++) {
        int rc = peer_begin(&w.link, &calls[i], "hold", &i, sizeof i, 0);
        CONFORM_EXPECT(rc == STI_OK, "call %u of %u is %s", i + 1, max, sti_status_name(rc));
    }

    CONFORM_STATUS(peer_begin(&w.link, &calls[max], "echo", "x", 1, 0), STI_E_THROTTLED);
    CONFORM_EXPECT((calls[max].err.traits & STI_TRAIT_RETRIABLE) != 0, "it may be tried again");
    peer_connect(conform, &other, &w.one, 2, w.address);
    peer_echo(conform, &other, 100); /* the limit applies to each connection separately */
    PEER_UNTIL(conform, peer_held(&w.service) == max, "%u of %u calls were handled",
               peer_held(&w.service), max);
    peer_release(&w.service);

    for (uint32_t i = 0; i < max; i++) {
        CONFORM_STATUS(peer_wait(conform, &calls[i]), STI_OK);
        peer_call_free(&calls[i]);
    }

    peer_echo(conform, &w.link, 10);
    peer_hang_up(&other);
    free(calls);
    peer_world_stop(&w);
}

PEER_CASE(bytes_max)
{
    struct peer_world w;

    peer_world_start(conform, &w);
    struct sti_peer_info info = peer_info(&w.one);
    uint32_t count = (uint32_t)(info.bytes_max / info.message_bytes_max);
    if (info.bytes_max > 256u << 20 || count >= info.calls_max) {
        conform_skip("bytes_max is %llu", (unsigned long long)info.bytes_max);
    }

    struct peer_call *calls = xcalloc((size_t)count + 2, sizeof *calls);
    struct peer_bytes *bytes = peer_bytes((size_t)info.message_bytes_max, 5);
    struct sti_slice slice = peer_slice(bytes, 0, bytes->len);
    uint32_t taken = 0;

    int rc = STI_OK;
    for (; rc == STI_OK && taken < count + 2; taken += rc == STI_OK ? 1 : 0) {
        rc = peer_begin_slices(&w.link, &calls[taken], "test", "hold", &slice, 1, 0);
    }

    CONFORM_STATUS(rc, STI_E_THROTTLED);
    CONFORM_EXPECT(taken >= 1 && taken <= count + 1, "%u calls of %llu bytes are under way", taken,
                   (unsigned long long)info.message_bytes_max);

    for (uint32_t i = 0; i < taken; i++) {
        while (atomic_load(&calls[i].done) == 0) {
            /* Respond repeatedly, because the server reads more requests only after it has
             * responded to earlier ones. */
            peer_release(&w.service);
            peer_pause(10);
        }

        CONFORM_STATUS(peer_wait(conform, &calls[i]), STI_OK);
        CONFORM_EXPECT(calls[i].len == bytes->len && peer_is(calls[i].bytes, bytes->len, 5, 0),
                       "an answer came back wrong");
        peer_call_free(&calls[i]);
    }

    peer_echo(conform, &w.link, 10);
    free(calls);
    peer_world_stop(&w);
    peer_unref(bytes);
}

/* ---- the end -------------------------------------------------------------------------------- */

static void *release_soon(void *arg)
{
    (void)usleep(200000);
    peer_release(arg);
    return NULL;
}

/* A node that shuts down responds to the calls that it has received. */
PEER_CASE(drain)
{
    struct peer_world w;
    struct peer_call calls[20] = {0};
    pthread_t thread;

    peer_world_start(conform, &w);
    for (unsigned i = 0; i < 20; i++) {
        CONFORM_STATUS(peer_begin(&w.link, &calls[i], "hold", &i, sizeof i, 0), STI_OK);
    }

    PEER_UNTIL(conform, peer_held(&w.service) == 20, "the calls were not handled");
    peer_withdraw(&w.service);
    CONFORM_EQ(pthread_create(&thread, NULL, release_soon, &w.service), 0);
    conform_node_stop(&w.two);
    pthread_join(thread, NULL);

    for (unsigned i = 0; i < 20; i++) {
        int rc = peer_wait(conform, &calls[i]);
        CONFORM_EXPECT(rc == STI_OK, "a call that was handled before the drain is %s",
                       sti_status_name(rc));
        peer_call_free(&calls[i]);
    }

    peer_hang_up(&w.link);
    conform_node_stop(&w.one);
}

/* Start and stop nodes repeatedly, with and without connections. */
PEER_CASE(lifecycle)
{
    struct peer_world w;

    for (unsigned i = 0; i < 5; i++) {
        peer_world_start(conform, &w);
        peer_echo(conform, &w.link, 1000);

        if (i % 2 == 0) {
            peer_world_stop(&w);
            continue;
        }

        peer_withdraw(&w.service);
        conform_node_stop(&w.two); /* stop the server first, while it is still connected */
        peer_hang_up(&w.link);
        conform_node_stop(&w.one);
    }
}
