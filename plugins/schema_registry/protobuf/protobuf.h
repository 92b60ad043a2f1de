/* protobuf.h -- the parts of the format Protobuf that run in the node. */
#ifndef SCHEMA_REGISTRY_PROTOBUF_H
#define SCHEMA_REGISTRY_PROTOBUF_H

#include "../format.h"
#include "child.pb-c.h"

struct sr_pb_schema {
    struct sr_schema base;
    Sr__Pb__Reply *reply;
    /* Part of `reply`. Its messages are sorted by name, and their fields by number. */
    const Sr__Pb__Schema *model;
};

/* Run the child program once. This blocks for SR_BLOCK_MS_MAX at most, and leaves no process.
 * @param reply  returned; free it with free(). NULL after an error
 * @return STI_OK; STI_E_RESOURCE_EXHAUSTED: the request exceeds a limit of the child, or crashed it;
 * STI_E_UNAVAILABLE: the child cannot start, was killed, or timed out; STI_E_NO_MEMORY */
[[nodiscard]] int sr_pb_child_run(const uint8_t *request, size_t request_len, uint8_t **reply,
                                  size_t *reply_len, struct sti_err *err);

/* Make a schema from a reply of the child. The bytes are not trusted, since hostile input may have
 * taken over the child. The results are those of sr_format.parse. */
[[nodiscard]] int sr_pb_reply_read(const uint8_t *bytes, size_t len, struct sr_budget *budget,
                                   struct sr_schema **out, struct sti_err *err);

/* The slot sr_format.can_read. */
[[nodiscard]] int sr_pb_can_read(const struct sr_schema *reader, const struct sr_schema *writer,
                                 struct sr_budget *budget, struct sr_messages *messages,
                                 struct sti_err *err);

#endif
