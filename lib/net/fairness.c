/* fairness.c -- a token bucket of loop time for each client, stored as the time when it is paid. */
#include "fairness.h"

#include <sys/param.h>

enum {
    CREDIT_US = 1000,         /* what a client may save up */
    NODES_CREDIT_US = 500000, /* the same on a port for nodes */
    DEBT_MAX_US = 1000000,
    DEBT_KEPT_US = 50000, /* more is forgiven while no other client needs the loop */
    OVERDRAWN_US = 2 * DEBT_KEPT_US,
    WAIT_MAX_US = 250000, /* the longest wait for the next request of another client */
    SHORT_US = 100, /* a shorter turn delays others too little to leave the loop idle for it */
    REFUSAL_US = 250,
    REPORT_US = 500, /* the meter gets time in pieces of this size */
    PROBES = 8,
    LOGIN_US = 1000,        /* enough for the requests of a login */
    LIGHT_PART = 100,       /* a light address uses at most this part of the time, */
    LIGHT_BURST_US = 4000,  /* and this much more */
    HEAVY_MAX_US = 10000000 /* an address is light again after this time without a turn */
};

static struct net_fair_slot *slot_of(struct net_fairness *fair, uint64_t client)
{
    if (net_fair_is_guest(client)) {
        return &fair->guests[client - NET_FAIR_HEAVY];
    }
    struct net_fair_slot *spare = NULL;
    for (uint64_t i = 0; i < PROBES; i++) {
        struct net_fair_slot *slot = &fair->slots[(client + i) % NET_FAIR_SLOTS];
        if (slot->client == client) {
            return slot;
        }
        if (spare == NULL || slot->paid_us < spare->paid_us ||
            (slot->paid_us == spare->paid_us && slot->round < spare->round)) {
            spare = slot;
        }
    }
    *spare = (struct net_fair_slot){.client = client};
    return spare;
}

/* The number of clients among which the share of `client` is divided: the guests that are in debt. */
static uint64_t sharers(const struct net_fairness *fair, uint64_t client, uint64_t now_us)
{
    uint64_t count = 1;
    for (uint64_t i = 0; net_fair_is_guest(client) && i < NET_FAIR_GUESTS; i++) {
        count += NET_FAIR_HEAVY + i != client && fair->guests[i].paid_us > now_us;
    }
    return count;
}

void net_fair_report(struct net_fairness *fair, uint64_t client, uint64_t took_us)
{
    if (fair->meter == NULL) {
        return;
    }
    struct net_fair_slot *slot = slot_of(fair, client);
    slot->unreported_us += took_us;
    if (slot->unreported_us >= REPORT_US) {
        uint64_t owner = net_fair_is_guest(client) ? NET_FAIR_HEAVY : client;
        slot->pause = fair->meter->spend(fair->meter->ctx, owner, slot->unreported_us);
        slot->unreported_us = 0;
        fair->shared_until_us = MAX(fair->shared_until_us, slot->pause.until_us);
    }
}

void net_fair_charge(struct net_fairness *fair, uint64_t client, uint64_t began_us,
                     uint64_t ended_us)
{
    struct net_fair_slot *slot = slot_of(fair, client);
    uint64_t took_us = ended_us - began_us;
    uint64_t credit_us = fair->for_nodes ? NODES_CREDIT_US : CREDIT_US;
    uint64_t from_us = MAX(slot->paid_us, began_us - MIN(began_us, credit_us));
    uint64_t cost_us = took_us * sharers(fair, client, began_us) * 100 / fair->percent;
    slot->paid_us = client == NET_FAIR_NODES ? 0 : MIN(from_us + cost_us, ended_us + DEBT_MAX_US);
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

void net_fair_charge_refusals(struct net_fairness *fair, uint64_t client, uint64_t count,
                              uint64_t now_us)
{
    uint64_t debt_us = MAX(slot_of(fair, client)->paid_us, now_us) - now_us;
    uint64_t room_us = (DEBT_KEPT_US - MIN(debt_us, DEBT_KEPT_US)) * fair->percent / 100;
    net_fair_charge(fair, client, now_us, now_us + MIN(count * REFUSAL_US, room_us));
}

void net_fair_exempt(struct net_fairness *fair, uint64_t client, uint64_t until_us)
{
    struct net_fair_slot *slot = slot_of(fair, client);
    slot->exempt_us = MAX(slot->exempt_us, until_us);
}

/* The end of the last turn of another client that owes less than until `paid_us`; 0 if none. The
 * turn of a guest counts only for other guests. */
static uint64_t lighter_turn_us(const struct net_fairness *fair, uint64_t client, uint64_t paid_us)
{
    for (int i = 0; i < NET_FAIR_RECENT; i++) {
        const struct net_fair_turn *turn = &fair->recent[i];
        if (turn->client != client && turn->paid_us < paid_us &&
            (net_fair_is_guest(client) || !net_fair_is_guest(turn->client))) {
            return turn->ended_us;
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
    if (meter_is_paused(slot->pause, now_us)) {
        return slot->pause.until_us;
    }
    if (slot->paid_us <= now_us) {
        return turn_grant(slot, now_us);
    }
    uint64_t quiet_us = lighter_turn_us(fair, client, slot->paid_us) + slot->turn_us;
    bool contended = slot->turn_us >= SHORT_US && quiet_us > now_us;
    if (contended && (slot->exempt_us <= now_us || slot->paid_us > now_us + OVERDRAWN_US)) {
        return MIN(quiet_us, slot->paid_us);
    }
    if (now_us - pass_us >= SHORT_US) {
        return now_us + 1;
    }
    if (!contended) {
        slot->paid_us = MIN(slot->paid_us, now_us + DEBT_KEPT_US);
    }
    return turn_grant(slot, now_us);
}

bool net_fair_is_overdrawn(struct net_fairness *fair, uint64_t client, uint64_t now_us)
{
    return now_us < fair->shared_until_us && !net_fair_is_guest(client) &&
           slot_of(fair, client)->paid_us > now_us + OVERDRAWN_US;
}

bool net_fair_step(struct net_fairness *fair, uint64_t client, uint64_t took_us)
{
    struct net_fair_slot *slot = slot_of(fair, client);
    slot->steps_us = (slot->round == fair->round ? slot->steps_us : 0) + took_us;
    slot->round = fair->round;
    return slot->steps_us < NET_FAIR_ROUND_US;
}

void net_fair_charge_address(uint64_t *paid_us, uint64_t began_us, uint64_t ended_us)
{
    uint64_t cost_us = (ended_us - began_us) * LIGHT_PART;
    *paid_us = MIN(MAX(*paid_us, began_us) + cost_us, ended_us + HEAVY_MAX_US);
}

uint64_t net_fair_guest_of(uint64_t used_us, uint64_t paid_us, uint64_t now_us)
{
    if (paid_us > now_us + (uint64_t)LIGHT_BURST_US * LIGHT_PART) {
        return NET_FAIR_HEAVY;
    }
    return used_us > LOGIN_US ? NET_FAIR_LIGHT : NET_FAIR_NEW;
}
