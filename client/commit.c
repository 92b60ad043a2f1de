/* commit.c -- offset commits, which are sent one at a time and in order, and dead letters. */
#include "member.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

struct commit_entry {
    const char *topic; /* lives as long as the client */
    uint8_t topic_id[16];
    int32_t partition, epoch; /* `epoch` is of the record before `offset`; -1: not known */
    int64_t offset;
};

/* A commit that is queued or in progress. */
struct commit {
    struct commit *next;
    struct member *member;
    struct client_request req;
    char member_id[MEMBER_ID_SIZE];
    int32_t member_epoch;
    struct commit_transaction *transaction; /* of the thread that waits; NULL: none */
    bool automatic;
    bool waited, ended; /* `waited`: a thread waits for `ended`, and frees the commit */
    void (*done)(void *arg, const struct sti_err *err);
    void *arg;
    struct sti_err err;           /* the first error of a partition, or the error of the request */
    struct sti_err partition_err; /* the first error of a partition in the latest response */
    size_t count;
    size_t sent; /* partitions in the requests so far; each has at most CALL_PARTITIONS_MAX */
    struct commit_entry entries[];
};

/* ---- choosing the offsets; consumer->mu is held ---------------------------------------------- */

/* Allocate a commit for up to `count` partitions. Returns NULL if memory runs out. */

static struct commit *commit_new(struct member *m, size_t count)
{
    struct commit *commit = calloc(1, sizeof *commit + count * sizeof commit->entries[0]);
    if (commit != NULL) {
        commit->member = m;
        commit->member_epoch = m->epoch;
        memcpy(commit->member_id, m->id, sizeof commit->member_id);
    }
    return commit;
}

static void entry_add(struct commit *commit, struct reader *r, int64_t offset, int32_t epoch)
{
    struct commit_entry *entry = &commit->entries[commit->count++];

    *entry = (struct commit_entry){
        .topic = r->topic->name, .partition = r->partition, .epoch = epoch, .offset = offset};
    memcpy(entry->topic_id, r->topic_id, sizeof entry->topic_id);
    r->committed = offset;
    r->recommit = false;
    r->uncommitted = r->uncommitted && offset < r->next_offset;
}

/* After a failed commit, make the next commit include every partition. */
static void mark_recommit(const struct sti_consumer *c)
{
    for (size_t i = 0; i < c->count; i++) {
        c->readers[i]->recommit = true;
    }
}

/* Build an automatic commit of the processed offsets. Returns NULL if there are no new ones, or
 * memory runs out. */
static struct commit *commit_processed(struct member *m)
{
    const struct sti_consumer *c = m->consumer;
    struct commit *commit = m->id[0] == '\0' || m->lost.count > 0 ? NULL : commit_new(m, c->count);
    for (size_t i = 0; commit != NULL && i < c->count; i++) {
        struct reader *r = c->readers[i];
        if (r->done > r->committed || (r->recommit && r->done == r->committed)) {
            entry_add(commit, r, r->done, r->done_epoch);
        }
    }

    if (commit != NULL && commit->count == 0) {
        free(commit);
        commit = NULL;
    }

    if (commit != NULL) {
        commit->automatic = true;
    }
    return commit;
}

/* Add the current positions. Include those of queued commits, because these may fail. */
static void positions_add(struct commit *commit)
{
    struct member *m = commit->member;
    for (size_t i = 0; i < m->consumer->count; i++) {
        struct reader *r = m->consumer->readers[i];
        if (r->next_offset != r->committed || r->recommit || m->commit_count > 0) {
            entry_add(commit, r, r->next_offset, r->read_epoch);
        }
    }
}

/* Add the offsets that the application has given. */
static int offsets_add(struct commit *commit, const struct sti_assigned *offsets, size_t count,
                       struct sti_err *err)
{
    const struct member *m = commit->member;
    for (size_t i = 0; i < count; i++) {
        struct reader *r = consumer_find(m->consumer, offsets[i].topic, offsets[i].partition);
        if (r == NULL) {
            return sti_err_set(err, STI_E_FENCED, "group %s: %s-%d is not read by this member",
                               m->config.group, offsets[i].topic, offsets[i].partition);
        }
        if (offsets[i].offset < 0) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "group %s: %s-%d: no offset to commit",
                               m->config.group, offsets[i].topic, offsets[i].partition);
        }
        entry_add(commit, r, offsets[i].offset, (int32_t)(offsets[i].epoch - 1u));
    }

    return STI_OK;
}

/* ---- sending --------------------------------------------------------------------------------- */

/* Check the partitions of the response. A retriable error in one partition retries the whole
 * request. */
static int commit_parse(struct client_request *req)
{
    struct commit *commit = STI_CONTAINER_OF(req, struct commit, req);
    const Streamit__V1__CommitOffsetsResponse *m = req->response;
    int rc = STI_OK;

    sti_err_clear(&commit->partition_err);
    for (size_t i = 0; rc == STI_OK && i < m->n_partitions; i++) {
        const Streamit__V1__GroupPartition *entry = m->partitions[i];
        if (entry->error != NULL && entry->error->code != STREAMIT__V1__ERROR_CODE__OK) {
            client_failure_from_error(&req->failure, entry->error);
            uint32_t traits = req->failure.err.traits;
            sti_err_wrap(&req->failure.err, req->failure.err.code, "group %s: %s-%d",
                         commit->member->config.group, entry->topic, entry->partition);

            /* In a transaction, one refused partition cancels the others. */
            if (commit->partition_err.code == STI_OK ||
                commit->partition_err.code == STI_E_CANCELLED) {
                commit->partition_err = req->failure.err;
            }
            rc = (traits & STI_TRAIT_RETRIABLE) != 0 ? req->failure.err.code : STI_OK;
        }
    }

    return rc;
}

static void commit_done(struct client_request *req, const struct sti_err *err);

/* Convert partitions to messages, in one block that the caller frees. Returns NULL if memory runs
 * out. */
static Streamit__V1__GroupPartition **entries_pack(struct commit_entry *from, size_t count)
{
    static const uint8_t no_id[16];
    Streamit__V1__GroupPartition **entries = calloc(count, sizeof(void *) + sizeof **entries);
    for (size_t i = 0; entries != NULL && i < count; i++, from++) {
        Streamit__V1__GroupPartition *entry = (Streamit__V1__GroupPartition *)(entries + count) + i;
        streamit__v1__group_partition__init(entry);
        entry->topic = (char *)(uintptr_t)from->topic;
        entry->partition = from->partition;

        if (memcmp(from->topic_id, no_id, sizeof no_id) != 0) {
            entry->topic_id = (ProtobufCBinaryData){sizeof from->topic_id, from->topic_id};
        }

        if (from->offset >= 0) {
            entry->known_offset_case = STREAMIT__V1__GROUP_PARTITION__KNOWN_OFFSET_OFFSET;
            entry->offset = from->offset;
        }

        if (from->epoch >= 0) {
            entry->known_last_epoch_case =
                STREAMIT__V1__GROUP_PARTITION__KNOWN_LAST_EPOCH_LAST_EPOCH;
            entry->last_epoch = from->epoch;
        }
        entries[i] = entry;
    }

    return entries;
}

static void commit_send(struct commit *commit)
{
    struct sti_consumer *c = commit->member->consumer;
    Streamit__V1__CommitOffsetsRequest request = STREAMIT__V1__COMMIT_OFFSETS_REQUEST__INIT;

    request.n_partitions = MIN(commit->count - commit->sent, CALL_PARTITIONS_MAX);
    request.partitions = entries_pack(commit->entries + commit->sent, request.n_partitions);
    commit->sent += request.n_partitions;

    if (request.partitions == NULL) {
        struct sti_err err;
        sti_err_set(&err, STI_E_NO_MEMORY, "group %s: out of memory", commit->member->config.group);
        commit_done(&commit->req, &err);
        return;
    }

    request.group = (char *)(uintptr_t)commit->member->config.group;
    request.member_id = commit->member_id;
    request.member_epoch = commit->member_epoch;
    request.transaction = commit->transaction == NULL ? NULL : &commit->transaction->name;
    commit->req.method = CLIENT_COMMIT_OFFSETS;
    commit->req.message = &request.base;
    commit->req.idempotent = true;
    commit->req.due_us = client_due_us(c->config.timeout_ms);
    commit->req.coordinator = &commit->member->coordinator;
    commit->req.parse = commit_parse;
    commit->req.done = commit_done;
    client_request_start(c->client, &commit->req);
    free(request.partitions);
}

/* Return true if the poll must report this error of an automatic commit. The loss of a partition is
 * reported as a rebalance instead. */
static bool should_report(int code)
{
    return code != STI_E_FENCED && code != STI_E_UNKNOWN_MEMBER && code != STI_E_CANCELLED &&
           code != STI_E_UNKNOWN_TOPIC && code != STI_E_UNKNOWN_PARTITION;
}

static void commit_done(struct client_request *req, const struct sti_err *err)
{
    struct commit *commit = STI_CONTAINER_OF(req, struct commit, req);
    struct member *m = commit->member;
    struct sti_consumer *c = m->consumer;

    if (err != NULL) {
        commit->err = *err;
    } else if (commit->err.code == STI_OK) {
        commit->err = commit->partition_err;
    }

    /* A commit of many partitions takes several requests. */
    if (err == NULL && commit->sent < commit->count) {
        commit_send(commit);
        return;
    }

    bool failed = commit->err.code != STI_OK;
    if (commit->done != NULL) {
        commit->done(commit->arg, failed ? &commit->err : NULL);
    }

    pthread_mutex_lock(&c->mu);
    m->commits = commit->next;
    m->commit_count--;

    if (failed) {
        mark_recommit(c);

        /* An automatic commit has no caller, so the next poll reports its error. */
        if (commit->automatic && !m->ended && should_report(commit->err.code)) {
            m->failure = commit->err;
            c->member_update = true;
        }
    }

    struct commit *next = m->commits;
    commit->ended = true;

    if (!commit->waited) {
        free(commit);
    }

    pthread_cond_broadcast(&c->cond);
    pthread_mutex_unlock(&c->mu);

    if (next != NULL) { /* a queued commit keeps the member from being freed */
        commit_send(next);
    }
}

/* Queue a commit. Returns true if it is the first one, which the caller must send.
 * @locks consumer->mu held */
static bool commit_push(struct commit *commit)
{
    STI_ASSERT_LOCKED(&commit->member->consumer->mu);
    struct member *m = commit->member;
    bool first = m->commits == NULL;

    *(first ? &m->commits : &m->commits_last->next) = commit;
    m->commits_last = commit;
    m->commit_count++;
    return first;
}

void commit_timer_fire(struct client_timer *timer, bool cancelled)
{
    struct member *m = STI_CONTAINER_OF(timer, struct member, commit_timer);
    struct sti_consumer *c = m->consumer;
    (void)cancelled;

    pthread_mutex_lock(&c->mu);
    struct commit *commit = m->ended || m->commits != NULL ? NULL : commit_processed(m);
    bool first = commit != NULL && commit_push(commit);

    if (!m->ended) {
        c->pending++;
        client_timer_start(c->client, timer, client_due_us(m->config.commit_interval_ms));
    }
    pthread_mutex_unlock(&c->mu);

    if (first) {
        commit_send(commit);
    }

    pthread_mutex_lock(&c->mu);
    consumer_pending_end(c);
}

void commit_finish(struct member *m)
{
    struct sti_consumer *c = m->consumer;

    pthread_mutex_lock(&c->mu);
    struct commit *commit = m->config.commit_interval_ms == 0 ? NULL : commit_processed(m);
    bool first = commit != NULL && commit_push(commit);
    pthread_mutex_unlock(&c->mu);

    if (first) {
        commit_send(commit);
    }

    pthread_mutex_lock(&c->mu);
    while (m->commit_count > 0) {
        pthread_cond_wait(&c->cond, &c->mu);
    }
    pthread_mutex_unlock(&c->mu);
}

/* ---- the interface ------------------------------------------------------------------------- */

static int member_require(const struct sti_consumer *c, struct sti_err *err)
{
    return c->member != NULL
               ? STI_OK
               : sti_err_set(err, STI_E_PRECONDITION, "consumer: it has not subscribed as a group");
}

/* Build and queue a commit.
 * @param out    the commit; NULL if there is nothing to store
 * @param first  out: the caller must send it */
static int commit_begin(struct sti_consumer *c, const struct sti_assigned *offsets, size_t count,
                        const struct commit *given, struct commit **out, bool *first,
                        struct sti_err *err)
{
    struct member *m = c->member;
    int rc = STI_OK;

    *out = NULL;

    pthread_mutex_lock(&c->mu);
    if (m->id[0] == '\0' || m->lost.count > 0) {
        rc = sti_err_set(err, STI_E_UNKNOWN_MEMBER, "group %s: the consumer is no member now",
                         m->config.group);
    } else if (m->commit_count >= COMMITS_MAX) {
        rc = sti_err_set(err, STI_E_WOULD_BLOCK, "group %s: %u commits wait", m->config.group,
                         m->commit_count);
    } else if ((*out = commit_new(m, offsets == NULL ? c->count : count)) == NULL) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "group %s: out of memory", m->config.group);
    } else if (offsets == NULL) {
        positions_add(*out);
    } else {
        rc = offsets_add(*out, offsets, count, err);
    }

    if (rc != STI_OK) {
        mark_recommit(c);
    }

    if (*out != NULL && (rc != STI_OK || (*out)->count == 0)) {
        free(*out);
        *out = NULL;
    }

    if (*out != NULL) {
        (*out)->waited = given->waited;
        (*out)->transaction = given->transaction;
        (*out)->done = given->done;
        (*out)->arg = given->arg;
        *first = commit_push(*out);
    }
    pthread_mutex_unlock(&c->mu);
    return rc;
}

/* Commit and wait. `transaction` may be NULL. */
static int commit_run(struct sti_consumer *c, struct commit_transaction *transaction,
                      const struct sti_assigned *offsets, size_t count, struct sti_err *err)
{
    const struct commit given = {.waited = true, .transaction = transaction};
    struct commit *commit = NULL;
    bool first = false;

    int rc = member_require(c, err);
    if (rc == STI_OK && client_on_poll_thread(c->client)) {
        rc = sti_err_set(err, STI_E_WOULD_BLOCK, "not from a callback: the call would wait");
    }
    if (rc == STI_OK) {
        rc = commit_begin(c, offsets, count, &given, &commit, &first, err);
    }
    if (rc != STI_OK || commit == NULL) {
        return rc;
    }

    if (first) {
        commit_send(commit);
    }

    pthread_mutex_lock(&c->mu);
    while (!commit->ended) {
        pthread_cond_wait(&c->cond, &c->mu);
    }
    pthread_mutex_unlock(&c->mu);

    rc = commit->err.code;
    if (rc != STI_OK && err != NULL) {
        *err = commit->err;
    }

    if (transaction != NULL) {
        transaction->sent = true;
        transaction->in_doubt = commit->req.in_doubt;
    }

    free(commit);
    return rc;
}

int sti_consumer_commit(struct sti_consumer *c, const struct sti_assigned *offsets, size_t count,
                        struct sti_err *err)
{
    return commit_run(c, NULL, offsets, count, err);
}

int commit_in_transaction(struct sti_consumer *c, struct commit_transaction *transaction,
                          const struct sti_assigned *offsets, size_t count, struct sti_err *err)
{
    if (c->abandoned) {
        return sti_err_set(err, STI_E_MUST_ABORT,
                           "group %.120s: a partition was taken away after its records were read",
                           c->member->config.group);
    }

    /* A member that has not joined yet has nothing to commit. */
    return offsets == NULL && c->count == 0 ? STI_OK
                                            : commit_run(c, transaction, offsets, count, err);
}

int sti_consumer_commit_start(struct sti_consumer *c, const struct sti_assigned *offsets,
                              size_t count, void (*done)(void *arg, const struct sti_err *err),
                              void *arg, struct sti_err *err)
{
    const struct commit given = {.done = done, .arg = arg};
    struct commit *commit = NULL;
    bool first = false;

    int rc = member_require(c, err);
    if (rc == STI_OK) {
        rc = commit_begin(c, offsets, count, &given, &commit, &first, err);
    }

    if (first) {
        commit_send(commit);
    } else if (rc == STI_OK && commit == NULL && done != NULL) {
        done(arg, NULL); /* there is nothing to store */
    }
    return rc;
}

/* ---- committed offsets ----------------------------------------------------------------------- */

struct committed_request {
    struct client_request req;
    struct commit_entry *entries; /* they get their offsets and epochs */
    size_t count;
    bool lenient; /* a deleted partition is no error, and has no offset */
};

static int committed_parse(struct client_request *req)
{
    struct committed_request *op = STI_CONTAINER_OF(req, struct committed_request, req);
    const Streamit__V1__FetchOffsetsResponse *m = req->response;
    if (m->n_partitions != op->count) {
        return client_malformed(req);
    }

    int rc = STI_OK;
    for (size_t i = 0; rc == STI_OK && i < op->count; i++) {
        const Streamit__V1__GroupPartition *entry = m->partitions[i];
        rc = entry->error == NULL ? STI_OK : -(int)entry->error->code;
        op->entries[i].offset = rc != STI_OK || entry->known_offset_case == 0 ? -1 : entry->offset;
        op->entries[i].epoch = entry->known_last_epoch_case == 0 ? -1 : entry->last_epoch;

        if (op->lenient && (rc == STI_E_UNKNOWN_TOPIC || rc == STI_E_UNKNOWN_PARTITION)) {
            rc = STI_OK;
        } else if (rc != STI_OK) {
            client_failure_from_error(&req->failure, entry->error);
        }
    }

    return rc;
}

/* Fetch the committed offsets of 1 to CALL_PARTITIONS_MAX partitions. */
static int committed_fetch(struct sti_consumer *c, struct commit_entry *entries, size_t count,
                           bool lenient, struct sti_err *err)
{
    Streamit__V1__FetchOffsetsRequest request = STREAMIT__V1__FETCH_OFFSETS_REQUEST__INIT;
    struct committed_request op = {.req = {.method = CLIENT_FETCH_OFFSETS,
                                           .message = &request.base,
                                           .idempotent = true,
                                           .due_us = client_due_us(c->config.timeout_ms),
                                           .coordinator = &c->member->coordinator,
                                           .parse = committed_parse},
                                   .entries = entries,
                                   .count = count,
                                   .lenient = lenient};

    request.group = (char *)(uintptr_t)c->member->config.group;
    request.partitions = entries_pack(entries, count);
    request.n_partitions = count;
    int rc = request.partitions == NULL
                 ? sti_err_set(err, STI_E_NO_MEMORY, "group %s: out of memory", request.group)
                 : client_request_run(c->client, &op.req, err);
    free(request.partitions);
    return rc;
}

int sti_consumer_committed(struct sti_consumer *c, const char *topic, int32_t partition,
                           int64_t *offset, struct sti_err *err)
{
    struct commit_entry entry = {.topic = topic, .partition = partition, .epoch = -1, .offset = -1};
    int rc = member_require(c, err);
    if (rc == STI_OK) {
        rc = committed_fetch(c, &entry, 1, false, err);
    }

    *offset = entry.offset;
    return rc;
}

int commit_rewind(struct sti_consumer *c, struct sti_err *err)
{
    size_t count = c->count; /* only this thread adds and removes partitions */
    struct commit_entry *entries = calloc(count + 1, sizeof *entries);
    int rc = STI_OK;

    if (entries == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "consumer: out of memory");
    }

    for (size_t i = 0; i < count; i++) {
        const struct reader *r = c->readers[i];
        entries[i] = (struct commit_entry){
            .topic = r->topic->name, .partition = r->partition, .epoch = -1, .offset = -1};
    }

    for (size_t i = 0; rc == STI_OK && i < count; i += CALL_PARTITIONS_MAX) {
        rc = committed_fetch(c, entries + i, MIN(count - i, CALL_PARTITIONS_MAX), true, err);
    }

    if (rc == STI_OK) {
        pthread_mutex_lock(&c->mu);
        for (size_t i = 0; i < count; i++) {
            consumer_rewind(c->readers[i], entries[i].offset, entries[i].epoch);
        }

        c->abandoned = false;
        consumer_receive(c);
        consumer_route(c);
        pthread_mutex_unlock(&c->mu);
    }

    free(entries);
    return rc;
}

/* ---- dead letters ---------------------------------------------------------------------------- */

enum { DEAD_LETTER_HEADERS = 6 };

static void dead_letter_delivered(void *arg, const struct sti_delivery *delivery)
{
    struct member *m = arg;
    sti_err_clear(&m->dead_letter_err);
    if (delivery->status != STI_OK) {
        m->dead_letter_err = *delivery->err;
    }
}

void dead_letters_close(struct member *m)
{
    sti_producer_close(m->dead_letters, 0);
}

static int dead_letters_open(struct member *m, const char *topic, struct sti_producer_topic **out,
                             struct sti_err *err)
{
    struct sti_producer_config config;

    if (m->dead_letters == NULL) {
        sti_producer_config_init(&config); /* acks quorum, idempotent */
        config.delivery_timeout_ms = m->consumer->config.timeout_ms;
        config.on_delivery = dead_letter_delivered;
        config.arg = m;

        int rc = sti_producer_new(&m->dead_letters, m->consumer->client, &config, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    return sti_producer_topic_open(out, m->dead_letters, topic, err);
}

/* Return the record's headers, followed by the __streamit.errors headers, or NULL if memory runs
 * out.
 * @param texts  storage for the numbers in these headers */
static struct sti_record_header *dead_letter_headers(const struct member *m,
                                                     const struct sti_records *records,
                                                     const struct sti_record *record,
                                                     const char *message, char texts[3][24],
                                                     size_t *count)
{
    const char *const ours[DEAD_LETTER_HEADERS][2] = {
        {"__streamit.errors.topic", records->topic},
        {"__streamit.errors.partition", texts[0]},
        {"__streamit.errors.offset", texts[1]},
        {"__streamit.errors.timestamp", texts[2]},
        {"__streamit.errors.group", m->config.group},
        {"__streamit.errors.message", message == NULL ? "" : message}};
    struct sti_record_header *headers =
        calloc(record->header_count + (size_t)DEAD_LETTER_HEADERS, sizeof *headers);
    const uint8_t *pos = record->headers, *value;
    int64_t value_len;

    (void)snprintf(texts[0], 24, "%d", (int)records->partition);
    (void)snprintf(texts[1], 24, "%lld", (long long)record->offset);
    (void)snprintf(texts[2], 24, "%lld", (long long)record->timestamp);
    *count = 0;

    for (uint32_t i = 0; headers != NULL && i < record->header_count; i++) {
        struct sti_record_header *header = &headers[*count];
        if (sti_record_header_next(&pos, record->headers + record->headers_len, &header->name,
                                   &header->name_len, &value, &value_len) == STI_OK) {
            header->value = value;
            header->value_len = value_len < 0 ? 0 : (uint32_t)value_len;
            (*count)++;
        }
    }

    for (size_t i = 0; headers != NULL && i < DEAD_LETTER_HEADERS; i++) {
        headers[(*count)++] = (struct sti_record_header){.name = ours[i][0],
                                                         .name_len = (uint32_t)strlen(ours[i][0]),
                                                         .value = ours[i][1],
                                                         .value_len = (uint32_t)strlen(ours[i][1])};
    }

    return headers;
}

static int dead_letter_send(struct member *m, struct sti_producer_topic *to,
                            const struct sti_records *records, size_t index, const char *message,
                            struct sti_err *err)
{
    const struct sti_record *record = &records->records[index];
    char texts[3][24];
    size_t count;

    struct sti_record_header *headers =
        dead_letter_headers(m, records, record, message, texts, &count);
    if (headers == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "group %s: out of memory", m->config.group);
    }

    struct sti_producer_record letter = {.partition = STI_PARTITION_ANY,
                                         .key = record->key,
                                         .value = record->value,
                                         .key_len = record->key_len,
                                         .value_len = record->value_len,
                                         .timestamp_ms = STI_TIMESTAMP_NOW,
                                         .headers = headers,
                                         .header_count = count};
    int rc = sti_producer_send(to, &letter, err);
    free(headers);

    if (rc == STI_OK) {
        rc = sti_producer_flush(m->dead_letters, UINT32_MAX, err); /* until the delivery timeout */
    }

    if (rc == STI_OK && m->dead_letter_err.code != STI_OK) {
        rc = m->dead_letter_err.code;
        if (err != NULL) {
            *err = m->dead_letter_err;
        }
    }

    return rc;
}

int sti_consumer_dead_letter(struct sti_consumer *c, const char *topic,
                             const struct sti_records *records, size_t index, const char *message,
                             struct sti_err *err)
{
    struct sti_producer_topic *to;
    int rc = member_require(c, err);
    if (rc == STI_OK && index >= records->count) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "record %zu of %zu", index, records->count);
    }
    if (rc == STI_OK) {
        rc = dead_letters_open(c->member, topic, &to, err);
    }
    if (rc == STI_OK) {
        rc = dead_letter_send(c->member, to, records, index, message, err);
    }

    if (rc != STI_OK) {
        return rc;
    }

    struct sti_assigned behind = {.topic = records->topic,
                                  .partition = records->partition,
                                  .epoch = records->epoch,
                                  .offset = records->records[index].offset + 1,
                                  .timestamp_ms = -1};
    return sti_consumer_commit(c, &behind, 1, err);
}
