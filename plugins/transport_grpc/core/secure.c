/* secure.c -- TLS by gRPC's core, with the files that lib/tls reads, checks and reloads. */
#include <grpc/grpc_security.h>
#include <string.h>

#include "transport.h"

static void config_make(void *arg, char *const texts[TLS_FILES])
{
    const grpc_ssl_pem_key_cert_pair pair = {texts[TLS_KEY], texts[TLS_CERTIFICATE]};
    grpc_ssl_server_certificate_config **config = arg;
    *config = grpc_ssl_server_certificate_config_create(texts[TLS_CA], &pair, 1);
}

/* Give gRPC the current certificate. It calls this before each handshake. */
static grpc_ssl_certificate_config_reload_status fetch(void *arg,
                                                       grpc_ssl_server_certificate_config **config)
{
    struct grpccore_transport *t = arg;

    *config = NULL;
    tls_texts(t->tls, &t->tls_version, config_make, config);
    if (*config == NULL) {
        return GRPC_SSL_CERTIFICATE_CONFIG_RELOAD_UNCHANGED;
    }
    return GRPC_SSL_CERTIFICATE_CONFIG_RELOAD_NEW;
}

grpc_server_credentials *grpccore_credentials(struct grpccore_transport *t)
{
    static const grpc_ssl_client_certificate_request_type requests[] = {
        [TLS_OFF] = GRPC_SSL_DONT_REQUEST_CLIENT_CERTIFICATE,
        [TLS_ACCEPT] = GRPC_SSL_REQUEST_CLIENT_CERTIFICATE_AND_VERIFY,
        [TLS_REQUIRE] = GRPC_SSL_REQUEST_AND_REQUIRE_CLIENT_CERTIFICATE_AND_VERIFY};

    if (t->tls == NULL) {
        return grpc_insecure_server_credentials_create();
    }

    return grpc_ssl_server_credentials_create_with_options(
        grpc_ssl_server_credentials_create_options_using_config_fetcher(
            requests[t->conf->tls.client_certificate], fetch, t));
}

static const grpc_auth_property *property(const grpc_auth_context *context, const char *name)
{
    grpc_auth_property_iterator all = grpc_auth_context_find_properties_by_name(context, name);
    return grpc_auth_property_iterator_next(&all);
}

bool grpccore_certificate_names(const struct grpccore_call *call, const char *peer,
                                struct tls_names *out)
{
    static const char why[] = "the certificate " TLS_BAD_NAME;

    out->name[0] = out->subject[0] = '\0';
    if (call->t->tls == NULL) {
        return true;
    }

    grpc_auth_context *context = grpc_call_auth_context(call->call);
    const grpc_auth_property *name = property(context, GRPC_X509_CN_PROPERTY_NAME);
    if (name == NULL || name->value_length == 0) {
        name = property(context, GRPC_PEER_DNS_PROPERTY_NAME);
    }

    if (name != NULL && tls_name_valid(name->value, name->value_length)) {
        memcpy(out->name, name->value, name->value_length);
        out->name[name->value_length] = '\0';
    }

    /* A client may come without a certificate. If it has one, that must give it a name. */
    const grpc_auth_property *pem = property(context, GRPC_X509_PEM_CERT_PROPERTY_NAME);
    bool ok = pem == NULL;
    if (pem != NULL && out->name[0] != '\0') {
        ok = tls_subject_of_pem(pem->value, pem->value_length, out->subject);
    }
    grpc_auth_context_release(context);

    if (!ok) {
        tls_refused(call->t->tls, peer, NULL, why);
        (void)grpc_call_cancel_with_status(call->call, GRPC_STATUS_UNAUTHENTICATED, why, NULL);
    }
    return ok;
}
