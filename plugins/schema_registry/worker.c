/* worker.c -- plans, the cache of parsed schemas, and the comparisons. See worker.h. */
#include "worker.h"

#include "avro_identity.h"

enum {
    SLICE_US = 100000, /* after this, the plans of other clients get their turn */
    MESSAGES_MAX = 32
};

/* A schema in the cache. */
struct sr_parsed {
    uint64_t digest, bytes;
    uint64_t identity;               /* see identity_compute; 0 before its first use */
    struct sr_schema *schema;        /* NULL: it is not valid */
    char *error;                     /* and this is why */
    uint32_t users;                  /* calls, and schemas that reference it */
    struct sr_parsed *older, *newer; /* while it has no users */
    struct sr_parsed **direct;       /* it is a user of these */
    uint32_t direct_count;
    struct sr_reference *references; /* as in struct sr_input; the names are its own */
    uint32_t reference_count;
};

/* ---- plans ---------------------------------------------------------------------------------- */

/* Make room for one more item in an array whose size is a power of two. */
static void *grown(void *items, uint32_t count, size_t item_size)
{
    bool is_full = (count & (count - 1)) == 0;
    return is_full ? sti_xrealloc(items, (count == 0 ? 1 : 2 * (size_t)count) * item_size) : items;
}

static uint32_t node_add(struct sr_plan *plan, struct sr_entry *entry, uint32_t depth)
{
    if (entry->plan == plan->serial) {
        return entry->node;
    }

    uint32_t index = plan->node_count;
    plan->nodes = grown(plan->nodes, plan->node_count++, sizeof *plan->nodes);
    plan->nodes[index] = (struct sr_node){.entry = entry};
    entry->holders++;
    entry->plan = plan->serial;
    entry->node = index;

    struct sr_node node = {.entry = entry, .digest = entry->hash};
    node.is_broken = entry->link_count + depth > SR_REFERENCES_MAX;
    if (entry->link_count > 0 && !node.is_broken) {
        node.targets = sti_xcalloc(1, entry->link_count * sizeof *node.targets);
    }

    for (uint32_t i = 0; i < entry->link_count && !node.is_broken; i++) {
        const struct sr_version *version = sr_link_follow(plan->state, &entry->links[i]);
        uint32_t target = version == NULL ? index : node_add(plan, version->entry, depth + 1);
        uint64_t digest = plan->nodes[target].digest;

        node.targets[i] = target;
        node.is_broken = digest == 0;
        node.digest = sr_hash_number(&plan->state->key, node.digest, digest);
    }

    node.digest = (node.digest + 2u * node.is_broken) | 1u;
    plan->nodes[index] = node;
    return index;
}

static void fingerprint_add(struct sr_plan *plan, uint64_t number)
{
    plan->fingerprint = sr_hash_number(&plan->state->key, plan->fingerprint, number);
}

struct sr_plan *sr_plan_new(struct sr_state *state, uint64_t serial, struct sr_entry *schema,
                            bool stored, bool normalize, int level)
{
    struct sr_plan *plan = sti_xcalloc(1, sizeof *plan);
    *plan = (struct sr_plan){
        .state = state, .serial = serial, .stored = stored, .normalize = normalize, .level = level};

    plan->schema = node_add(plan, schema, 0);
    fingerprint_add(plan, plan->nodes[plan->schema].digest);
    fingerprint_add(plan, (uint64_t)level << 2 | (uint64_t)stored << 1 | normalize);
    return plan;
}

void sr_plan_make_lenient(struct sr_plan *plan)
{
    plan->is_lenient = true;
    fingerprint_add(plan, SR_LENIENT);
}

void sr_plan_add(struct sr_plan *plan, struct sr_targets *targets, struct sr_entry *entry,
                 int32_t label)
{
    uint32_t node = node_add(plan, entry, 0);

    targets->items = grown(targets->items, targets->count, sizeof *targets->items);
    targets->items[targets->count++] = (struct sr_target){.node = node, .label = label};
    fingerprint_add(plan, plan->nodes[node].digest);
    fingerprint_add(plan, (uint64_t)label << 1 | (targets == &plan->same_as));
}

void sr_plan_free(struct sr_plan *plan)
{
    if (plan == NULL) {
        return;
    }

    for (uint32_t i = 0; i < plan->node_count; i++) {
        sr_entry_release(plan->nodes[i].entry);
        free(plan->nodes[i].targets);
    }

    free(plan->nodes);
    free(plan->same_as.items);
    free(plan->compatible_with.items);
    free(plan);
}

void sr_outcome_clear(struct sr_outcome *outcome)
{
    free(outcome->text);
    free(outcome->descriptor);
    free(outcome->serialized);
    sr_buffer_clear(&outcome->messages);
    *outcome = (struct sr_outcome){0};
}

/* ---- the cache ------------------------------------------------------------------------------ */

static int digest_order(const void *key, const void *item)
{
    uint64_t a = *(const uint64_t *)key, b = ((const struct sr_parsed *)item)->digest;
    return (a > b) - (a < b);
}

static void parsed_acquire(struct sr_worker *worker, struct sr_parsed *parsed)
{
    if (parsed->users++ == 0) {
        *(parsed->older == NULL ? &worker->oldest : &parsed->older->newer) = parsed->newer;
        *(parsed->newer == NULL ? &worker->newest : &parsed->newer->older) = parsed->older;
    }
}

static void parsed_release(struct sr_worker *worker, struct sr_parsed *parsed)
{
    if (parsed != NULL && --parsed->users == 0) {
        parsed->older = worker->newest;
        parsed->newer = NULL;
        *(worker->newest == NULL ? &worker->oldest : &worker->newest->newer) = parsed;
        worker->newest = parsed;
    }
}

static void parsed_free(struct sr_worker *worker, struct sr_parsed *parsed)
{
    if (parsed->schema != NULL) {
        parsed->schema->format->free(parsed->schema);
    }
    for (uint32_t i = 0; i < parsed->direct_count; i++) {
        parsed_release(worker, parsed->direct[i]);
    }
    for (uint32_t i = 0; i < parsed->reference_count; i++) {
        free((void *)(uintptr_t)parsed->references[i].name);
    }

    free(parsed->direct);
    free(parsed->references);
    free(parsed->error);
    free(parsed);
}

/* Evict what was used least recently. Schemas in use can exceed the limit: see node_parse. */
static void cache_trim(struct sr_worker *worker, uint64_t bytes_max)
{
    while (worker->bytes > bytes_max && worker->oldest != NULL) {
        struct sr_parsed *parsed = worker->oldest;

        parsed_acquire(worker, parsed);
        sr_index_remove(&worker->cache,
                        sr_index_seek(&worker->cache, &parsed->digest, digest_order), parsed);
        worker->bytes -= parsed->bytes;
        parsed_free(worker, parsed);
    }
}

void sr_worker_fini(struct sr_worker *worker)
{
    cache_trim(worker, 0);
}

/* ---- parsing -------------------------------------------------------------------------------- */

/* How to parse the nodes of a plan. */
struct parsing {
    struct sr_worker *worker;
    const struct sr_plan *plan;
    bool stored, normalize;
    uint64_t bytes; /* what the schema and all that it references may still hold */
    struct sti_err *err;
};

static int node_get(struct parsing *parsing, uint32_t index, uint32_t depth,
                    struct sr_parsed **out);

/* If a name appears twice, the first schema keeps it. */
static int reference_add(struct sr_parsed *parsed, const struct sr_reference *reference,
                         bool direct, struct sti_err *err)
{
    for (uint32_t i = 0; i < parsed->reference_count; i++) {
        if (strcmp(parsed->references[i].name, reference->name) == 0) {
            parsed->references[i].direct |= direct;
            return STI_OK;
        }
    }
    if (parsed->reference_count == SR_REFERENCES_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "it has more than %d references, including indirect ones",
                           SR_REFERENCES_MAX);
    }

    parsed->references =
        grown(parsed->references, parsed->reference_count, sizeof *parsed->references);
    parsed->references[parsed->reference_count++] = (struct sr_reference){
        .name = sr_strdup(reference->name), .schema = reference->schema, .direct = direct};
    parsed->bytes += 2 * sizeof *reference + strlen(reference->name);
    return STI_OK;
}

static int references_get(struct parsing *parsing, const struct sr_node *node, uint32_t depth,
                          struct sr_parsed *parsed)
{
    const struct sr_entry *entry = node->entry;
    int rc = STI_OK;

    for (uint32_t i = 0; i < entry->link_count && rc == STI_OK; i++) {
        const struct sr_link *link = &entry->links[i];
        const struct sr_entry *other = parsing->plan->nodes[node->targets[i]].entry;
        if (other->format != entry->format) {
            return sti_err_set(parsing->err, STI_E_INVALID_ARGUMENT,
                               "the reference \"%.80s\" has the type %.20s, not %s", link->name,
                               other->type, entry->type);
        }

        struct sr_parsed *target;
        rc = node_get(parsing, node->targets[i], depth + 1, &target);
        if (rc != STI_OK) {
            return depth > 0
                       ? rc
                       : sti_err_wrap(parsing->err, rc, "the reference \"%.80s\"", link->name);
        }
        parsed->direct = grown(parsed->direct, parsed->direct_count, sizeof(struct sr_parsed *));
        parsed->direct[parsed->direct_count++] = target;

        for (uint32_t k = 0; k < target->reference_count && rc == STI_OK; k++) {
            rc = reference_add(parsed, &target->references[k], false, parsing->err);
        }
        if (rc == STI_OK) {
            const struct sr_reference direct = {.name = link->name, .schema = target->schema};
            rc = reference_add(parsed, &direct, true, parsing->err);
        }
    }
    return rc;
}

static int time_check(const struct sr_worker *worker, struct sti_err *err)
{
    if (worker->is_cancelled || sti_now_us(worker->host) >= worker->deadline_us) {
        return sti_err_set(err, STI_E_TIMED_OUT, "timed out checking the schema; try again");
    }
    return STI_OK;
}

static struct sr_budget budget_of(const struct sr_worker *worker)
{
    return (struct sr_budget){.steps = SR_BUDGET_FULL.steps, .bytes = worker->call_bytes};
}

static int node_parse(struct parsing *parsing, const struct sr_node *node, uint32_t depth,
                      struct sr_parsed *parsed)
{
    const struct sr_entry *entry = node->entry;
    struct sti_err *err = parsing->err;

    if (entry->format == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the type %.40s is not known", entry->type);
    }
    if (entry->text_len > SR_TEXT_BYTES_MAX * (parsing->stored || depth > 0 ? 2u : 1u)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "it is too large");
    }
    if (strlen(entry->text) != entry->text_len) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "it contains a zero byte");
    }
    if (node->is_broken || depth > SR_REFERENCES_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "its references are missing, circular, or more than %d",
                           SR_REFERENCES_MAX);
    }

    int rc = references_get(parsing, node, depth, parsed);
    if (rc == STI_OK) {
        rc = time_check(parsing->worker, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    const struct sr_input input = {.text = entry->text,
                                   .text_len = entry->text_len,
                                   .descriptor = entry->descriptor,
                                   .references = parsed->references,
                                   .reference_count = parsed->reference_count,
                                   .normalize = parsing->normalize && depth == 0,
                                   .stored = parsing->stored || depth > 0};
    struct sr_budget budget = {.steps = SR_BUDGET_FULL.steps, .bytes = parsing->bytes};
    sti_metric_add(parsing->worker->parses, 1);
    rc = entry->format->parse(&input, &budget, &parsed->schema, err);

    /* One budget for all, or 100 references could hold 100 times as much. */
    if (rc == STI_OK) {
        size_t bytes = parsed->schema->bytes;
        parsing->bytes -= bytes < parsing->bytes ? bytes : parsing->bytes;
        parsed->bytes += bytes;
    }
    return rc;
}

/* Find a node in the cache, or parse it. @param out  the caller is its user; NULL after an error */
static int node_get(struct parsing *parsing, uint32_t index, uint32_t depth, struct sr_parsed **out)
{
    struct sr_worker *worker = parsing->worker;
    const struct sr_node *node = &parsing->plan->nodes[index];
    uint64_t flags = depth > 0 ? 1u : parsing->stored + 2u * parsing->normalize;
    uint64_t digest = sr_hash_number(&worker->key, node->digest, flags);
    struct sr_parsed *parsed = sr_index_find(&worker->cache, &digest, digest_order);

    *out = NULL;
    if (parsed != NULL) {
        parsed_acquire(worker, parsed);
    } else {
        parsed = sti_xcalloc(1, sizeof *parsed);
        *parsed = (struct sr_parsed){.digest = digest, .bytes = 2 * sizeof *parsed, .users = 1};

        /* Only a verdict on the text is kept. Other errors may be gone the next time. */
        int rc = node_parse(parsing, node, depth, parsed);
        if (rc == STI_E_INVALID_ARGUMENT && depth == 0) {
            parsed->error = sr_strdup(parsing->err->msg);
            parsed->bytes += sizeof parsing->err->msg;
        } else if (rc != STI_OK) {
            parsed_free(worker, parsed);
            return rc;
        }

        sr_index_insert(&worker->cache, sr_index_seek(&worker->cache, &digest, digest_order),
                        parsed);
        worker->bytes += parsed->bytes;
    }

    if (parsed->schema == NULL) {
        (void)sti_err_set(parsing->err, STI_E_INVALID_ARGUMENT, "%s", parsed->error);
        parsed_release(worker, parsed);
        return STI_E_INVALID_ARGUMENT;
    }
    *out = parsed;
    return STI_OK;
}

static int schema_get(struct sr_worker *worker, const struct sr_plan *plan, uint32_t node,
                      bool stored, bool normalize, struct sr_parsed **out, struct sti_err *err)
{
    struct parsing parsing = {.worker = worker,
                              .plan = plan,
                              .stored = stored,
                              .normalize = normalize,
                              .bytes = worker->call_bytes,
                              .err = err};
    return node_get(&parsing, node, 0, out);
}

/* ---- comparisons ---------------------------------------------------------------------------- */

STI_PRINTF(2, 3) static void message_add(struct sr_outcome *outcome, const char *format, ...)
{
    char message[SR_MESSAGE_SIZE];
    va_list args;
    va_start(args, format);
    (void)vsnprintf(message, sizeof message, format, args);
    va_end(args);

    for (char *at = message; (at = strchr(at, '\n')) != NULL;) {
        *at = ' ';
    }
    if (outcome->message_count < MESSAGES_MAX) {
        sr_buffer_printf(&outcome->messages, "%s\n", message);
        outcome->message_count++;
    }
}

/* Set parsed->identity to a hash that is equal in schemas that are the same. */
static int identity_compute(const struct sr_worker *worker, struct sr_parsed *parsed,
                            struct sti_err *err)
{
    const struct sr_schema *schema = parsed->schema;
    if (parsed->identity != 0) {
        return STI_OK;
    }

    /* An Avro schema that is too complex for this is still the same as its own text. */
    if (schema->format == &sr_avro) {
        struct sr_budget budget = budget_of(worker);
        uint64_t identity;
        int rc = avro_identity(schema, parsed->references, parsed->reference_count, &worker->key,
                               &budget, &identity, err);
        if (rc != STI_E_RESOURCE_EXHAUSTED) {
            parsed->identity = rc == STI_OK ? identity : 0;
            return rc;
        }
    }

    parsed->identity = schema->identity == NULL
                           ? sr_hash_string(&worker->key, 0, schema->text)
                           : sr_hash(&worker->key, 0, schema->identity, schema->identity_len);
    parsed->identity |= 1u;
    return STI_OK;
}

static int identity_check(struct sr_worker *worker, const struct sr_plan *plan,
                          struct sr_parsed *parsed, struct sr_target target,
                          struct sr_outcome *outcome)
{
    const struct sr_schema *schema = parsed->schema;
    uint64_t *identity = &plan->nodes[target.node].entry->identities[plan->normalize];
    int rc = identity_compute(worker, parsed, &outcome->err);
    if (rc != STI_OK || (*identity != 0 && *identity != parsed->identity)) {
        return rc;
    }

    struct sr_parsed *other;
    rc = schema_get(worker, plan, target.node, true, plan->normalize, &other, &outcome->err);

    /* What does not parse is not the same as what does. */
    if (rc != STI_OK) {
        return rc == STI_E_INVALID_ARGUMENT || rc == STI_E_RESOURCE_EXHAUSTED ? STI_OK : rc;
    }

    rc = identity_compute(worker, other, &outcome->err);
    outcome->is_same = rc == STI_OK && other->identity == parsed->identity;
    if (outcome->is_same && schema->format != &sr_avro) {
        struct sr_budget budget = budget_of(worker);
        rc = schema->format->same(schema, other->schema, &budget, &outcome->is_same, &outcome->err);
    }

    outcome->same_label = target.label;
    *identity = other->identity;
    parsed_release(worker, other);
    return rc;
}

static int direction_check(const struct sr_worker *worker, const struct sr_plan *plan,
                           const struct sr_schema *reader, const char *reader_name,
                           const struct sr_schema *writer, const char *writer_name,
                           struct sr_outcome *outcome)
{
    struct sr_budget budget = budget_of(worker);
    struct sr_messages messages;
    messages.is_lenient = plan->is_lenient;
    messages.count = 0;
    messages.reader = reader_name;
    messages.writer = writer_name;

    int rc = reader->format->can_read(reader, writer, &budget, &messages, &outcome->err);
    for (size_t i = 0; rc == STI_OK && i < messages.count; i++) {
        message_add(outcome, "%s", messages.text[i]);
    }
    return rc;
}

static int compatibility_check(struct sr_worker *worker, const struct sr_plan *plan,
                               const struct sr_schema *schema, struct sr_target target,
                               struct sr_outcome *outcome)
{
    const struct sr_entry *entry = plan->nodes[target.node].entry;
    char name[32];
    (void)snprintf(name, sizeof name, "version %d", target.label);

    if (entry->format != schema->format) {
        message_add(outcome, "schemaType is %s, but %.40s in %s; use another subject",
                    schema->format->name, entry->type, name);
        return STI_OK;
    }

    struct sr_parsed *old;
    int rc = schema_get(worker, plan, target.node, true, false, &old, &outcome->err);
    if (rc == STI_E_INVALID_ARGUMENT) {
        message_add(outcome, "%s cannot be parsed, so delete it or set the level NONE: %s", name,
                    outcome->err.msg);
        return STI_OK;
    }

    if (rc == STI_OK && (plan->level & SR_BACKWARD) != 0) {
        rc = direction_check(worker, plan, schema, "the new schema", old->schema, name, outcome);
    }
    if (rc == STI_OK && (plan->level & SR_FORWARD) != 0) {
        rc = direction_check(worker, plan, old->schema, name, schema, "the new schema", outcome);
    }

    parsed_release(worker, old);
    return rc == STI_OK ? rc : sti_err_wrap(&outcome->err, rc, "the comparison with %s", name);
}

static bool is_decided(const struct sr_plan *plan, const struct sr_outcome *outcome)
{
    return outcome->is_same || outcome->message_count == MESSAGES_MAX ||
           outcome->cursor == plan->same_as.count + plan->compatible_with.count;
}

static int comparison_run(struct sr_worker *worker, const struct sr_plan *plan,
                          struct sr_parsed *parsed, struct sr_outcome *outcome)
{
    uint32_t index = outcome->cursor++;
    if (index < plan->same_as.count) {
        return identity_check(worker, plan, parsed, plan->same_as.items[index], outcome);
    }

    struct sr_target target = plan->compatible_with.items[index - plan->same_as.count];
    return compatibility_check(worker, plan, parsed->schema, target, outcome);
}

void sr_worker_run(struct sr_worker *worker, const struct sr_plan *plan, struct sr_outcome *outcome,
                   uint64_t deadline_us)
{
    uint64_t slice_end_us = sti_now_us(worker->host) + SLICE_US;
    worker->deadline_us = deadline_us;
    if (outcome->fingerprint != plan->fingerprint) {
        sr_outcome_clear(outcome);
        outcome->fingerprint = plan->fingerprint;
    }

    struct sr_parsed *parsed;
    int rc = schema_get(worker, plan, plan->schema, plan->stored, plan->normalize, &parsed,
                        &outcome->err);
    if (rc == STI_OK && outcome->text == NULL) {
        outcome->text = sr_strdup(parsed->schema->text);
        outcome->descriptor = sr_strdup(parsed->schema->descriptor);
        outcome->serialized = sr_strdup(parsed->schema->serialized);
    }

    for (bool has_time = true; rc == STI_OK && has_time && !is_decided(plan, outcome);) {
        rc = time_check(worker, &outcome->err);
        if (rc == STI_OK) {
            rc = comparison_run(worker, plan, parsed, outcome);
        }
        cache_trim(worker, worker->bytes_max);
        has_time = sti_now_us(worker->host) < slice_end_us;
    }

    outcome->err.code = rc;
    outcome->is_done = rc != STI_OK || is_decided(plan, outcome);
    parsed_release(worker, parsed);
    cache_trim(worker, worker->bytes_max);
}
