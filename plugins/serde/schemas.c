/* schemas.c -- gets the schemas of one call from the node's registry.
 *
 * Nothing outlives the call, so a right that was withdrawn counts in the next one. The worker's
 * cache is keyed by the text of a schema, and it gets that text only from here.
 */
#include <stdlib.h>

#include "lib/base/schema_lookup.h"
#include "lib/base/xalloc.h"
#include "lib/limits/resource_pool.h"
#include "service.h"

struct refusal {
    struct sti_schema_id id;
    struct sti_err err;
};

enum {
    REFUSALS_MAX = 256,
    WRONG_GUESSES_MAX = 4 /* after so many, a call takes only GUIDs that need no download */
};

struct schema_source {
    struct schema_lookup lookup;
    char client[CLIENT_NAME_SIZE];
    /* To prove that it lacks an id, a registry needs a pause. The next turns shall not repeat it. */
    struct buffer refusals;
    uint32_t wrong_guesses;
};

struct answer {
    const char *topic;
    char **json;
    enum sti_schema_owner *owners;
};

static void on_schema(void *arg, const char *json)
{
    const struct answer *answer = arg;
    *answer->json = xstrdup(json);
}

static void on_subject(void *arg, const char *subject, uint32_t id)
{
    const struct answer *answer = arg;
    (void)id;

    (void)sti_schema_owner_add(&answer->owners[0], subject, answer->topic, true);
    (void)sti_schema_owner_add(&answer->owners[1], subject, answer->topic, false);
}

static const struct refusal *refusal_find(const struct schema_source *source,
                                          const struct sti_schema_id *id)
{
    const struct refusal *all = (const void *)source->refusals.data;

    for (size_t i = 0; i < source->refusals.len / sizeof *all; i++) {
        if (sti_schema_id_equal(&all[i].id, id)) {
            return &all[i];
        }
    }
    return NULL;
}

static int source_open(struct call *call, struct sti_err *err)
{
    struct schema_lookup lookup;

    int rc = schema_lookup_init(&lookup, call->service->host, call->request, call->topic, err);
    if (rc != STI_OK) {
        return rc;
    }

    call->source = xcalloc(1, sizeof *call->source);
    call->source->lookup = lookup;
    client_name_of(call->request, call->source->client);
    return STI_OK;
}

/* True if a repetition would get the same result. */
static bool is_final(int status)
{
    return status == STI_E_NOT_FOUND || status == STI_E_PERMISSION_DENIED ||
           status == STI_E_UNSUPPORTED || status == STI_E_INVALID_ARGUMENT;
}

static int postpone(struct call *call, struct sti_err *err)
{
    call->pending = *err;
    return err->code = STI_E_UNAVAILABLE;
}

int call_schema_get(struct call *call, const struct wire_need *need, char **json,
                    struct wire_schema *reply)
{
    const struct sti_schema_id *id = &need->id;
    struct sti_err *err = &reply->err;
    if (call->source == NULL && source_open(call, err) != STI_OK) {
        return postpone(call, err);
    }

    struct schema_source *source = call->source;
    bool is_outside = source->lookup.instance != NULL && !source->lookup.is_own;
    if (is_outside && call->encode != NULL && call->encode->has_own_ids) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "the records of this topic are read with an outside registry, so only "
                           "its ids can be used: send key_schema_id and value_schema_id");
    }

    const struct refusal *known = refusal_find(source, id);
    if (known != NULL) {
        *err = known->err;
        return err->code;
    }

    /* A registry has a schema before its first record is written, and so before the call. */
    bool avoids_download = need->is_guess != 0 && source->wrong_guesses >= WRONG_GUESSES_MAX;
    struct answer answer = {call->topic, json, reply->owners};
    struct sti_schema_query query = {.struct_size = sizeof query,
                                     .id = id->number,
                                     .guid = id->has_guid ? id->guid : NULL,
                                     .since_us = call->began_us,
                                     .avoids_download = avoids_download,
                                     .client = source->client,
                                     .visit = on_schema,
                                     .visit_subject = on_subject,
                                     .arg = &answer};
    int rc = err->code = schema_lookup_get(&source->lookup, &query, err);
    if (rc == STI_OK) {
        return STI_OK;
    }
    if (!is_final(rc)) {
        return postpone(call, err);
    }

    if (call->decode != NULL) {
        call->decode->has_refusal = true;
    }

    /* Callers take that status for a node without a registry. */
    if (rc == STI_E_UNSUPPORTED && source->lookup.instance != NULL) {
        err->code = STI_E_INVALID_ARGUMENT;
    }
    source->wrong_guesses += need->is_guess != 0;
    if (!avoids_download && source->refusals.len < REFUSALS_MAX * sizeof(struct refusal)) {
        buffer_put(&source->refusals, &(struct refusal){*id, *err}, sizeof(struct refusal));
    }
    return err->code;
}

static void on_unused_schema(void *arg, const char *json)
{
    (void)arg, (void)json;
}

bool service_may_read(void *self, const struct sti_request *request, const char *topic,
                      const struct sti_schema_id *id)
{
    const struct service *service = self;
    struct schema_lookup lookup;
    struct sti_err err;
    char client[CLIENT_NAME_SIZE];

    client_name_of(request, client);
    struct sti_schema_query query = {.struct_size = sizeof query,
                                     .id = id->number,
                                     .guid = id->has_guid ? id->guid : NULL,
                                     .since_us = 1, /* a missing id needs no proof */
                                     .avoids_download = true,
                                     .client = client,
                                     .visit = on_unused_schema};
    return schema_lookup_init(&lookup, service->host, request, topic, &err) == STI_OK &&
           schema_lookup_get(&lookup, &query, &err) == STI_OK;
}

void call_schemas_free(struct call *call)
{
    if (call->source != NULL) {
        free(call->source->refusals.data);
        free(call->source);
    }
}
