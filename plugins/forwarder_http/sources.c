/* sources.c -- gives the partitions their turns, gathers their records, and commits.
 *
 * A source has one turn at a time, and a turn has one request in flight. That keeps the order. A
 * source without a slot leaves its next record in the log, and waits in a queue.
 */
#include "forwarder.h"

enum {
    READ_WAIT_US = 10000000,   /* for the first record of a turn, whose leader may be away */
    REBUILD_WAIT_US = 2000000, /* for the rest of a failed batch, which may be compacted away */
    FULL_PAUSE_US = 100000     /* if the gateway has no room for a dead letter */
};

/* ---- slots ---------------------------------------------------------------------------------- */

void hook_slot_clear(struct hook_slot *slot)
{
    hook_parcel_fini(&slot->parcel);
    sti_batch_builder_free(slot->encoded);
    slot->encoded = NULL;
    hook_secrets_unref(slot->secrets);
    slot->secrets = NULL;
}

static void enqueue(struct hook_source *source)
{
    if (!source->is_queued) {
        TAILQ_INSERT_TAIL(&hook_of(source)->queue, source, in_queue);
        source->is_queued = true;
    }
}

static void dequeue(struct hook_source *source)
{
    if (source->is_queued) {
        TAILQ_REMOVE(&hook_of(source)->queue, source, in_queue);
        source->is_queued = false;
    }
}

static struct hook_slot *free_slot_of(struct hook_forwarder *fwd)
{
    for (size_t i = 0; i < fwd->slot_count && !fwd->sink.is_draining; i++) {
        if (fwd->slots[i].stage == HOOK_FREE) {
            return &fwd->slots[i];
        }
    }
    return NULL;
}

static void turn_begin(struct hook_slot *slot, struct hook_source *source)
{
    struct hook_forwarder *fwd = slot->fwd;

    dequeue(source);
    hook_source_begins(source);
    source->slot = slot;
    if (fwd->sink.now_us >= fwd->renewed_us + HOOK_SECOND_US) {
        hook_secrets_renew(fwd);
    }

    slot->source = source;
    slot->secrets = hook_secrets_ref(fwd->secrets);
    slot->first = slot->last = slot->next = -1;
    slot->is_full = slot->is_cut = false;
    slot->due_us = fwd->sink.now_us + READ_WAIT_US;
    slot->decode_err.code = STI_OK;
    slot->warning_bit = 0;
    slot->response = (struct hook_response){0};
    slot->doublings = source->doublings;
    slot->committed_count = 0;
    slot->delivered_count = 0;
    slot->is_halted = slot->is_aborted = false;
    slot->stage = HOOK_GATHERING;
}

static void turn_end(struct hook_slot *slot)
{
    struct hook_source *source = slot->source;

    hook_slot_clear(slot);
    slot->source = NULL;
    slot->stage = HOOK_FREE;
    if (source != NULL) {
        source->slot = NULL;
    }
    if (source != NULL && source->part.is_paused) {
        enqueue(source);
    }
}

/* Give the free slots to the sources that have waited longest. */
static void turns_give(struct hook_forwarder *fwd)
{
    struct hook_source *source = TAILQ_FIRST(&fwd->queue);
    struct hook_slot *slot = free_slot_of(fwd);

    for (struct hook_source *next; source != NULL && slot != NULL; source = next) {
        next = TAILQ_NEXT(source, in_queue);
        if (!hook_source_is_due(source)) {
            continue;
        }

        /* If its records are gone, it would block the slot. It asks again with the next one. */
        if (fwd->sink.gateway->lag(source->part.handle) == 0) {
            dequeue(source);
        } else {
            turn_begin(slot, source);
            slot = free_slot_of(fwd);
        }
        sti_sink_resume(&source->part);
    }
}

/* ---- gathering ------------------------------------------------------------------------------ */

static void parcel_begin(struct hook_slot *slot, int64_t offset, int32_t leader_epoch)
{
    struct hook_forwarder *fwd = slot->fwd;
    struct hook_source *source = slot->source;
    const struct sti_sink_partition *part = &source->part;
    uint64_t wait_us = (uint64_t)fwd->conf->batch_wait_ms * 1000;

    if (offset > source->last_max) {
        source->last_max = -1;
        source->records_max = 0;
    }

    hook_parcel_init(&slot->parcel, fwd->conf, &slot->secrets->target,
                     (struct hook_origin){part->topic, part->topic_id, part->index, leader_epoch});
    slot->parcel.records_max = source->records_max;
    slot->first = slot->next = offset;
    slot->last = offset - 1;
    slot->leader_epoch = leader_epoch;

    wait_us = source->last_max >= 0 ? REBUILD_WAIT_US : wait_us;
    slot->due_us = fwd->sink.now_us + (fwd->conf->batch == HOOK_BATCH_NONE ? 0 : wait_us);
}

static bool record_take(struct hook_slot *slot, const struct sti_record *record,
                        int32_t leader_epoch)
{
    int64_t last_max = slot->source->last_max >= 0 ? slot->source->last_max : INT64_MAX;
    bool follows = leader_epoch == slot->leader_epoch && record->offset > slot->last &&
                   record->offset <= last_max && record->offset - slot->first < INT32_MAX;

    if (slot->is_full || !follows || !hook_parcel_has_room(&slot->parcel, record->value_len)) {
        return false;
    }

    if (hook_decode_is_needed(slot, record)) {
        if (!hook_decode_keep(slot, record)) {
            return false;
        }
    } else {
        slot->is_full = !hook_parcel_add(&slot->parcel, record, false);
        slot->next = slot->is_full ? record->offset : record->offset + 1;
    }

    slot->last = record->offset;
    slot->is_full |= record->offset == last_max;
    return true;
}

static bool dead_letter_take(struct hook_slot *slot, const struct sti_record *record)
{
    struct hook_forwarder *fwd = slot->fwd;
    struct hook_source *source = slot->source;
    struct sti_err err;

    int rc = hook_dead_letter_publish(source, record, (uint64_t)(slot - fwd->slots), &err);
    if (rc == STI_OK) {
        slot->first = slot->last = record->offset;
        slot->leader_epoch = source->refusal.leader_epoch;
        slot->stage = HOOK_STORING;
        return true;
    }

    if (rc == STI_E_WOULD_BLOCK) {
        source->retry_us = fwd->sink.now_us + FULL_PAUSE_US;
    } else {
        (void)sti_err_wrap(&err, rc, "no dead letter is stored");
        hook_source_stop(source, err.msg);
    }
    turn_end(slot);
    enqueue(source);
    return false;
}

static bool on_offered(struct sti_sink_partition *part, const struct sti_record *record,
                       int32_t leader_epoch)
{
    struct hook_source *source = (struct hook_source *)part;

    /* A step gives each free slot to the queue first, so this overtakes nobody. */
    if (source->slot == NULL) {
        struct hook_slot *unused = free_slot_of(hook_of(source));
        if (unused == NULL || !hook_source_is_due(source)) {
            enqueue(source);
            return false;
        }
        turn_begin(unused, source);
    }

    struct hook_slot *slot = source->slot;
    if (slot->stage != HOOK_GATHERING) {
        return false;
    }
    if (slot->first < 0 && source->refusal.offset == record->offset &&
        source->refusal.leader_epoch == leader_epoch) {
        return dead_letter_take(slot, record);
    }

    if (slot->first < 0) {
        parcel_begin(slot, record->offset, leader_epoch);
    }
    bool is_taken = record_take(slot, record, leader_epoch);
    slot->is_full |= !is_taken;
    return is_taken;
}

/* ---- results -------------------------------------------------------------------------------- */

static void deliveries_commit(struct hook_slot *slot)
{
    uint32_t delivered_count = slot->delivered_count;
    uint64_t record_count = 0, bytes = 0;
    const struct hook_request *request = NULL;

    while (slot->committed_count < delivered_count) {
        request = hook_parcel_at(&slot->parcel, slot->committed_count++);
        record_count += request->record_count;
        bytes += request->body_len;
    }

    if (request != NULL) {
        sti_sink_report_delivered(&slot->fwd->sink, record_count, bytes);
        sti_sink_commit(&slot->source->part, request->last, slot->leader_epoch);
        hook_source_delivered(slot->source);
    }
}

/* Commit the records of a turn before `next`, and let the others be offered again. */
static void turn_settle(struct hook_slot *slot, int64_t next)
{
    struct sti_sink_partition *part = &slot->source->part;

    if (next > slot->first) {
        sti_sink_commit(part, next - 1, slot->leader_epoch);
    }
    if (next > slot->last) {
        return;
    }

    if (next < part->deleted_end) {
        sti_sink_report_lost(part, next, (uint64_t)(MIN(part->deleted_end, slot->last + 1) - next));
    }
    part->sink->gateway->rewind(part->handle);
}

static void request_fail(struct hook_slot *slot, const struct hook_request *request)
{
    /* Some receivers respond to an old token or signature with 400. That is not the record's fault. */
    hook_secrets_renew(slot->fwd);
    if (slot->response.verdict == HOOK_REFUSED && slot->secrets != slot->fwd->secrets) {
        slot->response.verdict = HOOK_FAILED;
    }
    hook_source_failed(slot->source, request, &slot->response, slot->leader_epoch);
}

static void tombstones_report(const struct hook_slot *slot)
{
    struct hook_forwarder *fwd = slot->fwd;

    if (slot->parcel.has_met_tombstone && !fwd->has_met_tombstone) {
        fwd->has_met_tombstone = true;
        sti_log(
            fwd->sink.host, STI_LOG_WARN, "forwarder_tombstones_left_out",
            "a batch has no keys, so tombstones are left out: to send them, set batch = \"none\"",
            STI_F_STR("topic", slot->parcel.topic));
    }
}

static void turn_judge(struct hook_slot *slot)
{
    const struct hook_parcel *parcel = &slot->parcel;
    struct hook_source *source = slot->source;
    int64_t next = slot->next;

    deliveries_commit(slot);
    tombstones_report(slot);
    source->doublings = slot->doublings;
    if (slot->committed_count < hook_parcel_count(parcel)) {
        const struct hook_request *request = hook_parcel_at(parcel, slot->committed_count);
        next = request->first;
        if (slot->response.verdict != HOOK_DELIVERED) {
            request_fail(slot, request);
        }
    } else if (parcel->lacks_memory) {
        next = slot->first;
        hook_source_postpone(source, "out of memory");
    } else if (parcel->flaw[0] != '\0') {
        struct hook_refusal refusal = {.offset = next, .leader_epoch = slot->leader_epoch};
        memcpy(refusal.reason, parcel->flaw, sizeof refusal.reason);
        hook_source_refuse(source, &refusal);
    } else if (slot->decode_err.code != STI_OK) {
        hook_source_postpone(source, slot->decode_err.msg);
    } else {
        hook_source_clear(source); /* all records may have been left out */
    }

    turn_settle(slot, next);
    if (next < source->part.deleted_end) {
        hook_source_clear(source);
    }
}

static void on_published(struct sti_sink *sink, uint64_t tag, int status, const struct sti_err *err)
{
    struct hook_slot *slot = &((struct hook_forwarder *)sink)->slots[tag];
    struct hook_source *source = slot->source;

    if (source != NULL && status == STI_OK) {
        sti_sink_report_dead_letter(&source->part, slot->first, source->refusal.reason);
        source->dead_letter_count++;
        hook_source_clear(source);
        turn_settle(slot, slot->first + 1);
    } else if (source != NULL) {
        struct sti_err why = *err;
        (void)sti_err_wrap(&why, status, "no dead letter is stored");
        hook_source_stop(source, why.msg);
        turn_settle(slot, slot->first);
    }
    turn_end(slot);
}

/* ---- steps ---------------------------------------------------------------------------------- */

/* Pass the records of a slot to the decoder or to the sender. @return false if none is left */
static bool turn_pass(struct hook_slot *slot)
{
    if (hook_decode_continue(slot)) {
        return true;
    }

    sti_batch_builder_free(slot->encoded);
    slot->encoded = NULL;
    if (!hook_parcel_seal(&slot->parcel)) {
        hook_parcel_fini(&slot->parcel);
    }
    if (hook_parcel_count(&slot->parcel) == 0) {
        return false;
    }

    slot->stage = HOOK_SENDING;
    hook_sender_wake(slot->sender);
    return true;
}

/* True if a slot waits for no further record. A new batch does not wait while others need a slot. */
static bool is_gathered(struct hook_slot *slot, bool is_wanted)
{
    bool is_new_batch = slot->first >= 0 && slot->source->last_max < 0;

    return slot->is_full || (is_new_batch && is_wanted) || slot->fwd->sink.is_draining ||
           sti_sink_is_due(&slot->fwd->sink, slot->due_us);
}

static void slot_step(struct hook_slot *slot, bool is_wanted)
{
    enum hook_stage stage = slot->stage;

    if (stage == HOOK_SENDING && slot->source != NULL) {
        deliveries_commit(slot);
    }
    if (stage == HOOK_GATHERING ? !is_gathered(slot, is_wanted)
                                : stage != HOOK_DECODED && stage != HOOK_SENT) {
        return;
    }

    bool is_unsent_in_drain = slot->fwd->sink.is_draining && stage != HOOK_SENT;
    if (slot->source == NULL || slot->first < 0 || is_unsent_in_drain) {
        turn_end(slot);
    } else if (stage == HOOK_SENT || !turn_pass(slot)) {
        turn_judge(slot);
        turn_end(slot);
    }
}

static void on_step(struct sti_sink *sink)
{
    struct hook_forwarder *fwd = (struct hook_forwarder *)sink;
    bool is_wanted = !TAILQ_EMPTY(&fwd->queue) && free_slot_of(fwd) == NULL;

    for (size_t i = 0; i < fwd->slot_count; i++) {
        slot_step(&fwd->slots[i], is_wanted);
    }
    turns_give(fwd);
}

static bool on_drain(struct sti_sink *sink, bool is_late)
{
    struct hook_forwarder *fwd = (struct hook_forwarder *)sink;
    bool is_idle = true;
    (void)is_late;

    for (struct hook_slot *slot = fwd->slots; slot < fwd->slots + fwd->slot_count; slot++) {
        enum hook_stage stage = slot->stage;
        slot->is_halted = true;
        is_idle &= stage != HOOK_SENDING && stage != HOOK_SENT && stage != HOOK_STORING;
    }
    return is_idle;
}

/* ---- assignments ---------------------------------------------------------------------------- */

static void on_assigned(struct sti_sink_partition *part)
{
    struct hook_source *source = (struct hook_source *)part;
    source->last_max = source->refusal.offset = -1;
}

static void on_revoked(struct sti_sink_partition *part)
{
    struct hook_source *source = (struct hook_source *)part;
    struct hook_slot *slot = source->slot;

    dequeue(source);
    if (slot == NULL) {
        return;
    }

    slot->source = NULL;
    slot->is_halted = slot->is_aborted = true;
    if (slot->stage == HOOK_GATHERING) {
        turn_end(slot);
    }
    hook_sender_wake(slot->sender);
}

static void on_deleted(struct sti_sink_partition *part)
{
    struct hook_source *source = (struct hook_source *)part;

    /* A turn that has records decides this at its end. A retry may get none. */
    bool has_records = source->slot != NULL && source->slot->first >= 0;
    if (!has_records && source->last_max < part->deleted_end) {
        hook_source_clear(source);
    }
}

static void on_report(struct sti_sink *sink)
{
    hook_trouble_review((struct hook_forwarder *)sink);
    hook_decode_report((struct hook_forwarder *)sink);
}

const struct sti_sink_callbacks hook_callbacks = {.struct_size = sizeof hook_callbacks,
                                                  .partition_size = sizeof(struct hook_source),
                                                  .step = on_step,
                                                  .report = on_report,
                                                  .drain = on_drain,
                                                  .assigned = on_assigned,
                                                  .revoked = on_revoked,
                                                  .offered = on_offered,
                                                  .deleted = on_deleted,
                                                  .published = on_published};
