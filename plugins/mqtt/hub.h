/* hub.h -- what all subscribers of a node share: readers, filters and stored sessions.
 *
 *     partition --> reader --> tree of filters --> the outbox of a subscriber --> its connection
 *
 * Each partition that some filter needs has a *lane* with one live reader. A subscriber that has
 * caught up follows that reader, and has no state for the partition. Otherwise it has a *cursor*: it
 * has messages without a PUBACK, has been offline, or has a full outbox. A cursor that is behind
 * rides a *pass*, a second reader that it shares with others, until that reaches the live one.
 *
 * An outbox is only a cache of the log. It can be dropped at any time, which moves the cursors back.
 * So a session is its filters and a place in each partition, and the *ledger* stores just that.
 *
 * One lock guards all of this, and every function here needs it unless its comment says otherwise.
 * Connections change the state on their threads. Only the hub's strand calls the gateway's clients.
 */
#ifndef STREAMIT_MQTT_HUB_H
#define STREAMIT_MQTT_HUB_H

#include <stdatomic.h>

#include "budget.h"
#include "headers.h"
#include "ledger.h"
#include "names.h"
#include "streamit/broker_backlog.h"
#include "streamit/engine.h"
#include "tree.h"

#define SECOND_US UINT64_C(1000000)
#define NEVER_US  UINT64_MAX

enum {
    RANDOM_ID_SIZE = 17,
    STORED_FILTER_BYTES = 16,    /* about what a filter needs in the ledger, besides its text */
    IN_FLIGHT_MAX = 64,          /* messages of QoS 1 to one client; a crash can repeat these */
    OUTBOX_BYTES_MAX = 256 << 10 /* of one subscriber, unless it has only one message */
};

/* A topic that this node knows. */
struct topic {
    struct bytes key, id_key;
    uint8_t id[16];
    uint64_t created_index;
    uint64_t stamp; /* marks it as seen, in a loop over the topics */
    int32_t partition_count;
    uint32_t watch_count; /* the subscribers that have it among their `watches` */
    struct lane **lanes;  /* one for each partition while it is read; otherwise NULL */
    char name[];
};

struct log_reader {
    struct lane *lane;
    struct place place;
    LIST_HEAD(, cursor) riders;
    LIST_ENTRY(log_reader) in_lane; /* of a pass */
    bool is_open;                   /* in the gateway; its tag is the address of this struct */
    bool has_begun;                 /* it has had a result */
};

struct lane {
    struct topic *topic; /* NULL: the lane is closed, and the strand frees it */
    uint64_t number;     /* from hub.clock; unlike an address, it sorts the same way in each run */
    int32_t partition;
    struct log_reader live;
    int64_t first_offset; /* of the live reader */
    uint64_t retry_us;    /* after a reader has failed */

    LIST_HEAD(, log_reader) passes;
    bool has_remapped;           /* it has had such a cursor since it was opened */
    LIST_HEAD(, cursor) waiting; /* for a pass */
    uint64_t pass_us;            /* when the newest pass began */
    uint64_t unwanted_count;     /* records that passes have read for nobody since then */
    uint64_t search_us;          /* the earliest time to look at `waiting` again */

    /* Numbers from hub.clock. A sync ends when the live reader has all that was committed before. */
    uint64_t sync_wanted, sync_asked, sync_done, sync_failed;

    LIST_ENTRY(lane) in_due;
    bool is_due;
};

/* The filters from this serial on were added when the live reader was at `place`. */
struct start {
    uint32_t serial;
    struct place place;
};

struct cursor {
    struct bytes key; /* the bytes of lane->number */
    struct lane *lane;
    struct subscriber *subscriber;
    struct place from; /* earlier records were given to the outbox, or were not wanted */
    struct log_reader
        *reader;             /* NULL: it waits for a pass, or is parked until its outbox has room */
    LIST_ENTRY(cursor) node; /* among the riders of its reader, or in lane->waiting */
    bool is_waiting;
    bool has_read_back;    /* it has ridden a pass, so its end is worth a write */
    uint32_t parcel_count; /* in the outbox, and in flight */
    int64_t online_offset; /* earlier records get no delivery with QoS 0; -1: lane->first_offset */
    struct start *starts;  /* in the order of their serials */
    uint32_t start_count;

    /* After a change of the mapping, a cursor reads its backlog also under the names that the
     * records had before. And where it has had no place, it passes the records that are older than
     * the last write of its session. */
    uint8_t flags;    /* 0, or PLACE_REMAPPED and how its keys were made */
    int64_t since_ms; /* 0: none */

    struct place settled; /* see mqtt_cursors_settle */
};

TAILQ_HEAD(parcels, parcel);

/* The part of a connection that the hub can reach. */
struct subscriber {
    const struct sti_connection *conn;
    struct hub *hub; /* NULL unless it is attached */
    LIST_ENTRY(subscriber) in_hub, in_waiters;
    bool is_waiter;
    struct bytes key; /* the user, a zero byte, and the client ID; or only the first two */
    char origin[RANDOM_ID_SIZE]; /* "" before its first No Local subscription */
    atomic_bool is_replaced;     /* a newer connection has its session; read without the lock */

    /* watches.c */
    struct index filters;    /* also those that wait for their SUBACK */
    struct index watches;    /* of struct topic: where the names of its filters can be */
    size_t filter_len;       /* of their texts, with STORED_FILTER_BYTES for each */
    uint32_t wildcard_count; /* filters that begin with a wildcard */
    uint32_t serial;         /* of its newest filters */
    bool has_stale_watches;

    /* cursors.c */
    struct index cursors;
    uint32_t parked_count, start_count;
    struct filter *matches; /* while one record is being matched */
    struct subscriber *next_match;

    /* outbox.c */
    struct parcels queued, sent;
    size_t queued_bytes;
    uint16_t sent_count, sent_max;
    uint16_t packet_id;    /* of the last message that was sent */
    uint16_t repeat_count; /* messages that the connection before has sent without a PUBACK */
    bool is_blocked;       /* the connection takes no message now */

    /* resume.c and save.c */
    uint32_t expiry_s; /* 0: the session ends with the connection */
    bool is_verified;  /* no newer session was in the ledger when it began */
    bool has_delayed_will;
    bool owes_retained;     /* some filter does */
    bool has_saved_debt;    /* its stored session says so */
    bool has_places;        /* its stored session needs them */
    struct generation seen; /* of the stored session when it began; or zero */
    struct stored *stored;  /* NULL until it has written its session */
    uint64_t save_us;       /* when to write its positions; 0: they are written */
    uint64_t saved_us;
    uint16_t *received; /* packet IDs of QoS 2 with a stored record, before their PUBREL */
    size_t received_count;
};

/* A client of the gateway. Each has few reads in flight, so a slow pass delays only other passes. */
struct link {
    struct hub *hub;
    struct sti_gateway_client *client; /* NULL before its first use */
    struct sti_gateway_callbacks callbacks;
    atomic_bool is_woken;
};

enum { LINK_LIVE, LINK_PASSES, LINK_LEDGER, LINK_WILLS, LINK_COUNT };

struct hub {
    const struct sti_host *host;
    const struct sti_gateway *gateway; /* NULL: nobody can subscribe, and nothing is stored */
    void *gateway_self;
    const struct mapping *mapping;
    uint64_t mapping_hash;
    struct store *store;
    struct budget subscription_budget;
    struct sti_work *running;
    struct sti_strand strand;
    struct sti_task task;
    struct sti_timer timer;
    atomic_bool is_posted, is_stopping;

    pthread_mutex_t mu; /* it comes before the lock of the store */
    struct link links[LINK_COUNT];
    uint64_t now_us, next_us; /* on the strand: the start of this step, and when the next is due */
    uint64_t timer_us, tick_us;
    bool is_asleep; /* no tick is due; a new subscriber ends that */
    uint64_t clock; /* gives numbers that count up */
    LIST_HEAD(, subscriber) subscribers;
    LIST_HEAD(, subscriber) waiters; /* woken after each sync and write, and each second */

    /* watches.c */
    struct branch tree;
    struct index topics, topics_by_id;
    uint64_t known_index; /* of the cluster state from which `topics` comes */

    /* lanes.c */
    LIST_HEAD(, lane) due_lanes;
    uint64_t read_count; /* records of live readers since the last checkpoint */

    /* outbox.c */
    size_t queued_bytes, queued_bytes_max;

    /* ledger.c and save.c */
    struct ledger ledger;
    uint64_t checkpoint_us;
    struct sti_string checkpoint; /* a value that waits for `checkpoint_ticket`; or none */
    uint64_t checkpoint_ticket;

    /* wills.c */
    struct index wills;
    uint64_t will_us; /* none is due before this */
    LIST_HEAD(, delayed_will) sent_wills;

    /* report.c */
    struct sti_metric *waiting_sessions, *lost_records, *denied_records;
    uint64_t lost_us, loss_count, failed_us;
    char last_loss[320];
    struct sti_err read_failure;
};

/* Take the lock, in a callback of the gateway. */
static inline struct hub *mqtt_link_lock(void *user)
{
    struct hub *hub = ((struct link *)user)->hub;

    pthread_mutex_lock(&hub->mu);
    return hub;
}

static inline bool mqtt_hub_has_peers(const struct hub *hub)
{
    return hub->host->node != NULL && hub->host->node->cluster_count > 0;
}

static inline const char *subscriber_user(const struct subscriber *subscriber)
{
    return (const char *)subscriber->key.data;
}

/* True if No Local keeps a record with this header mqtt-origin from a filter. */
static inline bool mqtt_filter_is_own(const struct filter *filter, struct bytes origin)
{
    return (filter->options & NO_LOCAL) && origin.len > 0 &&
           bytes_equal(origin, bytes_of(filter->subscriber->origin));
}

/* ---- hub.c. Those of the lifecycle run on the main thread, without the lock. */

struct hub_limits {
    uint64_t subscription_bytes, session_bytes;
};

/* @param gateway  borrowed, like `mapping` and `store`; may be NULL */
struct hub *mqtt_hub_new(const struct sti_host *host, const struct sti_binding *gateway,
                         const struct mapping *mapping, struct store *store,
                         struct hub_limits limits);
/* Have the topic of the sessions claimed, and read it if it exists. */
[[nodiscard]] int mqtt_hub_start(struct hub *hub, struct sti_err *err);
/* All subscribers must be gone. @return STI_OK; STI_E_TIMED_OUT: call again */
[[nodiscard]] int mqtt_hub_free(struct hub *hub, uint32_t deadline_ms, struct sti_err *err);

/* Have the strand make a step. Any thread, with or without the lock. */
void mqtt_hub_post(struct hub *hub);
/* True if a time has come. Otherwise a step follows then. @thread the strand, in a step */
bool mqtt_hub_is_due(struct hub *hub, uint64_t due_us);
/* The client of a link, which is opened if necessary; NULL after an error. @thread the strand */
struct sti_gateway_client *mqtt_hub_client(struct hub *hub, int index, struct sti_err *err);
/* Wake a connection after the next sync or write, or within a second. */
void mqtt_hub_await(struct subscriber *subscriber);
void mqtt_hub_wake_waiters(struct hub *hub);

/* ---- watches.c */

/* Follow the cluster state: topics and partitions that are new, and topics that are gone. */
void mqtt_topics_refresh(struct hub *hub);
struct topic *mqtt_topic_by_id(const struct hub *hub, const uint8_t id[16]);
/* Close the topics that nobody watches, and let wildcards take those that a new rule allows. */
void mqtt_topics_tick(struct hub *hub);
void mqtt_topics_fini(struct hub *hub);

/* Check that a subscriber may read some topic of a filter, and audit that. Without the lock. */
enum mqtt_reason mqtt_filter_authorize(const struct subscriber *subscriber, struct bytes text);
/* Add a filter that is not in the tree yet. Its memory is counted, but no limit is checked. */
struct filter *mqtt_filter_new(struct subscriber *subscriber, struct bytes text);
void mqtt_filter_free(struct filter *filter);
/* Watch the topics of a new filter from now on, and sync their lanes.
 * @param number  from hub.clock, and the same in each call for one SUBSCRIBE
 * @return STI_OK; STI_E_WOULD_BLOCK: call again; STI_E_UNAVAILABLE */
[[nodiscard]] int mqtt_filter_sync(struct filter *filter, uint64_t number);
/* Watch exactly the topics of the filters. One that was created after `known_index` is read from its
 * beginning, and an older one from `since_ms`, or with 0 from now on. */
void mqtt_watches_update(struct subscriber *subscriber, uint64_t known_index, int64_t since_ms);
void mqtt_watch_add(struct subscriber *subscriber, struct topic *topic);

/* ---- lanes.c */

extern const struct sti_gateway_callbacks mqtt_lane_callbacks;

/* @param from  0, or STI_FROM_END */
struct lane *mqtt_lane_new(struct hub *hub, struct topic *topic, int32_t partition, int64_t from);
/* It must have no cursors. */
void mqtt_lane_close(struct hub *hub, struct lane *lane);
/* Have the strand look at a lane. */
void mqtt_lane_touch(struct hub *hub, struct lane *lane);
/* Let a cursor without a reader ride one, now or when a pass begins. */
void mqtt_lane_enter(struct hub *hub, struct cursor *cursor);
/* Open, sync and close readers. @thread the strand */
void mqtt_lanes_step(struct hub *hub);

/* ---- cursors.c */

struct cursor *mqtt_cursor_find(const struct subscriber *subscriber, const struct lane *lane);
/* Find or make a cursor, and park it at `from`. */
struct cursor *mqtt_cursor_park(struct subscriber *subscriber, struct lane *lane,
                                struct place from);
/* Let it ride a reader, which must not be beyond it; or with NULL, wait for a pass. */
void mqtt_cursor_move(struct cursor *cursor, struct log_reader *reader);
/* Free it if it has caught up, and has no message without a PUBACK. */
void mqtt_cursor_trim(struct cursor *cursor);
/* It must have no parcels. */
void mqtt_cursor_free(struct cursor *cursor);
void mqtt_cursor_add_start(struct cursor *cursor, struct start start);
/* Note that the mapping has changed. @param flags  how the keys of its topic were made before */
void mqtt_cursor_remap(struct cursor *cursor, uint8_t flags);
/* Let the parked cursors go on, if the outbox has room. */
void mqtt_cursors_resume(struct subscriber *subscriber);
/* Set `settled` of each cursor to the place before which all is delivered and acknowledged. */
void mqtt_cursors_settle(struct subscriber *subscriber);
/* Give a record to the riders of its reader that want it. @return false if there is none */
bool mqtt_cursors_dispatch(struct hub *hub, struct log_reader *reader,
                           const struct sti_record *record, int32_t epoch);

/* ---- outbox.c */

/* A record in memory, which all its parcels share. */
struct payload {
    uint32_t refs;
    size_t size;
    struct bytes name;
    struct sti_record record;
    int64_t expires_ms;
};

/* A message for one subscriber. */
struct parcel {
    TAILQ_ENTRY(parcel) node;
    struct cursor *cursor;   /* NULL: a retained message, or its topic is gone */
    struct payload *payload; /* NULL once it is sent */
    struct place place;      /* of its record */
    uint16_t packet_id;      /* once it is sent */
    uint8_t flags;           /* of its PUBLISH: the QoS and RETAIN */
    uint32_t id_count;
    uint32_t subscription_ids[];
};

enum { PUBLISH_QOS_1 = 0x02 };

/* Copy a record, with one reference. @return NULL without memory */
struct payload *mqtt_payload_new(struct hub *hub, struct bytes name,
                                 const struct sti_record *record);
void mqtt_payload_unref(struct hub *hub, struct payload *payload);
/* True if the outbox and the hub have room for a message of this size. */
bool mqtt_outbox_has_room(const struct subscriber *subscriber, size_t size);
/* Queue a parcel, which is given, and wake the connection. */
void mqtt_outbox_add(struct subscriber *subscriber, struct parcel *parcel);
/* Remove a parcel from the queue, and drop its payload. Its cursor still counts it. */
void mqtt_outbox_take(struct subscriber *subscriber, struct parcel *parcel);
/* Drop what was not sent, and park its cursors there. */
void mqtt_outbox_rewind(struct subscriber *subscriber);
/* Drop all that belongs to a topic, with its cursors. */
void mqtt_outbox_forget(struct subscriber *subscriber, const struct topic *topic);
/* True if the hub has memory for more messages, if necessary after rewinding blocked outboxes. */
bool mqtt_outboxes_make_room(struct hub *hub);

/* ---- save.c */

/* Put the session of a verified subscriber into the ledger, or end a stored one that has nothing
 * left. @return the ticket of that write; 0 if there is none */
uint64_t mqtt_session_save(struct subscriber *subscriber, bool is_connected);
/* The same, but soon, and together with others. */
void mqtt_session_save_later(struct subscriber *subscriber);
/* Take the filters and places of a stored session. @param writer  of its generation */
void mqtt_session_restore(struct subscriber *subscriber, const struct saved *saved,
                          uint64_t writer);
/* Write the sessions and the checkpoint that are due. @thread the strand */
void mqtt_sessions_tick(struct hub *hub);

/* ---- wills.c */

extern const struct sti_gateway_callbacks mqtt_will_callbacks;

/* Drop the delayed will of a session, if any. */
void mqtt_will_cancel(struct hub *hub, struct bytes key);
/* True while a will of this session is on its way to its topic. */
bool mqtt_will_is_sent(const struct hub *hub, struct bytes key);
/* Publish those that are due. @thread the strand */
void mqtt_wills_step(struct hub *hub);
void mqtt_wills_fini(struct hub *hub);

/* ---- report.c */

void mqtt_report_init(struct hub *hub);
/* Retention has deleted records before they were read. @param subscriber  NULL: all that had caught up */
void mqtt_report_lost(struct hub *hub, const struct subscriber *subscriber, const struct lane *lane,
                      int64_t first, int64_t end);
/* Set the conditions that `streamit doctor` and the console show.
 * @return true if one of them can end while the hub has nothing else to do */
bool mqtt_report_tick(struct hub *hub);

/* ---- backlog.c */

/* Implements sti_backlog.positions. It takes the lock itself. */
int mqtt_backlog_visit(struct hub *hub,
                       void (*visit)(void *arg, const struct sti_backlog_position *at), void *arg);

#endif /* STREAMIT_MQTT_HUB_H */
