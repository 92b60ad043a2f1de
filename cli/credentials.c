/* credentials.c -- the global options for TLS and authentication. Each has an environment variable,
 * which is used if the option is not given. */
#include <stdlib.h>
#include <string.h>

#include "cli.h"

const char *cli_or_env(const char *option, const char *variable)
{
    const char *value = option != NULL ? option : getenv(variable);
    return value == NULL || value[0] == '\0' ? NULL : value;
}

/* Add the flag of an option without a value. */
static int flag_from_env(const char *variable, uint32_t flag, uint32_t *flags, struct sti_err *err)
{
    const char *value = cli_or_env(NULL, variable);
    if (value == NULL || strcmp(value, "0") == 0 || strcmp(value, "false") == 0) {
        return STI_OK;
    }
    if (strcmp(value, "1") != 0 && strcmp(value, "true") != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "$%s: expected 1, true, 0 or false",
                           variable);
    }
    *flags |= flag;
    return STI_OK;
}

bool cli_credentials_option(struct cli *cli, int option, const char *value)
{
    struct cli_credentials *given = cli->credentials;
    switch (option) {
    case CLI_OPT_TLS:
        given->flags |= STI_CLIENT_TLS;
        return true;
    case CLI_OPT_TLS_CA:
        given->flags |= STI_CLIENT_TLS; /* also if the value is empty */
        given->ca = value;
        return true;
    case CLI_OPT_TLS_CERTIFICATE:
        given->certificate = value;
        return true;
    case CLI_OPT_TLS_KEY:
        given->key = value;
        return true;
    default:
        return false;
    }
}

int cli_credentials_apply(const struct cli *cli, struct sti_client_config *config,
                          struct sti_err *err)
{
    const struct cli_credentials *given = cli->credentials;
    config->flags = given->flags;
    config->tls_ca = cli_or_env(given->ca, "STREAMIT_TLS_CA");
    config->tls_certificate = cli_or_env(given->certificate, "STREAMIT_TLS_CERTIFICATE");
    config->tls_key = cli_or_env(given->key, "STREAMIT_TLS_KEY");
    return flag_from_env("STREAMIT_TLS", STI_CLIENT_TLS, &config->flags, err);
}
