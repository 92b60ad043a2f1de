/* pacer.h -- postpones the requests of a flood.
 *
 * Anybody can send requests, and a flood of them would keep the threads of the server, of TLS and
 * of the console busy. So while the port gets over MPR_REQUESTS_PER_S, a connection that sends one
 * request right after the other waits for up to MPR_PAUSE_US. The first request of a connection
 * never waits, nor does one that follows a pause. So probes and scrapes are not affected.
 *
 * Threads. The server's thread suspends a connection, and a timer resumes it on the executor.
 */
#ifndef MPR_PACER_H
#define MPR_PACER_H

#include <microhttpd.h>
#include <pthread.h>

#include "lib/base/list.h"
#include "streamit/plugin.h"

enum { MPR_REQUESTS_PER_S = 1000, MPR_PAUSE_US = 50000 };

struct mpr_pacer {
    const struct sti_host *host;
    pthread_mutex_t mu; /* protects the fields below; held while libmicrohttpd is called */
    pthread_cond_t idle;
    struct list waiting; /* the oldest request comes first */
    uint32_t count, count_max;
    uint64_t paid_us; /* when the rate has paid for the requests so far */
    struct sti_timer timer;
    bool armed, stopping;
};

/* A request, in the caller's memory. It starts as all zero. */
struct mpr_paced {
    struct MHD_Connection *connection; /* set when the request is counted */
    struct list_node node;
};

/* @param waiting_max  the number of connections that can be open */
void mpr_pacer_init(struct mpr_pacer *pacer, const struct sti_host *host, uint32_t waiting_max);

/* Count a request once. Later calls for the same request return false.
 * @param hasty  its connection has got a response within the last MPR_PAUSE_US
 * @return true if the connection is now suspended; it resumes after the pause */
bool mpr_pacer_postpones(struct mpr_pacer *pacer, struct mpr_paced *request,
                         struct MHD_Connection *connection, bool hasty);

/* Resume all connections, postpone no more, and wait for the timer. */
void mpr_pacer_stop(struct mpr_pacer *pacer);

/* Free the lock of a stopped pacer. */
void mpr_pacer_fini(struct mpr_pacer *pacer);

#endif /* MPR_PACER_H */
