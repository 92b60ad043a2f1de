/* tls.h -- TLS for every port of a node: options, certificate files, and connections.
 *
 * A listener has one struct tls, or NULL if its option `tls` is off. The files are read at startup,
 * on SIGHUP, and when they change. A connection keeps the certificates that it started with.
 * When the other side's certificate is revoked, its socket is shut down, and tls_read fails.
 */
#ifndef STREAMIT_LIB_TLS_TLS_H
#define STREAMIT_LIB_TLS_TLS_H

#include <sys/types.h>
#include <sys/uio.h>

#include "streamit/plugin.h"

enum {
    TLS_NAME_MAX = 255,       /* bytes of the name in a certificate */
    TLS_WRITE_MAX = 112 << 10 /* the most bytes in one tls_write: seven records */
};

enum tls_mode { TLS_OFF, TLS_ACCEPT, TLS_REQUIRE };
enum tls_port { TLS_PORT_GRPC, TLS_PORT_HTTP, TLS_PORT_PEER, TLS_PORT_TCP };
enum tls_file { TLS_CERTIFICATE, TLS_KEY, TLS_CA, TLS_FILES };

/* The options; options.h defines their rows. All zero means that TLS is off. */
struct tls_conf {
    int32_t mode, client_certificate; /* enum tls_mode */
    const char *paths[TLS_FILES], *crl;
    struct sti_option_strings node_names;
};

/* What a verified certificate says about its holder. Both are "" without a certificate. */
struct tls_names {
    char name[TLS_NAME_MAX + 1]; /* its common name, or else its first DNS name */
    /* As in Kafka: "CN=app,O=Shop". It is "" if it is too long, or is not printable ASCII. */
    char subject[TLS_NAME_MAX + 1];
};

static inline bool tls_has_crl(const struct tls_conf *conf)
{
    return conf->crl != NULL && conf->crl[0] != '\0';
}

struct tls;
struct tls_session;

/* ---- a listener; `tls` may be NULL, except for tls_refused and tls_texts --------------------- */

/* Check the options, and read and check the files. `host` must stay valid until tls_free, and
 * `conf` until tls_free or a successful tls_reload.
 * @param out  NULL if TLS is off
 * @return STI_OK, STI_E_CONFIG (names the option and the file), STI_E_NO_MEMORY
 * @thread main */
[[nodiscard]] int tls_new(const struct sti_host *host, const struct tls_conf *conf,
                          enum tls_port port, struct tls **out, struct sti_err *err);
/* Start watching the files and reporting their expiry. @thread main */
void tls_start(struct tls *tls);
/* Read the files of `conf` now. After a failure the old options and files stay in use.
 * @return as tls_new
 * @thread main */
[[nodiscard]] int tls_reload(struct tls *tls, const struct tls_conf *conf, struct sti_err *err);
/* Stop watching the files, and wait for a running check. May be called again. @thread main */
void tls_stop(struct tls *tls);
/* Free the listener, after tls_stop and the last tls_session_free. */
void tls_free(struct tls *tls);
/* True if plain connections must be refused. @thread any */
bool tls_required(const struct tls *tls);
/* Count, log and audit a refused connection.
 * @param name  the name in its verified certificate, or NULL
 * @thread any */
void tls_refused(struct tls *tls, const char *peer, const char *name, const char *reason);
/* For a library that does TLS itself: if the files are newer than `*version`, which starts at 0,
 * update it and call `take` with their PEM texts. The texts are borrowed; the text of the CA may be
 * NULL.
 * @thread any */
void tls_texts(struct tls *tls, uint64_t *version,
               void (*take)(void *arg, char *const texts[TLS_FILES]), void *arg);
/* True if a certificate may have this name: 1 to TLS_NAME_MAX characters of printable ASCII. */
bool tls_name_valid(const char *name, size_t len);
/* For a library that does TLS itself: the subject of a certificate, as in struct tls_names.
 * @return false if the certificate cannot be parsed */
bool tls_subject_of_pem(const char *pem, size_t len, char out[TLS_NAME_MAX + 1]);
#define TLS_BAD_NAME "has no name of 1 to 255 printable ASCII characters"

/* ---- a connection: a non-blocking socket, used by one thread at a time ----------------------- */

enum tls_step {
    TLS_DONE,
    TLS_WANTS_READ,
    TLS_WANTS_WRITE,
    TLS_PLAIN, /* the peer does not use TLS; no byte was consumed */
    TLS_FAILED /* see tls_error */
};

/* Create a session, which needs little memory until the handshake begins. The caller keeps the
 * socket.
 * @param peer  the address for the log; must stay valid until tls_session_free
 * @return never NULL */
struct tls_session *tls_session_new(struct tls *tls, int fd, const char *peer, bool dialed);
/* Free a session before its socket is closed. Reports a handshake that the client did not finish.
 * NULL is ignored. */
void tls_session_free(struct tls_session *session);
/* Fail the session, so that tls_session_free sends no close_notify. NULL is ignored. */
void tls_session_abort(struct tls_session *session);
/* Continue the handshake. Reports a failure with tls_refused, and also TLS_PLAIN if TLS is
 * required. */
enum tls_step tls_handshake(struct tls_session *session);
/* The reason why the session has failed, or "". Valid until tls_session_free. */
const char *tls_error(const struct tls_session *session);
/* After TLS_DONE: the common name of the peer's verified certificate, or else its first DNS name;
 * NULL if the peer has no certificate. Valid until tls_session_free. */
const char *tls_name(const struct tls_session *session);
/* After TLS_DONE: its subject, as in struct tls_names. Valid until tls_session_free. */
const char *tls_subject(const struct tls_session *session);
/* After TLS_DONE on TLS_PORT_PEER: the node ID in the peer's certificate, if any. Otherwise -1. */
int32_t tls_node(const struct tls_session *session);

/* For a server library that calls GnuTLS itself, in place of tls_handshake, tls_read and tls_write:
 * give its new gnutls_session_t the certificates, ciphers and checks of the listener. The library
 * keeps `gnutls`, and does no I/O with it after tls_session_free, which reports a failed handshake.
 * @param plain_response  a constant text that is sent to a client without TLS
 * @return false if memory has run out; the caller must then end the connection */
bool tls_session_adopt(struct tls_session *session, void *gnutls, const char *plain_response);
/* Report a request of `len` bytes on an adopted session. Reads fail after 40 KiB that are not
 * reported.
 * @return false if it must not be served, for example because the certificate has been revoked */
bool tls_delivered(struct tls_session *session, size_t len);

/* Read and decrypt, like readv(2). One call reads at most 32 records.
 * @return the number of bytes; 0 at the end of input; -1 with EAGAIN, or with EPROTO (see
 * tls_error) */
ssize_t tls_read(struct tls_session *session, const struct iovec *iov, int count);
/* True if tls_read has a result that epoll will not report. The next tls_read then does not read
 * from the socket, so a loop over both functions ends. */
bool tls_pending(const struct tls_session *session);
/* Encrypt and send 1 to TLS_WRITE_MAX bytes.
 * @return `len` if the socket has taken everything; else -1 with errno. After EAGAIN the session
 * keeps the rest: call tls_flush until it succeeds */
ssize_t tls_write(struct tls_session *session, const void *data, size_t len);
/* Continue a tls_write that failed with EAGAIN.
 * @return 0 if there is none; else as that tls_write */
ssize_t tls_flush(struct tls_session *session);

#endif /* STREAMIT_LIB_TLS_TLS_H */
