/* mirror.h -- the state of streamit-mirror, and the functions of its files. See README.md.
 *
 * A function that returns a status fills `err`. Its caller passes that to topic_error, or to
 * report_error if it concerns no topic. A temporary error is retried in the next round.
 *
 * state_lock protects the topics, the partitions and the totals. Functions that use them are called
 * with it, and release it while they wait for a cluster. Only the main thread adds topics and
 * starts partitions.
 */
#ifndef STREAMIT_MIRROR_H
#define STREAMIT_MIRROR_H

#include <librdkafka/rdkafka.h>
#include <pthread.h>
#include <regex.h>
#include <semaphore.h>
#include <stdatomic.h>
#include <stdlib.h>

#include "lib/base/buffer.h"
#include "lib/base/hash.h"
#include "lib/base/hash_table.h"
#include "lib/base/list.h"
#include "lib/base/listen.h"
#include "lib/base/timespec.h"
#include "lib/base/xalloc.h"
#include "programs/cli/cli.h"
#include "streamit/appender.h"
#include "streamit/minmax.h"

enum {
    BATCH_RECORDS_MAX = 4096,
    IDLE_WAIT_MS = 5000, /* how long a fetch waits for records while the source is idle */
    RESUME_MS = 5000     /* librdkafka needs up to 3 s to find a new leader and to connect */
};

struct options {
    const char *from, *from_config, *server;
    const char *topics, *groups; /* the patterns; `groups` may be NULL */
    regex_t topics_regex, groups_regex;
    const char *exclude_groups; /* a pattern, or NULL */
    regex_t exclude_groups_regex;
    const char *exclude_topics; /* a pattern, or NULL */
    regex_t exclude_topics_regex;
    char metrics_host[256];
    uint16_t metrics_port; /* 0: no metrics */
    struct cli_credentials credentials;
    int64_t replication; /* 0: as in the source */
    int64_t timeout_ms, idle_ms;
    int codec;
    bool until_end, finish, allow_gaps, ignore_schema_ids, json;
};

/* A record of the target that must be compared with the source. */
struct sample {
    int64_t offset; /* -1: there is none, or it has been compared */
    uint32_t digest;
    int64_t timestamp;
};

/* Reads a partition of either cluster, beside the copy. */
struct scan {
    const char *topic;
    int32_t partition;
    int64_t next; /* the offset to read; it moves on */
    /* Records of the source come without headers and timestamp. @return false to end the scan */
    bool (*visit)(void *ctx, const struct sti_record *record);
    void *ctx;
};

/* What tombstones.c knows of a compacted partition. */
struct deletions {
    int64_t followed_ms; /* until this time, the copy has missed no tombstone */
    int64_t allowed_ms;  /* the earliest time for the next comparison of the keys */
    bool are_in_doubt;   /* the keys must be compared */
};

/* A schema ID that the keys or the values of a partition may have up to an offset. */
struct checked_id {
    uint32_t number;
    bool is_number; /* it may have passed only as a part of a number */
    int64_t end;
};

struct partition {
    struct topic *topic;
    int32_t index;
    /* The source in the latest round. Without a leader, `leader` is -1 and the offsets are
     * older. */
    int32_t leader;
    int32_t known_leader;             /* the latest one that the metadata has named, or -1 */
    int64_t source_start, source_end; /* log start and high watermark; -1: not known yet */
    int64_t first_end;                /* the first known source_end, for --until-end */
    int64_t written_ms;               /* when source_end has changed */
    /* The copy. */
    bool running;       /* librdkafka fetches the partition */
    bool suspended;     /* it was running, and waits for new clients or for its slow append */
    bool has_run;       /* it has been running before */
    bool comparing;     /* the source has not yet been read up to `end` */
    bool first_matches; /* `first` has been compared; later starts compare only `last` */
    struct sample first,
        last;             /* the oldest record that the source should still have, and the newest */
    int64_t eof;          /* the source has no more records below this offset; -1 after a record */
    int64_t end;          /* the log end of the target, with the append in flight */
    int64_t start, acked; /* its log start, and its acknowledged end */
    int64_t failed_at;    /* `acked` when the topic was stopped */
    bool target_offline;  /* it had no leader at the latest sync */
    /* After a failed connection has interrupted the copy: when a message is due. 0: none is. */
    int64_t resume_due_ms;
    /* The copy has all that the source had at `complete_ms`. At `goal_ms`, the source ended at
     * `goal`. */
    int64_t complete_ms, goal_ms, goal;
    /* For verify.c: the record to compare, the one for the check after that, and the last one
     * sent. */
    struct sample check, next_check, newest;
    bool verifying;
    struct deletions deletions;
    /* For schemas.c: the source's schemas were read when the partition had reached this offset. */
    int64_t schemas_end;
    struct checked_id checked_ids[2];
    struct sti_appender *appender;
    int64_t sent_ms, slow_ms; /* when the append began, and when it counts as slow */
    size_t in_flight;         /* mirror.sent_bytes just after it began */
    bool is_slow;             /* it is in mirror.slow */
    struct list_node sent;    /* in mirror.sent or mirror.slow during an append */
    size_t sent_records, sent_bytes;
};

struct topic {
    struct hash_node node;
    rd_kafka_topic_t *handle, *verifier_handle;
    uint8_t target_id[16];
    struct sti_err error; /* why the topic is stopped, unless its code is STI_OK */
    int64_t retry_ms;     /* no partition starts before this time */
    bool diverged;        /* the copy has other records than the source, until it is deleted */
    bool keeps_forever;   /* the source has no retention, so only clients delete records */
    struct partition **partitions;
    int32_t partition_count, replication;
    /* The highest partition_count. Other threads may still use those partitions. */
    int32_t allocated_count;
    int64_t listed_ms;      /* when it was last present */
    int64_t checked_ms;     /* its latest periodic sync and check */
    int64_t opened_ms;      /* when the copy was first seen open for producers; 0: it is not open */
    bool present;           /* the source has listed it in the latest round */
    bool finished;          /* the target has left append.mode=mirror */
    bool compacts, deletes; /* by the cleanup.policy of the source */
    int64_t tombstone_ms;   /* its delete.retention.ms */
    bool conditional;       /* the source has append.mode=conditional */
    bool reported;          /* the settings that are left out have been listed */
    int64_t synced_ms; /* when partitions and settings were copied; 0: do it before any record */
    char name[];
};

/* What link.c chooses for the clients that fetch. */
struct fetch_limits {
    int64_t bytes; /* of one response, unless its first batch is larger */
    bool is_idle;  /* a fetch waits for IDLE_WAIT_MS */
};

struct pending_fetch {
    int32_t broker;
    int fd;
    int64_t sent_ms; /* 0: no fetch is in flight */
};

/* What is known about the links to both clusters. */
struct link {
    /* Fetches. */
    struct fetch_limits fetch; /* of the current clients */
    int64_t fetch_bytes_max;   /* fetch.max.bytes */
    bool may_idle;
    int64_t grow_ms, hold_ms; /* when fetches may grow, and how long after the next change */
    _Atomic bool is_full;     /* fetches are limited, and follow each other without a pause */
    int64_t slow_ms;          /* since when link_decide has seen a slow fetch; 0: it has not */
    /* Events. */
    _Atomic int64_t active_ms; /* when a record or a commit was last copied */
    int64_t disturbed_ms;      /* when there was last an error, or a partition did not run */
    bool leader_moved;
    int64_t decided_ms; /* the latest link_decide, and the mirror's totals at that time */
    uint64_t decided_bytes, warnings;
    /* Appends. */
    size_t window;       /* the bytes that may be in flight */
    size_t append_bytes; /* those that were with the latest append, and its duration */
    int64_t append_ms;
    /* Written by the threads of librdkafka. */
    _Atomic int64_t verified_bytes; /* that the verifier has fetched since its check began */
    pthread_mutex_t mu;             /* a leaf; protects the fields below */
    struct pending_fetch *pending;  /* one for each broker */
    size_t pending_count;
    int64_t large_bytes, large_us; /* sums over the large responses */
    int64_t large_ms;              /* when the latest of them arrived */
};

struct source {
    const rd_kafka_metadata_t *metadata; /* of the latest round that got any, or NULL */
    int64_t wait_ms;                     /* fetch.wait.max.ms */
    int64_t silence_ms;                  /* socket.timeout.ms */
    rd_kafka_conf_t *consumer_conf;
    rd_kafka_conf_t *conf;        /* of the verifier, the lister and `offsets` */
    rd_kafka_t *_Atomic consumer; /* on_error reads it without state_lock */
    rd_kafka_t *admin;   /* has its own connections, so that no request waits behind a fetch */
    rd_kafka_t *lister;  /* lists the groups; NULL until it is needed */
    rd_kafka_t *offsets; /* fetches the offsets of groups; NULL until it is needed */
    rd_kafka_t *_Atomic verifier; /* fetches single records into `samples` */
    rd_kafka_queue_t *records, *samples;
    sem_t has_records; /* posted when `records` stops being empty */
    bool needs_wake;   /* see source_consumed */
    size_t consumed_records, consumed_bytes;
    int64_t discovery_ms;   /* duration of the latest topics_discover, or 0 before the first */
    int64_t refresh_ms;     /* duration of the latest refresh of a topic's metadata and settings */
    atomic_bool has_failed; /* a connection of the consumer has ended; copy.c clears it */
    bool has_schemas;       /* the metadata has the topic _schemas */
    /* After source_replace: the previous clients, and the thread that destroys them. */
    rd_kafka_t *old_consumer, *old_verifier;
    pthread_t closer;
    bool has_closer;
};

/* Consecutive records of one partition, which become one batch. */
struct run {
    struct partition *part;
    size_t count, bytes;
    rd_kafka_message_t *messages[BATCH_RECORDS_MAX];
};

struct mirror {
    struct options options;
    struct source source;
    struct link link;
    struct sti_client *target;
    struct hash_table topics;
    size_t deleted_topics;           /* those that were freed, but that librdkafka still has */
    struct hash_table groups;        /* private to groups.c */
    struct hash_table plugin_topics; /* private to plugin_topics.c */
    _Atomic size_t groups_left_out;  /* those with a permanent error, after the last groups_copy */
    bool is_replacing;               /* the clients of the source are being replaced */
    struct schemas *schemas;         /* private to schemas.c; NULL until it is needed */
    struct run run;
    const struct partition *current; /* of the message that is being copied, or NULL */
    struct sti_batch_builder *builder;
    struct buffer headers; /* of one record, encoded */
    struct list sent;      /* the partitions with an append in flight, the oldest first */
    size_t sent_bytes;
    struct list slow;          /* those whose append takes too long to wait for */
    uint64_t records, bytes;   /* that the target has acknowledged */
    _Atomic uint64_t warnings; /* the number of temporary errors */
    struct sti_err warning;    /* the last of them */
    struct sti_err failure; /* why the program has failed; read it after the threads have ended */
    atomic_bool ending;     /* the work is done, or has failed */
    pthread_mutex_t groups_mu; /* held around groups_copy; taken before state_lock */
    struct MHD_Daemon *metrics[LISTEN_SOCKETS_MAX]; /* one for each socket; NULL: none */
    int64_t sync_ms;     /* the topics that were checked before this time are due */
    bool is_checking;    /* some of them are left */
    bool verifies;       /* this check also compares records */
    int64_t verified_ms; /* when the latest one began that did */
    int64_t started_ms;
};

static inline int64_t now_ms(void)
{
    return timespec_now_ms(CLOCK_MONOTONIC);
}

/* True if a retry can succeed. */
static inline bool error_is_temporary(const struct sti_err *err)
{
    return (err->traits & (STI_TRAIT_RETRIABLE | STI_TRAIT_REFRESH | STI_TRAIT_INDEFINITE)) != 0;
}

/* True if a topic is still copied. */
static inline bool topic_is_active(const struct topic *topic)
{
    return topic->present && !topic->finished;
}

static inline bool topic_is_stopped(const struct topic *topic)
{
    return topic_is_active(topic) && topic->error.code != STI_OK;
}

static inline bool partition_is_copying(const struct partition *part)
{
    return part->running && !part->comparing;
}

/* The number of offsets that the source had in the latest round, and that the target lacks. */
static inline int64_t partition_lag(const struct partition *part)
{
    int64_t copied = MAX(part->acked, part->source_start);
    return MAX(part->source_end - copied, 0);
}

static inline struct topic *topic_find(const struct mirror *m, const char *name)
{
    HASH_FOR_BUCKET (topic, &m->topics, hash64_text(HASH64_INIT, name), struct topic, node) {
        if (strcmp(topic->name, name) == 0) {
            return topic;
        }
    }
    return NULL;
}

static inline struct partition *partition_find(const struct mirror *m, const char *name,
                                               int32_t index)
{
    const struct topic *topic = topic_find(m, name);
    return topic != NULL && index >= 0 && index < topic->partition_count ? topic->partitions[index]
                                                                         : NULL;
}

/* ---- link.c ---- */

/* True if fetches are smaller than configured. */
static inline bool link_is_narrow(const struct link *link)
{
    return link->fetch.bytes < link->fetch_bytes_max;
}

/* @param fetch_bytes  the largest size of a fetch
 * @param may_idle  an idle source may get fetches that wait longer */
void link_init(struct link *link, int64_t fetch_bytes, bool may_idle);
/* Call it after source_close. */
void link_fini(struct link *link);
/* Watch the fetches and connections of the client that is created from `conf` itself, not from a copy. */
void link_watch(struct mirror *m, rd_kafka_conf_t *conf);
/* Decide whether the clients must be replaced by ones with the limits `out`.
 * @return NULL if not; else the purpose for the log, or "" if it is not worth a line */
const char *link_decide(struct mirror *m, struct fetch_limits *out);
/* Note that the clients have been replaced. */
void link_restart(struct link *link, struct fetch_limits fetch);
/* True if a partition may deliver nothing only because others fill one of the links. */
bool link_is_congested(const struct mirror *m);
/* True if link_decide has recently found an error, or a partition that does not run. */
bool link_is_disturbed(const struct link *link);
/* True if nothing has been copied recently. Needs no lock. */
bool link_is_quiet(const struct link *link);
/* The period of a job that costs `bytes` each time, for a source that is idle or hard to reach. */
int64_t link_pause_ms(int64_t bytes, int64_t least_ms, int64_t most_ms);
/* After how long an append counts as slow. @param in_flight  the bytes of all appends, with it */
int64_t link_append_limit_ms(const struct link *link, size_t in_flight);
/* Adjust the window after an append that is slow, and after one that has succeeded. */
void link_append_stalled(struct link *link);
void link_append_ended(struct link *link, size_t in_flight, int64_t took_ms);

/* ---- lock.c ---- */

/* Threads get the lock in the order of their calls. It is not recursive. */
void state_lock(void);
void state_unlock(void);

/* ---- metrics.c ---- */

/* Serve /metrics on a thread of its own, if --metrics is given. Call both without state_lock. */
[[nodiscard]] int metrics_open(struct mirror *m, struct sti_err *err);
void metrics_close(struct mirror *m);

/* ---- verify.c ---- */

/* Begin to fetch a record again that was copied before the previous check. */
void verify_start(struct mirror *m, struct partition *part);
void verify_stop(struct partition *part);
/* Compare the records that arrive until `due_ms`, a time of now_ms. */
void verify_records(struct mirror *m, int64_t due_ms);

/* ---- tombstones.c ---- */

/* Note that the source has no record at the next offset to copy.
 * @return true if the partition must stop, so that its start compares the keys first */
bool tombstones_note_gap(const struct mirror *m, struct partition *part);
/* True if a running partition must start again for a comparison that was put off. */
bool tombstones_are_due(const struct mirror *m, const struct partition *part);
/* Part of copy_start: compare the keys of both logs, if the copy may have missed a tombstone. */
[[nodiscard]] int tombstones_check(struct mirror *m, struct partition *part, struct sti_err *err);

/* ---- plugin_topics.c ---- */

/* Say once that a topic of the source is left out, if it has the state of a plugin. */
void plugin_topics_note(struct mirror *m, const char *name);
void plugin_topics_free(struct mirror *m);

/* ---- options.c ---- */

/* Parse the command line. Exits after --help, --version and a usage error. */
void options_parse(struct options *options, int argc, char **argv);
void options_fini(struct options *options);
/* True if a pattern matches the whole name. */
bool options_match(const regex_t *regex, const char *name);

/* ---- report.c ---- */

/* Return `memory`. If it is NULL, exit: the program has no state to save. This is for what the
 * source cluster can make fail; small objects use xalloc.h. */
void *must(void *memory);
/* Print a line to standard error. */
STI_PRINTF(1, 2) void report_line(const char *format, ...);
/* Warn of a temporary error, or end the program with any other. STI_OK is ignored. Needs no
 * lock. */
void report_error(struct mirror *m, int rc, const struct sti_err *err);
/* Show the totals and the lag, unless that was done a moment ago. */
void report_progress(const struct mirror *m, bool is_last);

/* ---- source.c ---- */

/* Create the clients of the source. Call source_close also after an error. */
[[nodiscard]] int source_open(struct mirror *m, struct sti_err *err);
void source_close(struct source *source);
/* Replace the consumer and the verifier by new clients. No topic handle or message may exist.
 * After an error the old ones stay. */
[[nodiscard]] int source_replace(struct mirror *m, struct fetch_limits fetch, struct sti_err *err);
/* Create another client, which the caller destroys. Needs no lock. */
[[nodiscard]] int source_client_new(const struct source *source, rd_kafka_t **out,
                                    struct sti_err *err);
/* Like source_client_new, for a client that reads whole partitions with read_committed. */
[[nodiscard]] int source_reader_new(const struct source *source, rd_kafka_t **out,
                                    struct sti_err *err);
/* Read a partition to its end with such a client. Call it without state_lock. */
[[nodiscard]] int source_scan(const struct mirror *m, rd_kafka_t *client, struct scan *scan,
                              struct sti_err *err);
/* False while the clients of the previous replacement are still closing. */
bool source_can_replace(struct source *source);
/* Convert an error of librdkafka. @param what  the topic, group or request that has failed */
[[nodiscard]] int source_error(rd_kafka_resp_err_t code, const char *what, struct sti_err *err);
/* How long a request to the source may take. */
int source_timeout_ms(const struct mirror *m);
/* The timeout of a round's requests for metadata, offsets and settings. librdkafka waits all of it
 * for a broker that has failed, and no partition restarts meanwhile. So it is short, unless the
 * source was slow. */
int source_discovery_timeout_ms(const struct mirror *m);
/* Wait for the result of an admin request, and destroy its queue. The caller destroys *out, also
 * after an error. Call it without state_lock. */
[[nodiscard]] int source_await(rd_kafka_queue_t *queue, int timeout_ms, const char *what,
                               rd_kafka_event_t **out, struct sti_err *err);
/* Ask all brokers for their consumer groups, or for those in the state Dead.
 * The caller destroys *out, also after an error. */
[[nodiscard]] int source_groups_list(struct mirror *m, bool expired, rd_kafka_event_t **out,
                                     struct sti_err *err);
/* Call this after a failed or incomplete list. librdkafka asks every broker that a client has ever
 * known, so only a new client stops waiting for one that has left the cluster. */
void source_lister_close(struct source *source);
/* Create the client `offsets`, unless it exists. `group` is any group that is copied. */
[[nodiscard]] int source_offsets_open(struct source *source, const char *group,
                                      struct sti_err *err);
/* Call this after a failed request. librdkafka keeps asking a broker that was the coordinator of a
 * group, so only a new client finds the current one. */
void source_offsets_close(struct source *source);
/* Update the source offsets of all partitions that have a leader. */
[[nodiscard]] int source_offsets_update(struct mirror *m, struct sti_err *err);
/* Count a message that was taken from the queue. */
void source_consumed(struct mirror *m, const rd_kafka_message_t *message);
/* Convert a message. `out` is valid as long as the message, and until the next call. */
[[nodiscard]] int source_record(struct mirror *m, const rd_kafka_message_t *message,
                                struct sti_record *out, struct sti_err *err);

/* ---- target.c ---- */

/* A checksum of the timestamp, key, value and headers. */
uint32_t record_digest(const struct sti_record *record);
static inline struct sample sample_of(const struct sti_record *record)
{
    return (struct sample){record->offset, record_digest(record), record->timestamp};
}
/* Read a partition of the target up to the offset `end`. Call it without state_lock. */
[[nodiscard]] int target_scan(const struct mirror *m, struct scan *scan, int64_t end,
                              struct sti_err *err);
/* Read `start`, `end` and `last` of a stopped partition from the target. */
[[nodiscard]] int target_read_end(struct mirror *m, struct partition *part, struct sti_err *err);
/* Read `first`: the first record from the offset `from` on, if that is before `last`. */
[[nodiscard]] int target_read_first(struct mirror *m, struct partition *part, int64_t from,
                                    struct sti_err *err);
/* Start the append of the offsets from part->end to `end`, after waiting for the previous one.
 * `run` has their records, or is NULL. There are at most 2^31 such offsets. Sends nothing if the
 * partition stops during the wait. */
[[nodiscard]] int target_send(struct mirror *m, struct partition *part, const struct run *run,
                              int64_t end, struct sti_err *err);
/* Wait for the append in flight, if there is one. If it is slow, stop the partition instead. After
 * an error, part->end must be read again. Only the thread that copies records calls this and
 * target_send. */
[[nodiscard]] int target_wait(struct mirror *m, struct partition *part, struct sti_err *err);
/* Append batches without records until the log ends at `end` or later, and wait for them. No append
 * may be in flight. */
[[nodiscard]] int target_skip(struct mirror *m, struct partition *part, int64_t end,
                              struct sti_err *err);

/* ---- copy.c ---- */

/* Compare the offsets of a partition in both clusters, and begin to fetch it. */
[[nodiscard]] int copy_start(struct mirror *m, struct partition *part, struct sti_err *err);
/* True if the thread that copies still uses a partition, so that it cannot be started or freed. */
bool copy_is_using(const struct mirror *m, const struct partition *part);
/* Stop fetching a partition, if it is running. The next round starts it again. */
void copy_stop(struct partition *part);
/* Stop fetching a partition until copy_resume, unless copy_stop is called meanwhile. */
void copy_suspend(struct partition *part);
/* Compare a suspended partition again, and continue its copy. That needs no round. */
void copy_resume(struct mirror *m, struct partition *part);
/* Delete the records of the target that the source has deleted. */
[[nodiscard]] int copy_log_start(struct mirror *m, struct partition *part, struct sti_err *err);
/* Compare a sample with the first record that a fetch from its offset has returned, or with
 * NULL. */
[[nodiscard]] int sample_compare(const struct partition *part, struct sample *sample,
                                 const struct sti_record *record, struct sti_err *err);
/* The thread that copies records, until the program ends. @param arg  the mirror */
void *copy_thread(void *arg);

/* ---- settings.c, topics.c, groups.c ---- */

/* True if a topic of the target has append.mode=mirror. */
bool settings_is_copy(const struct sti_admin_description *target);
/* Create the topic in the target, or bring its partitions and settings up to date. */
[[nodiscard]] int settings_sync(struct mirror *m, struct topic *topic, struct sti_err *err);
/* Warn of a temporary error, or stop the topic for any other. STI_OK is ignored. */
void topic_error(struct mirror *m, struct topic *topic, int rc, const struct sti_err *err);
/* Read the topics, partitions and offsets of the source. */
[[nodiscard]] int topics_discover(struct mirror *m, struct sti_err *err);
/* Replace the clients of the source if link.c asks for other limits. */
void topics_fit_link(struct mirror *m);
/* The number of partitions in all selected topics. */
int64_t topics_partition_count(const struct mirror *m);
/* Sync the topics that are due, or all of them, and start the partitions that do not run. */
void topics_start(struct mirror *m, bool sync_all);
bool topic_is_excluded(const struct options *options, const char *name);
bool topic_is_selected(const struct options *options, const char *name);
/* End append.mode=mirror. */
void topics_finish(struct mirror *m);
void topics_free(struct mirror *m);
/* Copy the offsets of the selected groups, and name those that are left out. Call it without
 * state_lock.
 * @param is_last  store all offsets, and make --finish fail if a group is left out */
void groups_copy(struct mirror *m, bool is_last);
void groups_free(struct mirror *m);

/* ---- main.c ---- */

/* Start a thread that the caller must join. A failure ends the program. */
pthread_t thread_start(void *(*run)(void *), void *arg);

#endif /* STREAMIT_MIRROR_H */
