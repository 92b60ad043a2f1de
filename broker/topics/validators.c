/* validators.c -- calls the validator that a topic names.
 *
 * The broker binds no validator. Each call reads the name from the cluster state, and runs inside a
 * visit of host->each. The kernel stops a replaced instance only after its visits, so a reload
 * needs no lock here. Whatever goes wrong, no record passes unchecked: the producer gets
 * UNAVAILABLE.
 */
#include "broker/topics/validators.h"

#include "lib/base/escape.h"
#include "streamit/validator.h"

enum {
    REASON_SIZE = 136, /* it fits behind every prefix, so that no UTF-8 character is cut */
    REPORT_DELAY_US = 100000,
    BUSY_RETRY_MS = 10 /* while slow checks use all threads of an instance */
};

/* One call of `check`, or of `configure` if there is no batch. */
struct call {
    const char *instance, *config; /* "" if they are not set */
    struct sti_validation *batch;
    struct plugin_slot *slot; /* with a batch */
    bool found;
    int status;
    char reason[REASON_SIZE];
};

/* @param topic  may be NULL */
static struct call call_of(const struct catalog_topic *topic)
{
    const char *instance = catalog_setting(topic, TOPIC_CONFIG_VALIDATOR, NULL);
    const char *config = catalog_setting(topic, TOPIC_CONFIG_VALIDATOR_CONFIG, NULL);
    return (struct call){.instance = instance != NULL ? instance : "",
                         .config = config != NULL ? config : ""};
}

static int call_check(struct call *call, const struct sti_binding *binding, struct sti_err *err)
{
    int rc = plugin_call_begin(call->slot, binding, err);
    if (rc != STI_OK) {
        call->batch->retry_after_ms = rc == STI_E_THROTTLED ? BUSY_RETRY_MS : 0;
        return STI_E_UNAVAILABLE;
    }

    rc = sti_validator_of(binding)->check(binding->self, call->batch, err);
    plugin_call_end(call->slot);
    return rc;
}

static void call_visit(void *arg, const struct sti_binding *binding)
{
    struct call *call = arg;
    const struct sti_validator *validator = sti_validator_of(binding);
    struct sti_err err;

    if (call->found || strcmp(binding->name, call->instance) != 0) {
        return;
    }

    sti_err_clear(&err);
    call->found = true;

    if (validator->configure == NULL && call->config[0] != '\0') {
        call->status = sti_err_set(&err, STI_E_UNSUPPORTED, "it takes no validator.config");
    } else if (call->batch != NULL) {
        call->status = call_check(call, binding, &err);
    } else if (validator->configure != NULL) {
        call->status = validator->configure(binding->self, call->config, &err);
    }

    if (call->status != STI_OK) {
        const char *reason = err.msg[0] != '\0' ? err.msg : "the validator gives no reason";
        (void)escape_text(call->reason, sizeof call->reason, reason,
                          strnlen(reason, sizeof err.msg));
    }
}

/* Make a call and return its status, which is STI_OK for a topic without a validator. */
static int call_run(const struct broker *broker, struct call *call)
{
    const struct sti_host *host = broker->host;
    if (call->instance[0] == '\0') {
        return STI_OK;
    }

    /* A search that overlaps the switch of a reload can miss both the old and the new instance. */
    for (int i = 0; i < 2 && !call->found; i++) {
        host->each(host->ctx, STI_VALIDATOR_ID, call_visit, call);
    }

    if (!call->found) {
        call->status = STI_E_NOT_FOUND;
        (void)snprintf(call->reason, sizeof call->reason,
                       "node %d has no such instance: add it to the plugins of every node",
                       host->node->node_id);
    }

    return call->status;
}

/* ---- batches -------------------------------------------------------------------------------- */

/* Name the record that a validator has refused, and let it go on with the records after that one. */
static void refused_records_name(struct broker_batch *batch, struct call *call)
{
    uint32_t count = 0;
    int32_t record;

    do {
        record = call->batch->record;
        batch->data->name_refused(batch->data, count++, record);
        call->found = false;
    } while (record + 1 < batch->header.record_count &&
             call_run(batch->part->broker, call) == STI_E_INVALID_ARGUMENT &&
             call->batch->record > record && call->batch->record < batch->header.record_count);
}

static int batch_check(struct broker_batch *batch, const struct catalog_topic *topic,
                       struct sti_batch_iter records, struct plugin_slot *slot, uint32_t *wait_ms,
                       struct sti_err *err)
{
    const struct broker_partition *part = batch->part;
    struct call call = call_of(topic);
    char client[CLIENT_NAME_SIZE];

    client_name_of(batch->request, client);
    struct sti_validation validation = {
        .struct_size = sizeof validation,
        .partition = part->index,
        .topic = part->topic,
        .config = call.config,
        .principal = batch->request != NULL ? batch->request->principal : STI_PRINCIPAL_ANONYMOUS,
        .client = client,
        .received_us = batch->started_us,
        .records = &records,
        .record = -1};
    call.batch = &validation;
    call.slot = slot;

    const struct sti_host *host = part->broker->host;
    uint64_t began_us = sti_now_us(host);
    int rc = call_run(part->broker, &call);

    int64_t duration_ms = (int64_t)((sti_now_us(host) - began_us) / 1000u);
    if (duration_ms >= PLUGIN_SLOW_MS) { /* its producer may see only a timeout */
        sti_log(host, STI_LOG_WARN, "validator_slow", "a validator has taken long to check a batch",
                STI_F_STR("instance", call.instance), STI_F_STR("topic", part->topic),
                STI_F_STR("client", client), STI_F_INT("duration_ms", duration_ms));
    }

    /* Only a verdict on the records is final. If the validator fails, the client may retry. */
    if (rc == STI_E_INVALID_ARGUMENT) {
        bool exists = validation.record >= 0 && validation.record < batch->header.record_count;
        broker_batch_refuse(batch, exists ? validation.record : -1, "%s", call.reason);
        if (exists && (batch->data->flags & STI_PRODUCE_NAME_REFUSED) != 0) {
            refused_records_name(batch, &call);
        }
    } else if (rc != STI_OK) {
        *wait_ms = validation.retry_after_ms;
        return sti_err_set(err, STI_E_UNAVAILABLE, "%.50s-%d: validator %.32s: %s", part->topic,
                           part->index, call.instance, call.reason);
    }

    return STI_OK;
}

int broker_validator_check_batch(struct broker_batch *batch, const struct sti_batch_iter *records,
                                 struct plugin_slot *slot, uint32_t *wait_ms, struct sti_err *err)
{
    struct broker_partition *part = batch->part;
    struct broker_partition_snapshot role;

    *wait_ms = 0;
    int rc = broker_partition_check_serving(part, -1, &role, err);
    if (rc != STI_OK) {
        batch->data->leader_hint = role.leads ? -1 : role.leader;
        batch->data->leader_epoch = role.leads ? -1 : role.leader_epoch;
        return rc;
    }

    const struct catalog_image *image = catalog_get(part->broker->catalog);
    const struct catalog_topic *topic = catalog_find_id(image, part->topic_id);
    rc = topic != NULL ? batch_check(batch, topic, *records, slot, wait_ms, err)
                       : sti_err_set(err, STI_E_UNAVAILABLE,
                                     "topic %.80s is being created or deleted", part->topic);
    catalog_unref(image);
    return rc;
}

/* ---- settings and instances ----------------------------------------------------------------- */

int broker_validator_check_settings(const struct broker *broker, const struct catalog_topic *topic,
                                    const struct catalog_setting *changes, uint32_t count,
                                    struct sti_err *err)
{
    const struct catalog_topic draft = {
        .settings = changes, .setting_count = count, .defaults = topic};
    struct call before = call_of(topic), after = call_of(&draft);

    bool same_config = strcmp(before.config, after.config) == 0;
    if (!same_config && after.config[0] != '\0' && after.instance[0] == '\0') {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "validator.config needs the setting validator=INSTANCE");
    }
    if ((same_config && strcmp(before.instance, after.instance) == 0) ||
        call_run(broker, &after) == STI_OK) {
        return STI_OK;
    }

    return sti_err_set(err, after.found ? STI_E_INVALID_ARGUMENT : STI_E_NOT_FOUND,
                       "validator %.64s: %s", after.instance, after.reason);
}

static int reload_check(const struct broker *broker, const struct catalog_topic *topic,
                        struct reload_bindings planned, struct sti_err *err)
{
    struct call before = call_of(topic), after = before;
    if (before.instance[0] == '\0' || call_run(broker, &before) != STI_OK) {
        return STI_OK;
    }

    for (size_t i = 0; i < planned.count; i++) {
        if (strcmp(planned.bindings[i].vtable->id, STI_VALIDATOR_ID) == 0) {
            call_visit(&after, &planned.bindings[i]);
        }
    }

    if (!after.found) {
        return sti_err_set(
            err, STI_E_CONFIG,
            "plugins.%.64s cannot be removed, because the topic %.60s uses it: first run "
            "`streamit topic alter TOPIC --config validator=`",
            after.instance, topic->name);
    }

    return after.status == STI_OK
               ? STI_OK
               : sti_err_set(err, STI_E_CONFIG, "plugins.%.32s does not fit the topic %.44s: %s",
                             after.instance, topic->name, after.reason);
}

int broker_validators_check_reload(struct broker *broker, struct reload_bindings planned,
                                   struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    struct catalog_cursor at = {0};
    int rc = STI_OK;
    for (const struct catalog_topic *topic; (topic = catalog_next(image, &at)) != NULL;) {
        rc = reload_check(broker, topic, planned, err);
        if (rc != STI_OK) {
            break;
        }
    }

    catalog_unref(image);
    return rc;
}

void broker_validators_schedule_report(struct broker *broker)
{
    broker_periodic_task_schedule(&broker->topics->validators_task,
                                  sti_now_us(broker->host) + REPORT_DELAY_US);
}

uint64_t broker_validators_report(void *ctx)
{
    struct broker *broker = ctx;
    struct catalog_cursor at = {0};
    char detail[256] = "";

    pthread_mutex_lock(&broker->admin_mu); /* the change that has scheduled this run is published */
    const struct catalog_image *image = catalog_get(broker->catalog);
    pthread_mutex_unlock(&broker->admin_mu);

    for (const struct catalog_topic *topic; (topic = catalog_next(image, &at)) != NULL;) {
        struct call call = call_of(topic);
        if (call_run(broker, &call) != STI_OK) {
            (void)snprintf(detail, sizeof detail, "topic %.50s needs the validator %.32s: %s",
                           topic->name, call.instance, call.reason);
            break;
        }
    }

    catalog_unref(image);
    broker->host->health(broker->host->ctx, "validator_missing",
                         detail[0] != '\0' ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, detail);
    return BROKER_NEVER;
}
