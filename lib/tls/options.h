/* options.h -- the rows of the TLS options, the same in every plugin that listens.
 *
 * `owner` is the plugin's struct of options, with a member `struct tls_conf tls`.
 */
#ifndef STREAMIT_LIB_TLS_OPTIONS_H
#define STREAMIT_LIB_TLS_OPTIONS_H

#include "tls.h"

extern const char *const tls_modes[]; /* the words for enum tls_mode */

#define TLS_OPTION(owner, name, member, ...)                                                       \
    static const struct sti_option opt_##name = {.struct_size = sizeof(struct sti_option),         \
                                                 .key = #name,                                     \
                                                 .offset = offsetof(owner, tls.member),            \
                                                 __VA_ARGS__}

#define TLS_FILE_OPTION(owner, name, file, text)                                                   \
    TLS_OPTION(owner, name, paths[file], .type = STI_OPT_STRING, .max = 4095,                      \
               .flags = STI_OPT_RELOADABLE | STI_OPT_FILE, .help = (text))

#define TLS_OPTIONS(owner)                                                                         \
    TLS_OPTION(owner, tls, mode, .type = STI_OPT_ENUM, .def = "off", .choices = tls_modes,         \
               .help = "off: plain connections only. accept: TLS and plain connections, for a "    \
                       "rolling change. require: TLS only.");                                      \
    TLS_FILE_OPTION(owner, tls_certificate, TLS_CERTIFICATE,                                       \
                    "PEM file with the certificate of this node, followed by any intermediate "    \
                    "certificates. Reloaded when it changes.");                                    \
    TLS_FILE_OPTION(owner, tls_key, TLS_KEY,                                                       \
                    "PEM file with the unencrypted private key of tls_certificate. Reloaded when " \
                    "it changes.");                                                                \
    TLS_FILE_OPTION(owner, tls_ca, TLS_CA,                                                         \
                    "PEM file with the CA certificates that the other side's certificate is "      \
                    "verified against. Reloaded when it changes.")

#define TLS_OPTION_ROWS &opt_tls, &opt_tls_certificate, &opt_tls_key, &opt_tls_ca

/* For a port of clients. */
#define TLS_CLIENT_OPTIONS(owner)                                                                  \
    TLS_OPTIONS(owner);                                                                            \
    TLS_OPTION(                                                                                    \
        owner, tls_client_certificate, client_certificate, .type = STI_OPT_ENUM, .def = "off",     \
        .choices = tls_modes,                                                                      \
        .help = "Mutual TLS. off: clients are not asked for a certificate. accept: a certificate " \
                "is optional, but must be valid. require: TLS clients without one are refused.")

#define TLS_CLIENT_OPTION_ROWS TLS_OPTION_ROWS, &opt_tls_client_certificate

#endif /* STREAMIT_LIB_TLS_OPTIONS_H */
