/* transport_suite.h -- the scripted broker and the clients of the transport suite.
 *
 * The suite does not know the plugin's protocol. Its clients send random bytes, or the one produce
 * request that the option --request names. They only notice that bytes arrive, or that the
 * connection ends. The broker completes produce calls as the case says, and refuses all others.
 *
 * Functions run on the main thread, unless their comment says otherwise.
 */
#ifndef STREAMIT_CONFORM_TRANSPORT_SUITE_H
#define STREAMIT_CONFORM_TRANSPORT_SUITE_H

#include <stdatomic.h>

#include "../conform.h"
#include "streamit/broker.h"
#include "streamit/gateway.h"
#include "streamit/transport.h"

/* Wait until `cond` holds. The rest is the message of the failure. */
#define TRANSPORT_AWAIT(cond, ...)                                                                 \
    do {                                                                                           \
        for (int64_t due_ms_ = transport_due_ms(); !(cond);) {                                     \
            CONFORM_EXPECT(transport_pause(due_ms_), __VA_ARGS__);                                 \
        }                                                                                          \
    } while (0)

int64_t transport_due_ms(void);
/* Sleep for a moment. @return false after `due_ms` */
bool transport_pause(int64_t due_ms);

/* ---- broker.c */

#define TRANSPORT_PRINCIPAL "User:conform"

enum { TRANSPORT_HELD_MAX = 64 };

enum transport_mode {
    TRANSPORT_RESPOND, /* `done` runs before produce returns */
    TRANSPORT_REFUSE,  /* produce returns an error */
    TRANSPORT_HOLD     /* `done` waits for transport_respond */
};

struct transport_broker {
    /* Set by cases. */
    _Atomic int mode;      /* enum transport_mode */
    void (*drained)(void); /* runs when the transport's drain has returned; may be NULL */
    void (*stopped)(void); /* the same for its stop; it is not destroyed yet */

    /* What the transport has done. */
    _Atomic unsigned produced;                    /* calls of produce */
    struct sti_produce *held[TRANSPORT_HELD_MAX]; /* the first held_count; NULL once it completes */
    _Atomic unsigned held_count;
    _Atomic unsigned open_clients; /* of the gateway */
};

extern struct transport_broker transport_broker;
extern const struct conform_broker transport_stand_in;

/* Forget the last run of the node. @param secured  the next node has an auth plugin */
void transport_broker_reset(bool secured);
/* Complete a held call, after a check that its memory has not changed. @thread any */
void transport_respond(unsigned index);
/* Implements sti_broker.produce. @thread any */
[[nodiscard]] int transport_produce(void *self, struct sti_produce *call, struct sti_err *err);

/* ---- gateway.c */

extern const struct sti_gateway transport_gateway;

/* True if the gateway owns the call, which may then outlive the transport. */
bool transport_is_gateway_call(const struct sti_produce *call);

/* ---- clients.c */

/* Start the node, and find the socket behind the address that the transport has announced.
 * transport_end stops it, and closes all clients. */
void transport_begin(struct conform *conform);
void transport_end(struct conform *conform);
/* The port of the last transport_begin. */
int transport_port(void);
bool transport_is_stream(void); /* TCP, not UDP */
/* True if a socket of this process is bound to that port, and would accept new clients. */
bool transport_is_listening(void);
/* Bind a socket of the listener's kind to its port. */
void transport_take_port(void);

/* A new client. @return its descriptor; -1 from transport_try_connect if it is refused */
int transport_connect(void);
int transport_try_connect(void);
/* Close a client. @param abort  send a reset instead of the end of the stream */
void transport_close(int fd, bool abort);
/* Send without waiting. Bytes that the transport does not take are dropped. */
void transport_send(int fd, const void *data, size_t len);
/* Read what has arrived.
 * @return the number of bytes; -1 if there are none and the stream has ended */
ssize_t transport_receive(int fd);
/* The client's own port. */
int transport_port_of(int fd);
/* The number of entries of /proc/self/fd or /proc/self/task. */
int transport_count(const char *folder);

#endif /* STREAMIT_CONFORM_TRANSPORT_SUITE_H */
