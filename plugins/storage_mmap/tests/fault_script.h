/* fault_script.h -- a script of operations on one partition, and a model of its expected state.
 *
 * The script creates, appends, rolls, syncs, trims, truncates, resets, writes blobs, closes,
 * reopens and removes. The model records what was acknowledged and what is in progress; it can live
 * in shared memory that survives a kill. After a kill or an error, script_check verifies that
 * acknowledged data is intact, that an unfinished batch is whole or absent, that no temporary file
 * remains, and that appends work again.
 */
#ifndef FAULT_SCRIPT_H
#define FAULT_SCRIPT_H

#include "storage_fixture.h"

enum { MODEL_BATCHES = 512 };
enum model_exists { MODEL_NONE, MODEL_CREATING, MODEL_THERE, MODEL_REMOVING };

struct model_batch {
    int64_t base_offset, timestamp;
    uint32_t count, payload;
    int32_t epoch;
};

struct model {
    struct model_batch batches[MODEL_BATCHES];
    /* Batches below `acked` were acknowledged; those below `attempted` were started. */
    uint32_t acked, attempted;
    int64_t start, start_next; /* log start: acknowledged; in progress */
    int64_t start_before;      /* the old start, which a full disk may restore */
    int64_t cut;               /* offset of a truncation in progress, or -1 */
    bool reset;                /* a reset to the log's end is in progress */
    int32_t epoch;
    enum model_exists exists;
    int blob, blob_next; /* blob content: acknowledged; in progress; 0: none */
    char died_at[64];
};

/* The state of one run. */
struct script {
    struct fixture *fx;
    struct model *model;
    struct sti_storage_partition *part;
    bool faults;    /* calls may fail: check the error, reopen, and continue */
    bool disk_full; /* the injected error is a full disk */
    bool lasting;   /* the fault lasts until the partition has been closed */
    bool scrub;     /* wait for the scrub where there is data */
    unsigned failures;
};

enum { SCRIPT_JOURNAL = STI_FLUSH_COMMIT + 1, SCRIPT_POLICIES };
/* Before fixture_start: set a flush policy, or SCRIPT_JOURNAL for `commit` with the journal. */
void script_configure(struct fixture *fx, int32_t policy);
void script_reset(struct model *model);
/* Run the whole script. Without `faults` every call must succeed. */
void script_play(struct script *s);
/* Open the partition, compare it with the model, append to it, and close it cleanly. */
void script_check(struct script *s);
/* Open, append a little, and close. A test may kill the process during this recovery. */
void script_reopen(struct script *s);

#endif /* FAULT_SCRIPT_H */
