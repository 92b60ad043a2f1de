/* api_versions.h -- the APIs that are served. */
#ifndef STREAMIT_KAFKA_API_VERSIONS_H
#define STREAMIT_KAFKA_API_VERSIONS_H

#include "../codec/messages.h"

struct kafka_request;

enum {
    KAFKA_API_PUBLIC = 1,   /* served before the client has authenticated */
    KAFKA_API_OVERLAPS = 2, /* may start while earlier requests of this API are running */
    KAFKA_API_QUERY = 4 /* changes nothing, and no producer needs it: it may end with its client */
};

/* An API is served in all versions of its schema. */
struct kafka_served {
    const struct kafka_schema *schema;
    void (*handle)(struct kafka_request *request);
    unsigned flags;
};

extern const struct kafka_served kafka_served[];
extern const size_t kafka_served_count;

/* @return NULL if the API with this key is not served */
const struct kafka_served *kafka_served_find(int16_t key);

/* The handlers: kafka_handle_produce, kafka_handle_list_offsets, and so on. */
#define KAFKA_STRUCT(...)
#define KAFKA_API(title, api, ...) void kafka_handle_##api(struct kafka_request *request);
#include "../codec/tables/all.def"

#endif /* STREAMIT_KAFKA_API_VERSIONS_H */
