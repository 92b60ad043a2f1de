/* actions.c -- the queries that change something. Each is one ordinary call of the broker, which
 * checks the permission and the quota, and writes the audit line.
 *
 * A query ignores an argument that it does not understand. An action refuses it, because a default
 * in its place could change more than the caller has asked for.
 *
 * The node that receives the HTTP request decides whether actions are allowed. A leader or a
 * coordinator trusts that decision, as it trusts the principal.
 */
#include "internal.h"

#include <fnmatch.h>
#include <stdcountof.h>
#include <stdlib.h>

#include "lib/base/assert.h"
#include "lib/base/xalloc.h"

#define SET_PREFIX   "set."
#define RESET_PREFIX "reset."

/* Forward the action if another node leads the partition or coordinates the group. If that node is
 * not known, the local call gives the exact error.
 * @return true if it was forwarded */
static bool forward_to_owner(struct console_query *q, int kind, const char *name, int32_t index)
{
    struct sti_location location = {.struct_size = sizeof location,
                                    .kind = kind,
                                    .request = &q->request,
                                    .name = name,
                                    .index = index};
    if (console_is_forwarded(q)) {
        return false;
    }

    int rc = console_broker(q)->locate(q->console->broker.self, &location);
    if (rc != STI_OK || location.node_id == q->console->host->node->node_id) {
        return false;
    }

    q->node_id = location.node_id;
    console_forward(q);
    return true;
}

/* ---- topics -------------------------------------------------------------------------------- */

struct topic_work {
    struct sti_topic_change call; /* first */
    const struct sti_config_entry **config;
};

/* Collect the settings among the arguments. The caller frees the result. */
static const struct sti_config_entry **config_of(const struct console_query *q, uint32_t *count)
{
    size_t room = json_object_size(q->args) + 1;
    const struct sti_config_entry **config =
        xcalloc(room, sizeof(void *) + sizeof(struct sti_config_entry));
    struct sti_config_entry *entries = (void *)(config + room);

    const char *key;
    json_t *value;
    json_object_foreach(q->args, key, value)
    {
        struct sti_config_entry *entry = &entries[*count];
        if (strncmp(key, SET_PREFIX, strlen(SET_PREFIX)) == 0) {
            *entry = (struct sti_config_entry){key + strlen(SET_PREFIX), json_string_value(value)};
            config[(*count)++] = entry;
        } else if (strncmp(key, RESET_PREFIX, strlen(RESET_PREFIX)) == 0) {
            *entry = (struct sti_config_entry){key + strlen(RESET_PREFIX), NULL};
            config[(*count)++] = entry;
        }
    }
    return config;
}

static void on_topic_changed(struct sti_topic_change *call)
{
    struct topic_work *work = (struct topic_work *)(void *)call;

    if (call->status == STI_OK) {
        console_finish(call->user, json_object());
    } else {
        console_fail(call->user, call->status, &call->err);
    }
    free((void *)work->config);
    free(work);
}

static void topic_change(struct console_query *q,
                         int (*change)(void *, struct sti_topic_change *, struct sti_err *))
{
    struct topic_work *work = xcalloc(1, sizeof *work);
    uint32_t count = 0;
    work->config = config_of(q, &count);

    bool is_preview = console_number(q, "preview", 0) != 0;
    work->call =
        (struct sti_topic_change){.struct_size = sizeof work->call,
                                  .partitions = (int32_t)console_number(q, "partitions", -1),
                                  .replication = (int32_t)console_number(q, "replication", -1),
                                  .request = &q->request,
                                  .name = console_arg(q, "name"),
                                  .config = work->config,
                                  .config_count = count,
                                  .flags = is_preview ? STI_TOPIC_VALIDATE_ONLY : 0,
                                  .timeout_ms = CONSOLE_ACTION_MS,
                                  .done = on_topic_changed,
                                  .user = q};

    int rc = change(q->console->broker.self, &work->call, &q->err);
    if (rc != STI_OK) {
        work->call.status = rc;
        work->call.err = q->err;
        on_topic_changed(&work->call);
    }
}

static void topic_create(struct console_query *q)
{
    topic_change(q, console_broker(q)->create_topic);
}

static void topic_alter(struct console_query *q)
{
    topic_change(q, console_broker(q)->alter_topic);
}

static void topic_delete(struct console_query *q)
{
    topic_change(q, console_broker(q)->delete_topic);
}

struct purge_work {
    struct sti_list_offsets call; /* first */
    struct sti_list_offsets_row row, *rows[1];
};

static void on_purged(struct sti_list_offsets *call)
{
    const struct sti_list_offsets_row *row = call->rows[0];

    if (row->status == STI_OK) {
        console_finish(call->user, json_pack("{s:I}", "start", (json_int_t)row->offset));
    } else {
        console_fail(call->user, row->status, &row->err);
    }
    free(call);
}

static void topic_purge(struct console_query *q)
{
    const char *topic = console_arg(q, "name");
    int32_t partition = (int32_t)console_number(q, "partition", 0);
    if (forward_to_owner(q, STI_LOCATE_PARTITION, topic, partition)) {
        return;
    }

    struct purge_work *work = xcalloc(1, sizeof *work);
    work->rows[0] = &work->row;
    work->row = (struct sti_list_offsets_row){.struct_size = sizeof work->row,
                                              .partition = partition,
                                              .topic = topic,
                                              .known_epoch = -1,
                                              .offset = console_number(q, "before", 0)};
    work->call = (struct sti_list_offsets){.struct_size = sizeof work->call,
                                           .row_count = 1,
                                           .request = &q->request,
                                           .rows = work->rows,
                                           .done = on_purged,
                                           .user = q};

    int rc = console_broker(q)->delete_records(q->console->broker.self, &work->call, &q->err);
    if (rc != STI_OK) {
        free(work);
        console_fail(q, rc, &q->err);
    }
}

/* ---- groups -------------------------------------------------------------------------------- */

enum { RESET_TOPICS_MAX = 32 }; /* the longest names still fit into an HTTP request */

struct group_change {
    struct sti_group_call call; /* first */
    struct sti_group_row topics[RESET_TOPICS_MAX], *rows[RESET_TOPICS_MAX];
    char names[];
};

/* The result of a reset: rows [topic, partition, new offset]. */
static json_t *offsets_of(const struct sti_group_info *group)
{
    json_t *rows = json_array();

    for (uint32_t i = 0; i < group->row_count && i < CONSOLE_ROWS_MAX; i++) {
        const struct sti_group_row *row = group->rows[i];
        (void)json_array_append_new(rows, json_pack("[o,i,I]", console_text(row->topic),
                                                    row->partition, (json_int_t)row->offset));
    }
    return json_pack("{s:i,s:o}", "count", (int)group->row_count, "partitions", rows);
}

static void on_group_changed(struct sti_group_call *call)
{
    if (call->status != STI_OK) {
        console_fail(call->user, call->status, &call->err);
    } else if (call->group_count > 0) {
        console_finish(call->user, offsets_of(call->groups[0]));
    } else {
        console_finish(call->user, json_object());
    }
    free(call);
}

/* Read the arguments `to` and `at`. Errors are in q->err. */
static int position_of(struct console_query *q, struct sti_group_start *out)
{
    const char *to = console_arg(q, "to");
    int64_t at = console_number(q, "at", -1);

    if (strcmp(to, "beginning") == 0) {
        *out = (struct sti_group_start){STI_OFFSET_EARLIEST, -1};
    } else if (strcmp(to, "end") == 0) {
        *out = (struct sti_group_start){STI_OFFSET_LATEST, -1};
    } else if (strcmp(to, "time") == 0 && at >= 0) {
        *out = (struct sti_group_start){at, -1};
    } else if (strcmp(to, "offset") == 0 && at >= 0) {
        *out = (struct sti_group_start){STI_OFFSET_LATEST, at};
    } else {
        return sti_err_set(&q->err, STI_E_INVALID_ARGUMENT,
                           "to: expected beginning or end, or time or offset with `at`");
    }
    return STI_OK;
}

/* Fill in the topics and the target of a reset. Errors are in q->err. */
static int reset_prepare(struct console_query *q, struct group_change *work)
{
    struct sti_group_call *call = &work->call;

    if (position_of(q, &call->start) != STI_OK) {
        return q->err.code;
    }

    for (char *rest = work->names; rest != NULL; call->row_count++) {
        if (call->row_count == RESET_TOPICS_MAX) {
            return sti_err_set(&q->err, STI_E_INVALID_ARGUMENT, "topics: more than %d",
                               RESET_TOPICS_MAX);
        }

        struct sti_group_row *row = &work->topics[call->row_count];
        *row = (struct sti_group_row){.struct_size = sizeof *row,
                                      .partition = (int32_t)console_number(q, "partition", -1),
                                      .topic = strsep(&rest, ",")};
        work->rows[call->row_count] = row;
    }

    call->flags = console_number(q, "preview", 0) != 0 ? STI_GROUP_VALIDATE_ONLY : 0;
    return STI_OK;
}

static void group_change(struct console_query *q, int operation, const char *topics)
{
    const char *group = console_arg(q, "name");
    if (forward_to_owner(q, STI_LOCATE_GROUP, group, 0)) {
        return;
    }

    struct group_change *work = xcalloc(1, sizeof *work + strlen(topics) + 1);
    memcpy(work->names, topics, strlen(topics) + 1);
    work->call = (struct sti_group_call){.struct_size = sizeof work->call,
                                         .operation = operation,
                                         .request = &q->request,
                                         .group = group,
                                         .member_id = "",
                                         .rows = work->rows,
                                         .done = on_group_changed,
                                         .user = q};

    int rc = operation == STI_GROUP_RESET ? reset_prepare(q, work) : STI_OK;
    if (rc == STI_OK) {
        rc = console_broker(q)->group_call(q->console->broker.self, &work->call, &q->err);
    }
    if (rc != STI_OK) {
        free(work);
        console_fail(q, rc, &q->err);
    }
}

static void group_reset(struct console_query *q)
{
    group_change(q, STI_GROUP_RESET, console_arg(q, "topics"));
}

static void group_delete(struct console_query *q)
{
    group_change(q, STI_GROUP_DELETE, "");
}

/* ---- what a change would lose -------------------------------------------------------------- */

static void preview_free(struct sti_preview *call)
{
    free((void *)(uintptr_t)call->config);
    free(call);
}

static void on_previewed(struct sti_preview *call)
{
    if (call->status != STI_OK) {
        console_fail(call->user, call->status, &call->err);
        preview_free(call);
        return;
    }

    json_t *rows = json_array();
    for (uint32_t i = 0; i < call->loss_count; i++) {
        const struct sti_loss *loss = call->losses[i];
        (void)json_array_append_new(
            rows, json_pack("{s:o,s:I,s:b}", "text", console_text(loss->text), "count",
                            (json_int_t)loss->count, "stated", (int)loss->is_stated));
    }

    console_finish(call->user, json_pack("{s:o,s:s,s:b}", "losses", rows, "receipt", call->receipt,
                                         "is_confirmed", (int)call->is_confirmed));
    preview_free(call);
}

static const char *text_of(struct console_query *q, const char *name)
{
    const char *text = console_arg(q, name);
    return text == NULL ? "" : text;
}

/* The argument `of` is the action in question, and `name` is its topic or group. */
static void losses(struct console_query *q)
{
    static const char *const changes[] = {[STI_CHANGE_ALTER_TOPIC] = "topic_alter",
                                          [STI_CHANGE_DELETE_TOPIC] = "topic_delete",
                                          [STI_CHANGE_DELETE_RECORDS] = "topic_purge",
                                          [STI_CHANGE_DELETE_GROUP] = "group_delete",
                                          [STI_CHANGE_RESET_OFFSETS] = "group_reset"};
    int32_t change = STI_CHANGE_RESET_OFFSETS;
    while (change > 0 && strcmp(changes[change], console_arg(q, "of")) != 0) {
        change--;
    }

    bool of_group = change == STI_CHANGE_DELETE_GROUP || change == STI_CHANGE_RESET_OFFSETS;
    struct sti_preview *call = xmalloc(sizeof *call);
    *call = (struct sti_preview){.struct_size = sizeof *call,
                                 .change = change,
                                 .request = &q->request,
                                 .topic = text_of(q, of_group ? "topic" : "name"),
                                 .group = of_group ? console_arg(q, "name") : "",
                                 .partitions = (int32_t)console_number(q, "partitions", -1),
                                 .partition = (int32_t)console_number(q, "partition", -1),
                                 .to = {STI_OFFSET_LATEST, -1},
                                 .confirmed = text_of(q, "confirmed"),
                                 .done = on_previewed,
                                 .user = q};
    call->config = config_of(q, &call->config_count);

    int rc = console_arg(q, "to") == NULL ? STI_OK : position_of(q, &call->to);
    if (rc == STI_OK) {
        rc = console_broker(q)->preview(q->console->broker.self, call, &q->err);
    }
    if (rc != STI_OK) {
        preview_free(call);
        console_fail(q, rc, &q->err);
    }
}

/* ---- the table, and the checks that all actions share --------------------------------------- */

enum { OPTIONAL, REQUIRED };
enum { TEXT = 0, ARGUMENTS_MAX = 10 };

struct argument {
    const char *name; /* or a pattern */
    int presence;
    int64_t max; /* of a number, which is never negative; or TEXT */
};

static const struct action {
    const char *what, *resource;
    void (*run)(struct console_query *q);
    struct argument arguments[ARGUMENTS_MAX + 1]; /* the last has no name */
} actions[] = {
    {"produce",
     "topic",
     console_produce,
     {{"name", REQUIRED, TEXT},
      {"partition", OPTIONAL, INT32_MAX},
      {"key_len", OPTIONAL, CONSOLE_RECORD_MAX},
      {"value_len", OPTIONAL, CONSOLE_RECORD_MAX}}},
    {"encode",
     "topic",
     console_encode,
     {{"name", REQUIRED, TEXT},
      {"id", REQUIRED, INT32_MAX},
      {"guid", OPTIONAL, TEXT},
      {"message", OPTIONAL, TEXT},
      {"key", OPTIONAL, 1}}},
    {"topic_create",
     "topic",
     topic_create,
     {{"name", REQUIRED, TEXT},
      {"partitions", OPTIONAL, INT32_MAX},
      {"replication", OPTIONAL, INT32_MAX},
      {SET_PREFIX "*", OPTIONAL, TEXT}}},
    {"topic_alter",
     "topic",
     topic_alter,
     {{"name", REQUIRED, TEXT},
      {"partitions", OPTIONAL, INT32_MAX},
      {"preview", OPTIONAL, 1},
      {SET_PREFIX "*", OPTIONAL, TEXT},
      {RESET_PREFIX "*", OPTIONAL, TEXT}}},
    {"topic_purge",
     "topic",
     topic_purge,
     {{"name", REQUIRED, TEXT},
      {"confirm", REQUIRED, TEXT},
      {"partition", REQUIRED, INT32_MAX},
      {"before", REQUIRED, INT64_MAX}}},
    {"topic_delete",
     "topic",
     topic_delete,
     {{"name", REQUIRED, TEXT}, {"confirm", REQUIRED, TEXT}}},
    {"group_reset",
     "group",
     group_reset,
     {{"name", REQUIRED, TEXT},
      {"topics", REQUIRED, TEXT},
      {"partition", OPTIONAL, INT32_MAX},
      {"to", REQUIRED, TEXT},
      {"at", OPTIONAL, INT64_MAX},
      {"preview", OPTIONAL, 1}}},
    {"group_delete",
     "group",
     group_delete,
     {{"name", REQUIRED, TEXT}, {"confirm", REQUIRED, TEXT}}},
    {"losses",
     "topic",
     losses,
     {{"name", REQUIRED, TEXT},
      {"of", REQUIRED, TEXT},
      {"confirmed", OPTIONAL, TEXT},
      {"topic", OPTIONAL, TEXT},
      {"partitions", OPTIONAL, INT32_MAX},
      {"partition", OPTIONAL, INT32_MAX},
      {"to", OPTIONAL, TEXT},
      {"at", OPTIONAL, INT64_MAX},
      {SET_PREFIX "*", OPTIONAL, TEXT},
      {RESET_PREFIX "*", OPTIONAL, TEXT}}},
    {"user_create",
     "user",
     console_user_create,
     {{"name", REQUIRED, TEXT}, {"replace", OPTIONAL, 1}}},
    {"user_delete",
     "user",
     console_user_delete,
     {{"name", REQUIRED, TEXT}, {"confirm", REQUIRED, TEXT}}},
    {"acl_add",
     "acl",
     console_rules_change,
     {{"name", REQUIRED, TEXT}, {"rule.*", OPTIONAL, TEXT}}},
    {"acl_remove",
     "acl",
     console_rules_change,
     {{"name", REQUIRED, TEXT}, {"rule.*", OPTIONAL, TEXT}}},
    {"quota_set",
     "cluster",
     console_quota_set,
     {{"name", REQUIRED, TEXT},
      {"of_client_id", OPTIONAL, 1},
      {"producer_byte_rate", OPTIONAL, TEXT},
      {"consumer_byte_rate", OPTIONAL, TEXT},
      {"request_percentage", OPTIONAL, TEXT},
      {"controller_mutation_rate", OPTIONAL, TEXT}}},
};

static const struct action *action_find(const char *what)
{
    for (size_t i = 0; i < countof(actions); i++) {
        if (strcmp(actions[i].what, what) == 0) {
            return &actions[i];
        }
    }
    return NULL;
}

bool console_is_action(const char *what)
{
    return action_find(what) != NULL;
}

static int argument_check(struct console_query *q, const struct action *action, const char *name)
{
    const struct argument *known = action->arguments;
    while (known->name != NULL && fnmatch(known->name, name, 0) != 0) {
        known++;
    }
    if (known->name == NULL) {
        return sti_err_set(&q->err, STI_E_INVALID_ARGUMENT, "%.80s: unknown argument", name);
    }

    if (console_arg(q, name) == NULL) {
        return sti_err_set(&q->err, STI_E_INVALID_ARGUMENT,
                           "%.80s: expected UTF-8 without a zero byte", name);
    }

    int64_t number = console_number(q, name, -1);
    if (known->max != TEXT && (number < 0 || number > known->max)) {
        return sti_err_set(&q->err, STI_E_INVALID_ARGUMENT, "%s: expected a number from 0 to %lld",
                           name, (long long)known->max);
    }
    return STI_OK;
}

/* Errors are in q->err. */
static int action_check(struct console_query *q, const struct action *action)
{
    const char *name = console_arg(q, "name");

    if (!q->may_act) {
        return sti_err_set(&q->err, STI_E_INVALID_ARGUMENT, "an action needs the method POST");
    }
    if (!q->local && console_is_anonymous(q)) {
        (void)sti_err_set(&q->err, STI_E_PERMISSION_DENIED,
                          q->console->auth
                              ? "log in to make changes"
                              : "without authentication, only clients on the node's own machine "
                                "can make changes: use a tunnel, or see the option remote_records "
                                "of metrics_prom");
        return console_refused(q, action->what, action->resource, name, &q->err);
    }

    const char *key;
    json_t *value;
    json_object_foreach(q->args, key, value)
    {
        if (argument_check(q, action, key) != STI_OK) {
            return q->err.code;
        }
    }

    for (const struct argument *known = action->arguments; known->name != NULL; known++) {
        const char *text = console_arg(q, known->name);
        if (known->presence == REQUIRED && (text == NULL || text[0] == '\0')) {
            return sti_err_set(&q->err, STI_E_INVALID_ARGUMENT, "%s: missing", known->name);
        }
    }

    const char *confirm = console_arg(q, "confirm");
    if (confirm != NULL && strcmp(confirm, name) != 0) {
        return sti_err_set(&q->err, STI_E_INVALID_ARGUMENT, "confirm: expected the name of the %s",
                           action->resource);
    }
    return STI_OK;
}

void console_act(struct console_query *q)
{
    const struct action *action = action_find(q->what);
    STI_ASSERT(action != NULL);

    q->request.deadline_us = sti_now_us(q->console->host) + (uint64_t)CONSOLE_ACTION_MS * 1000;
    int rc = console_is_gone(q) ? STI_E_CANCELLED : action_check(q, action);
    if (rc == STI_OK) {
        action->run(q);
    } else {
        console_fail(q, rc, &q->err);
    }
}
