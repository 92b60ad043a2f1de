/* service.h -- a service for the tests of lib/http2, and a node that serves it.
 *
 *   /t/echo    returns its one message
 *   /t/thread  the same, answered by another thread
 *   /t/bidi    returns each message, until the client ends the call
 *   /t/fail    NOT_FOUND with a text and a binary trailer
 *   /t/file    returns as many bytes of the file as the message says, in decimal
 *   /t/flood   sends messages of 1 MiB forever
 *   /t/hang    reads one message and never responds
 */
#ifndef STREAMIT_LIB_HTTP2_TESTS_SERVICE_H
#define STREAMIT_LIB_HTTP2_TESTS_SERVICE_H

#include <pthread.h>
#include <stdatomic.h>

#include "../http2.h"
#include "test_host.h"

struct service {
    struct test_host *th;
    struct h2 *h2;
    struct h2_conf conf;
    int port;
    atomic_int file;                      /* the descriptor for /t/file */
    _Atomic(const uint8_t *) file_data;   /* its bytes, or NULL */
    atomic_uint begun, closed, responded; /* counts of calls; answered: closed with OK */
    atomic_uint open_most;                /* the most calls at one time, if there is one loop */
    atomic_uint owners;                   /* slices that lib/http2 has not released */
    struct pool_account *_Atomic account; /* is charged for new calls, or NULL */
    atomic_int last_code;                 /* the status code of the latest `closed` */
};

void service_defaults(struct h2_conf *conf);
void service_start(struct service *service, const struct h2_conf *conf);
void service_stop(struct service *service);
/* Like h2_stop, but waits for the aborted calls even if their thread is stalled. */
int stop_and_wait(struct h2 *h2, uint32_t deadline_ms, struct sti_err *err);
/* Wait until *value is `want`, for 5 s at most. */
bool reaches(atomic_uint *value, unsigned want);

/* Wait until every call that has begun is closed. A call that was cut may still begin meanwhile. */
bool all_calls_close(struct service *service);

#endif /* STREAMIT_LIB_HTTP2_TESTS_SERVICE_H */
