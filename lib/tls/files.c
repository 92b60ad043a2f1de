/* files.c -- reads the certificate, the key and the CA, and checks that they can be used. */
#include <errno.h>
#include <fcntl.h>
#include <gnutls/crypto.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "streamit/text.h"
#include "tls_internal.h"

enum { FILE_BYTES_MAX = 1 << 20, PATH_SHOWN = 100 };

static const char *const keys[TLS_FILES] = {"tls_certificate", "tls_key", "tls_ca"};

static int refuse(const struct tls_files *files, enum tls_file file, const char *what,
                  const char *detail, struct sti_err *err)
{
    const char *path = files->conf->paths[file];
    size_t len = strlen(path), skipped = len > PATH_SHOWN ? len - PATH_SHOWN : 0;
    return sti_err_set(err, STI_E_CONFIG, "%s %s%s: %s%s", keys[file], skipped > 0 ? "..." : "",
                       path + skipped, what, detail);
}

/* ---- read ------------------------------------------------------------------------------------ */

const char *tls_text_read(const char *path, char **out)
{
    struct stat st;
    const char *reason = NULL;

    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK); /* opening a FIFO must not block */
    if (fd < 0) {
        return strerror(errno);
    }

    if (fstat(fd, &st) != 0 || !S_ISREG(st.st_mode) || st.st_size > FILE_BYTES_MAX) {
        reason = "it is not a regular file of at most 1 MiB";
    } else if ((*out = calloc(1, (size_t)st.st_size + 1)) == NULL ||
               read(fd, *out, (size_t)st.st_size) < 0) {
        reason = strerror(errno);
    } else { /* GnuTLS skips the text before the first block, and so a byte order mark */
        reason = sti_text_start(&(const char *){*out}, &(size_t){(size_t)st.st_size});
    }

    (void)close(fd);
    return reason;
}

int tls_files_read(const struct tls_conf *conf, struct tls_files **out, struct sti_err *err)
{
    uint8_t digests[TLS_FILES][TLS_DIGEST] = {0};
    int rc = STI_OK;

    struct tls_files *files = xcalloc(1, sizeof *files);
    atomic_init(&files->refs, 1);
    files->conf = conf;
    *out = files;

    for (enum tls_file i = 0; i < TLS_FILES && rc == STI_OK; i++) {
        const char *path = conf->paths[i], *reason;
        if (path == NULL || path[0] == '\0') {
            continue;
        }

        if (strstr(path, "-----BEGIN") != NULL) { /* a private key must not appear in an error */
            rc = sti_err_set(err, STI_E_CONFIG, "%s must be the path of a file, not its content",
                             keys[i]);
        } else if ((reason = tls_text_read(path, &files->texts[i])) != NULL) {
            rc = refuse(files, i, "cannot read the file: ", reason, err);
        } else if (files->texts[i] != NULL) {
            (void)gnutls_hash_fast(GNUTLS_DIG_SHA256, files->texts[i], strlen(files->texts[i]),
                                   digests[i]);
        }
    }

    (void)gnutls_hash_fast(GNUTLS_DIG_SHA256, digests, sizeof digests, files->digest);
    return rc;
}

void tls_files_unref(struct tls_files *files)
{
    if (files == NULL || atomic_fetch_sub(&files->refs, 1) != 1) {
        return;
    }
    if (files->credentials != NULL) {
        gnutls_certificate_free_credentials(files->credentials);
    }

    for (int i = 0; i < TLS_FILES; i++) {
        if (files->texts[i] != NULL) {
            explicit_bzero(files->texts[i], strlen(files->texts[i]));
            free(files->texts[i]);
        }
    }
    free(files);
}

/* ---- parse ----------------------------------------------------------------------------------- */

struct chain {
    gnutls_x509_crt_t *items;
    unsigned count;
};

static gnutls_datum_t datum_of(const struct tls_files *files, enum tls_file file)
{
    return (gnutls_datum_t){(unsigned char *)files->texts[file],
                            (unsigned)strlen(files->texts[file])};
}

static int chain_parse(struct tls_files *files, enum tls_file file, struct chain *out,
                       struct sti_err *err)
{
    gnutls_datum_t text = datum_of(files, file);
    if (gnutls_x509_crt_list_import2(&out->items, &out->count, &text, GNUTLS_X509_FMT_PEM, 0) < 0) {
        *out = (struct chain){0};
    }

    for (unsigned i = 0; i < out->count; i++) {
        int64_t at_s = gnutls_x509_crt_get_expiration_time(out->items[i]);
        if (i == 0 || at_s < files->expires_s[file]) {
            files->expires_s[file] = at_s;
        }
    }

    return out->count > 0
               ? STI_OK
               : refuse(files, file, "the file has no valid certificate in PEM format", "", err);
}

static void chain_free(struct chain *chain)
{
    for (unsigned i = 0; i < chain->count; i++) {
        gnutls_x509_crt_deinit(chain->items[i]);
    }
    gnutls_free(chain->items);
}

static int ca_parse(struct tls_files *files, struct sti_err *err)
{
    struct chain chain;
    int rc = chain_parse(files, TLS_CA, &chain, err);
    if (rc == STI_OK) {
        int code =
            gnutls_certificate_set_x509_trust(files->credentials, chain.items, (int)chain.count);
        rc = code < 0 ? refuse(files, TLS_CA, "", gnutls_strerror(code), err) : STI_OK;
    }

    chain_free(&chain);
    return rc;
}

static int key_parse(struct tls_files *files, struct sti_err *err)
{
    gnutls_datum_t certificates = datum_of(files, TLS_CERTIFICATE), key = datum_of(files, TLS_KEY);
    int code = gnutls_certificate_set_x509_key_mem(files->credentials, &certificates, &key,
                                                   GNUTLS_X509_FMT_PEM);
    if (code == GNUTLS_E_CERTIFICATE_KEY_MISMATCH) {
        return refuse(files, TLS_KEY, "the key does not match tls_certificate", "", err);
    }

    return code >= 0 ? STI_OK
                     : refuse(files, TLS_KEY,
                              "the file has no unencrypted private key in PEM format", "", err);
}

static int dates_check(const struct tls *tls, const struct tls_files *files, gnutls_x509_crt_t own,
                       struct sti_err *err)
{
    time_t now_s = sti_now_ms(tls->host) / 1000, from_s = gnutls_x509_crt_get_activation_time(own);
    time_t until_s = files->expires_s[TLS_CERTIFICATE];
    struct tm tm = {0};
    char date[40] = "";

    if (now_s >= from_s && now_s <= until_s) {
        return STI_OK;
    }

    (void)gmtime_r(now_s < from_s ? &from_s : &until_s, &tm);
    (void)strftime(date, sizeof date, "%Y-%m-%d %H:%M:%S UTC", &tm);
    return refuse(files, TLS_CERTIFICATE,
                  now_s < from_s ? "the certificate is not valid before "
                                 : "the certificate expired on ",
                  date, err);
}

/* Check that nodes with the same options would accept this node's certificate. */
static int node_check(const struct tls *tls, const struct tls_files *files, const struct chain *own,
                      struct sti_err *err)
{
    struct tls_identity identity;
    char text[64];
    const char *reason = tls_identify(files, TLS_PORT_PEER, own->items, own->count, &identity);
    gnutls_datum_t der;
    size_t elements = 0;

    for (unsigned i = 0;
         reason == NULL && gnutls_certificate_get_crt_raw(files->credentials, 0, i, &der) == 0;
         i++) {
        reason = tls_cost_check(&der, &elements);
    }

    /* A certificate that all nodes share has no node ID. */
    if (reason == NULL && identity.node >= 0 && identity.node != tls->host->node->node_id) {
        (void)snprintf(text, sizeof text, "names node %d, but this is node %d", (int)identity.node,
                       (int)tls->host->node->node_id);
        reason = text;
    }

    return reason == NULL ? STI_OK
                          : refuse(files, TLS_CERTIFICATE, "the certificate ", reason, err);
}

int tls_files_parse(const struct tls *tls, struct tls_files *files, struct sti_err *err)
{
    struct chain own;

    if (files->texts[TLS_CERTIFICATE] == NULL || files->texts[TLS_KEY] == NULL) {
        return sti_err_set(
            err, STI_E_CONFIG,
            "TLS needs tls_certificate and tls_key; streamit-certificates creates both");
    }

    if (files->texts[TLS_CA] == NULL && tls->client_certificate != TLS_OFF) {
        return sti_err_set(err, STI_E_CONFIG, "tls_ca is needed to verify the certificates of %s",
                           tls->port == TLS_PORT_PEER ? "other nodes" : "clients");
    }

    if (gnutls_certificate_allocate_credentials(&files->credentials) < 0) {
        files->credentials = NULL;
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory for certificates");
    }

    int rc = chain_parse(files, TLS_CERTIFICATE, &own, err);
    if (own.count > 0) {
        (void)tls_id_of(own.items[0], &files->own_id);
        rc = dates_check(tls, files, own.items[0], err);
    }

    if (rc != STI_OK) {
        goto done;
    }

    rc = key_parse(files, err);
    if (rc != STI_OK) {
        goto done;
    }

    if (files->texts[TLS_CA] != NULL) {
        rc = ca_parse(files, err);
        if (rc != STI_OK) {
            goto done;
        }
    }

    /* If other nodes would refuse this certificate, say so before any handshake. */
    if (tls->port == TLS_PORT_PEER) {
        rc = tls_node_names_check(files->conf, err);
        if (rc != STI_OK) {
            goto done;
        }
        rc = node_check(tls, files, &own, err);
    }

done:
    chain_free(&own);
    return rc;
}
