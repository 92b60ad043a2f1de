/* xalloc.h -- allocations that cannot fail: they print one line and abort the process.
 *
 * A node that cannot get a small object cannot work, and a branch that tries to go on is never
 * tested. A crash loses no acknowledged record, and lets the other nodes take over.
 *
 * Use these functions if the size is a constant, has a small bound that was checked, or follows
 * from state that the node has already admitted. Use malloc, and return an error:
 *
 *   - if a client, a peer or a file chooses the size;
 *   - in pools, arenas and growing buffers;
 *   - in client/ and the SDK's libraries, and in what they call: that runs in others' programs.
 *
 * No function returns NULL, not even for a size of 0. Release the memory with free. @thread any
 */
#ifndef STREAMIT_LIB_BASE_XALLOC_H
#define STREAMIT_LIB_BASE_XALLOC_H

#include "streamit/alloc.h"

/* The short names of the functions of the SDK. */
#define xalloc_fail sti_xalloc_fail
#define xcheck      sti_xcheck
#define xmalloc     sti_xmalloc
#define xcalloc     sti_xcalloc
#define xrealloc    sti_xrealloc
#define xstrdup     sti_xstrdup

#endif /* STREAMIT_LIB_BASE_XALLOC_H */
