/* decoder.h -- decodes keys and values for consume: as integers, or with a schema registry. */
#ifndef STREAMIT_CLI_DECODER_H
#define STREAMIT_CLI_DECODER_H

#include "cli.h"
#include "registry/registry.h"

enum decode_as { DECODE_AUTO, DECODE_BYTES, DECODE_INTEGER };

/* All zero: nothing is decoded. */
struct cli_decoder {
    /* The options. */
    enum decode_as key_as, value_as;
    const char *url, *ca_file, *user, *password_file;

    /* Set by cli_decoder_open if there is a URL. */
    char *credentials;
    const struct registry_module *module;
    struct registry *registry;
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

/* Check the options, and load the module for a registry. No request is sent yet.
 * @return CLI_OK; CLI_USAGE or CLI_FAILED after printing an error */
int cli_decoder_open(const struct cli *cli, struct cli_decoder *decoder);
/* Also allowed if the decoder is not open. */
void cli_decoder_close(struct cli_decoder *decoder);
/* True if the options ask for any decoding. */
bool cli_decoder_is_active(const struct cli_decoder *decoder);
/* Decode the key or the value of a record. It may wait for the registry. @thread any */
void cli_decode(const struct cli_decoder *decoder, const struct sti_record *record, bool is_key,
                struct cli_decoded *out);

#endif /* STREAMIT_CLI_DECODER_H */
