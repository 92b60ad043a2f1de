/* raft_private.c -- every use of a private field of C-Raft.
 *
 * Any release of the library may change these fields. To accept another version, compare this file
 * and each "Guard" of the plugin with its source. Then change the version here, in
 * cmake/libraries.cmake and in deploy/debian/control.
 */
#include "raft_private.h"

#include "lib/base/assert.h"
#include "streamit/engine.h"

#if !defined(RAFT_VERSION_NUMBER) || RAFT_VERSION_NUMBER != 2201
#error "metadata_raft is reviewed only for C-Raft 0.22.1"
#endif

/* The leader's record of a follower, which raft.h does not define. */
struct raft_progress {
    unsigned short state, catch_up, features, capacity;
    raft_index next_index, match_index;
    raft_time last_send, last_recv;
    raft_index snapshot_index;
    raft_time snapshot_last_send;
};

const struct raft_configuration *quorum_raft_configuration(const struct raft *raft)
{
    return &raft->configuration;
}

const struct raft_configuration *quorum_raft_committed_configuration(const struct raft *raft)
{
    return &raft->configuration_committed;
}

raft_index quorum_raft_pending_change(const struct raft *raft)
{
    return raft->configuration_uncommitted_index;
}

struct raft_server *quorum_raft_server(struct raft *raft, raft_id id)
{
    for (unsigned i = 0; i < raft->configuration.n; i++) {
        if (raft->configuration.servers[i].id == id) {
            return &raft->configuration.servers[i];
        }
    }
    return NULL;
}

raft_time quorum_raft_election_timeout_ms(const struct raft *raft)
{
    return raft->election_timeout;
}

raft_time quorum_raft_heartbeat_ms(const struct raft *raft)
{
    return raft->heartbeat_timeout;
}

void quorum_raft_restart_timer(struct raft *raft, raft_time now_ms)
{
    STI_ASSERT(raft->state != RAFT_LEADER);
    raft->election_timer_start = now_ms;
}

bool quorum_raft_requests_votes(const struct raft *raft)
{
    return raft->state == RAFT_CANDIDATE && !raft->candidate_state.in_pre_vote;
}

void quorum_raft_set_vote(struct raft *raft, raft_id id)
{
    raft->voted_for = id;
}

void quorum_raft_forget_match(struct raft *raft, raft_id id, raft_index match)
{
    const struct raft_server *server = quorum_raft_server(raft, id);
    STI_ASSERT(raft->state == RAFT_LEADER && server != NULL);

    struct raft_progress *progress =
        &raft->leader_state.progress[server - raft->configuration.servers];
    STI_ASSERT(progress->match_index == match); /* checks the layout above */
    progress->match_index = 0;
}

struct quorum_position quorum_raft_last_stored(const struct raft *raft)
{
    return (struct quorum_position){quorum_raft_term_of(raft, raft->last_stored),
                                    raft->last_stored};
}

struct quorum_position quorum_raft_snapshot(const struct raft *raft)
{
    return (struct quorum_position){raft->trail.snapshot.term, raft->trail.snapshot.index};
}

raft_index quorum_raft_last_compacted(const struct raft *raft)
{
    return raft->trail.offset;
}

/* This repeats a function that the library does not export. Its trail is a ring with the last index
 * of each term. */
raft_term quorum_raft_term_of(const struct raft *raft, raft_index index)
{
    const struct raft_trail *trail = &raft->trail;
    for (unsigned i = trail->front; index > trail->offset && i != trail->back;
         i = (i + 1) % trail->size) {
        if (index <= trail->records[i].index) {
            return trail->records[i].term;
        }
    }
    return index == trail->snapshot.index ? trail->snapshot.term : 0;
}

/* This repeats a function of the library's own event loop, which it does not export. */
void quorum_raft_run_callbacks(struct raft *raft)
{
    void **queue = raft->legacy.requests;
    while (queue[0] != (void *)queue) {
        void **at = queue[0], **next = at[0], **prev = at[1];
        struct raft_apply *req = STI_CONTAINER_OF(at, struct raft_apply, queue);
        prev[0] = next;
        next[1] = prev;

        if (req->type == RAFT_COMMAND) {
            req->cb(req, req->status, req->result);
        } else if (req->type == RAFT_CHANGE) {
            struct raft_change *change = (struct raft_change *)(void *)req;
            change->cb(change, change->status);
        } else if (req->type != RAFT_BARRIER) {
            struct raft_transfer *transfer = (struct raft_transfer *)(void *)req;
            transfer->cb(transfer);
        }
    }
}
