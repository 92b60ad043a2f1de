/* trial.c -- see trial.h. A trial is freed by the later of its call and its partition. */
#include "trial.h"

#include <stdlib.h>

#include "streamit/alloc.h"

enum { RETRY_US = 1000000 };

struct fwd_trial {
    struct fwd_trials *trials;
    atomic_uint refs;
    atomic_bool is_done; /* the strand reads the results only after this */
    struct fwd_mark record;
    uint64_t retry_us;
    bool fits[2];

    struct sti_batch_builder *batch;
    struct sti_request request;
    struct sti_serde_decode call;
    char principal[FWD_PRINCIPAL_SIZE];
    char *topic;
};

void fwd_trials_init(struct fwd_trials *trials, const struct fwd_site *site)
{
    const struct sti_host *host = site->host;

    *trials = (struct fwd_trials){.site = site};
    if (host->bind(host->ctx, STI_SERDE_ID, NULL, STI_SERDE_MAJOR, STI_SERDE_MINOR, &trials->serde,
                   NULL) != STI_OK) {
        trials->serde.vtable = NULL;
        return;
    }

    pthread_mutex_init(&trials->mu, NULL);
    pthread_cond_init(&trials->ended, NULL);
}

void fwd_trials_fini(struct fwd_trials *trials)
{
    if (trials->serde.vtable == NULL) {
        return;
    }

    pthread_mutex_lock(&trials->mu);
    while (trials->running_count > 0) {
        pthread_cond_wait(&trials->ended, &trials->mu);
    }
    pthread_mutex_unlock(&trials->mu);

    pthread_cond_destroy(&trials->ended);
    pthread_mutex_destroy(&trials->mu);
    trials->serde.vtable = NULL;
}

void fwd_trial_release(struct fwd_trial *trial)
{
    if (trial != NULL && atomic_fetch_sub(&trial->refs, 1) == 1) {
        sti_batch_builder_free(trial->batch);
        free(trial->topic);
        free(trial);
    }
}

/* Only bytes that the decoder has found to be raw have neither a schema nor an error. */
static void on_row(struct sti_serde_decode *call, const struct sti_serde_row *row)
{
    struct fwd_trial *trial = call->user;

    trial->fits[0] = row->key.json != NULL || row->key.status != STI_OK;
    trial->fits[1] = row->value.json != NULL || row->value.status != STI_OK;
}

static void on_done(struct sti_serde_decode *call)
{
    struct fwd_trial *trial = call->user;
    struct fwd_trials *trials = trial->trials;

    trial->retry_us = sti_now_us(trials->site->host) + RETRY_US;
    trial->is_done = true;
    fwd_trial_release(trial);
    trials->has_news = true;
    trials->site->wake(trials->site->user);

    pthread_mutex_lock(&trials->mu);
    trials->running_count--;
    pthread_cond_broadcast(&trials->ended);
    pthread_mutex_unlock(&trials->mu);
}

static int call_begin(struct fwd_trial *trial, const struct sti_record *record, struct sti_err *err)
{
    const struct sti_binding *serde = &trial->trials->serde;
    struct sti_record first = *record;

    int rc = sti_batch_builder_new(&trial->batch, STI_CODEC_NONE, 0, err);
    if (rc != STI_OK) {
        return rc;
    }

    first.offset = first.timestamp = 0;
    sti_batch_builder_rewrite(trial->batch,
                              &(struct sti_batch_header){.producer_id = -1,
                                                         .producer_epoch = -1,
                                                         .base_sequence = -1,
                                                         .total_len = STI_BATCH_HEADER_LEN});
    rc = sti_batch_builder_keep(trial->batch, &first, err);
    if (rc == STI_OK) {
        rc = sti_batch_builder_finish(trial->batch, &trial->call.batches, &trial->call.batches_len,
                                      err);
    }
    return rc == STI_OK ? sti_serde_of(serde)->decode(serde->self, &trial->call, err) : rc;
}

static struct fwd_trial *trial_begin(struct fwd_trials *trials, const char *topic,
                                     const struct sti_record *record, int32_t epoch)
{
    struct fwd_trial *trial = sti_xcalloc(1, sizeof *trial);

    *trial = (struct fwd_trial){.trials = trials,
                                .refs = 2,
                                .record = {record->offset, epoch},
                                .fits = {true, true},
                                .topic = sti_xstrdup(topic)};
    trial->request = fwd_site_request(trials->site, trial->principal);
    trial->call = (struct sti_serde_decode){.struct_size = sizeof trial->call,
                                            .flags = STI_SERDE_PARTS,
                                            .request = &trial->request,
                                            .topic = trial->topic,
                                            .to = 1,
                                            .part_bytes_max = 1,
                                            .visit = on_row,
                                            .done = on_done,
                                            .user = trial};

    pthread_mutex_lock(&trials->mu);
    trials->running_count++;
    pthread_mutex_unlock(&trials->mu);

    struct sti_err err;
    if (call_begin(trial, record, &err) != STI_OK) {
        trial->call.status = err.code;
        trial->call.err = err;
        on_done(&trial->call);
    }
    return trial;
}

int fwd_trial_run(struct fwd_trials *trials, struct fwd_trial **trial, const char *topic,
                  const struct sti_record *record, int32_t epoch, bool fits[2], struct sti_err *err)
{
    const struct fwd_trial *last = *trial;

    fits[0] = fits[1] = true;
    if (trials->serde.vtable == NULL) {
        return STI_OK;
    }

    bool is_same =
        last != NULL && last->record.offset == record->offset && last->record.epoch == epoch;
    if (is_same && !last->is_done) {
        return STI_E_WOULD_BLOCK;
    }
    if (is_same && last->call.status == STI_OK) {
        memcpy(fits, last->fits, sizeof last->fits);
        return STI_OK;
    }

    int rc = STI_E_WOULD_BLOCK;
    if (is_same) {
        rc = sti_err_set(err, last->call.status, "cannot check it for a schema: %.200s",
                         last->call.err.msg);
    }
    if (!is_same || sti_now_us(trials->site->host) >= last->retry_us) {
        fwd_trial_release(*trial);
        *trial = trial_begin(trials, topic, record, epoch);
    }
    return rc;
}
