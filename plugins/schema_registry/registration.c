/* registration.c -- the steps of the requests that bring a schema: to register it, to look it up in
 * a subject, or to test its compatibility.
 *
 * Producers register the same schema again and again. So an entry remembers the hashes of the last
 * requests that the worker has found to mean it. Those requests need no parsing the next time.
 */
#include "registry.h"
#include "streamit/text.h"

enum { NAME_BYTES_MAX = 1024 };

/* ---- the body ------------------------------------------------------------------------------- */

static bool is_absent(const json_t *body, const char *name)
{
    const json_t *member = json_object_get(body, name);
    return member == NULL || json_is_null(member);
}

static bool reference_read(struct sr_request *request, const json_t *reference, size_t index)
{
    const char *name = sr_member_string(reference, "name");
    const char *subject = sr_member_string(reference, "subject");
    int32_t version = 0;

    (void)sr_member_int32(reference, "version", &version);
    if (name == NULL || subject == NULL || strlen(name) > NAME_BYTES_MAX ||
        (version < 1 && version != SR_LATEST)) {
        (void)sr_reject(
            request, SR_INVALID_SCHEMA,
            "references[%zu] needs a name of at most %d bytes, a subject, and a version "
            "from 1, or -1 for the latest",
            index, NAME_BYTES_MAX);
        return false;
    }

    if (sr_subject_unqualified(subject) != NULL) {
        subject = sr_subject_unqualified(subject);
    }
    sr_entry_add_link(request->schema, name, subject, version);
    return sr_require(request, STI_GATEWAY_DESCRIBE, subject);
}

static bool references_read(struct sr_request *request, const json_t *body)
{
    const json_t *references = json_object_get(body, "references");

    if (!is_absent(body, "references") &&
        (!json_is_array(references) || json_array_size(references) > SR_REFERENCES_MAX)) {
        (void)sr_reject(request, SR_INVALID_SCHEMA, "references: expected a list of at most %d",
                        SR_REFERENCES_MAX);
        return false;
    }

    for (size_t i = 0; i < json_array_size(references); i++) {
        if (!reference_read(request, json_array_get(references, i), i)) {
            return false;
        }
    }
    return true;
}

bool sr_read_schema(struct sr_request *request, const json_t *body)
{
    static const char *const unsupported[] = {"ruleSet", "metadata", "schemaTagsToAdd",
                                              "schemaTagsToRemove"};
    const char *text = sr_member_string(body, "schema"),
               *type = sr_member_string(body, "schemaType");

    /* If a rule that encrypts a field were dropped, clients would send that field in clear. */
    for (size_t i = 0; i < sizeof unsupported / sizeof unsupported[0]; i++) {
        if (!sr_is_empty(json_object_get(body, unsupported[i]))) {
            (void)sr_reject(request, SR_INVALID_SCHEMA,
                            "%s: this registry does not support metadata, tags or rules",
                            unsupported[i]);
            return false;
        }
    }

    /* A script may have put a file into the string. That is UTF-8, so it is never refused. */
    (void)sti_text_start(&text, &(size_t){text != NULL ? strlen(text) : 0});
    if (text == NULL || text[0] == '\0') {
        (void)sr_reject(request, SR_INVALID_SCHEMA,
                        "schema: expected the text of the schema, as a string without zero bytes");
        return false;
    }
    if (strlen(text) > SR_TEXT_BYTES_MAX) {
        (void)sr_reject(request, SR_SCHEMA_TOO_LARGE,
                        "schema: it has %zu bytes, and the limit is %d", strlen(text),
                        SR_TEXT_BYTES_MAX);
        return false;
    }

    bool is_default = is_absent(body, "schemaType") || sr_equal(type, "");
    type = is_default ? sr_avro.name : type;
    request->schema = sr_entry_new(type == NULL ? "" : type, text, strlen(text), NULL);
    if (request->schema->format == NULL) {
        (void)sr_reject(request, SR_INVALID_SCHEMA, "schemaType: expected AVRO, JSON or PROTOBUF");
        return false;
    }
    return references_read(request, body);
}

/* Clients send 0 or -1 for a version or an id that they do not mean to set. Only IMPORT takes the
 * id 0 literally. */
bool sr_read_registration(struct sr_request *request, const json_t *body)
{
    if ((!is_absent(body, "id") && !sr_member_int32(body, "id", &request->id)) ||
        (!is_absent(body, "version") && !sr_member_int32(body, "version", &request->version))) {
        (void)sr_reject(request, SR_UNPROCESSABLE, "id and version must be integers of 32 bits");
        return false;
    }

    request->id = request->id < 0 ? SR_UNSET : request->id;
    request->version = request->version < 1 ? SR_UNSET : request->version;
    return sr_read_schema(request, body);
}

/* ---- finding the schema --------------------------------------------------------------------- */

/* Check that the references exist, and replace "the latest" by its number. */
static bool references_resolve(struct sr_request *request, bool also_deleted)
{
    struct sr_state *state = request->registry->state;
    struct sr_entry *schema = request->schema;
    bool has_changed = schema->hash == 0;

    for (uint32_t i = 0; i < schema->link_count; i++) {
        struct sr_link *link = &schema->links[i];
        const struct sr_version *version =
            sr_version_find(sr_subject_find(state, link->subject), link->version,
                            also_deleted && link->version != SR_LATEST);
        if (version == NULL) {
            (void)sr_reject(request, SR_INVALID_SCHEMA,
                            "the reference \"%.200s\": the subject '%.200s' has no version %d",
                            link->name, link->subject, link->version);
            return false;
        }

        has_changed |= link->version != version->number;
        link->version = version->number;
    }

    if (has_changed) {
        sr_entry_seal(schema, &state->key);
    }
    return true;
}

static bool is_normalizing(const struct sr_request *request)
{
    return sr_flag(request, "normalize") ||
           sr_normalize_of(request->registry->state, request->subject);
}

static uint64_t spelling_of(const struct sr_request *request)
{
    return (request->schema->hash + 2u * is_normalizing(request)) | 1u;
}

static void spelling_remember(struct sr_entry *entry, uint64_t spelling)
{
    memmove(entry->spellings + 1, entry->spellings, sizeof entry->spellings - sizeof spelling);
    entry->spellings[0] = spelling;
}

static bool is_spelled(const struct sr_entry *entry, const struct sr_entry *schema,
                       uint64_t spelling)
{
    for (size_t i = 0; i < sizeof entry->spellings / sizeof entry->spellings[0]; i++) {
        if (entry->spellings[i] == spelling) {
            return true;
        }
    }
    return sr_entry_same_content(entry, schema);
}

static bool may_be_same(const struct sr_entry *entry, const struct sr_entry *schema)
{
    return entry->format == schema->format && sr_entry_same_links(entry, schema);
}

static struct sr_plan *plan_begin(struct sr_request *request, bool stored, int level)
{
    struct sr_registry *registry = request->registry;
    return sr_plan_new(registry->state, ++registry->plan_count, request->schema, stored,
                       is_normalizing(request), level & (SR_BACKWARD | SR_FORWARD));
}

/* Add the versions that a level compares a new schema with. */
static void plan_add_level(struct sr_plan *plan, const struct sr_subject *subject, int level)
{
    for (uint32_t i = subject == NULL || level == 0 ? 0 : subject->versions.count; i-- > 0;) {
        const struct sr_version *version = subject->versions.items[i];
        if (version->deleted) {
            continue;
        }

        sr_plan_add(plan, &plan->compatible_with, version->entry, version->number);
        if ((level & SR_TRANSITIVE) == 0) {
            return;
        }
    }
}

/* Turn an error of the worker into the response. @return false if there was one */
static bool outcome_require(struct sr_request *request)
{
    const struct sti_err *err = &request->outcome.err;

    if (err->code == STI_E_INVALID_ARGUMENT) {
        (void)sr_reject(request, SR_INVALID_SCHEMA, "Invalid schema: %s", err->msg);
    } else if (err->code == STI_E_RESOURCE_EXHAUSTED) {
        (void)sr_reject(request, SR_INVALID_SCHEMA, "the schema is too complex: %s", err->msg);
    } else if (err->code != STI_OK) {
        (void)sr_reject(request, SR_UNAVAILABLE, "%s", err->msg);
    }
    return err->code == STI_OK;
}

/* Find the newest version of the subject that is the request's schema. If there is none, the
 * outcome has the parsed schema, and its comparison with the versions that `level` names.
 * @param step  what to return if the result is false
 * @return false if the worker must run, or the request has failed */
static bool version_search(struct sr_request *request, bool also_deleted, int level,
                           const struct sr_version **found, enum sr_step *step)
{
    const struct sr_subject *subject = sr_subject_find(request->registry->state, request->subject);
    uint32_t count = subject == NULL ? 0 : subject->versions.count;
    uint64_t spelling = spelling_of(request);

    *found = NULL;
    for (uint32_t i = count; i-- > 0;) {
        const struct sr_version *version = subject->versions.items[i];
        if ((also_deleted || !version->deleted) &&
            is_spelled(version->entry, request->schema, spelling)) {
            *found = version;
            return true;
        }
    }

    struct sr_plan *plan = plan_begin(request, false, level);
    for (uint32_t i = count; i-- > 0;) {
        const struct sr_version *version = subject->versions.items[i];
        if ((also_deleted || !version->deleted) && may_be_same(version->entry, request->schema)) {
            sr_plan_add(plan, &plan->same_as, version->entry, version->number);
        }
    }
    plan_add_level(plan, subject, level);

    *step = sr_is_computed(request, plan) ? SR_RESPOND : SR_COMPUTE;
    if (*step == SR_COMPUTE || !outcome_require(request)) {
        return false;
    }

    if (request->outcome.is_same) {
        *found = sr_version_find(subject, request->outcome.same_label, true);
        spelling_remember((*found)->entry, spelling);
    }
    return true;
}

enum sr_step sr_look_up(struct sr_request *request)
{
    bool also_deleted = sr_flag(request, "deleted");
    const struct sr_version *version;
    enum sr_step step = SR_RESPOND;

    if (sr_require_subject(request, also_deleted) == NULL || !references_resolve(request, true) ||
        !version_search(request, also_deleted, 0, &version, &step)) {
        return step;
    }
    if (version == NULL) {
        return sr_reject(request, SR_SCHEMA_NOT_FOUND, "Schema not found");
    }
    return sr_reply_formatted(request, version->entry, version);
}

/* ---- registering ---------------------------------------------------------------------------- */

static enum sr_step registered_reply(struct sr_request *request, const struct sr_entry *entry,
                                     int32_t number)
{
    struct sti_string *reply = sr_reply(request, "{");
    sr_buffer_number(reply, "id", entry->id);
    sr_buffer_number(reply, "version", number);

    /* Clients cache a schema in this response instead of their own, and then apply its rules. */
    if (entry->has_rules || entry->has_metadata) {
        sr_buffer_entry(reply, entry, false);
    }
    return sr_reply_end(request, "}");
}

/* The entry that the parsed schema would be stored as. The caller holds it. */
static struct sr_entry *entry_of_outcome(const struct sr_request *request)
{
    const struct sr_outcome *outcome = &request->outcome;
    const struct sr_entry *schema = request->schema;
    struct sr_entry *entry =
        sr_entry_new(schema->type, outcome->text, strlen(outcome->text), outcome->descriptor);

    for (uint32_t i = 0; i < schema->link_count; i++) {
        const struct sr_link *link = &schema->links[i];
        sr_entry_add_link(entry, link->name, link->subject, link->version);
    }
    sr_entry_seal(entry, &request->registry->key);
    return entry;
}

static bool has_rules(const struct sr_state *state, const struct sr_subject *subject)
{
    const struct sr_version *latest = sr_version_find(subject, SR_LATEST, false);
    const struct sr_setting *own = subject == NULL ? NULL : subject->settings[SR_CONFIG];
    const struct sr_setting *global = state->global.settings[SR_CONFIG];

    return (latest != NULL && latest->entry->has_rules) || (own != NULL && own->has_rules) ||
           (global != NULL && global->has_rules);
}

/* @param number  SR_UNSET: the next one */
static enum sr_step version_append(struct sr_request *request, const struct sr_entry *entry,
                                   int32_t number)
{
    struct sr_state *state = request->registry->state;
    const struct sr_subject *subject = sr_subject_find(state, request->subject);
    const struct sr_version *last = sr_version_find(subject, SR_LATEST, true);

    if (has_rules(state, subject)) {
        return sr_reject(request, SR_NOT_PERMITTED,
                         "the subject '%s' has a ruleSet of another registry, which a new version "
                         "would lose: this registry does not support rules",
                         request->subject);
    }
    if (number == SR_UNSET && last != NULL && last->number == INT32_MAX) {
        return sr_reject(request, SR_NOT_PERMITTED, "the subject has no version number left");
    }
    if (number == SR_UNSET) {
        number = last == NULL ? 1 : last->number + 1;
    }

    bool is_new = entry->owner == NULL;
    uint64_t bytes = sr_subject_cost(request->subject) + (is_new ? sr_entry_cost(entry) : 0);
    if (!sr_require_room(request, bytes)) {
        return SR_RESPOND;
    }

    sr_record_version(&request->record, request->subject, number,
                      sr_version_find(subject, number, true), entry, false, request->client);
    request->record_decides = true;
    (void)registered_reply(request, entry, number);
    return SR_APPEND;
}

static enum sr_step incompatible(struct sr_request *request, int level)
{
    struct sti_string reasons = {0};

    for (const char *at = request->outcome.messages.data; *at != '\0';) {
        size_t len = strcspn(at, "\n");
        sr_buffer_printf(&reasons, "%s%.*s", reasons.len > 0 ? "; " : "", (int)len, at);
        at += len + 1;
    }

    (void)sr_reject(request, SR_INCOMPATIBLE,
                    "Schema being registered is incompatible with an earlier schema of the subject "
                    "'%s', whose level is %s: %s",
                    request->subject, sr_level_name(level), reasons.data);
    sr_buffer_clear(&reasons);
    return SR_RESPOND;
}

/* Store a schema that the subject does not have, and that the worker has checked. */
static enum sr_step version_add(struct sr_request *request)
{
    struct sr_state *state = request->registry->state;
    const struct sr_version *last =
        sr_version_find(sr_subject_find(state, request->subject), SR_LATEST, true);
    int64_t next = last == NULL ? 1 : (int64_t)last->number + 1;

    if (request->version != SR_UNSET && request->version != next) {
        return sr_reject(request, SR_INVALID_SCHEMA, "version: the next one is %lld, not %d",
                         (long long)next, request->version);
    }

    if (sr_topic_has_lost_ids(request->registry)) {
        return sr_reject(request, SR_NOT_PERMITTED,
                         SR_LOST_IDS ". An operator must choose an id above all that records use, "
                                     "and send {\"id\": ID} with PUT /next-id");
    }

    int32_t highest_id = sr_topic_highest_id(request->registry);
    struct sr_entry *entry = entry_of_outcome(request);
    const struct sr_entry *known = sr_content_find(state, entry);
    enum sr_step step;

    if (known != NULL) {
        step = version_append(request, known, SR_UNSET);
    } else if (highest_id == INT32_MAX) {
        step = sr_reject(request, SR_NOT_PERMITTED, "the registry has no schema id left");
    } else {
        entry->id = highest_id + 1;
        step = version_append(request, entry, SR_UNSET);
    }

    sr_entry_release(entry);
    return step;
}

/* Store a version whose id is settled: `entry` has the id of the request. */
static enum sr_step version_import(struct sr_request *request, const struct sr_entry *entry)
{
    const struct sr_subject *subject = sr_subject_find(request->registry->state, request->subject);
    const struct sr_version *old = NULL;

    for (uint32_t i = 0; subject != NULL && i < subject->versions.count; i++) {
        const struct sr_version *version = subject->versions.items[i];
        bool has_id = !version->deleted && version->entry->id == entry->id;
        if (request->version == SR_UNSET ? has_id : version->number == request->version) {
            old = version;
        }
    }

    /* Other schemas may refer to that version. */
    if (old != NULL && old->entry->id != entry->id) {
        return sr_reject(
            request, SR_NOT_PERMITTED,
            "version %d of the subject '%s' has the id %d: delete it permanently first",
            old->number, request->subject, old->entry->id);
    }
    if (old != NULL && !old->deleted) {
        return registered_reply(request, old->entry, old->number);
    }
    return version_append(request, entry, request->version);
}

/* Invariant 2: an id that was deleted permanently may return only with the schema that it had.
 * @return false if it has failed the request */
static bool import_id_require(struct sr_request *request, const struct sr_entry *entry)
{
    struct sr_state *state = request->registry->state;
    const struct sr_deleted_id *slot = sr_deleted_find(state, entry->id);
    if (slot == NULL || slot->id < entry->id) {
        return true;
    }

    if (slot->id > entry->id) {
        if (!sr_flag(request, "force")) {
            (void)sr_reject(request, SR_NOT_PERMITTED,
                            "the id %d may have been deleted permanently: add force=true if it "
                            "has never meant another schema here",
                            entry->id);
        }
        return sr_flag(request, "force");
    }

    /* The deleted text may be that of another registry, which prints schemas differently. */
    bool is_same = slot->checksum == sr_entry_checksum(state, entry) ||
                   slot->checksum == sr_entry_checksum(state, request->schema);
    if (!is_same) {
        (void)sr_reject(request, SR_NOT_PERMITTED,
                        "the id %d meant another schema before it was deleted, and records may "
                        "still use it: choose another id",
                        entry->id);
    }
    return is_same;
}

/* The mode IMPORT: the client chooses the id, and compatibility is not checked. */
static enum sr_step import(struct sr_request *request)
{
    struct sr_state *state = request->registry->state;
    struct sr_entry *known = sr_id_at(state, sr_id_seek(state, request->id), request->id);

    if (known != NULL && sr_entry_same_content(known, request->schema)) {
        return version_import(request, known);
    }

    struct sr_plan *plan = plan_begin(request, true, 0);
    if (known != NULL && may_be_same(known, request->schema)) {
        sr_plan_add(plan, &plan->same_as, known, known->id);
    }
    if (!sr_is_computed(request, plan)) {
        return SR_COMPUTE;
    }
    if (!outcome_require(request)) {
        return SR_RESPOND;
    }

    if (known != NULL && !request->outcome.is_same) {
        return sr_reject(request, SR_NOT_PERMITTED, "the id %d means another schema already",
                         request->id);
    }
    if (known != NULL) {
        return version_import(request, known);
    }

    struct sr_entry *entry = entry_of_outcome(request);
    entry->id = request->id;
    enum sr_step step =
        import_id_require(request, entry) ? version_import(request, entry) : SR_RESPOND;
    sr_entry_release(entry);
    return step;
}

enum sr_step sr_register(struct sr_request *request)
{
    struct sr_state *state = request->registry->state;
    enum sr_mode mode = sr_mode_of(state, request->subject);
    int level = mode == SR_READWRITE ? sr_level_of(state, request->subject) : 0;
    const struct sr_version *found;
    enum sr_step step = SR_RESPOND;

    if (!references_resolve(request, true)) {
        return SR_RESPOND;
    }
    if (mode == SR_IMPORT && request->id != SR_UNSET) {
        return sr_require(request, STI_GATEWAY_ALTER, NULL) ? import(request) : SR_RESPOND;
    }

    /* A schema that the subject has is returned in every mode, so that producers keep running. */
    if (!version_search(request, false, level, &found, &step)) {
        return step;
    }
    if (found != NULL && (request->id <= 0 || request->id == found->entry->id)) {
        return registered_reply(request, found->entry, found->number);
    }

    if (!sr_require_writable(request) || !references_resolve(request, false)) {
        return SR_RESPOND;
    }
    if (mode == SR_IMPORT) {
        return sr_reject(request, SR_NOT_PERMITTED,
                         "the subject '%s' is in the mode IMPORT, so a new schema needs an id",
                         request->subject);
    }
    if (request->id > 0) {
        return sr_reject(
            request, SR_NOT_PERMITTED,
            "id: the subject '%s' is not in the mode IMPORT, so the registry chooses it",
            request->subject);
    }
    return request->outcome.message_count > 0 ? incompatible(request, level) : version_add(request);
}

/* ---- testing -------------------------------------------------------------------------------- */

static enum sr_step verdict_reply(struct sr_request *request, const char *messages)
{
    struct sti_string *reply = sr_reply(request, "{\"is_compatible\":");
    sr_buffer_put(reply, messages == NULL ? "true" : "false");

    if (sr_flag(request, "verbose")) {
        sr_buffer_put(reply, ",\"messages\":[");
        for (const char *at = messages; at != NULL && *at != '\0';) {
            size_t len = strcspn(at, "\n");
            sr_buffer_comma(reply);
            sr_buffer_quote(reply, at, len);
            at += len + (at[len] == '\n');
        }
        sr_buffer_put(reply, "]");
    }
    return sr_reply_end(request, "}");
}

enum sr_step sr_check_compatibility(struct sr_request *request)
{
    struct sr_state *state = request->registry->state;
    const struct sr_subject *subject = sr_subject_find(state, request->subject);
    const struct sr_version *version = sr_version_find(subject, request->version, false);
    bool names_version = request->http->segment_count == 5;
    int level = sr_level_of(state, request->subject);

    /* Any schema is compatible with the latest version of an empty subject. */
    if (version == NULL && request->version != SR_LATEST) {
        return sr_reject(request, SR_VERSION_NOT_FOUND, "Version %d not found.", request->version);
    }
    if (!references_resolve(request, true)) {
        return SR_RESPOND;
    }

    struct sr_plan *plan = plan_begin(request, false, level);
    if (!names_version) {
        plan_add_level(plan, subject, level);
    } else if (version != NULL && level != 0) {
        sr_plan_add(plan, &plan->compatible_with, version->entry, version->number);
    }
    if (!sr_is_computed(request, plan)) {
        return SR_COMPUTE;
    }

    const struct sr_outcome *outcome = &request->outcome;
    if (outcome->err.code == STI_E_INVALID_ARGUMENT && sr_flag(request, "verbose")) {
        struct sti_err err = outcome->err;
        (void)sti_err_wrap(&err, err.code, "Invalid schema");
        return verdict_reply(request, err.msg);
    }
    return outcome_require(request) ? verdict_reply(request, outcome->messages.data) : SR_RESPOND;
}
