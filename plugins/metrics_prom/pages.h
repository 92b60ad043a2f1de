/* pages.h -- the response for each path of the HTTP server. It uses no HTTP library. */
#ifndef PROM_PAGES_H
#define PROM_PAGES_H

#include "streamit/plugin.h"

struct prom_page {
    unsigned status; /* HTTP status code */
    const char *content_type;
    const char *allow; /* the Allow header of a 405; else NULL */
    char *body;        /* malloc'ed; NULL: memory ran out */
    size_t len;
    bool brief; /* leave out details, which may name topics */
};

#define PROM_CONSOLE      0x1u /* also serve the page of the console */
#define PROM_UNAUTHORIZED 0x2u /* the node has auth, and the client was not authorized */
#define PROM_FOREIGN      0x4u /* the Host header has an unknown name: see host_names.h */
#define PROM_HAS_BODY     0x8u /* the request has a body */

/* Build the response to `method` on `path`, which has no query string. The caller frees page->body.
 * If memory runs out, the status is 500 and the body is NULL. Any thread.
 * @param flags  PROM_* */
void prom_page_make(struct prom_page *page, const struct sti_host *host, const char *method,
                    const char *path, unsigned flags);
/* True if the page is only for clients that may describe the cluster. */
bool prom_page_is_private(const char *path);

#endif /* PROM_PAGES_H */
