/* peer_suite.h -- what the cases of streamit.peer share: two nodes, a test service, blocking calls,
 * and slices that count their references.
 */
#ifndef STREAMIT_CONFORM_PEER_SUITE_H
#define STREAMIT_CONFORM_PEER_SUITE_H

#include <pthread.h>
#include <stdatomic.h>

#include "../conform.h"
#include "streamit/peer.h"

enum { PEE_HELD_MAX = 8192, PEE_CLUSTER = 1, PEE_OTHER_CLUSTER = 2 };

/* A call and its result. Zero it before the first use. */
struct pee_call {
    struct sti_peer_call call; /* must be the first member */
    atomic_uint done;          /* number of completions */
    int status;
    struct sti_err err;
    uint8_t *bytes; /* the response; freed by pee_call_free */
    size_t len;
};

/* A connection, and the states that it has reported. */
struct pee_link {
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
 * pee_release, "slow" after a delay in the handler, and "size" with as many bytes as the request
 * asks for. */
struct pee_service {
    const struct sti_peer *vt;
    void *self;
    const char *name;
    atomic_uint begun, inside, overlapped, out_of_order;
    atomic_int from_node;
    uint32_t last;        /* the number at the start of the last "echo" request */
    atomic_bool numbered; /* check that these numbers ascend */
    pthread_mutex_t mu;
    struct sti_peer_incoming *held[PEE_HELD_MAX];
    unsigned held_count;
};

/* Two nodes of one cluster. Node 1 is the client, and node 2 the server. */
struct pee_world {
    struct cfm *cfm;
    struct cfm_node one, two;
    struct pee_service service; /* the service "test" on node 2 */
    struct pee_link link;       /* from node 1 to node 2 */
    char address[320];          /* the address of node 2 */
};

/* Bytes with a reference count. */
struct pee_bytes {
    struct sti_slice_owner owner; /* must be the first member */
    atomic_int refs;
    size_t len;
    uint8_t data[];
};

/* Wait until the condition is true. A timeout fails the case with the message. */
#define PEE_UNTIL(cfm, cond, ...)                                                                  \
    for (uint64_t pee_turn_ = 0, pee_since_ = pee_now_ms(); !(cond); pee_turn_++) {                \
        if (pee_now_ms() - pee_since_ > (cfm)->answer_s * 1000ull) {                               \
            CFM_FAIL(__VA_ARGS__);                                                                 \
        }                                                                                          \
        pee_pause((unsigned)pee_turn_);                                                            \
    }
/* Sleep in a polling loop: for a millisecond, or less while `turn` is small. */
void pee_pause(unsigned turn);
/* Returns the time of the monotonic clock. */
uint64_t pee_now_ms(void);

const struct sti_peer *pee_vt(const struct cfm_node *node);
const char *pee_address(const struct cfm_node *node);
struct sti_peer_info pee_info(const struct cfm_node *node);
/* The options that start a node at an address that was used before. */
const char *const *pee_at(const struct cfm *cfm, const char *address);

void pee_serve(struct pee_service *service, const struct cfm_node *node, const char *name);
void pee_withdraw(struct pee_service *service);
/* The number of "hold" calls that wait for pee_release. */
unsigned pee_held(struct pee_service *service);
/* Respond to the held calls with their requests. */
void pee_release(struct pee_service *service);

void pee_dial(struct pee_link *link, const struct cfm_node *node, int32_t node_id,
              const char *address);
/* Like pee_dial, and wait until the connection is UP. */
void pee_connect(struct cfm *cfm, struct pee_link *link, const struct cfm_node *node,
                 int32_t node_id, const char *address);
void pee_hang_up(struct pee_link *link);
/* The reason for the last DOWN or GONE. */
struct sti_err pee_why(struct pee_link *link);

/* Start a call to the service "test". @return the result of the slot `call` */
int pee_begin(struct pee_link *link, struct pee_call *call, const char *method, const void *data,
              size_t len, uint32_t timeout_ms);
int pee_begin_slices(struct pee_link *link, struct pee_call *call, const char *service,
                     const char *method, const struct sti_slice *slices, uint32_t count,
                     uint32_t timeout_ms);
/* Wait for the completion, and check that there is only one. @return the status */
int pee_wait(struct cfm *cfm, struct pee_call *call);
/* Start a call, which must be accepted, and wait for it. @return the status */
int pee_call(struct cfm *cfm, struct pee_link *link, struct pee_call *call, const char *method,
             const void *data, size_t len, uint32_t timeout_ms);
void pee_call_free(struct pee_call *call);
/* Call "echo" with `len` bytes, and check the response. */
void pee_echo(struct cfm *cfm, struct pee_link *link, size_t len);
/* Repeat "echo" until it succeeds on the reconnected link. */
void pee_echo_again(struct cfm *cfm, struct pee_link *link);

/* Allocate `len` bytes that depend only on `seed`, with one reference. */
struct pee_bytes *pee_bytes(size_t len, uint32_t seed);
struct sti_slice pee_slice(struct pee_bytes *bytes, size_t pos, size_t len);
bool pee_is(const void *data, size_t len, uint32_t seed, size_t pos);
void pee_unref(struct pee_bytes *bytes);

void pee_world_start(struct cfm *cfm, struct pee_world *w);
void pee_world_stop(struct pee_world *w);

#define PEE_CASE(name) void pee_case_##name(struct cfm *cfm)
PEE_CASE(call);
PEE_CASE(self);
PEE_CASE(order);
PEE_CASE(sizes);
PEE_CASE(later);
PEE_CASE(released);
PEE_CASE(kept);
PEE_CASE(memory_back);
PEE_CASE(threads);
PEE_CASE(connections);
PEE_CASE(timeout);
PEE_CASE(cancel);
PEE_CASE(hang_up);
PEE_CASE(sever);
PEE_CASE(unreachable);
PEE_CASE(silent);
PEE_CASE(restart);
PEE_CASE(other_cluster);
PEE_CASE(other_node);
PEE_CASE(killed);
PEE_CASE(random_runs);
PEE_CASE(no_service);
PEE_CASE(withdraw);
PEE_CASE(withdraw_waits);
PEE_CASE(names);
PEE_CASE(too_large);
PEE_CASE(calls_max);
PEE_CASE(bytes_max);
PEE_CASE(drain);
PEE_CASE(lifecycle);

#endif /* STREAMIT_CONFORM_PEER_SUITE_H */
