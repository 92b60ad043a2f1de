/* rights.c -- what a client may do, and what a plugin may do in its own name.
 *
 * The rights of a plugin are checked in two places. Its own node compares each topic with the scope
 * that the plugin has declared. The leader knows only the principal "Plugin:NAME", which no client
 * can have (limits/authorize.c), and applies the deny rules. That suffices, because nodes trust each
 * other's principals anyway.
 */
#include "broker/common/regex.h"
#include "broker/gateway/internal.h"
#include "broker/topics/topics.h"
#include "lib/base/principal.h"
#include "lib/base/principal_type.h"
#include "lib/base/xalloc.h"

enum { RIGHTS_ALL = STI_RIGHT_READ | STI_RIGHT_WRITE | STI_RIGHT_CREATE };

_Static_assert((int)STI_GATEWAY_READ == STI_OP_READ && (int)STI_GATEWAY_WRITE == STI_OP_WRITE &&
                   (int)STI_GATEWAY_DELETE == STI_OP_DELETE &&
                   (int)STI_GATEWAY_ALTER == STI_OP_ALTER &&
                   (int)STI_GATEWAY_DESCRIBE == STI_OP_DESCRIBE &&
                   (int)STI_GATEWAY_ALTER_CONFIGS == STI_OP_ALTER_CONFIGS,
               "the operations of the gateway are those of the auth plugin");

/* ---- the scope of a plugin ------------------------------------------------------------------ */

void gateway_scope_free(struct gateway_scope *scope)
{
    if (scope == NULL) {
        return;
    }

    for (size_t i = 0; i < scope->topic_count; i++) {
        free(scope->topics[i]);
    }
    broker_regex_free(scope->pattern);
    free(scope->group);
    free(scope);
}

static uint64_t flags_of(const struct sti_gateway_plugin *plugin)
{
    return plugin->struct_size >= sizeof *plugin ? plugin->flags : 0;
}

static int plugin_check(const struct sti_gateway_plugin *plugin, struct sti_err *err)
{
    if (plugin->struct_size < offsetof(struct sti_gateway_plugin, flags) ||
        plugin->instance == NULL ||
        !principal_name_is_valid(plugin->instance, STI_PRINCIPAL_MAX - strlen(PRINCIPAL_PLUGIN)) ||
        (plugin->rights & ~(uint32_t)RIGHTS_ALL) != 0 ||
        (flags_of(plugin) & ~(uint64_t)STI_GATEWAY_SKIPS_COPIES) != 0) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "a plugin needs struct_size, its instance name, and only known rights and flags");
    }

    for (size_t i = 0; plugin->topics != NULL && plugin->topics[i] != NULL; i++) {
        int rc = broker_topic_name_check(plugin->topics[i], err);
        if (rc == STI_OK) {
            rc = broker_topic_check_not_reserved(plugin->topics[i], err);
        }
        if (rc != STI_OK) {
            return rc;
        }
    }
    return STI_OK;
}

int gateway_scope_new(const struct sti_gateway_plugin *plugin, struct gateway_scope **out,
                      struct sti_err *err)
{
    struct broker_regex *pattern = NULL;
    struct sti_err cause;
    size_t count = 0;

    int rc = plugin_check(plugin, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = plugin->pattern == NULL ? STI_OK : broker_regex_new(plugin->pattern, &pattern, &cause);
    if (rc != STI_OK) {
        return sti_err_set(err, rc == STI_E_CONFIG ? STI_E_INVALID_ARGUMENT : rc, "%s", cause.msg);
    }

    while (plugin->topics != NULL && plugin->topics[count] != NULL) {
        count++;
    }

    struct gateway_scope *scope = *out = xmalloc(sizeof *scope + count * sizeof scope->topics[0]);
    scope->rights = plugin->rights;
    scope->pattern = pattern;
    scope->group = plugin->group == NULL ? NULL : xcheck(strdup(plugin->group));
    scope->skips_copies = (flags_of(plugin) & STI_GATEWAY_SKIPS_COPIES) != 0;
    scope->topic_count = count;
    for (size_t i = 0; i < count; i++) {
        scope->topics[i] = xcheck(strdup(plugin->topics[i]));
    }
    return STI_OK;
}

static bool scope_has_topic(const struct gateway_scope *scope, const char *topic)
{
    for (size_t i = 0; i < scope->topic_count; i++) {
        if (strcmp(scope->topics[i], topic) == 0) {
            return true;
        }
    }

    bool matches = false;
    return scope->pattern != NULL && !sti_topic_is_internal(topic) &&
           broker_regex_match(scope->pattern, topic, &matches, NULL) == STI_OK && matches;
}

/* The rights of which a plugin needs one for an operation. */
static uint32_t rights_for(int operation)
{
    switch (operation) {
    case STI_OP_READ:
        return STI_RIGHT_READ;
    case STI_OP_WRITE:
        return STI_RIGHT_WRITE;
    case STI_OP_CREATE:
        return STI_RIGHT_CREATE;
    case STI_OP_DESCRIBE:
    case STI_OP_DESCRIBE_CONFIGS:
        return RIGHTS_ALL;
    default:
        return 0;
    }
}

int gateway_scope_check(const struct sti_gateway_client *client, int operation, const char *topic,
                        struct sti_err *err)
{
    const struct gateway_scope *scope = client->scope;

    if (scope == NULL ||
        ((scope->rights & rights_for(operation)) != 0 && scope_has_topic(scope, topic))) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_PERMISSION_DENIED,
                       "%.60s has not declared that it may %s topic %.120s", client->principal,
                       sti_operation_name(operation), topic);
}

int gateway_authorize(struct sti_gateway_client *client, int operation, const char *topic,
                      struct sti_err *err)
{
    int rc = gateway_scope_check(client, operation, topic, err);
    if (rc != STI_OK || broker_is_authorized(client->broker, &client->request, operation,
                                             STI_RESOURCE_TOPIC, topic)) {
        return rc;
    }
    return broker_authorize(client->broker, &client->request, operation, topic, err);
}

int gateway_admit_read(struct sti_gateway_client *client, const char *topic, uint64_t bytes,
                       uint32_t *wait_ms)
{
    struct broker *broker = client->broker;
    struct quota *quota = &broker->limits->quota;
    struct quota_refusal refusal;

    *wait_ms = 0;
    if (client->account == NULL || client->end.code != STI_OK ||
        gateway_scope_check(client, STI_OP_READ, topic, NULL) != STI_OK ||
        !broker_is_authorized(broker, &client->request, STI_OP_READ, STI_RESOURCE_TOPIC, topic)) {
        return STI_E_PERMISSION_DENIED;
    }

    if (quota_active(quota, QUOTA_FETCH_BYTES) &&
        !quota_take(quota, &client->request, QUOTA_FETCH_BYTES, bytes, sti_now_us(broker->host),
                    &refusal)) {
        *wait_ms = MIN(refusal.retry_after_ms, GATEWAY_CHECK_US / 1000); /* it can be raised */
        return STI_E_THROTTLED;
    }
    return STI_OK;
}

int gateway_charge_read(struct sti_gateway_client *client, const char *topic, uint64_t bytes,
                        uint32_t *wait_ms)
{
    int rc = gateway_admit_read(client, topic, bytes, wait_ms);
    if (rc == STI_OK) {
        sti_usage_add(client->usage, STI_USAGE_BYTES_OUT, bytes);
    }
    return rc;
}

/* ---- questions of a plugin about its clients ------------------------------------------------ */

static bool access_is_valid(const struct sti_gateway_access *access)
{
    if (access->struct_size < sizeof *access || access->principal == NULL ||
        access->principal[0] == '\0' || access->flags > STI_GATEWAY_QUIET) {
        return false;
    }

    int operation = access->operation;
    return operation == STI_OP_READ || operation == STI_OP_WRITE || operation == STI_OP_DELETE ||
           operation == STI_OP_ALTER || operation == STI_OP_DESCRIBE ||
           operation == STI_OP_ALTER_CONFIGS;
}

static struct sti_request request_of(const struct sti_gateway_access *access)
{
    return (struct sti_request){.struct_size = sizeof(struct sti_request),
                                .principal = access->principal,
                                .client_id = "",
                                .peer = access->peer == NULL ? "" : access->peer,
                                .listener = access->listener == NULL ? "" : access->listener,
                                .trace_id = ""};
}

static int resource_of(const struct sti_gateway_access *access)
{
    return access->topic == NULL ? STI_RESOURCE_CLUSTER : STI_RESOURCE_TOPIC;
}

static const char *name_of(const struct sti_gateway_access *access)
{
    return access->topic == NULL ? "" : access->topic;
}

int gateway_access_authorize(void *self, const struct sti_gateway_access *access,
                             struct sti_err *err)
{
    struct broker *broker = self;

    if (!access_is_valid(access)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "an access needs struct_size, a principal, a known operation, and only "
                           "known flags");
    }

    /* A node that is starting may not have loaded all deny rules. */
    int rc = broker_node_check_serving(broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    const struct sti_request request = request_of(access);
    int operation = access->operation, resource = resource_of(access);
    if ((access->flags & STI_GATEWAY_QUIET) == 0) {
        return broker_authorize_action(broker, &request, operation, resource, name_of(access),
                                       access->action, err);
    }

    if (broker_is_authorized(broker, &request, operation, resource, name_of(access))) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_PERMISSION_DENIED, "%.60s may not %s %s%.120s", request.principal,
                       sti_operation_name(operation),
                       access->topic == NULL ? "the cluster" : "topic ", name_of(access));
}

void gateway_access_audit(void *self, const struct sti_gateway_access *access)
{
    struct broker *broker = self;

    if (!access_is_valid(access) || !broker->limits->has_auth) {
        return;
    }

    const struct sti_audit event = {
        .allowed = true,
        .done = true,
        .principal = access->principal,
        .peer = access->peer,
        .listener = access->listener,
        .action = access->action != NULL ? access->action : sti_operation_word(access->operation),
        .resource = sti_resource_name(resource_of(access)),
        .name = name_of(access)};
    (void)broker_audit(broker, event, NULL);
}
