/* login.c -- finds out who a client is, and whether that is still true.
 *
 * A password goes through the broker's queue of logins. The node's token then replaces it, and also
 * replaces the token of an identity provider. The node's tokens, certificates and the absence of
 * both are cheap to check, so that is repeated each second.
 */
#include "broker/clients/clients.h"
#include "broker/gateway/internal.h"
#include "broker/limits/identities.h"
#include "broker/requests/requests.h"
#include "broker/users/users.h"
#include "lib/base/principal.h"
#include "lib/base/xalloc.h"

struct gateway_login {
    struct sti_login call;
    struct sti_request request;
    _Atomic bool is_done;
};

static size_t text_size(const char *text)
{
    return text == NULL ? 1 : strnlen(text, FORWARD_TEXT_SIZE - 1) + 1;
}

/* Copy a text, which may be NULL or too long, to *at and advance that. @return the copy */
static char *text_keep(char **at, const char *text)
{
    size_t size = text_size(text);
    char *copy = memcpy(*at, text == NULL ? "" : text, size - 1);

    copy[size - 1] = '\0';
    *at += size;
    return copy;
}

/* Treat a name that a client has chosen as the Kafka and gRPC listeners do. @return `text` */
static const char *make_printable(char *text)
{
    for (char *at = text; *at != '\0'; at++) {
        if (*at < ' ' || *at > '~') {
            *at = '?';
        }
    }
    return text;
}

static const char *identity_of(const struct sti_gateway_login *from)
{
    const char *identity = from->secret != NULL ? from->user : from->certificate;
    return identity == NULL ? "" : identity;
}

size_t gateway_login_len(const struct sti_gateway_login *from)
{
    return text_size(from->client_id) + text_size(from->peer) + text_size(from->listener) +
           text_size(from->software) + text_size(identity_of(from));
}

/* Replace the mechanism and the secret, which may be NULL. */
static void credentials_set(struct sti_credentials *credentials, const char *mechanism,
                            const void *secret, size_t len)
{
    void *old = (void *)(uintptr_t)credentials->secret;
    if (old != NULL) {
        explicit_bzero(old, credentials->secret_len);
        free(old);
    }

    credentials->mechanism = mechanism;
    credentials->secret = secret == NULL ? NULL : memcpy(xcalloc(1, len + 1), secret, len);
    credentials->secret_len = (uint32_t)len;
}

static void client_end(struct sti_gateway_client *client, int status, const struct sti_err *err)
{
    struct sti_usage *usage =
        broker_client_usage_open(client->broker, &client->request, client->software);

    sti_usage_add(usage, STI_USAGE_CONNECTS, client->usage == NULL);
    broker_client_usage_refused(client->broker, usage, "Login", sti_status_name(status));
    broker_client_usage_close(client->broker, usage);
    (void)sti_err_set(&client->end, status, "%s",
                      err->msg[0] != '\0' ? err->msg : sti_status_text(status));
}

/* Open the accounts of a client that has logged in. */
static void client_admit(struct sti_gateway_client *client)
{
    struct broker *broker = client->broker;
    char name[CLIENT_NAME_SIZE];

    client_name_of(&client->request, name);
    client->account = xcheck(pool_open(&broker->gateway->pool, name));
    client->read_account = xcheck(pool_open(&broker->requests->copies, name));

    client->usage = broker_client_usage_open(broker, &client->request, client->software);
    sti_usage_add(client->usage, STI_USAGE_CONNECTS, 1);
    (void)__atomic_fetch_add(&client->usage->connections, 1, __ATOMIC_RELAXED);
}

static void authenticate(struct sti_gateway_client *client)
{
    char principal[sizeof client->principal];
    struct sti_err err = {0};

    int rc = broker_authenticate(client->broker, &client->credentials, principal, sizeof principal,
                                 &err);
    if (rc != STI_OK) {
        client_end(client, rc, &err);
        return;
    }

    /* The principal of a certificate changes when a rule names its subject. */
    memcpy(client->principal, principal, strlen(principal) + 1);
    if (client->account == NULL) {
        client_admit(client);
    }
}

/* If a provider has accepted the token, begin a session, which outlasts the provider's outages. */
static void token_exchange(struct sti_gateway_client *client)
{
    struct sti_login call = {.struct_size = sizeof call, .credentials = &client->credentials};

    if (broker_identity_login(client->broker, &call, "") == STI_OK) {
        credentials_set(&client->credentials, "session", call.token.text, strlen(call.token.text));
        explicit_bzero(&call.token, sizeof call.token);
    }
}

static void on_password_checked(struct sti_login *call)
{
    struct sti_gateway_client *client = call->user;
    atomic_store(&STI_CONTAINER_OF(call, struct gateway_login, call)->is_done, true);
    gateway_work_end(client);
}

static void password_check(struct sti_gateway_client *client)
{
    struct gateway_login *login = xcalloc(1, sizeof *login);
    struct sti_err err = {0};

    login->request = client->request;
    login->request.received_us = sti_now_us(client->broker->host);
    login->request.deadline_us = login->request.received_us + client->timeout_us;
    login->call = (struct sti_login){.struct_size = sizeof login->call,
                                     .request = &login->request,
                                     .credentials = &client->credentials,
                                     .done = on_password_checked,
                                     .user = client};
    client->login = login;

    gateway_work_begin(client);
    int rc = broker_login(client->broker, &login->call, &err);
    if (rc != STI_OK) {
        login->call.status = rc;
        login->call.err = err;
        on_password_checked(&login->call);
    }
}

static void login_copy(struct sti_gateway_client *client, const struct sti_gateway_login *from)
{
    const struct sti_host *host = client->broker->host;
    struct sti_request *request = &client->request;
    char *at = client->texts;

    request->struct_size = sizeof *request;
    request->principal = client->principal;
    request->client_id = make_printable(text_keep(&at, from->client_id));
    request->peer = text_keep(&at, from->peer);
    request->listener = text_keep(&at, from->listener);
    request->trace_id = "";
    client->software = make_printable(text_keep(&at, from->software));

    /* It must differ from the connections of other nodes too. */
    host->random(host->ctx, &request->connection, sizeof request->connection);

    client->credentials =
        (struct sti_credentials){.struct_size = sizeof client->credentials,
                                 .mechanism = "none",
                                 .identity = text_keep(&at, identity_of(from)),
                                 .peer = request->peer,
                                 .listener = request->listener,
                                 .connection = request->connection,
                                 .encrypted = (from->flags & STI_GATEWAY_ENCRYPTED) != 0};
}

void gateway_login_begin(struct sti_gateway_client *client, const struct sti_gateway_login *from)
{
    struct sti_credentials *credentials = &client->credentials;

    login_copy(client, from);
    if (client->scope != NULL) {
        (void)snprintf(client->principal, sizeof client->principal, PRINCIPAL_PLUGIN "%s",
                       from->listener);
        client_admit(client);
        return;
    }

    if (strcmp(credentials->identity, identity_of(from)) != 0) {
        /* The beginning of the name could be that of somebody else. */
        client_end(client, STI_E_UNAUTHENTICATED,
                   &(struct sti_err){.msg = "the name has more than 255 bytes"});
        return;
    }

    bool has_name = credentials->identity[0] != '\0';
    if (from->secret != NULL && has_name) {
        credentials_set(credentials, "plain", from->secret, from->secret_len);
        password_check(client);
        return;
    }

    bool has_subject = from->subject != NULL && from->subject[0] != '\0';
    if (from->secret != NULL) {
        credentials_set(credentials, "bearer", from->secret, from->secret_len);
    } else if (has_subject) {
        credentials_set(credentials, "x509", from->subject, strlen(from->subject));
    } else if (has_name) {
        credentials->mechanism = "x509";
    }

    authenticate(client);
    if (from->secret != NULL && client->end.code == STI_OK) {
        token_exchange(client);
    }
}

void gateway_login_share(struct sti_gateway_client *client, const struct sti_gateway_login *from,
                         const struct sti_gateway_client *other)
{
    const struct sti_credentials *checked = &other->credentials;

    login_copy(client, from);
    credentials_set(&client->credentials, checked->mechanism, checked->secret, checked->secret_len);
    authenticate(client);
}

static void login_free(struct sti_gateway_client *client)
{
    explicit_bzero(&client->login->call.token, sizeof client->login->call.token);
    free(client->login);
    client->login = NULL;
}

void gateway_login_poll(struct sti_gateway_client *client, bool checks)
{
    struct gateway_login *login = client->login;

    if (login == NULL) {
        if (checks && client->end.code == STI_OK && client->scope == NULL) {
            authenticate(client);
        }
        return;
    }
    if (client->is_closed) {
        __atomic_store_n(&login->request.cancelled, 1, __ATOMIC_RELAXED);
        return;
    }
    if (!atomic_load(&login->is_done)) {
        return;
    }

    if (login->call.status == STI_OK) {
        const char *token = login->call.token.text;
        credentials_set(&client->credentials, "session", token, strlen(token));
        client->credentials.identity = "";
        authenticate(client);
    } else {
        client_end(client, login->call.status, &login->call.err);
    }
    login_free(client);
}

void gateway_login_fini(struct sti_gateway_client *client)
{
    if (client->login != NULL) {
        login_free(client);
    }
    credentials_set(&client->credentials, "none", NULL, 0);

    if (client->usage != NULL) {
        (void)__atomic_fetch_sub(&client->usage->connections, 1, __ATOMIC_RELAXED);
        broker_client_usage_close(client->broker, client->usage);
    }
    gateway_scope_free(client->scope);
    pool_close(client->account);
    pool_close(client->read_account);
}
