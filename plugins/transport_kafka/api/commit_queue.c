/* commit_queue.c -- see commit_queue.h.
 *
 * A consumer that commits without waiting can send thousands of requests in a row, and its
 * heartbeat comes behind them. So OffsetCommit requests overlap, and wait in a queue of their
 * session. The first one is the "leader". It makes one call with its own partitions and those of
 * the following requests of the same member, and then responds for all of them.
 *
 * A connection has only one call in the broker, and a throttled call is repeated as a whole. So an
 * earlier offset never replaces a later one.
 *
 * Only the loop uses the queue. Each request in it is waiting in a step, which the leader ends.
 */
#include "commit_queue.h"

#include <string.h>

#include "metadata_view.h"

/* The broker limits the bytes of one call. A shared call stays far below that limit. */
enum { ROWS_MAX = 4096, METADATA_BYTES_MAX = 1 << 20 };

struct kafka_commit {
    struct list_node node; /* in session->commits */
    struct kafka_request *request;
    struct kafka_group_call own; /* its state before it was shared */
    bool is_in_call;
};

static struct kafka_commit *first_commit(const struct kafka_session *session)
{
    return LIST_OBJECT(list_first(&session->commits), struct kafka_commit, node);
}

static bool is_same_text(const char *a, const char *b)
{
    return a == NULL || b == NULL ? a == b : strcmp(a, b) == 0;
}

/* True if the broker would accept or refuse both calls as a whole alike, and charge one quota. */
static bool is_same_committer(const struct sti_group_call *a, const struct sti_group_call *b)
{
    return a->member_epoch == b->member_epoch && a->flags == b->flags &&
           is_same_text(a->group, b->group) && is_same_text(a->member_id, b->member_id) &&
           is_same_text(a->instance_id, b->instance_id) &&
           is_same_text(a->request->client_id, b->request->client_id);
}

/* Count the requests that can share the leader's call, including the leader. Each of the others
 * takes its part of the quota of requests here.
 * @param row_count  out: their partitions */
static uint32_t count_sharing(const struct kafka_commit *leader, uint32_t *row_count)
{
    uint32_t count = 0;
    uint64_t bytes = 0;

    *row_count = 0;
    LIST_FOR_EACH (commit, &leader->request->session->commits, struct kafka_commit, node) {
        const struct sti_group_call *call = &commit->own.call;
        for (uint32_t i = 0; i < call->row_count; i++) {
            bytes += call->rows[i]->metadata_len;
        }

        bool fits = *row_count + call->row_count <= ROWS_MAX && bytes <= METADATA_BYTES_MAX;
        if (count > 0 && !(fits && is_same_committer(&leader->own.call, call) &&
                           kafka_take_request_quota(commit->request))) {
            break;
        }

        *row_count += call->row_count;
        count++;
    }

    return count;
}

static void lead(struct kafka_request *request);

/* The leader has ended without a result, so its connection is closing. End the other requests. */
static void abandon_queue(struct kafka_request *leader)
{
    struct list *commits = &leader->session->commits;

    LIST_FOR_EACH_SAFE (commit, commits, struct kafka_commit, node) {
        list_remove(&commit->node);
        if (commit->request != leader) {
            kafka_disconnect(commit->request, "the connection is closing");
        }
    }
}

/* The leader's call is done. Respond to its requests, and let the next one lead. */
static void respond_to_all(struct kafka_request *leader)
{
    struct kafka_session *session = leader->session;
    const struct kafka_group_call result = *(struct kafka_group_call *)leader->state;
    struct kafka_commit *commit;

    leader->release = NULL;
    while ((commit = first_commit(session)) != NULL && commit->is_in_call) {
        struct kafka_group_call *state = commit->request->state;

        list_remove(&commit->node);
        *state = commit->own;
        state->call.status = result.call.status;
        state->call.err = result.call.err;
        state->call.leader_hint = result.call.leader_hint;
        kafka_continue(commit->request, 0, state->respond);
    }

    if (commit != NULL) {
        commit->request->release = abandon_queue;
        kafka_continue(commit->request, 0, lead);
    }
}

/* A step of the first request in the queue: make the call. */
static void lead(struct kafka_request *request)
{
    struct kafka_commit *leader = first_commit(request->session);
    struct kafka_group_call *state = request->state;
    uint32_t row_count;
    uint32_t count = count_sharing(leader, &row_count);

    /* Without memory for a shared call, the leader commits alone. */
    struct sti_group_row **rows =
        count > 1 ? kafka_alloc(request, row_count + 1, sizeof(*rows)) : NULL;
    if (rows != NULL) {
        state->call.rows = rows;
        state->call.row_count = row_count;

        LIST_FOR_EACH (commit, &request->session->commits, struct kafka_commit, node) {
            if (count-- == 0) {
                break;
            }
            for (uint32_t i = 0; i < commit->own.call.row_count; i++) {
                *rows++ = commit->own.call.rows[i];
            }
            commit->is_in_call = true;
        }
    }

    leader->is_in_call = true;
    state->respond = respond_to_all;
    kafka_group_call_run(request);
}

void kafka_commit_enqueue(struct kafka_request *request)
{
    struct kafka_commit *commit = kafka_alloc(request, 1, sizeof *commit);
    if (commit == NULL) {
        kafka_disconnect(request, "out of memory");
        return;
    }

    commit->request = request;
    commit->own = *(struct kafka_group_call *)request->state;
    list_push_back(&request->session->commits, &commit->node);

    if (first_commit(request->session) == commit) {
        request->release = abandon_queue;
        lead(request);
    }
}
