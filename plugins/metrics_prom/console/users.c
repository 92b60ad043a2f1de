/* users.c -- lists and changes users, ACL rules and quotas. Each query is one command of the broker,
 * which checks the right and writes the audit line. Any node can run it.
 */
#include "internal.h"

#include <math.h>
#include <stdlib.h>

#include "lib/base/topic_rights.h"
#include "lib/base/units.h"
#include "lib/base/xalloc.h"

struct access {
    struct sti_access call; /* first */
    struct sti_access_command command;

    /* of a list */
    const char *find; /* NULL: all */
    json_int_t found;
    json_t *rows; /* NULL for a change */

    /* of a change */
    char *password;
    struct sti_quota quota;
    struct sti_acl *acls;
    const struct sti_acl **acl_pointers;
};

/* ---- the call ------------------------------------------------------------------------------ */

static void on_done(struct sti_access *call)
{
    struct access *access = STI_CONTAINER_OF(call, struct access, call);
    struct console_query *q = call->user;
    struct sti_err err = call->err;
    int rc = call->status;

    json_t *out = NULL;
    if (rc == STI_OK && access->rows != NULL) {
        out = json_pack("{s:I,s:O}", "found", access->found, "rows", access->rows);
    } else if (rc == STI_OK) {
        out = json_pack("{s:o}", "warning", console_text(err.msg));
    }

    if (access->password != NULL) {
        explicit_bzero(access->password, strlen(access->password));
    }
    free(access->password);
    free(access->acls);
    free((void *)access->acl_pointers);
    json_decref(access->rows);
    free(access);

    if (rc == STI_OK) {
        console_finish(q, out);
    } else {
        console_fail(q, rc, &err);
    }
}

static struct access *access_new(struct console_query *q, int operation)
{
    struct access *access = xmalloc(sizeof *access);

    *access = (struct access){.call = {.struct_size = sizeof access->call,
                                       .request = &q->request,
                                       .command = &access->command,
                                       .done = on_done,
                                       .user = q},
                              .command = {.struct_size = sizeof access->command,
                                          .operation = operation,
                                          .user = "",
                                          .password = "",
                                          .arg = access}};
    return access;
}

/* Run the command, unless `rc` is the error in q->err. This ends the query, and frees `access`. */
static void access_run(struct console_query *q, struct access *access, int rc)
{
    if (rc == STI_OK) {
        rc = console_broker(q)->access(q->console->broker.self, &access->call, &q->err);
    }

    if (rc != STI_OK) {
        access->call.status = rc;
        access->call.err = q->err;
        on_done(&access->call);
    }
}

void console_logout(struct console_query *q)
{
    struct access *access = access_new(q, STI_ACCESS_LOGOUT);

    access->command.credentials = &q->from;
    access_run(q, access, STI_OK);
}

/* ---- lists --------------------------------------------------------------------------------- */

/* Count a row if one of its texts matches the search. @return true if it fits into the result */
static bool is_listed(struct access *access, const char *text, const char *other)
{
    bool matches = access->find == NULL || strcasestr(text, access->find) != NULL ||
                   strcasestr(other, access->find) != NULL;
    return matches && access->found++ < CONSOLE_ROWS_MAX;
}

static void on_user(void *arg, const char *name, bool superuser)
{
    struct access *access = arg;
    if (is_listed(access, name, "")) {
        (void)json_array_append_new(access->rows,
                                    json_pack("[o,b]", console_text(name), (int)superuser));
    }
}

static void on_acl(void *arg, const struct sti_acl *acl)
{
    struct access *access = arg;
    if (is_listed(access, acl->principal, acl->name)) {
        (void)json_array_append_new(
            access->rows,
            json_pack("[o,s,s,s,o]", console_text(acl->principal), acl->deny ? "deny" : "allow",
                      sti_operation_word(acl->operation), sti_resource_name(acl->resource),
                      console_text(acl->name)));
    }
}

static void on_quota(void *arg, const struct sti_quota *quota)
{
    struct access *access = arg;
    if (is_listed(access, quota->name, "")) {
        (void)json_array_append_new(
            access->rows,
            json_pack("[o,b,I,I,f,f]", console_text(quota->name), (int)quota->of_client_id,
                      (json_int_t)quota->produce_bytes_per_s, (json_int_t)quota->fetch_bytes_per_s,
                      quota->request_percentage, quota->controller_mutation_rate));
    }
}

void console_users(struct console_query *q)
{
    int operation = STI_ACCESS_LIST_QUOTAS;
    if (strcmp(q->what, "users") == 0) {
        operation = STI_ACCESS_LIST_USERS;
    } else if (strcmp(q->what, "acls") == 0) {
        operation = STI_ACCESS_LIST_ACLS;
    }

    struct access *access = access_new(q, operation);
    access->find = console_arg(q, "find");
    access->rows = json_array();
    access->command.visit_user = on_user;
    access->command.visit_acl = on_acl;
    access->command.visit_quota = on_quota;
    access_run(q, access, STI_OK);
}

static const char *arg_or_empty(const struct console_query *q, const char *name)
{
    const char *text = console_arg(q, name);
    return text != NULL ? text : "";
}

void console_rights(struct console_query *q)
{
    const struct topic_question question = {.principal = arg_or_empty(q, "principal"),
                                            .topic = arg_or_empty(q, "topic"),
                                            .host = arg_or_empty(q, "host")};
    struct topic_right rights[TOPIC_RIGHTS];

    int rc = topic_rights_find(&q->console->broker, &q->request, &question, rights, &q->err);
    if (rc != STI_OK) {
        console_fail(q, rc, &q->err);
        return;
    }

    json_t *rows = json_array();
    for (const struct topic_right *right = rights; right < rights + TOPIC_RIGHTS; right++) {
        (void)json_array_append_new(rows, json_pack("[s,b,o]", sti_operation_word(right->operation),
                                                    (int)right->allowed,
                                                    console_text(right->reason.msg)));
    }
    console_finish(q, json_pack("{s:o}", "rows", rows));
}

/* ---- users --------------------------------------------------------------------------------- */

/* The password is the data of the query, because proxies write addresses into their logs. */
static void password_set(struct console_query *q)
{
    bool replaces = console_number(q, "replace", 0) != 0;
    struct access *access =
        access_new(q, replaces ? STI_ACCESS_REPLACE_USER : STI_ACCESS_CREATE_USER);
    const char *data = q->data_len > 0 ? (const char *)q->data : "";
    int rc = STI_OK;

    access->password = xcheck(strndup(data, q->data_len));
    if (strlen(access->password) != q->data_len) {
        rc = sti_err_set(&q->err, STI_E_INVALID_ARGUMENT, "a password must not have a zero byte");
    }

    access->command.user = console_arg(q, "name");
    access->command.password = access->password;
    access_run(q, access, rc);
}

static void on_maybe_wanted(void *arg, const char *name, bool superuser)
{
    struct access *access = arg;
    (void)superuser;

    access->found += strcmp(name, access->find) == 0;
}

static void on_users_listed(struct sti_access *call)
{
    struct access *access = STI_CONTAINER_OF(call, struct access, call);

    if (call->status == STI_OK && access->found == 0) {
        call->status =
            sti_err_set(&call->err, STI_E_NOT_FOUND, "user %.100s does not exist", access->find);
    }
    if (call->status != STI_OK) {
        on_done(call);
        return;
    }

    console_continue(call->user, password_set);
    free(access);
}

/* A replacement would create a missing user, so the users are listed first. A caller who lacks the
 * right goes straight to the broker's refusal. */
void console_user_create(struct console_query *q)
{
    if (console_number(q, "replace", 0) == 0 ||
        !console_may(q, STI_OP_DESCRIBE, STI_RESOURCE_USER, "")) {
        password_set(q);
        return;
    }

    struct access *access = access_new(q, STI_ACCESS_LIST_USERS);
    access->find = console_arg(q, "name");
    access->command.visit_user = on_maybe_wanted;
    access->call.done = on_users_listed;
    access_run(q, access, STI_OK);
}

void console_user_delete(struct console_query *q)
{
    struct access *access = access_new(q, STI_ACCESS_DELETE_USER);

    access->command.user = console_arg(q, "name");
    access_run(q, access, STI_OK);
}

/* ---- rules --------------------------------------------------------------------------------- */

/* Find the number from 1 to `last` whose word and a comma begin `*text`, and skip these.
 * @return 0 if there is none */
static int32_t word_take(const char **text, const char *(*word_of)(int number), int32_t last)
{
    for (int32_t number = 1; number <= last; number++) {
        size_t len = strlen(word_of(number));
        if (strncmp(*text, word_of(number), len) == 0 && (*text)[len] == ',') {
            *text += len + 1;
            return number;
        }
    }
    return 0;
}

enum { ALLOW = 1, DENY = 2 };

static const char *effect_word(int effect)
{
    return effect == DENY ? "deny" : "allow";
}

/* Parse "allow,read,topic,orders". The rule points into `text`. @return false if it is malformed */
static bool rule_parse(const char *text, const char *principal, struct sti_acl *out)
{
    int32_t effect = word_take(&text, effect_word, DENY);
    int32_t operation = word_take(&text, sti_operation_word, STI_OP_IDEMPOTENT_WRITE);
    int32_t resource = word_take(&text, sti_resource_name, STI_RESOURCE_TRANSACTIONAL_ID);

    *out = (struct sti_acl){.struct_size = sizeof *out,
                            .resource = resource,
                            .principal = principal,
                            .name = text,
                            .operation = operation,
                            .deny = effect == DENY};
    return effect != 0 && operation != 0 && resource != 0;
}

/* Each argument besides the principal in `name` is a rule. All of them take effect, or none. */
void console_rules_change(struct console_query *q)
{
    bool adds = strcmp(q->what, "acl_add") == 0;
    struct access *access = access_new(q, adds ? STI_ACCESS_ADD_ACLS : STI_ACCESS_REMOVE_ACLS);
    size_t room = json_object_size(q->args);
    int rc = STI_OK;

    access->acls = xcalloc(room, sizeof *access->acls);
    access->acl_pointers = (const struct sti_acl **)xcalloc(room, sizeof(void *));
    access->command.acls = access->acl_pointers;

    const char *key;
    json_t *value;
    json_object_foreach(q->args, key, value)
    {
        if (strcmp(key, "name") == 0) {
            continue;
        }

        struct sti_acl *acl = &access->acls[access->command.acl_count];
        access->acl_pointers[access->command.acl_count++] = acl;
        if (!rule_parse(json_string_value(value), console_arg(q, "name"), acl)) {
            rc = sti_err_set(&q->err, STI_E_INVALID_ARGUMENT,
                             "%.80s: expected a rule such as allow,read,topic,orders", key);
        }
    }

    access_run(q, access, rc);
}

/* ---- quotas -------------------------------------------------------------------------------- */

/* Read a rate. Without the argument the stored rate stays, and 0 removes it. Errors are in q->err. */
static bool bytes_read(struct console_query *q, const char *name, int64_t *out)
{
    const char *text = console_arg(q, name);

    *out = STI_QUOTA_KEEP;
    if (text == NULL || (units_parse("bytes", text, out) && *out >= 0 && *out < INT64_MAX)) {
        return true;
    }

    (void)sti_err_set(&q->err, STI_E_INVALID_ARGUMENT,
                      "%s: expected bytes per second, such as 500k or 10M", name);
    return false;
}

/* As bytes_read, for a rate that may have a fraction. */
static bool fraction_read(struct console_query *q, const char *name, double *out)
{
    const char *text = console_arg(q, name);
    char *end;

    *out = text == NULL ? STI_QUOTA_KEEP : strtod(text, &end);
    if (text == NULL || (end != text && *end == '\0' && isfinite(*out) && *out >= 0)) {
        return true;
    }

    (void)sti_err_set(&q->err, STI_E_INVALID_ARGUMENT, "%s: expected a number such as 0.5 or 20",
                      name);
    return false;
}

void console_quota_set(struct console_query *q)
{
    struct access *access = access_new(q, STI_ACCESS_SET_QUOTA);
    struct sti_quota *quota = &access->quota;

    *quota = (struct sti_quota){.struct_size = sizeof *quota,
                                .of_client_id = console_number(q, "of_client_id", 0) != 0,
                                .name = console_arg(q, "name")};
    access->command.quota = quota;

    bool is_valid = bytes_read(q, "producer_byte_rate", &quota->produce_bytes_per_s) &&
                    bytes_read(q, "consumer_byte_rate", &quota->fetch_bytes_per_s) &&
                    fraction_read(q, "request_percentage", &quota->request_percentage) &&
                    fraction_read(q, "controller_mutation_rate", &quota->controller_mutation_rate);
    access_run(q, access, is_valid ? STI_OK : STI_E_INVALID_ARGUMENT);
}
