/* host.c -- the node that hosts the plugin: the daemon's kernel, and a stand-in for the broker.
 *
 * Only this file of the tool uses the kernel (decisions/plugins.md#conformance). The plugin gets
 * the same descriptor checks, option parsing, threads, timers and error messages as in the daemon.
 * The suites see only struct sti_host.
 */
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kernel/node.h"
#include "lib/base/xalloc.h"
#include "lib/datadir/identity.h"
#include "runner.h"

enum { DRAIN_MS = 15000, INSTANCE_SIZE = 16 };

struct conform_host {
    struct kernel_log *log;
    struct kernel_node *node;
    char *config;
    const char **sets;
    uint32_t stop_ms;
};

static const struct conform_args *running;
static int log_fd = STDERR_FILENO;

/* ---- the instance that stands in for the broker --------------------------------------------- */

static struct sti_requirement need = {.struct_size = sizeof(struct sti_requirement)};
static const struct sti_host *own_host;
static const struct conform_broker *broker; /* NULL unless the suite has one */

static int own_create(const struct sti_host *host, const void *conf, void **self,
                      struct sti_err *err)
{
    (void)conf;
    (void)err;
    own_host = host;
    *self = &own_host;
    return STI_OK;
}

static int own_start(void *self, struct sti_err *err)
{
    (void)self;
    (void)err;
    return STI_OK;
}

static int own_drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)self;
    (void)deadline_ms;
    (void)err;

    if (broker != NULL) {
        broker->drained();
    }
    return STI_OK;
}

static int own_stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)self;
    (void)deadline_ms;
    (void)err;

    if (broker != NULL) {
        broker->stopped();
    }
    return STI_OK;
}

static void own_destroy(void *self)
{
    (void)self;
    own_host = NULL;
}

static const struct sti_requirement *const own_needs[] = {&need, NULL};
static const struct sti_lifecycle own_life = {.struct_size = sizeof own_life,
                                              .create = own_create,
                                              .start = own_start,
                                              .drain = own_drain,
                                              .stop = own_stop,
                                              .destroy = own_destroy};
static struct sti_plugin own_plugin = {.magic = STI_PLUGIN_MAGIC,
                                       .struct_size = sizeof own_plugin,
                                       .abi_major = STI_ABI_MAJOR,
                                       .abi_minor = STI_ABI_MINOR,
                                       .name = "conformance",
                                       .version = "0.7.0",
                                       .license = "Apache-2.0",
                                       .summary = "Test broker of streamit-conform.",
                                       .life = &own_life};

/* ---- the node ------------------------------------------------------------------------------- */

/* Print a quoted libconfig string. */
static void print_quoted(FILE *out, const char *text)
{
    putc('"', out);
    for (; *text != '\0'; text++) {
        if (*text == '"' || *text == '\\') {
            putc('\\', out);
        }
        putc(*text, out);
    }
    putc('"', out);
}

static int write_config(const char *path, const char *data_dir, int32_t node_id, uint32_t stop_ms,
                        struct sti_err *err)
{
    FILE *out = fopen(path, "we");
    if (out == NULL) {
        return sti_err_set(err, STI_E_IO, "%s: %s", path, strerror(errno));
    }

    fputs("node: { data_dir = ", out);
    print_quoted(out, data_dir);
    fprintf(out,
            "; node_id = %d; executor_threads = %d; drain_timeout_ms = %u; };\nplugins: "
            "{ " CONFORM_SUBJECT ": { file = ",
            (int)node_id, CONFORM_THREADS, stop_ms);
    print_quoted(out, running->file);
    fputs("; };", out);

    for (size_t i = 0; running->extras != NULL && running->extras[i] != NULL; i++) {
        fprintf(out, " with%zu: { file = ", i + 1);
        print_quoted(out, running->extras[i]);
        fputs("; };", out);
    }

    fputs(" };\n", out);
    return fclose(out) == 0 ? STI_OK : sti_err_set(err, STI_E_IO, "%s: %s", path, strerror(errno));
}

static void on_missed(void *arg, const char *instance, const char *phase)
{
    const struct conform_host *host = arg;
    CONFORM_FAIL("%s of '%s' did not return within %u ms", phase, instance, host->stop_ms);
}

static bool names_dir(const char *set)
{
    return strcmp(set + strcspn(set, "="), "=" CONFORM_DIR_WORD) == 0;
}

/* The length of the prefix "withN." of an option for a plugin of --with; 0 without one. */
static int with_prefix_len(const char *set)
{
    size_t digits = strncmp(set, "with", 4) == 0 ? strspn(set + 4, "0123456789") : 0;
    return digits > 0 && set[4 + digits] == '.' ? (int)digits + 5 : 0;
}

/* The instance that an option is for. */
static void instance_of(const char *set, char out[INSTANCE_SIZE])
{
    int len = with_prefix_len(set);
    if (len == 0) {
        (void)snprintf(out, INSTANCE_SIZE, CONFORM_SUBJECT);
    } else {
        (void)snprintf(out, INSTANCE_SIZE, "%.*s", len - 1, set);
    }
}

/* Turn --set KEY=VALUE and the suite's own options `more` into overrides for the instances. */
static const char **make_sets(const char *dir, const char *const *more, size_t *count)
{
    size_t more_count = 0;
    while (more != NULL && more[more_count] != NULL) {
        more_count++;
    }

    *count = running->set_count + more_count;
    const char **sets = xcalloc(*count + 1, sizeof *sets);
    for (size_t i = 0; i < *count; i++) {
        char *text;
        const char *set = i < running->set_count ? running->sets[i] : more[i - running->set_count];

        char instance[INSTANCE_SIZE];
        instance_of(set, instance);
        set += with_prefix_len(set);

        int len;
        if (names_dir(set)) {
            int key_len = (int)strcspn(set, "=");
            len = asprintf(&text, "plugins.%s.%.*s=%s/data/%s", instance, key_len, set, dir,
                           instance);
        } else {
            len = asprintf(&text, "plugins.%s.%s", instance, set);
        }
        if (len < 0) {
            abort();
        }
        sets[i] = text;
    }

    return sets;
}

static void free_sets(const char **sets)
{
    for (size_t i = 0; sets != NULL && sets[i] != NULL; i++) {
        free((char *)(uintptr_t)sets[i]);
    }
    free((void *)sets);
}

static int node_open(struct conform_host *host, const char *dir, const char *data_dir,
                     int32_t node_id, const char *const *more, struct sti_err *err)
{
    static const struct sti_plugin *const builtins[] = {&own_plugin, NULL};
    static const struct sti_plugin *const none[] = {NULL};
    size_t set_count;

    if (asprintf(&host->config, "%s/node-%d.cfg", dir, (int)node_id) < 0) {
        abort();
    }

    if (host->stop_ms == 0) {
        host->stop_ms = DRAIN_MS;
    }
    host->log = kernel_log_new(log_fd, KERNEL_LOG_TEXT, STI_LOG_DEBUG);

    host->sets = make_sets(dir, more, &set_count);

    struct kernel_node_args node_args = {.config_path = host->config,
                                         .sets = host->sets,
                                         .set_count = set_count,
                                         .builtins = need.iface == NULL ? none : builtins,
                                         .log = host->log,
                                         .missed = on_missed,
                                         .missed_arg = host};

    int rc = write_config(host->config, data_dir, node_id, host->stop_ms, err);
    if (rc == STI_OK) {
        rc = kernel_node_open(&node_args, &host->node, err);
    }
    return rc;
}

static void node_free(struct conform_host *host)
{
    kernel_node_free(host->node);
    kernel_log_free(host->log);
    free_sets(host->sets);
    free(host->config);
    *host = (struct conform_host){0};
}

void conform_host_setup(const struct conform_args *args, const struct conform_suite *suite, int fd)
{
    running = args;
    log_fd = fd;
    need.iface = suite->iface;
    need.major = suite->major;
    need.minor = suite->minor_min;
    broker = suite->broker;
    own_plugin.needs = broker == NULL ? own_needs : NULL;
    own_plugin.provides = broker == NULL ? NULL : broker->provides;
}

static int node_start(struct conform_host *host, const char *dir, const char *data_dir,
                      int32_t node_id, const char *const *more, struct sti_binding *subject,
                      struct sti_err *err)
{
    int rc = node_open(host, dir, data_dir, node_id, more, err);
    if (rc == STI_OK) {
        rc = kernel_node_start(host->node, err);
    }

    if (rc == STI_E_CONFIG && more != NULL) {
        conform_skip("the case needs an option of the plugin: %s", err->msg);
    }
    if (rc != STI_OK) {
        return rc;
    }

    int bound = own_host->bind(own_host->ctx, need.iface, CONFORM_SUBJECT, need.major, need.minor,
                               subject, err);
    CONFORM_EXPECT(bound == STI_OK, "the instance does not start: %s", err->msg);
    return STI_OK;
}

static void must_start(int rc, const struct sti_err *err)
{
    CONFORM_EXPECT(rc == STI_OK, "the instance does not start: %s: %s", sti_status_name(rc),
                   err->msg);
}

static void node_stop(struct conform_host *host)
{
    struct sti_err err = {0};
    int rc = kernel_node_stop(host->node, &err);
    CONFORM_EXPECT(rc == STI_OK, "the instance does not stop: %s: %s", sti_status_name(rc),
                   err.msg);
    node_free(host);
}

static int start(struct conform *conform, struct sti_err *err)
{
    static struct conform_host host;

    host.stop_ms = conform->stop_ms;
    int rc = node_start(&host, conform->dir, conform->data_dir, 1, conform->sets, &conform->subject,
                        err);
    if (rc != STI_OK) {
        node_free(&host);
        return rc;
    }

    for (size_t i = 0; i < running->set_count; i++) {
        if (names_dir(running->sets[i])) {
            char instance[INSTANCE_SIZE], path[PATH_MAX];
            instance_of(running->sets[i], instance);
            (void)snprintf(path, sizeof path, "%s/%s", conform->data_dir, instance);
            (void)mkdir(path, 0750);
        }
    }

    conform->node = &host;
    conform->host = own_host;
    return STI_OK;
}

void conform_start(struct conform *conform)
{
    struct sti_err err = {0};
    int rc = start(conform, &err);
    must_start(rc, &err);
}

int conform_try_start(struct conform *conform)
{
    return conform_responded("start", start(conform, &conform->start_err), &conform->start_err);
}

static void note_flags(void *flags, const char *file, const struct sti_plugin *desc)
{
    (void)file;
    *(uint32_t *)flags = desc->flags;
}

void conform_need_live(void)
{
    uint32_t flags = 0;
    (void)kernel_plugin_visit(running->file, note_flags, &flags, NULL);
    if ((flags & STI_PLUGIN_LIVE) == 0) {
        conform_skip("needs the flag STI_PLUGIN_LIVE");
    }
}

void conform_replace(struct conform *conform)
{
    struct sti_err err = {0};
    int rc = kernel_node_replace(conform->node->node, CONFORM_SUBJECT, &err);

    CONFORM_EXPECT(rc == STI_OK, "the instance does not start beside its predecessor: %s", err.msg);
    CONFORM_EQ(own_host->bind(own_host->ctx, need.iface, CONFORM_SUBJECT, need.major, need.minor,
                              &conform->subject, &err),
               STI_OK);
}

const char *conform_address(const struct conform *conform)
{
    return kernel_node_address(conform->node->node, CONFORM_SUBJECT);
}

void conform_stop(struct conform *conform)
{
    node_stop(conform->node);
    conform->node = NULL;
    conform->host = NULL;
    conform->subject = (struct sti_binding){0};
}

/* ---- several nodes -------------------------------------------------------------------------- */

/* Give a data folder the identity of a node in an existing cluster. */
static void make_identity(const char *data_dir, unsigned cluster, int32_t node_id)
{
    char text[256], *path;
    if (asprintf(&path, "%s/identity", data_dir) < 0) {
        abort();
    }

    int len = snprintf(text, sizeof text, "format_version=%d\ncluster_id=%032x\nnode_id=%d\n",
                       DATADIR_IDENTITY_FORMAT, cluster, (int)node_id);
    FILE *out = mkdir(data_dir, 0700) == 0 || errno == EEXIST ? fopen(path, "we") : NULL;
    CONFORM_EXPECT(out != NULL, "%s: %s", path, strerror(errno));

    fprintf(out, "%scrc32=%08x\n", text, datadir_identity_sum(text, (size_t)len));
    CONFORM_EXPECT(fclose(out) == 0, "%s: %s", path, strerror(errno));
    free(path);
}

void conform_node_start(struct conform *conform, unsigned cluster, int32_t node_id,
                        const char *const *sets, struct conform_node *out)
{
    char *data_dir;
    struct conform_host *host = xcalloc(1, sizeof *host);
    if (asprintf(&data_dir, "%s/node-%d", conform->dir, (int)node_id) < 0) {
        abort();
    }

    make_identity(data_dir, cluster, node_id);
    struct sti_err err = {0};
    struct sti_binding subject = {0};
    int rc = node_start(host, conform->dir, data_dir, node_id, sets, &subject, &err);
    must_start(rc, &err);
    *out = (struct conform_node){.host = own_host, .subject = subject, .node = host};
    free(data_dir);
}

void conform_node_stop(struct conform_node *node)
{
    node_stop(node->node);
    free(node->node);
    *node = (struct conform_node){0};
}

/* ---- the probe ------------------------------------------------------------------------------ */

static void describe(void *arg, const char *file, const struct sti_plugin *desc)
{
    struct conform_subject *out = arg;
    (void)file;

    (void)snprintf(out->name, sizeof out->name, "%s", desc->name);
    (void)snprintf(out->version, sizeof out->version, "%s", desc->version);
    (void)snprintf(out->summary, sizeof out->summary, "%s", desc->summary);

    for (size_t i = 0;
         desc->provides != NULL && desc->provides[i] != NULL && i < countof(out->ifaces); i++) {
        const struct sti_iface *iface = desc->provides[i];
        (void)snprintf(out->ifaces[i].id, sizeof out->ifaces[i].id, "%s", iface->id);
        out->ifaces[i].major = iface->major;
        out->ifaces[i].minor = iface->minor;
        out->ifaces[i].caps = iface->caps;
        out->iface_count++;
    }
}

void conform_host_probe(const struct conform_args *args, const char *dir,
                        struct conform_subject *out)
{
    struct conform_host host = {0};
    struct sti_err err = {0};

    running = args;
    need.iface = NULL;
    log_fd = args->log ? STDERR_FILENO : open("/dev/null", O_WRONLY | O_CLOEXEC);
    int rc = kernel_plugin_visit(args->file, describe, out, &err);

    for (const struct conform_suite *const *suite = conform_suites; *suite != NULL; suite++) {
        for (uint32_t i = 0; i < out->iface_count && (*suite)->broker != NULL; i++) {
            if (strcmp(out->ifaces[i].id, (*suite)->iface) == 0) {
                conform_host_setup(args, *suite, log_fd); /* the plugin needs this broker to load */
            }
        }
    }

    if (rc == STI_OK) {
        rc = node_open(&host, dir, dir, 1, NULL, &err);
    }
    if (rc == STI_OK) {
        rc = kernel_node_check(host.node, &err);
    }

    out->status = rc;
    (void)snprintf(out->msg, sizeof out->msg, "%s", err.msg);
}
