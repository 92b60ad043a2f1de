/* access.c -- Login, and the calls about users, ACL rules and quotas. */
#include <math.h>
#include <stdcountof.h>
#include <string.h>

#include "lib/base/topic_rights.h"
#include "rpc.h"
#include "streamit/v1/streamit.pb-c.h"

/* Finish a call that the broker has refused. */
static void refuse(struct rpc_call *rpc, int code, const struct sti_err *err)
{
    rpc_finish(rpc, code, err);
    rpc_unref(rpc);
}

/* ---- Login ---- */

/* The password is in the call's arena, which is freed without being erased. */
static void erase_password(struct rpc_call *rpc)
{
    explicit_bzero((void *)(uintptr_t)rpc->credentials.secret, rpc->credentials.secret_len);
}

static void on_login(struct sti_login *call)
{
    struct rpc_call *rpc = call->user;
    Streamit__V1__LoginResponse response = STREAMIT__V1__LOGIN_RESPONSE__INIT;

    erase_password(rpc);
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
    RPC_REQUEST(LoginRequest, login_request)

    struct sti_err err = {0};
    struct sti_login *call = net_arena_alloc(&rpc->arena, 1, sizeof *call);
    if (call == NULL) {
        refuse(rpc, STI_E_NO_MEMORY, &err);
        return;
    }

    rpc->credentials.mechanism = "plain";
    rpc->credentials.identity = request->user;
    rpc->credentials.secret = request->password;
    rpc->credentials.secret_len = (uint32_t)strlen(request->password);

    *call = (struct sti_login){.struct_size = sizeof *call,
                               .request = &rpc->request,
                               .credentials = &rpc->credentials,
                               .done = on_login,
                               .user = rpc};
    int rc = rpc_broker(rpc->api)->login(rpc->api->broker.self, call, &err);
    if (rc != STI_OK) {
        erase_password(rpc);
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
    Streamit__V1__User *entry = rpc_list_add(arg, sizeof *entry);
    if (entry == NULL) {
        return;
    }

    streamit__v1__user__init(entry);
    entry->name = rpc_list_text(arg, name);
    entry->superuser = superuser;
}

static void on_acl(void *arg, const struct sti_acl *acl)
{
    Streamit__V1__Acl *entry = rpc_list_add(arg, sizeof *entry);
    if (entry == NULL) {
        return;
    }

    streamit__v1__acl__init(entry);
    entry->principal = rpc_list_text(arg, acl->principal);
    entry->resource = (Streamit__V1__AclResource)acl->resource;
    entry->name = rpc_list_text(arg, acl->name);
    entry->operation = (Streamit__V1__AclOperation)acl->operation;
    entry->deny = acl->deny;
}

static void on_quota(void *arg, const struct sti_quota *quota)
{
    Streamit__V1__Quota *entry = rpc_list_add(arg, sizeof *entry);
    if (entry == NULL) {
        return;
    }

    streamit__v1__quota__init(entry);
    entry->name = rpc_list_text(arg, quota->name);
    entry->of_client_id = quota->of_client_id;
    entry->producer_byte_rate = (double)quota->produce_bytes_per_s;
    entry->consumer_byte_rate = (double)quota->fetch_bytes_per_s;
    entry->request_percentage = quota->request_percentage;
    entry->controller_mutation_rate = quota->controller_mutation_rate;
}

static void on_done(struct sti_access *call)
{
    struct access *access = (struct access *)(void *)call;
    Streamit__V1__AccessResponse response = STREAMIT__V1__ACCESS_RESPONSE__INIT;

    response.warning = rpc_list_text(&access->list, call->err.msg);
    if (access->list.no_memory) {
        refuse(access->rpc, STI_E_NO_MEMORY, &call->err);
        return;
    }
    if (call->status != STI_OK) {
        refuse(access->rpc, call->status, &call->err);
        return;
    }

    if (access->command.operation == STI_ACCESS_LIST_USERS) {
        response.users = (Streamit__V1__User **)access->list.rows;
        response.n_users = access->list.count;
    } else if (access->command.operation == STI_ACCESS_LIST_QUOTAS) {
        response.quotas = (Streamit__V1__Quota **)access->list.rows;
        response.n_quotas = access->list.count;
    } else {
        /* This also serves the changes, whose list is empty. */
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
    const struct sti_acl **pointers =
        (const struct sti_acl **)net_arena_alloc(arena, request->n_acls + 1, sizeof(void *));
    if (acls == NULL || pointers == NULL) {
        command->acls = pointers;
        return request->n_acls == 0;
    }

    for (size_t i = 0; i < request->n_acls; i++) {
        const Streamit__V1__Acl *from = request->acls[i];
        acls[i] = (struct sti_acl){.struct_size = sizeof acls[i],
                                   .resource = (int32_t)from->resource,
                                   .principal = from->principal,
                                   .name = from->name,
                                   .operation = (int32_t)from->operation,
                                   .deny = from->deny};
        pointers[command->acl_count++] = &acls[i];
    }

    command->acls = pointers;
    return true;
}

static int64_t whole_part(double rate)
{
    /* Converting a double that does not fit is undefined behaviour. */
    return rate < 0x1p63 ? (int64_t)rate : INT64_MAX;
}

/* Convert the change of a quota. @return STI_OK, STI_E_INVALID_ARGUMENT */
static int quota_read(const Streamit__V1__Quota *from, struct sti_quota *out, struct sti_err *err)
{
    static const char *const keys[] = {"producer_byte_rate", "consumer_byte_rate",
                                       "request_percentage", "controller_mutation_rate"};
    double rates[] = {from->producer_byte_rate, from->consumer_byte_rate, from->request_percentage,
                      from->controller_mutation_rate};

    for (size_t i = 0; i < countof(rates); i++) {
        bool whole = i < 2; /* the byte rates */
        bool in_range = isfinite(rates[i]) && (rates[i] >= 0 || !islessgreater(rates[i], -1.0));
        if (!in_range || (whole && (double)whole_part(rates[i]) < rates[i])) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%s must be a positive %snumber, 0 to keep it, or -1 to remove it",
                               keys[i], whole ? "whole " : "");
        }

        /* A field that the client leaves out is 0, and must keep the rate. For the broker, 0
         * removes it. */
        if (rates[i] < 0) {
            rates[i] = 0;
        } else if (rates[i] <= 0) {
            rates[i] = STI_QUOTA_KEEP;
        }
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
                                           .arg = &access->list,
                                           .credentials = &access->rpc->credentials};

    if (operation == STI_ACCESS_CREATE_USER) {
        const Streamit__V1__CreateUserRequest *create = request;
        if (create->replace) {
            command->operation = STI_ACCESS_REPLACE_USER;
        }
        command->user = create->name;
        command->password = create->password;
    } else if (operation == STI_ACCESS_DELETE_USER) {
        command->user = ((const Streamit__V1__DeleteUserRequest *)request)->name;
    } else if (operation == STI_ACCESS_ADD_ACLS || operation == STI_ACCESS_REMOVE_ACLS) {
        if (!acls_read(&access->rpc->arena, request, command)) {
            return STI_E_NO_MEMORY;
        }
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
        [STI_ACCESS_LIST_QUOTAS] = &streamit__v1__list_quotas_request__descriptor,
        [STI_ACCESS_LOGOUT] = &streamit__v1__logout_request__descriptor};
    struct sti_err err = {0};

    const void *request = rpc_unpack(rpc, types[rpc->method->access]);
    if (request == NULL) {
        rpc_unref(rpc);
        return;
    }

    struct access *access = net_arena_alloc(&rpc->arena, 1, sizeof *access);
    if (access == NULL) {
        refuse(rpc, STI_E_NO_MEMORY, &err);
        return;
    }

    access->rpc = rpc;
    access->list.arena = &rpc->arena;
    access->call = (struct sti_access){.struct_size = sizeof access->call,
                                       .request = &rpc->request,
                                       .command = &access->command,
                                       .done = on_done};

    int rc = command_read(access, rpc->method->access, request, &err);
    if (rc != STI_OK) {
        refuse(rpc, rc, &err);
        return;
    }

    rc = rpc_broker(rpc->api)->access(rpc->api->broker.self, &access->call, &err);
    if (rc != STI_OK) {
        refuse(rpc, rc, &err);
    }
}

/* ---- CheckAcls ---- */

void rpc_check_acls_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(CheckAclsRequest, check_acls_request)

    const struct topic_question question = {request->principal, request->topic, request->host};
    struct topic_right rights[TOPIC_RIGHTS];
    struct sti_err err = {0};

    int rc = topic_rights_find(&rpc->api->broker, &rpc->request, &question, rights, &err);
    if (rc != STI_OK) {
        refuse(rpc, rc, &err);
        return;
    }

    Streamit__V1__CheckAclsResponse response = STREAMIT__V1__CHECK_ACLS_RESPONSE__INIT;
    Streamit__V1__AclDecision decisions[TOPIC_RIGHTS], *pointers[TOPIC_RIGHTS];
    struct rpc_list texts = {.arena = &rpc->arena};
    for (size_t i = 0; i < TOPIC_RIGHTS; i++) {
        streamit__v1__acl_decision__init(&decisions[i]);
        decisions[i].operation = rpc_list_text(&texts, sti_operation_word(rights[i].operation));
        decisions[i].allowed = rights[i].allowed;
        decisions[i].reason = rpc_list_text(&texts, rights[i].reason.msg);
        pointers[i] = &decisions[i];
    }

    if (texts.no_memory) {
        refuse(rpc, STI_E_NO_MEMORY, &err);
        return;
    }

    response.decisions = pointers;
    response.n_decisions = TOPIC_RIGHTS;
    rpc_respond(rpc, &response.base);
    rpc_unref(rpc);
}
