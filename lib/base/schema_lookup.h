/* schema_lookup.h -- finds the registry of a topic among the instances of streamit.schemas, and
 * asks it with the rights of a client. No function waits, and any thread may call them.
 */
#ifndef STREAMIT_LIB_BASE_SCHEMA_LOOKUP_H
#define STREAMIT_LIB_BASE_SCHEMA_LOOKUP_H

#include "streamit/request.h"
#include "streamit/schemas.h"

struct schema_lookup {
    const struct sti_host *host;
    const struct sti_request *request;
    const char *topic;
    const char *instance; /* NULL: the node has no such registry */
    bool is_own;          /* it is the node's own registry */
    bool is_operator;     /* the client gets the schemas of all topics from an outside registry */
};

/* Choose the validator of the topic, or else an outside registry: the node's own may be there only
 * by default. Without a topic, only the node's own counts. All arguments stay borrowed.
 * @return STI_OK, also without a registry; or an error of the broker's describe_topic */
[[nodiscard]] int schema_lookup_init(struct schema_lookup *lookup, const struct sti_host *host,
                                     const struct sti_request *request, const char *topic,
                                     struct sti_err *err);

/* Set the topic and the caller of a query, and run it.
 * @return as in streamit/schemas.h; STI_E_UNSUPPORTED without a registry */
[[nodiscard]] int schema_lookup_get(const struct schema_lookup *lookup,
                                    struct sti_schema_query *query, struct sti_err *err);
[[nodiscard]] int schema_lookup_browse(const struct schema_lookup *lookup,
                                       struct sti_subject_query *query, struct sti_err *err);

#endif /* STREAMIT_LIB_BASE_SCHEMA_LOOKUP_H */
