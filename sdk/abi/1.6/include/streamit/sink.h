/* streamit/sink.h -- the common part of plugins that send records to a target outside the cluster.
 * It is in libstreamit-engine.a, and needs "streamit.gateway" 1.3. Since ABI 1.5.
 *
 * A sink reads its topics as the group "streamit.forwarder.INSTANCE", so the nodes share the
 * partitions. It offers their records to the plugin, which commits what the target has stored. What
 * is not committed is offered again after a restart, so each record arrives at least once.
 *
 * A topic that a mirror copies from another cluster waits until it is opened for producers. So a
 * standby repeats nothing that the first cluster sends, and continues where that one was.
 *
 * The sink works in steps. A step does whatever is due, so a wake carries no event:
 *
 *     wake or timer -> collect -> assigned, offered, revoked, ... -> step -> report
 *
 * It also tells the operator what waits and why: in the log, in the metrics streamit_forwarder_*, and
 * in health conditions, which `streamit doctor` and the console show.
 *
 * Threads. One strand runs all callbacks except `start`, so they need no lock, and must not wait for
 * the network. Only callbacks may use these structs and functions, unless a comment says otherwise.
 */
#ifndef STREAMIT_SINK_H
#define STREAMIT_SINK_H

#include "streamit/gateway.h"

#include "streamit/nodiscard.h"

#ifdef __cplusplus
extern "C" {
#endif

struct sti_sink_private;

/* The first member of the plugin's instance, so that `self` points to both. Frozen. */
struct sti_sink {
    const struct sti_host *host;
    const struct sti_gateway *gateway; /* this and the next two are set from `start` on */
    void *gateway_self;
    struct sti_gateway_client *client;     /* for `publish` to the dead-letter topic */
    struct sti_sink_partition *partitions; /* the first one that is assigned, or NULL */
    uint64_t now_us;                       /* monotonic; the beginning of this step */
    bool is_draining;                      /* no further record will be offered */

    /* The plugin sets these two. An absence of 3 s is reported. */
    uint64_t away_us;     /* 0, or the `now_us` since which the target fails as a whole */
    char last_error[256]; /* why; never a secret */

    struct sti_sink_private *private_part;
};

/* The first member of the plugin's struct for an assigned partition. Frozen. */
struct sti_sink_partition {
    struct sti_sink *sink;
    struct sti_sink_partition *next;      /* in sink->partitions */
    struct sti_gateway_partition *handle; /* for the gateway's `rewind` and `lag` */
    const char *topic;
    int32_t index;
    uint8_t topic_id[16]; /* a topic that is created again has another one */
    bool is_paused;       /* `offered` has returned false, and sti_sink_resume has not followed */
    int64_t deleted_end;  /* the records before it cannot be read again */
};

/* What the plugin does. All except `offered` are optional. */
struct sti_sink_callbacks {
    uint32_t struct_size;
    uint32_t partition_size; /* of the plugin's struct for a partition, which begins zeroed */

    /* Acquire resources, before the first step. After an error, `close` does not follow.
     * @thread that of sti_sink_start */
    int (*start)(struct sti_sink *sink, struct sti_err *err);
    /* Release them. All partitions are revoked by now, and no callback follows. */
    void (*close)(struct sti_sink *sink);

    /* Take the target's results and commit, before new records are offered. */
    void (*collect)(struct sti_sink *sink);
    /* Send what was offered, retry what is due, and resume the partitions that have room. */
    void (*step)(struct sti_sink *sink);
    /* Update the plugin's own conditions and gauges. It follows a step, at most twice a second. */
    void (*report)(struct sti_sink *sink);
    /* The plugin is about to stop. This follows each step until the sink leaves its group.
     * @param is_late  up to 3 s have passed, and the sink leaves whatever the result is
     * @return true if no result of the target is worth waiting for */
    bool (*drain)(struct sti_sink *sink, bool is_late);

    /* As in struct sti_gateway_callbacks. The sink frees a partition after `revoked`. */
    void (*assigned)(struct sti_sink_partition *part);
    void (*revoked)(struct sti_sink_partition *part);
    /* @param record  borrowed
     * @return true to take it; false to leave it in the log until sti_sink_resume */
    bool (*offered)(struct sti_sink_partition *part, const struct sti_record *record,
                    int32_t leader_epoch);
    /* `deleted_end` has grown. The sink has reported the records that were not taken as lost. */
    void (*deleted)(struct sti_sink_partition *part);
    /* The result of the gateway's `publish` with sink->client. */
    void (*published)(struct sti_sink *sink, uint64_t tag, int status, const struct sti_err *err);
};

/* What a sink reads, and how reports name its target. The texts are borrowed until sti_sink_fini. */
struct sti_sink_conf {
    uint32_t struct_size;
    uint32_t flags;      /* STI_SINK_* */
    const char *topics;  /* the option `topics`: see STI_SUBSCRIBE_PATTERN */
    const char *noun;    /* "the receiver" */
    const char *address; /* "https://example.com"; never a secret */
    /* NULL, or a topic that sink->client may write. Its records are never offered, also if it
     * matches `topics`. It is reported if it does not exist. */
    const char *dead_letter_topic;
};

/* The plugin also gives up the refused records that directly follow one which an operator has
 * skipped. The report with the command says so. */
#define STI_SINK_SKIPS_RUNS 0x1u
/* Topics with append.mode=mirror are read too: the option `forward_copies`. Since ABI 1.6. */
#define STI_SINK_READS_COPIES 0x2u

/* ---- lifecycle; on the threads that call struct sti_lifecycle -------------------------------- */

/* Call it in `create`. It refuses the usual mistakes in `topics`, such as a list with commas.
 * @param callbacks  borrowed until sti_sink_fini
 * @return STI_OK; STI_E_CONFIG, and sti_sink_fini is then not needed */
STI_NODISCARD int sti_sink_init(struct sti_sink *sink, const struct sti_host *host,
                                const struct sti_sink_conf *conf,
                                const struct sti_sink_callbacks *callbacks, struct sti_err *err);
/* Call it in `destroy`. */
void sti_sink_fini(struct sti_sink *sink);

/* The slot `start` of struct sti_lifecycle: open the client, call `start`, and join the group.
 * @return STI_OK; STI_E_CONFIG (`topics` is not valid), or the error of the gateway or of `start` */
STI_NODISCARD int sti_sink_start(void *self, struct sti_err *err);
/* The slot `drain`: wait a little for the target, store the commits, and leave. @return STI_OK */
STI_NODISCARD int sti_sink_drain(void *self, uint32_t deadline_ms, struct sti_err *err);
/* The slot `stop`: revoke all partitions, and call `close`. @return STI_OK, STI_E_TIMED_OUT */
STI_NODISCARD int sti_sink_stop(void *self, uint32_t deadline_ms, struct sti_err *err);

/* ---- steps ---------------------------------------------------------------------------------- */

/* Arrange a step. Any thread, at any time between sti_sink_init and sti_sink_fini. */
void sti_sink_wake(void *sink);
/* True if the monotonic time `due_us` has come. Otherwise there is a step at that time. Each step
 * must ask again. */
bool sti_sink_is_due(struct sti_sink *sink, uint64_t due_us);

/* Commit a record that was taken, and all before it. */
void sti_sink_commit(struct sti_sink_partition *part, int64_t offset, int32_t leader_epoch);
/* Continue with the record that `offered` has not taken. It does nothing unless `is_paused`. */
void sti_sink_resume(struct sti_sink_partition *part);
/* Pause all partitions, or end that. Unlike a pause of each, this keeps what was read ahead. */
void sti_sink_pause_all(struct sti_sink *sink, bool pauses);

/* ---- reports -------------------------------------------------------------------------------- */

/* Why a partition waits although the target is not away. */
enum sti_sink_obstacle {
    STI_SINK_CLEAR = 0,  /* it does not */
    STI_SINK_RECORD = 1, /* its next record cannot be delivered, and an operator may skip it */
    STI_SINK_TARGET = 2, /* the target refuses all its records: a wrong name, no right */
    STI_SINK_SCHEMA = 3  /* the schema of its next record is not available */
};

/* Report what keeps a partition waiting, until the next call. A change is logged. It pauses nothing.
 * @param offset  for STI_SINK_RECORD: of that record. All before it must be committed, because the
 *                report has the command that moves the group to the next offset
 * @param text    copied. For STI_SINK_RECORD the reason; otherwise a sentence that names the
 *                partition. NULL for STI_SINK_CLEAR */
void sti_sink_report_obstacle(struct sti_sink_partition *part, enum sti_sink_obstacle obstacle,
                              int64_t offset, const char *text);
/* Count records that the target has acknowledged. */
void sti_sink_report_delivered(struct sti_sink *sink, uint64_t count, uint64_t bytes);
/* Report taken records before `deleted_end` that the plugin drops without having delivered them. */
void sti_sink_report_lost(struct sti_sink_partition *part, int64_t first, uint64_t count);
/* Report a record that is now stored in the dead-letter topic. */
void sti_sink_report_dead_letter(struct sti_sink_partition *part, int64_t offset,
                                 const char *reason);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_SINK_H */
