/* credentials.c -- DescribeUserScramCredentials and AlterUserScramCredentials.
 *
 * Both respond once for each user, and refuse a user that is named twice. The names are sorted to
 * find those, on the executor.
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "access_call.h"

enum { SHA_256 = 1, SHA_512 = 2 }; /* Kafka's numbers of the mechanisms */

/* Compare structs whose first field is a name. */
static int by_name(const void *a, const void *b)
{
    return strcmp(*(const char *const *)a, *(const char *const *)b);
}

/* ---- DescribeUserScramCredentials ------------------------------------------------------------ */

struct user {
    const char *name; /* first */
    struct kafka_describe_user_scram_credentials_response_credential_infos infos[2];
    uint32_t count;
};

static void on_verifier(void *arg, const char *name, const struct sti_verifier *verifier)
{
    struct kafka_access *access = arg;
    if (access->no_memory) {
        return;
    }

    struct user *user =
        access->count == 0 ? NULL : (struct user *)access->entries + access->count - 1;
    if (user == NULL || strcmp(user->name, name) != 0) {
        if ((user = kafka_access_entry(access, sizeof *user)) == NULL) {
            return;
        }
        user->name = kafka_access_text(access, "", name, "");
    }

    if (user->count < countof(user->infos)) {
        user->infos[user->count].iterations = verifier->iterations;
        user->infos[user->count++].mechanism =
            strcmp(verifier->mechanism, STI_SCRAM_SHA_256) == 0 ? SHA_256 : SHA_512;
    }
}

/* Add the result for a name. @param user  NULL if it does not exist */
static void result_add(struct kafka_describe_user_scram_credentials_response *response,
                       const char *name, struct user *user)
{
    struct kafka_describe_user_scram_credentials_response_results *result =
        &response->results[response->results_count];
    if (response->results_count > 0 && strcmp(result[-1].user, name) == 0) {
        result[-1].error_code = KAFKA_DUPLICATE_RESOURCE;
        result[-1].error_message = "the request names this user twice";
        result[-1].credential_infos_count = 0;
        return;
    }

    response->results_count++;
    result->user = name;
    if (user == NULL) {
        result->error_code = KAFKA_RESOURCE_NOT_FOUND;
        result->error_message = "the user does not exist";
    } else {
        result->credential_infos = user->infos;
        result->credential_infos_count = user->count;
    }
}

static void describe(struct kafka_request *request)
{
    struct kafka_access *access = request->state;
    struct kafka_describe_user_scram_credentials_request *body = request->body;
    struct kafka_describe_user_scram_credentials_response *response = request->response;
    struct user *users = access->entries;
    uint32_t count = body->users_count > 0 ? body->users_count : access->count;

    response->results = kafka_access_alloc(access, count, sizeof *response->results);
    if (body->users_count > 0) {
        qsort(body->users, count, sizeof *body->users, by_name);
    }

    for (uint32_t i = 0; !access->no_memory && i < count; i++) {
        const char *name = body->users_count > 0 ? body->users[i].name : users[i].name;
        result_add(response, name,
                   users == NULL ? NULL
                                 : bsearch((const void *)&name, users, access->count, sizeof *users,
                                           by_name));
    }

    kafka_access_respond(request);
}

static void on_listed(struct kafka_request *request)
{
    struct kafka_access *access = request->state;
    struct kafka_describe_user_scram_credentials_response *response = request->response;

    int16_t code = kafka_access_error(access, &response->error_message);
    if (code == KAFKA_NONE || code == KAFKA_SECURITY_DISABLED) { /* then there are no users */
        response->error_message = NULL;
        kafka_offload(request, describe);
    } else {
        response->error_code = code;
        kafka_access_respond(request);
    }
}

void kafka_handle_describe_user_scram_credentials(struct kafka_request *request)
{
    const struct kafka_describe_user_scram_credentials_request *body = request->body;
    struct kafka_access *access = kafka_access_new(request, sizeof *access, body->users_count,
                                                   kafka_handle_describe_user_scram_credentials);
    if (access != NULL) {
        access->command.visit_verifier = on_verifier;
        kafka_access_run(access, STI_ACCESS_LIST_VERIFIERS, on_listed);
    }
}

/* ---- AlterUserScramCredentials --------------------------------------------------------------- */

struct change {
    const char *name; /* first */
    const struct kafka_alter_user_scram_credentials_request_upsertions
        *upsertion; /* NULL: delete */
    int8_t mechanism;
    bool repeated;
};

struct alteration {
    struct kafka_access access;
    struct change *changes; /* one for each result */
    uint32_t current;
    struct sti_verifier verifier;
};

static void on_altered(struct kafka_request *request)
{
    struct alteration *state = request->state;
    struct kafka_alter_user_scram_credentials_response *response = request->response;
    struct kafka_alter_user_scram_credentials_response_results *result =
        &response->results[state->current];

    result->error_code = kafka_access_error(&state->access, &result->error_message);
    if (state->access.call.status == STI_E_INVALID_ARGUMENT) {
        result->error_code = KAFKA_UNACCEPTABLE_CREDENTIAL;
    }
    kafka_each_next(request);
}

static void alter_one(struct kafka_request *request, uint32_t i)
{
    struct alteration *state = request->state;
    struct kafka_alter_user_scram_credentials_response *response = request->response;
    struct kafka_alter_user_scram_credentials_response_results *result = &response->results[i];
    const struct change *change = &state->changes[i];
    struct sti_verifier *verifier = &state->verifier;

    result->user = change->name;
    if (change->repeated) {
        result->error_code = KAFKA_DUPLICATE_RESOURCE;
        result->error_message = "a request can change a user only once";
        kafka_each_next(request);
        return;
    }

    if (change->mechanism != SHA_256 && change->mechanism != SHA_512) {
        result->error_code = KAFKA_UNSUPPORTED_SASL_MECHANISM;
        result->error_message = "the SCRAM mechanism is unknown";
        kafka_each_next(request);
        return;
    }

    *verifier = (struct sti_verifier){
        .struct_size = sizeof *verifier,
        .mechanism = change->mechanism == SHA_256 ? STI_SCRAM_SHA_256 : STI_SCRAM_SHA_512};

    if (change->upsertion != NULL) {
        verifier->iterations = change->upsertion->iterations;
        verifier->salt = change->upsertion->salt.data;
        verifier->salt_len = change->upsertion->salt.len;
        verifier->salted_password = change->upsertion->salted_password.data;
        verifier->salted_password_len = change->upsertion->salted_password.len;
    }

    state->current = i;
    state->access.command.user = change->name;
    state->access.command.verifier = verifier;
    kafka_access_run(&state->access,
                     change->upsertion != NULL ? STI_ACCESS_SET_VERIFIER
                                               : STI_ACCESS_DELETE_VERIFIER,
                     on_altered);
}

static void alter(struct kafka_request *request)
{
    struct alteration *state = request->state;
    const struct kafka_alter_user_scram_credentials_request *body = request->body;
    struct kafka_alter_user_scram_credentials_response *response = request->response;
    uint32_t count = body->upsertions_count + body->deletions_count, users = 0;
    struct change *changes = kafka_access_alloc(&state->access, count, sizeof *changes);

    response->results = kafka_access_alloc(&state->access, count, sizeof *response->results);
    if (state->access.no_memory) {
        kafka_access_respond(request);
        return;
    }

    for (uint32_t i = 0; i < body->upsertions_count; i++) {
        changes[i] = (struct change){.name = body->upsertions[i].name,
                                     .upsertion = &body->upsertions[i],
                                     .mechanism = body->upsertions[i].mechanism};
    }

    for (uint32_t i = 0; i < body->deletions_count; i++) {
        changes[body->upsertions_count + i] = (struct change){
            .name = body->deletions[i].name, .mechanism = body->deletions[i].mechanism};
    }

    qsort(changes, count, sizeof *changes, by_name);
    for (uint32_t i = 0; i < count; i++) {
        if (users > 0 && by_name(&changes[users - 1], &changes[i]) == 0) {
            changes[users - 1].repeated = true;
        } else {
            changes[users++] = changes[i];
        }
    }

    state->changes = changes;
    response->results_count = users;
    kafka_each(request, users, alter_one, kafka_access_respond);
}

void kafka_handle_alter_user_scram_credentials(struct kafka_request *request)
{
    const struct kafka_alter_user_scram_credentials_request *body = request->body;
    if (kafka_access_new(request, sizeof(struct alteration),
                         (uint64_t)body->upsertions_count + body->deletions_count,
                         kafka_handle_alter_user_scram_credentials) != NULL) {
        kafka_offload(request, alter);
    }
}
