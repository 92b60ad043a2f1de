/* schemas.c -- see schemas.h. The records of _schemas have the form of Confluent's registry.
 *
 * A deleted version stays in memory, because records with its ID may still wait.
 */
#include "schemas.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/alloc.h"

#define SCHEMAS_TOPIC "_schemas"

enum { KEY, VALUE };

enum {
    SUBJECT_SIZE = 2048,
    DEPTH_MAX = 100,     /* of references */
    LOST_ID_MAX = 65535, /* registries count from 1, so a larger one is not worth a call */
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
        use->ticket = 0;
    }
    if (use->known_end.epoch == log_end.epoch && offset < use->known_end.offset) {
        return true;
    }

    if (use->ticket == 0) {
        use->ticket = fwd_reader_ticket(&schemas->reader);
        use->asked_end = log_end;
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
 * would use there. @return NULL if the ID does not count in this field */
static json_t *version_choose(json_t *subjects, const struct fwd_schema_use *use, int field,
                              char subject[SUBJECT_SIZE])
{
    size_t len = strlen(use->topic);
    const char *name;
    json_t *version, *best = NULL;
    int best_rank = 0;

    json_object_foreach(subjects, name, version)
    {
        bool has_topic = strncmp(name, use->topic, len) == 0 && name[len] == '-';
        bool names_field = ends_with(name, suffixes[KEY]) || ends_with(name, suffixes[VALUE]);
        int rank = names_field ? 1 : 2 + has_topic;

        if (has_topic && strcmp(name + len, suffixes[field]) == 0) {
            rank = 4;
        }
        if (rank <= best_rank || (field == KEY && ends_with(name, suffixes[VALUE]))) {
            continue;
        }

        best = version;
        best_rank = rank;
        if (names_field || has_topic) {
            (void)snprintf(subject, SUBJECT_SIZE, "%s%s", use->target,
                           names_field ? suffixes[field] : name + len);
        } else {
            (void)snprintf(subject, SUBJECT_SIZE, "%s", name);
        }
    }
    return best;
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

/* True if an ID that the site does not know names no schema at the centre either. */
static bool is_raw(struct fwd_schemas *schemas, struct fwd_schema_use *use, int field, uint32_t id)
{
    if (schemas->registry.conf->url == NULL || id == 0 || id > LOST_ID_MAX) {
        return true;
    }

    json_t *outcome = member_get(schemas->centre, digits_of(id).text);
    const json_t *subjects = json_object_get(outcome, "answer");
    if (subjects == NULL) {
        call_begin(schemas, use, digits_of(id).text, NULL, outcome);
        return false;
    }

    for (size_t i = 0; i < json_array_size(subjects); i++) {
        const char *subject = json_string_value(json_array_get(subjects, i));
        if (field == VALUE || subject == NULL || !ends_with(subject, suffixes[VALUE])) {
            (void)sti_err_set(
                &use->error, STI_E_NOT_FOUND,
                "its schema ID %u is not in this site's registry, and may mean another "
                "schema at the centre. Import its schema here with that ID. For raw "
                "bytes or the centre's IDs, set registry to \"same\"",
                id);
            return false;
        }
    }
    return true;
}

/* ---- records -------------------------------------------------------------------------------- */

/* Replace an ID of the site. One that is none stays. @return false if the record must wait */
static bool id_translate(struct fwd_schemas *schemas, struct fwd_schema_use *use, int field,
                         uint32_t *id)
{
    json_t *subjects = json_object_get(schemas->by_id, digits_of(*id).text);
    char subject[SUBJECT_SIZE];

    if (subjects == NULL) {
        return is_raw(schemas, use, field, *id);
    }

    json_t *version = version_choose(subjects, use, field, subject);
    if (version == NULL && json_object_size(subjects) > 0) {
        return true;
    }

    if (schemas->registry.conf->url == NULL) {
        (void)sti_err_set(&use->error, STI_E_CONFIG,
                          "its schema ID %u is from this site's registry, and would mean another "
                          "schema at the centre. Set the forwarder's option registry to the URL of "
                          "the centre's registry",
                          *id);
        return false;
    }
    if (version == NULL) {
        (void)sti_err_set(&use->error, STI_E_NOT_FOUND,
                          "its schema ID %u was deleted permanently: import that schema again",
                          *id);
        return false;
    }

    const json_t *found = version_resolve(schemas, version, subject, 0, use);
    *id = (uint32_t)number_of(found, "id");
    return found != NULL;
}

static bool field_translate(struct fwd_schemas *schemas, struct fwd_schema_use *use, int field,
                            const uint8_t **data, uint32_t len, void **copy)
{
    const uint8_t *at = *data;
    if (len < 5 || at[0] != 0) {
        return true;
    }

    uint32_t site_id = (uint32_t)at[1] << 24 | (uint32_t)at[2] << 16 | (uint32_t)at[3] << 8 | at[4];
    uint32_t id = site_id;
    if (use->last[field].site_id == id && use->last[field].change_count == schemas->change_count) {
        id = use->last[field].centre_id;
    } else if (!id_translate(schemas, use, field, &id)) {
        return false;
    }
    use->last[field].change_count = schemas->change_count;
    use->last[field].site_id = site_id;
    use->last[field].centre_id = id;

    if (id != site_id) {
        uint8_t *bytes = memcpy(sti_xcalloc(1, len), at, len);
        for (int i = 1; i <= 4; i++) {
            bytes[i] = (uint8_t)(id >> (32 - 8 * i));
        }
        *data = *copy = bytes;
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

    if (is_current(schemas, use, record->offset, log_end) &&
        field_translate(schemas, use, KEY, &record->key, record->key_len, &copies[KEY]) &&
        field_translate(schemas, use, VALUE, &record->value, record->value_len, &copies[VALUE])) {
        return true;
    }

    if (schemas->recheck_us == 0) {
        schemas->recheck_us = sti_now_us(schemas->reader.site->host) + RECHECK_S * FWD_SECOND_US;
    }
    return false;
}

/* ---- all together --------------------------------------------------------------------------- */

void fwd_schemas_init(struct fwd_schemas *schemas, const struct fwd_site *site,
                      const struct fwd_registry_conf *conf)
{
    *schemas = (struct fwd_schemas){.reader = {.site = site,
                                               .topic = SCHEMAS_TOPIC,
                                               .rights = STI_RIGHT_READ,
                                               .apply = record_apply},
                                    .registry.conf = conf,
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

    if (schemas->outcome != NULL && call_poll(schemas, now_us)) {
        has_news = true;
    }
    if (schemas->recheck_us != 0 && now_us >= schemas->recheck_us) {
        schemas->recheck_us = 0;
        has_news = true;
    }
    return has_news;
}
