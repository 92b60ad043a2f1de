/* assignment.c -- see assignment.h. */
#include "assignment.h"

#include <stdlib.h>
#include <string.h>

static int compare(const void *a, const void *b)
{
    const struct cl_share *x = a, *y = b;
    int order = x->topic == y->topic ? 0 : strcmp(x->topic, y->topic);
    if (order == 0) {
        order = (x->partition > y->partition) - (x->partition < y->partition);
    }
    return order != 0 ? order : memcmp(x->topic_id, y->topic_id, sizeof x->topic_id);
}

bool cl_shares_take(struct cl_shares *shares, struct cl_share *answer, size_t count)
{
    struct cl_share *rows = malloc((shares->count + count + 1) * sizeof *rows);
    size_t old = 0, new = 0, out = 0;
    if (rows == NULL) {
        return false;
    }
    if (count > 0) {
        qsort(answer, count, sizeof *answer, compare);
    }
    while (old < shares->count || new < count) {
        int order = old == shares->count ? 1
                    : new == count       ? -1
                                         : compare(&shares->rows[old], &answer[new]);
        bool begun = order <= 0 && shares->rows[old].state != SHARE_GIVEN;
        if (begun) {
            rows[out] = shares->rows[old];
            rows[out++].state = order == 0 ? SHARE_READ : SHARE_TAKEN;
        } else if (order >= 0) {
            rows[out] = answer[new];
            rows[out].reader = NULL;
            rows[out++].state = SHARE_GIVEN;
        }
        old += order <= 0;
        new += order >= 0;
    }
    free(shares->rows);
    shares->rows = rows;
    shares->count = out;
    return true;
}

size_t cl_shares_count(const struct cl_shares *shares, enum cl_share_state state)
{
    size_t count = 0;
    for (size_t i = 0; i < shares->count; i++) {
        count += shares->rows[i].state == state;
    }
    return count;
}

void cl_shares_remove(struct cl_shares *shares, enum cl_share_state state)
{
    size_t kept = 0;
    for (size_t i = 0; i < shares->count; i++) {
        if (shares->rows[i].state != state) {
            shares->rows[kept++] = shares->rows[i];
        }
    }
    shares->count = kept;
}

void cl_shares_free(struct cl_shares *shares)
{
    free(shares->rows);
    *shares = (struct cl_shares){.count = 0};
}
