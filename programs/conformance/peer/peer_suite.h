/* peer_suite.h -- what the cases of streamit.peer share: two nodes, a test service, blocking calls,
 * and slices that count their references.
 */
#ifndef STREAMIT_CONFORM_PEER_SUITE_H
#define STREAMIT_CONFORM_PEER_SUITE_H

#include <pthread.h>
#include <stdatomic.h>

#include "../conform.h"
#include "streamit/peer.h"

enum { PEER_HELD_MAX = 8192, PEER_CLUSTER = 1, PEER_OTHER_CLUSTER = 2 };

/* A call and its result. Zero it before the first use. */
struct peer_call {
    struct sti_peer_call call; /* must be the first member */
    atomic_uint done;          /* number of completions */
    int status;
    struct sti_err err;
    uint8_t *bytes; /* the response; freed by peer_call_free */
    size_t len;
};

/* A connection, and the states that it has reported. */
struct peer_link {
    const struct sti_peer *vt;
    struct sti_peer_connection *connection;
    atomic_uint ups, downs, inside;
    atomic_int state, there; /* the last state; the node ID of the last UP */
    atomic_uint_fast64_t incarnation;
    pthread_mutex_t mu;
    struct sti_err why; /* reason for the last DOWN or GONE; protected by mu */
};

/* The test service. Its methods respond as follows: "echo" with the request, "drop" with nothing,
 * "twice" with the request twice, "fail" with OFFSET_OUT_OF_RANGE and a message, "hold" at
 * peer_release, "slow" after a delay in the handler, and "size" with as many bytes as the request
 * asks for. */
struct peer_service {
    const struct sti_peer *vt;
    void *self;
    const char *name;
    atomic_uint begun, inside, overlapped, out_of_order;
    atomic_int from_node;
    uint32_t last;        /* the number at the start of the last "echo" request */
    atomic_bool numbered; /* check that these numbers ascend */
    pthread_mutex_t mu;
    struct sti_peer_incoming *held[PEER_HELD_MAX];
    unsigned held_count;
};

/* Two nodes of one cluster. Node 1 is the client, and node 2 the server. */
struct peer_world {
    struct conform *conform;
    struct conform_node one, two;
    struct peer_service service; /* the service "test" on node 2 */
    struct peer_link link;       /* from node 1 to node 2 */
    char address[320];           /* the address of node 2 */
};

/* Bytes with a reference count. */
struct peer_bytes {
    struct sti_slice_owner owner; /* must be the first member */
    atomic_int refs;
    size_t len;
    uint8_t data[];
};

/* Wait until the condition is true. A timeout fails the case with the message. */
#define PEER_UNTIL(conform, cond, ...)                                                             \
    for (int64_t peer_poll_ = 0, peer_since_ = conform_poll_ms(); !(cond); peer_poll_++) {         \
        if (conform_poll_ms() - peer_since_ > (conform)->response_s * INT64_C(1000)) {             \
            CONFORM_FAIL(__VA_ARGS__);                                                             \
        }                                                                                          \
        peer_pause((unsigned)peer_poll_);                                                          \
    }
/* Sleep in a polling loop: for a millisecond, or less while `attempt` is small. */
void peer_pause(unsigned attempt);

const struct sti_peer *peer_vt(const struct conform_node *node);
const char *peer_address(const struct conform_node *node);
struct sti_peer_info peer_info(const struct conform_node *node);
/* The options that start a node at an address that was used before. */
const char *const *peer_at(const struct conform *conform, const char *address);

void peer_serve(struct peer_service *service, const struct conform_node *node, const char *name);
void peer_withdraw(struct peer_service *service);
/* The number of "hold" calls that wait for peer_release. */
unsigned peer_held(struct peer_service *service);
/* Respond to the held calls with their requests. */
void peer_release(struct peer_service *service);

void peer_dial(struct peer_link *link, const struct conform_node *node, int32_t node_id,
               const char *address);
/* Like peer_dial, and wait until the connection is UP. */
void peer_connect(struct conform *conform, struct peer_link *link, const struct conform_node *node,
                  int32_t node_id, const char *address);
void peer_hang_up(struct peer_link *link);
/* The reason for the last DOWN or GONE. */
struct sti_err peer_why(struct peer_link *link);

/* Start a call to the service "test". @return the result of the slot `call` */
int peer_begin(struct peer_link *link, struct peer_call *call, const char *method, const void *data,
               size_t len, uint32_t timeout_ms);
int peer_begin_slices(struct peer_link *link, struct peer_call *call, const char *service,
                      const char *method, const struct sti_slice *slices, uint32_t count,
                      uint32_t timeout_ms);
/* Wait for the completion, and check that there is only one. @return the status */
int peer_wait(struct conform *conform, struct peer_call *call);
/* Start a call, which must be accepted, and wait for it. @return the status */
int peer_call(struct conform *conform, struct peer_link *link, struct peer_call *call,
              const char *method, const void *data, size_t len, uint32_t timeout_ms);
void peer_call_free(struct peer_call *call);
/* Call "echo" with `len` bytes, and check the response. */
void peer_echo(struct conform *conform, struct peer_link *link, size_t len);
/* Repeat "echo" until it succeeds on the reconnected link. */
void peer_echo_again(struct conform *conform, struct peer_link *link);

/* Allocate `len` bytes that depend only on `seed`, with one reference. */
struct peer_bytes *peer_bytes(size_t len, uint32_t seed);
struct sti_slice peer_slice(struct peer_bytes *bytes, size_t pos, size_t len);
bool peer_is(const void *data, size_t len, uint32_t seed, size_t pos);
void peer_unref(struct peer_bytes *bytes);

void peer_world_start(struct conform *conform, struct peer_world *w);
void peer_world_stop(struct peer_world *w);

#define PEER_CASE(name) void peer_case_##name(struct conform *conform)
PEER_CASE(call);
PEER_CASE(self);
PEER_CASE(order);
PEER_CASE(sizes);
PEER_CASE(later);
PEER_CASE(released);
PEER_CASE(kept);
PEER_CASE(memory_back);
PEER_CASE(threads);
PEER_CASE(connections);
PEER_CASE(timeout);
PEER_CASE(cancel);
PEER_CASE(hang_up);
PEER_CASE(sever);
PEER_CASE(unreachable);
PEER_CASE(silent);
PEER_CASE(restart);
PEER_CASE(other_cluster);
PEER_CASE(other_node);
PEER_CASE(killed);
PEER_CASE(random_runs);
PEER_CASE(no_service);
PEER_CASE(withdraw);
PEER_CASE(withdraw_waits);
PEER_CASE(names);
PEER_CASE(too_large);
PEER_CASE(calls_max);
PEER_CASE(bytes_max);
PEER_CASE(drain);
PEER_CASE(lifecycle);

#endif /* STREAMIT_CONFORM_PEER_SUITE_H */
