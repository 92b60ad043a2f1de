/* test_auth.c -- authorization. Each call checks each of its topics once, before the lookup. A
 * refusal names the principal, the operation and the resource. Without an auth plugin, nothing is
 * checked. */
#include <stdlib.h>
#include <string.h>

#include "broker/users/users.h"
#include "fixture.h"

/* Lets "User:root" do everything, others only what `allowed` names, with topics that begin with
 * "open". "User:operator" may also do everything on the cluster. Counts the questions. */
struct guard {
    struct sti_auth vtable;
    atomic_uint asked, known;
    atomic_int allowed; /* enum sti_operation, 0: nothing */
    char last_client[32];
};

static int guard_authenticate(void *self, const struct sti_credentials *c, char *principal,
                              size_t principal_max, struct sti_err *err)
{
    struct guard *g = self;

    atomic_fetch_add(&g->known, 1);
    if (strcmp(c->mechanism, "bearer") != 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "mechanism %s is not offered", c->mechanism);
    }

    if (c->secret_len == 4 && memcmp(c->secret, "root", 4) == 0) {
        snprintf(principal, principal_max, "User:root");
        return STI_OK;
    }

    if (c->secret_len == 4 && memcmp(c->secret, "fail", 4) == 0) {
        snprintf(principal, principal_max, "User:root");
        return sti_err_set(err, STI_E_IO, "cannot read a secret file");
    }

    if (c->secret_len == 0) {
        return STI_OK; /* says nobody, which is a mistake of the plugin */
    }
    return sti_err_set(err, STI_E_UNAUTHENTICATED, "the token is not known");
}

static int guard_authorize(void *self, const struct sti_request *request, int operation,
                           int resource, const char *name, struct sti_err *err)
{
    struct guard *g = self;

    assert_non_null(request);
    if (resource != STI_RESOURCE_CLUSTER) { /* a change also asks whether its client is limited */
        atomic_fetch_add(&g->asked, 1);
        assert_int_equal(resource, STI_RESOURCE_TOPIC);
    }

    if (strcmp(request->principal, "User:root") == 0 ||
        (strcmp(request->principal, "User:operator") == 0 && resource == STI_RESOURCE_CLUSTER) ||
        (strcmp(request->principal, "User:team") == 0 && resource == STI_RESOURCE_TOPIC) ||
        (operation == atomic_load(&g->allowed) && strncmp(name, "open", 4) == 0)) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_PERMISSION_DENIED, "rule 7 of a secret list");
}

static struct guard guard = {.vtable = {.iface = {.struct_size = sizeof(struct sti_auth),
                                                  .major = STI_AUTH_MAJOR,
                                                  .minor = STI_AUTH_MINOR,
                                                  .id = STI_AUTH_ID},
                                        .authenticate = guard_authenticate,
                                        .authorize = guard_authorize}};

static struct sti_request who(const char *principal)
{
    return (struct sti_request){.struct_size = sizeof(struct sti_request),
                                .principal = principal,
                                .client_id = "c",
                                .peer = "127.0.0.1:1",
                                .listener = "test",
                                .trace_id = "t-1",
                                .deadline_us = UINT64_MAX};
}

static int create(struct fixture *fix, const char *name, const char *principal)
{
    struct topic_call t;
    struct sti_request request = who(principal);
    topic_call_init(&t, name, 1);
    t.call.request = &request;
    return topic_call_run(fix, fix->vt->create_topic, &t);
}

static int setup(void **state)
{
    struct fixture *fix = fix_new();

    test_host_provide(fix->th, "guard", &guard.vtable.iface, &guard);
    fix->conf.limits.auth = "guard";
    fix->node.last_end = STI_END_UNCLEAN; /* a new node has the newest feature level */
    fix_start(fix);
    atomic_store(&guard.allowed, 0);
    assert_int_equal(create(fix, "open", "User:root"), STI_OK);
    assert_int_equal(create(fix, "shut", "User:root"), STI_OK);

    atomic_store(&guard.asked, 0);
    *state = fix;
    return 0;
}

static int set_mode(struct fixture *fix, const char *principal, const char *mode)
{
    struct topic_call t;
    struct sti_request request = who(principal);

    topic_call_init(&t, "open", -1);
    topic_call_set(&t, "append.mode", mode);
    t.call.request = &request;
    return topic_call_run(fix, fix->vt->alter_topic, &t);
}

static void test_mirroring(void **state)
{
    struct fixture *fix = *state;

    atomic_store(&guard.allowed, STI_OP_ALTER);
    assert_int_equal(set_mode(fix, "User:bob", "conditional"), STI_OK);
    assert_int_equal(set_mode(fix, "User:bob", "mirror"), STI_E_PERMISSION_DENIED);
    assert_int_equal(set_mode(fix, "User:root", "mirror"), STI_OK);
    assert_int_equal(set_mode(fix, "User:bob", "any"), STI_E_PERMISSION_DENIED);
    assert_int_equal(set_mode(fix, "User:bob", NULL), STI_E_PERMISSION_DENIED);

    atomic_store(&guard.allowed, STI_OP_WRITE);
    for (int i = 0; i < 2; i++) {
        struct sti_request request = who(i == 0 ? "User:team" : "User:operator");
        struct produce_call p;
        produce_init(&p, STI_ACKS_LEADER);
        produce_add(&p, "open", 0, 1, 10, 0);
        p.rows[0].flags = STI_PRODUCE_CONDITIONAL | STI_PRODUCE_KEEP_OFFSETS;
        p.call.request = &request;
        produce_send(fix, &p);
        produce_wait(&p);
        assert_int_equal(p.rows[0].status, i == 0 ? STI_E_PERMISSION_DENIED : STI_OK);
        produce_fini(&p);
    }
}

static void test_produce(void **state)
{
    struct fixture *fix = *state;
    struct sti_request bob = who("User:bob");
    struct produce_call p;

    atomic_store(&guard.allowed, STI_OP_WRITE);
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "open", 0, 1, 10, 0);
    produce_add(&p, "shut", 0, 1, 10, 0);
    produce_add(&p, "nowhere", 0, 1, 10, 0); /* whether it is there is not told */
    produce_add(&p, "open-too", 0, 1, 10, 0);
    p.call.request = &bob;
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);
    assert_int_equal(p.rows[1].status, STI_E_PERMISSION_DENIED);
    assert_string_equal(p.rows[1].err.msg, "User:bob may not write to topic shut");
    assert_int_equal(p.rows[2].status, STI_E_PERMISSION_DENIED);
    assert_int_equal(p.rows[3].status, STI_E_UNKNOWN_TOPIC);
    assert_int_equal(atomic_load(&guard.asked), 4);
    assert_int_equal(test_host_metric(fix->th, "streamit_permission_denied_total", NULL), 2);

    produce_fini(&p);
}

static void test_fetch(void **state)
{
    struct fixture *fix = *state;
    struct sti_request bob = who("User:bob");
    struct fetch_call f;

    atomic_store(&guard.allowed, STI_OP_READ);
    fetch_init(&f, 60000); /* a refusal is a response */
    fetch_add(&f, "open", 0, 0);
    fetch_add(&f, "shut", 0, 0);
    f.call.request = &bob;
    fetch_send(fix, &f);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_OK);
    assert_int_equal(f.rows[1].status, STI_E_PERMISSION_DENIED);
    assert_string_equal(f.rows[1].err.msg, "User:bob may not read topic shut");
    assert_int_equal(f.rows[1].high_watermark, -1);
    assert_int_equal(atomic_load(&guard.asked), 2);

    fetch_fini(&f);
    fetch_init(&f, 0);
    fetch_add(&f, "open", 0, 0); /* without a context nobody is root */
    fetch_send(fix, &f);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_OK);

    fetch_fini(&f);
}

static void count_visit(void *arg, const struct sti_topic_info *topic)
{
    assert_string_equal(topic->name, "open");
    ++*(int *)arg;
}

static void on_offsets(struct sti_list_offsets *call)
{
    flag_raise(call->user);
}

static void on_await(struct sti_await *call)
{
    flag_raise(call->user);
}

static void test_looks(void **state)
{
    struct fixture *fix = *state;
    struct sti_request bob = who("User:bob");
    struct sti_node_info node = {.struct_size = sizeof node};
    struct sti_err err;
    int visits = 0;

    atomic_store(&guard.allowed, STI_OP_DESCRIBE);
    assert_int_equal(fix->vt->list_topics(fix->self, &bob, count_visit, &visits, &err), STI_OK);
    assert_int_equal(visits, 1); /* what one may not describe one does not see */
    assert_int_equal(fix->vt->describe_topic(fix->self, &bob, "open", count_visit, &visits, &err),
                     STI_OK);
    assert_int_equal(fix->vt->describe_topic(fix->self, &bob, "shut", count_visit, &visits, &err),
                     STI_E_PERMISSION_DENIED);
    assert_string_equal(err.msg, "User:bob may not describe topic shut");
    assert_int_equal(visits, 2);
    assert_int_equal(fix->vt->find_leader(fix->self, &bob, "open", 0, &node, &err), STI_OK);
    assert_int_equal(fix->vt->find_leader(fix->self, &bob, "shut", 0, &node, &err),
                     STI_E_PERMISSION_DENIED);

    struct flag done = {0};
    struct sti_list_offsets_row rows[2] = {
        {.struct_size = sizeof rows[0], .topic = "open", .timestamp_ms = -1},
        {.struct_size = sizeof rows[0], .topic = "shut", .timestamp_ms = -1}};
    struct sti_list_offsets_row *pointers[2] = {&rows[0], &rows[1]};
    struct sti_list_offsets offsets = {.struct_size = sizeof offsets,
                                       .row_count = 2,
                                       .request = &bob,
                                       .rows = pointers,
                                       .done = on_offsets,
                                       .user = &done};
    assert_int_equal(fix->vt->list_offsets(fix->self, &offsets, &err), STI_OK);

    flag_wait(&done, 1);
    assert_int_equal(rows[0].status, STI_OK);
    assert_int_equal(rows[0].offset, 0);
    assert_int_equal(rows[1].status, STI_E_PERMISSION_DENIED);
    assert_int_equal(rows[1].offset, -1);

    struct sti_await await = {.struct_size = sizeof await,
                              .request = &bob,
                              .topic = "shut",
                              .done = on_await,
                              .user = &done};
    assert_int_equal(fix->vt->await_topic(fix->self, &await, &err), STI_OK);

    flag_wait(&done, 2);
}

static void test_changes(void **state)
{
    struct fixture *fix = *state;
    static const struct {
        int operation;
        const char *refusal;
    } cases[] = {{STI_OP_CREATE, "User:bob may not create topic shut"},
                 {STI_OP_ALTER, "User:bob may not alter topic shut"},
                 {STI_OP_DELETE, "User:bob may not delete topic shut"}};
    fix_topic_fn *const fns[] = {fix->vt->create_topic, fix->vt->alter_topic,
                                 fix->vt->delete_topic};
    struct sti_request bob = who("User:bob");

    for (int i = 0; i < 3; i++) {
        struct topic_call t;
        atomic_store(&guard.allowed, cases[i].operation);
        topic_call_init(&t, "shut", i == 1 ? 2 : 1);
        t.call.request = &bob;
        assert_int_equal(topic_call_run(fix, fns[i], &t), STI_E_PERMISSION_DENIED);
        assert_string_equal(t.call.err.msg, cases[i].refusal);

        topic_call_init(&t, i == 0 ? "open-2" : "open", i == 1 ? 2 : 1);
        t.call.request = &bob;
        assert_int_equal(topic_call_run(fix, fns[i], &t), STI_OK);
    }

    assert_int_equal(atomic_load(&guard.asked), 6);
    assert_int_equal(test_host_logged(fix->th, "topic_change_refused"), 3);
    assert_int_equal(test_host_logged(fix->th, "topic_created"), 3); /* two by setup */
    assert_int_equal(test_host_logged(fix->th, "topic_altered"), 1);
    assert_int_equal(test_host_logged(fix->th, "topic_deleted"), 1);
}

static void test_refused_defaults_hide_a_topic(void **state)
{
    struct fixture *fix = *state;
    static const char *const cases[][2] = {
        {"User:root", "topic "}, {"User:operator", "a topic that you may not describe: "}};

    fix_stop(fix);
    fix->fs->vtable.iface.caps &= ~(uint64_t)STI_STORAGE_DURABLE;
    fix_start(fix);
    fix_wait_serving(fix);

    for (int i = 0; i < 2; i++) {
        struct sti_request request = who(cases[i][0]);
        struct topic_call t;
        topic_call_init(&t, "", -1);
        topic_call_set(&t, "flush.policy", "commit");
        t.call.flags = STI_TOPIC_DEFAULTS;
        t.call.request = &request;
        assert_int_equal(topic_call_run(fix, fix->vt->alter_topic, &t), STI_E_UNSUPPORTED);
        assert_memory_equal(t.call.err.msg, cases[i][1], strlen(cases[i][1]));
    }
}

static void test_authenticate(void **state)
{
    struct fixture *fix = *state;
    char principal[STI_PRINCIPAL_MAX + 1];
    struct sti_err err;
    struct sti_credentials c = {
        .struct_size = sizeof c, .mechanism = "bearer", .secret = "root", .secret_len = 4};

    assert_int_equal(fix->vt->authenticate(fix->self, &c, principal, sizeof principal, &err),
                     STI_OK);
    assert_string_equal(principal, "User:root");

    c.secret = "toor";
    assert_int_equal(fix->vt->authenticate(fix->self, &c, principal, sizeof principal, &err),
                     STI_E_UNAUTHENTICATED);
    assert_string_equal(err.msg, "the token is not known");

    c.secret_len = 0;
    assert_int_equal(fix->vt->authenticate(fix->self, &c, principal, sizeof principal, &err),
                     STI_E_UNAUTHENTICATED);
    assert_string_equal(err.msg, "guard returned no principal");

    c.mechanism = "none";
    assert_int_equal(fix->vt->authenticate(fix->self, &c, principal, sizeof principal, &err),
                     STI_E_UNSUPPORTED);
    assert_int_equal(test_host_metric(fix->th, "streamit_unauthenticated_total", NULL), 3);

    /* A node that starts may not know yet that a valid token is revoked. */
    struct broker *broker = fix->self;
    c = (struct sti_credentials){
        .struct_size = sizeof c, .mechanism = "bearer", .secret = "root", .secret_len = 4};
    atomic_store(&broker->state, BROKER_CREATED);
    int rc = fix->vt->authenticate(fix->self, &c, principal, sizeof principal, &err);
    atomic_store(&broker->state, BROKER_SERVING);
    assert_int_equal(rc, STI_E_UNAVAILABLE);
    assert_string_equal(principal, "");
}

/* Start over: the broker of the fixture is not started. @return what start says */
static int start_with(struct fixture *fix, const char *auth, struct sti_err *err)
{
    void *self;

    test_host_provide(fix->th, "storage_mmap", &fix->fs->vtable.iface, fix->fs);
    test_host_provide(fix->th, "metadata", &fix->fm->vtable.iface, fix->fm);
    test_host_provide(fix->th, "replication", &fix->fr->vtable.iface, fix->fr);
    fix->provided = true;
    fix->conf.limits.auth = auth;

    if (sti_broker_plugin.life->create(&fix->host, &fix->conf, &self, err) != STI_OK) {
        return err->code;
    }

    int rc = sti_broker_plugin.life->start(self, err);
    if (rc == STI_OK) {
        assert_int_equal(sti_broker_plugin.life->stop(self, FIX_PATIENCE_S * 1000, err), STI_OK);
    }

    sti_broker_plugin.life->destroy(self);
    return rc;
}

static void test_binding(void **state)
{
    struct sti_err err;
    (void)state;
    struct fixture *fix = fix_new();

    assert_int_equal(start_with(fix, "nobody", &err), STI_E_NOT_FOUND);
    assert_non_null(strstr(err.msg, "broker.auth = \"nobody\""));
    fix_free(fix);
    fix = fix_new();
    test_host_provide(fix->th, "guard", &guard.vtable.iface, &guard);
    assert_int_equal(start_with(fix, NULL, &err), STI_E_CONFIG);
    assert_string_equal(err.msg, "guard is an auth plugin, and broker.auth is not set: set "
                                 "broker.auth = \"guard\", or remove the plugin");
    fix_free(fix);
}

static void test_allow_all(void **state)
{
    char principal[STI_PRINCIPAL_MAX + 1];
    struct sti_credentials c = {.struct_size = sizeof c, .mechanism = "bearer", .secret_len = 4};
    struct sti_err err;
    struct fixture *fix = fix_new();
    (void)state;

    fix_start(fix);
    assert_int_equal(fix->vt->authenticate(fix->self, &c, principal, sizeof principal, &err),
                     STI_OK);
    assert_string_equal(principal, STI_PRINCIPAL_ANONYMOUS);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);

    fix_stop(fix);
    fix_free(fix);
}

static void copy_id(void *arg, const struct sti_topic_info *topic)
{
    memcpy(arg, topic->topic_id, sizeof topic->topic_id);
}

/* Rows 0 to 2 have the IDs of an allowed, a forbidden and a missing topic, and no names. */
static void test_rows_by_id(void **state)
{
    static const int expected[] = {STI_OK, STI_E_PERMISSION_DENIED, STI_E_UNKNOWN_TOPIC};
    struct fixture *fix = *state;
    const struct sti_request root = who("User:root"), alice = who("User:alice");
    uint8_t ids[3][16] = {[2] = {1}};
    struct produce_call p;
    struct fetch_call f;

    assert_int_equal(create(fix, "open-id", "User:root"), STI_OK);
    assert_int_equal(create(fix, "hidden", "User:root"), STI_OK);
    assert_int_equal(fix->vt->describe_topic(fix->self, &root, "open-id", copy_id, ids[0], NULL),
                     STI_OK);
    assert_int_equal(fix->vt->describe_topic(fix->self, &root, "hidden", copy_id, ids[1], NULL),
                     STI_OK);

    produce_init(&p, STI_ACKS_LEADER);
    fetch_init(&f, 0);
    p.call.request = f.call.request = &alice;

    for (int i = 0; i < 3; i++) {
        produce_add(&p, "", 0, 1, 10, 1);
        fetch_add(&f, "", 0, 0);
        memcpy(p.rows[i].topic_id, ids[i], sizeof ids[i]);
        memcpy(f.rows[i].topic_id, ids[i], sizeof ids[i]);
    }

    atomic_store(&guard.allowed, STI_OP_WRITE);
    produce_send(fix, &p);
    produce_wait(&p);
    atomic_store(&guard.allowed, STI_OP_READ);
    fetch_send(fix, &f);
    fetch_wait(&f);

    for (int i = 0; i < 3; i++) {
        assert_int_equal(p.rows[i].status, expected[i]);
        assert_int_equal(f.rows[i].status, expected[i]);
    }

    assert_null(strstr(p.rows[1].err.msg, "hidden"));
    assert_null(strstr(f.rows[1].err.msg, "hidden"));
    produce_fini(&p);
    fetch_fini(&f);
}

static int refuse_change(void *self, const struct sti_access_command *command,
                         struct sti_auth_change *change, struct sti_err *err)
{
    (void)self;
    (void)command;
    (void)change;
    return sti_err_set(err, STI_E_UNAVAILABLE, "no users");
}

static const char *right_password;

static int check_password(void *self, const struct sti_credentials *from, struct sti_token *token,
                          struct sti_err *err)
{
    (void)self;
    *token = (struct sti_token){.principal = "User:bob"};
    return strcmp(from->secret, right_password) == 0
               ? STI_OK
               : sti_err_set(err, STI_E_UNAUTHENTICATED, "wrong password");
}

static int check_proof(void *self, const struct sti_credentials *from,
                       struct sti_exchange *exchange, struct sti_token *token, struct sti_err *err)
{
    if (exchange->reply_len++ == 0) {
        snprintf(exchange->identity, sizeof exchange->identity, "%s", from->identity);
        return STI_OK;
    }

    int rc = check_password(self, from, token, err);
    exchange->complete = rc == STI_OK;
    return rc;
}

/* The test runs the periodic task of the logins, and the clock stands still. */
static int setup_logins(void **state)
{
    static struct sti_auth managed;

    managed = guard.vtable;
    managed.iface.caps = STI_AUTH_MANAGED | STI_AUTH_SCRAM;
    managed.manage = refuse_change;
    managed.login = check_password;
    managed.exchange = check_proof;
    right_password = "right";

    struct fixture *fix = *state = fix_new();
    test_host_provide(fix->th, "guard", &managed.iface, &guard);
    fix->conf.limits.auth = "guard";
    fix->conf.limits.logins_waiting_max = 100;
    fix_start(fix);

    struct broker *broker = fix->self;
    broker_periodic_task_stop(&broker->users->periodic_task);
    broker_periodic_task_stop(&broker->users->logins.periodic_task);
    broker_logins_pause(broker, 0);
    fix_clock_stop();
    return 0;
}

static int teardown_logins(void **state)
{
    fix_clock_resume();
    return fix_teardown(state);
}

enum { WAITS = 1 };

struct login {
    struct sti_login call; /* first */
    struct sti_request request;
    struct sti_credentials from;
    char peer[32], name[16];
    int status; /* WAITS until it is done */
};

static void on_login(struct sti_login *call)
{
    ((struct login *)(void *)call)->status = call->status;
}

/* Queue a login from the IPv4 address with this number. */
static void login_send(struct fixture *fix, struct login *login, uint32_t ip, const char *name,
                       const char *password, struct sti_exchange *exchange)
{
    *login = (struct login){.call = {.struct_size = sizeof login->call,
                                     .request = &login->request,
                                     .credentials = &login->from,
                                     .done = on_login,
                                     .exchange = exchange},
                            .request = who(""),
                            .from = {.struct_size = sizeof login->from,
                                     .mechanism = exchange != NULL ? STI_SCRAM_SHA_256 : "plain",
                                     .identity = login->name,
                                     .secret = password,
                                     .secret_len = (uint32_t)strlen(password)},
                            .status = WAITS};
    snprintf(login->name, sizeof login->name, "%s", name);
    snprintf(login->peer, sizeof login->peer, "%u.%u.%u.%u:1", ip >> 24, ip >> 16 & 255,
             ip >> 8 & 255, ip & 255);
    login->request.peer = login->peer;
    assert_int_equal(fix->vt->login(fix->self, &login->call, NULL), STI_OK);
}

/* Send a login and run the periodic task once. @return its status */
static int login_try(struct fixture *fix, struct login *login, uint32_t ip, const char *password,
                     struct sti_exchange *exchange)
{
    login_send(fix, login, ip, "bob", password, exchange);
    (void)broker_logins_run(fix->self);
    return login->status;
}

static bool share_a_counter(uint64_t key, uint64_t other)
{
    return key % BROKER_LOGIN_COUNTERS == other % BROKER_LOGIN_COUNTERS;
}

/* The floods differ from the user only in the name, or only in the network. They fill the queue. */
static void test_a_first_login_passes_a_flood(void **state)
{
    enum { FLOOD = 150, ROUND = BROKER_LOGIN_KEYS + 1 };
    static struct login guesses[FLOOD], user;
    struct fixture *fix = *state;

    /* The hashes differ from run to run, and the user must not get the counter of a flood. */
    const char *other =
        share_a_counter(trusted_user_of("alice"), trusted_user_of("bob")) ? "carol" : "alice";
    bool collides = share_a_counter(origin_of("200.0.0.1").network, origin_of("0.0.0.1").network);
    uint32_t ip = (collides ? 201u : 200u) << 24 | 1;

    for (int kind = 0; kind < 2; kind++) {
        const char *name = kind == 0 ? other : "bob";
        for (uint32_t i = 0; i < FLOOD; i++) {
            if (i == FLOOD - 10) {
                login_send(fix, &user, ip, name, "right", NULL);
            }
            login_send(fix, &guesses[i], kind == 0 ? i << 24 : i << 8, "bob", "wrong", NULL);
        }

        for (int i = 0; i < 3 * ROUND; i++) { /* more than one, because counters can collide */
            (void)broker_logins_run(fix->self);
        }

        assert_int_equal(user.status, STI_OK);
        while (broker_logins_run(fix->self) != BROKER_NEVER) {
        }
    }
}

/* The user is first unknown and needs a turn. Then it is known, and the turns are paused. */
static void test_a_login_passes_a_flood_of_right_passwords(void **state)
{
    enum { FLOOD = 60, ROUND = BROKER_LOGIN_KEYS + 1 };
    static struct login flood[FLOOD], user;
    struct fixture *fix = *state;
    for (int i = 0; i < BROKER_LOGIN_KEYS; i++) { /* the next turn goes to the oldest login */
        broker_logins_pause(fix->self, 0);
        assert_int_equal(login_try(fix, &user, 1, "wrong", NULL), STI_E_UNAUTHENTICATED);
    }

    for (int known = 0; known < 2; known++) {
        broker_logins_pause(fix->self, known ? BROKER_NEVER - 1 : 0);
        for (int i = 0; i < FLOOD; i++) {
            login_send(fix, &flood[i], 1, "eve", "right", NULL);
        }

        login_send(fix, &user, 2 << 24, "alice", "right", NULL);
        for (int i = 0; i < ROUND; i++) {
            (void)broker_logins_run(fix->self);
        }

        assert_int_equal(user.status, STI_OK);
        while (broker_logins_run(fix->self) != BROKER_NEVER) {
        }
    }
}

static void test_a_known_user_needs_no_turn(void **state)
{
    static struct login user, guess, paused, old;
    struct fixture *fix = *state;

    assert_int_equal(login_try(fix, &user, 1, "right", NULL), STI_OK);
    broker_logins_pause(fix->self, BROKER_NEVER - 1);
    assert_int_equal(login_try(fix, &user, 2, "right", NULL), STI_OK);
    assert_int_equal(login_try(fix, &guess, 3, "wrong", NULL), WAITS);
    assert_int_equal(login_try(fix, &paused, 4, "right", NULL), WAITS); /* it could be a guess */
    assert_int_equal(login_try(fix, &user, 1, "right", NULL), STI_OK);

    right_password = "changed";
    assert_int_equal(login_try(fix, &old, 1, "right", NULL), WAITS);
    paused.request.cancelled = 1;
    (void)broker_logins_run(fix->self);
    assert_int_equal(paused.status, STI_E_CANCELLED);

    broker_logins_pause(fix->self, 0);
    while (broker_logins_run(fix->self) != BROKER_NEVER) {
    }

    assert_int_equal(guess.status, STI_E_UNAUTHENTICATED);
    assert_int_equal(old.status, STI_E_UNAUTHENTICATED);
}

static void test_a_known_user_needs_no_turn_with_scram(void **state)
{
    static struct login logins[4];
    static struct sti_exchange exchanges[4];
    static const char *const proofs[] = {"right", "right", "wrong", "right"};
    struct fixture *fix = *state;

    for (uint32_t i = 0; i < 4; i++) {
        assert_int_equal(login_try(fix, &logins[i], i, "", &exchanges[i]), STI_OK);
        assert_int_equal(login_try(fix, &logins[i], i, proofs[i], &exchanges[i]),
                         i < 2 ? STI_OK : WAITS);
        broker_logins_pause(fix->self, BROKER_NEVER - 1);
    }

    logins[2].request.cancelled = 1; /* it ends like the login of a user that does not exist */
    (void)broker_logins_run(fix->self);
    assert_int_equal(logins[2].status, STI_E_CANCELLED);
}

/* The plugin has already written the claimed name when its check fails. */
static void test_an_error_of_the_plugin_admits_nobody(void **state)
{
    struct fixture *fix = *state;
    char principal[STI_PRINCIPAL_MAX + 1];
    struct sti_err err;
    const struct sti_credentials c = {
        .struct_size = sizeof c, .mechanism = "bearer", .secret = "fail", .secret_len = 4};

    assert_int_equal(fix->vt->authenticate(fix->self, &c, principal, sizeof principal, &err),
                     STI_E_UNAUTHENTICATED);
    assert_string_equal(err.msg, "the credentials could not be checked");
}

#define TEST_LOGINS(name)                                                                          \
    cmocka_unit_test_setup_teardown(test_##name, setup_logins, teardown_logins)
#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(produce),
        TEST(mirroring),
        TEST(fetch),
        TEST(rows_by_id),
        TEST(looks),
        TEST(changes),
        TEST(refused_defaults_hide_a_topic),
        TEST(authenticate),
        TEST_LOGINS(a_first_login_passes_a_flood),
        TEST_LOGINS(a_login_passes_a_flood_of_right_passwords),
        TEST_LOGINS(a_known_user_needs_no_turn),
        TEST_LOGINS(a_known_user_needs_no_turn_with_scram),
        cmocka_unit_test(test_binding),
        cmocka_unit_test(test_allow_all),
        TEST(an_error_of_the_plugin_admits_nobody),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
