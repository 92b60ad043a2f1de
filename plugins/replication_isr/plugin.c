/* plugin.c -- the descriptor, options and lifecycle of replication_isr. */
#include <stdlib.h>
#include <time.h>

#include "isr.h"
#include "streamit/option_row.h"

enum { MESSAGE_BYTES_MIN = 128 << 10 /* ISR_HEADROOM, and room for records */ };

#define CONF struct isr_conf
static const struct sti_option *const options[] = {
    STI_OPTION_INT(
        CONF, "fetch_bytes", fetch_bytes, "10M", 1 << 16, 1 << 30, "bytes",
        "Limit on the bytes of records in one response to a follower, for all partitions together. "
        "A response exceeds 4 MiB only on a fast link with a long round trip. The limit is lower "
        "if node.memory_bytes_max is small for the number of nodes."),
    STI_OPTION_INT(CONF, "fetch_partition_bytes", fetch_partition_bytes, "8M", 1 << 12, 1 << 30,
                   "bytes",
                   "Limit on the bytes of records of one partition in one response to a follower. "
                   "A partition gets over 1 MiB only on a fast link with a long round trip."),
    STI_OPTION_INT(
        CONF, "fetch_wait_ms", fetch_wait_ms, "500", 1, 60000, "ms",
        "Longest time that a leader waits for new records before it answers a follower's fetch."),
    STI_OPTION_INT(
        CONF, "replica_lag_max_ms", replica_lag_max_ms, "2000", 100, 3600000, "ms",
        "A replica that lacks records is removed from the in-sync replicas after this long without "
        "progress. With progress it may lag for 30 s, or for this long if that is more."),
    STI_OPTION_INT(CONF, "catch_up_bytes_per_s", catch_up_bytes_per_s, "0", 0, INT64_MAX, "bytes",
                   "Limit on the bytes per second that replicas which are not in sync fetch from "
                   "one leader. 0: no limit."),
    NULL};

/* ---- tasks ----------------------------------------------------------------------------------- */

void isr_post(struct isr *isr, struct sti_task *task)
{
    (void)atomic_fetch_add(&isr->tasks, 1);
    isr->host->post(isr->host->ctx, task);
}

void isr_arm(struct isr *isr, struct sti_timer *timer, uint64_t due_us)
{
    (void)atomic_fetch_add(&isr->tasks, 1);
    isr->host->timer_arm(isr->host->ctx, timer, due_us);
}

bool isr_cancel(struct isr *isr, struct sti_timer *timer)
{
    bool cancelled = isr->host->timer_cancel(isr->host->ctx, timer);
    if (cancelled) {
        (void)atomic_fetch_sub(&isr->tasks, 1);
    }
    return cancelled;
}

void isr_task_ended(struct isr *isr)
{
    unsigned tasks = atomic_load(&isr->tasks);
    STI_ASSERT(tasks > 0);

    /* Only the last task needs the lock, to wake `stop`. */
    while (tasks > 1) {
        if (atomic_compare_exchange_weak(&isr->tasks, &tasks, tasks - 1)) {
            return;
        }
    }

    pthread_mutex_lock(&isr->mu);
    (void)atomic_fetch_sub(&isr->tasks, 1);
    pthread_cond_broadcast(&isr->changed);
    pthread_mutex_unlock(&isr->mu);
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

static struct sti_metric *metric(const struct sti_host *host, int type, const char *name,
                                 const char *labels, const char *help)
{
    return host->metric(host->ctx, type, name, labels, help);
}

static void metrics_init(struct isr *isr)
{
    const struct sti_host *host = isr->host;
    static const char changes[] = "streamit_replication_isr_changes_total";
    static const char changes_help[] =
        "Changes of in-sync replicas that this node proposed as leader.";

    isr->metrics = (struct isr_metrics){
        .fetched_bytes =
            metric(host, STI_METRIC_COUNTER, "streamit_replication_fetched_bytes_total", NULL,
                   "Bytes of records that followers on this node appended."),
        .served_bytes = metric(host, STI_METRIC_COUNTER, "streamit_replication_served_bytes_total",
                               NULL, "Bytes of records sent to followers."),
        .expands = metric(host, STI_METRIC_COUNTER, changes, "change=\"expand\"", changes_help),
        .shrinks = metric(host, STI_METRIC_COUNTER, changes, "change=\"shrink\"", changes_help),
        .under_replicated =
            metric(host, STI_METRIC_GAUGE, "streamit_replication_under_replicated_partitions", NULL,
                   "Partitions led by this node with fewer in-sync replicas than replicas."),
        .lag_records = metric(host, STI_METRIC_GAUGE, "streamit_replication_lag_records", NULL,
                              "Records that the follower furthest behind has not fetched yet, in "
                              "all partitions led by this node."),
        .stopped = metric(host, STI_METRIC_GAUGE, "streamit_replication_stopped_partitions", NULL,
                          "Replicas on this node that stopped following because their leader lacks "
                          "acknowledged records.")};

    /* This series stays 0. With it, a node without followers has the metric too. */
    (void)isr_slow_metric(host, host->node->node_id);
}

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    struct isr *isr = xcalloc(1, sizeof *isr);
    (void)err;

    *self = isr;

    isr->host = host;
    isr->conf = conf;
    isr->tick.task.run = isr_tick;
    pthread_mutex_init(&isr->mu, NULL);
    pthread_cond_init(&isr->changed, NULL);

    for (int i = 0; i < ISR_SHARDS; i++) {
        pthread_mutex_init(&isr->shards[i].mu, NULL);
    }

    metrics_init(isr);
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct isr *isr = self;
    struct sti_binding peer;
    struct sti_peer_info info = {.struct_size = sizeof info};
    const struct sti_peer_service service = {.struct_size = sizeof service,
                                             .name = ISR_SERVICE,
                                             .handle = isr_handle_request,
                                             .ctx = isr};

    int rc = isr->host->bind(isr->host->ctx, STI_PEER_ID, NULL, STI_PEER_MAJOR, 0, &peer, err);
    if (rc != STI_OK) {
        return rc;
    }

    isr->peer = sti_peer_of(&peer);
    isr->peer_self = peer.self;

    rc = isr->peer->info(peer.self, &info, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (info.message_bytes_max < MESSAGE_BYTES_MIN) {
        return sti_err_set(err, STI_E_CONFIG,
                           "message_bytes_max of the peer plugin is %llu, but replication needs at "
                           "least %d",
                           (unsigned long long)info.message_bytes_max, MESSAGE_BYTES_MIN);
    }

    isr->response_bytes_max = isr_records_max(info.message_bytes_max);
    isr->peer_threads = info.threads;

    /* This comes last, because requests can arrive at once. */
    return isr->peer->serve(peer.self, &service, err);
}

/* Stop all incoming and outgoing calls, and start to close the connections. */
static int drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct isr *isr = self;
    (void)deadline_ms;
    (void)err;

    if (atomic_exchange(&isr->stopping, true)) {
        return STI_OK;
    }

    (void)isr->peer->withdraw(isr->peer_self, ISR_SERVICE, NULL);
    for (struct isr_node *node = atomic_load(&isr->nodes); node != NULL; node = node->next) {
        for (uint32_t i = 0; i < node->channel_count; i++) {
            isr_responder_stop(&node->responder[i]);
            isr_fetcher_stop(&node->fetcher[i]);
        }
    }

    pthread_mutex_lock(&isr->mu);
    if (isr->tick_armed) {
        isr->tick_armed = !isr_cancel(isr, &isr->tick);
    }
    pthread_mutex_unlock(&isr->mu);

    /* With `stopping` set, the task closes all connections. */
    isr_connect(isr);
    return STI_OK;
}

static bool is_connected(struct isr *isr)
{
    bool connected = false;
    for (struct isr_node *node = atomic_load(&isr->nodes); node != NULL; node = node->next) {
        for (uint32_t i = 0; i < node->channel_count; i++) {
            pthread_mutex_lock(&node->fetcher[i].mu);
            connected = connected || node->fetcher[i].connection != NULL;
            pthread_mutex_unlock(&node->fetcher[i].mu);
        }
    }
    return connected;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct isr *isr = self;
    uint64_t due_us = sti_now_us(isr->host) + (uint64_t)deadline_ms * 1000u;
    const struct timespec due = {.tv_sec = (time_t)(due_us / 1000000u),
                                 .tv_nsec = (long)(due_us % 1000000u) * 1000};
    int late = 0;

    (void)drain(self, deadline_ms, err);
    while (late == 0 && (atomic_load(&isr->tasks) > 0 || is_connected(isr))) {
        /* A connection that was in use has stayed open: try again. */
        if (atomic_load(&isr->tasks) == 0) {
            isr_connect(isr);
        }

        pthread_mutex_lock(&isr->mu);
        while (late == 0 && atomic_load(&isr->tasks) > 0) {
            late = pthread_cond_clockwait(&isr->changed, &isr->mu, CLOCK_MONOTONIC, &due);
        }
        pthread_mutex_unlock(&isr->mu);
    }

    if (late != 0) {
        return sti_err_set(err, STI_E_TIMED_OUT, "replication: tasks did not end within %u ms",
                           deadline_ms);
    }
    return STI_OK;
}

static void destroy(void *self)
{
    struct isr *isr = self;

    isr_nodes_free(isr);
    pthread_cond_destroy(&isr->changed);
    pthread_mutex_destroy(&isr->mu);

    for (int i = 0; i < ISR_SHARDS; i++) {
        pthread_mutex_destroy(&isr->shards[i].mu);
        hash_table_fini(&isr->shards[i].table);
    }
    free(isr);
}

/* ---- descriptor ------------------------------------------------------------------------------ */

static void throttle(void *self, int64_t bytes_per_second)
{
    struct isr *isr = self;
    atomic_store(&isr->throttle, bytes_per_second);

    /* The current waits were computed from the old rate. */
    for (struct isr_node *node = atomic_load(&isr->nodes); node != NULL; node = node->next) {
        isr_fetcher_unthrottle(&node->fetcher[ISR_CATCH_UP]);
    }
}

static const struct sti_replication replication = {.iface = {.struct_size = sizeof replication,
                                                             .major = STI_REPLICATION_MAJOR,
                                                             .minor = STI_REPLICATION_MINOR,
                                                             .id = STI_REPLICATION_ID,
                                                             .caps = STI_REPLICATION_MANY},
                                                   .open = isr_open,
                                                   .role = isr_role,
                                                   .progress = isr_progress,
                                                   .close = isr_close,
                                                   .nodes = isr_nodes,
                                                   .fetch_part = isr_fetch_range,
                                                   .throttle = throttle,
                                                   .can_redirect = isr_can_redirect,
                                                   .serve_until = isr_serve_until,
                                                   .followers_behind = isr_followers_behind,
                                                   .replicated_start = isr_replicated_start,
                                                   .batch_bytes_max = isr_batch_bytes_max};
static const struct sti_iface *const provides[] = {&replication.iface, NULL};
static const struct sti_requirement need_peer = {
    .struct_size = sizeof need_peer, .major = STI_PEER_MAJOR, .minor = 0, .iface = STI_PEER_ID};
static const struct sti_requirement *const needs[] = {&need_peer, NULL};
static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                          .create = create,
                                          .start = start,
                                          .drain = drain,
                                          .stop = stop,
                                          .destroy = destroy};

extern const struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 1,
    .name = "replication_isr",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Replicas on several nodes: followers fetch from the leader, with in-sync replicas "
               "as in Kafka.",
    .options = options,
    .conf_size = sizeof(struct isr_conf),
    .provides = provides,
    .needs = needs,
    .life = &life};
