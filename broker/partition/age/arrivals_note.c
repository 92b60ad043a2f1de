/* arrivals_note.c -- stores the arrival marks of all replicas, and the state of the clock.
 *
 * They are one note of the metadata plugin, written a few seconds after a change, and at shutdown.
 * So they cost no append a sync, and need nothing from the storage instance of a log.
 *
 * A node without the note is new, or has run a release that kept no marks. The records that it has
 * then count by their timestamps. It writes the note before it opens a log, so that a power failure
 * cannot make later records look like those.
 */
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/common/note.h"
#include "broker/partition/internal.h"

enum { DELAY_US = 5000000, RETRY_US = 60000000 };

static const char note_name[] = "arrivals";

/* What a visit of all partitions collects. */
struct visit {
    struct buffer rows; /* pointers to Arrivals */
    uint64_t late_bytes, most_bytes;
    char most_topic[64];
};

static void visit_partition(struct broker_partition *part, void *arg)
{
    struct visit *visit = arg;
    Streamit__Internal__Arrivals *row = broker_arrivals_export(part, false);

    if (row->n_ends > 0) {
        buffer_put(&visit->rows, &row, sizeof(void *));
    }
    if (row->n_ends == 0 || visit->rows.failed) {
        free(row);
    }

    pthread_mutex_lock(&part->mu);
    uint64_t late_bytes = part->arrivals.late_bytes;
    pthread_mutex_unlock(&part->mu);

    visit->late_bytes += late_bytes;
    if (late_bytes > visit->most_bytes) {
        visit->most_bytes = late_bytes;
        (void)snprintf(visit->most_topic, sizeof visit->most_topic, "%.63s", part->topic);
    }
}

static void late_report(struct broker *broker, const struct visit *visit)
{
    const struct sti_host *host = broker->host;
    char detail[256];

    (void)snprintf(detail, sizeof detail,
                   "%llu bytes of records have timestamps beyond their retention, and are kept "
                   "because they arrived later; most are in the topic %s",
                   (unsigned long long)visit->late_bytes, visit->most_topic);
    host->health(host->ctx, "late_records",
                 visit->late_bytes > 0 ? STI_HEALTH_ADVICE : STI_HEALTH_OK, detail);
}

/* Returns false after a failure, which it logs once. */
static bool note_write(struct broker *broker)
{
    struct broker_arrivals_note *state = &broker->partitions->arrivals;
    Streamit__Internal__ArrivalsNote note = STREAMIT__INTERNAL__ARRIVALS_NOTE__INIT;
    Streamit__Internal__Clock clock = STREAMIT__INTERNAL__CLOCK__INIT;
    int64_t times[BROKER_CLOCK_TIMES_MAX];
    struct visit visit = {.late_bytes = 0};
    struct sti_err err;
    size_t len = 0;

    (void)broker_clock_stamp(broker); /* the note needs a fresh reading */
    broker_table_visit(broker, visit_partition, &visit);
    late_report(broker, &visit);

    /* The marks that the visit has added are in this note. Another change that this hides is
     * written with the next one, and its loss only keeps records longer. */
    atomic_store(&state->unsaved, false);
    broker_clock_store(broker, &clock, times);

    note.clock = &clock;
    note.rows = (Streamit__Internal__Arrivals **)(void *)visit.rows.data;
    note.n_rows = visit.rows.len / sizeof(void *);
    uint8_t *data = visit.rows.failed ? NULL : catalog_pack(&note.base, &len);

    for (size_t i = 0; i < note.n_rows; i++) {
        free(note.rows[i]);
    }
    free(visit.rows.data);

    int rc = broker_note_save_and_free(broker, note_name, data, len, &err);
    if (rc != STI_OK && !state->failed) {
        sti_log(broker->host, STI_LOG_WARN, "arrivals_not_noted", err.msg,
                STI_F_STR("code", sti_status_name(rc)));
    }

    state->failed = rc != STI_OK;
    return rc == STI_OK;
}

void broker_arrivals_load(struct broker *broker)
{
    struct broker_arrivals_note *state = &broker->partitions->arrivals;
    struct sti_err err;
    int rc;

    state->loaded = broker_note_load(broker, note_name,
                                     &streamit__internal__arrivals_note__descriptor, &rc, &err);
    if (state->loaded == NULL) {
        sti_log(broker->host, STI_LOG_WARN, "arrivals_lost",
                "the stored arrival times cannot be read: the age of all records counts from now",
                STI_F_STR("code", sti_status_name(rc)));
    } else if (state->loaded->clock == NULL) {
        state->is_first = true;
        (void)note_write(broker);
    } else {
        broker_clock_restore(broker, state->loaded->clock);
        broker_note_sort(state->loaded->rows, state->loaded->n_rows);
    }
}

void broker_arrivals_restore(struct broker_partition *part)
{
    const struct broker_arrivals_note *state = &part->broker->partitions->arrivals;
    const Streamit__Internal__ArrivalsNote *note = state->loaded;

    if (note != NULL) {
        const Streamit__Internal__Arrivals *row =
            broker_note_find(note->rows, note->n_rows, part->topic_id, part->index);
        if (row != NULL) {
            broker_arrivals_import(part, row);
        }
        part->arrivals.predates_marks = state->is_first;
    }
}

void broker_arrivals_loaded(struct broker *broker)
{
    struct broker_arrivals_note *state = &broker->partitions->arrivals;

    streamit__internal__arrivals_note__free_unpacked(state->loaded, NULL);
    state->loaded = NULL;
    atomic_store(&state->enabled, true);

    if (state->failed) {
        broker_arrivals_schedule(broker);
    }
}

void broker_arrivals_schedule(struct broker *broker)
{
    struct broker_arrivals_note *state = &broker->partitions->arrivals;

    if (atomic_load(&state->enabled)) {
        atomic_store(&state->unsaved, true);
        broker_periodic_task_schedule(&state->periodic_task, sti_now_us(broker->host) + DELAY_US);
    }
}

uint64_t broker_arrivals_run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_arrivals_note *state = &broker->partitions->arrivals;

    if ((atomic_load(&state->unsaved) || state->failed) && !note_write(broker)) {
        return sti_now_us(broker->host) + RETRY_US;
    }
    return BROKER_NEVER;
}

void broker_arrivals_stop(struct broker *broker)
{
    struct broker_arrivals_note *state = &broker->partitions->arrivals;

    broker_periodic_task_stop(&state->periodic_task);
    if (atomic_exchange(&state->enabled, false)) {
        (void)note_write(broker);
    }
}
