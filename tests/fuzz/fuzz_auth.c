/* fuzz_auth.c -- fuzzes auth_acl with tokens, SCRAM messages, and commands that change users and
 * rules. The commands pass through the broker's state machine and back to the plugin.
 *
 * The input is a list of steps. A step has three bytes (kind, operation, resource) and two strings,
 * each terminated by '|'. `load` must accept everything that `manage` accepts. Authorization
 * results are compared with a linear search through all rules.
 */
#include "auth_acl.h"
#include "broker/catalog/catalog.h"
#include "fuzz.h"
#include "lib/base/principal.h"

extern const struct sti_plugin sti_plugin;

enum { STEPS_MAX = 40, TOKEN = 8, AUTHORIZE, CERTIFICATE, ENTRY, SCRAM, VERIFIER, KINDS };

static struct acl *acl;
static struct catalog catalog = {.mu = PTHREAD_MUTEX_INITIALIZER};
static char *texts[4];
static struct catalog_strings added = {.items = texts}, removed = {.items = texts + 2};

static void on_add(struct sti_auth_change *change, const char *entry)
{
    (void)change;
    added.items[added.count++] = strdup(entry);
}

static void on_remove(struct sti_auth_change *change, const char *prefix)
{
    (void)change;
    removed.items[removed.count++] = strdup(prefix);
}

static void on_user(void *arg, const char *name, bool superuser)
{
    FUZZ_EXPECT(arg == NULL && !superuser && acl_user_check(name, NULL) == STI_OK);
}

/* The plugin keeps STI_ACL_FULL as a mark, not as a name. */
static bool is_stored(struct sti_acl rule)
{
    if (rule.resource == STI_RESOURCE_CLUSTER) {
        rule.name = "";
    }
    return acl_rule_find(acl->shards[0].state, &rule) != NULL;
}

static void on_acl(void *arg, const struct sti_acl *rule)
{
    FUZZ_EXPECT(arg == NULL && is_stored(*rule));
}

static void manage(int what, const struct sti_acl *rule, const struct sti_verifier *verifier,
                   uint32_t flags)
{
    const struct sti_access_command command = {.struct_size = sizeof command,
                                               .operation = what,
                                               .flags = flags,
                                               .verifier = verifier,
                                               .user = rule->principal,
                                               .password = rule->name,
                                               .acls = &rule,
                                               .acl_count = 1,
                                               .visit_user = on_user,
                                               .visit_acl = on_acl};
    struct sti_auth_change change = {.add = on_add, .remove = on_remove};
    struct catalog_image *next;
    size_t len;
    int verdict;

    if (acl_manage(acl, &command, &change, NULL) == STI_OK && added.count + removed.count > 0) {
        uint8_t *bytes = catalog_encode_access(change.version, &removed, &added, &len);
        FUZZ_EXPECT(catalog_apply(catalog.image, catalog.image->index + 1, bytes, len, &next,
                                  &verdict, NULL) == STI_OK &&
                    verdict == STI_OK);

        catalog_publish(&catalog, next);
        FUZZ_EXPECT(acl_load(acl, next->access->version, next->access->entries, next->access->count,
                             NULL) == STI_OK);
        FUZZ_EXPECT(what == STI_ACCESS_DELETE_VERIFIER ||
                    (what < STI_ACCESS_ADD_ACLS || what == STI_ACCESS_SET_VERIFIER
                         ? (acl_user_find(acl->shards[0].state, command.user) == NULL) ==
                               (what == STI_ACCESS_DELETE_USER)
                         : is_stored(*rule) == (what == STI_ACCESS_ADD_ACLS)));

        free(bytes);
    }

    for (size_t i = 0; i < 4; i++) {
        free(texts[i]);
        texts[i] = NULL;
    }
    added.count = removed.count = 0;
}

static bool matches(const char *pattern, const char *name)
{
    size_t len = strcspn(pattern, "*");
    return strncmp(pattern, name, len + (pattern[len] == '\0')) == 0;
}

/* True if a rule decides the request when it denies. */
static bool names(const struct sti_acl *rule, int operation)
{
    return rule->operation == operation || rule->operation == STI_OP_ALL ||
           (operation == STI_OP_DESCRIBE_CONFIGS && rule->operation == STI_OP_DESCRIBE) ||
           (operation == STI_OP_ALTER_CONFIGS && rule->operation == STI_OP_ALTER);
}

/* True if a rule decides the request when it allows. */
static bool grants(const struct sti_acl *rule, int operation)
{
    bool cluster = rule->resource == STI_RESOURCE_CLUSTER;
    if (cluster && operation == STI_OP_CREATE) {
        return rule->operation == operation;
    }

    return names(rule, operation) ||
           (operation == STI_OP_DESCRIBE_CONFIGS && rule->operation == STI_OP_ALTER_CONFIGS) ||
           ((operation == STI_OP_DESCRIBE || operation == STI_OP_DESCRIBE_CONFIGS) &&
            (!cluster || rule->operation == STI_OP_ALTER));
}

/* The same for a rule that has only Kafka's meaning. */
static bool grants_in_kafka(const struct sti_acl *rule, int operation)
{
    if (operation == STI_OP_DESCRIBE && rule->operation != STI_OP_CREATE &&
        rule->operation <= STI_OP_ALTER) {
        return true;
    }

    return rule->operation == STI_OP_ALL ||
           (operation == STI_OP_DESCRIBE_CONFIGS && rule->operation == STI_OP_ALTER_CONFIGS) ||
           (rule->operation == operation &&
            (operation != STI_OP_DELETE || rule->resource != STI_RESOURCE_TRANSACTIONAL_ID));
}

/* True if a rule is about this client, which is not anonymous. */
static bool is_about(const struct acl_rule *rule, const struct sti_request *request)
{
    char buffer[STI_PRINCIPAL_MAX + 1], named[STI_PRINCIPAL_MAX + 1];
    const char *principal = request->principal, *subject = principal_subject(principal);
    const struct acl_address address = acl_peer_address(request->peer);

    if (rule->has_host && !acl_host_applies(rule, &address)) {
        return false;
    }

    (void)snprintf(named, sizeof named, "%.*s", (int)principal_len(rule->acl.principal),
                   rule->acl.principal);
    if (acl_is_subject(named)) {
        return subject != NULL && strcmp(named + ACL_KIND_LEN, subject) == 0;
    }

    return matches(named, principal_without_subject(principal, buffer)) ||
           (rule->kafka && rule->acl.deny && strcmp(named, "User:*") == 0);
}

static void authorize(const struct sti_acl *ask, const char *peer)
{
    const struct acl_state *state = acl->shards[0].state;
    const struct sti_request request = {.principal = ask->principal, .peer = peer};
    char buffer[STI_PRINCIPAL_MAX + 1];
    bool allowed = false, denied = false, creates_all = false, creates_none = false;
    bool got =
        acl_authorize(acl, &request, ask->operation, ask->resource, ask->name, NULL) == STI_OK;

    /* A dry run decides in the same way, and always has a reason. */
    struct sti_request dry = request;
    struct sti_err reason = {0};
    dry.flags = STI_REQUEST_DRY_RUN;
    int rc = acl_authorize(acl, &dry, ask->operation, ask->resource, ask->name, &reason);
    bool is_any_name = ask->resource == STI_RESOURCE_TOPIC && ask->name[0] == '\0';
    FUZZ_EXPECT(((rc == STI_OK) == got || is_any_name) && reason.msg[0] != '\0');

    bool describes = ask->operation == STI_OP_DESCRIBE;
    bool needs_full =
        ask->resource == STI_RESOURCE_ACL || (ask->resource == STI_RESOURCE_USER && describes);
    const struct sti_acl of_cluster = {.principal = ask->principal,
                                       .resource = STI_RESOURCE_CLUSTER,
                                       .name = "",
                                       .operation = describes ? STI_OP_DESCRIBE : STI_OP_ALTER};
    if (needs_full) {
        ask = &of_cluster;
    }
    needs_full |= ask->operation == STI_OP_CLUSTER_ACTION;
    if (ask->operation == STI_OP_IDEMPOTENT_WRITE) {
        return; /* it depends on the rules of other resources */
    }
    if (ask->operation == STI_OP_READ && strcmp(ask->name, "_schemas") == 0) {
        return; /* it depends on the rules of other topics */
    }

    for (uint32_t i = 0; i < state->rule_count; i++) {
        const struct sti_acl *rule = &state->rules[i].acl;
        if (rule->resource == ask->resource && is_about(&state->rules[i], &request) &&
            matches(rule->name, ask->name)) {
            bool hidden = rule->resource == STI_RESOURCE_TOPIC &&
                          sti_topic_is_internal(ask->name) && strchr(rule->name, '*') != NULL;
            hidden |= rule->resource == STI_RESOURCE_GROUP && matches("streamit.*", ask->name) &&
                      !matches("streamit.*", rule->name) && ask->operation != STI_OP_DESCRIBE &&
                      ask->operation != STI_OP_DESCRIBE_CONFIGS;
            denied |= rule->deny && names(rule, ask->operation);
            allowed |= state->rules[i].full && grants_in_kafka(rule, ask->operation);
            allowed |= !needs_full && !rule->deny && !hidden && grants(rule, ask->operation) &&
                       (state->rules[i].own || grants_in_kafka(rule, ask->operation));
        }

        if (rule->resource == STI_RESOURCE_CLUSTER && is_about(&state->rules[i], &request)) {
            creates_all |= !rule->deny && grants(rule, STI_OP_CREATE);
            creates_all |= state->rules[i].full && rule->operation == STI_OP_ALL;
            creates_none |= rule->deny && names(rule, STI_OP_CREATE);
        }
    }

    allowed |= creates_all && !creates_none && ask->operation == STI_OP_CREATE &&
               ask->resource == STI_RESOURCE_TOPIC && !sti_topic_is_internal(ask->name);
    denied |= ask->operation < STI_OP_READ || ask->operation > STI_OP_ALTER_CONFIGS ||
              ask->operation == STI_OP_ALL ||
              (acl_is(ask->principal, ACL_USER) &&
               acl_user_find(state, ask->principal + ACL_KIND_LEN) == NULL);
    FUZZ_EXPECT(got == (allowed && !denied) || ask->resource == STI_RESOURCE_TOPIC_PREFIX ||
                strcmp(principal_without_subject(ask->principal, buffer), "Cert:root") == 0);
}

static bool accepts(const char *mechanism, const char *text, size_t len)
{
    char principal[STI_PRINCIPAL_MAX + 1], *exact = memcpy(malloc(len + (len == 0)), text, len);
    const struct sti_credentials from = {.mechanism = mechanism,
                                         .identity = text,
                                         .secret = exact,
                                         .secret_len = (uint32_t)len,
                                         .encrypted = true};
    bool ok = acl_authenticate(acl, &from, principal, sizeof principal, NULL) == STI_OK;
    char buffer[STI_PRINCIPAL_MAX + 1];

    FUZZ_EXPECT(!ok ||
                acl_principal_check(principal_without_subject(principal, buffer), NULL) == STI_OK);
    free(exact);
    return ok;
}

/* Try a string as a token. Then try a real token, before and after modifying it. */
static void token(const char *user, const char *password, uint8_t at, uint8_t bits)
{
    const struct sti_credentials from = {.identity = user,
                                         .secret = password,
                                         .secret_len = (uint32_t)strlen(password),
                                         .encrypted = true};
    struct sti_token out;

    FUZZ_EXPECT(!accepts("bearer", password, strlen(password)));
    if (acl_login(acl, &from, &out, NULL) == STI_OK) {
        size_t len = strlen(out.text);
        out.text[at % len] = (char)(out.text[at % len] ^ bits);
        FUZZ_EXPECT(accepts("bearer", out.text, len) == (bits == 0));
    }
}

static int scram_step(struct sti_exchange *exchange, const char *mechanism, const char *text)
{
    size_t len = strlen(text);
    char *exact = memcpy(malloc(len + (len == 0)), text, len);
    const struct sti_credentials from = {
        .mechanism = mechanism, .secret = exact, .secret_len = (uint32_t)len, .encrypted = true};
    struct sti_token out;
    int rc = acl_exchange(acl, &from, exchange, &out, NULL);

    FUZZ_EXPECT(!exchange->complete && out.text[0] == '\0' &&
                exchange->reply_len < sizeof exchange->reply);
    free(exact);
    return rc;
}

/* No messages log in, because the fuzzer cannot compute a proof. A $ stands for the nonce. */
static void scram(const char *mechanism, const char *first, const char *final)
{
    struct sti_exchange exchange = {.struct_size = sizeof exchange};
    char message[4096];

    (void)scram_step(&exchange, mechanism, first);
    const char *nonce = (const char *)exchange.reply + 2, *mark = strchr(final, '$');
    if (mark != NULL) {
        (void)snprintf(message, sizeof message, "%.*s%.*s%s", (int)(mark - final), final,
                       (int)strcspn(nonce, ","), nonce, mark + 1);
    }

    FUZZ_EXPECT(scram_step(&exchange, mechanism, mark == NULL ? final : message) ==
                STI_E_UNAUTHENTICATED);
}

/* The principal is the user, and the name is the salt. A rule that denies deletes the verifier. */
static void change_verifier(const char *mechanism, const struct sti_acl *rule)
{
    static const uint8_t salted[ACL_DIGEST_MAX];
    const struct sti_verifier verifier = {.iterations = 4096,
                                          .mechanism = mechanism,
                                          .salt = (const uint8_t *)rule->name,
                                          .salt_len = (uint32_t)strlen(rule->name),
                                          .salted_password = salted,
                                          .salted_password_len =
                                              (uint32_t)acl_mechanism(mechanism)->len};

    manage(rule->deny ? STI_ACCESS_DELETE_VERIFIER : STI_ACCESS_SET_VERIFIER, rule, &verifier,
           STI_ACCESS_NEW_ENTRIES);
}

static char *text_take(const uint8_t **data, size_t *len)
{
    const uint8_t *end = memchr(*data, '|', *len);
    size_t n = end == NULL ? *len : (size_t)(end - *data);
    char *text = strndup((const char *)*data, n);

    *data += n;
    *len -= n;
    (void)fuzz_byte(data, len);
    return text;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    static const char *const root = "Cert:root";
    static const struct acl_conf conf = {.superusers = {1, &root},
                                         .password_length_min = 8,
                                         .token_lifetime_ms = 3600000,
                                         .password_iterations = 1,
                                         .entries_max = 30};

    FUZZ_EXPECT(sti_plugin.life->create(fuzz_world("auth_acl", 0), &conf, (void **)&acl, NULL) ==
                STI_OK);
    catalog.image = catalog_image_copy(NULL, 0);

    for (int step = 0; step < STEPS_MAX && len > 0; step++) {
        int what = fuzz_byte(&data, &len) % KINDS;
        uint8_t operation = fuzz_byte(&data, &len), resource = fuzz_byte(&data, &len);
        char *first = text_take(&data, &len), *second = text_take(&data, &len);
        const struct sti_acl rule = {.principal = first,
                                     .name = second,
                                     .operation = (int8_t)operation % 40,
                                     .resource = resource % 8,
                                     .deny = resource >= 128};
        const char *mechanism = operation % 2 == 0 ? STI_SCRAM_SHA_256 : STI_SCRAM_SHA_512;

        if (what == TOKEN) {
            token(first, second, operation, resource);
        } else if (what == AUTHORIZE) {
            char *peer = first; /* it follows the principal, after a tab */
            (void)strsep(&peer, "\t");
            authorize(&rule, peer);
        } else if (what == CERTIFICATE) {
            (void)accepts("x509", first, 0);
        } else if (what == SCRAM) {
            scram(mechanism, first, second);
        } else if (what == VERIFIER) {
            change_verifier(mechanism, &rule);
        } else if (what == ENTRY) { /* must be the last step: it changes the plugin's entries */
            (void)acl_load(acl, 0, &rule.principal, 1, NULL);
            len = 0;
        } else {
            uint32_t flags = resource % 128u / 8u;
            manage(what, &rule, NULL,
                   flags | ((flags & STI_ACCESS_NEW_ENTRIES) != 0
                                ? STI_ACCESS_KAFKA_RULES | STI_ACCESS_SITE_RULES
                                : 0));
        }

        free(first);
        free(second);
    }

    catalog_unref(catalog.image);
    sti_plugin.life->destroy(acl);
    return 0;
}
