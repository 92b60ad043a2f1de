/* streamit/plugin.h -- the contract between the kernel and a plugin. It uses no third-party types.
 *
 * A plugin is a shared object that exports one symbol, `const struct sti_plugin sti_plugin`. This
 * descriptor has the plugin's name, its ABI version, its option table, its lifecycle, and the
 * interfaces that it provides and needs. The kernel checks all of it before it calls any function.
 * If a check fails, the kernel refuses the plugin with one line that names the file, the field, the
 * expected value and the actual one.
 *
 * Versions. A plugin that was built for ABI 1.x runs in every later 1.y. Each interface has a
 * version of its own, and the same rules apply to it from its major 1 on.
 *
 * - The descriptor's `abi_minor` is the lowest host minor that the plugin needs. An older host
 *   refuses the plugin. To use a later service, a plugin tests STI_HAS(host, service). Likewise, a
 *   requirement and host->bind name the lowest minor that the plugin can use.
 * - A struct that begins with `struct_size` may grow at its end. The side that provides the memory
 *   sets the size, and zeroes all fields that it does not set. The other side reads and writes
 *   nothing beyond that size; see sti_result_copy. In a new field, 0 means the old behavior.
 * - Such a struct never lies inside another struct of the SDK, and lists of them are arrays of
 *   pointers. A plugin that passes on a copy of one must not give it a size above its own sizeof.
 * - Every other struct is marked "Frozen", and never changes.
 * - Slots and numbers are never reused. Fields named `reserved` are 0.
 * - An interface with major 0 may change in any way. The kernel then refuses plugins that provide
 *   or need an older minor. sdk/ABI_HISTORY.md records each change.
 *
 * Lifecycle. One `.so` can have several instances with different names. Each goes through:
 *
 *     create ---> start ---> [reload]* ---> drain ---> stop ---> destroy
 *
 *   create   Checks the whole configuration, and allocates. It starts no thread, binds no
 *            interface, writes nothing, and reads only files that its options name. After a failed
 *            create, destroy is not called.
 *   start    Binds the interfaces that it needs, and begins to serve. Instances start in the order
 *            of their requirements. A failed start undoes its own work; destroy follows, not stop.
 *   reload   Applies changed reloadable options, all or none. If another step of the reload fails,
 *            it is called again with the old options. Optional.
 *   drain    Stops accepting work, and finishes the work in progress before the deadline.
 *            Called in reverse order. Optional.
 *   stop     Ends everything. After it returns, no thread or callback of the plugin runs.
 *            Called in reverse order.
 *   destroy  Frees the instance. It cannot fail.
 *
 * The kernel calls all of them on its main thread, one at a time.
 *
 * Live changes. A reload may create an instance beside the running one of the same name, and both
 * then share their metrics. A dry run destroys it again at once. Otherwise it is started, and if a
 * later step fails, it is drained, stopped and destroyed. An instance with STI_PLUGIN_LIVE may also
 * be removed, or replaced after its successor has started. In these cases node_state stays
 * STI_NODE_READY, and drain and stop run on a thread of their own, beside the lifecycle calls of
 * other instances. The collectors, resources and health conditions of a successor appear when those
 * of its predecessor disappear. An instance that a plugin needs or has bound is not removed live.
 *
 * Threads. Any thread may call a host service from `create` on, unless the service says "from start
 * on". A plugin takes time, random numbers, timers and threads only from the host, so that a test
 * or a simulator can drive it. A transport may have its own I/O threads.
 *
 * Caveats. Plugins are unloaded only at exit. A plugin whose library cannot be unmapped (gRPC) sets
 * STI_PLUGIN_RESIDENT. A plugin must not touch signal masks, the environment, the working
 * directory, stdout or stderr.
 */
#ifndef STREAMIT_PLUGIN_H
#define STREAMIT_PLUGIN_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include "streamit/option.h"
#include "streamit/status.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_PLUGIN_MAGIC 0x49545331u /* identifies a plugin and its byte order */
#define STI_ABI_MAJOR    1           /* grows when a layout or a meaning changes */
#define STI_ABI_MINOR    6           /* grows when something is appended */

#define STI_PLUGIN_RESIDENT 0x1u /* stays mapped until the process ends                */
#define STI_PLUGIN_OPTIONAL 0x2u /* may fail to load or start without stopping the node */
/* The node may remove or replace an instance while it runs. The plugin promises to run beside its
 * successor, which has the same instance name, and to stop while the broker and the other instances
 * go on. */
#define STI_PLUGIN_LIVE 0x4u
/* All flags that this header knows. */
#define STI_PLUGIN_FLAGS (STI_PLUGIN_RESIDENT | STI_PLUGIN_OPTIONAL | STI_PLUGIN_LIVE)

/* True if `table` has the function `slot`: the table is large enough, and the slot is not NULL. */
#define STI_HAS(table, slot)                                                                       \
    ((table)->struct_size >= offsetof(__typeof__(*(table)), slot) + sizeof((table)->slot) &&       \
     (table)->slot != NULL)
/* STI_HAS for the vtable of an interface, whose size is in its header. */
#define STI_IFACE_HAS(table, slot)                                                                 \
    ((table)->iface.struct_size >= offsetof(__typeof__(*(table)), slot) + sizeof((table)->slot) && \
     (table)->slot != NULL)

/* Return a result in the caller's struct, which may be older or newer than the plugin's. Both `out`
 * and `result` begin with their struct_size. Only the fields that both have are copied, and the
 * size in `out` stays as it is. */
static inline void sti_result_copy(void *out, const void *result)
{
    uint32_t room = *(const uint32_t *)out, size = *(const uint32_t *)result;
    size = room < size ? room : size;
    if (size > sizeof size) {
        memcpy((char *)out + sizeof size, (const char *)result + sizeof size, size - sizeof size);
    }
}

/* ---- interfaces */

/* First member of every interface vtable. Frozen. */
struct sti_iface {
    uint32_t struct_size;  /* of the whole vtable, as its author built it          */
    uint16_t major, minor; /* of the interface, as its author built it             */
    const char *id;        /* "streamit.storage"                                   */
    uint64_t caps;         /* capability bits; the loader checks their slots */
};

/* One interface of one instance, as host->bind returns it. The header of each interface has an
 * inline function that returns the typed vtable of a binding. Frozen. */
struct sti_binding {
    const struct sti_iface *vtable;
    void *self;          /* first argument of every function of the vtable */
    const char *name;    /* the instance's name; valid until the kernel ends */
    uint64_t generation; /* changes when the instance is replaced */
};

#define STI_NEED_OPTIONAL 0x1u /* start even if no instance provides the interface */

/* One interface that a plugin needs. The plugin starts after every instance that provides it.
 *
 * Since ABI 1.4 there is one exception: if the requirement is optional, and a provider has a
 * requirement for this plugin that is not optional, that provider starts later and stops earlier.
 * For example, the broker uses validators, and a validator may need the broker's gateway. Reach
 * such a provider with host->each, and keep no binding to it. Inside the plugin's `start`, `each`
 * visits it although it is only created. Any other cycle of requirements is an error. */
struct sti_requirement {
    uint32_t struct_size;
    uint16_t major, minor; /* this major; at least this minor      */
    const char *iface;     /* "streamit.metadata"                  */
    uint64_t caps;         /* required capability bits, or 0 */
    uint32_t flags;        /* STI_NEED_*                           */
    uint32_t reserved;
};

/* ---- logging */

enum sti_log_level { STI_LOG_DEBUG = 0, STI_LOG_INFO = 1, STI_LOG_WARN = 2, STI_LOG_ERROR = 3 };

/* Add this bit to a level, and the line is never suppressed as a repetition. It is for events that
 * must all be logged, such as changes by clients. Use it only where something else limits the rate.
 * One exception: lines whose field "principal" names the same user are limited to 3,000 a minute.
 */
#define STI_LOG_EVERY 0x100

enum sti_field_type {
    STI_FIELD_STR = 1,
    STI_FIELD_INT = 2,
    STI_FIELD_UINT = 3,
    STI_FIELD_DOUBLE = 4,
    STI_FIELD_BOOL = 5
};

/* A typed field of a log line. The key "trace_id" ties the line to a request. Frozen. */
struct sti_field {
    const char *key;
    uint32_t type; /* enum sti_field_type */
    uint32_t reserved;
    union {
        const char *str; /* UTF-8; NULL is written as null; invalid bytes are replaced */
        int64_t i;
        uint64_t u;
        double d;
    } value;
};

/* An event for the audit log. The strings are borrowed for the call; NULL: not known. Events count
 * as repeats if all strings are equal, apart from the port. So leave times and ids out of them. */
struct sti_audit {
    uint32_t struct_size;
    bool allowed;
    bool done;             /* a change was made; written at once, even if it repeats */
    const char *principal; /* "User:alice"; NULL if the client has not authenticated */
    const char *peer;      /* the client's address, "127.0.0.1:60838" */
    const char *listener;  /* the transport instance that accepted the client */
    const char *action;    /* "read", "login", "connect": one of a few fixed words */
    const char *resource;  /* kind of the object: "topic" */
    const char *name;      /* name of the object */
    const char *reason;    /* why it was denied; never a secret */
};

/* ---- executor */

/* A unit of work, in the caller's memory. Posting never fails and allocates nothing. The executor
 * owns the task from the post until `run` is entered; `run` may free it or post it again. `run` may
 * block on file I/O, but not indefinitely. Frozen. */
struct sti_task {
    struct sti_task *next; /* used by the executor; needs no initialization */
    void (*run)(struct sti_task *task);
};

/* A strand runs its tasks one at a time, in the order of posting, on any executor thread. It lives
 * in the caller's memory and costs nothing while it is idle. host->strand_init initializes it, and
 * its last task calls host->strand_fini. A task may post to its own strand. Only the kernel uses
 * the words. Frozen. */
struct sti_strand {
    uint64_t words[10];
};

/* A one-shot timer, in the caller's memory. Before its first use, zero it and set `task.run`.
 * Frozen. */
struct sti_timer {
    struct sti_task task;      /* posted when due */
    struct sti_strand *strand; /* where the task is posted; NULL: to the executor */
    uint64_t due_us;           /* STI_CLOCK_MONOTONIC; set by timer_arm */
    uint64_t words[3];         /* used by the kernel */
};

enum sti_clock { STI_CLOCK_MONOTONIC = 0, STI_CLOCK_REALTIME = 1 };

/* ---- metrics */

enum sti_metric_type { STI_METRIC_COUNTER = 1, STI_METRIC_GAUGE = 2, STI_METRIC_HISTOGRAM = 3 };

#define STI_METRIC_SHARDS     8u
#define STI_HISTOGRAM_BUCKETS 28u

/* One shard of a metric, in a cache line of its own. Threads use different shards, so that they
 * rarely contend. Frozen. */
struct sti_metric_cell {
    uint64_t value;
    uint64_t pad[7];
};

/* A counter, which only grows, or a gauge, which can be set or moved. The kernel owns it, and it
 * lives until the kernel ends. Frozen. */
struct sti_metric {
    struct sti_metric_cell cells[STI_METRIC_SHARDS];
};

/* One shard of a histogram: bucket i counts the values below 2^i that no earlier bucket counts, the
 * last one also all that are larger. Frozen. */
struct sti_histogram_cell {
    uint64_t sum;
    uint64_t buckets[STI_HISTOGRAM_BUCKETS];
    uint64_t pad[3];
};

/* A histogram of microseconds or bytes, spread over shards as a counter is. A name that ends with
 * _seconds is recorded in microseconds, which exporters scale. Frozen. */
struct sti_histogram {
    struct sti_histogram_cell cells[STI_METRIC_SHARDS];
};

/* The values of a histogram at the time of a visit. `count` is the sum of the buckets. Frozen. */
struct sti_histogram_totals {
    uint64_t count, sum;
    uint64_t buckets[STI_HISTOGRAM_BUCKETS];
};

/* The shard of the calling thread. It is derived from the address of a thread-local variable. */
static inline unsigned sti_metric_shard(void)
{
    static __thread char here;
    uintptr_t where = (uintptr_t)&here;
    return (unsigned)((where >> 12) ^ (where >> 20)) % STI_METRIC_SHARDS;
}

/* Add to a counter, or move a gauge up. NULL is ignored, so that a plugin runs without metrics. Any
 * thread. */
static inline void sti_metric_add(struct sti_metric *metric, uint64_t n)
{
    if (metric != NULL) {
        (void)__atomic_fetch_add(&metric->cells[sti_metric_shard()].value, n, __ATOMIC_RELAXED);
    }
}

/* Move a gauge down. Any thread. */
static inline void sti_metric_sub(struct sti_metric *metric, uint64_t n)
{
    sti_metric_add(metric, (uint64_t)0 - n);
}

/* Set a gauge. One thread at a time, and never mixed with add on the same gauge. */
static inline void sti_metric_set(struct sti_metric *metric, uint64_t value)
{
    if (metric != NULL) {
        __atomic_store_n(&metric->cells[0].value, value, __ATOMIC_RELAXED);
    }
}

/* Record one value. Any thread. */
static inline void sti_histogram_record(struct sti_histogram *histogram, uint64_t value)
{
    if (histogram != NULL) {
        unsigned bucket = value == 0 ? 0u : 64u - (unsigned)__builtin_clzll(value);
        if (bucket >= STI_HISTOGRAM_BUCKETS) {
            bucket = STI_HISTOGRAM_BUCKETS - 1u;
        }
        struct sti_histogram_cell *cell = &histogram->cells[sti_metric_shard()];
        (void)__atomic_fetch_add(&cell->buckets[bucket], 1u, __ATOMIC_RELAXED);
        (void)__atomic_fetch_add(&cell->sum, value, __ATOMIC_RELAXED);
    }
}

/* ---- the host table: kernel -> plugin */

enum sti_node_state {
    STI_NODE_STARTING = 0,
    STI_NODE_READY = 1,
    STI_NODE_DRAINING = 2,
    STI_NODE_STOPPED = 3
};

enum sti_health_level {
    STI_HEALTH_ADVICE = -1, /* nothing fails now, but a limit or a setting is a risk: shown by
                               `streamit doctor`, not by /ready */
    STI_HEALTH_OK = 0,
    STI_HEALTH_DEGRADED = 1,
    STI_HEALTH_NOT_READY = 2
};

/* How the last process on the data folder ended. */
enum sti_last_end {
    STI_END_UNCLEAN = 0, /* killed, crashed, or not known, as at the first start */
    STI_END_ORDERLY = 1, /* every instance had stopped, and the machine still runs */
    /* The machine went down before an orderly stop, even if the process had been killed earlier.
     * Data that was not synced may be lost. This is reported only until a start succeeds; a plugin
     * that needs it for longer must store it. */
    STI_END_POWER_LOST = 2,
    /* The folder is a copy: a restored backup, or a folder that was moved to another disk. It may
     * lack anything that the node has written since. This too is reported only until a start
     * succeeds. Some copies are not recognized, such as a snapshot of a block device. */
    STI_END_COPIED = 3
};

/* Facts of this node, constant while it runs. */
struct sti_node {
    uint32_t struct_size;
    int32_t node_id;
    const char *version;        /* of StreamIt, "0.1.0" */
    const char *commit;         /* source commit, 12 hex digits; "" if unknown */
    const char *data_dir;       /* absolute; exists from `start` on */
    const char *disk_id;        /* 32 hex digits that name this data folder; "" before `start` */
    uint64_t incarnation;       /* a random number that differs after each restart */
    uint64_t started_us;        /* when the node was created, STI_CLOCK_MONOTONIC */
    int32_t last_end;           /* enum sti_last_end; known from `start` on */
    uint32_t cluster_count;     /* 0: a standalone node */
    const char *const *cluster; /* node.cluster: peer addresses of the nodes that form a cluster */
    /* Since ABI 1.1. 0: not stated. */
    uint64_t memory_bytes_max;     /* the memory for all pools of the node together */
    uint64_t client_share_percent; /* the part of each pool that one client may hold */
};

#define STI_CLUSTER_ID_LEN 32u /* hex digits */

/* The callbacks of metrics_visit. Either may be NULL. */
struct sti_metrics_visitor {
    uint32_t struct_size;
    uint32_t reserved;
    void (*value)(void *arg, int type, const char *name, const char *labels, const char *help,
                  double value);
    void (*histogram)(void *arg, const char *name, const char *labels, const char *help,
                      const struct sti_histogram_totals *totals);
};

/* A source of metrics that are computed when they are read, in the caller's memory. `collect` runs
 * at the beginning of each visit, for one visit at a time. It sets its own gauges, or passes whole
 * families to the visitor under names that no other plugin uses. It may take short locks, but must
 * do no I/O. Frozen. */
struct sti_collector {
    struct sti_collector *next; /* used by the kernel */
    const void *owner;          /* used by the kernel */
    void (*collect)(struct sti_collector *collector, const struct sti_metrics_visitor *visitor,
                    void *arg);
};

/* The state of a resource. The kernel zeroes it and sets `struct_size`. The strings live until the
 * resource is removed. */
struct sti_meter_reading {
    uint32_t struct_size;
    uint32_t reserved;
    const char *name; /* snake_case, and unique within the instance: "group_bytes" */
    const char *what; /* for sentences: "bytes of consumer groups" */
    const char *total_option, *share_option; /* the options that set `total` and `share` */
    uint64_t total, share;                   /* limits for all clients, and for each; 0: none */
    uint64_t used, refusals;
    uint64_t top_used;   /* what the client with the most holds */
    char top_owner[256]; /* its principal or address, with a terminating zero */
};

/* The meter of a limited resource that clients share, in the caller's memory. It appears in the
 * metrics streamit_resource_* and in `streamit doctor`. `measure` runs on any thread. It may take a
 * short lock, but must do no I/O and call no service. Frozen. */
struct sti_meter {
    struct sti_meter *next; /* used by the kernel */
    const void *owner;      /* used by the kernel */
    void (*measure)(struct sti_meter *resource, struct sti_meter_reading *usage);
};

/* The services of the kernel. The table only grows at its end, and is valid until `destroy`
 * returns. `ctx` is the first argument of each service and identifies the calling instance. */
struct sti_host {
    uint32_t struct_size;
    uint16_t abi_major, abi_minor;
    void *ctx;
    const char *instance;        /* this instance's name, "storage_mmap" */
    const struct sti_node *node; /* facts of the node                    */

    /* Write one log line. `event` is a stable snake_case id, and `msg` is a sentence. `fields` is
     * NULL or a NULL-terminated array. The call never fails and never blocks for long; a line that
     * cannot be written is counted. Unless the level has STI_LOG_EVERY, an event that repeats too
     * often is suppressed, and its next line reports how many were left out. Any thread. */
    void (*log)(void *ctx, int level, const char *event, const char *msg,
                const struct sti_field *const *fields);
    /* True if a line of this level would be written. Check it before computing costly fields. */
    bool (*log_enabled)(void *ctx, int level);
    /* Visit the newest log lines of this process, oldest first. Each line is one JSON object,
     * whatever format the log has, and is valid during the visit. Lines are numbered from 1, and
     * only those with a number above `after` are visited. The kernel keeps a few hundred lines of
     * level info and above. Any thread. */
    void (*log_visit)(void *ctx, uint64_t after,
                      void (*visit)(void *arg, uint64_t number, const char *line), void *arg);
    /* Add an event to the audit log (node.audit_log). Events are never dropped; repeats become one
     * line with a count. Does no I/O, and is fast enough for every request. Any thread, from start
     * on.
     * @return STI_OK; STI_E_THROTTLED, for an allowed event only: the log cannot take it now and
     * has counted it as denied, so the caller must refuse the request. An action that begins with
     * "describe" is counted without its name instead, while the log can be written */
    int (*audit)(void *ctx, const struct sti_audit *event);

    /* Read a clock (enum sti_clock), in microseconds. The monotonic clock never goes back. Real
     * time counts from 1970 UTC. */
    uint64_t (*clock_us)(void *ctx, int clock_id);
    /* Fill `len` bytes with random bytes that are good enough for identifiers and secrets. */
    void (*random)(void *ctx, void *buf, size_t len);

    /* `post` runs a task on an executor thread. `strand_init` prepares a strand, and `strand_post`
     * queues a task on it. Tasks may be posted from start on. */
    void (*post)(void *ctx, struct sti_task *task);
    void (*strand_init)(void *ctx, struct sti_strand *strand);
    void (*strand_post)(void *ctx, struct sti_strand *strand, struct sti_task *task);
    /* If the strand is idle, run `task` on the calling thread as a task of the strand, and return
     * true when it has ended. Tasks that are posted meanwhile follow on the executor. If the strand
     * is busy, do nothing and return false. Use it for short tasks, where waking another thread
     * would cost more than the task. The caller must not hold a lock that the task takes, or that
     * code which posts to the strand takes. */
    bool (*strand_try_run)(void *ctx, struct sti_strand *strand, struct sti_task *task);
    /* End a strand. Only its last task may call this, and nothing may be posted afterwards. The
     * executor then no longer touches the strand, so the task may free its memory. */
    void (*strand_fini)(void *ctx, struct sti_strand *strand);
    /* The node's strand for urgent tasks, such as heartbeats and session deadlines. Its tasks run
     * within milliseconds even when every executor thread waits for a disk. Use it with
     * strand_post, and as the `strand` of a timer. A task may run on the timer thread, so it must
     * never block: no file I/O, and no lock that is held over I/O. The kernel owns the strand:
     * never call strand_fini on it. From start on. */
    struct sti_strand *urgent;

    /* Post timer->task at `due_us` (monotonic) or soon after. An armed timer must not be armed
     * again before it fired or was cancelled. From start on. */
    void (*timer_arm)(void *ctx, struct sti_timer *timer, uint64_t due_us);
    /* Cancel a timer.
     * @return true if it was armed and will not fire; false if its task was already posted, or if
     * it was never armed */
    bool (*timer_cancel)(void *ctx, struct sti_timer *timer);

    /* Look up an interface of the named instance. If `instance` is NULL, use the only instance that
     * provides it. From start on. The binding is valid until the caller's `stop` returns if the
     * caller needs the interface, and otherwise until the node begins to drain.
     * @return STI_OK; STI_E_NOT_FOUND (no such provider); STI_E_PRECONDITION (several providers,
     * and no name was given); STI_E_ABI_MISMATCH (another major, or a minor below `minor_min`) */
    int (*bind)(void *ctx, const char *iface, const char *instance, uint16_t major,
                uint16_t minor_min, struct sti_binding *out, struct sti_err *err);
    /* Call `visit` with every instance that provides an interface, in the order of the
     * configuration file. Inside `create` it visits those that will be started, for their names and
     * capabilities only: `self` is NULL then. Call an instance only during its visit, or bind
     * it. */
    void (*each)(void *ctx, const char *iface,
                 void (*visit)(void *arg, const struct sti_binding *binding), void *arg);

    /* Get a listening TCP socket. The kernel owns the socket, and *fd is a descriptor of it that is
     * non-blocking and close-on-exec. The instance closes *fd, but must never call shutdown() on
     * it, and must remove it from an epoll set first. An instance that asks for the address and
     * port of one that the same reload drops gets the same socket, so no client is refused. Only
     * inside `start`.
     * @param address  a host name or an IP address; "0.0.0.0": all of IPv4; "::": also of IPv6.
     * Since ABI 1.3, the prefix "udp:" gives a bound UDP socket instead
     * @param port  0: a free port, which the instance's successor also gets; getsockname() returns
     * it
     * @return STI_OK; STI_E_IN_USE (the message names the port), STI_E_PERMISSION_DENIED (a
     * privileged port), STI_E_INVALID_ARGUMENT (the address), STI_E_RESOURCE_EXHAUSTED (no
     * descriptors), STI_E_NO_MEMORY, STI_E_PRECONDITION (called at another time). *fd is then -1 */
    int (*listen)(void *ctx, const char *address, uint16_t port, int *fd, struct sti_err *err);
    /* Report the address of a listener, such as "127.0.0.1:8080". The log event `ready` shows it
     * under the instance's name. */
    void (*announce)(void *ctx, const char *address);

    /* Find or create a metric. `name` is a Prometheus name ("streamit_produce_bytes_total").
     * `labels` is NULL or a text such as `acks="leader"`. All callers get the same metric for the
     * same name and labels. The lookup is slow, so keep the pointer.
     * @return NULL if the registry is full; the inline functions above accept NULL */
    struct sti_metric *(*metric)(void *ctx, int type, const char *name, const char *labels,
                                 const char *help);
    struct sti_histogram *(*histogram)(void *ctx, const char *name, const char *labels,
                                       const char *help);
    /* Add or remove a collector, from start on. collector_remove waits until `collect` no longer
     * runs, so `collect` must not call it. */
    void (*collector_add)(void *ctx, struct sti_collector *collector);
    void (*collector_remove)(void *ctx, struct sti_collector *collector);
    /* Add or remove a resource. resource_remove waits until `measure` no longer runs. It must be
     * called before `destroy` returns. Any thread. */
    void (*resource_add)(void *ctx, struct sti_meter *resource);
    void (*resource_remove)(void *ctx, struct sti_meter *resource);

    /* Report one condition of this instance ("disk", "offline_partitions"). DEGRADED is listed by
     * /ready with status 200, NOT_READY gives status 503, OK removes it. `detail` is one sentence
     * and is copied. `streamit doctor` and the console show every condition with its detail, also
     * ADVICE, so say there what is wrong and what to do. Any thread. */
    void (*health)(void *ctx, const char *condition, int level, const char *detail);
    /* The state of the node: enum sti_node_state. Any thread. */
    int (*node_state)(void *ctx);

    /* For exporters: visit every metric, family by family, or every health condition. The strings
     * are valid until the callback returns.
     * `value` is the sum over the shards of a counter or gauge. */
    void (*metrics_visit)(void *ctx, const struct sti_metrics_visitor *visitor, void *arg);
    void (*health_visit)(void *ctx,
                         void (*visit)(void *arg, const char *instance, const char *condition,
                                       int level, const char *detail),
                         void *arg);

    /* Copy the id of the cluster that this node belongs to, 32 hex digits. "" before `start`, and
     * on a node of a cluster that it has not joined yet. Any thread. */
    void (*cluster_id)(void *ctx, char id[STI_CLUSTER_ID_LEN + 1]);
    /* For the metadata plugin. The node belongs to this cluster from now on. This is stored in the
     * data folder before the call returns. From start on.
     * @return STI_OK, also if it already belonged to this cluster; STI_E_PRECONDITION (it belongs
     * to another one), STI_E_DISK_FULL, STI_E_IO */
    int (*cluster_join)(void *ctx, const char *id, struct sti_err *err);

    /* Since ABI 1.1: test with STI_HAS. */

    /* Report that a limit has acted: a client got less, waits, or was refused or disconnected. The
     * kernel counts it in a metric, logs it at a limited rate, and shows it in `streamit doctor`.
     * The strings are borrowed. Any thread; the caller may hold locks, but not in `measure`.
     * @param option  what sets the limit, one of a few fixed texts: "broker.topics_max"
     * @param client  a principal, an address or a client ID */
    void (*limit_reached)(void *ctx, const char *option, const char *client);
    /* The number of configured instances that provide an interface, started or not. Any thread. */
    uint32_t (*provider_count)(void *ctx, const char *iface);
};

/* ---- the descriptor: plugin -> kernel */

/* The lifecycle functions of a plugin; the top of this file describes them. The table only grows at
 * its end. `host` and `conf` stay valid until destroy returns. A function that fails returns any
 * STI_E_* code and fills `err`. */
struct sti_lifecycle {
    uint32_t struct_size;
    uint32_t reserved;
    int (*create)(const struct sti_host *host, const void *conf, void **self, struct sti_err *err);
    int (*start)(void *self, struct sti_err *err);
    int (*reload)(void *self, const void *conf, struct sti_err *err);    /* optional */
    int (*drain)(void *self, uint32_t deadline_ms, struct sti_err *err); /* optional */
    int (*stop)(void *self, uint32_t deadline_ms, struct sti_err *err);
    void (*destroy)(void *self);
};

/* Exported as `const struct sti_plugin sti_plugin`. The first 16 bytes never change. */
struct sti_plugin {
    uint32_t magic, struct_size;   /* STI_PLUGIN_MAGIC, sizeof(struct sti_plugin)          */
    uint16_t abi_major, abi_minor; /* STI_ABI_MAJOR; the lowest host minor that it needs */
    uint32_t flags;                /* STI_PLUGIN_*                                         */
    const char *name;              /* lower-case letters, digits, '_', at most 64          */
    const char *version;           /* "0.1.0"                                              */
    const char *license;           /* an SPDX expression                                   */
    const char *summary;           /* one line                                             */
    const struct sti_option *const *options;    /* NULL-terminated; NULL: no options */
    uint64_t conf_size;                         /* size of the struct that the options fill */
    const struct sti_iface *const *provides;    /* NULL-terminated; NULL: none                  */
    const struct sti_requirement *const *needs; /* NULL-terminated; NULL: none               */
    const struct sti_lifecycle *life;
};

#ifdef __cplusplus
#define STI_PLUGIN_EXPORT extern "C" __attribute__((visibility("default")))
#else
#define STI_PLUGIN_EXPORT __attribute__((visibility("default")))
#endif

/* ---- conveniences */

/* Write a log line with typed fields, in C and in C++:
 *
 *     sti_log(host, STI_LOG_INFO, "segment_rolled", "started a new segment",
 *             STI_F_STR("topic", topic), STI_F_INT("offset", offset)); */
#ifndef __cplusplus
#define STI_F_STR(k, v) (&(struct sti_field){.key = (k), .type = STI_FIELD_STR, .value.str = (v)})
#define STI_F_INT(k, v)                                                                            \
    (&(struct sti_field){.key = (k), .type = STI_FIELD_INT, .value.i = (int64_t)(v)})
#define STI_F_UINT(k, v)                                                                           \
    (&(struct sti_field){.key = (k), .type = STI_FIELD_UINT, .value.u = (uint64_t)(v)})
#define STI_F_DOUBLE(k, v)                                                                         \
    (&(struct sti_field){.key = (k), .type = STI_FIELD_DOUBLE, .value.d = (v)})
#define STI_F_BOOL(k, v)                                                                           \
    (&(struct sti_field){.key = (k), .type = STI_FIELD_BOOL, .value.u = (v) ? 1u : 0u})
#define sti_log(host, level, event, ...)                                                           \
    sti_log_((host), (level), (event), STI_LOG_FIRST_(__VA_ARGS__, NULL),                          \
             (const struct sti_field *const[]){STI_LOG_REST_(__VA_ARGS__, NULL)})
#define STI_LOG_FIRST_(first, ...) first
#define STI_LOG_REST_(first, ...)  __VA_ARGS__

/* The function behind the macro sti_log. */
static inline void sti_log_(const struct sti_host *host, int level, const char *event,
                            const char *msg, const struct sti_field *const *fields)
{
    host->log(host->ctx, level, event, msg, fields);
}
#else
} /* extern "C" */

#define STI_FIELD_OF_(name, field_type, value_type, member)                                        \
    static inline sti_field name(const char *key, value_type value)                                \
    {                                                                                              \
        sti_field field = {};                                                                      \
        field.key = key;                                                                           \
        field.type = field_type;                                                                   \
        field.value.member = value;                                                                \
        return field;                                                                              \
    }
STI_FIELD_OF_(STI_F_STR, STI_FIELD_STR, const char *, str)
STI_FIELD_OF_(STI_F_INT, STI_FIELD_INT, int64_t, i)
STI_FIELD_OF_(STI_F_UINT, STI_FIELD_UINT, uint64_t, u)
STI_FIELD_OF_(STI_F_DOUBLE, STI_FIELD_DOUBLE, double, d)
STI_FIELD_OF_(STI_F_BOOL, STI_FIELD_BOOL, bool, u)

/* The C++ form of sti_log. */
template <typename... Fields>
static inline void sti_log(const sti_host *host, int level, const char *event, const char *msg,
                           const Fields &...fields)
{
    const sti_field *const list[] = {&fields..., nullptr};
    host->log(host->ctx, level, event, msg, list);
}

extern "C" {
#endif

/* Call host->limit_reached, if there is a host and it has this service. */
static inline void sti_limit_reached(const struct sti_host *host, const char *option,
                                     const char *client)
{
    if (host != NULL && STI_HAS(host, limit_reached)) {
        host->limit_reached(host->ctx, option, client);
    }
}

/* The monotonic clock, in microseconds. */
static inline uint64_t sti_now_us(const struct sti_host *host)
{
    return host->clock_us(host->ctx, STI_CLOCK_MONOTONIC);
}

/* Milliseconds since 1970 UTC, the unit of record timestamps. */
static inline int64_t sti_now_ms(const struct sti_host *host)
{
    return (int64_t)(host->clock_us(host->ctx, STI_CLOCK_REALTIME) / 1000u);
}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_PLUGIN_H */
