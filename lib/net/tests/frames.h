/* frames.h -- a small protocol on lib/net, for its tests and as an example.
 *
 * A request or a response is a big-endian 32-bit length followed by that many bytes. Responses
 * leave in the order of their requests. The first byte of a request selects the response:
 *
 *   'f'    the first FRAMES_FILE_BYTES of `pattern`, in many pieces of memory and of `file`
 *   'h'    the request itself, but only after the test has called frames_release. In a
 *          request of two bytes, the second one names the user
 *   other  the request itself
 *
 * A connection that must be refused gets the reason as a response, and is closed.
 */
#ifndef STREAMIT_LIB_NET_TESTS_FRAMES_H
#define STREAMIT_LIB_NET_TESTS_FRAMES_H

#include <semaphore.h>

#include "lib/limits/resource_pool.h"
#include "lib/net/net.h"

enum { FRAMES_FILE_BYTES = 75 * (10 + 2000 + 3000 + 100000), FRAMES_REQUEST_MAX = 1 << 20 };

enum frames_event {
    FRAMES_OPENED,
    FRAMES_HELD,    /* a request 'h' has arrived */
    FRAMES_WAITING, /* a request waits for the memory budget */
    FRAMES_IDLE,    /* the last response of a connection has been sent */
    FRAMES_DRAINED,
    FRAMES_CLOSED,
    FRAMES_EVENTS
};

/* The `ctx` of the protocol. */
struct frames {
    const uint8_t *pattern;
    int file;                        /* has the same bytes as `pattern` */
    struct resource_pool *pool;      /* charges requests to the address of their client, or NULL */
    sem_t events[FRAMES_EVENTS];     /* posted once for each event */
    struct request *held;            /* the request of the latest FRAMES_HELD */
    struct net_conn *_Atomic opened; /* the connection of the latest FRAMES_OPENED */
    bool ignores_refusal;            /* read a refused connection like any other */
};

extern const struct net_protocol frames_protocol;

/* Respond to a held request from the calling thread. @return false if the loop has stopped */
bool frames_release(struct request *request);

/* The same as a guest of the loop. @return false if net_try_enter has failed; the request is still
 * held then */
bool frames_release_as_guest(struct request *request);

#endif /* STREAMIT_LIB_NET_TESTS_FRAMES_H */
