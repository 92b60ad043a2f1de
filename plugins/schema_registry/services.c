/* services.c -- what the registry does for its own node: it validates records, and gives schemas to
 * the console. Both run on the threads of their callers, and cannot wait. If the state lacks an id,
 * they ask for a sync and are called again. They never create the topic.
 */
#include "registry.h"

enum { ASKED_US_MAX = 30000000 }; /* the console asks again sooner, or has given up */
enum { FIND_LAG_US = 1000000 };   /* see sti_schemas.find */
enum { TOPIC_NAME_MAX = 249 };

/* Invariant 3: is it certain that the state lacks nothing that was committed before `since_us`?
 * Call this before the lookup that it is meant for.
 * @return STI_OK; STI_E_THROTTLED: not yet; STI_E_UNAVAILABLE: the sync has failed */
static int proof_check(struct sr_registry *registry, uint64_t since_us, struct sti_err *err)
{
    struct sr_proof *proof = &registry->proof;
    int rc = STI_OK;

    pthread_mutex_lock(&registry->mu);
    if (proof->synced_us <= since_us && proof->failed_us > since_us) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "cannot read the topic " SR_TOPIC ": %.200s",
                         proof->failure.msg);
    } else if (proof->synced_us <= since_us) {
        rc = sti_err_set(err, STI_E_THROTTLED, "the schema registry is reading its topic");
        proof->is_wanted = true;
        sr_registry_wake_locked(registry);
    }
    pthread_mutex_unlock(&registry->mu);
    return rc;
}

/* The entry with this id or GUID in the subject TOPIC-FIELD, unless that version is deleted.
 * @locks state_mu */
static struct sr_entry *entry_find(const struct sr_state *state, const struct sti_schema_id *id,
                                   const char *topic, const char *field)
{
    const uint8_t *guid = id->has_guid ? id->guid : NULL;
    size_t len = strlen(topic);
    struct sr_entry *entry;

    for (uint32_t at = 0; (entry = sr_named_entry(state, (int32_t)id->number, guid, at)) != NULL;
         at++) {
        for (uint32_t i = 0; i < entry->versions.count; i++) {
            const struct sr_version *version = entry->versions.items[i];
            const char *name = version->subject->name;
            bool has_topic = strncmp(name, topic, len) == 0 && name[len] == '-';
            if (has_topic && strcmp(name + len + 1, field) == 0 && !version->deleted) {
                return entry;
            }
        }
    }
    return NULL;
}

/* ---- streamit.validator --------------------------------------------------------------------- */

/* The keys or the values of one batch. */
struct field {
    const char *name;
    bool is_key, is_checked;
    struct sti_schema_id accepted; /* of the previous record, or the number UINT32_MAX */
};

/* The settings are those of validator_schema_id: key=topic|none and value=topic|none. */
static int config_parse(const char *config, struct field fields[2], struct sti_err *err)
{
    static const char *const words[] = {"key=none", "key=topic", "value=none", "value=topic"};
    fields[0] = (struct field){.name = "key", .accepted.number = UINT32_MAX, .is_key = true};
    fields[1] = (struct field){.name = "value", .accepted.number = UINT32_MAX, .is_checked = true};

    for (const char *at = config + strspn(config, " "); *at != '\0'; at += strspn(at, " ")) {
        size_t len = strcspn(at, " "), i = 0;
        while (i < 4 && (strlen(words[i]) != len || memcmp(words[i], at, len) != 0)) {
            i++;
        }
        if (i == 4) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "expected value=topic|none or key=topic|none, found \"%.40s\"", at);
        }

        fields[i / 2].is_checked = i % 2 == 1;
        at += len;
    }
    return STI_OK;
}

int sr_validator_configure(void *self, const char *config, struct sti_err *err)
{
    struct field fields[2];
    (void)self;
    return config_parse(config, fields, err);
}

static bool is_registered(struct sr_registry *registry, const struct sti_schema_id *id,
                          const char *topic, const char *field)
{
    pthread_mutex_lock(&registry->state_mu);
    bool found = entry_find(registry->state, id, topic, field) != NULL;
    pthread_mutex_unlock(&registry->state_mu);
    return found;
}

static int field_check(struct sr_registry *registry, struct sti_validation *batch,
                       struct field *field, const struct sti_record *record, struct sti_err *err)
{
    struct sti_schema_id id;
    char name[STI_GUID_TEXT_SIZE];

    if (!field->is_checked || (field->is_key ? record->key : record->value) == NULL) {
        return STI_OK;
    }
    if (sti_schema_id_read(record, field->is_key, &id, err) != STI_OK) {
        return STI_E_INVALID_ARGUMENT;
    }

    if (sti_schema_id_equal(&id, &field->accepted) ||
        is_registered(registry, &id, batch->topic, field->name)) {
        field->accepted = id;
        return STI_OK;
    }

    int rc = proof_check(registry, batch->received_us, err);
    if (rc != STI_OK) {
        batch->retry_after_ms = rc == STI_E_THROTTLED;
        return sti_err_wrap(err, STI_E_UNAVAILABLE, "schema id %s",
                            sti_schema_id_format(&id, name));
    }

    /* The sync may have ended after the first lookup. */
    if (is_registered(registry, &id, batch->topic, field->name)) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                       "schema id %s is not registered under the subject %s-%s",
                       sti_schema_id_format(&id, name), batch->topic, field->name);
}

int sr_validator_check(void *self, struct sti_validation *batch, struct sti_err *err)
{
    struct field fields[2];
    struct sti_record record;

    int rc = config_parse(batch->config, fields, err) == STI_OK ? STI_OK : STI_E_UNAVAILABLE;
    while (rc == STI_OK && sti_validation_next(batch, &record)) {
        rc = field_check(self, batch, &fields[0], &record, err);
        if (rc == STI_OK) {
            rc = field_check(self, batch, &fields[1], &record, err);
        }
    }

    if (rc != STI_OK && err != NULL) {
        err->code = rc;
    }
    return rc;
}

/* ---- streamit.schemas ----------------------------------------------------------------------- */

/* A caller of the console, in the form in which the REST API checks rights. */
struct viewer {
    struct sti_http_request http;
    struct sr_request request;
};

static void viewer_init(struct viewer *viewer, struct sr_registry *registry,
                        const struct sti_schema_caller *caller)
{
    viewer->http = (struct sti_http_request){
        .principal = caller->principal, .peer = caller->peer, .listener = caller->listener};
    viewer->request = (struct sr_request){.registry = registry, .http = &viewer->http};
}

/* A schema, and then all that it references. */
struct family {
    const struct sr_request *viewer; /* references that it may not see are left out; or NULL */
    struct sr_entry *entries[1 + SR_REFERENCES_MAX];
    size_t count;
};

static void family_add(struct family *family, struct sr_entry *entry)
{
    for (size_t i = 0; i < family->count; i++) {
        if (family->entries[i] == entry) {
            return;
        }
    }
    if (family->count < 1 + SR_REFERENCES_MAX) {
        family->entries[family->count++] = entry;
    }
}

/* @return the first member that lacks its serialized form, or NULL. @locks state_mu, or the turn */
static struct sr_entry *family_collect(struct sr_state *state, struct sr_entry *entry,
                                       struct family *family)
{
    struct sr_entry *lacking = NULL;
    family->count = 0;
    family_add(family, entry);

    for (size_t i = 0; i < family->count; i++) {
        struct sr_entry *member = family->entries[i];
        lacking = lacking == NULL && sr_lacks_serialized(member) ? member : lacking;

        for (uint32_t k = 0; k < member->link_count; k++) {
            const struct sr_version *version = sr_link_follow(state, &member->links[k]);
            if (version != NULL &&
                (family->viewer == NULL || sr_may_see(family->viewer, version->subject->name))) {
                family_add(family, version->entry);
            }
        }
    }
    return lacking;
}

/* A JSON Schema finds its references by their names. @locks state_mu */
static json_t *family_references(struct sr_state *state, const struct family *family)
{
    json_t *references = json_object();

    for (size_t i = 0; i < family->count; i++) {
        for (uint32_t k = 0; k < family->entries[i]->link_count; k++) {
            const struct sr_link *link = &family->entries[i]->links[k];
            const struct sr_version *version = sr_link_follow(state, link);
            if (version != NULL && json_object_get(references, link->name) == NULL &&
                json_object_size(references) < SR_REFERENCES_MAX &&
                sr_may_see(family->viewer, version->subject->name)) {
                (void)json_object_set_new(references, link->name,
                                          json_string(version->entry->text));
            }
        }
    }
    return references;
}

static char *family_dump(struct sr_state *state, const struct family *family)
{
    const struct sr_entry *first = family->entries[0];
    bool is_json = first->format == &sr_json_schema;
    json_t *texts =
        is_json ? json_pack("[s,o]", first->text, family_references(state, family)) : json_array();

    for (size_t i = 0; i < family->count && !is_json; i++) {
        const struct sr_entry *entry = family->entries[i];
        (void)json_array_append_new(
            texts, json_string(entry->serialized != NULL ? entry->serialized : entry->text));
    }

    json_t *json = json_pack("{s:s,s:o}", "type", first->type, "schemas", texts);
    char *text = json_dumps(json, JSON_COMPACT | JSON_ENSURE_ASCII);
    json_decref(json);
    return text;
}

/* The step of the console's request: compute the serialized forms of a family. */
static enum sr_step family_serialize(struct sr_request *request)
{
    struct sr_state *state = request->registry->state;
    struct sr_entry *entry = sr_id_at(state, sr_id_seek(state, request->id), request->id), *lacking;
    struct family family = {.viewer = NULL};

    while (entry != NULL && (lacking = family_collect(state, entry, &family)) != NULL) {
        if (!sr_serialize(request, lacking)) {
            return SR_COMPUTE;
        }
        if (sr_lacks_serialized(lacking)) {
            request->status = 500;
            request->registry->console_error = request->outcome.err;
            break;
        }
    }
    return SR_RESPOND;
}

void sr_console_end(struct sr_registry *registry)
{
    struct sr_request *request = &registry->console;
    sr_buffer_clear(&request->reply);

    pthread_mutex_lock(&registry->mu);
    registry->console_failed_id = request->status == 500 ? request->id : SR_UNSET;
    registry->console_failure = registry->console_error;
    registry->console_is_busy = false;
    pthread_mutex_unlock(&registry->mu);
}

/* Have the worker compute what the family of an id lacks, or report why it could not. */
static int serialization_begin(struct sr_registry *registry, const struct sti_schema_query *query,
                               int32_t id, struct sti_err *err)
{
    static const struct sr_route route = {.step = family_serialize};
    struct sr_request *request = &registry->console;
    int rc = sti_err_set(err, STI_E_THROTTLED, "the schema registry is converting the schema");

    pthread_mutex_lock(&registry->mu);
    bool has_failed = registry->console_failed_id == id;
    bool may_begin = !has_failed && !registry->console_is_busy;
    if (has_failed) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "schema %d cannot be converted: %.190s", id,
                         registry->console_failure.msg);
        registry->console_failed_id = SR_UNSET;
    }
    registry->console_is_busy |= may_begin;
    pthread_mutex_unlock(&registry->mu);

    if (may_begin) {
        *request = (struct sr_request){.registry = registry, .route = &route, .id = id};
        (void)snprintf(request->client, sizeof request->client, "%s", query->client);
        (void)sr_registry_submit(registry, request);
    }
    return rc;
}

/* When did the console begin to ask for an id? This is for a query without a time.
 * @param forget  it gets its result now, so the next query needs another sync */
static uint64_t asked_since(struct sr_registry *registry, struct sti_schema_id id, bool forget)
{
    uint64_t now = sti_now_us(registry->host);

    pthread_mutex_lock(&registry->mu);
    struct sr_asked *slot = NULL, *oldest = registry->asked;
    for (struct sr_asked *at = registry->asked; at < registry->asked + SR_ASKED_IDS; at++) {
        slot = sti_schema_id_equal(&at->id, &id) && at->since_us != 0 &&
                       now - at->since_us < ASKED_US_MAX
                   ? at
                   : slot;
        oldest = at->since_us < oldest->since_us ? at : oldest;
    }
    if (slot == NULL) {
        slot = oldest;
        *slot = (struct sr_asked){.id = id, .since_us = now};
    }

    uint64_t since_us = slot->since_us;
    slot->since_us = forget ? 0 : since_us;
    pthread_mutex_unlock(&registry->mu);
    return since_us;
}

/* @locks state_mu */
static void subjects_visit(const struct sr_state *state, const struct sti_schema_query *query)
{
    const struct sr_entry *entry;

    for (uint32_t at = 0;
         (entry = sr_named_entry(state, (int32_t)query->id, query->guid, at)) != NULL; at++) {
        for (uint32_t i = 0; i < entry->versions.count; i++) {
            const struct sr_version *version = entry->versions.items[i];
            sti_schema_query_visit_subject(query, version->subject->name, (uint32_t)entry->id);
        }
    }
}

/* @return STI_OK, STI_E_NOT_FOUND, or as serialization_begin */
static int schemas_visit(struct sr_registry *registry, const struct sti_schema_query *query,
                         struct sti_err *err)
{
    struct viewer viewer;
    struct family family = {.viewer = &viewer.request};
    const struct sti_schema_id id = sti_schema_query_id(query);
    char name[STI_GUID_TEXT_SIZE];

    viewer_init(&viewer, registry, &query->caller);
    viewer.request.id = (int32_t)id.number;
    viewer.request.has_guid = id.has_guid;
    memcpy(viewer.request.guid, id.guid, STI_GUID_LEN);

    pthread_mutex_lock(&registry->state_mu);
    struct sr_state *state = registry->state;
    const struct sr_version *version = sr_id_visible(&viewer.request);
    struct sr_entry *entry = version == NULL ? NULL : version->entry;
    int32_t number = entry == NULL ? SR_UNSET : entry->id;
    bool is_ready = entry != NULL && family_collect(state, entry, &family) == NULL;
    char *json = is_ready ? family_dump(state, &family) : NULL;
    if (json != NULL) {
        subjects_visit(state, query);
    }
    pthread_mutex_unlock(&registry->state_mu);

    if (entry == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND,
                           "schema id %s is not registered under a subject that you may see",
                           sti_schema_id_format(&id, name));
    }
    if (!is_ready) {
        return serialization_begin(registry, query, number, err);
    }
    if (json == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for schema %d", number);
    }

    query->visit(query->arg, json);
    free(json);
    return STI_OK;
}

int sr_schemas_get(void *self, const struct sti_schema_query *query, struct sti_err *err)
{
    struct sr_registry *registry = self;
    const struct sti_schema_id id = sti_schema_query_id(query);

    int rc = schemas_visit(registry, query, err);
    if (rc != STI_E_NOT_FOUND) {
        return rc;
    }

    bool has_time =
        query->struct_size > offsetof(struct sti_schema_query, since_us) && query->since_us != 0;
    rc = proof_check(registry, has_time ? query->since_us : asked_since(registry, id, false), err);
    if (rc != STI_E_THROTTLED && !has_time) {
        (void)asked_since(registry, id, true);
    }
    return rc == STI_OK ? schemas_visit(registry, query, err) : rc;
}

/* @locks state_mu */
static json_t *subjects_list(const struct sr_request *viewer, const struct sti_subject_query *query)
{
    const struct sr_index *subjects = &viewer->registry->state->subjects;
    json_t *rows = json_array();
    bool has_more = false;

    for (uint32_t i = 0; i < subjects->count && !has_more; i++) {
        const struct sr_subject *subject = subjects->items[i];
        bool matches = query->find == NULL || strcasestr(subject->name, query->find) != NULL;
        if (subject->live_count == 0 || !matches || !sr_may_see(viewer, subject->name)) {
            continue;
        }

        const struct sr_entry *latest = sr_version_find(subject, SR_LATEST, false)->entry;
        has_more = json_array_size(rows) == query->rows_max;
        if (!has_more) {
            (void)json_array_append_new(rows, json_pack("[s,s,i,i]", subject->name, latest->type,
                                                        (int)subject->live_count, latest->id));
        }
    }
    return json_pack("{s:o,s:b}", "subjects", rows, "more", has_more);
}

/* @locks state_mu */
static json_t *version_describe(struct sr_state *state, const struct sr_version *version,
                                uint32_t rows_max)
{
    const struct sr_subject *subject = version->subject;
    const struct sr_entry *entry = version->entry;
    json_t *versions = json_array(), *references = json_array();
    char guid[STI_GUID_TEXT_SIZE];

    for (uint32_t i = subject->versions.count; i > 0 && json_array_size(versions) < rows_max; i--) {
        const struct sr_version *other = subject->versions.items[i - 1];
        if (!other->deleted) {
            (void)json_array_append_new(versions,
                                        json_pack("[i,i]", other->number, other->entry->id));
        }
    }
    for (uint32_t i = 0; i < entry->link_count; i++) {
        const struct sr_link *link = &entry->links[i];
        (void)json_array_append_new(references,
                                    json_pack("[s,s,i]", link->name, link->subject, link->version));
    }

    return json_pack("{s:s,s:i,s:i,s:s,s:s%,s:s,s:o,s:o}", "type", entry->type, "version",
                     version->number, "id", entry->id, "guid", sti_guid_format(entry->guid, guid),
                     "schema", entry->text, entry->text_len, "compatibility",
                     sr_level_name(sr_level_of(state, subject->name)), "references", references,
                     "versions", versions);
}

int sr_schemas_browse(void *self, const struct sti_subject_query *query, struct sti_err *err)
{
    struct sr_registry *registry = self;
    struct viewer viewer;

    viewer_init(&viewer, registry, &query->caller);
    if (query->subject != NULL && !sr_may_see(&viewer.request, query->subject)) {
        return sti_err_set(err, STI_E_PERMISSION_DENIED,
                           "%.100s needs DESCRIBE on the topic of this subject",
                           query->caller.principal);
    }

    int rc = proof_check(registry, query->since_us, err);
    if (rc != STI_OK) {
        return rc;
    }

    pthread_mutex_lock(&registry->state_mu);
    struct sr_state *state = registry->state;
    json_t *json = NULL;
    if (query->subject == NULL) {
        json = subjects_list(&viewer.request, query);
    } else {
        const struct sr_version *version =
            sr_version_find(sr_subject_find(state, query->subject),
                            query->version == 0 ? SR_LATEST : query->version, false);
        json = version == NULL ? NULL : version_describe(state, version, query->rows_max);
        rc = version == NULL ? STI_E_NOT_FOUND : STI_OK;
    }
    pthread_mutex_unlock(&registry->state_mu);

    char *text = json_dumps(json, JSON_COMPACT | JSON_ENSURE_ASCII);
    json_decref(json);
    if (rc != STI_OK) {
        return sti_err_set(err, rc, "there is no such subject%s",
                           query->version == 0 ? "" : " or version");
    }
    if (text == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for the result");
    }

    query->visit(query->arg, text);
    free(text);
    return STI_OK;
}

/* @locks state_mu */
static uint32_t latest_id(struct sr_state *state, const char *topic, const char *suffix)
{
    char name[TOPIC_NAME_MAX + sizeof "-value"];
    size_t len = strnlen(topic, TOPIC_NAME_MAX);

    memcpy(name, topic, len);
    memcpy(name + len, suffix, strlen(suffix) + 1);

    const struct sr_version *version =
        sr_version_find(sr_subject_find(state, name), SR_LATEST, false);
    return version == NULL ? 0 : (uint32_t)version->entry->id;
}

/* The subscription brings a new schema within milliseconds. A recent sync proves that it works. */
int sr_schemas_find(void *self, const char *topic, uint64_t since_us, struct sti_topic_schemas *out,
                    struct sti_err *err)
{
    struct sr_registry *registry = self;
    struct sr_proof *proof = &registry->proof;

    *out = (struct sti_topic_schemas){0};
    if (!registry->gateway->has_topic(registry->gateway_self, SR_TOPIC)) {
        return STI_OK;
    }

    /* The next sync begins early, so that steady writers never wait for it. */
    pthread_mutex_lock(&registry->mu);
    uint64_t lag_us = proof->is_subscribed && since_us > FIND_LAG_US ? FIND_LAG_US : 0;
    if (since_us > proof->refreshed_us + FIND_LAG_US / 2) {
        proof->refreshed_us = since_us;
        proof->is_wanted = true;
        sr_registry_wake_locked(registry);
    }
    pthread_mutex_unlock(&registry->mu);

    int rc = proof_check(registry, since_us - lag_us, err);
    if (rc != STI_OK) {
        return rc;
    }

    pthread_mutex_lock(&registry->state_mu);
    out->key_id = latest_id(registry->state, topic, "-key");
    out->value_id = latest_id(registry->state, topic, "-value");
    pthread_mutex_unlock(&registry->state_mu);
    return STI_OK;
}
