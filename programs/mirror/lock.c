/* lock.c -- the lock of the topics and partitions.
 *
 * It is a ticket lock. With a backlog, the thread that copies releases it only for moments, and
 * would take a plain mutex again before another thread has woken up.
 */
#include "mirror.h"

static pthread_mutex_t mu = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t released = PTHREAD_COND_INITIALIZER;
static uint64_t next_ticket, current_ticket;

void state_lock(void)
{
    pthread_mutex_lock(&mu);
    uint64_t ticket = next_ticket++;
    while (ticket != current_ticket) {
        pthread_cond_wait(&released, &mu);
    }
    pthread_mutex_unlock(&mu);
}

void state_unlock(void)
{
    pthread_mutex_lock(&mu);
    STI_ASSERT(current_ticket < next_ticket);
    current_ticket++;
    pthread_cond_broadcast(&released);
    pthread_mutex_unlock(&mu);
}
