/* support.h -- the private helpers of support.c and calls.c. */
#ifndef STREAMIT_STORAGE_SUPPORT_H
#define STREAMIT_STORAGE_SUPPORT_H

#include "storage_suite.h"

extern uint32_t storage_response_s; /* the timeout of a call, in seconds */

/* An event that a thread waits for, at most storage_response_s seconds. */
struct storage_waiter {
    pthread_mutex_t mu;
    pthread_cond_t cond;
    bool over;
};

void storage_waiter_init(struct storage_waiter *w);
void storage_waiter_fini(struct storage_waiter *w);
void storage_waiter_end(struct storage_waiter *w);
/* Wait for storage_waiter_end. @return false after a timeout */
bool storage_waiter_wait(struct storage_waiter *w);

/* Fail the case unless `status` is in the list of documented ones. @return `status` */
int storage_documented(const char *what, int status, const int *list, size_t count);
#define STORAGE_DOCUMENTED(what, status, ...)                                                      \
    storage_documented((what), (status), (const int[]){__VA_ARGS__},                               \
                       sizeof(const int[]){__VA_ARGS__} / sizeof(int))

/* Fail the case if the code in `err` differs from the returned status. @return `status` */
int storage_agree(const char *what, int status, const struct sti_err *err);

/* Check that every remembered call has completed as often as it should. */
void storage_calls_end(void);

#endif /* STREAMIT_STORAGE_SUPPORT_H */
