/* node_internal.h -- struct krn_node, shared by node.c and the other kernel files that need it. */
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

enum krn_variables { KRN_VARIABLES_IGNORE, KRN_VARIABLES_REPORT, KRN_VARIABLES_APPLY };

/* The values of krn_node_options. */
struct krn_node_conf {
    int64_t node_id, drain_timeout_ms, executor_threads, metrics_max;
    int64_t memory_bytes_max, client_share_percent;
    const char *data_dir, *plugin_dir;
    int32_t log_level;       /* enum sti_log_level */
    int32_t kafka_variables; /* enum krn_variables */
    struct sti_option_strings log_levels, cluster;
    struct krn_audit_conf audit;
};

/* The stages of a start, in order. node.c has their names. */
enum krn_stage {
    KRN_STAGE_PROCESS, /* loading the program and its libraries; CPU time only */
    KRN_STAGE_CONFIG,
    KRN_STAGE_LOAD,
    KRN_STAGE_CREATE,
    KRN_STAGE_DATA_DIR,
    KRN_STAGE_START,
    KRN_STAGE_SYNC, /* waiting until a new data folder is synced */
    KRN_STAGES
};

struct krn_stage_time {
    uint64_t us, cpu_us; /* wall time, and CPU time of all threads */
};

/* The task that syncs a new identity on the executor while the instances start. */
struct krn_datadir_sync {
    struct sti_task task;              /* first */
    struct datadir_identity *identity; /* NULL: it is durable */
    const char *data_dir;
    sem_t over;
    bool posted;
    int status;
    struct sti_err err;
};

/* A task on the urgent strand that proves the strand alive. It is posted again after it has run. */
struct krn_pulse {
    struct sti_task task; /* first */
    atomic_bool ran;
};

/* What reload.c keeps between reloads. */
struct krn_reloads {
    const struct krn_instance *broker; /* provides `provider`; NULL: no instance does */
    const struct reload_provider *provider;
    const struct krn_instance *stuck; /* NULL, or a retired instance that has not stopped */
    struct sti_metric *restart_changes;
    pthread_mutex_t mu;            /* for the fields below */
    struct sti_plugins_call *call; /* waits for the main thread */
    bool busy;                     /* a reload runs, or the node stops */
    apr_pool_t *pool;              /* of `waiting` */
    apr_table_t *waiting;          /* by instance, why it needs a restart */
};

struct krn_node {
    apr_pool_t *pool; /* root of everything below */
    struct krn_stage_time stages[KRN_STAGES], stage_began;
    struct krn_node_args args;
    const char **builtin_names;
    const char **root_keys; /* keys of the top-level options of built-in plugins */
    struct krn_node_conf conf;
    const char *data_dir, *plugin_dir; /* absolute */
    struct krn_services services;
    struct krn_registry *registry;
    apr_hash_t *mapped; /* for krn_loader_note */
    struct krn_lifecycle life;
    struct datadir_identity identity;
    struct krn_datadir_sync settling;
    char last_end[CLEAN_SHUTDOWN_MAX]; /* the file `last-end` as this start found it */
    size_t last_end_len;
    struct krn_pulse pulse;
    struct krn_reloads reloads;
};

/* node.c */
/* Call args.kafka_variables, as the option of that name says. */
int krn_node_variables(const struct krn_node *node, struct krn_config *config, struct krn_log *log,
                       struct sti_err *err);
/* Make an instance without a plugin, in `pool`. It is in no registry yet. */
struct krn_instance *krn_instance_new(struct krn_node *node, apr_pool_t *pool, const char *name,
                                      const char *section);
/* Write the plugin marker into the folder of each instance, and forget the disks of those that are
 * gone. If that fails, for example on a full disk, the next start tries again. */
void krn_node_write_markers(struct krn_node *node, apr_pool_t *scratch);

/* reload.c */
/* Let the broker pass on calls of clients. The instances are created, and have not started. */
void krn_reloads_start(struct krn_node *node);
/* Refuse all further calls, and the one that waits. */
void krn_reloads_stop(struct krn_node *node);

/* check.c */
/* Check the instances that `item` names or needs, given its options `conf`. A default that names a
 * missing instance may be replaced in `conf`. @return STI_OK, STI_E_CONFIG */
int krn_check_providers(const struct krn_registry *registry, struct krn_config *config,
                        apr_pool_t *pool, const struct krn_instance *item, void *conf,
                        struct sti_err *err);
/* Check that an administrator could log in. The auth plugin keeps what the listeners offer.
 * @return STI_OK, STI_E_CONFIG */
int krn_check_logins(const struct krn_registry *registry, struct sti_err *err);
/* Refuse two instances that would listen on the same address. @return STI_OK, STI_E_CONFIG */
int krn_check_ports(const struct krn_registry *registry, struct sti_err *err);
/* The marker of each instance, in the order of the registry. */
const struct plugin_marker **krn_markers_of(const struct krn_node *node, apr_pool_t *pool);
/* Compare the instances with the plugins that have written the data folder.
 * @return as plugin_marker_check */
int krn_check_engines(const struct krn_node *node, struct sti_err *err);
/* Predict the errors of a start, after all instances were created. It changes nothing. */
int krn_check_start(const struct krn_node *node, struct sti_err *err);

/* log_levels.c */
extern const char *const krn_level_words[]; /* by enum sti_log_level; NULL-terminated */
/* Check that node.log_levels names only the kernel, built-in plugins and instances of `config`.
 * @return STI_OK, STI_E_CONFIG */
int krn_log_levels_check(const struct krn_config *config, const char *const *builtins,
                         const struct krn_node_conf *conf, struct sti_err *err);
/* Apply log levels that have been checked. */
void krn_log_levels_apply(struct krn_log *log, const struct krn_node_conf *conf);
/* Copy node->conf.log_levels into the node's own pool. */
void krn_log_levels_keep(struct krn_node *node);

#endif /* STREAMIT_KERNEL_NODE_INTERNAL_H */
