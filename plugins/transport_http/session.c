/* session.c -- checks the credentials of many requests once.
 *
 * HTTP sends credentials with each request, and checking a password takes milliseconds. So requests
 * with the same credentials and client address share one client of the gateway. The gateway checks
 * that login each second, as for a connection, and a session that it revokes ends at once, with its
 * streams. After a minute, new requests log in again. A failed login is never remembered.
 *
 * The table holds no secret, only a digest of 128 bits whose key is random.
 */
#include <stdio.h>

#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"
#include "listener.h"

enum { SESSION_MS = 60000, SESSIONS_MAX = 4096 };

/* Mix a field into a digest. Each field is hashed alone, so their borders cannot be moved. */
static void digest_add(uint64_t digest[2], const void *data, size_t len)
{
    const uint64_t key[2] = {digest[0], digest[1] + (data != NULL)};
    siphash128(key, data == NULL ? "" : data, len, digest);
}

static void digest_add_text(uint64_t digest[2], const char *text)
{
    digest_add(digest, text, text == NULL ? 0 : strlen(text));
}

/* Rules and limits can name the address, so it is a part of the login. The port is not. */
static void digest_of(const struct http_listener *listener, const struct sti_gateway_login *login,
                      uint64_t digest[2])
{
    memcpy(digest, listener->secret, sizeof listener->secret);
    digest_add(digest, login->peer, (size_t)(strrchr(login->peer, ':') - login->peer));

    if (login->secret != NULL || login->certificate != NULL) {
        digest_add_text(digest, login->certificate);
        digest_add_text(digest, login->subject);
        digest_add_text(digest, login->user);
        digest_add(digest, login->secret, login->secret_len);
    }
}

/* ---- ending ---------------------------------------------------------------------------------- */

void http_session_unref(struct http_session *session)
{
    if (--session->refs == 0) {
        http_job_post(&session->job);
    }
}

static void unlist(struct http_session *session)
{
    if (session->is_listed) {
        session->is_listed = false;
        hash_table_remove(&session->job.listener->sessions, &session->node);
    }
}

/* Keep new requests out. */
static void retire(struct http_session *session)
{
    unlist(session);
    if (list_is_linked(&session->retirement.node)) {
        list_remove(&session->retirement.node);
        http_session_unref(session);
    }
}

static void on_retirement(struct http_alarm *alarm)
{
    struct http_session *session = STI_CONTAINER_OF(alarm, struct http_session, retirement);

    unlist(session);
    http_session_unref(session);
}

void http_sessions_retire(struct http_listener *listener)
{
    HASH_FOR_EACH (session, &listener->sessions, struct http_session, node) {
        retire(session);
    }
}

static void run(struct http_job *job)
{
    struct http_session *session = STI_CONTAINER_OF(job, struct http_session, job);
    const struct sti_gateway *gateway = job->listener->gateway;

    if (session->refs > 0) {
        if (session->client != NULL) {
            gateway->poll(session->client);
        }
        return;
    }

    unlist(session);
    http_publishers_free(session);
    gateway->close(session->client);
    http_job_cancel(job);
    pool_close(session->account);
    free(session);
}

/* ---- the login ------------------------------------------------------------------------------- */

static void waiters_resume(struct http_session *session)
{
    LIST_FOR_EACH_SAFE (request, &session->waiters, struct http_request, in_session) {
        http_exchange_resume(request);
    }
}

static void on_opened(void *user, const char *principal)
{
    struct http_session *session = STI_CONTAINER_OF(user, struct http_session, job);
    struct http_listener *listener = session->job.listener;
    struct list *oldest_first = &listener->worker.alarms[HTTP_ALARM_SESSION];
    char client[CLIENT_NAME_SIZE];

    (void)snprintf(session->principal, sizeof session->principal, "%s", principal);
    client_name_of(&(struct sti_request){.principal = principal, .peer = session->peer}, client);
    session->account = xcheck(net_memory_open(&listener->memory, client));
    waiters_resume(session);
    if (!session->is_listed) {
        return;
    }

    session->refs++;
    http_alarm_set(listener, HTTP_ALARM_SESSION, &session->retirement, SESSION_MS);
    if (listener->sessions.count > SESSIONS_MAX) {
        retire(LIST_OBJECT(list_first(oldest_first), struct http_session, retirement.node));
    }
}

static void on_ended(void *user, int status, const struct sti_err *err)
{
    struct http_session *session = STI_CONTAINER_OF(user, struct http_session, job);

    (void)sti_err_set(&session->end, status, "%s", err->msg);
    retire(session);
    waiters_resume(session);
    if (session->account == NULL) {
        return;
    }

    LIST_FOR_EACH_SAFE (request, &session->job.listener->waiting, struct http_request, in_waiting) {
        if (request->session == session && request->stream.is_begun) {
            http_stream_end(request);
        }
    }
}

struct http_session *http_session_join(struct http_listener *listener,
                                       const struct sti_gateway_login *login)
{
    static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                           .wake = http_job_post,
                                                           .opened = on_opened,
                                                           .ended = on_ended};
    uint64_t digest[2];

    digest_of(listener, login, digest);
    HASH_FOR_BUCKET (known, &listener->sessions, digest[0], struct http_session, node) {
        if (memcmp(known->digest, digest, sizeof digest) == 0) {
            known->refs++;
            return known;
        }
    }

    struct http_session *session = xmalloc(sizeof *session);
    *session = (struct http_session){.job = {.listener = listener, .run = run},
                                     .retirement.ring = on_retirement,
                                     .digest = {digest[0], digest[1]},
                                     .refs = 1};
    (void)snprintf(session->peer, sizeof session->peer, "%s", login->peer);

    int rc = listener->gateway->open(listener->gateway_self, login, &callbacks, &session->job,
                                     &session->client, &session->end);
    if (rc != STI_OK) {
        session->end.code = rc;
        return session;
    }

    /* Only a password takes time. Other logins have their result after the first poll. */
    session->is_listed = hash_table_add(&listener->sessions, &session->node, digest[0]);
    listener->gateway->poll(session->client);
    return session;
}

int http_session_open(const struct http_session *session,
                      const struct sti_gateway_callbacks *callbacks, void *user,
                      struct sti_gateway_client **out, struct sti_err *err)
{
    const struct http_listener *listener = session->job.listener;

    *out = NULL;
    if (listener->is_stopping) {
        return sti_err_set(err, STI_E_UNAVAILABLE, HTTP_STOPPING);
    }
    return listener->gateway->open_sibling(session->client, callbacks, user, out, err);
}
