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
#include "broker/limits/limits.h"
#include "broker/topics/topics.h"
#include "lib/base/xalloc.h"

/* What a change counts for in broker.inflight_bytes_max. So a limited client has few proposals in
 * flight, and cannot make one step of the state machine long. */
enum { CHANGE_COST_BYTES = 1 << 20 };

/* A change that is being committed. */
struct alteration {
    struct broker_proposal proposal;
    struct sti_group_settings *call;
    bool limited; /* the client may not alter the cluster, and holds `reservation` */
    struct broker_reservation reservation;
};

static const char *principal_of(const struct sti_request *request)
{
    return request == NULL || request->principal == NULL ? STI_PRINCIPAL_ANONYMOUS
                                                         : request->principal;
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

static int settings_describe(struct broker *broker, const struct catalog_image *image,
                             struct sti_group_settings *call)
{
    int rc = group_authorize(broker, call, STI_OP_DESCRIBE_CONFIGS);
    const struct catalog_group *group =
        rc == STI_OK ? catalog_group_find(image, call->group) : NULL;

    for (int i = 0; rc == STI_OK && i < GROUP_SETTING_COUNT; i++) {
        const struct group_setting *entry = &group_settings[i];
        const char *own = group == NULL ? NULL : group->values[i];
        const struct sti_topic_config config = {
            .struct_size = sizeof config,
            .source = own != NULL ? STI_CONFIG_TOPIC : STI_CONFIG_DEFAULT,
            .key = entry->key,
            .value = own != NULL ? own : entry->def,
            .help = entry->help,
            .values = {[STI_CONFIG_DEFAULT] = entry->def, [STI_CONFIG_TOPIC] = own}};
        call->visit_config(call->user, &config);
    }

    return rc;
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
    struct catalog_group_change change = {
        .name = call->group, .owner = owner, .principal = principal_of(call->request)};

    int rc = group_authorize(broker, call, STI_OP_ALTER_CONFIGS);
    if (rc == STI_OK) {
        rc = catalog_level_require(image, CATALOG_LEVEL_QUEUES, "settings of groups", &call->err);
        call->retry_after_ms = rc == STI_E_UNAVAILABLE ? BROKER_RETRY_AFTER_MS : 0;
    }

    if (rc == STI_OK) {
        rc = entries_read(call, &change, numbers);
    }

    if (rc == STI_OK) {
        broker_owner_of(broker, call->request, owner);
        rc = catalog_check_group(image, &change, &call->err);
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
