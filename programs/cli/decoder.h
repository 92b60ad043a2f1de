/* decoder.h -- the options for a schema registry, and the decoding of keys and values. */
#ifndef STREAMIT_CLI_DECODER_H
#define STREAMIT_CLI_DECODER_H

#include "cli.h"
#include "registry/registry.h"

struct own_registry;

enum decode_as { DECODE_AUTO, DECODE_BYTES, DECODE_INTEGER };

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
    enum decode_as key_as, value_as;
    const char *url, *ca_file, *user, *password_file;

    /* Set by cli_decoder_open if there is a URL. */
    bool from_profile;
    char *credentials;
    const struct registry_module *module;
    struct registry *registry;

    /* Set instead if no option and no profile names a registry: the cluster may have one. */
    struct own_registry *own;
};

/* A key or value as it is shown. */
struct cli_decoded {
    const uint8_t *data; /* the JSON, or else the bytes of the record */
    size_t len;
    bool is_json;
    int64_t schema_id;  /* of the JSON, or -1 */
    struct sti_err err; /* why decoding has failed; otherwise its code is STI_OK */
    struct buffer json; /* the caller frees its data */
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
int cli_decoder_registry(const struct cli_decoder *decoder, const struct registry_module **module,
                         struct registry **registry, struct sti_err *err);
/* False if cli_decode would certainly leave the key and the value of this record unchanged. */
bool cli_decoder_is_active(const struct cli_decoder *decoder, const struct sti_record *record);
/* Decode the key or the value of a record. It may wait for the registry. @thread any */
void cli_decode(const struct cli_decoder *decoder, const struct sti_record *record, bool is_key,
                struct cli_decoded *out);
/* Name the Protobuf message of a key or value that cli_decode has decoded with `schema_id`.
 * @return as registry_module.message_name */
char *cli_decoded_message(const struct cli_decoder *decoder, const struct sti_record *record,
                          bool is_key, uint32_t schema_id);

#endif /* STREAMIT_CLI_DECODER_H */
