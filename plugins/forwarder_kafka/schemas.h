/* schemas.h -- gives a record the schema IDs of the centre, or lets it wait.
 *
 * streamit/schema_verdict.h decides, with the subjects in the site's topic _schemas. That topic is read
 * when the first record may need it. A certain ID is replaced, a probable one waits, and raw bytes stay.
 *
 * A producer may remember an ID that the site has lost with its disk. So the same rules apply to an ID
 * that only the centre's registry has, and its record waits.
 */
#ifndef STREAMIT_FORWARDER_KAFKA_SCHEMAS_H
#define STREAMIT_FORWARDER_KAFKA_SCHEMAS_H

#include "reader.h"
#include "registry.h"
#include "spans.h"
#include "streamit/schema_verdict.h"
#include "trial.h"

#define FWD_REGISTRY_SAME "same" /* instead of a URL: the IDs need no change */

enum { FWD_SCHEMAS_POLL_US = 20000 };

struct fwd_schemas {
    struct fwd_reader reader;
    struct fwd_registry registry;
    struct fwd_trials *trials;
    /* A *version* is the value of a record of _schemas. */
    json_t *by_id;   /* ID: {SUBJECT: version}; no subjects if it was deleted permanently */
    json_t *by_name; /* SUBJECT: {NUMBER: version} */
    /* The *outcome* of each call to the centre's registry, by "ID/SUBJECT", or "ID" for an ID that the
     * site does not know: {"answer"} as in registry.h, or after a failure {"error", "since", "retry"}. */
    json_t *centre;
    json_t *outcome; /* the one that the running call fills; or NULL */
    uint64_t change_count;
    uint64_t recheck_us; /* 0, or when the records that wait are checked again */
    bool awaits_guid;    /* a record waits a moment for the site's registry */
};

/* What one partition has found out. Set the names, and clear the rest. At its end, release `trial`. */
struct fwd_schema_use {
    const char *topic, *target;
    struct fwd_mark known_end; /* the schemas of the records before it are read */
    struct fwd_mark asked_end; /* the same, when the reader has `ticket` */
    uint64_t ticket;
    uint64_t known_us, asked_us; /* when those two ends had been reached */
    struct fwd_trial *trial;
    struct {
        uint64_t change_count;
        enum sti_schema_owner owner;
        struct sti_schema_id site_id, centre_id;
    } last[2];            /* the last ID that was replaced in a key, and in a value */
    struct sti_err error; /* why its next record waits; STI_OK also if that is only for a moment */
    struct sti_err cause; /* with an error: what the centre's registry has said, or no text */
};

void fwd_schemas_init(struct fwd_schemas *schemas, const struct fwd_site *site,
                      struct fwd_trials *trials, const struct fwd_registry_conf *conf);
void fwd_schemas_fini(struct fwd_schemas *schemas);
/* Forget what the centre has answered. After a break of the link, it may have lost its data. */
void fwd_schemas_forget(struct fwd_schemas *schemas);
/* Read, and call the registry. While `outcome` or `awaits_guid` is set, call it each FWD_SCHEMAS_POLL_US.
 * @return true if a record that has waited may go on */
bool fwd_schemas_poll(struct fwd_schemas *schemas, uint64_t now_us);

/* True if a record needs fwd_schemas_translate. */
static inline bool fwd_may_have_schema(const struct sti_record *record)
{
    return sti_schema_is_possible(record, true) || sti_schema_is_possible(record, false);
}

/* Point the key, value and headers of a record to copies with the centre's IDs, if they need that.
 * @param log_end  an offset of the partition, after the record, that was reached before this call
 * @param copies   returned, also if it must wait; the caller frees both
 * @return false if the record must wait */
bool fwd_schemas_translate(struct fwd_schemas *schemas, struct fwd_schema_use *use,
                           struct sti_record *record, struct fwd_mark log_end, void *copies[2]);

#endif /* STREAMIT_FORWARDER_KAFKA_SCHEMAS_H */
