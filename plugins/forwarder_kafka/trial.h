/* trial.h -- asks streamit.serde whether the schema of another topic decodes a key or value.
 *
 * Only that tells a copy of such a topic from raw bytes that begin like its ID. A trial has one
 * record, and runs while its partition waits.
 */
#ifndef STREAMIT_FORWARDER_KAFKA_TRIAL_H
#define STREAMIT_FORWARDER_KAFKA_TRIAL_H

#include <pthread.h>
#include <stdatomic.h>

#include "reader.h"
#include "spans.h"
#include "streamit/serde.h"

struct fwd_trial;

/* All zero: there is no decoder. */
struct fwd_trials {
    const struct fwd_site *site;
    struct sti_binding serde;
    atomic_bool has_news; /* a trial has ended */
    pthread_mutex_t mu;
    pthread_cond_t ended;
    uint32_t running_count; /* under `mu` */
};

/* For the plugin's `start`. */
void fwd_trials_init(struct fwd_trials *trials, const struct fwd_site *site);
/* Wait for the trials that run. Call it after the last step. */
void fwd_trials_fini(struct fwd_trials *trials);

/* Get the result for a record, or begin its trial. Without a decoder, everything fits.
 * @param trial  the last one of this partition, or NULL; it may be replaced
 * @param epoch  of the record
 * @param fits   out: for the key and for the value
 * @return STI_OK; STI_E_WOULD_BLOCK; or why the trial has failed, which is repeated after a while */
[[nodiscard]] int fwd_trial_run(struct fwd_trials *trials, struct fwd_trial **trial,
                                const char *topic, const struct sti_record *record, int32_t epoch,
                                bool fits[2], struct sti_err *err);
/* NULL is allowed. The trial may still run. */
void fwd_trial_release(struct fwd_trial *trial);

#endif /* STREAMIT_FORWARDER_KAFKA_TRIAL_H */
