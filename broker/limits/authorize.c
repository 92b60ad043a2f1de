/* authorize.c -- authentication and authorization. The auth plugin decides, and each decision goes
 * to the audit log.
 *
 * Without an auth plugin, everything is allowed and nothing is audited. But if another node of the
 * cluster is secured, nothing is allowed: every node can read and change the whole cluster, so one
 * misconfigured node would expose it. cluster/membership.c makes an exception for an open cluster.
 */
#include <stdio.h>
#include <string.h>

#include "broker/catalog/topic_config.h"
#include "broker/limits/identities.h"
#include "broker/limits/limits.h"
#include "broker/limits/revoked.h"
#include "lib/base/principal.h"
#include "streamit/gateway.h"

#define REQUEST_OF(who)                                                                            \
    {                                                                                              \
        .struct_size = sizeof(struct sti_request), .principal = (who), .client_id = "",            \
        .peer = "", .listener = "", .trace_id = ""                                                 \
    }
const struct sti_request broker_internal_request = REQUEST_OF("");
static const struct sti_request anonymous_request = REQUEST_OF(STI_PRINCIPAL_ANONYMOUS);

int broker_audit(struct broker *broker, struct sti_audit event, struct sti_err *err)
{
    const struct sti_host *host = broker->host;

    event.struct_size = sizeof event;
    if (host->audit(host->ctx, &event) == STI_OK) {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_THROTTLED,
                       "too many different requests of %.60s for the audit log "
                       "(node.audit_bytes_per_client_max, node.audit_entries_max); try again later",
                       event.principal == NULL ? "a client" : event.principal);
}

int broker_check_auth_plugin(const struct broker *broker, struct sti_err *err)
{
    int32_t other = atomic_load(&broker->limits->secured_node);

    if (other < 0) {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_UNAVAILABLE,
                       "node %d refuses all clients: it has no auth plugin, but node %d "
                       "requires authentication. Set broker.auth as on that node, or allow "
                       "anonymous clients there",
                       broker->host->node->node_id, other);
}

void broker_set_secured_node(struct broker *broker, int32_t secured_node)
{
    const struct sti_host *host = broker->host;
    struct sti_err cause = {0};

    if (broker->limits->has_auth ||
        atomic_exchange(&broker->limits->secured_node, secured_node) == secured_node) {
        return;
    }

    bool open = broker_check_auth_plugin(broker, &cause) == STI_OK;
    host->health(host->ctx, "auth_missing", open ? STI_HEALTH_OK : STI_HEALTH_NOT_READY, cause.msg);

    if (!open) {
        sti_log(host, STI_LOG_ERROR, "auth_missing", cause.msg);
    }
}

int broker_check_not_plugin(const char *principal, struct sti_err *err)
{
    return principal_is_plugin(principal)
               ? sti_err_set(err, STI_E_UNAUTHENTICATED,
                             "no client may log in as %.60s: the type is reserved for plugins",
                             principal)
               : STI_OK;
}

int broker_authenticate(void *self, const struct sti_credentials *credentials, char *principal,
                        size_t principal_max, struct sti_err *err)
{
    struct broker *broker = self;
    const struct sti_binding *auth = &broker->limits->auth;

    if (!broker->limits->has_auth) {
        size_t len = sizeof STI_PRINCIPAL_ANONYMOUS;
        memcpy(principal, STI_PRINCIPAL_ANONYMOUS, len < principal_max ? len : principal_max);
        principal[principal_max - 1] = '\0';
        return broker_check_auth_plugin(broker, err);
    }

    struct sti_credentials from = *credentials;
    struct sti_err own;
    from.struct_size = sizeof from;

    if (err == NULL) {
        err = &own;
    }

    sti_err_clear(err);
    principal[0] = '\0';

    if ((auth->vtable->caps & STI_AUTH_SCRAM) == 0 && strcmp(from.mechanism, "session") == 0) {
        from.mechanism = "bearer"; /* the session then ends when its token expires */
    }

    bool starting = atomic_load(&broker->state) == BROKER_CREATED;
    int rc = sti_auth_of(auth)->authenticate(auth->self, &from, principal, principal_max, err);
    if (rc == STI_E_UNSUPPORTED && strcmp(from.mechanism, "x509") == 0) {
        from.mechanism = "none"; /* the plugin ignores certificates: try without credentials */
        from.identity = "";
        from.secret = NULL;
        from.secret_len = 0;
        rc = sti_auth_of(auth)->authenticate(auth->self, &from, principal, principal_max, err);
    }

    /* Local users come before those of identity providers. */
    bool may_retry = false;
    if (rc == STI_E_UNAUTHENTICATED) {
        int result =
            broker_identity_authenticate(broker, credentials, principal, principal_max, err);
        rc = result == STI_E_NOT_FOUND ? rc : result;
        may_retry = rc == STI_E_UNAVAILABLE;
    } else if (rc == STI_OK) {
        rc = broker_revoked_check_local(broker, &from, err);
    }

    if (rc == STI_OK) {
        rc = broker_check_not_plugin(principal, err);
    }

    /* A node that starts has not applied the newest logouts and passwords yet. */
    bool may_be_revoked =
        strcmp(credentials->mechanism, "none") != 0 && strcmp(credentials->mechanism, "x509") != 0;
    if (rc == STI_OK && principal[0] != '\0' && !(starting && may_be_revoked)) {
        return STI_OK;
    }

    if (starting) {
        principal[0] = '\0';
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "the node is starting");
    } else if (rc == STI_OK) {
        rc = sti_err_set(err, STI_E_UNAUTHENTICATED, "%s returned no principal", auth->name);
    } else if (rc != STI_E_UNAUTHENTICATED && rc != STI_E_UNSUPPORTED && !may_retry) {
        rc = sti_err_set(err, STI_E_UNAUTHENTICATED, "the credentials could not be checked");
    }

    sti_metric_add(broker->metrics.unauthenticated, 1);
    (void)broker_audit(broker,
                       (struct sti_audit){.peer = from.peer,
                                          .listener = from.listener,
                                          .action = "authenticate",
                                          .resource = "call",
                                          .name = from.target,
                                          .reason = err->msg},
                       NULL);
    return rc;
}

static bool is_named_for_plugin(const char *topic)
{
    return topic[0] == '_' &&
           strncmp(topic, STI_PLUGIN_TOPIC_PREFIX, strlen(STI_PLUGIN_TOPIC_PREFIX)) == 0;
}

/* True if the records of a topic belong to a plugin, and this request must not use them. This also
 * holds without an auth plugin, because a write would go around the validators of other topics. */
static bool is_private(const struct broker *broker, const struct sti_request *request,
                       int operation, int resource, const char *name)
{
    const size_t prefix_len = strlen(STI_PLUGIN_TOPIC_PREFIX);

    bool uses_records =
        resource == STI_RESOURCE_TOPIC && (operation == STI_OP_READ || operation == STI_OP_WRITE);
    if (!uses_records || !is_named_for_plugin(name) || request == &broker_internal_request) {
        return false;
    }

    const char *principal = request != NULL && request->principal != NULL ? request->principal : "";
    if (principal_is_plugin(principal)) {
        const char *instance = principal + strlen(PRINCIPAL_PLUGIN);
        size_t len = strlen(instance);
        return strncmp(name + prefix_len, instance, len) != 0 || name[prefix_len + len] != '.';
    }

    return operation == STI_OP_WRITE ||
           (broker->limits->has_auth && !broker_is_superuser(broker->limits, principal));
}

/* Returns the request to authorize, or NULL if everything is allowed. */
static const struct sti_request *request_to_check(const struct broker *broker,
                                                  const struct sti_request *request)
{
    bool open = !broker->limits->has_auth && broker_check_auth_plugin(broker, NULL) == STI_OK;
    if (open || request == &broker_internal_request) {
        return NULL;
    }

    return request == NULL ? &anonymous_request : request;
}

/* True for what a plugin can declare. The gateway of its node checks what it has declared. */
static bool is_for_plugins(int operation, int resource, const char *name)
{
    bool reads = operation == STI_OP_READ || operation == STI_OP_DESCRIBE;

    if (resource != STI_RESOURCE_TOPIC) {
        return reads && (resource == STI_RESOURCE_GROUP || resource == STI_RESOURCE_TOPIC_PREFIX);
    }
    return !sti_topic_is_internal(name) &&
           (reads || operation == STI_OP_WRITE || operation == STI_OP_CREATE ||
            operation == STI_OP_DESCRIBE_CONFIGS);
}

/* True if an operation could damage the state of a plugin. A rule for * is not meant for that, but
 * the auth plugin knows no claims. So the client must also be allowed to alter the cluster. */
static bool is_for_operators(struct broker *broker, int operation, const char *name)
{
    bool manages = operation == STI_OP_DELETE || operation == STI_OP_ALTER ||
                   operation == STI_OP_ALTER_CONFIGS;
    if (is_named_for_plugin(name)) {
        return manages || operation == STI_OP_CREATE;
    }

    /* The first character spares the writes of users' topics the lookup. */
    if (!manages && (operation != STI_OP_WRITE || name[0] != '_')) {
        return false;
    }

    /* In another mode, an outside registry or a mirror writes to _schemas. */
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, name);
    const char *mode = catalog_setting(topic, TOPIC_CONFIG_APPEND_MODE, NULL);
    bool is_guarded = catalog_claimant(topic) != NULL &&
                      (manages || (mode != NULL && strcmp(mode, "conditional") == 0));
    catalog_unref(image);
    return is_guarded;
}

static bool decide(struct broker *broker, const struct sti_request *request, int operation,
                   int resource, const char *name, struct sti_err *cause)
{
    const struct sti_binding *auth = &broker->limits->auth;
    if (resource == STI_RESOURCE_CLUSTER) {
        name = "";
    }

    /* A plugin that does not know the operations on settings decides by the general ones. */
    if (broker->limits->has_auth && (auth->vtable->caps & STI_AUTH_CONFIGS) == 0) {
        if (operation == STI_OP_DESCRIBE_CONFIGS) {
            operation = STI_OP_DESCRIBE;
        } else if (operation == STI_OP_ALTER_CONFIGS) {
            operation = STI_OP_ALTER;
        }
    }

    sti_err_clear(cause);
    if (!broker->limits->has_auth) {
        return false; /* the node needs an auth plugin: see request_to_check */
    }

    if (principal_is_plugin(request->principal)) {
        if (!is_for_plugins(operation, resource, name)) {
            (void)sti_err_set(cause, STI_E_PERMISSION_DENIED, "no plugin may do this");
            return false;
        }
        if ((auth->vtable->caps & STI_AUTH_PLUGINS) == 0) {
            return true;
        }
    } else if (resource == STI_RESOURCE_TOPIC && is_for_operators(broker, operation, name) &&
               sti_auth_of(auth)->authorize(auth->self, request, STI_OP_ALTER, STI_RESOURCE_CLUSTER,
                                            "", cause) != STI_OK) {
        (void)sti_err_set(cause, STI_E_PERMISSION_DENIED,
                          "the topic belongs to a plugin, so this also needs alter on the cluster");
        return false;
    }

    int rc = sti_auth_of(auth)->authorize(auth->self, request, operation, resource, name, cause);
    return rc == STI_OK;
}

static struct sti_audit event_of(const struct sti_request *request, const char *action,
                                 int resource, const char *name)
{
    return (struct sti_audit){.allowed = true,
                              .principal = request->principal,
                              .peer = request->peer,
                              .listener = request->listener,
                              .action = action,
                              .resource = sti_resource_name(resource),
                              .name = name};
}

bool broker_is_authorized(struct broker *broker, const struct sti_request *request, int operation,
                          int resource, const char *name)
{
    struct sti_err cause;
    if (is_private(broker, request, operation, resource, name)) {
        return false;
    }

    request = request_to_check(broker, request);
    return request == NULL || decide(broker, request, operation, resource, name, &cause);
}

bool broker_is_superuser(const struct broker_limits *limits, const char *principal)
{
    const struct sti_binding *auth = &limits->auth;

    /* A plugin without users may allow everything to every client that it knows. */
    if (!limits->has_auth || (auth->vtable->caps & STI_AUTH_MANAGED) == 0 || principal[0] == '\0' ||
        principal_is_plugin(principal)) {
        return false;
    }

    const struct sti_request request = REQUEST_OF(principal);
    struct sti_err ignored = {0};
    return sti_auth_of(auth)->authorize(auth->self, &request, STI_OP_ALTER, STI_RESOURCE_USER, "",
                                        &ignored) == STI_OK;
}

/* True if the auth plugin admits a client without credentials, whatever its listener is. A plugin
 * that admits them only on certain listeners refuses one that has no name. */
static bool admits_anonymous_everywhere(const struct sti_binding *auth)
{
    const struct sti_credentials none = {.struct_size = sizeof none,
                                         .mechanism = "none",
                                         .identity = "",
                                         .peer = "",
                                         .listener = ""};
    char principal[STI_PRINCIPAL_MAX + 1] = "";
    struct sti_err ignored = {0};

    int rc =
        sti_auth_of(auth)->authenticate(auth->self, &none, principal, sizeof principal, &ignored);
    return rc == STI_OK;
}

bool broker_is_secured(struct broker *broker)
{
    if (!broker->limits->has_auth) {
        return false;
    }

    bool unrestricted =
        broker_is_authorized(broker, NULL, STI_OP_ALTER, STI_RESOURCE_CLUSTER, "") &&
        broker_is_authorized(broker, NULL, STI_OP_READ, STI_RESOURCE_TOPIC_PREFIX, "");
    return !unrestricted || !admits_anonymous_everywhere(&broker->limits->auth);
}

int broker_audit_unrestricted(struct broker *broker, const struct sti_request *request,
                              const char *action, int resource, struct sti_err *err)
{
    request = request_to_check(broker, request);
    if (request == NULL) {
        return STI_OK;
    }
    if (!broker->limits->has_auth) {
        return broker_check_auth_plugin(broker, err);
    }

    return broker_audit(broker, event_of(request, action, resource, ""), err);
}

void broker_audit_done(struct broker *broker, const struct sti_request *request, int operation,
                       int resource, const char *name)
{
    request = request_to_check(broker, request);
    if (request != NULL) {
        struct sti_audit event = event_of(request, sti_operation_word(operation), resource, name);
        event.done = true;
        (void)broker_audit(broker, event, NULL);
    }
}

static int refuse_private(struct broker *broker, const struct sti_request *request, int operation,
                          const char *topic, struct sti_err *err)
{
    if (broker->limits->has_auth) {
        struct sti_audit event = event_of(request != NULL ? request : &anonymous_request,
                                          sti_operation_word(operation), STI_RESOURCE_TOPIC, topic);
        event.allowed = false;
        event.reason = "the topic belongs to a plugin";
        (void)broker_audit(broker, event, NULL);
    }

    sti_metric_add(broker->metrics.denied, 1);
    return sti_err_set(err, STI_E_PERMISSION_DENIED,
                       "no client may %s topic %.120s: it belongs to a plugin",
                       sti_operation_name(operation), topic);
}

int broker_authorize_action(struct broker *broker, const struct sti_request *request, int operation,
                            int resource, const char *name, const char *action, struct sti_err *err)
{
    static const char *const objects[] = {
        [STI_RESOURCE_CLUSTER] = "the cluster",
        [STI_RESOURCE_TOPIC] = "topic ",
        [STI_RESOURCE_GROUP] = "group ",
        [STI_RESOURCE_TOPIC_PREFIX] = "every topic that matches ",
        [STI_RESOURCE_USER] =
            "users: only superusers may change them, and a list needs a full rule for the cluster",
        [STI_RESOURCE_ACL] =
            "ACL rules: only superusers may, and clients with a full rule for the cluster",
        [STI_RESOURCE_TRANSACTIONAL_ID] = "transactional id "};
    struct sti_err cause;

    if (is_private(broker, request, operation, resource, name)) {
        return refuse_private(broker, request, operation, name, err);
    }

    request = request_to_check(broker, request);
    if (request == NULL) {
        return STI_OK;
    }

    /* A stream that was already open, or a call from the console of another node. */
    if (!broker->limits->has_auth) {
        return broker_check_auth_plugin(broker, err);
    }

    struct sti_audit event =
        event_of(request, action == NULL ? sti_operation_word(operation) : action, resource, name);

    if (decide(broker, request, operation, resource, name, &cause)) {
        return broker_audit(broker, event, err);
    }

    event.allowed = false;
    event.reason = cause.msg;
    (void)broker_audit(broker, event, NULL);
    sti_metric_add(broker->metrics.denied, 1);

    bool named = resource != STI_RESOURCE_CLUSTER && resource != STI_RESOURCE_USER &&
                 resource != STI_RESOURCE_ACL;
    return sti_err_set(err, STI_E_PERMISSION_DENIED, "%.60s may not %s %s%.120s%s",
                       request->principal, sti_operation_name(operation), objects[resource],
                       named ? name : "", resource == STI_RESOURCE_TOPIC_PREFIX ? "*" : "");
}

int broker_authorize(struct broker *broker, const struct sti_request *request, int operation,
                     const char *topic, struct sti_err *err)
{
    return broker_authorize_action(broker, request, operation,
                                   topic[0] == '\0' ? STI_RESOURCE_CLUSTER : STI_RESOURCE_TOPIC,
                                   topic, NULL, err);
}

int broker_authorize_partition(struct broker *broker, const struct sti_request *request,
                               int operation, const char *action, const char **name,
                               const uint8_t id[16], char buffer[STI_TOPIC_NAME_MAX + 1],
                               struct sti_err *err)
{
    bool by_id = (*name)[0] == '\0';
    if (by_id && broker_id_is_zero(id)) {
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "the request names no topic");
    }

    if (by_id) {
        const struct catalog_image *image = catalog_get(broker->catalog);
        const struct catalog_topic *topic = catalog_find_id(image, id);
        size_t len = topic == NULL ? 0 : strnlen(topic->name, STI_TOPIC_NAME_MAX);

        *name = memcpy(buffer, topic == NULL ? "" : topic->name, len);
        buffer[len] = '\0';
        catalog_unref(image);

        if (len == 0) {
            return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "no topic has this ID");
        }
    }

    int rc =
        broker_authorize_action(broker, request, operation, STI_RESOURCE_TOPIC, *name, action, err);
    if (by_id && rc == STI_E_PERMISSION_DENIED) {
        return sti_err_set(err, rc, "the client may not %s the topic with this ID",
                           sti_operation_name(operation));
    }
    return rc;
}

/* Decide as broker_is_authorized does. `reason` gets the text of the auth plugin, also with STI_OK. */
static int dry_run(struct broker *broker, const struct sti_request *request, int operation,
                   int resource, const char *name, struct sti_err *reason)
{
    if (is_private(broker, request, operation, resource, name)) {
        return sti_err_set(reason, STI_E_PERMISSION_DENIED, "the topic belongs to a plugin");
    }

    request = request_to_check(broker, request);
    if (request == NULL) {
        return sti_err_set(reason, STI_OK, "this node has no users");
    }

    struct sti_request marked = REQUEST_OF(request->principal);
    marked.flags = STI_REQUEST_DRY_RUN;
    marked.client_id = request->client_id;
    marked.peer = request->peer;
    marked.listener = request->listener;
    return decide(broker, &marked, operation, resource, name, reason) ? STI_OK
                                                                      : STI_E_PERMISSION_DENIED;
}

int broker_authorize_resource(void *self, const struct sti_request *request, int operation,
                              int resource, const char *name, struct sti_err *err)
{
    if (resource < STI_RESOURCE_CLUSTER || resource > STI_RESOURCE_TRANSACTIONAL_ID) {
        return sti_err_set(err, STI_E_PERMISSION_DENIED, "unknown resource %d", resource);
    }
    if ((operation & STI_AUTHORIZE_DRY_RUN) == 0) {
        return broker_authorize_action(self, request, operation, resource, name, NULL, err);
    }
    return dry_run(self, request, operation & ~STI_AUTHORIZE_DRY_RUN, resource, name, err);
}
