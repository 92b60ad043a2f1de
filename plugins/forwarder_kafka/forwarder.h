/* forwarder.h -- the state of a forwarder, and what the files of this plugin share.
 *
 *     gateway --offered--> source --flight--> producer --librdkafka--> centre
 *             <--commit---        <--------------- acknowledgement ---
 *
 * A *source* is an assigned partition of the site, and a *flight* is one of its records that the
 * centre has not acknowledged. A *link* has one producer at a time.
 *
 * Only the forwarder's strand uses these structs, unless a comment names another thread.
 */
#ifndef STREAMIT_FORWARDER_KAFKA_FORWARDER_H
#define STREAMIT_FORWARDER_KAFKA_FORWARDER_H

#include <librdkafka/rdkafka.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>
#include <sys/queue.h>

#include "streamit/alloc.h"
#include "streamit/gateway.h"
#include "topic_names.h"
#include "window.h"

#define FWD_ORIGIN_HEADER "streamit-origin"
#define FWD_GROUP_PREFIX  STI_PLUGIN_GROUP_PREFIX "forwarder."
#define FWD_NEVER         UINT64_MAX
#define FWD_SECOND_US     UINT64_C(1000000)

enum {
    FWD_SITE_MAX = 64,
    FWD_GROUP_SIZE = 128,
    FWD_BATCH_BYTES = 1000000 /* below the default limit of Kafka and of StreamIt */
};

struct fwd_conf {
    const char *to, *site, *topics, *target, *properties;
    int32_t compression;
    int64_t bytes_per_s;
};

extern const char *const fwd_compressions[];

/* A record, by its place in the log of a source. */
struct fwd_mark {
    int64_t offset; /* -1: none */
    int32_t epoch;
};

struct fwd_flight {
    TAILQ_ENTRY(fwd_flight) in_source, in_producer;
    struct fwd_source *source; /* NULL after a revocation */
    struct fwd_route *route;
    int64_t offset;
    struct fwd_mark previous; /* the record of its source before it */
    uint64_t sent_us;
    uint64_t acknowledged_bytes; /* of its producer, at that time */
    uint32_t bytes;
    uint32_t spread; /* chooses the partition if there is no key. librdkafka's threads read it */
    int32_t slot;    /* its partition at the centre; -1: not known yet */
    bool is_probe;   /* nothing follows it to its partition until it is acknowledged */
};
TAILQ_HEAD(fwd_flights, fwd_flight);

/* What keeps a source from being forwarded. */
enum fwd_trouble {
    FWD_FINE,
    FWD_SEARCHING, /* the centre has refused a batch, and halving finds the record at fault */
    FWD_REFUSED,   /* it refuses the next record */
    FWD_BLOCKED    /* it refuses the topic, which is missing or forbidden */
};

struct fwd_source {
    TAILQ_ENTRY(fwd_source) node;
    struct sti_gateway_partition *partition;
    const char *topic;
    int32_t index;
    uint32_t spread;

    struct fwd_flights flights; /* in the order of the log, all in one producer */
    uint32_t flight_count;
    struct fwd_mark taken;   /* the last record that it has taken since the rewind */
    int64_t deleted_end;     /* the records before it cannot be read again */
    struct fwd_link *link;   /* of its flights */
    struct fwd_route *route; /* in that link's producer; NULL: not looked up yet */
    bool is_paused;          /* it has not taken a record */
    int32_t awaited_slot;    /* that record's partition at the centre; -1: not known */

    enum fwd_trouble trouble;
    rd_kafka_resp_err_t refusal;
    int64_t refused_offset;
    uint32_t suspect_count; /* the next records, of which the centre may refuse one */
    uint32_t flights_max;   /* while there are such records */
    uint64_t trouble_us, retry_us;
    bool is_judged; /* the producer that has its flights has refused one */

    char target[]; /* its topic at the centre */
};

/* A topic of the centre, in one producer. */
struct fwd_route {
    SLIST_ENTRY(fwd_route) node;
    rd_kafka_topic_t *topic;
    _Atomic int32_t partition_count; /* 0: not known. librdkafka's threads set it */
    bool is_probing;                 /* a record is in flight whose partition was not known */
    int32_t slot_count;
    struct fwd_slot {
        uint64_t acknowledged_us; /* 0: never */
        uint32_t flight_count;
    } * slots; /* one for each partition */
};

struct fwd_producer {
    SLIST_ENTRY(fwd_producer) node; /* in forwarder->retired */
    rd_kafka_t *client;
    rd_kafka_queue_t *events;
    bool is_watched; /* an event wakes the forwarder */
    SLIST_HEAD(, fwd_route) routes;
    uint32_t route_count;

    struct fwd_flights flights; /* including those that have failed */
    uint32_t flight_count;      /* this and the next two count only those without a result */
    uint64_t flight_bytes, probe_bytes;
    uint64_t acknowledged_bytes;
    uint64_t progress_us; /* the last acknowledgement, or the first flight after a quiet time */
    uint64_t failed_us;   /* 0, or since when it takes no records and waits to be replaced */

    pthread_t destroyer;
    _Atomic bool is_released; /* by the destroyer or the forwarder; the second one frees it */
};

struct fwd_link {
    struct fwd_producer *producer; /* or NULL */
    struct window window;
    uint64_t restart_us; /* the earliest time for the next producer */
    uint64_t restart_pause_us;
};

struct forwarder {
    const struct sti_host *host;
    const struct fwd_conf *conf;
    const struct sti_gateway *gateway;
    void *gateway_self;
    struct sti_gateway_client *client;
    char group[FWD_GROUP_SIZE];

    /* forwarder.c */
    struct sti_strand strand;
    struct sti_task step, drain, stop, end;
    struct sti_timer timer;
    _Atomic bool is_woken;
    uint64_t timer_us;        /* when the timer expires; FWD_NEVER: it is not armed */
    uint64_t now_us, next_us; /* the beginning of this step, and when the next one is needed */
    uint64_t join_us;         /* the earliest time to join the group */
    uint64_t drain_us;        /* 0, or until when the drain waits for acknowledgements */
    uint32_t drain_ms;        /* set by the thread that posts `drain` */
    bool is_member, is_leaving, is_paused;
    pthread_mutex_t mu;
    pthread_cond_t changed;
    bool has_drained, has_ended; /* @locks mu */

    /* sources.c */
    TAILQ_HEAD(, fwd_source) sources;
    uint32_t source_count;
    uint64_t rate_remainder; /* what `send_us` lacks, in units of 1 / bytes_per_s microseconds */
    uint64_t send_us;        /* by the limit on the rate, the earliest time for the next record */

    /* Sources in trouble use the second link, so that their failures do not disturb the others. */
    struct fwd_link main, trial;
    uint32_t batch_bytes;               /* of the next producer */
    SLIST_HEAD(, fwd_producer) retired; /* those whose destroyers may still run */
    uint64_t check_us; /* the earliest time to check a centre while nothing waits */
    uint64_t close_us; /* before this time, only a long idle time closes the main producer */

    /* report.c */
    uint64_t away_us; /* 0, or since when the centre does not respond */
    bool is_reported_away;
    char last_error[256]; /* of a connection to the centre */
    struct sti_err group_error;
    uint64_t lost_count, lost_us, report_us;
    uint32_t missing_count; /* the names in the option `topics` that no topic has */
    char lost_topic[FWD_TOPIC_MAX + 1];
    struct {
        struct sti_metric *records, *bytes, *lost, *away, *waiting, *stopped;
    } metrics;
};

/* The forwarder that has `pointer` as its `member`. */
#define FWD_OF(pointer, member)                                                                    \
    ((struct forwarder *)(void *)((char *)(pointer)-offsetof(struct forwarder, member)))

/* True if `due_us` has come. Otherwise the forwarder has another step at that time. */
static inline bool fwd_is_due(struct forwarder *fwd, uint64_t due_us)
{
    if (due_us > fwd->now_us) {
        fwd->next_us = MIN(fwd->next_us, due_us);
    }
    return due_us <= fwd->now_us;
}

/* True if the centre refuses the next record of a source, or its topic. */
static inline bool fwd_source_is_stopped(const struct fwd_source *source)
{
    return source->trouble == FWD_REFUSED || source->trouble == FWD_BLOCKED;
}

/* ---- forwarder.c ---------------------------------------------------------------------------- */

/* These implement the lifecycle, from `start` to `stop`. */
int fwd_start(void *self, struct sti_err *err);
int fwd_drain(void *self, uint32_t deadline_ms, struct sti_err *err);
int fwd_stop(void *self, uint32_t deadline_ms, struct sti_err *err);
/* Arrange a step. Any thread. */
void fwd_wake(void *self);
/* Let a producer take no more records. It is replaced, and its sources are read again. */
void fwd_fail(struct forwarder *fwd, struct fwd_producer *producer);
/* Note that a producer can reach no broker of the centre, or cannot go on with it. */
void fwd_lose_contact(struct forwarder *fwd, struct fwd_producer *producer);

/* ---- sources.c ------------------------------------------------------------------------------ */

/* These implement the callbacks of the gateway. */
void *fwd_source_assigned(void *user, struct sti_gateway_partition *partition, const char *topic,
                          int32_t index);
void fwd_source_revoked(void *user, void *state);
bool fwd_source_offered(void *user, void *state, const struct sti_record *record,
                        int32_t leader_epoch);
void fwd_source_skipped(void *user, void *state, int64_t first, int64_t end);
/* Free all sources, when their subscription has ended. */
void fwd_sources_free(struct forwarder *fwd);

/* Take the acknowledgement of a flight, before its producer frees it. */
void fwd_source_acknowledged(struct forwarder *fwd, struct fwd_flight *flight);
/* Take the refusal of a record. @param batch_count  the records that have failed with it */
void fwd_source_refused(struct forwarder *fwd, struct fwd_source *source, rd_kafka_resp_err_t code,
                        int64_t offset, size_t batch_count);
/* Drop the flights of a link whose producer is about to be retired, and read them again. */
void fwd_sources_rewind(struct forwarder *fwd, const struct fwd_link *link);
/* True if a source of the link waits for nothing but a producer. */
bool fwd_sources_need(struct forwarder *fwd, const struct fwd_link *link);
/* Resume the sources that can send again, and pause or resume the whole client. */
void fwd_sources_resume(struct forwarder *fwd);

/* ---- producer.c ----------------------------------------------------------------------------- */

/* What a failed record says about its cause. */
enum fwd_cause {
    FWD_CAUSE_PRODUCER, /* nothing: the producer has failed */
    FWD_CAUSE_RECORD,   /* it is a record of the batch */
    FWD_CAUSE_TOPIC
};

enum fwd_cause fwd_cause_of(rd_kafka_resp_err_t code);

/* Give a link a producer. It begins to connect, and never waits for that.
 * @return STI_OK; STI_E_CONFIG, for example if a certificate cannot be read */
int fwd_producer_open(struct forwarder *fwd, struct fwd_link *link, struct sti_err *err);
/* Take the producer from a link, and destroy it on another thread. No source may have its flights. */
void fwd_producer_retire(struct forwarder *fwd, struct fwd_link *link);
/* Free the retired producers that are destroyed. @return the number of the others */
uint32_t fwd_producers_collect(struct forwarder *fwd);
/* Wait a moment for those others, and leave them to their threads. After the last step. */
void fwd_producers_abandon(struct forwarder *fwd, uint32_t deadline_ms);

/* Find or add the route to a topic. @return NULL if librdkafka refuses its name */
struct fwd_route *fwd_route_get(struct fwd_producer *producer, const char *topic);
/* The partition of a record at the centre; -1 if their number is not known yet. */
int32_t fwd_route_slot(struct fwd_route *route, const struct sti_record *record, uint32_t spread);
/* True if a record can go to that partition without a risk to the order. */
bool fwd_route_is_open(const struct fwd_route *route, int32_t slot, uint64_t now_us);
/* True if a link with a producer has room for another record. */
bool fwd_link_has_room(const struct fwd_link *link);
/* Send a record, with one more header. The caller has set `route`, `spread` and `slot` of the flight.
 * @return 0, and the producer owns the flight; or why the record was not taken */
rd_kafka_resp_err_t fwd_producer_send(struct forwarder *fwd, struct fwd_producer *producer,
                                      struct fwd_flight *flight, const struct sti_record *record,
                                      const char *origin);
/* Take the acknowledgements, refusals and errors of a link's producer. From the first call on, they
 * wake the forwarder. */
void fwd_producer_poll(struct forwarder *fwd, struct fwd_link *link);
/* True if the centre has ever responded to this producer. */
bool fwd_producer_had_contact(struct fwd_producer *producer);

/* ---- properties.c --------------------------------------------------------------------------- */

/* Build librdkafka's configuration. The caller destroys it. Any thread.
 * @return STI_OK, STI_E_CONFIG */
int fwd_properties_build(const struct fwd_conf *conf, uint32_t batch_bytes, rd_kafka_conf_t **out,
                         struct sti_err *err);

/* ---- report.c ------------------------------------------------------------------------------- */

/* Find the metrics. */
void fwd_report_init(struct forwarder *fwd);
/* Update the health conditions and the gauges, at most once a second. */
void fwd_report(struct forwarder *fwd);
/* Count and log records that were deleted before the centre had acknowledged them. */
void fwd_report_lost(struct forwarder *fwd, const struct fwd_source *source, int64_t first,
                     uint64_t count);
/* Log that a source has stopped, or goes on again. */
void fwd_report_trouble(struct forwarder *fwd, const struct fwd_source *source);

#endif /* STREAMIT_FORWARDER_KAFKA_FORWARDER_H */
