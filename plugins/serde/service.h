/* service.h -- what the files of the plugin share. */
#ifndef SERDE_SERVICE_H
#define SERDE_SERVICE_H

#include <pthread.h>

#include "lib/limits/fair_queue.h"
#include "streamit/child.h"
#include "wire.h"

struct service_conf {
    int64_t memory_bytes_max, timeout_ms, idle_ms;
};

struct service {
    const struct sti_host *host;
    const struct service_conf *conf;
    uint64_t memory_bytes; /* of the worker */
    struct sti_metric *starts, *failures;
    struct fair_queue turns; /* it has one slot */
    /* The call that has the turn uses it. While there is no call, `mu` protects it. */
    struct sti_child worker;

    pthread_mutex_t mu; /* protects the fields below */
    pthread_cond_t quiet;
    uint32_t call_count;
    uint64_t used_us; /* when the last call ended */
    struct sti_timer idle_timer;
    bool is_armed, is_stopping;
};

/* The state of one call. It has a series of turns, with one request to the worker in each. */
struct call {
    struct fair_task turn;
    struct sti_timer pause; /* between two turns, while a registry is asked */
    struct service *service;
    struct sti_serde_decode *decode; /* one of these two is NULL */
    struct sti_serde_encode *encode;
    const struct sti_request *request;
    const char *topic;
    struct wire_request wire; /* of the next turn */
    int64_t first;            /* the position at which the call has begun */
    uint32_t row_count;
    uint64_t row_bytes, began_us, pause_us;

    struct schema_source *source; /* NULL until a schema is needed */
    struct sti_err pending;       /* why the last turn has not got a schema; else STI_OK */
};

/* ---- plugin.c */

/* Count a call. @return false if the node stops */
bool service_enter(struct service *service);
void service_leave(struct service *service);

/* ---- calls.c: the functions of struct sti_serde */

[[nodiscard]] int service_decode(void *self, struct sti_serde_decode *decode, struct sti_err *err);
[[nodiscard]] int service_encode(void *self, struct sti_serde_encode *encode, struct sti_err *err);
[[nodiscard]] int service_describe(void *self, struct sti_serde_encode *encode,
                                   struct sti_err *err);

/* ---- exchange.c */

struct exchange {
    struct sti_slice body[2]; /* of the request */
    uint8_t *result;          /* the caller frees it */
    size_t result_len;
    int64_t at; /* of the last WIRE_AT, or -1 */
};

/* Send call->wire to the worker, which is started if necessary, and get its result.
 * @return STI_OK; STI_E_RESOURCE_EXHAUSTED: the input has crashed the worker, or exceeded a limit;
 * STI_E_UNAVAILABLE */
[[nodiscard]] int exchange_run(struct call *call, struct exchange *exchange, struct sti_err *err);

/* ---- schemas.c */

/* Get a schema with the rights of the call's client. It does not wait.
 * @param json   out: the caller frees it
 * @param reply  out: `owners`, or `err`
 * @return STI_OK; STI_E_UNAVAILABLE, and the cause is in call->pending; or a status of struct
 * sti_serde_part */
[[nodiscard]] int call_schema_get(struct call *call, const struct wire_need *need, char **json,
                                  struct wire_schema *reply);
void call_schemas_free(struct call *call);
/* Implements sti_serde.may_read. */
bool service_may_read(void *self, const struct sti_request *request, const char *topic,
                      const struct sti_schema_id *id);

#endif /* SERDE_SERVICE_H */
