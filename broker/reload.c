/* reload.c -- lets the broker follow a reload, and passes the calls of clients to the kernel.
 *
 * The broker binds storage, assignment and objects instances, and publishes the addresses of the
 * transports. It refuses a reload that would take away an instance that it uses.
 */
#include "broker/reload.h"

#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/options.h"
#include "broker/storage_moves/storage_moves.h"
#include "broker/topics/validators.h"
#include "broker/users/users.h"
#include "lib/base/address.h"
#include "streamit/assignment.h"
#include "streamit/objects.h"
#include "streamit/transport.h"

/* ---- calls of clients ----------------------------------------------------------------------- */

static void attach(void *self, struct reload_kernel kernel)
{
    ((struct broker *)self)->kernel = kernel;
}

/* The kernel's list of instances, to which the broker adds the advertised addresses. */
struct listing {
    struct sti_plugins_call call; /* first; `user` is the client's call */
    struct broker *broker;
    struct sti_instance_info info;
    char host[256];
};

static void address_add(void *arg, const struct sti_binding *binding)
{
    struct listing *list = arg;
    const struct sti_transport *transport = (const void *)binding->vtable;
    struct sti_endpoint at = {.struct_size = sizeof at};
    if (strcmp(binding->name, list->info.name) != 0 ||
        transport->endpoint(binding->self, &at, NULL) != STI_OK) {
        return;
    }

    /* The nodes of a cluster register a name. Only a standalone node can do without one. */
    const struct catalog_image *image = catalog_get(list->broker->catalog);
    bool named = address_advertised_host(list->host, sizeof list->host, at.host, "");
    list->info.host = named || image->nodes != NULL ? list->host : "";
    list->info.port = at.port;
    list->info.offers = transport->offers(binding->self);
    catalog_unref(image);
}

static void listing_visit(struct sti_plugins_call *inner, const struct sti_instance_info *info)
{
    struct listing *list = STI_CONTAINER_OF(inner, struct listing, call);
    const struct sti_host *host = list->broker->host;
    struct sti_plugins_call *call = inner->user;

    list->info = *info;
    if (call->operation == STI_PLUGINS_LIST_HTTP) {
        if (info->handler == NULL) {
            return;
        }
        list->info.file = list->info.version = list->info.reason = "";
    }

    if (!list->broker->cluster->conf->controller_only) {
        host->each(host->ctx, STI_TRANSPORT_ID, address_add, list);
    }
    call->visit(call, &list->info);
}

static void listing_done(struct sti_plugins_call *inner)
{
    struct sti_plugins_call *call = inner->user;
    call->status = inner->status;
    call->err = inner->err;
    call->done(call);
}

int broker_plugins(void *self, struct sti_plugins_call *call, struct sti_err *err)
{
    struct broker *broker = self;
    bool is_public = call->operation == STI_PLUGINS_LIST_HTTP;
    bool lists = is_public || call->operation == STI_PLUGINS_LIST;
    uint32_t retry_after_ms;

    if (call->operation < STI_PLUGINS_LIST || call->operation > STI_PLUGINS_LIST_HTTP) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "unknown operation %d", call->operation);
    }

    int rc =
        broker_request_enter(broker, call->request, sti_now_us(broker->host), &retry_after_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    int operation = lists ? STI_OP_DESCRIBE : STI_OP_ALTER;
    const char *action = lists ? NULL : "reload";
    if (!is_public) {
        rc = broker_authorize_action(broker, call->request, operation, STI_RESOURCE_CLUSTER, "",
                                     action, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    if (broker->kernel.submit == NULL) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "the host of this broker has no plugins");
    }
    if (!lists) {
        return broker->kernel.submit(broker->kernel.ctx, call, err);
    }

    /* The kernel completes a listing before it returns, so this can be on the stack. */
    struct listing list = {.call = *call, .broker = broker};
    list.call.operation = STI_PLUGINS_LIST;
    list.call.visit = listing_visit;
    list.call.done = listing_done;
    list.call.user = call;
    return broker->kernel.submit(broker->kernel.ctx, &list.call, err);
}

static void finish(void *self, struct sti_plugins_call *call)
{
    if (call->operation == STI_PLUGINS_RELOAD && call->status == STI_OK) {
        broker_audit_done(self, call->request, STI_OP_ALTER, STI_RESOURCE_CLUSTER, "configuration");
    }
    call->done(call);
}

/* ---- checks --------------------------------------------------------------------------------- */

/* The planned instances of one interface. */
struct providers {
    size_t count;
    const struct sti_binding *chosen; /* the named one, or else the only one; NULL: none */
};

static struct providers providers_of(struct reload_bindings planned, const char *iface,
                                     const char *name)
{
    struct providers found = {.count = 0};
    for (size_t i = 0; i < planned.count; i++) {
        const struct sti_binding *binding = &planned.bindings[i];
        if (strcmp(binding->vtable->id, iface) != 0) {
            continue;
        }

        found.count++;
        if (name == NULL || strcmp(binding->name, name) == 0) {
            found.chosen = binding;
        }
    }

    if (name == NULL && found.count > 1) {
        found.chosen = NULL; /* the choice is ambiguous */
    }
    return found;
}

/* The file is valid for a start, but an instance that waits for a restart is not there yet. */
static int choice_check(struct providers found, const char *option, const char *name,
                        struct sti_err *err)
{
    bool unused = name == NULL && found.count == 0;
    if (found.chosen != NULL || unused) {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_CONFIG,
                       "broker.%s does not select an instance that can run without a "
                       "restart: restart the node",
                       option);
}

static int storage_check(struct broker *broker, const char *name, struct reload_bindings planned,
                         struct sti_err *err)
{
    const struct broker_disks *disks = broker->limits->disks;
    for (uint32_t i = 0; i < disks->count; i++) {
        const char *present = disks->disks[i]->storage.name;
        if (providers_of(planned, STI_STORAGE_ID, present).chosen == NULL &&
            broker_storage_is_used(broker, present)) {
            return sti_err_set(
                err, STI_E_CONFIG,
                "plugins.%s cannot be removed, because topics use it: move them with "
                "`streamit topic alter --config storage=INSTANCE`, or delete them",
                present);
        }
    }
    return choice_check(providers_of(planned, STI_STORAGE_ID, name), "storage", name, err);
}

static int assignment_check(struct broker *broker, const char *name, struct reload_bindings planned,
                            struct sti_err *err)
{
    struct providers found = providers_of(planned, STI_ASSIGNMENT_ID, name);
    int rc = choice_check(found, "assignment", name, err);
    if (rc != STI_OK) {
        return rc;
    }

    return broker_assignors_check(broker, planned, err);
}

static int objects_check(struct broker *broker, const char *name, struct reload_bindings planned,
                         struct sti_err *err)
{
    struct providers found = providers_of(planned, STI_OBJECTS_ID, name);
    int rc = choice_check(found, "objects", name, err);
    if (rc != STI_OK) {
        return rc;
    }

    return broker_tiering_check(broker, found.chosen, err);
}

static void count_one(void *count, const struct sti_binding *binding)
{
    (void)binding;
    ++*(size_t *)count;
}

static int prepare(void *self, const void *options, struct reload_bindings planned,
                   struct sti_err *err)
{
    struct broker *broker = self;
    const struct broker_conf *conf = options;
    size_t transports = 0;

    broker->host->each(broker->host->ctx, STI_TRANSPORT_ID, count_one, &transports);
    if (transports > 0 && providers_of(planned, STI_TRANSPORT_ID, NULL).count == 0) {
        return sti_err_set(err, STI_E_CONFIG,
                           "no listener for clients would be left: keep one, or restart the node");
    }

    int rc = storage_check(broker, conf->defaults.storage, planned, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = assignment_check(broker, conf->groups.assignment, planned, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = broker_validators_check_reload(broker, planned, err);
    if (rc != STI_OK) {
        return rc;
    }

    return objects_check(broker, conf->tiering.objects, planned, err);
}

/* ---- the switch ----------------------------------------------------------------------------- */

static int started(void *self, struct sti_err *err)
{
    broker_listeners_publish(self);
    return broker_users_check_reachable(self, err);
}

static void commit(void *self, const void *options)
{
    struct broker *broker = self;
    const struct broker_conf *conf = options;
    struct sti_err err;

    broker_validators_schedule_report(broker);

    /* The disks come first, because the new defaults may name a new storage. */
    broker_disks_bind(broker);
    if (!broker->clustered) { /* it runs only while there is a separate disk */
        broker_periodic_task_schedule(&broker->cluster->watchdog.periodic_task,
                                      sti_now_us(broker->host));
    }
    broker->defaults = &conf->defaults;
    broker_declared_reload(broker, conf->topics.declared);

    int rc = broker_groups_bind(broker, conf->groups.assignment, &err);
    if (rc == STI_OK) {
        rc = broker_tiering_bind(broker, conf->tiering.objects, &err);
    }
    if (rc == STI_OK) {
        broker_listeners_publish(broker);
    } else { /* `uses` keeps the instances that are still bound */
        sti_log(broker->host, STI_LOG_ERROR, "reload_incomplete",
                "the broker does not use all new instances: reload again",
                STI_F_STR("error", err.msg));
    }
}

static bool uses(void *self, const struct sti_binding *dropped)
{
    const char *iface = dropped->vtable->id;
    if (strcmp(iface, STI_STORAGE_ID) == 0) {
        return broker_disk_uses(self, dropped) || broker_storage_is_used(self, dropped->name);
    }
    if (strcmp(iface, STI_ASSIGNMENT_ID) == 0) {
        return broker_groups_use(self, dropped);
    }
    if (strcmp(iface, STI_OBJECTS_ID) == 0) {
        return broker_tiering_uses(self, dropped);
    }
    return false;
}

const struct reload_provider broker_reload_vtable = {
    .iface = {.struct_size = sizeof broker_reload_vtable, .major = RELOAD_MAJOR, .id = RELOAD_ID},
    .attach = attach,
    .started = started,
    .finish = finish,
    .prepare = prepare,
    .commit = commit,
    .uses = uses};
