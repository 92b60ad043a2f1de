/* internal.h -- declarations that only the files of this folder share. */
#ifndef STREAMIT_BROKER_LOSSES_INTERNAL_H
#define STREAMIT_BROKER_LOSSES_INTERNAL_H

#include "broker/catalog/topic_config.h"
#include "broker/losses/losses.h"
#include "lib/base/xalloc.h"
#include "streamit/internal/losses.pb-c.h"
#include "streamit/minmax.h"

/* The sum of two counts, which are not negative. A mirrored log can have any offsets. */
static inline int64_t loss_sum(int64_t a, int64_t b)
{
    return a + MIN(b, INT64_MAX - a);
}

/* Make room for one more item in an array of `count` items that only this function has sized. */
static inline void *loss_array_grow(void *items, size_t count, size_t size)
{
    bool is_full = (count & (count - 1)) == 0; /* the capacity is the next power of two */
    return is_full ? xrealloc(items, MAX(2 * count, 1) * size) : items;
}

/* ---- nodes.c, and the two questions that each node answers ----------------------------------- */

/* Runs once, on the executor. The response is borrowed. */
typedef void loss_respond_fn(void *arg, const Streamit__Internal__LossResponse *response);

/* Count in the partitions that this node leads (logs.c), or for the groups that it coordinates and
 * the sessions that it knows (readers.c). The request is valid, and borrowed until `respond`.
 * @thread executor */
void loss_logs_count(struct broker *broker, const Streamit__Internal__LossRequest *request,
                     loss_respond_fn *respond, void *arg);
void loss_readers_count(struct broker *broker, const Streamit__Internal__LossRequest *request,
                        loss_respond_fn *respond, void *arg);

/* One question to all nodes that are up. Zero it before its first use. */
struct loss_round {
    struct broker *broker;
    struct sti_task *then;
    atomic_uint waits;
    uint32_t count;
    struct loss_answer {
        struct sti_peer_call call;
        Streamit__Internal__LossResponse *response; /* NULL if the node has not answered */
    } *answers;
};

/* Free the last answers, ask, and post `then` when all nodes have answered or failed.
 * @param request  borrowed until then @thread executor */
void loss_round_start(struct loss_round *round, struct broker *broker, const char *method,
                      const Streamit__Internal__LossRequest *request, struct sti_task *then);
void loss_round_fini(struct loss_round *round);

/* ---- plan.c ---------------------------------------------------------------------------------- */

/* What a change does to one topic. */
struct loss_topic {
    Streamit__Internal__LossRule rule;
    const struct catalog_topic *catalog;

    /* Of an alteration. */
    int64_t keep_ms;
    bool changes_basis;    /* ages begin to count from timestamps alone */
    bool compacts;         /* compaction begins */
    bool shortens_lag;     /* it takes younger records than before */
    bool drops_tombstones; /* they go for the first time, or sooner than before */
    bool moves_keys;

    /* The sums over the partitions. */
    int64_t records, by_position, by_size, by_tier;
    int64_t keyless, older_values, keys, tombstones, unread;
    bool has_transactions;
    int32_t uncounted; /* partitions whose leader has not answered */
};

struct loss_plan {
    const struct sti_preview *call;
    struct broker *broker;
    const struct catalog_image *image; /* holds a reference */
    struct loss_topic *topics;
    size_t topic_count;
    Streamit__Internal__LossRequest request; /* with the rules of `topics` */
};

static inline bool loss_is_of_group(const struct sti_preview *call)
{
    return call->change == STI_CHANGE_DELETE_GROUP || call->change == STI_CHANGE_RESET_OFFSETS;
}

/* Add the topics from which an alteration takes something. */
void loss_plan_add_altered(struct loss_plan *plan, const struct sti_topic_change *change);
/* Add a topic of any other change. */
void loss_plan_add(struct loss_plan *plan, const struct catalog_topic *catalog);
/* Sort the topics by name, and fill the request. No topic is added afterwards. */
void loss_plan_seal(struct loss_plan *plan);
/* Add up the answers of the leaders. @return true if a reader can lose something */
bool loss_plan_take_logs(struct loss_plan *plan, const struct loss_round *round);
void loss_plan_fini(struct loss_plan *plan);

/* ---- report.c -------------------------------------------------------------------------------- */

/* Set the results of the call, and run its `done`.
 * @param readers  the answers about them; NULL if none can lose anything
 * @param lacks_readers  an earlier round has missed some of them */
void loss_report(const struct loss_plan *plan, struct sti_preview *call,
                 const struct loss_round *readers, bool lacks_readers);

#endif /* STREAMIT_BROKER_LOSSES_INTERNAL_H */
