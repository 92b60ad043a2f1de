/* login.c -- the token that all calls of a client send, and the login that obtains it.
 *
 * Logging in is the last step of connecting. Without a token, the caller waits for a login at the
 * server that it is about to call. Each server has at most one login in progress, so a hung server
 * does not delay calls to others. A login is not retried: its waiters get the failure, and retry as
 * after any failure to connect.
 *
 * A token is renewed in the background before it expires. If a server refuses it, it is dropped and
 * the call is retried. Only a refused login is final. That refusal is cached for a second, so that
 * an application's retries do not make the server compute a password hash each time.
 *
 * @locks client->mu, for struct client_auth and struct client_login
 */
#include "internal.h"

#include <stdlib.h>
#include <string.h>

#define BEARER      "Bearer "
#define WAIT_US     2000000u /* longest wait for a login; then try another server */
#define REFUSED_US  1000000u /* a refused login is not repeated for this long */
#define FRESH_US    250000u  /* a refused token that is younger has not expired */
#define RENEW_US    100000u  /* the shortest time between renewals */
#define LIFE_MS_MAX UINT32_MAX
#define JWT_LEN_MAX 16384 /* a token from the application may be longer than that of a login */

/* The login state of one server. */
struct client_login {
    struct client_request req;
    bool running;
    struct sti_admin_token response; /* result of the running login */
    struct client_failure failure;   /* failure of the latest login; STI_OK: none */
    uint64_t not_before_us;
};

/* ---- secrets ------------------------------------------------------------------------------- */

static void secret_free(void *bytes, size_t len)
{
    explicit_bzero(bytes, len);
    gpr_free(bytes);
}

grpc_slice client_secret_slice(size_t len)
{
    return grpc_slice_new_with_len(gpr_malloc(len + 1), len, secret_free);
}

int client_secret_allowed(const struct sti_client *client, const char *what, struct sti_err *err)
{
    if (client->tls || (client->config.flags & STI_CLIENT_ALLOW_PLAINTEXT) != 0) {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                       "a %s is not sent without TLS: use TLS (--tls or --tls-ca), or allow plain "
                       "text (--allow-plaintext, STI_CLIENT_ALLOW_PLAINTEXT)",
                       what);
}

/* Return true if the token fits and is printable ASCII; gRPC refuses other header values. */
static bool token_valid(const char *token, size_t len_max)
{
    size_t len = 0;
    while (token[len] >= ' ' && token[len] <= '~') {
        len++;
    }
    return token[len] == '\0' && len > 0 && len <= len_max;
}

/* Replace the token; NULL removes it. */
static void token_set(struct client_auth *auth, const char *token)
{
    grpc_slice_unref(auth->token.header);
    auth->token = (struct client_token){.header = grpc_empty_slice()};
    if (token != NULL) {
        size_t len = strlen(BEARER) + strlen(token);
        auth->token =
            (struct client_token){.header = client_secret_slice(len), .since_us = client_now_us()};
        (void)snprintf((char *)auth->token.header.data.refcounted.bytes, len + 1, BEARER "%s",
                       token);
    }
}

/* ---- one login ----------------------------------------------------------------------------- */

static int login_parse(struct client_request *req)
{
    struct sti_admin_token *out = &STI_CONTAINER_OF(req, struct client_login, req)->response;
    const Streamit__V1__LoginResponse *m = req->response;

    bool good = token_valid(m->token, sizeof out->token - 1);
    if (good) {
        (void)snprintf(out->token, sizeof out->token, "%s", m->token);
        (void)snprintf(out->principal, sizeof out->principal, "%s", m->principal);
        out->expires_in_ms = m->expires_in_ms;
    }

    explicit_bzero(m->token, strlen(m->token));
    return good ? STI_OK : client_malformed(req);
}

static struct client_request login_request(const struct sti_client *client)
{
    return (struct client_request){.method = CLIENT_LOGIN,
                                   .message = &client->auth.request.base,
                                   .secret = true,
                                   .due_us = client_due_us(client->config.timeout_ms),
                                   .parse = login_parse};
}

static void renew_at(struct sti_client *client, uint64_t due_us)
{
    STI_ASSERT_LOCKED(&client->mu);
    struct client_auth *auth = &client->auth;

    auth->renew_us = due_us;
    if (auth->renewing) {
        client_timer_cancel(client, &auth->renew); /* renew_fire restarts it for the new time */
    } else {
        auth->renewing = true;
        client_timer_start(client, &auth->renew, due_us);
    }
}

static void login_failed(struct client_login *login, const struct sti_err *err)
{
    struct sti_client *client = login->req.client;
    bool transient = client_may_retry(err->traits, true) || err->code == STI_E_CANCELLED;
    uint32_t retry_after_ms = login->req.failure.retry_after_ms;

    /* The waiting calls were not sent, so their outcome is never unknown. */
    int code = transient && err->code != STI_E_THROTTLED ? STI_E_UNAVAILABLE : err->code;

    (void)sti_err_set(&login->failure.err, code, "cannot log in as %.40s: %.185s",
                      client->auth.request.user, err->msg);
    login->failure.err.traits &= ~STI_TRAIT_INDEFINITE;
    login->failure.retry_after_ms = retry_after_ms;
    login->not_before_us = transient ? client_due_us(retry_after_ms) : client_now_us() + REFUSED_US;

    if (transient && !client->auth.renewing) {
        renew_at(client, login->not_before_us + REFUSED_US);
    }
}

static void login_done(struct client_request *req, const struct sti_err *err)
{
    struct client_login *login = STI_CONTAINER_OF(req, struct client_login, req);
    struct sti_client *client = req->client;

    pthread_mutex_lock(&client->mu);
    login->running = false;

    if (err == NULL) {
        uint64_t life_ms = login->response.expires_in_ms;
        uint64_t use_us = (life_ms > LIFE_MS_MAX ? LIFE_MS_MAX : life_ms) * 1000u / 4u * 3u;
        token_set(&client->auth, login->response.token);
        explicit_bzero(login->response.token, sizeof login->response.token);
        client->auth.issuer = req->conn;
        renew_at(client, client_now_us() + (use_us < RENEW_US ? RENEW_US : use_us));
    } else {
        login_failed(login, err);
    }

    for (struct client_connect *waiter = client->auth.waiters; waiter != NULL;
         waiter = waiter->next) {
        if (err == NULL || waiter->conn == req->conn) {
            client_timer_cancel(client, &waiter->wait);
        }
    }
    pthread_mutex_unlock(&client->mu);
}

/* Prepare a login at a server; the caller starts it after releasing the lock. Returns NULL if a
 * login is running, the latest failure is still cached, or memory runs out. */
static struct client_request *login_prepare(struct client_conn *conn)
{
    STI_ASSERT_LOCKED(&conn->client->mu);
    if (conn->login == NULL) {
        conn->login = calloc(1, sizeof *conn->login);
    }

    struct client_login *login = conn->login;
    if (login == NULL || login->running || client_now_us() < login->not_before_us) {
        return NULL;
    }

    *login = (struct client_login){.req = login_request(conn->client), .running = true};
    login->req.conn = conn;
    login->req.fixed = login->req.once = true;
    login->req.done = login_done;
    return &login->req;
}

static void renew_fire(struct client_timer *timer, bool cancelled)
{
    struct sti_client *client = STI_CONTAINER_OF(timer, struct sti_client, auth.renew);
    struct client_auth *auth = &client->auth;
    struct client_conn *other = client_conn_any(client, NULL);
    struct client_request *req = NULL;
    (void)cancelled;

    pthread_mutex_lock(&client->mu);
    auth->renewing = false;

    if (client_now_us() < auth->renew_us) {
        renew_at(client, auth->renew_us);
    } else if (auth->token.since_us != 0) {
        /* Prefer the issuer: while authentication is being enabled, another node's token may be
         * useless. */
        req = login_prepare(atomic_load(&auth->issuer->failing) ? other : auth->issuer);
    }
    pthread_mutex_unlock(&client->mu);

    if (req != NULL) {
        client_request_start(client, req);
    }
}

/* ---- the token of a call ------------------------------------------------------------------- */

/* Pass the token to the waiter and call its `done`. Releases client->mu. */
static void connect_finish(struct client_connect *connect)
{
    struct sti_client *client = connect->conn->client;
    grpc_slice header = grpc_slice_ref(client->auth.token.header);

    connect->token = client->auth.token;
    pthread_mutex_unlock(&client->mu);

    connect->done(connect, NULL);
    grpc_slice_unref(header); /* the call now has its own reference */
}

static void wait_fire(struct client_timer *timer, bool cancelled)
{
    struct client_connect *connect = STI_CONTAINER_OF(timer, struct client_connect, wait);
    struct client_conn *conn = connect->conn;
    struct sti_client *client = conn->client;
    struct client_failure failure = {.retry_after_ms = 0};
    (void)cancelled;

    pthread_mutex_lock(&client->mu);
    struct client_connect **at = &client->auth.waiters;
    while (*at != connect) {
        at = &(*at)->next;
    }

    *at = connect->next;
    if (client->auth.token.since_us != 0) {
        connect_finish(connect);
        return;
    }

    if (conn->login == NULL) {
        (void)client_no_memory(&failure.err);
    } else if (conn->login->failure.err.code != STI_OK) {
        failure = conn->login->failure;
    } else {
        (void)sti_err_set(&failure.err, STI_E_UNAVAILABLE, "%.120s: no response to the login",
                          conn->address);
    }
    pthread_mutex_unlock(&client->mu);

    client_conn_record_status(conn, failure.err.code);
    connect->done(connect, &failure);
}

void client_auth_connected(struct client_connect *connect)
{
    struct client_conn *conn = connect->conn;
    struct sti_client *client = conn->client;
    struct client_auth *auth = &client->auth;
    if (!auth->logs_in) {
        connect->token = auth->token; /* none, or one that never changes */
    }

    if (!auth->logs_in || connect->anonymous) {
        connect->done(connect, NULL);
        return;
    }

    pthread_mutex_lock(&client->mu);
    if (auth->token.since_us != 0) {
        connect_finish(connect);
        return;
    }

    struct client_request *req = login_prepare(conn);
    uint64_t due = client_now_us() + (conn->login != NULL && conn->login->running ? WAIT_US : 0);
    connect->next = auth->waiters;
    auth->waiters = connect;
    connect->wait.fire = wait_fire;
    client_timer_start(client, &connect->wait, due < connect->due_us ? due : connect->due_us);
    pthread_mutex_unlock(&client->mu);

    if (req != NULL) {
        client_request_start(client, req);
    }
}

void client_auth_on_failure(const struct client_connect *connect, struct client_failure *failure)
{
    struct sti_client *client = connect->conn->client;
    if (failure->err.code != STI_E_UNAUTHENTICATED || !client->auth.logs_in || connect->anonymous) {
        return;
    }

    pthread_mutex_lock(&client->mu);
    if (client->auth.token.since_us == connect->token.since_us) {
        token_set(&client->auth, NULL);
    }
    pthread_mutex_unlock(&client->mu);

    failure->err.traits = STI_TRAIT_RETRIABLE;
    failure->at_once = client_now_us() - connect->token.since_us >= FRESH_US;
}

/* ---- the interface ------------------------------------------------------------------------- */

int client_auth_init(struct sti_client *client, const struct sti_client_config *config,
                     struct sti_err *err)
{
    struct client_auth *auth = &client->auth;
    if ((config->user == NULL) != (config->password == NULL) ||
        (config->user != NULL && config->token != NULL)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "client: give either a user and a password, or a token");
    }

    if (config->token != NULL) {
        if (!token_valid(config->token, JWT_LEN_MAX)) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "token: expected 1 to %d printable ASCII characters", JWT_LEN_MAX);
        }
        token_set(auth, config->token);
        return client_secret_allowed(client, "token", err);
    }

    if (config->user == NULL) {
        return STI_OK;
    }

    auth->logs_in = true;
    auth->renew.fire = renew_fire;
    streamit__v1__login_request__init(&auth->request);
    auth->request.user = strdup(config->user);
    auth->request.password = strdup(config->password);
    return auth->request.user == NULL || auth->request.password == NULL
               ? client_no_memory(err)
               : client_secret_allowed(client, "password", err);
}

void client_auth_fini(struct sti_client *client)
{
    struct client_auth *auth = &client->auth;

    token_set(auth, NULL);
    if (auth->request.password != NULL) {
        explicit_bzero(auth->request.password, strlen(auth->request.password));
    }

    free(auth->request.password);
    free(auth->request.user);
}

int sti_admin_login(struct sti_client *client, struct sti_admin_token *out, struct sti_err *err)
{
    struct client_login login = {.req = login_request(client)};

    login.req.idempotent = true;
    int rc = client->auth.logs_in
                 ? client_request_run(client, &login.req, err)
                 : sti_err_set(err, STI_E_INVALID_ARGUMENT, "a login needs a user and a password");
    *out = login.response;
    explicit_bzero(&login.response, sizeof login.response);
    return rc;
}
