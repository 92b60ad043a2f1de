/* streamit/broker_losses.h -- the call of "streamit.broker" that says what a change would lose.
 * broker.h includes this file, and has the rules for all calls.
 *
 * A tool shows the losses, and asks. After a yes it repeats the call with the receipt, and makes
 * the change only if `is_confirmed` is set. Otherwise it shows the new losses, and asks again.
 */
#ifndef STREAMIT_BROKER_LOSSES_H
#define STREAMIT_BROKER_LOSSES_H

#include "streamit/broker_groups.h"

#ifdef __cplusplus
extern "C" {
#endif

enum sti_change_kind {
    STI_CHANGE_ALTER_TOPIC = 1, /* `topic`, `partitions`, `config` and `flags`, as in alter_topic */
    STI_CHANGE_DELETE_TOPIC = 2,
    STI_CHANGE_DELETE_RECORDS = 3, /* those of `topic` and `partition` before `to` */
    STI_CHANGE_DELETE_GROUP = 4,   /* `group`; with a `topic`, only its offsets there */
    STI_CHANGE_RESET_OFFSETS = 5   /* of `group` in `topic` and `partition`, to `to` */
};

enum sti_loss_kind {
    STI_LOSS_RECORDS = 1,
    STI_LOSS_OLDER_VALUES = 2, /* records whose key has a later one */
    STI_LOSS_MOVED_KEYS = 3,   /* keys of a compacted topic that may get another partition */
    STI_LOSS_FAILED_JOBS = 4,
    STI_LOSS_BACKLOG = 5,   /* records that `reader` has not finished */
    STI_LOSS_UNCOUNTED = 6, /* partitions or nodes that have not answered */
    STI_LOSS_FURTHER = 7    /* the sum of the losses beyond STI_LOSSES_MAX */
};

#define STI_LOSSES_MAX 200u

struct sti_loss {
    uint32_t struct_size;
    int32_t kind; /* enum sti_loss_kind */
    /* Each is "" if it does not apply, or if the caller may not describe it. */
    const char *topic;
    const char *reader;  /* a group, or the instance of a plugin with sessions */
    const char *setting; /* the one that causes the loss */
    const char *text;    /* all of this as a sentence. It has names from clients: escape them */
    int64_t count;       /* -1 if the caller may not know it */
    bool is_exact;       /* otherwise `count` is an upper bound */
    /* The request itself spells this loss out, as a deletion does for its records, and a limit with
     * a unit for what exceeds it. */
    bool is_stated;
};

struct sti_config_entry;

/* The caller keeps a call valid until `done`, which runs within some seconds. It needs the rights
 * for the change itself. */
struct sti_preview {
    uint32_t struct_size;
    int32_t change; /* enum sti_change_kind */
    const struct sti_request *request;
    const char *topic, *group; /* "": none */
    const struct sti_config_entry *const *config;
    uint32_t config_count;
    uint32_t flags;     /* STI_TOPIC_DEFAULTS, STI_TOPIC_ALLOW_DATA_LOSS */
    int32_t partitions; /* the new total; -1: unchanged */
    int32_t partition;  /* -1: all */
    struct sti_group_start to;
    const char *confirmed; /* the receipt of the losses that the user has accepted; or "" */
    void (*done)(struct sti_preview *call);
    void *user; /* for the caller */
    /* results, borrowed until `done` returns */
    int32_t status; /* STI_OK, or why the change would be refused */
    uint32_t retry_after_ms;
    struct sti_err err;
    const struct sti_loss *const *losses;
    uint32_t loss_count;
    /* With DELETE_RECORDS: for each partition of the topic, the first offset that stays, or -1. */
    uint32_t offset_count;
    const int64_t *offsets;
    const char *receipt;
    /* Each loss is in `confirmed`, for the same topic ID and limits, and has grown by at most a
     * tenth. Without that margin, no change of a busy topic could ever be confirmed. */
    bool is_confirmed;
};

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_BROKER_LOSSES_H */
