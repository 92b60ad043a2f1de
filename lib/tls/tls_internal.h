/* tls_internal.h -- the structs and functions that the files of lib/tls share. */
#ifndef STREAMIT_LIB_TLS_TLS_INTERNAL_H
#define STREAMIT_LIB_TLS_TLS_INTERNAL_H

#include <gnutls/gnutls.h>
#include <gnutls/x509.h>
#include <pthread.h>
#include <stdatomic.h>

#include "tls.h"

enum { TLS_DIGEST = 32 };

/* A snapshot of the certificate files. It does not change once it is in use. */
struct tls_files {
    atomic_uint refs;
    uint64_t version;
    const struct tls_conf *conf;
    char *texts[TLS_FILES];
    uint8_t digest[TLS_DIGEST];   /* a hash of the files that could be read */
    int64_t expires_s[TLS_FILES]; /* the earliest expiry in each file, in Unix time; 0: none */
    gnutls_certificate_credentials_t credentials;
};

struct tls {
    struct sti_timer timer; /* checks the files */
    const struct sti_host *host;
    enum tls_port port;
    int32_t mode, client_certificate;
    gnutls_priority_t priority;
    struct sti_metric *handshakes, *refused, *reload_failed, *expiry[TLS_FILES];

    pthread_mutex_t watch_mu; /* held while files are read; guards the next five fields */
    pthread_cond_t idle;
    bool armed, stopping, expired;
    uint8_t seen[TLS_DIGEST]; /* the digest at the last check */
    struct sti_err failure;   /* the result of the last reload */

    pthread_mutex_t mu;      /* a leaf lock */
    struct tls_files *files; /* changed only with both locks held */
};

/* ---- files.c ---- */
/* Read the files and compute their digest.
 * @param out  set also if a file could not be read; NULL only with STI_E_NO_MEMORY
 * @return STI_OK, STI_E_CONFIG, STI_E_NO_MEMORY */
int tls_files_read(const struct tls_conf *conf, struct tls_files **out, struct sti_err *err);
/* Check the files and create their credentials. @return STI_OK, STI_E_CONFIG, STI_E_NO_MEMORY */
int tls_files_parse(const struct tls *tls, struct tls_files *files, struct sti_err *err);
/* Drop a reference; the last one wipes and frees the texts. NULL is ignored. */
void tls_files_unref(struct tls_files *files);

/* ---- listener.c ---- */
/* Take a reference to the files that are in use. */
struct tls_files *tls_files_ref(struct tls *tls);

/* ---- identity.c ---- */
struct tls_identity {
    char name[TLS_NAME_MAX + 1]; /* "" if there is no verified certificate */
    int32_t node;                /* the node ID on TLS_PORT_PEER; else -1 */
};

/* Check the option tls_node_names. @return STI_OK, STI_E_CONFIG */
int tls_node_names_check(const struct tls_conf *conf, struct sti_err *err);
/* Verify a chain for use on a port, and read its name.
 * @return NULL, or why it is refused: a constant text that continues "the certificate " */
const char *tls_identify(const struct tls_files *files, enum tls_port port,
                         gnutls_x509_crt_t *chain, unsigned count, struct tls_identity *out);

#endif /* STREAMIT_LIB_TLS_TLS_INTERNAL_H */
