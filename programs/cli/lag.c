/* lag.c -- puts the causes of a group's lag into words, for `group describe` and `doctor`.
 *
 * The group's coordinator finds the causes. It has only the producer id of a transaction. The name
 * comes from the list of transactions, so a user sees only names that it may describe.
 */
#include "streamit/lag.h"

#include <string.h>

#include "cli.h"
#include "streamit/minmax.h"
#include "streamit/queues.h"

/* True if the group has no offset in the partition of `wait`. It may then read uncommitted records,
 * and have passed the transaction. */
static bool position_is_unknown(const struct sti_admin_group_description *group,
                                const struct sti_admin_wait *wait)
{
    for (size_t i = 0; i < group->offset_count; i++) {
        const struct sti_admin_group_offset *row = &group->offsets[i];
        if (row->partition == wait->partition && strcmp(row->topic, wait->topic) == 0) {
            return row->committed < 0;
        }
    }
    return false;
}

static json_t *wait_json(const struct sti_admin_group_description *group,
                         const struct sti_admin_wait *wait,
                         const struct sti_admin_transactions *open)
{
    const struct sti_admin_transaction *t = NULL;
    for (size_t i = 0; open != NULL && i < open->count; i++) {
        if (open->transactions[i].producer_id == wait->producer_id) {
            t = &open->transactions[i];
        }
    }

    bool ahead = strcmp(wait->kind, "ahead") == 0;
    double age_s = (double)MAX(wait->age_ms, t == NULL ? 0 : t->age_ms) / 1000;
    char where[400] = "has uncommitted offsets of the group";
    char more[48] = "";

    if (wait->partition_count > 1) {
        snprintf(more, sizeof more, ", and %u more partition%s", wait->partition_count - 1,
                 wait->partition_count == 2 ? "" : "s");
    }
    if (wait->partition_count > 0) {
        snprintf(where, sizeof where, "blocks %s-%d from offset %lld%s", wait->topic,
                 wait->partition, (long long)wait->offset, more);
    }

    const char *caveat = "";
    if (sti_admin_group_queue(group) == NULL && position_is_unknown(group, wait)) {
        caveat = ", unless the group reads uncommitted records";
    }

    const char *why_no_id = "";
    if (open == NULL) {
        why_no_id = "; its id could not be looked up";
    } else if (t == NULL) {
        why_no_id = "; its id is not among those that you may describe";
    }

    char what[1200];
    snprintf(what, sizeof what, "group %s %s %s%s, which began %.0f s ago and %s%s%s", group->name,
             ahead ? "has not committed up to" : "waits for",
             t == NULL ? "an open transaction" : "the open transaction ", t == NULL ? "" : t->id,
             age_s, where, caveat, why_no_id);

    json_t *out =
        json_pack("{s:s,s:o,s:o?,s:f}", "cause", ahead ? "transaction_ahead" : "open_transaction",
                  "what", cli_json_name(what), "transaction",
                  t == NULL ? NULL : cli_json_name(t->id), "age_s", age_s);

    if (wait->partition_count > 0) {
        json_object_update_new(out,
                               json_pack("{s:s,s:i,s:I,s:I}", "topic", wait->topic, "partition",
                                         wait->partition, "offset", (json_int_t)wait->offset,
                                         "partitions", (json_int_t)wait->partition_count));
    }

    return out;
}

json_t *cli_lag_causes(const struct sti_admin_group_description *group,
                       const struct sti_admin_transactions *open)
{
    const struct sti_admin_lag_causes *causes = sti_admin_group_lag_causes(group);
    json_t *rows = json_array();

    for (size_t i = 0; i < causes->wait_count; i++) {
        json_array_append_new(rows, wait_json(group, &causes->waits[i], open));
    }

    char what[800];
    if (causes->awaited_member[0] != '\0') {
        snprintf(what, sizeof what, "group %s cannot finish its rebalance: %s", group->name,
                 causes->awaited_member);
        json_array_append_new(
            rows, json_pack("{s:s,s:o}", "cause", "rebalance_waits", "what", cli_json_name(what)));
    }

    if (causes->rebalances > 0) {
        double first_s = (double)causes->first_ms / 1000, last_s = (double)causes->last_ms / 1000;
        snprintf(what, sizeof what,
                 "group %s rebalances again and again: %u times in %.0f s, last %.0f s ago%s%s",
                 group->name, causes->rebalances, first_s, last_s,
                 causes->departure[0] == '\0' ? "" : "; most recently, ", causes->departure);
        json_array_append_new(rows, json_pack("{s:s,s:o,s:I,s:f,s:f}", "cause",
                                              "repeated_rebalances", "what", cli_json_name(what),
                                              "count", (json_int_t)causes->rebalances, "first_s",
                                              first_s, "last_s", last_s));
    }

    return rows;
}
