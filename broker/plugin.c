/* plugin.c -- the broker as a built-in plugin: its descriptor and lifecycle.
 *
 * Start. The metadata is restored and replayed, and then the partitions are opened in parallel. The
 * node is ready before they are open. A clustered node is ready before it has joined; it opens
 * partitions and serves requests once it is registered (cluster/membership.c).
 *
 * Stop. Modules start in the order of `modules`, and drain and stop in the reverse order. There are
 * four exceptions:
 *   - cluster/ starts after all notes are loaded, because a node that has joined opens partitions.
 *     It leaves and stops first, so the node still serves while it hands over its partitions.
 *   - topics/ drains last: it responds to the waiting requests when no module adds more.
 *   - The partitions close between `stop` and `wait`, because that ends the writes of coordinators.
 *   - tiering/ is awaited after the metadata is closed, because only that ends its proposals.
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "broker/broker_plugin.h"
#include "broker/clients/clients.h"
#include "broker/cluster/cluster.h"
#include "broker/cluster/repair.h"
#include "broker/compaction/compaction.h"
#include "broker/gateway/forward.h"
#include "broker/gateway/gateway.h"
#include "broker/gateway/group_call.h"
#include "broker/groups/settings.h"
#include "broker/locate.h"
#include "broker/losses/losses.h"
#include "broker/options.h"
#include "broker/queues/queues.h"
#include "broker/recovery/recovery.h"
#include "broker/reload.h"
#include "broker/storage_moves/storage_moves.h"
#include "broker/users/users.h"
#include "lib/base/shutdown.h"
#include "lib/base/xalloc.h"
#include "streamit/identity.h"
#include "streamit/minmax.h"
#include "streamit/validator.h"

enum {
    PEER_METHODS_MAX = 5,                /* of one module */
    STOP_MS = 10000,                     /* the time to close the partitions after a failed start */
    COORDINATOR_LOG_BYTES_MIN = 64 << 20 /* four segments of an internal topic */
};

/* ---- modules ------------------------------------------------------------------------------- */

/* A part of the broker that has a lifecycle. Each function is optional. */
struct broker_module {
    size_t state_at, state_size; /* its pointer in struct broker, which gets zeroed memory */
    size_t conf_at;              /* its options in struct broker_conf, which outlive it */
    void (*init)(struct broker *broker, const void *conf);
    int (*check)(struct broker *broker, struct sti_err *err); /* validates the configuration */
    int (*bind)(struct broker *broker, struct sti_err *err);  /* looks up plugins */
    void (*start)(struct broker *broker);                     /* the metadata is open */
    void (*serve)(struct broker *broker); /* the node has joined; any thread, and perhaps never */
    void (*drain)(struct broker *broker); /* ends background work; may run twice */
    void (*stop)(struct broker *broker);  /* undoes `start` */
    bool (*wait)(struct broker *broker, uint32_t deadline_ms); /* for the stop; false: timeout */
    void (*fini)(struct broker *broker);
    /* See `role_changed` in broker_partitions_callbacks. */
    void (*on_role)(struct broker_partition *part);
    struct broker_peer_method {
        const char *name;
        void (*serve)(struct broker *broker, struct sti_peer_incoming *incoming);
    } peer_methods[PEER_METHODS_MAX];
};

static const struct broker_conf *conf_of(const struct broker *broker)
{
    return STI_CONTAINER_OF(broker->defaults, struct broker_conf, defaults);
}

static int partitions_check(struct broker *broker, struct sti_err *err)
{
    int64_t log_max = conf_of(broker)->partitions.coordinator_log_bytes_max;
    if (log_max > 0 && log_max < COORDINATOR_LOG_BYTES_MIN) {
        return sti_err_set(
            err, STI_E_CONFIG,
            "broker.coordinator_log_bytes_max must be at least 64M, or 0 for no limit");
    }
    return STI_OK;
}

/* The total of retained state. A configuration that raises the limit of groups or transactions gets
 * as much room for their offsets and ids. */
static uint64_t retained_total(struct broker *broker)
{
    const struct broker_conf *conf = conf_of(broker);
    uint64_t total = pool_total(broker->host, POOL_RETAINED, conf->limits.retained_bytes_max);
    if (conf->limits.retained_bytes_max >= 0) {
        return total;
    }

    uint64_t groups = pool_total(broker->host, POOL_GROUPS, conf->groups.bytes_max);
    uint64_t transactions =
        pool_total(broker->host, POOL_TRANSACTIONS, conf->transactions.bytes_max);
    if (groups == 0 || transactions == 0) {
        return 0;
    }
    return groups + transactions > total ? groups + transactions : total;
}

static void retained_init(struct broker *broker, const void *options)
{
    (void)options;

    pool_init_shared(&broker->limits->retained, broker->host,
                     &(struct pool_limits){.resource = "retained_bytes",
                                           .what = "bytes of groups, offsets and transactional ids",
                                           .total_option = "broker.retained_bytes_max",
                                           .total = retained_total(broker)});
}

static void retained_start(struct broker *broker)
{
    pool_publish(&broker->limits->retained, broker->host);
}

static void retained_stop(struct broker *broker)
{
    pool_unpublish(&broker->limits->retained);
}

static void retained_fini(struct broker *broker)
{
    pool_fini(&broker->limits->retained);
}

static void partitions_start(struct broker *broker)
{
    pool_publish(&broker->partitions->producer_bytes, broker->host);
}

static void partitions_stop(struct broker *broker)
{
    pool_unpublish(&broker->partitions->producer_bytes);
}

static void caps_note(void *caps, const struct sti_binding *binding)
{
    *(uint64_t *)caps |= binding->vtable->caps;
}

/* A node of a cluster needs plugins that work with other nodes. */
static int cluster_plugins_check(struct broker *broker, struct sti_err *err)
{
    const struct sti_host *host = broker->host;
    uint64_t metadata = 0;
    uint64_t replication = 0;

    if (host->node->cluster_count == 0) {
        return STI_OK;
    }

    host->each(host->ctx, STI_METADATA_ID, caps_note, &metadata);
    host->each(host->ctx, STI_REPLICATION_ID, caps_note, &replication);

    const char *lacks;
    if ((metadata & STI_METADATA_REPLICATED) == 0) {
        lacks = "metadata_raft";
    } else if ((replication & STI_REPLICATION_MANY) == 0) {
        lacks = "replication_isr";
    } else {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_CONFIG,
                       "node.cluster is set, and a cluster needs a plugin such as "
                       "%s: add it, or remove node.cluster",
                       lacks);
}

static int topics_check(struct broker *broker, struct sti_err *err)
{
    return broker_declared_check(broker->host, broker->defaults, broker->topics->conf, err);
}

static int tiering_bind(struct broker *broker, struct sti_err *err)
{
    return broker_tiering_bind(broker, conf_of(broker)->tiering.objects, err);
}

static int groups_bind(struct broker *broker, struct sti_err *err)
{
    return broker_groups_bind(broker, conf_of(broker)->groups.assignment, err);
}

#define STATE(name)                                                                                \
    .state_at = offsetof(struct broker, name), .state_size = sizeof(struct broker_##name)
#define CONF(name) .conf_at = offsetof(struct broker_conf, name)

static const struct broker_module modules[] = {
    {STATE(limits), CONF(limits), .init = broker_limits_init, .check = broker_limits_check,
     .bind = broker_limits_bind, .drain = broker_disk_stop, .stop = broker_limits_stop,
     .fini = broker_limits_fini},
    {.init = retained_init, .start = retained_start, .stop = retained_stop, .fini = retained_fini},
    {STATE(partitions), CONF(partitions), .init = broker_partitions_init, .check = partitions_check,
     .start = partitions_start, .serve = broker_retention_start, .drain = broker_retention_stop,
     .stop = partitions_stop, .fini = broker_partitions_fini, .on_role = broker_move_sync_if_due},
    {STATE(recovery), .init = broker_recovery_init, .serve = broker_comparison_start,
     .drain = broker_recovery_stop, .fini = broker_recovery_fini},
    {STATE(moves), .init = broker_moves_init, .serve = broker_moves_start,
     .drain = broker_moves_stop, .fini = broker_moves_fini},
    {STATE(cluster), CONF(cluster), .init = broker_cluster_init, .check = cluster_plugins_check,
     .bind = broker_cluster_bind, .fini = broker_cluster_fini,
     .peer_methods = {{"inspect", broker_inspection_serve}}},
    {.init = broker_follower_query_init,
     .drain = broker_follower_query_stop,
     .fini = broker_follower_query_fini,
     .on_role = broker_follower_query_on_role},
    {STATE(users), .init = broker_users_init, .serve = broker_users_start,
     .drain = broker_users_stop, .fini = broker_users_fini},
    {STATE(clients), .init = broker_clients_init, .stop = broker_clients_stop,
     .wait = broker_clients_stopped, .fini = broker_clients_fini,
     .peer_methods = {{"clients", broker_clients_serve}}},
    {STATE(compaction), CONF(compaction), .init = broker_compaction_init,
     .serve = broker_compaction_start, .drain = broker_compaction_stop,
     .fini = broker_compaction_fini},
    {STATE(topics), CONF(topics), .init = broker_topics_init, .check = topics_check,
     .start = broker_topic_metrics_start, .serve = broker_orphans_start,
     .stop = broker_topic_metrics_stop, .fini = broker_topics_fini},
    {CONF(tiering), .init = broker_tiering_init, .bind = tiering_bind,
     .serve = broker_tiering_start, .drain = broker_tiering_stop, .fini = broker_tiering_fini},
    {STATE(requests), CONF(requests), .init = broker_requests_init, .start = broker_requests_start,
     .stop = broker_requests_stop, .fini = broker_requests_fini},
    {STATE(groups), CONF(groups), .init = broker_groups_init, .bind = groups_bind,
     .start = broker_groups_start, .drain = broker_groups_drain, .stop = broker_groups_stop,
     .wait = broker_groups_stopped, .fini = broker_groups_fini, .on_role = broker_groups_on_role,
     .peer_methods = {{"positions", broker_groups_serve_log_offsets},
                      {"lags", broker_groups_serve_lags},
                      {"queue_store", broker_groups_serve_queue_store},
                      {"queue_resume", broker_groups_serve_queue_resume},
                      {"queue_change", broker_groups_serve_broadcast}}},
    {STATE(transactions), CONF(transactions), .init = broker_transactions_init,
     .start = broker_transactions_start, .drain = broker_transactions_drain,
     .stop = broker_transactions_stop, .wait = broker_transactions_stopped,
     .fini = broker_transactions_fini, .on_role = broker_transactions_on_role,
     .peer_methods = {{"question", broker_transactions_serve_verification},
                      {"markers", broker_transactions_serve_markers}}},
    {STATE(gateway), .init = broker_gateway_init, .start = broker_gateway_start,
     .stop = broker_gateway_stop, .wait = broker_gateway_stopped, .fini = broker_gateway_fini,
     .peer_methods = {{"gateway", forward_serve}, {"member", group_call_serve}}},
    {STATE(queues), .init = broker_queues_init, .start = broker_queues_start,
     .drain = broker_queues_drain, .stop = broker_queues_stop, .wait = broker_queues_stopped,
     .fini = broker_queues_fini},
    {STATE(losses), .init = broker_losses_init, .wait = broker_losses_stopped,
     .fini = broker_losses_fini,
     .peer_methods = {{BROKER_LOG_LOSSES, broker_losses_serve},
                      {BROKER_READER_LOSSES, broker_losses_serve}}},
};

enum { MODULES = countof(modules) };
enum direction { FORWARD, REVERSE };

/* Call a function without a result in each module that has it. */
#define MODULES_CALL(direction, function, arg)                                                     \
    for (int at = 0; at < MODULES; at++) {                                                         \
        const struct broker_module *module =                                                       \
            &modules[(direction) == FORWARD ? at : MODULES - 1 - at];                              \
        if (module->function != NULL) {                                                            \
            module->function(arg);                                                                 \
        }                                                                                          \
    }

/* ---- callbacks from earlier folders into later ones ---------------------------------------- */

static void on_role(struct broker_partition *part)
{
    MODULES_CALL(FORWARD, on_role, part);
}

static struct sti_task *on_reader_change(struct broker_reader *reader,
                                         enum broker_reader_change change, int64_t grown,
                                         bool may_inline)
{
    if (reader->data == NULL) {
        broker_queues_on_change(reader);
        return NULL;
    }
    return broker_fetch_on_change(reader, change, grown, may_inline);
}

static const struct broker_partitions_callbacks partition_callbacks = {
    .reader_changed = on_reader_change,
    .settled = broker_topic_settled,
    .schedule_recovery = broker_recovery_schedule,
    .schedule_moves = broker_moves_schedule,
    .forget_move = broker_move_forget,
    .schedule_recheck = broker_topics_schedule_recheck,
    .role_changed = on_role,
    .received_corruption = broker_inspection_request,
    .disk_is_silent = broker_node_disk_is_silent,
    .confirm_leadership = broker_confirm_leadership,
    .ask = broker_transactions_ask,
    .transaction_ended = broker_groups_on_marker,
    .remote_changed = broker_tiering_changed};

/* Start the background work and accept requests. The partitions may still be opening. */
static void begin_serving(struct broker *broker)
{
    int created = BROKER_CREATED;
    MODULES_CALL(FORWARD, serve, broker);
    (void)atomic_compare_exchange_strong(&broker->state, &created, BROKER_SERVING);
    broker_declared_start_background(broker);
}

static void on_joined(struct broker *broker)
{
    atomic_store(&broker->topics->joined_us, sti_now_us(broker->host));
    broker_topics_open_all(broker);
    begin_serving(broker);
}

static bool serve_peer(struct broker *broker, struct sti_peer_incoming *incoming)
{
    for (int i = 0; i < MODULES; i++) {
        const struct broker_peer_method *methods = modules[i].peer_methods;
        for (int k = 0; k < PEER_METHODS_MAX && methods[k].name != NULL; k++) {
            if (strcmp(methods[k].name, incoming->method) == 0) {
                methods[k].serve(broker, incoming);
                return true;
            }
        }
    }
    return false;
}

static const struct broker_cluster_callbacks cluster_callbacks = {.joined = on_joined,
                                                                  .serve = serve_peer};

static bool create_internal_topic(struct broker *broker, const char *name)
{
    struct state_topic *state_topic = NULL;

    if (strcmp(name, CATALOG_OFFSETS_TOPIC) == 0) {
        state_topic = &broker->groups->coordinator.topic;
    } else if (strcmp(name, CATALOG_TRANSACTIONS_TOPIC) == 0) {
        state_topic = &broker->transactions->coordinator.topic;
    }

    if (state_topic != NULL) {
        int32_t index, leader;
        (void)state_topic_find(state_topic, "", &index, &leader,
                               NULL); /* creates a missing topic */
    }

    return state_topic != NULL;
}

/* ---- lifecycle ----------------------------------------------------------------------------- */

/* Allocate the broker, its catalog and the state of all modules as one zeroed block. */
static struct broker *broker_alloc(void)
{
    size_t pos[MODULES], len = sizeof(struct broker) + sizeof(struct catalog);

    for (int i = 0; i < MODULES; i++) {
        pos[i] = roundup(len, _Alignof(max_align_t));
        len = pos[i] + modules[i].state_size;
    }

    struct broker *broker = xcalloc(1, len);
    broker->catalog = (void *)(broker + 1);
    for (int i = 0; i < MODULES; i++) {
        void *state = (char *)broker + pos[i];
        if (modules[i].state_size > 0) {
            memcpy((char *)broker + modules[i].state_at, (const void *)&state, sizeof state);
        }
    }

    return broker;
}

static void broker_destroy(void *self)
{
    struct broker *broker = self;

    MODULES_CALL(REVERSE, fini, broker);
    catalog_unref(broker->catalog->image);
    pthread_mutex_destroy(&broker->catalog->mu);
    pthread_mutex_destroy(&broker->admin_mu);
    sti_work_free(broker->pending);
    broker_fair_queues_fini(&broker->fair_queues);
    broker_timeouts_fini(&broker->timeouts);
    free(broker);
}

static int broker_create(const struct sti_host *host, const void *options, void **self,
                         struct sti_err *err)
{
    const struct broker_conf *conf = options;
    struct broker *broker = broker_alloc();

    *self = NULL;
    broker->catalog->image = catalog_image_copy(NULL, 0);
    broker->host = host;
    broker->defaults = &conf->defaults;
    broker_fair_queues_init(&broker->fair_queues, host);
    broker_timeouts_init(&broker->timeouts, host);
    broker->pending = xcheck(sti_work_new());
    pthread_mutex_init(&broker->admin_mu, NULL);
    pthread_mutex_init(&broker->catalog->mu, NULL);

    /* A module reaches those above it only through these pointers. */
    broker->limits->run_retention = broker_retention_check_now;
    broker->limits->disk_down = broker_recovery_check_disks;
    broker->partitions->callbacks = &partition_callbacks;
    broker->cluster->callbacks = &cluster_callbacks;
    broker->topics->removals_changed = broker_tiering_on_removals;
    broker->transactions->offsets_topic = &broker->groups->coordinator.topic;
    broker->groups->drop_queue = broker_queues_drop;
    broker->groups->resume_queue = broker_queues_resume;
    broker->groups->report_queue_deleted = broker_queues_report_deleted;
    broker->topics->create_internal = create_internal_topic;

    for (const struct broker_module *m = modules; m < modules + MODULES; m++) {
        if (m->init != NULL) {
            m->init(broker, (const char *)conf + m->conf_at);
        }
    }

    for (int i = 0; i < MODULES; i++) {
        if (modules[i].check == NULL) {
            continue;
        }

        int rc = modules[i].check(broker, err);
        if (rc != STI_OK) {
            broker_destroy(broker);
            return rc;
        }
    }

    *self = broker;
    return STI_OK;
}

static int broker_bind(struct broker *broker, struct sti_err *err)
{
    const struct sti_host *host = broker->host;
    const struct broker_conf *conf = conf_of(broker);

    int rc = host->bind(host->ctx, STI_METADATA_ID, conf->metadata, STI_METADATA_MAJOR, 0,
                        &broker->metadata, err);
    if (rc == STI_OK) {
        rc = host->bind(host->ctx, STI_REPLICATION_ID, conf->replication, STI_REPLICATION_MAJOR, 0,
                        &broker->partitions->replication, err);
    }
    if (rc == STI_OK) {
        broker->clustered = (broker->metadata.vtable->caps & STI_METADATA_REPLICATED) != 0;
    }

    for (int i = 0; rc == STI_OK && i < MODULES; i++) {
        if (modules[i].bind != NULL) {
            rc = modules[i].bind(broker, err);
        }
    }
    return rc;
}

/* Apply reloaded options. The rules of quotas point into `conf`, which the kernel keeps alive. */
static int broker_reload(void *self, const void *conf, struct sti_err *err)
{
    struct broker *broker = self;
    const struct broker_conf *options = conf;

    int rc = quota_set(&broker->limits->quota, &options->limits.quota, err);
    broker_quotas_advise(broker, /*has_new_conf=*/true);
    if (rc == STI_OK) {
        broker_repair_reload(broker, options->cluster.repair_after_ms);
    }
    return rc;
}

/* Refuse new requests, and stop the background work. */
static void quiesce(struct broker *broker)
{
    atomic_store(&broker->state, BROKER_DRAINING);
    MODULES_CALL(REVERSE, drain, broker);
    broker_topics_drain(broker);
}

static int broker_drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct broker *broker = self;
    (void)err;
    broker_cluster_leave(broker, deadline_ms / 2);
    quiesce(broker);
    return STI_OK;
}

static int broker_stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct broker *broker = self;

    broker_cluster_stop(broker);
    quiesce(broker);
    atomic_store(&broker->state, BROKER_STOPPED);
    MODULES_CALL(REVERSE, stop, broker);
    broker_restore_save(broker);

    bool all = broker_topics_close_all(broker, deadline_ms);
    for (int i = MODULES - 1; i >= 0; i--) {
        all = (modules[i].wait == NULL || modules[i].wait(broker, deadline_ms)) && all;
    }

    broker_timeouts_stop(&broker->timeouts);
    sti_metadata_of(&broker->metadata)->close(broker->metadata.self);

    all = broker_tiering_stopped(broker, deadline_ms) && all;
    if (!all) {
        return sti_err_set(err, STI_E_TIMED_OUT, "partitions were still being closed after %u ms",
                           deadline_ms);
    }

    /* Either error below makes the shutdown unclean, so the next start raises the leader epochs. */
    if (atomic_load(&broker->partitions->unsaved)) {
        return sti_err_set(err, STI_E_IO,
                           "the last records of a partition may be lost after a disk error: see "
                           "partition_poisoned and partition_close_failed in the log");
    }

    return broker_epoch_bump_check(broker, true, err);
}

/* The steps of a start that need the open metadata. The caller closes it after an error. */
static int load_and_start(struct broker *broker, struct sti_err *err)
{
    int rc;

    /* A standalone node has replayed its metadata by now. */
    if (!broker->clustered) {
        rc = broker_users_load(broker, broker->catalog->image->access, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    rc = broker_locations_load(broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = broker_applied_index_load(broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    broker_restore_load(broker);

    /* The disks must be known before the first partition is opened. */
    broker_disk_start(broker);
    rc = broker_cluster_start(broker, err);
    if (rc != STI_OK) {
        broker_disk_stop(broker);
    }
    return rc;
}

static int broker_start(void *self, struct sti_err *err)
{
    struct broker *broker = self;

    broker_metrics_register(broker);
    int rc = broker_bind(broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    broker_options_warn(broker, conf_of(broker));

    rc = sti_metadata_of(&broker->metadata)->open(broker->metadata.self, &broker_fsm, broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = load_and_start(broker, err);
    if (rc != STI_OK) {
        sti_metadata_of(&broker->metadata)->close(broker->metadata.self);
        return rc;
    }

    MODULES_CALL(FORWARD, start, broker);
    if (broker->clustered) {
        return STI_OK; /* on_joined continues the start */
    }

    broker_epoch_bump_start(broker);
    broker_topics_open_all(broker);

    rc = broker_declared_start(broker, err);
    if (rc != STI_OK) {
        struct sti_err stop;
        (void)broker_stop(broker, STOP_MS, &stop);
        return rc;
    }

    begin_serving(broker);
    return STI_OK;
}

/* ---- descriptor ---------------------------------------------------------------------------- */

/* The arguments of a call of describe_cluster. */
struct cluster_visit {
    struct broker *broker;
    const struct sti_request *request;
    void (*visit)(void *arg, const struct sti_cluster_info *info);
    void *arg;
};

static void add_missing_topics(void *arg, const struct sti_cluster_info *info)
{
    const struct cluster_visit *call = arg;
    struct broker *broker = call->broker;

    struct broker_missing_topics missing;
    const struct catalog_image *image = catalog_get(broker->catalog);
    broker_missing_topics_list(broker, call->request, image, sti_now_us(broker->host), &missing);
    catalog_unref(image);

    struct sti_cluster_info complete = *info;
    complete.missing_topics = missing.names;
    call->visit(call->arg, &complete);
}

/* The two parts of the description are joined here, because cluster/ may not use topics/. */
static int describe_cluster(void *self, const struct sti_request *request,
                            void (*visit)(void *arg, const struct sti_cluster_info *info),
                            void *arg, struct sti_err *err)
{
    struct cluster_visit call = {.broker = self, .request = request, .visit = visit, .arg = arg};
    return broker_describe_cluster(self, request, add_missing_topics, &call, err);
}

static const struct sti_broker vtable = {
    .iface = {.struct_size = sizeof(struct sti_broker),
              .major = STI_BROKER_MAJOR,
              .minor = STI_BROKER_MINOR,
              .id = STI_BROKER_ID},
    .produce = broker_produce,
    .fetch = broker_fetch,
    .fetch_cancel = broker_fetch_cancel,
    .list_offsets = broker_list_offsets,
    .delete_records = broker_delete_records,
    .create_topic = broker_create_topic,
    .alter_topic = broker_alter_topic,
    .delete_topic = broker_delete_topic,
    .list_topics = broker_list_topics,
    .describe_topic = broker_describe_topic,
    .describe_settings = broker_describe_settings,
    .describe_options = broker_describe_options,
    .find_leader = broker_find_leader,
    .admit = broker_admit,
    .await_topic = broker_await_topic,
    .authenticate = broker_authenticate,
    .limits_time = broker_limits_time,
    .charge_time = broker_charge_time,
    .init_producer = broker_init_producer,
    .find_node = broker_find_node,
    .describe_cluster = describe_cluster,
    .change_cluster = broker_change_cluster,
    .group_poll = broker_group_poll,
    .group_poll_cancel = broker_group_poll_cancel,
    .group_classic = broker_group_classic,
    .group_classic_cancel = broker_group_classic_cancel,
    .group_call = broker_group_call,
    .group_settings = broker_group_settings,
    .authorize = broker_authorize_resource,
    .login = broker_login,
    .access = broker_access,
    .metadata = broker_metadata,
    .watch_open = broker_watch_open,
    .watch_update = broker_watch_update,
    .watch_remove = broker_watch_remove,
    .watch_close = broker_watch_close,
    .transaction = broker_transaction,
    .locate = broker_locate,
    .upload_records = broker_upload_records,
    .remote = broker_remote_call,
    .plugins = broker_plugins,
    .queue_open = broker_queue_open,
    .queue_call = broker_queue_call,
    .queue_cancel = broker_queue_cancel,
    .queue_return = broker_queue_return,
    .queue_close = broker_queue_close,
    .usage_open = broker_client_usage_open,
    .usage_close = broker_client_usage_close,
    .usage_refused = broker_client_usage_refused,
    .list_clients = broker_list_clients,
    .preview = broker_preview,
};

static struct fair_queue *large_queue(void *self)
{
    return &((struct broker *)self)->fair_queues.large;
}

static const struct large_batches large_vtable = {.iface = {.struct_size = sizeof large_vtable,
                                                            .major = LARGE_BATCHES_MAJOR,
                                                            .id = LARGE_BATCHES_ID},
                                                  .queue = large_queue};

static uint64_t progress_us(void *self)
{
    return atomic_load(&((struct broker *)self)->topics->progress_us);
}

static const struct shutdown_provider shutdown_vtable = {
    .iface = {.struct_size = sizeof shutdown_vtable, .major = SHUTDOWN_MAJOR, .id = SHUTDOWN_ID},
    .hand_over = broker_cluster_hand_over,
    .progress_us = progress_us};

static const struct sti_iface *const provides[] = {
    &vtable.iface,          &large_vtable.iface,          &broker_reload_vtable.iface,
    &shutdown_vtable.iface, &broker_gateway_vtable.iface, NULL};

#define NEED(name, prefix, oldest, how)                                                            \
    static const struct sti_requirement need_##name = {.struct_size =                              \
                                                           sizeof(struct sti_requirement),         \
                                                       .major = prefix##_MAJOR,                    \
                                                       .minor = (oldest),                          \
                                                       .iface = prefix##_ID,                       \
                                                       .flags = how}
/* The broker asks for the oldest minor that it can use, and tests later slots with
 * STI_IFACE_HAS. */
NEED(storage, STI_STORAGE, 0, 0);
NEED(metadata, STI_METADATA, 0, 0);
NEED(replication, STI_REPLICATION, 0, 0);
NEED(auth, STI_AUTH, STI_AUTH_MINOR_MIN, STI_NEED_OPTIONAL);
NEED(identity, STI_IDENTITY, 0, STI_NEED_OPTIONAL);
NEED(peer, STI_PEER, 0, STI_NEED_OPTIONAL);
NEED(assignment, STI_ASSIGNMENT, 0, STI_NEED_OPTIONAL);
NEED(objects, STI_OBJECTS, 0, STI_NEED_OPTIONAL);
NEED(validator, STI_VALIDATOR, 0, STI_NEED_OPTIONAL);
static const struct sti_requirement *const needs[] = {
    &need_storage,    &need_metadata, &need_replication, &need_auth,     &need_peer,
    &need_assignment, &need_objects,  &need_validator,   &need_identity, NULL};

static const struct sti_lifecycle life = {
    .struct_size = sizeof(struct sti_lifecycle),
    .create = broker_create,
    .start = broker_start,
    .reload = broker_reload,
    .drain = broker_drain,
    .stop = broker_stop,
    .destroy = broker_destroy,
};

const struct sti_plugin sti_broker_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 1,
    .flags = 0,
    .name = "broker",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Topics, partitions, produce and fetch",
    .options = broker_options,
    .conf_size = sizeof(struct broker_conf),
    .provides = provides,
    .needs = needs,
    .life = &life,
};
