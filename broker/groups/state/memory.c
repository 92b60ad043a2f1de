/* memory.c -- charges the state of groups to the accounts of a pool. */
#include "broker/groups/state/memory.h"

#include <string.h>

#include "streamit/status.h"

/* Metadata is charged in steps, so that a client at its share can commit a slightly longer text. */
enum { METADATA_STEP = 64 };

static int check_room(const struct group_charge *charge, struct pool_account *account, size_t bytes,
                      bool in_use, struct sti_err *err)
{
    size_t paid = charge != NULL && charge->account == account ? charge->bytes : 0;
    if (account == NULL || bytes <= paid) {
        return STI_OK;
    }

    enum pool_verdict verdict = in_use ? broker_charge_in_use(account, bytes - paid)
                                       : state_topic_charge(account, bytes - paid);
    if (verdict != POOL_OK) {
        return pool_refusal(account, verdict, STI_E_RESOURCE_EXHAUSTED, err);
    }
    pool_give(account, bytes - paid);
    return STI_OK;
}

int group_check_room(const struct group_charge *charge, struct pool_account *account, size_t bytes,
                     struct sti_err *err)
{
    return check_room(charge, account, bytes, false, err);
}

int group_check_retained(const struct group_charge *charge, struct pool_account *payer,
                         size_t bytes, bool in_use, struct sti_err *err)
{
    return check_room(charge, broker_retained_account(payer), bytes, in_use, err);
}

void group_charge_retained(struct group_charge *charge, struct pool_account *payer, size_t bytes)
{
    group_charge_set(charge, broker_retained_account(payer), bytes);
}

void group_charge_set(struct group_charge *charge, struct pool_account *account, size_t bytes)
{
    if (account != charge->account) {
        group_charge_end(charge);
        charge->account = account == NULL ? NULL : pool_ref(account);
    }

    if (account != NULL && bytes > charge->bytes) {
        pool_force(account, bytes - charge->bytes);
    } else if (account != NULL && bytes < charge->bytes) {
        pool_give(account, charge->bytes - bytes);
    }
    charge->bytes = bytes;
}

void group_charge_end(struct group_charge *charge)
{
    if (charge->account != NULL) {
        pool_give(charge->account, charge->bytes);
        pool_close(charge->account);
    }
    *charge = (struct group_charge){.account = NULL};
}

const char *group_charged_client(const struct group_charge *charge)
{
    return charge->account == NULL ? "" : charge->account->owner;
}

size_t group_subscription_cost(size_t len, uint32_t count)
{
    return GROUP_SUBSCRIPTION_BYTES + len + (size_t)count * GROUP_NAME_BYTES;
}

size_t group_topic_cost(const char *name, int32_t count)
{
    return GROUP_TOPIC_BYTES + strlen(name) + (size_t)count * GROUP_PARTITION_BYTES;
}

size_t group_metadata_cost(size_t len)
{
    return len == 0 ? 0 : (len / METADATA_STEP + 2) * METADATA_STEP;
}
