/* crl.c -- certificate revocation lists: reads them, and ends the connections that they revoke.
 *
 * The lists are loaded apart from the other files, so that a mistake in one does not hold back the
 * other. A list that has expired is still enforced, and refuses nothing else: it is often fetched
 * by a job, whose failure must not stop a cluster.
 */
#include <gnutls/crypto.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "lib/base/assert.h"
#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"
#include "tls_internal.h"

enum { SERIAL_MAX = 128 };

struct tls_crl {
    struct buffer ids; /* of struct tls_id, sorted */
    int64_t expires_s; /* the earliest "next update", in Unix time */
    uint8_t digest[TLS_DIGEST];
};

/* ---- ids ------------------------------------------------------------------------------------- */

static bool id_make(const gnutls_datum_t *issuer, const uint8_t *serial, size_t len,
                    struct tls_id *out)
{
    uint8_t both[TLS_DIGEST + SERIAL_MAX];
    memcpy(both + TLS_DIGEST, serial, len);
    return gnutls_hash_fast(GNUTLS_DIG_SHA256, issuer->data, issuer->size, both) == 0 &&
           gnutls_hash_fast(GNUTLS_DIG_SHA256, both, TLS_DIGEST + len, out->bytes) == 0;
}

bool tls_id_of(gnutls_x509_crt_t certificate, struct tls_id *out)
{
    gnutls_datum_t issuer = {0};
    uint8_t serial[SERIAL_MAX];
    size_t len = sizeof serial;
    bool ok = gnutls_x509_crt_get_raw_issuer_dn(certificate, &issuer) == 0 &&
              gnutls_x509_crt_get_serial(certificate, serial, &len) == 0 &&
              id_make(&issuer, serial, len, out);

    gnutls_free(issuer.data);
    return ok;
}

static int by_id(const void *a, const void *b)
{
    return memcmp(a, b, sizeof(struct tls_id));
}

static bool revokes(const struct tls_crl *crl, const struct tls_id *ids, unsigned count)
{
    for (unsigned i = 0; crl != NULL && crl->ids.len > 0 && i < count; i++) {
        if (bsearch(&ids[i], crl->ids.data, crl->ids.len / sizeof *ids, sizeof *ids, by_id) !=
            NULL) {
            return true;
        }
    }
    return false;
}

/* ---- connections ----------------------------------------------------------------------------- */

bool tls_holder_add(struct tls *tls, struct tls_holder *holder)
{
    pthread_mutex_lock(&tls->mu);
    bool valid = !revokes(tls->crl, holder->ids, holder->count);
    if (valid && !list_is_linked(&holder->node)) {
        list_push_back(&tls->holders, &holder->node);
    }
    pthread_mutex_unlock(&tls->mu);
    return valid;
}

void tls_holder_remove(struct tls *tls, struct tls_holder *holder)
{
    if (holder->count > 0) {
        pthread_mutex_lock(&tls->mu);
        list_remove(&holder->node);
        pthread_mutex_unlock(&tls->mu);
    }
}

/* Put a list into use, and free the old one. The shutdown of a socket wakes its thread, which
 * closes it. @return the number of connections that were ended */
static size_t install(struct tls *tls, struct tls_crl *crl)
{
    size_t ended = 0;

    pthread_mutex_lock(&tls->mu);
    struct tls_crl *old = tls->crl;
    tls->crl = crl;

    LIST_FOR_EACH (holder, &tls->holders, struct tls_holder, node) {
        if (revokes(crl, holder->ids, holder->count) && !atomic_exchange(&holder->revoked, true)) {
            (void)shutdown(holder->fd, SHUT_RDWR);
            ended++;
        }
    }
    pthread_mutex_unlock(&tls->mu);

    tls_crl_free(old);
    return ended;
}

/* ---- parse ----------------------------------------------------------------------------------- */

void tls_crl_free(struct tls_crl *crl)
{
    if (crl != NULL) {
        free(crl->ids.data);
        free(crl);
    }
}

static gnutls_datum_t datum_of(char *text)
{
    return (gnutls_datum_t){(unsigned char *)text, (unsigned)strlen(text)};
}

/* True if a CA has signed the list, whatever its dates are. */
static bool is_signed(gnutls_x509_crl_t list, char *ca_text)
{
    const unsigned dates =
        GNUTLS_CERT_REVOCATION_DATA_SUPERSEDED | GNUTLS_CERT_REVOCATION_DATA_ISSUED_IN_FUTURE;
    gnutls_datum_t text = datum_of(ca_text);
    gnutls_x509_crt_t *cas = NULL;
    unsigned count = 0;
    bool found = false;

    if (gnutls_x509_crt_list_import2(&cas, &count, &text, GNUTLS_X509_FMT_PEM, 0) < 0) {
        return false;
    }

    for (unsigned i = 0; i < count; i++) {
        unsigned status = 0;
        if (gnutls_x509_crl_verify(list, &cas[i], 1, 0, &status) >= 0) {
            status &= (status & dates) != 0 ? ~(dates | GNUTLS_CERT_INVALID) : ~0u;
            found = found || status == 0;
        }
        gnutls_x509_crt_deinit(cas[i]);
    }

    gnutls_free(cas);
    return found;
}

/* Add the certificates that a list revokes, and keep the earliest expiry of all lists.
 * @return false if it is malformed */
static bool merge_ids_and_expiry(struct tls_crl *crl, gnutls_x509_crl_t list)
{
    gnutls_x509_crl_iter_t iter = NULL;
    gnutls_datum_t issuer = {0};

    int64_t next_s = gnutls_x509_crl_get_next_update(list);
    if (next_s >= 0 && next_s < crl->expires_s) {
        crl->expires_s = next_s;
    }

    bool ok = gnutls_x509_crl_get_raw_issuer_dn(list, &issuer) == 0;
    while (ok) {
        struct tls_id id;
        uint8_t serial[SERIAL_MAX];
        size_t len = sizeof serial;

        int code = gnutls_x509_crl_iter_crt_serial(list, &iter, serial, &len, NULL);
        if (code == GNUTLS_E_REQUESTED_DATA_NOT_AVAILABLE) {
            break;
        }

        ok = code >= 0 && id_make(&issuer, serial, len, &id);
        if (ok) {
            buffer_put(&crl->ids, &id, sizeof id);
        }
    }

    gnutls_x509_crl_iter_deinit(iter);
    gnutls_free(issuer.data);
    return ok;
}

/* @return NULL, or why the text is refused */
static const char *parse(struct tls_crl *crl, char *pem, char *ca_text)
{
    gnutls_datum_t text = datum_of(pem);
    gnutls_x509_crl_t *lists = NULL;
    unsigned count = 0;
    const char *reason = NULL;

    if (gnutls_x509_crl_list_import2(&lists, &count, &text, GNUTLS_X509_FMT_PEM, 0) < 0) {
        return "the file has no valid revocation list in PEM format";
    }

    crl->expires_s = INT64_MAX;
    for (unsigned i = 0; i < count; i++) {
        if (!is_signed(lists[i], ca_text)) {
            reason = "a list is not signed by a CA in tls_ca";
        } else if (!merge_ids_and_expiry(crl, lists[i])) {
            reason = "a list is malformed";
        }
        gnutls_x509_crl_deinit(lists[i]);
    }

    gnutls_free(lists);
    if (crl->ids.failed) {
        return "out of memory";
    }
    if (crl->ids.len > 0) {
        qsort(crl->ids.data, crl->ids.len / sizeof(struct tls_id), sizeof(struct tls_id), by_id);
    }

    return reason;
}

/* ---- load ------------------------------------------------------------------------------------ */

/* Read the file, and hash it together with the CA. @return NULL, or the reason for the failure */
static const char *text_read(const struct tls_files *files, char **text, uint8_t digest[TLS_DIGEST])
{
    uint8_t both[2][TLS_DIGEST] = {0};
    const char *ca_text = files->texts[TLS_CA];
    if (ca_text == NULL) {
        return "tls_ca is needed to verify it";
    }

    const char *reason = tls_text_read(files->conf->crl, text);
    if (reason != NULL || *text == NULL) {
        return reason != NULL ? reason : "out of memory";
    }

    (void)gnutls_hash_fast(GNUTLS_DIG_SHA256, *text, strlen(*text), both[0]);
    (void)gnutls_hash_fast(GNUTLS_DIG_SHA256, ca_text, strlen(ca_text), both[1]);
    (void)gnutls_hash_fast(GNUTLS_DIG_SHA256, both, sizeof both, digest);
    return NULL;
}

int tls_crl_read(const struct tls_files *files, struct tls_crl **out, struct sti_err *err)
{
    const char *path = files->conf->crl;
    char *text = NULL;

    *out = NULL;
    if (!tls_has_crl(files->conf)) {
        return STI_OK;
    }
    if (strstr(path, "-----BEGIN") != NULL) {
        return sti_err_set(err, STI_E_CONFIG,
                           "tls_crl must be the path of a file, not its content");
    }

    struct tls_crl *crl = xcalloc(1, sizeof *crl);
    const char *reason = text_read(files, &text, crl->digest);
    if (reason == NULL) {
        reason = parse(crl, text, files->texts[TLS_CA]);
    }

    free(text);
    if (reason != NULL) {
        tls_crl_free(crl);
        return sti_err_set(err, STI_E_CONFIG, "tls_crl %.100s: %s", path, reason);
    }

    *out = crl;
    return STI_OK;
}

/* True if the file need not be parsed: it is the one in use, or it is still being written. */
static bool can_wait(struct tls *tls, bool at_once)
{
    uint8_t digest[TLS_DIGEST] = {0};
    char *text = NULL;
    bool readable = text_read(tls->files, &text, digest) == NULL;
    bool stable = memcmp(digest, tls->crl_seen, TLS_DIGEST) == 0;

    free(text);
    memcpy(tls->crl_seen, digest, TLS_DIGEST);

    if (readable && tls->crl != NULL && memcmp(digest, tls->crl->digest, TLS_DIGEST) == 0) {
        sti_err_clear(&tls->crl_failure);
        return true;
    }
    return !stable && !at_once;
}

void tls_crl_check(struct tls *tls, bool at_once)
{
    struct tls_crl *crl;
    struct sti_err err = {0};
    STI_ASSERT_LOCKED(&tls->watch_mu);

    if (tls_has_crl(tls->files->conf) && can_wait(tls, at_once)) {
        return;
    }

    if (tls_crl_read(tls->files, &crl, &err) == STI_OK && (crl != NULL || tls->crl != NULL)) {
        size_t revoked = crl == NULL ? 0 : crl->ids.len / sizeof(struct tls_id);
        size_t ended = install(tls, crl);
        sti_log(tls->host, STI_LOG_INFO, "tls_crl_reloaded", "reloaded the revocation list",
                STI_F_STR("file", tls->files->conf->crl), STI_F_UINT("certificates", revoked),
                STI_F_UINT("connections_ended", ended));
    }

    tls->crl_failure = err;
}

void tls_crl_problem(const struct tls *tls, struct sti_err *out)
{
    STI_ASSERT_LOCKED(&tls->watch_mu);
    *out = tls->crl_failure;
    if (out->code != STI_OK) {
        (void)sti_err_wrap(out, out->code, "the old revocation list stays in use");
    } else if (revokes(tls->crl, &tls->files->own_id, 1)) {
        (void)sti_err_set(out, STI_E_CONFIG, "the certificate of this node has been revoked");
    } else if (tls->crl != NULL && sti_now_ms(tls->host) / 1000 > tls->crl->expires_s) {
        (void)sti_err_set(out, STI_E_CONFIG,
                          "the revocation list has expired; it stays in use, but may lack newer "
                          "revocations");
    }
}
