/* review.c -- finds a condition of a filter that no record of a read could meet, such as one with a
 * misspelled field. streamit.serde reports on each piece, and one piece that meets a condition ends
 * the doubt about it.
 */
#include "reads.h"

enum { CONDITIONS_MAX = 64 }; /* the bits of `met`; later conditions get no warning */

void records_review_note(struct sti_serde_decode *call, uint32_t index, const char *warning)
{
    struct records_piece *piece = call->user;

    if (index >= CONDITIONS_MAX) {
        return;
    }
    if (warning == NULL) {
        piece->met |= UINT64_C(1) << index;
    } else {
        records_put(&piece->doubts, &(char){(char)index}, 1);
        records_put(&piece->doubts, warning, strlen(warning) + 1);
    }
}

void records_review_add(struct records_review *review, const struct records_piece *piece)
{
    const struct records_text *doubts = &piece->doubts;

    review->met |= piece->met;
    for (size_t pos = 0; pos < doubts->len && !doubts->has_failed;
         pos += strlen(doubts->data + pos + 1) + 2) {
        if (records_review_warning(review) == NULL) {
            review->doubted = UINT64_C(1) << doubts->data[pos];
            (void)snprintf(review->warning, sizeof review->warning, "%s", doubts->data + pos + 1);
        }
    }
}

const char *records_review_warning(const struct records_review *review)
{
    return (review->doubted & ~review->met) != 0 ? review->warning : NULL;
}
