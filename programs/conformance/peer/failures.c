/* failures.c -- tests timeouts, cancellation, refusals and broken connections. */
#include <inttypes.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "peer_suite.h"

enum { SHORT_MS = 150, UNDER_WAY = 50, RANDOM_CALLS = 600, RANDOM_WINDOW = 64 };

PEER_CASE(timeout)
{
    struct peer_world w;
    struct peer_call late = {0}, patient = {0};

    peer_world_start(conform, &w);
    uint64_t since_us = sti_now_us(w.one.host);
    CONFORM_STATUS(peer_begin(&w.link, &patient, "hold", "p", 1, 0), STI_OK);
    CONFORM_STATUS(peer_call(conform, &w.link, &late, "hold", "x", 1, SHORT_MS), STI_E_TIMED_OUT);

    uint64_t took_us = sti_now_us(w.one.host) - since_us;
    CONFORM_EXPECT(took_us >= SHORT_MS * 1000u, "a timeout of %d ms came after %" PRIu64 " us",
                   SHORT_MS, took_us);

    PEER_UNTIL(conform, peer_held(&w.service) == 2, "the calls were not handled");
    peer_release(&w.service); /* the late response must be dropped */
    CONFORM_STATUS(peer_wait(conform, &patient), STI_OK);
    peer_echo(conform, &w.link, 100);
    CONFORM_EQ(atomic_load(&late.done), 1);
    CONFORM_EQ(atomic_load(&w.link.downs), 0);

    /* A call that gets its response in time must not time out. */
    for (unsigned i = 0; i < 20; i++) {
        CONFORM_STATUS(peer_call(conform, &w.link, &late, "echo", "x", 1, 600000), STI_OK);
    }

    peer_call_free(&late);
    peer_call_free(&patient);
    peer_world_stop(&w);
}

PEER_CASE(cancel)
{
    struct peer_world w;
    struct peer_call call = {0}, other = {0};

    peer_world_start(conform, &w);
    CONFORM_STATUS(peer_begin(&w.link, &other, "hold", "o", 1, 0), STI_OK);
    CONFORM_STATUS(peer_begin(&w.link, &call, "hold", "x", 1, 60000), STI_OK);
    PEER_UNTIL(conform, peer_held(&w.service) == 2, "the calls were not handled");
    CONFORM_CHECK(w.link.vt->cancel(w.link.connection, &call.call));

    CONFORM_STATUS(peer_wait(conform, &call), STI_E_CANCELLED);
    CONFORM_EXPECT(!w.link.vt->cancel(w.link.connection, &call.call), "a call was cancelled twice");
    CONFORM_EQ(atomic_load(&other.done), 0);
    peer_release(&w.service);
    CONFORM_STATUS(peer_wait(conform, &other), STI_OK);
    peer_echo(conform, &w.link, 100);
    CONFORM_EQ(atomic_load(&call.done), 1);
    CONFORM_EXPECT(!w.link.vt->cancel(w.link.connection, &other.call),
                   "a call was cancelled after its end");

    peer_call_free(&call);
    peer_call_free(&other);
    peer_world_stop(&w);
}

PEER_CASE(hang_up)
{
    struct peer_world w;
    struct peer_call calls[UNDER_WAY] = {0};

    peer_world_start(conform, &w);
    for (unsigned i = 0; i < UNDER_WAY; i++) {
        CONFORM_STATUS(peer_begin(&w.link, &calls[i], "hold", &i, sizeof i, 0), STI_OK);
    }

    peer_hang_up(&w.link);
    for (unsigned i = 0; i < UNDER_WAY; i++) {
        CONFORM_EXPECT(atomic_load(&calls[i].done) == 1, "hang_up returned before a `done`");
        CONFORM_STATUS(calls[i].status, STI_E_CANCELLED);
        peer_call_free(&calls[i]);
    }

    peer_connect(conform, &w.link, &w.one, 2, w.address);
    peer_echo(conform, &w.link, 100);
    peer_world_stop(&w);
}

PEER_CASE(sever)
{
    struct peer_world w;
    struct peer_call calls[UNDER_WAY] = {0};

    peer_world_start(conform, &w);
    for (unsigned i = 0; i < UNDER_WAY; i++) {
        CONFORM_STATUS(peer_begin(&w.link, &calls[i], "hold", &i, sizeof i, 0), STI_OK);
    }

    PEER_UNTIL(conform, peer_held(&w.service) == UNDER_WAY, "the calls were not handled");
    uint64_t incarnation = atomic_load(&w.link.incarnation);
    w.link.vt->sever(w.link.connection);

    for (unsigned i = 0; i < UNDER_WAY; i++) {
        CONFORM_STATUS(peer_wait(conform, &calls[i]), STI_E_CONNECTION_LOST);
        CONFORM_EXPECT((calls[i].err.traits & STI_TRAIT_INDEFINITE) != 0,
                       "CONNECTION_LOST does not say that the outcome is unknown");
        peer_call_free(&calls[i]);
    }

    PEER_UNTIL(conform, atomic_load(&w.link.downs) > 0, "`state` was not told that it broke");
    CONFORM_STATUS(peer_why(&w.link).code, STI_E_CONNECTION_LOST);
    PEER_UNTIL(conform, atomic_load(&w.link.ups) == 2, "it was not connected again");
    CONFORM_EXPECT(atomic_load(&w.link.incarnation) == incarnation,
                   "a process that has not been restarted has another incarnation");

    peer_echo(conform, &w.link, 100);
    CONFORM_EXPECT(atomic_load(&w.service.begun) == UNDER_WAY + 1, "a call was delivered again");
    peer_release(&w.service); /* respond to the cancelled calls */
    peer_echo(conform, &w.link, 100);
    peer_world_stop(&w);
}

PEER_CASE(unreachable)
{
    struct peer_world w;
    struct peer_link link;
    struct peer_call call = {0};

    peer_world_start(conform, &w);
    peer_hang_up(&w.link);
    peer_withdraw(&w.service);
    conform_node_stop(&w.two);
    peer_dial(&link, &w.one, 2, w.address);

    struct peer_call brief = {0};
    struct peer_bytes *bytes = peer_bytes(100000, 1);
    struct sti_slice slice = peer_slice(bytes, 0, 100000);
    if (peer_begin_slices(&link, &brief, "test", "echo", &slice, 1, 0) == STI_OK) {
        (void)link.vt->cancel(link.connection, &brief.call);
        (void)peer_wait(conform, &brief);
    }

    peer_unref(bytes); /* a completed call must hold no reference */
    peer_call_free(&brief);

    /* The call may fail at once, or wait for the next connection attempt. */
    int rc = peer_begin(&link, &call, "echo", "x", 1, 0);
    if (rc == STI_OK) {
        rc = peer_wait(conform, &call);
    }

    CONFORM_STATUS(rc, STI_E_UNAVAILABLE);
    PEER_UNTIL(conform, atomic_load(&link.downs) > 0, "`state` was not told that nobody is there");
    CONFORM_EXPECT(atomic_load(&link.state) == STI_PEER_GONE,
                   "nobody listens at the address, and `state` is not told GONE");

    CONFORM_STATUS(peer_why(&link).code, STI_E_UNAVAILABLE);
    CONFORM_EXPECT(strstr(peer_why(&link).msg, w.address) != NULL, "the address is not named: %s",
                   peer_why(&link).msg);

    PEER_UNTIL(conform, atomic_load(&link.downs) >= 3, "it does not try again");
    CONFORM_EQ(atomic_load(&link.ups), 0);
    peer_hang_up(&link);
    peer_call_free(&call);
    conform_node_stop(&w.one);
}

/* Bind a socket to a free port, without listening, and write its address. @return the socket */
static int socket_at(char address[32])
{
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof at;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

    CONFORM_CHECK(fd >= 0 && bind(fd, (const struct sockaddr *)&at, len) == 0);
    CONFORM_CHECK(getsockname(fd, (struct sockaddr *)&at, &len) == 0);
    (void)snprintf(address, 32, "127.0.0.1:%u", ntohs(at.sin_port));
    return fd;
}

PEER_CASE(silent)
{
    struct conform_node one;
    struct peer_link alive, gone;
    char alive_at[32], gone_at[32];
    int alive_fd = socket_at(alive_at), gone_fd = socket_at(gone_at);

    CONFORM_CHECK(listen(alive_fd, 1) == 0); /* accepts, but never responds */
    conform_node_start(conform, PEER_CLUSTER, 1, NULL, &one);
    peer_dial(&alive, &one, 2, alive_at);
    peer_dial(&gone, &one, 2, gone_at);
    PEER_UNTIL(conform, atomic_load(&gone.state) == STI_PEER_GONE,
               "a refused connection is not told GONE");
    CONFORM_EXPECT(atomic_load(&alive.state) != STI_PEER_GONE,
                   "a process that does not answer is told GONE");

    peer_hang_up(&alive);
    peer_hang_up(&gone);
    conform_node_stop(&one);
    (void)close(alive_fd);
    (void)close(gone_fd);
}

PEER_CASE(restart)
{
    struct peer_world w;

    peer_world_start(conform, &w);
    for (unsigned i = 0; i < 3; i++) {
        struct peer_call call = {0};
        peer_echo(conform, &w.link, 1000);
        uint64_t incarnation = atomic_load(&w.link.incarnation);
        peer_withdraw(&w.service);
        conform_node_stop(&w.two);
        PEER_UNTIL(conform, atomic_load(&w.link.downs) > 0, "`state` was not told that it broke");

        int rc = peer_begin(&w.link, &call, "echo", "x", 1, 0);
        if (rc == STI_OK) {
            rc = peer_wait(conform, &call);
        }

        CONFORM_STATUS(rc, STI_E_UNAVAILABLE);
        peer_call_free(&call);
        conform_node_start(conform, PEER_CLUSTER, 2, peer_at(conform, w.address), &w.two);
        peer_serve(&w.service, &w.two, "test");
        peer_echo_again(conform, &w.link);
        PEER_UNTIL(conform, atomic_load(&w.link.incarnation) != incarnation,
                   "a restarted node has the incarnation that it had");
        atomic_store(&w.link.downs, 0);
    }

    peer_world_stop(&w);
}

/* Dial the wrong node. No call may reach it. */
static void refused(struct conform *conform, struct peer_world *w, unsigned cluster,
                    int32_t node_id, int32_t wanted, int status, const char *named)
{
    struct peer_link link;
    struct peer_call call = {0};
    struct conform_node three;

    conform_node_start(conform, cluster, node_id, NULL, &three);
    unsigned begun = atomic_load(&w->service.begun);
    peer_dial(&link, &three, wanted, w->address);

    int rc = peer_begin(&link, &call, "echo", "x", 1, 0);
    if (rc == STI_OK) {
        rc = peer_wait(conform, &call);
    }

    CONFORM_STATUS(rc, status);
    CONFORM_EXPECT(strstr(call.err.msg, named) != NULL, "the refusal does not name %s: %s", named,
                   call.err.msg);

    PEER_UNTIL(conform, atomic_load(&link.downs) >= 2, "it does not try again");
    CONFORM_STATUS(peer_why(&link).code, status);
    CONFORM_EQ(atomic_load(&link.ups), 0);
    CONFORM_EXPECT(atomic_load(&w->service.begun) == begun, "a refused node's call was handled");

    peer_hang_up(&link);
    peer_call_free(&call);
    conform_node_stop(&three);
    peer_echo(conform, &w->link, 100); /* other connections must still work */
}

PEER_CASE(other_cluster)
{
    struct peer_world w;

    peer_world_start(conform, &w);
    refused(conform, &w, PEER_OTHER_CLUSTER, 3, 2, STI_E_PERMISSION_DENIED,
            "00000000000000000000000000000002");
    refused(conform, &w, PEER_OTHER_CLUSTER, 3, -1, STI_E_PERMISSION_DENIED,
            "00000000000000000000000000000001");
    peer_world_stop(&w);
}

PEER_CASE(other_node)
{
    struct peer_world w;
    peer_world_start(conform, &w);
    refused(conform, &w, PEER_CLUSTER, 3, 7, STI_E_PRECONDITION, "node 7");
    peer_world_stop(&w);
}

/* ---- another process ------------------------------------------------------------------------ */

static void serve_until_killed(void *arg, int fd)
{
    struct conform *conform = arg;
    struct conform_node two;
    struct peer_service *service = xcalloc(1, sizeof *service);

    conform_node_start(conform, PEER_CLUSTER, 2, NULL, &two);
    peer_serve(service, &two, "test");
    const char *address = peer_address(&two);
    CONFORM_CHECK(write(fd, address, strlen(address) + 1) == (ssize_t)strlen(address) + 1);

    for (;;) {
        (void)pause();
    }
}

PEER_CASE(killed)
{
    int fd;
    char address[320] = "";
    struct conform_node one;
    struct peer_link link;
    struct peer_call calls[UNDER_WAY] = {0};
    pid_t pid = conform_fork(serve_until_killed, conform, &fd);

    CONFORM_EXPECT(read(fd, address, sizeof address - 1) > 0, "the other process told no address");
    (void)close(fd);
    conform_node_start(conform, PEER_CLUSTER, 1, NULL, &one);
    peer_connect(conform, &link, &one, 2, address);
    peer_echo(conform, &link, 100000);

    for (unsigned i = 0; i < UNDER_WAY; i++) {
        CONFORM_STATUS(peer_begin(&link, &calls[i], "hold", &i, sizeof i, 0), STI_OK);
    }

    peer_echo(conform, &link, 10);
    conform_kill(pid);

    for (unsigned i = 0; i < UNDER_WAY; i++) {
        CONFORM_STATUS(peer_wait(conform, &calls[i]), STI_E_CONNECTION_LOST);
        peer_call_free(&calls[i]);
    }

    PEER_UNTIL(conform, atomic_load(&link.state) == STI_PEER_GONE,
               "the process was killed, and `state` is not told GONE");
    CONFORM_STATUS(peer_why(&link).code, STI_E_UNAVAILABLE);
    peer_hang_up(&link);
    conform_node_stop(&one);
}

/* ---- random runs ---------------------------------------------------------------------------- */

struct run {
    struct peer_call call;
    bool under_way, cancelled;
    uint32_t number, len;
};

static void check_end(struct conform *conform, struct run *r)
{
    int rc = peer_wait(conform, &r->call);

    CONFORM_EXPECT(rc == STI_OK || rc == STI_E_CONNECTION_LOST || rc == STI_E_UNAVAILABLE ||
                       rc == STI_E_TIMED_OUT || (rc == STI_E_CANCELLED && r->cancelled),
                   "a call ended with %s", sti_status_name(rc));
    CONFORM_EXPECT(rc != STI_OK ||
                       (r->call.len == r->len && memcmp(r->call.bytes, &r->number, 4) == 0),
                   "a call was answered with another's answer");
    r->under_way = false;
}

PEER_CASE(random_runs)
{
    struct peer_world w;
    struct run *runs = xcalloc(RANDOM_WINDOW, sizeof *runs);
    uint8_t *bytes = xcalloc(1, 100000);
    uint32_t taken = 0;

    peer_world_start(conform, &w);
    for (uint32_t i = 0; i < RANDOM_CALLS * conform->rounds; i++) {
        struct run *r = &runs[conform_below(conform, RANDOM_WINDOW)];
        if (conform_one_in(conform, 60)) {
            w.link.vt->sever(w.link.connection);
        }
        if (conform_one_in(conform, 8)) {
            peer_release(&w.service);
        }

        if (r->under_way && conform_one_in(conform, 4) && atomic_load(&r->call.done) == 0) {
            r->cancelled = true;
            (void)w.link.vt->cancel(w.link.connection, &r->call.call);
        }

        if (r->under_way) {
            while (atomic_load(&r->call.done) == 0) {
                peer_release(&w.service);
                peer_pause(0);
            }
            check_end(conform, r);
        }

        r->cancelled = false;
        r->number = i + 1;
        r->len = 4 + conform_below(conform, conform_one_in(conform, 10) ? 99996 : 500);
        memcpy(bytes, &r->number, 4);

        int rc =
            peer_begin(&w.link, &r->call, conform_one_in(conform, 3) ? "hold" : "echo", bytes,
                       r->len, conform_one_in(conform, 5) ? 1 + conform_below(conform, 30) : 0);
        CONFORM_EXPECT(rc == STI_OK || rc == STI_E_UNAVAILABLE, "a call is %s",
                       sti_status_name(rc));

        r->under_way = rc == STI_OK;
        taken += rc == STI_OK ? 1 : 0;

        if (rc != STI_OK) {
            peer_echo_again(conform, &w.link);
            taken++;
        }
    }

    for (unsigned i = 0; i < RANDOM_WINDOW; i++) {
        while (runs[i].under_way && atomic_load(&runs[i].call.done) == 0) {
            peer_release(&w.service);
            peer_pause(0);
        }

        if (runs[i].under_way) {
            check_end(conform, &runs[i]);
        }
        peer_call_free(&runs[i].call);
    }

    CONFORM_EXPECT(taken > RANDOM_CALLS / 10, "hardly a call was taken");
    free(runs);
    free(bytes);
    peer_world_stop(&w);
}
