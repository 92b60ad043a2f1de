/* quotas.c -- the quotas that are stored in the cluster.
 *
 * They share the set of entries with the auth plugin, and so its command, its snapshot and its
 * version. Their first byte is 1, so they sort before the plugin's entries, and the plugin never
 * gets them. Fields are separated by tabs; a rate of 0 is not set:
 *
 *     \1quota  client_id            CLIENT_ID             RATES  [fallback]
 *     \1quota  principal            PRINCIPAL             RATES
 *     \1quota  principal_client_id  PRINCIPAL  CLIENT_ID  RATES
 *
 * RATES is PRODUCE_BYTES_PER_S FETCH_BYTES_PER_S [PERCENT MUTATIONS]. The last two may have
 * fractions. They are written only if one is set. A quota may have the mark `fallback` (struct
 * quota_stored). A name has no control characters.
 * So the entries are sorted by kind and name.
 */
#include <inttypes.h>
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/catalog.h"
#include "broker/users/users.h"
#include "lib/base/principal.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

#define OF_CLIENT_ID "\1quota\tclient_id\t"
#define OF_PRINCIPAL "\1quota\tprincipal\t"
#define OF_PAIR      "\1quota\tprincipal_client_id\t"
#define FALLBACK     "\tfallback"

enum { ENTRY_SIZE = QUOTA_PAIR_SIZE + 160, QUOTAS_MAX = 10000 };

/* The number of quotas, which are the first entries. */
static uint32_t quotas_count(const struct catalog_entries *access)
{
    return broker_revoked_range(access).first;
}

static bool starts_with(const char *text, const char *prefix)
{
    return strncmp(text, prefix, strlen(prefix)) == 0;
}

static bool is_pair(const struct sti_quota *quota)
{
    return !quota->of_client_id && principal_qualifier(quota->name, NULL) != NULL;
}

static const char *head_of(bool of_client_id, bool of_pair)
{
    if (of_pair) {
        return OF_PAIR;
    }
    return of_client_id ? OF_CLIENT_ID : OF_PRINCIPAL;
}

/* @param entry  a valid one */
static bool is_fallback(const char *entry)
{
    const char *last = strrchr(entry, '\t');
    return last != NULL && strcmp(last, FALLBACK) == 0;
}

/* Parse an entry. The result points to `name`. @return false if it is malformed */
static bool entry_parse(const char *entry, char name[QUOTA_PAIR_SIZE], struct sti_quota *out)
{
    *out = (struct sti_quota){
        .struct_size = sizeof *out, .of_client_id = starts_with(entry, OF_CLIENT_ID), .name = name};

    bool of_pair = starts_with(entry, OF_PAIR);
    const char *head = head_of(out->of_client_id, of_pair);
    if (!starts_with(entry, head)) {
        return false;
    }
    entry += strlen(head);

    size_t len = strcspn(entry, "\t");
    if (of_pair && entry[len] != '\0') {
        len += 1 + strcspn(entry + len + 1, "\t");
    }
    if (len >= QUOTA_PAIR_SIZE) {
        return false;
    }

    char *end;
    *(char *)mempcpy(name, entry, len) = '\0';
    out->produce_bytes_per_s = strtoll(entry + len, &end, 10);
    out->fetch_bytes_per_s = strtoll(end, &end, 10);
    out->request_percentage = strtod(end, &end);
    out->controller_mutation_rate = strtod(end, &end);
    return *end == '\0' || (out->of_client_id && strcmp(end, FALLBACK) == 0);
}

/* Set all of a rule but its name and its mark. */
static void rule_fill(const struct sti_quota *quota, struct quota_stored *rule)
{
    rule->by = quota->of_client_id || is_pair(quota) ? QUOTA_CLIENT_ID : QUOTA_PRINCIPAL;
    rule->rate[QUOTA_PRODUCE_BYTES] = (double)quota->produce_bytes_per_s;
    rule->rate[QUOTA_FETCH_BYTES] = (double)quota->fetch_bytes_per_s;
    rule->rate[QUOTA_TIME] = quota->request_percentage;
    rule->rate[QUOTA_MUTATIONS] = quota->controller_mutation_rate;
}

int broker_quotas_load(struct broker *broker, const struct catalog_entries *access,
                       struct sti_err *err)
{
    uint32_t count = quotas_count(access);
    struct quota_stored *stored = count == 0 ? NULL : xcalloc(count, sizeof *stored);

    for (uint32_t i = 0; i < count; i++) {
        struct sti_quota quota;
        if (!entry_parse(access->entries[i], stored[i].name, &quota)) {
            free(stored);
            return sti_err_set(err, STI_E_DATA_LOSS,
                               "cannot read stored quota %u: a newer version wrote it", i);
        }

        rule_fill(&quota, &stored[i]);
        stored[i].is_fallback = is_fallback(access->entries[i]);
    }

    quota_store(&broker->limits->quota, stored, count);
    return STI_OK;
}

/* True if `text` has a valid name, and then the character `end`. */
static bool is_name(const char *text, char end)
{
    size_t len = 0;
    while ((uint8_t)text[len] >= ' ') {
        len++;
    }
    return len > 0 && len <= QUOTA_NAME_MAX && text[len] == end;
}

static int quota_validate(struct broker *broker, const struct sti_quota *quota, struct sti_err *err)
{
    const double rates[] = {(double)quota->produce_bytes_per_s, (double)quota->fetch_bytes_per_s,
                            quota->request_percentage, quota->controller_mutation_rate};

    bool has_name = is_pair(quota) ? is_name(quota->name, '\t') &&
                                         is_name(principal_qualifier(quota->name, ""), '\0')
                                   : is_name(quota->name, '\0');
    if (!has_name) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "the name of a quota must have 1 to %d bytes, and no control characters",
                           QUOTA_NAME_MAX);
    }

    for (size_t i = 0; i < countof(rates); i++) {
        if (!isfinite(rates[i]) ||
            (rates[i] < 0 && islessgreater(rates[i], (double)STI_QUOTA_KEEP))) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "a rate must not be negative or infinite");
        }
    }

    struct quota_stored rule = {0};
    (void)snprintf(rule.name, sizeof rule.name, "%s", quota->name);
    rule_fill(quota, &rule);
    return broker_quota_effect_check(broker, &rule, err);
}

static int quota_change(struct broker *broker, const struct catalog_image *image,
                        const struct sti_access_command *command, struct sti_auth_change *change,
                        struct sti_err *err)
{
    const struct catalog_entries *access = image->access;
    const struct sti_quota *given = command->quota;
    char entry[ENTRY_SIZE], name[QUOTA_PAIR_SIZE];
    struct sti_quota old = {0};
    uint32_t count = quotas_count(access);

    int rc = quota_validate(broker, given, err);
    if (rc != STI_OK) {
        return rc;
    }

    size_t len = (size_t)snprintf(entry, sizeof entry, "%s%s\t",
                                  head_of(given->of_client_id, is_pair(given)), given->name);

    /* Only a new quota gets Kafka's meaning. A stored one would stop limiting some clients. */
    bool fallback = given->of_client_id && (command->flags & STI_ACCESS_FROM_KAFKA) != 0;
    for (uint32_t i = 0; old.name == NULL && i < count; i++) {
        /* NOLINTNEXTLINE(clang-analyzer-core.NullDereference): NULL has no quotas */
        if (strncmp(access->entries[i], entry, len) == 0) {
            (void)entry_parse(access->entries[i], name, &old);
            fallback = is_fallback(access->entries[i]);
        }
    }

    /* A negative rate (STI_QUOTA_KEEP) keeps the stored one. */
    int64_t produce = (given->produce_bytes_per_s < 0 ? &old : given)->produce_bytes_per_s;
    int64_t fetch = (given->fetch_bytes_per_s < 0 ? &old : given)->fetch_bytes_per_s;
    double percent = (given->request_percentage < 0 ? &old : given)->request_percentage;
    double mutations =
        (given->controller_mutation_rate < 0 ? &old : given)->controller_mutation_rate;

    /* An entry without any rate is removed. */
    bool stays = produce > 0 || fetch > 0 || percent > 0 || mutations > 0;
    if (stays && old.name == NULL && count >= QUOTAS_MAX) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "at most %d quotas can be stored",
                           QUOTAS_MAX);
    }
    if ((command->flags & STI_ACCESS_VALIDATE_ONLY) != 0) {
        return STI_OK;
    }

    change->remove(change, entry);
    if (stays) {
        len += (size_t)snprintf(entry + len, sizeof entry - len, "%" PRId64 "\t%" PRId64, produce,
                                fetch);

        if (percent > 0 || mutations > 0) {
            len += (size_t)snprintf(entry + len, sizeof entry - len, "\t%.17g\t%.17g", percent,
                                    mutations);
        }
        if (fallback) {
            (void)snprintf(entry + len, sizeof entry - len, FALLBACK);
        }
        change->add(change, entry);
    }

    return STI_OK;
}

void broker_quotas_remove_user(const char *user, struct sti_auth_change *change)
{
    char prefix[ENTRY_SIZE];

    (void)snprintf(prefix, sizeof prefix, OF_PRINCIPAL "User:%s\t", user);
    change->remove(change, prefix);
    (void)snprintf(prefix, sizeof prefix, OF_PAIR "User:%s\t", user);
    change->remove(change, prefix);
}

int broker_quotas_run(struct broker *broker, const struct catalog_image *image,
                      const struct sti_access_command *command, struct sti_auth_change *change,
                      struct sti_err *err)
{
    const struct catalog_entries *access = image->access;

    change->version = access == NULL ? 0 : access->version;
    if (command->operation == STI_ACCESS_SET_QUOTA) {
        return quota_change(broker, image, command, change, err);
    }

    for (uint32_t i = 0, count = quotas_count(access); i < count; i++) {
        char name[QUOTA_PAIR_SIZE];
        struct sti_quota quota;
        /* NOLINTNEXTLINE(clang-analyzer-core.NullDereference): NULL has no quotas */
        if (entry_parse(access->entries[i], name, &quota)) {
            command->visit_quota(command->arg, &quota);
        }
    }
    return STI_OK;
}
