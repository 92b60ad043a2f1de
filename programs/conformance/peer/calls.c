/* calls.c -- tests successful calls: responses, their order, and the ownership of memory. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"
#include "peer_suite.h"

enum { ORDERED = 2000, THREADS = 8, CALLS_EACH = 300, LINKS = 8, KEPT = 20 };

PEER_CASE(call)
{
    struct peer_world w;
    struct peer_call call = {0};

    peer_world_start(conform, &w);
    CONFORM_STATUS(peer_call(conform, &w.link, &call, "echo", "hello", 5, 0), STI_OK);
    CONFORM_EXPECT(call.len == 5 && memcmp(call.bytes, "hello", 5) == 0, "the answer is another");

    CONFORM_EQ(atomic_load(&w.service.from_node), 1);
    CONFORM_STATUS(peer_call(conform, &w.link, &call, "echo", NULL, 0, 1000), STI_OK);
    CONFORM_EQ(call.len, 0);
    CONFORM_STATUS(peer_call(conform, &w.link, &call, "drop", "x", 1, 0), STI_OK);
    CONFORM_EQ(call.len, 0);
    CONFORM_STATUS(peer_call(conform, &w.link, &call, "twice", "ab", 2, 0), STI_OK);
    CONFORM_EXPECT(call.len == 4 && memcmp(call.bytes, "abab", 4) == 0, "the answer is another");

    CONFORM_STATUS(peer_call(conform, &w.link, &call, "fail", "x", 1, 0),
                   STI_E_OFFSET_OUT_OF_RANGE);
    CONFORM_STATUS(call.err.code, STI_E_OFFSET_OUT_OF_RANGE);
    CONFORM_EXPECT(strstr(call.err.msg, "no method fail") != NULL,
                   "the handler's sentence is lost: %s", call.err.msg);

    CONFORM_EQ(atomic_load(&w.service.begun), 5);
    peer_call_free(&call);
    peer_world_stop(&w);
}

PEER_CASE(self)
{
    struct conform_node node;
    struct peer_service service;
    struct peer_link link;

    conform_node_start(conform, PEER_CLUSTER, 1, NULL, &node);
    peer_serve(&service, &node, "test");
    peer_connect(conform, &link, &node, 1, peer_address(&node));
    peer_echo(conform, &link, 100);
    CONFORM_EQ(atomic_load(&service.from_node), 1);
    peer_hang_up(&link);
    peer_connect(conform, &link, &node, -1, peer_address(&node)); /* -1 accepts any node ID */
    CONFORM_EQ(atomic_load(&link.there), 1);
    peer_echo(conform, &link, 100);
    peer_hang_up(&link);
    peer_withdraw(&service);
    conform_node_stop(&node);
}

PEER_CASE(order)
{
    struct peer_world w;
    struct peer_call *calls = xcalloc(ORDERED, sizeof *calls);

    peer_world_start(conform, &w);
    uint32_t window = peer_info(&w.one).calls_max;
    window = window < ORDERED ? window : ORDERED;
    atomic_store(&w.service.numbered, true);

    for (uint32_t i = 0; i < ORDERED; i++) {
        uint32_t number = i + 1;
        if (i >= window) {
            CONFORM_STATUS(peer_wait(conform, &calls[i - window]), STI_OK);
        }

        int rc = STI_E_THROTTLED;
        PEER_UNTIL(conform,
                   (rc = peer_begin(&w.link, &calls[i], "echo", &number, sizeof number, 0)) !=
                       STI_E_THROTTLED,
                   "no call was taken, though others have ended");
        CONFORM_STATUS(rc, STI_OK);
    }

    for (uint32_t i = 0; i < ORDERED; i++) {
        uint32_t number = i + 1;
        CONFORM_STATUS(peer_wait(conform, &calls[i]), STI_OK);
        CONFORM_EXPECT(calls[i].len == 4 && memcmp(calls[i].bytes, &number, 4) == 0,
                       "call %u was answered with another's answer", number);
        peer_call_free(&calls[i]);
    }

    CONFORM_EQ(atomic_load(&w.service.begun), ORDERED);
    CONFORM_EXPECT(atomic_load(&w.service.out_of_order) == 0, "%u handlers began out of order",
                   atomic_load(&w.service.out_of_order));
    CONFORM_EXPECT(atomic_load(&w.service.overlapped) == 0,
                   "%u handlers of one connection ran beside another",
                   atomic_load(&w.service.overlapped));

    free(calls);
    peer_world_stop(&w);
}

PEER_CASE(sizes)
{
    struct peer_world w;

    peer_world_start(conform, &w);
    size_t max = (size_t)peer_info(&w.two).message_bytes_max;
    static const size_t sizes[] = {1,     2,     15,    16,    255,   256,    4095,   4096,
                                   16383, 16384, 16385, 65535, 65536, 100000, 131072, 1000000};
    for (size_t i = 0; i < countof(sizes); i++) {
        if (sizes[i] <= max) {
            peer_echo(conform, &w.link, sizes[i]);
        }
    }

    peer_echo(conform, &w.link, max);
    for (unsigned i = 0; i < 20; i++) {
        peer_echo(conform, &w.link,
                  1 + conform_below(conform, (uint32_t)(max < 200000 ? max : 200000)));
    }

    /* Send the maximum number of slices. Some are empty, and only some have an owner. */
    struct peer_bytes *bytes = peer_bytes(STI_PEER_SLICE_MAX * 40, 9);
    struct sti_slice slices[STI_PEER_SLICE_MAX];

    size_t pos = 0;
    for (uint32_t i = 0; i < STI_PEER_SLICE_MAX; i++) {
        size_t len = conform_below(conform, 40);
        slices[i] = conform_one_in(conform, 2) ? peer_slice(bytes, pos, len)
                                               : sti_slice_borrow(bytes->data + pos, len);
        pos += len;
    }

    struct peer_call call = {0};
    CONFORM_STATUS(peer_begin_slices(&w.link, &call, "test", "echo", slices, STI_PEER_SLICE_MAX, 0),
                   STI_OK);
    CONFORM_STATUS(peer_wait(conform, &call), STI_OK);
    CONFORM_EXPECT(call.len == pos && peer_is(call.bytes, pos, 9, 0),
                   "many slices came back wrong");

    peer_call_free(&call);
    peer_world_stop(&w);
    peer_unref(bytes);
}

/* A handler may respond after it has returned, from another thread, and in any order. */
PEER_CASE(later)
{
    struct peer_world w;
    struct peer_call held[KEPT] = {0};

    peer_world_start(conform, &w);
    for (uint32_t i = 0; i < KEPT; i++) {
        CONFORM_STATUS(peer_begin(&w.link, &held[i], "hold", &i, sizeof i, 0), STI_OK);
        peer_echo(conform, &w.link, 10); /* completes before the held calls */
    }

    for (uint32_t i = 0; i < KEPT; i++) {
        CONFORM_EXPECT(atomic_load(&held[i].done) == 0, "a call ended before it was answered");
    }

    pthread_mutex_lock(&w.service.mu);
    CONFORM_EQ(w.service.held_count, KEPT);

    for (uint32_t i = 0; i < KEPT / 2; i++) { /* reverse the order of the held calls */
        struct sti_peer_incoming *swap = w.service.held[i];
        w.service.held[i] = w.service.held[KEPT - 1 - i];
        w.service.held[KEPT - 1 - i] = swap;
    }
    pthread_mutex_unlock(&w.service.mu);

    peer_release(&w.service);
    for (uint32_t i = 0; i < KEPT; i++) {
        CONFORM_STATUS(peer_wait(conform, &held[i]), STI_OK);
        CONFORM_EXPECT(held[i].len == 4 && memcmp(held[i].bytes, &i, 4) == 0,
                       "call %u was answered with another's answer", i);
        peer_call_free(&held[i]);
    }

    peer_world_stop(&w);
}

/* ---- whose memory it is --------------------------------------------------------------------- */

static struct peer_bytes *_Atomic served; /* the response of the method "owned" */

static void handle_owned(void *ctx, struct sti_peer_incoming *incoming)
{
    const struct sti_peer *vt = ctx;
    struct peer_bytes *bytes = atomic_load(&served);
    struct sti_slice slices[3] = {peer_slice(bytes, 0, 100), peer_slice(bytes, 100, 70000),
                                  sti_slice_borrow("end", 3)};
    vt->respond(incoming, STI_OK, NULL, slices, 3);
}

/* The plugin must release each reference to a sent slice exactly once, also if the call fails. */
PEER_CASE(released)
{
    struct peer_world w;
    struct peer_call calls[KEPT] = {0};

    peer_world_start(conform, &w);
    struct sti_err err = {0};
    struct sti_peer_service owned = {.struct_size = sizeof owned,
                                     .name = "owned",
                                     .handle = handle_owned,
                                     .ctx = (void *)(uintptr_t)peer_vt(&w.two)};
    CONFORM_STATUS(peer_vt(&w.two)->serve(w.two.subject.self, &owned, &err), STI_OK);

    struct peer_bytes *bytes = peer_bytes(100000, 3);
    atomic_store(&served, peer_bytes(70100, 4));
    struct sti_slice slices[2] = {peer_slice(bytes, 0, 60000), peer_slice(bytes, 60000, 40000)};

    for (unsigned i = 0; i < KEPT; i++) {
        CONFORM_STATUS(peer_begin_slices(&w.link, &calls[i], "test", i % 2 == 0 ? "echo" : "hold",
                                         slices, 2, 0),
                       STI_OK);
    }

    struct peer_call responded = {0};
    for (unsigned i = 0; i < KEPT; i++) {
        CONFORM_STATUS(peer_begin_slices(&w.link, &responded, "owned", "x", NULL, 0, 0), STI_OK);
        CONFORM_STATUS(peer_wait(conform, &responded), STI_OK);
        CONFORM_EXPECT(responded.len == 70103 && peer_is(responded.bytes, 70100, 4, 0),
                       "an answer came back wrong");
    }

    CONFORM_EXPECT(peer_is(bytes->data, bytes->len, 3, 0), "the bytes of a request changed");
    w.link.vt->sever(w.link.connection);

    for (unsigned i = 0; i < KEPT; i++) {
        int rc = peer_wait(conform, &calls[i]);
        CONFORM_EXPECT(rc == STI_E_CONNECTION_LOST || (i % 2 == 0 && rc == STI_OK),
                       "a call ended with %s", sti_status_name(rc));
        peer_call_free(&calls[i]);
    }

    /* A refused call must not keep a reference either. */
    CONFORM_STATUS(peer_begin_slices(&w.link, &responded, "", "x", slices, 2, 0),
                   STI_E_INVALID_ARGUMENT);
    peer_call_free(&responded);
    CONFORM_STATUS(peer_vt(&w.two)->withdraw(w.two.subject.self, "owned", &err), STI_OK);
    peer_world_stop(&w);
    peer_unref(bytes);
    peer_unref(atomic_load(&served));
}

struct keeper {
    struct peer_call call; /* must be the first member */
    struct sti_slice slices[64];
    uint32_t count;
};

static void keep(struct sti_peer_call *given, int status, const struct sti_err *err)
{
    struct keeper *k = (struct keeper *)(void *)given;
    (void)err;

    CONFORM_STATUS(status, STI_OK);
    CONFORM_CHECK(given->response_count <= 64);

    for (uint32_t i = 0; i < given->response_count; i++) {
        k->slices[i] = given->response[i];
        sti_slice_ref(&k->slices[i]);
    }

    k->count = given->response_count;
    (void)atomic_fetch_add(&k->call.done, 1);
}

/* A referenced slice stays valid after its connection and its node are gone. */
PEER_CASE(kept)
{
    struct peer_world w;
    struct keeper keepers[KEPT];

    memset(keepers, 0, sizeof keepers);
    peer_world_start(conform, &w);

    for (uint32_t i = 0; i < KEPT; i++) {
        uint32_t len = 1000 + i;
        struct sti_err err = {0};
        struct sti_slice slice = sti_slice_borrow(&len, sizeof len);

        keepers[i].call.call = (struct sti_peer_call){.struct_size = sizeof keepers[i].call.call,
                                                      .service = "test",
                                                      .method = "size",
                                                      .request = &slice,
                                                      .request_count = 1,
                                                      .done = keep};
        CONFORM_STATUS(w.link.vt->call(w.link.connection, &keepers[i].call.call, &err), STI_OK);
    }

    for (uint32_t i = 0; i < KEPT; i++) {
        PEER_UNTIL(conform, atomic_load(&keepers[i].call.done) > 0, "`done` was not called");
    }

    peer_echo(conform, &w.link, 50000); /* overwrites buffers that were freed too early */
    peer_hang_up(&w.link);

    for (uint32_t i = 0; i < KEPT; i++) {
        size_t pos = 0;
        for (uint32_t j = 0; j < keepers[i].count; j++) {
            CONFORM_EXPECT(
                peer_is(keepers[i].slices[j].data, (size_t)keepers[i].slices[j].len, 1000 + i, pos),
                "bytes changed while a reference was held");
            pos += (size_t)keepers[i].slices[j].len;
            sti_slice_release(&keepers[i].slices[j]);
        }
        CONFORM_EQ(pos, 1000 + i);
    }

    peer_withdraw(&w.service);
    conform_node_stop(&w.one);
    conform_node_stop(&w.two);
}

/* After `call` returns, the caller may reuse the slices, the names, and bytes without an owner. */
PEER_CASE(memory_back)
{
    struct peer_world w;
    struct peer_call calls[KEPT] = {0};

    peer_world_start(conform, &w);
    for (unsigned i = 0; i < KEPT; i++) {
        uint8_t *bytes = xmalloc(30000);
        char *names = xmalloc(16);
        struct sti_slice *slices = xmalloc(2 * sizeof *slices);

        memset(bytes, (int)i, 30000);
        memcpy(names, "test\0echo", 10);
        slices[0] = sti_slice_borrow(bytes, 10000);
        slices[1] = sti_slice_borrow(bytes + 10000, 20000);
        CONFORM_STATUS(peer_begin_slices(&w.link, &calls[i], names, names + 5, slices, 2, 0),
                       STI_OK);
        memset(bytes, 0xee, 30000);
        memset(names, 'z', 16);
        memset(slices, 0xee, 2 * sizeof *slices);
        free(bytes);
        free(names);
        free(slices);
    }

    for (unsigned i = 0; i < KEPT; i++) {
        CONFORM_STATUS(peer_wait(conform, &calls[i]), STI_OK);
        CONFORM_EXPECT(calls[i].len == 30000 && calls[i].bytes[0] == i &&
                           calls[i].bytes[29999] == i,
                       "bytes were read after call had returned");
        peer_call_free(&calls[i]);
    }

    peer_world_stop(&w);
}

/* ---- many ----------------------------------------------------------------------------------- */

static void *call_on(void *arg)
{
    struct peer_world *w = arg;
    for (unsigned i = 0; i < CALLS_EACH; i++) {
        peer_echo(w->conform, &w->link, 1 + i * 7u % 3000u);
    }
    return NULL;
}

PEER_CASE(threads)
{
    struct peer_world w;
    pthread_t threads[THREADS];

    peer_world_start(conform, &w);
    for (unsigned i = 0; i < THREADS; i++) {
        CONFORM_EQ(pthread_create(&threads[i], NULL, call_on, &w), 0);
    }

    for (unsigned i = 0; i < THREADS; i++) {
        pthread_join(threads[i], NULL);
    }

    CONFORM_EQ(atomic_load(&w.service.begun), THREADS * CALLS_EACH);
    peer_world_stop(&w);
}

/* Two nodes have several connections in both directions. A waiting one must not delay the others.
 */
PEER_CASE(connections)
{
    struct peer_world w;
    struct peer_link links[LINKS];
    struct peer_service back;
    struct peer_call held = {0};

    peer_world_start(conform, &w);
    peer_serve(&back, &w.one, "test");

    for (unsigned i = 0; i < LINKS; i++) {
        peer_connect(conform, &links[i], i % 2 == 0 ? &w.one : &w.two, i % 2 == 0 ? 2 : 1,
                     i % 2 == 0 ? w.address : peer_address(&w.one));
    }

    CONFORM_STATUS(peer_begin(&w.link, &held, "hold", "x", 1, 0), STI_OK);
    for (unsigned i = 0; i < LINKS; i++) {
        peer_echo(conform, &links[i], 1000);
    }

    links[0].vt->sever(links[0].connection);
    for (unsigned i = 1; i < LINKS; i++) {
        peer_echo(conform, &links[i], 1000);
    }

    CONFORM_EQ(atomic_load(&held.done), 0);
    for (unsigned i = 0; i < LINKS; i++) {
        peer_hang_up(&links[i]);
    }

    PEER_UNTIL(conform, peer_held(&w.service) > 0, "a call was not handled");
    peer_release(&w.service);
    CONFORM_STATUS(peer_wait(conform, &held), STI_OK);
    peer_call_free(&held);
    peer_withdraw(&back);
    peer_world_stop(&w);
}
