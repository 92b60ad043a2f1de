/* topics.c -- GET for topics and partitions, as in version 2 of Confluent's REST proxy.
 *
 *     /topics                   ["NAME",...]
 *     /topics/T                 {"name":"T","configs":{...},"partitions":[PARTITION,...]}
 *     /topics/T/partitions      [PARTITION,...]
 *     /topics/T/partitions/N    {"partition":N,"leader":1,"replicas":[{"broker":1,...},...]}
 *
 * The broker checks the client's rights, and leaves out what it may not describe.
 */
#include "records.h"
#include "streamit/auth.h"
#include "streamit/broker.h"

struct answer {
    const struct sti_http_request *request;
    struct sti_request client;
    int32_t partition; /* of the path, or negative */
    struct records_text text;
    struct sti_err err;
};

static void bool_put(struct records_text *out, const char *prefix, bool value)
{
    records_put_text(out, prefix);
    records_put_text(out, value ? "true" : "false");
}

static bool is_in_sync(const struct sti_partition_info *partition, int32_t node)
{
    for (uint32_t i = 0; i < partition->isr_count; i++) {
        if (partition->isr[i] == node) {
            return true;
        }
    }
    return false;
}

static void partition_put(struct records_text *out, const struct sti_partition_info *partition)
{
    records_put_text(out, "{\"partition\":");
    records_put_number(out, partition->partition);
    records_put_text(out, ",\"leader\":");
    records_put_number(out, partition->leader);

    records_put_text(out, ",\"replicas\":[");
    for (uint32_t i = 0; i < partition->replica_count; i++) {
        int32_t node = partition->replicas[i];
        records_put_text(out, i > 0 ? ",{\"broker\":" : "{\"broker\":");
        records_put_number(out, node);
        bool_put(out, ",\"leader\":", node == partition->leader);
        bool_put(out, ",\"in_sync\":", is_in_sync(partition, node));
        records_put_text(out, "}");
    }
    records_put_text(out, "]}");
}

static void partitions_put(struct records_text *out, const struct sti_topic_info *topic)
{
    records_put_text(out, "[");
    for (uint32_t i = 0; i < topic->partition_count; i++) {
        records_put_text(out, i > 0 ? "," : "");
        partition_put(out, topic->partitions[i]);
    }
    records_put_text(out, "]");
}

static void configs_put(struct records_text *out, const struct sti_topic_info *topic)
{
    records_put_text(out, "{");
    for (uint32_t i = 0; i < topic->config_count; i++) {
        records_put_text(out, i > 0 ? "," : "");
        records_put_message(out, topic->config[i]->key);
        records_put_text(out, ":");
        if (topic->config[i]->value != NULL) {
            records_put_message(out, topic->config[i]->value);
        } else {
            records_put_text(out, "null");
        }
    }
    records_put_text(out, "}");
}

static void on_listed(void *arg, const struct sti_topic_info *topic)
{
    struct records_text *out = arg;

    if (!sti_topic_is_internal(topic->name)) {
        records_put_text(out, out->len > strlen("[") ? "," : "");
        records_put_message(out, topic->name);
    }
}

static void on_described(void *arg, const struct sti_topic_info *topic)
{
    struct answer *answer = arg;
    struct records_text *out = &answer->text;

    if (answer->request->segment_count == 2) {
        records_put_text(out, "{\"name\":");
        records_put_message(out, topic->name);
        records_put_text(out, ",\"configs\":");
        configs_put(out, topic);
        records_put_text(out, ",\"partitions\":");
        partitions_put(out, topic);
        records_put_text(out, "}");
    } else if (answer->partition < 0) {
        partitions_put(out, topic);
    } else if ((uint32_t)answer->partition < topic->partition_count) {
        partition_put(out, topic->partitions[answer->partition]);
    } else {
        (void)sti_err_set(&answer->err, STI_E_UNKNOWN_PARTITION, "topic %.200s has no partition %d",
                          topic->name, answer->partition);
    }
}

static void on_broker(void *arg, const struct sti_binding *binding)
{
    struct answer *answer = arg;
    const struct sti_broker *broker = sti_broker_of(binding);
    struct sti_err err;
    int rc;

    if (binding->vtable->major != STI_BROKER_MAJOR || binding->vtable->minor < STI_BROKER_MINOR) {
        return;
    }

    answer->err.code = STI_OK;
    if (answer->request->segment_count == 1) {
        records_put_text(&answer->text, "[");
        rc = broker->list_topics(binding->self, &answer->client, on_listed, &answer->text, &err);
        records_put_text(&answer->text, "]");
    } else {
        rc = broker->describe_topic(binding->self, &answer->client, answer->request->segments[1],
                                    on_described, answer, &err);
    }

    if (rc != STI_OK) {
        answer->err = err;
        answer->err.traits &= ~STI_TRAIT_INDEFINITE;
    }
}

void records_describe(const struct sti_http_request *request, int32_t partition)
{
    const struct sti_host *host = records_plugin_of(request)->host;
    struct answer answer = {
        .request = request, .client = records_client_of(request), .partition = partition};

    if (!records_check_parameters(request, (const char *const[]){NULL})) {
        return;
    }

    const char *type = records_negotiate(sti_http_header(request, "accept"));
    if (type == NULL) {
        records_refuse(request, 406, "Accept: the response is JSON, so allow " RECORDS_JSON);
        return;
    }

    (void)sti_err_set(&answer.err, STI_E_UNAVAILABLE, "this node has no broker to ask");
    host->each(host->ctx, STI_BROKER_ID, on_broker, &answer);
    if (answer.err.code != STI_OK) {
        answer.text.len = 0;
        records_put_text(&answer.text, "{");
        records_put_error(&answer.text, &answer.err);
    }

    records_put_text(&answer.text, "\n"); /* for a terminal */
    if (answer.text.has_failed) {
        request->fail(request, 503, 0, "no memory for the response: try again");
    } else {
        int status = answer.err.code == STI_OK ? 200 : sti_http_status_of(&answer.err);
        request->respond(request, status, type, answer.text.data, answer.text.len);
    }
    free(answer.text.data);
}
