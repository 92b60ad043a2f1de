/* records.c -- the records of the topic _schemas. Keys and values are JSON, in the forms that
 * Confluent's registry and Karapace write, so that a copy of their topic loads:
 *
 *     key                                         value (null removes the key)
 *     SCHEMA, subject, version                    subject, version, id, schemaType, references,
 *                                                 metadata, schema, guid, deleted
 *     CONFIG, subject (null: global)              compatibilityLevel, compatibilityPolicy,
 *                                                 normalize
 *     MODE, subject (null: global)                mode
 *     DELETE_SUBJECT, subject                     version: soft-deletes all versions up to it
 *     CLEAR_SUBJECT, subject (null: all)          removes soft-deleted versions; only read
 *     NOOP, subject (names a slot)                highestId, deletedId, checksum, guid
 *     NOOP, subject "streamit.continued"          highestId, continued
 *
 * The value of NOOP, streamitDescriptor and streamitOwner are ours. The owner is the client that
 * the record's memory is charged to, so that all nodes agree on it, also after a restart.
 *
 * A SCHEMA has "guid" only if that was imported, or is not the one that guid.c computes.
 *
 * Compaction compares the bytes of keys, and registries differ in the order of the members. So a
 * record that replaces another one repeats its key exactly.
 */
#include <stdcountof.h>
#include <strings.h>

#include "state.h"
#include "streamit/base64.h"

#define OWNER_FIELD      "streamitOwner"
#define DESCRIPTOR_FIELD "streamitDescriptor"

static const char *const keytypes[SR_KIND_COUNT] = {"CONFIG", "MODE", "DELETE_SUBJECT"};
static const char *const modes[] = {"READWRITE", "READONLY", "IMPORT"};
static const char *const policies[] = {"STRICT", "LENIENT"};
static const char *const levels[] = {[0] = "NONE",
                                     [SR_BACKWARD] = "BACKWARD",
                                     [SR_FORWARD] = "FORWARD",
                                     [SR_BACKWARD | SR_FORWARD] = "FULL",
                                     [SR_TRANSITIVE | SR_BACKWARD] = "BACKWARD_TRANSITIVE",
                                     [SR_TRANSITIVE | SR_FORWARD] = "FORWARD_TRANSITIVE",
                                     [SR_TRANSITIVE | SR_BACKWARD | SR_FORWARD] =
                                         "FULL_TRANSITIVE"};

/* ---- names ---------------------------------------------------------------------------------- */

static int name_find(const char *const *names, size_t count, const char *name)
{
    for (size_t i = 0; name != NULL && i < count; i++) {
        if (names[i] != NULL && strcasecmp(names[i], name) == 0) {
            return (int)i;
        }
    }
    return SR_UNSET;
}

int sr_level_parse(const char *name)
{
    return name_find(levels, countof(levels), name);
}

int sr_mode_parse(const char *name)
{
    return name_find(modes, countof(modes), name);
}

int sr_policy_parse(const char *name)
{
    return name_find(policies, countof(policies), name);
}

const char *sr_policy_name(int policy)
{
    return policy == SR_UNSET ? NULL : policies[policy];
}

const char *sr_level_name(int level)
{
    return level == SR_UNSET ? NULL : levels[level];
}

const char *sr_mode_name(int mode)
{
    return modes[mode];
}

const char *sr_subject_unqualified(const char *name)
{
    while (strncmp(name, ":.:", 3) == 0) {
        name += 3;
    }
    return strncmp(name, ":.", 2) == 0 ? NULL : name;
}

/* ---- writing -------------------------------------------------------------------------------- */

void sr_buffer_entry(struct sti_string *text, const struct sr_entry *entry, bool serialized)
{
    /* Clients take a missing type for Avro, and old ones do not know the field. */
    sr_buffer_string(text, "schemaType", entry->format == &sr_avro ? NULL : entry->type);

    if (entry->link_count > 0) {
        sr_buffer_members(text, "\"references\":[");
        for (uint32_t i = 0; i < entry->link_count; i++) {
            sr_buffer_members(text, "{");
            sr_buffer_string(text, "name", entry->links[i].name);
            sr_buffer_string(text, "subject", entry->links[i].subject);
            sr_buffer_number(text, "version", entry->links[i].version);
            sr_buffer_put(text, "}");
        }
        sr_buffer_put(text, "]");
    }

    if (entry->metadata != NULL) {
        sr_buffer_members(text, "\"metadata\":");
        sr_buffer_put(text, entry->metadata);
    }

    sr_buffer_members(text, entry->unknown);
    if (serialized && entry->serialized != NULL) {
        sr_buffer_string(text, "schema", entry->serialized);
    } else {
        sr_buffer_members(text, "\"schema\":");
        sr_buffer_quote(text, entry->text, entry->text_len);
    }
}

void sr_buffer_guid(struct sti_string *text, const uint8_t *guid)
{
    char uuid[STI_GUID_TEXT_SIZE];
    sr_buffer_string(text, "guid", sti_guid_format(guid, uuid));
}

void sr_buffer_setting(struct sti_string *text, enum sr_kind kind, const struct sr_setting *setting)
{
    if (kind == SR_MODE) {
        sr_buffer_string(text, "mode", sr_mode_name(setting->value));
        return;
    }

    sr_buffer_string(text, "compatibilityLevel", sr_level_name(setting->value));
    sr_buffer_string(text, "compatibilityPolicy", sr_policy_name(setting->policy));
    if (setting->normalize != SR_UNSET) {
        sr_buffer_members(text, setting->normalize ? "\"normalize\":true" : "\"normalize\":false");
    }
    sr_buffer_members(text, setting->unknown);
}

/* @param number  of a version, or 0 */
static void key_write(struct sti_string *key, const char *keytype, const char *subject,
                      int32_t number)
{
    sr_buffer_put(key, "{");
    sr_buffer_string(key, "keytype", keytype);
    sr_buffer_string(key, "subject", subject);
    sr_buffer_members(key, subject == NULL ? "\"subject\":null" : NULL);

    if (number > 0) {
        sr_buffer_number(key, "version", number);
    }
    sr_buffer_put(key, number > 0 ? ",\"magic\":1}" : ",\"magic\":0}");
}

void sr_record_clear(struct sr_record *record)
{
    sr_buffer_clear(&record->key);
    sr_buffer_clear(&record->value);
    record->settles_ids = false;
}

static void record_begin(struct sr_record *record, const char *old_key, const char *keytype,
                         const char *subject, int32_t number)
{
    sr_record_clear(record);

    if (old_key != NULL) {
        sr_buffer_put(&record->key, old_key);
    } else {
        key_write(&record->key, keytype, subject, number);
    }
}

void sr_record_version(struct sr_record *record, const char *subject, int32_t number,
                       const struct sr_version *old, const struct sr_entry *entry, bool deleted,
                       const char *owner)
{
    struct sti_string *value = &record->value;
    record_begin(record, old == NULL ? NULL : old->key, "SCHEMA", subject, number);

    sr_buffer_put(value, "{");
    sr_buffer_string(value, "subject", subject);
    sr_buffer_number(value, "version", number);
    sr_buffer_number(value, "id", entry->id);
    if (entry->stores_guid) {
        sr_buffer_guid(value, entry->guid);
    }
    sr_buffer_entry(value, entry, false);
    sr_buffer_string(value, DESCRIPTOR_FIELD, entry->descriptor);
    sr_buffer_string(value, OWNER_FIELD, owner);
    sr_buffer_put(value, deleted ? ",\"deleted\":true}" : ",\"deleted\":false}");
}

void sr_record_version_removal(struct sr_record *record, const struct sr_version *version)
{
    record_begin(record, version->key, "SCHEMA", version->subject->name, version->number);
}

void sr_record_setting(struct sr_record *record, const char *subject, enum sr_kind kind,
                       const struct sr_setting *old, const struct sr_setting *setting,
                       const char *owner)
{
    struct sti_string *value = &record->value;
    record_begin(record, old == NULL ? NULL : old->key, keytypes[kind], subject, 0);
    if (setting == NULL) {
        return;
    }

    sr_buffer_put(value, "{");
    sr_buffer_string(value, "subject", subject);
    if (kind == SR_DELETE_SUBJECT) {
        sr_buffer_number(value, "version", setting->value);
    } else {
        sr_buffer_setting(value, kind, setting);
    }
    sr_buffer_string(value, OWNER_FIELD, owner);
    sr_buffer_put(value, "}");
}

/* Other registries write NOOP tombstones to find the end of the log. The subject keeps those from
 * removing ours. */
void sr_record_deleted_id(struct sr_record *record, struct sr_deleted_id deleted,
                          int32_t highest_id)
{
    char subject[40];
    (void)snprintf(subject, sizeof subject, "streamit.deleted.%d", deleted.id % SR_DELETED_SLOTS);
    record_begin(record, NULL, "NOOP", subject, 0);

    sr_buffer_put(&record->value, "{");
    sr_buffer_number(&record->value, "highestId", highest_id);
    sr_buffer_number(&record->value, "deletedId", deleted.id);
    sr_buffer_number(&record->value, "checksum", deleted.checksum);
    sr_buffer_guid(&record->value, deleted.guid);
    sr_buffer_put(&record->value, "}");
}

void sr_record_continuation(struct sr_record *record, int32_t highest_id)
{
    record_begin(record, NULL, "NOOP", "streamit.continued", 0);
    record->settles_ids = true;

    sr_buffer_put(&record->value, "{");
    sr_buffer_number(&record->value, "highestId", highest_id);
    sr_buffer_put(&record->value, ",\"continued\":true}");
}

/* ---- reading -------------------------------------------------------------------------------- */

/* A record that is being applied. */
struct reading {
    struct sr_state *state;
    const struct sti_record *record;
    const json_t *key;
    json_t *value; /* NULL: a tombstone */
    const char *keytype, *subject, *owner;
    struct sti_err *err;
};

static int unreadable(const struct reading *reading, const char *field)
{
    return sti_err_set(reading->err, STI_E_INVALID_ARGUMENT, "a %s record has no valid \"%s\"",
                       reading->keytype, field);
}

/* A copy of the record's key if we would spell it differently, or NULL. */
static char *foreign_key(const struct reading *reading, int32_t number)
{
    const struct sti_record *record = reading->record;
    struct sti_string ours = {0};

    key_write(&ours, reading->keytype, reading->subject, number);
    bool is_same = ours.len == record->key_len && memcmp(ours.data, record->key, ours.len) == 0;
    sr_buffer_clear(&ours);
    return is_same ? NULL : sr_memdup((const char *)record->key, record->key_len);
}

/* The members of the value that `known` does not name, or NULL. "ts" and "offset" describe a record
 * of Confluent's, not its content, so they are dropped. */
static char *unknown_members(json_t *value, const char *const *known)
{
    static const char *const common[] = {"subject", "ts", "offset", OWNER_FIELD};
    struct sti_string members = {0};

    for (void *at = json_object_iter(value); at != NULL; at = json_object_iter_next(value, at)) {
        const char *name = json_object_iter_key(at);
        bool skip = json_is_null(json_object_iter_value(at));
        for (size_t i = 0; i < countof(common); i++) {
            skip |= strcmp(name, common[i]) == 0;
        }
        for (size_t i = 0; known[i] != NULL; i++) {
            skip |= strcmp(name, known[i]) == 0;
        }

        char *json =
            skip ? NULL : json_dumps(json_object_iter_value(at), JSON_COMPACT | JSON_ENCODE_ANY);
        if (json != NULL) {
            sr_buffer_comma(&members);
            sr_buffer_quote(&members, name, strlen(name));
            sr_buffer_printf(&members, ":%s", json);
            free(json);
        }
    }

    char *copy = sr_memdup(members.data, members.len);
    sr_buffer_clear(&members);
    return copy;
}

/* Confluent's registry stores "md5" if it has encrypted metadata that the GUID depends on. */
static void guid_read(struct sr_entry *entry, const json_t *value)
{
    enum { MD5_TEXT_LEN = 24 };
    const char *md5 = sr_member_string(value, "md5");
    uint8_t bytes[MD5_TEXT_LEN];
    size_t len = 0;

    if (sr_guid_parse(sr_member_string(value, "guid"), entry->guid)) {
        entry->stores_guid = true;
    } else if (md5 != NULL && strlen(md5) == MD5_TEXT_LEN &&
               sti_base64_decode(bytes, &len, md5, MD5_TEXT_LEN) && len == STI_GUID_LEN) {
        memcpy(entry->guid, bytes, len);
    } else {
        sr_guid_compute(entry, json_object_get(value, "ruleSet"));
    }
}

static struct sr_entry *entry_read(const struct reading *reading, int32_t id)
{
    static const char *const known[] = {"version", "id",   "schemaType", "references",     "schema",
                                        "deleted", "guid", "metadata",   DESCRIPTOR_FIELD, NULL};
    json_t *value = reading->value;
    const json_t *schema = json_object_get(value, "schema");
    const char *type = sr_member_string(value, "schemaType");

    struct sr_entry *entry =
        sr_entry_new(type == NULL ? sr_avro.name : type, json_string_value(schema),
                     json_string_length(schema), sr_member_string(value, DESCRIPTOR_FIELD));
    entry->id = id;
    entry->unknown = unknown_members(value, known);
    entry->has_rules = !sr_is_empty(json_object_get(value, "ruleSet"));
    (void)sr_metadata_set(entry, json_object_get(value, "metadata"), true, &reading->state->key,
                          NULL);

    /* A reference that makes no sense stays as one that leads nowhere. */
    const json_t *references = json_object_get(value, "references");
    for (size_t i = 0; i < json_array_size(references); i++) {
        const json_t *reference = json_array_get(references, i);
        const char *name = sr_member_string(reference, "name");
        const char *subject = sr_member_string(reference, "subject");
        int32_t version = 0;

        (void)sr_member_int32(reference, "version", &version);
        if (subject != NULL && sr_subject_unqualified(subject) != NULL) {
            subject = sr_subject_unqualified(subject);
        }
        sr_entry_add_link(entry, name == NULL ? "" : name, subject == NULL ? "" : subject, version);
    }

    sr_entry_seal(entry, &reading->state->key);
    guid_read(entry, value);
    return entry;
}

static int schema_apply(const struct reading *reading)
{
    struct sr_state *state = reading->state;
    int32_t number = 0, id = SR_UNSET;

    /* Clients may have used the id even if the rest of the record is of no use. */
    if (sr_member_int32(reading->value, "id", &id) && id > state->highest_id) {
        state->highest_id = id;
    }
    if (reading->subject == NULL) {
        return unreadable(reading, "subject");
    }
    if (!sr_member_int32(reading->key, "version", &number) || number < 1) {
        return unreadable(reading, "version");
    }

    if (reading->value == NULL) {
        struct sr_version *version =
            sr_version_find(sr_subject_find(state, reading->subject), number, true);
        if (version != NULL) {
            sr_version_remove(state, version);
        }
        return STI_OK;
    }

    if (id < 0 || !json_is_string(json_object_get(reading->value, "schema"))) {
        return unreadable(reading, id < 0 ? "id" : "schema");
    }
    sr_version_put(state, reading->subject, number,
                   json_is_true(json_object_get(reading->value, "deleted")),
                   entry_read(reading, id), reading->owner, foreign_key(reading, number));
    return STI_OK;
}

static int config_read(const struct reading *reading, struct sr_setting *setting)
{
    static const char *const known[] = {"compatibilityLevel", "compatibilityPolicy", "normalize",
                                        NULL};
    json_t *value = reading->value;
    const json_t *normalize = json_object_get(value, "normalize");

    setting->value = sr_level_parse(sr_member_string(value, "compatibilityLevel"));
    if (setting->value == SR_UNSET && !sr_is_empty(json_object_get(value, "compatibilityLevel"))) {
        return unreadable(reading, "compatibilityLevel");
    }

    setting->normalize = json_is_boolean(normalize) ? json_is_true(normalize) : SR_UNSET;
    setting->policy = sr_policy_parse(sr_member_string(value, "compatibilityPolicy"));
    setting->unknown = unknown_members(value, known);
    setting->has_rules = !sr_is_empty(json_object_get(value, "defaultRuleSet")) ||
                         !sr_is_empty(json_object_get(value, "overrideRuleSet"));
    return STI_OK;
}

static int mode_read(const struct reading *reading, struct sr_setting *setting)
{
    const char *name = sr_member_string(reading->value, "mode");
    if (name == NULL) {
        return unreadable(reading, "mode");
    }

    /* The modes that we lack, such as READONLY_OVERRIDE, all forbid ordinary changes. */
    int mode = sr_mode_parse(name);
    setting->value = mode == SR_UNSET ? SR_READONLY : mode;
    return STI_OK;
}

static int deletion_read(const struct reading *reading, struct sr_setting *setting)
{
    if (reading->subject == NULL || !sr_member_int32(reading->value, "version", &setting->value)) {
        return unreadable(reading, reading->subject == NULL ? "subject" : "version");
    }

    const struct sr_subject *subject = sr_subject_find(reading->state, reading->subject);
    for (uint32_t i = 0; subject != NULL && i < subject->versions.count; i++) {
        struct sr_version *version = subject->versions.items[i];
        if (version->number <= setting->value) {
            sr_version_mark_deleted(reading->state, version);
        }
    }
    return STI_OK;
}

static int setting_apply(const struct reading *reading, enum sr_kind kind)
{
    static int (*const readers[SR_KIND_COUNT])(const struct reading *, struct sr_setting *) = {
        config_read, mode_read, deletion_read};
    struct sr_setting *setting = NULL;

    if (reading->value != NULL) {
        setting = sti_xcalloc(1, sizeof *setting);
        int rc = readers[kind](reading, setting);
        if (rc != STI_OK) {
            free(setting);
            return rc;
        }
        setting->key = foreign_key(reading, 0);
    }

    sr_setting_put(reading->state, reading->subject, kind, setting, reading->owner);
    return STI_OK;
}

/* Remove the soft-deleted versions. The subject is freed with its last one. */
static void subject_clear(struct sr_state *state, const struct sr_subject *subject)
{
    for (uint32_t i = subject == NULL ? 0 : subject->versions.count; i-- > 0;) {
        struct sr_version *version = subject->versions.items[i];
        if (version->deleted) {
            sr_version_remove(state, version);
        }
    }
}

static void clear_apply(const struct reading *reading)
{
    struct sr_state *state = reading->state;

    if (reading->subject != NULL) {
        subject_clear(state, sr_subject_find(state, reading->subject));
        return;
    }
    for (uint32_t i = state->subjects.count; i-- > 0;) {
        subject_clear(state, state->subjects.items[i]);
    }
}

static void noop_apply(const struct reading *reading)
{
    struct sr_state *state = reading->state;
    struct sr_deleted_id deleted = {0};
    int32_t id;

    if (sr_member_int32(reading->value, "highestId", &id) && id > state->highest_id) {
        state->highest_id = id;
    }
    state->is_continued |= json_is_true(json_object_get(reading->value, "continued"));
    if (sr_member_int32(reading->value, "deletedId", &deleted.id) && deleted.id >= 0 &&
        sr_member_int32(reading->value, "checksum", &deleted.checksum)) {
        (void)sr_guid_parse(sr_member_string(reading->value, "guid"), deleted.guid);
        sr_deleted_put(state, deleted);
    }
}

static int reading_apply(struct reading *reading)
{
    const char *subject = sr_member_string(reading->key, "subject");
    const char *owner = sr_member_string(reading->value, OWNER_FIELD);

    reading->keytype = sr_member_string(reading->key, "keytype");
    reading->owner = owner == NULL ? "" : owner;
    if (reading->keytype == NULL) {
        return sti_err_set(reading->err, STI_E_INVALID_ARGUMENT, "its key has no \"keytype\"");
    }
    if (subject == NULL && !sr_is_empty(json_object_get(reading->key, "subject"))) {
        return unreadable(reading, "subject");
    }

    /* Each context has ids of its own, which would collide with ours. */
    if (subject != NULL) {
        subject = sr_subject_unqualified(subject);
        if (subject == NULL) {
            return STI_OK;
        }
        reading->subject = subject[0] == '\0' ? NULL : subject;
    }

    for (int kind = 0; kind < SR_KIND_COUNT; kind++) {
        if (strcmp(reading->keytype, keytypes[kind]) == 0) {
            return setting_apply(reading, (enum sr_kind)kind);
        }
    }
    if (strcmp(reading->keytype, "SCHEMA") == 0) {
        return schema_apply(reading);
    }

    if (strcmp(reading->keytype, "NOOP") == 0) {
        noop_apply(reading);
    } else if (strcmp(reading->keytype, "CLEAR_SUBJECT") == 0 && reading->value != NULL) {
        clear_apply(reading);
    }
    return STI_OK;
}

int sr_state_apply(struct sr_state *state, const struct sti_record *record, struct sti_err *err)
{
    json_t *key = sr_object_load(record->key, record->key_len, err);
    if (key == NULL) {
        return sti_err_wrap(err, STI_E_INVALID_ARGUMENT, "its key");
    }

    /* Karapace writes a tombstone as an empty value. */
    json_t *value =
        record->value_len == 0 ? NULL : sr_object_load(record->value, record->value_len, err);
    struct reading reading = {
        .state = state, .record = record, .key = key, .value = value, .err = err};
    int rc = value == NULL && record->value_len > 0
                 ? sti_err_wrap(err, STI_E_INVALID_ARGUMENT, "its value")
                 : reading_apply(&reading);

    json_decref(key);
    json_decref(value);
    return rc;
}
