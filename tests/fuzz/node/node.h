/* node.h -- a whole node for each input: the broker and its real plugins on the virtual host.
 *
 * An input is a byte of FUZZ_NODE_* flags, and then steps. A step is a byte with its kind and
 * flags, a two-byte big-endian length, and a body.
 *
 * The node chooses IDs that an input cannot know, so a body has placeholders for them. The 16 bytes
 * "id of the topicX" become the ID of the topic "X". kafka_client.c has further placeholders.
 */
#ifndef STREAMIT_FUZZ_NODE_H
#define STREAMIT_FUZZ_NODE_H

#include "../fuzz.h"
#include "codec.h"

#define FUZZ_NODE_ADDRESS  "node1:8081"
#define FUZZ_NODE_PASSWORD "password-of-admin"

#define FUZZ_WRAP(result, name, ...)                                                               \
    extern result __real_##name(__VA_ARGS__);                                                      \
    extern result __wrap_##name(__VA_ARGS__);                                                      \
    result __wrap_##name(__VA_ARGS__)

enum {
    FUZZ_NODE_CLUSTER = 1, /* a cluster of one node, instead of a standalone node */
    FUZZ_NODE_AUTH = 2     /* with auth_acl, whose superuser is "admin" */
};

enum {
    FUZZ_STEP_KAFKA = 0,   /* send the body, which is a frame without its size */
    FUZZ_STEP_EXTRA = 1,   /* pass the body to fuzz_extra.step */
    FUZZ_STEP_SLEEP = 2,   /* for the square of the first byte, in ms */
    FUZZ_STEP_CLOSE = 3,   /* close the connection */
    FUZZ_STEP_KIND = 3,    /* the mask of the above */
    FUZZ_STEP_SECOND = 4,  /* use the second of two Kafka connections */
    FUZZ_STEP_NO_WAIT = 8, /* the next step begins before the response */
    /* The step must succeed. This proves that a seed reaches its handler. Mutations clear it. */
    FUZZ_STEP_SUCCEEDS = 16
};

enum { FUZZ_STEPS_MAX = 48, FUZZ_BODY_MAX = 2048 };

struct fuzz_step {
    uint8_t flags;
    size_t len;
    uint8_t body[FUZZ_BODY_MAX];
};

/* What a fuzzer sends besides Kafka's requests. Either all functions are NULL, or none. */
struct fuzz_extra {
    void (*start)(void);
    void (*step)(struct fuzz_step *step);
    void (*stop)(void);
    /* Write `number` into the body near `pos`, which is below its length. */
    void (*put_number)(struct fuzz_step *step, size_t pos, int64_t number);
};

extern const struct fuzz_extra fuzz_extra; /* each fuzzer defines it */

/* ---- node.c */

/* Start a node, run the steps of an input, and stop the node. */
void fuzz_node_run(const uint8_t *data, size_t len);
/* Consume one step. @return false at the end of the input */
bool fuzz_step_read(const uint8_t **data, size_t *len, struct fuzz_step *step);
/* Replace `old_len` bytes of the body at `pos`, unless it would become too long. */
void fuzz_step_splice(struct fuzz_step *step, size_t pos, size_t old_len, const void *bytes,
                      size_t len);
const struct sti_host *fuzz_node_host(const char *instance);
/* The peer plugin of a second node, which has no broker. */
struct sti_binding fuzz_node_neighbor(void);
/* Let the node work until *pending is 0. @return false if that takes over `ms` of virtual time */
bool fuzz_node_wait(const unsigned *pending, uint64_t ms);

/* ---- kafka_client.c */

/* A decoded request. It points into its step, and into `arena`. */
struct fuzz_request {
    struct kafka_header header;
    const struct kafka_schema *schema;
    void *message;
    struct net_arena arena;
};

/* The caller calls net_arena_fini in any case. @return false if the request is malformed */
bool fuzz_request_decode(const struct fuzz_step *step, struct fuzz_request *request);
/* Replace the body of the step, unless the request is too long. */
void fuzz_request_encode(struct fuzz_request *request, struct fuzz_step *step);
/* Visit each field that a message has in this version, at any depth. */
void fuzz_fields_visit(const struct kafka_type *type, int16_t version, void *message,
                       void (*visit)(void *arg, const struct kafka_field *field, void *value),
                       void *arg);

/* Complete a record batch whose checksum is 0. */
void fuzz_batch_fill(uint8_t *batch, size_t len);

void fuzz_kafka_step(struct fuzz_step *step);
/* Run one pass of the listener's loop, and check the responses that have arrived. */
void fuzz_kafka_poll(void);
/* Check that the listener still responds, and end its loop as a stop of the node does. */
void fuzz_kafka_stop(void);

#endif /* STREAMIT_FUZZ_NODE_H */
