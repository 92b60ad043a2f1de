/* sink_private.h -- what the files behind streamit/sink.h share. Only the sink's strand uses these
 * structs, unless a comment names another thread. */
#ifndef STREAMIT_ENGINE_SINK_PRIVATE_H
#define STREAMIT_ENGINE_SINK_PRIVATE_H

#include <stdatomic.h>
#include <stddef.h>

#include "streamit/engine.h"
#include "streamit/sink.h"

#define SINK_SECOND_US UINT64_C(1000000)

/* The struct of this type that has `pointer` as its `member`. */
#define SINK_OWNER(type, pointer, member)                                                          \
    ((struct type *)(void *)((char *)(pointer)-offsetof(struct type, member)))

enum { SINK_TOPIC_MAX = 249, SINK_GROUP_SIZE = 128, SINK_DETAIL_SIZE = 512 };

struct sink_entry {
    struct sti_sink_partition **link; /* the pointer to it in its list */
    bool is_dead_letters;             /* the plugin does not know it */
    enum sti_sink_obstacle obstacle;
    int64_t obstacle_offset;
    char *detail;                       /* of the obstacle, or NULL */
    int64_t backlog_first, backlog_end; /* the offsets that wait, as far as they are known */

    _Alignas(max_align_t) struct sti_sink_partition part; /* the plugin's fields follow */
};

/* Records that were not delivered. A condition shows them for some time after the last one. */
struct sink_tally {
    uint64_t count, last_us;
    char topic[SINK_TOPIC_MAX + 1]; /* of the last one */
    struct sti_metric *metric;
};

struct sti_sink_private {
    struct sti_sink *sink;
    struct sti_sink_conf conf;
    const struct sti_sink_callbacks *callbacks;
    char group[SINK_GROUP_SIZE];

    /* sink.c */
    struct sti_strand strand;
    struct sti_task step, drain, stop, end;
    struct sti_timer timer;
    _Atomic bool is_woken; /* a step is posted, or none may be. Any thread */
    uint64_t timer_us;     /* when the timer expires; UINT64_MAX: it is not armed */
    uint64_t next_us;      /* when the next step is needed */
    uint64_t join_us;      /* the earliest time to join the group */
    uint64_t drain_us;     /* until when the drain waits for the target */
    uint32_t drain_ms;     /* set by the thread that posts `drain` */
    bool is_member, is_leaving, has_drained, is_paused;
    struct sti_work *draining, *running;
    struct sti_sink_partition *passed_over; /* the partitions of the dead-letter topic */
    struct sti_sink_partition **tails[2];   /* the last links of sink->partitions, and of those */
    struct sti_err group_error;

    /* sink_backlog.c */
    struct sink_backlog *revoked; /* the newest first */

    /* sink_report.c */
    uint64_t started_us, report_us;
    bool has_settled; /* the node has had the time to create the topics of its file */
    bool is_reported_away;
    uint32_t missing_count; /* the names in the options that no topic has */
    struct sink_tally lost, dead_letters;
    char dead_letter_reason[160];
    struct {
        struct sti_metric *records, *bytes, *away, *waiting, *stopped, *missing;
    } metrics;
};

/* ---- sink_backlog.c ------------------------------------------------------------------------- */

/* Remember the backlog of a partition that is being revoked. */
void sti_sink_backlog_revoke(struct sink_entry *entry);
/* Note the backlogs of the partitions, and report those of revoked ones whose topic is deleted. */
void sti_sink_backlogs_update(struct sti_sink *sink);
/* Forget the revoked partitions. */
void sti_sink_backlogs_free(struct sti_sink *sink);

/* ---- sink_report.c -------------------------------------------------------------------------- */

/* Find the metrics. */
void sti_sink_report_init(struct sti_sink *sink);
/* Update the health conditions and the gauges, if that is due. */
void sti_sink_report(struct sti_sink *sink);

/* ---- sink_topics.c -------------------------------------------------------------------------- */

/* Call `visit` for each alternative that is a plain name, perhaps between ^ and $. A dot counts as
 * itself, also without a backslash. One pair of parentheses may enclose all alternatives. */
void sti_sink_topic_names(const char *expression, void (*visit)(void *ctx, const char *name),
                          void *ctx);
/* Look for the usual mistakes in `topics`. @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int sti_sink_topics_check(const struct sti_sink_conf *conf, struct sti_err *err);

#endif /* STREAMIT_ENGINE_SINK_PRIVATE_H */
