/* subject.c -- writes the subject of a certificate as Kafka names it in a principal.
 *
 * That is RFC 2253 as Java writes it: the last part comes first, and an attribute without a keyword
 * is its OID and its DER in hex. GnuTLS knows more keywords and escapes other characters. With its
 * text, a deny rule that was copied from Kafka could miss its certificate.
 */
#include <limits.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "tls_internal.h"

enum {
    TAG_UTF8 = 12,
    TAG_PRINTABLE = 19,
    TAG_T61 = 20,
    TAG_IA5 = 22,
    TAG_GENERAL = 27,
    TAG_BMP = 30
};

struct text {
    char *bytes; /* TLS_NAME_MAX + 1 */
    size_t len;
    bool invalid; /* too long, or not printable ASCII */
};

static void put(struct text *text, unsigned byte)
{
    text->invalid |= text->len == TLS_NAME_MAX || byte < ' ' || byte > '~';
    if (!text->invalid) {
        text->bytes[text->len++] = (char)byte;
    }
}

static void put_string(struct text *text, const char *string)
{
    while (*string != '\0') {
        put(text, (uint8_t)*string++);
    }
}

static void put_hex(struct text *text, unsigned byte)
{
    char digits[3];
    (void)snprintf(digits, sizeof digits, "%02x", byte & 0xffu);
    put_string(text, digits);
}

static const char *keyword_of(const char *oid)
{
    static const char *const keywords[][2] = {{"2.5.4.3", "CN"},
                                              {"2.5.4.6", "C"},
                                              {"2.5.4.7", "L"},
                                              {"2.5.4.8", "ST"},
                                              {"2.5.4.9", "STREET"},
                                              {"2.5.4.10", "O"},
                                              {"2.5.4.11", "OU"},
                                              {"0.9.2342.19200300.100.1.1", "UID"},
                                              {"0.9.2342.19200300.100.1.25", "DC"}};

    for (size_t i = 0; i < countof(keywords); i++) {
        if (strcmp(keywords[i][0], oid) == 0) {
            return keywords[i][1];
        }
    }

    return NULL;
}

/* Return one character of a string whose characters have `width` bytes. */
static unsigned character_at(const gnutls_datum_t *value, unsigned width, unsigned index)
{
    const uint8_t *at = value->data + (size_t)index * width;
    return width == 1 ? at[0] : (unsigned)at[0] << 8 | at[1];
}

/* Write a string, with its special characters and the spaces at both ends escaped. */
static void put_value(struct text *text, const gnutls_datum_t *value, unsigned width)
{
    unsigned count = value->size / width, first = 0, end = count;
    while (first < end && character_at(value, width, first) == ' ') {
        first++;
    }

    while (first < end && character_at(value, width, end - 1) == ' ') {
        end--;
    }

    for (unsigned i = 0; i < count; i++) {
        unsigned c = character_at(value, width, i);
        bool is_outer_space = i < first || i >= end;
        if (is_outer_space || (c <= '~' && strchr(",=+<>#;\"\\", (int)c) != NULL)) {
            put(text, '\\');
        }
        put(text, c);
    }
}

static void put_attribute(struct text *text, const gnutls_x509_ava_st *ava)
{
    char oid[TLS_NAME_MAX + 1];
    unsigned tag = (unsigned)ava->value_tag;

    (void)snprintf(oid, sizeof oid, "%.*s", (int)ava->oid.size, (const char *)ava->oid.data);
    const char *keyword = keyword_of(oid);
    put_string(text, keyword != NULL ? keyword : oid);
    put(text, '=');

    bool is_string = tag == TAG_UTF8 || tag == TAG_PRINTABLE || tag == TAG_T61 || tag == TAG_IA5 ||
                     tag == TAG_GENERAL || tag == TAG_BMP;
    if (keyword != NULL && is_string) {
        put_value(text, &ava->value, tag == TAG_BMP ? 2 : 1);
        return;
    }

    /* RFC 2253 writes any other value as its encoding, in hexadecimal. */
    put(text, '#');
    put_hex(text, tag);
    put_hex(text, ava->value.size); /* a value whose length needs two bytes does not fit anyway */

    for (unsigned i = 0; i < ava->value.size && !text->invalid; i++) {
        put_hex(text, ava->value.data[i]);
    }
}

void tls_subject_read(gnutls_x509_crt_t certificate, char out[TLS_NAME_MAX + 1])
{
    struct text text = {.bytes = out};
    gnutls_x509_dn_t dn = NULL;
    gnutls_x509_ava_st ava;
    int count = 0;

    text.invalid = gnutls_x509_crt_get_subject(certificate, &dn) != 0;
    while (!text.invalid && count < TLS_NAME_MAX &&
           gnutls_x509_dn_get_rdn_ava(dn, count, 0, &ava) == 0) {
        count++;
    }

    /* RFC 2253 lists the parts in reverse order, and joins the attributes of one part with "+". */
    for (int part = count - 1; part >= 0; part--) {
        for (int i = 0; !text.invalid && gnutls_x509_dn_get_rdn_ava(dn, part, i, &ava) == 0; i++) {
            if (i > 0) {
                put_string(&text, "+");
            } else if (part < count - 1) {
                put_string(&text, ",");
            }
            put_attribute(&text, &ava);
        }
    }

    out[text.invalid ? 0 : text.len] = '\0';
}

bool tls_subject_of_pem(const char *pem, size_t len, char out[TLS_NAME_MAX + 1])
{
    const gnutls_datum_t data = {(unsigned char *)(uintptr_t)pem, (unsigned)len};
    gnutls_x509_crt_t certificate;

    out[0] = '\0';
    if (len > UINT_MAX || gnutls_x509_crt_init(&certificate) != 0) {
        return false;
    }

    bool ok = gnutls_x509_crt_import(certificate, &data, GNUTLS_X509_FMT_PEM) == 0;
    if (ok) {
        tls_subject_read(certificate, out);
    }

    gnutls_x509_crt_deinit(certificate);
    return ok;
}
