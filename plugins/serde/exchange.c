/* exchange.c -- one request to the worker: starts it, serves its schemas, and says why it failed.
 *
 * @thread the call that has the turn
 */
#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/wait.h>

#include "service.h"

/* An idle worker sends nothing, so an event means that it has ended. */
static bool has_ended(const struct sti_child *worker)
{
    struct pollfd event = {.fd = worker->fd, .events = POLLIN};
    return poll(&event, 1, 0) > 0;
}

static int worker_start(struct service *service, struct sti_err *err)
{
    char path[STI_CHILD_PATH_SIZE], version[] = WIRE_VERSION, memory[24];
    char *const arguments[] = {path, version, memory, NULL};

    sti_child_path(WIRE_PROGRAM, path);
    (void)snprintf(memory, sizeof memory, "%llu", (unsigned long long)service->memory_bytes);
    int cause = sti_child_start(&service->worker, arguments, (uint32_t)service->conf->timeout_ms);
    if (cause != 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "cannot start the decoder %.160s: %s", path,
                           strerror(cause));
    }

    sti_metric_add(service->starts, 1);
    return STI_OK;
}

/* Each of the next functions returns 0 or an errno. EPROTO means that a frame is malformed. */

static int schema_serve(struct call *call)
{
    const struct sti_child *worker = &call->service->worker;
    struct wire_need need;
    struct wire_schema reply = {0};
    char *json = NULL;

    int cause = sti_child_receive(worker, &need, sizeof need);
    if (cause != 0) {
        return cause;
    }

    if (call_schema_get(call, &need, &json, &reply) == STI_OK) {
        reply.len = strlen(json);
        reply.err = (struct sti_err){0};
    }
    cause = sti_child_send(worker, &reply, sizeof reply);
    if (cause == 0) {
        cause = sti_child_send(worker, json, reply.len);
    }
    free(json);
    return cause;
}

static int result_receive(struct service *service, struct exchange *exchange, size_t len)
{
    if (len < sizeof(struct wire_result) || len > service->memory_bytes / WIRE_MEMORY_PARTS) {
        return EPROTO;
    }

    exchange->result = malloc(len);
    exchange->result_len = len;
    return exchange->result == NULL ? ENOMEM
                                    : sti_child_receive(&service->worker, exchange->result, len);
}

static int converse(struct call *call, struct exchange *exchange)
{
    struct service *service = call->service;
    uint64_t deadline_us = sti_now_us(service->host) + (uint64_t)service->conf->timeout_ms * 1000;

    call->wire.body_len = sti_slices_len(exchange->body, 2);
    int cause = sti_child_send(&service->worker, &call->wire, sizeof call->wire);
    for (size_t i = 0; i < 2 && cause == 0; i++) {
        cause = sti_child_send(&service->worker, exchange->body[i].data, exchange->body[i].len);
    }

    while (cause == 0) {
        struct wire_frame frame;
        cause = sti_child_receive(&service->worker, &frame, sizeof frame);
        if (cause != 0) {
            break;
        }

        if (frame.kind == WIRE_RESULT) {
            return result_receive(service, exchange, frame.len);
        }
        if (sti_now_us(service->host) > deadline_us) {
            return EAGAIN;
        }

        if (frame.kind == WIRE_AT) {
            exchange->at = frame.at;
        } else {
            cause = frame.kind == WIRE_NEED ? schema_serve(call) : EPROTO;
        }
    }
    return cause;
}

/* Say why the worker has failed, and whether its input is at fault. @param status  from waitpid */
static int failure_explain(const struct service *service, int cause, int status,
                           struct sti_err *err)
{
    int signal_number = WIFSIGNALED(status) ? WTERMSIG(status) : 0;
    int exit_status = WIFEXITED(status) ? WEXITSTATUS(status) : 0;

    if (exit_status == WIRE_EXIT_NO_MEMORY) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "the decoder needs more than %llu MiB (plugins.serde.memory_bytes_max)",
                           (unsigned long long)(service->memory_bytes >> 20));
    }
    if (signal_number == SIGPROF) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "the decoder needs too much CPU time");
    }
    if (sti_child_has_crashed(status) || cause == EPROTO) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "the decoder has crashed");
    }

    if (cause == EAGAIN) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "the decoder has timed out (plugins.serde.timeout_ms). Try again");
    }
    if (cause != EPIPE) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "cannot talk to the decoder: %s",
                           strerror(cause));
    }
    if (exit_status == WIRE_EXIT_VERSION) {
        return sti_err_set(err, STI_E_UNAVAILABLE, WIRE_PROGRAM " was upgraded. Restart the node");
    }
    if (signal_number != 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the decoder was killed by signal %d. Try again",
                           signal_number);
    }
    return sti_err_set(err, STI_E_UNAVAILABLE,
                       WIRE_PROGRAM " has failed with exit status %d. Check its libraries with ldd",
                       exit_status);
}

int exchange_run(struct call *call, struct exchange *exchange, struct sti_err *err)
{
    struct service *service = call->service;

    if (service->worker.pid != 0 && has_ended(&service->worker)) {
        (void)sti_child_end(&service->worker);
        sti_metric_add(service->failures, 1);
    }
    if (service->worker.pid == 0 && worker_start(service, err) != STI_OK) {
        return err->code;
    }

    int cause = converse(call, exchange);
    if (cause == 0) {
        return STI_OK;
    }

    int rc = failure_explain(service, cause, sti_child_end(&service->worker), err);
    sti_metric_add(service->failures, 1);
    sti_log(service->host, STI_LOG_WARN, "decoder_failed",
            "the process that decodes records has failed, and is replaced",
            STI_F_STR("error", err->msg), STI_F_STR("topic", call->topic),
            STI_F_STR("principal", call->request->principal));
    return rc;
}
