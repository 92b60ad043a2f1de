/* node.h -- one node, as the daemon drives it.
 *
 *     open ---> check                    --check: create and destroy; nothing is written
 *          \--> list                     --list-plugins
 *           \-> start ---> reload* ---> stop
 *     free in every case
 *
 * Built-in plugins are given as descriptors; each becomes an instance with its plugin's name, and
 * reads the top-level group of that name. A process has one node, and calls these functions on its
 * main thread.
 *
 * Errors. STI_E_CONFIG, STI_E_PLUGIN_REFUSED and STI_E_ABI_MISMATCH mean that the configuration or
 * a plugin was refused. Any other code comes from the data folder or from a plugin that failed.
 */
#ifndef STREAMIT_KERNEL_NODE_H
#define STREAMIT_KERNEL_NODE_H

#include <stdio.h>

#include "kernel/services/log.h"
#include "streamit/plugin.h"

struct kernel_config;
struct kernel_node;

struct kernel_node_args {
    const char *config_path;
    const char *const *sets; /* PATH=VALUE, of --set */
    size_t set_count;
    bool localhost;                           /* see kernel_config_default_host */
    const struct sti_plugin *const *builtins; /* NULL-terminated */
    struct kernel_log *log;                   /* outlives the node */
    /* The drain deadline has passed; called on a watchdog thread. Must end the process. */
    void (*missed)(void *arg, const char *instance, const char *phase);
    void *missed_arg;
    /* Optional. Tell whether a start with the present files would be refused. A reload begins with
     * this. @return STI_OK; STI_E_UNAVAILABLE (it could not be checked); else the reason */
    int (*precheck)(const struct kernel_node_args *args, struct sti_err *err);
    /* Optional. Called for each reading of the file, unless node.kafka_variables is "ignore". It
     * checks the environment. With `apply` it may change `config`, except for the group `node`.
     * `log` is NULL in a reload. @return STI_OK, STI_E_CONFIG */
    int (*kafka_variables)(struct kernel_config *config, bool apply, struct kernel_log *log,
                           struct sti_err *err);
    /* Optional. Called for each reading of the file, to add instances that it does not name. */
    void (*add_instances)(struct kernel_config *config, const char *plugin_dir);
    /* Optional. Make the main thread call kernel_node_serve_call soon. Any thread. */
    void (*wake)(void);
};

/* The version of StreamIt, "0.1.0". */
const char *kernel_version(void);
/* The source commit, as 12 hex digits; "" if it is unknown. */
const char *kernel_commit(void);
/* The table of group `node`, for the generated documents. */
extern const struct sti_option *const kernel_node_options[];

/* Read and check the configuration, load and check the plugins, and compute their start order. No
 * plugin is called. */
[[nodiscard]] int kernel_node_open(const struct kernel_node_args *args, struct kernel_node **out,
                                   struct sti_err *err);
/* Refuse what a start would refuse, as far as that is known without one. It creates all instances
 * and destroys them again, and reads the data folder. */
[[nodiscard]] int kernel_node_check(struct kernel_node *node, struct sti_err *err);
/* Print one line for each plugin, or a JSON array. */
[[nodiscard]] int kernel_node_list(struct kernel_node *node, FILE *out, bool json,
                                   struct sti_err *err);
/* Create the instances, lock the data folder, start the instances, and log `ready`. After a failure
 * nothing is running. */
[[nodiscard]] int kernel_node_start(struct kernel_node *node, struct sti_err *err);
/* Read and check the whole file again. Add, remove and replace the instances that allow it, and
 * give the others their changed reloadable options. After an error nothing has changed. Other
 * changes are shown as the condition restart_needed. */
[[nodiscard]] int kernel_node_reload(struct kernel_node *node, struct sti_err *err);
/* Like kernel_node_reload, and replace `instance` although it has not changed. For
 * streamit-conform. */
[[nodiscard]] int kernel_node_replace(struct kernel_node *node, const char *instance,
                                      struct sti_err *err);
/* Run the reload that a client has asked for, if there is one. */
void kernel_node_serve_call(struct kernel_node *node);
/* Drain, stop and destroy all instances, within node.drain_timeout_ms. After an error the process
 * must end, and kernel_node_free frees nothing, because a plugin may still be running. */
[[nodiscard]] int kernel_node_stop(struct kernel_node *node, struct sti_err *err);
void kernel_node_free(struct kernel_node *node);

/* The first address on which an instance of a running node listens, "HOST:PORT"; "" if none. */
const char *kernel_node_address(struct kernel_node *node, const char *instance);

/* Read only node.data_dir and node.node_id from a configuration, for tools that work on a stopped
 * node. *data_dir is absolute; the caller frees it. */
[[nodiscard]] int kernel_node_folder(const char *config_path, char **data_dir, int32_t *node_id,
                                     struct sti_err *err);

size_t kernel_node_instance_count(const struct kernel_node *node);
/* The number of executor tasks that have run, as a measure of activity; 0 before the start. */
uint64_t kernel_node_activity(struct kernel_node *node);
/* The effective node.memory_bytes_max. */
uint64_t kernel_node_memory_bytes(const struct kernel_node *node);
/* For a watchdog: true if the urgent strand has run a task since the last call. The node must be
 * started. */
bool kernel_node_responds(struct kernel_node *node);

/* Check a plugin file as a start would. On success *text is its description, as JSON if `json` is
 * set; the caller frees it. A relative path starts at the working directory. */
[[nodiscard]] int kernel_plugin_check(const char *path, bool json, char **text,
                                      struct sti_err *err);

/* Load and check a plugin file, pass its descriptor to `visit`, and unload it. */
[[nodiscard]] int kernel_plugin_visit(const char *path,
                                      void (*visit)(void *arg, const char *file,
                                                    const struct sti_plugin *desc),
                                      void *arg, struct sti_err *err);

#endif /* STREAMIT_KERNEL_NODE_H */
