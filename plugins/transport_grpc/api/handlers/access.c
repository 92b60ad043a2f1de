/* access.c -- Login, and the calls about users, ACL rules and quotas. */
#include <math.h>
#include <string.h>

#include "rpc.h"
#include "streamit/v1/streamit.pb-c.h"

/* Finish a call that the broker has refused. */
static void refuse(struct rpc_call *rpc, int code, const struct sti_err *err)
{
    rpc_finish(rpc, code, err);
    rpc_unref(rpc);
}

/* ---- Login ---- */

static void on_login(struct sti_login *call)
{
    struct rpc_call *rpc = call->user;
    Streamit__V1__LoginResponse response = STREAMIT__V1__LOGIN_RESPONSE__INIT;

    explicit_bzero((void *)(uintptr_t)rpc->credentials.secret, rpc->credentials.secret_len);
    if (call->status != STI_OK) {
        refuse(rpc, call->status, &call->err);
        return;
    }

    response.token = call->token.text;
    response.principal = call->token.principal;
    response.expires_in_ms = call->token.expires_in_ms;
    rpc_respond(rpc, &response.base);
    rpc_unref(rpc);
}

void rpc_login_handle(struct rpc_call *rpc)
{
    struct sti_err err = {0};
    const Streamit__V1__LoginRequest *request =
        rpc_unpack(rpc, &streamit__v1__login_request__descriptor);
    if (request == NULL) {
        rpc_unref(rpc);
        return;
    }

    struct sti_login *call = net_arena_alloc(&rpc->arena, 1, sizeof *call);
    int rc = STI_E_NO_MEMORY;
    rpc->credentials.mechanism = "plain";
    rpc->credentials.identity = request->user;
    rpc->credentials.secret = request->password;
    rpc->credentials.secret_len = (uint32_t)strlen(request->password);

    if (call != NULL) {
        *call = (struct sti_login){.struct_size = sizeof *call,
                                   .request = &rpc->request,
                                   .credentials = &rpc->credentials,
                                   .done = on_login,
                                   .user = rpc};
        rc = rpc_broker(rpc->api)->login(rpc->api->broker.self, call, &err);
    }

    if (rc != STI_OK) {
        refuse(rpc, rc, &err);
    }
}

/* ---- users, rules and quotas ---- */

struct access {
    struct sti_access call; /* first */
    struct sti_access_command command;
    struct sti_quota quota;
    struct rpc_call *rpc;
    struct rpc_list list;
};

static void on_user(void *arg, const char *name, bool superuser)
{
    Streamit__V1__User *row = rpc_list_add(arg, sizeof *row);
    if (row != NULL) {
        streamit__v1__user__init(row);
        row->name = rpc_list_text(arg, name);
        row->superuser = superuser;
    }
}

static void on_acl(void *arg, const struct sti_acl *acl)
{
    Streamit__V1__Acl *row = rpc_list_add(arg, sizeof *row);
    if (row != NULL) {
        streamit__v1__acl__init(row);
        row->principal = rpc_list_text(arg, acl->principal);
        row->resource = (Streamit__V1__AclResource)acl->resource;
        row->name = rpc_list_text(arg, acl->name);
        row->operation = (Streamit__V1__AclOperation)acl->operation;
        row->deny = acl->deny;
    }
}

static void on_quota(void *arg, const struct sti_quota *quota)
{
    Streamit__V1__Quota *row = rpc_list_add(arg, sizeof *row);
    if (row != NULL) {
        streamit__v1__quota__init(row);
        row->name = rpc_list_text(arg, quota->name);
        row->of_client_id = quota->of_client_id;
        row->producer_byte_rate = (double)quota->produce_bytes_per_s;
        row->consumer_byte_rate = (double)quota->fetch_bytes_per_s;

        if (quota->struct_size >= sizeof *quota) {
            row->request_percentage = quota->request_percentage;
            row->controller_mutation_rate = quota->controller_mutation_rate;
        }
    }
}

static void on_done(struct sti_access *call)
{
    struct access *access = (struct access *)(void *)call;
    Streamit__V1__AccessResponse response = STREAMIT__V1__ACCESS_RESPONSE__INIT;

    if (call->status != STI_OK || access->list.no_memory) {
        refuse(access->rpc, access->list.no_memory ? STI_E_NO_MEMORY : call->status, &call->err);
        return;
    }

    if (access->command.operation == STI_ACCESS_LIST_USERS) {
        response.users = (Streamit__V1__User **)access->list.rows;
        response.n_users = access->list.count;
    } else if (access->command.operation == STI_ACCESS_LIST_QUOTAS) {
        response.quotas = (Streamit__V1__Quota **)access->list.rows;
        response.n_quotas = access->list.count;
    } else {
        response.acls = (Streamit__V1__Acl **)access->list.rows;
        response.n_acls = access->list.count;
    }

    rpc_respond(access->rpc, &response.base);
    rpc_unref(access->rpc);
}

/* Convert the rules of a request. @return false if memory has run out */
static bool acls_read(struct net_arena *arena, const Streamit__V1__AclsRequest *request,
                      struct sti_access_command *command)
{
    struct sti_acl *acls = net_arena_alloc(arena, request->n_acls + 1, sizeof *acls);
    const struct sti_acl **rows =
        (const struct sti_acl **)net_arena_alloc(arena, request->n_acls + 1, sizeof(void *));
    for (size_t i = 0; acls != NULL && rows != NULL && i < request->n_acls; i++) {
        const Streamit__V1__Acl *from = request->acls[i];
        acls[i] = (struct sti_acl){.struct_size = sizeof acls[i],
                                   .resource = (int32_t)from->resource,
                                   .principal = from->principal,
                                   .name = from->name,
                                   .operation = (int32_t)from->operation,
                                   .deny = from->deny};
        rows[command->acl_count++] = &acls[i];
    }

    command->acls = rows;
    return command->acl_count == request->n_acls;
}

static int64_t whole_part(double rate)
{
    return rate < 0x1p63 ? (int64_t)rate : INT64_MAX;
}

/* Convert the change of a quota. @return STI_OK, STI_E_INVALID_ARGUMENT */
static int quota_read(const Streamit__V1__Quota *from, struct sti_quota *out, struct sti_err *err)
{
    static const char *const keys[] = {"producer_byte_rate", "consumer_byte_rate",
                                       "request_percentage", "controller_mutation_rate"};
    double rates[] = {from->producer_byte_rate, from->consumer_byte_rate, from->request_percentage,
                      from->controller_mutation_rate};
    const char *colon = strchr(from->name, ':');
    bool removes_only = true;

    for (size_t i = 0; i < sizeof rates / sizeof rates[0]; i++) {
        bool whole = i < 2;
        if (!isfinite(rates[i]) || (rates[i] < 0 && islessgreater(rates[i], -1.0)) ||
            (whole && (double)whole_part(rates[i]) < rates[i])) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%s must be a positive %snumber, 0 to keep it, or -1 to remove it",
                               keys[i], whole ? "whole " : "");
        }

        removes_only = removes_only && rates[i] <= 0;
        rates[i] = rates[i] > 0 ? rates[i] : rates[i] < 0 ? 0 : STI_QUOTA_KEEP;
    }

    if (!removes_only && !from->of_client_id && strcmp(from->name, "*") != 0 &&
        (colon == NULL || colon[1] == '\0' || strcmp(colon, ":*") == 0)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "principal \"%.100s\" matches nobody: write User:NAME, Cert:NAME or *",
                           from->name);
    }

    *out = (struct sti_quota){.struct_size = sizeof *out,
                              .of_client_id = from->of_client_id,
                              .name = from->name,
                              .produce_bytes_per_s = whole_part(rates[0]),
                              .fetch_bytes_per_s = whole_part(rates[1]),
                              .request_percentage = rates[2],
                              .controller_mutation_rate = rates[3]};
    return STI_OK;
}

/* Convert a request to a command for the broker.
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_NO_MEMORY */
static int command_read(struct access *access, int operation, const void *request,
                        struct sti_err *err)
{
    struct sti_access_command *command = &access->command;
    *command = (struct sti_access_command){.struct_size = sizeof *command,
                                           .operation = operation,
                                           .user = "",
                                           .password = "",
                                           .visit_user = on_user,
                                           .visit_acl = on_acl,
                                           .visit_quota = on_quota,
                                           .arg = &access->list};
    if (operation == STI_ACCESS_CREATE_USER) {
        const Streamit__V1__CreateUserRequest *create = request;
        command->operation = create->replace ? STI_ACCESS_REPLACE_USER : operation;
        command->user = create->name;
        command->password = create->password;
    } else if (operation == STI_ACCESS_DELETE_USER) {
        command->user = ((const Streamit__V1__DeleteUserRequest *)request)->name;
    } else if (operation == STI_ACCESS_ADD_ACLS || operation == STI_ACCESS_REMOVE_ACLS) {
        return acls_read(&access->rpc->arena, request, command) ? STI_OK : STI_E_NO_MEMORY;
    } else if (operation == STI_ACCESS_SET_QUOTA) {
        command->quota = &access->quota;
        return quota_read(request, &access->quota, err);
    }

    return STI_OK;
}

void rpc_access_handle(struct rpc_call *rpc)
{
    static const ProtobufCMessageDescriptor *const types[] = {
        [STI_ACCESS_CREATE_USER] = &streamit__v1__create_user_request__descriptor,
        [STI_ACCESS_DELETE_USER] = &streamit__v1__delete_user_request__descriptor,
        [STI_ACCESS_LIST_USERS] = &streamit__v1__list_users_request__descriptor,
        [STI_ACCESS_ADD_ACLS] = &streamit__v1__acls_request__descriptor,
        [STI_ACCESS_REMOVE_ACLS] = &streamit__v1__acls_request__descriptor,
        [STI_ACCESS_LIST_ACLS] = &streamit__v1__list_acls_request__descriptor,
        [STI_ACCESS_SET_QUOTA] = &streamit__v1__quota__descriptor,
        [STI_ACCESS_LIST_QUOTAS] = &streamit__v1__list_quotas_request__descriptor};
    struct sti_err err = {0};

    const void *request = rpc_unpack(rpc, types[rpc->method->access]);
    if (request == NULL) {
        rpc_unref(rpc);
        return;
    }

    struct access *access = net_arena_alloc(&rpc->arena, 1, sizeof *access);
    int rc = STI_E_NO_MEMORY;

    if (access != NULL) {
        access->rpc = rpc;
        access->list.arena = &rpc->arena;
        access->call = (struct sti_access){.struct_size = sizeof access->call,
                                           .request = &rpc->request,
                                           .command = &access->command,
                                           .done = on_done};

        rc = command_read(access, rpc->method->access, request, &err);
        if (rc == STI_OK) {
            rc = rpc_broker(rpc->api)->access(rpc->api->broker.self, &access->call, &err);
        }
    }

    if (rc != STI_OK) {
        refuse(rpc, rc, &err);
    }
}
