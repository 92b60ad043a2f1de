/* worker.h -- parses and compares schemas, away from the thread that serves requests.
 *
 * A request describes what it needs as a plan: a schema, the versions that it may be the same as,
 * and those that it must be compatible with. The plan holds all entries that it uses, so the state
 * may change while the worker runs. Afterwards the request makes its plan again. If that has the
 * same fingerprint, the outcome is valid for the current state.
 *
 * Parsed schemas stay in a cache. Its key is a hash of the text and of all that it references, so
 * no change of the state can make it stale.
 */
#ifndef SCHEMA_REGISTRY_WORKER_H
#define SCHEMA_REGISTRY_WORKER_H

#include <stdatomic.h>

#include "state.h"

#define SR_NO_NODE UINT32_MAX

/* An entry with its references resolved. */
struct sr_node {
    struct sr_entry *entry;
    uint32_t *targets; /* the node of each link */
    uint64_t digest;   /* of the entry and its targets; 0 while they are being added */
    bool is_broken;    /* a link leads nowhere, in a circle, or too far */
};

struct sr_target {
    uint32_t node;
    int32_t label; /* the caller's name for it: the number of a version, or an id */
};

struct sr_targets {
    struct sr_target *items;
    uint32_t count;
};

struct sr_plan {
    struct sr_state *state; /* only while nodes are added */
    uint64_t serial, fingerprint;
    struct sr_node *nodes;
    uint32_t node_count;

    uint32_t schema;        /* the node that the request is about */
    bool stored, normalize; /* how it is parsed: see struct sr_input */
    int level;              /* SR_BACKWARD, SR_FORWARD or both */
    bool is_lenient;
    struct sr_targets same_as, compatible_with;
};

/* What a plan has found. It starts zeroed. */
struct sr_outcome {
    uint64_t fingerprint;
    uint32_t cursor; /* the comparisons that are done */
    bool is_done;
    struct sti_err err; /* of the format; STI_E_INVALID_ARGUMENT also for bad references */

    char *text, *descriptor, *serialized; /* of the parsed schema */
    bool is_same;                         /* as this target; nothing else was checked then */
    int32_t same_label;
    struct sti_string messages; /* why it is incompatible; each ends with a newline */
    uint32_t message_count;
};

/* ---- plans. The thread that owns the state makes and frees them. */

/* @param serial  differs from that of each earlier plan, and is not 0 */
struct sr_plan *sr_plan_new(struct sr_state *state, uint64_t serial, struct sr_entry *schema,
                            bool stored, bool normalize, int level);
/* Let its comparisons follow compatibilityPolicy=LENIENT. */
void sr_plan_make_lenient(struct sr_plan *plan);
/* Add to plan->same_as or plan->compatible_with. The worker keeps that order. */
void sr_plan_add(struct sr_plan *plan, struct sr_targets *targets, struct sr_entry *entry,
                 int32_t label);
void sr_plan_free(struct sr_plan *plan);
void sr_outcome_clear(struct sr_outcome *outcome);

/* ---- the worker. One thread at a time. */

struct sr_worker {
    const struct sti_host *host;
    struct sr_hash_key key;
    struct sr_index cache;             /* by digest */
    struct sr_parsed *oldest, *newest; /* what no call and no other schema uses */
    _Atomic uint64_t bytes, bytes_max; /* of the cache; any thread */
    atomic_bool is_cancelled;          /* any thread */
    uint64_t call_bytes;               /* the budget of one call of a format; constant */
    uint64_t deadline_us;
    struct sti_metric *parses;
};

/* Continue a plan for a moment: until it is done, or until the end of the comparison during which
 * its time slice has ended. At `deadline_us` it fails with STI_E_TIMED_OUT. */
void sr_worker_run(struct sr_worker *worker, const struct sr_plan *plan, struct sr_outcome *outcome,
                   uint64_t deadline_us);
/* Empty the cache. */
void sr_worker_fini(struct sr_worker *worker);

#endif
