/* schemas.h -- gives a record the schema IDs of the centre, or lets it wait.
 *
 * A key or value has a schema if it begins with a zero byte and an ID that the site's topic _schemas
 * has. That topic is read when the first record may need it. Numbers can look like that too, and keys
 * are often numbers. So an ID that only subjects of values have does not count in a key.
 *
 * A producer may remember an ID that the site has lost with its disk. So the same rules apply to a small
 * ID that only the centre's registry has, and its record waits.
 */
#ifndef STREAMIT_FORWARDER_KAFKA_SCHEMAS_H
#define STREAMIT_FORWARDER_KAFKA_SCHEMAS_H

#include "reader.h"
#include "registry.h"
#include "spans.h"

#define FWD_REGISTRY_SAME "same" /* instead of a URL: the IDs need no change */

enum { FWD_SCHEMAS_POLL_US = 20000 };

struct fwd_schemas {
    struct fwd_reader reader;
    struct fwd_registry registry;
    /* A *version* is the value of a record of _schemas. */
    json_t *by_id;   /* ID: {SUBJECT: version}; no subjects if it was deleted permanently */
    json_t *by_name; /* SUBJECT: {NUMBER: version} */
    /* The *outcome* of each call to the centre's registry, by "ID/SUBJECT", or "ID" for an ID that the
     * site does not know: {"answer"} as in registry.h, or after a failure {"error", "since", "retry"}. */
    json_t *centre;
    json_t *outcome; /* the one that the running call fills; or NULL */
    uint64_t change_count;
    uint64_t recheck_us; /* 0, or when the records that wait are checked again */
};

/* What one partition has found out. Set the names, and clear the rest. */
struct fwd_schema_use {
    const char *topic, *target;
    struct fwd_mark known_end; /* the schemas of the records before it are read */
    struct fwd_mark asked_end; /* the same, when the reader has `ticket` */
    uint64_t ticket;
    struct {
        uint64_t change_count;
        uint32_t site_id, centre_id;
    } last[2];            /* of a key and of a value */
    struct sti_err error; /* why its next record waits; STI_OK also if that is only for a moment */
    struct sti_err cause; /* with an error: what the centre's registry has said, or no text */
};

void fwd_schemas_init(struct fwd_schemas *schemas, const struct fwd_site *site,
                      const struct fwd_registry_conf *conf);
void fwd_schemas_fini(struct fwd_schemas *schemas);
/* Forget what the centre has answered. After a break of the link, it may have lost its data. */
void fwd_schemas_forget(struct fwd_schemas *schemas);
/* Read, and call the registry. While `outcome` is set, call it each FWD_SCHEMAS_POLL_US.
 * @return true if a record that has waited may go on */
bool fwd_schemas_poll(struct fwd_schemas *schemas, uint64_t now_us);

/* True if a record needs fwd_schemas_translate. */
static inline bool fwd_may_have_schema(const struct sti_record *record)
{
    return (record->key_len > 4 && record->key[0] == 0) ||
           (record->value_len > 4 && record->value[0] == 0);
}

/* Point the key and value of a record to copies with the centre's IDs, if they need that.
 * @param log_end  an offset of the partition, after the record, that was reached before this call
 * @param copies   returned, also if it must wait; the caller frees both
 * @return false if the record must wait */
bool fwd_schemas_translate(struct fwd_schemas *schemas, struct fwd_schema_use *use,
                           struct sti_record *record, struct fwd_mark log_end, void *copies[2]);

#endif /* STREAMIT_FORWARDER_KAFKA_SCHEMAS_H */
