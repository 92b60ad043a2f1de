/* registration.c -- the steps of the requests that bring a schema: to register it, to look it up in
 * a subject, or to test its compatibility.
 *
 * Producers register the same schema again and again. So an entry remembers the hashes of the last
 * requests that the worker has found to mean it. Those requests need no parsing the next time.
 */
#include "registry.h"

#include <stdcountof.h>

/* ---- finding the schema --------------------------------------------------------------------- */

/* The first subject that a schema of the plan references, and that the client may not see; or NULL.
 * A node comes after one that references it, so the client can read that name there. */
static const char *hidden_subject(const struct sr_request *request, const struct sr_plan *plan)
{
    for (uint32_t i = 0; i < plan->node_count; i++) {
        const struct sr_entry *entry = plan->nodes[i].entry;
        for (uint32_t k = 0; k < entry->link_count; k++) {
            if (!sr_may_see(request, entry->links[k].subject)) {
                return entry->links[k].subject;
            }
        }
    }
    return NULL;
}

/* A schema can use the types of its indirect references, so these need the right too. */
static bool references_require(struct sr_request *request)
{
    struct sr_registry *registry = request->registry;
    struct sr_plan *plan =
        sr_plan_new(registry->state, ++registry->plan_count, request->schema, false, false, 0);
    const char *hidden = hidden_subject(request, plan);
    bool is_allowed = hidden == NULL || sr_require(request, STI_GATEWAY_DESCRIBE, hidden);

    sr_plan_free(plan);
    return is_allowed;
}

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
    return schema->link_count == 0 || references_require(request);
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
    for (size_t i = 0; i < countof(entry->spellings); i++) {
        if (entry->spellings[i] == spelling) {
            return true;
        }
    }
    return sr_entry_same_content(entry, schema);
}

/* A class that is generated from an Avro schema has its references written out. */
static bool may_be_same(const struct sr_entry *entry, const struct sr_entry *schema)
{
    bool is_written_out = schema->format == &sr_avro && schema->link_count == 0;
    return entry->format == schema->format &&
           (is_written_out || sr_entry_same_links(entry, schema));
}

static struct sr_plan *plan_begin(struct sr_request *request, bool stored, int level)
{
    struct sr_registry *registry = request->registry;
    struct sr_plan *plan =
        sr_plan_new(registry->state, ++registry->plan_count, request->schema, stored,
                    is_normalizing(request), level & (SR_BACKWARD | SR_FORWARD));

    if (level != 0 && sr_is_lenient(registry->state, request->subject)) {
        sr_plan_make_lenient(plan);
    }
    return plan;
}

/* Like sr_is_computed, for a plan that compares. */
static bool is_compared(struct sr_request *request, struct sr_plan *plan)
{
    request->hides_reasons =
        request->outcome.message_count > 0 && hidden_subject(request, plan) != NULL;
    return sr_is_computed(request, plan);
}

/* Why the schema is incompatible, with a newline after each reason; or NULL. The reasons name the
 * fields of all that the compared versions reference. */
static const char *reasons_of(const struct sr_request *request)
{
    return request->hides_reasons ? "the reasons are hidden, because a version references a "
                                    "subject on whose topic you lack DESCRIBE\n"
                                  : request->outcome.messages.data;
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
        bool is_small = request->registry->worker.call_bytes < SR_BUDGET_FULL.bytes;
        (void)sr_reject(request, SR_INVALID_SCHEMA, "the schema is too complex: %s%s", err->msg,
                        is_small ? " (the limit on memory grows with node.memory_bytes_max)" : "");
    } else if (err->code != STI_OK) {
        (void)sr_reject(request, SR_UNAVAILABLE, "%s", err->msg);
    }
    return err->code == STI_OK;
}

/* The entry that the parsed schema would be stored as, without metadata, id and GUID. The caller
 * holds it. */
static struct sr_entry *entry_of_outcome(const struct sr_request *request)
{
    const struct sr_outcome *outcome = &request->outcome;
    struct sr_entry *entry = sr_entry_like(request->schema, outcome->text, outcome->descriptor);

    sr_entry_seal(entry, &request->registry->key);
    return entry;
}

static bool is_candidate(const struct sr_request *request, const struct sr_version *version,
                         bool also_deleted)
{
    return (also_deleted || !version->deleted) && sr_metadata_fits(request->schema, version);
}

/* The newest candidate with exactly this content, or NULL. */
static const struct sr_version *version_with(const struct sr_request *request,
                                             const struct sr_subject *subject,
                                             const struct sr_entry *content, bool also_deleted)
{
    /* NOLINTNEXTLINE(clang-analyzer-core.NullDereference): callers have matched one of its versions */
    for (uint32_t i = subject->versions.count; i-- > 0;) {
        const struct sr_version *version = subject->versions.items[i];
        if (is_candidate(request, version, also_deleted) &&
            sr_entry_same_content(version->entry, content)) {
            return version;
        }
    }
    return NULL;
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
        if (is_candidate(request, version, also_deleted) &&
            is_spelled(version->entry, request->schema, spelling)) {
            *found = version_with(request, subject, version->entry, also_deleted);
            return true;
        }
    }

    struct sr_plan *plan = plan_begin(request, false, level);
    for (uint32_t i = count; i-- > 0;) {
        const struct sr_version *version = subject->versions.items[i];
        if (is_candidate(request, version, also_deleted) &&
            may_be_same(version->entry, request->schema)) {
            sr_plan_add(plan, &plan->same_as, version->entry, version->number);
        }
    }
    plan_add_level(plan, subject, level);

    *step = is_compared(request, plan) ? SR_RESPOND : SR_COMPUTE;
    if (*step == SR_COMPUTE || !outcome_require(request)) {
        return false;
    }

    /* Several versions can be the same schema. The one with the request's text keeps its id. */
    if (request->outcome.is_same) {
        struct sr_entry *entry = entry_of_outcome(request);
        *found = version_with(request, subject, entry, also_deleted);
        sr_entry_release(entry);
        if (*found == NULL) {
            *found = sr_version_find(subject, request->outcome.same_label, true);
        }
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
    sr_buffer_guid(reply, entry->guid);

    /* Clients cache a schema in this response instead of their own, and then apply its rules. */
    if (entry->has_rules || entry->has_metadata) {
        sr_buffer_entry(reply, entry, false);
    }
    return sr_reply_end(request, "}");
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

    for (const char *at = reasons_of(request); *at != '\0';) {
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

/* Invariant 2 for GUIDs. The computed one covers neither the type, nor the schemas that the
 * references lead to. */
static void guid_choose(struct sr_state *state, struct sr_entry *entry)
{
    sr_guid_compute(entry, NULL);
    while (sr_guid_is_taken(state, entry, true)) {
        sr_guid_vary(entry);
    }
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

    int64_t named = request->schema->metadata_version;
    if (named != 0 && named != next) {
        return sr_reject(request, SR_INVALID_SCHEMA,
                         "confluent:version: the next one is %lld, not %lld", (long long)next,
                         (long long)named);
    }

    if (sr_topic_has_lost_ids(request->registry)) {
        return sr_reject(request, SR_NOT_PERMITTED,
                         SR_LOST_IDS ". An operator must choose an id above all that records use, "
                                     "and send {\"id\": ID} with PUT /next-id");
    }

    int64_t id = sr_topic_next_id(request->registry);
    struct sr_entry *entry = entry_of_outcome(request);

    /* A version without metadata of its own inherits that of the one before. */
    const struct sr_version *latest =
        sr_version_find(sr_subject_find(state, request->subject), SR_LATEST, false);
    const struct sr_entry *source =
        request->schema->metadata == NULL && latest != NULL ? latest->entry : request->schema;
    if (source->has_metadata) {
        sr_metadata_copy(entry, source, next, &state->key);
    }

    const struct sr_entry *known = sr_content_find(state, entry);
    enum sr_step step;

    if (known != NULL) {
        step = version_append(request, known, SR_UNSET);
    } else if (id > INT32_MAX) {
        step = sr_reject(request, SR_NOT_PERMITTED, "the registry has no schema id left");
    } else {
        entry->id = (int32_t)id;
        guid_choose(state, entry);
        step = version_append(request, entry, SR_UNSET);
        request->record.settles_ids = step == SR_APPEND;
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

/* Import a further version with an id that the state has. Its GUID and its metadata stay. */
static enum sr_step known_import(struct sr_request *request, const struct sr_entry *known)
{
    const struct sr_entry *schema = request->schema;
    char guid[STI_GUID_TEXT_SIZE];

    if (request->has_guid && memcmp(request->guid, known->guid, STI_GUID_LEN) != 0) {
        return sr_reject(request, SR_NOT_PERMITTED, "the id %d has the GUID %s already", known->id,
                         sti_guid_format(known->guid, guid));
    }
    if (schema->metadata != NULL && (schema->metadata_hash != known->metadata_hash ||
                                     schema->metadata_version != known->metadata_version)) {
        return sr_reject(request, SR_NOT_PERMITTED, "the id %d has other metadata already",
                         known->id);
    }
    return version_import(request, known);
}

/* Import the parsed schema with an id that the state does not have. */
static enum sr_step new_import(struct sr_request *request)
{
    struct sr_state *state = request->registry->state;
    struct sr_entry *entry = entry_of_outcome(request);
    enum sr_step step = SR_RESPOND;

    entry->id = request->id;
    sr_metadata_copy(entry, request->schema, 0, &state->key);
    if (request->has_guid) {
        memcpy(entry->guid, request->guid, STI_GUID_LEN);
        entry->stores_guid = true;
    } else {
        guid_choose(state, entry);
    }

    if (sr_guid_is_taken(state, entry, !sr_flag(request, "force"))) {
        (void)sr_reject(request, SR_NOT_PERMITTED,
                        "guid: it means another schema, or did before a permanent deletion; leave "
                        "it out to get a new one");
    } else if (import_id_require(request, entry)) {
        step = version_import(request, entry);
    }

    sr_entry_release(entry);
    return step;
}

/* The mode IMPORT: the client chooses the id, and compatibility is not checked. */
static enum sr_step import(struct sr_request *request)
{
    struct sr_state *state = request->registry->state;
    struct sr_entry *known = sr_id_at(state, sr_id_seek(state, request->id), request->id);

    if (known != NULL && sr_entry_same_content(known, request->schema)) {
        return known_import(request, known);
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
    return known != NULL ? known_import(request, known) : new_import(request);
}

/* A request with metadata and no schema means that of the latest version.
 * @return false if it has failed the request */
static bool schema_inherit(struct sr_request *request)
{
    const struct sr_subject *subject = sr_require_subject(request, false);
    if (subject == NULL) {
        return false;
    }

    const struct sr_entry *latest = sr_version_find(subject, SR_LATEST, false)->entry;
    struct sr_entry *schema = sr_entry_like(latest, latest->text, latest->descriptor);
    sr_metadata_copy(schema, request->schema, 0, &request->registry->key);
    sr_entry_release(request->schema);
    request->schema = schema;
    return true;
}

enum sr_step sr_register(struct sr_request *request)
{
    struct sr_state *state = request->registry->state;
    enum sr_mode mode = sr_mode_of(state, request->subject);
    int level = mode == SR_READWRITE ? sr_level_of(state, request->subject) : 0;
    const struct sr_version *found;
    enum sr_step step = SR_RESPOND;

    if ((request->inherits_schema && !schema_inherit(request)) ||
        !references_resolve(request, true)) {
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
    if (!is_compared(request, plan)) {
        return SR_COMPUTE;
    }

    const struct sr_outcome *outcome = &request->outcome;
    if (outcome->err.code == STI_E_INVALID_ARGUMENT && sr_flag(request, "verbose")) {
        struct sti_err err = outcome->err;
        (void)sti_err_wrap(&err, err.code, "Invalid schema");
        return verdict_reply(request, err.msg);
    }
    return outcome_require(request) ? verdict_reply(request, reasons_of(request)) : SR_RESPOND;
}
