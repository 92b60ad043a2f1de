/* internal.h -- one instance: C-Raft, and what a cluster needs around it.
 *
 * Story. The instance finds the nodes of node.cluster (links.c), and with them forms a cluster or
 * joins theirs (bootstrap.c). From then on C-Raft runs (engine.c), over our disk and network
 * (io.h). What anybody proposes goes to the leader, which makes it an entry of the Raft log; every
 * node applies it, and the one that proposed it answers its caller (proposals.c). Entries also
 * carry who the members are (members.c). The leader brings the library's configuration in line with
 * that, and decides who votes (voters.c).
 *
 * Threads. All of it runs as urgent tasks, one at a time, and so has no locks; none waits for the
 * disk, which has a strand of its own. Whatever comes from elsewhere is an event: a task that is
 * posted to the urgent strand, and after which mra_run_due_work does what has become due. `mu` guards
 * what other threads ask for: the state, what is proposed, and a copy of who leads and who the
 * members are. It is held over no call.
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
    MRA_FAST_STEP_US = 10000,
    MRA_STEP_US = 100000, /* how often time is looked at while something is to be done */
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

/* A task of this instance on the urgent strand. `run` frees what the event is part of. */
struct mra_event {
    struct sti_task task;
    struct mra *mra;
    void (*run)(struct mra *mra, struct mra_event *event);
};

/* ---- who is who ------------------------------------------------------------------------------ */

/* What a node says of itself. */
struct mra_identity {
    char cluster_id[STI_CLUSTER_ID_LEN + 1]; /* "": it has none yet */
    uint64_t raft_id;                        /* 0: likewise */
    int32_t node_id;
    char disk_id[MRA_DISK_ID_MAX + 1];
    char address[MRA_ADDRESS_MAX + 1];
};

void mra_identity_put(struct buffer *out, const struct mra_identity *identity);
void mra_identity_get(struct cursor *in, struct mra_identity *identity);

/* A member of the cluster. Part of the replicated state. */
struct mra_member {
    struct mra_identity identity;
    bool leaving; /* shall be taken out */
    int role;     /* as C-Raft has it, or -1; not replicated, for `members` alone */
};

struct mra_members {
    struct mra_member *items;
    size_t count, capacity;
    uint64_t removed_ids[MRA_REMOVED_MAX]; /* Raft ids that were taken out, the newest first */
};

/* ---- the others ------------------------------------------------------------------------------ */

/* A connection to an address from the configuration or of a member. */
struct mra_link {
    struct mra_link *next;
    struct mra *mra;
    struct sti_peer_connection *connection;
    int state;       /* enum sti_peer_state */
    int32_t node_id; /* of the other side, while it is up */
    uint64_t incarnation;
    bool configured; /* stands in node.cluster */
    bool identified; /* `card` came over this connection */
    bool hello_pending;
    uint64_t hello_us;            /* when to say hello again */
    struct mra_identity identity; /* of the node there, as it was last known */
    struct sti_task drop;         /* hangs up, when nobody wants it any more */
    struct mra_event dropped;
    char address[MRA_ADDRESS_MAX + 1];
};

/* A call under way. */
struct mra_call {
    struct sti_peer_call call;
    struct mra_event event; /* posted when it has ended, unless `run` is NULL */
    struct mra_link *link;
    int status;
    uint8_t *response; /* owned */
    size_t response_len;
    uint64_t first, last, term; /* proposals.c: what it carries */
    bool resend;
};

/* ---- proposals ------------------------------------------------------------------------------- */

/* What an entry holds. */
enum mra_item_kind {
    MRA_COMMAND = 1,    /* of the broker */
    MRA_LEAD = 2,       /* a new leader, by its Raft id: all before it is applied now */
    MRA_JOIN = 3,       /* a member is new, or has changed: its card */
    MRA_LEAVE = 4,      /* a member shall be taken out: its Raft id */
    MRA_REMOVE = 5,     /* it is out */
    MRA_SOLE_MEMBER = 6 /* the others are lost: a card, of the only member */
};

struct mra_session;

struct mra_proposals {
    uint64_t session;             /* a random number of this start: whose commands these are */
    uint64_t next_number;         /* of the next command that is sent */
    struct list waiting;          /* in the order in which they shall be sent */
    struct list sent;             /* in the order of their numbers */
    uint64_t retry_us;            /* the leader takes none until then */
    struct mra_link *link;        /* that the last call was made over, */
    uint64_t link_term;           /* in this term */
    unsigned calls;               /* under way */
    struct mra_session *sessions; /* leader: what came from others in this term */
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
    struct mra_journal journal; /* the disk strand's, between open and close */

    /* The urgent strand's. */
    struct mra_identity self;
    bool listed;              /* is one of node.cluster */
    struct mra_stored stored; /* until C-Raft has started */
    struct raft raft;
    struct raft_fsm raft_fsm;
    struct mra_io io;
    bool running;           /* C-Raft is */
    bool creating;          /* it will be as soon as the folder is made */
    struct sti_err failure; /* of the restore at open */
    bool closing;
    struct sti_timer timer;
    bool armed;
    uint64_t step_us; /* when to look at the time again */
    struct mra_link *links;
    struct mra_members members;
    uint64_t index;         /* of the last command of the broker */
    uint64_t applied_term;  /* of the last entry */
    uint64_t lead_term;     /* in which an entry MRA_LEAD was proposed */
    uint64_t ready_term;    /* ... and applied */
    uint64_t reported_term; /* in which the broker was told that it leads; 0: it does not */
    uint64_t election_us;   /* when to begin an election; 0: no reason */
    raft_id lost_leader;    /* ... since this leader is gone */
    bool removed;           /* the cluster has said so */
    uint64_t snapshot_us;   /* no snapshot before: the disk was full */
    uint64_t applied_bytes; /* since the last snapshot */
    uint64_t warn_us;       /* when to say again which node is missing; 0: not yet */
    uint64_t join_us;       /* when to ask to be a member again */
    uint64_t fast_join_us;  /* ... often until then: this node has just begun */
    bool changing;          /* a change of the configuration is under way */
    struct raft_change change;
    struct raft_transfer transfer;
    bool transferring;
    raft_id leader_id; /* as last published */
    struct mra_event io_event, opened_event;
    struct sti_task strand_end_task; /* of the disk strand */
    struct mra_proposals proposals;
    struct buffer parts; /* of a message that comes in several calls */
    uint64_t parts_from;

    pthread_mutex_t mu;
    pthread_cond_t changed;
    enum mra_phase phase;
    bool ended;         /* C-Raft is closed */
    unsigned in_flight; /* events and calls */
    struct list inbox;
    size_t pending; /* proposals that are not answered */
    bool inbox_posted;
    struct mra_event inbox_event;
    bool leads;
    uint64_t term;
    int32_t leader; /* node id, -1: unknown */
    struct mra_members view;
};

/* ---- engine.c */
/* Run it as an urgent task. Any thread. */
void mra_post(struct mra *mra, struct mra_event *event,
              void (*run)(struct mra *mra, struct mra_event *event));
void mra_work_begin(struct mra *mra);
void mra_work_end(struct mra *mra);
/* Do what has become due. After each event. */
void mra_run_due_work(struct mra *mra);
/* `found` says who this node is: begin. @return STI_OK, what restore returned, STI_E_DATA_LOSS */
int mra_start_raft(struct mra *mra, struct sti_err *err);
/* Open the journal in the folder of the instance, and fill `mra->found`.
 * @return as mra_journal_open */
int mra_open_journal(struct mra *mra, struct sti_err *err);
bool mra_leads(struct mra *mra);
/* Make an entry of the Raft log. Takes the bytes. @return STI_OK, STI_E_NOT_CONTROLLER,
 * STI_E_UNAVAILABLE */
int mra_append(struct mra *mra, struct buffer *entry);
int mra_new(struct mra **out, const struct sti_host *host, const struct mra_conf *conf,
            struct sti_err *err);
void mra_free(void *self);
/* The slots of struct sti_metadata. close waits, at most CLOSE_MS for the disk. */
int mra_open(void *self, const struct sti_metadata_fsm *fsm, void *fsm_ctx, struct sti_err *err);
void mra_close(void *self);
void mra_resign(void *self);
int mra_remove(void *self, int32_t node_id, struct sti_err *err);

/* ---- fsm.c: entries are applied, snapshots written and read */
void mra_fsm_init(struct mra *mra);
/* The part of a snapshot that stands before the broker's. */
void mra_state_put(struct buffer *out, uint64_t index, uint64_t term,
                   const struct mra_members *members);
/* What others may ask for has changed. */
void mra_publish(struct mra *mra);

/* ---- links.c */
/* Connect to an address, unless that is done. */
void mra_link_connect(struct mra *mra, const char *address, bool configured);
/* The connection to a member; NULL: there is none now. */
struct mra_link *mra_link_of(struct mra *mra, uint64_t raft_id);
void mra_links_step(struct mra *mra, uint64_t now_us);
/* This node has become another: tell the others. */
void mra_links_announce(struct mra *mra);
/* Make a call with `out` as its request. @return false: nothing was sent, and the call is freed */
bool mra_call(struct mra *mra, struct mra_link *link, const char *method, struct buffer *out,
              struct mra_call *call, void (*run)(struct mra *mra, struct mra_event *event));
void mra_call_free(struct mra_call *call);
struct mra_call *mra_call_of(struct mra_event *event);
void mra_send(void *ctx, raft_id to, const struct buffer *message);
int mra_serve(struct mra *mra, struct sti_err *err);

/* ---- bootstrap.c */
void mra_bootstrap_step(struct mra *mra, uint64_t now_us);
/* Found a cluster of this node alone, on the calling thread. */
int mra_bootstrap_single(struct mra *mra, const char *cluster_id, struct sti_err *err);

uint64_t mra_new_raft_id(const struct sti_host *host);

/* ---- recover.c */
/* Do what was prepared while the node was stopped. At open, when the journal is read.
 * @return as mra_journal_open; STI_E_PRECONDITION */
int mra_recover(struct mra *mra, struct sti_err *err);

/* ---- members.c */
struct mra_member *mra_member_of(const struct mra_members *members, uint64_t raft_id);
bool mra_was_removed(const struct mra_members *members, uint64_t raft_id);
void mra_members_join(struct mra_members *members, const struct mra_identity *identity);
void mra_members_remove(struct mra_members *members, uint64_t raft_id);
void mra_members_put(const struct mra_members *members, struct buffer *out);
void mra_members_get(struct mra_members *members, struct cursor *in);
void mra_members_copy(struct mra_members *to, const struct mra_members *from);
void mra_members_fini(struct mra_members *members);

/* ---- voters.c */
/* Bring the configuration of C-Raft one step nearer to the members. On the leader. */
void mra_voters_step(struct mra *mra);
void mra_transfer(struct mra *mra);

/* ---- proposals.c */
int mra_propose(void *self, struct sti_proposal *proposal, struct sti_err *err);
/* A record of the plugin's own. */
void mra_propose_internal(struct mra *mra, enum mra_item_kind kind, const void *data, size_t len);
/* Send what waits to the leader, or make entries of it here. */
void mra_proposals_flush(struct mra *mra, uint64_t now_us);
/* An item of this session was applied. */
void mra_proposals_applied(struct mra *mra, uint64_t number, uint64_t index, int verdict,
                           const struct sti_err *err);
/* An entry of this term was applied: what was sent in an earlier one will never be. */
void mra_proposals_term(struct mra *mra, uint64_t term);
/* A snapshot up to this term was restored: what was sent until then may be in it. */
void mra_proposals_restored(struct mra *mra, uint64_t term);
void mra_proposals_step(struct mra *mra, uint64_t now_us);
/* Answer all that is left. */
void mra_proposals_fail_all(struct mra *mra);
/* Entries from another node. @return what to answer */
int mra_proposals_accept(struct mra *mra, struct cursor *in);

/* The head of an entry, which items follow. */
void mra_entry_put(struct buffer *out, uint64_t term, uint64_t session, uint32_t count);
void mra_item_put(struct buffer *out, enum mra_item_kind kind, uint64_t number, const void *data,
                  size_t len);

#endif /* STREAMIT_METADATA_RAFT_INTERNAL_H */
