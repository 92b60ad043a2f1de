/* admin_access.c -- administrative calls for users, ACL rules and quotas. */
#include "internal.h"

#include <stdlib.h>

_Static_assert((int)STREAMIT__V1__ACL_OPERATION__ACL_READ == (int)STI_ADMIN_ACL_READ &&
                   (int)STREAMIT__V1__ACL_OPERATION__ACL_ALL == (int)STI_ADMIN_ACL_ALL &&
                   (int)STREAMIT__V1__ACL_RESOURCE__RESOURCE_GROUP == (int)STI_ADMIN_ACL_GROUP,
               "operations and resources have the numbers of the protocol");

/* ---- changes ---- */

struct change {
    struct client_request req;
    struct sti_err warning;
};

static int change_parse(struct client_request *req)
{
    const Streamit__V1__AccessResponse *response = req->response;
    struct change *call = STI_CONTAINER_OF(req, struct change, req);
    return sti_err_set(&call->warning, STI_OK, "%s", response->warning);
}

static int change(struct sti_client *client, enum client_method method,
                  const ProtobufCMessage *request, struct sti_err *err)
{
    /* A retry of the other methods would fail, or invalidate new tokens. */
    bool stores = method == CLIENT_ADD_ACLS || method == CLIENT_ALTER_QUOTA;
    struct change call = {.req = {.method = method,
                                  .message = request,
                                  .idempotent = stores,
                                  .secret = method == CLIENT_CREATE_USER,
                                  .parse = stores ? change_parse : NULL}};

    int rc = client_request_run(client, &call.req, err);
    if (rc == STI_OK && err != NULL) {
        *err = call.warning;
    }
    return rc;
}

int sti_admin_create_user(struct sti_client *client, const char *name, const char *password,
                          bool replace, struct sti_err *err)
{
    Streamit__V1__CreateUserRequest request = STREAMIT__V1__CREATE_USER_REQUEST__INIT;

    request.name = (char *)(uintptr_t)name;
    request.password = (char *)(uintptr_t)password;
    request.replace = replace;

    int rc = client_secret_allowed(client, "password", err);
    if (rc != STI_OK) {
        return rc;
    }
    return change(client, CLIENT_CREATE_USER, &request.base, err);
}

int sti_admin_delete_user(struct sti_client *client, const char *name, struct sti_err *err)
{
    Streamit__V1__DeleteUserRequest request = STREAMIT__V1__DELETE_USER_REQUEST__INIT;
    request.name = (char *)(uintptr_t)name;
    return change(client, CLIENT_DELETE_USER, &request.base, err);
}

static int acls_change(struct sti_client *client, enum client_method method,
                       const struct sti_admin_acl *acls, size_t count, struct sti_err *err)
{
    Streamit__V1__AclsRequest request = STREAMIT__V1__ACLS_REQUEST__INIT;
    Streamit__V1__Acl *messages = calloc(count + 1, sizeof *messages);

    request.acls = calloc(count + 1, sizeof(void *));
    request.n_acls = count;

    bool made = messages != NULL && request.acls != NULL;
    for (size_t i = 0; made && i < count; i++) {
        streamit__v1__acl__init(&messages[i]);
        messages[i].principal = (char *)(uintptr_t)acls[i].principal;
        messages[i].name = (char *)(uintptr_t)acls[i].name;
        messages[i].resource = (Streamit__V1__AclResource)acls[i].resource;
        messages[i].operation = (Streamit__V1__AclOperation)acls[i].operation;
        messages[i].deny = acls[i].deny;
        request.acls[i] = &messages[i];
    }

    int rc = made ? change(client, method, &request.base, err) : client_no_memory(err);
    free(request.acls);
    free(messages);
    return rc;
}

int sti_admin_add_acls(struct sti_client *client, const struct sti_admin_acl *acls, size_t count,
                       struct sti_err *err)
{
    return acls_change(client, CLIENT_ADD_ACLS, acls, count, err);
}

int sti_admin_remove_acls(struct sti_client *client, const struct sti_admin_acl *acls, size_t count,
                          struct sti_err *err)
{
    return acls_change(client, CLIENT_REMOVE_ACLS, acls, count, err);
}

int sti_admin_alter_quota(struct sti_client *client, const struct sti_admin_quota *quota,
                          struct sti_err *err)
{
    Streamit__V1__Quota request = STREAMIT__V1__QUOTA__INIT;

    request.name = (char *)(uintptr_t)quota->name;
    request.of_client_id = quota->of_client_id;
    request.producer_byte_rate = quota->rates[STI_ADMIN_PRODUCER_BYTE_RATE];
    request.consumer_byte_rate = quota->rates[STI_ADMIN_CONSUMER_BYTE_RATE];
    request.request_percentage = quota->rates[STI_ADMIN_REQUEST_PERCENTAGE];
    request.controller_mutation_rate = quota->rates[STI_ADMIN_CONTROLLER_MUTATION_RATE];
    return change(client, CLIENT_ALTER_QUOTA, &request.base, err);
}

/* ---- lists ---- */

struct access_block {
    struct sti_admin_access access; /* first */
    struct sti_admin_acl acls[];    /* the users and the quotas follow in the same block */
};

static int list_parse(struct client_request *req)
{
    const Streamit__V1__AccessResponse *m = req->response;
    struct access_block *block =
        client_result_new(req, sizeof *block + m->n_acls * sizeof block->acls[0] +
                                   m->n_users * sizeof(struct sti_admin_user) +
                                   m->n_quotas * sizeof(struct sti_admin_quota));
    if (block == NULL) {
        return STI_E_NO_MEMORY;
    }

    for (size_t i = 0; i < m->n_acls; i++) {
        block->acls[i] = (struct sti_admin_acl){.principal = m->acls[i]->principal,
                                                .name = m->acls[i]->name,
                                                .resource = (int)m->acls[i]->resource,
                                                .operation = (int)m->acls[i]->operation,
                                                .deny = m->acls[i]->deny};
    }

    struct sti_admin_user *users = (struct sti_admin_user *)(void *)&block->acls[m->n_acls];
    for (size_t i = 0; i < m->n_users; i++) {
        users[i] = (struct sti_admin_user){m->users[i]->name, m->users[i]->superuser};
    }

    struct sti_admin_quota *quotas = (struct sti_admin_quota *)(void *)&users[m->n_users];
    for (size_t i = 0; i < m->n_quotas; i++) {
        const Streamit__V1__Quota *q = m->quotas[i];
        quotas[i] =
            (struct sti_admin_quota){.name = q->name,
                                     .of_client_id = q->of_client_id,
                                     .rates = {q->producer_byte_rate, q->consumer_byte_rate,
                                               q->request_percentage, q->controller_mutation_rate}};
    }

    block->access = (struct sti_admin_access){.user_count = m->n_users,
                                              .acl_count = m->n_acls,
                                              .users = users,
                                              .acls = block->acls,
                                              .quota_count = m->n_quotas,
                                              .quotas = quotas};
    return STI_OK;
}

static int list(struct sti_client *client, enum client_method method,
                const ProtobufCMessage *request, struct sti_admin_access **out, struct sti_err *err)
{
    struct client_request req = {
        .method = method, .message = request, .idempotent = true, .parse = list_parse};
    int rc = client_request_run(client, &req, err);
    *out = req.result;
    return rc;
}

int sti_admin_list_users(struct sti_client *client, struct sti_admin_access **out,
                         struct sti_err *err)
{
    Streamit__V1__ListUsersRequest request = STREAMIT__V1__LIST_USERS_REQUEST__INIT;
    return list(client, CLIENT_LIST_USERS, &request.base, out, err);
}

int sti_admin_list_acls(struct sti_client *client, struct sti_admin_access **out,
                        struct sti_err *err)
{
    Streamit__V1__ListAclsRequest request = STREAMIT__V1__LIST_ACLS_REQUEST__INIT;
    return list(client, CLIENT_LIST_ACLS, &request.base, out, err);
}

int sti_admin_list_quotas(struct sti_client *client, struct sti_admin_access **out,
                          struct sti_err *err)
{
    Streamit__V1__ListQuotasRequest request = STREAMIT__V1__LIST_QUOTAS_REQUEST__INIT;
    return list(client, CLIENT_LIST_QUOTAS, &request.base, out, err);
}

void sti_admin_access_free(struct sti_admin_access *access)
{
    client_result_free(access);
}
