/* message_in.c -- messages of a call on their way in, and the memory that they wait for.
 *
 * When the five bytes of the prefix are there, the length is known: the message gets a buffer and
 * is charged for what its sender may already send, at most STREAM_WINDOW. What is beyond that comes
 * only when the budget has room for all of it: until then the call stands in the loop's list, in
 * order of arrival, and flow control holds the sender. A connection, and the node, always gets room
 * for one whole message, so that begun ones cannot block each other for ever.
 *
 * A new message for which there is no room at all takes the place of others that have not moved for
 * GIVE_WAY_US; else it is refused. Only STEP bytes count as a move, or the user taking a message:
 * who sends a byte now and then, or more than is read, holds memory like one who sends nothing.
 * Short messages also take the place of long ones that wait for room, which would otherwise hold
 * all of it without ever being at fault. And a small one is always taken of a connection that has
 * no other.
 */
#include <stdio.h>
#include <string.h>

#include "http2_internal.h"

enum { GIVE_WAY_US = 1000000, STEP = 64 << 10, SMALL = 16 << 10 };

/* It has moved, or has nothing any more that is not handed on. */
static void moved(struct h2_call *call)
{
    link_del(&call->incoming_link);
    if (!call->closed && (call->in != NULL || call->ready != NULL)) {
        call->step_us = call->loop->now_us;
        call->step_at = call->in != NULL ? call->in_have : 0;
        link_add(&call->loop->incoming, &call->incoming_link);
    }
}

/* ---- room for the rest of long messages ------------------------------------------------------ */

static void granted(struct buffer *buffer)
{
    buffer->granted = true;
    (void)atomic_fetch_add(&buffer->conn->granted, 1);
    (void)atomic_fetch_add(&buffer->conn->h2->granted, 1);
}

static void wait_for_room(struct h2_call *call)
{
    struct loop *loop = call->loop;
    link_add(&loop->waiting, &call->waiting_link);
    (void)atomic_fetch_add(&loop->h2->waiting, 1);
    /* What was given back before anybody could see that we wait is found now. */
    (void)atomic_fetch_or(&loop->wanted, WANT_LOOK);
}

static void stop_waiting(struct h2_call *call)
{
    link_del(&call->waiting_link);
    (void)atomic_fetch_sub(&call->loop->h2->waiting, 1);
}

static enum room take_rest(struct h2_call *call)
{
    struct buffer *buffer = call->in;
    uint64_t rest = buffer->len + sizeof *buffer - buffer->charged;
    enum room room = h2_room_take(call->conn, rest, atomic_load(&call->conn->granted) == 0,
                                  atomic_load(&call->conn->h2->granted) == 0);
    if (room == ROOM) {
        buffer->charged += rest;
        granted(buffer);
        call->in_us = call->loop->now_us;
        moved(call);
    }
    return room;
}

void h2_waiting_look(struct loop *loop)
{
    enum room room = ROOM;
    struct link *next;
    for (struct link *at = loop->waiting.next; at != &loop->waiting && room != ROOM_NOT_NODE;
         at = next) {
        struct h2_call *call = STI_CONTAINER_OF(at, struct h2_call, waiting_link);
        next = at->next;
        room = take_rest(call);
        if (room == ROOM) {
            stop_waiting(call);
            h2_grant(call);
        }
    }
}

/* ---- one message ----------------------------------------------------------------------------- */

static void too_large(struct h2_call *call, size_t len)
{
    char text[128];
    (void)snprintf(text, sizeof text, "the message has %zu bytes; the limit is %llu", len,
                   (unsigned long long)call->message_max);
    h2_call_refuse(call, H2_GRPC_RESOURCE_EXHAUSTED, text);
}

/* End a message that stands still, of any connection of the loop or of that one. */
bool h2_give_way(struct loop *loop, const struct conn *conn, bool waiting_too)
{
    for (struct link *at = loop->incoming.next; at != &loop->incoming; at = at->next) {
        struct h2_call *call = STI_CONTAINER_OF(at, struct h2_call, incoming_link);
        if (loop->now_us - call->step_us < GIVE_WAY_US) {
            return false; /* those behind it have moved later */
        }
        if ((conn == NULL || call->conn == conn) &&
            (waiting_too || !link_in(&call->waiting_link))) {
            (void)atomic_fetch_add(&loop->h2->stalled, 1);
            h2_call_refuse(call, H2_GRPC_RESOURCE_EXHAUSTED,
                           "its messages make no progress, and other connections need the memory");
            return true;
        }
    }
    return false;
}

static enum room take_first(struct h2_call *call, uint64_t bytes)
{
    struct conn *conn = call->conn;
    struct loop *loop = call->loop;
    bool waiting_too = bytes < STREAM_WINDOW;
    enum room room;
    do {
        bool lone = atomic_load(&conn->held) == 0;
        room = h2_room_take(conn, bytes, lone,
                            (lone && bytes <= SMALL) || atomic_load(&conn->h2->held) == 0);
    } while (room != ROOM && h2_give_way(loop, room == ROOM_NOT_NODE ? NULL : conn, waiting_too));
    if (room == ROOM_NOT_NODE) { /* for the next one */
        h2_want(loop->h2, loop, waiting_too ? WANT_GIVE_WAY | WANT_WAITING_TOO : WANT_GIVE_WAY);
    }
    return room;
}

/* The prefix is there. @return false: the call is over */
static bool message_begin(struct h2_call *call)
{
    const uint8_t *p = call->prefix;
    size_t len = (size_t)p[1] << 24 | (size_t)p[2] << 16 | (size_t)p[3] << 8 | p[4];
    size_t first = len < STREAM_WINDOW ? len : STREAM_WINDOW;
    struct conn *conn = call->conn;
    conn->in.bulk = len >= BULK_MIN;
    if (p[0] != 0) {
        h2_call_refuse(call, H2_GRPC_UNIMPLEMENTED, "compressed messages are not supported");
        return false;
    }
    bool lowered = call->message_max < conn->h2->conf->message_bytes_max;
    if (len > call->message_max + (lowered ? 0 : conn->h2->conf->message_beyond_bytes)) {
        too_large(call, len);
        return false;
    }
    uint64_t charged = first + sizeof(struct buffer);
    link_del(&call->incoming_link); /* it does not make room for itself */
    enum room room = take_first(call, charged);
    if (room != ROOM) {
        h2_call_refuse(call, H2_GRPC_RESOURCE_EXHAUSTED,
                       room == ROOM_NOT_NODE
                           ? "the node has no memory for more messages now; try again"
                           : "too many messages in flight on this connection");
        return false;
    }
    call->in = h2_buffer_new(conn, len);
    if (call->in == NULL) {
        h2_room_give(conn, charged);
        h2_call_refuse(call, H2_GRPC_RESOURCE_EXHAUSTED, "out of memory");
        return false;
    }
    call->in->charged = charged;
    call->in_have = 0;
    moved(call);
    h2_stall_begins(call->loop);
    if (first == len) {
        granted(call->in);
    } else if (link_first(&call->loop->waiting) != NULL || take_rest(call) != ROOM) {
        wait_for_room(call);
    }
    return true;
}

void h2_call_filled(struct h2_call *call, size_t len)
{
    struct buffer *buffer = call->in;
    call->in_have += len;
    call->in_us = call->loop->now_us;
    if (call->in_have < buffer->len) {
        if (call->in_have - call->step_at >= STEP) {
            moved(call);
        }
        return;
    }
    call->in = NULL;
    call->prefix_have = 0;
    buffer->next = NULL;
    *call->ready_end = buffer;
    call->ready_end = &buffer->next;
    call->ready_bytes += buffer->charged;
    moved(call);
    h2_call_deliver(call);
}

void h2_call_data(struct h2_call *call, const uint8_t *data, size_t len)
{
    while (len > 0) {
        size_t n;
        if (call->prefix_have < PREFIX) {
            n = (size_t)PREFIX - call->prefix_have;
            n = n < len ? n : len;
            memcpy(call->prefix + call->prefix_have, data, n);
            call->prefix_have = (uint8_t)(call->prefix_have + n);
            call->in_us = call->loop->now_us;
            if (call->prefix_have == PREFIX) {
                if (!message_begin(call)) {
                    return;
                }
                if (call->in->len == 0) {
                    h2_call_filled(call, 0);
                }
            }
        } else {
            n = call->in->len - call->in_have;
            n = n < len ? n : len;
            memcpy(call->in->data + call->in_have, data, n);
            h2_call_filled(call, n);
        }
        data += n;
        len -= n;
    }
}

/* Hand on what the user has asked for. */
void h2_call_deliver(struct h2_call *call)
{
    const struct h2_events *events = call->conn->h2->events;
    while (call->reads > 0 && call->ready != NULL) {
        struct buffer *buffer = call->ready;
        struct sti_slice message = sti_slice_borrow(buffer->data, buffer->len);
        message.owner = &buffer->shared.owner;
        call->ready = buffer->next;
        if (call->ready == NULL) {
            call->ready_end = &call->ready;
        }
        call->ready_bytes -= buffer->charged;
        call->reads--;
        moved(call);
        events->received(call, &message);
    }
    for (; call->in_ended && call->ready == NULL && call->reads > 0; call->reads--) {
        events->received(call, NULL);
    }
}

void h2_call_drop_in(struct h2_call *call)
{
    if (link_in(&call->waiting_link)) {
        stop_waiting(call);
    }
    link_del(&call->incoming_link);
    if (call->in != NULL) {
        h2_buffer_free(call->in);
        call->in = NULL;
    }
    while (call->ready != NULL) {
        struct buffer *buffer = call->ready;
        call->ready = buffer->next;
        h2_buffer_free(buffer);
    }
    call->ready_end = &call->ready;
    call->ready_bytes = 0;
}
