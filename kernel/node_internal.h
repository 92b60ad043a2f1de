/* node_internal.h -- struct kernel_node, shared by node.c and the other kernel files that need
 * it. */
#ifndef STREAMIT_KERNEL_NODE_INTERNAL_H
#define STREAMIT_KERNEL_NODE_INTERNAL_H

#include <semaphore.h>
#include <stdatomic.h>

#include <apr_pools.h>
#include <apr_tables.h>

#include "kernel/config/config.h"
#include "kernel/node.h"
#include "kernel/plugin/lifecycle.h"
#include "kernel/plugin/registry.h"
#include "kernel/services/host.h"
#include "lib/base/reload.h"
#include "lib/datadir/clean_shutdown.h"
#include "lib/datadir/identity.h"
#include "lib/datadir/plugin_marker.h"

enum kernel_variables { KERNEL_VARIABLES_IGNORE, KERNEL_VARIABLES_REPORT, KERNEL_VARIABLES_APPLY };

/* The values of kernel_node_options. */
struct kernel_node_conf {
    int64_t node_id, drain_timeout_ms, executor_threads, metrics_max;
    int64_t memory_bytes_max, client_share_percent;
    const char *data_dir, *plugin_dir;
    int32_t log_level;       /* enum sti_log_level */
    int32_t kafka_variables; /* enum kernel_variables */
    struct sti_option_strings log_levels, cluster;
    struct kernel_audit_conf audit;
};

/* The stages of a start, in order. node.c has their names. */
enum kernel_stage {
    KERNEL_STAGE_PROCESS, /* loading the program and its libraries; CPU time only */
    KERNEL_STAGE_CONFIG,
    KERNEL_STAGE_LOAD,
    KERNEL_STAGE_CREATE,
    KERNEL_STAGE_DATA_DIR,
    KERNEL_STAGE_START,
    KERNEL_STAGE_SYNC, /* waiting until a new data folder is synced */
    KERNEL_STAGES
};

struct kernel_stage_time {
    uint64_t us, cpu_us; /* wall time, and CPU time of all threads */
};

/* The task that syncs a new identity on the executor while the instances start. */
struct kernel_datadir_sync {
    struct sti_task task;              /* first */
    struct datadir_identity *identity; /* NULL: it is durable */
    const char *data_dir;
    sem_t step_done; /* posted twice: after the identity, and after `last-end` */
    bool posted;
    int status;
    struct sti_err err;
};

/* A task on the urgent strand that proves the strand alive. It is posted again after it has run. */
struct kernel_pulse {
    struct sti_task task; /* first */
    atomic_bool ran;
};

/* What reload.c keeps between reloads. */
struct kernel_reloads {
    const struct kernel_instance *broker; /* provides `provider`; NULL: no instance does */
    const struct reload_provider *provider;
    const struct kernel_instance *stuck; /* NULL, or a retired instance that has not stopped */
    struct sti_metric *restart_changes;
    pthread_mutex_t mu;            /* for the fields below */
    struct sti_plugins_call *call; /* waits for the main thread */
    bool busy;                     /* a reload runs, or the node stops */
    apr_pool_t *pool;              /* of `waiting` */
    apr_table_t *waiting;          /* by instance, why it needs a restart */
};

struct kernel_node {
    apr_pool_t *pool; /* root of everything below */
    struct kernel_stage_time stages[KERNEL_STAGES], stage_began;
    struct kernel_node_args args;
    const char **builtin_names;
    const char **root_keys; /* keys of the top-level options of built-in plugins */
    struct kernel_node_conf conf;
    const char *data_dir, *plugin_dir; /* absolute */
    struct kernel_services services;
    struct kernel_registry *registry;
    apr_hash_t *mapped; /* for kernel_loader_note */
    struct kernel_lifecycle life;
    struct datadir_identity identity;
    struct kernel_datadir_sync sync;
    char last_end[CLEAN_SHUTDOWN_MAX]; /* the file `last-end` as this start found it */
    size_t last_end_len;
    struct kernel_pulse pulse;
    struct kernel_reloads reloads;
};

/* node.c */
/* Apply args.localhost and args.add_instances, and call args.kafka_variables as the option of that
 * name says. */
[[nodiscard]] int kernel_node_overrides(const struct kernel_node *node,
                                        struct kernel_config *config, struct kernel_log *log,
                                        struct sti_err *err);
/* Make an instance without a plugin, in `pool`. It is in no registry yet. */
struct kernel_instance *kernel_instance_new(struct kernel_node *node, apr_pool_t *pool,
                                            const char *name, const char *section);
/* Write the plugin marker into the folder of each instance, and forget the disks of those that are
 * gone. If that fails, for example on a full disk, the next start tries again. */
void kernel_node_write_markers(struct kernel_node *node, apr_pool_t *scratch);

/* reload.c */
/* Let the broker pass on calls of clients. The instances are created, and have not started. */
void kernel_reloads_start(struct kernel_node *node);
/* Refuse all further calls, and the one that waits. */
void kernel_reloads_stop(struct kernel_node *node);

/* check.c */
/* Check the instances that `item` names or needs, given its options `conf`. A default that names a
 * missing instance may be replaced in `conf`. @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int kernel_check_providers(const struct kernel_registry *registry,
                                         struct kernel_config *config, apr_pool_t *pool,
                                         const struct kernel_instance *item, void *conf,
                                         struct sti_err *err);
/* Check that an administrator could log in. The auth plugin keeps what the listeners offer.
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int kernel_check_logins(const struct kernel_registry *registry, struct sti_err *err);
/* Refuse two instances that would listen on the same address. @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int kernel_check_ports(const struct kernel_registry *registry, struct sti_err *err);
/* The marker of each instance, in the order of the registry. */
const struct plugin_marker **kernel_markers_of(const struct kernel_node *node, apr_pool_t *pool);
/* Compare the instances with the plugins that have written the data folder.
 * @return as plugin_marker_check */
[[nodiscard]] int kernel_check_engines(const struct kernel_node *node, struct sti_err *err);
/* Predict the errors of a start, after all instances were created. It changes nothing. */
[[nodiscard]] int kernel_check_start(const struct kernel_node *node, struct sti_err *err);

/* log_levels.c */
extern const char *const kernel_level_words[]; /* by enum sti_log_level; NULL-terminated */
/* Check that node.log_levels names only the kernel, built-in plugins and instances of `config`.
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int kernel_log_levels_check(const struct kernel_config *config,
                                          const char *const *builtins,
                                          const struct kernel_node_conf *conf, struct sti_err *err);
/* Apply log levels that have been checked. */
void kernel_log_levels_apply(struct kernel_log *log, const struct kernel_node_conf *conf);
/* Copy node->conf.log_levels into the node's own pool. */
void kernel_log_levels_keep(struct kernel_node *node);

#endif /* STREAMIT_KERNEL_NODE_INTERNAL_H */
