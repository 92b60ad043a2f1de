/* report.c -- tells the operator about sessions: in the log, in metrics, and in health conditions,
 * which `streamit doctor` and the console show. */
#include <inttypes.h>

#include "hub.h"

enum {
    DETAIL_SIZE = 512,
    ID_SIZE = 65,
    LOST_SHOWN_S = 86400, /* after the last loss */
    FAILURE_SHOWN_S = 3   /* a reader is opened again each second */
};

void mqtt_report_init(struct hub *hub)
{
    const struct sti_host *host = hub->host;
    char labels[160];

    (void)snprintf(labels, sizeof labels, "plugin=\"%.100s\"", host->instance);
    hub->waiting_sessions =
        host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_mqtt_waiting_sessions", labels,
                     "Stored MQTT sessions of the cluster whose clients are offline");
    hub->lost_records = host->metric(
        host->ctx, STI_METRIC_COUNTER, "streamit_mqtt_lost_records_total", labels,
        "Records that retention deleted before an MQTT session had read them, wanted or not");
    hub->denied_records = host->metric(
        host->ctx, STI_METRIC_COUNTER, "streamit_mqtt_denied_records_total", labels,
        "Records that an MQTT subscriber did not get, because it may not read their topic");
}

/* The client ID in the key of a session, cut short, and with only printable ASCII. */
static const char *client_id_of(struct bytes key, char out[ID_SIZE])
{
    size_t len = 0;

    for (size_t i = strlen((const char *)key.data) + 1; i < key.len && len < ID_SIZE - 1; i++) {
        out[len++] = key.data[i] >= ' ' && key.data[i] <= '~' ? (char)key.data[i] : '?';
    }
    out[len] = '\0';
    return out;
}

void mqtt_report_lost(struct hub *hub, const struct subscriber *subscriber, const struct lane *lane,
                      int64_t first, int64_t end)
{
    char id[ID_SIZE] = "", who[200] = "all subscribers of this node";

    if (subscriber != NULL) {
        (void)snprintf(who, sizeof who, "client %s of %.100s", client_id_of(subscriber->key, id),
                       subscriber_user(subscriber));
    }
    (void)snprintf(hub->last_loss, sizeof hub->last_loss, "%" PRId64 " of %.80s-%d for %s",
                   end - first, lane->topic->name, lane->partition, who);

    hub->loss_count++;
    hub->lost_us = sti_now_us(hub->host);
    sti_metric_add(hub->lost_records, (uint64_t)(end - first));
    sti_log(hub->host, STI_LOG_WARN, "mqtt_records_lost",
            "records were deleted before an MQTT session had read them: raise the retention of the "
            "topic",
            STI_F_STR("principal", subscriber != NULL ? subscriber_user(subscriber) : ""),
            STI_F_STR("client_id", id), STI_F_STR("topic", lane->topic->name),
            STI_F_INT("partition", lane->partition), STI_F_INT("offset", first),
            STI_F_INT("records", end - first));
}

static void condition_set(const struct hub *hub, const char *name, int level, const char *detail)
{
    hub->host->health(hub->host->ctx, name, detail[0] != '\0' ? level : STI_HEALTH_OK, detail);
}

static void waiting_report(const struct hub *hub)
{
    const struct stored *oldest = NULL;
    char detail[DETAIL_SIZE] = "", id[ID_SIZE];
    uint64_t count = 0;

    for (size_t i = 0; i < hub->ledger.sessions.count; i++) {
        const struct stored *stored = mqtt_index_at(&hub->ledger.sessions, i);
        if (stored->is_offline && !(stored->head.flags & (SAVED_ENDED | SAVED_CHECKPOINT))) {
            oldest = oldest == NULL || stored->head.written_ms < oldest->head.written_ms ? stored
                                                                                         : oldest;
            count++;
        }
    }

    if (oldest != NULL) {
        (void)snprintf(
            detail, sizeof detail, "%" PRIu64 " MQTT %s; away the longest: client %s of %.100s",
            count, count == 1 ? "session waits for its client" : "sessions wait for their clients",
            client_id_of(oldest->key, id), (const char *)oldest->key.data);
    }
    sti_metric_set(hub->waiting_sessions, count);
    condition_set(hub, "mqtt_sessions_waiting", STI_HEALTH_ADVICE, detail);
}

static void ledger_report(const struct hub *hub)
{
    const struct ledger *ledger = &hub->ledger;
    bool cannot_read = mqtt_ledger_cannot_read(hub);
    const struct sti_err *failure = cannot_read ? &ledger->read_failure : &ledger->write_failure;
    char detail[DETAIL_SIZE] = "";

    if (cannot_read || mqtt_ledger_cannot_write(hub)) {
        (void)snprintf(detail, sizeof detail, "cannot %s the MQTT sessions in %.100s: %s",
                       cannot_read ? "read" : "write", ledger->topic,
                       failure->code != STI_OK ? failure->msg : "it takes too long");
    }
    condition_set(hub, "mqtt_sessions", STI_HEALTH_DEGRADED, detail);
}

bool mqtt_report_tick(struct hub *hub)
{
    char lost[DETAIL_SIZE] = "", failed[DETAIL_SIZE] = "", missing[DETAIL_SIZE] = "";
    const char *topic = mqtt_mapping_find_missing(hub->mapping);

    if (hub->loss_count > 0 && hub->now_us < hub->lost_us + LOST_SHOWN_S * SECOND_US) {
        (void)snprintf(lost, sizeof lost,
                       "retention has deleted records that MQTT sessions had not read, %" PRIu64
                       " %s; most recently %s",
                       hub->loss_count, hub->loss_count == 1 ? "time" : "times", hub->last_loss);
    }
    if (hub->failed_us != 0 && hub->now_us < hub->failed_us + FAILURE_SHOWN_S * SECOND_US) {
        (void)snprintf(failed, sizeof failed, "MQTT subscribers get no records of a partition: %s",
                       hub->read_failure.msg);
    }
    if (topic != NULL) {
        (void)snprintf(missing, sizeof missing,
                       "the options of %.100s map MQTT names to topic %s, which does not exist",
                       hub->host->instance, topic);
    }

    condition_set(hub, "mqtt_topic_missing", STI_HEALTH_ADVICE, missing);
    condition_set(hub, "mqtt_records_lost", STI_HEALTH_DEGRADED, lost);
    condition_set(hub, "mqtt_reader", STI_HEALTH_DEGRADED, failed);
    waiting_report(hub);
    ledger_report(hub);
    return lost[0] != '\0' || failed[0] != '\0' || missing[0] != '\0';
}
