/* node.c -- the options of the group `node`, and the steps of opening, starting and stopping. */
#include "kernel/node.h"

#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include <apr_general.h>
#include <apr_strings.h>
#include <apr_tables.h>

#include "streamit_commit.h"

#include "kernel/config/hosts.h"
#include "kernel/node_internal.h"
#include "lib/base/cores.h"
#include "lib/base/xalloc.h"
#include "lib/datadir/clean_shutdown.h"
#include "lib/datadir/plugin_marker.h"
#include "lib/datadir/system_limits.h"
#include "streamit/auth.h"
#include "streamit/minmax.h"
#include "streamit/option_row.h"

/* ---- options of group `node` --------------------------------------------------------------- */

enum { PATH_BYTES_MAX = 4000, THREADS_MIN = 32, THREADS_PER_CORE = 2, THREADS_MAX = 1024 };
enum { MEMORY_BYTES_MIN = 32 << 20 };

static const char *const variables_words[] = {"ignore", "report", "apply", NULL};

#define CONF struct kernel_node_conf
const struct sti_option *const kernel_node_options[] = {
    STI_OPTION_ROW(CONF, "cluster", cluster, STRINGS,
                   "Peer addresses (\"HOST:PORT\") of the nodes that form the cluster, the same "
                   "list on each of them. Nodes that join later use the list to find the cluster. "
                   "Empty: a standalone node."),
    STI_OPTION_INT(CONF, "node_id", node_id, "1", 1, INT32_MAX, NULL,
                   "Number of this node, unique in its cluster. It is stored in the data folder at "
                   "the first start and cannot be changed later."),
    STI_OPTION_STRING(CONF, "data_dir", data_dir, "data", 1, PATH_BYTES_MAX,
                      "Folder for all data of the node; created if it is missing. A relative path "
                      "starts at the working directory."),
    STI_OPTION_STRING(CONF, "plugin_dir", plugin_dir, NULL, 1, PATH_BYTES_MAX,
                      "Folder of the plugins whose `file` is a bare name. Default: "
                      "../lib/streamit, relative to the folder of the program."),
    STI_OPTION_ENUM(
        CONF, "kafka_variables", kafka_variables, "ignore", variables_words,
        "What to do with the environment variables of Kafka's container images, such as "
        "KAFKA_LISTENERS. report: log the options to use instead, and do not start if they set "
        "security, data folders or retention. apply: also turn the common ones into options of a "
        "single node."),
    STI_OPTION_INT(CONF, "drain_timeout_ms", drain_timeout_ms, "10000", 100, 3600000, "ms",
                   "Timeout of a shutdown without progress: it starts again with each closed "
                   "partition. After it the process ends with exit status 1. An instance that a "
                   "reload removes or replaces gets the same time, but at most 10 s.",
                   .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(CONF, "executor_threads", executor_threads, "0", 0, THREADS_MAX, NULL,
                   "Limit on the threads that run appends, disk reads and other work; threads are "
                   "started as needed. Each storage instance with a `folder` has as many again. 0: "
                   "two per core, at least 32."),
    STI_OPTION_INT(CONF, "memory_bytes_max", memory_bytes_max, "0", 0, INT64_C(1) << 50, "bytes",
                   "Memory that is divided among the memory pools, at least 32M. 0: half of the "
                   "memory of the cgroup, or of the machine."),
    STI_OPTION_INT(CONF, "client_share_percent", client_share_percent, "50", 1, 100, "%",
                   "The part of each pool that one client may hold. A client is a principal, or an "
                   "address without authentication."),
    STI_OPTION_INT(CONF, "metrics_max", metrics_max, "16384", 64, 1048576, NULL,
                   "Limit on the values in the metrics registry. Further metrics are not counted. "
                   "This bounds the memory that a faulty plugin can take."),
    STI_OPTION_ENUM(CONF, "log_level", log_level, "info", kernel_level_words,
                    "Lowest level of the log lines that are written.", .flags = STI_OPT_RELOADABLE),
    STI_OPTION_ROW(CONF, "log_levels", log_levels, STRINGS,
                   "Log levels of single components, each \"COMPONENT=LEVEL\". A component is "
                   "kernel, broker or the name of a plugin instance.",
                   .flags = STI_OPT_RELOADABLE),
    STI_OPTION_STRING(CONF, "audit_log", audit.path, "audit.log", 1, PATH_BYTES_MAX,
                      "File of the audit log, which nodes with authentication or TLS write. A "
                      "relative path starts at the data folder. To rotate it, rename it."),
    STI_OPTION_INT(
        CONF, "audit_log_bytes_max", audit.file_bytes_max, "0", 0, INT64_MAX, "bytes",
        "At this size the audit log is renamed with the suffix .old, which deletes the previous "
        "such file. 0: never, so that no user can erase lines by flooding the log."),
    STI_OPTION_INT(
        CONF, "audit_repeat_ms", audit.repeat_ms, "60000", 1000, 86400000, "ms",
        "Repeats of an event within this time become one line of the audit log, with a count."),
    STI_OPTION_INT(
        CONF, "audit_bytes_per_client_max", audit.bytes_per_client_max, "8M", 256 << 10,
        INT64_C(1) << 40, "bytes",
        "Limit on what the allowed requests of one principal add to the audit log within "
        "audit_repeat_ms. Each different action, name and address takes about 250 bytes. Beyond "
        "half of it, names and addresses get separate lines. Beyond it, requests that need a new "
        "line fail with THROTTLED; descriptions are counted without their names instead. This "
        "keeps one principal from filling the disk quickly."),
    STI_OPTION_INT(CONF, "audit_entries_max", audit.entries_max, "100000", 1000, 10000000, NULL,
                   "Limit on the different allowed events that the audit log counts at a time; one "
                   "principal can use half of it. Beyond it, requests fail with THROTTLED. This "
                   "bounds its memory without losing an event."),
    NULL};

const char *kernel_version(void)
{
    return STREAMIT_VERSION;
}

const char *kernel_commit(void)
{
    return STREAMIT_COMMIT;
}

/* ---- duration of the start ----------------------------------------------------------------- */

static struct kernel_stage_time stage_now(void)
{
    struct timespec cpu = {0};
    (void)clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &cpu);
    return (struct kernel_stage_time){.us = kernel_clock_us(STI_CLOCK_MONOTONIC),
                                      .cpu_us = (uint64_t)cpu.tv_sec * 1000000u +
                                                (uint64_t)cpu.tv_nsec / 1000u};
}

/* Record the duration of a stage of the start, and begin the next one. */
static void stage_end(struct kernel_node *node, enum kernel_stage stage)
{
    struct kernel_stage_time now = stage_now();
    node->stages[stage].us = now.us - node->stage_began.us;
    node->stages[stage].cpu_us = now.cpu_us - node->stage_began.cpu_us;
    node->stage_began = now;
}

static void log_stages(const struct kernel_node *node)
{
    const struct kernel_stage_time *s = node->stages;

    kernel_log_event(node->args.log, STI_LOG_DEBUG, "start_stages",
                     "duration of each stage of the start",
                     STI_F_UINT("config_us", s[KERNEL_STAGE_CONFIG].us),
                     STI_F_UINT("load_us", s[KERNEL_STAGE_LOAD].us),
                     STI_F_UINT("create_us", s[KERNEL_STAGE_CREATE].us),
                     STI_F_UINT("data_dir_us", s[KERNEL_STAGE_DATA_DIR].us),
                     STI_F_UINT("start_us", s[KERNEL_STAGE_START].us),
                     STI_F_UINT("settle_us", s[KERNEL_STAGE_SYNC].us),
                     STI_F_UINT("process_cpu_us", s[KERNEL_STAGE_PROCESS].cpu_us),
                     STI_F_UINT("config_cpu_us", s[KERNEL_STAGE_CONFIG].cpu_us),
                     STI_F_UINT("load_cpu_us", s[KERNEL_STAGE_LOAD].cpu_us),
                     STI_F_UINT("create_cpu_us", s[KERNEL_STAGE_CREATE].cpu_us),
                     STI_F_UINT("data_dir_cpu_us", s[KERNEL_STAGE_DATA_DIR].cpu_us),
                     STI_F_UINT("start_cpu_us", s[KERNEL_STAGE_START].cpu_us));
}

/* ---- open ---------------------------------------------------------------------------------- */

/* APR calls this when a pool cannot grow. The kernel's pools have only the configuration. */
static int out_of_memory(int status)
{
    (void)status;
    xalloc_fail();
}

static int absolute_path(apr_pool_t *pool, const char *path, const char **out, struct sti_err *err)
{
    char here[PATH_MAX];

    *out = path;
    if (path[0] == '/') {
        return STI_OK;
    }
    if (getcwd(here, sizeof here) == NULL) {
        return sti_err_set(err, STI_E_IO, "cannot find the working directory: %s", strerror(errno));
    }

    *out = apr_pstrcat(pool, here, "/", path, NULL);
    return STI_OK;
}

static int read_node_group(struct kernel_node *node, struct kernel_config *config,
                           struct sti_err *err)
{
    void *conf;
    int status = kernel_config_section(config, node->pool, "node", kernel_node_options,
                                       sizeof(struct kernel_node_conf), &conf, err);
    if (status != STI_OK) {
        return status;
    }

    node->conf = *(struct kernel_node_conf *)conf;

    /* The option's range cannot express "0, or at least the minimum". */
    if (node->conf.memory_bytes_max != 0 && node->conf.memory_bytes_max < MEMORY_BYTES_MIN) {
        return sti_err_set(err, STI_E_CONFIG,
                           "node.memory_bytes_max: %" PRId64
                           " bytes are too few: set at least 32M, or 0 for the default",
                           node->conf.memory_bytes_max);
    }

    /* The levels of single components follow later, when their names can be checked. */
    kernel_log_level_set(node->args.log, node->conf.log_level);

    status = absolute_path(node->pool, node->conf.data_dir, &node->data_dir, err);
    if (status != STI_OK) {
        return status;
    }

    if (node->conf.plugin_dir == NULL) {
        return kernel_loader_default_dir(node->pool, &node->plugin_dir, err);
    }
    return absolute_path(node->pool, node->conf.plugin_dir, &node->plugin_dir, err);
}

int kernel_node_folder(const char *config_path, char **data_dir, int32_t *node_id,
                       struct sti_err *err)
{
    /* No plugin is loaded here, so the broker's top-level names must be listed to be accepted. */
    static const char *const groups[] = {"broker", NULL};
    static const char *const roots[] = {"topics", NULL};

    *data_dir = NULL;
    apr_pool_t *pool;
    if (apr_initialize() != APR_SUCCESS ||
        apr_pool_create_ex(&pool, NULL, out_of_memory, NULL) != APR_SUCCESS) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    struct kernel_config *config;
    int status = kernel_config_read(pool, config_path, NULL, 0, groups, roots, &config, err);
    if (status != STI_OK) {
        goto done;
    }

    void *section = NULL;
    status = kernel_config_section(config, pool, "node", kernel_node_options,
                                   sizeof(struct kernel_node_conf), &section, err);
    if (status != STI_OK) {
        goto done;
    }

    const struct kernel_node_conf *conf = section;
    const char *path;
    status = absolute_path(pool, conf->data_dir, &path, err);
    if (status != STI_OK) {
        goto done;
    }

    *node_id = (int32_t)conf->node_id;
    *data_dir = xstrdup(path);

done:
    apr_pool_destroy(pool);
    apr_terminate();
    return status;
}

struct kernel_instance *kernel_instance_new(struct kernel_node *node, apr_pool_t *pool,
                                            const char *name, const char *section)
{
    /* The struct outlives the instance's own pool: other threads read it without a lock. */
    struct kernel_instance *item = apr_pcalloc(pool, sizeof *item);

    apr_pool_create(&item->pool, node->pool);
    item->name = apr_pstrdup(pool, name);
    item->section = apr_pstrdup(pool, section);
    item->generation = 1;
    atomic_init(&item->state, KERNEL_LOADED);
    kernel_host_fill(&node->services, item);
    return item;
}

static struct kernel_instance *add_instance(struct kernel_node *node, const char *name,
                                            const char *section)
{
    struct kernel_instance *item = kernel_instance_new(node, node->pool, name, section);
    node->registry->items[node->registry->count++] = item;
    return item;
}

static int fill_section(struct kernel_config *config, struct kernel_instance *item,
                        struct sti_err *err)
{
    const struct sti_plugin *desc = item->plugin.desc;
    return kernel_config_section(config, item->pool, item->section, desc->options, desc->conf_size,
                                 &item->conf, err);
}

static int load_builtins(struct kernel_node *node, struct kernel_config *config,
                         struct sti_err *err)
{
    for (size_t i = 0; node->builtin_names[i] != NULL; i++) {
        const char *name = node->builtin_names[i];
        struct kernel_instance *item = add_instance(node, name, name);

        int status = kernel_loader_builtin(item->pool, node->args.builtins[i], &item->plugin, err);
        if (status != STI_OK) {
            return status;
        }

        status = fill_section(config, item, err);
        if (status != STI_OK) {
            return status;
        }
    }
    return STI_OK;
}

static int load_one(struct kernel_node *node, struct kernel_config *config, const char *name,
                    struct kernel_hosts *hosts, struct sti_err *err)
{
    const char *section = apr_pstrcat(node->pool, "plugins.", name, NULL);
    const char *file;
    const char *where;

    int status = kernel_config_instance_file(config, node->pool, name, &file, &where, err);
    if (status != STI_OK) {
        return status;
    }

    struct kernel_instance *item = add_instance(node, name, section);
    struct sti_err cause = {0};
    status = kernel_loader_open(node->pool, node->plugin_dir, file, &item->plugin, &cause);
    kernel_loader_note(node->mapped, &item->plugin);

    if (status == STI_OK) {
        kernel_hosts_add(hosts, config, section, item->plugin.desc);
        return STI_OK;
    }

    if (item->plugin.optional) {
        kernel_log_event(node->args.log, STI_LOG_WARN, "plugin_left_out",
                         "an optional plugin was refused and is not loaded",
                         STI_F_STR("instance", name), STI_F_STR("error", cause.msg));

        /* A --set for this instance must not fail the start as unused. */
        kernel_config_skip(config, section);
        node->registry->count--;
        apr_pool_destroy(item->pool);
        return STI_OK;
    }

    return sti_err_set(err, status, "%s  [%s]", cause.msg, where);
}

static int load_all(struct kernel_node *node, struct kernel_config *config, struct sti_err *err)
{
    size_t builtins = 0;
    size_t count = kernel_config_instance_count(config);
    while (node->builtin_names[builtins] != NULL) {
        builtins++;
    }

    node->services.registry = node->registry = kernel_registry_new(node->pool, builtins + count);
    int status = load_builtins(node, config, err);

    /* All plugins are loaded first, because the default of a host depends on the other listeners. */
    struct kernel_hosts hosts = {0};
    for (size_t i = 0; i < count && status == STI_OK; i++) {
        status = load_one(node, config, kernel_config_instance(config, i), &hosts, err);
    }

    kernel_hosts_apply(&hosts, config);
    if (status == STI_OK) {
        status =
            kernel_hosts_check(&hosts, node->conf.cluster.items, node->conf.cluster.count, err);
    }

    for (size_t i = builtins; i < node->registry->count && status == STI_OK; i++) {
        status = fill_section(config, node->registry->items[i], err);
    }

    if (status == STI_OK) {
        /* Only after all sections can we tell that a --set belongs to none. */
        status = kernel_config_finish(config, err);
    }

    if (status != STI_OK) {
        return status;
    }

    /* These checks compare instances with each other, so all must be loaded. */
    for (size_t i = 0; i < node->registry->count; i++) {
        struct kernel_instance *item = node->registry->items[i];
        status = kernel_check_providers(node->registry, config, item->pool, item, item->conf, err);
        if (status != STI_OK) {
            return status;
        }
    }
    return kernel_check_ports(node->registry, err);
}

int kernel_node_overrides(const struct kernel_node *node, struct kernel_config *config,
                          struct kernel_log *log, struct sti_err *err)
{
    if (node->args.localhost) {
        kernel_config_default_host(config, "localhost");
    }
    if (node->args.add_instances != NULL) {
        node->args.add_instances(config, node->plugin_dir);
    }

    int32_t mode = node->conf.kafka_variables;
    if (mode == KERNEL_VARIABLES_IGNORE || node->args.kafka_variables == NULL) {
        return STI_OK;
    }
    return node->args.kafka_variables(config, mode == KERNEL_VARIABLES_APPLY, log, err);
}

static int open_inner(struct kernel_node *node, struct sti_err *err)
{
    kernel_services_init(&node->services);

    struct kernel_config *config;
    int status = kernel_config_read(node->pool, node->args.config_path, node->args.sets,
                                    node->args.set_count, node->builtin_names, node->root_keys,
                                    &config, err);
    if (status != STI_OK) {
        return status;
    }

    /* The group `node` comes first: it says where the plugins are, and whether Kafka's variables
     * override their options. */
    status = read_node_group(node, config, err);
    if (status != STI_OK) {
        return status;
    }

    status = kernel_node_overrides(node, config, node->args.log, err);
    if (status != STI_OK) {
        return status;
    }

    /* A variable may have moved the data folder. */
    if (node->conf.kafka_variables == KERNEL_VARIABLES_APPLY) {
        status = read_node_group(node, config, err);
        if (status != STI_OK) {
            return status;
        }
    }
    stage_end(node, KERNEL_STAGE_CONFIG);

    status = load_all(node, config, err);
    if (status != STI_OK) {
        return status;
    }

    status = kernel_log_levels_check(config, node->builtin_names, &node->conf, err);
    if (status != STI_OK) {
        return status;
    }
    kernel_log_levels_apply(node->args.log, &node->conf);

    status = kernel_lifecycle_order(&node->life, node->pool, node->registry, err);
    stage_end(node, KERNEL_STAGE_LOAD);
    return status;
}

/* Collect the keys of the top-level options of all built-in plugins. */
static const char **find_roots(apr_pool_t *pool, const struct sti_plugin *const *builtins)
{
    apr_array_header_t *keys = apr_array_make(pool, 8, sizeof(const char *));

    for (; builtins != NULL && *builtins != NULL; builtins++) {
        const struct sti_option *const *opt = (*builtins)->options;
        for (; opt != NULL && *opt != NULL; opt++) {
            if (((*opt)->flags & STI_OPT_ROOT) != 0) {
                APR_ARRAY_PUSH(keys, const char *) = (*opt)->key;
            }
        }
    }

    APR_ARRAY_PUSH(keys, const char *) = NULL;
    return (const char **)(void *)keys->elts;
}

int kernel_node_open(const struct kernel_node_args *args, struct kernel_node **out,
                     struct sti_err *err)
{
    apr_pool_t *pool;

    *out = NULL;
    if (apr_initialize() != APR_SUCCESS ||
        apr_pool_create_ex(&pool, NULL, out_of_memory, NULL) != APR_SUCCESS) {
        return sti_err_set(err, STI_E_NO_MEMORY, "kernel: cannot set up memory pools");
    }

    struct kernel_node *node = apr_pcalloc(pool, sizeof *node);
    size_t builtins = 0;
    while (args->builtins != NULL && args->builtins[builtins] != NULL) {
        builtins++;
    }

    node->pool = pool;
    node->args = *args;
    node->identity.dir_fd = node->identity.lock_fd = -1;
    node->builtin_names = apr_pcalloc(pool, (builtins + 1) * sizeof *node->builtin_names);

    for (size_t i = 0; i < builtins; i++) {
        node->builtin_names[i] = args->builtins[i]->name;
    }

    node->root_keys = find_roots(pool, args->builtins);
    node->services.log = args->log;

    /* An empty registry lets kernel_node_free run after a failure at any step. */
    node->registry = kernel_registry_new(pool, 0);
    node->mapped = apr_hash_make(pool);
    node->life = (struct kernel_lifecycle){
        .log = args->log, .missed = args->missed, .missed_arg = args->missed_arg};
    pthread_mutex_init(&node->reloads.mu, NULL);

    node->services.node = (struct sti_node){.struct_size = sizeof(struct sti_node),
                                            .version = kernel_version(),
                                            .disk_id = node->identity.disk_id,
                                            .commit = kernel_commit(),
                                            .started_us = kernel_clock_us(STI_CLOCK_MONOTONIC)};
    kernel_host_random(NULL, &node->services.node.incarnation,
                       sizeof node->services.node.incarnation);
    stage_end(node, KERNEL_STAGE_PROCESS);

    int status = open_inner(node, err);
    if (status != STI_OK) {
        kernel_node_free(node);
        return status;
    }

    /* Plugins see these values as host->node. No instance has been created yet. */
    node->services.node.node_id = (int32_t)node->conf.node_id;
    node->services.node.memory_bytes_max = (uint64_t)node->conf.memory_bytes_max;
    if (node->conf.memory_bytes_max == 0) {
        node->services.node.memory_bytes_max = system_limits_memory() / 2;
    }
    node->services.node.client_share_percent = (uint64_t)node->conf.client_share_percent;
    node->services.node.data_dir = node->data_dir;
    node->services.node.cluster = node->conf.cluster.items;
    node->services.node.cluster_count = (uint32_t)node->conf.cluster.count;

    *out = node;
    return STI_OK;
}

/* ---- check, start -------------------------------------------------------------------------- */

/* Create the services that instances use. After an error, kernel_node_free releases them. */
static int services_create(struct kernel_node *node, struct sti_err *err)
{
    struct kernel_services *s = &node->services;
    int64_t threads = node->conf.executor_threads;
    if (threads == 0) {
        int64_t cores = cores_available();
        threads = MIN(MAX(cores * THREADS_PER_CORE, THREADS_MIN), THREADS_MAX);
    }

    s->metrics = kernel_metrics_new((size_t)node->conf.metrics_max);

    int status = kernel_executor_new(&s->executor, (uint32_t)threads, err);
    if (status != STI_OK) {
        return status;
    }

    /* Urgent tasks have their own thread, because all others may be blocked on a disk. */
    status = kernel_executor_new(&s->urgent_executor, 1, err);
    if (status != STI_OK) {
        return status;
    }

    struct kernel_audit_conf audit = node->conf.audit;
    if (audit.path[0] != '/') {
        audit.path = apr_pstrcat(node->pool, node->data_dir, "/", audit.path, NULL);
    }

    s->audit = kernel_audit_new(&audit, s->executor, s->log);

    kernel_executor_set_urgent(s->urgent_executor);
    kernel_strand_init(s->urgent_executor, &s->urgent);

    kernel_executor_measure(
        s->executor,
        kernel_metrics_histogram(s->metrics, "streamit_executor_wait_seconds", NULL,
                                 "Time that a task waits for a thread; one in 32 is measured."),
        kernel_metrics_histogram(s->metrics, "streamit_executor_run_seconds", NULL,
                                 "Time that a task runs; one in 32 is measured."));
    kernel_executor_measure(
        s->urgent_executor,
        kernel_metrics_histogram(s->metrics, "streamit_urgent_wait_seconds", NULL,
                                 "Time that an urgent task waits; one in 32 is measured."),
        kernel_metrics_histogram(s->metrics, "streamit_urgent_run_seconds", NULL,
                                 "Time that urgent tasks run; one in 32 is measured."));
    return STI_OK;
}

int kernel_node_check(struct kernel_node *node, struct sti_err *err)
{
    int status = services_create(node, err);
    if (status != STI_OK) {
        return status;
    }

    /* Plugins check their options in `create`, so the check goes that far, but starts nothing. */
    status = kernel_lifecycle_create(&node->life, err);
    if (status != STI_OK) {
        return status;
    }

    status = kernel_check_start(node, err);
    kernel_lifecycle_destroy(&node->life);
    return status;
}

/* Log `ready`, with the addresses that the instances have announced. */
static void log_ready(struct kernel_node *node)
{
    struct kernel_services *s = &node->services;
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
    struct kernel_log_pair pairs[KERNEL_LISTENERS_MAX];
    size_t count = 0;

    /* An instance is one JSON key, so its addresses are joined with commas. */
    pthread_mutex_lock(&s->mu);
    for (size_t i = 0; i < s->listener_count; i++) {
        const struct kernel_listener *l = &s->listeners[i];
        size_t k = 0;
        while (k < count && strcmp(pairs[k].key, l->owner->name) != 0) {
            k++;
        }

        if (k < count) {
            pairs[k].value = apr_pstrcat(node->pool, pairs[k].value, ",", l->address, NULL);
        } else {
            pairs[count++] = (struct kernel_log_pair){.key = l->owner->name,
                                                      .value = apr_pstrdup(node->pool, l->address)};
        }
    }
    pthread_mutex_unlock(&s->mu);

    pthread_mutex_lock(&node->identity.mu);
    memcpy(cluster_id, node->identity.cluster_id, sizeof cluster_id);
    pthread_mutex_unlock(&node->identity.mu);

    uint64_t us = kernel_clock_us(STI_CLOCK_MONOTONIC) - s->node.started_us;
    const struct sti_field *const fields[] = {
        STI_F_STR("version", s->node.version),        STI_F_INT("node_id", s->node.node_id),
        STI_F_STR("cluster_id", cluster_id),          STI_F_STR("data_dir", s->node.data_dir),
        STI_F_DOUBLE("startup_ms", (double)us / 1e3), NULL};
    kernel_log_write_object(s->log, STI_LOG_INFO, "kernel", "ready", "ready to accept connections",
                            fields, "listeners", pairs, count);
}

static int take_data_dir(struct kernel_node *node, struct sti_err *err)
{
    int status = datadir_identity_open(node->data_dir, (int32_t)node->conf.node_id,
                                       node->conf.cluster.count > 0, &node->identity, err);
    if (status != STI_OK) {
        return status;
    }

    node->services.identity = &node->identity;
    node->services.node.last_end = clean_shutdown_read(node->data_dir);

    /* A failed start puts these bytes back. */
    node->last_end_len = clean_shutdown_keep(node->data_dir, node->last_end);
    return STI_OK;
}

static void datadir_sync_run(struct sti_task *task)
{
    struct kernel_datadir_sync *s = (struct kernel_datadir_sync *)(void *)task;

    s->status = STI_OK;
    if (s->identity != NULL) {
        s->status = datadir_identity_sync(s->identity, &s->err);
    }
    (void)sem_post(&s->step_done);

    clean_shutdown_running(s->data_dir);
    (void)sem_post(&s->step_done);
}

static void semaphore_wait(sem_t *sem)
{
    while (sem_wait(sem) != 0 && errno == EINTR) {
    }
}

/* True if `last-end` must stay as it is until the start has succeeded: the plugins first have to
 * store that the power failed, or that the folder is a copy. */
static bool keeps_last_end(const struct kernel_node *node)
{
    int32_t end = node->services.node.last_end;
    return end == STI_END_POWER_LOST || end == STI_END_COPIED;
}

/* Start two writes on the executor: a new identity, which `ready` waits for, and "running" in
 * `last-end`, which only the stop waits for. */
static void datadir_sync_begin(struct kernel_node *node)
{
    struct kernel_datadir_sync *s = &node->sync;
    bool new_identity = node->identity.created != 0;
    if (!new_identity && keeps_last_end(node)) {
        return;
    }
    if (sem_init(&s->step_done, 0, 0) != 0) {
        return;
    }

    s->task.run = datadir_sync_run;
    s->identity = new_identity ? &node->identity : NULL;
    s->data_dir = node->data_dir;
    s->posted = true;
    kernel_executor_post(node->services.executor, &s->task);
}

/* Wait until the identity is durable. @return STI_OK, STI_E_IO */
static int datadir_sync_wait(struct kernel_node *node, struct sti_err *err)
{
    struct kernel_datadir_sync *s = &node->sync;
    if (!s->posted) {
        return STI_OK;
    }

    semaphore_wait(&s->step_done);
    if (s->status == STI_OK && s->identity != NULL) {
        kernel_log_event(node->args.log, STI_LOG_INFO, "identity_created",
                         "created an identity for the data folder",
                         STI_F_STR("data_dir", node->data_dir),
                         STI_F_STR("disk_id", node->identity.disk_id));
    } else if (s->status != STI_OK && err != NULL) {
        *err = s->err;
    }

    return s->status;
}

/* Wait until the background task no longer writes to `last-end`. */
static void datadir_sync_join(struct kernel_node *node)
{
    if (node->sync.posted) {
        semaphore_wait(&node->sync.step_done);
        (void)sem_destroy(&node->sync.step_done);
        node->sync.posted = false;
    }
}

void kernel_node_write_markers(struct kernel_node *node, apr_pool_t *scratch)
{
    const struct plugin_marker **markers = kernel_markers_of(node, scratch);
    struct sti_err err = {0};
    for (size_t i = 0; i < node->registry->count; i++) {
        if (plugin_marker_write(node->data_dir, markers[i], &err) != STI_OK) {
            kernel_log_event(node->args.log, STI_LOG_WARN, "engine_not_noted", err.msg,
                             STI_F_STR("instance", markers[i]->instance));
        }
    }

    if (plugin_marker_forget(node->data_dir, markers, node->registry->count, &err) != STI_OK) {
        kernel_log_event(node->args.log, STI_LOG_WARN, "engine_not_noted", err.msg);
    }
}

/* Lock the data folder, and check that the instances can run on it. */
static int open_data_dir(struct kernel_node *node, struct sti_err *err)
{
    int status = take_data_dir(node, err);
    if (status != STI_OK) {
        return status;
    }

    status = kernel_check_engines(node, err);
    if (status != STI_OK) {
        return status;
    }

    /* A node with an auth plugin must not serve without its audit log. */
    for (size_t i = 0; i < node->registry->count; i++) {
        if (kernel_registry_provides(node->registry->items[i], STI_AUTH_ID) == NULL) {
            continue;
        }

        status = kernel_audit_check(node->services.audit, err);
        if (status != STI_OK) {
            return status;
        }
    }
    return STI_OK;
}

static int start(struct kernel_node *node, struct sti_err *err)
{
    int status = services_create(node, err);
    if (status != STI_OK) {
        return status;
    }

    /* Create first: options that a plugin refuses then leave the data folder untouched. */
    status = kernel_lifecycle_create(&node->life, err);
    stage_end(node, KERNEL_STAGE_CREATE);
    if (status != STI_OK) {
        return status;
    }

    status = open_data_dir(node, err);
    if (status != STI_OK) {
        kernel_lifecycle_destroy(&node->life);
        return status;
    }

    /* Syncs are slow, so they run while the instances start. */
    datadir_sync_begin(node);
    kernel_reloads_start(node);
    stage_end(node, KERNEL_STAGE_DATA_DIR);

    status = kernel_lifecycle_start(&node->life, err);
    if (status == STI_OK && node->reloads.provider != NULL) {
        status = node->reloads.provider->started(node->reloads.broker->self, err);
    }
    stage_end(node, KERNEL_STAGE_START);

    if (status != STI_OK) {
        kernel_lifecycle_unwind(&node->life);
        (void)datadir_sync_wait(node, NULL);
        return status;
    }

    /* The node is not ready while a power failure could still take its identity. */
    status = datadir_sync_wait(node, err);
    stage_end(node, KERNEL_STAGE_SYNC);

    if (status != STI_OK) {
        kernel_lifecycle_unwind(&node->life);
        return status;
    }

    /* The plugins have now stored how the last run ended, so the file may change. */
    if (keeps_last_end(node)) {
        clean_shutdown_running(node->data_dir);
    }

    kernel_host_warn_open(&node->services);
    atomic_store(&node->services.state, STI_NODE_READY);
    log_ready(node);
    log_stages(node);
    kernel_node_write_markers(node, node->pool);
    return STI_OK;
}

int kernel_node_start(struct kernel_node *node, struct sti_err *err)
{
    int status = start(node, err);
    if (status != STI_OK && node->sync.posted) {
        /* The next start must see how the last real run ended, not a crash of this one. */
        datadir_sync_join(node);
        clean_shutdown_restore(node->data_dir, node->last_end, node->last_end_len);
    }
    return status;
}

/* ---- stop ---------------------------------------------------------------------------------- */

int kernel_node_stop(struct kernel_node *node, struct sti_err *err)
{
    uint64_t since = kernel_clock_us(STI_CLOCK_MONOTONIC);

    atomic_store(&node->services.state, STI_NODE_DRAINING);
    kernel_reloads_stop(node);
    kernel_log_event(node->args.log, STI_LOG_INFO, "draining",
                     "shutting down: new requests are refused",
                     STI_F_INT("deadline_ms", node->conf.drain_timeout_ms));

    /* The audit log is flushed also after a failed stop, because nothing is freed then. */
    int status = kernel_lifecycle_stop(&node->life, (uint32_t)node->conf.drain_timeout_ms, err);
    kernel_audit_flush(node->services.audit);

    if (status != STI_OK) {
        return status;
    }
    if (node->reloads.stuck != NULL) { /* it may still call the others */
        return sti_err_set(err, STI_E_TIMED_OUT,
                           "the old instance %s has not stopped since a reload",
                           node->reloads.stuck->name);
    }

    kernel_lifecycle_destroy(&node->life);

    /* Wait for the task of the start, or its "running" could overwrite the clean shutdown. */
    datadir_sync_join(node);
    clean_shutdown_stopped(node->data_dir);
    datadir_identity_close(&node->identity);

    atomic_store(&node->services.state, STI_NODE_STOPPED);
    kernel_log_event(node->args.log, STI_LOG_INFO, "stopped", "the node has stopped",
                     STI_F_UINT("us", kernel_clock_us(STI_CLOCK_MONOTONIC) - since));
    return STI_OK;
}

/* True if no instance is still running. Otherwise nothing may be freed or unmapped. */
static bool all_stopped(const struct kernel_node *node)
{
    for (size_t i = 0; i < node->registry->count; i++) {
        int state = kernel_instance_state(node->registry->items[i]);
        if (state == KERNEL_STARTED || state == KERNEL_STOPPED) {
            return false;
        }
    }
    return true;
}

void kernel_node_free(struct kernel_node *node)
{
    if (node == NULL || !all_stopped(node)) {
        return;
    }

    /* The threads end first: their last tasks use the audit log and the code of plugins. */
    kernel_executor_free(node->services.executor);
    kernel_executor_free(node->services.urgent_executor);
    kernel_audit_free(node->services.audit);

    for (size_t i = node->registry->count; i > 0; i--) {
        kernel_loader_close(&node->registry->items[i - 1]->plugin);
    }

    datadir_identity_close(&node->identity);
    kernel_metrics_free(node->services.metrics);
    kernel_services_fini(&node->services);
    pthread_mutex_destroy(&node->reloads.mu);
    apr_pool_destroy(node->pool);
    apr_terminate();
}

size_t kernel_node_instance_count(const struct kernel_node *node)
{
    return node->registry->count;
}

const char *kernel_node_address(struct kernel_node *node, const char *instance)
{
    struct kernel_services *s = &node->services;
    const char *address = "";

    /* Go backwards, so that the address that was announced first wins. */
    pthread_mutex_lock(&s->mu);
    for (size_t i = s->listener_count; i-- > 0;) {
        const struct kernel_instance *owner = s->listeners[i].owner;
        if (kernel_instance_is_shown(owner) && strcmp(owner->name, instance) == 0) {
            address = s->listeners[i].address;
        }
    }
    pthread_mutex_unlock(&s->mu);
    return address;
}

uint64_t kernel_node_memory_bytes(const struct kernel_node *node)
{
    return node->services.node.memory_bytes_max;
}

uint64_t kernel_node_activity(struct kernel_node *node)
{
    struct kernel_executor_stats stats = {0};
    if (node->services.executor != NULL) {
        kernel_executor_stats(node->services.executor, &stats);
    }
    return stats.tasks_run;
}

static void pulse_run(struct sti_task *task)
{
    struct kernel_pulse *pulse = (struct kernel_pulse *)(void *)task;
    atomic_store(&pulse->ran, true);
}

bool kernel_node_responds(struct kernel_node *node)
{
    struct kernel_pulse *pulse = &node->pulse;

    /* A task that is still queued must not be posted again. */
    bool was_posted = pulse->task.run != NULL;
    if (was_posted && !atomic_exchange(&pulse->ran, false)) {
        return false;
    }

    pulse->task.run = pulse_run;
    kernel_strand_post(&node->services.urgent, &pulse->task);
    return true;
}
