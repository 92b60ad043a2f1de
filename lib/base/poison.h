/* poison.h -- tells AddressSanitizer which parts of an arena or a pool are in use.
 *
 * The sanitizer sees only malloc and free. An allocator that keeps memory for reuse poisons what it
 * has not handed out, so that an access there is reported like one after free. In other builds
 * these functions are empty.
 */
#ifndef STREAMIT_LIB_BASE_POISON_H
#define STREAMIT_LIB_BASE_POISON_H

#include <stddef.h>

#define POISON_ENABLED __has_feature(address_sanitizer)

#if POISON_ENABLED
#include <sanitizer/asan_interface.h>
#endif

/* The bytes that an allocator leaves between two allocations, so that an overflow meets poison. */
enum { POISON_GAP = POISON_ENABLED ? 16 : 0 };

/* Forbid access to `len` bytes. They may be passed to free, but munmap does not remove the poison:
 * call memory_unpoison before it. */
static inline void memory_poison(void *at, size_t len)
{
    (void)at;
    (void)len;
#if POISON_ENABLED
    __asan_poison_memory_region(at, len);
#endif
}

/* Allow access to `len` bytes again. The sanitizer works in units of 8 bytes, so it may also allow
 * up to 7 bytes before `at`. */
static inline void memory_unpoison(void *at, size_t len)
{
    (void)at;
    (void)len;
#if POISON_ENABLED
    __asan_unpoison_memory_region(at, len);
#endif
}

#endif /* STREAMIT_LIB_BASE_POISON_H */
