/* copies.h -- counts the bytes that a program and its libraries copy in user space. Adding copies.c
 * to the sources of a test replaces memcpy and memmove. This does not work with sanitizers, which
 * replace those functions themselves.
 */
#ifndef STREAMIT_COPIES_H
#define STREAMIT_COPIES_H

#include <stddef.h>

enum { COPIES_LARGE = 2048 };

/* The total number of bytes copied so far, counting only copies of at least COPIES_LARGE bytes. */
size_t copies_bytes(void);

#endif /* STREAMIT_COPIES_H */
