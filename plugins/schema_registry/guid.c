/* guid.c -- the GUID of a schema. As in Confluent's registry, it is the MD5 of these parts, without
 * separators, so that a schema has one GUID in all registries, and a record need not store it:
 *
 *     the stored text
 *     of each reference: the name, the subject, and the version in 4 bytes, big-endian
 *     with metadata: the byte 1, and the strings of its tags, properties and sensitive names
 *     with a ruleSet: the byte 1, and the strings of its rules
 *
 * Different schemas can have the same parts. registration.c then chooses another GUID.
 */
#include <ctype.h>
#include <nettle/md5.h>

#include "state.h"

static void string_add(struct md5_ctx *md5, const char *string)
{
    if (string != NULL) {
        md5_update(md5, strlen(string), (const uint8_t *)string);
    }
}

static void number_add(struct md5_ctx *md5, int32_t number)
{
    uint32_t bits = (uint32_t)number;
    const uint8_t bytes[] = {(uint8_t)(bits >> 24), (uint8_t)(bits >> 16), (uint8_t)(bits >> 8),
                             (uint8_t)bits};
    md5_update(md5, sizeof bytes, bytes);
}

/* Add the keys and strings of a value in their order, which is sorted in all records. */
static void value_add(struct md5_ctx *md5, json_t *value, int depth)
{
    string_add(md5, json_string_value(value));

    for (size_t i = 0; depth > 0 && i < json_array_size(value); i++) {
        value_add(md5, json_array_get(value, i), depth - 1);
    }
    for (void *at = json_object_iter(value); depth > 0 && at != NULL;
         at = json_object_iter_next(value, at)) {
        string_add(md5, json_object_iter_key(at));
        value_add(md5, json_object_iter_value(at), depth - 1);
    }
}

static void members_add(struct md5_ctx *md5, const json_t *object, const char *const *names)
{
    for (; *names != NULL; names++) {
        value_add(md5, json_object_get(object, *names), 2);
    }
}

static void rules_add(struct md5_ctx *md5, const json_t *rules)
{
    static const char *const names[] = {"name",   "doc",  "kind",      "mode",      "type", "tags",
                                        "params", "expr", "onSuccess", "onFailure", NULL};

    for (size_t i = 0; i < json_array_size(rules); i++) {
        const json_t *rule = json_array_get(rules, i);
        members_add(md5, rule, names);
        string_add(md5, json_is_true(json_object_get(rule, "disabled")) ? "\1" : NULL);
    }
}

void sr_guid_compute(struct sr_entry *entry, const json_t *rule_set)
{
    struct md5_ctx md5;
    md5_init(&md5);
    md5_update(&md5, entry->text_len, (const uint8_t *)entry->text);

    for (uint32_t i = 0; i < entry->link_count; i++) {
        string_add(&md5, entry->links[i].name);
        string_add(&md5, entry->links[i].subject);
        number_add(&md5, entry->links[i].version);
    }

    if (entry->metadata != NULL) {
        json_t *metadata = json_loads(entry->metadata, JSON_ALLOW_NUL, NULL);
        string_add(&md5, "\1");
        members_add(&md5, metadata, (const char *const[]){"tags", "properties", "sensitive", NULL});
        json_decref(metadata);
    }

    if (json_is_object(rule_set)) {
        string_add(&md5, "\1");
        rules_add(&md5, json_object_get(rule_set, "migrationRules"));
        rules_add(&md5, json_object_get(rule_set, "domainRules"));
        rules_add(&md5, json_object_get(rule_set, "encodingRules"));
        string_add(&md5, sr_member_string(rule_set, "enableAt"));
    }
    md5_digest(&md5, STI_GUID_LEN, entry->guid);
}

void sr_guid_vary(struct sr_entry *entry)
{
    struct md5_ctx md5;
    md5_init(&md5);
    md5_update(&md5, STI_GUID_LEN, entry->guid);
    number_add(&md5, entry->id);
    md5_digest(&md5, STI_GUID_LEN, entry->guid);
    entry->stores_guid = true;
}

bool sr_guid_parse(const char *text, uint8_t guid[STI_GUID_LEN])
{
    uint8_t bytes[STI_GUID_LEN];
    if (text == NULL) {
        return false;
    }

    for (size_t i = 0; i < STI_GUID_LEN; i++, text += 2) {
        text += (i == 4 || i == 6 || i == 8 || i == 10) && *text == '-';
        if (!isxdigit((unsigned char)text[0]) || !isxdigit((unsigned char)text[1])) {
            return false;
        }
        bytes[i] = (uint8_t)strtoul((const char[]){text[0], text[1], '\0'}, NULL, 16);
    }

    if (*text == '\0') {
        memcpy(guid, bytes, sizeof bytes);
    }
    return *text == '\0';
}
