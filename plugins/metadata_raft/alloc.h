/* alloc.h -- memory from C-Raft's allocator, because the library takes ownership of some of it.
 *
 * The process aborts when memory runs out: C-Raft can neither undo a step nor skip it.
 */
#ifndef STREAMIT_METADATA_RAFT_ALLOC_H
#define STREAMIT_METADATA_RAFT_ALLOC_H

#include <raft.h>
#include <stdlib.h>

#include "lib/base/assert.h"
#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"

/* Allocate zeroed memory. Never returns NULL. Free it with raft_free. */
static inline void *quorum_alloc(size_t len)
{
    return xcheck(raft_calloc(1, len == 0 ? 1 : len));
}

/* Resize memory like realloc. Never returns NULL. */
static inline void *quorum_realloc(void *memory, size_t len)
{
    return xcheck(raft_realloc(memory, len));
}

/* An empty buffer that never fails. Every buffer of this plugin must start with this value. */
#define QUORUM_BUFFER ((struct buffer){.resize = quorum_realloc})

/* Free the bytes of a buffer. The buffer is empty afterwards, and can be used again. */
static inline void quorum_buffer_fini(struct buffer *buf)
{
    STI_ASSERT(buf->data == NULL || buf->resize != NULL);
    raft_free(buf->data);
    *buf = QUORUM_BUFFER;
}

#endif /* STREAMIT_METADATA_RAFT_ALLOC_H */
