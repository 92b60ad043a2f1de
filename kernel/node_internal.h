/* node_internal.h -- struct krn_node, shared by node.c and reload.c. */
#ifndef STREAMIT_KERNEL_NODE_INTERNAL_H
#define STREAMIT_KERNEL_NODE_INTERNAL_H

#include <semaphore.h>
#include <stdatomic.h>

#include <apr_pools.h>

#include "kernel/config/config.h"
#include "kernel/node.h"
#include "kernel/plugin/lifecycle.h"
#include "kernel/plugin/registry.h"
#include "kernel/services/host.h"
#include "lib/datadir/clean_shutdown.h"
#include "lib/datadir/identity.h"

/* What the table krn_node_options fills. */
struct krn_node_conf {
    int64_t node_id, drain_timeout_ms, executor_threads, metrics_max;
    const char *data_dir, *plugin_dir;
    int32_t log_level; /* enum sti_log_level */
    struct sti_option_strings log_levels, cluster;
    struct krn_audit_conf audit;
};

/* What a start is made of, in order; the names stand in node.c. */
enum krn_stage {
    KRN_STAGE_PROCESS, /* before the node: the program and its libraries; CPU only */
    KRN_STAGE_CONFIG,
    KRN_STAGE_LOAD,
    KRN_STAGE_CREATE,
    KRN_STAGE_DATA_DIR,
    KRN_STAGE_START,
    KRN_STAGE_SETTLE, /* what a new data folder still waits for the disk */
    KRN_STAGES
};

struct krn_stage_time {
    uint64_t us, cpu_us; /* of the clock, and of all threads */
};

/* A new identity becomes durable on the executor while the instances start. */
struct krn_settling {
    struct sti_task task;              /* first */
    struct datadir_identity *identity; /* NULL: it is durable */
    const char *data_dir;
    sem_t over;
    bool posted;
    int status;
    struct sti_err err;
};

/* An urgent task that shows that urgent tasks run; posted again when it has run. */
struct krn_pulse {
    struct sti_task task; /* first */
    atomic_bool ran;
};

struct krn_node {
    apr_pool_t *pool; /* root of everything below */
    struct krn_stage_time stages[KRN_STAGES], stage_began;
    struct krn_node_args args;
    const char **builtin_names;
    const char **root_keys; /* of options of built-ins that stand beside the groups */
    struct krn_node_conf conf;
    const char *data_dir, *plugin_dir; /* absolute */
    struct krn_services services;
    struct krn_registry registry;
    struct krn_lifecycle life;
    struct datadir_identity identity;
    struct krn_settling settling;
    char last_end[CLEAN_SHUTDOWN_MAX]; /* as this start has found it */
    size_t last_end_len;
    struct krn_pulse pulse;
};

/* loglevels.c */
extern const char *const krn_level_words[]; /* by enum sti_log_level; NULL-terminated */
/* Check the levels of a configuration against the instances that there are, and let them hold
 * unless `check_only`. @return STI_OK, STI_E_CONFIG */
int krn_log_levels_apply(struct krn_node *node, const struct krn_node_conf *conf, bool check_only,
                         struct sti_err *err);
/* Copy the rows of node->conf into the node's own pool. */
void krn_log_levels_keep(struct krn_node *node);

#endif /* STREAMIT_KERNEL_NODE_INTERNAL_H */
