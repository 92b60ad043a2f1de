/* decoder.h -- the options for a schema registry, and the decoding of keys and values. */
#ifndef STREAMIT_CLI_DECODER_H
#define STREAMIT_CLI_DECODER_H

#include "cli.h"
#include "registry/registry.h"

struct own_registry;

/* Codes of options, above those that a command has for itself. */
enum {
    CLI_OPT_REGISTRY = CLI_OPT_OWN + 100,
    CLI_OPT_REGISTRY_CA,
    CLI_OPT_REGISTRY_USER,
    CLI_OPT_REGISTRY_PASSWORD_FILE
};

/* clang-format off */
#define CLI_REGISTRY_OPTIONS(help)                                                                 \
    {"schema-registry", "URL", CLI_OPT_REGISTRY, help},                                            \
    {"registry-ca", "F", CLI_OPT_REGISTRY_CA,                                                      \
     "CA certificates for the registry (default: the system's; --tls-ca for the cluster's own)"},                                  \
    {"registry-user", "U", CLI_OPT_REGISTRY_USER, "user or API key for the registry"},             \
    {"registry-password-file", "F", CLI_OPT_REGISTRY_PASSWORD_FILE,                                \
     "file with the password for the registry (default: $STREAMIT_REGISTRY_PASSWORD, or a prompt)"}
/* clang-format on */

/* All zero: nothing is decoded. */
struct cli_decoder {
    /* The options. */
    enum serde_as key_as, value_as;
    const char *url, *ca_file, *user, *password_file;
    bool is_strict; /* trouble with the cluster's own registry is an error of the record too */

    /* Set by cli_decoder_open if there is a URL. */
    bool from_profile;
    char *credentials;
    const struct registry_module *module;
    struct registry *registry;

    /* Set instead if no option and no profile names a registry: the cluster may have one. */
    struct own_registry *own;

    json_t *warnings; /* NULL, or an object whose names have been printed */
};

/* Handle one of CLI_REGISTRY_OPTIONS. `value` stays borrowed. @return false for another option */
bool cli_decoder_option(struct cli_decoder *decoder, int option, const char *value);
/* Complete the options from the profile, check them, and load the module. No request is sent yet.
 * @return CLI_OK; CLI_USAGE or CLI_FAILED after printing an error */
int cli_decoder_open(struct cli *cli, struct cli_decoder *decoder);
/* Also allowed if the decoder is not open. */
void cli_decoder_close(struct cli_decoder *decoder);
/* Get the registry of the options, or else that of the cluster, which needs cli_connect.
 * @return STI_OK; STI_E_UNSUPPORTED: there is none; STI_E_CONFIG: the module is not installed; the
 * error of a call to the cluster @thread any */
[[nodiscard]] int cli_decoder_registry(const struct cli_decoder *decoder,
                                       const struct registry_module **module,
                                       struct registry **registry, struct sti_err *err);
/* Get a schema from that registry, as registry_module.find does. @thread any */
[[nodiscard]] int cli_decoder_find(const struct cli_decoder *decoder,
                                   const struct sti_schema_id *id, struct serde_schema **out,
                                   struct sti_err *err);
/* Make a reader for one thread, which ends with serde_reader_fini. It may wait for the registry. */
struct serde_reader cli_decoder_reader(struct cli_decoder *decoder);

#endif /* STREAMIT_CLI_DECODER_H */
