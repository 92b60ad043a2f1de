/* dev_setup.c -- the folder, the ports and the configurations of `streamit dev`. */
#include <arpa/inet.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <ftw.h>
#include <limits.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "dev.h"
#include "lib/base/listen.h"
#include "lib/base/units.h"
#include "lib/base/xalloc.h"

enum {
    PORT_STEP = 100, /* between the usual ports of two nodes, as in etc/broker*.cfg */
    LOCK_ATTEMPTS = 100,
    LOCK_RETRY_US = 10000
};

/* Clients expect the registry on 8081, so the port for peers is not that of etc/broker*.cfg. */
static const struct {
    const char *plugin; /* the name of its instance */
    int usual_port;
    const char *option;  /* of the command, for its port; or NULL */
    const char *handler; /* the plugin behind an instance of transport_http; or NULL */
} listeners[DEV_LISTENERS] = {
    [DEV_KAFKA] = {"transport_kafka", 9092, "--kafka-port", NULL},
    [DEV_GRPC] = {"transport_grpc", 8080, NULL, NULL},
    [DEV_CONSOLE] = {"metrics_prom", 9090, NULL, NULL},
    [DEV_RECORDS] = {"transport_http", 8082, "--http-port", "http_records"},
    [DEV_REGISTRY] = {"registry_http", 8081, "--registry-port", "schema_registry"},
    /* Kafka Connect, which often runs on the same machine, listens on 8083. */
    [DEV_PEER] = {"peer_grpc", 8084, NULL, NULL}};

const char *dev_format(struct dev *dev, const char *fmt, ...)
{
    va_list args;
    char *text;

    va_start(args, fmt);
    int len = vasprintf(&text, fmt, args);
    va_end(args);

    json_t *string = xcheck(len < 0 ? NULL : json_string_nocheck(text));
    free(text);
    json_array_append_new(dev->strings, string);
    return json_string_value(string);
}

const char *dev_setting(const struct dev *dev, const char *path, const char *fallback)
{
    const char *value = json_string_value(json_object_get(dev->settings, path));
    return value != NULL ? value : fallback;
}

void dev_set(struct dev *dev, const char *path, const char *value)
{
    json_object_set_new_nocheck(dev->settings, path, json_string_nocheck(value));
}

const char *dev_listener_option(struct dev *dev, int listener, const char *option)
{
    return dev_format(dev, "plugins.%s.%s", listeners[listener].plugin, option);
}

static void set_default(struct dev *dev, const char *path, const char *value)
{
    dev_set(dev, path, dev_setting(dev, path, value));
}

static int file_error(const char *verb, const char *path, struct sti_err *err)
{
    return sti_err_set(err, STI_E_IO, "cannot %s %.170s: %s", verb, path, strerror(errno));
}

/* Replace a file by one that only this user can read. Returns the descriptor, or -1. */
static int create_private(const char *path)
{
    (void)unlink(path);
    return open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
}

static int write_file(const char *path, const char *text, struct sti_err *err)
{
    int fd = create_private(path);
    if (fd < 0) {
        return file_error("create", path, err);
    }

    int rc = dprintf(fd, "%s\n", text) < 0 ? file_error("write", path, err) : STI_OK;
    (void)close(fd);
    return rc;
}

/* ---- the folder ------------------------------------------------------------------------------ */

static int remove_entry(const char *path, const struct stat *st, int type, struct FTW *ftw)
{
    (void)st;
    (void)type;
    (void)ftw;
    (void)remove(path);
    return 0;
}

/* A command that is killed cannot delete its folder, so this process does. It gets the lock when
 * the command and all nodes have ended. */
static _Noreturn void remover_main(const char *path, int inherited_lock_fd)
{
    (void)setsid();
    (void)signal(SIGINT, SIG_IGN);
    (void)signal(SIGTERM, SIG_IGN);
    (void)close(inherited_lock_fd);

    int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd >= 0 && flock(fd, LOCK_EX) == 0) {
        (void)nftw(path, remove_entry, 16, FTW_DEPTH | FTW_PHYS);
    }
    _exit(0);
}

static int lock_folder(struct dev *dev, const char *path, struct sti_err *err)
{
    char absolute[PATH_MAX];

    dev->lock_fd = open(path, O_RDONLY | O_DIRECTORY);
    if (dev->lock_fd < 0 || realpath(path, absolute) == NULL) {
        return file_error("open", path, err);
    }
    dev->folder = dev_format(dev, "%s", absolute);

    /* The nodes of a command that was just killed need a moment to end. */
    for (int i = 0; i < LOCK_ATTEMPTS; i++) {
        if (flock(dev->lock_fd, LOCK_EX | LOCK_NB) == 0) {
            return STI_OK;
        }
        if (errno != EWOULDBLOCK) {
            return file_error("lock", path, err);
        }
        (void)usleep(LOCK_RETRY_US);
    }
    return sti_err_set(err, STI_E_IN_USE, "another process uses the data folder %.170s", path);
}

static int open_temporary_folder(struct dev *dev, struct sti_err *err)
{
    const char *parent = cli_or_env(NULL, "TMPDIR");
    char path[PATH_MAX];

    (void)snprintf(path, sizeof path, "%s/streamit-XXXXXX", parent != NULL ? parent : "/tmp");
    if (mkdtemp(path) == NULL) {
        return file_error("create", path, err);
    }

    int rc = lock_folder(dev, path, err);
    if (rc != STI_OK) {
        goto remove_folder;
    }

    pid_t pid = fork();
    if (pid == 0) {
        remover_main(path, dev->lock_fd);
    }
    if (pid > 0) {
        dev->remover = pid;
        return STI_OK;
    }
    rc = file_error("start a process for", path, err);

remove_folder:
    (void)rmdir(path);
    return rc;
}

static int open_given_folder(struct dev *dev, struct sti_err *err)
{
    /* Create the missing parents too. If that fails, so does the last step. */
    const char *path = dev->folder;
    for (const char *end = strchr(path, '/'); end != NULL; end = strchr(end + 1, '/')) {
        (void)mkdir(dev_format(dev, "%.*s", (int)(end - path), path), 0750);
    }
    if (mkdir(path, 0750) != 0 && errno != EEXIST) {
        return file_error("create", path, err);
    }

    return lock_folder(dev, path, err);
}

void dev_release_folder(struct dev *dev)
{
    if (dev->lock_fd >= 0) {
        (void)flock(dev->lock_fd, LOCK_UN); /* also if a plugin has left a child process */
        (void)close(dev->lock_fd);
    }

    while (dev->remover != 0 && waitpid(dev->remover, NULL, 0) < 0 && errno == EINTR) {
    }
}

/* Choose the number of nodes. That of a used folder cannot change: fewer nodes may lack a majority,
 * and a single node has other plugins than a cluster. */
static int count_nodes(struct dev *dev, struct sti_err *err)
{
    int stored = 0;
    for (int id = 1; id <= DEV_NODES_MAX; id++) {
        if (faccessat(dev->lock_fd, dev_format(dev, "node%d", id), F_OK, 0) == 0) {
            stored = id;
        }
    }

    if (dev->count == 0) {
        dev->count = stored > 0 ? stored : 1;
    }
    if (stored > 0 && stored != dev->count) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%.150s was created with --nodes %d: use that, or another --data-dir",
                           dev->folder, stored);
    }
    return STI_OK;
}

/* ---- the program and its plugins ------------------------------------------------------------- */

static bool others_can_write(const char *path)
{
    struct stat st;
    return stat(path, &st) == 0 && (st.st_mode & (S_IWGRP | S_IWOTH)) != 0;
}

static int copy_file(const char *from, const char *to, struct sti_err *err)
{
    int in = open(from, O_RDONLY | O_CLOEXEC);
    if (in < 0) {
        return file_error("open", from, err);
    }

    int out = create_private(to);
    ssize_t len = out < 0 ? -1 : 1;
    while (len > 0) {
        len = sendfile(out, in, NULL, INT_MAX);
    }
    int rc = len < 0 ? file_error("write", to, err) : STI_OK;

    if (out >= 0) {
        (void)close(out);
    }
    (void)close(in);
    return rc;
}

static int copy_plugins(struct dev *dev, const char *from, struct sti_err *err)
{
    DIR *dir = opendir(from);
    if (dir == NULL) {
        return file_error("open", from, err);
    }

    const char *to = dev_format(dev, "%s/plugin-copies", dev->folder);
    (void)mkdir(to, 0700);
    set_default(dev, "node.plugin_dir", to);

    int rc = STI_OK;
    const struct dirent *entry;
    while (rc == STI_OK && (entry = readdir(dir)) != NULL) {
        const char *file = dev_format(dev, "%s/%s", from, entry->d_name);
        const char *copy = dev_format(dev, "%s/%s", to, entry->d_name);

        if (strstr(entry->d_name, ".so") != NULL) {
            rc = copy_file(file, copy, err);
        } else if (entry->d_name[0] != '.') {
            /* A program that a plugin starts finds its libraries only from its real folder. */
            (void)unlink(copy);
            rc = symlink(file, copy) == 0 ? STI_OK : file_error("create", copy, err);
        }
    }

    (void)closedir(dir);
    return rc;
}

static int find_program(struct dev *dev, struct sti_err *err)
{
    char prefix[PATH_MAX];
    int rc = cli_find_prefix(prefix, err);
    if (rc != STI_OK) {
        return rc;
    }

    dev->program = dev_format(dev, "%s/bin/streamitd", prefix);
    if (access(dev->program, X_OK) != 0) {
        return file_error("run", dev->program, err);
    }

    /* A node refuses plugins that others can write, and pip installs them so under the umask 002.
     * If others can replace the program too, private copies of the plugins add no risk. */
    const char *plugins = dev_format(dev, "%s/lib/streamit", prefix);
    dev->plugin_dir = dev_setting(dev, "node.plugin_dir", plugins);
    bool plugins_are_shared = others_can_write(plugins) ||
                              others_can_write(dev_format(dev, "%s/storage_mmap.so", plugins));
    bool program_is_shared =
        others_can_write(dev->program) || others_can_write(dev_format(dev, "%s/bin", prefix));
    if (!plugins_are_shared || !program_is_shared) {
        return STI_OK;
    }

    /* The copies cannot find their libraries relative to themselves. */
    (void)setenv("LD_LIBRARY_PATH", dev_format(dev, "%s/lib", prefix), 1);
    return copy_plugins(dev, plugins, err);
}

/* ---- ports ----------------------------------------------------------------------------------- */

/* True if the name of a setting matches a pattern, and its value is `value` unless that is NULL. */
static bool has_setting(const struct dev *dev, const char *pattern, const char *value)
{
    const char *path;
    json_t *setting;
    json_object_foreach(dev->settings, path, setting)
    {
        bool has_value = value == NULL || strcmp(json_string_value(setting), value) == 0;
        if (has_value && fnmatch(pattern, path, 0) == 0) {
            return true;
        }
    }
    return false;
}

static bool is_installed(struct dev *dev, const char *plugin)
{
    return access(dev_format(dev, "%s/%s.so", dev->plugin_dir, plugin), F_OK) == 0;
}

static bool needs_listener(struct dev *dev, const struct dev_node *node, int listener)
{
    if (node->id > 1) {
        return dev->nodes[0].addresses[listener] != NULL;
    }

    const char *handler = listeners[listener].handler;
    if (handler == NULL) {
        return listener != DEV_PEER || dev->count > 1;
    }

    /* A plugin that a build has left out is missed only by a user who has asked for it. */
    bool is_built = is_installed(dev, handler) && is_installed(dev, "transport_http");
    return is_built || has_setting(dev, dev_listener_option(dev, listener, "*"), NULL);
}

/* True if another listener has this port, or will get it. Reserving it twice would succeed. */
static bool is_promised(struct dev *dev, int port)
{
    for (int i = 0; i < dev->count; i++) {
        for (int listener = 0; listener < DEV_LISTENERS; listener++) {
            if (dev->nodes[i].ports[listener] == port) {
                return true;
            }
        }
    }
    return has_setting(dev, "plugins.*.port", dev_format(dev, "%d", port));
}

/* Bind a socket until this process ends. The node can still listen there, but while it is down, the
 * system gives the port to no other program.
 * @return the port, or a negative errno */
static int reserve_address(const union listen_address *at)
{
    const int on = 1;

    int fd = socket(at->any.sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        return -errno;
    }

    (void)setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    if (bind(fd, &at->any, sizeof *at) != 0) {
        int error = errno;
        (void)close(fd);
        return -error;
    }
    return listen_port_of(fd);
}

/* Reserve a port, or a free one for 0, on 127.0.0.1, and on ::1 unless `ipv4_only` is set.
 * @return the port, or a negative errno */
static int reserve_port(int wanted, bool ipv4_only)
{
    const union listen_address v4 = {
        .v4 = {.sin_family = AF_INET,
               .sin_port = htons(wanted != 0 ? (uint16_t)wanted : listen_free_port()),
               .sin_addr.s_addr = htonl(INADDR_LOOPBACK)}};
    int port = reserve_address(&v4);
    if (port < 0 || ipv4_only) {
        return port;
    }

    /* Any other error means that the machine lacks IPv6. */
    const union listen_address v6 = {.v6 = {.sin6_family = AF_INET6,
                                            .sin6_port = htons((uint16_t)port),
                                            .sin6_addr = IN6ADDR_LOOPBACK_INIT}};
    return reserve_address(&v6) == -EADDRINUSE ? -EADDRINUSE : port;
}

/* A port that the user has set belongs to the first node, and must be free. The others are the
 * usual ones if the first Kafka port is, so that a second cluster needs only --kafka-port. */
static int choose_port(struct dev *dev, struct dev_node *node, int listener, struct sti_err *err)
{
    const char *handler = listeners[listener].handler;
    const char *plugin = handler != NULL ? handler : listeners[listener].plugin;
    const char *path = dev_listener_option(dev, listener, "port");
    const char *given = dev_setting(dev, path, NULL);
    const char *option = listeners[listener].option != NULL ? listeners[listener].option : path;
    bool is_first = node->id == 1 && listener == DEV_KAFKA;
    bool is_required = is_first || given != NULL;

    int64_t wanted = 0;
    if (given != NULL) {
        if (!units_parse(NULL, given, &wanted) || wanted < 0 || wanted > UINT16_MAX) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%s: expected a port from 0 to 65535, found \"%.40s\"", path, given);
        }
        json_object_del(dev->settings, path);
    } else if (is_first || dev->nodes[0].ports[DEV_KAFKA] == listeners[DEV_KAFKA].usual_port) {
        wanted = listeners[listener].usual_port + PORT_STEP * (node->id - 1);
    }

    const char *host = dev_setting(dev, dev_listener_option(dev, listener, "host"), "");
    bool ipv4_only = strcmp(host, DEV_HOST) == 0;

    bool is_taken = wanted != 0 && is_promised(dev, (int)wanted);
    if (is_taken && is_required) {
        return sti_err_set(err, STI_E_IN_USE, "port %d is given to two listeners: change %s",
                           (int)wanted, option);
    }

    int port = is_taken ? -EADDRINUSE : reserve_port((int)wanted, ipv4_only);
    if (port == -EADDRINUSE && !is_required) {
        fprintf(stderr, "warning: port %d is in use, so %s of node %d gets another one\n",
                (int)wanted, plugin, node->id);
        port = reserve_port(0, ipv4_only);
    }

    if (port == -EADDRINUSE) {
        return sti_err_set(err, STI_E_IN_USE,
                           "port %d is in use: stop the program that listens on it, or change %s",
                           (int)wanted, option);
    }
    if (port < 0) {
        return sti_err_set(err, STI_E_IO, "cannot use port %d: %s", (int)wanted, strerror(-port));
    }

    node->ports[listener] = port;
    node->addresses[listener] = dev_format(dev, DEV_HOST ":%d", port);
    return STI_OK;
}

/* ---- configurations -------------------------------------------------------------------------- */

static int configure_users(struct dev *dev, struct sti_err *err)
{
    void *first = json_object_iter(dev->users);

    /* A forgotten option must not open data that has needed a login. */
    bool had_logins = faccessat(dev->lock_fd, "superuser.password", F_OK, 0) == 0 &&
                      faccessat(dev->lock_fd, "node1/auth_acl", F_OK, 0) == 0;
    if (had_logins && first == NULL && dev_setting(dev, "broker.auth", NULL) == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%.150s was used with --user: give that again, or another --data-dir",
                           dev->folder);
    }
    if (first == NULL) {
        return STI_OK;
    }

    const char *file = dev_format(dev, "%s/superuser.password", dev->folder);
    const char *superusers = json_object_iter_key(first);
    const char *others = dev_setting(dev, "plugins.auth_acl.superusers", NULL);
    if (others != NULL) {
        superusers = dev_format(dev, "%s,%s", superusers, others);
    }

    dev_set(dev, "plugins.auth_acl.superusers", superusers);
    dev_set(dev, "plugins.auth_acl.superuser_password_file", file);
    set_default(dev, "broker.auth", "auth_acl");
    set_default(dev, "plugins.auth_acl.allow_plaintext", "true");
    set_default(dev, "plugins.auth_acl.password_length_min", "1");
    set_default(dev, "plugins.auth_acl.password_iterations", "4096"); /* for a quick start */
    return write_file(file, json_string_value(json_object_iter_value(first)), err);
}

/* Derive from the settings how a client logs in, so that those of the security guide work. */
static void find_credentials(struct dev *dev)
{
    dev->password_file = dev_setting(dev, "plugins.auth_acl.superuser_password_file", NULL);
    if (dev->password_file != NULL) {
        const char *names = dev_setting(dev, "plugins.auth_acl.superusers", "");
        names += strncmp(names, "User:", strlen("User:")) == 0 ? strlen("User:") : 0;
        dev->user = dev_format(dev, "%.*s", (int)strcspn(names, ", "), names);
    }

    const char *tls = dev_setting(dev, "plugins.transport_grpc.tls", "off");
    if (strcmp(tls, "off") == 0) {
        return;
    }

    /* streamit-certificates puts its CA beside the certificates. */
    const char *certificate = dev_setting(dev, "plugins.transport_grpc.tls_certificate", "");
    int folder_len = (int)(basename(certificate) - certificate);
    const char *ca = dev_format(dev, "%.*sca.pem", folder_len, certificate);
    if (dev->cli->credentials->ca != NULL) {
        dev->tls_ca = dev->cli->credentials->ca;
    } else if (access(ca, R_OK) == 0) {
        dev->tls_ca = ca;
    } else if (strcmp(tls, "require") == 0) {
        dev->tls_ca = dev_setting(dev, "plugins.transport_grpc.tls_ca", certificate);
    }
}

/* Return a new object with the options of each plugin of a node, as text. */
static json_t *list_plugins(struct dev *dev, const struct dev_node *node)
{
    bool is_cluster = dev->count > 1;
    const char *const always[] = {"storage_mmap",
                                  "storage_memory",
                                  is_cluster ? "metadata_raft" : "metadata_local",
                                  is_cluster ? "replication_isr" : "replication_none",
                                  "coordinator_sticky",
                                  "coordinator_range",
                                  "validator_json"};
    json_t *plugins = json_object();
    for (size_t i = 0; i < countof(always); i++) {
        json_object_set_new(plugins, always[i], json_string(""));
    }

    /* The commands that the console suggests go to the first listener. */
    json_object_set_new(plugins, listeners[DEV_GRPC].plugin, json_string(""));

    /* A setting loads the plugin that it names. */
    const char *path;
    json_t *value;
    json_object_foreach(dev->settings, path, value)
    {
        char name[128];
        if (sscanf(path, "plugins.%127[A-Za-z0-9_-]", name) == 1) {
            json_object_set_new(plugins, name, json_string(""));
        }

        /* A listener needs its protocol, which may have no setting of its own. */
        int len = 0;
        (void)sscanf(path, "plugins.%*[A-Za-z0-9_-].protocol%n", &len);
        if (len > 0 && path[len] == '\0' &&
            sscanf(json_string_value(value), "%127[A-Za-z0-9_-]", name) == 1) {
            json_object_set_new(plugins, name, json_string(""));
        }
    }

    for (int i = 0; i < DEV_LISTENERS; i++) {
        if (node->addresses[i] == NULL) {
            continue;
        }

        const char *plugin = listeners[i].plugin, *handler = listeners[i].handler, *more = "";
        if (handler != NULL) {
            json_object_set_new(plugins, handler, json_string(""));
            more = dev_format(dev, "file = \"transport_http.so\"; handler = \"%s\"; ", handler);
        } else if (i == DEV_CONSOLE) {
            more = "console_actions = true; ";
        } else if (dev_setting(dev, dev_listener_option(dev, i, "host"), NULL) == NULL) {
            /* Clients and peers are told the address that is printed, also with TLS. */
            more = "advertised_host = \"" DEV_HOST "\"; ";
        }

        json_object_set_new(
            plugins, plugin,
            json_sprintf("host = \"localhost\"; port = %d; %s", node->ports[i], more));
    }
    return plugins;
}

static const char config_heading[] = "# `streamit dev` replaces this file at each start.\n";

static bool is_foreign_config(const char *path)
{
    FILE *file = fopen(path, "re");
    if (file == NULL) {
        return false;
    }

    char line[sizeof config_heading];
    bool is_foreign = fgets(line, sizeof line, file) != NULL && strcmp(line, config_heading) != 0;
    (void)fclose(file);
    return is_foreign;
}

static int write_config(struct dev *dev, const struct dev_node *node, struct sti_err *err)
{
    char *text = NULL;
    size_t len;
    FILE *out = xcheck(open_memstream(&text, &len));

    fprintf(out, "%s", config_heading);
    fprintf(out, "node: { node_id = %d; cluster = [", node->id);
    for (int i = 0; dev->count > 1 && i < dev->count; i++) {
        fprintf(out, "%s \"%s\"", i > 0 ? "," : "", dev->nodes[i].addresses[DEV_PEER]);
    }
    fprintf(out, " ]; };\n"
                 "broker: {\n"
                 "  assignment = \"coordinator_sticky\";\n"
                 "  auto_create_topics = true;\n"
                 "  auto_create_kafka_only = true;\n");
    if (dev->remover !=
        0) { /* the folder is temporary, so no record needs to survive a power cut */
        fprintf(out, "  flush_policy = \"onroll\";\n");
    }
    fprintf(out, "};\nplugins: {\n");

    json_t *plugins = list_plugins(dev, node), *options;
    const char *name;
    json_object_foreach(plugins, name, options)
    {
        fprintf(out, "  %s: { %s};\n", name, json_string_value(options));
    }
    json_decref(plugins);
    fprintf(out, "};");
    (void)fclose(out);

    int rc = write_file(node->config, xcheck(text), err);
    free(text);
    return rc;
}

static int configure_nodes(struct dev *dev, struct sti_err *err)
{
    for (int i = 0; i < dev->count; i++) {
        struct dev_node *node = &dev->nodes[i];
        node->id = i + 1;
        node->data_dir = dev_format(dev, "%s/node%d", dev->folder, node->id);
        node->config = dev_format(dev, "%s.cfg", node->data_dir);
        node->log = dev_format(dev, "%s.log", node->data_dir);
        node->ready_file = dev_format(dev, "%s.ready", node->data_dir);
        if (is_foreign_config(node->config)) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%.150s would be replaced: choose another --data-dir", node->config);
        }

        for (int listener = 0; listener < DEV_LISTENERS; listener++) {
            if (!needs_listener(dev, node, listener)) {
                continue;
            }

            int rc = choose_port(dev, node, listener, err);
            if (rc != STI_OK) {
                return rc;
            }
        }
    }

    /* Each configuration names the peer ports of all nodes. The folders are for count_nodes. */
    int rc = STI_OK;
    for (int i = 0; rc == STI_OK && i < dev->count; i++) {
        (void)mkdir(dev->nodes[i].data_dir, 0750);
        rc = write_config(dev, &dev->nodes[i], err);
    }
    return rc;
}

int dev_setup(struct dev *dev, struct sti_err *err)
{
    int rc = dev->folder != NULL ? open_given_folder(dev, err) : open_temporary_folder(dev, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = count_nodes(dev, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = find_program(dev, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = configure_users(dev, err);
    if (rc != STI_OK) {
        return rc;
    }

    find_credentials(dev);
    return configure_nodes(dev, err);
}
