/* dev_nodes.c -- starts and stops the nodes of `streamit dev`, and waits for them. */
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "dev.h"
#include "lib/base/secret.h"
#include "lib/base/units.h"
#include "lib/base/xalloc.h"
#include "streamit/metrics.h"
#include "streamit/minmax.h"

enum {
    POLL_MS = 5,
    FILE_POLL_MS = 1,       /* for a node's ready file, which appears after about 10 ms */
    CALL_TIMEOUT_MS = 2000, /* of a call that is repeated; it delays the reaction to a signal */
    EXIT_CANNOT_RUN = 127
};

/* ---- processes ------------------------------------------------------------------------------- */

bool dev_is_cancelled(const struct dev *dev)
{
    return cli_interrupted || (dev->parent != 0 && getppid() != dev->parent);
}

bool dev_is_running(struct dev_node *node)
{
    if (node->pid != 0 && waitpid(node->pid, &node->status, WNOHANG) == node->pid) {
        node->pid = 0;
    }
    return node->pid != 0;
}

int dev_exit_error(struct dev *dev, const struct dev_node *node, struct sti_err *err)
{
    dev->failed = node;
    if (WIFSIGNALED(node->status)) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "node %d ended with signal %d", node->id,
                           WTERMSIG(node->status));
    }
    return sti_err_set(err, STI_E_UNAVAILABLE, "node %d ended with status %d", node->id,
                       WEXITSTATUS(node->status));
}

/* The caller frees the array, but not its strings. */
static const char **make_arguments(struct dev *dev, const struct dev_node *node)
{
    const char *const first[] = {
        dev->program,  "--log-format=text",
        "--localhost", "--config",
        node->config,  dev_format(dev, "--set=node.data_dir=%s", node->data_dir)};
    size_t count = countof(first);
    const char **argv = xcalloc(count + json_object_size(dev->settings) + 1, sizeof *argv);
    memcpy(argv, first, sizeof first);

    const char *path;
    json_t *value;
    json_object_foreach(dev->settings, path, value)
    {
        /* Only one node can have the port of a further listener. */
        bool needs_free_port = node->id > 1 && fnmatch("plugins.*.port", path, 0) == 0;
        argv[count++] =
            dev_format(dev, "--set=%s=%s", path, needs_free_port ? "0" : json_string_value(value));
    }
    return argv;
}

/* The caller frees the array, but not its strings. */
static const char **make_environment(struct dev *dev, const struct dev_node *node)
{
    size_t count = 0;
    while (environ[count] != NULL) {
        count++;
    }

    /* Of two variables with one name, the first counts. */
    const char **envp = xcalloc(count + 2, sizeof *envp);
    envp[0] = dev_format(dev, "STREAMIT_HEALTH_FILE=%s", node->ready_file);
    memcpy(envp + 1, environ, count * sizeof *envp);
    return envp;
}

/* The parent may have threads, so this makes only system calls. */
static _Noreturn void exec_node(pid_t parent, int log_fd, const char **argv, const char **envp)
{
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent) {
        _exit(EXIT_CANNOT_RUN);
    }

    /* Ctrl-C must not reach the node: our SIGTERM would be its second signal, and abort it. */
    (void)setpgid(0, 0);

    (void)close(STDIN_FILENO); /* the node opens /dev/null in its place */
    (void)dup2(log_fd, STDOUT_FILENO);
    (void)dup2(log_fd, STDERR_FILENO);
    (void)execve(argv[0], (char *const *)(uintptr_t)argv, (char *const *)(uintptr_t)envp);
    _exit(EXIT_CANNOT_RUN);
}

static int spawn(struct dev *dev, struct dev_node *node, struct sti_err *err)
{
    int log_fd = open(node->log, O_WRONLY | O_CREAT | O_APPEND | O_NOFOLLOW | O_CLOEXEC, 0640);
    if (log_fd < 0) {
        return sti_err_set(err, STI_E_IO, "cannot open %.170s: %s", node->log, strerror(errno));
    }
    (void)unlink(node->ready_file);
    node->other_ports = NULL;

    const char **argv = make_arguments(dev, node);
    const char **envp = make_environment(dev, node);
    pid_t parent = getpid();

    int rc = STI_OK;
    pid_t pid = fork();
    if (pid == 0) {
        exec_node(parent, log_fd, argv, envp);
    } else if (pid < 0) {
        rc = sti_err_set(err, STI_E_IO, "cannot start node %d: %s", node->id, strerror(errno));
    } else {
        node->pid = pid;
    }

    free(envp);
    free(argv);
    (void)close(log_fd);
    return rc;
}

static uint64_t make_deadline_us(const struct dev *dev)
{
    return cli_now_us() + (uint64_t)dev->cli->timeout_ms * 1000u;
}

int dev_stop(struct dev *dev, const struct dev_node *only, int signo, struct sti_err *err)
{
    struct dev_node *stopping[DEV_NODES_MAX];
    int count = 0;
    for (struct dev_node *node = dev->nodes; node < dev->nodes + dev->count; node++) {
        if ((only == NULL || node == only) && dev_is_running(node)) {
            (void)kill(node->pid, signo);
            stopping[count++] = node;
        }
    }

    int rc = STI_OK;
    uint64_t deadline_us = make_deadline_us(dev);
    for (int i = 0; i < count; i++) {
        while (dev_is_running(stopping[i])) {
            if (cli_now_us() >= deadline_us) {
                (void)kill(stopping[i]->pid, SIGKILL);
            }
            (void)usleep(POLL_MS * 1000);
        }

        if (signo != SIGKILL && stopping[i]->status != 0) {
            rc = dev_exit_error(dev, stopping[i], err);
        }
    }
    return rc;
}

/* ---- readiness ------------------------------------------------------------------------------- */

/* The user's profile and credentials are meant for other servers, so this is not cli_connect. */
static int connect_to(const struct dev *dev, const struct dev_node *node, uint32_t timeout_ms,
                      struct sti_client **out, struct sti_err *err)
{
    char *password = NULL;
    if (dev->user != NULL) {
        int rc = cli_secret_read(CLI_PASSWORD, dev->password_file, dev->user, &password, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    struct sti_client_config config;
    sti_client_config_init(&config);
    config.servers = node->addresses[DEV_GRPC];
    config.client_id = dev->cli->client_id;
    config.timeout_ms = timeout_ms;
    config.backoff_min_ms = POLL_MS;
    config.backoff_max_ms = 4 * POLL_MS;
    config.flags = STI_CLIENT_ALLOW_PLAINTEXT;
    config.tls_ca = dev->tls_ca;
    config.user = dev->user;
    config.password = password;

    int rc = sti_client_new(out, &config, err);
    secret_free(password);
    return rc;
}

/* Return what a node still waits for, or NULL. Until then a new topic can get too few replicas, or
 * the loss of one node can stop the cluster. */
static const char *find_obstacle(const struct dev *dev, const struct sti_admin_cluster *view)
{
    for (size_t i = 0; i < view->condition_count; i++) {
        const struct sti_admin_condition *condition = &view->conditions[i];
        if (condition->level >= STI_HEALTH_NOT_READY ||
            strcmp(condition->name, STI_CONDITION_CATCHING_UP) == 0) {
            return condition->detail;
        }
    }

    int up = 0, voters = 0;
    for (size_t i = 0; i < view->node_count; i++) {
        up += strcmp(view->nodes[i].state, "fenced") != 0;
        voters += view->nodes[i].voter;
    }
    if (up < dev->count) {
        return "another node is down, or has not joined";
    }

    /* A cluster has an odd number of voters. */
    int64_t voters_max = 0;
    (void)units_parse(NULL, dev_setting(dev, "plugins.metadata_raft.voters_max", "3"), &voters_max);
    int64_t expected = (MIN(voters_max, dev->count) - 1) | 1;
    return voters < expected ? "the cluster has too few voters" : NULL;
}

/* Sleep between two checks of `awaited`, unless the wait must end. `err` has the reason to wait. */
static int wait_step(struct dev *dev, const struct dev_node *awaited, unsigned sleep_ms,
                     uint64_t deadline_us, struct sti_err *err)
{
    if (dev_is_cancelled(dev)) {
        return sti_err_set(err, STI_E_CANCELLED, "the start was interrupted");
    }

    for (struct dev_node *node = dev->nodes; node < dev->nodes + dev->count; node++) {
        if (node->pid != 0 && !dev_is_running(node)) {
            return dev_exit_error(dev, node, err);
        }
    }

    if (cli_now_us() >= deadline_us) {
        dev->failed = awaited;
        err->code = STI_E_TIMED_OUT;
        return sti_err_wrap(err, STI_E_TIMED_OUT, "node %d was not ready after %u ms", awaited->id,
                            dev->cli->timeout_ms);
    }

    (void)usleep(sleep_ms * 1000);
    return STI_OK;
}

static int wait_in_sync(struct dev *dev, const struct dev_node *node, uint64_t deadline_us,
                        struct sti_err *err)
{
    struct sti_client *client = NULL;
    int rc = connect_to(dev, node, CALL_TIMEOUT_MS, &client, err);

    while (rc == STI_OK) {
        struct sti_admin_cluster *view;
        rc = sti_admin_describe_cluster(client, &view, err);
        if (rc == STI_OK) {
            const char *obstacle = find_obstacle(dev, view);
            if (obstacle != NULL) {
                rc = sti_err_set(err, STI_E_UNAVAILABLE, "%s", obstacle);
            }
            sti_admin_cluster_free(view);
        }

        if (rc == STI_OK || rc == STI_E_UNAUTHENTICATED || rc == STI_E_PERMISSION_DENIED) {
            break;
        }
        rc = wait_step(dev, node, POLL_MS, deadline_us, err);
    }

    sti_client_free(client);
    return rc;
}

int dev_start(struct dev *dev, const struct dev_node *only, struct sti_err *err)
{
    const struct dev_node *end = dev->nodes + dev->count;
    uint64_t deadline_us = make_deadline_us(dev);
    int rc = STI_OK, running = 0;

    for (struct dev_node *node = dev->nodes; rc == STI_OK && node < end; node++) {
        if (!dev_is_running(node) && (only == NULL || node == only)) {
            rc = spawn(dev, node, err);
        }
        running += node->pid != 0;
    }

    for (struct dev_node *node = dev->nodes; node < end; node++) {
        while (rc == STI_OK && node->pid != 0 && access(node->ready_file, F_OK) != 0) {
            (void)sti_err_set(err, STI_E_UNAVAILABLE, "it does not accept connections");
            rc = wait_step(dev, node, FILE_POLL_MS, deadline_us, err);
        }

        if (rc == STI_OK && node->pid != 0 && node->other_ports == NULL) {
            rc = dev_check_ports(dev, node, err);
        }
    }

    /* All nodes have the same plugins, and none may keep such a port open. */
    if (rc == STI_E_PRECONDITION) {
        struct sti_err ignored;
        (void)dev_stop(dev, NULL, SIGKILL, &ignored);
    }

    /* A part of a cluster may have no majority, so there is nothing more to wait for. */
    if (dev->count == 1 || running < dev->count) {
        return rc;
    }

    for (const struct dev_node *node = dev->nodes; rc == STI_OK && node < end; node++) {
        rc = wait_in_sync(dev, node, deadline_us, err);
    }
    return rc;
}

int dev_create_users(struct dev *dev, struct sti_err *err)
{
    if (json_object_size(dev->users) == 0) {
        return STI_OK;
    }

    struct sti_client *client = NULL;
    int rc = connect_to(dev, &dev->nodes[0], dev->cli->timeout_ms, &client, err);

    /* The superuser exists already. Its call changes nothing, but it checks the password. */
    const char *name;
    json_t *password;
    json_object_foreach(dev->users, name, password)
    {
        if (rc == STI_OK) {
            rc = sti_admin_create_user(client, name, json_string_value(password),
                                       /* replace */ true, err);
        }
    }

    sti_client_free(client);
    return rc;
}
