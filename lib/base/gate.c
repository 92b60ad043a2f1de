/* gate.c -- the thread that leaves chooses the next one, so that no new thread overtakes it. */
#include "lib/base/gate.h"

struct waiter {
    struct list_node node;
    uint64_t owner;
    bool chosen;
};

void gate_init(struct gate *gate)
{
    *gate = (struct gate){.taken = false};
    pthread_mutex_init(&gate->mu, NULL);
    pthread_cond_init(&gate->passed, NULL);
}

void gate_fini(struct gate *gate)
{
    pthread_cond_destroy(&gate->passed);
    pthread_mutex_destroy(&gate->mu);
}

void gate_enter(struct gate_pass *pass)
{
    struct gate *gate = pass->gate;
    pass->inside = true;
    if (gate == NULL) {
        return;
    }
    pthread_mutex_lock(&gate->mu);
    if (gate->taken) {
        struct waiter waiter = {.owner = pass->owner};
        list_push_back(&gate->waiting, &waiter.node);
        while (!waiter.chosen) {
            pthread_cond_wait(&gate->passed, &gate->mu);
        }
    }
    gate->taken = true;
    gate->owner = pass->owner;
    pthread_mutex_unlock(&gate->mu);
}

/* Return the first waiter of another owner, or else the first one, or NULL. @locks gate->mu held */
static struct waiter *next_waiter(struct gate *gate)
{
    struct waiter *first = NULL;
    LIST_FOR_EACH (waiter, &gate->waiting, struct waiter, node) {
        if (waiter->owner != gate->owner) {
            return waiter;
        }
        first = first == NULL ? waiter : first;
    }
    return first;
}

void gate_leave(struct gate_pass *pass)
{
    struct gate *gate = pass->inside ? pass->gate : NULL;
    pass->inside = false;
    if (gate == NULL) {
        return;
    }
    pthread_mutex_lock(&gate->mu);
    struct waiter *next = next_waiter(gate);
    gate->taken = next != NULL;
    if (next != NULL) {
        list_remove(&next->node);
        next->chosen = true;
        pthread_cond_broadcast(&gate->passed);
    }
    pthread_mutex_unlock(&gate->mu);
}
