/* test_invariants.c -- the invariants of the README, on three registries under random faults.
 *
 *     test_schema_invariants [SEEDS]             all seeds must pass
 *     test_schema_mutants SEEDS BUG              a seed must find this bug of tests/sim/mutants.py
 *
 * Clients register, delete and read at random. A model follows the committed records, and shares no
 * code with the registry. It checks each record, and keeps each state that the log has had. A
 * response must be true for one of the states between its request and itself.
 */
#include "world.h"

#include <stdcountof.h>

enum {
    SUBJECTS = 3,
    CLIENTS = 6,
    STEPS = 6000,
    VERSIONS_MAX = 64,
    IDS_MAX = 512,
    STATES_MAX = 2048
};
enum { SCHEMAS = 400 }; /* even ones have an int and odd ones a string, so they are incompatible */

int sim_mutant; /* see tests/sim/mutants.py */

struct model {
    int16_t ids[SUBJECTS][VERSIONS_MAX]; /* by version; 0: none */
    uint64_t live[SUBJECTS];             /* a bit for each version */
};

enum action { REGISTER, LIST, GET_ID, VALIDATE, DELETE_VERSION, DELETE_SUBJECT };

struct client {
    bool is_busy;
    enum action action;
    int node, subject, number; /* of a schema, an id or a version */
    bool permanent;
    int64_t since; /* the committed offset when it began */
    uint64_t since_us;
    struct world_call *call;
};

static struct model states[STATES_MAX]; /* by committed offset */
static int schema_of_id[IDS_MAX];       /* for ever; 0: not given out yet */
static int highest_id;
static const char *violation;
static uint64_t successes[DELETE_SUBJECT + 1];

static void require(bool condition, const char *what)
{
    if (!condition && violation == NULL) {
        violation = what;
    }
}

/* ---- the model ------------------------------------------------------------------------------ */

static int number_of(const json_t *object, const char *name)
{
    return (int)json_integer_value(json_object_get(object, name));
}

static int schema_number(const char *text)
{
    const char *doc = text == NULL ? NULL : strstr(text, "schema-");
    return doc == NULL ? -1 : (int)strtol(doc + 7, NULL, 10);
}

static void id_check(int id, int schema)
{
    require(id > 0 && id < IDS_MAX, "an id is out of range");
    id = id > 0 && id < IDS_MAX ? id : 0;

    require(schema_of_id[id] == 0 || schema_of_id[id] == schema, "an id means two schemas");
    schema_of_id[id] = schema;
    highest_id = id > highest_id ? id : highest_id;
}

static void version_commit(struct model *model, int subject, int version, const json_t *value)
{
    int16_t *id = &model->ids[subject][version];
    uint64_t *live = &model->live[subject], bit = UINT64_C(1) << version;

    if (value == NULL) {
        require(*id != 0 && (*live & bit) == 0, "a version was removed without a soft deletion");
        *id = 0;
        return;
    }

    int schema = schema_number(json_string_value(json_object_get(value, "schema")));
    id_check(number_of(value, "id"), schema);
    if (json_is_true(json_object_get(value, "deleted"))) {
        require((*live & bit) != 0 && *id == number_of(value, "id"),
                "a deletion hit another version");
        *live &= ~bit;
        return;
    }

    require(*id == 0 && *live < bit, "a version number was used twice");
    for (int other = 1; other < VERSIONS_MAX; other++) {
        int old = (*live >> other & 1) != 0 ? schema_of_id[model->ids[subject][other]] : schema + 2;
        require(old % 2 == schema % 2, "a subject has incompatible versions");
        require(old != schema, "a subject has one schema twice");
    }
    *id = (int16_t)number_of(value, "id");
    *live |= bit;
}

static void on_commit(const struct world_record *record)
{
    json_t *key = json_loads(record->key, 0, NULL);
    json_t *value = record->value == NULL ? NULL : json_loads(record->value, 0, NULL);
    const char *keytype = json_string_value(json_object_get(key, "keytype"));
    int subject = json_string_value(json_object_get(key, "subject"))[1] - '0';

    if (record->offset + 1 >= STATES_MAX || number_of(key, "version") >= VERSIONS_MAX) {
        abort();
    }
    struct model *model = &states[record->offset + 1];
    *model = states[record->offset];

    if (strcmp(keytype, "SCHEMA") == 0) {
        version_commit(model, subject, number_of(key, "version"), value);
    } else if (strcmp(keytype, "DELETE_SUBJECT") == 0 && value != NULL) {
        model->live[subject] &= ~((UINT64_C(2) << number_of(value, "version")) - 1);
    }

    json_decref(key);
    json_decref(value);
}

/* @param subject  -1: any, and also soft-deleted versions */
static bool has_id(const struct model *model, int subject, int id)
{
    for (int s = 0; s < SUBJECTS; s++) {
        for (int version = 1; version < VERSIONS_MAX; version++) {
            bool counts = subject < 0 || (s == subject && (model->live[s] >> version & 1) != 0);
            if (counts && model->ids[s][version] == id) {
                return true;
            }
        }
    }
    return false;
}

/* ---- clients -------------------------------------------------------------------------------- */

static struct world_call *call(int node, const char *method, const char *target, const char *body)
{
    return world_call(node, method, target, body, strlen(body));
}

static struct world_call *register_call(int node, int subject, int schema)
{
    char target[64], body[256];
    (void)snprintf(target, sizeof target, "/subjects/s%d-value/versions", subject);
    (void)snprintf(body, sizeof body,
                   "{\"schema\":\"{\\\"type\\\": \\\"record\\\", \\\"name\\\": \\\"R\\\", "
                   "\\\"doc\\\": \\\"schema-%d\\\", \\\"fields\\\": "
                   "[{\\\"name\\\": \\\"f\\\", \\\"type\\\": \\\"%s\\\"}]}\"}",
                   schema, schema % 2 == 0 ? "int" : "string");
    return call(node, "POST", target, body);
}

static void client_begin(struct client *client)
{
    static const enum action actions[] = {REGISTER, REGISTER,       LIST,           GET_ID,
                                          VALIDATE, DELETE_VERSION, DELETE_VERSION, DELETE_SUBJECT};
    char target[96];

    *client = (struct client){.is_busy = true, .since = world.committed, .since_us = world.now_us};
    client->action = actions[world_below(countof(actions))];
    client->node = (int)world_below(WORLD_NODES);
    client->subject = (int)world_below(SUBJECTS);
    client->permanent = world_below(2) == 0;
    const char *query = client->permanent ? "?permanent=true" : "";
    int recent_id = highest_id + 1 - (int)world_below(4);

    switch (client->action) {
    case REGISTER:
        client->number = 1 + (int)world_below(world_below(2) == 0 ? 4 : SCHEMAS);
        client->call = register_call(client->node, client->subject, client->number);
        break;
    case LIST:
        (void)snprintf(target, sizeof target, "/subjects/s%d-value/versions", client->subject);
        client->call = call(client->node, "GET", target, "");
        break;
    case GET_ID:
    case VALIDATE:
        client->number = recent_id < 1 ? 1 : recent_id;
        (void)snprintf(target, sizeof target, "/schemas/ids/%d", client->number);
        client->call = client->action == GET_ID ? call(client->node, "GET", target, "") : NULL;
        break;
    case DELETE_VERSION:
        client->number = 1 + (int)world_below(4);
        (void)snprintf(target, sizeof target, "/subjects/s%d-value/versions/%d%s", client->subject,
                       client->number, query);
        client->call = call(client->node, "DELETE", target, "");
        break;
    default:
        (void)snprintf(target, sizeof target, "/subjects/s%d-value%s", client->subject, query);
        client->call = call(client->node, "DELETE", target, "");
    }
}

static uint64_t bits_of(const json_t *list)
{
    uint64_t bits = 0;
    for (size_t i = 0; i < json_array_size(list); i++) {
        bits |= UINT64_C(1) << json_integer_value(json_array_get(list, i));
    }
    return bits;
}

/* Could this state have given the response? */
static bool is_true_in(const struct model *model, const struct client *client, int status,
                       const json_t *reply)
{
    uint64_t live = model->live[client->subject];
    const int16_t *ids = model->ids[client->subject];

    switch (client->action) {
    case REGISTER:
        if (status == 200) {
            int version = number_of(reply, "version");
            return (live >> version & 1) != 0 && ids[version] == number_of(reply, "id");
        }
        return status == 409 && live != 0 &&
               schema_of_id[ids[63 - __builtin_clzll(live)]] % 2 != client->number % 2;
    case LIST:
        return live == bits_of(reply);
    case GET_ID:
        return status == 200 || !has_id(model, -1, client->number);
    case VALIDATE:
        return status == 200 || !has_id(model, client->subject, client->number);
    case DELETE_VERSION:
        if (status == 200) {
            return client->permanent ? ids[client->number] == 0 : (live >> client->number & 1) == 0;
        }
        return client->permanent ? ids[client->number] == 0 || (live >> client->number & 1) != 0
                                 : (live >> client->number & 1) == 0;
    default:
        return status != 200 || live == 0;
    }
}

static void response_check(const struct client *client, int status, const char *text)
{
    json_t *reply = json_loads(text, JSON_DECODE_ANY, NULL);
    bool is_true = status == 503 && world.has_faults;

    for (int64_t offset = client->since; offset <= world.committed; offset++) {
        is_true |= status != 503 && is_true_in(&states[offset], client, status, reply);
    }
    require(is_true, "a response was not true at any time after its request");

    if (status == 200 && client->action == REGISTER) {
        id_check(number_of(reply, "id"), client->number);
    } else if (status == 200 && client->action == GET_ID) {
        id_check(client->number,
                 schema_number(json_string_value(json_object_get(reply, "schema"))));
    }

    successes[client->action] += status == 200;
    json_decref(reply);
}

/* @return a status as of HTTP, or 0 if the batch must wait */
static int validate(const struct client *client)
{
    const uint8_t value[] = {0, 0, 0, (uint8_t)(client->number >> 8), (uint8_t)client->number};
    char topic[] = {'s', (char)('0' + client->subject), '\0'};
    struct sti_batch_builder *builder;
    struct sti_batch_iter records = {0};
    struct sti_err err;
    const uint8_t *data;
    size_t len;

    if (sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL) != STI_OK ||
        sti_batch_builder_append(builder, 1, NULL, 0, value, sizeof value, NULL, 0, NULL) !=
            STI_OK ||
        sti_batch_builder_finish(builder, &data, &len, NULL) != STI_OK ||
        sti_batch_iter_init(&records, data, len, 1024, NULL) != STI_OK) {
        abort();
    }

    struct sti_validation batch = {
        .topic = topic, .config = "", .received_us = client->since_us, .records = &records};
    int rc = sr_validator_check(world.nodes[client->node].registry, &batch, &err);
    sti_batch_iter_fini(&records);
    sti_batch_builder_free(builder);

    if (rc == STI_E_UNAVAILABLE) {
        return batch.retry_after_ms > 0 ? 0 : 503;
    }
    return rc == STI_OK ? 200 : 422;
}

static void client_poll(struct client *client)
{
    if (client->call == NULL) {
        int status = validate(client);
        client->is_busy = status == 0;
        if (status != 0) {
            response_check(client, status, "null");
        }
    } else if (world_call_is_done(client->call)) {
        response_check(client, client->call->status, client->call->reply.data);
        world_call_free(client->call);
        client->is_busy = false;
    }
}

/* ---- a run ---------------------------------------------------------------------------------- */

static void fault_inject(void)
{
    struct world_node *node = &world.nodes[world_below(WORLD_NODES)];

    switch (world_below(1500)) {
    case 0:
    case 1:
    case 2:
        world_restart((int)(node - world.nodes));
        break;
    case 3:
        world_truncate();
        break;
    case 4:
        world.has_leader = false;
        break;
    case 5:
    case 6:
    case 7:
        node->is_lagging = true;
        break;
    default:
        node->is_lagging &= world_below(200) != 0;
        world.has_leader |= world_below(50) == 0;
        if (world_below(40) == 0) {
            world_compact();
        }
    }
}

/* Send a request to a world without faults. @return its reply, which the caller frees */
static char *settled(struct world_call *request, int status)
{
    world_settle();
    require(world_call_is_done(request), "a request hangs");
    require(request->status == status, "a request without faults has another status");

    char *reply = sr_strdup(request->reply.data);
    world_call_free(request);
    return reply;
}

/* Invariant 4, and the 503 of invariant 3. */
static void leaderless_check(void)
{
    char target[64];
    char *reply = settled(register_call(0, 0, SCHEMAS + 2), 200);
    free(settled(call(1, "GET", "/subjects", ""), 200));
    (void)snprintf(target, sizeof target, "/schemas/ids/%ld", strtol(reply + 6, NULL, 10));
    free(reply);

    world.has_leader = false;
    struct world_call *known = call(1, "GET", target, "");
    require(known->status == 200, "a known id waits for the leader");
    free(settled(known, 200));
    free(settled(call(1, "GET", "/schemas/ids/999999", ""), 503));
    free(settled(call(1, "GET", "/subjects/nothing/versions", ""), 503));
    world.has_leader = true;
}

/* All nodes agree with one that has loaded the compacted topic. */
static void agreement_check(void)
{
    world_compact();
    world_restart(0);
    char *loaded = settled(call(0, "GET", "/schemas?deleted=true", ""), 200);

    for (int node = 1; node < WORLD_NODES; node++) {
        char *reply = settled(call(node, "GET", "/schemas?deleted=true", ""), 200);
        require(strcmp(reply, loaded) == 0, "two nodes have different schemas");
        free(reply);
    }
    free(loaded);
}

static void run(uint64_t seed)
{
    struct client clients[CLIENTS] = {0};
    memset(schema_of_id, 0, sizeof schema_of_id);
    highest_id = 0;

    world_begin(seed, 0);
    world.on_commit = on_commit;
    world.has_faults = seed % 8 != 0;

    for (int step = 0; step < STEPS; step++) {
        struct client *client = &clients[world_below(CLIENTS)];
        if (!client->is_busy) {
            client_begin(client);
        } else if (client->call != NULL || world_below(8) == 0) {
            client_poll(client);
        }

        if (world.has_faults) {
            fault_inject();
        }
        for (int i = 0; i < 3; i++) {
            world_step();
        }
    }

    world.has_leader = true;
    for (int i = 0; i < WORLD_NODES; i++) {
        world.nodes[i].is_lagging = false;
    }
    world_settle();
    for (int i = 0; i < CLIENTS; i++) {
        if (clients[i].is_busy && clients[i].call != NULL) {
            client_poll(&clients[i]);
            require(!clients[i].is_busy, "a request hangs");
        }
    }

    world.has_faults = false;
    agreement_check();
    if (states[world.committed].live[0] != 0) {
        free(settled(call(0, "DELETE", "/subjects/s0-value", ""), 200));
    }
    leaderless_check();
    world_end();
}

int main(int argc, char **argv)
{
    long seeds = argc > 1 ? strtol(argv[1], NULL, 10) : 40;
    uint64_t conflicts = 0, unknown_outcomes = 0, tombstones = 0;
    sim_mutant = argc > 2 ? (int)strtol(argv[2], NULL, 10) : 0;

    for (long seed = 1; seed <= seeds; seed++) {
        run((uint64_t)seed);
        if (violation != NULL) {
            printf("seed %ld: %s\n", seed, violation);
            return sim_mutant == 0;
        }

        conflicts += world.conflicts;
        unknown_outcomes += world.unknown_outcomes;
        tombstones += world.removed_tombstones;
    }

    printf("%ld seeds: %llu conflicts, %llu unknown outcomes, %llu compacted tombstones\n", seeds,
           (unsigned long long)conflicts, (unsigned long long)unknown_outcomes,
           (unsigned long long)tombstones);
    bool has_covered = conflicts > 0 && unknown_outcomes > 0 && tombstones > 0;
    for (int action = 0; action <= DELETE_SUBJECT; action++) {
        has_covered &= successes[action] > 0;
    }
    return sim_mutant != 0 || !has_covered;
}
