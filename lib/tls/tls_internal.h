/* tls_internal.h -- lib/tls inside; see README.md. */
#ifndef STREAMIT_LIB_TLS_TLS_INTERNAL_H
#define STREAMIT_LIB_TLS_TLS_INTERNAL_H

#include <gnutls/gnutls.h>
#include <gnutls/x509.h>
#include <pthread.h>
#include <stdatomic.h>

#include "tls.h"

enum { TLS_DIGEST = 32 };

/* The files as they were at one time. Constant once they are in use. */
struct tls_files {
    atomic_uint refs;
    uint64_t version;
    const struct tls_conf *conf;
    char *texts[TLS_FILES];
    uint8_t digest[TLS_DIGEST];   /* of the texts that could be read */
    int64_t expires_s[TLS_FILES]; /* the earliest in each file, since 1970; 0: none */
    gnutls_certificate_credentials_t credentials;
};

struct tls {
    struct sti_timer timer; /* first */
    const struct sti_host *host;
    enum tls_port port;
    int32_t mode, client_certificate;
    gnutls_priority_t priority;
    struct sti_metric *handshakes, *refused, *reload_failed, *expiry[TLS_FILES];

    pthread_mutex_t watch_mu; /* held while files are read; guards what follows */
    pthread_cond_t idle;
    bool armed, stopping, expired;
    uint8_t seen[TLS_DIGEST]; /* at the last check */
    struct sti_err failure;   /* of the last reload */

    pthread_mutex_t mu;      /* a leaf */
    struct tls_files *files; /* changed under both locks */
};

/* ---- files.c ---- */
/* @param out  has a digest also if a file could not be read; NULL only with STI_E_NO_MEMORY */
int tls_files_read(const struct tls_conf *conf, struct tls_files **out, struct sti_err *err);
/* Check what was read, and make the credentials. */
int tls_files_parse(const struct tls *tls, struct tls_files *files, struct sti_err *err);
void tls_files_unref(struct tls_files *files);

/* ---- listener.c ---- */
/* The files in use, with a reference. */
struct tls_files *tls_files_ref(struct tls *tls);

/* ---- identity.c ---- */
struct tls_identity {
    char name[TLS_NAME_MAX + 1]; /* "": no verified certificate */
    int32_t node;                /* on TLS_PORT_PEER */
};

int tls_node_names_check(const struct tls_conf *conf, struct sti_err *err);
/* Verify a chain for use on a port, and read who it names.
 * @return NULL, or why it is refused: a constant text that continues "the certificate " */
const char *tls_identify(const struct tls_files *files, enum tls_port port,
                         gnutls_x509_crt_t *chain, unsigned count, struct tls_identity *out);

#endif /* STREAMIT_LIB_TLS_TLS_INTERNAL_H */
