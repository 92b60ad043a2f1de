/* store.c -- the loop that runs all requests on libcurl's multi interface.
 *
 * A job becomes a transfer. A put first waits for the probe. Its checksum is then computed in short
 * steps between the turns of the loop, so that a large put does not delay the gets.
 *
 * A request is repeated only if the server has refused the credentials and the file has new ones.
 */
#include "store.h"

#include <stdatomic.h>
#include <stdlib.h>

enum { REREAD_US = 60000000, IDLE_MS = 3600000 };

struct transfer {
    struct os3_request request; /* first */
    struct list_node node;      /* in one of the store's lists */
    uint64_t hashed;            /* bytes */
    unsigned generation;        /* of the credentials that signed the request */
    bool is_repeat;
};

static void on_result(struct os3_store *store, struct transfer *transfer, int status);

static void reread_credentials(struct os3_store *store)
{
    const struct sti_host *host = store->calls.host;
    struct os3_credentials fresh;
    struct sti_err err;
    store->reread_due_us = sti_now_us(host) + REREAD_US;
    if (os3_credentials_read(store->client.conf->credentials_file, &fresh, &err) != STI_OK) {
        sti_log(host, STI_LOG_WARN, "credentials_not_read",
                "cannot read the credentials of the object store; the old ones stay in use",
                STI_F_STR("error", err.msg));
    } else if (memcmp(&fresh, &store->client.credentials, sizeof fresh) != 0) {
        store->client.credentials = fresh;
        store->generation++;
        sti_log(host, STI_LOG_INFO, "credentials_changed",
                "the object store is now used with new credentials");
    }
    explicit_bzero(&fresh, sizeof fresh);
}

/* ---- transfers ------------------------------------------------------------------------------ */

static void move_to(struct list *list, struct transfer *transfer)
{
    list_remove(&transfer->node);
    list_push_back(list, &transfer->node);
}

static void close_request(struct os3_store *store, struct os3_request *request)
{
    if (request->curl != NULL) {
        (void)curl_multi_remove_handle(store->multi, request->curl);
    }
    os3_request_close(request);
}

/* Free a transfer, and finish its job. */
static void finish(struct os3_store *store, struct transfer *transfer, int status,
                   const struct sti_err *err)
{
    struct os3_request *request = &transfer->request;
    list_remove(&transfer->node);
    close_request(store, request);
    if (request->checksum.digest != NULL) {
        (void)os3_checksum_end(&request->checksum);
    }
    if (request->job != NULL) {
        obj_job_finish(request->job, status, err);
    }
    free(transfer);
    store->has_finished = true;
}

static void send_request(struct os3_store *store, struct transfer *transfer)
{
    struct os3_request *request = &transfer->request;
    if (atomic_exchange(&store->must_reread, false) ||
        sti_now_us(store->calls.host) >= store->reread_due_us) {
        reread_credentials(store);
    }
    transfer->generation = store->generation;
    move_to(&store->running, transfer);
    if (os3_request_open(request) != STI_OK ||
        curl_multi_add_handle(store->multi, request->curl) != CURLM_OK) {
        on_result(store, transfer, sti_err_set(&request->err, STI_E_NO_MEMORY, "out of memory"));
    }
}

static void begin_hashing(struct os3_store *store, struct transfer *transfer)
{
    os3_checksum_begin(&transfer->request.checksum, store->probe.kind);
    move_to(&store->hashing, transfer);
}

/* Hash one chunk. The puts take turns, so that a small one does not wait for a large one. */
static void hash_step(struct os3_store *store, struct transfer *transfer)
{
    struct os3_request *request = &transfer->request;
    uint64_t left = request->job->len - transfer->hashed;
    size_t len = left < sizeof store->chunk ? (size_t)left : sizeof store->chunk;
    if (!obj_job_read(request->job, transfer->hashed, store->chunk, len)) {
        finish(store, transfer, STI_E_CANCELLED, &request->err);
        return;
    }
    os3_checksum_add(&request->checksum, store->chunk, len);
    transfer->hashed += len;
    if (len < left) {
        move_to(&store->hashing, transfer);
    } else if (os3_checksum_end(&request->checksum)) {
        send_request(store, transfer);
    } else {
        finish(store, transfer, sti_err_set(&request->err, STI_E_NO_MEMORY, "out of memory"),
               &request->err);
    }
}

/* Pass the result of the probe to the puts that wait. After a failure the next put probes again. */
static void end_probe(struct os3_store *store)
{
    const struct os3_probe *probe = &store->probe;
    store->state = probe->err.code == STI_OK ? OS3_PROBED : OS3_UNPROBED;
    if (store->state == OS3_PROBED) {
        sti_log(store->calls.host, STI_LOG_INFO, "checksum_chosen",
                "chose the checksum for uploads to the object store",
                STI_F_STR("checksum", os3_checksum_name(probe->kind)),
                STI_F_STR("store", store->calls.location));
    }
    LIST_FOR_EACH_SAFE (transfer, &store->waiting, struct transfer, node) {
        if (store->state == OS3_PROBED) {
            begin_hashing(store, transfer);
        } else {
            finish(store, transfer, probe->err.code, &probe->err);
        }
    }
}

static void begin_probe(struct os3_store *store)
{
    struct transfer *transfer = calloc(1, sizeof *transfer);
    if (transfer == NULL) {
        (void)sti_err_set(&store->probe.err, STI_E_NO_MEMORY, "out of memory");
        end_probe(store);
        return;
    }
    store->state = OS3_PROBING;
    transfer->request.client = &store->client;
    os3_probe_begin(&store->probe, &transfer->request, store->calls.host->node->disk_id);
    send_request(store, transfer);
}

static void on_result(struct os3_store *store, struct transfer *transfer, int status)
{
    struct os3_request *request = &transfer->request;
    bool is_probe = request->job == NULL, may_repeat = !transfer->is_repeat;
    close_request(store, request);
    transfer->is_repeat = false;
    if (may_repeat && os3_request_is_denied(request)) {
        reread_credentials(store);
        transfer->is_repeat = transfer->generation != store->generation;
    }
    if (transfer->is_repeat || (is_probe ? os3_probe_next(&store->probe, status)
                                         : status == STI_OK && request->token[0] != '\0')) {
        send_request(store, transfer);
        return;
    }
    finish(store, transfer, status, &request->err);
    if (is_probe) {
        end_probe(store);
    }
}

static void begin_job(struct os3_store *store, struct obj_job *job)
{
    struct transfer *transfer = calloc(1, sizeof *transfer);
    struct sti_err err;
    if (transfer == NULL) {
        obj_job_finish(job, sti_err_set(&err, STI_E_NO_MEMORY, "out of memory"), &err);
        return;
    }
    transfer->request.client = &store->client;
    transfer->request.job = job;
    transfer->request.op = job->op;
    transfer->request.key = job->key;
    if (job->op != OBJ_PUT) {
        send_request(store, transfer);
    } else if (store->state == OS3_PROBED) {
        begin_hashing(store, transfer);
    } else {
        move_to(&store->waiting, transfer);
        if (store->state == OS3_UNPROBED) {
            begin_probe(store);
        }
    }
}

/* ---- the loop ------------------------------------------------------------------------------- */

/* Begin the jobs that may run. @return false if the plugin stops */
static bool take_jobs(struct os3_store *store)
{
    for (;;) {
        pthread_mutex_lock(&store->calls.mu);
        struct obj_job *job = obj_calls_take(&store->calls);
        bool is_stopping = store->calls.stopping;
        pthread_mutex_unlock(&store->calls.mu);
        if (job == NULL) {
            return !is_stopping;
        }
        begin_job(store, job);
    }
}

/* End the transfers whose jobs are aborted, or all transfers. */
static void drop_transfers(struct os3_store *store, bool all)
{
    struct list *lists[] = {&store->waiting, &store->hashing, &store->running};
    struct sti_err err;
    for (size_t i = 0; i < sizeof lists / sizeof *lists; i++) {
        LIST_FOR_EACH_SAFE (transfer, lists[i], struct transfer, node) {
            const struct obj_job *job = transfer->request.job;
            if (all || (job != NULL && obj_job_is_aborted(job))) {
                finish(store, transfer, sti_err_set(&err, STI_E_CANCELLED, "the node is stopping"),
                       &err);
            }
        }
    }
}

static void run_transfers(struct os3_store *store)
{
    int count;
    (void)curl_multi_perform(store->multi, &count);
    for (const CURLMsg *msg; (msg = curl_multi_info_read(store->multi, &count)) != NULL;) {
        char *own = NULL;
        if (msg->msg == CURLMSG_DONE &&
            curl_easy_getinfo(msg->easy_handle, CURLINFO_PRIVATE, &own) == CURLE_OK) {
            struct transfer *transfer = (struct transfer *)(void *)own;
            on_result(store, transfer, os3_request_result(&transfer->request, msg->data.result));
        }
    }
}

void *os3_store_main(void *arg)
{
    struct os3_store *store = arg;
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
            (void)curl_multi_poll(store->multi, NULL, 0, IDLE_MS, NULL);
        }
    }
    drop_transfers(store, true);
    return NULL;
}
