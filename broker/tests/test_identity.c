/* test_identity.c -- logins through two identity providers, on a virtual clock. The instance `ldap`
 * has the user lea, and `file` has fay. Both also have bo, and only root is a local user. A password
 * is "right", and a token is the name of its user. */
#include <stdcountof.h>
#include <time.h>

#include "broker/catalog/catalog.h"
#include "broker/limits/identities.h"
#include "gateway_fixture.h"
#include "virtual_host.h"

#define SECOND_US UINT64_C(1000000)

enum { WAITS = 1, STARTED_MAX = 64, WAITING_MAX = 100, LIFETIME_S = 60 };
enum mood { ANSWERS, FAILS, HANGS, BLOCKS };

struct provider {
    struct sti_identity vtable;
    const char *user;
    const char *name; /* that it returns; NULL: that of the user */
    enum mood mood;
    int64_t expires_ms;
    uint64_t stamp;
    unsigned asked;
    struct sti_verification *held; /* the last call that hangs */
};

struct login {
    struct sti_login call; /* first */
    struct sti_request request;
    struct sti_credentials from;
    int status; /* WAITS until it is done */
};

static struct virtual_host *vh;
static struct fixture *fix;
static struct provider ldap, file;
static struct login last, flood[200];
static char principal[STI_PRINCIPAL_MAX + 1];
static const char *peer;
static bool encrypted;

/* ---- the plugins ---- */

static int decide(const struct provider *provider, struct sti_verification *call, const char *user,
                  bool is_right)
{
    /* An error must win over these. */
    snprintf(call->name, sizeof call->name, "%s", provider->name != NULL ? provider->name : user);
    call->expires_ms = provider->expires_ms;
    call->stamp = provider->stamp;

    if (provider->mood == FAILS) {
        return 1;
    }
    if (strcmp(user, provider->user) != 0 && strcmp(user, "bo") != 0) {
        return STI_E_NOT_FOUND;
    }
    return is_right ? STI_OK : sti_err_set(&call->err, STI_E_UNAUTHENTICATED, "the user exists");
}

static void answer(const struct provider *provider, struct sti_verification *call)
{
    call->done(call, decide(provider, call, call->user, strcmp(call->secret, "right") == 0));
}

static void verify_password(void *self, struct sti_verification *call)
{
    struct provider *provider = self;

    provider->asked++;
    if (provider->mood == BLOCKS) {
        nanosleep(&(struct timespec){.tv_sec = 3}, NULL);
    }

    if (provider->mood == HANGS) {
        provider->held = call;
    } else {
        answer(provider, call);
    }
}

static int verify_token(void *self, struct sti_verification *call)
{
    ((struct provider *)self)->asked++;
    return decide(self, call, call->secret, true);
}

static bool still_valid(void *self, const char *name, uint64_t stamp)
{
    (void)name;
    return stamp == ((struct provider *)self)->stamp;
}

static int authenticate(void *self, const struct sti_credentials *from, char *out, size_t size,
                        struct sti_err *err)
{
    (void)self, (void)from, (void)size;
    out[0] = '\0';
    return sti_err_set(err, STI_E_UNAUTHENTICATED, "not a local token");
}

static int authorize(void *self, const struct sti_request *request, int operation, int resource,
                     const char *name, struct sti_err *err)
{
    (void)self, (void)request, (void)operation, (void)resource, (void)name, (void)err;
    return STI_OK;
}

static int manage(void *self, const struct sti_access_command *command,
                  struct sti_auth_change *change, struct sti_err *err)
{
    (void)self, (void)command, (void)change, (void)err;
    return STI_OK;
}

static int load(void *self, uint64_t version, const char *const *entries, uint32_t count,
                struct sti_err *err)
{
    (void)self, (void)version, (void)entries, (void)err;
    assert_int_equal(count, 0); /* revoked tokens are the broker's own entries */
    return STI_OK;
}

static bool has_user(void *self, const char *name)
{
    (void)self;
    return strcmp(name, "root") == 0;
}

static int local_login(void *self, const struct sti_credentials *from, struct sti_token *out,
                       struct sti_err *err)
{
    (void)err;
    *out = (struct sti_token){.principal = "User:root"};
    bool is_right = has_user(self, from->identity) && strcmp(from->secret, "right") == 0;
    return is_right ? STI_OK : STI_E_UNAUTHENTICATED;
}

static int login_policy(void *self, const struct sti_credentials *from,
                        struct sti_login_policy *out, struct sti_err *err)
{
    (void)self, (void)err;
    *out = (struct sti_login_policy){{1, 2}, LIFETIME_S * 1000, strcmp(from->secret, "root") == 0};
    return from->encrypted ? STI_OK : STI_E_UNAUTHENTICATED;
}

static const struct sti_auth auth = {.iface = {sizeof auth, STI_AUTH_MAJOR, STI_AUTH_MINOR,
                                               STI_AUTH_ID, STI_AUTH_MANAGED | STI_AUTH_IDENTITIES},
                                     .authenticate = authenticate,
                                     .authorize = authorize,
                                     .load = load,
                                     .manage = manage,
                                     .login = local_login,
                                     .login_policy = login_policy,
                                     .has_user = has_user};

static int setup(void **state)
{
    static const char id[] = "00000000000000000000000000000001";
    const struct sti_node facts = {.node_id = 1, .data_dir = "/nonexistent", .disk_id = id};
    const struct sti_identity vtable = {.iface = {sizeof vtable, STI_IDENTITY_MAJOR,
                                                  STI_IDENTITY_MINOR, STI_IDENTITY_ID,
                                                  STI_IDENTITY_PASSWORDS | STI_IDENTITY_TOKENS},
                                        .verify_password = verify_password,
                                        .verify_token = verify_token,
                                        .still_valid = still_valid};

    ldap = (struct provider){.vtable = vtable, .user = "lea"};
    file = (struct provider){.vtable = vtable, .user = "fay"};
    peer = "10.0.0.1:1";
    encrypted = true;

    vh = virtual_host_new(1);
    struct virtual_node *node = virtual_node_new(vh, &facts, id);
    *state = fix = fix_new_on(virtual_node_host(node, "broker"));
    virtual_node_provide(node, "storage_mmap", &fix->fs->vtable.iface, fix->fs);
    virtual_node_provide(node, "metadata", &fix->fm->vtable.iface, fix->fm);
    virtual_node_provide(node, "replication", &fix->fr->vtable.iface, fix->fr);
    virtual_node_provide(node, "auth", &auth.iface, NULL);
    virtual_node_provide(node, "ldap", &ldap.vtable.iface, &ldap);
    virtual_node_provide(node, "file", &file.vtable.iface, &file);

    fix->conf.limits.auth = "auth";
    fix->conf.limits.logins_waiting_max = WAITING_MAX;
    fix_start(fix);
    return 0;
}

static int teardown(void **state)
{
    fix_free(*state);
    virtual_host_free(vh);
    return 0;
}

/* ---- clients ---- */

static struct sti_credentials credentials(const char *mechanism, const char *user,
                                          const char *secret)
{
    return (struct sti_credentials){.struct_size = sizeof(struct sti_credentials),
                                    .mechanism = mechanism,
                                    .identity = user,
                                    .secret = secret,
                                    .secret_len = (uint32_t)strlen(secret),
                                    .peer = peer,
                                    .encrypted = encrypted};
}

static void on_login(struct sti_login *call)
{
    struct login *login = (struct login *)(void *)call;

    assert_int_equal(login->status, WAITS);
    login->status = call->status;
}

static void login_send(struct login *login, const char *user, const char *password)
{
    *login = (struct login){.call = {.struct_size = sizeof login->call,
                                     .request = &login->request,
                                     .credentials = &login->from,
                                     .done = on_login},
                            .request = {.struct_size = sizeof login->request, .peer = peer},
                            .from = credentials("plain", user, password),
                            .status = WAITS};
    assert_int_equal(fix->vt->login(fix->self, &login->call, NULL), STI_OK);
}

/* @return the status of the login after one pause of the queue */
static int log_in(const char *user, const char *password)
{
    login_send(&last, user, password);
    virtual_host_run(vh, 25000);
    return last.status;
}

static int present(const char *mechanism, const char *token)
{
    const struct sti_credentials from = credentials(mechanism, "", token);
    return fix->vt->authenticate(fix->self, &from, principal, sizeof principal, NULL);
}

/* ---- tests ---- */

static void test_providers_are_asked_in_order(void **state)
{
    (void)state;

    assert_int_equal(log_in("bo", "right"), STI_OK);
    assert_string_equal(last.call.token.principal, "Ldap:bo");
    assert_int_equal(log_in("bo", "wrong"), STI_E_UNAUTHENTICATED);
    assert_string_equal(last.call.err.msg, "wrong user name or password");
    assert_int_equal(file.asked, 0);

    assert_int_equal(log_in("fay", "right"), STI_OK);
    assert_string_equal(last.call.token.principal, "File:fay");
    assert_int_equal(log_in("nobody", "right"), STI_E_UNAUTHENTICATED);
}

static void test_some_secrets_reach_no_provider(void **state)
{
    (void)state;

    assert_int_equal(log_in("root", "wrong"), STI_E_UNAUTHENTICATED);
    assert_int_equal(present("bearer", "root"), STI_E_UNAUTHENTICATED);
    assert_int_equal(log_in("lea", ""), STI_E_UNAUTHENTICATED);
    assert_int_equal(log_in("l*", "right"), STI_E_UNAUTHENTICATED);

    encrypted = false;
    assert_int_equal(log_in("lea", "right"), STI_E_UNAUTHENTICATED);
    assert_int_equal(present("bearer", "lea"), STI_E_UNAUTHENTICATED);
    assert_int_equal(ldap.asked + file.asked, 0);

    /* With this token, `file` could act as a user of `ldap`. */
    encrypted = true;
    assert_int_equal(log_in("lea", "right"), STI_OK);
    const struct sti_token issued = last.call.token;
    assert_int_equal(log_in("$token", issued.text), STI_E_UNAUTHENTICATED);
    assert_int_equal(file.asked, 0);
}

static void test_a_provider_has_only_its_own_principals(void **state)
{
    static const char *const types[] = {"User", "Cert", "Node", "File", "", "ldap", "User:a"};
    char longest[252] = {0};
    const char *const names[] = {"", "*", "a\t10.0.0.1", memset(longest, 'x', sizeof longest - 1)};
    (void)state;

    for (size_t i = 0; i < countof(names); i++) {
        ldap.name = names[i];
        assert_int_equal(log_in("lea", "right"), STI_E_UNAUTHENTICATED);
        assert_int_equal(present("bearer", "lea"), STI_E_UNAUTHENTICATED);
    }

    ldap.name = longest + 1;
    assert_int_equal(log_in("lea", "right"), STI_OK);
    assert_int_equal(present("bearer", last.call.token.text), STI_OK);
    assert_int_equal(strlen(principal), STI_PRINCIPAL_MAX);

    ldap.name = "User:root";
    assert_int_equal(present("bearer", "lea"), STI_OK);
    assert_string_equal(principal, "Ldap:User:root");

    for (size_t i = 0; i < countof(types); i++) {
        ldap.vtable.type = types[i];
        assert_int_equal(broker_identities_check(fix->self, auth.iface.caps, NULL), STI_E_CONFIG);
    }
}

static void test_a_failing_provider_admits_and_refuses_nobody(void **state)
{
    (void)state;

    assert_int_equal(log_in("lea", "right"), STI_OK);
    ldap.mood = FAILS;
    assert_int_equal(present("session", last.call.token.text), STI_OK);

    assert_int_equal(log_in("lea", "right"), STI_E_UNAVAILABLE);
    assert_int_equal(log_in("bo", "that of ldap"), STI_E_UNAVAILABLE);
    assert_int_equal(present("bearer", "lea"), STI_E_UNAVAILABLE);
    assert_int_equal(log_in("fay", "right"), STI_OK);
    assert_int_equal(present("bearer", "fay"), STI_OK);
}

static void test_a_slow_provider_delays_no_other(void **state)
{
    (void)state;

    for (ldap.mood = BLOCKS; ldap.mood >= HANGS; ldap.mood--) {
        login_send(&flood[0], "lea", "right");
        assert_int_equal(log_in("root", "right"), STI_OK);

        virtual_host_run(vh, 200000);
        assert_int_equal(log_in("fay", "right"), STI_OK);
        assert_int_equal(flood[0].status, WAITS);

        virtual_host_run(vh, 10 * SECOND_US);
        assert_int_equal(flood[0].status, ldap.mood == BLOCKS ? STI_OK : STI_E_UNAVAILABLE);
    }

    answer(&ldap, ldap.held); /* its login has ended */
}

static void test_a_hanging_provider_holds_a_limited_number(void **state)
{
    (void)state;

    ldap.mood = HANGS;
    for (int i = 0; i < STARTED_MAX + WAITING_MAX; i++) {
        login_send(&flood[i], "lea", "right");
        virtual_host_run(vh, 25000);
    }

    assert_int_equal(ldap.asked, STARTED_MAX);
    assert_int_equal(log_in("lea", "right"), STI_E_UNAVAILABLE);
    assert_int_equal(log_in("fay", "right"), STI_OK);

    flood[STARTED_MAX].request.cancelled = 1;
    virtual_host_run(vh, 100000);
    assert_int_equal(flood[STARTED_MAX].status, STI_E_CANCELLED);

    /* Another client is next, although it has come last. */
    peer = "200.0.0.1:1";
    assert_int_equal(log_in("other", "right"), WAITS);
    answer(&ldap, ldap.held);
    virtual_host_run(vh, 1000);
    assert_string_equal(ldap.held->user, "other");

    fix_stop(fix);
    assert_int_equal(last.status, STI_E_UNAVAILABLE);
}

static void test_only_guesses_are_slowed_down(void **state)
{
    (void)state;

    login_send(&flood[0], "lea", "right");
    login_send(&flood[1], "bo", "right");
    virtual_host_run(vh, 5000);
    assert_true(flood[0].status == STI_OK && flood[1].status == STI_OK);

    for (int i = 0; i < WAITING_MAX; i++) {
        login_send(&flood[i], "bo", "wrong");
    }
    virtual_host_run(vh, SECOND_US);
    assert_in_range(ldap.asked, 40, 53);
    assert_int_equal(log_in("lea", "right"), STI_OK);
}

static void test_a_token_cannot_be_changed(void **state)
{
    (void)state;

    assert_int_equal(log_in("lea", "right"), STI_OK);
    char *token = last.call.token.text;

    for (char *at = token; *at != '\0'; at++) {
        char old = *at;
        *at = old == 'A' ? 'B' : 'A';
        assert_int_equal(present("session", token), STI_E_UNAUTHENTICATED);
        *at = '\0';
        assert_int_equal(present("session", token), STI_E_UNAUTHENTICATED);
        *at = old;
    }
    assert_int_equal(present("session", token), STI_OK);
}

static void test_what_ends_a_login(void **state)
{
    const char *token = last.call.token.text;
    (void)state;

    assert_int_equal(log_in("lea", "right"), STI_OK);
    assert_int_equal(last.call.session_ms, 0);
    assert_int_equal(present("bearer", token), STI_OK);

    virtual_host_run(vh, LIFETIME_S * SECOND_US);
    assert_int_equal(present("bearer", token), STI_E_UNAUTHENTICATED);
    assert_int_equal(present("session", token), STI_OK);
    ldap.stamp++;
    assert_int_equal(present("session", token), STI_E_UNAUTHENTICATED);

    for (int by_token = 0; by_token < 2; by_token++) {
        ldap.expires_ms = sti_now_ms(&fix->host) + 1000;
        assert_int_equal(by_token ? log_in("$token", "lea") : log_in("lea", "right"), STI_OK);
        assert_in_range(last.call.session_ms, 975, 1000);
        assert_int_equal(present("session", token), STI_OK);
        assert_int_equal(present("bearer", token), by_token ? STI_E_UNAUTHENTICATED : STI_OK);

        virtual_host_run(vh, SECOND_US);
        assert_int_equal(present("session", token), STI_E_UNAUTHENTICATED);
        assert_int_equal(present("bearer", token), STI_E_UNAUTHENTICATED);
        assert_int_equal(present("bearer", "lea"), STI_E_UNAUTHENTICATED);
    }
}

static void test_a_gateway_client_with_a_token_outlasts_an_outage(void **state)
{
    static struct device device;
    (void)state;

    ldap.expires_ms = sti_now_ms(&fix->host) + 5000;
    device_login(fix, &device,
                 (struct sti_gateway_login){.flags = STI_GATEWAY_ENCRYPTED, .secret = "lea"});
    assert_events(&device, 1, "Ldap:lea ");

    ldap.mood = FAILS;
    assert_events(&device, 4000, "");
    assert_events(&device, 2500, "ended:UNAUTHENTICATED ");
    device_close(&device);
}

static void on_logout(struct sti_access *call)
{
    *(int *)call->user = call->status;
}

static int log_out(const char *token)
{
    const struct sti_credentials from = credentials("bearer", "", token);
    const struct sti_request request = {.struct_size = sizeof request,
                                        .principal = "Ldap:lea",
                                        .client_id = "",
                                        .peer = peer,
                                        .listener = "",
                                        .trace_id = ""};
    const struct sti_access_command command = {
        .struct_size = sizeof command, .operation = STI_ACCESS_LOGOUT, .credentials = &from};
    int status = WAITS;
    struct sti_access call = {.struct_size = sizeof call,
                              .request = &request,
                              .command = &command,
                              .done = on_logout,
                              .user = &status};

    assert_int_equal(fix->vt->access(fix->self, &call, NULL), STI_OK);
    virtual_host_run(vh, 25000);
    assert_int_not_equal(status, WAITS);
    return status;
}

static uint32_t entry_count(void)
{
    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    uint32_t count = image->access->count;
    catalog_unref(image);
    return count;
}

static void test_a_logout_leaves_a_token_that_never_expires(void **state)
{
    (void)state;

    assert_int_equal(log_out("lea"), STI_E_UNSUPPORTED);
    assert_int_equal(present("bearer", "lea"), STI_OK);
}

static void test_a_logout_is_forgotten_only_after_its_token_has_expired(void **state)
{
    (void)state;

    file.expires_ms = sti_now_ms(&fix->host) + 86400000;
    assert_int_equal(log_out("fay"), STI_OK);
    for (int i = 1; i < 1000; i++) {
        assert_int_equal(log_in("lea", "right"), STI_OK);
        assert_int_equal(log_out(last.call.token.text), STI_OK);
        assert_int_equal(present("bearer", last.call.token.text), STI_E_UNAUTHENTICATED);
    }
    assert_int_equal(entry_count(), 1000);

    virtual_host_run(vh, (LIFETIME_S + 601) * SECOND_US);
    assert_int_equal(log_in("lea", "right"), STI_OK);
    assert_int_equal(log_out(last.call.token.text), STI_OK);
    assert_int_equal(entry_count(), 2);
    assert_int_equal(present("bearer", "fay"), STI_E_UNAUTHENTICATED);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(providers_are_asked_in_order),
        TEST(some_secrets_reach_no_provider),
        TEST(a_provider_has_only_its_own_principals),
        TEST(a_failing_provider_admits_and_refuses_nobody),
        TEST(a_slow_provider_delays_no_other),
        TEST(a_hanging_provider_holds_a_limited_number),
        TEST(only_guesses_are_slowed_down),
        TEST(a_token_cannot_be_changed),
        TEST(what_ends_a_login),
        TEST(a_gateway_client_with_a_token_outlasts_an_outage),
        TEST(a_logout_leaves_a_token_that_never_expires),
        TEST(a_logout_is_forgotten_only_after_its_token_has_expired),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
