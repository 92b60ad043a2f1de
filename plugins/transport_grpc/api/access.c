/* access.c -- Login, and the calls about users and ACL rules. */
#include <string.h>

#include "rpc.h"
#include "streamit/v1/streamit.pb-c.h"

/* Finish a call that the broker has refused. */
static void refuse(struct gsv_rpc *rpc, int code, const struct sti_err *err)
{
    gsv_rpc_finish(rpc, code, err);
    gsv_rpc_unref(rpc);
}

/* ---- Login ---- */

static void on_login(struct sti_login *call)
{
    struct gsv_rpc *rpc = call->user;
    Streamit__V1__LoginResponse response = STREAMIT__V1__LOGIN_RESPONSE__INIT;
    explicit_bzero((void *)(uintptr_t)rpc->credentials.secret, rpc->credentials.secret_len);
    if (call->status != STI_OK) {
        refuse(rpc, call->status, &call->err);
        return;
    }
    response.token = call->token.text;
    response.principal = call->token.principal;
    response.expires_in_ms = call->token.expires_in_ms;
    gsv_rpc_reply(rpc, &response.base);
    gsv_rpc_unref(rpc);
}

void gsv_login_handle(struct gsv_rpc *rpc)
{
    struct sti_err err = {0};
    const Streamit__V1__LoginRequest *request =
        gsv_rpc_unpack(rpc, &streamit__v1__login_request__descriptor);
    if (request == NULL) {
        gsv_rpc_unref(rpc);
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
        rc = gsv_broker(rpc->gsv)->login(rpc->gsv->broker.self, call, &err);
    }
    if (rc != STI_OK) {
        refuse(rpc, rc, &err);
    }
}

/* ---- users and rules ---- */

struct access {
    struct sti_access call; /* first */
    struct sti_access_command command;
    struct gsv_rpc *rpc;
    struct gsv_list list;
};

static void on_user(void *arg, const char *name, bool superuser)
{
    Streamit__V1__User *row = gsv_list_add(arg, sizeof *row);
    if (row != NULL) {
        streamit__v1__user__init(row);
        row->name = gsv_list_text(arg, name);
        row->superuser = superuser;
    }
}

static void on_acl(void *arg, const struct sti_acl *acl)
{
    Streamit__V1__Acl *row = gsv_list_add(arg, sizeof *row);
    if (row != NULL) {
        streamit__v1__acl__init(row);
        row->principal = gsv_list_text(arg, acl->principal);
        row->resource = (Streamit__V1__AclResource)acl->resource;
        row->name = gsv_list_text(arg, acl->name);
        row->operation = (Streamit__V1__AclOperation)acl->operation;
        row->deny = acl->deny;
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
    } else {
        response.acls = (Streamit__V1__Acl **)access->list.rows;
        response.n_acls = access->list.count;
    }
    gsv_rpc_reply(access->rpc, &response.base);
    gsv_rpc_unref(access->rpc);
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

/* Convert a request to a command for the broker. @return false if memory has run out */
static bool command_read(struct access *access, int operation, const void *request)
{
    struct sti_access_command *command = &access->command;
    *command = (struct sti_access_command){.struct_size = sizeof *command,
                                           .operation = operation,
                                           .user = "",
                                           .password = "",
                                           .visit_user = on_user,
                                           .visit_acl = on_acl,
                                           .arg = &access->list};
    if (operation == STI_ACCESS_CREATE_USER) {
        const Streamit__V1__CreateUserRequest *create = request;
        command->operation = create->replace ? STI_ACCESS_REPLACE_USER : operation;
        command->user = create->name;
        command->password = create->password;
    } else if (operation == STI_ACCESS_DELETE_USER) {
        command->user = ((const Streamit__V1__DeleteUserRequest *)request)->name;
    } else if (operation == STI_ACCESS_ADD_ACLS || operation == STI_ACCESS_REMOVE_ACLS) {
        return acls_read(&access->rpc->arena, request, command);
    }
    return true;
}

void gsv_access_handle(struct gsv_rpc *rpc)
{
    static const ProtobufCMessageDescriptor *const types[] = {
        [STI_ACCESS_CREATE_USER] = &streamit__v1__create_user_request__descriptor,
        [STI_ACCESS_DELETE_USER] = &streamit__v1__delete_user_request__descriptor,
        [STI_ACCESS_LIST_USERS] = &streamit__v1__list_users_request__descriptor,
        [STI_ACCESS_ADD_ACLS] = &streamit__v1__acls_request__descriptor,
        [STI_ACCESS_REMOVE_ACLS] = &streamit__v1__acls_request__descriptor,
        [STI_ACCESS_LIST_ACLS] = &streamit__v1__list_acls_request__descriptor};
    struct sti_err err = {0};
    const void *request = gsv_rpc_unpack(rpc, types[rpc->method->access]);
    if (request == NULL) {
        gsv_rpc_unref(rpc);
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
        if (command_read(access, rpc->method->access, request)) {
            rc = gsv_broker(rpc->gsv)->access(rpc->gsv->broker.self, &access->call, &err);
        }
    }
    if (rc != STI_OK) {
        refuse(rpc, rc, &err);
    }
}
