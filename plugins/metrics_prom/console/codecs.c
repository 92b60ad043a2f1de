/* codecs.c -- the queries that streamit.serde serves without reading a partition. Their results:
 *
 *     filter    {}, or {"mistake": TEXT, "position": CHARACTER}
 *     outline   as `describe` in streamit/serde.h
 *     encode    {"hex": DIGITS} for the JSON in the query's data
 *
 * A browser logs each failed request. So if a repetition cannot help, the last two have the result
 * {"reason": TEXT}.
 */
#include "internal.h"

#include <stdlib.h>

#include "lib/base/xalloc.h"

int console_serde_check(const struct console_query *q, struct sti_err *err)
{
    if (q->console->serde.vtable == NULL) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "node %d cannot decode or filter records: install the plugin serde",
                           q->console->host->node->node_id);
    }
    return STI_OK;
}

/* ---- filters -------------------------------------------------------------------------------- */

static void on_checked(struct sti_serde_decode *call)
{
    struct console_query *q = call->user;

    if (call->status == STI_OK) {
        console_finish(q, json_object());
    } else if (call->filter_position > 0) {
        console_finish(q, json_pack("{s:o,s:I}", "mistake", console_text(call->err.msg), "position",
                                    (json_int_t)call->filter_position));
    } else {
        console_fail(q, call->status, &call->err);
    }
    free(call);
}

void console_filter(struct console_query *q)
{
    const struct sti_binding *serde = &q->console->serde;
    struct sti_serde_decode *call = xmalloc(sizeof *call);
    *call = (struct sti_serde_decode){.struct_size = sizeof *call,
                                      .request = &q->request,
                                      .topic = console_arg(q, "topic"),
                                      .filter = console_arg(q, "filter"),
                                      .done = on_checked,
                                      .user = q};

    int rc = console_records_check(q, &q->err);
    if (rc == STI_OK) {
        rc = console_topic_check(q, call->topic);
    }
    if (rc == STI_OK) {
        rc = console_serde_check(q, &q->err);
    }
    if (rc == STI_OK) {
        rc = sti_serde_of(serde)->decode(serde->self, call, &q->err);
    }
    if (rc != STI_OK) {
        free(call);
        console_fail(q, rc, &q->err);
    }
}

/* ---- values --------------------------------------------------------------------------------- */

struct encoding {
    struct sti_serde_encode call; /* first */
    struct sti_serde_value value;
    json_t *result;
};

static void on_outline(struct sti_serde_encode *call, uint32_t index, const uint8_t *data,
                       size_t len)
{
    (void)index;
    ((struct encoding *)(void *)call)->result = json_loadb((const char *)data, len, 0, NULL);
}

static void on_encoded(struct sti_serde_encode *call, uint32_t index, const uint8_t *data,
                       size_t len)
{
    (void)index;
    ((struct encoding *)(void *)call)->result =
        len > CONSOLE_RECORD_MAX ? json_pack("{s:s}", "reason", "it is larger than 16 MiB")
                                 : json_pack("{s:o}", "hex", console_hex(data, len));
}

static void on_done(struct sti_serde_encode *call)
{
    struct encoding *work = (struct encoding *)(void *)call;
    struct console_query *q = call->user;

    if (call->status == STI_OK) {
        console_finish(q, work->result);
    } else if (call->status == STI_E_UNAVAILABLE || call->status == STI_E_THROTTLED) {
        console_fail(q, call->status, &call->err);
    } else {
        console_finish(q, json_pack("{s:o}", "reason", console_text(call->err.msg)));
    }
    free(work);
}

static void value_begin(struct console_query *q, const char *topic, bool is_outline)
{
    const struct sti_binding *serde = &q->console->serde;
    struct encoding *work = xcalloc(1, sizeof *work);

    work->value = (struct sti_serde_value){.schema_id = (uint32_t)console_number(q, "id", 0),
                                           .is_key = console_number(q, "key", 0) != 0,
                                           .guid = console_arg(q, "guid"),
                                           .message = console_arg(q, "message"),
                                           .json = (const char *)q->data,
                                           .json_len = q->data_len};
    work->call = (struct sti_serde_encode){.struct_size = sizeof work->call,
                                           .value_count = 1,
                                           .request = &q->request,
                                           .topic = topic,
                                           .values = &work->value,
                                           .visit = is_outline ? on_outline : on_encoded,
                                           .done = on_done,
                                           .user = q};

    int rc = console_schema_check(q, topic);
    if (rc == STI_OK) {
        rc = console_serde_check(q, &q->err);
    }
    if (rc == STI_OK) {
        const struct sti_serde *table = sti_serde_of(serde);
        rc = (is_outline ? table->describe : table->encode)(serde->self, &work->call, &q->err);
    }
    if (rc != STI_OK) {
        free(work);
        console_fail(q, rc, &q->err);
    }
}

void console_outline(struct console_query *q)
{
    if (console_records_check(q, &q->err) == STI_OK) {
        value_begin(q, console_arg(q, "topic"), true);
    } else {
        console_fail(q, q->err.code, &q->err);
    }
}

void console_encode(struct console_query *q)
{
    value_begin(q, console_arg(q, "name"), false);
}
