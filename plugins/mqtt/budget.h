/* budget.h -- a limit on memory, of which each user may hold the node's share. Any thread. */
#ifndef STREAMIT_MQTT_BUDGET_H
#define STREAMIT_MQTT_BUDGET_H

#include <pthread.h>

#include "index.h"

struct budget {
    struct sti_meter meter;
    const struct sti_host *host;
    const char *name, *what;
    char option[160], share_option[200];
    uint64_t total, share;

    pthread_mutex_t mu; /* no other lock is taken under it */
    struct index accounts;
    uint64_t used, refusals;
};

/* The texts are constants; see struct sti_meter_reading. */
void mqtt_budget_init(struct budget *budget, const struct sti_host *host, const char *name,
                      const char *what, const char *option, uint64_t total);
/* All bytes must have been given back. */
void mqtt_budget_fini(struct budget *budget);
/* True if a user has room for that much more. Otherwise the limit is reported. */
bool mqtt_budget_admits(struct budget *budget, const char *user, uint64_t bytes);
/* Take bytes, also beyond the limit, or give them back with a negative number. */
void mqtt_budget_add(struct budget *budget, const char *user, int64_t bytes);

#endif /* STREAMIT_MQTT_BUDGET_H */
