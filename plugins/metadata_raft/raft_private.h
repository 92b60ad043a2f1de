/* raft_private.h -- access to the state of C-Raft for which the library has no function.
 *
 * These functions run on the thread that calls the library.
 */
#ifndef QUORUM_RAFT_PRIVATE_H
#define QUORUM_RAFT_PRIVATE_H

#include <raft.h>

/* The position of an entry in a log. */
struct quorum_position {
    raft_term term;
    raft_index index;
};

/* The latest configuration, committed or not. It is borrowed until the next call of the library. */
const struct raft_configuration *quorum_raft_configuration(const struct raft *raft);
/* The last committed configuration, borrowed in the same way. */
const struct raft_configuration *quorum_raft_committed_configuration(const struct raft *raft);
/* The index of the configuration that is not committed yet; 0 if there is none. */
raft_index quorum_raft_pending_change(const struct raft *raft);
/* The entry of a member in the latest configuration, or NULL. A change of it is not replicated. */
struct raft_server *quorum_raft_server(struct raft *raft, raft_id id);

/* The value of raft_set_election_timeout. */
raft_time quorum_raft_election_timeout_ms(const struct raft *raft);
/* The value of raft_set_heartbeat_timeout. */
raft_time quorum_raft_heartbeat_ms(const struct raft *raft);
/* Restart the election timer of a follower or candidate. */
void quorum_raft_restart_timer(struct raft *raft, raft_time now_ms);
/* True for a candidate that asks for votes, and not only for pre-votes. */
bool quorum_raft_requests_votes(const struct raft *raft);
/* Set the vote of the current term. The caller stores it. */
void quorum_raft_set_vote(struct raft *raft, raft_id id);

/* Make a leader forget what a member has acknowledged. @param match  from raft_match_index */
void quorum_raft_forget_match(struct raft *raft, raft_id id, raft_index match);
/* The last durable entry. */
struct quorum_position quorum_raft_last_stored(const struct raft *raft);
/* The last entry that the latest snapshot includes; zeros without a snapshot. */
struct quorum_position quorum_raft_snapshot(const struct raft *raft);
/* The index before the first entry that the log still has. */
raft_index quorum_raft_last_compacted(const struct raft *raft);
/* The term of an entry; 0 if the log does not have it. */
raft_term quorum_raft_term_of(const struct raft *raft, raft_index index);

/* Run the callbacks of finished requests. */
void quorum_raft_run_callbacks(struct raft *raft);

#endif /* QUORUM_RAFT_PRIVATE_H */
