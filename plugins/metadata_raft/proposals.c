/* proposals.c -- sends proposals to the leader, and completes them when they are applied.
 *
 * A proposal waits in `inbox`, and then in `waiting` until a leader is known. Proposals are sent in
 * groups, each of which becomes one entry. They stay in `sent` until this node applies them. An
 * entry carries the session (a random id of the proposing process) and a number for each proposal.
 *
 * No proposal is applied twice, and a change of leader rarely fails one:
 *
 *   - A group names its term, and a leader of another term refuses it. Terms in the log never
 *     decrease. So once an entry of a later term is applied, earlier unapplied proposals will never
 *     be applied. They are sent again with new numbers.
 *   - If the leader's response is lost, the group is sent again with the same term and numbers. The
 *     leader remembers the last number of each session in its term, and skips duplicates.
 *   - A leader that refuses a group has appended none of it.
 *
 * The outcome is unknown only after a timeout, after the restore of a snapshot, or at close.
 */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "internal.h"
#include "streamit/minmax.h"

enum {
    ENTRY_VERSION = 1,
    RETRY_DELAY_US = 20000,
    CALLS_MAX = 16, /* groups in flight; more could fill the link, which Raft's messages share */
    STOPPING_ELECTIONS = 4 /* election timeouts that a stopping node waits for a leader */
};

struct quorum_pending {
    struct list_node node;
    struct sti_proposal *proposal; /* NULL: an item of the plugin itself */
    uint64_t number, term;         /* set when the proposal is sent */
    uint64_t due_us;
    enum quorum_item_kind kind;
    bool frees_space, in_doubt; /* in_doubt: the leader may or may not have it */
    size_t len;
    const void *data;
    uint8_t payload[];
};

/* The leader's record of a proposing process: the last number that it has appended. */
struct quorum_session {
    struct quorum_session *next;
    uint64_t session, last;
};

/* ---- entries -------------------------------------------------------------------------------- */

void quorum_entry_put(struct buffer *out, uint64_t term, uint64_t session, uint32_t count)
{
    buffer_put8(out, ENTRY_VERSION);
    buffer_put64(out, term);
    buffer_put64(out, session);
    buffer_put32(out, count);
}

void quorum_item_put(struct buffer *out, enum quorum_item_kind kind, uint64_t number,
                     const void *data, size_t len)
{
    buffer_put8(out, (uint8_t)kind);
    buffer_put64(out, number);
    buffer_put32(out, (uint32_t)len);
    buffer_put(out, data, len);
}

static struct quorum_pending *pending_of(struct list_node *node)
{
    return LIST_OBJECT(node, struct quorum_pending, node);
}

/* Move a proposal from its list to the end of `list`. */
static void move_to(struct list *list, struct quorum_pending *pending)
{
    list_remove(&pending->node);
    list_push_back(list, &pending->node);
}

/* Put the proposals of `again` at the front of `waiting`, in their order. */
static void requeue(struct quorum_proposals *p, struct list *resend)
{
    list_move_all(resend, &p->waiting);
    list_move_all(&p->waiting, resend);
}

/* ---- callers -------------------------------------------------------------------------------- */

static uint64_t deadline_us(const struct quorum *quorum)
{
    return sti_now_us(quorum->host) + (uint64_t)quorum->conf->proposal_timeout_ms * 1000u;
}

static void drain_inbox(struct quorum *quorum, struct quorum_event *event)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);
    (void)event;

    pthread_mutex_lock(&quorum->mu);
    list_move_all(&quorum->proposals.waiting, &quorum->inbox);
    quorum->inbox_posted = false;
    pthread_mutex_unlock(&quorum->mu);
}

int quorum_propose(void *self, struct sti_proposal *proposal, struct sti_err *err)
{
    struct quorum *quorum = self;
    const struct sti_host *host = quorum->host;
    int rc = STI_OK;

    if (proposal->len == 0 || proposal->command == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "an empty cluster command");
    }

    if (proposal->len > STI_METADATA_COMMAND_MAX) {
        return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                           "a cluster command of %" PRIu64 " bytes; the limit is %u", proposal->len,
                           STI_METADATA_COMMAND_MAX);
    }

    struct quorum_pending *pending = xmalloc(sizeof *pending);
    *pending =
        (struct quorum_pending){.proposal = proposal,
                                .due_us = deadline_us(quorum),
                                .kind = QUORUM_COMMAND,
                                .frees_space = (proposal->flags & STI_PROPOSAL_FREES_SPACE) != 0,
                                .len = (size_t)proposal->len,
                                .data = proposal->command};

    pthread_mutex_lock(&quorum->mu);
    bool post = false;

    if (quorum->phase != QUORUM_OPEN) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "%s is not open", host->instance);
    } else if (quorum->pending >= (size_t)quorum->conf->proposals_max) {
        rc = sti_err_set(err, STI_E_THROTTLED,
                         "%s: too many commands are waiting: %zu (proposals_max = %" PRId64 ")",
                         host->instance, quorum->pending, quorum->conf->proposals_max);
    } else {
        list_push_back(&quorum->inbox, &pending->node);
        quorum->pending++;

        /* One event drains the whole inbox. */
        post = !quorum->inbox_posted;
        quorum->inbox_posted = true;
        if (post) {
            quorum->in_flight++; /* close must wait until the event is posted */
        }
    }
    pthread_mutex_unlock(&quorum->mu);

    if (post) {
        quorum_post(quorum, &quorum->inbox_event, drain_inbox);
        quorum_work_end(quorum);
    }

    if (rc != STI_OK) {
        free(pending);
        sti_metric_add(quorum->metrics.refused, 1);
    }
    return rc;
}

void quorum_propose_internal(struct quorum *quorum, enum quorum_item_kind kind, const void *data,
                             size_t len)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);
    struct quorum_pending *pending = xmalloc(sizeof *pending + len);
    *pending = (struct quorum_pending){.due_us = deadline_us(quorum),
                                       .kind = kind,
                                       .frees_space = true,
                                       .len = len,
                                       .data = pending->payload};
    memcpy(pending->payload, data, len);
    list_push_back(&quorum->proposals.waiting, &pending->node);
}

static void complete(struct quorum *quorum, struct quorum_pending *pending, int status,
                     const struct sti_err *err)
{
    struct sti_proposal *proposal = pending->proposal;

    list_remove(&pending->node);
    free(pending);

    if (proposal != NULL) {
        pthread_mutex_lock(&quorum->mu);
        STI_ASSERT(quorum->pending > 0);
        quorum->pending--;
        pthread_mutex_unlock(&quorum->mu);
        proposal->done(proposal, status, err);
    }
}

static void refuse(struct quorum *quorum, struct quorum_pending *pending, int status,
                   const char *reason)
{
    struct sti_err err;

    if (pending->kind == QUORUM_LEAVE && !quorum->closing) {
        /* No periodic work repeats this item, and applying it twice does no harm. */
        pending->due_us = deadline_us(quorum);
        pending->in_doubt = false;
        move_to(&quorum->proposals.waiting, pending);
        return;
    }

    (void)sti_err_set(&err, status, "%s: %s", quorum->host->instance, reason);
    sti_metric_add(quorum->metrics.refused, 1);
    complete(quorum, pending, status, &err);
}

/* ---- sending -------------------------------------------------------------------------------- */

/* Move the next group from `from` to `group`, and encode it as a request. From `sent`, only
 * proposals in doubt are taken, and they keep their numbers. */
static void build_group(struct quorum *quorum, struct list *from, uint64_t term, struct list *group,
                        struct buffer *entry)
{
    struct quorum_proposals *p = &quorum->proposals;
    size_t bytes = 0;
    uint32_t count = 0;
    bool frees_space = false;

    LIST_FOR_EACH_SAFE (pending, from, struct quorum_pending, node) {
        if (from == &p->sent && !(pending->in_doubt && pending->term == term)) {
            continue;
        }

        /* A leader with a full disk accepts or refuses a group as a whole, so commands that free
         * space get groups of their own. The first proposal is taken whatever its size. */
        bool is_full = count == QUORUM_GROUP_COUNT || bytes + pending->len > QUORUM_GROUP_BYTES;
        if (count > 0 && (is_full || pending->frees_space != frees_space)) {
            break;
        }

        move_to(group, pending);
        frees_space = pending->frees_space;
        bytes += pending->len;
        count++;
    }

    if (count == 0) {
        return;
    }

    buffer_put8(entry, frees_space);
    quorum_entry_put(entry, term, p->session, count);

    LIST_FOR_EACH (pending, group, struct quorum_pending, node) {
        if (!pending->in_doubt) {
            pending->number = ++p->next_number;
        }
        pending->term = term;
        pending->in_doubt = false;
        quorum_item_put(entry, pending->kind, pending->number, pending->data, pending->len);
    }
}

/* Merge a group into `sent`, by number. @param fresh  the group has the highest numbers */
static void add_sent(struct list *sent, struct list *group, bool fresh)
{
    struct list_node *last = fresh ? list_last(sent) : NULL;
    struct list_node *at = last != NULL ? last : list_sentinel(sent);
    for (struct list_node *node; (node = list_pop_front(group)) != NULL; at = node) {
        while (list_next(sent, at) != NULL &&
               pending_of(list_next(sent, at))->number < pending_of(node)->number) {
            at = list_next(sent, at);
        }
        list_insert_after(at, node);
    }
}

/* Requeue the proposals numbered `first` to `last`, which the leader has refused. */
static void requeue_group(struct quorum *quorum, uint64_t first, uint64_t last, uint64_t term)
{
    struct quorum_proposals *p = &quorum->proposals;
    struct list resend = {0};
    LIST_FOR_EACH_SAFE (pending, &p->sent, struct quorum_pending, node) {
        if (pending->number >= first && pending->number <= last && pending->term == term) {
            move_to(&resend, pending);
        }
    }
    requeue(p, &resend);
}

static void refuse_group(struct quorum *quorum, uint64_t first, uint64_t last, int status,
                         const char *reason)
{
    LIST_FOR_EACH_SAFE (pending, &quorum->proposals.sent, struct quorum_pending, node) {
        if (pending->number >= first && pending->number <= last) {
            refuse(quorum, pending, status, reason);
        }
    }
}

/* Handle the leader's response to a group.
 * @param resend  the group was in doubt, so the leader may have it even if it refuses now */
static void on_group_result(struct quorum *quorum, uint64_t first, uint64_t last, uint64_t term,
                            bool resend, int status)
{
    if (status == STI_OK) {
        return;
    }

    if (resend || (sti_status_traits(status) & STI_TRAIT_INDEFINITE) != 0) {
        LIST_FOR_EACH (p, &quorum->proposals.sent, struct quorum_pending, node) {
            bool in_group = p->number >= first && p->number <= last && p->term == term;
            if (in_group) {
                p->in_doubt = true;
            }
        }
    } else if (status == STI_E_DISK_FULL) {
        refuse_group(quorum, first, last, status,
                     "the disk of the leader is full; only commands that free space are accepted");
        return;
    } else {
        requeue_group(quorum, first, last, term);
    }

    quorum->proposals.retry_us = sti_now_us(quorum->host) + RETRY_DELAY_US;
}

static void on_propose_response(struct quorum *quorum, struct quorum_event *event)
{
    struct quorum_call *call = quorum_call_of(event);
    STI_ASSERT(quorum->proposals.calls > 0);

    quorum->proposals.calls--;
    if (!quorum->closing) {
        on_group_result(quorum, call->first, call->last, call->term, call->resend, call->status);
    }
    quorum_call_free(call);
}

/* Send one group. @param leader  NULL: this node leads @return false if no more can be sent now */
static bool send_group(struct quorum *quorum, struct list *from, struct quorum_link *leader,
                       uint64_t term)
{
    struct list group = {0};
    struct buffer entry = QUORUM_BUFFER;

    if (leader == NULL || quorum->proposals.calls < CALLS_MAX) {
        build_group(quorum, from, term, &group, &entry);
    }
    if (list_is_empty(&group)) {
        return false;
    }

    bool resend = from == &quorum->proposals.sent;
    uint64_t first = pending_of(list_first(&group))->number;
    uint64_t last = pending_of(list_last(&group))->number;
    add_sent(&quorum->proposals.sent, &group, !resend);

    if (leader == NULL) {
        struct cursor in = cursor_of_bytes(entry.data, entry.len);
        int rc = quorum_proposals_accept(quorum, &in);
        on_group_result(quorum, first, last, term, resend, rc);
        quorum_buffer_fini(&entry);
        return rc == STI_OK || rc == STI_E_DISK_FULL;
    }

    struct quorum_call *call = quorum_alloc(sizeof *call);
    call->first = first;
    call->last = last;
    call->term = term;
    call->resend = resend;

    if (!quorum_call(quorum, leader, "propose", &entry, call, on_propose_response)) {
        on_group_result(quorum, first, last, term, resend, STI_E_UNAVAILABLE);
        return false;
    }

    quorum->proposals.link = leader;
    quorum->proposals.link_term = term;
    quorum->proposals.calls++;
    return true;
}

void quorum_proposals_flush(struct quorum *quorum, uint64_t now_us)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);
    struct quorum_proposals *p = &quorum->proposals;
    struct quorum_link *link = NULL;
    raft_id leader;
    const char *address;

    if ((list_is_empty(&p->waiting) && list_is_empty(&p->sent)) || now_us < p->retry_us) {
        return;
    }

    raft_leader(&quorum->raft, &leader, &address);
    if (leader != quorum->self.raft_id) {
        link = leader == 0 ? NULL : quorum_link_of(quorum, leader);
        if (link == NULL) {
            return;
        }
    }

    uint64_t term = raft_current_term(&quorum->raft);
    if (p->calls > 0 && p->link_term == term && link != p->link) {
        return; /* a call on another link could overtake the earlier ones */
    }

    /* Resend the proposals in doubt first: the leader skips numbers below the last one it has. */
    bool more = true;
    while (more && !list_is_empty(&p->sent)) {
        more = send_group(quorum, &p->sent, link, term);
    }

    LIST_FOR_EACH (left, &p->sent, struct quorum_pending, node) {
        if (left->in_doubt && left->term == term) {
            return;
        }
    }

    while (!list_is_empty(&p->waiting) && send_group(quorum, &p->waiting, link, term)) {
    }
}

/* ---- at the leader -------------------------------------------------------------------------- */

static struct quorum_session *session_of(struct quorum *quorum, uint64_t session, uint64_t term)
{
    struct quorum_proposals *p = &quorum->proposals;
    while (p->sessions != NULL && p->sessions_term != term) {
        struct quorum_session *next = p->sessions->next;
        raft_free(p->sessions);
        p->sessions = next;
    }

    p->sessions_term = term;
    struct quorum_session *state = p->sessions;
    while (state != NULL && state->session != session) {
        state = state->next;
    }

    if (state == NULL) {
        state = quorum_alloc(sizeof *state);
        *state = (struct quorum_session){.next = p->sessions, .session = session};
        p->sessions = state;
    }

    return state;
}

int quorum_proposals_accept(struct quorum *quorum, struct cursor *in)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);
    bool frees_space = cursor_get8(in) != 0;
    uint8_t version = cursor_get8(in);
    uint64_t term = cursor_get64(in), session = cursor_get64(in);
    uint32_t count = cursor_get32(in);

    if (in->failed || version != ENTRY_VERSION) {
        return STI_E_UNSUPPORTED;
    }
    if (!quorum_leads(quorum) || term != raft_current_term(&quorum->raft)) {
        return STI_E_NOT_CONTROLLER;
    }
    if (quorum->io.disk_low && !frees_space) {
        return STI_E_DISK_FULL;
    }

    struct quorum_session *state = session_of(quorum, session, term);
    struct buffer items = QUORUM_BUFFER, entry = QUORUM_BUFFER;
    uint32_t taken = 0;

    uint64_t last = state->last;
    for (uint32_t i = 0; i < count && !in->failed; i++) {
        enum quorum_item_kind kind = (enum quorum_item_kind)cursor_get8(in);
        uint64_t number = cursor_get64(in);
        size_t len = cursor_get32(in);

        const uint8_t *data = cursor_get_bytes(in, len);
        if (data != NULL && number > last) {
            quorum_item_put(&items, kind, number, data, len);
            last = number;
            taken++;
        }
    }

    int rc = in->failed ? STI_E_INVALID_ARGUMENT : STI_OK;
    if (rc == STI_OK && taken > 0) {
        quorum_entry_put(&entry, term, session, taken);
        buffer_put(&entry, items.data, items.len);
        rc = quorum_append(quorum, &entry);
    }

    if (rc == STI_OK) {
        state->last = last;
    }

    quorum_buffer_fini(&items);
    return rc;
}

/* ---- outcomes ------------------------------------------------------------------------------- */

void quorum_proposals_applied(struct quorum *quorum, uint64_t number, uint64_t index, int verdict,
                              const struct sti_err *err)
{
    struct quorum_pending *pending = pending_of(list_first(&quorum->proposals.sent));
    while (pending != NULL && pending->number < number) {
        pending = pending_of(list_next(&quorum->proposals.sent, &pending->node));
    }

    if (pending != NULL && pending->number == number) {
        if (pending->proposal != NULL) {
            pending->proposal->index = index;
        }
        complete(quorum, pending, verdict, err);
    }
}

void quorum_proposals_term(struct quorum *quorum, uint64_t term)
{
    struct list resend = {0};
    LIST_FOR_EACH_SAFE (pending, &quorum->proposals.sent, struct quorum_pending, node) {
        if (pending->term < term) {
            pending->in_doubt = false;
            move_to(&resend, pending);
        }
    }
    requeue(&quorum->proposals, &resend);
}

void quorum_proposals_restored(struct quorum *quorum, uint64_t term)
{
    LIST_FOR_EACH_SAFE (pending, &quorum->proposals.sent, struct quorum_pending, node) {
        if (pending->term <= term) {
            refuse(quorum, pending, STI_E_TIMED_OUT,
                   "this node was far behind, and cannot tell whether the command was applied");
        }
    }
}

/* The latest deadline of a proposal. A stopping node does not wait long for a leader, because it
 * must respond to its clients before it can end. */
static uint64_t latest_due_us(const struct quorum *quorum, uint64_t now_us)
{
    const struct sti_host *host = quorum->host;
    return quorum->leader_id == 0 && host->node_state(host->ctx) >= STI_NODE_DRAINING
               ? now_us + STOPPING_ELECTIONS * (uint64_t)quorum->conf->election_timeout_ms * 1000u
               : UINT64_MAX;
}

void quorum_proposals_step(struct quorum *quorum, uint64_t now_us)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);
    uint64_t latest_us = latest_due_us(quorum, now_us);

    LIST_FOR_EACH_SAFE (pending, &quorum->proposals.sent, struct quorum_pending, node) {
        pending->due_us = MIN(pending->due_us, latest_us);
        if (pending->due_us <= now_us) {
            refuse(quorum, pending, STI_E_TIMED_OUT,
                   "the command was not applied in time; it may still be applied later");
        }
    }

    LIST_FOR_EACH_SAFE (pending, &quorum->proposals.waiting, struct quorum_pending, node) {
        pending->due_us = MIN(pending->due_us, latest_us);
        if (pending->due_us <= now_us) {
            refuse(quorum, pending, STI_E_NOT_CONTROLLER,
                   "no node leads the cluster's metadata, or it cannot be reached");
        }
    }
}

void quorum_proposals_fail_all(struct quorum *quorum)
{
    struct quorum_proposals *p = &quorum->proposals;

    drain_inbox(quorum, NULL);
    while (!list_is_empty(&p->sent)) {
        refuse(quorum, pending_of(list_first(&p->sent)), STI_E_TIMED_OUT,
               "the node is stopping; the command may still be applied later");
    }

    while (!list_is_empty(&p->waiting)) {
        refuse(quorum, pending_of(list_first(&p->waiting)), STI_E_UNAVAILABLE,
               "the node is stopping");
    }

    (void)session_of(quorum, 0, UINT64_MAX); /* frees all sessions, and creates one */
    raft_free(p->sessions);
    p->sessions = NULL;
}
