/* conform.h -- the functions that a suite may use, and the structures that it defines.
 *
 * Every case runs in its own process, so a crash, a hang or a leak fails only that case. A case may
 * change resource limits, fork, and kill its children. It begins without a node. conform_start
 * starts one with the daemon's kernel: it loads the plugin with the options from --set, and adds a
 * stand-in for the broker whose host table the case may use.
 *
 * The first failed check ends the process, on any thread, and passes the reason to the runner in
 * shared memory. So a case needs to clean up only when it passes. The runner keeps the folder of a
 * failed case.
 *
 * conform_below is seeded from --seed and the name of the case, so a case behaves the same alone as
 * among others. The interleaving of threads is not reproducible.
 *
 * A suite uses only the SDK, lib/base, lib/httpd/parse.h and this header.
 */
#ifndef STREAMIT_CONFORM_H
#define STREAMIT_CONFORM_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#include "streamit/plugin.h"

struct conform_host;

#define CONFORM_THREADS  8         /* threads of the node's executor */
#define CONFORM_SUBJECT  "subject" /* instance name of the plugin under test */
#define CONFORM_DIR_WORD "{dir}"   /* as the value of --set, it stands for instance_dir */

/* The environment of a case. */
struct conform {
    const char *dir;             /* an empty folder for this case */
    const char *data_dir;        /* the node's data folder, in `dir`; created by conform_start */
    const char *instance_dir;    /* where the plugin may keep files: data_dir/subject */
    const struct sti_host *host; /* the stand-in's host table; NULL without a node */
    struct sti_binding subject;  /* the plugin under test; valid while a node runs */
    uint64_t random;
    uint64_t caps;              /* the plugin's capability bits */
    uint32_t response_s;        /* timeout of a call, in seconds */
    uint32_t rounds;            /* factor for the length of a run: 1, or more with --full */
    const char *const *outages; /* the values of --outage, NULL-terminated; or NULL */
    const uint8_t *request;     /* the content of the file of --request; or NULL */
    size_t request_len;
    const char *validator_config; /* the text of --validator-config, or "" */
    const char *login;            /* the text of --login, or NULL */
    struct conform_host *node;

    /* A case may set these two for the next conform_start or conform_try_start. If the plugin
     * refuses one of the options, the case is skipped. */
    const char *const *sets; /* "key=value", NULL-terminated */
    uint32_t stop_ms;        /* the deadline for drain and stop together; 0: 15 s */

    struct sti_err start_err; /* why conform_try_start has failed */
};

/* The broker of a suite whose plugin needs one. It starts before the plugin, and stops after it. */
struct conform_broker {
    const struct sti_iface *const *provides; /* NULL-terminated; read at each start */
    void (*drained)(void);                   /* runs on the main thread after the plugin's drain */
    void (*stopped)(void);                   /* the same after its stop, and before its destroy */
};

/* A broker with only the gateway, which a handler or a validator may need for itself. */
extern const struct conform_broker conform_gateway_broker;

struct conform_case {
    const char *name;    /* [a-z0-9_]+ */
    const char *promise; /* one clause: what the plugin must do */
    void (*run)(struct conform *conform);
    uint64_t caps;      /* the case is skipped unless the plugin has all these capabilities */
    uint32_t timeout_s; /* 0: one minute. --full multiplies the timeout by ten */
};

struct conform_suite {
    const char *name;  /* "storage" */
    const char *iface; /* "streamit.storage" */
    uint16_t major, minor_min;
    const struct conform_case *cases;
    size_t case_count;
    const char *const *cap_names; /* names of the capability bits; NULL-terminated */
    const struct conform_broker
        *broker; /* NULL: the stand-in needs the plugin, and provides nothing */
};

/* All suites, NULL-terminated. */
extern const struct conform_suite *const conform_suites[];
extern const struct conform_suite conform_storage_suite, conform_metrics_suite, conform_peer_suite,
    conform_metadata_suite, conform_assignment_suite, conform_auth_suite, conform_objects_suite,
    conform_replication_suite, conform_protocol_suite, conform_transport_suite,
    conform_validator_suite, conform_identity_suite, conform_http_suite;

/* Start a node in data_dir, and stop it. An error fails the case. No thread remains after
 * conform_stop, so the case may fork. */
void conform_start(struct conform *conform);
void conform_stop(struct conform *conform);

/* Like conform_start, but an error is returned.
 * @return STI_OK, or the status of the failed start */
[[nodiscard]] int conform_try_start(struct conform *conform);

/* Skip the case unless the plugin has STI_PLUGIN_LIVE. */
void conform_need_live(void);
/* Replace the running instance, as a reload does, and wait until the old one has stopped. */
void conform_replace(struct conform *conform);

/* The first address that the running plugin has announced; "" if there is none. */
const char *conform_address(const struct conform *conform);

/* One of several nodes, for interfaces between nodes. It does not change struct conform. */
struct conform_node {
    const struct sti_host *host;
    struct sti_binding subject;
    struct conform_host *node;
};

/* Start and stop node `node_id` of the cluster with the number `cluster`. It may be restarted.
 * @param sets  "key=value" options that override the command line, NULL-terminated; or NULL
 * @thread main */
void conform_node_start(struct conform *conform, unsigned cluster, int32_t node_id,
                        const char *const *sets, struct conform_node *out);
void conform_node_stop(struct conform_node *node);

/* A random number below `below`, which must not be 0. */
uint32_t conform_below(struct conform *conform, uint32_t below);
/* True with probability 1/n. */
bool conform_one_in(struct conform *conform, uint32_t n);

/* Describe the current step, for the report of a crash or a hang. @thread any */
void conform_step(const char *fmt, ...) STI_PRINTF(1, 2);
/* Record the result of a call. If the case fails before the next one, the report shows it.
 * @return `status`
 * @thread any */
int conform_responded(const char *call, int status, const struct sti_err *err);
/* Fail or skip the case. Any thread may call these, also in a forked process. */
_Noreturn void conform_fail(const char *file, int line, const char *fmt, ...) STI_PRINTF(3, 4);
_Noreturn void conform_skip(const char *fmt, ...) STI_PRINTF(1, 2);

/* The clock for the timeout of a polling loop, in milliseconds. It skips the time in which the
 * caller was stalled. A loop that reads it must end at its timeout, because that of the case is
 * suspended meanwhile. @thread any; each has its own clock */
int64_t conform_poll_ms(void);

/* Delete a folder and all that it holds. */
void conform_remove_dir(const char *path);

/* Fork a child that calls `run` and then exits with status 0. It dies with its parent.
 * @param out  the read end of a pipe; `run` gets the write end */
pid_t conform_fork(void (*run)(void *arg, int fd), void *arg, int *out);
/* Kill a child and wait for it. Fails the case if the child had failed before. */
void conform_kill(pid_t pid);

/* Simulate a power failure (power.c), which may lose the unsynced data below data_dir:
 *   - Call `begin` once in the case. Then fork a child, which calls `watch` before it starts a
 *     node.
 *   - The child dies at its `calls`-th call that changes or syncs a file, or when it calls `cut`.
 *   - `back` then replaces data_dir by a state that the disk could have after the reboot.
 *   - `end` skips the case if the plugin had no files to lose. */
void conform_power_begin(struct conform *conform);
void conform_power_watch(struct conform *conform, uint32_t calls);
_Noreturn void conform_power_cut(void);     /* any thread */
_Noreturn void conform_power_cut_all(void); /* the same, but nothing unsynced survives */
void conform_power_back(struct conform *conform);
void conform_power_end(void);

#define CONFORM_FAIL(...) conform_fail(__FILE__, __LINE__, __VA_ARGS__)
#define CONFORM_CHECK(cond)                                                                        \
    do {                                                                                           \
        if (!(cond)) {                                                                             \
            conform_fail(__FILE__, __LINE__, "expected %s", #cond);                                \
        }                                                                                          \
    } while (0)
/* Like CONFORM_CHECK, with a formatted message. */
#define CONFORM_EXPECT(cond, ...)                                                                  \
    do {                                                                                           \
        if (!(cond)) {                                                                             \
            conform_fail(__FILE__, __LINE__, __VA_ARGS__);                                         \
        }                                                                                          \
    } while (0)
/* Check that two integers are equal. */
#define CONFORM_EQ(got, want)                                                                      \
    conform_check_eq(__FILE__, __LINE__, #got, (int64_t)(got), (int64_t)(want))
/* Check a status code. A failure shows the names of both codes. */
#define CONFORM_STATUS(got, want) conform_check_status(__FILE__, __LINE__, #got, (got), (want))

void conform_check_eq(const char *file, int line, const char *what, int64_t got, int64_t want);
void conform_check_status(const char *file, int line, const char *what, int got, int want);

#endif /* STREAMIT_CONFORM_H */
