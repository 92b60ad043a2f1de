/* dev.h -- `streamit dev`: nodes on this machine, as children of the command.
 *
 * cmd_dev.c has the options and the output, dev_setup.c the folder, ports and configurations,
 * dev_nodes.c the processes, and dev_ports.c the check of their ports. The wheel's fixtures run
 * `streamit dev --interactive --json`.
 *
 * Everything runs on the main thread: Linux kills a node when the thread that started it ends.
 */
#ifndef STREAMIT_CLI_DEV_H
#define STREAMIT_CLI_DEV_H

#include <sys/types.h>

#include "cli.h"

#define DEV_HOST "127.0.0.1" /* what is printed; the nodes listen on ::1 too */

enum { DEV_NODES_MAX = 64 };
enum { DEV_KAFKA, DEV_GRPC, DEV_CONSOLE, DEV_RECORDS, DEV_REGISTRY, DEV_PEER, DEV_LISTENERS };

struct dev_node {
    int id;
    pid_t pid;  /* 0: it does not run */
    int status; /* of its last process, from waitpid */
    int ports[DEV_LISTENERS];
    const char *addresses[DEV_LISTENERS]; /* HOST:PORT; NULL: the node lacks this listener */
    json_t *other_ports; /* the further addresses of its last start; NULL while it starts */
    const char *data_dir, *config, *log;
    const char *ready_file; /* the node creates it when it accepts connections */
};

struct dev {
    struct cli *cli;
    json_t *strings;  /* owns the results of dev_format, and each other_ports */
    json_t *settings; /* PATH: VALUE, as for `streamitd --set` */
    json_t *users;    /* NAME: PASSWORD; the first is the superuser */
    bool interactive;
    pid_t parent; /* the nodes stop when this process ends; 0: none */

    const char *program; /* streamitd */
    const char *plugin_dir;
    const char *folder; /* before dev_setup: --data-dir, or NULL */
    int lock_fd;        /* of the folder, or -1. The nodes inherit it */
    pid_t remover;      /* the process that deletes a temporary folder, or 0 */

    /* What a gRPC client needs for these nodes; each may be NULL. */
    const char *user, *password_file, *tls_ca;

    int count; /* before dev_setup: --nodes, or 0 */
    struct dev_node nodes[DEV_NODES_MAX];
    const struct dev_node *failed; /* its log explains the last error; NULL: none does */
};

extern const struct cli_command cli_dev;

/* ---- dev_setup.c ---- */

/* Format a string that lives as long as `dev`. */
STI_PRINTF(2, 3) const char *dev_format(struct dev *dev, const char *fmt, ...);
/* Return the value that the user has given to an option of the nodes, or `fallback`. */
const char *dev_setting(const struct dev *dev, const char *path, const char *fallback);
/* Give a value to an option of the nodes. Both strings are copied. */
void dev_set(struct dev *dev, const char *path, const char *value);
/* Return the path of an option of a listener, such as "plugins.registry_http.port". */
const char *dev_listener_option(struct dev *dev, int listener, const char *option);
/* Lock the folder, reserve the ports, and write the configurations. No other thread may exist yet.
 * @return STI_OK, STI_E_IN_USE (a port or the folder), STI_E_INVALID_ARGUMENT, STI_E_IO */
[[nodiscard]] int dev_setup(struct dev *dev, struct sti_err *err);
/* Unlock the folder, and delete it if it is temporary. No node may run. */
void dev_release_folder(struct dev *dev);

/* ---- dev_nodes.c ---- */

/* True after SIGINT or SIGTERM, or when dev->parent has ended. */
bool dev_is_cancelled(const struct dev *dev);
/* True if the node's process has not ended. */
bool dev_is_running(struct dev_node *node);
/* Describe how a node has ended, and set dev->failed. Returns STI_E_UNAVAILABLE. */
[[nodiscard]] int dev_exit_error(struct dev *dev, const struct dev_node *node, struct sti_err *err);
/* Start one node, or all for NULL, unless they run, and wait until they accept connections. If all
 * nodes then run, also wait until the cluster tolerates the loss of one.
 * @return STI_OK, STI_E_UNAVAILABLE (a node has ended), STI_E_TIMED_OUT, STI_E_CANCELLED, STI_E_IO;
 * the error of a refused login, or of dev_check_ports */
[[nodiscard]] int dev_start(struct dev *dev, const struct dev_node *only, struct sti_err *err);
/* Create the users, after the first start. @return as sti_admin_create_user */
[[nodiscard]] int dev_create_users(struct dev *dev, struct sti_err *err);
/* Send a signal to one node, or to all for NULL, and wait for their end. SIGKILL follows at the
 * timeout. @return STI_OK; STI_E_UNAVAILABLE if a graceful shutdown has failed */
[[nodiscard]] int dev_stop(struct dev *dev, const struct dev_node *only, int signo,
                           struct sti_err *err);

/* ---- dev_ports.c ---- */

/* Set node->other_ports of a node that is ready, and warn of ports that other machines can reach.
 * @return STI_OK; STI_E_PRECONDITION if the user has not asked for such a port */
[[nodiscard]] int dev_check_ports(struct dev *dev, struct dev_node *node, struct sti_err *err);

#endif /* STREAMIT_CLI_DEV_H */
