/* mirror.h -- the state of streamit-mirror, and the functions of its files. See README.md.
 *
 * Everything runs on the main thread. A function that returns a status fills `err`, and its caller
 * passes that to report_error: a temporary error is retried in the next round, and any other ends the
 * program.
 */
#ifndef STREAMIT_MIRROR_H
#define STREAMIT_MIRROR_H

#include <librdkafka/rdkafka.h>
#include <regex.h>
#include <stdlib.h>
#include <sys/param.h>

#include "cli/cli.h"
#include "lib/base/buffer.h"
#include "lib/base/hash.h"
#include "lib/base/hash_table.h"
#include "lib/base/list.h"
#include "lib/base/timespec.h"
#include "streamit/appender.h"

enum { BATCH_RECORDS_MAX = 4096 };

struct options {
    const char *from, *from_config, *server;
    const char *topics, *groups; /* the patterns; `groups` may be NULL */
    regex_t topics_regex, groups_regex;
    const char *exclude_groups; /* a pattern, or NULL */
    regex_t exclude_groups_regex;
    struct cli_credentials credentials;
    int64_t replication; /* 0: as in the source */
    int64_t timeout_ms, idle_ms;
    int codec;
    bool until_end, finish, allow_gaps, json;
};

/* A record of the target that must be compared with the source. */
struct sample {
    int64_t offset; /* -1: there is none, or it has been compared */
    uint32_t digest;
};

struct partition {
    struct topic *topic;
    int32_t index;
    /* The source in the latest round. Without a leader, `leader` is -1 and the offsets are older. */
    int32_t leader;
    int64_t source_start, source_end; /* log start and high watermark; -1: not known yet */
    int64_t first_end;                /* the first known source_end, for --until-end */
    /* The copy. */
    bool running;       /* librdkafka fetches the partition */
    bool has_run;       /* it has been running before */
    bool comparing;     /* the source has not yet been read up to `end` */
    bool first_matches; /* `first` has been compared; later starts compare only `last` */
    struct sample first,
        last;    /* the oldest record that the source should still have, and the newest */
    int64_t eof; /* the source has no more records below this offset; -1 after a record */
    int64_t end; /* the log end of the target, with the append in flight */
    struct sti_appender *appender;
    struct list_node sent; /* in mirror.sent during an append */
    size_t sent_records, sent_bytes;
};

struct topic {
    struct hash_node node;
    rd_kafka_topic_t *handle;
    struct partition **partitions;
    int32_t partition_count, replication;
    bool present;      /* the source has listed it in the latest round */
    bool finished;     /* the target has left append.mode=mirror */
    bool compacts;     /* in the source */
    bool conditional;  /* the source has append.mode=conditional */
    bool reported;     /* the settings that are left out have been listed */
    int64_t synced_ms; /* when partitions and settings were copied; 0: do it before any record */
    char name[];
};

struct source {
    rd_kafka_conf_t *conf;
    rd_kafka_t *consumer;
    rd_kafka_t *admin;  /* has its own connections, so that no request waits behind a fetch */
    rd_kafka_t *lister; /* lists the groups; NULL until it is needed */
    rd_kafka_queue_t *records;
    bool needs_wake; /* see source_consumed */
    size_t consumed_records, consumed_bytes;
    bool has_failed; /* a connection of the consumer has failed; copy.c clears it */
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
    struct sti_client *target;
    struct hash_table topics;
    struct hash_table groups; /* private to groups.c */
    struct run run;
    struct sti_batch_builder *builder;
    struct buffer headers; /* of one record, encoded */
    struct list sent;      /* the partitions with an append in flight, the oldest first */
    size_t sent_bytes;
    uint64_t records, bytes; /* that the target has acknowledged */
    uint64_t warnings;       /* the number of temporary errors */
    struct sti_err warning;  /* the last of them */
    struct sti_err failure;  /* ends the program, unless its code is STI_OK */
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

/* ---- options.c ---- */

/* Parse the command line. Exits after --help, --version and a usage error. */
void options_parse(struct options *options, int argc, char **argv);
void options_fini(struct options *options);
/* True if a pattern matches the whole name. */
bool options_match(const regex_t *regex, const char *name);

/* ---- report.c ---- */

/* Return `memory`. If it is NULL, exit: the program has no state to save. */
void *must(void *memory);
/* Print a line to standard error. */
STI_PRINTF(1, 2) void report_line(const char *format, ...);
/* Warn of a temporary error, or store any other in m->failure. STI_OK is ignored. */
void report_error(struct mirror *m, int rc, const struct sti_err *err);
/* Show the totals and the lag, unless that was done a moment ago. */
void report_progress(const struct mirror *m, bool is_last);

/* ---- source.c ---- */

/* Create the clients of the source. Call source_close also after an error. */
int source_open(struct mirror *m, struct sti_err *err);
void source_close(struct source *source);
/* Convert an error of librdkafka. @param what  the topic, group or request that has failed */
int source_error(rd_kafka_resp_err_t code, const char *what, struct sti_err *err);
/* How long a request to the source may take. */
int source_timeout_ms(const struct mirror *m);
/* Wait for the result of an admin request, and destroy its queue. The caller destroys *out, also after
 * an error. */
int source_await(const struct mirror *m, rd_kafka_queue_t *queue, const char *what,
                 rd_kafka_event_t **out, struct sti_err *err);
/* Ask all brokers for their consumer groups. The caller destroys *out, also after an error. */
int source_groups_list(struct mirror *m, rd_kafka_event_t **out, struct sti_err *err);
/* Call this after a failed or incomplete list. librdkafka asks every broker that a client has ever known,
 * so only a new client stops waiting for one that has left the cluster. */
void source_lister_close(struct source *source);
/* Update the source offsets of all partitions that have a leader. */
int source_offsets_update(struct mirror *m, struct sti_err *err);
/* Count a message that was taken from the queue. */
void source_consumed(struct mirror *m, const rd_kafka_message_t *message);
/* Convert a message. `out` is valid as long as the message, and until the next call. */
int source_record(struct mirror *m, const rd_kafka_message_t *message, struct sti_record *out,
                  struct sti_err *err);

/* ---- target.c ---- */

/* A checksum of the timestamp, key, value and headers. */
uint32_t record_digest(const struct sti_record *record);
/* Read `end` and `last` of a partition from the target. @param start  out: its log start */
int target_read_end(struct mirror *m, struct partition *part, int64_t *start, struct sti_err *err);
/* Read `first`: the first record from the offset `from` on, if that is before `last`. */
int target_read_first(struct mirror *m, struct partition *part, int64_t from, struct sti_err *err);
/* Start the append of the offsets from part->end to `end`, after waiting for the previous one. `run` has
 * their records, or is NULL. There are at most 2^31 such offsets. */
int target_send(struct mirror *m, struct partition *part, const struct run *run, int64_t end,
                struct sti_err *err);
/* Wait for the append in flight, if there is one. After an error, part->end must be read again. */
int target_wait(struct mirror *m, struct partition *part, struct sti_err *err);
/* Append batches without records until the log ends at `end` or later, and wait for them. */
int target_skip(struct mirror *m, struct partition *part, int64_t end, struct sti_err *err);

/* ---- copy.c ---- */

/* Compare the offsets of a partition in both clusters, and begin to fetch it. */
int copy_start(struct mirror *m, struct partition *part, struct sti_err *err);
/* Stop fetching a partition, if it is running. The next round starts it again. */
void copy_stop(struct partition *part);
/* Copy records until `idle_ms` if the source has no more, and at most until `busy_ms`. Both are times
 * of now_ms. Afterwards no append is in flight, unless the program has failed. */
void copy_records(struct mirror *m, int64_t idle_ms, int64_t busy_ms);

/* ---- settings.c, topics.c, groups.c ---- */

/* Create the topic in the target, or bring its partitions and settings up to date. */
int settings_sync(struct mirror *m, struct topic *topic, struct sti_err *err);
/* Read the topics, partitions and offsets of the source. */
int topics_discover(struct mirror *m, struct sti_err *err);
/* Sync the topics that are due, or all of them, and start the partitions that do not run. */
void topics_start(struct mirror *m, bool sync_all);
/* End append.mode=mirror. */
void topics_finish(struct mirror *m);
void topics_free(struct mirror *m);
/* Copy the offsets of the selected groups, and name those that are left out. No append may be in flight.
 * @param is_last  store all offsets, and make --finish fail if a group is left out */
void groups_copy(struct mirror *m, bool is_last);
void groups_free(struct mirror *m);

#endif /* STREAMIT_MIRROR_H */
