/* verify.c -- notices a topic that was created again between two fetches.
 *
 * librdkafka 2.0 has no topic ids. So each check fetches one record again, which was copied before
 * the previous check began, and compares its digest. It uses a client of its own, and the copy
 * continues meanwhile. All of this runs on the main thread.
 */
#include "mirror.h"

void verify_start(struct mirror *m, struct partition *part)
{
    struct topic *topic = part->topic;
    if (!part->running || part->first.offset >= 0 || part->verifying) {
        return;
    }

    if (part->check.offset < part->source_start) {
        part->check = part->newest;
    }
    if (part->check.offset < part->source_start) { /* the source has none of the copied records */
        return;
    }

    if (topic->verifier_handle == NULL) {
        topic->verifier_handle = must(rd_kafka_topic_new(m->source.verifier, topic->name, NULL));
    }
    part->next_check = part->newest;
    part->verifying = rd_kafka_consume_start_queue(topic->verifier_handle, part->index,
                                                   part->check.offset, m->source.samples) == 0;
}

void verify_stop(struct partition *part)
{
    if (part->verifying) {
        (void)rd_kafka_consume_stop(part->topic->verifier_handle, part->index);
        part->verifying = false;
    }
}

static void on_message(struct mirror *m, const rd_kafka_message_t *message)
{
    if (message->rkt == NULL) {
        return;
    }
    struct partition *part =
        partition_find(m, rd_kafka_topic_name(message->rkt), message->partition);
    if (part == NULL || !part->verifying) {
        return;
    }

    verify_stop(part);
    if (message->err == RD_KAFKA_RESP_ERR__PARTITION_EOF && part->topic->compacts) {
        part->check = part->next_check;
    }
    if (message->err != RD_KAFKA_RESP_ERR_NO_ERROR) { /* the next check tries again */
        return;
    }

    struct sti_record record;
    struct sti_err err;
    int rc = source_record(m, message, &record, &err);
    if (rc == STI_OK) {
        rc = sample_compare(part, &part->check, &record, &err);
        part->check = part->next_check;
    }
    topic_error(m, part->topic, rc, &err);
}

void verify_records(struct mirror *m, int64_t due_ms)
{
    (void)rd_kafka_poll(m->source.verifier, 0);

    for (int64_t now = now_ms(); now < due_ms; now = now_ms()) {
        state_unlock();
        rd_kafka_message_t *message =
            rd_kafka_consume_queue(m->source.samples, (int)(due_ms - now));
        state_lock();

        if (message != NULL) {
            on_message(m, message);
            rd_kafka_message_destroy(message);
        }
    }
}
