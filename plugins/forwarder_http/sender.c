/* sender.c -- the threads that sign and send requests, with libcurl's multi interface.
 *
 * Each sends the next request of a slot as soon as the last one is delivered, without a trip to the
 * strand. It gives the slot back after the last request, the first failure, or one second. So other
 * partitions get their turns, and one that moves to another node has nothing in flight by then.
 */
#include <inttypes.h>
#include <limits.h>

#include "forwarder.h"

enum { CA_CACHE_S = 60, CONNECTION_S_MAX = 60, DOUBLINGS_MAX = 16 };

#define TURN_US            HOOK_SECOND_US
#define SET(option, value) (curl_easy_setopt(curl, CURLOPT_##option, value) == CURLE_OK)

struct hook_transfer {
    CURL *curl;
    CURLU *url; /* parsed once. Given as text, it is parsed for each request */
    bool is_running;
    uint64_t end_us; /* of the turn */
    /* libcurl only reads this list, so its lines can stay in the parcel. */
    struct curl_slist lines[HOOK_LINES_MAX + 2];
    char timestamp[48], signature[HOOK_SIGNATURE_SIZE];
    char error[CURL_ERROR_SIZE];
};

/* ---- one request ---------------------------------------------------------------------------- */

static size_t on_header(char *data, size_t one, size_t len, void *arg)
{
    struct hook_response *response = arg;
    (void)one;

    /* libcurl also accepts a response that breaks off before the empty line. Trailers follow it. */
    if (len >= strlen("HTTP/") && memcmp(data, "HTTP/", strlen("HTTP/")) == 0) {
        response->has_head = false;
    }
    response->has_head |= len <= 2 && (data[0] == '\r' || data[0] == '\n');
    response->head_len += len;
    return response->head_len > HOOK_RESPONSE_BYTES_MAX ? 0 : len;
}

static size_t on_body(char *data, size_t one, size_t len, void *arg)
{
    struct hook_response *response = arg;
    (void)one;

    if (response->body_len < sizeof response->body) {
        memcpy(response->body + response->body_len, data,
               MIN(len, sizeof response->body - response->body_len));
    }
    response->body_len += len;
    return response->body_len > HOOK_RESPONSE_BYTES_MAX ? 0 : len;
}

/* libcurl follows no redirect by default. PROXY and NOPROXY make it ignore the environment, and
 * QUICK_EXIT lets a request end without waiting for a name server. */
static bool options_set(struct hook_slot *slot, CURL *curl)
{
    const struct hook_conf *conf = slot->fwd->conf;
    CURLU *url = slot->transfer->url;

    /* Unless CAPATH is cleared, the CAs of the system are trusted too. */
    if (conf->ca_file != NULL && !(SET(CAINFO, conf->ca_file) && SET(CAPATH, NULL))) {
        return false;
    }
    return curl_url_set(url, CURLUPART_URL, conf->url, 0) == CURLUE_OK && SET(CURLU, url) &&
           SET(PROXY, "") && SET(NOPROXY, "*") && SET(NOSIGNAL, 1L) && SET(QUICK_EXIT, 1L) &&
           SET(HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1) && SET(USERAGENT, "StreamIt") &&
           SET(SSLVERSION, (long)CURL_SSLVERSION_TLSv1_2) &&
           SET(CA_CACHE_TIMEOUT, (long)CA_CACHE_S) && SET(TCP_KEEPALIVE, 1L) &&
           SET(HEADERFUNCTION, on_header) && SET(HEADERDATA, &slot->response) &&
           SET(WRITEFUNCTION, on_body) && SET(WRITEDATA, &slot->response) &&
           SET(ERRORBUFFER, slot->transfer->error) && SET(PRIVATE, slot);
}

/* A large body may need longer on a narrow link. So each timeout doubles the time, until it
 * suffices for 1,000 bytes a second. */
static long timeout_ms_of(const struct hook_slot *slot, const struct hook_request *request)
{
    uint64_t timeout_ms = (uint64_t)slot->fwd->conf->timeout_ms;
    uint64_t doubled_ms = timeout_ms << slot->doublings;
    return (long)MIN(doubled_ms, timeout_ms + request->body_len);
}

static void timeout_adapt(struct hook_slot *slot, CURLcode code)
{
    curl_off_t took_us = 0;

    if (code == CURLE_OPERATION_TIMEDOUT) {
        slot->doublings = MIN(slot->doublings + 1, DOUBLINGS_MAX);
    } else if (code == CURLE_OK && slot->doublings > 0) {
        (void)curl_easy_getinfo(slot->transfer->curl, CURLINFO_TOTAL_TIME_T, &took_us);
        slot->doublings = took_us / 1000 < slot->fwd->conf->timeout_ms ? 0 : slot->doublings;
    }
}

/* The age up to which a connection is reused. A balancer or a name server chooses a server only for a
 * new one, so none may outlast a failure by more than a moment. libcurl counts whole seconds, and
 * takes 0 for no limit. */
static long connection_s_max(const struct hook_forwarder *fwd)
{
    uint64_t failed_us = fwd->failed_us;
    if (failed_us == 0) {
        return CONNECTION_S_MAX;
    }

    long passed_s = (long)((sti_now_us(fwd->sink.host) - failed_us) / HOOK_SECOND_US);
    return MIN(MAX(passed_s - 1, 1), CONNECTION_S_MAX);
}

/* Link the header lines of a request. @return false if it cannot be signed */
static bool lines_link(struct hook_slot *slot, const struct hook_request *request, char *body)
{
    const struct hook_target *target = &slot->secrets->target;
    struct hook_transfer *transfer = slot->transfer;
    struct curl_slist *node = transfer->lines;
    char *line = body + request->body_len;
    const char *id = line + strlen(HOOK_ID_HEADER);

    for (uint32_t i = 0; i < request->line_count; i++, node++, line += strlen(line) + 1) {
        *node = (struct curl_slist){line, node + 1};
    }
    if (target->key_count == 0) {
        node[-1].next = target->headers;
        return true;
    }

    int64_t now_s = sti_now_ms(slot->fwd->sink.host) / 1000;
    (void)snprintf(transfer->timestamp, sizeof transfer->timestamp, "webhook-timestamp: %" PRId64,
                   now_s);
    node[0] = (struct curl_slist){transfer->timestamp, node + 1};
    node[1] = (struct curl_slist){transfer->signature, target->headers};
    return hook_target_sign(target, id, now_s, body, request->body_len, transfer->signature);
}

/* @return false if memory has run out */
static bool request_begin(struct hook_slot *slot, const struct hook_request *request)
{
    struct hook_transfer *transfer = slot->transfer;
    char *body = slot->parcel.text.data + request->body_pos;
    CURL *curl = transfer->curl;

    slot->response.has_head = false;
    slot->response.head_len = slot->response.body_len = 0;
    transfer->is_running = lines_link(slot, request, body) && SET(HTTPHEADER, transfer->lines) &&
                           SET(POSTFIELDSIZE_LARGE, (curl_off_t)request->body_len) &&
                           SET(POSTFIELDS, body) && SET(TIMEOUT_MS, timeout_ms_of(slot, request)) &&
                           SET(MAXLIFETIME_CONN, connection_s_max(slot->fwd)) &&
                           curl_multi_add_handle(slot->sender->multi, curl) == CURLM_OK;
    return transfer->is_running;
}

static void request_end(struct hook_slot *slot)
{
    (void)curl_multi_remove_handle(slot->sender->multi, slot->transfer->curl);
    slot->transfer->is_running = false;
}

/* ---- its response --------------------------------------------------------------------------- */

/* @return NULL if the response has no such header. The next call overwrites the result */
static const char *header_of(const struct hook_slot *slot, const char *name)
{
    struct curl_header *header;
    CURLHcode code = curl_easy_header(slot->transfer->curl, name, 0, CURLH_HEADER, -1, &header);
    return code == CURLHE_OK ? header->value : NULL;
}

static void retry_after_obey(struct hook_slot *slot)
{
    struct hook_forwarder *fwd = slot->fwd;
    const char *text = header_of(slot, "Date");
    char date[64];

    (void)snprintf(date, sizeof date, "%s", text != NULL ? text : "");
    text = header_of(slot, "Retry-After");
    if (text == NULL) {
        return;
    }

    uint32_t wait_s = hook_retry_after_s(text, date, sti_now_ms(fwd->sink.host) / 1000);
    uint64_t quiet_us = sti_now_us(fwd->sink.host) + wait_s * HOOK_SECOND_US;
    slot->response.retry_after_s = wait_s;

    uint64_t old_us = fwd->quiet_us;
    while (old_us < quiet_us && !atomic_compare_exchange_weak(&fwd->quiet_us, &old_us, quiet_us)) {
        /* Another sender has changed it. */
    }
}

/* The status of the response, or 0 if too little of it has arrived. */
static long status_of(const struct hook_slot *slot, CURLcode code)
{
    const struct hook_response *response = &slot->response;
    long status = 0;

    (void)curl_easy_getinfo(slot->transfer->curl, CURLINFO_RESPONSE_CODE, &status);
    if (code == CURLE_OK || response->body_len > HOOK_RESPONSE_BYTES_MAX) {
        return status; /* it is whole, or we have cut it off */
    }
    if (!response->has_head || status < 200) {
        return 0;
    }

    /* A refusal needs only its head, because a receiver that has not read the request resets the
     * connection. A success that breaks off may have had an error to report. But a body without a
     * length has no other end: many servers close TLS without close_notify, or never close. */
    bool has_length =
        header_of(slot, "Content-Length") != NULL || header_of(slot, "Transfer-Encoding") != NULL;
    return status >= 300 || !has_length ? status : 0;
}

static bool is_listed_success(const struct hook_conf *conf, long status)
{
    for (size_t i = 0; i < conf->success_statuses.count; i++) {
        if (strtol(conf->success_statuses.items[i], NULL, 10) == status) {
            return true;
        }
    }
    return false;
}

/* @return what shows that a response with the status of a success is a failure; or NULL */
static const char *failure_sign_of(const struct hook_slot *slot, bool is_listed)
{
    const char *text = slot->fwd->conf->failure_text, *body = slot->response.body;
    size_t len = MIN(slot->response.body_len, sizeof slot->response.body);

    if (text != NULL && memmem(body, len, text, strlen(text)) != NULL) {
        return "the text of the option failure_text";
    }
    if (is_listed) {
        return NULL;
    }
    if (header_of(slot, "X-ClickHouse-Exception-Code") != NULL) {
        return "X-ClickHouse-Exception-Code";
    }
    return hook_body_has_errors(body, len) ? "\"errors\":true" : NULL;
}

/* Judge a request that has got no status. */
static void failure_describe(struct hook_slot *slot, CURLcode code)
{
    struct hook_response *response = &slot->response;
    const char *error = slot->transfer->error;

    response->status = 0;
    response->verdict = HOOK_FAILED;
    error = error[0] != '\0' ? error : curl_easy_strerror(code);
    if (response->head_len > HOOK_RESPONSE_BYTES_MAX) {
        error = "the headers of the response exceed 64 KiB";
    }
    hook_target_quote(&slot->secrets->target, error, strnlen(error, sizeof response->reason - 1),
                      response->reason);
}

static void status_judge(struct hook_slot *slot, long status)
{
    struct hook_response *response = &slot->response;
    bool is_listed = is_listed_success(slot->fwd->conf, status);

    response->status = status;
    response->verdict = is_listed ? HOOK_DELIVERED : hook_verdict_of(status);
    if (response->verdict != HOOK_DELIVERED) {
        (void)snprintf(response->reason, sizeof response->reason, "HTTP status %ld%s", status,
                       status == 409 ? " (if that means a duplicate, add it to success_statuses)"
                                     : "");
        return;
    }

    /* The cause may be a record or the receiver, so nothing becomes a dead letter. */
    const char *sign = failure_sign_of(slot, is_listed);
    if (sign != NULL) {
        response->status = 500;
        response->verdict = HOOK_FAILED;
        (void)snprintf(response->reason, sizeof response->reason, "HTTP status %ld with %s", status,
                       sign);
    }
}

static void response_judge(struct hook_slot *slot, CURLcode code)
{
    const struct hook_response *response = &slot->response;

    if (code == CURLE_OK && !response->has_head && response->body_len == 0) {
        code = CURLE_PARTIAL_FILE;
    }

    long status = status_of(slot, code);
    if (status != 0) {
        status_judge(slot, status);
    } else {
        failure_describe(slot, code);
    }
    timeout_adapt(slot, code);

    if (response->verdict == HOOK_FAILED || response->verdict == HOOK_MISDIRECTED) {
        slot->fwd->failed_us = sti_now_us(slot->fwd->sink.host);
        if (status != 0) {
            retry_after_obey(slot);
        }
    }
}

/* ---- turns ---------------------------------------------------------------------------------- */

static void turn_end(struct hook_slot *slot)
{
    slot->stage = HOOK_SENT;
    sti_sink_wake(slot->fwd);
}

static void turn_continue(struct hook_slot *slot, uint64_t now_us)
{
    uint32_t index = slot->delivered_count;

    if (index == hook_parcel_count(&slot->parcel) || slot->is_halted ||
        now_us >= slot->transfer->end_us || now_us < slot->fwd->quiet_us) {
        turn_end(slot);
    } else if (!request_begin(slot, hook_parcel_at(&slot->parcel, index))) {
        slot->transfer->error[0] = '\0';
        failure_describe(slot, CURLE_OUT_OF_MEMORY);
        turn_end(slot);
    }
}

/* Begin the turns that the strand has handed over, and end those that it has aborted. */
static void slots_visit(const struct hook_sender *sender)
{
    const struct hook_forwarder *fwd = sender->fwd;

    for (struct hook_slot *slot = fwd->slots; slot < fwd->slots + fwd->slot_count; slot++) {
        if (slot->sender != sender || slot->stage != HOOK_SENDING) {
            continue;
        }

        if (!slot->transfer->is_running) {
            uint64_t now_us = sti_now_us(fwd->sink.host);
            slot->transfer->end_us = now_us + TURN_US;
            turn_continue(slot, now_us);
        } else if (slot->is_aborted) {
            request_end(slot);
            turn_end(slot);
        }
    }
}

/* @return true if a request has ended */
static bool results_take(const struct hook_sender *sender)
{
    const CURLMsg *message;
    bool has_result = false;
    int left;

    while ((message = curl_multi_info_read(sender->multi, &left)) != NULL) {
        char *pointer = NULL;
        (void)curl_easy_getinfo(message->easy_handle, CURLINFO_PRIVATE, &pointer);
        struct hook_slot *slot = (void *)pointer;

        has_result = true;
        response_judge(slot, message->data.result);
        request_end(slot);
        if (slot->response.verdict != HOOK_DELIVERED) {
            turn_end(slot);
            continue;
        }

        slot->delivered_count++;
        turn_continue(slot, sti_now_us(sender->fwd->sink.host));
    }
    return has_result;
}

static void *sender_main(void *arg)
{
    const struct hook_sender *sender = arg;
    int running;

    (void)pthread_setname_np(pthread_self(), "forwarder_http");
    while (!sender->fwd->is_stopping) {
        slots_visit(sender);
        (void)curl_multi_perform(sender->multi, &running);
        if (!results_take(sender)) {
            (void)curl_multi_poll(sender->multi, NULL, 0, INT_MAX, NULL);
        }
    }
    return NULL;
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

void hook_sender_wake(struct hook_sender *sender)
{
    (void)curl_multi_wakeup(sender->multi);
}

/* @return false if libcurl refuses an option */
static bool handles_new(struct hook_forwarder *fwd)
{
    bool is_set = true;

    fwd->sender_count = MIN(fwd->slot_count, HOOK_SENDERS_MAX);
    for (size_t i = 0; i < fwd->sender_count; i++) {
        long own_count = (long)howmany(fwd->slot_count - i, fwd->sender_count);
        CURLM *multi = sti_xcheck(curl_multi_init());
        fwd->senders[i] = (struct hook_sender){.fwd = fwd, .multi = multi};
        is_set &= curl_multi_setopt(multi, CURLMOPT_MAXCONNECTS, own_count) == CURLM_OK;
    }

    /* The first free slot gets a turn, so neighbours have different senders. */
    for (size_t i = 0; i < fwd->slot_count; i++) {
        struct hook_slot *slot = &fwd->slots[i];
        slot->sender = &fwd->senders[i % fwd->sender_count];
        slot->transfer = sti_xcalloc(1, sizeof *slot->transfer);
        slot->transfer->curl = sti_xcheck(curl_easy_init());
        slot->transfer->url = sti_xcheck(curl_url());
        is_set &= options_set(slot, slot->transfer->curl);
    }
    return is_set;
}

/* End the threads that were started, and free the handles of all. */
static void senders_end(struct hook_forwarder *fwd, size_t started_count)
{
    fwd->is_stopping = true;
    for (size_t i = 0; i < started_count; i++) {
        hook_sender_wake(&fwd->senders[i]);
        (void)pthread_join(fwd->senders[i].thread, NULL);
    }

    for (size_t i = 0; i < fwd->slot_count; i++) {
        curl_easy_cleanup(fwd->slots[i].transfer->curl); /* this also ends its request */
        curl_url_cleanup(fwd->slots[i].transfer->url);
        free(fwd->slots[i].transfer);
    }
    for (size_t i = 0; i < fwd->sender_count; i++) {
        (void)curl_multi_cleanup(fwd->senders[i].multi);
    }
}

int hook_sender_start(struct hook_forwarder *fwd, struct sti_err *err)
{
    if (!handles_new(fwd)) {
        senders_end(fwd, 0);
        return sti_err_set(err, STI_E_UNSUPPORTED, "libcurl lacks an option that is needed");
    }

    for (size_t i = 0; i < fwd->sender_count; i++) {
        int error = pthread_create(&fwd->senders[i].thread, NULL, sender_main, &fwd->senders[i]);
        if (error != 0) {
            senders_end(fwd, i);
            return sti_err_set(err, STI_E_NO_MEMORY, "cannot start a thread: %s", strerror(error));
        }
    }
    return STI_OK;
}

void hook_sender_stop(struct hook_forwarder *fwd)
{
    senders_end(fwd, fwd->sender_count);
}
