/* report.c -- turns the counts into losses with their sentences, and into a receipt.
 *
 * A count of offsets is an upper bound: it includes markers and the gaps of compaction, and
 * retention deletes only whole segments.
 *
 * A receipt has "IDENTITY:COUNT," for each loss. The identity is a hash of all that must stay the
 * same. So no node keeps any state, and any node can compare. It is no secret and no permission:
 * who may make a change may make it without a preview.
 */
#include <inttypes.h>
#include <stdarg.h>
#include <string.h>

#include "broker/limits/limits.h"
#include "broker/losses/internal.h"
#include "lib/base/hash.h"

enum { TEXT_SIZE = 1024, AMOUNT_SIZE = 64, RECEIPT_ENTRY_SIZE = 40 };

struct row {
    struct sti_loss loss;
    uint64_t identity;
    char *text;
};

struct report {
    const struct loss_plan *plan;
    struct row rows[STI_LOSSES_MAX + 1];
    uint32_t count;
    /* These two add up the losses that get no row of their own. */
    struct row hidden, further;
    uint32_t further_count;
};

static bool may_describe(const struct report *report, int resource, const char *name)
{
    return broker_is_authorized(report->plan->broker, report->plan->call->request, STI_OP_DESCRIBE,
                                resource, name);
}

/* Write a count with its noun, such as "up to 3 records". @return `out` */
static const char *amount(char out[AMOUNT_SIZE], int64_t count, bool is_exact, const char *noun)
{
    (void)snprintf(out, AMOUNT_SIZE, "%s%" PRId64 " %s%s", is_exact ? "" : "up to ", count, noun,
                   count == 1 ? "" : "s");
    return out;
}

static uint64_t identity_of(const struct loss_topic *topic, const struct sti_loss *loss)
{
    uint64_t hash = hash64_step(HASH64_INIT, (uint64_t)loss->kind);
    hash = hash64_text(hash64_step(hash64_text(hash, loss->reader), 0), loss->setting);
    if (topic == NULL) {
        return hash;
    }

    const int64_t facts[] = {topic->catalog->partition_count, topic->keep_ms,
                             topic->rule.keep_bytes};
    hash = hash64_bytes(hash, topic->catalog->id, sizeof topic->catalog->id);
    return hash64_bytes(hash, facts, sizeof facts);
}

/* Add a loss. Its sentence begins with the name of the topic, unless `topic` is NULL. */
STI_PRINTF(4, 5)
static void add(struct report *report, const struct loss_topic *topic, struct sti_loss loss,
                const char *fmt, ...)
{
    loss.struct_size = sizeof loss;
    loss.topic = topic == NULL ? "" : topic->catalog->name;
    loss.reader = loss.reader == NULL ? "" : loss.reader;
    loss.setting = loss.setting == NULL ? "" : loss.setting;

    if (topic != NULL && !may_describe(report, STI_RESOURCE_TOPIC, loss.topic)) {
        report->hidden.loss.count = -1;
        report->hidden.loss.is_stated &= loss.is_stated;
        return;
    }

    /* The last row is kept for the loss in hidden topics. */
    if (report->count >= STI_LOSSES_MAX - 1) {
        report->further_count++;
        report->further.identity += identity_of(topic, &loss);
        report->further.loss.count = loss_sum(report->further.loss.count, MAX(loss.count, 0));
        report->further.loss.is_stated &= loss.is_stated;
        return;
    }

    char text[TEXT_SIZE];
    int len = topic == NULL ? 0 : snprintf(text, sizeof text, "topic %s: ", loss.topic);
    va_list args;
    va_start(args, fmt);
    (void)vsnprintf(text + len, sizeof text - (size_t)len, fmt, args);
    va_end(args);

    report->rows[report->count++] = (struct row){loss, identity_of(topic, &loss), xstrdup(text)};
}

/* ---- records and keys ------------------------------------------------------------------------ */

/* True if the call gives a setting a value that is more than a number: one with a unit, or a word. */
static bool is_spelled_out(const struct sti_preview *call, const char *key)
{
    for (uint32_t i = 0; i < call->config_count; i++) {
        const char *value = call->config[i]->value;
        if (strcmp(call->config[i]->key, key) == 0 && value != NULL) {
            return value[strspn(value, "0123456789+-. \t")] != '\0';
        }
    }
    return false;
}

static bool states_age(const struct sti_preview *call, const struct loss_topic *topic)
{
    return !topic->changes_basis && is_spelled_out(call, "retention.ms");
}

static bool states_tiering(const struct sti_preview *call)
{
    return is_spelled_out(call, "remote.log.delete.on.disable");
}

/* True if an alteration spells out each of its causes of a loss in a topic. */
static bool states_all(const struct sti_preview *call, const struct loss_topic *topic)
{
    bool is_unknown = topic->uncounted > 0;
    bool by_age = topic->rule.since_ms >= 0 && (is_unknown || topic->by_position > 0);
    bool by_size = topic->rule.keep_bytes >= 0 && (is_unknown || topic->by_size > 0);
    bool by_tier = topic->rule.untiers && (is_unknown || topic->by_tier > 0);

    return call->change == STI_CHANGE_ALTER_TOPIC && !(topic->rule.reads_keys && is_unknown) &&
           (!by_age || states_age(call, topic)) && (!by_tier || states_tiering(call)) &&
           (!by_size || is_spelled_out(call, "retention.bytes"));
}

static void retention_add(struct report *report, const struct loss_topic *topic, int64_t count,
                          const char *setting, bool is_stated, const char *reason)
{
    if (count > 0) {
        add(report, topic,
            (struct sti_loss){.kind = STI_LOSS_RECORDS,
                              .setting = setting,
                              .count = count,
                              .is_stated = is_stated},
            "this deletes up to %" PRId64 " of %" PRId64 " records at once, because %s", count,
            topic->records, reason);
    }
}

static void retentions_add(struct report *report, const struct loss_topic *topic)
{
    const struct sti_preview *call = report->plan->call;
    char limit[UNITS_TEXT_MAX], reason[2 * AMOUNT_SIZE];

    units_text("ms", topic->keep_ms, limit);
    bool has_unit = limit[strspn(limit, "0123456789")] != '\0';
    (void)snprintf(reason, sizeof reason, "records are kept for %s%s%s", limit,
                   has_unit ? "" : "ms", topic->changes_basis ? " from their timestamps" : "");
    retention_add(report, topic, topic->by_position,
                  topic->changes_basis ? "retention.basis" : "retention.ms",
                  states_age(call, topic), reason);

    units_text("bytes", topic->rule.keep_bytes, limit);
    (void)snprintf(reason, sizeof reason, "a partition keeps its newest %s bytes", limit);
    retention_add(report, topic, topic->by_size, "retention.bytes",
                  is_spelled_out(call, "retention.bytes"), reason);

    retention_add(report, topic, topic->by_tier, "remote.storage.enable", states_tiering(call),
                  "only the object store has them");
}

static void keys_add(struct report *report, const struct loss_topic *topic)
{
    struct sti_loss loss = {.setting = topic->compacts ? "cleanup.policy" : "min.compaction.lag.ms",
                            .is_exact =
                                topic->compacts && topic->unread == 0 && !topic->has_transactions};
    char text[AMOUNT_SIZE];

    loss.kind = STI_LOSS_RECORDS;
    loss.count = loss_sum(topic->keyless, topic->unread);
    if (topic->compacts && loss.count > 0) {
        add(report, topic, loss, "compaction deletes %s without a key",
            amount(text, loss.count, loss.is_exact, "record"));
    }

    loss.kind = STI_LOSS_OLDER_VALUES;
    loss.count = loss_sum(topic->older_values, topic->unread);
    if ((topic->compacts || topic->shortens_lag) && loss.count > 0) {
        add(report, topic, loss, "compaction deletes %s, and keeps only the last one of each key",
            amount(text, loss.count, loss.is_exact, "older value"));
    }

    /* When compaction begins, the rows above already count what was not read. */
    loss = (struct sti_loss){
        .kind = STI_LOSS_RECORDS,
        .setting = "delete.retention.ms",
        .count = loss_sum(topic->tombstones, topic->compacts ? 0 : topic->unread),
        .is_stated = !topic->compacts && is_spelled_out(report->plan->call, "delete.retention.ms")};
    if (topic->drops_tombstones && loss.count > 0) {
        add(report, topic, loss,
            "compaction deletes %s with a null value after delete.retention.ms",
            amount(text, loss.count, false, "record"));
    }

    /* Clients choose the partitions, and their hash functions differ. So any key can move. */
    loss = (struct sti_loss){.kind = STI_LOSS_MOVED_KEYS,
                             .count = loss_sum(topic->keys, topic->unread)};
    if (topic->moves_keys && loss.count > 0) {
        add(report, topic, loss,
            "this moves %s to other partitions. Their old values stay for ever, because no new "
            "value or tombstone reaches them",
            amount(text, loss.count, false, "key"));
    }
}

static void topic_add(struct report *report, const struct loss_topic *topic)
{
    const struct sti_preview *call = report->plan->call;
    char records[AMOUNT_SIZE], partitions[AMOUNT_SIZE];

    /* A deletion has its row also without records, so that the receipt has the ID of the topic. */
    const struct sti_loss deleted = {.kind = STI_LOSS_RECORDS,
                                     .count = topic->by_position,
                                     .is_exact = topic->by_position == 0 && topic->uncounted == 0,
                                     .is_stated = true};
    (void)amount(records, deleted.count, deleted.count == 0, "record");

    if (call->change == STI_CHANGE_ALTER_TOPIC) {
        retentions_add(report, topic);
        keys_add(report, topic);
    } else if (call->change == STI_CHANGE_DELETE_TOPIC) {
        add(report, topic, deleted, "this deletes %s with %s",
            amount(partitions, topic->catalog->partition_count, true, "partition"), records);
    } else if (call->change == STI_CHANGE_DELETE_RECORDS) {
        add(report, topic, deleted, "this deletes %s", records);
    }

    if (topic->uncounted > 0) {
        add(report, topic,
            (struct sti_loss){.kind = STI_LOSS_UNCOUNTED,
                              .count = topic->uncounted,
                              .is_exact = true,
                              .is_stated = states_all(call, topic)},
            "not counted: %s whose leader has not answered",
            amount(partitions, topic->uncounted, true, "partition"));
    }
}

/* ---- readers --------------------------------------------------------------------------------- */

struct reader {
    const char *topic;
    const Streamit__Internal__ReaderLoss *counts;
};

static int by_names(const struct reader *a, const struct reader *b)
{
    int order = strcmp(a->topic, b->topic);
    if (order == 0) {
        order = strcmp(a->counts->name, b->counts->name);
    }
    return order != 0 ? order : (int)a->counts->kind - (int)b->counts->kind;
}

/* Several nodes report the same sessions. The report with the largest backlog comes first. */
static int by_names_and_backlog(const void *left, const void *right)
{
    const struct reader *a = left, *b = right;
    int order = by_names(a, b);
    if (order != 0 || a->counts->backlog == b->counts->backlog) {
        return order;
    }
    return a->counts->backlog > b->counts->backlog ? -1 : 1;
}

/* Collect and sort the rows of all nodes. The caller frees them. */
static struct reader *readers_collect(const struct loss_plan *plan, const struct loss_round *round,
                                      size_t *count, bool *lacks_some)
{
    struct reader *readers = NULL;

    for (uint32_t i = 0; round != NULL && i < round->count; i++) {
        const Streamit__Internal__LossResponse *response = round->answers[i].response;
        *lacks_some |= response == NULL || response->lacks_readers;

        for (size_t k = 0; response != NULL && k < response->n_readers; k++) {
            const Streamit__Internal__ReaderLoss *row = response->readers[k];
            const struct catalog_topic *topic =
                row->topic_id.len == 16 ? catalog_find_id(plan->image, row->topic_id.data) : NULL;
            if (topic != NULL &&
                (unsigned)row->kind <= STREAMIT__INTERNAL__READER_LOSS__KIND__SESSIONS) {
                readers = loss_array_grow(readers, *count, sizeof *readers);
                readers[(*count)++] = (struct reader){topic->name, row};
            }
        }
    }

    if (*count > 0) {
        qsort(readers, *count, sizeof *readers, by_names_and_backlog);
    }
    return readers;
}

/* True if the call leaves no doubt that a reader is to lose its backlog. */
static bool states_backlog(const struct sti_preview *call, const struct loss_topic *topic,
                           const Streamit__Internal__ReaderLoss *reader)
{
    return states_all(call, topic) ||
           reader->kind == STREAMIT__INTERNAL__READER_LOSS__KIND__CONSUMERS;
}

static void reader_add(struct report *report, const struct loss_topic *topic,
                       const Streamit__Internal__ReaderLoss *reader)
{
    static const struct {
        const char *noun, *item, *verb;
    } words[] = {
        [STREAMIT__INTERNAL__READER_LOSS__KIND__CONSUMERS] = {"group", "record", "read"},
        [STREAMIT__INTERNAL__READER_LOSS__KIND__FORWARDER] = {"forwarder", "record", "sent"},
        [STREAMIT__INTERNAL__READER_LOSS__KIND__QUEUE] = {"queue", "job", "finished"}};
    const struct sti_preview *call = report->plan->call;
    struct sti_loss loss = {.kind = STI_LOSS_BACKLOG,
                            .reader = reader->name,
                            .count = reader->backlog,
                            .is_stated = states_backlog(call, topic, reader)};
    char items[AMOUNT_SIZE], sessions[AMOUNT_SIZE];

    if (reader->kind == STREAMIT__INTERNAL__READER_LOSS__KIND__SESSIONS) {
        add(report, topic, loss, "this takes %s from the backlog of %s of the plugin %.100s",
            amount(items, loss.count, false, "record"),
            amount(sessions, reader->sessions, true, "session"), reader->name);
        return;
    }

    const char *effect = "loses";
    if (call->change == STI_CHANGE_RESET_OFFSETS) {
        effect = "skips";
    } else if (call->change == STI_CHANGE_DELETE_GROUP) {
        effect = "forgets";
    }
    if (reader->backlog > 0) {
        add(report, topic, loss, "the %s %.255s %s %s that it has not %s", words[reader->kind].noun,
            reader->name, effect, amount(items, loss.count, false, words[reader->kind].item),
            words[reader->kind].verb);
    }

    loss.kind = STI_LOSS_FAILED_JOBS;
    loss.count = reader->failed;
    loss.is_exact = call->change != STI_CHANGE_ALTER_TOPIC;
    loss.is_stated = states_all(call, topic);
    if (reader->failed > 0) {
        add(report, topic, loss, "the queue %.255s loses %s", reader->name,
            amount(items, loss.count, loss.is_exact, "failed job"));
    }
}

/* Add the readers of a topic, which begin at readers[*at]. */
static void readers_add(struct report *report, const struct loss_topic *topic,
                        const struct reader *readers, size_t count, size_t *at)
{
    bool has_hidden = false;

    for (; *at < count && strcmp(readers[*at].topic, topic->catalog->name) <= 0; ++*at) {
        const struct reader *reader = &readers[*at];
        if (reader->topic != topic->catalog->name ||
            (*at > 0 && by_names(reader - 1, reader) == 0)) {
            continue;
        }

        if (reader->counts->kind == STREAMIT__INTERNAL__READER_LOSS__KIND__SESSIONS ||
            may_describe(report, STI_RESOURCE_GROUP, reader->counts->name)) {
            reader_add(report, topic, reader->counts);
        } else {
            has_hidden = true;
        }
    }

    if (has_hidden) {
        add(report, topic,
            (struct sti_loss){.kind = STI_LOSS_BACKLOG,
                              .count = -1,
                              .is_stated = states_all(report->plan->call, topic)},
            "groups that you may not describe lose work that they have not finished");
    }
}

/* ---- the result ------------------------------------------------------------------------------ */

static void sum_add(struct report *report, struct row sum, int32_t kind, const char *text)
{
    sum.loss.struct_size = sizeof sum.loss;
    sum.loss.kind = kind;
    sum.loss.topic = sum.loss.reader = sum.loss.setting = "";
    sum.text = xstrdup(text);
    report->rows[report->count++] = sum;
}

static void rows_fill(struct report *report, const struct loss_round *round, bool lacks_readers)
{
    const struct loss_plan *plan = report->plan;
    size_t reader_count = 0, at = 0;
    struct reader *readers = readers_collect(plan, round, &reader_count, &lacks_readers);
    bool is_stated = plan->call->change == STI_CHANGE_ALTER_TOPIC;

    for (size_t i = 0; i < plan->topic_count; i++) {
        topic_add(report, &plan->topics[i]);
        readers_add(report, &plan->topics[i], readers, reader_count, &at);
        is_stated &= states_all(plan->call, &plan->topics[i]);
    }
    free(readers);

    if (lacks_readers) {
        add(report, NULL,
            (struct sti_loss){.kind = STI_LOSS_UNCOUNTED, .count = -1, .is_stated = is_stated},
            "not counted: the unfinished work of groups or sessions whose node has not answered");
    }
    if (report->hidden.loss.count != 0) {
        sum_add(report, report->hidden, STI_LOSS_RECORDS,
                "topics that you may not describe are affected too");
    }
    if (report->further_count > 0) {
        char text[2 * AMOUNT_SIZE];
        (void)snprintf(text, sizeof text, "further losses: %u, of up to %" PRId64 " records in all",
                       report->further_count, report->further.loss.count);
        sum_add(report, report->further, STI_LOSS_FURTHER, text);
    }
}

/* True if a receipt has the loss, with a count that it exceeds by at most a tenth. */
static bool is_in_receipt(const char *receipt, const struct row *row)
{
    char key[RECEIPT_ENTRY_SIZE];
    int len = snprintf(key, sizeof key, "%016" PRIx64 ":", row->identity);

    const char *entry = strstr(receipt, key);
    if (entry == NULL) {
        return false;
    }

    int64_t accepted = strtoll(entry + len, NULL, 10);
    accepted = MAX(accepted, 0);
    int64_t margin = row->loss.kind == STI_LOSS_UNCOUNTED ? 0 : accepted / 10;
    return row->loss.count <= loss_sum(accepted, margin);
}

void loss_report(const struct loss_plan *plan, struct sti_preview *call,
                 const struct loss_round *readers, bool lacks_readers)
{
    const struct sti_loss *losses[STI_LOSSES_MAX + 1];
    char receipt[(STI_LOSSES_MAX + 1) * RECEIPT_ENTRY_SIZE] = "";
    struct report *report = xcalloc(1, sizeof *report);

    report->plan = plan;
    report->hidden.loss.is_stated = report->further.loss.is_stated = true;
    rows_fill(report, readers, lacks_readers);

    size_t len = 0;
    call->is_confirmed = true;
    for (uint32_t i = 0; i < report->count; i++) {
        struct row *row = &report->rows[i];
        row->loss.text = row->text;
        losses[i] = &row->loss;
        call->is_confirmed &= is_in_receipt(call->confirmed, row);
        len += (size_t)snprintf(receipt + len, sizeof receipt - len, "%016" PRIx64 ":%" PRId64 ",",
                                row->identity, row->loss.count);
    }

    call->losses = losses;
    call->loss_count = report->count;
    call->receipt = receipt;
    if (call->change == STI_CHANGE_DELETE_RECORDS &&
        may_describe(report, STI_RESOURCE_TOPIC, call->topic)) {
        call->offsets = plan->topics[0].rule.cuts;
        call->offset_count = (uint32_t)plan->topics[0].rule.n_cuts;
    }
    call->done(call);

    for (uint32_t i = 0; i < report->count; i++) {
        free(report->rows[i].text);
    }
    free(report);
}
