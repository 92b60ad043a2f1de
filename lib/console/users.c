/* users.c -- the queries that list users and ACL rules. The broker checks the right. */
#include "internal.h"

#include <stdlib.h>

#include "lib/base/xalloc.h"

struct listing {
    struct sti_access call;
    struct sti_access_command command;
    const char *find; /* NULL: all */
    json_int_t found;
    json_t *rows;
};

static bool is_found(const struct listing *listing, const char *name)
{
    return listing->find == NULL || strcasestr(name, listing->find) != NULL;
}

static void on_user(void *arg, const char *name, bool superuser)
{
    struct listing *listing = arg;
    if (is_found(listing, name) && listing->found++ < CONSOLE_ROWS_MAX) {
        (void)json_array_append_new(listing->rows,
                                    json_pack("[o,b]", console_text(name), (int)superuser));
    }
}

static void on_acl(void *arg, const struct sti_acl *acl)
{
    struct listing *listing = arg;
    if ((is_found(listing, acl->principal) || is_found(listing, acl->name)) &&
        listing->found++ < CONSOLE_ROWS_MAX) {
        (void)json_array_append_new(
            listing->rows,
            json_pack("[o,s,s,s,o]", console_text(acl->principal), acl->deny ? "deny" : "allow",
                      sti_operation_word(acl->operation), sti_resource_name(acl->resource),
                      console_text(acl->name)));
    }
}

static void on_listed(struct sti_access *call)
{
    struct listing *listing = STI_CONTAINER_OF(call, struct listing, call);
    struct console_query *q = call->user;
    struct sti_err err = call->err;
    int rc = call->status;
    json_t *out = rc != STI_OK
                      ? NULL
                      : json_pack("{s:I,s:O}", "found", listing->found, "rows", listing->rows);

    json_decref(listing->rows);
    free(listing);

    if (rc == STI_OK) {
        console_finish(q, out);
    } else {
        console_fail(q, rc, &err);
    }
}

void console_users(struct console_query *q)
{
    struct listing *listing = xmalloc(sizeof *listing);
    struct sti_err err = {0};

    *listing = (struct listing){.call = {.struct_size = sizeof listing->call,
                                         .request = &q->request,
                                         .command = &listing->command,
                                         .done = on_listed,
                                         .user = q},
                                .command = {.struct_size = sizeof listing->command,
                                            .operation = strcmp(q->what, "users") == 0
                                                             ? STI_ACCESS_LIST_USERS
                                                             : STI_ACCESS_LIST_ACLS,
                                            .user = "",
                                            .password = "",
                                            .visit_user = on_user,
                                            .visit_acl = on_acl,
                                            .arg = listing},
                                .find = console_arg(q, "find"),
                                .rows = json_array()};

    int rc = console_broker(q)->access(q->console->broker.self, &listing->call, &err);
    if (rc != STI_OK) {
        listing->call.status = rc;
        listing->call.err = err;
        on_listed(&listing->call);
    }
}
