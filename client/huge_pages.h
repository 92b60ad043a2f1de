/* huge_pages.h -- memory for large batches, in huge pages (decisions/client.md#backlog).
 *
 * A new megabyte of small pages costs 256 page faults, which is several times as much as filling
 * it. So two blocks share one huge page. Without transparent huge pages they are ordinary memory.
 */
#ifndef STREAMIT_CLIENT_HUGE_PAGES_H
#define STREAMIT_CLIENT_HUGE_PAGES_H

#include <stdint.h>

enum { BLOCK_BYTES = 1 << 20 };

/* Return a block, or NULL if memory runs out. It is poisoned (lib/base/poison.h) until its user
 * says otherwise. Free it with block_free.
 * @param spare  NULL at first; keeps the other half of a huge page for the next call. Pass it to
 * block_free after the last call. */
uint8_t *block_new(uint8_t **spare);
/* Return a block to the system. NULL is ignored. @thread any */
void block_free(uint8_t *block);

#endif /* STREAMIT_CLIENT_HUGE_PAGES_H */
