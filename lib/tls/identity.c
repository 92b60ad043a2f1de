/* identity.c -- verifies a certificate, and reads the name of its client or node.
 *
 * A node's certificate must be valid for both servers and clients, and must name a node. A client
 * certificate from the same CA fails both checks. Nodes do not compare host names, because an
 * address may change and several nodes may share one. A name that is listed as "*=NAME" proves
 * only that its holder is a node, for pods that all mount the same certificate.
 */
#include <stdcountof.h>
#include <string.h>

#include "tls_internal.h"

#define ANY_NODE (-2) /* in place of a node ID; -1 means no node */

bool tls_name_valid(const char *name, size_t len)
{
    for (size_t i = 0; i < len; i++) {
        if (name[i] < ' ' || name[i] > '~') {
            return false;
        }
    }
    return len > 0 && len <= TLS_NAME_MAX;
}

/* Parse a node ID that has no leading zeros and is followed by `end`. @return -1 if it is
 * invalid */
static int32_t id_parse(const char *text, char end)
{
    size_t digits = strspn(text, "0123456789");
    int64_t id = 0;

    if (digits == 0 || digits > 10 || text[digits] != end) {
        return -1;
    }
    if (digits > 1 && text[0] == '0') {
        return -1;
    }

    for (size_t i = 0; i < digits; i++) {
        id = id * 10 + (text[i] - '0');
    }
    return id <= INT32_MAX ? (int32_t)id : -1;
}

/* The ID in an item of tls_node_names, ANY_NODE, or -1 if it is invalid. */
static int32_t item_id(const char *item)
{
    return strncmp(item, "*=", 2) == 0 ? ANY_NODE : id_parse(item, '=');
}

/* The ID of the node that has this certificate name, ANY_NODE, or -1 if there is none. */
static int32_t node_of(const struct tls_conf *conf, const char *name)
{
    if (conf->node_names.count == 0) {
        return strncmp(name, "node-", 5) == 0 ? id_parse(name + 5, '\0') : -1;
    }

    for (size_t i = 0; i < conf->node_names.count; i++) {
        const char *item = conf->node_names.items[i], *equals = strchr(item, '=');
        if (equals != NULL && strcmp(equals + 1, name) == 0) {
            return item_id(item);
        }
    }
    return -1;
}

int tls_node_names_check(const struct tls_conf *conf, struct sti_err *err)
{
    for (size_t i = 0; i < conf->node_names.count; i++) {
        const char *item = conf->node_names.items[i], *equals = strchr(item, '=');
        int32_t id = item_id(item);
        if (id == -1 || equals == NULL || !tls_name_valid(equals + 1, strlen(equals + 1))) {
            return sti_err_set(
                err, STI_E_CONFIG,
                "tls_node_names: \"%.100s\" is not ID=NAME, such as \"1=a.example.com\"", item);
        }
        if (node_of(conf, equals + 1) != id) {
            return sti_err_set(err, STI_E_CONFIG,
                               "tls_node_names: \"%.100s\" is listed for two nodes; if all nodes "
                               "share it, list it once, as *=NAME",
                               equals + 1);
        }
    }

    return STI_OK;
}

static bool name_read(gnutls_x509_crt_t certificate, char out[TLS_NAME_MAX + 1])
{
    char name[4 * TLS_NAME_MAX];
    size_t len = sizeof name, count = 0;

    int rc =
        gnutls_x509_crt_get_dn_by_oid(certificate, GNUTLS_OID_X520_COMMON_NAME, 0, 0, name, &len);
    if (rc == GNUTLS_E_REQUESTED_DATA_NOT_AVAILABLE) {
        unsigned index = 0;
        do {
            len = sizeof name;
            rc = gnutls_x509_crt_get_subject_alt_name(certificate, index++, name, &len, NULL);
        } while (rc >= 0 && rc != GNUTLS_SAN_DNSNAME);
    } else if (rc == 0) {
        /* The value follows RFC 4514: it is escaped text, or "#" and hex digits for other data. */
        rc = name[0] == '#' ? -1 : 0;

        for (size_t i = 0; i < len; i++) {
            if (name[i] == '\\' && i + 1 < len && name[++i] == '0') {
                rc = -1; /* an escaped zero byte */
            }
            name[count++] = name[i];
        }
        len = count;
    }

    if (rc < 0 || !tls_name_valid(name, len)) {
        return false;
    }

    memcpy(out, name, len);
    out[len] = '\0';
    return true;
}

/* Move the issuer of each certificate behind it. GnuTLS can sort too, but it does that again for
 * each suffix, which takes over 50 ms for a chain with crafted key identifiers.
 * @return the length of the sorted part; the other certificates are not needed */
static unsigned chain_sort(gnutls_x509_crt_t *chain, unsigned count)
{
    for (unsigned sorted = 1; sorted < count; sorted++) {
        unsigned i = sorted;
        while (i < count && gnutls_x509_crt_check_issuer(chain[sorted - 1], chain[i]) == 0) {
            i++;
        }

        if (i == count) {
            return sorted;
        }

        gnutls_x509_crt_t found = chain[i];
        chain[i] = chain[sorted];
        chain[sorted] = found;
    }
    return count;
}

/* Verify a sorted chain for one key purpose. @return 0, or bits of gnutls_certificate_status_t */
static unsigned verify(const struct tls_files *files, gnutls_x509_crt_t *chain, unsigned count,
                       const char *purpose)
{
    gnutls_x509_trust_list_t trusted;
    gnutls_typed_vdata_st data = {.type = GNUTLS_DT_KEY_PURPOSE_OID,
                                  .data = (unsigned char *)(uintptr_t)purpose};
    unsigned status = 0;

    gnutls_certificate_get_trust_list(files->credentials, &trusted);
    unsigned flags =
        GNUTLS_PROFILE_TO_VFLAGS(GNUTLS_PROFILE_MEDIUM) | GNUTLS_VERIFY_DO_NOT_ALLOW_UNSORTED_CHAIN;
    int rc =
        gnutls_x509_trust_list_verify_crt2(trusted, chain, count, &data, 1, flags, &status, NULL);
    return rc < 0 ? GNUTLS_CERT_INVALID : status;
}

static const char *status_text(unsigned status)
{
    static const struct {
        unsigned bits;
        const char *text;
    } reasons[] = {
        {GNUTLS_CERT_SIGNER_NOT_FOUND | GNUTLS_CERT_SIGNER_NOT_CA | GNUTLS_CERT_SIGNATURE_FAILURE,
         "is not signed by a CA in tls_ca"},
        {GNUTLS_CERT_EXPIRED, "has expired, or its CA has"},
        {GNUTLS_CERT_NOT_ACTIVATED, "is not valid yet"},
        {GNUTLS_CERT_INSECURE_ALGORITHM, "has a weak key or signature"},
        {GNUTLS_CERT_PURPOSE_MISMATCH, "lacks the extended key usage clientAuth"}};

    for (size_t i = 0; i < countof(reasons); i++) {
        if ((status & reasons[i].bits) != 0) {
            return reasons[i].text;
        }
    }

    return "is invalid";
}

const char *tls_identify(const struct tls_files *files, enum tls_port port,
                         gnutls_x509_crt_t *chain, unsigned count, struct tls_identity *out)
{
    *out = (struct tls_identity){.node = -1};
    count = chain_sort(chain, count);

    unsigned status = verify(files, chain, count, GNUTLS_KP_TLS_WWW_CLIENT);
    if (status != 0) {
        return status_text(status);
    }
    if (!name_read(chain[0], out->name)) {
        return TLS_BAD_NAME;
    }

    if (port != TLS_PORT_PEER) {
        tls_subject_read(chain[0], out->subject);
        return NULL;
    }

    if (verify(files, chain, count, GNUTLS_KP_TLS_WWW_SERVER) != 0) {
        return "is for clients only: it lacks the extended key usage serverAuth";
    }

    int32_t node = node_of(files->conf, out->name);
    if (node != -1) {
        out->node = node == ANY_NODE ? -1 : node;
        return NULL;
    }

    return files->conf->node_names.count > 0
               ? "has a name that is not in tls_node_names"
               : "names no node: its name must be node-ID, or be in tls_node_names";
}
