/* budget.c -- counts the memory of each user. budget.h has the contract. */
#include "budget.h"

#include "streamit/engine.h"

enum { SHARE_PERCENT_DEFAULT = 50 };

struct account {
    struct bytes key;
    uint64_t used;
    char user[];
};

static void measure(struct sti_meter *meter, struct sti_meter_reading *out)
{
    struct budget *budget = STI_CONTAINER_OF(meter, struct budget, meter);

    out->name = budget->name;
    out->what = budget->what;
    out->total_option = budget->option;
    out->share_option = budget->share_option;
    out->total = budget->total;
    out->share = budget->share;

    pthread_mutex_lock(&budget->mu);
    out->used = budget->used;
    out->refusals = budget->refusals;
    for (size_t i = 0; i < budget->accounts.count; i++) {
        const struct account *account = mqtt_index_at(&budget->accounts, i);
        if (account->used > out->top_used) {
            out->top_used = account->used;
            (void)snprintf(out->top_owner, sizeof out->top_owner, "%s", account->user);
        }
    }
    pthread_mutex_unlock(&budget->mu);
}

void mqtt_budget_init(struct budget *budget, const struct sti_host *host, const char *name,
                      const char *what, const char *option, uint64_t total)
{
    uint64_t percent = host->node != NULL ? host->node->client_share_percent : 0;

    *budget =
        (struct budget){.meter.measure = measure,
                        .host = host,
                        .name = name,
                        .what = what,
                        .total = total,
                        .share = total * (percent != 0 ? percent : SHARE_PERCENT_DEFAULT) / 100};
    (void)snprintf(budget->option, sizeof budget->option, "plugins.%.100s.%s", host->instance,
                   option);
    (void)snprintf(budget->share_option, sizeof budget->share_option,
                   "node.client_share_percent of %s", budget->option);
    pthread_mutex_init(&budget->mu, NULL);
    host->resource_add(host->ctx, &budget->meter);
}

void mqtt_budget_fini(struct budget *budget)
{
    budget->host->resource_remove(budget->host->ctx, &budget->meter);
    pthread_mutex_destroy(&budget->mu);
}

bool mqtt_budget_admits(struct budget *budget, const char *user, uint64_t bytes)
{
    pthread_mutex_lock(&budget->mu);
    const struct account *account = mqtt_index_find(&budget->accounts, bytes_of(user));
    bool fits = budget->used + bytes <= budget->total &&
                (account != NULL ? account->used : 0) + bytes <= budget->share;
    budget->refusals += fits ? 0 : 1;
    pthread_mutex_unlock(&budget->mu);

    if (!fits) {
        sti_limit_reached(budget->host, budget->option, user);
    }
    return fits;
}

void mqtt_budget_add(struct budget *budget, const char *user, int64_t bytes)
{
    const struct bytes key = bytes_of(user);

    pthread_mutex_lock(&budget->mu);
    struct account *account = mqtt_index_find(&budget->accounts, key);
    if (account == NULL) {
        account = sti_xcalloc(1, sizeof *account + key.len + 1);
        account->key = (struct bytes){memcpy(account->user, user, key.len), key.len};
        mqtt_index_add(&budget->accounts, &account->key);
    }

    account->used += (uint64_t)bytes;
    budget->used += (uint64_t)bytes;
    if (account->used == 0) {
        mqtt_index_drop(&budget->accounts, key);
        free(account);
    }
    pthread_mutex_unlock(&budget->mu);
}
