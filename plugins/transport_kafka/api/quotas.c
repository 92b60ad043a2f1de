/* quotas.c -- DescribeClientQuotas and AlterClientQuotas, for the quotas stored in the cluster.
 *
 * An entity is a user, a client ID, or both. Kafka's default has no name, and is "*" in the
 * broker. The user "alice" is the principal "User:alice"; "Cert:app" and "Oidc:app" stay as is.
 */
#include <string.h>

#include "access_call.h"
#include "lib/base/principal.h"
#include "lib/base/principal_type.h"

#define USER        "user"
#define CLIENT_ID   "client-id"
#define USER_PREFIX "User:"

enum { MATCH_NAME = 0, MATCH_DEFAULT = 1, MATCH_ANY = 2 };
enum { PRODUCE_RATE, FETCH_RATE, TIME_RATE, MUTATION_RATE, RATES };

static const char *const keys[RATES] = {"producer_byte_rate", "consumer_byte_rate",
                                        "request_percentage", "controller_mutation_rate"};

static bool starts_with(const char *text, const char *prefix)
{
    return strncmp(text, prefix, strlen(prefix)) == 0;
}

/* ---- DescribeClientQuotas -------------------------------------------------------------------- */

static int16_t filter_check(const struct kafka_describe_client_quotas_request *body,
                            const char **message)
{
    enum { OF_USER = 1, OF_CLIENT_ID = 2, OF_IP = 4 };
    unsigned seen = 0;
    for (uint32_t i = 0; i < body->components_count; i++) {
        const struct kafka_describe_client_quotas_request_components *part = &body->components[i];

        unsigned type;
        if (strcmp(part->entity_type, USER) == 0) {
            type = OF_USER;
        } else if (strcmp(part->entity_type, CLIENT_ID) == 0) {
            type = OF_CLIENT_ID;
        } else if (strcmp(part->entity_type, "ip") == 0) {
            type = OF_IP;
        } else {
            *message = "the entity type must be " USER ", " CLIENT_ID " or ip";
            return part->entity_type[0] == '\0' ? KAFKA_INVALID_REQUEST : KAFKA_UNSUPPORTED_VERSION;
        }

        /* OF_IP is the highest bit, so a greater set has it together with another type. */
        if ((seen & type) != 0 || (seen | type) > OF_IP) {
            *message = "an entity type is repeated, or ip is combined with another one";
            return KAFKA_INVALID_REQUEST;
        }

        if (part->match_type < MATCH_NAME || part->match_type > MATCH_ANY ||
            (part->match_type == MATCH_NAME) != (part->match != NULL)) {
            *message = "the match type is unknown, or does not fit the name";
            return KAFKA_INVALID_REQUEST;
        }
        seen |= type;
    }

    return KAFKA_NONE;
}

/* The user or the client ID of a quota. */
struct entity_part {
    const char *type;
    const char *name; /* NULL: the default */
};

static struct entity_part part_of(const char *type, const char *name)
{
    return (struct entity_part){type, strcmp(name, "*") == 0 ? NULL : name};
}

static bool
component_matches(const struct kafka_describe_client_quotas_request_components *component,
                  const struct entity_part *part)
{
    if (strcmp(component->entity_type, part->type) != 0) {
        return false;
    }
    if (component->match_type == MATCH_ANY) {
        return true;
    }
    if (part->name == NULL) {
        return component->match == NULL;
    }
    return component->match != NULL && strcmp(component->match, part->name) == 0;
}

/* Each component must match a part. A strict filter allows no further part. */
static bool filter_matches(const struct kafka_describe_client_quotas_request *body,
                           const struct entity_part *parts, uint32_t count)
{
    uint32_t matched = 0;
    for (uint32_t c = 0; c < body->components_count; c++) {
        for (uint32_t p = 0; p < count; p++) {
            matched += component_matches(&body->components[c], &parts[p]);
        }
    }
    return matched == body->components_count && (!body->strict || matched == count);
}

static void value_add(struct kafka_describe_client_quotas_response_entries *entry, const char *key,
                      double rate)
{
    if (rate > 0) {
        entry->values[entry->values_count].key = key;
        entry->values[entry->values_count++].value = rate;
    }
}

static void on_quota(void *arg, const struct sti_quota *quota)
{
    struct kafka_access *access = arg;
    char user[STI_PRINCIPAL_MAX + 1];
    struct entity_part parts[2];
    uint32_t count = 0;

    if (!quota->of_client_id) {
        const char *name =
            quota->name + (starts_with(quota->name, USER_PREFIX) ? strlen(USER_PREFIX) : 0);
        (void)snprintf(user, sizeof user, "%.*s", (int)principal_len(name), name);
        parts[count++] = part_of(USER, user);
    }

    const char *client_id =
        quota->of_client_id ? quota->name : principal_qualifier(quota->name, NULL);
    if (client_id != NULL) {
        parts[count++] = part_of(CLIENT_ID, client_id);
    }

    struct kafka_describe_client_quotas_response_entries *entry =
        filter_matches(access->request->body, parts, count)
            ? kafka_access_entry(access, sizeof *entry)
            : NULL;
    if (entry == NULL) {
        return;
    }

    entry->entity = kafka_access_alloc(access, count, sizeof *entry->entity);
    entry->values = kafka_access_alloc(access, RATES, sizeof *entry->values);

    if (!access->no_memory) {
        entry->entity_count = count;
        for (uint32_t i = 0; i < count; i++) {
            const char *name = parts[i].name;
            entry->entity[i].entity_type = parts[i].type;
            entry->entity[i].entity_name =
                name == NULL ? NULL : kafka_access_text(access, "", name, "");
        }

        value_add(entry, keys[PRODUCE_RATE], (double)quota->produce_bytes_per_s);
        value_add(entry, keys[FETCH_RATE], (double)quota->fetch_bytes_per_s);
        value_add(entry, keys[TIME_RATE], quota->request_percentage);
        value_add(entry, keys[MUTATION_RATE], quota->controller_mutation_rate);
    }
}

static void on_listed(struct kafka_request *request)
{
    struct kafka_access *access = request->state;
    struct kafka_describe_client_quotas_response *response = request->response;

    response->error_code = kafka_access_error(access, &response->error_message);
    if (response->error_code == KAFKA_NONE) {
        response->entries = access->count > 0
                                ? access->entries
                                : kafka_access_alloc(access, 0, sizeof *response->entries);
        response->entries_count = access->count;
    }
    kafka_access_respond(request);
}

void kafka_handle_describe_client_quotas(struct kafka_request *request)
{
    struct kafka_describe_client_quotas_response *response = request->response;

    response->entries = NULL;
    response->error_code = filter_check(request->body, &response->error_message);
    if (response->error_code != KAFKA_NONE) {
        kafka_respond(request);
        return;
    }

    struct kafka_access *access =
        kafka_access_new(request, sizeof *access, 1, kafka_handle_describe_client_quotas);
    if (access != NULL) {
        access->command.visit_quota = on_quota;
        kafka_access_run(access, STI_ACCESS_LIST_QUOTAS, on_listed);
    }
}

/* ---- AlterClientQuotas ----------------------------------------------------------------------- */

struct alteration {
    struct kafka_access access;
    struct kafka_alter_client_quotas_response_entries *result;
    struct sti_quota quota;
};

/* @return NULL, or why the entity cannot be translated */
static const char *entity_read(struct kafka_access *access,
                               const struct kafka_alter_client_quotas_request_entries *entry,
                               struct sti_quota *out)
{
    static const char wrong_types[] = "a quota must be for a " USER ", a " CLIENT_ID " or both";
    const char *user = NULL, *client_id = NULL;

    for (uint32_t i = 0; i < entry->entity_count; i++) {
        const char *type = entry->entity[i].entity_type, *name = entry->entity[i].entity_name;
        if (name == NULL) {
            name = "*";
        } else if (name[0] == '\0' || strcmp(name, "*") == 0 || strchr(name, '\t') != NULL) {
            return "the name must not be empty or *, or have control characters";
        }

        if (user == NULL && strcmp(type, USER) == 0) {
            user = name;
        } else if (client_id == NULL && strcmp(type, CLIENT_ID) == 0) {
            client_id = name;
        } else {
            return wrong_types;
        }
    }

    if (user == NULL) {
        out->of_client_id = true;
        out->name = client_id;
        return client_id == NULL ? wrong_types : NULL;
    }

    /* Kafka names a user without the kind of its principal. */
    bool is_complete = strcmp(user, "*") == 0 ||
                       (principal_prefix_len(user) > 0 && !starts_with(user, USER_PREFIX));
    out->name = is_complete ? user : kafka_access_text(access, USER_PREFIX, user, "");
    if (out->name != NULL && client_id != NULL) {
        out->name = kafka_access_text(access, out->name, "\t", client_id);
    }
    return NULL;
}

/* Java's largest integer arrives as 2^63. */
static int64_t whole_part(double rate)
{
    return rate < 0x1p63 ? (int64_t)rate : INT64_MAX;
}

/* @return NULL, or why the rates cannot be translated */
static const char *rates_read(const struct kafka_alter_client_quotas_request_entries *entry,
                              struct sti_quota *out)
{
    double rates[RATES] = {STI_QUOTA_KEEP, STI_QUOTA_KEEP, STI_QUOTA_KEEP, STI_QUOTA_KEEP};
    for (uint32_t i = 0; i < entry->ops_count; i++) {
        const struct kafka_alter_client_quotas_request_ops *op = &entry->ops[i];
        int k = 0;
        while (k < RATES && strcmp(op->key, keys[k]) != 0) {
            k++;
        }

        if (k == RATES || rates[k] >= 0) {
            return "the keys must be producer_byte_rate, consumer_byte_rate, request_percentage "
                   "and controller_mutation_rate, each at most once";
        }

        rates[k] = op->remove ? 0 : op->value;
        if (!op->remove && !(rates[k] > 0 && rates[k] <= 0x1p63)) {
            return "a rate must be a positive number of at most 2^63";
        }
        if (k <= FETCH_RATE && (double)whole_part(rates[k]) < rates[k]) {
            return "a rate of bytes must be a positive whole number";
        }
    }

    out->produce_bytes_per_s = whole_part(rates[PRODUCE_RATE]);
    out->fetch_bytes_per_s = whole_part(rates[FETCH_RATE]);
    out->request_percentage = rates[TIME_RATE];
    out->controller_mutation_rate = rates[MUTATION_RATE];
    return NULL;
}

static void on_altered(struct kafka_request *request)
{
    struct alteration *state = request->state;
    state->result->error_code = kafka_access_error(&state->access, &state->result->error_message);
    kafka_each_next(request);
}

static void alter_one(struct kafka_request *request, uint32_t i)
{
    struct alteration *state = request->state;
    struct kafka_access *access = &state->access;
    const struct kafka_alter_client_quotas_request *body = request->body;
    struct kafka_alter_client_quotas_response *response = request->response;
    const struct kafka_alter_client_quotas_request_entries *entry = &body->entries[i];
    struct kafka_alter_client_quotas_response_entries *result = &response->entries[i];

    result->entity = kafka_access_alloc(access, entry->entity_count, sizeof *result->entity);
    for (uint32_t part = 0; !access->no_memory && part < entry->entity_count; part++) {
        result->entity[part].entity_type = entry->entity[part].entity_type;
        result->entity[result->entity_count++].entity_name = entry->entity[part].entity_name;
    }

    state->quota = (struct sti_quota){.struct_size = sizeof state->quota};
    result->error_message = entity_read(access, entry, &state->quota);
    if (result->error_message == NULL) {
        result->error_message = rates_read(entry, &state->quota);
    }

    if (result->error_message != NULL || access->no_memory) {
        result->error_code = KAFKA_INVALID_REQUEST;
        kafka_each_next(request);
        return;
    }

    state->result = result;
    access->command.quota = &state->quota;
    access->command.flags =
        STI_ACCESS_FROM_KAFKA | (body->validate_only ? STI_ACCESS_VALIDATE_ONLY : 0);
    kafka_access_run(access, STI_ACCESS_SET_QUOTA, on_altered);
}

void kafka_handle_alter_client_quotas(struct kafka_request *request)
{
    const struct kafka_alter_client_quotas_request *body = request->body;
    struct kafka_alter_client_quotas_response *response = request->response;
    uint32_t count = body->entries_count;

    struct kafka_access *access = kafka_access_new(request, sizeof(struct alteration), count,
                                                   kafka_handle_alter_client_quotas);
    if (access != NULL) {
        response->entries = kafka_access_alloc(access, count, sizeof *response->entries);
        response->entries_count = count;
        kafka_each(request, access->no_memory ? 0 : count, alter_one, kafka_access_respond);
    }
}
