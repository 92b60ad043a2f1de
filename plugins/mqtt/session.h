/* session.h -- an instance of the plugin, the session of a connection, and what their files share.
 *
 * A session lasts as long as its connection, and only that connection's thread uses it. Callbacks
 * change its fields, and session.c then does what has become possible.
 *
 * Acknowledgements must be in the order of their messages. The gateway gives its results in order,
 * and so does the store. So a packet that would overtake earlier ones stays in the listener's input
 * until the session is quiet: all its messages have their results.
 */
#ifndef STREAMIT_MQTT_SESSION_H
#define STREAMIT_MQTT_SESSION_H

#include <pthread.h>

#include "index.h"
#include "names.h"
#include "store.h"

/* The options; plugin.c has their table. */
struct mqtt_conf {
    struct sti_option_rows rules;
    const char *fallback_topic;
    int64_t retained_bytes_max;
};

/* One instance. */
struct mqtt {
    const struct sti_host *host;
    const struct mqtt_conf *conf;
    struct sti_binding gateway;
    struct mapping mapping;
    struct store *store;
    atomic_size_t write_bytes; /* of all sessions */
    pthread_mutex_t clients_mu;
    struct index clients; /* of struct client; those with one key in the order of their logins */
};

/* A message from a client. */
struct message {
    struct bytes name, properties, payload;
    uint16_t packet_id; /* 0 with QoS 0, and in a will */
    uint8_t qos;
    bool retain, is_will;
};

enum session_phase {
    AWAITS_CONNECT,
    AWAITS_LOGIN,
    AWAITS_PREDECESSOR, /* an older connection of the same client has not finished yet */
    CONNECTED
};

enum { RANDOM_ID_SIZE = 17 };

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
    bool asks_for_session, has_assigned_id;
    bool has_ended; /* the callback `ending` has run */

    /* publish.c */
    uint32_t record_count;        /* without a result from the gateway */
    struct store_request *writes; /* its retained messages, and acknowledgements behind them */
    struct store_request *last_write, *unstarted_write; /* the first whose record has no result */
    size_t write_bytes;
    uint32_t owed_count; /* the writes that have a packet ID */
    uint8_t *unreleased; /* a bit for each packet ID of QoS 2 before its PUBREL; or NULL */
    uint32_t unreleased_count;

    /* subscribe.c */
    struct filter **filters; /* a slot is NULL if it is free */
    uint32_t slot_count;
    size_t filter_bytes;
    struct suback *suback;       /* of the SUBSCRIBE in progress; or NULL */
    struct store_request *sync;  /* that it waits for; or NULL */
    struct replay *replay;       /* NULL unless retained messages are being sent */
    char origin[RANDOM_ID_SIZE]; /* "" before its first No Local subscription */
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
/* Take the result of a subscription of the gateway, or its later failure. */
void mqtt_subscribe_result(struct session *session, uint64_t tag, int status,
                           const struct sti_err *err);
void mqtt_subscribe_deliver(struct session *session, uint64_t tag, const char *topic,
                            const struct sti_record *record);
/* Send the SUBACK when it is complete. With `is_woken`, also send retained messages. */
void mqtt_subscribe_advance(struct session *session, bool is_woken);
void mqtt_subscribe_fini(struct session *session);

#endif /* STREAMIT_MQTT_SESSION_H */
