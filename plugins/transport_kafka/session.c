/* session.c -- keeps the credentials of a connection, and the account of its client. */
#include "session.h"

#include <stdlib.h>
#include <string.h>

static int no_memory(struct sti_err *err)
{
    return sti_err_set(err, STI_E_NO_MEMORY, "out of memory for a connection");
}

/* Point the credentials to a copy of the identity and the secret. @return the copy, or NULL */
static char *login_new(struct sti_credentials *credentials, const char *identity,
                       const void *secret, uint32_t secret_len)
{
    size_t identity_size = strlen(identity) + 1;
    char *login = calloc(1, identity_size + secret_len + 1);
    if (login == NULL) {
        return NULL;
    }

    credentials->identity = memcpy(login, identity, identity_size);
    credentials->secret = secret_len > 0 ? memcpy(login + identity_size, secret, secret_len) : NULL;
    credentials->secret_len = secret_len;
    return login;
}

static void login_free(char *login, uint32_t secret_len)
{
    if (login != NULL) {
        explicit_bzero(login, strlen(login) + 1 + secret_len);
        free(login);
    }
}

bool kafka_session_init(struct kafka_session *session, struct kafka_listener *listener,
                        const struct net_conn *conn)
{
    const char *certificate = conn->tls != NULL ? tls_name(conn->tls) : NULL;
    const char *subject = conn->tls != NULL ? tls_subject(conn->tls) : "";

    session->listener = listener;
    session->credentials =
        (struct sti_credentials){.struct_size = sizeof session->credentials,
                                 .mechanism = certificate != NULL ? "x509" : "none",
                                 .identity = "",
                                 .peer = conn->peer,
                                 .listener = listener->host->instance,
                                 .connection = listener->connection_base + conn->id,
                                 .encrypted = conn->tls != NULL};

    if (certificate != NULL) {
        session->login =
            login_new(&session->credentials, certificate, subject, (uint32_t)strlen(subject));
        if (session->login == NULL) {
            return false;
        }
    }

    /* Without credentials the check waits for a request that needs it. Otherwise each client that
     * is about to use SASL would leave a failure in the audit log. */
    if ((certificate != NULL || !listener->auth) &&
        kafka_session_check(session, "connect", NULL) == STI_OK) {
        return true;
    }

    session->account = net_memory_open(&listener->memory, NULL);
    return session->account != NULL;
}

void kafka_session_fini(struct kafka_session *session)
{
    if (session->sasl_free != NULL) {
        session->sasl_free(session->sasl);
    }
    if (session->fetch != NULL) {
        session->fetch_free(session->fetch);
    }
    if (session->share != NULL) {
        session->share_free(session->share);
    }

    login_free(session->login, session->credentials.secret_len);
    pool_close(session->account);
    pool_close(session->unread);
}

static int other_principal(const struct kafka_session *session, struct sti_err *err)
{
    return sti_err_set(err, STI_E_UNAUTHENTICATED,
                       "the connection belongs to %.150s and cannot change its principal",
                       session->principal);
}

/* Check credentials, and make their principal that of the session. */
static int authenticate(struct kafka_session *session, const struct sti_credentials *credentials,
                        bool may_change, struct sti_err *err)
{
    struct kafka_listener *listener = session->listener;
    char principal[sizeof session->principal];

    int rc =
        sti_broker_of(&listener->broker)
            ->authenticate(listener->broker.self, credentials, principal, sizeof principal, err);
    if (rc != STI_OK || strcmp(principal, session->principal) == 0) {
        return rc;
    }
    if (!may_change) {
        return other_principal(session, err);
    }

    /* Open the new accounts first, so that a failure leaves the session unchanged. */
    char client[CLIENT_NAME_SIZE];
    client_name_of(&(struct sti_request){.principal = principal, .peer = credentials->peer},
                   client);
    struct pool_account *account = net_memory_open(&listener->memory, client);
    struct pool_account *unread =
        account != NULL ? pool_open(&listener->unread.pool, client) : NULL;
    if (unread == NULL) {
        pool_close(account);
        return no_memory(err);
    }

    pool_close(session->unread);
    session->unread = unread;
    pool_close(session->account);
    session->account = account;
    session->authenticated = true;
    memcpy(session->principal, principal, strlen(principal) + 1);
    return STI_OK;
}

int kafka_session_check(struct kafka_session *session, const char *target, struct sti_err *err)
{
    struct sti_credentials credentials = session->credentials;
    if (session->exchanging || session->raw_tokens) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "the SASL exchange is not complete");
    }
    if (session->expires_us != 0 && sti_now_us(session->listener->host) >= session->expires_us) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED,
                           "the client has not logged in again within reauthentication_ms");
    }

    credentials.target = target;
    return authenticate(session, &credentials, !session->authenticated, err);
}

int kafka_session_recheck(const struct kafka_session *session, struct sti_err *err)
{
    const struct sti_binding *broker = &session->listener->broker;
    char principal[sizeof session->principal];

    if (!session->listener->auth || !session->authenticated) {
        return STI_OK;
    }

    struct sti_credentials credentials = session->credentials;
    credentials.target = "connection";
    int rc = sti_broker_of(broker)->authenticate(broker->self, &credentials, principal,
                                                 sizeof principal, err);
    return rc != STI_OK || strcmp(principal, session->principal) == 0
               ? rc
               : other_principal(session, err);
}

int kafka_session_login(struct kafka_session *session, const char *mechanism, const char *identity,
                        const void *secret, uint32_t secret_len, struct sti_err *err)
{
    struct sti_credentials credentials = session->credentials;
    char *login = login_new(&credentials, identity, secret, secret_len);
    if (login == NULL) {
        return no_memory(err);
    }

    credentials.mechanism = mechanism;
    credentials.target = "SaslAuthenticate";

    int rc = authenticate(session, &credentials, !session->logged_in, err);
    if (rc != STI_OK) {
        login_free(login, secret_len);
        return rc;
    }

    login_free(session->login, session->credentials.secret_len);
    session->login = login;
    session->credentials = credentials;
    session->logged_in = true;
    session->exchanging = false;
    return STI_OK;
}
