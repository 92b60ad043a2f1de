/* auth_suite.c -- the suite of streamit.auth. It keeps the plugin's entries as the broker would.
 *
 * Every plugin is tested with wrong credentials. STI_AUTH_MANAGED adds users, tokens and rules, and
 * STI_AUTH_SCRAM a SCRAM client. tests/security checks which right a request needs.
 */
#include "streamit/auth.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include <nettle/base64.h>
#include <nettle/hmac.h>
#include <nettle/pbkdf2.h>

#include "../conform.h"
#include "lib/base/xalloc.h"

#define ALICE    "User:alice"
#define PASSWORD "correct horse battery"

enum { ENTRIES_MAX = 64, THREADS = 4, TOPIC = STI_RESOURCE_TOPIC, GROUP = STI_RESOURCE_GROUP };

struct strings {
    char *items[ENTRIES_MAX];
    uint32_t count;
};

static const struct sti_auth *auth;
static void *self;
static struct strings entries, added, removed;
static uint64_t version;
static unsigned listed;

/* ---- entries ------------------------------------------------------------------------------- */

static void push(struct strings *list, const char *text)
{
    CONFORM_CHECK(list->count < ENTRIES_MAX);
    list->items[list->count++] = xstrdup(text);
}

/* Remove the strings that begin with the first `len` bytes of `text`. */
static void drop(struct strings *list, const char *text, size_t len)
{
    for (uint32_t i = list->count; i-- > 0;) {
        if (strncmp(list->items[i], text, len) == 0) {
            free(list->items[i]);
            list->items[i] = list->items[--list->count];
        }
    }
}

static void on_add(struct sti_auth_change *change, const char *entry)
{
    (void)change;
    CONFORM_EXPECT(strstr(entry, PASSWORD) == NULL, "an entry contains a password");
    CONFORM_EXPECT(entry[0] != '\1', "an entry begins with the byte that marks the broker's own");
    push(&added, entry);
}

static void on_remove(struct sti_auth_change *change, const char *prefix)
{
    (void)change;
    push(&removed, prefix);
}

static void on_user(void *arg, const char *name, bool superuser)
{
    (void)arg;
    listed += strcmp(name, "alice") == 0 && !superuser;
}

static void on_acl(void *arg, const struct sti_acl *acl)
{
    (void)arg;
    listed += strcmp(acl->principal, ALICE) == 0;
}

static int by_text(const void *a, const void *b)
{
    return strcmp(*(char *const *)a, *(char *const *)b);
}

static void load(void)
{
    struct sti_err err = {0};
    qsort((void *)entries.items, entries.count, sizeof(char *), by_text);
    int rc = auth->load(self, ++version, (const char *const *)entries.items, entries.count, &err);
    CONFORM_STATUS(conform_responded("load", rc, &err), STI_OK);
}

/* Apply a command to the entries, without loading them. */
static int apply(struct sti_access_command command)
{
    command.struct_size = sizeof command;
    command.flags |= STI_ACCESS_NEW_ENTRIES;
    struct sti_auth_change change = {.version = UINT64_MAX, .add = on_add, .remove = on_remove};
    struct sti_err err = {0};
    listed = 0;

    int rc = conform_responded("manage", auth->manage(self, &command, &change, &err), &err);
    CONFORM_EQ(change.version, version);

    for (uint32_t i = 0; rc == STI_OK && i < removed.count; i++) {
        drop(&entries, removed.items[i], strlen(removed.items[i]));
    }

    for (uint32_t i = 0; rc == STI_OK && i < added.count; i++) {
        drop(&entries, added.items[i], strlen(added.items[i]) + 1);
        push(&entries, added.items[i]);
    }

    drop(&added, "", 0);
    drop(&removed, "", 0);
    return rc;
}

static int propose(int operation, const char *user, const char *password, const struct sti_acl *acl)
{
    return apply((struct sti_access_command){.operation = operation,
                                             .user = user,
                                             .password = password,
                                             .acls = &acl,
                                             .acl_count = acl != NULL,
                                             .visit_user = on_user,
                                             .visit_acl = on_acl});
}

/* ---- calls --------------------------------------------------------------------------------- */

static int user(int operation, const char *name, const char *password)
{
    int rc = propose(operation, name, password, NULL);
    load();
    return rc;
}

static int rule(int command, bool deny, const char *principal, int operation, int resource,
                const char *name)
{
    int rc = propose(
        command, "", "",
        &(struct sti_acl){sizeof(struct sti_acl), resource, principal, name, operation, deny});
    load();
    return rc;
}

#define ALLOW(...) CONFORM_STATUS(rule(STI_ACCESS_ADD_ACLS, false, __VA_ARGS__), STI_OK)
#define DENY(...)  CONFORM_STATUS(rule(STI_ACCESS_ADD_ACLS, true, __VA_ARGS__), STI_OK)

static unsigned count_of_alice(int operation)
{
    CONFORM_STATUS(propose(operation, "", "", NULL), STI_OK);
    return listed;
}

static struct sti_credentials credentials(const char *mechanism, const char *identity,
                                          const char *secret, size_t len)
{
    return (struct sti_credentials){.struct_size = sizeof(struct sti_credentials),
                                    .mechanism = mechanism,
                                    .identity = identity,
                                    .secret = secret,
                                    .secret_len = (uint32_t)len,
                                    .peer = "127.0.0.1:1",
                                    .listener = "test",
                                    .encrypted = true};
}

static int login(const char *name, const char *password, struct sti_token *token,
                 struct sti_err *err)
{
    const struct sti_credentials from = credentials("plain", name, password, strlen(password));
    return auth->login(self, &from, token, err);
}

/* True if the token is accepted. Its principal must then be alice. */
static bool accepts(const char *token, size_t len)
{
    const struct sti_credentials from = credentials("bearer", "", token, len);
    char principal[STI_PRINCIPAL_MAX + 1] = "";
    struct sti_err err = {0};
    int rc = auth->authenticate(self, &from, principal, sizeof principal, &err);

    bool is_alice = rc == STI_OK && strcmp(principal, ALICE) == 0;
    bool refused = rc == STI_E_UNAUTHENTICATED || rc == STI_E_UNSUPPORTED;
    CONFORM_EXPECT(is_alice || refused, "a token gave %s and the principal \"%s\"",
                   sti_status_name(rc), principal);

    /* A short token could be a part of the message by chance. */
    CONFORM_EXPECT(len < 16 || memmem(err.msg, strlen(err.msg), token, len) == NULL,
                   "an error contains the token");
    return rc == STI_OK;
}

static bool may(const char *principal, int operation, int resource, const char *name)
{
    const struct sti_request request = {.struct_size = sizeof request,
                                        .principal = principal,
                                        .client_id = "",
                                        .peer = "127.0.0.1:1",
                                        .listener = "test",
                                        .trace_id = ""};
    struct sti_err err = {0};
    int rc = auth->authorize(self, &request, operation, resource, name, &err);

    CONFORM_EXPECT(rc == STI_OK || rc == STI_E_PERMISSION_DENIED, "authorize returned %s",
                   sti_status_name(rc));
    return rc == STI_OK;
}

/* One step of SCRAM-SHA-256. The response becomes a string. */
static int step(struct sti_exchange *exchange, const char *message, struct sti_token *token)
{
    const struct sti_credentials from =
        credentials(STI_SCRAM_SHA_256, "", message, strlen(message));
    struct sti_err err = {0};
    int rc =
        conform_responded("exchange", auth->exchange(self, &from, exchange, token, &err), &err);

    CONFORM_CHECK(rc == STI_OK || (rc == STI_E_UNAUTHENTICATED && !exchange->complete));
    CONFORM_CHECK(exchange->reply_len < sizeof exchange->reply);
    exchange->reply[exchange->reply_len] = '\0';
    return rc;
}

static void hmac(const uint8_t *key, const char *text, uint8_t *out)
{
    struct hmac_sha256_ctx ctx;
    hmac_sha256_set_key(&ctx, SHA256_DIGEST_SIZE, key);
    hmac_sha256_update(&ctx, strlen(text), (const uint8_t *)text);
    hmac_sha256_digest(&ctx, SHA256_DIGEST_SIZE, out);
}

/* Begin an exchange as alice, and compute the final message for her salted password. */
static void scram_begin(struct sti_exchange *exchange, const uint8_t *salted, char final[2048])
{
    uint8_t key[SHA256_DIGEST_SIZE], proof[SHA256_DIGEST_SIZE];
    char text[4096];
    const char *reply = (const char *)exchange->reply;
    struct sha256_ctx hash;
    struct sti_token token;

    *exchange = (struct sti_exchange){.struct_size = sizeof *exchange};
    CONFORM_STATUS(step(exchange, "n,,n=alice,r=abc", &token), STI_OK);
    CONFORM_CHECK(!exchange->complete && strncmp(reply, "r=abc", 5) == 0);

    int len = snprintf(final, 2048, "c=biws,%.*s", (int)strcspn(reply, ","), reply);
    (void)snprintf(text, sizeof text, "n=alice,r=abc,%s,%s", reply, final);
    hmac(salted, "Client Key", key);
    sha256_init(&hash);
    sha256_update(&hash, sizeof key, key);
    sha256_digest(&hash, sizeof proof, proof);
    hmac(proof, text, proof);

    for (size_t i = 0; i < sizeof proof; i++) {
        proof[i] ^= key[i];
    }

    char *at = stpcpy(final + len, ",p=");
    base64_encode_raw(at, sizeof proof, proof);
    at[BASE64_ENCODE_RAW_LENGTH(sizeof proof)] = '\0';
}

/* Set or delete alice's verifier for PASSWORD. @param salted  out: the salted password */
static int verifier(int operation, const char *password, uint8_t salted[SHA256_DIGEST_SIZE])
{
    const struct sti_verifier given = {.struct_size = sizeof given,
                                       .iterations = 4096,
                                       .mechanism = STI_SCRAM_SHA_256,
                                       .salt = (const uint8_t *)"salt",
                                       .salt_len = 4,
                                       .salted_password = salted,
                                       .salted_password_len = SHA256_DIGEST_SIZE};

    pbkdf2_hmac_sha256(strlen(password), (const uint8_t *)password, 4096, given.salt_len,
                       given.salt, SHA256_DIGEST_SIZE, salted);
    int rc = apply((struct sti_access_command){
        .operation = operation, .user = "alice", .password = "", .verifier = &given});
    load();
    return rc;
}

static bool has_session(const struct sti_token *token)
{
    const struct sti_credentials from =
        credentials("session", "", token->text, strlen(token->text));
    char principal[STI_PRINCIPAL_MAX + 1];
    return auth->authenticate(self, &from, principal, sizeof principal, NULL) == STI_OK &&
           strcmp(principal, ALICE) == 0;
}

static void begin(struct conform *conform)
{
    conform_start(conform);
    auth = sti_auth_of(&conform->subject);
    self = conform->subject.self;
}

/* Start a node with the user alice, and return her token. */
static struct sti_token begin_with_alice(struct conform *conform)
{
    struct sti_token token;

    begin(conform);
    CONFORM_STATUS(user(STI_ACCESS_CREATE_USER, "alice", PASSWORD), STI_OK);
    CONFORM_STATUS(login("alice", PASSWORD, &token, NULL), STI_OK);
    CONFORM_CHECK(token.expires_in_ms > 0 && strcmp(token.principal, ALICE) == 0);
    CONFORM_CHECK(accepts(token.text, strlen(token.text)));
    return token;
}

/* ---- cases --------------------------------------------------------------------------------- */

static void case_strangers(struct conform *conform)
{
    const struct sti_credentials unknown = credentials("unknown", "admin", NULL, 0);
    char principal[STI_PRINCIPAL_MAX + 1], text[2048] = "";

    begin(conform);
    CONFORM_CHECK(auth->authenticate(self, &unknown, principal, sizeof principal, NULL) != STI_OK);

    for (size_t len = 0; len < sizeof text - 1; len++) {
        CONFORM_CHECK(!accepts(text, len));
        (void)may("User:stranger", (int)(1 + len % 7), (int)(1 + len % 6), text);
        text[len] = (char)(1 + conform_below(conform, 255));
    }
    conform_stop(conform);
}

static void case_passwords(struct conform *conform)
{
    struct sti_token token = begin_with_alice(conform);
    struct sti_err wrong = {0}, unknown = {0};

    CONFORM_STATUS(login("alice", PASSWORD "!", &token, &wrong), STI_E_UNAUTHENTICATED);
    CONFORM_STATUS(login("alic", PASSWORD, &token, &unknown), STI_E_UNAUTHENTICATED);
    CONFORM_STATUS(login("alice", "", &token, NULL), STI_E_UNAUTHENTICATED);
    CONFORM_EXPECT(strcmp(wrong.msg, unknown.msg) == 0, "the error tells whether the user exists");

    CONFORM_STATUS(user(STI_ACCESS_CREATE_USER, "alice", "another password"), STI_E_ALREADY_EXISTS);
    CONFORM_STATUS(user(STI_ACCESS_CREATE_USER, "bob", "another password"), STI_OK);
    CONFORM_STATUS(login("bob", PASSWORD, &token, NULL), STI_E_UNAUTHENTICATED);
    CONFORM_EQ(count_of_alice(STI_ACCESS_LIST_USERS), 1);
    conform_stop(conform);
}

static void case_tokens(struct conform *conform)
{
    struct sti_token token = begin_with_alice(conform);
    size_t len = strlen(token.text);

    conform_stop(conform);
    begin(conform); /* another node must accept the token too */
    load();
    CONFORM_CHECK(accepts(token.text, len));

    for (size_t i = 0; i + 1 < len; i++) {
        CONFORM_CHECK(!accepts(token.text, i));
        token.text[i] ^= 1;
        CONFORM_CHECK(!accepts(token.text, len));
        token.text[i] ^= 1;
    }
    conform_stop(conform);
}

static void case_revocation(struct conform *conform)
{
    struct sti_token token = begin_with_alice(conform);

    ALLOW(ALICE, STI_OP_READ, TOPIC, "t");
    ALLOW("User:*", STI_OP_READ, TOPIC, "public");
    CONFORM_STATUS(user(STI_ACCESS_CREATE_USER, "alice2", PASSWORD), STI_OK);
    ALLOW(ALICE "2", STI_OP_READ, TOPIC, "t");
    CONFORM_STATUS(user(STI_ACCESS_REPLACE_USER, "alice", "another password"), STI_OK);
    CONFORM_CHECK(!accepts(token.text, strlen(token.text)) && may(ALICE, STI_OP_READ, TOPIC, "t"));

    CONFORM_STATUS(login("alice", PASSWORD, &token, NULL), STI_E_UNAUTHENTICATED);
    CONFORM_STATUS(login("alice", "another password", &token, NULL), STI_OK);
    CONFORM_STATUS(propose(STI_ACCESS_DELETE_USER, "alice", "", NULL), STI_OK);
    CONFORM_EXPECT(accepts(token.text, strlen(token.text)),
                   "a change has taken effect before load");

    load();
    CONFORM_CHECK(!accepts(token.text, strlen(token.text)) &&
                  !may(ALICE, STI_OP_READ, TOPIC, "public"));

    CONFORM_STATUS(user(STI_ACCESS_DELETE_USER, "alice", ""), STI_E_NOT_FOUND);
    CONFORM_STATUS(user(STI_ACCESS_CREATE_USER, "alice", "another password"), STI_OK);
    CONFORM_CHECK(!accepts(token.text, strlen(token.text)) && !may(ALICE, STI_OP_READ, TOPIC, "t"));
    CONFORM_CHECK(may(ALICE "2", STI_OP_READ, TOPIC, "t"));

    conform_stop(conform);
}

static void case_rules(struct conform *conform)
{
    (void)begin_with_alice(conform);
    ALLOW(ALICE, STI_OP_READ, TOPIC, "orders");
    ALLOW(ALICE, STI_OP_READ, TOPIC, "orders");
    CONFORM_EQ(count_of_alice(STI_ACCESS_LIST_ACLS), 1);

    for (int resource = STI_RESOURCE_CLUSTER; resource <= STI_RESOURCE_ACL; resource++) {
        for (int op = STI_OP_READ; op <= STI_OP_CLUSTER_ACTION; op++) {
            CONFORM_EQ(may(ALICE, op, resource, "orders"),
                       resource == TOPIC && (op == STI_OP_READ || op == STI_OP_DESCRIBE));
            CONFORM_CHECK(!may(ALICE, op, resource, "order") &&
                          !may(ALICE, op, resource, "orders2"));
            CONFORM_CHECK(!may(ALICE, op, resource, "") &&
                          !may("Cert:alice", op, resource, "orders"));
        }
    }

    CONFORM_STATUS(rule(STI_ACCESS_REMOVE_ACLS, true, ALICE, STI_OP_READ, TOPIC, "orders"),
                   STI_E_NOT_FOUND);
    CONFORM_STATUS(rule(STI_ACCESS_REMOVE_ACLS, false, ALICE, STI_OP_READ, TOPIC, "orders"),
                   STI_OK);
    CONFORM_CHECK(!may(ALICE, STI_OP_DESCRIBE, TOPIC, "orders"));

    conform_stop(conform);
}

static void case_prefixes(struct conform *conform)
{
    (void)begin_with_alice(conform);
    ALLOW(ALICE, STI_OP_ALL, TOPIC, "a.*");
    CONFORM_CHECK(may(ALICE, STI_OP_WRITE, TOPIC, "a.") &&
                  may(ALICE, STI_OP_DELETE, TOPIC, "a.b.c"));
    CONFORM_CHECK(!may(ALICE, STI_OP_READ, TOPIC, "a") && !may(ALICE, STI_OP_READ, GROUP, "a.b"));
    CONFORM_CHECK(may(ALICE, STI_OP_READ, STI_RESOURCE_TOPIC_PREFIX, "a."));
    CONFORM_CHECK(!may(ALICE, STI_OP_READ, STI_RESOURCE_TOPIC_PREFIX, "a"));

    DENY("User:*", STI_OP_READ, TOPIC, "a.secret");
    CONFORM_CHECK(!may(ALICE, STI_OP_READ, TOPIC, "a.secret") &&
                  may(ALICE, STI_OP_WRITE, TOPIC, "a.secret"));
    CONFORM_CHECK(!may(ALICE, STI_OP_READ, STI_RESOURCE_TOPIC_PREFIX, "a."));
    CONFORM_CHECK(may(ALICE, STI_OP_READ, STI_RESOURCE_TOPIC_PREFIX, "a.b"));

    ALLOW("User:*", STI_OP_ALL, TOPIC, "*");
    ALLOW(ALICE, STI_OP_ALL, TOPIC, "_*");
    CONFORM_CHECK(may(ALICE, STI_OP_READ, TOPIC, "z") && may(ALICE, STI_OP_READ, TOPIC, "__y"));
    CONFORM_CHECK(!may(ALICE, STI_OP_DESCRIBE, TOPIC, "__consumer_offsets"));
    CONFORM_CHECK(!may(STI_PRINCIPAL_ANONYMOUS, STI_OP_READ, TOPIC, "z") &&
                  !may("Cert:c", STI_OP_READ, TOPIC, "z"));

    ALLOW(ALICE, STI_OP_READ, TOPIC, "__consumer_offsets");
    CONFORM_CHECK(may(ALICE, STI_OP_READ, TOPIC, "__consumer_offsets"));
    conform_stop(conform);
}

static void case_invalid(struct conform *conform)
{
    static char huge[100000];
    const char *const names[] = {"", "a\tb", "a\nb", "a*b", memset(huge, 'a', sizeof huge - 1)};
    const int add = STI_ACCESS_ADD_ACLS, invalid = STI_E_INVALID_ARGUMENT;

    (void)begin_with_alice(conform);
    for (size_t i = 0; i < countof(names); i++) {
        CONFORM_STATUS(user(STI_ACCESS_CREATE_USER, names[i], PASSWORD), invalid);
        CONFORM_STATUS(rule(add, false, names[i], STI_OP_READ, TOPIC, "t"), invalid);
        CONFORM_STATUS(rule(add, false, ALICE, STI_OP_READ, GROUP, names[i]), invalid);
    }

    CONFORM_STATUS(user(STI_ACCESS_CREATE_USER, "anonymous", PASSWORD), invalid);
    CONFORM_STATUS(user(STI_ACCESS_CREATE_USER, "bob", ""), invalid);

    for (int number = -100; number <= 100; number += 100) {
        CONFORM_STATUS(rule(add, false, ALICE, number, TOPIC, "t"), invalid);
        CONFORM_STATUS(rule(add, false, ALICE, STI_OP_READ, number, "t"), invalid);
    }

    CONFORM_STATUS(auth->load(self, version + 1, names + 1, 1, NULL), STI_E_DATA_LOSS);
    conform_stop(conform);
}

static void case_scram(struct conform *conform)
{
    struct sti_exchange exchange;
    struct sti_token token;
    uint8_t salted[SHA256_DIGEST_SIZE];
    char final[2048], replayed[2048];

    begin(conform);
    CONFORM_STATUS(verifier(STI_ACCESS_SET_VERIFIER, PASSWORD, salted), STI_OK);
    scram_begin(&exchange, salted, replayed);
    CONFORM_STATUS(step(&exchange, replayed, &token), STI_OK);
    CONFORM_CHECK(exchange.complete && has_session(&token));

    CONFORM_STATUS(step(&exchange, replayed, &token), STI_E_UNAUTHENTICATED);
    scram_begin(&exchange, salted, final);
    CONFORM_STATUS(step(&exchange, replayed, &token), STI_E_UNAUTHENTICATED);
    CONFORM_STATUS(step(&exchange, final, &token), STI_E_UNAUTHENTICATED); /* only one guess */

    for (size_t i = 0; i + 2 < strlen(replayed); i++) {
        scram_begin(&exchange, salted, final);
        final[i] ^= 1;
        CONFORM_STATUS(step(&exchange, final, &token), STI_E_UNAUTHENTICATED);
    }

    conform_stop(conform);
}

static void case_verifiers(struct conform *conform)
{
    struct sti_exchange exchange, again;
    struct sti_token token;
    uint8_t salted[SHA256_DIGEST_SIZE];
    char final[2048];

    begin(conform);
    CONFORM_STATUS(verifier(STI_ACCESS_SET_VERIFIER, PASSWORD, salted), STI_OK);
    ALLOW(ALICE, STI_OP_READ, TOPIC, "t");
    CONFORM_STATUS(login("alice", PASSWORD, &token, NULL), STI_OK);
    CONFORM_STATUS(verifier(STI_ACCESS_SET_VERIFIER, "another password", salted), STI_OK);
    CONFORM_CHECK(!has_session(&token));

    scram_begin(&exchange, salted, final);
    CONFORM_STATUS(verifier(STI_ACCESS_DELETE_VERIFIER, PASSWORD, salted), STI_OK);
    CONFORM_STATUS(step(&exchange, final, &token), STI_E_UNAUTHENTICATED);
    CONFORM_STATUS(verifier(STI_ACCESS_DELETE_VERIFIER, PASSWORD, salted), STI_E_NOT_FOUND);
    CONFORM_CHECK(count_of_alice(STI_ACCESS_LIST_USERS) == 0 &&
                  !may(ALICE, STI_OP_READ, TOPIC, "t"));

    CONFORM_EQ(count_of_alice(STI_ACCESS_LIST_ACLS), 1);
    scram_begin(&exchange, salted, final);
    conform_stop(conform);
    begin(conform);
    load();
    scram_begin(&again, salted, final);

    const char *salt = strstr((char *)exchange.reply, ",s=");
    const char *other = strstr((char *)again.reply, ",s=");
    CONFORM_EXPECT(salt != NULL && other != NULL && strcmp(salt, other) == 0,
                   "another node gives an unknown user another salt");

    conform_stop(conform);
}

static void case_settings(struct conform *conform)
{
    (void)begin_with_alice(conform);
    ALLOW(ALICE, STI_OP_ALTER, TOPIC, "a");
    ALLOW(ALICE, STI_OP_ALTER_CONFIGS, TOPIC, "b");
    CONFORM_CHECK(may(ALICE, STI_OP_ALTER_CONFIGS, TOPIC, "a") &&
                  may(ALICE, STI_OP_DESCRIBE_CONFIGS, TOPIC, "a"));
    CONFORM_CHECK(may(ALICE, STI_OP_ALTER_CONFIGS, TOPIC, "b") &&
                  !may(ALICE, STI_OP_ALTER, TOPIC, "b"));

    DENY(ALICE, STI_OP_ALTER_CONFIGS, TOPIC, "a");
    DENY(ALICE, STI_OP_ALTER, TOPIC, "b");
    CONFORM_CHECK(!may(ALICE, STI_OP_ALTER_CONFIGS, TOPIC, "a") &&
                  may(ALICE, STI_OP_ALTER, TOPIC, "a"));
    CONFORM_CHECK(!may(ALICE, STI_OP_ALTER_CONFIGS, TOPIC, "b"));

    ALLOW(ALICE, STI_OP_IDEMPOTENT_WRITE, STI_RESOURCE_CLUSTER, "");
    ALLOW(ALICE, STI_OP_CREATE, STI_RESOURCE_CLUSTER, "");
    DENY(ALICE, STI_OP_CREATE, TOPIC, "d");
    CONFORM_CHECK(may(ALICE, STI_OP_CREATE, TOPIC, "c") && !may(ALICE, STI_OP_CREATE, TOPIC, "d"));
    CONFORM_CHECK(!may(ALICE, STI_OP_DESCRIBE, STI_RESOURCE_CLUSTER, "") &&
                  !may(ALICE, STI_OP_CREATE, TOPIC, "__consumer_offsets"));

    conform_stop(conform);
}

static atomic_bool over;

static void *ask(void *token)
{
    while (!atomic_load(&over)) {
        CONFORM_CHECK(accepts(token, strlen(token)) && may(ALICE, STI_OP_READ, TOPIC, "t"));
        CONFORM_CHECK(!may(ALICE, STI_OP_READ, TOPIC, "secret"));
    }
    return NULL;
}

static void case_threads(struct conform *conform)
{
    struct sti_token token = begin_with_alice(conform);
    pthread_t threads[THREADS];

    ALLOW(ALICE, STI_OP_READ, TOPIC, "*");
    DENY(ALICE, STI_OP_READ, TOPIC, "secret");

    for (int i = 0; i < THREADS; i++) {
        CONFORM_EQ(pthread_create(&threads[i], NULL, ask, token.text), 0);
    }

    for (uint32_t i = 0; i < 100 * conform->rounds; i++) {
        ALLOW(ALICE, STI_OP_READ, GROUP, "g");
        CONFORM_STATUS(rule(STI_ACCESS_REMOVE_ACLS, false, ALICE, STI_OP_READ, GROUP, "g"), STI_OK);
    }

    atomic_store(&over, true);
    for (int i = 0; i < THREADS; i++) {
        pthread_join(threads[i], NULL);
    }
    conform_stop(conform);
}

#define CASE(its_name, its_caps, its_promise)                                                      \
    {                                                                                              \
        .name = #its_name, .promise = (its_promise), .run = case_##its_name, .caps = (its_caps)    \
    }

static const struct conform_case cases[] = {
    CASE(strangers, 0, "random tokens and unknown mechanisms are refused"),
    CASE(passwords, STI_AUTH_MANAGED, "only the right password gives a token"),
    CASE(tokens, STI_AUTH_MANAGED, "a token is valid on every node, and not if it was changed"),
    CASE(revocation, STI_AUTH_MANAGED, "tokens end with the password, and rules with the user"),
    CASE(rules, STI_AUTH_MANAGED, "a rule allows what it names, and nothing else"),
    CASE(prefixes, STI_AUTH_MANAGED, "prefixes leave out internal topics, and denials win"),
    CASE(invalid, STI_AUTH_MANAGED, "invalid commands and entries are refused"),
    CASE(scram, STI_AUTH_SCRAM, "only the right proof completes an exchange, and only once"),
    CASE(verifiers, STI_AUTH_SCRAM, "sessions end with a verifier, and unknown users are hidden"),
    CASE(settings, STI_AUTH_MANAGED | STI_AUTH_CONFIGS, "Kafka's operations allow what they name"),
    CASE(threads, STI_AUTH_MANAGED, "requests never see half of a change"),
};
static const char *const cap_names[] = {"STI_AUTH_MANAGED", "STI_AUTH_SCRAM", "STI_AUTH_CONFIGS",
                                        NULL};

const struct conform_suite conform_auth_suite = {.name = "auth",
                                                 .iface = STI_AUTH_ID,
                                                 .major = STI_AUTH_MAJOR,
                                                 .minor_min = STI_AUTH_MINOR_MIN,
                                                 .cases = cases,
                                                 .case_count = countof(cases),
                                                 .cap_names = cap_names};
