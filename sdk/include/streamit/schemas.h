/* streamit/schemas.h -- interface "streamit.schemas": a schema registry, for other plugins of its
 * node.
 *
 * The caller polls, so it holds no reference to the instance while the registry is slow, and a
 * reload can replace the instance at any time.
 */
#ifndef STREAMIT_SCHEMAS_H
#define STREAMIT_SCHEMAS_H

#include "streamit/plugin.h"
#include "streamit/schema_id.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_SCHEMAS_ID    "streamit.schemas"
#define STI_SCHEMAS_MAJOR 1
#define STI_SCHEMAS_MINOR 1

/* An interface 1.0 without functions. A plugin provides it if it sends records to a cluster that
 * outlives this node's disk. The node's registry then starts at a random id. Since ABI 1.6. */
#define STI_SITE_ID "streamit.site"

/* Who asks. A registry that has the node's rights applies them as in its REST API. Frozen. */
struct sti_schema_caller {
    const char *principal, *peer, *listener; /* as in struct sti_gateway_access */
};

/* All pointers are borrowed until `get` returns, and only `guid` may be NULL. */
struct sti_schema_query {
    uint32_t struct_size;
    uint32_t id;
    /* For a registry without the node's rights: the id must be registered under a subject of this
     * topic; "": under any. */
    const char *topic;
    const char *client; /* for limits: the principal, or the address of an anonymous client */
    /* Receives the result, as JSON in ASCII that is borrowed during the call:
     *
     *     {"type": "AVRO", "schemas": [TEXT, ...]}     the schema, then all that it references
     *
     * For "PROTOBUF" each text is a FileDescriptorProto in Base64, if the registry can send one.
     * For "JSON" the list is [TEXT, {NAME: TEXT, ...}], with the name of each reference. If it is
     * empty, as before ABI 1.6, records are decoded, but not encoded. It must not call the
     * instance. */
    void (*visit)(void *arg, const char *json);
    void *arg;
    struct sti_schema_caller caller;
    const uint8_t *guid; /* 16 bytes that name the schema in place of `id`; or NULL */
    /* The schema was registered before this time of the host's monotonic clock, if at all. So one
     * sync of a registry serves all queries with that time. 0: now. */
    uint64_t since_us;
    /* The id is probably binary data. Fail with STI_E_NOT_FOUND rather than begin a download. */
    bool avoids_download;

    /* Since 1.1; see sti_schema_query_visit_subject. Optional. Before `visit`, it receives each
     * subject that has the schema, and the id there. No right is checked, so show none to the
     * client. It must not call the instance. */
    void (*visit_subject)(void *arg, const char *subject, uint32_t id);
};

/* For a registry: report a subject, if the query asks for them. */
static inline void sti_schema_query_visit_subject(const struct sti_schema_query *query,
                                                  const char *subject, uint32_t id)
{
    if (query->struct_size > offsetof(struct sti_schema_query, visit_subject) &&
        query->visit_subject != NULL) {
        query->visit_subject(query->arg, subject, id);
    }
}

/* The schema that a query names. */
static inline struct sti_schema_id sti_schema_query_id(const struct sti_schema_query *query)
{
    struct sti_schema_id id;

    memset(&id, 0, sizeof id);
    id.has_guid = query->guid != NULL;
    if (id.has_guid) {
        memcpy(id.guid, query->guid, STI_GUID_LEN);
    } else {
        id.number = query->id;
    }
    return id;
}

/* All pointers are borrowed until `browse` returns. Deleted versions are left out. */
struct sti_subject_query {
    uint32_t struct_size;
    int32_t version;     /* of `subject`; 0: the latest */
    const char *subject; /* NULL: list the subjects */
    const char *find;    /* for a list: a part of the name, in any case; or NULL */
    uint32_t rows_max;   /* of a list of subjects or versions */
    /* The result has all that was registered before this time of the host's monotonic clock. */
    uint64_t since_us;
    struct sti_schema_caller caller;
    /* Like that of struct sti_schema_query. A list has the latest version of each subject:
     *
     *     {"subjects": [[NAME, TYPE, VERSIONS, ID], ...], "more": BOOL}
     *     {"type", "version", "id", "guid", "schema", "compatibility", "references": [[NAME,
     *      SUBJECT, VERSION], ...], "versions": [[VERSION, ID], ...]}   the newest version first */
    void (*visit)(void *arg, const char *json);
    void *arg;
};

/* The ids of the latest versions of the subjects TOPIC-key and TOPIC-value; 0: none. Frozen. */
struct sti_topic_schemas {
    uint32_t key_id, value_id;
};

/* A schema to register. `add` copies everything. */
struct sti_schema_addition {
    uint32_t struct_size;
    uint32_t text_len;
    const char *text, *subject;
    const char *type; /* "AVRO", "JSON" or "PROTOBUF" */
    struct sti_schema_caller caller;
    /* Runs once, on any thread, perhaps inside `add`. It must not call the instance.
     * @param status  of the REST API; with 200, `id` is that of the schema
     * @param message  borrowed; "" with 200 */
    void (*done)(void *arg, int status, uint32_t id, const char *message);
    void *arg;
};

struct sti_schemas {
    struct sti_iface iface; /* id STI_SCHEMAS_ID */

    /* Return a schema, or begin to download it. It does not wait for the network. Any thread.
     * @return STI_OK: `visit` was called; STI_E_THROTTLED: there is no result yet, so call it again
     * within a second; any other error: the download has failed, and the message has no secret */
    int (*get)(void *self, const struct sti_schema_query *query, struct sti_err *err);

    /* Optional: list the subjects, or describe one. Otherwise like `get`.
     * @return as `get`; STI_E_NOT_FOUND, STI_E_PERMISSION_DENIED */
    int (*browse)(void *self, const struct sti_subject_query *query, struct sti_err *err);

    /* Optional: find the schemas of a topic. No right is checked. It is fast enough for every write,
     * because it may miss what was registered through another node in the second before `since_us`,
     * a time of the host's monotonic clock. @return as `get` */
    int (*find)(void *self, const char *topic, uint64_t since_us, struct sti_topic_schemas *out,
                struct sti_err *err);
    /* With `find`: register a schema, unless its subject has it, as the REST API does. Any thread. */
    void (*add)(void *self, const struct sti_schema_addition *addition);
};

/* The vtable of a binding of this interface. */
static inline const struct sti_schemas *sti_schemas_of(const struct sti_binding *binding)
{
    return (const struct sti_schemas *)(const void *)binding->vtable;
}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_SCHEMAS_H */
