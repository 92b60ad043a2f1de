/* strand.h -- tells the executor whose work a strand does, so that clients take turns at its
 * threads.
 *
 * Like STRAND_THREAD_WORD, these words are a private agreement between our hosts and this header,
 * and no part of the plugin ABI. A host may ignore them. kernel/services/executor.h has the rules.
 */
#ifndef STREAMIT_LIB_BASE_STRAND_H
#define STREAMIT_LIB_BASE_STRAND_H

#include "lib/base/assert.h"

enum { STRAND_QUEUED_WORD = STRAND_THREAD_WORD - 1, STRAND_CLIENT_WORD = STRAND_THREAD_WORD - 2 };
enum { STRAND_DISK_WORD = STRAND_THREAD_WORD - 3 };

/* Run the strand on the threads of a separate disk, from the next time that it is queued. Any
 * thread.
 * @param instance  the name of its storage instance, valid while the strand gets tasks; NULL, the
 * default: the shared threads */
static inline void strand_set_disk(struct sti_strand *strand, const char *instance)
{
    __atomic_store_n(&strand->words[STRAND_DISK_WORD], (uintptr_t)instance, __ATOMIC_RELEASE);
}

static inline const char *strand_disk(const struct sti_strand *strand)
{
    return (const char *)(uintptr_t)__atomic_load_n(&strand->words[STRAND_DISK_WORD],
                                                    __ATOMIC_ACQUIRE);
}

/* Call this after host->strand_init, and before the first post.
 * @param client_key  a hash of the client's name; 0, the default, is the node itself */
static inline void strand_set_client_key(struct sti_strand *strand, uint64_t client_key)
{
    strand->words[STRAND_CLIENT_WORD] = client_key;
}

static inline uint64_t strand_client_key(const struct sti_strand *strand)
{
    return strand->words[STRAND_CLIENT_WORD];
}

/* True if the strand has tasks and waits for a thread. Any thread may call this. */
static inline bool strand_is_queued(const struct sti_strand *strand)
{
    return __atomic_load_n(&strand->words[STRAND_QUEUED_WORD], __ATOMIC_RELAXED) != 0;
}

/* Only a host calls this. */
static inline void strand_set_queued(struct sti_strand *strand, bool queued)
{
    __atomic_store_n(&strand->words[STRAND_QUEUED_WORD], queued, __ATOMIC_RELAXED);
}

#endif /* STREAMIT_LIB_BASE_STRAND_H */
