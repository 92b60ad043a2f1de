/* fairness.c -- a token bucket of loop time for each client, stored as the time when it is paid. */
#include "fairness.h"

#include <sys/param.h>

enum {
    SHARED_US = 10000000, /* turns are measured for this long after a change of the client */
    CREDIT_US = 1000,     /* what a client may save up */
    DEBT_MAX_US = 1000000,
    DEBT_KEPT_US = 50000, /* more is forgiven while no other client needs the loop */
    WAIT_MAX_US = 20000,  /* the longest wait for the next request of another client */
    SHORT_US = 100 /* a shorter turn delays others too little to leave the loop idle for it */
};

static struct net_fair_slot *slot_of(struct net_fairness *fair, uint64_t client)
{
    return &fair->slots[(client * UINT64_C(0x9e3779b97f4a7c15) >> 32) % NET_FAIR_SLOTS];
}

bool net_fair_is_shared(struct net_fairness *fair, uint64_t client, uint64_t now_us)
{
    if (client != fair->last_client) {
        fair->shared_until_us = fair->last_client == 0 ? 0 : now_us + SHARED_US;
        fair->last_client = client;
    }
    return now_us < fair->shared_until_us;
}

void net_fair_charge(struct net_fairness *fair, uint64_t client, uint64_t began_us,
                     uint64_t ended_us)
{
    struct net_fair_slot *slot = slot_of(fair, client);
    uint64_t took_us = ended_us - began_us;
    uint64_t from_us = MAX(slot->paid_us, began_us - MIN(began_us, CREDIT_US));
    slot->paid_us = MIN(from_us + took_us * 100 / fair->percent, ended_us + DEBT_MAX_US);
    slot->spent_us += took_us;
    slot->turn_us = MAX(slot->turn_us, MIN(slot->spent_us, WAIT_MAX_US));
    int i = 0;
    while (i < NET_FAIR_RECENT - 1 && fair->recent[i].client != client) {
        i++;
    }
    for (; i > 0; i--) {
        fair->recent[i] = fair->recent[i - 1];
    }
    fair->recent[0] = (struct net_fair_turn){client, ended_us, slot->paid_us};
}

/* The end of the last turn of another client that owes less than until `paid_us`; 0 if none. */
static uint64_t lighter_turn_us(const struct net_fairness *fair, uint64_t client, uint64_t paid_us)
{
    for (int i = 0; i < NET_FAIR_RECENT; i++) {
        if (fair->recent[i].client != client && fair->recent[i].paid_us < paid_us) {
            return fair->recent[i].ended_us;
        }
    }
    return 0;
}

/* A read begins a turn. The tasks and flushes that follow belong to it, however short each is. */
static uint64_t turn_grant(struct net_fair_slot *slot, uint64_t now_us)
{
    slot->spent_us = 0;
    slot->turn_us = slot->turn_us * 15 / 16;
    return now_us;
}

uint64_t net_fair_ready_us(struct net_fairness *fair, uint64_t client, uint64_t pass_us,
                           uint64_t now_us)
{
    struct net_fair_slot *slot = slot_of(fair, client);
    if (slot->paid_us <= now_us) {
        return turn_grant(slot, now_us);
    }
    uint64_t quiet_us = lighter_turn_us(fair, client, slot->paid_us) + slot->turn_us;
    if (slot->turn_us >= SHORT_US && quiet_us > now_us) {
        return MIN(quiet_us, slot->paid_us);
    }
    if (now_us - pass_us >= SHORT_US) {
        return now_us + 1;
    }
    slot->paid_us = MIN(slot->paid_us, now_us + DEBT_KEPT_US);
    return turn_grant(slot, now_us);
}

bool net_fair_step(struct net_fairness *fair, uint64_t client, uint64_t took_us)
{
    struct net_fair_slot *slot = slot_of(fair, client);
    slot->steps_us = (slot->round == fair->round ? slot->steps_us : 0) + took_us;
    slot->round = fair->round;
    return slot->steps_us < NET_FAIR_ROUND_US;
}
