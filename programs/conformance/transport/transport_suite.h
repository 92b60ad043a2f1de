/* transport_suite.h -- the scripted broker and the clients of the transport suite.
 *
 * The suite does not know the plugin's protocol. Its clients send random bytes, or the one produce
 * request that the option --request names. They only notice that bytes arrive, or that the
 * connection ends. The broker answers produce calls as the case says, and refuses all others.
 *
 * Functions run on the main thread, unless their comment says otherwise.
 */
#ifndef STREAMIT_CONFORM_TRANSPORT_SUITE_H
#define STREAMIT_CONFORM_TRANSPORT_SUITE_H

#include <stdatomic.h>

#include "../conform.h"
#include "streamit/broker.h"
#include "streamit/transport.h"

/* Wait until `cond` holds. The rest is the message of the failure. */
#define TRA_AWAIT(cond, ...)                                                                       \
    do {                                                                                           \
        for (int64_t due_ms_ = tra_due_ms(); !(cond);) {                                           \
            CFM_EXPECT(tra_pause(due_ms_), __VA_ARGS__);                                           \
        }                                                                                          \
    } while (0)

int64_t tra_due_ms(void);
/* Sleep for a moment. @return false after `due_ms` */
bool tra_pause(int64_t due_ms);

/* ---- broker.c */

enum { TRA_HELD_MAX = 64 };

enum tra_mode {
    TRA_ANSWER, /* `done` runs before produce returns */
    TRA_REFUSE, /* produce returns an error */
    TRA_HOLD    /* `done` waits for tra_answer */
};

struct tra_broker {
    /* Set by cases. */
    _Atomic int mode; /* enum tra_mode */
    int offer_status;
    void (*drained)(void); /* runs when the transport's drain has returned; may be NULL */
    void (*stopped)(void); /* the same for its stop; it is not destroyed yet */

    /* What the transport has done. */
    _Atomic unsigned produced;              /* calls of produce */
    struct sti_produce *held[TRA_HELD_MAX]; /* the first held_count; NULL once it is answered */
    _Atomic unsigned held_count;
    unsigned offer_calls, listener_calls;
    uint32_t offers;
    char host[256]; /* the arguments of `listener` */
    int32_t port;
};

extern struct tra_broker tra_broker;
extern const struct cfm_broker tra_stand_in;

/* Forget the last run of the node. @param secured  the next node has an auth plugin */
void tra_broker_reset(bool secured);
/* Complete a held call, after a check that its memory has not changed. @thread any */
void tra_answer(unsigned index);

/* ---- clients.c */

/* Start the node, and find the socket behind the address that the transport has announced.
 * tra_end stops it, and closes all clients. */
void tra_begin(struct cfm *cfm);
void tra_end(struct cfm *cfm);
/* The port of the last tra_begin. */
int tra_port(void);
bool tra_is_stream(void); /* TCP, not UDP */
/* True if a socket of this process is bound to that port, and would accept new clients. */
bool tra_is_listening(void);
/* Bind a socket of the listener's kind to its port. */
void tra_take_port(void);

/* A new client. @return its descriptor; -1 from tra_try_connect if it is refused */
int tra_connect(void);
int tra_try_connect(void);
/* Close a client. @param abort  send a reset instead of the end of the stream */
void tra_close(int fd, bool abort);
/* Send without waiting. Bytes that the transport does not take are dropped. */
void tra_send(int fd, const void *data, size_t len);
/* Read what has arrived. @return the number of bytes; -1 if there are none and the stream has ended */
ssize_t tra_receive(int fd);
/* The client's own port. */
int tra_port_of(int fd);
/* The number of entries of /proc/self/fd or /proc/self/task. */
int tra_count(const char *folder);

#endif /* STREAMIT_CONFORM_TRANSPORT_SUITE_H */
