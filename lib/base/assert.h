/* assert.h -- assertions for invariants, locks and strands.
 *
 * An assertion states what the code itself guarantees. Input from a client, a peer or a file must
 * never be able to fail one: check such input and return an error.
 *
 * STI_ASSERT also runs in a release: a node that stops does less harm than one that goes on with a
 * broken invariant. Checks of locks and strands, and others that cost too much, run only in builds
 * with fault points or sanitizers. A condition must have no side effect.
 */
#ifndef STREAMIT_LIB_BASE_ASSERT_H
#define STREAMIT_LIB_BASE_ASSERT_H

#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "streamit/plugin.h"

#ifndef STI_DEBUG_ASSERTIONS
#define STI_DEBUG_ASSERTIONS (STREAMIT_FAULTS || STREAMIT_SANITIZED)
#endif

/* Print the condition and its place to standard error, and abort, unless the condition holds. */
#define STI_ASSERT(condition)                                                                      \
    ((void)(!(condition) && assert_failed(#condition, __FILE__, __LINE__)))

/* The same for a condition that a release compiles, but does not evaluate. */
#define STI_DEBUG_ASSERT(condition)                                                                \
    ((void)(STI_DEBUG_ASSERTIONS && !(condition) && assert_failed(#condition, __FILE__, __LINE__)))

/* The check of `@locks mu held`. `mu` points to a pthread_mutex_t. */
#define STI_ASSERT_LOCKED(mu) STI_DEBUG_ASSERT(mutex_is_held(mu))

/* The check of `@thread strand`. `strand` points to a struct sti_strand. */
#define STI_ASSERT_ON_STRAND(strand) STI_DEBUG_ASSERT(strand_is_current(strand))

/* The last word of a strand names the thread that runs one of its tasks, or is 0. This is a private
 * agreement between our hosts and this header, and no part of the plugin ABI. */
enum { STRAND_THREAD_WORD = sizeof(struct sti_strand) / sizeof(uint64_t) - 1 };

__attribute__((cold, noreturn)) static inline bool assert_failed(const char *condition,
                                                                 const char *file, int line)
{
    fprintf(stderr, "%s:%d: assertion failed: %s\n", file, line, condition);
    abort();
}

/* True if the calling thread holds the mutex. Only glibc records the owner; with another C library
 * the result is always true. */
static inline bool mutex_is_held(const pthread_mutex_t *mu)
{
#ifdef __GLIBC__
    /* gettid is a system call, so its result is cached. A fork changes it, so a mismatch reads it
     * again. */
    static _Thread_local pid_t self;
    pid_t owner = __atomic_load_n(&mu->__data.__owner, __ATOMIC_RELAXED);
    if (self == 0 || self != owner) {
        self = gettid();
    }
    return self == owner;
#else
    return mu != NULL;
#endif
}

/* True if the calling thread is inside a task of the strand. */
static inline bool strand_is_current(const struct sti_strand *strand)
{
    return __atomic_load_n(&strand->words[STRAND_THREAD_WORD], __ATOMIC_RELAXED) ==
           (uint64_t)pthread_self();
}

/* A host calls this before and after each task of a strand. It does so in every build, because a
 * release daemon may load a plugin that has assertions. */
static inline void strand_set_current(struct sti_strand *strand, bool current)
{
    uint64_t thread = current ? (uint64_t)pthread_self() : 0;
    __atomic_store_n(&strand->words[STRAND_THREAD_WORD], thread, __ATOMIC_RELAXED);
}

#endif /* STREAMIT_LIB_BASE_ASSERT_H */
