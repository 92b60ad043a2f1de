/* suggest.h -- "did you mean ...?": the word of a list that a mistyped one is close to.
 *
 * No memory is allocated; any thread.
 */
#ifndef STREAMIT_LIB_BASE_SUGGEST_H
#define STREAMIT_LIB_BASE_SUGGEST_H

#include <stddef.h>

/* The closest candidate so far. Initialize it with {.word = word}. */
struct suggestion {
    const char *word;
    const char *nearest; /* NULL: none is close */
    size_t distance;     /* of the nearest */
};

/* Compare the word with one more candidate. A word of up to 4 characters may have one typing
 * mistake, one of up to 8 two, and a longer one three. Two swapped neighbours count as one mistake.
 */
void suggestion_try(struct suggestion *words, const char *candidate);

#endif /* STREAMIT_LIB_BASE_SUGGEST_H */
