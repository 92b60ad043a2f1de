/* certificate_limits.c -- refuses certificates that would take long to parse or to compute with.
 *
 * Anybody can send a certificate, and a network thread handles it. GnuTLS parses it before it is
 * verified, which takes microseconds for each DER element. In TLS 1.3 it also checks a signature
 * with the unverified key, which takes seconds with a large RSA modulus and exponent.
 */
#include "tls_internal.h"

enum {
    ELEMENTS_MAX = 1024,          /* in a chain; a usual certificate has about 100 */
    KEY_PURPOSES_BYTES_MAX = 512, /* a usual purpose takes 10 bytes */
    RSA_BITS_MAX = 8192,
    RSA_EXPONENT_BYTES_MAX = 8,
    DER_OCTET_STRING = 0x04,
    DER_LONG_TAG = 0x1f,
    DER_CONSTRUCTED = 0x20,
    DER_LONG_LENGTH = 0x80
};

/* Add the DER elements in `data` to `*count`, until that exceeds ELEMENTS_MAX. Octet strings are
 * entered, because they hold the extensions. Bytes in any other format count as the most elements
 * that they could hold, so a more tolerant parser cannot find more. */
/* NOLINTNEXTLINE(misc-no-recursion): each level counts, so ELEMENTS_MAX limits the depth */
static void elements_count(const uint8_t *data, size_t len, size_t *count)
{
    while (len >= 2 && ++*count <= ELEMENTS_MAX) {
        bool is_long = data[1] >= DER_LONG_LENGTH;
        size_t head = is_long ? 2u + data[1] - DER_LONG_LENGTH : 2, body = is_long ? 0 : data[1];
        for (size_t i = 2; i < head && i < len && body <= len; i++) {
            body = body << 8 | data[i];
        }

        if ((data[0] & DER_LONG_TAG) == DER_LONG_TAG || data[1] == DER_LONG_LENGTH ||
            head + body > len) {
            *count += len / 2;
            return;
        }

        if ((data[0] & DER_CONSTRUCTED) != 0 || data[0] == DER_OCTET_STRING) {
            elements_count(data + head, body, count);
        }

        data += head + body;
        len -= head + body;
    }
}

static const char *key_check(gnutls_x509_crt_t certificate)
{
    gnutls_datum_t modulus, exponent;
    unsigned bits = 0;

    int kind = gnutls_x509_crt_get_pk_algorithm(certificate, &bits);
    if (kind == GNUTLS_PK_ECDSA || kind == GNUTLS_PK_EDDSA_ED25519 ||
        kind == GNUTLS_PK_EDDSA_ED448) {
        return NULL; /* GnuTLS has only named curves */
    }
    if (gnutls_x509_crt_get_pk_rsa_raw(certificate, &modulus, &exponent) < 0) {
        return "chain has a key that is not RSA, ECDSA or EdDSA";
    }

    bool padded = exponent.size > 0 && exponent.data[0] == 0;
    bool small = bits <= RSA_BITS_MAX && exponent.size - padded <= RSA_EXPONENT_BYTES_MAX;
    gnutls_free(modulus.data);
    gnutls_free(exponent.data);
    return small ? NULL : "chain has an RSA key over 8192 bits, or an exponent over 64 bits";
}

/* To find a key purpose, GnuTLS decodes the whole extension again for each one that it lists. */
static const char *purposes_check(gnutls_x509_crt_t certificate)
{
    uint8_t extension[KEY_PURPOSES_BYTES_MAX];
    size_t size = sizeof extension;

    int code = gnutls_x509_crt_get_extension_by_oid(
        certificate, GNUTLS_X509EXT_OID_EXTENDED_KEY_USAGE, 0, extension, &size, NULL);
    if (code == GNUTLS_E_SHORT_MEMORY_BUFFER) {
        return "chain has an extended key usage of more than 512 bytes";
    }
    return code == 0 || code == GNUTLS_E_REQUESTED_DATA_NOT_AVAILABLE ? NULL : TLS_MALFORMED;
}

const char *tls_cost_check(const gnutls_datum_t *der, size_t *elements)
{
    gnutls_x509_crt_t certificate;

    elements_count(der->data, der->size, elements);
    if (*elements > ELEMENTS_MAX) {
        return "chain has more than 1024 ASN.1 elements, such as names and extensions";
    }
    if (gnutls_x509_crt_init(&certificate) < 0) {
        return TLS_MALFORMED;
    }

    const char *reason = gnutls_x509_crt_import(certificate, der, GNUTLS_X509_FMT_DER) < 0
                             ? TLS_MALFORMED
                             : key_check(certificate);
    if (reason == NULL) {
        reason = purposes_check(certificate);
    }

    gnutls_x509_crt_deinit(certificate);
    return reason;
}
