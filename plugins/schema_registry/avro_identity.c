/* avro_identity.c -- the identity of an Avro schema; see avro_identity.h.
 *
 * It reads the stored texts, which are valid and have one spelling for all else. The hash of a type
 * has only the full names of the named types in it. The identity is the hash of the root, plus
 * those of all definitions that the root leads to. A sum has no order, and the key is secret, so a
 * client cannot make two sums equal.
 *
 * If references give one name two meanings, all definitions count, each with its place. Such a
 * schema is never the same as one without references.
 */
#include "avro_identity.h"

#include <stdcountof.h>

#include "json_text.h"

struct definition {
    uint64_t hash;
    struct use *uses;           /* the named types in it */
    struct definition *pending; /* the next one whose uses are still to follow */
    bool is_reached;
};

struct use {
    struct use *next;
    struct definition *definition;
};

struct walk {
    struct sr_work work;
    const struct sr_hash_key *key;
    json_t *definitions; /* a table from full names to struct definition */
    struct sti_string scratch;
    uint64_t sequence; /* the hash of all definitions in their order */
    bool is_ambiguous;
};

/* Where a type is. */
struct scope {
    const char *space; /* "" is none */
    struct definition *owner;
};

static uint64_t type_hash(struct walk *walk, const json_t *json, struct scope scope);

/* @return the full name, which is valid until the next use of walk->scratch */
static const char *qualify(struct walk *walk, const char *name, const char *space)
{
    if (strchr(name, '.') != NULL || space[0] == '\0') {
        return name + (name[0] == '.');
    }

    walk->scratch.len = 0;
    sr_buffer_printf(&walk->scratch, "%s.%s", space, name);
    return walk->scratch.data;
}

static uint64_t use_add(struct walk *walk, struct scope scope, struct definition *definition,
                        const char *full_name)
{
    struct use *use = sr_alloc(&walk->work, 1, sizeof *use);
    if (use != NULL && definition != NULL) {
        *use = (struct use){scope.owner->uses, definition};
        scope.owner->uses = use;
    }
    return sr_hash_string(walk->key, 0, full_name);
}

static bool is_primitive(const char *name)
{
    static const char *const names[] = {"boolean", "bytes", "double", "float",
                                        "int",     "long",  "null",   "string"};
    return bsearch(&name, names, countof(names), sizeof *names, sr_string_order) != NULL;
}

/* Like the parser, this also finds a type without a namespace from inside of one. */
static uint64_t name_hash(struct walk *walk, const char *name, struct scope scope)
{
    if (is_primitive(name)) {
        return sr_hash_string(walk->key, 0, name);
    }

    const char *full_name = qualify(walk, name, scope.space);
    struct definition *inside = sr_table_get(&walk->work, walk->definitions, full_name);
    struct definition *outside = sr_table_get(&walk->work, walk->definitions, name);

    walk->is_ambiguous |= inside != NULL && outside != NULL && inside != outside;
    return inside != NULL ? use_add(walk, scope, inside, full_name)
                          : use_add(walk, scope, outside, name);
}

static uint64_t value_hash(struct walk *walk, const json_t *json)
{
    walk->scratch.len = 0;
    sr_json_print(&walk->work, &walk->scratch, json, SR_JSON_SORTED);
    return sr_hash(walk->key, 0, walk->scratch.data, walk->scratch.len);
}

static uint64_t field_hash(struct walk *walk, const json_t *json, struct scope scope);

/* The attributes of a type or a field, without its namespace.
 * @param inner  the attribute that has types: "fields", "items", "values", or "type" of a field */
static uint64_t attributes_hash(struct walk *walk, const json_t *json, const char *inner,
                                struct scope scope)
{
    bool is_field = sr_equal(inner, "type");
    uint64_t sum = 0;

    for (void *at = json_object_iter((json_t *)json); at != NULL && walk->work.rc == STI_OK;
         at = json_object_iter_next((json_t *)json, at)) {
        const char *name = json_object_iter_key(at);
        const json_t *value = json_object_iter_value(at);
        uint64_t hash = 0;

        if (sr_equal(name, inner) && sr_equal(inner, "fields")) {
            for (size_t i = 0; i < json_array_size(value); i++) {
                hash = sr_hash_number(walk->key, hash,
                                      field_hash(walk, json_array_get(value, i), scope));
            }
        } else if (sr_equal(name, inner)) {
            hash = type_hash(walk, value, scope);
        } else if (sr_equal(name, "aliases")) {
            for (size_t i = 0; i < json_array_size(value); i++) {
                hash += value_hash(walk, json_array_get(value, i));
            }
        } else if (is_field || !sr_equal(name, "namespace")) {
            hash = value_hash(walk, value);
        } else {
            continue;
        }
        sum += sr_hash_string(walk->key, hash, name);
    }
    return sr_hash_number(walk->key, 1, sum);
}

static uint64_t field_hash(struct walk *walk, const json_t *json, struct scope scope)
{
    return attributes_hash(walk, json, "type", scope);
}

static uint64_t definition_hash(struct walk *walk, const json_t *json, const char *name,
                                struct scope outer)
{
    const char *space = sr_json_name(json_object_get(json, "namespace"));
    struct scope scope = {.space = space != NULL ? space : outer.space,
                          .owner = sr_alloc(&walk->work, 1, sizeof *scope.owner)};
    const char *qualified = qualify(walk, name, scope.space);
    const char *full_name = sr_copy(&walk->work, qualified, strlen(qualified));
    if (full_name == NULL) {
        return 0;
    }

    const struct definition *earlier = sr_table_get(&walk->work, walk->definitions, full_name);
    sr_table_set(&walk->work, walk->definitions, full_name, scope.owner);
    uint64_t hash =
        sr_hash_string(walk->key, attributes_hash(walk, json, "fields", scope), full_name);

    scope.owner->hash = hash;
    walk->sequence = sr_hash_number(walk->key, walk->sequence, hash);
    walk->is_ambiguous |= earlier != NULL && earlier->hash != hash;
    return use_add(walk, outer, scope.owner, full_name);
}

static uint64_t type_hash(struct walk *walk, const json_t *json, struct scope scope)
{
    if (!sr_charge(&walk->work, 1, 0)) {
        return 0;
    }
    if (sr_json_name(json) != NULL) {
        return name_hash(walk, sr_json_name(json), scope);
    }

    if (json_is_array(json)) {
        uint64_t hash = 2;
        for (size_t i = 0; i < json_array_size(json); i++) {
            hash = sr_hash_number(walk->key, hash, type_hash(walk, json_array_get(json, i), scope));
        }
        return hash;
    }

    const char *name = sr_json_name(json_object_get(json, "name"));
    if (name != NULL) {
        return definition_hash(walk, json, name, scope);
    }
    return attributes_hash(walk, json, json_object_get(json, "items") != NULL ? "items" : "values",
                           scope);
}

static void document_walk(struct walk *walk, const struct sr_schema *schema,
                          struct definition *root)
{
    struct sr_budget *budget = walk->work.budget;
    uint64_t bytes_before = budget->bytes;
    json_t *json = sr_json_load(&walk->work, &(struct sr_input){.text = schema->text}, false);
    uint64_t json_bytes = bytes_before - budget->bytes;

    *root = (struct definition){0};
    root->hash = type_hash(walk, json, (struct scope){.space = "", .owner = root});
    json_decref(json);
    budget->bytes += walk->work.rc == STI_OK ? json_bytes : 0;
}

/* The sum of the different definitions that the root leads to. Two references may define one type
 * alike. */
static uint64_t reached_sum(struct walk *walk, struct definition *root)
{
    json_t *counted = json_object();
    uint64_t sum = 0;

    for (struct definition *at = root; at != NULL && walk->work.rc == STI_OK; at = at->pending) {
        char key[24];
        (void)snprintf(key, sizeof key, "%llx", (unsigned long long)at->hash);
        if (sr_table_get(&walk->work, counted, key) == NULL) {
            sr_table_set(&walk->work, counted, key, at);
            sum += at->hash;
        }

        for (const struct use *use = at->uses; use != NULL; use = use->next) {
            if (!use->definition->is_reached) {
                use->definition->is_reached = true;
                use->definition->pending = at->pending;
                at->pending = use->definition;
            }
        }
    }
    json_decref(counted);
    return sum;
}

int avro_identity(const struct sr_schema *schema, const struct sr_reference *references,
                  size_t reference_count, const struct sr_hash_key *key, struct sr_budget *budget,
                  uint64_t *out, struct sti_err *err)
{
    struct walk walk = {
        .work = {.budget = budget, .err = err}, .key = key, .definitions = json_object()};
    struct definition root;

    for (size_t i = 0; i < reference_count; i++) {
        document_walk(&walk, references[i].schema, &root);
    }
    document_walk(&walk, schema, &root);

    bool is_ambiguous = walk.is_ambiguous && reference_count > 0;
    *out = sr_hash_number(key, root.hash, is_ambiguous ? walk.sequence : reached_sum(&walk, &root));
    *out |= 1u;

    json_decref(walk.definitions);
    sr_buffer_clear(&walk.scratch);
    sr_arena_free(&walk.work.arena);
    return walk.work.rc;
}
