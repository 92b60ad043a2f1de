/* schemas.c -- see schemas.h. The records of _schemas have the form of Confluent's registry.
 *
 * A deleted version stays in memory, because records with its ID may still wait.
 */
#include "schemas.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/alloc.h"
#include "streamit/schemas.h"

#define SCHEMAS_TOPIC "_schemas"

enum { KEY, VALUE };

enum {
    SUBJECT_SIZE = 2048,
    DEPTH_MAX = 100, /* of references */
    /* A registry reaches it only after hundreds of gaps, so a larger ID is not worth a call. */
    LOST_ID_MAX = 1 << 24,
    OUTCOMES_MAX = 65536, /* raw bytes can begin like any number of IDs */
    RECHECK_S = 2,
    RETRY_MAX_S = 300
};

static const char *const suffixes[] = {[KEY] = "-key", [VALUE] = "-value"};

struct digits {
    char text[24];
};

static struct digits digits_of(json_int_t number)
{
    struct digits digits;
    (void)snprintf(digits.text, sizeof digits.text, "%lld", (long long)number);
    return digits;
}

static json_int_t number_of(const json_t *object, const char *name)
{
    return json_integer_value(json_object_get(object, name));
}

static const char *text_of(const json_t *object, const char *name)
{
    return json_string_value(json_object_get(object, name));
}

/* Find or add a member that is an object. */
static json_t *member_get(json_t *object, const char *name)
{
    if (json_object_get(object, name) == NULL) {
        (void)json_object_set_new(object, name, json_object());
    }
    return json_object_get(object, name);
}

/* ---- the schemas of the site ---------------------------------------------------------------- */

static void version_add(struct fwd_schemas *schemas, json_t *version, const char *subject)
{
    json_t *subjects = member_get(schemas->by_id, digits_of(number_of(version, "id")).text);
    const json_t *other = json_object_iter_value(json_object_iter(subjects));

    /* A registry that has started again from nothing uses its IDs again. */
    if (!json_equal(json_object_get(other, "schema"), json_object_get(version, "schema"))) {
        (void)json_object_clear(subjects);
        if (other != NULL) {
            (void)json_object_clear(schemas->centre);
        }
    }

    (void)json_object_del(version, "streamitDescriptor"); /* it is large */
    (void)json_object_set(subjects, subject, version);
    (void)json_object_set(member_get(schemas->by_name, subject),
                          digits_of(number_of(version, "version")).text, version);
}

static void record_apply(struct fwd_reader *reader, const struct sti_record *record)
{
    struct fwd_schemas *schemas = (struct fwd_schemas *)reader;
    json_t *value = json_loadb((const char *)record->value, record->value_len, 0, NULL);
    const char *subject = text_of(value, "subject");

    /* Each context has IDs of its own, and records do not name theirs. */
    if (subject != NULL && strncmp(subject, ":.", 2) != 0 && text_of(value, "schema") != NULL) {
        version_add(schemas, value, subject);
    } else if (number_of(value, "deletedId") > 0) {
        (void)member_get(schemas->by_id, digits_of(number_of(value, "deletedId")).text);
    }

    schemas->change_count++;
    json_decref(value);
}

/* True if all schemas are read that were registered before a record was produced. */
static bool is_current(struct fwd_schemas *schemas, struct fwd_schema_use *use, int64_t offset,
                       struct fwd_mark log_end)
{
    if (use->ticket != 0 && fwd_reader_has(&schemas->reader, use->ticket)) {
        use->known_end = use->asked_end;
        use->known_us = use->asked_us;
        use->ticket = 0;
    }
    if (use->known_end.epoch == log_end.epoch && offset < use->known_end.offset) {
        return true;
    }

    if (use->ticket == 0) {
        use->ticket = fwd_reader_ticket(&schemas->reader);
        use->asked_end = log_end;
        use->asked_us = sti_now_us(schemas->reader.site->host);
    }
    if (schemas->reader.error.code != STI_OK) {
        (void)sti_err_set(&use->error, STI_E_UNAVAILABLE, "cannot read " SCHEMAS_TOPIC ": %.200s",
                          schemas->reader.error.msg);
    }
    return false;
}

static bool ends_with(const char *text, const char *suffix)
{
    size_t len = strlen(text), suffix_len = strlen(suffix);
    return len >= suffix_len && strcmp(text + len - suffix_len, suffix) == 0;
}

/* Choose the version for a key or value, and its subject at the centre: the one that a serializer
 * would use there. @return NULL if there are no subjects */
static json_t *version_choose(json_t *subjects, const struct fwd_schema_use *use, int field,
                              enum sti_schema_owner *owner, char subject[SUBJECT_SIZE])
{
    const char *name, *best = NULL;
    json_t *version;

    *owner = STI_OWNER_NONE;
    json_object_foreach(subjects, name, version)
    {
        best = sti_schema_owner_add(owner, name, use->topic, field == KEY) ? name : best;
    }

    if (best == NULL) {
        return NULL;
    }

    if (*owner == STI_OWNER_RECORD) {
        (void)snprintf(subject, SUBJECT_SIZE, "%s", best);
    } else {
        (void)snprintf(subject, SUBJECT_SIZE, "%s%s", use->target,
                       *owner == STI_OWNER_TOPIC_RECORD ? strrchr(best, '-') : suffixes[field]);
    }
    return json_object_get(subjects, best);
}

struct guid_lookup {
    struct sti_schema_query query;
    uint32_t number;
    int status;
    struct sti_err err;
};

static void on_guid_schema(void *arg, const char *json)
{
    (void)arg, (void)json;
}

static void on_guid_subject(void *arg, const char *subject, uint32_t id)
{
    struct guid_lookup *lookup = arg;
    (void)subject;

    lookup->number = lookup->number == 0 ? id : lookup->number;
}

static void on_registry(void *arg, const struct sti_binding *binding)
{
    struct guid_lookup *lookup = arg;

    /* Only the node's own registry has `browse`. */
    if (binding->vtable->major == STI_SCHEMAS_MAJOR && sti_schemas_of(binding)->browse != NULL) {
        lookup->status = sti_schemas_of(binding)->get(binding->self, &lookup->query, &lookup->err);
    }
}

/* Get the ID of a GUID, or 0. The registry computes most GUIDs, so its topic lacks them.
 * @return false if the record must wait */
static bool guid_resolve(struct fwd_schemas *schemas, struct fwd_schema_use *use,
                         const uint8_t *guid, uint32_t *number)
{
    const struct sti_host *host = schemas->reader.site->host;
    char principal[FWD_PRINCIPAL_SIZE];

    *number = 0;
    if (json_object_size(schemas->by_id) == 0) {
        return true;
    }

    const struct sti_request request = fwd_site_request(schemas->reader.site, principal);
    struct guid_lookup lookup = {.query = {.struct_size = sizeof lookup.query,
                                           .topic = use->topic,
                                           .client = principal,
                                           .visit = on_guid_schema,
                                           .visit_subject = on_guid_subject,
                                           .arg = &lookup,
                                           .caller = {principal, request.peer, request.listener},
                                           .guid = guid,
                                           .since_us = use->known_us}};
    host->each(host->ctx, STI_SCHEMAS_ID, on_registry, &lookup);
    *number = lookup.number;

    if (lookup.status == STI_E_THROTTLED) {
        schemas->awaits_guid = true;
    } else if (lookup.status != STI_OK && lookup.status != STI_E_NOT_FOUND) {
        (void)sti_err_set(&use->error, lookup.status, "cannot look up its GUID: %.200s",
                          lookup.err.msg);
        use->known_us = sti_now_us(host); /* the registry tries again only for a later time */
    } else {
        return true;
    }
    return false;
}

/* ---- the schemas of the centre -------------------------------------------------------------- */

static void outcome_fail(json_t *outcome, uint64_t now_us, const struct sti_err *err)
{
    if (number_of(outcome, "since") == 0) {
        (void)json_object_set_new(outcome, "since", json_integer((json_int_t)now_us));
    }

    uint64_t retry_us = fwd_retry_us(now_us, (uint64_t)number_of(outcome, "since"), RETRY_MAX_S);
    (void)json_object_set_new(outcome, "retry", json_integer((json_int_t)retry_us));
    (void)json_object_set_new(outcome, "error", json_string_nocheck(err->msg));
}

/* Begin a call if it is due, and report why the last one has failed. See fwd_registry_begin. */
static void call_begin(struct fwd_schemas *schemas, struct fwd_schema_use *use, const char *name,
                       const json_t *body, json_t *outcome)
{
    const struct fwd_site *site = schemas->reader.site;
    uint64_t now_us = sti_now_us(site->host);
    struct sti_err err;

    if (schemas->outcome == NULL && now_us >= (uint64_t)number_of(outcome, "retry")) {
        if (fwd_registry_begin(&schemas->registry, name, body, &err) == STI_OK) {
            schemas->outcome = json_incref(outcome);
            site->wake(site->user);
        } else {
            outcome_fail(outcome, now_us, &err);
        }
    }

    if (text_of(outcome, "error") != NULL) {
        (void)sti_err_set(&use->error, STI_E_UNAVAILABLE, "cannot %s %.100s at the centre: ",
                          body != NULL ? "register subject" : "look up schema ID", name);
        (void)sti_err_set(&use->cause, STI_E_UNAVAILABLE, "%s", text_of(outcome, "error"));
    }
}

void fwd_schemas_forget(struct fwd_schemas *schemas)
{
    const char *name;
    json_t *outcome;
    void *next;

    json_object_foreach_safe(schemas->centre, next, name, outcome)
    {
        if (json_object_get(outcome, "answer") != NULL) {
            (void)json_object_del(schemas->centre, name);
        }
    }
    schemas->change_count++;
}

/* Find a version in a subject of the centre, or begin the next call that this needs. References come
 * first. They keep their subjects, but may have other version numbers there.
 * @return its "id" and "version"; NULL: not yet, and use->error is set if something has failed */
static const json_t *version_resolve(struct fwd_schemas *schemas, json_t *version,
                                     const char *subject, int depth, struct fwd_schema_use *use)
{
    char key[sizeof(struct digits) + SUBJECT_SIZE];

    (void)snprintf(key, sizeof key, "%s/%s", digits_of(number_of(version, "id")).text, subject);
    json_t *outcome = member_get(schemas->centre, key);
    if (json_object_get(outcome, "answer") != NULL) {
        return json_object_get(outcome, "answer");
    }

    const json_t *links = json_object_get(version, "references");
    json_t *references = json_array();
    for (size_t i = 0; i < json_array_size(links); i++) {
        const json_t *link = json_array_get(links, i), *found = NULL;
        const char *name = text_of(link, "subject");
        json_t *linked = json_object_get(json_object_get(schemas->by_name, name),
                                         digits_of(number_of(link, "version")).text);

        if (linked == NULL || depth == DEPTH_MAX) {
            (void)sti_err_set(&use->error, STI_E_NOT_FOUND,
                              "a reference of subject %.100s is missing, or nested too deeply",
                              subject);
        } else {
            found = version_resolve(schemas, linked, name, depth + 1, use);
        }
        if (found == NULL) {
            json_decref(references);
            return NULL;
        }
        (void)json_array_append_new(
            references, json_pack("{s:O*,s:s,s:I}", "name", json_object_get(link, "name"),
                                  "subject", name, "version", number_of(found, "version")));
    }

    json_t *body =
        json_pack("{s:O,s:O*,s:o}", "schema", json_object_get(version, "schema"), "schemaType",
                  json_object_get(version, "schemaType"), "references", references);
    if (body != NULL) {
        call_begin(schemas, use, subject, body, outcome);
    }
    json_decref(body);
    return NULL;
}

/* True if bytes whose ID the site does not know are raw at the centre too. */
static bool is_raw(struct fwd_schemas *schemas, struct fwd_schema_use *use, int field,
                   const struct sti_schema_mark *mark)
{
    uint32_t id = mark->id.number;
    if (schemas->registry.conf->url == NULL || id == 0 || id > LOST_ID_MAX) {
        return true;
    }

    if (json_object_size(schemas->centre) > OUTCOMES_MAX) {
        fwd_schemas_forget(schemas);
    }

    json_t *outcome = member_get(schemas->centre, digits_of(id).text);
    const json_t *subjects = json_object_get(outcome, "answer");
    if (subjects == NULL) {
        call_begin(schemas, use, digits_of(id).text, NULL, outcome);
        return false;
    }

    /* Without the schema, nothing can be decoded. But that of a value hardly fits a key, and
     * eight bytes are more often a number. */
    enum sti_schema_owner owner = STI_OWNER_NONE;
    bool may_fit = false;
    for (size_t i = 0; i < json_array_size(subjects); i++) {
        const char *subject = json_string_value(json_array_get(subjects, i));
        if (subject != NULL) {
            (void)sti_schema_owner_add(&owner, subject, use->target, field == KEY);
            may_fit |= field == VALUE || !ends_with(subject, suffixes[VALUE]);
        }
    }
    if (owner == STI_OWNER_NONE ||
        sti_schema_judge(mark, owner, may_fit && !mark->is_number) == STI_SCHEMA_RAW) {
        return true;
    }

    (void)sti_err_set(&use->error, STI_E_NOT_FOUND,
                      "its schema ID %u is not in this site's registry, and may mean another "
                      "schema at the centre. Import its schema here with that ID. For raw "
                      "bytes or the centre's IDs, set registry to \"same\"",
                      id);
    return false;
}

/* ---- records -------------------------------------------------------------------------------- */

/* A key or value on its way. */
struct part {
    const struct sti_record *record;
    int32_t epoch;
    int field;
    struct sti_schema_mark mark;
};

/* True if a part whose schema is only probable turns out to be raw. */
static bool is_coincidence(struct fwd_schemas *schemas, struct fwd_schema_use *use,
                           const struct part *part, enum sti_schema_owner owner)
{
    bool fits[2] = {true, true};

    if (sti_schema_judge(&part->mark, owner, false) == STI_SCHEMA_RAW &&
        fwd_trial_run(schemas->trials, &use->trial, use->topic, part->record, part->epoch, fits,
                      &use->error) != STI_OK) {
        return false;
    }
    if (sti_schema_judge(&part->mark, owner, fits[part->field]) == STI_SCHEMA_RAW) {
        return true;
    }

    (void)sti_err_set(
        &use->error, STI_E_PRECONDITION,
        "its schema ID %u belongs to another subject. If that is its schema, register "
        "it here as %.60s%s. For raw bytes, forward the topic with registry = \"same\"",
        part->mark.id.number, use->topic, suffixes[part->field]);
    return false;
}

/* Read the answer of the centre. A GUID stays one if the centre has them. */
static struct sti_schema_id centre_id_of(const json_t *answer, bool wants_guid)
{
    const char *text = wants_guid ? text_of(answer, "guid") : NULL;
    struct sti_schema_id id = {.has_guid = true};
    size_t count = 0;

    for (; text != NULL && count < STI_GUID_LEN; text += 2) {
        text += *text == '-';
        if (strspn(text, "0123456789abcdefABCDEF") < 2) {
            break;
        }
        id.guid[count++] = (uint8_t)strtoul((char[]){text[0], text[1], '\0'}, NULL, 16);
    }
    return count == STI_GUID_LEN
               ? id
               : (struct sti_schema_id){.number = (uint32_t)number_of(answer, "id")};
}

/* Replace the ID of a part that has a schema. @return false if the record must wait */
static bool id_translate(struct fwd_schemas *schemas, struct fwd_schema_use *use,
                         const struct part *part, struct sti_schema_id *id)
{
    uint32_t number = id->number;
    if (id->has_guid && !guid_resolve(schemas, use, id->guid, &number)) {
        return false;
    }

    json_t *subjects = json_object_get(schemas->by_id, digits_of(number).text);
    enum sti_schema_owner owner;
    char subject[SUBJECT_SIZE];
    json_t *version = version_choose(subjects, use, part->field, &owner, subject);

    /* The subjects of an ID that was deleted permanently are not known. */
    enum sti_schema_verdict verdict =
        sti_schema_judge(&part->mark, version == NULL ? STI_OWNER_OTHER : owner, true);
    if (subjects == NULL || (version == NULL && verdict == STI_SCHEMA_RAW)) {
        return is_raw(schemas, use, part->field, &part->mark);
    }
    if (version == NULL) {
        (void)sti_err_set(&use->error, STI_E_NOT_FOUND,
                          "its schema ID %u was deleted permanently: import that schema again",
                          number);
        return false;
    }
    if (verdict != STI_SCHEMA_CERTAIN) {
        return verdict == STI_SCHEMA_RAW || is_coincidence(schemas, use, part, owner);
    }

    if (schemas->registry.conf->url == NULL) {
        (void)sti_err_set(&use->error, STI_E_CONFIG,
                          "its schema ID %u is from this site's registry, and would mean another "
                          "schema at the centre. Set the forwarder's option registry to the URL of "
                          "the centre's registry",
                          number);
        return false;
    }

    const json_t *found = version_resolve(schemas, version, subject, 0, use);
    if (found == NULL) {
        return false;
    }

    use->last[part->field].change_count = schemas->change_count;
    use->last[part->field].owner = owner;
    use->last[part->field].site_id = *id;
    use->last[part->field].centre_id = *id = centre_id_of(found, id->has_guid);
    return true;
}

enum { ID_BYTES_MAX = 1 + STI_GUID_LEN, VARINT_BYTES_MAX = 10 };

/* @return the number of bytes */
static size_t id_put(uint8_t out[ID_BYTES_MAX], const struct sti_schema_id *id)
{
    out[0] = id->has_guid;
    if (id->has_guid) {
        memcpy(out + 1, id->guid, STI_GUID_LEN);
        return 1 + STI_GUID_LEN;
    }

    for (int i = 1; i <= 4; i++) {
        out[i] = (uint8_t)(id->number >> (32 - 8 * i));
    }
    return 5;
}

/* Point the key, the value or the headers of a record to a copy with another ID.
 * @return the copy */
static void *id_replace(struct sti_record *record, const struct part *part,
                        const struct sti_schema_id *id)
{
    const struct sti_schema_mark *mark = &part->mark;
    const uint8_t **data = part->field == KEY ? &record->key : &record->value;
    uint32_t *len = part->field == KEY ? &record->key_len : &record->value_len;
    const uint8_t *rest = mark->payload;
    uint8_t text[VARINT_BYTES_MAX + ID_BYTES_MAX];
    size_t old_len = id_put(text, &mark->id), new_len = id_put(text, id);

    /* The value of a header follows its length. */
    if (mark->is_in_header) {
        data = &record->headers;
        len = &record->headers_len;
        rest = mark->indexes;
        old_len += sti_varint_put(text, (int64_t)(old_len + mark->indexes_len));

        size_t varint_len = sti_varint_put(text, (int64_t)(new_len + mark->indexes_len));
        new_len = varint_len + id_put(text + varint_len, id);
    }

    size_t before = (size_t)(rest - *data) - old_len, after = *len - before - old_len;
    uint8_t *copy = sti_xcalloc(1, before + new_len + after);
    memcpy(copy, *data, before);
    memcpy(copy + before, text, new_len);
    memcpy(copy + before + new_len, rest, after);

    *data = copy;
    *len = (uint32_t)(before + new_len + after);
    return copy;
}

/* @param record  the one to change; `part` has the stored one, for a trial */
static bool part_translate(struct fwd_schemas *schemas, struct fwd_schema_use *use,
                           struct part part, struct sti_record *record, void **copy)
{
    if (!sti_schema_mark_find(record, part.field == KEY, &part.mark)) {
        return true;
    }

    struct sti_schema_id id = part.mark.id;
    if (use->last[part.field].change_count == schemas->change_count &&
        sti_schema_id_equal(&use->last[part.field].site_id, &id) &&
        sti_schema_judge(&part.mark, use->last[part.field].owner, true) == STI_SCHEMA_CERTAIN) {
        id = use->last[part.field].centre_id;
    } else if (!id_translate(schemas, use, &part, &id)) {
        return false;
    }

    if (!sti_schema_id_equal(&id, &part.mark.id)) {
        *copy = id_replace(record, &part, &id);
    }
    return true;
}

/* True if the site's registry may give IDs that the centre does not share. */
static bool has_own_ids(const struct fwd_schemas *schemas)
{
    const struct fwd_site *site = schemas->reader.site;
    const char *url = schemas->registry.conf->url;

    if (url != NULL) {
        return strcmp(url, FWD_REGISTRY_SAME) != 0;
    }
    return !site->gateway->is_mirrored(site->gateway_self, SCHEMAS_TOPIC);
}

bool fwd_schemas_translate(struct fwd_schemas *schemas, struct fwd_schema_use *use,
                           struct sti_record *record, struct fwd_mark log_end, void *copies[2])
{
    use->error.code = STI_OK;
    use->cause.msg[0] = '\0';
    if (!has_own_ids(schemas)) {
        return true;
    }

    const struct sti_record stored = *record;
    const struct part key = {.record = &stored, .epoch = log_end.epoch, .field = KEY};
    const struct part value = {.record = &stored, .epoch = log_end.epoch, .field = VALUE};
    if (is_current(schemas, use, record->offset, log_end) &&
        part_translate(schemas, use, key, record, &copies[KEY]) &&
        part_translate(schemas, use, value, record, &copies[VALUE])) {
        return true;
    }

    if (schemas->recheck_us == 0) {
        schemas->recheck_us = sti_now_us(schemas->reader.site->host) + RECHECK_S * FWD_SECOND_US;
    }
    return false;
}

/* ---- all together --------------------------------------------------------------------------- */

void fwd_schemas_init(struct fwd_schemas *schemas, const struct fwd_site *site,
                      struct fwd_trials *trials, const struct fwd_registry_conf *conf)
{
    *schemas = (struct fwd_schemas){.reader = {.site = site,
                                               .topic = SCHEMAS_TOPIC,
                                               .rights = STI_RIGHT_READ,
                                               .apply = record_apply},
                                    .registry.conf = conf,
                                    .trials = trials,
                                    .by_id = json_object(),
                                    .by_name = json_object(),
                                    .centre = json_object(),
                                    .change_count = 1};
}

void fwd_schemas_fini(struct fwd_schemas *schemas)
{
    fwd_reader_close(&schemas->reader);
    fwd_registry_cancel(&schemas->registry);
    json_decref(schemas->outcome);
    json_decref(schemas->by_id);
    json_decref(schemas->by_name);
    json_decref(schemas->centre);
}

/* @return true if the call has ended */
static bool call_poll(struct fwd_schemas *schemas, uint64_t now_us)
{
    json_t *answer = NULL;
    struct sti_err err;

    int rc = fwd_registry_poll(&schemas->registry, &answer, &err);
    if (rc == STI_E_WOULD_BLOCK) {
        return false;
    }

    if (rc == STI_OK) {
        (void)json_object_clear(schemas->outcome);
        (void)json_object_set_new(schemas->outcome, "answer", answer);
    } else {
        outcome_fail(schemas->outcome, now_us, &err);
    }
    json_decref(schemas->outcome);
    schemas->outcome = NULL;
    return true;
}

bool fwd_schemas_poll(struct fwd_schemas *schemas, uint64_t now_us)
{
    bool has_news = fwd_reader_poll(&schemas->reader, now_us);

    if (atomic_exchange(&schemas->trials->has_news, false) || schemas->awaits_guid) {
        schemas->awaits_guid = false;
        has_news = true;
    }
    if (schemas->outcome != NULL && call_poll(schemas, now_us)) {
        has_news = true;
    }
    if (schemas->recheck_us != 0 && now_us >= schemas->recheck_us) {
        schemas->recheck_us = 0;
        has_news = true;
    }
    return has_news;
}
