/* worker.h -- what the files of the worker share. It has one thread, and serves one request at a
 * time. If memory runs out or the plugin has gone, it exits. */
#ifndef SERDE_WORKER_H
#define SERDE_WORKER_H

#include "../wire.h"
#include "lib/serde/serde.h"

enum { WORKER_RESULT_BYTES = 1 << 20 }; /* a request ends after the item that reaches this */

struct job {
    struct wire_request request;
    struct cursor body;
    struct wire_result result;
    struct buffer out; /* the frame, the result, and its items */
    uint64_t memory_bytes;
    uint64_t until_us;  /* the end of its slice of time; 0: it has not begun */
    int64_t at;         /* the position that is being worked on */
    bool lacks_schema;  /* the plugin has to wait for one, so the job ends before `at` */
    size_t asked_count; /* of the ids whose answers are kept */
};

/* ---- main.c */

void worker_send(const void *data, size_t len);
void worker_receive(void *data, size_t len);
_Noreturn void worker_out_of_memory(void);
/* Begin to work on a position. */
void job_announce(struct job *job, int64_t at);
/* True if the job has had its time, or has no room for more. Ask only after it has advanced. */
bool job_is_over(struct job *job);

/* ---- schemas.c */

struct known_schema {
    char *json; /* as in streamit/schemas.h */
    const char *format;
    struct serde_schema *parsed; /* NULL: it is invalid, and `err` says why */
    struct sti_err err;
    size_t bytes;
    uint64_t used; /* it is larger for a schema that was asked for later */
};

/* Get a schema from the plugin. One that it has sent is not asked for again in this job.
 * @param is_guess  see struct wire_need   @return NULL, and the reason */
const struct known_schema *job_schema(struct job *job, const struct sti_schema_id *id,
                                      bool is_guess, struct sti_err *err);
/* Whose schema that is, after job_schema has returned it. */
enum sti_schema_owner job_schema_owner(const struct job *job, const struct sti_schema_id *id,
                                       bool is_key);
/* True if the job must end, so that the cache can be trimmed. */
bool schemas_are_full(const struct job *job);
/* If the cache is full, keep only its latest schemas. Call it between jobs. */
void schemas_trim(const struct job *job);
/* The texts of a schema in the order of serde_schema_new. @return the caller frees the array */
json_t *schema_texts(const json_t *document);

/* ---- decode.c and encode.c */

void job_decode(struct job *job);
void job_encode(struct job *job); /* also to describe */

#endif /* SERDE_WORKER_H */
