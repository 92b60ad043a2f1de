/* request_context.c -- the checks at the start of every request, and the log of topic changes.
 *
 * The order is fixed. broker_request_enter checks that the node is serving, that the deadline has
 * not passed, and the quotas of time and of requests.
 * Then broker_authorize runs for each topic. It runs before the topic
 * is looked up, so that a refusal does not reveal whether the topic exists.
 *
 * Without an auth plugin and quotas, the checks cost three loads and one reading of the clock.
 */
#include <stdio.h>
#include <string.h>

#include "broker/limits/limits.h"

/* A refusal and its retry take time too. Without a margin, they would use up request_percentage
 * again before the retry is checked. */
enum { RETRY_MARGIN_MS = 250 };

int broker_node_check_serving(struct broker *broker, struct sti_err *err)
{
    int state = atomic_load_explicit(&broker->state, memory_order_relaxed);
    if (state == BROKER_SERVING) {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_UNAVAILABLE,
                       state == BROKER_CREATED ? "the node is starting" : "the node is stopping");
}

void broker_retry_after(const struct sti_request *request, uint32_t retry_after_ms)
{
    if (request != NULL && request->retry_after_ms != NULL) {
        *request->retry_after_ms = retry_after_ms;
    }
}

int broker_request_status_at(const struct sti_request *request, uint64_t now_us)
{
    if (request != NULL && __atomic_load_n(&request->cancelled, __ATOMIC_RELAXED) != 0) {
        return STI_E_CANCELLED;
    }
    return now_us >= broker_deadline_us(request) ? STI_E_TIMED_OUT : STI_OK;
}

int broker_request_check_alive(const struct broker *broker, const struct sti_request *request)
{
    return broker_request_status_at(request, sti_now_us(broker->host));
}

/* Check the quota of time, and take one from that of requests. False if either refuses. */
static bool take_quotas(struct quota *q, const struct sti_request *request, uint64_t now_us,
                        struct quota_refusal *refusal)
{
    /* A transport that delays gets the throttle time from broker_charge_time. Its retries would
     * take time too, and so might never end. */
    bool checks_time = quota_active(q, QUOTA_TIME) && !sti_request_delays(request);
    if (checks_time && !quota_take(q, request, QUOTA_TIME, 0, now_us, refusal)) {
        return false;
    }

    if (!quota_active(q, QUOTA_REQUESTS)) {
        return true;
    }
    return quota_take(q, request, QUOTA_REQUESTS, 1, now_us, refusal);
}

int broker_request_enter(struct broker *broker, const struct sti_request *request, uint64_t now_us,
                         uint32_t *retry_after_ms, struct sti_err *err)
{
    struct quota_refusal refusal;

    *retry_after_ms = 0;
    int rc = broker_node_check_serving(broker, err);
    if (rc != STI_OK) {
        *retry_after_ms = BROKER_RETRY_AFTER_MS;
        broker_retry_after(request, BROKER_RETRY_AFTER_MS);
        return rc;
    }

    if (now_us >= broker_deadline_us(request)) {
        sti_metric_add(broker->metrics.late, 1);
        return sti_err_set(
            err, STI_E_TIMED_OUT,
            "the deadline had passed before the request was started; it had no effect");
    }

    if (request == &broker_internal_request) {
        return STI_OK;
    }
    if (take_quotas(&broker->limits->quota, request, now_us, &refusal)) {
        return STI_OK;
    }

    if (refusal.kind == QUOTA_TIME && !sti_request_delays(request)) {
        refusal.retry_after_ms += RETRY_MARGIN_MS;
    }
    *retry_after_ms = refusal.retry_after_ms;
    broker_retry_after(request, refusal.retry_after_ms);
    return broker_quota_refused(request, &refusal, err);
}

bool broker_limits_time(void *self)
{
    const struct broker *broker = self;
    return quota_active(&broker->limits->quota, QUOTA_TIME);
}

uint32_t broker_charge_time(void *self, const struct sti_request *request, uint64_t time_us)
{
    struct broker *broker = self;
    return quota_charge(&broker->limits->quota, request, QUOTA_TIME, time_us,
                        sti_now_us(broker->host));
}

static const char *or_empty(const char *text)
{
    return text == NULL ? "" : text;
}

int broker_quota_refused(const struct sti_request *request, const struct quota_refusal *refusal,
                         struct sti_err *err)
{
    const char *what = quota_kind_name(refusal->kind);
    const char *by = refusal->by == QUOTA_CLIENT_ID ? "client id" : "principal";
    const char *name = "";
    if (request != NULL) {
        name = or_empty(refusal->by == QUOTA_CLIENT_ID ? request->client_id : request->principal);
    }

    int rc = sti_err_set(err, STI_E_THROTTLED, "%s \"%.60s\" is over its quota of %s = %.15g", by,
                         name, what, refusal->rate);

    if (err != NULL) {
        err->traits |= STI_TRAIT_OVER_QUOTA;
    }
    return rc;
}

static const char *topic_event_name(int operation)
{
    switch (operation) {
    case STI_OP_CREATE:
        return "topic_created";
    case STI_OP_ALTER:
        return "topic_altered";
    default:
        return "topic_deleted";
    }
}

void broker_audit_topic_change(struct broker *broker, const struct sti_topic_change *call,
                               int operation, int status, const struct sti_err *err)
{
    const struct sti_request *request = call->request;
    if ((call->flags & STI_TOPIC_VALIDATE_ONLY) != 0 || request == NULL) {
        return;
    }

    int level = STI_LOG_INFO;
    const char *event;
    const char *message;
    if (status == STI_OK) {
        int resource = call->name[0] == '\0' ? STI_RESOURCE_CLUSTER : STI_RESOURCE_TOPIC;
        broker_audit_done(broker, request, operation, resource, call->name);

        /* Every change is logged. Refusals, which any client can cause, have a rate limit. */
        level |= STI_LOG_EVERY;
        event = topic_event_name(operation);
        message = "changed a topic";
    } else {
        event = "topic_change_refused";
        message = err == NULL ? sti_status_text(status) : err->msg;
    }

    sti_log(broker->host, level, event, message, STI_F_STR("topic", call->name),
            STI_F_STR("operation", sti_operation_name(operation)),
            STI_F_STR("code", sti_status_name(status)), STI_F_STR("principal", request->principal),
            STI_F_STR("client_id", request->client_id), STI_F_STR("peer", request->peer),
            STI_F_STR("listener", request->listener), STI_F_STR("trace_id", request->trace_id));
}
