/* engine.h -- commits proposals in groups with one sync each, and applies them in order.
 *
 * propose puts a proposal into a ring, and posts the commit task to the strand. The task takes a
 * group of proposals, appends them as one frame, and syncs it. Then it applies and completes each
 * one. When the log has exceeded its limit, the task also stores a snapshot.
 *
 * On a full disk, the proposals of a group are retried singly, so that a small one can still use
 * the reserved space. After a failed sync, or a partial frame that cannot be removed, the engine is
 * broken: the group fails with STI_E_IO and an unknown outcome, and later proposals fail with
 * STI_E_UNAVAILABLE until a restart. A failed sync is never retried.
 *
 * The store belongs to the strand between open and close. `mu` protects the ring and the state, and
 * is never held during I/O or a callback. `self` is always the engine.
 */
#ifndef LOCALMETA_ENGINE_H
#define LOCALMETA_ENGINE_H

#include "streamit/metadata.h"

struct localmeta_engine;

/* The options of the instance. */
struct localmeta_conf {
    int64_t snapshot_log_bytes;
    int64_t snapshot_log_commands;
    int64_t log_reserve_bytes;
    int64_t proposals_max;
};

/* Allocate an engine and register its metrics. No file is opened. `host` must outlive it. */
struct localmeta_engine *localmeta_engine_new(const struct sti_host *host,
                                              const struct localmeta_conf *conf);
/* Free an engine that is not open. */
void localmeta_engine_free(void *self);

/* Restore the state machine from the folder, and start to accept proposals.
 * @return STI_E_PRECONDITION (it was opened before), or as localmeta_store_open */
[[nodiscard]] int localmeta_engine_open(void *self, const struct sti_metadata_fsm *fsm,
                                        void *fsm_ctx, struct sti_err *err);
/* Queue a proposal. Its `done` runs only after STI_OK.
 * @return STI_OK, STI_E_INVALID_ARGUMENT (empty command), STI_E_MESSAGE_TOO_LARGE,
 * STI_E_UNAVAILABLE (not open, or broken), STI_E_THROTTLED (proposals_max) */
[[nodiscard]] int localmeta_engine_propose(void *self, struct sti_proposal *proposal,
                                           struct sti_err *err);
/* True while the engine is open. `term` and `leader_id` may be NULL. */
bool localmeta_engine_is_leader(void *self, uint64_t *term, int32_t *leader_id);
/* Store a note. @return as metalog_note_write */
[[nodiscard]] int localmeta_engine_note_put(void *self, const char *name, const void *data,
                                            size_t len, struct sti_err *err);
/* Read a note. @return as metalog_note_read */
[[nodiscard]] int localmeta_engine_note_get(void *self, const char *name, void **data, size_t *len,
                                            struct sti_err *err);
/* Finish the queued proposals, and close. Waits for the strand: never call it on the executor. */
void localmeta_engine_close(void *self);

#endif /* LOCALMETA_ENGINE_H */
