/* metadata.c -- the member "metadata" of a schema: tags, properties, and the names of the sensitive
 * properties. The registry stores and serves it, and gives it no meaning, with one exception: the
 * property "confluent:version" is the number of the version. */
#include "json_text.h"
#include "state.h"

#define VERSION_PROPERTY "confluent:version"

enum { METADATA_BYTES_MAX = 64 << 10 };

static char *dump(const json_t *json)
{
    char *text = json_dumps(json, JSON_COMPACT | JSON_SORT_KEYS | JSON_ENCODE_ANY);
    if (text == NULL) {
        sti_xalloc_fail();
    }
    return text;
}

/* Java's clients take a number or a boolean for its text. @return NULL for anything else */
static json_t *text_of(json_t *value)
{
    if (json_is_integer(value) || json_is_boolean(value)) {
        char *text = dump(value);
        json_t *string = json_string(text);
        free(text);
        return string;
    }
    return sr_json_name(value) != NULL ? json_incref(value) : NULL;
}

/* A list of strings, sorted and without repetitions. @return NULL for anything else */
static json_t *set_of(json_t *list)
{
    size_t count = json_array_size(list);
    const char **names = sti_xcalloc(count + 1, sizeof *names);
    bool is_valid = json_is_array(list);

    for (size_t i = 0; i < count; i++) {
        names[i] = sr_json_name(json_array_get(list, i));
        is_valid &= names[i] != NULL;
    }

    json_t *set = is_valid ? json_array() : NULL;
    if (is_valid) {
        qsort(names, count, sizeof *names, sr_string_order);
    }
    for (size_t i = 0; is_valid && i < count; i++) {
        if (i == 0 || strcmp(names[i - 1], names[i]) != 0) {
            (void)json_array_append_new(set, json_string(names[i]));
        }
    }
    free(names);
    return set;
}

/* An object with each value converted. @return NULL if it is none, or a conversion fails */
static json_t *map_of(json_t *object, json_t *(*convert)(json_t *))
{
    json_t *map = json_is_object(object) ? json_object() : NULL;

    for (void *at = json_object_iter(object); at != NULL; at = json_object_iter_next(object, at)) {
        json_t *value = convert(json_object_iter_value(at));
        if (json_object_set_new(map, json_object_iter_key(at), value) != 0) {
            json_decref(map);
            return NULL;
        }
    }
    return map;
}

/* The one spelling of valid metadata, without empty members. @return NULL after an error */
static json_t *canonical_of(json_t *metadata, struct sti_err *err)
{
    if (!json_is_object(metadata)) {
        (void)sti_err_set(err, STI_E_INVALID_ARGUMENT, "expected an object");
        return NULL;
    }

    json_t *canonical = json_object();
    for (void *at = json_object_iter(metadata); at != NULL;
         at = json_object_iter_next(metadata, at)) {
        const char *name = json_object_iter_key(at);
        json_t *value = json_object_iter_value(at);
        if (sr_is_empty(value)) {
            continue;
        }

        value = sr_equal(name, "tags")         ? map_of(value, set_of)
                : sr_equal(name, "properties") ? map_of(value, text_of)
                : sr_equal(name, "sensitive")  ? set_of(value)
                                               : NULL;
        if (json_object_set_new(canonical, name, value) != 0) {
            (void)sti_err_set(err, STI_E_INVALID_ARGUMENT,
                              "\"%.40s\" is not valid: expected \"properties\" with strings, "
                              "\"tags\" with lists of strings, or \"sensitive\" with a list",
                              name);
            json_decref(canonical);
            return NULL;
        }
    }
    return canonical;
}

static json_t *metadata_load(const struct sr_entry *entry)
{
    return entry->metadata == NULL ? NULL : json_loads(entry->metadata, JSON_ALLOW_NUL, NULL);
}

/* @param metadata  given */
static void metadata_put(struct sr_entry *entry, json_t *metadata, const struct sr_hash_key *key)
{
    json_t *properties = json_object_get(metadata, "properties");
    const char *number = sr_member_string(properties, VERSION_PROPERTY);

    free(entry->metadata);
    entry->metadata = dump(metadata);
    entry->has_metadata = !sr_is_empty(metadata);
    entry->metadata_version = number == NULL ? 0 : strtoll(number, NULL, 10);

    (void)json_object_del(properties, VERSION_PROPERTY);
    if (json_object_size(properties) == 0) {
        (void)json_object_del(metadata, "properties");
    }

    char *rest = dump(metadata);
    entry->metadata_hash = sr_is_empty(metadata) ? 0 : sr_hash_string(key, 0, rest) | 1u;
    free(rest);
    json_decref(metadata);
}

int sr_metadata_set(struct sr_entry *entry, json_t *metadata, bool stored,
                    const struct sr_hash_key *key, struct sti_err *err)
{
    if (metadata == NULL || json_is_null(metadata)) {
        return STI_OK;
    }
    if (!stored && json_dumpb(metadata, NULL, 0, JSON_COMPACT) > METADATA_BYTES_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "it has more than %d bytes",
                           METADATA_BYTES_MAX);
    }

    json_t *canonical = canonical_of(metadata, err);
    if (canonical == NULL && !stored) {
        return STI_E_INVALID_ARGUMENT;
    }
    metadata_put(entry, canonical != NULL ? canonical : json_deep_copy(metadata), key);
    return STI_OK;
}

void sr_metadata_copy(struct sr_entry *entry, const struct sr_entry *from, int64_t number,
                      const struct sr_hash_key *key)
{
    json_t *metadata = metadata_load(from);
    if (metadata == NULL) {
        return;
    }

    json_t *properties = json_object_get(metadata, "properties");
    if (number > 0 && json_object_get(properties, VERSION_PROPERTY) != NULL) {
        (void)json_object_set_new(properties, VERSION_PROPERTY,
                                  json_sprintf("%lld", (long long)number));
    }
    metadata_put(entry, metadata, key);
}

bool sr_metadata_fits(const struct sr_entry *wanted, const struct sr_version *version)
{
    const struct sr_entry *entry = version->entry;
    int64_t number = entry->metadata_version != 0 ? entry->metadata_version : version->number;

    return wanted->metadata == NULL ||
           (wanted->metadata_hash == entry->metadata_hash &&
            (wanted->metadata_version == 0 || wanted->metadata_version == number));
}

bool sr_metadata_has(const struct sr_entry *entry, const json_t *wanted)
{
    json_t *metadata = metadata_load(entry), *properties = json_object_get(metadata, "properties");
    bool has_all = entry->has_metadata;

    for (void *at = json_object_iter((json_t *)wanted); at != NULL && has_all;
         at = json_object_iter_next((json_t *)wanted, at)) {
        has_all = json_equal(json_object_get(properties, json_object_iter_key(at)),
                             json_object_iter_value(at));
    }
    json_decref(metadata);
    return has_all;
}
