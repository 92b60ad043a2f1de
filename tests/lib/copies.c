/* copies.c -- versions of memcpy and memmove that count the bytes of large copies. */
#undef _FORTIFY_SOURCE
#include "copies.h"

#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

static atomic_size_t copied;

/* These functions are exported, so that shared libraries call them too. The destination is
 * volatile, so that the compiler does not turn the loops into calls of memcpy. */
__attribute__((visibility("default"))) void *memcpy(void *restrict dest, const void *restrict src,
                                                    size_t n)
{
    volatile uint8_t *out = dest;
    const uint8_t *in = src;

    if (n >= COPIES_LARGE) {
        (void)atomic_fetch_add_explicit(&copied, n, memory_order_relaxed);
    }

    for (size_t i = 0; i < n; i++) {
        out[i] = in[i];
    }
    return dest;
}

__attribute__((visibility("default"))) void *memmove(void *dest, const void *src, size_t n)
{
    volatile uint8_t *out = dest;
    const uint8_t *in = src;

    if (n >= COPIES_LARGE) {
        (void)atomic_fetch_add_explicit(&copied, n, memory_order_relaxed);
    }

    if (out <= in) {
        for (size_t i = 0; i < n; i++) {
            out[i] = in[i];
        }
    } else {
        for (size_t i = n; i > 0; i--) {
            out[i - 1] = in[i - 1];
        }
    }

    return dest;
}

/* With _FORTIFY_SOURCE, code calls these in place of memcpy and memmove. */
__attribute__((visibility("default"))) void *__memmove_chk(void *dest, const void *src, size_t n,
                                                           size_t size);
__attribute__((visibility("default"), alias("__memmove_chk"))) void *
__memcpy_chk(void *dest, const void *src, size_t n, size_t size);

void *__memmove_chk(void *dest, const void *src, size_t n, size_t size)
{
    if (n > size) {
        abort();
    }
    return memmove(dest, src, n);
}

size_t copies_bytes(void)
{
    return atomic_load(&copied);
}
