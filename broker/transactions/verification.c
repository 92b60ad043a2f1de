/* verification.c -- carries a leader's request to the coordinator of a producer, and the response
 * back. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/transactions/shard.h"
#include "lib/base/xalloc.h"
#include "streamit/internal/control.pb-c.h"

enum {
    TIMEOUT_MS = TXN_RESPONSE_US / 1000 + TXN_TICK_US / 1000,
    VERIFICATION_BYTES = 4096 /* with the leader's entry, and its request on either node */
};

/* Complete a verification. To a producer, any failure to reach the coordinator is UNAVAILABLE. */
static void complete(struct broker_verification *v, int status, const struct sti_err *err)
{
    bool verdict = status == STI_OK || status == STI_E_FENCED || status == STI_E_UNKNOWN_PRODUCER ||
                   status == STI_E_NO_TRANSACTION || status == STI_E_CONCURRENT_TRANSACTIONS ||
                   status == STI_E_RESOURCE_EXHAUSTED || status == STI_E_THROTTLED;

    if (v->account != NULL) {
        pool_give(v->account, VERIFICATION_BYTES);
        pool_close(v->account);
    }

    v->status = status;
    if (status != STI_OK) {
        v->status =
            sti_err_set(&v->err, verdict ? status : STI_E_UNAVAILABLE, "%s%.200s",
                        verdict ? "" : "no answer from the transaction coordinator: ",
                        err != NULL && err->msg[0] != '\0' ? err->msg : sti_status_text(status));
    }

    v->done(v);
}

static void on_local_response(struct txn_request *request)
{
    complete(request->verification, request->err.code, &request->err);
    free(request);
}

static void ask_here(struct broker *broker, struct broker_verification *v)
{
    struct txn_request *request = xcalloc(1, sizeof *request);
    *request = (struct txn_request){.broker = broker,
                                    .verification = v,
                                    .client = broker_verification_request(v),
                                    .done = on_local_response};
    txn_submit(request, (int32_t)(v->producer_id % PRODUCER_ID_COORDINATORS));
}

static void on_peer_response(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct broker_verification *v = call->user;
    Streamit__Internal__QuestionResponse *m = NULL;
    if (status == STI_OK) {
        m = broker_peer_unpack(&streamit__internal__question_response__descriptor, call->response,
                               call->response_count);
        if (m == NULL) {
            status = STI_E_NO_MEMORY;
        }
    }

    if (m != NULL) {
        v->number = m->number;
        v->outcome = m->outcome;
        v->left_ms = m->left_ms;
        v->client_key = m->owner;
    }

    complete(v, status, err);
    streamit__internal__question_response__free_unpacked(m, NULL);
    free(call);
}

static void ask_there(struct broker *broker, struct broker_verification *v, int32_t node)
{
    Streamit__Internal__Question m = STREAMIT__INTERNAL__QUESTION__INIT;
    struct sti_peer_call *call = xmalloc(sizeof *call);
    const struct sti_request client = broker_verification_request(v);

    m.principal = v->principal;
    m.client_id = v->client_id;
    m.peer = v->peer;
    m.kind = v->kind;
    m.producer_id = v->producer_id;
    m.epoch = v->epoch;
    m.transactional_id = v->id;
    m.must_be_added = v->must_be_added;
    m.topic_id = (ProtobufCBinaryData){.len = sizeof v->participant.topic_id,
                                       .data = v->participant.topic_id};
    m.partition = v->participant.partition;
    m.leader_epoch = v->participant.leader_epoch;
    m.added = v->participant.added;
    m.is_volatile = v->participant.is_volatile;

    *call = (struct sti_peer_call){
        .timeout_ms = TIMEOUT_MS, .method = "question", .done = on_peer_response, .user = v};
    if (!coordinator_peer_send(&broker->transactions->coordinator, node, client_key_of(&client),
                               call, &m.base)) {
        free(call);
        complete(v, STI_E_UNAVAILABLE, NULL);
    }
}

/* Charge a verification to its client: it outlives a batch that times out. */
static int admit(struct broker *broker, struct broker_verification *v, struct sti_err *err)
{
    const struct sti_request client = broker_verification_request(v);
    char owner[CLIENT_NAME_SIZE];

    client_name_of(&client, owner);
    struct pool_account *account = pool_open(&broker->transactions->verifications, owner);
    if (account == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    enum pool_verdict verdict = pool_check(account, VERIFICATION_BYTES, 0);
    if (verdict != POOL_OK) {
        int rc = pool_refusal(account, verdict, STI_E_THROTTLED, err);
        pool_close(account);
        return rc;
    }

    pool_force(account, VERIFICATION_BYTES);
    v->account = account;
    return STI_OK;
}

void broker_transactions_ask(struct broker *broker, struct broker_verification *v)
{
    struct sti_err err;

    if (v->kind == BROKER_ASK_ADD && admit(broker, v, &err) != STI_OK) {
        complete(v, err.code, &err);
        return;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *state_topic = catalog_find(image, CATALOG_TRANSACTIONS_TOPIC);
    const struct catalog_topic *topic = catalog_find_id(image, v->participant.topic_id);
    int32_t index = (int32_t)(v->producer_id % PRODUCER_ID_COORDINATORS);
    int32_t node = state_topic != NULL && index < state_topic->partition_count
                       ? state_topic->partitions[index].leader
                       : -1;

    if (topic != NULL && v->participant.partition < topic->partition_count) {
        v->participant.added = topic->partitions[v->participant.partition].added;
    } else if (v->kind == BROKER_ASK_ADD) {
        node = -1; /* the partition is opened before its image is published */
    }

    catalog_unref(image);
    if (node < 0) {
        complete(v, STI_E_UNAVAILABLE, NULL);
    } else if (node == broker->host->node->node_id) {
        ask_here(broker, v);
    } else {
        ask_there(broker, v, node);
    }
}

/* The verification of another node. */
struct incoming {
    struct broker_verification verification;
    struct broker *broker;
    struct sti_peer_incoming *call;
};

static void served(struct broker_verification *v)
{
    struct incoming *in = STI_CONTAINER_OF(v, struct incoming, verification);
    Streamit__Internal__QuestionResponse m = STREAMIT__INTERNAL__QUESTION_RESPONSE__INIT;

    m.number = v->number;
    m.outcome = v->outcome;
    m.left_ms = v->left_ms;
    m.owner = v->client_key;

    if (v->status == STI_OK) {
        broker_peer_respond(in->broker, in->call, &m.base);
    } else {
        sti_peer_of(&in->broker->cluster->peer)->respond(in->call, v->status, &v->err, NULL, 0);
    }
    free(in);
}

void broker_transactions_serve_verification(struct broker *broker,
                                            struct sti_peer_incoming *incoming)
{
    Streamit__Internal__Question *m = broker_peer_unpack(
        &streamit__internal__question__descriptor, incoming->request, incoming->request_count);
    bool valid = m != NULL && m->topic_id.len == 16 && m->partition >= 0 &&
                 producer_id_is_transactional(m->producer_id);

    if (!valid) {
        sti_peer_of(&broker->cluster->peer)->respond(incoming, STI_E_UNAVAILABLE, NULL, NULL, 0);
    } else {
        struct incoming *in = xmalloc(sizeof *in);
        *in =
            (struct incoming){.verification = {.kind = m->kind,
                                               .producer_id = m->producer_id,
                                               .epoch = m->epoch,
                                               .participant = {.partition = m->partition,
                                                               .leader_epoch = m->leader_epoch,
                                                               .added = m->added,
                                                               .is_volatile = m->is_volatile != 0},
                                               .must_be_added = m->must_be_added != 0,
                                               .done = served},
                              .broker = broker,
                              .call = incoming};
        memcpy(in->verification.participant.topic_id, m->topic_id.data, m->topic_id.len);
        (void)snprintf(in->verification.id, sizeof in->verification.id, "%s", m->transactional_id);
        (void)snprintf(in->verification.principal, sizeof in->verification.principal, "%s",
                       m->principal);
        (void)snprintf(in->verification.client_id, sizeof in->verification.client_id, "%s",
                       m->client_id);
        (void)snprintf(in->verification.peer, sizeof in->verification.peer, "%s", m->peer);
        ask_here(broker, &in->verification);
    }

    streamit__internal__question__free_unpacked(m, NULL);
}
