/* renderer.h -- the thread that builds /metrics.
 *
 * Building the page is slow on a node with many topics, so the thread of the server does not do it.
 * One page is built for all requests that are waiting when it begins. So every client gets values
 * that are newer than its request, and waits for at most two pages, however much others ask. No
 * page is built for clients that have gone. The thread pauses after each page, so it uses about a
 * quarter of a core at most.
 *
 * It does not use the executor, so an open node exports metrics even while its disk hangs.
 */
#ifndef PROM_RENDERER_H
#define PROM_RENDERER_H

#include <microhttpd.h>

#include "lib/httpd/connections.h"
#include "pages.h"

struct prom_renderer;

/* A page that several requests share. */
struct prom_shared_page {
    struct prom_page page;
    _Atomic uint32_t refs;
};

/* A request for /metrics, in the caller's memory. */
struct prom_scrape {
    struct MHD_Connection *connection;
    const struct httpd_connection *client;
    struct prom_shared_page *result; /* NULL: the client has gone */
    /* used by the renderer */
    struct list_node node;
    uint64_t round; /* the number of the page that it waits for */
};

/* @param waiting_max  the number of connections that can be open
 * @return NULL if the thread cannot be started */
struct prom_renderer *prom_renderer_start(const struct sti_host *host, uint32_t waiting_max);
/* Suspend the connection. It resumes when `result` is set.
 * @return false if the renderer is stopped; the connection is then not suspended */
bool prom_renderer_add(struct prom_renderer *renderer, struct prom_scrape *scrape);
/* Respond to the waiting requests, refuse further ones, and end the thread. NULL is ignored. */
void prom_renderer_stop(struct prom_renderer *renderer);
/* Free a stopped renderer. NULL is ignored. */
void prom_renderer_free(struct prom_renderer *renderer);

/* Drop a reference to a page. NULL is ignored. */
void prom_shared_page_unref(struct prom_shared_page *shared);

#endif /* PROM_RENDERER_H */
