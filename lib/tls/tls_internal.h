/* tls_internal.h -- the structs and functions that the files of lib/tls share. */
#ifndef STREAMIT_LIB_TLS_TLS_INTERNAL_H
#define STREAMIT_LIB_TLS_TLS_INTERNAL_H

#include <gnutls/gnutls.h>
#include <gnutls/x509.h>
#include <pthread.h>
#include <stdatomic.h>

#include "lib/base/list.h"
#include "tls.h"

enum { TLS_DIGEST = 32, TLS_CHAIN_MAX = 8 };

/* Identifies a certificate: a hash of its issuer and its serial number. */
struct tls_id {
    uint8_t bytes[TLS_DIGEST];
};

/* A connection whose other side has a verified certificate. */
struct tls_holder {
    struct list_node node; /* @locks tls->mu */
    int fd;
    unsigned count;
    struct tls_id ids[TLS_CHAIN_MAX];
    atomic_bool revoked;
};

struct tls_crl;

/* A snapshot of the certificate files. It does not change once it is in use. */
struct tls_files {
    atomic_uint refs;
    uint64_t version;
    const struct tls_conf *conf;
    char *texts[TLS_FILES];
    uint8_t digest[TLS_DIGEST];   /* a hash of the files that could be read */
    int64_t expires_s[TLS_FILES]; /* the earliest expiry in each file, in Unix time; 0: none */
    struct tls_id own_id;
    gnutls_certificate_credentials_t credentials;
};

struct tls {
    struct sti_timer timer; /* checks the files */
    const struct sti_host *host;
    enum tls_port port;
    int32_t mode, client_certificate;
    gnutls_priority_t priority;
    struct sti_metric *handshakes, *refused, *reload_failed, *crl_problem, *expiry[TLS_FILES];
    struct sti_metric *crl_listeners; /* shared by all listeners of the node */

    pthread_mutex_t watch_mu; /* held while files are read; guards the fields up to `mu` */
    pthread_cond_t idle;
    bool armed, stopping, expired;
    bool crl_counted;             /* in crl_listeners */
    uint8_t seen[TLS_DIGEST];     /* the digest at the last check */
    struct sti_err failure;       /* the result of the last reload */
    uint8_t crl_seen[TLS_DIGEST]; /* the same two for the revocation list */
    struct sti_err crl_failure;
    struct sti_err crl_reported; /* the problem that was logged last */

    pthread_mutex_t mu;      /* a leaf lock */
    struct tls_files *files; /* changed only with both locks held */
    struct tls_crl *crl;     /* the same; NULL: none */
    struct list holders;     /* of struct tls_holder */
};

/* ---- files.c ---- */
/* Read a file into a new string, which the caller frees. @return NULL, or why it failed */
const char *tls_text_read(const char *path, char **out);
/* Read the files and compute their digest.
 * @param out  set also if a file could not be read
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int tls_files_read(const struct tls_conf *conf, struct tls_files **out,
                                 struct sti_err *err);
/* Check the files and create their credentials. @return STI_OK, STI_E_CONFIG, STI_E_NO_MEMORY */
[[nodiscard]] int tls_files_parse(const struct tls *tls, struct tls_files *files,
                                  struct sti_err *err);
/* Drop a reference; the last one wipes and frees the texts. NULL is ignored. */
void tls_files_unref(struct tls_files *files);

/* ---- certificate_limits.c ---- */
#define TLS_MALFORMED "is malformed, or has a chain of more than 8"
/* Check that an unverified certificate is cheap to parse, and that its key is cheap to use.
 * @param elements  a sum for the whole chain; 0 before its first certificate
 * @return as tls_identify */
const char *tls_cost_check(const gnutls_datum_t *der, size_t *elements);

/* ---- crl.c ---- */
/* @return false if the certificate is malformed */
bool tls_id_of(gnutls_x509_crt_t certificate, struct tls_id *out);
/* Watch a connection for revocation. @return false if one of its certificates is revoked already */
bool tls_holder_add(struct tls *tls, struct tls_holder *holder);
/* Stop watching it, before its socket is closed. It need not have been added. */
void tls_holder_remove(struct tls *tls, struct tls_holder *holder);
/* Read the file tls_crl, and verify it with the CA of `files`.
 * @param out  NULL if the option is not set
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int tls_crl_read(const struct tls_files *files, struct tls_crl **out,
                               struct sti_err *err);
/* NULL is ignored. */
void tls_crl_free(struct tls_crl *crl);
/* Reload the file if it has changed. After a failure the old list stays in use.
 * @param at_once  do not wait until two checks have seen the same content
 * @locks watch_mu held */
void tls_crl_check(struct tls *tls, bool at_once);
/* Describe what an operator must fix; STI_OK if nothing. @locks watch_mu held */
void tls_crl_problem(const struct tls *tls, struct sti_err *out);

/* ---- listener.c ---- */
/* Take a reference to the files that are in use. */
struct tls_files *tls_files_ref(struct tls *tls);

/* ---- identity.c ---- */
struct tls_identity {
    char name[TLS_NAME_MAX + 1]; /* "" if there is no verified certificate */
    char subject[TLS_NAME_MAX + 1];
    int32_t node; /* the node ID on TLS_PORT_PEER, unless all nodes share the name; else -1 */
};

/* Check the option tls_node_names. @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int tls_node_names_check(const struct tls_conf *conf, struct sti_err *err);
/* Verify a chain for use on a port, and read its name. It may reorder all but chain[0].
 * @return NULL, or why it is refused: a constant text that continues "the certificate " */
const char *tls_identify(const struct tls_files *files, enum tls_port port,
                         gnutls_x509_crt_t *chain, unsigned count, struct tls_identity *out);

/* ---- subject.c ---- */
/* Write the subject of a certificate, as in struct tls_names. */
void tls_subject_read(gnutls_x509_crt_t certificate, char out[TLS_NAME_MAX + 1]);

#endif /* STREAMIT_LIB_TLS_TLS_INTERNAL_H */
