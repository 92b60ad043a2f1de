/* churn.c -- counts the rebalances of a group; see churn.h. */
#include "broker/groups/state/churn.h"

#include <stdio.h>

#include "streamit/minmax.h"

enum {
    SERIES_GAP_US = 600000000, /* twice Kafka's default max.poll.interval.ms */
    REPEATS_MIN = 4,
    CALM_GAPS = 4, /* a suspect series ends after this multiple of its mean gap */
    CALM_MIN_US = 60000000
};

static bool has_ended(const struct group_churn *churn, uint64_t now_us)
{
    uint64_t calm_us = SERIES_GAP_US;

    if (churn->repeats >= REPEATS_MIN) {
        uint64_t gap_us = (churn->last_us - churn->first_us) / churn->count;
        calm_us = MIN(calm_us, MAX(CALM_GAPS * gap_us, CALM_MIN_US));
    }
    return churn->count == 0 || now_us > churn->last_us + calm_us;
}

void group_churn_note(struct group_churn *churn, uint32_t members, uint64_t now_us)
{
    if (has_ended(churn, now_us) || churn->count == UINT32_MAX) {
        churn->first_us = now_us;
        churn->count = churn->repeats = 0;
        churn->members_max = churn->members;
    }

    bool resized = members != churn->members;

    /* A cooperative assignor needs a second rebalance after each change of the members. */
    bool follows = churn->resized && churn->departure_us <= churn->last_us;
    bool comes_back = members > churn->members && members <= churn->members_max;
    churn->repeats += resized ? comes_back : !follows;
    churn->count++;
    churn->last_us = now_us;
    churn->resized = resized;
    churn->members = members;
    churn->members_max = MAX(churn->members_max, members);
}

void group_churn_depart(struct group_churn *churn, const char *client_id, const char *host,
                        bool removed, uint64_t now_us)
{
    churn->departure_us = now_us;
    (void)snprintf(churn->departure, sizeof churn->departure, "client \"%.52s\" at %.48s %s",
                   client_id, host, removed ? "was removed" : "left");
}

bool group_churn_is_high(const struct group_churn *churn, uint64_t now_us)
{
    return churn->repeats >= REPEATS_MIN && !has_ended(churn, now_us);
}
