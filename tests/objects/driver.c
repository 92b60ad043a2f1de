/* driver.c -- runs an objects plugin in the kernel, and makes the calls that a test writes to it.
 *
 *     objects_driver CONFIG
 *
 * Each line of the input is "ID VERB KEY TIMEOUT_MS POS LEN FILE"; the key "-" is "". A put takes
 * its content from FILE. A get writes its bytes there, and a list its lines "KEY LEN". Each call is
 * answered with "ID STATUS OBJECT_LEN MESSAGE" when it ends. The verb `cancel` cancels the call ID,
 * and `reload` does what SIGHUP does. The end of the input stops the node.
 *
 * While another process holds a lock (flock) on the file that STREAMIT_SYNC_GATE names, fdatasync
 * hangs, as on a share that does not respond.
 *
 * The process looks up no name, and connects only to 127.0.0.1. So a test cannot reach STS or the
 * metadata endpoints of its machine, whatever the plugin does. libcurl itself resolves localhost.
 */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <netdb.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "kernel/node.h"
#include "lib/base/assert.h"
#include "streamit/engine.h"
#include "streamit/objects.h"

enum { CALLS_MAX = 1024 };

static struct call {
    struct sti_objects_call call; /* first */
    char key[600];
    struct sti_slice slice;
    char *bytes;
    FILE *out;
} calls[CALLS_MAX];

static const struct sti_host *host;

/* The plugin calls this in place of the function of the C library. */
/* NOLINTNEXTLINE(readability-inconsistent-declaration-parameter-name) */
__attribute__((visibility("default"))) int fdatasync(int fd)
{
    const char *path = getenv("STREAMIT_SYNC_GATE");
    int gate = path == NULL ? -1 : open(path, O_RDONLY | O_CLOEXEC);
    if (gate >= 0) {
        (void)flock(gate, LOCK_SH);
        (void)close(gate);
    }
    return (int)syscall(SYS_fdatasync, fd);
}

/* libcurl calls these two in place of connect and getaddrinfo. They have other names in C, because
 * glibc declares connect with a union. */
__attribute__((visibility("default"))) int guard_connect(int fd, const struct sockaddr_in *to,
                                                         socklen_t len) __asm__("connect");
__attribute__((visibility("default"))) int
guard_lookup(const char *name, const char *service, const struct addrinfo *hints,
             struct addrinfo **out) __asm__("getaddrinfo");

int guard_connect(int fd, const struct sockaddr_in *to, socklen_t len)
{
    if (to->sin_family == AF_INET && to->sin_addr.s_addr == htonl(INADDR_LOOPBACK)) {
        return (int)syscall(SYS_connect, fd, to, len);
    }

    fputs("the driver refuses a connection to another address than 127.0.0.1\n", stderr);
    errno = ECONNREFUSED;
    return -1;
}

int guard_lookup(const char *name, const char *service, const struct addrinfo *hints,
                 struct addrinfo **out)
{
    (void)service;
    (void)hints;
    *out = NULL;
    fprintf(stderr, "the driver refuses a DNS lookup of %s\n", name);
    return EAI_NONAME;
}

static void respond(const struct call *call, int status, const struct sti_err *err)
{
    printf("%td %s %" PRIu64 " %s\n", call - calls, sti_status_name(status), call->call.object_len,
           status == STI_OK ? "" : err->msg);
}

static void on_visit(struct sti_objects_call *call, const char *key, uint64_t len)
{
    fprintf(((struct call *)call)->out, "%s %" PRIu64 "\n", key, len);
}

static void on_done(struct sti_objects_call *given, int status, const struct sti_err *err)
{
    struct call *call = (struct call *)given;

    if (status == STI_OK && given->buffer != NULL) {
        uint64_t left = given->object_len - given->pos;
        (void)fwrite(given->buffer, 1, left < given->len ? left : given->len, call->out);
    }

    (void)fclose(call->out);
    free(call->bytes);
    respond(call, status, err);
}

static void begin(const struct sti_binding *store, struct call *call, const char *verb,
                  const char *file)
{
    const struct sti_objects *api = sti_objects_of(store);
    struct sti_objects_call *own = &call->call;
    struct sti_err err;
    int rc;

    own->struct_size = sizeof *own;
    own->key = strcmp(call->key, "-") == 0 ? "" : call->key;
    own->done = on_done;
    own->visit = on_visit;
    call->out = fopen(file, "ae");
    STI_ASSERT(call->out != NULL);

    if (strcmp(verb, "put") == 0) {
        size_t len;
        if (sti_file_read(AT_FDCWD, file, SIZE_MAX, &call->bytes, &len) != 0) {
            abort();
        }

        call->slice = sti_slice_borrow(call->bytes, len);
        own->slices = &call->slice;
        own->slice_count = 1;
        rc = api->put(store->self, own, &err);
    } else if (strcmp(verb, "get") == 0) {
        own->buffer = call->bytes = malloc(own->len);
        rc = api->get(store->self, own, &err);
    } else {
        rc = (strcmp(verb, "list") == 0 ? api->list : api->remove)(store->self, own, &err);
    }

    if (rc != STI_OK) {
        on_done(own, rc, &err);
    }
}

static void serve(struct kernel_node *node, const struct sti_binding *store)
{
    char line[5000];

    while (fgets(line, sizeof line, stdin) != NULL) {
        char *rest = line, *words[7];
        struct sti_err err = {0};

        for (int i = 0; i < 7; i++) {
            words[i] = strsep(&rest, i < 6 ? " " : "\n");
            STI_ASSERT(words[i] != NULL);
        }

        unsigned long id = strtoul(words[0], NULL, 10);
        STI_ASSERT(id < CALLS_MAX);
        struct call *call = &calls[id];

        if (strcmp(words[1], "cancel") == 0) {
            sti_objects_of(store)->cancel(store->self, &call->call);
        } else if (strcmp(words[1], "reload") == 0) {
            respond(call, kernel_node_reload(node, &err), &err);
        } else {
            (void)snprintf(call->key, sizeof call->key, "%s", words[2]);
            call->call.timeout_ms = (uint32_t)strtoul(words[3], NULL, 10);
            call->call.pos = strtoull(words[4], NULL, 10);
            call->call.len = strtoull(words[5], NULL, 10);
            begin(store, call, words[1], words[6]);
        }
    }
}

/* ---- a built-in plugin, which only obtains the host */

static int create(const struct sti_host *given, const void *conf, void **self, struct sti_err *err)
{
    (void)conf;
    (void)err;
    host = given;
    *self = calls;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    (void)self;
    (void)err;
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)deadline_ms;
    return start(self, err);
}

static void destroy(void *self)
{
    (void)self;
}

static void on_missed(void *arg, const char *instance, const char *phase)
{
    (void)arg;
    fprintf(stderr, "%s of %s has missed its deadline\n", phase, instance);
    _exit(1);
}

int main(int argc, char **argv)
{
    static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                              .create = create,
                                              .start = start,
                                              .stop = stop,
                                              .destroy = destroy};
    static const struct sti_plugin plugin = {.magic = STI_PLUGIN_MAGIC,
                                             .struct_size = sizeof plugin,
                                             .abi_major = STI_ABI_MAJOR,
                                             .abi_minor = STI_ABI_MINOR,
                                             .name = "driver",
                                             .version = "0.1.0",
                                             .license = "Apache-2.0",
                                             .summary = "Calls an object store for a test.",
                                             .life = &life};
    struct kernel_node_args args = {
        .config_path = argv[argc - 1],
        .builtins = (const struct sti_plugin *const[]){&plugin, NULL},
        .log = kernel_log_new(STDERR_FILENO, KERNEL_LOG_TEXT, STI_LOG_DEBUG),
        .missed = on_missed};
    struct kernel_node *node = NULL;
    struct sti_binding store;
    struct sti_err err = {0};

    (void)signal(SIGPIPE, SIG_IGN);
    (void)setvbuf(stdout, NULL, _IOLBF, 0);
    int rc = kernel_node_open(&args, &node, &err);
    rc = rc != STI_OK ? rc : kernel_node_start(node, &err);
    rc = rc != STI_OK
             ? rc
             : host->bind(host->ctx, STI_OBJECTS_ID, NULL, STI_OBJECTS_MAJOR, 0, &store, &err);
    respond(&calls[0], rc, &err); /* the start is call 0 */

    if (rc == STI_OK) {
        serve(node, &store);
        rc = kernel_node_stop(node, &err);
    } else {
        rc = STI_OK;
    }

    kernel_node_free(node);
    kernel_log_free(args.log);
    return rc == STI_OK ? 0 : 1;
}
