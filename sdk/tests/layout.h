/* layout.h -- macros that turn the rows of the layout tables into static assertions, in C and C++.
 *
 * The numbers apply to LP64 machines, the only ones that plugins are built for.
 */
#ifndef STREAMIT_LAYOUT_H
#define STREAMIT_LAYOUT_H

#include <stddef.h>

#ifdef __cplusplus
#define LAYOUT_ASSERT(condition, text) static_assert(condition, text)
#else
#define LAYOUT_ASSERT(condition, text) _Static_assert(condition, text)
#endif

/* Assert the value of a constant that is part of the ABI. */
#define LAYOUT_VALUE(name, number) LAYOUT_ASSERT((name) == (number), #name " is not " #number)

/* Assert the size of a struct. */
#define LAYOUT_SIZE(type, size)                                                                    \
    LAYOUT_ASSERT(sizeof(struct type) == (size), #type " does not have " #size " bytes")

/* Assert the offset and size of a field. */
#define LAYOUT_FIELD(type, field, offset, size)                                                    \
    LAYOUT_ASSERT(offsetof(struct type, field) == (offset) &&                                      \
                      sizeof(((struct type *)0)->field) == (size),                                 \
                  #type "." #field " is not " #size " bytes at " #offset)

LAYOUT_ASSERT(sizeof(void *) == 8, "the layouts are those of a 64-bit machine");

#endif /* STREAMIT_LAYOUT_H */
