/* session.h -- an instance of the plugin, the session of a connection, and what their files share.
 *
 * A struct session lasts as long as its connection, and only that connection's thread uses it.
 * Callbacks change its fields, and session.c then does what has become possible. The exception is its
 * subscriber, which belongs to the hub, and has all that a persistent session stores.
 *
 * Acknowledgements must be in the order of their messages. The gateway gives its results in order,
 * and so does the store. So a packet that would overtake earlier ones stays in the listener's input
 * until the session is quiet: all its messages have their results.
 */
#ifndef STREAMIT_MQTT_SESSION_H
#define STREAMIT_MQTT_SESSION_H

#include <pthread.h>

#include "hub.h"
#include "store.h"

/* The options; plugin.c has their table. */
struct mqtt_conf {
    struct sti_option_rows rules;
    const char *fallback_topic;
    int64_t retained_bytes_max, subscription_bytes_max, session_bytes_max;
    int64_t session_expiry_ms;
};

/* One instance. */
struct mqtt {
    const struct sti_host *host;
    const struct mqtt_conf *conf;
    struct sti_binding gateway;
    struct mapping mapping;
    struct store *store;
    struct hub *hub;
    atomic_size_t write_bytes; /* of all sessions */
    pthread_mutex_t clients_mu;
    struct index clients; /* of struct client; those with one key in the order of their logins */
    pthread_mutex_t backlog_mu; /* the broker may ask for the backlog while the node stops */
    bool is_stopping;           /* @locks backlog_mu */
};

/* A message from a client. */
struct message {
    struct bytes name, properties, payload;
    uint16_t packet_id; /* 0 with QoS 0, and in a will */
    uint8_t qos;
    bool retain, is_will;
};

struct will {
    struct message message; /* it points into `data` */
    uint32_t delay_s;
    uint8_t data[];
};

/* A message as a record, which points into the message and into this struct. */
struct converted {
    struct sti_gateway_message record;
    char topic[TOPIC_SIZE];
    struct headers headers;
};

/* What becomes of one filter of a SUBSCRIBE or an UNSUBSCRIBE. */
struct result {
    struct bytes text;
    uint8_t options, reason;
    bool is_new;
};

/* A SUBACK, UNSUBACK, PUBREC or PUBCOMP that may have to wait. */
struct reply {
    TAILQ_ENTRY(reply) node;
    uint64_t ticket; /* of the write that it follows; 0: none */
    enum mqtt_type type;
    enum mqtt_reason reason;
    uint16_t packet_id;
    uint32_t subscription_id;
    size_t size, count;
    struct result results[]; /* the texts of a SUBACK follow them */
};

enum session_phase {
    AWAITS_CONNECT,
    AWAITS_LOGIN,
    AWAITS_PREDECESSOR, /* an older connection of the same client has not finished yet */
    AWAITS_LEDGER,
    CONNECTED
};

/* Our Receive Maximum: the records of a client that the gateway takes without a wait. */
enum { RECEIVE_WINDOW = 1024 };

struct session {
    const struct sti_connection *conn;
    struct mqtt *mqtt;
    enum session_phase phase;
    enum mqtt_version version;
    bool is_3_1;             /* its version is MQTT_3_1_1, which hardly differs */
    bool is_bridge;          /* its filters have No Local and Retain As Published */
    uint32_t packet_len_max; /* that the client accepts */
    bool wants_reasons;      /* as texts in PUBACK and PUBREC */
    bool awaits_quiet;       /* the input is held */
    bool is_closing;
    bool is_mute;            /* nothing more may be sent */
    struct goodbye *goodbye; /* the DISCONNECT that follows the last acknowledgement; or NULL */

    /* connect.c */
    struct client *client; /* NULL without a client ID, and when it has nothing left to publish */
    struct will *will;     /* or NULL */
    bool starts_clean, asks_for_session, has_assigned_id;
    bool has_ended; /* the callback `ending` has run */

    /* publish.c */
    uint32_t record_count;        /* without a result from the gateway */
    struct store_request *writes; /* its retained messages, and acknowledgements behind them */
    struct store_request *last_write, *unstarted_write; /* the first whose record has no result */
    size_t write_bytes;
    uint32_t owed_count; /* the writes that have a packet ID */
    uint8_t *unreleased; /* a bit for each packet ID of QoS 2 before its PUBREL; or NULL */
    uint32_t unreleased_count;

    /* resume.c */
    struct subscriber subscriber;
    uint64_t ledger_sync;   /* that must end before it is verified; 0: none */
    uint64_t claim_ticket;  /* of the write with which it has taken the session over */
    uint64_t id_ticket;     /* of the last write of its packet IDs */
    uint64_t wait_until_us; /* before the CONNACK, or for the retained messages */
    bool has_read_ledger, is_present;

    /* subscribe.c, replies.c and replay.c */
    struct reply *suback;       /* of the SUBSCRIBE that holds the input; or NULL */
    uint64_t lane_sync;         /* that it waits for first; or 0 */
    struct store_request *sync; /* that it waits for next; or NULL */
    bool wants_retained;
    TAILQ_HEAD(, reply) replies;
    size_t reply_bytes, suback_count; /* of `replies` */
    struct replay *replay;            /* NULL unless retained messages are to be sent */
};

/* ---- session.c */

extern const struct sti_protocol mqtt_protocol;

/* Close the connection because of an error. The client gets a CONNACK or a DISCONNECT that says
 * why, if its version has one. The log gets `text`. */
void mqtt_session_fail(struct session *session, enum mqtt_reason reason, const char *text);
/* Fail unless a packet was read to its end without an error. @return true if it was */
bool mqtt_session_check(struct session *session, struct reader *body, const char *packet);
/* Send a PUBACK, PUBREC, PUBCOMP or DISCONNECT. Only MQTT 5 has the reason, and `text` or NULL. */
void mqtt_session_respond(struct session *session, enum mqtt_type type, uint16_t packet_id,
                          enum mqtt_reason reason, const char *text);
/* Write 16 random hexadecimal digits. */
void mqtt_random_id(const struct session *session, char out[RANDOM_ID_SIZE]);

static inline bool mqtt_session_is_quiet(const struct session *session)
{
    return session->record_count == 0 && session->writes == NULL;
}

/* ---- connect.c */

void mqtt_handle_connect(struct session *session, struct reader body);
void mqtt_handle_disconnect(struct session *session, struct reader body);
/* Send a CONNACK that refuses, if the client's version has a code for the reason. */
void mqtt_connect_refuse(struct session *session, enum mqtt_reason reason);
/* After the login: end the older connection of the same client. */
void mqtt_connect_take_over(struct session *session);
/* Accept the connection once that has finished, and end it if a newer one has come. */
void mqtt_connect_advance(struct session *session);
/* Publish the will, if any. */
void mqtt_connect_end(struct session *session);
/* Drop the will, and let a newer connection of the same client go on. May be called again. */
void mqtt_connect_fini(struct session *session);

/* ---- publish.c */

/* @return false if the packet must wait until the session is quiet */
bool mqtt_handle_publish(struct session *session, uint8_t flags, struct reader body);
void mqtt_handle_pubrel(struct session *session, struct reader body);
/* Check the rules for the name and the properties of a message, which set in->error. */
void mqtt_message_check(const struct message *message, struct reader *in);
/* @param why  set after an error, to a constant */
enum mqtt_reason mqtt_message_convert(const struct mapping *mapping, const struct message *message,
                                      const char *origin, struct converted *out, const char **why);
/* Take the packet IDs of QoS 2 that a stored session has. */
void mqtt_publish_restore(struct session *session, const uint16_t *ids, size_t count);
/* Publish a message, unless it has no place in the node.
 * @param dry_run  only check it
 * @param why      set after an error, to a constant */
enum mqtt_reason mqtt_message_publish(struct session *session, const struct message *message,
                                      bool dry_run, const char **why);
/* End the connection because of a packet that the listener has no room for. */
void mqtt_publish_refuse_size(struct session *session);
/* Take a result from the gateway. */
void mqtt_publish_result(struct session *session, uint64_t tag, int status,
                         const struct sti_err *err);
/* Acknowledge the retained messages that are done. */
void mqtt_publish_advance(struct session *session);
void mqtt_publish_fini(struct session *session);

/* ---- subscribe.c */

void mqtt_handle_subscribe(struct session *session, struct reader body);
void mqtt_handle_unsubscribe(struct session *session, struct reader body);
/* Take the next steps of session->suback, and queue it after the last. */
void mqtt_subscribe_advance(struct session *session);
/* A SUBACK is about to be sent. Without `is_stored`, it refuses its filters. @locks the hub's */
void mqtt_subscribe_end(struct session *session, struct reply *suback, bool is_stored);
void mqtt_subscribe_fini(struct session *session);

/* ---- resume.c */

/* Attach the subscriber to the hub, when the older connections of this node have finished. */
void mqtt_resume_begin(struct session *session, struct bytes client_id);
/* Take the next steps. @return true when the CONNACK may follow; otherwise a `woken` does */
bool mqtt_resume_is_done(struct session *session);
/* Look whether a connection that has begun unverified can now write its session. */
void mqtt_resume_verify(struct session *session);
/* Store that a message of QoS 2 is in its topic, or that its ID is free again. */
void mqtt_resume_note_id(struct session *session, uint16_t id, bool is_received);
void mqtt_resume_set_expiry(struct session *session, uint32_t expiry_s);
/* Write the session, and leave the hub. May be called again. */
void mqtt_resume_end(struct session *session);

/* ---- replies.c */

/* @param extra_len  bytes after the results */
struct reply *mqtt_reply_new(enum mqtt_type type, uint16_t packet_id, size_t count,
                             size_t extra_len);
/* Queue a reply, which is given. */
void mqtt_reply_add(struct session *session, struct reply *reply);
/* Send a PUBREC or a PUBCOMP, after the last write of the packet IDs. */
void mqtt_reply_to_qos_2(struct session *session, enum mqtt_type type, uint16_t packet_id,
                         enum mqtt_reason reason);
/* Send those that need not wait any longer. */
void mqtt_replies_advance(struct session *session);
bool mqtt_replies_are_full(const struct session *session);
void mqtt_replies_fini(struct session *session);

/* ---- deliver.c */

void mqtt_handle_puback(struct session *session, struct reader body);
/* Send what waits, as far as the client takes it. Only in `woken`. */
void mqtt_deliver_turn(struct session *session);
/* Send one message. @locks the hub's
 * @return STI_OK; STI_E_WOULD_BLOCK: a `woken` follows; another error: the client does not get it */
[[nodiscard]] int mqtt_deliver(struct session *session, const char *topic,
                               const struct payload *payload, struct parcel *parcel);
/* Take a parcel that is in no queue: keep it until its PUBACK if it was sent with QoS 1, or else
 * free it. @locks the hub's */
void mqtt_deliver_end(struct subscriber *subscriber, struct parcel *parcel);

/* ---- replay.c */

/* Some filters want their retained messages. */
void mqtt_replay_begin(struct session *session);
/* A filter is repeated or gone, so its messages do not continue where they were. */
void mqtt_replay_forget(struct session *session, const struct filter *filter);
/* @return true if none is left to send @locks the hub's */
bool mqtt_replay_continue(struct session *session);
/* Note it if all were sent and acknowledged. @locks the hub's */
void mqtt_replay_settle(struct session *session);

/* ---- wills.c */

/* Give the will to the hub, if it has a delay. @return false if it must be published now */
bool mqtt_will_delay(struct session *session);

#endif /* STREAMIT_MQTT_SESSION_H */
