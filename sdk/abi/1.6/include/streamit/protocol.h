/* streamit/protocol.h -- interface "streamit.protocol": a network protocol without sockets or
 * threads. Since ABI 1.3; what is marked "Since 1.1" needs ABI 1.4.
 *
 * A protocol turns the bytes of a connection into records, and records into bytes. Its listener, an
 * instance of transport_tcp, has the port, TLS, timeouts and limits, and a client of
 * "streamit.gateway" for each connection. gateway.h has the guarantees and the statuses.
 *
 *   opened ---> receive* ---> logged_in ---> receive*, published*, record* ---> ending ---> closed
 *
 * Threads. The callbacks of a connection run on one thread, which serves other connections too, so
 * they must not block. Other connections run on other threads at the same time. The functions of a
 * connection, except `wake`, may be called only inside its own callbacks. None runs a callback.
 *
 * Back pressure needs no code. The listener delays `receive` while a login or a subscription has no
 * result, too many records wait, or the client does not read its responses. It delays `record`
 * while the client does not read.
 *
 * Reloads. Replacing a protocol replaces its listeners, which closes their connections. Every
 * `closed` has run before the protocol's `stop`.
 *
 * Caveats. Input is untrusted, and has no terminating zero. A connection can close between any two
 * callbacks; its unused input is then dropped. The node does not count memory that a protocol
 * allocates, so the protocol must limit it.
 *
 * Tests. `streamit-conform FILE.so` tests these rules.
 */
#ifndef STREAMIT_PROTOCOL_H
#define STREAMIT_PROTOCOL_H

#include "streamit/gateway.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_PROTOCOL_ID    "streamit.protocol"
#define STI_PROTOCOL_MAJOR 1
#define STI_PROTOCOL_MINOR 1

/* A connection, valid from `opened` until `closed` returns. Its functions copy their arguments. If
 * memory runs out, or a call breaks a rule, the listener closes the connection and logs why. */
struct sti_connection {
    uint32_t struct_size;
    uint32_t flags;              /* STI_GATEWAY_ENCRYPTED */
    void *self;                  /* the protocol's instance, from `create` */
    void *state;                 /* state_size bytes, at first zero, and aligned for any type */
    const struct sti_host *host; /* of the listener: for the log, the clock and metrics */
    const char *peer;            /* the client's address: "127.0.0.1:60838" */
    const char *principal;       /* "User:alice"; NULL before `logged_in` */

    /* Queue bytes for the client. Pieces are sent together. `data` may be NULL if len is 0. */
    void (*send)(const struct sti_connection *conn, const void *data, size_t len);
    /* End the connection after its records have their results and its output has been sent. Only
     * `ending`, `published` and `closed` follow. The connection cannot subscribe any more, and can
     * publish only in `ending`.
     * @param error  for the log, which gets the first one of a connection; NULL: a normal end */
    void (*close)(const struct sti_connection *conn, const char *error);
    /* Close the connection whenever no input arrives for this time. With 0, the default, the
     * listener's connection_idle_ms applies, unless the connection has a subscription. */
    void (*set_idle_ms)(const struct sti_connection *conn, uint32_t idle_ms);

    /* Log in, at most once; `logged_in` or `closing` follows. A connection that has not logged in
     * within the listener's stall_timeout_ms is closed.
     * @param login  the listener sets flags, listener, peer, certificate and subject. If it is NULL
     * or has no secret, the client is the user of its certificate, or else anonymous */
    void (*login)(const struct sti_connection *conn, const struct sti_gateway_login *login);
    /* Store a record; `published` follows. The client must have logged in. */
    void (*publish)(const struct sti_connection *conn, const struct sti_gateway_message *message,
                    uint64_t tag);
    /* Add a subscription. The client must have logged in. `err` may be NULL.
     * @return STI_OK: `subscribed` or `unsubscribed` follows; an error of sti_gateway.subscribe;
     * STI_E_PRECONDITION (the connection is closing) */
    int (*subscribe)(const struct sti_connection *conn,
                     const struct sti_gateway_subscription *subscription, uint64_t tag,
                     struct sti_err *err);
    /* Remove a subscription at once, without a callback. An unknown tag is ignored. */
    void (*unsubscribe)(const struct sti_connection *conn, uint64_t tag);

    /* Since 1.1. Test STI_HAS(conn, set_timer), or give the descriptor an abi_minor of 4. */

    uint64_t max_message_bytes; /* the option of the listener */
    /* Ask for `woken` after this time, or about 50 ms later. A connection has one timer, which
     * fires once. A call replaces the earlier one, and 0 cancels it. */
    void (*set_timer)(const struct sti_connection *conn, uint32_t after_ms);
    /* Ask for `woken` now. This is how another connection or a task reaches this one. Any thread
     * may call it until `closed` returns, so use a lock that `closed` takes too. It takes no lock
     * itself. */
    void (*wake)(const struct sti_connection *conn);
    /* Delay callbacks while the protocol waits for something of its own; each call replaces the
     * earlier one. The end of the input and set_idle_ms wait with `receive`, so the protocol must
     * limit that time. Afterwards `receive` gets the unused input again, as after a login.
     * @param what  STI_HOLD_*; 0: nothing is delayed */
    void (*hold)(const struct sti_connection *conn, uint32_t what);
    /* Call this before sending `len` bytes of a topic from the protocol's own memory, such as a
     * cache. It does what precedes `record`: it checks the client's right to read and the room in
     * the output, and charges the quota. The client must have logged in.
     * @return STI_OK; STI_E_WOULD_BLOCK: try again in the `woken` that follows;
     * STI_E_PERMISSION_DENIED; STI_E_PRECONDITION (the connection is closing) */
    int (*admit)(const struct sti_connection *conn, const char *topic, size_t len);
};

#define STI_HOLD_INPUT   0x1u /* delays `receive` */
#define STI_HOLD_RECORDS 0x2u /* delays `record` */
/* Delays nothing. The client waits for records from the protocol's own memory, so it counts as a
 * subscriber, and not as idle. It needs ABI 1.5. */
#define STI_HOLD_OPEN 0x4u

/* All slots except `receive` are optional. Pointers are borrowed for the call, and never NULL. */
struct sti_protocol {
    struct sti_iface iface; /* STI_PROTOCOL_IFACE */
    uint64_t state_size;    /* of sti_connection.state; at most STI_PROTOCOL_STATE_MAX */

    /* A client has connected, and has finished its TLS handshake. */
    void (*opened)(const struct sti_connection *conn);
    /* Handle the first message of the unused input; `len` is at least 1. TCP can split the input
     * anywhere, and that must not change which records are published. A message may have the
     * listener's max_message_bytes, but only 24 KiB before `logged_in`.
     * @return the bytes that were used, at most `len`; the next call gets the rest. 0: the message
     * is incomplete; the next call gets the same bytes and more. After `logged_in`, that call does
     * not wait for more, so a protocol can log in for a request, and leave it for later */
    size_t (*receive)(const struct sti_connection *conn, const uint8_t *data, size_t len);
    /* The node ends the connection, and the protocol may send a last message. Only `closed`
     * follows. Statuses: those of the gateway's `ended` for a login that fails or is revoked,
     * MESSAGE_TOO_LARGE, TIMED_OUT, UNAVAILABLE (a shutdown or a reload), and others. */
    void (*closing)(const struct sti_connection *conn, int status, const struct sti_err *err);
    /* The last callback, also if results are missing. Free what `state` points to. The functions of
     * the connection have no effect. */
    void (*closed)(const struct sti_connection *conn);

    /* The login has succeeded, and conn->principal is set. */
    void (*logged_in)(const struct sti_connection *conn);
    /* The rest are as in struct sti_gateway_callbacks. Without `published`, the listener logs
     * records that fail. Without `unsubscribed`, a subscription that fails ends the connection. */
    void (*published)(const struct sti_connection *conn, uint64_t tag, int status,
                      int32_t partition, int64_t offset, const struct sti_err *err);
    void (*subscribed)(const struct sti_connection *conn, uint64_t tag);
    void (*record)(const struct sti_connection *conn, uint64_t tag, const char *topic,
                   int32_t partition, const struct sti_record *record);
    void (*unsubscribed)(const struct sti_connection *conn, uint64_t tag, int status,
                         const struct sti_err *err);

    /* Since 1.1. */

    /* The result of `set_timer`, `wake` or `admit`. One call may stand for several of them, so
     * check all that the connection waits for. It does not run once the connection is closing. Its
     * output counts as that of `record`, which does not delay `receive`. */
    void (*woken)(const struct sti_connection *conn);
    /* The connection of a client that has logged in is over: it was closed by either side, timed
     * out, or broke. The protocol may publish last records here, with the client's rights. This
     * does not run if the login was revoked, or the listener stops for a shutdown or a reload.
     *
     * With this slot, records get their `published` before `closed` even if the socket is gone,
     * unless more such connections wait than the listener may have open. If the listener stops
     * meanwhile, `closed` runs on the thread that stops it. */
    void (*ending)(const struct sti_connection *conn);
};

#define STI_PROTOCOL_STATE_MAX 16384u

/* The value of sti_protocol.iface. */
#define STI_PROTOCOL_IFACE                                                                         \
    {                                                                                              \
        sizeof(struct sti_protocol), STI_PROTOCOL_MAJOR, STI_PROTOCOL_MINOR, STI_PROTOCOL_ID, 0    \
    }

/* The vtable of a binding of this interface. */
static inline const struct sti_protocol *sti_protocol_of(const struct sti_binding *binding)
{
    return (const struct sti_protocol *)(const void *)binding->vtable;
}

/* Define the whole descriptor of a protocol whose connections share only its options, in C11 or
 * C++20. conn->self points to their struct, which is constant. A reload can replace the plugin.
 * @param its_protocol  the name of a struct sti_protocol
 * @param its_options, its_conf_size  as in struct sti_plugin; NULL and 0 without options */
#define STI_PROTOCOL_PLUGIN(its_name, its_version, its_license, its_summary, its_protocol,         \
                            its_options, its_conf_size)                                            \
    STI_PLUGIN_OF_OPTIONS_(its_name, its_version, its_license, its_summary, its_protocol,          \
                           its_options, its_conf_size, 3)

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_PROTOCOL_H */
