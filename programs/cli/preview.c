/* preview.c -- shows what the broker says a change would lose, and asks. */
#include "preview.h"

#include "ask.h"

cli_change cli_change_of(Streamit__V1__ChangeKind kind, const char *topic, const char *group,
                         const struct sti_assigned *to)
{
    cli_change change = STREAMIT__V1__PREVIEW_CHANGE_REQUEST__INIT;

    change.change = kind;
    change.topic = (char *)(uintptr_t)(topic == NULL ? "" : topic);
    change.group = (char *)(uintptr_t)(group == NULL ? "" : group);
    if (to == NULL) {
        return change;
    }

    if (to->partition >= 0) {
        change.known_partition_case =
            STREAMIT__V1__PREVIEW_CHANGE_REQUEST__KNOWN_PARTITION_PARTITION;
        change.partition = to->partition;
    }

    /* A negative offset is STI_START_*, whose values are those of a timestamp in a request. */
    if (to->timestamp_ms >= 0 || to->offset < 0) {
        change.timestamp_ms = to->timestamp_ms >= 0 ? to->timestamp_ms : to->offset;
    } else {
        change.known_offset_case = STREAMIT__V1__PREVIEW_CHANGE_REQUEST__KNOWN_OFFSET_OFFSET;
        change.offset = to->offset;
    }
    return change;
}

int cli_preview(const struct cli *cli, const cli_change *change, json_t **out, struct sti_err *err)
{
    return cli_try_call(cli, "PreviewChange", &change->base, STI_CALL_IDEMPOTENT, out, err);
}

json_t *cli_preview_losses(const json_t *preview)
{
    return json_object_get(preview, "losses");
}

void cli_preview_print(FILE *out, const json_t *preview)
{
    const json_t *losses = cli_preview_losses(preview);

    for (size_t i = 0; i < json_array_size(losses); i++) {
        cli_line(out, "%s", json_string_value(json_object_get(json_array_get(losses, i), "text")));
    }
}

bool cli_preview_surprises(const json_t *preview)
{
    const json_t *losses = cli_preview_losses(preview);

    for (size_t i = 0; i < json_array_size(losses); i++) {
        if (!json_is_true(json_object_get(json_array_get(losses, i), "stated"))) {
            return true;
        }
    }
    return false;
}

int cli_preview_recheck(const struct cli *cli, const cli_change *change, json_t **preview,
                        bool *has_grown, struct sti_err *err)
{
    const char *receipt = json_string_value(json_object_get(*preview, "receipt"));
    cli_change again = *change;
    json_t *now;

    *has_grown = false;
    again.confirmed = (char *)(uintptr_t)(receipt == NULL ? "" : receipt);
    int rc = cli_preview(cli, &again, &now, err);
    if (rc != STI_OK || json_is_true(json_object_get(now, "is_confirmed"))) {
        json_decref(now);
        return rc;
    }

    json_decref(*preview);
    *preview = now;
    *has_grown = true;
    return sti_err_set(err, STI_E_PRECONDITION, "the loss has changed since the question");
}

int cli_preview_ask(const struct cli *cli, const cli_change *change, json_t **preview,
                    const char *question, struct sti_err *err)
{
    for (;;) {
        (void)fflush(stdout);
        cli_preview_print(stderr, *preview);
        cli_line(stderr, "%s", question); /* it can have the name of a group */
        if (!cli_ask("This cannot be undone.")) {
            return sti_err_set(err, STI_E_CANCELLED, "the change was not made");
        }

        bool has_grown;
        int rc = cli_preview_recheck(cli, change, preview, &has_grown, err);
        if (!has_grown) {
            return rc;
        }
        cli_line(stderr, "The loss has changed since the question.");
    }
}

int cli_preview_guard(const struct cli *cli, const cli_change *change, const char *question,
                      json_t **accepted, struct sti_err *err)
{
    json_t *preview = NULL;
    if (!cli_can_ask()) {
        return STI_OK;
    }

    /* After a refusal, the change itself gives the error. An older node has no previews. */
    int rc = cli_preview(cli, change, &preview, err);
    if (rc == STI_E_UNAVAILABLE || rc == STI_E_TIMED_OUT || rc == STI_E_THROTTLED ||
        rc == STI_E_CONNECTION_LOST) {
        return rc;
    }

    rc = STI_OK;
    if (cli_preview_surprises(preview)) {
        rc = cli_preview_ask(cli, change, &preview, question, err);
        if (accepted != NULL) {
            *accepted = json_incref(preview);
        }
    }
    json_decref(preview);
    return rc;
}

int cli_preview_reset(const struct cli *cli, const char *group, const struct sti_assigned *to,
                      json_t *losses, struct sti_err *err)
{
    const cli_change change =
        cli_change_of(STREAMIT__V1__CHANGE_KIND__CHANGE_KIND_RESET_OFFSETS, to->topic, group, to);
    if (losses == NULL) {
        return cli_preview_guard(cli, &change, "Reset the offsets?", NULL, err);
    }

    json_t *preview;
    int rc = cli_preview(cli, &change, &preview, err);
    (void)fflush(stdout);
    cli_preview_print(stderr, preview);

    (void)json_array_extend(losses, cli_preview_losses(preview));
    json_decref(preview);
    return rc == STI_E_UNSUPPORTED ? STI_OK : rc;
}
