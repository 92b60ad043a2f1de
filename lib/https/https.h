/* https.h -- a background thread that fetches small documents with libcurl.
 *
 * The thread calls its owner's `run` at the start, after each https_worker_wake, and when the time
 * that `run` has returned is over. `run` may call https_get, which a stop interrupts.
 *
 * A plugin that uses this must be STI_PLUGIN_RESIDENT, because a DNS lookup may outlive the stop.
 */
#ifndef STREAMIT_LIB_HTTPS_HTTPS_H
#define STREAMIT_LIB_HTTPS_HTTPS_H

#include <curl/curl.h>
#include <pthread.h>
#include <stdatomic.h>

#include "lib/base/buffer.h"
#include "streamit/status.h"

/* All zero before its start. */
struct https_worker {
    uint32_t (*run)(void *arg);
    void *arg;
    CURLM *multi;
    pthread_t thread;
    atomic_bool woken, stopping;
};

struct https_reply {
    long status;
    char cluster_id[64]; /* the header StreamIt-Cluster, or "" */
};

struct https_request {
    const char *url;         /* https:// or http:// */
    const char *ca_file;     /* NULL: the CA certificates of the system */
    size_t bytes_max;        /* of the body */
    uint32_t timeout_ms;     /* for the whole request */
    const char *credentials; /* USER:PASSWORD for basic authentication, or NULL */
    bool accepts_404;        /* HTTP 404 counts as 200, so that the caller gets its body */

    /* Each of the rest may be NULL. */
    const char *method;            /* default: GET, or POST if there is a body */
    const char *json;              /* the body */
    const char *token;             /* for the scheme Bearer */
    const char *certificate, *key; /* the client's files, in PEM */
    struct https_reply *reply;     /* out. With it, every HTTP status counts as 200 */
};

/* Instead of a start: prepare a worker without a thread. One thread at a time may call https_get.
 * @return STI_OK, STI_E_NO_MEMORY */
[[nodiscard]] int https_worker_init(struct https_worker *worker, struct sti_err *err);
/* Start the thread. `run` returns the milliseconds until its next call, which may come earlier.
 * @return STI_OK, STI_E_NO_MEMORY */
[[nodiscard]] int https_worker_start(struct https_worker *worker, uint32_t (*run)(void *arg),
                                     void *arg, struct sti_err *err);
/* Have `run` called soon, or again if it is running. It does not block, and has no effect on a
 * worker that does not run. @thread any, but not during the start or https_worker_fini */
void https_worker_wake(struct https_worker *worker);
/* Interrupt the current request, and wait until the thread has ended. Only after a start. */
void https_worker_stop(struct https_worker *worker);
/* Free a worker that has stopped, or has never started. */
void https_worker_fini(struct https_worker *worker);

/* Fetch a document. Redirects are not followed. Messages do not contain the URL.
 * @param body  out: the caller frees its data; empty after an error
 * @return STI_OK (HTTP 200), STI_E_NOT_FOUND (404), STI_E_CANCELLED (the worker stops),
 * STI_E_NO_MEMORY; STI_E_UNAVAILABLE for all other failures
 * @thread the worker's */
[[nodiscard]] int https_get(struct https_worker *worker, const struct https_request *request,
                            struct buffer *body, struct sti_err *err);

/* True if the network cannot change the response: the URL has https, or http on this machine. */
bool https_url_is_secure(const char *url);

/* Set the options for TLS, proxies and stalls that all our requests have.
 * @param ca_file  NULL: the CA certificates of the system
 * @return false if memory has run out */
bool https_connection_set(CURL *curl, const char *ca_file, int64_t stall_timeout_ms);

#endif /* STREAMIT_LIB_HTTPS_HTTPS_H */
