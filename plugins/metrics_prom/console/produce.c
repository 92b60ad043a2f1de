/* produce.c -- the action that sends one record.
 *
 * Its data is the key, the value, and the headers as a batch encodes them. These are the three
 * parts that the query `record` returns, so a record is sent again without any conversion. A
 * missing key_len or value_len means null.
 *
 * The record goes through a client of "streamit.gateway" with the caller's credentials. The gateway
 * chooses the partition, finds its leader, and waits for all in-sync replicas.
 *
 * @thread strand, except on_wake
 */
#include "internal.h"

#include <stdatomic.h>
#include <stdlib.h>

#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"
#include "streamit/gateway.h"

enum { HEADERS_MAX = 10000 };                   /* two bytes of data become a whole struct */
enum { GATEWAY_MS = CONSOLE_ACTION_MS - 1000 }; /* its error names the cause, so it comes first */

struct produce {
    struct sti_task task; /* polls the client */
    atomic_bool is_posted;
    struct sti_timer timer; /* the gateway would wait for a quota without a limit */
    bool is_armed;
    struct console_query *query; /* its status and err hold the result */
    const struct sti_gateway *gateway;
    struct sti_gateway_client *client; /* NULL once it is closed */
    struct sti_gateway_message message;
    struct buffer headers; /* an array of struct sti_record_header */
    bool has_result;
    int32_t partition;
    int64_t offset;
};

static int message_parse(struct produce *work, struct sti_err *err)
{
    const struct console_query *q = work->query;
    const uint8_t *data = q->data_len > 0 ? q->data : (const uint8_t *)"";
    int64_t key_len = console_number(q, "key_len", -1);
    int64_t value_len = console_number(q, "value_len", -1);
    struct sti_gateway_message *message = &work->message;

    *message = (struct sti_gateway_message){
        .struct_size = sizeof *message,
        .partition = (int32_t)console_number(q, "partition", STI_PARTITION_ANY),
        .topic = console_arg(q, "name"),
        .key_len = (size_t)MAX(key_len, 0),
        .value_len = (size_t)MAX(value_len, 0)};
    if (message->key_len + message->value_len > q->data_len) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "key_len and value_len exceed the %zu bytes of the body", q->data_len);
    }
    message->key = key_len < 0 ? NULL : data;
    message->value = value_len < 0 ? NULL : data + message->key_len;

    const uint8_t *pos = data + message->key_len + message->value_len, *end = data + q->data_len;
    while (pos < end) {
        struct sti_record_header header = {0};
        const uint8_t *value;
        int64_t len;

        if (++message->header_count > HEADERS_MAX) {
            return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE, "the console sends at most %d headers",
                               HEADERS_MAX);
        }
        if (sti_record_header_next(&pos, end, &header.name, &header.name_len, &value, &len) !=
            STI_OK) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "header %zu of the record is malformed",
                               message->header_count);
        }

        header.value = len < 0 ? NULL : value;
        header.value_len = (uint32_t)MAX(len, 0);
        buffer_put(&work->headers, &header, sizeof header);
    }

    message->headers = (const void *)work->headers.data;
    return work->headers.failed ? STI_E_NO_MEMORY : STI_OK;
}

static void finish(struct produce *work)
{
    struct console_query *q = work->query;

    if (q->status == STI_OK) {
        console_finish(q, json_pack("{s:i,s:I}", "partition", work->partition, "offset",
                                    (json_int_t)work->offset));
    } else {
        console_fail(q, q->status, &q->err);
    }
    free(work->headers.data);
    free(work);
}

static void on_result(void *user, int status, const struct sti_err *err)
{
    struct produce *work = user;

    work->has_result = true;
    work->query->status = status;
    work->query->err = *err;
}

static void on_published(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                         const struct sti_err *err)
{
    struct produce *work = user;
    (void)tag;

    work->partition = partition;
    work->offset = offset;
    on_result(work, status, err);
}

static void on_opened(void *user, const char *principal)
{
    struct produce *work = user;
    struct sti_err err = {0};
    (void)principal;

    /* The first record of a client blocks only at a limit on memory. The user can try again. */
    int rc = work->gateway->publish(work->client, &work->message, 0, &err);
    if (rc != STI_OK) {
        on_result(work, rc == STI_E_WOULD_BLOCK ? STI_E_THROTTLED : rc, &err);
    }
}

static void on_wake(void *user)
{
    struct produce *work = user;
    struct console *console = work->query->console;

    atomic_store(&work->is_posted, true);
    console->host->strand_post(console->host->ctx, &console->strand, &work->task);
}

/* Close the client, and end the action. If a task is already posted, that one ends it. */
static void client_close(struct produce *work)
{
    const struct sti_host *host = work->query->console->host;

    work->gateway->close(work->client);
    work->client = NULL;
    if (work->is_armed && host->timer_cancel(host->ctx, &work->timer)) {
        work->is_armed = false;
    }

    if (!work->is_armed && !atomic_load(&work->is_posted)) {
        finish(work);
    }
}

static void poll_run(struct sti_task *task)
{
    struct produce *work = STI_CONTAINER_OF(task, struct produce, task);

    atomic_store(&work->is_posted, false);
    if (!work->has_result) {
        work->gateway->poll(work->client);
    }
    if (work->has_result) {
        client_close(work);
    }
}

static void timer_run(struct sti_task *task)
{
    struct produce *work = STI_CONTAINER_OF(task, struct produce, timer.task);
    struct sti_err err = {0};

    work->is_armed = false;
    if (!work->has_result) {
        (void)sti_err_set(&err, STI_E_TIMED_OUT,
                          "the record is still waiting for a quota or a node. It may be stored "
                          "later, so check the topic before you send it again");
        on_result(work, err.code, &err);
    }
    client_close(work);
}

static int client_open(struct produce *work, struct sti_err *err)
{
    static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                           .wake = on_wake,
                                                           .opened = on_opened,
                                                           .ended = on_result,
                                                           .published = on_published};
    const struct console_query *q = work->query;
    const struct sti_host *host = q->console->host;
    const struct sti_credentials *from = &q->from;

    if (console_is_forwarded(q)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a record needs its sender's credentials");
    }

    struct sti_gateway_login login = {.struct_size = sizeof login,
                                      .flags = from->encrypted ? STI_GATEWAY_ENCRYPTED : 0,
                                      .listener = host->instance,
                                      .peer = q->request.peer,
                                      .client_id = q->request.client_id,
                                      .software = "web console",
                                      .timeout_ms = GATEWAY_MS};
    if (strcmp(from->mechanism, "x509") == 0) {
        login.certificate = from->identity;
        login.subject = from->secret;
    } else {
        login.user = strcmp(from->mechanism, "plain") == 0 ? from->identity : NULL;
        login.secret = from->secret;
        login.secret_len = from->secret_len;
    }

    struct sti_binding binding;
    int rc = host->bind(host->ctx, STI_GATEWAY_ID, NULL, STI_GATEWAY_MAJOR, 0, &binding, err);
    if (rc != STI_OK) {
        return rc;
    }

    work->gateway = sti_gateway_of(&binding);
    return work->gateway->open(binding.self, &login, &callbacks, work, &work->client, err);
}

/* The gateway would create a missing topic. It also reports and audits the lack of a right. */
static int topic_check(struct console_query *q)
{
    const char *name = console_arg(q, "name");
    if (!console_may(q, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC, name)) {
        return STI_OK;
    }

    return console_topic_check(q, name);
}

void console_produce(struct console_query *q)
{
    struct produce *work = xcalloc(1, sizeof *work);
    work->task.run = poll_run;
    work->query = q;

    q->status = message_parse(work, &q->err);
    if (q->status == STI_OK) {
        q->status = topic_check(q);
    }
    if (q->status == STI_OK) {
        q->status = client_open(work, &q->err);
    }
    if (q->status != STI_OK) {
        finish(work);
        return;
    }

    const struct sti_host *host = q->console->host;
    work->timer = (struct sti_timer){.task.run = timer_run, .strand = &q->console->strand};
    work->is_armed = true;
    host->timer_arm(host->ctx, &work->timer, q->request.deadline_us);
}
