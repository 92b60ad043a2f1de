/* group_shift.h -- `group reset --shift-by` and `--skip`: moves a group from where it is. */
#ifndef STREAMIT_CLI_GROUP_SHIFT_H
#define STREAMIT_CLI_GROUP_SHIFT_H

#include "cli.h"

struct cli_shift {
    const char *group;
    const char *topic; /* NULL: all topics in which the group has an offset */
    int32_t partition; /* -1: all */
    bool skips;        /* move past the next record; `by` is ignored */
    int64_t by;        /* offsets; negative: back */
    bool dry_run, yes;
    const char *expect; /* NULL, or the id of the only plan that may be applied */
};

/* Move the offsets, and print the old and the new ones. Call cli_connect first.
 * @return the exit status, after printing any error */
int cli_group_shift(struct cli *cli, const struct cli_shift *shift);

#endif /* STREAMIT_CLI_GROUP_SHIFT_H */
