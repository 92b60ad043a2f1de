/* admin_remote.c -- administrative calls for tiered topics. Uploads go to the leaders; any node
 * lists, verifies and restores.
 */
#include "internal.h"
#include "streamit/remote.h"

#include <stdlib.h>
#include <string.h>

enum { UPLOAD_PARTITIONS_MAX = 256 }; /* in one request */

static bool is_error(const Streamit__V1__Error *error)
{
    return error != NULL && error->code != STREAMIT__V1__ERROR_CODE__OK;
}

/* ---- upload ---------------------------------------------------------------------------------- */

/* A leader commits its uploads only once a second, so a request has many of its partitions. The
 * first partition decides where the request goes, and whether it is retried. Other partitions that
 * have failed are in a later request. */
struct upload {
    struct client_request req;
    Streamit__V1__UploadRecordsRequest message;
    Streamit__V1__UploadRecordsPartition partitions[UPLOAD_PARTITIONS_MAX],
        *pointers[UPLOAD_PARTITIONS_MAX];
    int64_t *ends;
};

static int upload_parse(struct client_request *req)
{
    struct upload *upload = STI_CONTAINER_OF(req, struct upload, req);
    const Streamit__V1__ListOffsetsResponse *m = req->response;
    bool complete = m->n_partitions == upload->message.n_partitions;
    for (size_t i = 0; complete && i < m->n_partitions; i++) {
        if (!is_error(m->partitions[i]->error)) {
            upload->ends[upload->partitions[i].partition] = m->partitions[i]->offset;
        } else if (i == 0) {
            client_failure_from_error(&req->failure, m->partitions[i]->error);
        }
    }

    if (req->failure.err.code == STI_OK && upload->ends[req->partition] < 0) {
        (void)client_malformed(req);
    }
    return req->failure.err.code;
}

/* Put the partition of the request into its message, and later ones that have the same leader. */
static void upload_fill(struct upload *upload, int32_t count)
{
    const struct client_request *req = &upload->req;
    const struct client_conn *leader = client_topic_leader(req->topic, req->partition);
    size_t n = 0;
    for (int32_t p = req->partition; p < count && n < UPLOAD_PARTITIONS_MAX; p++) {
        if (n == 0 || (upload->ends[p] < 0 && client_topic_leader(req->topic, p) == leader)) {
            streamit__v1__upload_records_partition__init(&upload->partitions[n]);
            upload->partitions[n].topic = req->topic->name;
            upload->partitions[n].partition = p;
            upload->pointers[n] = &upload->partitions[n];
            n++;
        }
    }

    streamit__v1__upload_records_request__init(&upload->message);
    upload->message.partitions = upload->pointers;
    upload->message.n_partitions = n;
}

int sti_admin_upload_records(struct sti_client *client, const char *topic, int64_t *remote_ends,
                             int32_t count, struct sti_err *err)
{
    struct upload upload = {.ends = remote_ends};
    struct client_topic *known = client_topic_get(client, topic);
    if (known == NULL) {
        return client_no_memory(err);
    }

    int rc = client_topic_ensure(known, client_due_us(client->config.timeout_ms), err);
    for (int32_t p = 0; rc == STI_OK && p < count; p++) {
        if (remote_ends[p] >= 0) {
            continue;
        }

        uint64_t due_us = client_due_us(client->config.timeout_ms);
        upload.req = (struct client_request){.method = CLIENT_UPLOAD_RECORDS,
                                             .message = &upload.message.base,
                                             .idempotent = true,
                                             .due_us = due_us,
                                             .store_due_us = due_us + CLIENT_DEADLINE_SLACK_US,
                                             .topic = known,
                                             .partition = p,
                                             .parse = upload_parse};
        upload_fill(&upload, count);
        rc = client_request_run(client, &upload.req, err);
    }

    return rc;
}

/* ---- list, verify, restore ------------------------------------------------------------------- */

/* The partitions follow the topics. */
struct remote_block {
    struct sti_admin_remote result; /* first */
    struct sti_admin_remote_topic topics[];
};

static void id_copy(uint8_t to[16], const ProtobufCBinaryData *from)
{
    if (from->len == 16) {
        memcpy(to, from->data, 16);
    }
}

static const char *remote_use_name(Streamit__V1__RemoteUse use)
{
    if (use == STREAMIT__V1__REMOTE_USE__REMOTE_IN_USE) {
        return "in_use";
    }
    if (use == STREAMIT__V1__REMOTE_USE__REMOTE_DELETING) {
        return "deleting";
    }
    return "unknown";
}

static struct sti_admin_remote_topic topic_of(const Streamit__V1__RemoteTopic *from)
{
    struct sti_admin_remote_topic topic = {.name = from->name,
                                           .state = remote_use_name(from->use),
                                           .bytes = from->bytes,
                                           .uploaded_ms = from->uploaded_ms,
                                           .partition_count = from->partition_count,
                                           .setting_count = (uint32_t)from->n_settings,
                                           .settings = (const char *const *)from->settings};

    id_copy(topic.id, &from->log_id);
    return topic;
}

static struct sti_admin_remote_partition partition_of(const Streamit__V1__RemotePartition *from)
{
    bool failed = is_error(from->error);

    return (struct sti_admin_remote_partition){.partition = from->partition,
                                               .status = failed ? -(int)from->error->code : STI_OK,
                                               .status_message =
                                                   failed ? from->error->message : NULL,
                                               .log_start = from->log_start,
                                               .remote_end = from->remote_end,
                                               .objects = from->objects,
                                               .bytes = from->bytes};
}

static int by_number(const void *a, const void *b)
{
    const struct sti_admin_remote_partition *x = a, *y = b;
    return (x->partition > y->partition) - (x->partition < y->partition);
}

static int remote_parse(struct client_request *req)
{
    const Streamit__V1__RemoteResponse *m = req->response;
    if (req->method == CLIENT_RESTORE_TOPIC && m->n_topics != 1) {
        return client_malformed(req);
    }

    struct sti_admin_remote_partition *partitions;
    struct remote_block *block =
        client_result_new(req, sizeof *block + m->n_topics * sizeof *block->topics +
                                   m->n_partitions * sizeof *partitions);
    if (block == NULL) {
        return STI_E_NO_MEMORY;
    }

    partitions = (struct sti_admin_remote_partition *)(void *)(block->topics + m->n_topics);
    for (size_t i = 0; i < m->n_topics; i++) {
        block->topics[i] = topic_of(m->topics[i]);
    }

    for (size_t i = 0; i < m->n_partitions; i++) {
        partitions[i] = partition_of(m->partitions[i]);
    }

    qsort(partitions, m->n_partitions, sizeof *partitions, by_number);
    block->result = (struct sti_admin_remote){.topic_count = m->n_topics,
                                              .partition_count = m->n_partitions,
                                              .topics = block->topics,
                                              .partitions = partitions};
    id_copy(block->result.topic_id, &m->topic_id);
    return STI_OK;
}

static int remote_run(struct sti_client *client, enum client_method method,
                      const ProtobufCMessage *message, bool idempotent, uint32_t timeout_ms,
                      struct sti_admin_remote **out, struct sti_err *err)
{
    uint64_t store_due_us = timeout_ms == 0 ? UINT64_MAX : client_due_us(timeout_ms);
    uint64_t due_us = client_due_us(client->config.timeout_ms);
    struct client_request req = {.method = method,
                                 .message = message,
                                 .idempotent = idempotent,
                                 .due_us = due_us < store_due_us ? due_us : store_due_us,
                                 .store_due_us = store_due_us,
                                 .parse = remote_parse};
    int rc = client_request_run(client, &req, err);

    *out = req.result;
    return rc;
}

int sti_admin_list_remote(struct sti_client *client, const char *topic, uint32_t timeout_ms,
                          struct sti_admin_remote **out, struct sti_err *err)
{
    Streamit__V1__ListRemoteRequest request = STREAMIT__V1__LIST_REMOTE_REQUEST__INIT;
    request.topic = (char *)(uintptr_t)topic;
    return remote_run(client, CLIENT_LIST_REMOTE, &request.base, true, timeout_ms, out, err);
}

int sti_admin_verify_remote(struct sti_client *client, const char *topic, int32_t partition,
                            bool records, uint32_t timeout_ms, struct sti_admin_remote **out,
                            struct sti_err *err)
{
    Streamit__V1__VerifyRemoteRequest request = STREAMIT__V1__VERIFY_REMOTE_REQUEST__INIT;

    request.topic = (char *)(uintptr_t)topic;
    request.known_partition_case = STREAMIT__V1__VERIFY_REMOTE_REQUEST__KNOWN_PARTITION_PARTITION;
    request.partition = partition;
    request.records = records;
    return remote_run(client, CLIENT_VERIFY_REMOTE, &request.base, true, timeout_ms, out, err);
}

int sti_admin_restore_topic(struct sti_client *client, const struct sti_admin_restore *restore,
                            uint32_t timeout_ms, struct sti_admin_remote **out, struct sti_err *err)
{
    Streamit__V1__RestoreTopicRequest request = STREAMIT__V1__RESTORE_TOPIC_REQUEST__INIT;

    request.name = (char *)(uintptr_t)restore->name;
    request.new_name = (char *)(uintptr_t)restore->new_name;
    request.log_id = (ProtobufCBinaryData){sizeof restore->id, (uint8_t *)(uintptr_t)restore->id};
    request.replication = restore->replication;
    request.take_over = (restore->flags & STI_RESTORE_TAKE_OVER) != 0;
    request.dry_run = (restore->flags & STI_RESTORE_DRY_RUN) != 0;
    return remote_run(client, CLIENT_RESTORE_TOPIC, &request.base, request.dry_run, timeout_ms, out,
                      err);
}

void sti_admin_remote_free(struct sti_admin_remote *remote)
{
    client_result_free(remote);
}
