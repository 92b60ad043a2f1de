/* streamit/minmax.h -- MIN and MAX that evaluate each argument once.
 *
 * Those of <sys/param.h> evaluate one argument twice. If it reads a clock or an atomic, the result
 * can be a value that was never compared. Include this header in its place. It needs GNU C.
 */
#ifndef STREAMIT_MINMAX_H
#define STREAMIT_MINMAX_H

/* It comes first, so that the header of a library cannot bring its macros back. */
#include <sys/param.h>

#undef MIN
#undef MAX

/* The lesser and the greater value, after the usual arithmetic conversions. These are not constant
 * expressions. */
#define MIN(a, b) STI_CHOOSE(<, a, b, __COUNTER__)
#define MAX(a, b) STI_CHOOSE(>, a, b, __COUNTER__)

/* Each use has variables with names of its own, so that uses can be nested. */
#define STI_CHOOSE(op, a, b, use) STI_CHOOSE_NAMED(op, a, b, use)
#define STI_CHOOSE_NAMED(op, a, b, use)                                                            \
    __extension__({                                                                                \
        __typeof__((a) + (b)) sti_a##use = (a), sti_b##use = (b);                                  \
        sti_a##use op sti_b##use ? sti_a##use : sti_b##use;                                        \
    })

#endif /* STREAMIT_MINMAX_H */
