/* churn.h -- notices that a group rebalances again and again.
 *
 * Rebalances form a *series* until there is none for 10 minutes. Members that start or stop one
 * after the other cause many rebalances, but nothing is wrong with them. So only *repeats* make a
 * series suspect: a member comes back, or the members stay the same. The state is not stored.
 */
#ifndef STREAMIT_BROKER_GROUPS_STATE_CHURN_H
#define STREAMIT_BROKER_GROUPS_STATE_CHURN_H

#include <stdbool.h>
#include <stdint.h>

/* All zero is the state of a new group. Times are monotonic. */
struct group_churn {
    uint64_t first_us, last_us; /* of the series */
    uint32_t count, repeats;
    uint32_t members, members_max; /* at the last rebalance, and the most in the series */
    int32_t generation;            /* of a classic group at the last rebalance; for the caller */
    bool resized;                  /* the last rebalance has changed the number of members */
    uint64_t departure_us;
    char departure[128];
};

/* Count a rebalance among `members` members. */
void group_churn_note(struct group_churn *churn, uint32_t members, uint64_t now_us);
/* Remember the member that has left last. @param removed  it has not asked to leave */
void group_churn_depart(struct group_churn *churn, const char *client_id, const char *host,
                        bool removed, uint64_t now_us);
/* True if the series has had 4 repeats, and seems to go on. */
bool group_churn_is_high(const struct group_churn *churn, uint64_t now_us);

#endif /* STREAMIT_BROKER_GROUPS_STATE_CHURN_H */
