/* pages.h -- what each address of the HTTP server answers, without any HTTP library. */
#ifndef MPR_PAGES_H
#define MPR_PAGES_H

#include "streamit/plugin.h"

struct mpr_page {
    unsigned status; /* of HTTP */
    const char *content_type;
    const char *allow; /* of a 405, else NULL */
    char *body;        /* malloc'ed; NULL: memory ran out */
    size_t len;
    bool brief; /* without details, which may name topics */
};

#define MPR_CONSOLE 0x1u /* the page of the console is served too */
#define MPR_STRANGER                                                                               \
    0x2u /* the node has authentication, and no right of the client was checked                    \
          */

/* Answer `method` on `path` (without query). The caller frees page->body. If memory runs out, the
 * status is 500 and the body is NULL. Any thread. @param flags  MPR_* */
void mpr_page_make(struct mpr_page *page, const struct sti_host *host, const char *method,
                   const char *path, unsigned flags);
/* Is this page only for clients that may describe the cluster? */
bool mpr_page_is_private(const char *path);

#endif /* MPR_PAGES_H */
