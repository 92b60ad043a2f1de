/* session.c -- the handshake, reads and writes of one TLS connection.
 *
 * The peer's first byte distinguishes TLS from a plain protocol. It is read with MSG_PEEK, so that
 * a plain connection can continue without this module.
 *
 * GnuTLS reads no further than the record that it needs, so the socket stays readable while more
 * records wait. The records of one tls_write are collected and sent with one system call.
 * Resumption and renegotiation are not supported: each connection has its certificate verified
 * once. After that, only a revocation ends it (crl.c).
 *
 * An adopted session belongs to a library that calls GnuTLS itself. Only the callbacks run here, so
 * they also do the checks of tls_handshake.
 */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "lib/base/xalloc.h"
#include "streamit/minmax.h"
#include "tls_internal.h"

enum {
    RECORD_ALERT = 21,
    RECORD_HANDSHAKE = 22,
    HANDSHAKE_COMPRESSED_CERTIFICATE = 25, /* RFC 8879 */
    HANDSHAKE_BYTES_MAX = 32 << 10,
    /* GnuTLS checks the size of a handshake message only when it has buffered all of it, which can
     * be 16 MiB. Such messages may also follow the handshake. So `pull` limits the bytes between
     * two pieces of plaintext, which GnuTLS does not allow inside a message. */
    UNDELIVERED_BYTES_MAX = HANDSHAKE_BYTES_MAX + (8 << 10),
    PULLS_MAX = 64,      /* socket reads in one call; then other connections get their turn */
    FRAMING_BYTES = 512, /* allowed for the headers and padding of the records of a request */
    /* Includes the overhead of 512-byte records, which a client may request. */
    CIPHERTEXT_MAX = TLS_WRITE_MAX + (12 << 10)
};

struct tls_session {
    struct tls *tls;
    struct tls_files *files; /* holds a reference while `gnutls` exists */
    gnutls_session_t gnutls; /* NULL until the handshake begins */
    const char *peer;
    int fd;
    unsigned pulls_left;
    size_t undelivered; /* bytes read since the start, the end of the handshake, or any plaintext */
    bool dialed, peer_uses_tls, done;
    const char *plain_response; /* of an adopted session; else NULL */
    bool starved;               /* the last read of the socket returned nothing */
    bool ended;                 /* nothing more can be read */
    uint8_t *ciphertext;        /* collects the records during tls_write; else NULL */
    size_t ciphertext_len;
    uint8_t *rest; /* ciphertext that the socket has not taken, or NULL */
    size_t rest_pos, rest_len, plain_len;
    struct tls_identity identity;
    struct tls_holder holder;
    char error[128];
};

/* Set the error of the session, unless it is already set. */
static void fail(struct tls_session *session, const char *what, const char *detail)
{
    if (session->error[0] == '\0') {
        (void)snprintf(session->error, sizeof session->error, "%s%s", what,
                       detail != NULL ? detail : "");
    }
}

static void fail_code(struct tls_session *session, int code)
{
    if (code == GNUTLS_E_FATAL_ALERT_RECEIVED) {
        fail(session, "the other side refused TLS: ",
             gnutls_alert_get_name(gnutls_alert_get(session->gnutls)));
    } else if (code == GNUTLS_E_NO_CERTIFICATE_FOUND || code == GNUTLS_E_CERTIFICATE_REQUIRED) {
        fail(session, "the other side sent no certificate", NULL);
    } else if (code == GNUTLS_E_PULL_ERROR || code == GNUTLS_E_PUSH_ERROR ||
               code == GNUTLS_E_PREMATURE_TERMINATION) {
        fail(session, "the other side closed the connection", NULL);
    } else {
        fail(session, "TLS failed: ", gnutls_strerror(code));
    }
}

/* Examine the peer's first byte. @return TLS_DONE if the peer uses TLS */
static enum tls_step peek(struct tls_session *session)
{
    uint8_t first;
    ssize_t got = recv(session->fd, &first, 1, MSG_PEEK);
    if (got < 0 && (errno == EAGAIN || errno == EINTR)) {
        return TLS_WANTS_READ;
    }

    if (got <= 0) { /* a port probe that sends nothing is not reported */
        fail_code(session, GNUTLS_E_PULL_ERROR);
        return TLS_FAILED;
    }

    session->peer_uses_tls = first == RECORD_HANDSHAKE || first == RECORD_ALERT;
    if (!session->peer_uses_tls && tls_required(session->tls)) {
        fail(session, "TLS is required, but the other side does not use it", NULL);
        tls_refused(session->tls, session->peer, NULL, session->error);
    }

    return session->peer_uses_tls ? TLS_DONE : TLS_PLAIN;
}

static void alert_send(struct tls_session *session, int code)
{
    (void)(atomic_load(&session->holder.revoked)
               ? gnutls_alert_send(session->gnutls, GNUTLS_AL_FATAL, GNUTLS_A_CERTIFICATE_REVOKED)
               : gnutls_alert_send_appropriate(session->gnutls, code));
}

/* Complete the handshake. @return 0, or an error of GnuTLS */
static int finish(struct tls_session *session)
{
    if (session->tls->client_certificate == TLS_REQUIRE && tls_name(session) == NULL) {
        return GNUTLS_E_CERTIFICATE_REQUIRED; /* even if GnuTLS has not called `verify` */
    }

    session->done = true;
    session->undelivered = 0;
    sti_metric_add(session->tls->handshakes, 1);
    return 0;
}

/* ---- callbacks of GnuTLS --------------------------------------------------------------------- */

static ssize_t pull(gnutls_transport_ptr_t arg, void *data, size_t len)
{
    struct tls_session *session = arg;
    if (!session->peer_uses_tls || session->pulls_left == 0) {
        errno = EAGAIN;
        return -1;
    }

    session->pulls_left--;
    ssize_t got = recv(session->fd, data, len, 0);
    session->starved = got <= 0;

    session->undelivered += got > 0 ? (size_t)got : 0;
    if (session->undelivered > UNDELIVERED_BYTES_MAX) {
        fail(session, "the other side sent more than 40 KiB of TLS messages without data", NULL);
        errno = EMSGSIZE;
        return -1;
    }

    return got;
}

static ssize_t push(gnutls_transport_ptr_t arg, const giovec_t *iov, int count)
{
    struct tls_session *session = arg;
    size_t before = session->ciphertext_len;

    if (session->rest != NULL) { /* an alert cannot go into the middle of a record */
        errno = EAGAIN;
        return -1;
    }

    if (session->ciphertext == NULL) {
        struct msghdr msg = {.msg_iov = (struct iovec *)(uintptr_t)iov,
                             .msg_iovlen = (size_t)count};
        return sendmsg(session->fd, &msg, MSG_NOSIGNAL);
    }

    for (int i = 0; i < count; i++) {
        if (iov[i].iov_len > CIPHERTEXT_MAX - session->ciphertext_len) {
            errno = ENOBUFS;
            return -1;
        }
        memcpy(session->ciphertext + session->ciphertext_len, iov[i].iov_base, iov[i].iov_len);
        session->ciphertext_len += iov[i].iov_len;
    }

    return (ssize_t)(session->ciphertext_len - before);
}

/* Move a vector from the front of `in` to `out`. Its length is in its first `width` bytes. */
static bool vector_take(gnutls_datum_t *in, unsigned width, gnutls_datum_t *out)
{
    unsigned len = 0;
    for (unsigned i = 0; i < width && i < in->size; i++) {
        len = len << 8 | in->data[i];
    }

    if (width + len > in->size) {
        return false;
    }

    *out = (gnutls_datum_t){in->data + width, len};
    *in = (gnutls_datum_t){out->data + len, in->size - width - len};
    return true;
}

/* @return why the chain in a Certificate message is refused, or NULL */
static const char *certificates_check(gnutls_datum_t message, bool tls13)
{
    /* TLS 1.3 puts a request context before the list, and extensions after each certificate. */
    gnutls_datum_t skipped;
    if (tls13 && !vector_take(&message, 1, &skipped)) {
        return TLS_MALFORMED;
    }

    gnutls_datum_t list = {0};
    if (!vector_take(&message, 3, &list) || message.size != 0) {
        return TLS_MALFORMED;
    }

    size_t elements = 0;
    for (unsigned count = 0; list.size > 0; count++) {
        gnutls_datum_t der;
        if (count >= TLS_CHAIN_MAX || !vector_take(&list, 3, &der)) {
            return TLS_MALFORMED;
        }
        if (tls13 && !vector_take(&list, 2, &skipped)) {
            return TLS_MALFORMED;
        }

        const char *reason = tls_cost_check(&der, &elements);
        if (reason != NULL) {
            return reason;
        }
    }

    return NULL;
}

/* Check a Certificate message (RFC 8446, 4.4.2) before GnuTLS reads it. `verify` is too late. */
static int screen(gnutls_session_t gnutls, unsigned type, unsigned when, unsigned incoming,
                  const gnutls_datum_t *message)
{
    (void)when;

    if (incoming && type == HANDSHAKE_COMPRESSED_CERTIFICATE) {
        /* It is never offered, but GnuTLS before 3.8 would decompress it, without these checks. */
        fail(gnutls_transport_get_ptr(gnutls), "the certificate is compressed", NULL);
        return GNUTLS_E_UNEXPECTED_HANDSHAKE_PACKET;
    }

    if (!incoming || type != GNUTLS_HANDSHAKE_CERTIFICATE_PKT) {
        return 0;
    }

    bool tls13 = gnutls_protocol_get_version(gnutls) == GNUTLS_TLS1_3;
    const char *reason = certificates_check(*message, tls13);
    if (reason != NULL) {
        fail(gnutls_transport_get_ptr(gnutls), "the certificate ", reason);
        return GNUTLS_E_CERTIFICATE_ERROR;
    }
    return 0;
}

/* Import a chain, and set the identity of the session. @return why it is refused, or NULL */
static const char *chain_identify(struct tls_session *session, const gnutls_datum_t *sent,
                                  unsigned count)
{
    if (count > TLS_CHAIN_MAX) {
        return TLS_MALFORMED;
    }

    gnutls_x509_crt_t chain[TLS_CHAIN_MAX];
    unsigned created = 0;
    const char *reason = TLS_MALFORMED;

    for (unsigned i = 0; i < count; i++) {
        if (gnutls_x509_crt_init(&chain[i]) != 0) {
            goto done;
        }
        created++;

        if (gnutls_x509_crt_import(chain[i], &sent[i], GNUTLS_X509_FMT_DER) != 0) {
            goto done;
        }
        if (!tls_id_of(chain[i], &session->holder.ids[i])) {
            goto done;
        }
    }

    reason = tls_identify(session->files, session->tls->port, chain, count, &session->identity);

done:
    while (created > 0) {
        gnutls_x509_crt_deinit(chain[--created]);
    }
    return reason;
}

static int verify(gnutls_session_t gnutls)
{
    struct tls_session *session = gnutls_transport_get_ptr(gnutls);
    unsigned count = 0;

    const gnutls_datum_t *sent = gnutls_certificate_get_peers(gnutls, &count);
    if (sent == NULL || count == 0) {
        return session->tls->client_certificate == TLS_REQUIRE ? GNUTLS_E_CERTIFICATE_REQUIRED : 0;
    }

    const char *reason = chain_identify(session, sent, count);
    if (reason != NULL) {
        fail(session, "the certificate ", reason);
        return GNUTLS_E_CERTIFICATE_ERROR;
    }

    /* Register the chain, so that a later revocation list can end this connection too. */
    session->holder.fd = session->fd;
    session->holder.count = count;
    if (!tls_holder_add(session->tls, &session->holder)) {
        atomic_store(&session->holder.revoked, true);
        fail(session, "the certificate ", "has been revoked");
        return GNUTLS_E_CERTIFICATE_ERROR;
    }

    return 0;
}

/* ---- handshake ------------------------------------------------------------------------------- */

struct tls_session *tls_session_new(struct tls *tls, int fd, const char *peer, bool dialed)
{
    struct tls_session *session = xmalloc(sizeof *session);
    *session = (struct tls_session){
        .tls = tls, .fd = fd, .peer = peer, .dialed = dialed, .identity.node = -1};
    return session;
}

static bool configure(struct tls_session *session, gnutls_session_t gnutls)
{
    struct tls *tls = session->tls;
    const char *protocol = tls->port == TLS_PORT_HTTP ? "http/1.1" : "h2";
    const gnutls_datum_t alpn = {(unsigned char *)(uintptr_t)protocol, (unsigned)strlen(protocol)};

    session->gnutls = gnutls;
    session->files = tls_files_ref(tls);
    gnutls_transport_set_ptr(gnutls, session);
    gnutls_transport_set_pull_function(gnutls, pull);
    gnutls_transport_set_vec_push_function(gnutls, push);
    gnutls_handshake_set_timeout(gnutls, 0); /* the owner of the socket applies a timeout */
    gnutls_handshake_set_max_packet_length(gnutls, HANDSHAKE_BYTES_MAX);
    gnutls_handshake_set_hook_function(gnutls, GNUTLS_HANDSHAKE_ANY, GNUTLS_HOOK_PRE, screen);
    gnutls_session_set_verify_function(gnutls, verify);

    if (!session->dialed && tls->client_certificate != TLS_OFF) {
        gnutls_certificate_server_set_request(gnutls, tls->client_certificate == TLS_REQUIRE
                                                          ? GNUTLS_CERT_REQUIRE
                                                          : GNUTLS_CERT_REQUEST);
    }

    if (gnutls_priority_set(gnutls, tls->priority) != 0) {
        return false;
    }
    if (gnutls_credentials_set(gnutls, GNUTLS_CRD_CERTIFICATE, session->files->credentials) != 0) {
        return false;
    }

    /* Kafka's protocol and those of plugins do not use ALPN. */
    if (tls->port == TLS_PORT_TCP) {
        return true;
    }
    return gnutls_alpn_set_protocols(gnutls, &alpn, 1, 0) == 0;
}

static bool begin(struct tls_session *session)
{
    unsigned side = session->dialed ? GNUTLS_CLIENT | GNUTLS_FORCE_CLIENT_CERT : GNUTLS_SERVER;
    gnutls_session_t gnutls;
    return gnutls_init(&gnutls, side | GNUTLS_NONBLOCK | GNUTLS_NO_TICKETS) >= 0 &&
           configure(session, gnutls);
}

enum tls_step tls_handshake(struct tls_session *session)
{
    enum tls_step step = session->peer_uses_tls ? TLS_DONE : peek(session);
    if (step != TLS_DONE && !(step == TLS_WANTS_READ && session->dialed)) {
        return step;
    }

    if (session->gnutls == NULL && !begin(session)) {
        fail(session, "out of memory for TLS", NULL);
        return TLS_FAILED;
    }

    session->pulls_left = PULLS_MAX;
    int code = gnutls_handshake(session->gnutls);
    if (code == GNUTLS_E_AGAIN || code == GNUTLS_E_INTERRUPTED) {
        return gnutls_record_get_direction(session->gnutls) == 1 ? TLS_WANTS_WRITE : TLS_WANTS_READ;
    }

    code = code == 0 ? finish(session) : code;
    if (code < 0) {
        fail_code(session, code);
        alert_send(session, code);
        if (session->peer_uses_tls) {
            tls_refused(session->tls, session->peer, tls_name(session), session->error);
        }
        return TLS_FAILED;
    }

    return TLS_DONE;
}

void tls_session_abort(struct tls_session *session)
{
    if (session != NULL) {
        fail(session, "this side has reset the connection", NULL);
    }
}

void tls_session_free(struct tls_session *session)
{
    if (session == NULL) {
        return;
    }

    tls_holder_remove(session->tls, &session->holder);
    if (session->plain_response != NULL) {
        session->gnutls = NULL; /* its owner may have freed it, and does not tell why it failed */
        if (session->peer_uses_tls && !session->done) {
            fail(session,
                 session->starved
                     ? "the other side closed the connection, or the handshake did not finish in "
                       "time"
                     : "TLS failed: the other side refused our certificate, has no common version "
                       "or cipher, or sent an invalid message",
                 NULL);
            tls_refused(session->tls, session->peer, tls_name(session), session->error);
        }
    } else if (session->error[0] == '\0' && session->done) {
        (void)gnutls_bye(session->gnutls, GNUTLS_SHUT_WR);
    } else if (session->error[0] == '\0' && session->peer_uses_tls && !session->dialed) {
        tls_refused(session->tls, session->peer, NULL, "the handshake did not finish in time");
    }

    if (session->gnutls != NULL) {
        gnutls_deinit(session->gnutls);
    }

    tls_files_unref(session->files);
    free(session->rest);
    free(session);
}

const char *tls_error(const struct tls_session *session)
{
    return session->error;
}

const char *tls_name(const struct tls_session *session)
{
    return session->identity.name[0] != '\0' ? session->identity.name : NULL;
}

const char *tls_subject(const struct tls_session *session)
{
    return session->identity.subject;
}

int32_t tls_node(const struct tls_session *session)
{
    return session->identity.node;
}

/* ---- adopted sessions ------------------------------------------------------------------------ */

static ssize_t adopted_pull(gnutls_transport_ptr_t arg, void *data, size_t len)
{
    struct tls_session *session = arg;
    enum tls_step step = session->peer_uses_tls ? TLS_DONE : peek(session);
    if (step == TLS_PLAIN) {
        char request[4096]; /* closing with unread bytes would reset the connection */
        (void)recv(session->fd, request, sizeof request, 0);
        (void)send(session->fd, session->plain_response, strlen(session->plain_response),
                   MSG_NOSIGNAL);
    }

    session->pulls_left = 1; /* only UNDELIVERED_BYTES_MAX limits one call of GnuTLS */
    return step == TLS_PLAIN || step == TLS_FAILED ? 0 : pull(arg, data, len);
}

/* Tell the other side if a callback ends the handshake. @return code */
static int adopted_result(gnutls_session_t gnutls, int code)
{
    if (code < 0) {
        fail_code(gnutls_transport_get_ptr(gnutls), code);
        alert_send(gnutls_transport_get_ptr(gnutls), code);
    }
    return code;
}

static int adopted_screen(gnutls_session_t gnutls, unsigned type, unsigned when, unsigned incoming,
                          const gnutls_datum_t *message)
{
    struct tls_session *session = gnutls_transport_get_ptr(gnutls);
    bool is_last = incoming && type == GNUTLS_HANDSHAKE_FINISHED && !session->done;
    return adopted_result(gnutls, is_last ? finish(session)
                                          : screen(gnutls, type, when, incoming, message));
}

static int adopted_verify(gnutls_session_t gnutls)
{
    return adopted_result(gnutls, verify(gnutls));
}

bool tls_session_adopt(struct tls_session *session, void *gnutls, const char *plain_response)
{
    session->plain_response = plain_response;
    session->ended = !configure(session, gnutls);
    gnutls_transport_set_pull_function(gnutls, adopted_pull);
    gnutls_handshake_set_hook_function(gnutls, GNUTLS_HANDSHAKE_ANY, GNUTLS_HOOK_PRE,
                                       adopted_screen);
    gnutls_session_set_verify_function(gnutls, adopted_verify);

    if (session->tls->client_certificate == TLS_REQUIRE) { /* `finish` refuses, with a reason */
        gnutls_certificate_server_set_request(gnutls, GNUTLS_CERT_REQUEST);
    }
    return !session->ended;
}

bool tls_delivered(struct tls_session *session, size_t len)
{
    /* No reset to 0: requests that were buffered earlier could then pay for a huge message. */
    session->undelivered -= MIN(session->undelivered, len + FRAMING_BYTES);
    return session->done && !session->ended && !atomic_load(&session->holder.revoked);
}

/* ---- data ------------------------------------------------------------------------------------ */

bool tls_pending(const struct tls_session *session)
{
    return session->ended || gnutls_record_check_pending(session->gnutls) > 0;
}

ssize_t tls_read(struct tls_session *session, const struct iovec *iov, int count)
{
    size_t total = 0, pos = 0;

    if (atomic_load_explicit(&session->holder.revoked, memory_order_relaxed)) {
        fail(session, "the certificate has been revoked", NULL);
        session->ended = true; /* what it has sent already is not read */
    }

    session->pulls_left = tls_pending(session) ? 0 : PULLS_MAX;
    for (int i = 0; i < count && !session->ended;) {
        ssize_t got = gnutls_record_recv(session->gnutls, (uint8_t *)iov[i].iov_base + pos,
                                         iov[i].iov_len - pos);
        if (got == GNUTLS_E_AGAIN || got == GNUTLS_E_INTERRUPTED) {
            break;
        }

        if (got <= 0) {
            session->ended = true;
            if (got < 0) {
                fail_code(session, (int)got);
            }
            break;
        }

        session->undelivered = 0;
        total += (size_t)got;

        pos += (size_t)got;
        if (pos == iov[i].iov_len) {
            pos = 0;
            i++;
        }
    }

    if (total > 0 || (session->ended && session->error[0] == '\0')) {
        return (ssize_t)total;
    }

    errno = session->ended ? EPROTO : EAGAIN;
    return -1;
}

/* Write to the socket. @return the number of bytes sent, which may be 0; -1 on failure */
static ssize_t send_some(const struct tls_session *session, const uint8_t *data, size_t len)
{
    ssize_t sent = send(session->fd, data, len, MSG_NOSIGNAL);
    return sent < 0 && (errno == EAGAIN || errno == EINTR) ? 0 : sent;
}

ssize_t tls_write(struct tls_session *session, const void *data, size_t len)
{
    uint8_t ciphertext[CIPHERTEXT_MAX];
    ssize_t n = 0;

    session->ciphertext = ciphertext;
    session->ciphertext_len = 0;

    for (size_t pos = 0; n >= 0 && pos < len; pos += (size_t)n) {
        n = gnutls_record_send(session->gnutls, (const uint8_t *)data + pos, len - pos);
    }

    session->ciphertext = NULL;
    if (n < 0) {
        fail_code(session, (int)n);
        errno = EPROTO;
        return -1;
    }

    n = send_some(session, ciphertext, session->ciphertext_len);
    if (n < 0) {
        return -1;
    }
    if ((size_t)n == session->ciphertext_len) {
        return (ssize_t)len;
    }

    /* The records have used their sequence numbers, so they cannot be encrypted again. */
    session->plain_len = len;
    session->rest_pos = 0;
    session->rest_len = session->ciphertext_len - (size_t)n;

    session->rest = xmalloc(session->rest_len);
    memcpy(session->rest, ciphertext + n, session->rest_len);

    errno = EAGAIN;
    return -1;
}

ssize_t tls_flush(struct tls_session *session)
{
    if (session->rest == NULL) {
        return 0;
    }

    ssize_t n = send_some(session, session->rest + session->rest_pos,
                          session->rest_len - session->rest_pos);
    if (n < 0) {
        return -1;
    }

    session->rest_pos += (size_t)n;
    if (session->rest_pos < session->rest_len) {
        errno = EAGAIN;
        return -1;
    }

    free(session->rest);
    session->rest = NULL;
    return (ssize_t)session->plain_len;
}
