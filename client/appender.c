/* appender.c -- conditional appends, each in one Produce call.
 *
 * A producer id lets the server tell a retry from a conflict. Each batch gets new sequence numbers,
 * even if the previous one has failed. So the server never takes a new batch for the retry of an
 * older one.
 *
 * Copies often cross a narrow link, where an attempt that is given up has used the link in vain. So
 * an attempt with a copy may last for minutes. A silent leader is noticed by its replacement.
 */
#include "streamit/appender.h"

#include <stdlib.h>
#include <string.h>

#include "internal.h"
#include "lib/base/timespec.h"

enum { COPY_TRANSFER_US = 600000000, LEADER_CHECK_MS = 500 };

struct sti_appender {
    struct sti_client *client;
    struct client_topic *topic;
    uint8_t topic_id[16];
    int32_t partition;
    bool keeps_offsets;
    int64_t producer_id;
    int32_t producer_epoch, sequence;
    bool started; /* the result has not been taken */
    struct client_request request;
    int64_t expected_offset, offset_count, log_end;
    uint64_t check_us;  /* when leader_check looks the partition up next */
    pthread_mutex_t mu; /* protects the fields below; no other lock is taken under it */
    pthread_cond_t ended;
    bool has_result;
    struct sti_err result;
};

static int id_parse(struct client_request *req)
{
    const Streamit__V1__InitProducerResponse *response = req->response;
    struct sti_appender *appender = req->result;
    appender->producer_id = response->producer_id;
    appender->producer_epoch = response->producer_epoch;
    return STI_OK;
}

static int partition_find(struct sti_appender *appender, struct sti_err *err)
{
    struct client_topic *topic = appender->topic;
    uint64_t due_us = client_due_us(appender->client->config.timeout_ms);

    int rc = appender->partition < atomic_load(&topic->count)
                 ? client_topic_ensure(topic, due_us, err)
                 : client_topic_refresh(topic, due_us, err);
    if (rc == STI_OK &&
        (appender->partition < 0 || appender->partition >= atomic_load(&topic->count))) {
        return sti_err_set(err, STI_E_UNKNOWN_PARTITION, "topic %.200s has no partition %d",
                           topic->name, appender->partition);
    }

    client_topic_id(topic, appender->topic_id);
    return rc;
}

int sti_appender_new(struct sti_appender **out, struct sti_client *client, const char *topic,
                     int32_t partition, uint32_t flags, struct sti_err *err)
{
    *out = NULL;
    if ((flags & ~STI_APPENDER_KEEP_OFFSETS) != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "appender: unknown flags 0x%x", flags);
    }

    struct sti_appender *appender = calloc(1, sizeof *appender);
    if (appender == NULL) {
        return client_no_memory(err);
    }

    appender->topic = client_topic_get(client, topic);
    if (appender->topic == NULL) {
        free(appender);
        return client_no_memory(err);
    }

    appender->client = client;
    appender->partition = partition;
    appender->keeps_offsets = flags != 0;

    int rc = partition_find(appender, err);
    if (rc == STI_OK && !appender->keeps_offsets) {
        Streamit__V1__InitProducerRequest request = STREAMIT__V1__INIT_PRODUCER_REQUEST__INIT;
        struct client_request req = {.method = CLIENT_INIT_PRODUCER,
                                     .message = &request.base,
                                     .idempotent = true,
                                     .parse = id_parse,
                                     .result = appender};
        rc = client_request_run(client, &req, err);
    }

    if (rc != STI_OK) {
        free(appender);
        return rc;
    }

    pthread_mutex_init(&appender->mu, NULL);
    client_cond_init(&appender->ended);
    *out = appender;
    return STI_OK;
}

static int append_parse(struct client_request *req)
{
    struct sti_appender *appender = STI_CONTAINER_OF(req, struct sti_appender, request);
    const Streamit__V1__ProduceResponse *response = req->response;
    if (response->n_partitions != 1) {
        return client_malformed(req);
    }

    const Streamit__V1__ProduceResult *part = response->partitions[0];
    if (part->error != NULL && part->error->code != STREAMIT__V1__ERROR_CODE__OK &&
        part->error->code != STREAMIT__V1__ERROR_CODE__IDEMPOTENT_REPLAY) {
        bool conflicts =
            part->known_log_end_case == STREAMIT__V1__PRODUCE_RESULT__KNOWN_LOG_END_LOG_END;
        appender->log_end = conflicts ? part->log_end : -1;
        client_failure_from_error(&req->failure, part->error);
        req->failure.leader_epoch = part->leader_epoch;
        return req->failure.err.code;
    }

    if (part->base_offset != appender->expected_offset) {
        (void)sti_err_set(&req->failure.err, STI_E_UNSUPPORTED,
                          "%.80s-%d: the server has ignored the condition, and stored the batch at "
                          "offset %lld: upgrade it",
                          appender->topic->name, appender->partition, (long long)part->base_offset);
        req->failure.err.traits = STI_TRAIT_INDEFINITE;
        return STI_E_UNSUPPORTED;
    }

    appender->log_end = part->base_offset + appender->offset_count;
    return STI_OK;
}

static void append_done(struct client_request *req, const struct sti_err *err)
{
    struct sti_appender *appender = STI_CONTAINER_OF(req, struct sti_appender, request);

    /* Only the committed batch of another writer proves that no earlier attempt is stored. */
    bool has_lost = !appender->keeps_offsets && appender->log_end > appender->expected_offset;

    pthread_mutex_lock(&appender->mu);
    sti_err_clear(&appender->result);

    if (err != NULL) {
        appender->result = *err;
        appender->result.traits |= req->in_doubt && !has_lost ? STI_TRAIT_INDEFINITE : 0;
    }

    appender->has_result = true;
    pthread_cond_signal(&appender->ended);
    pthread_mutex_unlock(&appender->mu);
}

static void append_send(struct sti_appender *appender, const uint8_t *batch, size_t len)
{
    Streamit__V1__ProduceRequest request = STREAMIT__V1__PRODUCE_REQUEST__INIT;
    Streamit__V1__ProducePartition part = STREAMIT__V1__PRODUCE_PARTITION__INIT, *parts[] = {&part};

    part.topic = appender->topic->name;
    part.topic_id =
        (ProtobufCBinaryData){.len = sizeof appender->topic_id, .data = appender->topic_id};
    part.partition = appender->partition;
    part.known_expected_offset_case =
        STREAMIT__V1__PRODUCE_PARTITION__KNOWN_EXPECTED_OFFSET_EXPECTED_OFFSET;
    part.expected_offset = appender->expected_offset;
    part.keep_offsets = appender->keeps_offsets;
    part.sequence_gaps = true;
    part.batch = (ProtobufCBinaryData){.len = len, .data = (uint8_t *)(uintptr_t)batch};
    request.n_partitions = 1;
    request.partitions = parts;
    appender->request = (struct client_request){.method = CLIENT_PRODUCE,
                                                .message = &request.base,
                                                .idempotent = true,
                                                .topic = appender->topic,
                                                .partition = appender->partition,
                                                .parse = append_parse,
                                                .done = append_done};

    if (appender->keeps_offsets) {
        appender->request.transfer_us = COPY_TRANSFER_US;
        appender->check_us = client_due_us(LEADER_CHECK_MS);
    }
    client_request_start(appender->client, &appender->request);
}

/* While a copy is in flight, look its partition up. End the attempt if there is another leader. */
static void leader_check(struct sti_appender *appender)
{
    if (!appender->keeps_offsets || client_now_us() < appender->check_us) {
        return;
    }

    appender->check_us = client_due_us(LEADER_CHECK_MS);
    client_topic_refresh_start(appender->topic);
    client_call_expire_unless(appender->client, &appender->request.call,
                              client_topic_leader(appender->topic, appender->partition));
}

int sti_appender_start(struct sti_appender *appender, int64_t expected_offset, const uint8_t *batch,
                       size_t len, struct sti_err *err)
{
    struct sti_batch_header header;
    uint8_t *numbered = NULL;

    if (appender->started) {
        return sti_err_set(err, STI_E_IN_USE, "appender: wait for the previous append first");
    }
    if (sti_batch_header_decode(batch, len, &header, NULL) != STI_OK || header.total_len != len) {
        return sti_err_set(err, STI_E_CORRUPT_BATCH, "appender: expected exactly one record batch");
    }

    appender->offset_count = (int64_t)header.last_offset_delta + 1;
    if (!appender->keeps_offsets) {
        if ((numbered = malloc(len)) == NULL) {
            return client_no_memory(err);
        }
        memcpy(numbered, batch, len);
        sti_batch_number(numbered + STI_BATCH_PATCH_LEN, len, appender->producer_id,
                         appender->producer_epoch, appender->sequence);
        appender->sequence = (int32_t)((appender->sequence + appender->offset_count) & INT32_MAX);
    }

    appender->expected_offset = expected_offset;
    appender->log_end = -1;
    appender->started = true;
    append_send(appender, numbered != NULL ? numbered : batch, len);
    free(numbered);
    return STI_OK;
}

int sti_appender_wait(struct sti_appender *appender, int64_t *log_end, struct sti_err *err)
{
    *log_end = -1;
    if (!appender->started) {
        return sti_err_set(err, STI_E_NOT_FOUND, "appender: no append was started");
    }
    if (client_on_poll_thread(appender->client)) {
        return sti_err_set(err, STI_E_WOULD_BLOCK, "not from a callback: the call would wait");
    }

    while (sti_appender_poll(appender, LEADER_CHECK_MS) != STI_OK) {
        /* Each call checks the leader. */
    }

    pthread_mutex_lock(&appender->mu);
    appender->has_result = appender->started = false;
    pthread_mutex_unlock(&appender->mu);

    *log_end = appender->log_end;
    if (err != NULL && appender->result.code != STI_OK) {
        *err = appender->result;
    }
    return appender->result.code;
}

int sti_appender_poll(struct sti_appender *appender, uint32_t timeout_ms)
{
    if (!appender->started) {
        return STI_OK;
    }

    const struct timespec due = timespec_in_ms(CLOCK_MONOTONIC, timeout_ms);
    bool timed_out = timeout_ms == 0;

    pthread_mutex_lock(&appender->mu);
    while (!appender->has_result && !timed_out) {
        timed_out = pthread_cond_timedwait(&appender->ended, &appender->mu, &due) != 0;
    }
    int rc = appender->has_result ? STI_OK : STI_E_WOULD_BLOCK;
    pthread_mutex_unlock(&appender->mu);

    if (rc != STI_OK) {
        leader_check(appender);
    }
    return rc;
}

void sti_appender_free(struct sti_appender *appender)
{
    int64_t log_end;
    if (appender == NULL) {
        return;
    }

    if (appender->started) {
        client_request_cancel(appender->client, &appender->request);
        (void)sti_appender_wait(appender, &log_end, NULL);
    }

    pthread_mutex_destroy(&appender->mu);
    pthread_cond_destroy(&appender->ended);
    free(appender);
}
