/* api_versions.h -- the APIs that are served. */
#ifndef STREAMIT_KAFKA_API_VERSIONS_H
#define STREAMIT_KAFKA_API_VERSIONS_H

#include "../codec/messages.h"

struct kfk_request;

enum {
    KFK_API_PUBLIC = 1,   /* served before the client has authenticated */
    KFK_API_OVERLAPS = 2, /* may start while earlier requests with this flag are running */
    KFK_API_QUERY = 4 /* changes nothing, and no producer needs it: it may end with its client */
};

/* An API is served in all versions of its schema. */
struct kfk_served {
    const struct kfk_schema *schema;
    void (*handle)(struct kfk_request *request);
    unsigned flags;
};

extern const struct kfk_served kfk_served[];
extern const size_t kfk_served_count;

/* @return NULL if the API with this key is not served */
const struct kfk_served *kfk_served_find(int16_t key);

/* The handlers: kfk_handle_produce, kfk_handle_list_offsets, and so on. */
#define KFK_STRUCT(...)
#define KFK_API(title, api, ...) void kfk_handle_##api(struct kfk_request *request);
#include "../codec/tables/all.def"

#endif /* STREAMIT_KAFKA_API_VERSIONS_H */
