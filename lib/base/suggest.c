/* suggest.c -- finds the closest word by edit distance. */
#include "lib/base/suggest.h"

#include <stdbool.h>
#include <stdint.h>
#include <string.h>

#include "streamit/minmax.h"

/* Edit distance of two short words, a swap of neighbours counting as one; large when not short. */
static size_t distance(const char *a, const char *b)
{
    enum { SIDE = 40 };
    size_t la = strlen(a), lb = strlen(b);
    if (la >= SIDE || lb >= SIDE) {
        return SIZE_MAX;
    }

    /* d[i][j] is the distance between the first i letters of a and the first j of b. */
    size_t d[SIDE][SIDE];
    for (size_t i = 0; i <= la; i++) {
        for (size_t j = 0; j <= lb; j++) {
            if (i == 0 || j == 0) {
                d[i][j] = i + j;
                continue;
            }

            size_t best = d[i - 1][j - 1] + (a[i - 1] == b[j - 1] ? 0u : 1u);
            best = MIN(best, d[i - 1][j] + 1);
            best = MIN(best, d[i][j - 1] + 1);

            bool swapped = i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1];
            if (swapped) {
                best = MIN(best, d[i - 2][j - 2] + 1);
            }
            d[i][j] = best;
        }
    }

    return d[la][lb];
}

void suggestion_try(struct suggestion *words, const char *candidate)
{
    /* With three mistakes, a short word would resemble almost any other. */
    size_t len = strlen(candidate);
    size_t allowed = 3;
    if (len <= 4) {
        allowed = 1;
    } else if (len <= 8) {
        allowed = 2;
    }

    size_t mistakes = distance(words->word, candidate);
    if (mistakes <= allowed && (words->nearest == NULL || mistakes < words->distance)) {
        words->nearest = candidate;
        words->distance = mistakes;
    }
}
