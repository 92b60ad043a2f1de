/* preview.h -- shows what the broker says a change would lose, and asks. */
#ifndef STREAMIT_CLI_PREVIEW_H
#define STREAMIT_CLI_PREVIEW_H

#include "call.h"

typedef Streamit__V1__PreviewChangeRequest cli_change;

/* Describe a change. All arguments are borrowed, and `topic`, `group` and `to` may be NULL.
 * @param to  the partition and the position of a deletion of records, or of a reset */
cli_change cli_change_of(Streamit__V1__ChangeKind kind, const char *topic, const char *group,
                         const struct sti_assigned *to);

/* Ask the broker what a change would lose.
 * @param out  a PreviewChangeResponse, or NULL after an error
 * @return STI_OK, or the error with which the change would be refused */
[[nodiscard]] int cli_preview(const struct cli *cli, const cli_change *change, json_t **out,
                              struct sti_err *err);
/* Print a line for each loss of a preview, which may be NULL. */
void cli_preview_print(FILE *out, const json_t *preview);
/* The losses of a preview, for --json. Borrowed; NULL if there is no preview. */
json_t *cli_preview_losses(const json_t *preview);
/* True if a preview has a loss that the command line does not spell out. */
bool cli_preview_surprises(const json_t *preview);

/* Check after a yes that a change loses no more than its preview has shown.
 * @param preview  is replaced by the present one, unless that is so
 * @return STI_OK; STI_E_PRECONDITION with *has_grown; or as cli_preview */
[[nodiscard]] int cli_preview_recheck(const struct cli *cli, const cli_change *change,
                                      json_t **preview, bool *has_grown, struct sti_err *err);
/* Show a preview on standard error, and ask until the user has accepted the present losses.
 * @param preview  may be replaced: afterwards it is the accepted one
 * @return STI_OK: make the change now; STI_E_CANCELLED; or as cli_preview */
[[nodiscard]] int cli_preview_ask(const struct cli *cli, const cli_change *change, json_t **preview,
                                  const char *question, struct sti_err *err);
/* For a deletion or a reset: ask a person if it loses more than it says. A script is never asked,
 * and neither is anybody if the broker gives no preview.
 * @param accepted  NULL, or gets the preview if there was a question
 * @return as cli_preview_ask */
[[nodiscard]] int cli_preview_guard(const struct cli *cli, const cli_change *change,
                                    const char *question, json_t **accepted, struct sti_err *err);
/* The same for the reset of a group to `to`.
 * @param losses  NULL, or the array of a dry run: then nobody is asked, and the losses are added to
 *                it, and printed on standard error */
[[nodiscard]] int cli_preview_reset(const struct cli *cli, const char *group,
                                    const struct sti_assigned *to, json_t *losses,
                                    struct sti_err *err);

#endif /* STREAMIT_CLI_PREVIEW_H */
