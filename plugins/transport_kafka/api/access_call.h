/* access_call.h -- the broker's `access` call, for the handlers of ACL rules, users and quotas. */
#ifndef STREAMIT_KAFKA_ACCESS_CALL_H
#define STREAMIT_KAFKA_ACCESS_CALL_H

#include "../request.h"

enum {
    KAFKA_ACCESS_ENTRY_BYTES = 512
}; /* to reserve for each entry of a request, with its message */

/* The start of request->state. It is also the `arg` of the command. */
struct kafka_access {
    struct sti_access call;
    struct sti_access_command command;
    struct kafka_request *request;
    void (*done)(struct kafka_request *request);
    void *entries; /* see kafka_access_entry */
    uint32_t count, capacity;
    bool no_memory;
};

/* Allocate request->state with `size` bytes, and reserve memory for the entries of the request.
 * @param handler  runs again if the client has reached its limit
 * @return the state; NULL: the step has ended */
void *kafka_access_new(struct kafka_request *request, size_t size, uint64_t entry_count,
                       void (*handler)(struct kafka_request *request));

/* Run access->command. `done` runs once, on any thread, and has to end the step. */
void kafka_access_run(struct kafka_access *access, int operation,
                      void (*done)(struct kafka_request *request));

/* These allocate from the arena. They return NULL and set no_memory if memory has run out.
 * kafka_access_entry appends a zeroed entry to `entries`, which may move. */
void *kafka_access_alloc(struct kafka_access *access, size_t count, size_t size);
void *kafka_access_entry(struct kafka_access *access, size_t size);
const char *kafka_access_text(struct kafka_access *access, const char *prefix, const char *text,
                              const char *suffix);

/* Translate the result of the last command. @param message  out: NULL without an error */
int16_t kafka_access_error(struct kafka_access *access, const char **message);

/* Respond, or disconnect if memory has run out. */
void kafka_access_respond(struct kafka_request *request);

#endif /* STREAMIT_KAFKA_ACCESS_CALL_H */
