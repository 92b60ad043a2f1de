/* share_session.c -- checks that a request continues the share session of its connection. */
#include "share_session.h"

#include <stdlib.h>

enum { MEMBER_ID_MAX = 36 }; /* a UUID as text */

struct share_session {
    struct sti_binding broker;
    struct sti_queue_session *queue;
    bool logged_in; /* the first login changes the client, which must then open a new session */
    int32_t epoch;  /* of the next request */
    char member_id[MEMBER_ID_MAX + 1];
    char group[];
};

static void session_free(void *arg)
{
    struct share_session *session = arg;
    sti_broker_of(&session->broker)->queue_close(session->broker.self, session->queue);
    free(session);
}

const char *kafka_share_member_problem(const char *member_id)
{
    return member_id == NULL || member_id[0] == '\0' || strlen(member_id) > MEMBER_ID_MAX
               ? "the member id must have 1 to 36 bytes"
               : NULL;
}

int kafka_share_session_open(struct kafka_request *request, const char *group,
                             const char *member_id, struct sti_queue_session **out,
                             struct sti_err *err)
{
    kafka_share_session_close(request);
    struct share_session *session = calloc(1, sizeof *session + strlen(group) + 1);
    if (session == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    int rc = kafka_broker(request)->queue_open(kafka_broker_self(request), &request->context, group,
                                               out, err);
    if (rc != STI_OK) {
        free(session);
        return rc;
    }

    session->broker = request->listener->broker;
    session->queue = *out;
    session->logged_in = request->session->logged_in;
    session->epoch = 1;
    memcpy(session->member_id, member_id, strnlen(member_id, MEMBER_ID_MAX));
    memcpy(session->group, group, strlen(group) + 1);
    request->session->share = session;
    request->session->share_free = session_free;
    return STI_OK;
}

int16_t kafka_share_session_continue(struct kafka_request *request, const char *group,
                                     const char *member_id, int32_t epoch,
                                     struct sti_queue_session **out)
{
    struct share_session *session = request->session->share;
    if (epoch == KAFKA_SHARE_OPEN) {
        return KAFKA_INVALID_SHARE_SESSION_EPOCH;
    }

    bool same_member = session != NULL && strcmp(session->group, group) == 0 &&
                       strcmp(session->member_id, member_id) == 0;
    if (!same_member || session->logged_in != request->session->logged_in) {
        struct sti_err err;
        int rc = kafka_broker(request)->authorize(kafka_broker_self(request), &request->context,
                                                  STI_OP_READ, STI_RESOURCE_GROUP, group, &err);
        return rc == STI_E_PERMISSION_DENIED ? KAFKA_GROUP_AUTHORIZATION_FAILED
                                             : KAFKA_SHARE_SESSION_NOT_FOUND;
    }

    if (epoch != session->epoch && epoch != KAFKA_SHARE_CLOSE) {
        return KAFKA_INVALID_SHARE_SESSION_EPOCH;
    }

    /* The epoch wraps to 1, because 0 opens a session and -1 closes it. */
    session->epoch = session->epoch == INT32_MAX ? 1 : session->epoch + 1;
    *out = session->queue;
    return KAFKA_NONE;
}

void kafka_share_session_close(struct kafka_request *request)
{
    if (request->session->share != NULL) {
        session_free(request->session->share);
        request->session->share = NULL;
    }
}
