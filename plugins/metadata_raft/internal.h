/* internal.h -- the state of one instance, and the functions that its files share.
 *
 * An instance connects to the nodes of node.cluster (links.c), and creates or joins a cluster
 * (bootstrap.c). Then it runs C-Raft (engine.c) on our disk and network (io.h). Proposals go to the
 * leader, which appends them to the Raft log. Every node applies them, and the proposing node
 * completes them (proposals.c). The log also holds the list of members (members.c). The leader
 * adjusts C-Raft's configuration to that list, and chooses the voters (voters.c).
 *
 * After open, the code runs on the urgent strand unless a comment names another thread. It never
 * waits for the disk, which has its own strand. Other threads post events. `mu` protects what they
 * read or write: the phase, new proposals, and a copy of the leader and the members.
 */
#ifndef STREAMIT_METADATA_RAFT_INTERNAL_H
#define STREAMIT_METADATA_RAFT_INTERNAL_H

#include <pthread.h>

#include "io.h"
#include "lib/base/list.h"
#include "streamit/metadata.h"
#include "streamit/peer.h"

enum {
    QUORUM_ADDRESS_MAX = 255,
    QUORUM_DISK_ID_MAX = 32,
    QUORUM_REMOVED_MAX = 64,
    QUORUM_VOTERS_MAX = 8, /* voters_max, and leaving voters that are being replaced */
    QUORUM_FAST_STEP_US = 10000,
    QUORUM_STEP_US = 100000, /* interval of the periodic work */
    QUORUM_GROUP_BYTES = 256 * 1024,
    QUORUM_GROUP_COUNT = 1024
};

#define QUORUM_SERVICE "raft"

struct quorum_conf {
    int64_t election_timeout_ms, heartbeat_ms, proposal_timeout_ms;
    int64_t snapshot_log_bytes, snapshot_log_entries;
    int64_t log_reserve_bytes, proposals_max, voters_max;
};

struct quorum;

/* A task on the urgent strand. If the event is part of a heap object, `run` frees that object. */
struct quorum_event {
    struct sti_task task;
    struct quorum *quorum;
    void (*run)(struct quorum *quorum, struct quorum_event *event);
};

/* ---- members --------------------------------------------------------------------------------- */

/* The identity of a node. Nodes exchange it when they connect, and members replicate it. */
struct quorum_identity {
    char cluster_id[STI_CLUSTER_ID_LEN + 1]; /* "": the node has no cluster yet */
    uint64_t raft_id;                        /* 0: the node has no cluster yet */
    int32_t node_id;
    char disk_id[QUORUM_DISK_ID_MAX + 1];
    char address[QUORUM_ADDRESS_MAX + 1];
};

/* Write a string of at most 255 bytes, after one byte with its length. */
void quorum_text_put(struct buffer *out, const char *text);
/* Read such a string into `text`, which is all zero. The cursor fails if it does not fit. */
void quorum_text_get(struct cursor *in, char *text, size_t size);
/* Write or read an identity. Malformed input fails the cursor. */
void quorum_identity_put(struct buffer *out, const struct quorum_identity *identity);
void quorum_identity_get(struct cursor *in, struct quorum_identity *identity);

/* A member of the cluster. Part of the replicated state. */
struct quorum_member {
    struct quorum_identity identity;
    bool leaving; /* the member is to be removed */
    int role;     /* quorum_reported_role_of; not replicated, set by quorum_publish */

    /* What this node has observed; not replicated. */
    uint64_t heard_us;   /* when the last Raft message of the member arrived */
    uint64_t unready_us; /* on the leader: since when it is silent or behind; 0: it is neither */
};

struct quorum_members {
    struct quorum_member *items;
    size_t count, capacity;
    uint64_t removed_ids[QUORUM_REMOVED_MAX]; /* Raft ids of removed members, the newest first */
};

/* ---- restored members ------------------------------------------------------------------------ */

/* What a member says about its log in the response to a hello. */
struct quorum_report {
    uint64_t raft_id; /* 0: there is no report */
    raft_term term;
    struct quorum_position end;
    uint8_t voter_count;
    uint64_t voters[QUORUM_VOTERS_MAX];
};

/* The last known start of another member. */
struct quorum_start {
    uint64_t raft_id, number, incarnation;
};

/* The starts of this member and of the others, as in the note of restored.c. */
struct quorum_starts {
    uint64_t previous; /* the number of the start before this one */
    uint64_t durable;  /* the number of this start, once the note has it; 0 before */
    struct quorum_start *others;
    size_t count;
    bool saved;        /* the last write of the note has everything */
    bool writing;      /* that write is in progress */
    bool alarmed;      /* a contradiction was reported */
    uint64_t write_us; /* the note is not written before this time */
    uint64_t warn_us;  /* when to warn about missing reports */
};

/* ---- connections ----------------------------------------------------------------------------- */

/* A connection to an address of node.cluster, of a member, or one that another node has named. */
struct quorum_link {
    struct quorum_link *next;
    struct quorum *quorum;
    struct sti_peer_connection *connection;
    int state;       /* enum sti_peer_state */
    int32_t node_id; /* the remote node, while the connection is up */
    uint64_t incarnation;
    bool configured; /* the address is in node.cluster */
    bool identified; /* `identity` was received since the last connect */
    bool hurried;    /* a hello has restarted the connection attempt in this outage */
    bool hello_pending;
    bool greeted;                    /* both nodes were members at the last hello */
    uint64_t hello_us;               /* no hello is sent before this time */
    uint64_t named_until_us;         /* another node has named the address: keep the link so long */
    struct quorum_identity identity; /* the last known identity of the remote node */
    struct quorum_report report;     /* its last report; it stays valid after a disconnect */
    raft_index announced_commit;     /* the last index that announce_commit has sent */
    struct sti_task drop;            /* hangs up when the link is no longer needed */
    struct quorum_event dropped;
    char address[QUORUM_ADDRESS_MAX + 1];
};

/* An outgoing call. */
struct quorum_call {
    struct sti_peer_call call;
    struct quorum_event event; /* posted when the call has ended, unless `run` is NULL */
    struct quorum_link *link;
    int32_t node_id; /* of the link, for other threads */
    int status;
    uint8_t *response; /* owned */
    size_t response_len;
    uint64_t first, last, term; /* for a group of proposals: their numbers and term */
    bool resend;
};

/* The result of a heartbeat, which is sent as the response to the heartbeat's call. */
struct quorum_result {
    uint64_t to;           /* the Raft id of the heartbeat's sender */
    struct buffer message; /* empty until C-Raft sends the result */
};

/* ---- proposals ------------------------------------------------------------------------------- */

/* The kind of an item. An entry of the Raft log holds one or more items. */
enum quorum_item_kind {
    QUORUM_COMMAND = 1,    /* a command of the broker */
    QUORUM_LEAD = 2,       /* a new leader's first entry; payload: its Raft id */
    QUORUM_JOIN = 3,       /* adds or updates a member; payload: its identity */
    QUORUM_LEAVE = 4,      /* marks a member as leaving; payload: its Raft id */
    QUORUM_REMOVE = 5,     /* removes a member from the list; payload: its Raft id */
    QUORUM_SOLE_MEMBER = 6 /* recovery from a lost majority; payload: the only member's identity */
};

struct quorum_session;

struct quorum_proposals {
    uint64_t session;         /* a random number that identifies this process in entries */
    uint64_t next_number;     /* the number that the last sent proposal has received */
    struct list waiting;      /* proposals to send, in order */
    struct list sent;         /* proposals that are sent but not applied, ordered by number */
    uint64_t retry_us;        /* nothing is sent before this time */
    struct quorum_link *link; /* the link of the last call */
    uint64_t link_term;       /* the term of the last call */
    unsigned calls;           /* calls in flight */
    struct quorum_session *sessions; /* on the leader: the proposing processes of this term */
    uint64_t sessions_term;
};

/* ---- the instance ---------------------------------------------------------------------------- */

enum quorum_phase { QUORUM_NEW, QUORUM_OPEN, QUORUM_CLOSING, QUORUM_CLOSED };

struct quorum_metrics {
    struct sti_metric *commands, *refused, *snapshots, *log_bytes, *index, *term, *elections;
    struct sti_histogram *commit_us;
};

struct quorum {
    const struct sti_host *host;
    const struct quorum_conf *conf;
    struct sti_binding peer;
    struct quorum_metrics metrics;
    const struct sti_metadata_fsm *fsm;
    void *fsm_ctx;
    struct sti_strand disk;
    struct quorum_log raft_log; /* only the disk strand uses it between open and close */

    /* Only the urgent strand uses these fields after open. */
    struct quorum_identity self;
    bool listed;                   /* this node is in node.cluster */
    uint64_t listen_until_us;      /* until then, an empty node joins only listed nodes */
    struct quorum_identity caller; /* the last member that has called it; raft_id 0: none */
    struct quorum_stored stored;   /* the content of the Raft log, until C-Raft has started */
    struct raft raft;
    struct raft_fsm raft_fsm;
    struct quorum_io io;
    bool running;           /* C-Raft is running */
    bool creating;          /* the disk strand is creating the Raft log */
    struct sti_err failure; /* the error of a restore during open */
    bool closing;
    struct sti_timer timer;
    bool armed;
    uint64_t step_us; /* when the periodic work runs next */
    struct quorum_link *links;
    struct quorum_members members;

    /* The members in the entries that the Raft log had at the start, until those are applied. */
    struct quorum_members logged;
    raft_index logged_index; /* the last of these entries that changes them */

    uint64_t index;         /* index of the last applied command of the broker */
    uint64_t applied_term;  /* term of the last applied entry */
    uint64_t lead_term;     /* the last term in which this node appended QUORUM_LEAD */
    uint64_t ready_term;    /* the last term in which it applied its own QUORUM_LEAD */
    uint64_t reported_term; /* the term whose leadership the broker was notified of; 0: none */
    uint64_t election_us;   /* when to start an early election; 0: none is planned */
    raft_id lost_leader;    /* the leader whose end is the reason for that election */
    uint64_t heard_us;      /* when the last Raft message arrived, or C-Raft started */
    bool removed;           /* the cluster has removed this node */
    uint64_t snapshot_us;   /* no snapshot is taken before this time */
    uint64_t applied_bytes, applied_commands; /* since the last snapshot */
    uint64_t warn_us;                         /* when to warn that this node is not a member yet */
    uint64_t join_us;                         /* when to repeat the request to join */
    uint64_t fast_join_us;                    /* until then, that request is repeated quickly */
    bool changing;                            /* a configuration change is in progress */
    struct raft_change change;
    struct raft_transfer transfer;
    bool transferring;
    raft_id leader_id; /* the leader that was last published */
    struct quorum_event io_event, opened_event;
    struct sti_task strand_end_task; /* the last task of the disk strand */
    struct quorum_proposals proposals;
    struct quorum_starts starts;
    struct buffer parts; /* the received parts of a large message */
    uint64_t parts_from;
    bool is_inline;               /* the strand runs on the thread that has received a message */
    struct quorum_result *result; /* NULL unless that message is a heartbeat that accepts one */

    pthread_mutex_t mu;
    pthread_cond_t changed;
    enum quorum_phase phase;
    bool ended;         /* C-Raft has been closed */
    unsigned in_flight; /* events, calls, tasks and the armed timer; close waits for them */
    struct list inbox;
    size_t pending; /* accepted proposals that have not completed */
    bool inbox_posted;
    struct quorum_event inbox_event;
    bool leads;
    uint64_t term;
    int32_t leader; /* the leader's node id; -1: unknown */
    struct quorum_members view;
};

/* ---- engine.c -------------------------------------------------------------------------------- */
/* Post an event to the urgent strand. @thread any */
void quorum_post(struct quorum *quorum, struct quorum_event *event,
                 void (*run)(struct quorum *quorum, struct quorum_event *event));
/* Count the start or the end of work that close waits for. @thread any */
void quorum_work_begin(struct quorum *quorum);
void quorum_work_end(struct quorum *quorum);
/* Run finished requests, update leadership, send proposals, start disk work, and arm the timer.
 * Every event ends with this call. */
void quorum_run_due_work(struct quorum *quorum);
/* Start C-Raft from `quorum->stored`. During open, this runs on the calling thread.
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_DATA_LOSS, STI_E_UNSUPPORTED, an error of fsm->restore */
[[nodiscard]] int quorum_start_raft(struct quorum *quorum, struct sti_err *err);
/* Open the Raft log in the folder of the instance, and fill `quorum->found`.
 * @return as quorum_log_open */
[[nodiscard]] int quorum_open_raft_log(struct quorum *quorum, struct sti_err *err);
/* True if C-Raft is in the leader state. */
bool quorum_leads(struct quorum *quorum);
/* Append an entry to the Raft log. Takes ownership of the bytes, also after a failure.
 * @return STI_OK, STI_E_NOT_CONTROLLER, STI_E_UNAVAILABLE */
[[nodiscard]] int quorum_append(struct quorum *quorum, struct buffer *entry);
/* Allocate an instance and register its metrics. */
struct quorum *quorum_new(const struct sti_host *host, const struct quorum_conf *conf);
/* Free an instance that is not open. */
void quorum_free(void *self);
/* Open the folder, and start C-Raft if this node is a member already. This function and the next
 * three are slots of struct sti_metadata, and run on the calling thread.
 * @return STI_E_PRECONDITION (opened before), or as quorum_recover, quorum_start_raft,
 * host->cluster_join and the peer plugin's `info` and `serve` */
[[nodiscard]] int quorum_open(void *self, const struct sti_metadata_fsm *fsm, void *fsm_ctx,
                              struct sti_err *err);
/* Fail all proposals, and close. Exits with status 1 if the disk hangs for 10 s. */
void quorum_close(void *self);
/* Start to transfer leadership to another voter, if this node leads. */
void quorum_resign(void *self);
/* Start to remove a node from the cluster.
 * @return STI_OK, STI_E_NOT_CONTROLLER, STI_E_NOT_FOUND, STI_E_PRECONDITION (the node leads, or
 * fewer than two voters would remain) */
[[nodiscard]] int quorum_remove(void *self, int32_t node_id, struct sti_err *err);

/* ---- fsm.c ----------------------------------------------------------------------------------- */
/* Fill `quorum->raft_fsm` with the callbacks for C-Raft. */
void quorum_fsm_init(struct quorum *quorum);
/* Fill `quorum->logged` from the entries of `quorum->stored` that follow its snapshot. */
void quorum_read_logged_members(struct quorum *quorum);
/* Write the plugin's part of a snapshot, which precedes the broker's part. */
void quorum_state_put(struct buffer *out, uint64_t index, uint64_t term,
                      const struct quorum_members *members);
/* Copy the leader, the term and the members to the fields that other threads read. */
void quorum_publish(struct quorum *quorum);

/* ---- links.c --------------------------------------------------------------------------------- */
/* Return the link to an address, and connect if there is none. NULL if that fails.
 * @param configured  the address is in node.cluster */
struct quorum_link *quorum_link_connect(struct quorum *quorum, const char *address,
                                        bool configured);
/* True if this node and the other one have joined the same cluster. */
bool quorum_is_same_cluster(const struct quorum *quorum, const struct quorum_identity *other);
/* Return the connected link to a member, or NULL. */
struct quorum_link *quorum_link_of(struct quorum *quorum, uint64_t raft_id);
/* Periodic work: connect to new members, drop unneeded links, and send the hellos that are due. */
void quorum_links_step(struct quorum *quorum, uint64_t now_us);
/* Send hello on all links again, because the identity of this node has changed. */
void quorum_links_announce(struct quorum *quorum);
/* Call `method` with the request `out`, which is freed. `run` is posted when the call has ended.
 * @param call  from quorum_alloc; `run` frees it with quorum_call_free
 * @return false if nothing was sent; `call` is then freed */
bool quorum_call(struct quorum *quorum, struct quorum_link *link, const char *method,
                 struct buffer *out, struct quorum_call *call,
                 void (*run)(struct quorum *quorum, struct quorum_event *event));
/* Free a call and its response. */
void quorum_call_free(struct quorum_call *call);
/* Return the call that contains `event`. */
struct quorum_call *quorum_call_of(struct quorum_event *event);
/* Send a Raft message, in parts if it is large. It is dropped if the member is not connected. */
void quorum_send(void *ctx, raft_id to, const struct buffer *message);
/* Register the peer service "raft". @return as the peer plugin's `serve` */
[[nodiscard]] int quorum_serve(struct quorum *quorum, struct sti_err *err);

/* ---- bootstrap.c ----------------------------------------------------------------------------- */
/* Begin to wait for the call of a cluster. Runs during open, just before quorum_serve. */
void quorum_bootstrap_listen(struct quorum *quorum);
/* Record that a member of a cluster has called this node, which is not a member yet. */
void quorum_bootstrap_called(struct quorum *quorum, const struct quorum_identity *caller);
/* True if this node, which is not a member, has waited for a call and knows of no cluster. */
bool quorum_knows_no_cluster(const struct quorum *quorum);
/* True if this member leads, or has heard from a leader recently. */
bool quorum_has_leader(struct quorum *quorum);
/* Periodic work: create or join a cluster, and keep this node's member record up to date. */
void quorum_bootstrap_step(struct quorum *quorum, uint64_t now_us);
/* Create the Raft log of a new cluster that has only this node. Runs during open.
 * @return as quorum_log_begin and host->cluster_join */
[[nodiscard]] int quorum_bootstrap_single(struct quorum *quorum, const char *cluster_id,
                                          struct sti_err *err);

/* Return a random Raft id from 1 to 2^63 - 1. */
uint64_t quorum_new_raft_id(const struct sti_host *host);

/* ---- recover.c ------------------------------------------------------------------------------- */
/* Complete what `streamit cluster init` or `recover` has prepared. Runs during open.
 * @return STI_E_PRECONDITION (the preparation is incomplete or pointless), or as
 * quorum_log_open */
[[nodiscard]] int quorum_recover(struct quorum *quorum, struct sti_err *err);

/* ---- restored.c ------------------------------------------------------------------------------ */
/* Find out whether this member was restored from a copy. Runs during open, after
 * quorum_start_raft. */
void quorum_restored_open(struct quorum *quorum);
/* Periodic work: regain trust, raise the alarm after a contradiction, and write the note. */
void quorum_restored_step(struct quorum *quorum, uint64_t now_us);
/* Write the start of this member into a hello. */
void quorum_start_put(const struct quorum *quorum, struct buffer *out);
/* Read the start of member `raft_id` from its hello, and write the report for it. */
void quorum_report_put(struct quorum *quorum, uint64_t raft_id, struct cursor *in,
                       struct buffer *out);
/* Read the report from the response to a hello. */
void quorum_report_get(struct quorum *quorum, struct quorum_link *link, struct cursor *in);

/* ---- members.c ------------------------------------------------------------------------------- */
/* Return the member with this Raft id, or NULL. */
struct quorum_member *quorum_member_of(const struct quorum_members *members, uint64_t raft_id);
/* True if the Raft id belongs to one of the last QUORUM_REMOVED_MAX removed members. */
bool quorum_was_removed(const struct quorum_members *members, uint64_t raft_id);
/* Add a member, or update its identity. A removed member is not added again. */
void quorum_members_join(struct quorum_members *members, const struct quorum_identity *identity);
/* Remove a member, and remember its Raft id. */
void quorum_members_remove(struct quorum_members *members, uint64_t raft_id);
/* Write or read the members, for a snapshot. Malformed input fails the cursor. */
void quorum_members_put(const struct quorum_members *members, struct buffer *out);
void quorum_members_get(struct quorum_members *members, struct cursor *in);
/* Replace the content of `to` by a copy of `from`. */
void quorum_members_copy(struct quorum_members *to, const struct quorum_members *from);
/* Free the array of members. */
void quorum_members_fini(struct quorum_members *members);

/* ---- voters.c -------------------------------------------------------------------------------- */
/* Return the role of a member in C-Raft's configuration, or -1 if it has none. */
int quorum_role_of(const struct quorum *quorum, uint64_t raft_id);
/* The same, but a promotion counts only when it is committed. Until then it can be lost with the
 * leader, so the cluster does not yet tolerate the failure that the new vote suggests. */
int quorum_reported_role_of(const struct quorum *quorum, uint64_t raft_id);
/* On the leader, start the next change that adjusts C-Raft's configuration to the members. */
void quorum_voters_step(struct quorum *quorum);
/* Transfer leadership to the connected voter with the longest log, if there is one. */
void quorum_transfer(struct quorum *quorum);

/* ---- proposals.c ----------------------------------------------------------------------------- */
/* Queue a proposal. Its `done` runs only after STI_OK.
 * @return STI_OK, STI_E_INVALID_ARGUMENT (empty command), STI_E_MESSAGE_TOO_LARGE,
 * STI_E_UNAVAILABLE (not open), STI_E_THROTTLED (proposals_max)
 * @thread any */
[[nodiscard]] int quorum_propose(void *self, struct sti_proposal *proposal, struct sti_err *err);
/* Propose an item of the plugin itself. QUORUM_LEAVE is retried until it is applied. A failure of
 * another item is not reported; callers propose again. */
void quorum_propose_internal(struct quorum *quorum, enum quorum_item_kind kind, const void *data,
                             size_t len);
/* Send the waiting proposals to the leader, or append them if this node leads. */
void quorum_proposals_flush(struct quorum *quorum, uint64_t now_us);
/* Complete the proposal `number` of this process, which has been applied. */
void quorum_proposals_applied(struct quorum *quorum, uint64_t number, uint64_t index, int verdict,
                              const struct sti_err *err);
/* Requeue the proposals that were sent before `term`, once an entry of `term` has been applied. */
void quorum_proposals_term(struct quorum *quorum, uint64_t term);
/* Fail the proposals that were sent up to `term`, because a restored snapshot may contain them. */
void quorum_proposals_restored(struct quorum *quorum, uint64_t term);
/* Periodic work: fail the proposals that have timed out. */
void quorum_proposals_step(struct quorum *quorum, uint64_t now_us);
/* Fail all remaining proposals, during close. */
void quorum_proposals_fail_all(struct quorum *quorum);
/* On the leader, append a group of proposals from any node, without its duplicates.
 * @return STI_OK, STI_E_UNSUPPORTED (header), STI_E_INVALID_ARGUMENT (items), STI_E_NOT_CONTROLLER,
 * STI_E_DISK_FULL, STI_E_UNAVAILABLE */
[[nodiscard]] int quorum_proposals_accept(struct quorum *quorum, struct cursor *in);

/* Write the header of an entry. `count` items must follow. */
void quorum_entry_put(struct buffer *out, uint64_t term, uint64_t session, uint32_t count);
/* Write one item of an entry. */
void quorum_item_put(struct buffer *out, enum quorum_item_kind kind, uint64_t number,
                     const void *data, size_t len);

#endif /* STREAMIT_METADATA_RAFT_INTERNAL_H */
