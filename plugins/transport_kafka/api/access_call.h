/* access_call.h -- the broker's `access` call, for the handlers of ACL rules, users and quotas. */
#ifndef STREAMIT_KAFKA_ACCESS_CALL_H
#define STREAMIT_KAFKA_ACCESS_CALL_H

#include "../request.h"

enum { KFK_ACCESS_ROW_BYTES = 512 }; /* to reserve for each row of a request, with its message */

/* The start of request->state. It is also the `arg` of the command. */
struct kfk_access {
    struct sti_access call;
    struct sti_access_command command;
    struct kfk_request *request;
    void (*done)(struct kfk_request *request);
    void *rows; /* see kfk_access_row */
    uint32_t count, capacity;
    bool no_memory;
};

/* Allocate request->state with `size` bytes, and reserve memory for the rows of the request.
 * @param handler  runs again if the client has used up its share
 * @return the state; NULL: the step has ended */
void *kfk_access_new(struct kfk_request *request, size_t size, uint64_t rows,
                     void (*handler)(struct kfk_request *request));

/* Run access->command. `done` runs once, on any thread, and has to end the step. */
void kfk_access_run(struct kfk_access *access, int operation,
                    void (*done)(struct kfk_request *request));

/* These allocate from the arena. They return NULL and set no_memory if memory has run out.
 * kfk_access_row appends a zeroed row to `rows`, which may move. */
void *kfk_access_alloc(struct kfk_access *access, size_t count, size_t size);
void *kfk_access_row(struct kfk_access *access, size_t size);
const char *kfk_access_text(struct kfk_access *access, const char *prefix, const char *text,
                            const char *suffix);

/* Translate the result of the last command. @param message  out: NULL without an error */
int16_t kfk_access_error(struct kfk_access *access, const char **message);

/* Respond, or disconnect if memory has run out. */
void kfk_access_respond(struct kfk_request *request);

#endif /* STREAMIT_KAFKA_ACCESS_CALL_H */
