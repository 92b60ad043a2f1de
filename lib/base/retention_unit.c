/* retention_unit.c -- see retention_unit.h. */
#include "lib/base/retention_unit.h"

#include <fnmatch.h>
#include <inttypes.h>
#include <string.h>

#include "lib/base/units.h"

enum { PLAUSIBLE_MS = 3600 * 1000, PLAUSIBLE_BYTES = 1000 * 1000 };

/* The local retention of a tiered topic is not here: it deletes only what has been uploaded. */
static const struct limit {
    const char *pattern;
    int64_t least, plausible; /* the numbers from `least` on and below `plausible` need a unit */
} limits[] = {{"?(delete[._]|offsets_)retention[._]ms", 0, PLAUSIBLE_MS},
              {"retention[._]bytes", 0, PLAUSIBLE_BYTES},
              {"min[._]compaction[._]lag[._]ms", 1, PLAUSIBLE_MS}, /* 0 is its default */
              {"@(producer|transactional)[._]id[._]expiration[._]ms", 0, PLAUSIBLE_MS},
              {"session_expiry_ms", 0, PLAUSIBLE_MS},
              {NULL, 0, 0}};

int retention_unit_check(const char *key, const char *value, struct sti_err *err)
{
    const struct limit *limit = limits;
    while (limit->pattern != NULL && fnmatch(limit->pattern, key, FNM_EXTMATCH) != 0) {
        limit++;
    }

    int64_t number;
    bool is_size = limit->plausible == PLAUSIBLE_BYTES;
    bool is_bare = limit->pattern != NULL && value[strspn(value, "0123456789-. \t")] == '\0' &&
                   units_parse(is_size ? "bytes" : "ms", value, &number);
    if (!is_bare || number < limit->least || number >= limit->plausible) {
        return STI_OK;
    }

    const char *unit = is_size ? "B" : "ms";
    return sti_err_set(err, STI_E_CONFIG,
                       "%" PRId64 " has no unit, so data is %s %" PRId64
                       "%s: write a unit, as in \"%s\", or \"%" PRId64 "%s\" if that is meant",
                       number, is_size ? "limited to" : "kept for", number, unit,
                       is_size ? "30G" : "30d", number, unit);
}
