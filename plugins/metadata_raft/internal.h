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
    MRA_ADDRESS_MAX = 255,
    MRA_DISK_ID_MAX = 32,
    MRA_REMOVED_MAX = 64,
    MRA_VOTERS_MAX = 8, /* voters_max, and leaving voters that are being replaced */
    MRA_FAST_STEP_US = 10000,
    MRA_STEP_US = 100000, /* interval of the periodic work */
    MRA_GROUP_BYTES = 256 * 1024,
    MRA_GROUP_COUNT = 1024
};

#define MRA_SERVICE "raft"

struct mra_conf {
    int64_t election_timeout_ms, heartbeat_ms, proposal_timeout_ms;
    int64_t snapshot_log_bytes, snapshot_log_entries;
    int64_t log_reserve_bytes, proposals_max, voters_max;
};

struct mra;

/* A task on the urgent strand. If the event is part of a heap object, `run` frees that object. */
struct mra_event {
    struct sti_task task;
    struct mra *mra;
    void (*run)(struct mra *mra, struct mra_event *event);
};

/* ---- members --------------------------------------------------------------------------------- */

/* The identity of a node. Nodes exchange it when they connect, and members replicate it. */
struct mra_identity {
    char cluster_id[STI_CLUSTER_ID_LEN + 1]; /* "": the node has no cluster yet */
    uint64_t raft_id;                        /* 0: the node has no cluster yet */
    int32_t node_id;
    char disk_id[MRA_DISK_ID_MAX + 1];
    char address[MRA_ADDRESS_MAX + 1];
};

/* Write a string of at most 255 bytes, after one byte with its length. */
void mra_text_put(struct buffer *out, const char *text);
/* Read such a string into `text`, which is all zero. The cursor fails if it does not fit. */
void mra_text_get(struct cursor *in, char *text, size_t size);
/* Write or read an identity. Malformed input fails the cursor. */
void mra_identity_put(struct buffer *out, const struct mra_identity *identity);
void mra_identity_get(struct cursor *in, struct mra_identity *identity);

/* A member of the cluster. Part of the replicated state. */
struct mra_member {
    struct mra_identity identity;
    bool leaving; /* the member is to be removed */
    int role;     /* C-Raft's role, or -1; not replicated, set by mra_publish */

    /* What this node has observed; not replicated. */
    uint64_t heard_us;   /* when the last Raft message of the member arrived */
    uint64_t unready_us; /* on the leader: since when it is silent or behind; 0: it is neither */
};

struct mra_members {
    struct mra_member *items;
    size_t count, capacity;
    uint64_t removed_ids[MRA_REMOVED_MAX]; /* Raft ids of removed members, the newest first */
};

/* ---- restored members ------------------------------------------------------------------------ */

/* What a member says about its log in the response to a hello. */
struct mra_report {
    uint64_t raft_id; /* 0: there is no report */
    raft_term term;
    struct mra_position end;
    uint8_t voter_count;
    uint64_t voters[MRA_VOTERS_MAX];
};

/* The last known start of another member. */
struct mra_start {
    uint64_t raft_id, number, incarnation;
};

/* The starts of this member and of the others, as in the note of restored.c. */
struct mra_starts {
    uint64_t previous; /* the number of the start before this one */
    uint64_t durable;  /* the number of this start, once the note has it; 0 before */
    struct mra_start *others;
    size_t count;
    bool saved;        /* the last write of the note has everything */
    bool writing;      /* that write is in progress */
    bool alarmed;      /* a contradiction was reported */
    uint64_t write_us; /* the note is not written before this time */
    uint64_t warn_us;  /* when to warn about missing reports */
};

/* ---- connections ----------------------------------------------------------------------------- */

/* A connection to an address of node.cluster, of a member, or one that another node has named. */
struct mra_link {
    struct mra_link *next;
    struct mra *mra;
    struct sti_peer_connection *connection;
    int state;       /* enum sti_peer_state */
    int32_t node_id; /* the remote node, while the connection is up */
    uint64_t incarnation;
    bool configured; /* the address is in node.cluster */
    bool identified; /* `identity` was received since the last connect */
    bool hurried;    /* a hello has restarted the connection attempt in this outage */
    bool hello_pending;
    bool greeted;                 /* both nodes were members at the last hello */
    uint64_t hello_us;            /* no hello is sent before this time */
    uint64_t named_until_us;      /* another node has named the address: keep the link so long */
    struct mra_identity identity; /* the last known identity of the remote node */
    struct mra_report report;     /* its last report; it stays valid after a disconnect */
    raft_index announced_commit;  /* the last index that announce_commit has sent */
    struct sti_task drop;         /* hangs up when the link is no longer needed */
    struct mra_event dropped;
    char address[MRA_ADDRESS_MAX + 1];
};

/* An outgoing call. */
struct mra_call {
    struct sti_peer_call call;
    struct mra_event event; /* posted when the call has ended, unless `run` is NULL */
    struct mra_link *link;
    int status;
    uint8_t *response; /* owned */
    size_t response_len;
    uint64_t first, last, term; /* for a group of proposals: their numbers and term */
    bool resend;
};

/* ---- proposals ------------------------------------------------------------------------------- */

/* The kind of an item. An entry of the Raft log holds one or more items. */
enum mra_item_kind {
    MRA_COMMAND = 1,    /* a command of the broker */
    MRA_LEAD = 2,       /* a new leader's first entry; payload: its Raft id */
    MRA_JOIN = 3,       /* adds or updates a member; payload: its identity */
    MRA_LEAVE = 4,      /* marks a member as leaving; payload: its Raft id */
    MRA_REMOVE = 5,     /* removes a member from the list; payload: its Raft id */
    MRA_SOLE_MEMBER = 6 /* recovery from a lost majority; payload: the only member's identity */
};

struct mra_session;

struct mra_proposals {
    uint64_t session;             /* a random number that identifies this process in entries */
    uint64_t next_number;         /* the number that the last sent proposal has received */
    struct list waiting;          /* proposals to send, in order */
    struct list sent;             /* proposals that are sent but not applied, ordered by number */
    uint64_t retry_us;            /* nothing is sent before this time */
    struct mra_link *link;        /* the link of the last call */
    uint64_t link_term;           /* the term of the last call */
    unsigned calls;               /* calls in flight */
    struct mra_session *sessions; /* on the leader: the proposing processes of this term */
    uint64_t sessions_term;
};

/* ---- the instance ---------------------------------------------------------------------------- */

enum mra_phase { MRA_NEW, MRA_OPEN, MRA_CLOSING, MRA_CLOSED };

struct mra_metrics {
    struct sti_metric *commands, *refused, *snapshots, *log_bytes, *index, *term, *elections;
    struct sti_histogram *commit_us;
};

struct mra {
    const struct sti_host *host;
    const struct mra_conf *conf;
    struct sti_binding peer;
    struct mra_metrics metrics;
    const struct sti_metadata_fsm *fsm;
    void *fsm_ctx;
    struct sti_strand disk;
    struct mra_journal journal; /* only the disk strand uses it between open and close */

    /* Only the urgent strand uses these fields after open. */
    struct mra_identity self;
    bool listed;              /* this node is in node.cluster */
    struct mra_stored stored; /* the content of the journal, until C-Raft has started */
    struct raft raft;
    struct raft_fsm raft_fsm;
    struct mra_io io;
    bool running;           /* C-Raft is running */
    bool creating;          /* the disk strand is creating the journal */
    struct sti_err failure; /* the error of a restore during open */
    bool closing;
    struct sti_timer timer;
    bool armed;
    uint64_t step_us; /* when the periodic work runs next */
    struct mra_link *links;
    struct mra_members members;
    uint64_t index;         /* index of the last applied command of the broker */
    uint64_t applied_term;  /* term of the last applied entry */
    uint64_t lead_term;     /* the last term in which this node appended MRA_LEAD */
    uint64_t ready_term;    /* the last term in which it applied its own MRA_LEAD */
    uint64_t reported_term; /* the term whose leadership the broker was notified of; 0: none */
    uint64_t election_us;   /* when to start an early election; 0: none is planned */
    raft_id lost_leader;    /* the leader whose end is the reason for that election */
    uint64_t heard_us;      /* when the last Raft message arrived, or C-Raft started */
    bool removed;           /* the cluster has removed this node */
    uint64_t snapshot_us;   /* no snapshot is taken before this time */
    uint64_t applied_bytes, applied_commands; /* since the last snapshot */
    uint64_t warn_us;      /* when to warn about a missing node; 0: not scheduled yet */
    uint64_t join_us;      /* when to repeat the request to join */
    uint64_t fast_join_us; /* until then, that request is repeated quickly */
    bool changing;         /* a configuration change is in progress */
    struct raft_change change;
    struct raft_transfer transfer;
    bool transferring;
    raft_id leader_id; /* the leader that was last published */
    struct mra_event io_event, opened_event;
    struct sti_task strand_end_task; /* the last task of the disk strand */
    struct mra_proposals proposals;
    struct mra_starts starts;
    struct buffer parts; /* the received parts of a large message */
    uint64_t parts_from;

    pthread_mutex_t mu;
    pthread_cond_t changed;
    enum mra_phase phase;
    bool ended;         /* C-Raft has been closed */
    unsigned in_flight; /* events, calls, tasks and the armed timer; close waits for them */
    struct list inbox;
    size_t pending; /* accepted proposals that have not completed */
    bool inbox_posted;
    struct mra_event inbox_event;
    bool leads;
    uint64_t term;
    int32_t leader; /* the leader's node id; -1: unknown */
    struct mra_members view;
};

/* ---- engine.c -------------------------------------------------------------------------------- */
/* Post an event to the urgent strand. @thread any */
void mra_post(struct mra *mra, struct mra_event *event,
              void (*run)(struct mra *mra, struct mra_event *event));
/* Count the start or the end of work that close waits for. @thread any */
void mra_work_begin(struct mra *mra);
void mra_work_end(struct mra *mra);
/* Run finished requests, update leadership, send proposals, start disk work, and arm the timer.
 * Every event ends with this call. */
void mra_run_due_work(struct mra *mra);
/* Start C-Raft from `mra->stored`. During open, this runs on the calling thread.
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_DATA_LOSS, STI_E_UNSUPPORTED, an error of fsm->restore */
int mra_start_raft(struct mra *mra, struct sti_err *err);
/* Open the journal in the folder of the instance, and fill `mra->found`.
 * @return as mra_journal_open */
int mra_open_journal(struct mra *mra, struct sti_err *err);
/* True if C-Raft is in the leader state. */
bool mra_leads(struct mra *mra);
/* Append an entry to the Raft log. Takes ownership of the bytes, also after a failure.
 * @return STI_OK, STI_E_NOT_CONTROLLER, STI_E_UNAVAILABLE */
int mra_append(struct mra *mra, struct buffer *entry);
/* Allocate an instance and register its metrics. @return STI_OK, STI_E_NO_MEMORY */
int mra_new(struct mra **out, const struct sti_host *host, const struct mra_conf *conf,
            struct sti_err *err);
/* Free an instance that is not open. */
void mra_free(void *self);
/* Open the folder, and start C-Raft if this node is a member already. This function and the next
 * three are slots of struct sti_metadata, and run on the calling thread.
 * @return STI_E_PRECONDITION (opened before), or as mra_recover, mra_start_raft, host->cluster_join
 * and the peer plugin's `info` and `serve` */
int mra_open(void *self, const struct sti_metadata_fsm *fsm, void *fsm_ctx, struct sti_err *err);
/* Fail all proposals, and close. Exits with status 1 if the disk hangs for 10 s. */
void mra_close(void *self);
/* Start to transfer leadership to another voter, if this node leads. */
void mra_resign(void *self);
/* Start to remove a node from the cluster.
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_NOT_CONTROLLER, STI_E_NOT_FOUND, STI_E_PRECONDITION (the
 * node leads, or fewer than two voters would remain) */
int mra_remove(void *self, int32_t node_id, struct sti_err *err);

/* ---- fsm.c ----------------------------------------------------------------------------------- */
/* Fill `mra->raft_fsm` with the callbacks for C-Raft. */
void mra_fsm_init(struct mra *mra);
/* Write the plugin's part of a snapshot, which precedes the broker's part. */
void mra_state_put(struct buffer *out, uint64_t index, uint64_t term,
                   const struct mra_members *members);
/* Copy the leader, the term and the members to the fields that other threads read. */
void mra_publish(struct mra *mra);

/* ---- links.c --------------------------------------------------------------------------------- */
/* Return the link to an address, and connect if there is none. NULL if that fails.
 * @param configured  the address is in node.cluster */
struct mra_link *mra_link_connect(struct mra *mra, const char *address, bool configured);
/* Return the connected link to a member, or NULL. */
struct mra_link *mra_link_of(struct mra *mra, uint64_t raft_id);
/* Periodic work: connect to new members, drop unneeded links, and send the hellos that are due. */
void mra_links_step(struct mra *mra, uint64_t now_us);
/* Send hello on all links again, because the identity of this node has changed. */
void mra_links_announce(struct mra *mra);
/* Call `method` with the request `out`, which is freed. `run` is posted when the call has ended.
 * @param call  from mra_alloc; `run` frees it with mra_call_free
 * @return false if nothing was sent; `call` is then freed */
bool mra_call(struct mra *mra, struct mra_link *link, const char *method, struct buffer *out,
              struct mra_call *call, void (*run)(struct mra *mra, struct mra_event *event));
/* Free a call and its response. */
void mra_call_free(struct mra_call *call);
/* Return the call that contains `event`. */
struct mra_call *mra_call_of(struct mra_event *event);
/* Send a Raft message, in parts if it is large. It is dropped if the member is not connected. */
void mra_send(void *ctx, raft_id to, const struct buffer *message);
/* Register the peer service "raft". @return as the peer plugin's `serve` */
int mra_serve(struct mra *mra, struct sti_err *err);

/* ---- bootstrap.c ----------------------------------------------------------------------------- */
/* Periodic work: create or join a cluster, and keep this node's member record up to date. */
void mra_bootstrap_step(struct mra *mra, uint64_t now_us);
/* Create the journal of a new cluster that has only this node. Runs during open.
 * @return as mra_journal_begin and host->cluster_join */
int mra_bootstrap_single(struct mra *mra, const char *cluster_id, struct sti_err *err);

/* Return a random Raft id from 1 to 2^63 - 1. */
uint64_t mra_new_raft_id(const struct sti_host *host);

/* ---- recover.c ------------------------------------------------------------------------------- */
/* Complete what `streamit cluster init` or `recover` has prepared. Runs during open.
 * @return STI_E_PRECONDITION (the preparation is incomplete or pointless), or as
 * mra_journal_open */
int mra_recover(struct mra *mra, struct sti_err *err);

/* ---- restored.c ------------------------------------------------------------------------------ */
/* Find out whether this member was restored from a copy. Runs during open, after mra_start_raft. */
void mra_restored_open(struct mra *mra);
/* Periodic work: regain trust, raise the alarm after a contradiction, and write the note. */
void mra_restored_step(struct mra *mra, uint64_t now_us);
/* Write the start of this member into a hello. */
void mra_start_put(const struct mra *mra, struct buffer *out);
/* Read the start of member `raft_id` from its hello, and write the report for it. */
void mra_report_put(struct mra *mra, uint64_t raft_id, struct cursor *in, struct buffer *out);
/* Read the report from the response to a hello. */
void mra_report_get(struct mra *mra, struct mra_link *link, struct cursor *in);

/* ---- members.c ------------------------------------------------------------------------------- */
/* Return the member with this Raft id, or NULL. */
struct mra_member *mra_member_of(const struct mra_members *members, uint64_t raft_id);
/* True if the Raft id belongs to one of the last MRA_REMOVED_MAX removed members. */
bool mra_was_removed(const struct mra_members *members, uint64_t raft_id);
/* Add a member, or update its identity. A removed member is not added again. */
void mra_members_join(struct mra_members *members, const struct mra_identity *identity);
/* Remove a member, and remember its Raft id. */
void mra_members_remove(struct mra_members *members, uint64_t raft_id);
/* Write or read the members, for a snapshot. Malformed input fails the cursor. */
void mra_members_put(const struct mra_members *members, struct buffer *out);
void mra_members_get(struct mra_members *members, struct cursor *in);
/* Replace the content of `to` by a copy of `from`. */
void mra_members_copy(struct mra_members *to, const struct mra_members *from);
/* Free the array of members. */
void mra_members_fini(struct mra_members *members);

/* ---- voters.c -------------------------------------------------------------------------------- */
/* Return the role of a member in C-Raft's configuration, or -1 if it has none. */
int mra_role_of(const struct mra *mra, uint64_t raft_id);
/* On the leader, start the next change that adjusts C-Raft's configuration to the members. */
void mra_voters_step(struct mra *mra);
/* Transfer leadership to the connected voter with the longest log, if there is one. */
void mra_transfer(struct mra *mra);

/* ---- proposals.c ----------------------------------------------------------------------------- */
/* Queue a proposal. Its `done` runs only after STI_OK.
 * @return STI_OK, STI_E_INVALID_ARGUMENT (empty command), STI_E_MESSAGE_TOO_LARGE, STI_E_NO_MEMORY,
 * STI_E_UNAVAILABLE (not open), STI_E_THROTTLED (proposals_max)
 * @thread any */
int mra_propose(void *self, struct sti_proposal *proposal, struct sti_err *err);
/* Propose an item of the plugin itself. MRA_LEAVE is retried until it is applied. A failure of
 * another item is not reported; callers propose again. */
void mra_propose_internal(struct mra *mra, enum mra_item_kind kind, const void *data, size_t len);
/* Send the waiting proposals to the leader, or append them if this node leads. */
void mra_proposals_flush(struct mra *mra, uint64_t now_us);
/* Complete the proposal `number` of this process, which has been applied. */
void mra_proposals_applied(struct mra *mra, uint64_t number, uint64_t index, int verdict,
                           const struct sti_err *err);
/* Requeue the proposals that were sent before `term`, once an entry of `term` has been applied. */
void mra_proposals_term(struct mra *mra, uint64_t term);
/* Fail the proposals that were sent up to `term`, because a restored snapshot may contain them. */
void mra_proposals_restored(struct mra *mra, uint64_t term);
/* Periodic work: fail the proposals that have timed out. */
void mra_proposals_step(struct mra *mra, uint64_t now_us);
/* Fail all remaining proposals, during close. */
void mra_proposals_fail_all(struct mra *mra);
/* On the leader, append a group of proposals from any node, without its duplicates.
 * @return STI_OK, STI_E_UNSUPPORTED (header), STI_E_INVALID_ARGUMENT (items), STI_E_NOT_CONTROLLER,
 * STI_E_DISK_FULL, STI_E_UNAVAILABLE */
int mra_proposals_accept(struct mra *mra, struct cursor *in);

/* Write the header of an entry. `count` items must follow. */
void mra_entry_put(struct buffer *out, uint64_t term, uint64_t session, uint32_t count);
/* Write one item of an entry. */
void mra_item_put(struct buffer *out, enum mra_item_kind kind, uint64_t number, const void *data,
                  size_t len);

#endif /* STREAMIT_METADATA_RAFT_INTERNAL_H */
