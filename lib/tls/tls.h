/* tls.h -- TLS for every port of a node: its options, its certificate files, and connections.
 *
 * A listener has one `struct tls`, or NULL if its option `tls` is off. The files are read at
 * create, at SIGHUP, and when they have changed. A connection keeps the files that it began with.
 */
#ifndef STREAMIT_LIB_TLS_TLS_H
#define STREAMIT_LIB_TLS_TLS_H

#include <sys/types.h>
#include <sys/uio.h>

#include "streamit/plugin.h"

enum {
    TLS_NAME_MAX = 255,       /* bytes of the name in a certificate */
    TLS_WRITE_MAX = 112 << 10 /* bytes of one tls_write: seven records */
};

enum tls_mode { TLS_OFF, TLS_ACCEPT, TLS_REQUIRE };
enum tls_port { TLS_PORT_GRPC, TLS_PORT_HTTP, TLS_PORT_PEER };
enum tls_file { TLS_CERTIFICATE, TLS_KEY, TLS_CA, TLS_FILES };

/* The options; their rows are in options.h. All zero: off. */
struct tls_conf {
    int32_t mode, client_certificate; /* enum tls_mode */
    const char *paths[TLS_FILES];
    struct sti_option_strings node_names;
};

struct tls;
struct tls_session;

/* ---- a listener. All but tls_refused and tls_texts accept NULL ------------------------------- */

/* Check the options, and read and check the files. `host` and `conf` are valid until tls_free.
 * @param out  NULL if TLS is off
 * @return STI_OK, STI_E_CONFIG (names the option and the file), STI_E_NO_MEMORY. @thread main */
int tls_new(const struct sti_host *host, const struct tls_conf *conf, enum tls_port port,
            struct tls **out, struct sti_err *err);
/* Begin to watch the files, and to report their expiry. @thread main */
void tls_start(struct tls *tls);
/* Read the files of `conf` now. After a failure the old options and files stay in use.
 * @return as tls_new. @thread main */
int tls_reload(struct tls *tls, const struct tls_conf *conf, struct sti_err *err);
/* Stop watching; waits for a check that is running. May be called again. @thread main */
void tls_stop(struct tls *tls);
/* After tls_stop, and after the last tls_session_free. */
void tls_free(struct tls *tls);
/* Are plain connections refused? Any thread. */
bool tls_required(const struct tls *tls);
/* Count, log and audit a refused connection. @param name  in its verified certificate, or NULL.
 * Any thread. */
void tls_refused(struct tls *tls, const char *peer, const char *name, const char *reason);
/* For a library that does TLS itself: call `take` with the PEM texts in use, unless they are still
 * those of `*version` (begin with 0). The texts are borrowed; that of the CA may be NULL. Any
 * thread. */
void tls_texts(struct tls *tls, uint64_t *version,
               void (*take)(void *arg, char *const texts[TLS_FILES]), void *arg);
/* May a certificate have this name? 1 to TLS_NAME_MAX characters of printable ASCII. */
bool tls_name_valid(const char *name, size_t len);
#define TLS_BAD_NAME "has no name of 1 to 255 printable ASCII characters"

/* ---- a connection: a non-blocking socket, used by one thread at a time ----------------------- */

enum tls_step {
    TLS_DONE,
    TLS_WANTS_READ,
    TLS_WANTS_WRITE,
    TLS_PLAIN, /* the other side does not use TLS; nothing was read */
    TLS_FAILED /* see tls_error */
};

/* Takes little memory until the other side has sent something. The socket stays the caller's.
 * @param peer  its address, valid until tls_session_free. @return NULL: no memory */
struct tls_session *tls_session_new(struct tls *tls, int fd, const char *peer, bool dialed);
/* Before the socket is closed. Reports a handshake that the other side left unfinished. NULL is
 * ignored. */
void tls_session_free(struct tls_session *session);
/* Continue the handshake. Reports its failure, and TLS_PLAIN where TLS is required. */
enum tls_step tls_handshake(struct tls_session *session);
/* Why the session has failed; "" if it has not. Valid until tls_session_free, as is the name. */
const char *tls_error(const struct tls_session *session);
/* After TLS_DONE: the common name of the other side's verified certificate, else its first DNS
 * name. NULL: it has no certificate. */
const char *tls_name(const struct tls_session *session);
/* After TLS_DONE on TLS_PORT_PEER: the node that the other side's certificate names. */
int32_t tls_node(const struct tls_session *session);

/* As readv(2); EPROTO: see tls_error. */
ssize_t tls_read(struct tls_session *session, const struct iovec *iov, int count);
/* Does tls_read have a result for which the socket will not become readable? It then returns only
 * that, so a loop over both ends. */
bool tls_pending(const struct tls_session *session);
/* Send 1 to TLS_WRITE_MAX bytes. @return `len` if the socket has taken all; else -1 and errno.
 * EAGAIN: the session keeps the rest; call tls_flush until it has left */
ssize_t tls_write(struct tls_session *session, const void *data, size_t len);
/* @return 0: no tls_write is unfinished; else as that tls_write */
ssize_t tls_flush(struct tls_session *session);

#endif /* STREAMIT_LIB_TLS_TLS_H */
