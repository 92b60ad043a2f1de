/* metrics.c -- the metrics of this listener, each labelled with its instance. */
#include <stdio.h>

#include "rpc.h"

/* A metric of the listener, or of one of its methods. The kernel copies labels. */
static struct sti_metric *metric_of(struct gsv *gsv, int kind, const char *name,
                                    const struct gsv_method *method, const char *help)
{
    char labels[GSV_LABELS_MAX + 64];
    if (method != NULL) {
        (void)snprintf(labels, sizeof labels, "%s,method=\"%s\"", gsv->labels, method->label);
    }
    return gsv->host->metric(gsv->host->ctx, kind, name, method == NULL ? gsv->labels : labels,
                             help);
}

static void method_init(struct gsv *gsv, const struct gsv_method *method,
                        struct gsv_method_metrics *metrics)
{
    const struct sti_host *host = gsv->host;
    char labels[GSV_LABELS_MAX + 64];
    metrics->received_bytes =
        metric_of(gsv, STI_METRIC_COUNTER, "streamit_grpc_received_bytes_total", method,
                  "Bytes of request messages.");
    metrics->sent_bytes = metric_of(gsv, STI_METRIC_COUNTER, "streamit_grpc_sent_bytes_total",
                                    method, "Bytes of response messages.");
    if (method->kind != GSV_UNARY) {
        metrics->open = metric_of(gsv, STI_METRIC_GAUGE, "streamit_grpc_streams_open", method,
                                  "Streams that are open");
    }
    if (method->kind == GSV_RECORD_STREAM) {
        metrics->received_messages =
            metric_of(gsv, STI_METRIC_COUNTER, "streamit_grpc_received_messages_total", method,
                      "Messages read from streams.");
        metrics->sent_messages =
            metric_of(gsv, STI_METRIC_COUNTER, "streamit_grpc_sent_messages_total", method,
                      "Messages written to streams.");
    }
    (void)snprintf(labels, sizeof labels, "%s,method=\"%s\"", gsv->labels, method->label);
    metrics->latency_us =
        host->histogram(host->ctx, "streamit_grpc_request_duration_seconds", labels,
                        "Time from the arrival of a request to its response.");
    metrics->send_us =
        method->kind != GSV_UNARY
            ? NULL
            : host->histogram(host->ctx, "streamit_grpc_send_seconds", labels,
                              "Time to send a response, or until the client disconnects.");
}

void gsv_metrics_init(struct gsv *gsv)
{
    (void)snprintf(gsv->labels, sizeof gsv->labels, "listener=\"%s\"", gsv->host->instance);
    for (int m = 0; m < GSV_METHODS; m++) {
        method_init(gsv, &gsv_methods[m], &gsv->metrics[m]);
    }
    gsv->copied_bytes = metric_of(
        gsv, STI_METRIC_COUNTER, "streamit_grpc_copied_bytes_total", NULL,
        "Bytes of records copied to encode or decode them; record batches are not copied.");
    gsv->malformed = metric_of(gsv, STI_METRIC_COUNTER, "streamit_grpc_malformed_requests_total",
                               NULL, "Requests that could not be decoded.");
    gsv->stream_requests =
        metric_of(gsv, STI_METRIC_GAUGE, "streamit_grpc_stream_requests_in_flight", NULL,
                  "Requests in flight on produce streams.");
    gsv->unread_bytes = metric_of(
        gsv, STI_METRIC_GAUGE, "streamit_grpc_unread_bytes", NULL,
        "Bytes of fetched records and other long responses that clients have not read yet.");
    gsv->calls_in_flight =
        metric_of(gsv, STI_METRIC_GAUGE, "streamit_grpc_calls_in_flight", NULL, "Calls in flight.");
}

void gsv_metrics_refused(struct gsv *gsv, int code)
{
    sti_metric_add(gsv->malformed, code == STI_E_THROTTLED ? 0 : 1);
}

const char *gsv_labels(const struct gsv *gsv)
{
    return gsv->labels;
}

/* A client's call counts once, on the node that has received it. */
static const struct gsv_method *counted_as(const struct gsv_rpc *rpc)
{
    return rpc->nested ? &gsv_methods[GSV_NESTED_METHOD] : rpc->method;
}

struct gsv_method_metrics *gsv_metrics_of(const struct gsv_rpc *rpc)
{
    return &rpc->gsv->metrics[counted_as(rpc) - gsv_methods];
}

/* The counter of one method and code. It is created on first use, because most pairs never occur.
 */
static struct sti_metric *requests_of(struct gsv_rpc *rpc, unsigned number)
{
    struct gsv *gsv = rpc->gsv;
    struct sti_metric *_Atomic *requests = &gsv_metrics_of(rpc)->requests[number];
    struct sti_metric *metric = atomic_load_explicit(requests, memory_order_acquire);
    if (metric == NULL) {
        char labels[GSV_LABELS_MAX + 128];
        (void)snprintf(labels, sizeof labels, "%s,method=\"%s\",code=\"%s\"", gsv->labels,
                       counted_as(rpc)->label, sti_status_name((int)number));
        metric =
            gsv->host->metric(gsv->host->ctx, STI_METRIC_COUNTER, "streamit_grpc_requests_total",
                              labels, "Requests answered, by method and status code.");
        atomic_store_explicit(requests, metric, memory_order_release);
    }
    return metric;
}

void gsv_metrics_count(struct gsv_rpc *rpc, int code, uint64_t sent_bytes)
{
    unsigned number = code <= 0 ? 0u - (unsigned)code : (unsigned)code;
    struct gsv_method_metrics *metrics = gsv_metrics_of(rpc);
    if (number >= GSV_CODES) {
        number = (unsigned)-STI_E_INTERNAL;
    }
    sti_metric_add(requests_of(rpc, number), 1);
    sti_metric_add(metrics->sent_bytes, sent_bytes);
    if (rpc->method->kind == GSV_UNARY) {
        rpc->answered_us = sti_now_us(rpc->gsv->host);
        sti_histogram_record(metrics->latency_us, rpc->answered_us - rpc->request.received_us);
    }
}
