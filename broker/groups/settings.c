/* settings.c -- describes, lists and alters the settings of groups.
 *
 * They are in the cluster metadata, so any node serves these calls, and no coordinator takes part.
 * They can be set before their group exists, and stay when it is deleted.
 */
#include "broker/groups/settings.h"

#include <stdlib.h>

#include "broker/catalog/group_config.h"
#include "broker/cluster/cluster.h"
#include "broker/common/propose.h"
#include "broker/coordinator/record_fields.h"
#include "broker/groups/shard.h"
#include "broker/limits/limits.h"
#include "broker/topics/topics.h"
#include "broker/users/users.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

/* What a change counts for in broker.inflight_bytes_max. So a limited client has few proposals in
 * flight, and cannot make one step of the state machine long. */
enum { CHANGE_COST_BYTES = 1 << 20 };

/* The defaults of broker.group_session_timeout_ms, for gRPC and for KIP-848. */
enum { POLL_SESSION_MS = 10000, HEARTBEAT_SESSION_MS = 45000 };

/* A change that is being committed. */
struct alteration {
    struct broker_proposal proposal;
    struct sti_group_settings *call;
    bool limited; /* the client may not alter the cluster, and holds `reservation` */
    struct broker_reservation reservation;
};

/* ---- the timeouts of consumer groups --------------------------------------------------------- */

/* The session timeout that applies on this node. @param wanted_ms  0: the default */
static uint32_t session_ms_of(const struct broker *broker, int64_t wanted_ms, bool of_heartbeats)
{
    const struct broker_groups_conf *conf = broker->groups->conf;
    int64_t ms = wanted_ms != 0 ? wanted_ms : conf->session_timeout_ms;

    if (ms == 0) {
        ms = of_heartbeats ? HEARTBEAT_SESSION_MS : POLL_SESSION_MS;
    }
    ms = MIN(ms, conf->session_timeout_max_ms);
    return (uint32_t)MAX(ms, conf->session_timeout_min_ms);
}

/* The current settings of a group. Only the numbers are valid. */
static struct group_config config_of(struct broker *broker, const char *group)
{
    struct group_config config;
    const struct catalog_image *image = catalog_get(broker->catalog);

    group_config_get(image, group, &config);
    catalog_unref(image);
    return config;
}

uint32_t group_session_ms(struct broker *broker, const struct sti_group_poll *call)
{
    uint32_t wanted_ms = call->session_timeout_ms;
    if (wanted_ms == 0) {
        wanted_ms = config_of(broker, call->group).consumer_session_ms;
    }
    return session_ms_of(broker, wanted_ms, group_is_heartbeat(call));
}

uint32_t group_own_interval_ms(struct broker *broker, const char *group)
{
    return config_of(broker, group).consumer_interval_ms;
}

/* Check the timeouts that a valid change leads to. The state machine cannot do that, because they
 * depend on the options of a node. @return STI_OK, STI_E_CONFIG */
static int timeouts_check(const struct broker *broker, const struct catalog_image *image,
                          const struct catalog_group_change *change, struct sti_err *err)
{
    const struct broker_groups_conf *conf = broker->groups->conf;
    struct group_config old;

    group_config_get(image, change->name, &old);
    uint32_t session_ms = old.consumer_session_ms;
    uint32_t interval_ms = old.consumer_interval_ms;

    for (uint32_t i = 0; i < change->setting_count; i++) {
        const struct catalog_setting *setting = &change->settings[i];
        int index = group_setting_find(setting->key, err);
        if (group_setting_is_for_consumers(index)) {
            uint32_t *ms = index == GROUP_CONSUMER_SESSION ? &session_ms : &interval_ms;
            *ms = setting->value == NULL ? 0 : (uint32_t)strtoul(setting->value, NULL, 10);
        }
    }

    /* Values that were set under other options must not block unrelated changes. */
    if (session_ms == old.consumer_session_ms && interval_ms == old.consumer_interval_ms) {
        return STI_OK;
    }

    uint32_t applied_ms = session_ms_of(broker, session_ms, true);
    if (session_ms != 0 && session_ms != applied_ms) {
        return sti_err_set(err, STI_E_CONFIG,
                           "consumer.session.timeout.ms=%u must be between "
                           "broker.group_session_timeout_min_ms (%lld) and "
                           "broker.group_session_timeout_max_ms (%lld)",
                           session_ms, (long long)conf->session_timeout_min_ms,
                           (long long)conf->session_timeout_max_ms);
    }
    if (interval_ms >= applied_ms) {
        return sti_err_set(
            err, STI_E_CONFIG,
            "consumer.session.timeout.ms=%u must be longer than consumer.heartbeat.interval.ms=%u",
            applied_ms, interval_ms);
    }
    return STI_OK;
}

/* ---- the calls ------------------------------------------------------------------------------- */

static const char *principal_of(const struct sti_request *request)
{
    return request == NULL || request->principal == NULL ? STI_PRINCIPAL_ANONYMOUS
                                                         : request->principal;
}

/* Name the client that would write the dead letters. Rules for a host need its address too. */
static void writer_of(const struct broker *broker, const struct sti_request *request,
                      char writer[GROUP_WRITER_SIZE])
{
    bool has_address = request != NULL && broker_managed_auth(broker) != NULL;

    (void)snprintf(writer, GROUP_WRITER_SIZE, "%s%s%s", principal_of(request),
                   has_address ? "\t" : "", has_address ? request->peer : "");
}

static int group_authorize(struct broker *broker, struct sti_group_settings *call, int operation)
{
    int rc = broker_group_name_check(call->group, &call->err);
    if (rc != STI_OK) {
        return rc;
    }
    return broker_authorize_resource(broker, call->request, operation, STI_RESOURCE_GROUP,
                                     call->group, &call->err);
}

/* Show one setting to the caller. @param own  the value of the group, or NULL */
static void setting_visit(const struct broker *broker, const struct sti_group_settings *call,
                          int index, const char *own)
{
    const struct group_setting *entry = &group_settings[index];
    char number[UNITS_TEXT_MAX];
    struct sti_topic_config config = {
        .struct_size = sizeof config,
        .source = STI_CONFIG_DEFAULT,
        .key = entry->key,
        .help = entry->help,
        .values = {[STI_CONFIG_DEFAULT] = entry->def, [STI_CONFIG_TOPIC] = own}};

    uint32_t node_ms = session_ms_of(broker, 0, true);
    if (index == GROUP_CONSUMER_SESSION && node_ms != HEARTBEAT_SESSION_MS) {
        units_text(NULL, node_ms, number);
        config.values[STI_CONFIG_NODE] = number;
        config.source = STI_CONFIG_NODE;
    }
    if (own != NULL) {
        config.source = STI_CONFIG_TOPIC;
    }

    config.value = config.values[config.source];
    call->visit_config(call->user, &config);
}

static int settings_describe(struct broker *broker, const struct catalog_image *image,
                             struct sti_group_settings *call)
{
    bool of_queue = (call->flags & STI_GROUP_SETTINGS_OF_QUEUE) != 0;
    bool of_consumers = (call->flags & STI_GROUP_SETTINGS_OF_CONSUMERS) != 0;
    const struct catalog_group *group = catalog_group_find(image, call->group);

    /* Few consumer groups have settings. Tools that watch the others must not fill the audit log
     * with refusals. */
    if (of_consumers && group == NULL) {
        return STI_OK;
    }

    int rc = group_authorize(broker, call, STI_OP_DESCRIBE_CONFIGS);
    if (rc != STI_OK) {
        return rc;
    }

    for (int i = 0; i < GROUP_SETTING_COUNT; i++) {
        const char *own = group == NULL ? NULL : group->values[i];
        bool is_of_other_kind = group_setting_is_for_consumers(i) ? of_queue : of_consumers;
        if (!is_of_other_kind && (own != NULL || !of_consumers)) {
            setting_visit(broker, call, i, own);
        }
    }
    return STI_OK;
}

static int settings_list(struct broker *broker, const struct catalog_image *image,
                         struct sti_group_settings *call)
{
    int rc =
        broker_audit_unrestricted(broker, call->request, "list", STI_RESOURCE_GROUP, &call->err);
    if (rc != STI_OK) {
        return rc;
    }

    struct catalog_cursor at = {0};
    const struct catalog_group *group;
    while ((group = catalog_group_next(image, &at)) != NULL) {
        if (broker_is_authorized(broker, call->request, STI_OP_DESCRIBE_CONFIGS, STI_RESOURCE_GROUP,
                                 group->name)) {
            call->visit_group(call->user, group->name);
        }
    }
    return STI_OK;
}

/* Add the entries of a call to `change` in their stored form, for which it borrows `numbers`. */
static int entries_read(struct sti_group_settings *call, struct catalog_group_change *change,
                        char numbers[GROUP_SETTING_COUNT][UNITS_TEXT_MAX])
{
    bool given[GROUP_SETTING_COUNT] = {false};
    for (uint32_t i = 0; i < call->config_count; i++) {
        const char *key = call->config[i]->key, *value = call->config[i]->value;
        struct sti_err cause;

        int index = group_setting_find(key, &call->err);
        if (index < 0) {
            return STI_E_CONFIG;
        }
        if (given[index]) {
            return sti_err_set(&call->err, STI_E_CONFIG, "%s is given twice", key);
        }

        given[index] = true;
        if (index == GROUP_DEAD_LETTER_TOPIC && value != NULL && value[0] != '\0' &&
            broker_topic_name_check(value, &cause) != STI_OK) {
            return sti_err_set(&call->err, STI_E_CONFIG, "%s: %.200s", key, cause.msg);
        }

        change->settings[change->setting_count++] = (struct catalog_setting){
            .key = key,
            .value = value == NULL ? NULL : group_setting_stored(index, value, numbers[index])};
    }

    return STI_OK;
}

static void alteration_end(struct alteration *alteration, const struct sti_err *err)
{
    struct sti_group_settings *call = alteration->call;

    call->status = err->code;
    call->err = *err;
    call->retry_after_ms = err->code == STI_E_UNAVAILABLE ? BROKER_RETRY_AFTER_MS : 0;

    if (alteration->limited) {
        broker_admission_leave(alteration->proposal.broker, &alteration->reservation);
    }

    free(alteration);
    call->done(call);
}

/* A late node fails the call: with old settings it could skip a backlog, or drop a dead letter. */
static void on_applied_everywhere(void *alteration, bool confirmed)
{
    struct sti_err err = {0};

    if (!confirmed) {
        sti_err_set(&err, STI_E_UNAVAILABLE,
                    "the change is stored, but a node has not confirmed it; try again");
    }
    alteration_end(alteration, &err);
}

static void on_committed(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct alteration *alteration = STI_CONTAINER_OF(proposal, struct alteration, proposal);
    const struct sti_group_settings *call = alteration->call;
    struct broker *broker = proposal->broker;

    if (status != STI_OK) {
        alteration_end(alteration, err);
        return;
    }

    broker_audit_done(broker, call->request, STI_OP_ALTER_CONFIGS, STI_RESOURCE_GROUP, call->group);
    sti_log(broker->host, STI_LOG_INFO | STI_LOG_EVERY, "group_altered",
            "changed the settings of a group", STI_F_STR("group", call->group),
            STI_F_STR("principal", principal_of(call->request)));
    broker_barrier(broker, on_applied_everywhere, alteration);
}

/* Charge and propose a checked change. After STI_OK, alteration_end responds to the call. */
static int change_propose(struct broker *broker, struct sti_group_settings *call,
                          const struct catalog_group_change *change)
{
    struct quota_refusal refusal;
    size_t len = 0;

    if (call->request != NULL && !quota_take(&broker->limits->quota, call->request, QUOTA_MUTATIONS,
                                             1, sti_now_us(broker->host), &refusal)) {
        call->retry_after_ms = refusal.retry_after_ms;
        return broker_quota_refused(call->request, &refusal, &call->err);
    }

    struct alteration *alteration = xmalloc(sizeof *alteration);
    *alteration = (struct alteration){
        .proposal.done = on_committed, .call = call, .limited = change->owner[0] != '\0'};

    if (alteration->limited) {
        int rc = broker_budget_enter(&broker->limits->produce_budget, call->request,
                                     CHANGE_COST_BYTES, &alteration->reservation, &call->err);
        if (rc != STI_OK) {
            call->retry_after_ms = BROKER_RETRY_AFTER_MS;
            free(alteration);
            return rc;
        }
    }

    uint8_t *command = catalog_encode_group(change, &len);
    broker_propose(broker, &alteration->proposal, 0, command, len);
    return STI_OK;
}

/* @param proposed  out: the call completes later, or has completed */
static int settings_alter(struct broker *broker, const struct catalog_image *image,
                          struct sti_group_settings *call, bool *proposed)
{
    char owner[CLIENT_NAME_SIZE], numbers[GROUP_SETTING_COUNT][UNITS_TEXT_MAX];
    char writer[GROUP_WRITER_SIZE];
    struct catalog_group_change change = {.name = call->group, .owner = owner, .principal = writer};

    int rc = group_authorize(broker, call, STI_OP_ALTER_CONFIGS);
    if (rc == STI_OK) {
        rc = entries_read(call, &change, numbers);
    }
    call->retry_after_ms = rc == STI_E_UNAVAILABLE ? BROKER_RETRY_AFTER_MS : 0;

    if (rc == STI_OK) {
        broker_owner_of(broker, call->request, owner);
        writer_of(broker, call->request, writer);
        rc = catalog_check_group(image, &change, &call->err);
    }
    if (rc == STI_OK) {
        rc = timeouts_check(broker, image, &change, &call->err);
    }

    if (rc == STI_OK && change.setting_count > 0 &&
        (call->flags & STI_GROUP_SETTINGS_VALIDATE_ONLY) == 0) {
        rc = change_propose(broker, call, &change);
        *proposed = rc == STI_OK;
    }

    return rc;
}

static int settings_run(struct broker *broker, const struct catalog_image *image,
                        struct sti_group_settings *call, bool *proposed)
{
    switch (call->operation) {
    case STI_GROUP_SETTINGS_DESCRIBE:
        return settings_describe(broker, image, call);
    case STI_GROUP_SETTINGS_LIST:
        return settings_list(broker, image, call);
    case STI_GROUP_SETTINGS_ALTER:
        return settings_alter(broker, image, call, proposed);
    default:
        return sti_err_set(&call->err, STI_E_INVALID_ARGUMENT, "unknown operation %d",
                           call->operation);
    }
}

int broker_group_settings(void *self, struct sti_group_settings *call, struct sti_err *err)
{
    struct broker *broker = self;
    bool proposed = false;

    int rc = broker_node_check_serving(broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    sti_err_clear(&call->err);

    /* A description is small, and often follows that of its group in one request. If both counted,
     * a client at its quota of requests would be refused the second one at every attempt. */
    if (call->operation != STI_GROUP_SETTINGS_DESCRIBE) {
        rc = broker_request_enter(broker, call->request, sti_now_us(broker->host),
                                  &call->retry_after_ms, &call->err);
    }

    if (rc == STI_OK) {
        const struct catalog_image *image = catalog_get(broker->catalog);
        rc = settings_run(broker, image, call, &proposed);
        catalog_unref(image);
    }

    if (!proposed) {
        call->status = rc;
        call->done(call);
    }
    return STI_OK;
}
