/* tls.c -- the credentials of all channels of a client: none, or TLS.
 *
 * gRPC does the handshakes, and reads the files again every second. It does not report a file that
 * it cannot use, so the files are checked here when the client is created.
 */
#include "internal.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include <grpc/support/log.h>
#include <openssl/err.h>
#include <openssl/pem.h>

#include "streamit/text.h"

enum { REFRESH_S = 1 };

static int file_refuse(const char *what, const char *path, const char *reason, struct sti_err *err)
{
    return sti_err_set(err, STI_E_INVALID_ARGUMENT, "TLS %s %.140s: %s", what, path, reason);
}

/* Open a regular file. Returns NULL and fills `err` on failure. */
static FILE *file_open(const char *what, const char *path, struct sti_err *err)
{
    struct stat st;
    bool special = stat(path, &st) == 0 && !S_ISREG(st.st_mode);

    FILE *file = special ? NULL : fopen(path, "re");
    if (file == NULL) {
        (void)file_refuse(what, path, special ? "not a regular file" : strerror(errno), err);
        return NULL;
    }

    /* OpenSSL skips the byte order mark of UTF-8 itself. */
    char start[3];
    size_t len = fread(start, 1, sizeof start, file);
    const char *refusal = sti_text_start(&(const char *){start}, &len);
    if (refusal != NULL || fseek(file, 0, SEEK_SET) != 0) {
        (void)file_refuse(what, path, refusal != NULL ? refusal : strerror(errno), err);
        (void)fclose(file);
        return NULL;
    }
    return file;
}

/* An empty passphrase keeps OpenSSL from prompting for one. */
static char no_passphrase[] = "";

/* Read the first certificate of a file; the caller frees it. Returns NULL on failure. */
static X509 *certificate_read(const char *what, const char *path, struct sti_err *err)
{
    FILE *file = file_open(what, path, err);
    if (file == NULL) {
        return NULL;
    }

    X509 *certificate = PEM_read_X509_AUX(file, NULL, NULL, no_passphrase);
    (void)fclose(file);

    if (certificate == NULL) {
        (void)file_refuse(what, path, "the file has no certificate in PEM format", err);
    }
    return certificate;
}

static int key_check(const char *path, const X509 *certificate, struct sti_err *err)
{
    FILE *file = file_open("key", path, err);
    if (file == NULL) {
        return STI_E_INVALID_ARGUMENT;
    }

    EVP_PKEY *key = PEM_read_PrivateKey(file, NULL, NULL, no_passphrase);
    (void)fclose(file);
    int rc = STI_OK;

    if (key == NULL) {
        rc = file_refuse("key", path, "the file has no unencrypted private key in PEM format", err);
    } else if (X509_check_private_key(certificate, key) != 1) {
        rc = file_refuse("key", path, "the key does not match the certificate", err);
    }

    EVP_PKEY_free(key);
    return rc;
}

static int files_check(const struct sti_client_config *config, struct sti_err *err)
{
    if ((config->tls_certificate == NULL) != (config->tls_key == NULL)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "TLS: a client certificate and its key must be given together");
    }

    if (config->tls_ca != NULL) {
        X509 *ca = certificate_read("CA", config->tls_ca, err);
        if (ca == NULL) {
            return STI_E_INVALID_ARGUMENT;
        }
        X509_free(ca);
    }

    if (config->tls_certificate == NULL) {
        return STI_OK;
    }

    X509 *own = certificate_read("certificate", config->tls_certificate, err);
    if (own == NULL) {
        return STI_E_INVALID_ARGUMENT;
    }

    int rc = X509_cmp_current_time(X509_get0_notAfter(own)) < 0
                 ? file_refuse("certificate", config->tls_certificate, "it has expired", err)
                 : key_check(config->tls_key, own, err);
    X509_free(own);
    return rc;
}

/* Let gRPC read the CA, the certificate and the key from their files. At least one file is set.
 * cmake/libraries.cmake finds out which form of this API the installed gRPC has. */
static void files_watch(grpc_tls_credentials_options *options,
                        const struct sti_client_config *config)
{
#ifdef GRPC_HAS_SPIFFE_ARGUMENT
    grpc_tls_certificate_provider *files = grpc_tls_certificate_provider_file_watcher_create(
        config->tls_key, config->tls_certificate, config->tls_ca, NULL, REFRESH_S);
#else
    grpc_tls_certificate_provider *files = grpc_tls_certificate_provider_file_watcher_create(
        config->tls_key, config->tls_certificate, config->tls_ca, REFRESH_S);
#endif
#ifdef GRPC_HAS_ROOT_PROVIDER
    if (config->tls_ca != NULL) {
        grpc_tls_credentials_options_set_root_certificate_provider(options, files);
    }
    if (config->tls_key != NULL) {
        grpc_tls_credentials_options_set_identity_certificate_provider(options, files);
    }
#else
    grpc_tls_credentials_options_set_certificate_provider(options, files);
    if (config->tls_ca != NULL) {
        grpc_tls_credentials_options_watch_root_certs(options);
    }
    if (config->tls_key != NULL) {
        grpc_tls_credentials_options_watch_identity_key_cert_pairs(options);
    }
#endif
    grpc_tls_certificate_provider_release(files);
}

static grpc_channel_credentials *credentials_create(const struct sti_client_config *config)
{
    grpc_tls_credentials_options *options = grpc_tls_credentials_options_create();
    if (config->tls_ca != NULL || config->tls_key != NULL) {
        files_watch(options, config);
    }

    grpc_tls_certificate_verifier *names = grpc_tls_certificate_verifier_host_name_create();
    grpc_tls_credentials_options_set_certificate_verifier(options, names);
    grpc_tls_certificate_verifier_release(names);

    /* The handshake verifies the host name, and no call names another host. */
    grpc_tls_credentials_options_set_check_call_host(options, 0);
    return grpc_tls_credentials_create(options); /* takes the options */
}

int client_tls_init(struct sti_client *client, const struct sti_client_config *config,
                    struct sti_err *err)
{
    bool has_files =
        config->tls_ca != NULL || config->tls_certificate != NULL || config->tls_key != NULL;
    client->tls = (config->flags & STI_CLIENT_TLS) != 0 || has_files;
    if (!client->tls) {
        client->credentials = grpc_insecure_credentials_create();
        return STI_OK;
    }

    /* Threads of gRPC can still use OpenSSL while the process exits. */
    (void)OPENSSL_init_crypto(OPENSSL_INIT_NO_ATEXIT, NULL);
    int rc = files_check(config, err);
    ERR_clear_error();

    if (rc != STI_OK) {
        return rc;
    }
#ifdef GRPC_HAS_LOG_FUNCTION
    if (getenv("GRPC_VERBOSITY") == NULL) { /* gRPC would log each handshake that fails */
        gpr_set_log_verbosity((gpr_log_severity)(GPR_LOG_SEVERITY_ERROR + 1));
    }
#endif
    client->credentials = credentials_create(config);
    if (client->credentials == NULL) {
        return sti_err_set(err, STI_E_INTERNAL, "TLS: gRPC cannot create the credentials");
    }
    return STI_OK;
}
