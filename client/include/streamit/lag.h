/* streamit/lag.h -- why a consumer group falls behind. client.h has the rules for all functions. */
#ifndef STREAMIT_LAG_H
#define STREAMIT_LAG_H

#include "streamit/client.h"

#ifdef __cplusplus
extern "C" {
#endif

/* A transaction that has been open for at least 5 s, and delays a group. */
struct sti_admin_wait {
    /* "records": the group has reached its first record, or has no committed offset.
     * "ahead": the committed offset is still before that record.
     * "offsets": it has committed offsets of the group, which new members wait for. */
    const char *kind;
    int64_t producer_id; /* sti_admin_list_transactions has its transactional id */
    int64_t age_ms;      /* a lower bound */
    /* Its first record in the first of `partition_count` partitions. "" and 0 with "offsets". */
    const char *topic;
    int64_t offset;
    int32_t partition;
    uint32_t partition_count;
};

struct sti_admin_lag_causes {
    size_t wait_count;
    const struct sti_admin_wait *waits;
    int member_waits; /* always 0; it keeps the layout of the struct */
    /* The next four fields are zero unless the group rebalances again and again. */
    uint32_t rebalances;
    int64_t first_ms, last_ms; /* time since the first and the last of them */
    const char *departure;     /* which member has left last, as a clause; or "" */

    /* Which member has delayed the current rebalance for at least 5 s, as a clause; or "". */
    const char *awaited_member;
};

/* Return the causes in a result of sti_admin_describe_group. They are valid until that is freed. */
STI_CLIENT_API const struct sti_admin_lag_causes *
sti_admin_group_lag_causes(const struct sti_admin_group_description *description);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_LAG_H */
