/* store.c -- the loop that runs all requests on libcurl's multi interface.
 *
 * A job becomes a transfer. A put first waits for the probe. Its checksum is then computed in short
 * steps between the iterations of the loop, so that a large put does not delay the gets.
 *
 * A request is repeated only if the server has refused the credentials and there are new ones.
 *
 * The first request fetches temporary credentials, and from then on the loop renews them. Only the
 * server decides whether they have expired, so an outage of their endpoint does no harm until then.
 */
#include "store.h"

#include <stdatomic.h>
#include <stdcountof.h>
#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { REREAD_US = 60000000, IDLE_MS = 3600000 };
enum { RENEWAL_MS_MIN = 1000, RENEWAL_MS_MAX = 900000, BACKOFF_MS_MAX = 60000 };

struct transfer {
    struct s3_request request; /* first */
    struct list_node node;     /* in one of the store's lists */
    uint64_t hashed;           /* bytes */
    unsigned generation;       /* of the credentials that signed the request */
    bool is_repeat;
};

static void on_result(struct s3_store *store, struct transfer *transfer, int status);

/* Use the credentials that were read or fetched, or log why that has failed. */
static void take_credentials(struct s3_store *store, int status, const struct s3_credentials *fresh,
                             const struct sti_err *err)
{
    const struct sti_host *host = store->calls.host;

    if (status != STI_OK) {
        sti_log(host, STI_LOG_WARN, "credentials_not_read",
                "cannot read the credentials of the object store; any old ones stay in use",
                STI_F_STR("error", err->msg));
    } else if (memcmp(fresh, &store->client.credentials, sizeof *fresh) != 0) {
        store->client.credentials = *fresh;
        store->generation++;
        sti_log(host, STI_LOG_INFO, "credentials_changed",
                "the object store is now used with new credentials");
    }
}

static void reread_credentials(struct s3_store *store)
{
    const char *path = store->client.conf->credentials_file;
    struct s3_credentials fresh;
    struct sti_err err;

    if (path == NULL) {
        return;
    }

    store->reread_due_us = sti_now_us(store->calls.host) + REREAD_US;
    take_credentials(store, s3_credentials_read(path, &fresh, &err), &fresh, &err);
    explicit_bzero(&fresh, sizeof fresh);
}

/* ---- transfers ------------------------------------------------------------------------------ */

static void move_to(struct list *list, struct transfer *transfer)
{
    list_remove(&transfer->node);
    list_push_back(list, &transfer->node);
}

static void close_request(struct s3_store *store, struct s3_request *request)
{
    if (request->curl != NULL) {
        (void)curl_multi_remove_handle(store->multi, request->curl);
    }
    s3_request_close(request);
}

/* Free a transfer, and finish its job. */
static void finish(struct s3_store *store, struct transfer *transfer, int status,
                   const struct sti_err *err)
{
    struct s3_request *request = &transfer->request;

    list_remove(&transfer->node);
    close_request(store, request);

    if (request->checksum.digest != NULL) {
        (void)s3_checksum_end(&request->checksum);
    }
    if (request->job != NULL) {
        object_job_finish(request->job, status, err);
    }

    free(transfer);
    store->has_finished = true;
}

static void send_request(struct s3_store *store, struct transfer *transfer)
{
    struct s3_request *request = &transfer->request;
    if (atomic_exchange(&store->must_reread, false) ||
        sti_now_us(store->calls.host) >= store->reread_due_us) {
        reread_credentials(store);
    }

    transfer->generation = store->generation;
    if (store->client.credentials.key[0] == '\0') {
        move_to(&store->delayed, transfer);
        return;
    }

    move_to(&store->running, transfer);
    if (s3_request_open(request) != STI_OK ||
        curl_multi_add_handle(store->multi, request->curl) != CURLM_OK) {
        on_result(store, transfer, sti_err_set(&request->err, STI_E_NO_MEMORY, "out of memory"));
    }
}

static void begin_hashing(struct s3_store *store, struct transfer *transfer)
{
    s3_checksum_begin(&transfer->request.checksum, store->probe.kind);
    move_to(&store->hashing, transfer);
}

/* Hash one chunk. The puts take turns, so that a small one does not wait for a large one. */
static void hash_step(struct s3_store *store, struct transfer *transfer)
{
    struct s3_request *request = &transfer->request;
    uint64_t left = request->job->len - transfer->hashed;

    size_t len = left < sizeof store->chunk ? (size_t)left : sizeof store->chunk;
    if (!object_job_read(request->job, transfer->hashed, store->chunk, len)) {
        finish(store, transfer, STI_E_CANCELLED, &request->err);
        return;
    }

    s3_checksum_add(&request->checksum, store->chunk, len);
    transfer->hashed += len;

    if (len < left) {
        move_to(&store->hashing, transfer);
    } else if (s3_checksum_end(&request->checksum)) {
        send_request(store, transfer);
    } else {
        finish(store, transfer, sti_err_set(&request->err, STI_E_NO_MEMORY, "out of memory"),
               &request->err);
    }
}

/* Pass the result of the probe to the puts that wait. After a failure the next put probes again. */
static void end_probe(struct s3_store *store)
{
    const struct s3_probe *probe = &store->probe;
    store->state = probe->err.code == STI_OK ? S3_PROBED : S3_UNPROBED;
    if (store->state == S3_PROBED) {
        sti_log(store->calls.host, STI_LOG_INFO, "checksum_chosen",
                "chose the checksum for uploads to the object store",
                STI_F_STR("checksum", s3_checksum_name(probe->kind)),
                STI_F_STR("store", store->calls.location));
    }

    LIST_FOR_EACH_SAFE (transfer, &store->waiting, struct transfer, node) {
        if (store->state == S3_PROBED) {
            begin_hashing(store, transfer);
        } else {
            finish(store, transfer, probe->err.code, &probe->err);
        }
    }
}

static void begin_probe(struct s3_store *store)
{
    struct transfer *transfer = xcalloc(1, sizeof *transfer);
    store->state = S3_PROBING;
    transfer->request.client = &store->client;
    s3_probe_begin(&store->probe, &transfer->request, store->calls.host->node->disk_id);
    send_request(store, transfer);
}

/* The result of a request is final. Send the next request of the transfer, or finish it. */
static void advance(struct s3_store *store, struct transfer *transfer, int status)
{
    struct s3_request *request = &transfer->request;
    bool is_probe = request->job == NULL;

    transfer->is_repeat = false;

    bool has_next;
    if (is_probe) {
        has_next = s3_probe_next(&store->probe, status);
    } else {
        has_next = status == STI_OK && request->token[0] != '\0'; /* another page of a list */
    }
    if (has_next) {
        send_request(store, transfer);
        return;
    }

    finish(store, transfer, status, &request->err);
    if (is_probe) {
        end_probe(store);
    }
}

static void on_result(struct s3_store *store, struct transfer *transfer, int status)
{
    close_request(store, &transfer->request);
    if (transfer->is_repeat || !s3_request_is_denied(&transfer->request)) {
        advance(store, transfer, status);
        return;
    }

    transfer->is_repeat = true;
    reread_credentials(store);

    if (transfer->generation != store->generation) {
        send_request(store, transfer);
    } else if (store->client.conf->credentials != S3_STATIC) {
        move_to(&store->delayed, transfer);
    } else {
        advance(store, transfer, status);
    }
}

static void begin_job(struct s3_store *store, struct object_job *job)
{
    struct transfer *transfer = xcalloc(1, sizeof *transfer);

    transfer->request.client = &store->client;
    transfer->request.job = job;
    transfer->request.op = job->op;
    transfer->request.key = job->key;

    /* A put needs a checksum, and only the probe tells which kind the server verifies. */
    if (job->op != OBJECT_PUT) {
        send_request(store, transfer);
    } else if (store->state == S3_PROBED) {
        begin_hashing(store, transfer);
    } else {
        move_to(&store->waiting, transfer);
        if (store->state == S3_UNPROBED) {
            begin_probe(store);
        }
    }
}

/* ---- temporary credentials ------------------------------------------------------------------ */

static void schedule_renewal(struct s3_store *store, int status)
{
    const struct sti_host *host = store->calls.host;
    int64_t left_ms = status == STI_OK ? store->provider.fetch.expires_ms - sti_now_ms(host) : 0;

    store->fetched_us = sti_now_us(host);
    store->backoff_ms =
        left_ms > 0 ? 0 : MIN(2 * store->backoff_ms + RENEWAL_MS_MIN, BACKOFF_MS_MAX);
    store->renewal_ms = left_ms > 0 ? MIN(left_ms / 2, RENEWAL_MS_MAX) : store->backoff_ms;
}

/* A fetch has made a step. If that was its last, send or fail the delayed transfers. */
static void on_fetch_step(struct s3_store *store, int status, struct sti_err *err)
{
    struct s3_provider *provider = &store->provider;

    if (status != STI_OK) {
        (void)sti_err_wrap(err, STI_E_UNAVAILABLE, "no credentials from %s", provider->name);
    } else if (!provider->fetch.is_complete) {
        return;
    }

    take_credentials(store, status, &provider->fetch.credentials, err);
    schedule_renewal(store, status);
    s3_provider_end(provider, store->multi);

    LIST_FOR_EACH_SAFE (transfer, &store->delayed, struct transfer, node) {
        if (transfer->generation != store->generation) {
            send_request(store, transfer);
            continue;
        }

        if (status != STI_OK) { /* otherwise the server's refusal stands */
            transfer->request.err = *err;
        }
        advance(store, transfer, STI_E_UNAVAILABLE);
    }
}

/* The time until the next fetch must begin, at most IDLE_MS. */
static int fetch_wait_ms(const struct s3_store *store)
{
    bool is_needed = !list_is_empty(&store->delayed);
    if (store->provider.fetch.curl != NULL) {
        return IDLE_MS;
    }
    if (store->fetched_us == 0) {
        return is_needed ? 0 : IDLE_MS;
    }

    int64_t pause_ms = is_needed ? RENEWAL_MS_MIN : MAX(store->renewal_ms, RENEWAL_MS_MIN);
    int64_t passed_ms = (int64_t)(sti_now_us(store->calls.host) - store->fetched_us) / 1000;
    return (int)MAX(pause_ms - passed_ms, 0);
}

/* ---- the loop ------------------------------------------------------------------------------- */

/* Begin the jobs that may run. @return false if the plugin stops */
static bool take_jobs(struct s3_store *store)
{
    for (;;) {
        pthread_mutex_lock(&store->calls.mu);
        struct object_job *job = object_calls_take(&store->calls);
        bool is_stopping = store->calls.stopping;
        pthread_mutex_unlock(&store->calls.mu);

        if (job == NULL) {
            return !is_stopping;
        }
        begin_job(store, job);
    }
}

/* End the transfers whose jobs are aborted, or all transfers. */
static void drop_transfers(struct s3_store *store, bool all)
{
    struct list *lists[] = {&store->waiting, &store->hashing, &store->delayed, &store->running};
    struct sti_err err;

    for (size_t i = 0; i < countof(lists); i++) {
        LIST_FOR_EACH_SAFE (transfer, lists[i], struct transfer, node) {
            const struct object_job *job = transfer->request.job;
            if (all || (job != NULL && object_job_is_aborted(job))) {
                finish(store, transfer, sti_err_set(&err, STI_E_CANCELLED, "the node is stopping"),
                       &err);
            }
        }
    }
}

static void run_transfers(struct s3_store *store)
{
    struct s3_provider *provider = &store->provider;
    struct sti_err err;
    int count;

    if (fetch_wait_ms(store) == 0) {
        on_fetch_step(store, s3_provider_begin(provider, store->multi, &err), &err);
    }

    (void)curl_multi_perform(store->multi, &count);
    for (const CURLMsg *msg; (msg = curl_multi_info_read(store->multi, &count)) != NULL;) {
        char *own = NULL;
        if (msg->msg != CURLMSG_DONE) {
            continue;
        }

        if (msg->easy_handle == provider->fetch.curl) {
            on_fetch_step(store, s3_provider_next(provider, store->multi, msg->data.result, &err),
                          &err);
        } else if (curl_easy_getinfo(msg->easy_handle, CURLINFO_PRIVATE, &own) == CURLE_OK) {
            struct transfer *transfer = (struct transfer *)(void *)own;
            on_result(store, transfer, s3_request_result(&transfer->request, msg->data.result));
        }
    }
}

void *s3_store_main(void *arg)
{
    struct s3_store *store = arg;

    (void)pthread_setname_np(pthread_self(), "objects-s3");
    while (take_jobs(store)) {
        store->has_finished = false;
        drop_transfers(store, false);

        if (!list_is_empty(&store->hashing)) {
            hash_step(store, LIST_OBJECT(list_first(&store->hashing), struct transfer, node));
        }

        run_transfers(store);

        /* A finished job makes room for a queued one. libcurl shortens the wait for its timers. */
        if (!store->has_finished && list_is_empty(&store->hashing)) {
            (void)curl_multi_poll(store->multi, NULL, 0, fetch_wait_ms(store), NULL);
        }
    }

    drop_transfers(store, true);
    s3_provider_end(&store->provider, store->multi);
    return NULL;
}
