/* quotas.c -- DescribeClientQuotas and AlterClientQuotas, for the quotas stored in the cluster.
 *
 * An entity is one user or one client ID. Kafka's default entity has no name, and is "*" in the
 * broker. The user "alice" is the principal "User:alice"; "Cert:app" and "Oidc:app" stay as is.
 */
#include <string.h>

#include "access_call.h"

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

/* @param name  NULL: the default */
static bool filter_matches(const struct kafka_describe_client_quotas_request *body,
                           const char *type, const char *name)
{
    /* A quota has exactly one entity, so no filter with several components matches it. */
    if (body->components_count != 1) {
        return body->components_count == 0 && !body->strict;
    }

    const struct kafka_describe_client_quotas_request_components *part = body->components;
    if (strcmp(part->entity_type, type) != 0) {
        return false;
    }
    if (part->match_type == MATCH_ANY) {
        return true;
    }
    if (name == NULL) {
        return part->match == NULL;
    }
    return part->match != NULL && strcmp(part->match, name) == 0;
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
    const char *type = quota->of_client_id ? CLIENT_ID : USER, *name = quota->name;
    if (strcmp(name, "*") == 0) {
        name = NULL;
    } else if (!quota->of_client_id && starts_with(name, USER_PREFIX)) {
        name += strlen(USER_PREFIX);
    }

    struct kafka_describe_client_quotas_response_entries *entry =
        filter_matches(access->request->body, type, name)
            ? kafka_access_entry(access, sizeof *entry)
            : NULL;
    if (entry == NULL) {
        return;
    }

    entry->entity = kafka_access_alloc(access, 1, sizeof *entry->entity);
    entry->values = kafka_access_alloc(access, RATES, sizeof *entry->values);

    if (!access->no_memory) {
        entry->entity_count = 1;
        entry->entity->entity_type = type;
        entry->entity->entity_name = name == NULL ? NULL : kafka_access_text(access, "", name, "");
        value_add(entry, keys[PRODUCE_RATE], (double)quota->produce_bytes_per_s);
        value_add(entry, keys[FETCH_RATE], (double)quota->fetch_bytes_per_s);

        if (quota->struct_size >= sizeof *quota) {
            value_add(entry, keys[TIME_RATE], quota->request_percentage);
            value_add(entry, keys[MUTATION_RATE], quota->controller_mutation_rate);
        }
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
    const char *type = entry->entity_count == 1 ? entry->entity->entity_type : "";
    out->of_client_id = strcmp(type, CLIENT_ID) == 0;
    if (!out->of_client_id && strcmp(type, USER) != 0) {
        return "a quota must be for one " USER " or for one " CLIENT_ID;
    }

    const char *name = entry->entity->entity_name;
    if (name != NULL && (name[0] == '\0' || strcmp(name, "*") == 0)) {
        return "the name must not be empty or *";
    }

    /* Kafka names the default with null, and a user without the kind of its principal. */
    if (name == NULL) {
        out->name = "*";
    } else if (out->of_client_id || starts_with(name, "Cert:") || starts_with(name, "Oidc:")) {
        out->name = name;
    } else {
        out->name = kafka_access_text(access, USER_PREFIX, name, "");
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
    access->command.flags = body->validate_only ? STI_ACCESS_VALIDATE_ONLY : 0;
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
