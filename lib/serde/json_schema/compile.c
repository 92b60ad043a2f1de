/* compile.c -- finds the schemas of a document and of its references, and links them.
 *
 * Each schema object gets its rule when it is first seen, and waits in a queue for its keywords. So
 * nothing recurses. When the queue is empty, all $ids and anchors are known, and a $ref can be
 * resolved. Its target may be outside the known keywords, and then joins the queue.
 */
#include <stdlib.h>

#include "compiler.h"
#include "lib/base/xalloc.h"

/* For a schema with all its references. */
#define BUDGET ((struct sr_budget){.steps = 10000000, .bytes = 64u << 20})

enum { OBJECT_STEPS = 64 };

/* A document, or a schema with an $id: what a URI without a fragment names. */
struct jsv_resource {
    const char *base;
    const struct jsv_object *root;
    const struct jsv_anchor *anchors;
};

struct pending_ref {
    struct pending_ref *next;
    const struct jsv_object *object;
    const char *uri;
    bool is_dynamic;
    struct jsv_ref ref;
};

struct jsv_compiler {
    struct sr_work work;
    struct json_schema *schema;
    json_t *documents; /* the parsed references, by name */
    /* Tables: from URIs to resources, from URI#anchor and from addresses to objects, and from texts
     * to patterns. */
    json_t *resources, *objects, *patterns;
    struct jsv_object *queue;
    struct pending_ref *refs;
};

const char *jsv_print(struct sr_work *work, const char *format, ...)
{
    char text[160];
    va_list args;

    va_start(args, format);
    /* NOLINTNEXTLINE(clang-analyzer-valist.Uninitialized) */
    (void)vsnprintf(text, sizeof text, format, args);
    va_end(args);
    return sr_copy(work, text, strlen(text));
}

/* ---- what keywords need ---------------------------------------------------------------------- */

static struct jsv_object *object_of(const struct jsv_object *outer, const json_t *json)
{
    struct jsv_compiler *compiler = outer->compiler;
    char key[24];

    (void)snprintf(key, sizeof key, "%p", (const void *)json);
    struct jsv_object *object = sr_table_get(outer->work, compiler->objects, key);
    if (object != NULL || !sr_charge(outer->work, OBJECT_STEPS, 0)) {
        return object;
    }

    object = sr_alloc(outer->work, 1, sizeof *object);
    if (object != NULL) {
        *object = (struct jsv_object){.next = compiler->queue,
                                      .compiler = compiler,
                                      .work = outer->work,
                                      .json = json,
                                      .resource = outer->resource,
                                      .dialect = outer->dialect};
        compiler->queue = object;
        (void)sr_table_set(outer->work, compiler->objects, key, object);
    }
    return object;
}

const struct jsv_rule *jsv_rule_of(const struct jsv_object *outer, const json_t *json)
{
    struct jsv_object *object = json != NULL ? object_of(outer, json) : NULL;
    return object != NULL ? &object->rule : NULL;
}

const struct jsv_ref *jsv_ref_of(const struct jsv_object *object, const char *uri, bool is_dynamic)
{
    struct pending_ref *pending = sr_alloc(object->work, 1, sizeof *pending);
    if (pending == NULL) {
        return NULL;
    }

    *pending = (struct pending_ref){
        .next = object->compiler->refs, .object = object, .uri = uri, .is_dynamic = is_dynamic};
    object->compiler->refs = pending;
    return &pending->ref;
}

static struct jsv_owned *owned_add(struct jsv_compiler *compiler)
{
    struct jsv_owned *owned = sr_alloc(&compiler->work, 1, sizeof *owned);

    if (owned != NULL) {
        owned->next = compiler->schema->owned;
        compiler->schema->owned = owned;
    }
    return owned;
}

const struct jsv_pattern *jsv_pattern_of(const struct jsv_object *object, const char *text,
                                         size_t len)
{
    json_t *table = object->compiler->patterns;
    bool is_key = strlen(text) == len;

    const struct jsv_pattern *known = is_key ? sr_table_get(object->work, table, text) : NULL;
    struct jsv_owned *owned = known == NULL ? owned_add(object->compiler) : NULL;
    if (owned == NULL) {
        return known;
    }

    owned->pattern = jsv_pattern_new(object->work, text, len);
    if (is_key) {
        (void)sr_table_set(object->work, table, text, owned->pattern);
    }
    return owned->pattern;
}

const struct jnode *jsv_nodes_of(const struct jsv_object *object, const char *text)
{
    struct jsv_owned *owned = owned_add(object->compiler);
    if (owned == NULL) {
        return NULL;
    }

    const struct jnode *root = jtree_parse(&owned->tree, text, strlen(text), JTREE_LENIENT);
    if (root == NULL) {
        (void)sr_fail(object->work, STI_E_INVALID_ARGUMENT, "%s", owned->tree.error);
    }
    size_t bytes = owned->tree.nodes.capacity + owned->tree.strings.capacity;
    return sr_charge(object->work, 0, bytes) ? root : NULL;
}

/* ---- dialects and names ---------------------------------------------------------------------- */

static const char *string_get(const json_t *json, const char *keyword)
{
    return sr_json_string(json_object_get(json, keyword));
}

static bool has_vocabulary(const json_t *vocabularies, int draft, const char *name)
{
    char uri[80];

    (void)snprintf(uri, sizeof uri, "https://json-schema.org/draft/%s/vocab/%s",
                   draft == 2019 ? "2019-09" : "2020-12", name);
    return json_object_get(vocabularies, uri) != NULL;
}

/* $schema names a draft, or a reference that is a meta-schema. */
static void dialect_read(struct jsv_object *object)
{
    const char *uri = string_get(object->json, "$schema");
    if (uri == NULL) {
        return;
    }

    const json_t *meta = sr_lookup(object->work, object->compiler->documents, uri);
    if (string_get(meta, "$schema") != NULL) {
        uri = string_get(meta, "$schema");
        (void)sr_charge(object->work, strlen(uri) / JSV_BYTES_PER_STEP, 0);
    }

    int draft = strstr(uri, "draft-04") != NULL ? 4 : 7;
    if (strstr(uri, "/draft/20") != NULL) {
        draft = strstr(uri, "/draft/2019") != NULL ? 2019 : 2020;
    }

    const json_t *vocabularies = json_object_get(meta, "$vocabulary");
    object->dialect = (struct jsv_dialect){
        .draft = draft,
        .asserts_format = draft <= 7 || has_vocabulary(vocabularies, draft, "format-assertion"),
        .lacks_validation =
            vocabularies != NULL && !has_vocabulary(vocabularies, draft, "validation")};
}

/* @param fragment  out: borrowed from `uri`   @return the part before it; "" after an error */
static const char *uri_split(struct sr_work *work, const char *uri, const char **fragment)
{
    size_t len = strcspn(uri, "#");
    const char *name = sr_copy(work, uri, len);

    *fragment = uri + len + (uri[len] == '#');
    return name != NULL ? name : "";
}

static const char *uri_resolve(struct sr_work *work, const char *base, const char *name)
{
    const char *uri = jsc_uri_resolve(work, base, name);
    return uri != NULL ? uri : "";
}

static const char *anchor_key(struct sr_work *work, const struct jsv_resource *resource,
                              const char *anchor)
{
    size_t size = 24 + strlen(anchor);
    char *key = sr_alloc(work, size, 1);

    if (key != NULL) {
        (void)snprintf(key, size, "%p#%s", (const void *)resource, anchor);
    }
    return key != NULL ? key : "";
}

/* The first resource keeps a name. */
static void resource_name(struct jsv_compiler *compiler, const struct jsv_resource *resource,
                          const char *uri)
{
    if (sr_table_get(&compiler->work, compiler->resources, uri) == NULL) {
        (void)sr_table_set(&compiler->work, compiler->resources, uri, resource);
    }
}

static void resource_begin(struct jsv_object *object, const char *base)
{
    struct jsv_resource *resource = sr_alloc(object->work, 1, sizeof *resource);

    if (resource != NULL) {
        *resource = (struct jsv_resource){.base = base, .root = object};
        object->resource = resource;
        resource_name(object->compiler, resource, base);
    }
}

static void anchor_add(struct jsv_object *object, const char *name, bool is_dynamic)
{
    if (name == NULL) {
        return;
    }
    (void)sr_table_set(object->work, object->compiler->objects,
                       anchor_key(object->work, object->resource, name), object);

    struct jsv_anchor *anchor = is_dynamic ? sr_alloc(object->work, 1, sizeof *anchor) : NULL;
    if (anchor != NULL) {
        *anchor = (struct jsv_anchor){object->resource->anchors,
                                      sr_copy(object->work, name, strlen(name)), &object->rule};
        object->resource->anchors = anchor;
    }
}

static void names_read(struct jsv_object *object)
{
    struct jsv_resource *outer = object->resource;
    const json_t *json = object->json;
    const char *id = string_get(json, "$id"), *old_id = string_get(json, "id"), *fragment;

    if (id == NULL && old_id != NULL && (object->dialect.draft == 4 || old_id[0] == '#')) {
        id = old_id;
    }

    /* Up to draft 7, a $ref hides an $id too. But many documents have both at their top. */
    bool is_document = outer->root == object;
    if (id != NULL &&
        (is_document || object->dialect.draft > 7 || json_object_get(json, "$ref") == NULL)) {
        const char *name = uri_split(object->work, id, &fragment);
        const char *base = name[0] != '\0' ? uri_resolve(object->work, outer->base, name) : NULL;

        if (base != NULL && is_document) {
            outer->base = base;
            resource_name(object->compiler, outer, base);
        } else if (base != NULL) {
            resource_begin(object, base);
        }
        anchor_add(object, fragment[0] != '\0' ? fragment : NULL, false);
    }

    anchor_add(object, string_get(json, "$anchor"), false);
    anchor_add(object, string_get(json, "$dynamicAnchor"), true);
    if (object->resource->root == object &&
        json_is_true(json_object_get(json, "$recursiveAnchor"))) {
        anchor_add(object, "", true);
    }
}

static void queue_run(struct jsv_compiler *compiler)
{
    while (compiler->queue != NULL && compiler->work.rc == STI_OK) {
        struct jsv_object *object = compiler->queue;
        compiler->queue = object->next;

        dialect_read(object);
        names_read(object);
        object->rule.anchors = &object->resource->anchors;
        jsv_keywords_compile(object);
    }
}

/* ---- references ------------------------------------------------------------------------------ */

/* A reference is found by its name relative to the base, and by that name as it is. */
static const struct jsv_object *target_find(const struct pending_ref *pending,
                                            const char **fragment)
{
    struct jsv_compiler *compiler = pending->object->compiler;
    struct sr_work *work = &compiler->work;
    const struct jsv_resource *resource = pending->object->resource;
    const char *name = uri_split(work, pending->uri, fragment);

    if (name[0] != '\0') {
        resource = sr_table_get(work, compiler->resources, uri_resolve(work, resource->base, name));
        resource = resource != NULL ? resource : sr_table_get(work, compiler->resources, name);
    }
    if (resource == NULL) {
        return NULL;
    }
    if (**fragment != '\0' && **fragment != '/') {
        return sr_table_get(work, compiler->objects, anchor_key(work, resource, *fragment));
    }

    const json_t *json = jsc_pointer_follow(work, resource->root->json, *fragment);
    return json != NULL ? object_of(resource->root, json) : NULL;
}

static void ref_resolve(struct pending_ref *pending)
{
    struct sr_work *work = pending->object->work;
    const char *fragment;

    const struct jsv_object *target = target_find(pending, &fragment);
    if (target == NULL) {
        pending->ref.defect = jsv_print(
            work, "the $ref \"%.70s\" leads to no schema, or to one that you may not read",
            pending->uri);
        return;
    }

    const char *anchor = string_get(target->json, "$dynamicAnchor");
    bool has_anchor = fragment[0] == '\0'
                          ? json_is_true(json_object_get(target->json, "$recursiveAnchor"))
                          : anchor != NULL && strcmp(anchor, fragment) == 0;

    pending->ref.target = &target->rule;
    if (pending->is_dynamic && has_anchor) {
        pending->ref.dynamic_anchor = sr_copy(work, fragment, strlen(fragment));
    }
}

/* ---- documents ------------------------------------------------------------------------------- */

static json_t *document_load(struct sr_work *work, const json_t *text)
{
    const struct sr_input input = {
        .text = json_string_value(text), .text_len = json_string_length(text), .stored = true};

    if (input.text == NULL || strlen(input.text) != input.text_len) {
        (void)sr_fail(work, STI_E_INVALID_ARGUMENT, "the registry has not sent a valid text");
        return NULL;
    }
    return sr_json_load(work, &input, false);
}

/* A document without $schema has the dialect of `outer`. */
static const struct jsv_object *document_compile(const struct jsv_object *outer, const json_t *json,
                                                 const char *uri)
{
    struct jsv_object *object = json != NULL ? object_of(outer, json) : NULL;
    if (object == NULL) {
        return NULL;
    }

    resource_begin(object, uri);
    queue_run(outer->compiler);
    return outer->work->rc == STI_OK && object->resource != NULL ? object : NULL;
}

static const struct jsv_rule *documents_compile(struct jsv_compiler *compiler, const json_t *json)
{
    struct sr_work *work = &compiler->work;
    const struct jsv_object outside = {
        .compiler = compiler, .work = work, .dialect = {.draft = 7, .asserts_format = true}};
    const char *key, *fragment;
    json_t *document;

    const struct jsv_object *root = document_compile(&outside, json, "");
    if (root == NULL) {
        return NULL;
    }

    json_object_foreach(compiler->documents, key, document)
    {
        const char *name = uri_split(work, key, &fragment);
        const struct jsv_object *object =
            document_compile(root, document, uri_resolve(work, root->resource->base, name));
        if (object != NULL) {
            resource_name(compiler, object->resource, name);
        }
    }

    while (compiler->refs != NULL && work->rc == STI_OK) {
        struct pending_ref *pending = compiler->refs;
        compiler->refs = pending->next;
        ref_resolve(pending);
        queue_run(compiler);
    }
    return work->rc == STI_OK ? &root->rule : NULL;
}

static void rules_free(struct json_schema *schema)
{
    for (; schema->owned != NULL; schema->owned = schema->owned->next) {
        jtree_fini(&schema->owned->tree);
        jsv_pattern_fini(schema->owned->pattern);
    }
    sr_arena_free(&schema->arena);
}

struct json_schema *json_schema_new(const json_t *text, const json_t *references, size_t *bytes)
{
    struct json_schema *schema = xcalloc(1, sizeof *schema);
    struct sr_budget budget = BUDGET;
    struct jsv_compiler compiler = {.work = {.budget = &budget, .err = &schema->failure},
                                    .schema = schema,
                                    .documents = xcheck(json_object()),
                                    .resources = xcheck(json_object()),
                                    .objects = xcheck(json_object()),
                                    .patterns = xcheck(json_object())};
    const char *name;
    json_t *reference, *json = document_load(&compiler.work, text);

    json_object_foreach((json_t *)references, name, reference)
    {
        (void)json_object_set_new(compiler.documents, name,
                                  document_load(&compiler.work, reference));
    }

    uint64_t bytes_left = budget.bytes;
    schema->root = documents_compile(&compiler, json);
    schema->arena = compiler.work.arena;
    *bytes = sizeof *schema + (schema->root != NULL ? (size_t)(bytes_left - budget.bytes) : 0);
    if (schema->root == NULL) {
        rules_free(schema);
    }

    json_decref(compiler.patterns);
    json_decref(compiler.objects);
    json_decref(compiler.resources);
    json_decref(compiler.documents);
    json_decref(json);
    return schema;
}

void json_schema_free(struct json_schema *schema)
{
    if (schema != NULL) {
        rules_free(schema);
        free(schema);
    }
}
