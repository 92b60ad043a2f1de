/* call.h -- makes an administrative call, and returns its response as JSON. */
#ifndef STREAMIT_CLI_CALL_H
#define STREAMIT_CLI_CALL_H

#include "cli.h"
#include "streamit/call.h"
#include "streamit/v1/streamit.pb-c.h"

/* Connect if necessary, and call a method of streamit.proto.
 * @param flags  STI_CALL_*
 * @return the response as from cli_message_json; NULL after printing the error */
json_t *cli_call(struct cli *cli, const char *method, const ProtobufCMessage *request,
                 uint32_t flags);
/* Like cli_call after cli_connect, for a caller that handles the error. @return as sti_admin_call */
[[nodiscard]] int cli_try_call(const struct cli *cli, const char *method,
                               const ProtobufCMessage *request, uint32_t flags, json_t **out,
                               struct sti_err *err);

/* Return a new object with every field of a message, under its name in the .proto file. An enum
 * becomes its name, and bytes become Base64. An absent message or member of a oneof is null. */
json_t *cli_message_json(const ProtobufCMessage *message);

#endif /* STREAMIT_CLI_CALL_H */
