/* users.c -- runs commands on users, ACL rules and quotas, one at a time. Clients take turns.
 *
 *     authorize -> queue -> the plugin's `manage` -> commit -> the plugin's `load` on all nodes
 *     -> response
 *
 * A proposal carries the version of the entries that the plugin saw. If another node has changed
 * them meanwhile, the proposal is rejected and the command is queued again. An empty proposal
 * confirms "not found" and "already exists", because the metadata of this node may be stale.
 */
#include "broker/users/users.h"

#include <stdlib.h>
#include <string.h>

#include "broker/catalog/catalog.h"
#include "broker/cluster/cluster.h"
#include "broker/users/referrals.h"
#include "lib/base/principal.h"
#include "lib/limits/resource_pool.h"
#include "streamit/gateway.h"
#include "streamit/minmax.h"
#include "streamit/transport.h"

enum { RETRY_US = 1000000 };

/* What the broker keeps in the `state` of a call. */
struct access_state {
    struct sti_access *next; /* in the queue */
    uint64_t client_key;     /* client_key_of */
};

static struct access_state *state_of(struct sti_access *call)
{
    _Static_assert(sizeof(struct access_state) <= sizeof call->state,
                   "the state fits into the call");
    return (struct access_state *)(void *)call->state;
}

/* The entries that the plugin wants to remove and add for a command. */
struct change {
    struct sti_auth_change out;
    struct catalog_strings remove, add;
    bool no_memory;
};

static void strings_add(struct change *change, struct catalog_strings *list, const char *text)
{
    char **items = realloc((void *)list->items, (list->count + 1) * sizeof *items);
    if (items != NULL) {
        list->items = items;
    }

    if (items != NULL && (items[list->count] = strdup(text)) != NULL) {
        list->count++;
    } else {
        change->no_memory = true;
    }
}

static void strings_free(struct catalog_strings *list)
{
    while (list->count > 0) {
        free(list->items[--list->count]);
    }
    free((void *)list->items);
    list->items = NULL;
}

static void on_add(struct sti_auth_change *out, const char *entry)
{
    struct change *change = STI_CONTAINER_OF(out, struct change, out);
    strings_add(change, &change->add, entry);
}

static void on_remove(struct sti_auth_change *out, const char *prefix)
{
    struct change *change = STI_CONTAINER_OF(out, struct change, out);
    strings_add(change, &change->remove, prefix);
}

/* ---- authorization -------------------------------------------------------------------------- */

/* The permission that each command needs. */
static const struct permission {
    int operation, resource;
} permissions[] = {[STI_ACCESS_CREATE_USER] = {STI_OP_CREATE, STI_RESOURCE_USER},
                   [STI_ACCESS_REPLACE_USER] = {STI_OP_ALTER, STI_RESOURCE_USER},
                   [STI_ACCESS_DELETE_USER] = {STI_OP_DELETE, STI_RESOURCE_USER},
                   [STI_ACCESS_LIST_USERS] = {STI_OP_DESCRIBE, STI_RESOURCE_USER},
                   [STI_ACCESS_ADD_ACLS] = {STI_OP_CREATE, STI_RESOURCE_ACL},
                   [STI_ACCESS_REMOVE_ACLS] = {STI_OP_DELETE, STI_RESOURCE_ACL},
                   [STI_ACCESS_LIST_ACLS] = {STI_OP_DESCRIBE, STI_RESOURCE_ACL},
                   [STI_ACCESS_SET_VERIFIER] = {STI_OP_ALTER, STI_RESOURCE_USER},
                   [STI_ACCESS_DELETE_VERIFIER] = {STI_OP_DELETE, STI_RESOURCE_USER},
                   [STI_ACCESS_LIST_VERIFIERS] = {STI_OP_DESCRIBE, STI_RESOURCE_USER},
                   [STI_ACCESS_FIND_ACLS] = {STI_OP_DESCRIBE, STI_RESOURCE_CLUSTER},
                   [STI_ACCESS_REMOVE_FOUND_ACLS] = {STI_OP_DELETE, STI_RESOURCE_ACL},
                   [STI_ACCESS_SET_QUOTA] = {STI_OP_ALTER_CONFIGS, STI_RESOURCE_CLUSTER},
                   [STI_ACCESS_LIST_QUOTAS] = {STI_OP_DESCRIBE_CONFIGS, STI_RESOURCE_CLUSTER},
                   [STI_ACCESS_LOGOUT] = {0}};

static bool has_rules(int operation)
{
    return operation == STI_ACCESS_ADD_ACLS || operation == STI_ACCESS_REMOVE_ACLS;
}

static bool has_filters(int operation)
{
    return operation == STI_ACCESS_FIND_ACLS || operation == STI_ACCESS_REMOVE_FOUND_ACLS;
}

static bool is_about_quotas(int operation)
{
    return operation == STI_ACCESS_SET_QUOTA || operation == STI_ACCESS_LIST_QUOTAS;
}

static int audited_len(const char *principal)
{
    return (int)MIN(principal_len(principal), STI_PRINCIPAL_MAX);
}

/* Authorize a command or, with `done`, audit its success. Each rule is handled separately. */
static int authorize_or_audit(struct broker *broker, const struct sti_access *call, bool done,
                              struct sti_err *err)
{
    const struct sti_access_command *command = call->command;
    if (command->operation == STI_ACCESS_LOGOUT) { /* a token can revoke itself */
        const struct sti_audit event = {.allowed = true,
                                        .principal = call->request->principal,
                                        .peer = call->request->peer,
                                        .listener = call->request->listener,
                                        .action = "logout",
                                        .resource = "user"};
        return done ? broker_audit(broker, event, err) : STI_OK;
    }

    const struct permission *need = &permissions[command->operation];
    const struct sti_acl *const *acls = has_rules(command->operation) ? command->acls : NULL;
    uint32_t count = acls == NULL ? 1 : command->acl_count;
    int rc = STI_OK;

    if (done && has_filters(command->operation)) {
        acls = (const struct sti_acl *const *)broker->users->found.acls;
        count = broker->users->found.count;
    }

    for (uint32_t i = 0; rc == STI_OK && i < count; i++) {
        char text[700];
        const char *name = text;

        if (acls != NULL) {
            const struct sti_acl *acl = acls[i];
            const char *host = principal_qualifier(acl->principal, "");
            (void)snprintf(text, sizeof text, "%s %.*s%s%.64s %s %s%s%.256s",
                           acl->deny ? "deny" : "allow", audited_len(acl->principal),
                           acl->principal, host[0] == '\0' ? "" : " from ", host,
                           sti_operation_word(acl->operation), sti_resource_name(acl->resource),
                           acl->name[0] == '\0' ? "" : " ", acl->name);
        } else if (command->operation == STI_ACCESS_SET_QUOTA) {
            const struct sti_quota *quota = command->quota;
            const char *client_id = principal_qualifier(quota->name, "");
            (void)snprintf(text, sizeof text, "quota %s %.*s%s%.255s",
                           quota->of_client_id ? "client_id" : "principal",
                           audited_len(quota->name), quota->name,
                           client_id[0] == '\0' ? "" : " client_id ", client_id);
        } else {
            name = command->user;
        }

        if (done) {
            broker_audit_done(broker, call->request, need->operation, need->resource, name);
        } else {
            rc = broker_authorize_resource(broker, call->request, need->operation, need->resource,
                                           name, err);
        }
    }

    return rc;
}

/* Authorize a change of rules again, after the plugin has computed it. It commits only if the
 * entries are still the same. So a client cannot get a revoked right back with a command that has
 * waited in the queue, or that it has sent to a node with old entries. */
static int authorize_again(struct broker *broker, struct sti_access *call)
{
    const struct permission *need = &permissions[call->command->operation];
    bool changes_rules = need->resource == STI_RESOURCE_ACL && need->operation != STI_OP_DESCRIBE;

    if (!changes_rules ||
        broker_is_authorized(broker, call->request, need->operation, need->resource, "")) {
        return STI_OK;
    }
    return authorize_or_audit(broker, call, /*done=*/false, &call->err);
}

/* ---- the queue ----------------------------------------------------------------------------- */

static int stopping(struct sti_err *err)
{
    return sti_err_set(err, STI_E_UNAVAILABLE, "the node is stopping");
}

/* @locks users->mu held */
static void queue_append(struct broker_users *users, struct sti_access *call)
{
    state_of(call)->next = NULL;
    *(users->head == NULL ? &users->head : &state_of(users->tail)->next) = call;
    users->tail = call;
}

/* Take the first call, and move the other calls of its client to the back. @locks users->mu held */
static struct sti_access *queue_take(struct broker_users *users)
{
    struct sti_access *first = users->head, *own = NULL, **own_end = &own, *next;

    users->head = NULL;
    for (struct sti_access *call = state_of(first)->next; call != NULL; call = next) {
        next = state_of(call)->next;
        if (state_of(call)->client_key == state_of(first)->client_key) {
            *own_end = call;
            own_end = &state_of(call)->next;
        } else {
            queue_append(users, call);
        }
    }

    *own_end = NULL;
    for (struct sti_access *call = own; call != NULL; call = next) {
        next = state_of(call)->next;
        queue_append(users, call);
    }

    return first;
}

/* Queue a call, and schedule the periodic task. @return STI_OK, STI_E_UNAVAILABLE (the node is
 * stopping) */
static int enqueue(struct broker *broker, struct sti_access *call, uint64_t delay_us,
                   struct sti_err *err)
{
    struct broker_users *users = broker->users;

    state_of(call)->client_key = client_key_of(call->request);

    pthread_mutex_lock(&users->mu);
    bool stopped = users->stopped;
    if (!stopped) {
        queue_append(users, call);
    }
    pthread_mutex_unlock(&users->mu);

    broker_periodic_task_schedule(&users->periodic_task, sti_now_us(broker->host) + delay_us);
    return stopped ? stopping(err) : STI_OK;
}

/* Complete the current call with its status or, with `retry`, queue it again. */
static void current_end(struct broker *broker, bool retry)
{
    struct broker_users *users = broker->users;
    struct sti_access *call = users->current;

    broker_filters_end(users, !retry && call->status == STI_OK);

    pthread_mutex_lock(&users->mu);
    bool more = users->head != NULL;
    users->current = NULL;
    pthread_mutex_unlock(&users->mu);

    if (more) {
        broker_periodic_task_schedule(&users->periodic_task, sti_now_us(broker->host));
    }

    if (!retry || enqueue(broker, call, 0, &call->err) != STI_OK) {
        if (retry) {
            call->status = STI_E_UNAVAILABLE;
        }
        call->done(call);
    }
}

static void on_applied_everywhere(void *broker, bool confirmed)
{
    (void)confirmed;
    current_end(broker, false);
}

static void on_committed(struct broker_proposal *commit, int status, const struct sti_err *err)
{
    struct broker_users *users = commit->broker->users;
    struct sti_access *call = users->current;
    bool bootstrap = call->command->operation == STI_ACCESS_BOOTSTRAP;
    if (status != STI_OK) {
        call->status = status;
        call->err = *err;
    } else if (call->status == STI_OK && !bootstrap) {
        (void)authorize_or_audit(commit->broker, call, true, NULL);

        /* Kafka's responses have no place for a warning. */
        if (call->err.msg[0] != '\0') {
            sti_log(commit->broker->host, STI_LOG_WARN, "no_effect", call->err.msg);
        }
    }

    if (status == STI_OK && !bootstrap) {
        broker_barrier(commit->broker, on_applied_everywhere, commit->broker);
        return;
    }
    current_end(commit->broker,
                status == STI_E_STALE_EPOCH || (bootstrap && call->status == STI_OK));
}

/* Check a command, and collect its change or its results. */
static int current_check(struct broker *broker, struct sti_access *call,
                         struct sti_auth_change *change)
{
    struct sti_access_command *command = &broker->users->command;
    const struct catalog_image *image = catalog_get(broker->catalog);

    *command = (struct sti_access_command){0}; /* an older transport passes a shorter struct */
    memcpy(command, call->command, MIN(call->command->struct_size, sizeof *command));
    command->struct_size = sizeof *command;
    command->flags |= STI_ACCESS_NEW_ENTRIES | STI_ACCESS_KAFKA_RULES | STI_ACCESS_SITE_RULES;

    int rc;
    if (is_about_quotas(command->operation)) {
        rc = broker_quotas_run(broker, image, command, change, &call->err);
    } else if (command->operation == STI_ACCESS_LOGOUT) {
        rc = broker_logout_run(broker, image, command, change, &call->err);
    } else if (has_filters(command->operation)) {
        rc = broker_filters_run(broker, change, &call->err);
    } else {
        const struct sti_auth *auth = broker_managed_auth(broker);
        rc = auth->manage(broker->limits->auth.self, command, change, &call->err);
    }

    if (rc == STI_OK && command->operation == STI_ACCESS_DELETE_USER) {
        broker_quotas_remove_user(command->user, change);
    }

    catalog_unref(image);
    return rc;
}

static void current_run(struct broker *broker, struct sti_access *call)
{
    struct change change = {.out = {.add = on_add, .remove = on_remove}};
    size_t len = 0;

    sti_err_clear(&call->err);
    int rc = broker_request_check_alive(broker, call->request);
    if (rc == STI_OK) {
        rc = current_check(broker, call, &change.out);
    }
    if (rc == STI_OK) {
        rc = authorize_again(broker, call);
    }

    call->status = rc;
    if (rc != STI_OK) {
        strings_free(&change.add);
        strings_free(&change.remove);
    } else if (call->err.code != STI_OK) {
        sti_err_clear(&call->err); /* it is no warning, but an error that the plugin has handled */
    }

    /* This node's entries may be out of date. So a result that depends on them is proposed even
     * without a change: the commit fails if their version is not the latest. */
    bool has_change = change.add.count + change.remove.count > 0 || change.no_memory;
    bool removes_found = rc == STI_OK && call->command->operation == STI_ACCESS_REMOVE_FOUND_ACLS;
    bool may_be_stale = rc == STI_E_NOT_FOUND || rc == STI_E_ALREADY_EXISTS || removes_found;
    if (has_change || may_be_stale) {
        uint8_t *command = NULL; /* broker_propose reports this as a lack of memory */
        if (!change.no_memory) {
            command = catalog_encode_access(change.out.version, &change.remove, &change.add, &len);
        }

        /* Revoking permissions must also work on a full disk. */
        bool revokes = change.remove.count > 0 || call->command->operation == STI_ACCESS_LOGOUT;
        broker_propose(broker, &broker->users->proposal, revokes ? STI_PROPOSAL_FREES_SPACE : 0,
                       command, len);
    } else {
        current_end(broker, false);
    }

    strings_free(&change.add);
    strings_free(&change.remove);
}

static uint64_t queue_run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_users *users = broker->users;

    pthread_mutex_lock(&users->mu);
    struct sti_access *call = NULL;

    if (users->current == NULL && users->head != NULL) {
        call = users->current = queue_take(users);
    }
    pthread_mutex_unlock(&users->mu);

    if (call != NULL) {
        current_run(broker, call);
    }
    return BROKER_NEVER;
}

/* ---- calls --------------------------------------------------------------------------------- */

/* Check that this node can run a command. @return STI_OK, STI_E_UNSUPPORTED,
 * STI_E_INVALID_ARGUMENT */
static int command_check(struct broker *broker, const struct sti_access_command *command,
                         struct sti_err *err)
{
    int operation = command->operation;
    if (broker_managed_auth(broker) == NULL && !is_about_quotas(operation)) {
        return sti_err_set(
            err, STI_E_UNSUPPORTED,
            "this node has no users and rules: add the plugin auth_acl and set broker.auth");
    }
    if (operation < STI_ACCESS_CREATE_USER || operation > STI_ACCESS_LOGOUT) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "unknown operation %d", operation);
    }
    if (operation >= STI_ACCESS_SET_VERIFIER && operation <= STI_ACCESS_LIST_VERIFIERS &&
        !broker_has_scram(broker)) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "%s does not support SCRAM",
                           broker->limits->auth.name);
    }

    uint32_t count = 1;
    if (has_rules(operation)) {
        count = command->acl_count;
    } else if (has_filters(operation)) {
        count = command->filter_count;
    }
    if (count == 0 || count > STI_ACLS_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a request must have 1 to %u rules, not %u",
                           STI_ACLS_MAX, count);
    }

    return STI_OK;
}

/* True if a command may run although its client is over a quota. A node without superusers needs
 * this, or a tiny request_percentage for all clients could never be removed. A logout must
 * work while a thief uses up the quota. */
static bool passes_quotas(struct broker *broker, const struct sti_access *call)
{
    if (call->command->operation == STI_ACCESS_LOGOUT) {
        return true;
    }
    return call->command->operation == STI_ACCESS_SET_QUOTA &&
           broker_managed_auth(broker) == NULL &&
           broker_is_authorized(broker, call->request, STI_OP_ALTER_CONFIGS, STI_RESOURCE_CLUSTER,
                                "");
}

int broker_access(void *self, struct sti_access *call, struct sti_err *err)
{
    struct broker *broker = self;
    uint32_t retry_after_ms;

    int rc = command_check(broker, call->command, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc =
        broker_request_enter(broker, call->request, sti_now_us(broker->host), &retry_after_ms, err);
    if (rc == STI_E_THROTTLED && passes_quotas(broker, call)) {
        broker_retry_after(call->request, 0);
        sti_err_clear(err);
    } else if (rc != STI_OK) {
        return rc;
    }

    rc = authorize_or_audit(broker, call, /*done=*/false, err);
    if (rc != STI_OK) {
        return rc;
    }

    return enqueue(broker, call, 0, err);
}

struct offers {
    bool has_transport;
    uint32_t flags; /* STI_OFFERS_* of all transports */
};

static void offers_add(void *arg, const struct sti_binding *binding)
{
    struct offers *offers = arg;
    const struct sti_transport *transport = (const void *)binding->vtable;

    /* The gateway has no administrative calls, so a login there does not count. */
    offers->has_transport = true;
    if ((transport->iface.caps & STI_TRANSPORT_GATEWAY_ONLY) == 0) {
        offers->flags |= transport->offers(binding->self);
    }
}

int broker_users_check_reachable(struct broker *broker, struct sti_err *err)
{
    const struct sti_auth *auth = broker_managed_auth(broker);
    struct offers offers = {0};
    if (auth == NULL) {
        return STI_OK;
    }

    broker->host->each(broker->host->ctx, STI_TRANSPORT_ID, offers_add, &offers);
    const struct sti_binding *plugin = &broker->limits->auth;
    if (offers.has_transport && auth->reachable(plugin->self, offers.flags, err) != STI_OK) {
        return sti_err_wrap(err, STI_E_CONFIG, "plugins.%s", plugin->name);
    }
    return STI_OK;
}

/* ---- lifecycle ----------------------------------------------------------------------------- */

int broker_users_load(struct broker *broker, const struct catalog_entries *now, struct sti_err *err)
{
    const struct sti_auth *auth = broker_managed_auth(broker);
    if (now == NULL || now->version == atomic_load(&broker->users->loaded)) {
        return STI_OK;
    }

    struct broker_entry_range revoked = broker_revoked_range(now);
    atomic_store(&broker->limits->has_revoked, revoked.first < revoked.end);

    uint32_t own = revoked.end;
    if (!broker->limits->has_auth && now->count > own && !broker->users->warned) {
        broker->users->warned = true;
        /* This also happens while authentication is being enabled node by node. */
        static const char open[] = "there are users and rules, but this node has no auth plugin: "
                                   "it applies no rules, and audits nothing";
        broker->host->health(broker->host->ctx, "users_ignored", STI_HEALTH_ADVICE, open);
        sti_log(broker->host, STI_LOG_WARN, "users_ignored", open);
    }

    sti_err_clear(err);
    int rc = broker_quotas_load(broker, now, err);
    if (rc == STI_OK && auth != NULL) {
        rc = auth->load(broker->limits->auth.self, now->version, now->entries + own,
                        now->count - own, err);
    }

    broker_quotas_advise(broker, /*has_new_conf=*/false);
    atomic_store(&broker->users->loaded, now->version);
    return rc;
}

static void on_bootstrapped(struct sti_access *call)
{
    struct broker *broker = call->user;
    const struct sti_host *host = broker->host;
    const struct sti_err reason = call->err; /* the call may run again before this returns */

    broker_logins_pause(broker, sti_now_us(host));
    host->health(host->ctx, "no_superuser",
                 call->status == STI_OK ? STI_HEALTH_OK : STI_HEALTH_DEGRADED, call->err.msg);

    if (call->status != STI_OK && enqueue(broker, call, RETRY_US, NULL) == STI_OK) {
        sti_log(host, STI_LOG_WARN, "superuser_not_created", reason.msg);
    }
}

void broker_users_start(struct broker *broker)
{
    static const struct sti_access_command command = {.struct_size = sizeof command,
                                                      .operation = STI_ACCESS_BOOTSTRAP,
                                                      .user = "",
                                                      .password = ""};

    broker_quotas_advise(broker, /*has_new_conf=*/true);
    if (broker_managed_auth(broker) != NULL) {
        broker->users->bootstrap =
            (struct sti_access){.command = &command, .done = on_bootstrapped, .user = broker};
        broker_logins_pause(broker, BROKER_NEVER); /* logins wait until the superuser exists */
        (void)enqueue(broker, &broker->users->bootstrap, 0, NULL);
    }
}

void broker_users_stop(struct broker *broker)
{
    struct broker_users *users = broker->users;

    broker_logins_stop(broker);
    broker_periodic_task_stop(&users->periodic_task);

    pthread_mutex_lock(&users->mu);
    struct sti_access *next = users->head;
    users->head = NULL;
    users->stopped = true;
    pthread_mutex_unlock(&users->mu);

    for (struct sti_access *call = next; call != NULL; call = next) {
        next = state_of(call)->next;
        call->status = stopping(&call->err);
        call->done(call);
    }
}

void broker_users_init(struct broker *broker, const void *conf)
{
    (void)conf;
    struct broker_users *users = broker->users;

    users->proposal.done = on_committed;
    pthread_mutex_init(&users->mu, NULL);
    pthread_mutex_init(&users->logins.mu, NULL);
    broker->host->random(broker->host->ctx, users->logins.secret, sizeof users->logins.secret);
    broker_periodic_task_init(&users->periodic_task, broker->host, queue_run, broker);
    broker_periodic_task_init(&users->logins.periodic_task, broker->host, broker_logins_run,
                              broker);
    broker_referrals_init(broker);
}

void broker_users_fini(struct broker *broker)
{
    broker_referrals_fini(broker);
    broker_periodic_task_fini(&broker->users->logins.periodic_task);
    broker_periodic_task_fini(&broker->users->periodic_task);
    pthread_mutex_destroy(&broker->users->logins.mu);
    pthread_mutex_destroy(&broker->users->mu);
}
