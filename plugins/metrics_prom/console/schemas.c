/* schemas.c -- the queries for a schema of a topic, and for the subjects of the node's own registry.
 *
 * For a schema, the caller chooses only a topic and a number. An instance of streamit.schemas has the
 * registry's address and credentials. The query never waits for it, and has one of these results:
 *
 *     {"type": ..., "schemas": [...]}                        see streamit/schemas.h
 *     {"reason": TEXT, "retry": BOOL, "configured": BOOL}    no schema
 *
 * With `retry`, the page asks again soon. Without `configured`, the node has no registry.
 * The query `subjects` does not wait either. While the registry catches up with its topic, the
 * result is {"retry": true, "since": TIME}, and the page repeats the query with that time.
 */
#include "internal.h"

#include <stdlib.h>

#include "lib/base/schema_lookup.h"

static void on_json(void *arg, const char *json)
{
    *(char **)arg = strdup(json);
}

static void on_topic(void *arg, const struct sti_topic_info *topic)
{
    (void)arg;
    (void)topic;
}

int console_topic_check(struct console_query *q, const char *topic)
{
    return console_broker(q)->describe_topic(q->console->broker.self, &q->request, topic, on_topic,
                                             NULL, &q->err);
}

int console_schema_check(struct console_query *q, const char *topic)
{
    int64_t id = console_number(q, "id", -1);
    if (id < 0 || id > INT32_MAX) {
        return sti_err_set(&q->err, STI_E_INVALID_ARGUMENT, "id: expected a number from 0 to %d",
                           INT32_MAX);
    }

    int rc = console_topic_check(q, topic);
    return rc != STI_OK
               ? rc
               : console_broker(q)->authorize(q->console->broker.self, &q->request, STI_OP_READ,
                                              STI_RESOURCE_TOPIC, topic, &q->err);
}

void console_schema(struct console_query *q)
{
    const char *topic = console_arg(q, "topic");
    struct schema_lookup lookup;
    char client[CLIENT_NAME_SIZE], *json = NULL;

    int rc = console_records_check(q, &q->err);
    if (rc == STI_OK) {
        rc = console_schema_check(q, topic);
    }
    if (rc == STI_OK) {
        rc = schema_lookup_init(&lookup, q->console->host, &q->request, topic, &q->err);
    }
    if (rc != STI_OK) {
        console_fail(q, rc, &q->err);
        return;
    }

    struct sti_schema_query query = {.struct_size = sizeof query,
                                     .id = (uint32_t)console_number(q, "id", 0),
                                     .client = client,
                                     .visit = on_json,
                                     .arg = (void *)&json};
    client_name_of(&q->request, client);
    rc = schema_lookup_get(&lookup, &query, &q->err);
    if (rc == STI_OK) {
        console_finish_text(q, json, json == NULL ? 0 : strlen(json));
    } else {
        console_finish(q, json_pack("{s:o,s:b,s:b}", "reason", console_text(q->err.msg), "retry",
                                    rc == STI_E_THROTTLED, "configured", lookup.instance != NULL));
    }
}

/* With `topic`, it fails unless the records of that topic are decoded by the node's own registry. */
void console_subjects(struct console_query *q)
{
    int64_t now_us = (int64_t)sti_now_us(q->console->host);
    int64_t since_us = MAX(0, MIN(console_number(q, "since", now_us), now_us));
    int64_t version = console_number(q, "version", console_arg(q, "version") == NULL ? 0 : -1);
    const char *topic = console_arg(q, "topic");
    struct schema_lookup lookup;
    char *json = NULL;
    struct sti_subject_query query = {.struct_size = sizeof query,
                                      .version = (int32_t)version,
                                      .subject = console_arg(q, "subject"),
                                      .find = console_arg(q, "find"),
                                      .rows_max = CONSOLE_ROWS_MAX,
                                      .since_us = (uint64_t)since_us,
                                      .visit = on_json,
                                      .arg = (void *)&json};

    int rc = STI_OK;
    if (version < 0 || version > INT32_MAX) {
        rc = sti_err_set(&q->err, STI_E_INVALID_ARGUMENT, "version: expected a number from 1");
    } else if (topic != NULL) {
        rc = console_topic_check(q, topic);
    }
    if (rc == STI_OK) {
        rc = schema_lookup_init(&lookup, q->console->host, &q->request, topic, &q->err);
    }
    if (rc == STI_OK) {
        rc = schema_lookup_browse(&lookup, &query, &q->err);
    }

    /* A browser logs each failed request, and the form for a record asks for every topic. */
    if (rc == STI_OK) {
        console_finish_text(q, json, json == NULL ? 0 : strlen(json));
    } else if (rc == STI_E_THROTTLED) {
        console_finish(q, json_pack("{s:b,s:I}", "retry", true, "since", (json_int_t)since_us));
    } else if (rc == STI_E_NOT_FOUND || rc == STI_E_UNSUPPORTED) {
        console_finish(q, json_pack("{s:o,s:b}", "reason", console_text(q->err.msg), "configured",
                                    rc == STI_E_NOT_FOUND));
    } else {
        console_fail(q, rc, &q->err);
    }
}
