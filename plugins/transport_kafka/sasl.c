/* sasl.c -- SaslHandshake and SaslAuthenticate: PLAIN (RFC 4616), SCRAM and OAUTHBEARER.
 *
 * Each message of the client is one `login` call of the broker, which queues it with all other
 * logins. A complete login gives a token. The session keeps it, and the broker checks it before
 * each request, so a new password, the deletion of the user or the expiry of a JWT closes the
 * connection.
 *
 * A failure closes the connection. Only wrong credentials get a response, because clients give up
 * after error 58. When the node is busy or starting they get none, and so they connect again.
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "connection.h"
#include "lib/base/xalloc.h"
#include "oauthbearer.h"
#include "request.h"

static const char *mechanisms[] = {"PLAIN", STI_SCRAM_SHA_256, STI_SCRAM_SHA_512, STI_OAUTHBEARER};
enum { PLAIN = 0, OAUTHBEARER = 3, MECHANISMS = countof(mechanisms) };

/* A login in progress: session->sasl. */
struct sasl {
    size_t mechanism;
    struct sti_credentials credentials;
    struct sti_login call;
    struct sti_exchange exchange; /* of SCRAM */
    struct kafka_oauthbearer bearer;
};

static void sasl_free(void *sasl)
{
    if (sasl != NULL) {
        explicit_bzero(sasl, sizeof(struct sasl));
        free(sasl);
    }
}

void kafka_handle_sasl_handshake(struct kafka_request *request)
{
    const struct kafka_sasl_handshake_request *body = request->body;
    struct kafka_sasl_handshake_response *response = request->response;
    struct kafka_session *session = request->session;
    uint32_t mechanism = 0;
    uint32_t offered = request->listener->oauth ? MECHANISMS : OAUTHBEARER;

    if (session->exchanging) {
        response->error_code = KAFKA_ILLEGAL_SASL_STATE;
        kafka_respond_and_close(request, "a second SaslHandshake during a login");
        return;
    }

    if (!request->listener->auth) {
        sti_log(request->listener->host, STI_LOG_INFO, "sasl_refused",
                "a Kafka client tries to log in, but broker.auth is not set; connect without SASL",
                STI_F_STR("peer", session->credentials.peer));
    }

    /* A client may log in again only if its session expires (KIP-368). */
    bool is_permanent = session->logged_in && !session->token_expires &&
                        request->listener->conf->reauthentication_ms == 0;
    if (!request->listener->auth || is_permanent) {
        response->error_code = KAFKA_ILLEGAL_SASL_STATE;
        kafka_respond(request);
        return;
    }

    response->mechanisms = mechanisms;
    response->mechanisms_count = offered;

    while (mechanism < offered && strcmp(mechanisms[mechanism], body->mechanism) != 0) {
        mechanism++;
    }

    if (mechanism == offered) {
        response->error_code = KAFKA_UNSUPPORTED_SASL_MECHANISM;
        kafka_respond_and_close(request, "the SASL mechanism is not supported");
        return;
    }

    struct sasl *sasl = xcalloc(1, sizeof *sasl);
    sasl->mechanism = mechanism;
    sasl->exchange.struct_size = sizeof sasl->exchange;
    session->sasl = sasl;
    session->sasl_free = sasl_free;
    session->exchanging = true;

    /* With version 0, the tokens arrive without the header of a request. */
    session->raw_tokens = request->version == 0;
    kafka_respond(request);
}

static void fail(struct kafka_request *request, int status, const struct sti_err *err)
{
    struct kafka_sasl_authenticate_response *response = request->response;
    const char *reason = kafka_strdup(request, err->msg);
    if (reason == NULL || (status != STI_E_UNAUTHENTICATED && status != STI_E_UNSUPPORTED)) {
        kafka_disconnect(request, reason == NULL ? "out of memory" : reason);
        return;
    }

    response->error_code = KAFKA_SASL_AUTHENTICATION_FAILED;
    response->error_message = reason;
    kafka_respond_and_close(request, reason);
}

/* The broker has checked a message. @thread loop */
static void checked(struct kafka_request *request)
{
    struct kafka_sasl_authenticate_response *response = request->response;
    struct kafka_session *session = request->session;
    struct sasl *sasl = session->sasl;
    struct sti_login *call = &sasl->call;
    int64_t lifetime_ms = request->listener->conf->reauthentication_ms;
    bool complete = call->exchange == NULL || sasl->exchange.complete;
    int rc = call->status;

    if (rc == STI_OK && complete) {
        rc = kafka_session_login(session, "session", "", call->token.text,
                                 (uint32_t)strlen(call->token.text), &call->err);

        /* A login that has expired since its check is no reason for the client to give up. */
        bool is_other =
            session->logged_in && strcmp(session->principal, call->token.principal) != 0;
        if (rc == STI_E_UNAUTHENTICATED && call->session_ms != 0 && !is_other) {
            rc = STI_E_UNAVAILABLE;
        }
    }

    if (rc != STI_OK) {
        fail(request, rc, &call->err);
        return;
    }

    if (complete) {
        struct net_conn *conn = &request->conn->base;
        net_conn_set_client(conn, net_client_key(session->principal, conn->address_hash));
        session->sasl = NULL;
        session->raw_tokens = false;
        session->expires_us = 0;
        if (lifetime_ms != 0) {
            session->expires_us =
                sti_now_us(request->listener->host) + (uint64_t)lifetime_ms * 1000;
        }
        session->token_expires = call->session_ms != 0;

        /* The client logs in again before this lifetime ends (KIP-368). */
        int64_t token_ms = call->session_ms;
        bool token_ends_first =
            session->token_expires && (lifetime_ms == 0 || token_ms < lifetime_ms);
        response->session_lifetime_ms = token_ends_first ? token_ms : lifetime_ms;
    }

    /* The response points into `sasl`, which can be freed only after it has been encoded. */
    response->auth_bytes = (struct kafka_bytes){sasl->exchange.reply, sasl->exchange.reply_len};
    kafka_respond(request);
    if (complete) {
        sasl_free(sasl);
    }
}

static void on_login(struct sti_login *call)
{
    const struct sti_credentials *credentials = call->credentials;
    explicit_bzero((void *)(uintptr_t)credentials->secret, credentials->secret_len);
    kafka_continue(call->user, 0, checked);
}

/* With a `cancel`, the connection closes when its client does. The broker then sees
 * context.cancelled, so an abandoned login is not computed. */
static void on_cancel(struct kafka_request *request)
{
    (void)request;
}

/* Split the secret, which is "[AUTHORIZATION_ID] \0 USER \0 PASSWORD". */
static int plain_parse(struct sti_credentials *credentials, struct sti_err *err)
{
    const char *start = credentials->secret, *end = start + credentials->secret_len;
    const char *user = memchr(start, '\0', credentials->secret_len);

    const char *password = user == NULL ? NULL : memchr(user + 1, '\0', (size_t)(end - user - 1));
    if (password == NULL || memchr(password + 1, '\0', (size_t)(end - password - 1)) != NULL) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "the PLAIN message is not valid");
    }
    if (start[0] != '\0' && strcmp(start, user + 1) != 0) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "a user cannot act as another user");
    }

    credentials->mechanism = "plain";
    credentials->identity = user + 1;
    credentials->secret = password + 1;
    credentials->secret_len = (uint32_t)(end - password - 1);
    return STI_OK;
}

/* Replace the secret, which is the message, by its token. */
static int bearer_parse(struct sasl *sasl, struct sti_err *err)
{
    struct sti_credentials *credentials = &sasl->credentials;
    if (!kafka_oauthbearer_parse(credentials->secret, credentials->secret_len, &sasl->bearer)) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "the OAUTHBEARER message is not valid");
    }

    credentials->mechanism = "bearer";
    credentials->identity = sasl->bearer.authorization_id;
    credentials->secret = sasl->bearer.token;
    credentials->secret_len = (uint32_t)sasl->bearer.token_len;
    return STI_OK;
}

void kafka_handle_sasl_authenticate(struct kafka_request *request)
{
    const struct kafka_sasl_authenticate_request *body = request->body;
    struct kafka_sasl_authenticate_response *response = request->response;
    struct sasl *sasl = request->session->sasl;
    struct sti_err err = {0};

    if (sasl == NULL) {
        response->error_code = KAFKA_ILLEGAL_SASL_STATE;
        response->error_message = "SaslAuthenticate needs a SaslHandshake before it";

        if (request->session->authenticated) {
            kafka_respond(request);
        } else {
            kafka_respond_and_close(request, response->error_message);
        }
        return;
    }

    sasl->credentials = request->session->credentials;
    sasl->credentials.mechanism = mechanisms[sasl->mechanism];
    sasl->credentials.identity = "";
    sasl->credentials.secret = body->auth_bytes.len > 0 ? body->auth_bytes.data : (const void *)"";
    sasl->credentials.secret_len = body->auth_bytes.len;
    sasl->call = (struct sti_login){.struct_size = sizeof sasl->call,
                                    .request = &request->context,
                                    .credentials = &sasl->credentials,
                                    .done = on_login,
                                    .user = request};

    int rc = STI_OK;
    if (sasl->mechanism == PLAIN) {
        rc = plain_parse(&sasl->credentials, &err);
    } else if (sasl->mechanism == OAUTHBEARER) {
        rc = bearer_parse(sasl, &err);
    } else {
        sasl->call.exchange = &sasl->exchange;
    }

    if (rc == STI_OK) {
        request->cancel = on_cancel;
        rc = kafka_broker(request)->login(kafka_broker_self(request), &sasl->call, &err);
    }

    if (rc != STI_OK) {
        fail(request, rc, &err);
    }
}
