/* schemas.c -- see schemas.h. The records of _schemas have the form of Confluent's registry.
 *
 * A deleted version stays in memory, because records with its ID may still exist.
 */
#include "schemas.h"

#include <ctype.h>
#include <jansson.h>

#include "streamit/reload.h"
#include "streamit/schema_verdict.h"

enum { TARGET_AGE_MS = 5000, ID_SIZE = 24 };

#define IGNORE_OPTION "--ignore-schema-ids"

/* What one topic _schemas has had. */
struct registry {
    /* ID: {"digest": NUMBER, "subjects": {NAME: null}, "references": {"VERSION/SUBJECT": null}}. An
     * ID that was deleted permanently before the topic was read has none of them. */
    json_t *ids;
    json_t *versions; /* "VERSION/SUBJECT": its member of `ids` */
    int64_t next;     /* the offset to read */
};

struct schemas {
    struct registry source, target;
    uint8_t target_id[16];
    bool target_gives_ids; /* it has a registry whose topic no mirror fills */
    int64_t target_ms;     /* when the target was last read; 0: read it before the next use */
    rd_kafka_t *client;    /* reads the source; NULL until it is needed */
};

/* Protects mirror.schemas. It is never taken with state_lock, because its holder may wait. */
static pthread_mutex_t schemas_mu = PTHREAD_MUTEX_INITIALIZER;

/* ---- the records of _schemas ----------------------------------------------------------------- */

static uint64_t digest_add(uint64_t digest, const json_t *json)
{
    char *text = must(json_dumps(json, JSON_COMPACT | JSON_SORT_KEYS | JSON_ENCODE_ANY));

    digest = hash64_text(digest, text);
    free(text);
    return digest;
}

/* Registries differ in white space, and in the order of attributes. */
static json_int_t digest_of(const json_t *version, const char *schema)
{
    const json_t *references = json_object_get(version, "references");
    const char *type = json_string_value(json_object_get(version, "schemaType"));
    json_t *parsed = json_loads(schema, JSON_DECODE_ANY, NULL);
    uint64_t digest = hash64_text(HASH64_INIT, type != NULL ? type : "AVRO");

    digest = parsed != NULL ? digest_add(digest, parsed) : digest;
    for (const char *at = schema; parsed == NULL && *at != '\0'; at++) {
        digest = isspace((unsigned char)*at) ? digest : hash64_text(digest, (char[]){*at, '\0'});
    }
    json_decref(parsed);
    return (json_int_t)(json_array_size(references) > 0 ? digest_add(digest, references) : digest);
}

static json_t *member_get(json_t *object, const char *name)
{
    if (json_object_get(object, name) == NULL) {
        (void)json_object_set_new(object, name, json_object());
    }
    return must(json_object_get(object, name));
}

static const char *id_format(json_int_t id, char text[ID_SIZE])
{
    (void)snprintf(text, ID_SIZE, "%lld", (long long)id);
    return text;
}

/* Add a member that is named after the version and the subject of a record or a reference. */
static void version_set(json_t *object, const json_t *version, json_t *value)
{
    const char *subject = json_string_value(json_object_get(version, "subject"));
    json_t *name = must(
        json_sprintf("%lld/%s", (long long)json_integer_value(json_object_get(version, "version")),
                     subject != NULL ? subject : ""));

    (void)json_object_set(object, json_string_value(name), value);
    json_decref(name);
}

static void registry_apply(struct registry *registry, const void *value, size_t len)
{
    json_t *json = json_loadb(value, len, 0, NULL);
    const char *subject = json_string_value(json_object_get(json, "subject"));
    const char *schema = json_string_value(json_object_get(json, "schema"));
    json_int_t deleted_id = json_integer_value(json_object_get(json, "deletedId"));
    char id[ID_SIZE];

    /* Each context has IDs of its own, and records do not name theirs. */
    if (subject != NULL && schema != NULL && strncmp(subject, ":.", 2) != 0) {
        json_t *entry = member_get(registry->ids,
                                   id_format(json_integer_value(json_object_get(json, "id")), id));
        (void)json_object_set_new(entry, "digest", json_integer(digest_of(json, schema)));
        (void)json_object_set_new(member_get(entry, "subjects"), subject, json_null());
        version_set(registry->versions, json, entry);

        const json_t *references = json_object_get(json, "references");
        for (size_t i = 0; i < json_array_size(references); i++) {
            version_set(member_get(entry, "references"), json_array_get(references, i),
                        json_null());
        }
    } else if (deleted_id > 0) {
        (void)member_get(registry->ids, id_format(deleted_id, id));
    }
    json_decref(json);
}

static bool record_apply(void *registry, const struct sti_record *record)
{
    registry_apply(registry, record->value, record->value_len);
    return true;
}

static void registry_clear(struct registry *registry)
{
    (void)json_object_clear(registry->ids);
    (void)json_object_clear(registry->versions);
    registry->next = 0;
}

/* ---- reading both topics; with schemas_mu, and without state_lock ---------------------------- */

static int target_records_read(struct mirror *m, struct registry *target, int64_t end,
                               struct sti_err *err)
{
    int64_t from = target->next > 0 ? target->next : STI_START_BEGINNING;
    struct scan scan = {SCHEMAS_TOPIC, 0, from, record_apply, target};

    int rc = target_scan(m, &scan, end, err);
    if (rc == STI_OK) {
        target->next = scan.next;
    } else {
        registry_clear(target);
    }
    return rc;
}

static int target_registry_find(struct mirror *m, bool *is_found, struct sti_err *err)
{
    struct sti_admin_plugins *plugins = NULL;

    int rc = sti_admin_list_plugins(m->target, &plugins, err);
    for (size_t i = 0; rc == STI_OK && i < plugins->count; i++) {
        *is_found |= strcmp(plugins->instances[i]->plugin, "schema_registry") == 0;
    }
    sti_admin_plugins_free(plugins);
    return rc;
}

static int target_read(struct mirror *m, struct sti_err *err)
{
    struct schemas *schemas = m->schemas;
    struct sti_admin_description *topic = NULL;

    int rc = sti_admin_describe_topic(m->target, SCHEMAS_TOPIC, &topic, err);
    schemas->target_gives_ids = rc == STI_OK && !settings_is_copy(topic);
    if (rc == STI_E_UNKNOWN_TOPIC) {
        registry_clear(&schemas->target);
        rc = topic_is_selected(&m->options, SCHEMAS_TOPIC)
                 ? STI_OK
                 : target_registry_find(m, &schemas->target_gives_ids, err);
    } else if (rc == STI_OK && topic->partitions[0].log_end < 0) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "it has no leader in the target");
    } else if (rc == STI_OK) {
        if (memcmp(schemas->target_id, topic->topic_id, sizeof schemas->target_id) != 0) {
            memcpy(schemas->target_id, topic->topic_id, sizeof schemas->target_id);
            registry_clear(&schemas->target);
        }
        if (schemas->target.next < topic->partitions[0].log_end) {
            rc = target_records_read(m, &schemas->target, topic->partitions[0].log_end, err);
        }
    }

    sti_admin_description_free(topic);
    schemas->target_ms = rc == STI_OK ? now_ms() : 0;
    return rc;
}

static int source_read(struct mirror *m, struct sti_err *err)
{
    struct schemas *schemas = m->schemas;
    struct registry *source = &schemas->source;
    int64_t start = 0, end = 0;

    int rc = source_error(rd_kafka_query_watermark_offsets(m->source.admin, SCHEMAS_TOPIC, 0,
                                                           &start, &end, source_timeout_ms(m)),
                          "list offsets", err);
    if (rc != STI_OK || source->next == end) {
        return rc;
    }

    if (source->next > end) { /* it was created again */
        registry_clear(source);
    }
    source->next = MAX(source->next, start);

    if (schemas->client == NULL) {
        rc = source_client_new(&m->source, &schemas->client, err);
    }
    if (rc == STI_OK) {
        struct scan scan = {SCHEMAS_TOPIC, 0, source->next, record_apply, source};
        rc = source_scan(m, schemas->client, &scan, err);
        source->next = scan.next;
    }
    return rc;
}

/* ---- comparing ------------------------------------------------------------------------------- */

static struct schemas *schemas_lock(struct mirror *m)
{
    pthread_mutex_lock(&schemas_mu);
    if (m->schemas == NULL) {
        m->schemas = xcalloc(1, sizeof *m->schemas);
        m->schemas->source.ids = must(json_object());
        m->schemas->target.ids = must(json_object());
        m->schemas->source.versions = must(json_object());
        m->schemas->target.versions = must(json_object());
    }
    return m->schemas;
}

static bool digests_differ(const json_t *in_source, const json_t *in_target)
{
    const json_t *a = json_object_get(in_source, "digest");
    const json_t *b = json_object_get(in_target, "digest");

    return a != NULL && b != NULL && !json_equal(a, b);
}

/* Compare two schemas, and all that they reference. Equal digests mean equal names of references. */
static bool is_different(const struct schemas *schemas, const json_t *in_source,
                         const json_t *in_target)
{
    bool differs = digests_differ(in_source, in_target);
    if (differs || json_object_get(in_target, "references") == NULL) {
        return differs;
    }

    /* The loop also visits the names that it adds, and each of them once. */
    json_t *names = must(json_object());
    (void)json_object_update(names, json_object_get(in_source, "references"));
    for (void *at = json_object_iter(names); at != NULL && !differs;
         at = json_object_iter_next(names, at)) {
        const char *name = json_object_iter_key(at);
        const json_t *referenced = json_object_get(schemas->source.versions, name);

        differs = digests_differ(referenced, json_object_get(schemas->target.versions, name));
        (void)json_object_update_missing(names, json_object_get(referenced, "references"));
    }
    json_decref(names);
    return differs;
}

/* The mirror does not decode, so the schema of another topic may always fit. */
static bool has_schema(const struct sti_schema_mark *mark, const json_t *entry, const char *topic,
                       bool is_key)
{
    enum sti_schema_owner owner = STI_OWNER_NONE;
    const char *subject;
    json_t *unused;

    json_object_foreach(json_object_get(entry, "subjects"), subject, unused)
    {
        (void)sti_schema_owner_add(&owner, subject, topic, is_key);
    }
    return owner != STI_OWNER_NONE && sti_schema_judge(mark, owner, true) != STI_SCHEMA_RAW;
}

/* @param is_current  the source was read after the record was written; it may become true */
static int mark_check(struct mirror *m, const struct sti_schema_mark *mark, const char *topic,
                      bool is_key, bool *is_current, struct sti_err *err)
{
    struct schemas *schemas = m->schemas;
    char id[ID_SIZE];

    int rc = now_ms() - schemas->target_ms > TARGET_AGE_MS ? target_read(m, err) : STI_OK;
    const json_t *in_target = json_object_get(schemas->target.ids, id_format(mark->id.number, id));
    const json_t *in_source = json_object_get(schemas->source.ids, id);
    bool is_unused = in_target == NULL && schemas->target_gives_ids;

    if (rc == STI_OK && (in_target != NULL || is_unused) && !*is_current &&
        (in_source == NULL || is_different(schemas, in_source, in_target))) {
        rc = source_read(m, err);
        in_source = json_object_get(schemas->source.ids, id);
        *is_current = rc == STI_OK;
    }
    if (rc != STI_OK) {
        return sti_err_wrap(
            err, rc, "cannot read " SCHEMAS_TOPIC " to compare schema IDs (see " IGNORE_OPTION ")");
    }
    if (!(is_unused || is_different(schemas, in_source, in_target)) ||
        !has_schema(mark, in_source, topic, is_key)) {
        return STI_OK;
    }

    schemas->target_ms = 0;
    if (is_unused) {
        return sti_err_set(err, STI_E_ALREADY_EXISTS,
                           "the schema ID %s of %.40s is missing in the target's registry, which "
                           "may reuse it. Mirror " SCHEMAS_TOPIC
                           " too, import the schemas, or use " IGNORE_OPTION
                           " if all readers keep the source's registry",
                           id, topic);
    }
    return sti_err_set(err, STI_E_ALREADY_EXISTS,
                       "the schema ID %s of %.50s means another schema in the target's registry. "
                       "Move to a cluster without schemas of its own, or use " IGNORE_OPTION
                       " if all readers keep the source's registry",
                       id, topic);
}

int schemas_check_record(struct mirror *m, struct partition *part, const struct sti_record *record,
                         struct sti_err *err)
{
    int rc = STI_OK;
    if (!m->source.has_schemas || m->options.ignore_schema_ids) {
        return rc;
    }

    for (int is_key = 0; rc == STI_OK && is_key <= 1; is_key++) {
        /* No registry gives a GUID to another schema. */
        struct sti_schema_mark mark;
        if (!sti_schema_mark_find(record, is_key, &mark) || mark.id.has_guid) {
            continue;
        }

        /* Most records are like the one before. A new round, and so a new end, checks them again. */
        struct checked_id *last = &part->checked_ids[is_key];
        if (mark.id.number == last->number && record->offset < last->end &&
            (mark.is_number || !last->is_number)) {
            continue;
        }

        int64_t end = MAX(part->source_end, record->offset + 1);
        bool was_current = record->offset < part->schemas_end, is_current = was_current;

        state_unlock();
        (void)schemas_lock(m);
        rc = mark_check(m, &mark, part->topic->name, is_key, &is_current, err);
        pthread_mutex_unlock(&schemas_mu);
        state_lock();

        part->schemas_end = is_current && !was_current ? end : part->schemas_end;
        *last = (struct checked_id){mark.id.number, mark.is_number, rc == STI_OK ? end : 0};
    }
    return rc;
}

int schemas_check_all(struct mirror *m, struct sti_err *err)
{
    const struct schemas *schemas = schemas_lock(m);
    const char *id;
    json_t *in_source;

    int rc = target_read(m, err);
    if (rc == STI_OK) {
        rc = source_read(m, err);
    }
    if (rc != STI_OK) {
        (void)sti_err_wrap(err, rc, "cannot compare " SCHEMAS_TOPIC);
    }

    json_object_foreach(schemas->source.ids, id, in_source)
    {
        const json_t *in_target = json_object_get(schemas->target.ids, id);
        bool is_missing = in_target == NULL && json_object_size(in_source) > 0;

        if (rc == STI_OK && (is_missing || is_different(schemas, in_source, in_target))) {
            rc = sti_err_set(
                err, STI_E_ALREADY_EXISTS,
                "the schema ID %s %s the target, whose " SCHEMAS_TOPIC
                " is open. Save the schemas that only the target has. Then run `streamit "
                "topic release " SCHEMAS_TOPIC "` there, and delete that topic",
                id, is_missing ? "is missing in" : "means another schema in");
        }
    }
    pthread_mutex_unlock(&schemas_mu);
    return rc;
}

void schemas_free(struct mirror *m)
{
    if (m->schemas == NULL) {
        return;
    }

    if (m->schemas->client != NULL) {
        rd_kafka_destroy(m->schemas->client);
    }
    json_decref(m->schemas->source.ids);
    json_decref(m->schemas->target.ids);
    json_decref(m->schemas->source.versions);
    json_decref(m->schemas->target.versions);
    free(m->schemas);
}
