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
    DEPTH_MAX = 100, /* of references */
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
    }

    (void)json_object_del(version, "centre");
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

static void call_begin(struct fwd_schemas *schemas, const json_t *version, json_t *references,
                       const char *subject, json_t *outcome)
{
    const struct fwd_site *site = schemas->reader.site;
    uint64_t now_us = sti_now_us(site->host);
    struct sti_err err;

    if (schemas->outcome != NULL || now_us < (uint64_t)number_of(outcome, "retry")) {
        return;
    }

    json_t *body =
        json_pack("{s:O,s:O*,s:O}", "schema", json_object_get(version, "schema"), "schemaType",
                  json_object_get(version, "schemaType"), "references", references);
    if (fwd_registry_begin(&schemas->registry, subject, body, &err) == STI_OK) {
        schemas->outcome = json_incref(outcome);
        site->wake(site->user);
    } else {
        outcome_fail(outcome, now_us, &err);
    }
    json_decref(body);
}

/* Find a version in a subject of the centre, or begin the next call that this needs. References come
 * first. They keep their subjects, but may have other version numbers there.
 * @return its "id" and "version"; NULL: not yet, and `err` is set if something has failed */
static const json_t *version_resolve(struct fwd_schemas *schemas, json_t *version,
                                     const char *subject, int depth, struct sti_err *err)
{
    json_t *outcome = member_get(member_get(version, "centre"), subject);
    if (number_of(outcome, "id") > 0) {
        return outcome;
    }

    const json_t *links = json_object_get(version, "references");
    json_t *references = json_array();
    for (size_t i = 0; i < json_array_size(links); i++) {
        const json_t *link = json_array_get(links, i), *found = NULL;
        const char *name = text_of(link, "subject");
        json_t *linked = json_object_get(json_object_get(schemas->by_name, name),
                                         digits_of(number_of(link, "version")).text);

        if (linked == NULL || depth == DEPTH_MAX) {
            (void)sti_err_set(err, STI_E_NOT_FOUND,
                              "a reference of subject %.100s is missing, or nested too deeply",
                              subject);
        } else {
            found = version_resolve(schemas, linked, name, depth + 1, err);
        }
        if (found == NULL) {
            json_decref(references);
            return NULL;
        }
        (void)json_array_append_new(
            references, json_pack("{s:O*,s:s,s:I}", "name", json_object_get(link, "name"),
                                  "subject", name, "version", number_of(found, "version")));
    }

    call_begin(schemas, version, references, subject, outcome);
    json_decref(references);
    if (text_of(outcome, "error") != NULL) {
        (void)sti_err_set(err, STI_E_UNAVAILABLE,
                          "cannot register subject %.60s at the centre: %.150s", subject,
                          text_of(outcome, "error"));
    }
    return NULL;
}

/* ---- records -------------------------------------------------------------------------------- */

/* Replace an ID of the site. One that is none stays. @return false if the record must wait */
static bool id_translate(struct fwd_schemas *schemas, struct fwd_schema_use *use, int field,
                         uint32_t *id)
{
    json_t *subjects = json_object_get(schemas->by_id, digits_of(*id).text);
    char subject[SUBJECT_SIZE];

    json_t *version = version_choose(subjects, use, field, subject);
    if (version == NULL && (subjects == NULL || field == KEY)) {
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

    const json_t *found = version_resolve(schemas, version, subject, 0, &use->error);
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
                                    .change_count = 1};
}

void fwd_schemas_fini(struct fwd_schemas *schemas)
{
    fwd_reader_close(&schemas->reader);
    fwd_registry_cancel(&schemas->registry);
    json_decref(schemas->outcome);
    json_decref(schemas->by_id);
    json_decref(schemas->by_name);
}

/* @return true if the call has ended */
static bool call_poll(struct fwd_schemas *schemas, uint64_t now_us)
{
    int32_t id = 0, version = 0;
    struct sti_err err;

    int rc = fwd_registry_poll(&schemas->registry, &id, &version, &err);
    if (rc == STI_E_WOULD_BLOCK) {
        return false;
    }

    if (rc == STI_OK) {
        (void)json_object_set_new(schemas->outcome, "version", json_integer(version));
        (void)json_object_set_new(schemas->outcome, "id", json_integer(id));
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
