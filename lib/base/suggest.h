/* suggest.h -- "did you mean ...?": the word of a list that a mistyped one is close to.
 *
 * No memory is allocated; any thread.
 */
#ifndef STREAMIT_LIB_BASE_SUGGEST_H
#define STREAMIT_LIB_BASE_SUGGEST_H

#include <stddef.h>

/* The closest candidate so far; begin with {word}. */
struct suggestion {
    const char *word;
    const char *nearest; /* NULL: none is close */
    size_t distance;     /* of the nearest */
};

/* Compare with one more candidate. One typing mistake is allowed in up to 4 characters, two in up
 * to 8, else three; two characters that changed places are one mistake. */
void suggestion_try(struct suggestion *words, const char *candidate);

#endif /* STREAMIT_LIB_BASE_SUGGEST_H */
