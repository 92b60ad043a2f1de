/* streamit/http.h -- interface "streamit.http": an HTTP API without sockets, parsers or threads.
 * Since ABI 1.4; what is marked "Since 1.1" needs ABI 1.5.
 *
 * A handler gets whole requests, and responds once to each. Its listener, an instance of
 * transport_http, has the port, TLS, logins, timeouts and limits. It refuses web pages of origins
 * that are not configured, so a handler sees only requests that a program or the user has made.
 * Through a request, a handler publishes and reads with the rights and quotas of that client.
 * gateway.h has the guarantees and the statuses.
 *
 *     request ---> [published, record, synced, unsubscribed, expired, woken, writable]* ---> closed
 *
 * A request may wait, which needs no thread: for its records, its subscription, its timer, or a
 * `release`. If it has no response and waits for none of these, the listener responds 500.
 *
 * Threads. The callbacks of a request never overlap. They must not block, because their thread
 * serves other requests too; one that takes 10 s is reported as `plugin_stalled`. Callbacks of other
 * requests may run at the same time. The functions of a request may be called only inside its own
 * callbacks, unless they say "Any thread". None of them runs a callback, so a handler may call them
 * while it holds a lock.
 *
 * Work on other threads. Call `hold` inside a callback. Later, any thread responds and calls
 * `release`. That is safe even if the client or the listener has gone meanwhile.
 *
 * Streams. Since 1.1, `begin_stream` sends a response whose body follows bit by bit, as server-sent
 * events need it. It holds no thread. The listener ends it when the login ends, when the client has
 * gone or reads nothing for stall_timeout_ms, and at once when the listener stops. The handler then
 * gets only `closed`. Proxies close a silent stream, so write something from a timer.
 *
 * Reloads and shutdown. Replacing a handler replaces its listeners. A listener that stops lets all
 * timers expire at once, and waits for the responses. At its deadline, records without a result fail
 * with an unknown outcome, and requests without a response get 503. Every `closed` has run before
 * the handler's `stop`, which must release the requests that it still holds.
 *
 * Caveats. Everything in a request except `principal` is untrusted, and need not be UTF-8. The
 * listener counts request and response bodies, and other memory only through `charge`.
 *
 * Tests. `streamit-conform FILE.so` tests these rules.
 */
#ifndef STREAMIT_HTTP_H
#define STREAMIT_HTTP_H

#include "streamit/gateway.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_HTTP_ID    "streamit.http"
#define STI_HTTP_MAJOR 1
#define STI_HTTP_MINOR 1

/* A header, or a parameter of the query. Both texts end with a zero. Frozen. */
struct sti_http_field {
    const char *name;  /* of a header: in lower case */
    const char *value; /* never NULL; that of a parameter may contain zeros */
    size_t value_len;
};

/* A request. It is valid, with everything that it points to, until `closed` has returned and each
 * `hold` is released. Its functions copy their arguments. After the response, or after the client
 * has gone, only `hold` and `release` have an effect. If a call breaks a rule, the listener logs
 * why, and responds 500. */
struct sti_http_request {
    uint32_t struct_size;
    uint32_t reserved; /* 0 */
    void *self;        /* the handler's instance, from `create` */
    void *state;       /* state_size bytes, at first zero, and aligned for any type */

    /* The client, as struct sti_gateway_access needs it. The listener has checked its login. */
    const char *principal; /* "User:alice"; never NULL */
    const char *peer;      /* "127.0.0.1:60838" */
    const char *listener;  /* the name of the listener's instance */

    /* "GET", "POST" and so on. A HEAD arrives as GET, and the listener leaves out the body. */
    const char *method;
    const char *path; /* as it was sent, without the query: "/subjects/a%2Fb/versions" */
    /* The parts of the path, each decoded: "subjects", "a/b", "versions". NULL follows the last one.
     * "/" has none, and a final slash adds none. The listener refuses a path with "%00". */
    const char *const *segments;
    size_t segment_count;
    const struct sti_http_field *parameters; /* decoded, in their order; a name may repeat */
    size_t parameter_count;
    const struct sti_http_field *headers; /* without Authorization */
    size_t header_count;
    /* At most the listener's max_message_bytes. It is never NULL, and a zero follows it. */
    const char *body;
    size_t body_len;

    /* ---- responding */

    /* Send the response. Only `closed` follows, so respond to a write after its last `published`.
     * Statuses 429 and 503 get a Retry-After, with the wait of a quota if one has acted. Any thread.
     * @param status        200 to 599
     * @param content_type  NULL: none
     * @param body          follows what `write` has added; may be NULL if len is 0 */
    void (*respond)(const struct sti_http_request *request, int status, const char *content_type,
                    const void *body, size_t len);
    /* Respond with {"error_code":N,"message":"..."}, as the listener does for its own refusals. This
     * drops what `write` has added, and replaces bytes of the message that are not UTF-8. Any thread.
     * @param status      400 to 599
     * @param error_code  0: the status */
    void (*fail)(const struct sti_http_request *request, int status, int error_code,
                 const char *message);
    /* Add a header to the response, such as "Allow". The listener refuses line breaks, and the
     * headers Content-Length, Transfer-Encoding, Connection and Access-Control-*. Any thread. */
    void (*add_header)(const struct sti_http_request *request, const char *name, const char *value);
    /* Add bytes to the body of the response. Nothing is sent before `respond` or `begin_stream`. Any
     * thread.
     * @return false if the client has used its share of memory, or has 64 KiB of a stream to read.
     * The bytes are added all the same, but the handler should respond with what it has. A stream
     * should wait for `writable`, as its subscription does */
    bool (*write)(const struct sti_http_request *request, const void *data, size_t len);

    /* ---- waiting */

    /* Keep the request valid and waiting, until `release`. The calls nest. */
    void (*hold)(const struct sti_http_request *request);
    /* End one `hold`. Outside of a callback, the request may be freed by this call. Any thread. */
    void (*release)(const struct sti_http_request *request);
    /* Run `expired` after this time. A request has one timer, so this replaces an earlier call. */
    void (*set_timer)(const struct sti_http_request *request, uint32_t delay_ms);

    /* ---- acting as the client. For other rights, use sti_gateway.authorize. */

    /* Store a record; `published` follows. The records of a request reach a partition in their
     * order. Requests with the same login, address and topic share batches. STI_PARTITION_SPREAD
     * suits records without a key, because one proxy may send them all. */
    void (*publish)(const struct sti_http_request *request,
                    const struct sti_gateway_message *message, uint64_t tag);
    /* Begin to read; `record` or `unsubscribed` follows. A request has at most one subscription,
     * which ends with the response. A long poll is a subscription and a timer. */
    void (*subscribe)(const struct sti_http_request *request,
                      const struct sti_gateway_subscription *subscription);
    /* Run `synced` when the subscription has delivered all that was committed before this call. It
     * may be called at once after `subscribe`. */
    void (*sync)(const struct sti_http_request *request);
    /* The offset from which the subscription continues in a partition; see sti_gateway.position.
     * @return -1 if it is not known */
    int64_t (*position)(const struct sti_http_request *request, int32_t partition);

    /* ---- Since 1.1. Test STI_HAS(request, wake), or give the descriptor an abi_minor of 5. */

    /* Run `woken` soon. Calls before it begins share one run. The request does not wait for this
     * call, so it needs a stream, a timer or a `hold`. Any thread, also inside a gateway's `wake`. */
    void (*wake)(const struct sti_http_request *request);
    /* Open a client of the gateway with the login of this request, for all that `subscribe` cannot
     * do: `follow`, several subscriptions, `pause`, or `charge_read` for records that many requests
     * share. It has STI_GATEWAY_QUOTA_FAILS. The handler binds the gateway, and closes the client in
     * `closed` at the latest. Usually the client's `wake` calls `wake`, and `woken` calls `poll`.
     * @return as sti_gateway.open_sibling; STI_E_UNAVAILABLE (the listener is stopping, or the request
     * has ended) */
    int (*open_client)(const struct sti_http_request *request,
                       const struct sti_gateway_callbacks *callbacks, void *user,
                       struct sti_gateway_client **out, struct sti_err *err);

    /* Send the status 200, the headers, and what `write` has added. From now on, `write` sends its
     * bytes, and the request keeps its callbacks and waits for `end_stream`. The bytes of one callback
     * leave together. `fail` cuts the connection, so that the client sees an incomplete response;
     * `respond` and `add_header` break a rule. For a HEAD, only `closed` follows.
     * @param content_type  such as "text/event-stream"; NULL: none */
    void (*begin_stream)(const struct sti_http_request *request, const char *content_type);
    /* End the stream after all that was written. Only `closed` follows. Any thread. */
    void (*end_stream)(const struct sti_http_request *request);

    /* Count memory of the handler against the client's share, until the request ends.
     * @param len  all that the handler holds for this request; it replaces an earlier call
     * @return STI_OK, always if `len` has not grown; STI_E_THROTTLED, and nothing has changed */
    int (*charge)(const struct sti_http_request *request, size_t len, struct sti_err *err);
    /* The listener's max_message_bytes, which also suits a body that the handler decompresses. */
    size_t body_len_max;
};

/* All slots except `request` are optional. Pointers are borrowed for the call, and never NULL. */
struct sti_http {
    struct sti_iface iface; /* STI_HTTP_IFACE */
    uint64_t state_size;    /* of sti_http_request.state; at most STI_HTTP_STATE_MAX */

    /* A request has arrived with its whole body. */
    void (*request)(const struct sti_http_request *request);
    /* The last callback: the request has its response, or the client has gone. In the second case,
     * results may be missing. Free what `state` points to, unless a holder still uses it. */
    void (*closed)(const struct sti_http_request *request);
    /* The timer has expired, or the listener is stopping. */
    void (*expired)(const struct sti_http_request *request);

    /* The result of a record, as in struct sti_gateway_callbacks. The results for one topic come in
     * the order of `publish`. With STI_TRAIT_INDEFINITE in err->traits, the record may be stored.
     * Further statuses: THROTTLED (a quota), UNAUTHENTICATED (the login was revoked). */
    void (*published)(const struct sti_http_request *request, uint64_t tag, int status,
                      int32_t partition, int64_t offset, const struct sti_err *err);
    /* One record of the subscription. */
    void (*record)(const struct sti_http_request *request, const char *topic, int32_t partition,
                   const struct sti_record *record);
    /* A `sync` has succeeded. If it fails, `unsubscribed` runs instead. */
    void (*synced)(const struct sti_http_request *request);
    /* The subscription has failed. Statuses: those in struct sti_gateway_callbacks, and
     * INVALID_ARGUMENT, TIMED_OUT (of a `sync`), THROTTLED, UNAUTHENTICATED, UNAVAILABLE. Without
     * this slot, the listener responds with the error. */
    void (*unsubscribed)(const struct sti_http_request *request, int status,
                         const struct sti_err *err);

    /* Since 1.1. */

    /* `wake` was called. */
    void (*woken)(const struct sti_http_request *request);
    /* `write` has returned false, and the client of the stream has read all of it since then. */
    void (*writable)(const struct sti_http_request *request);
};

#define STI_HTTP_STATE_MAX 16384u

/* The value of sti_http.iface. */
#define STI_HTTP_IFACE                                                                             \
    {                                                                                              \
        sizeof(struct sti_http), STI_HTTP_MAJOR, STI_HTTP_MINOR, STI_HTTP_ID, 0                    \
    }

/* The vtable of a binding of this interface. */
static inline const struct sti_http *sti_http_of(const struct sti_binding *binding)
{
    return (const struct sti_http *)(const void *)binding->vtable;
}

/* The first of `count` fields that has this name, or NULL. */
static inline const struct sti_http_field *sti_http_find(const struct sti_http_field *fields,
                                                         size_t count, const char *name)
{
    for (size_t i = 0; i < count; i++) {
        if (strcmp(fields[i].name, name) == 0) {
            return &fields[i];
        }
    }
    return NULL;
}

/* The value of the first header with this name, which must be in lower case; or NULL. */
static inline const char *sti_http_header(const struct sti_http_request *request, const char *name)
{
    const struct sti_http_field *field =
        sti_http_find(request->headers, request->header_count, name);
    return field == NULL ? NULL : field->value;
}

/* The first parameter of the query with this name, or NULL. */
static inline const struct sti_http_field *
sti_http_parameter(const struct sti_http_request *request, const char *name)
{
    return sti_http_find(request->parameters, request->parameter_count, name);
}

/* True if the path has the segments of a pattern such as "/topics/?/records". A "?" stands for any
 * one segment that is not empty. */
static inline bool sti_http_path_is(const struct sti_http_request *request, const char *pattern)
{
    size_t index = 0;

    for (; pattern[0] == '/' && pattern[1] != '\0'; index++) {
        const char *segment = request->segments[index];
        size_t len = strcspn(++pattern, "/");
        if (segment == NULL || segment[0] == '\0') {
            return false;
        }

        bool is_any = len == 1 && pattern[0] == '?';
        if (!is_any && (strncmp(segment, pattern, len) != 0 || segment[len] != '\0')) {
            return false;
        }
        pattern += len;
    }
    return index == request->segment_count;
}

/* The usual HTTP status (RFC 9110, section 15) for an error of the gateway. An unknown outcome is
 * 504, and a refusal never is. */
static inline int sti_http_status_of(const struct sti_err *err)
{
    if ((err->traits & STI_TRAIT_INDEFINITE) != 0) {
        return 504;
    }

    switch (err->code) {
    case STI_OK:
        return 200;
    case STI_E_UNAUTHENTICATED:
        return 401;
    case STI_E_PERMISSION_DENIED:
        return 403;
    case STI_E_UNKNOWN_TOPIC:
    case STI_E_UNKNOWN_PARTITION:
    case STI_E_NOT_FOUND:
        return 404;
    case STI_E_PRECONDITION:
    case STI_E_ALREADY_EXISTS:
        return 409;
    case STI_E_MESSAGE_TOO_LARGE:
        return 413;
    case STI_E_OFFSET_OUT_OF_RANGE:
        return 416;
    case STI_E_INVALID_ARGUMENT:
    case STI_E_INVALID_TIMESTAMP:
        return 422;
    case STI_E_THROTTLED:
        return 429;
    case STI_E_DATA_LOSS:
    case STI_E_INTERNAL:
        return 500;
    default:
        return 503;
    }
}

/* Define the whole descriptor of a handler whose requests share only its options, in C11 or C++20.
 * request->self points to their struct, which is constant. A reload can replace the plugin.
 * @param its_handler  the name of a struct sti_http
 * @param its_options, its_conf_size  as in struct sti_plugin; NULL and 0 without options */
#define STI_HTTP_PLUGIN(its_name, its_version, its_license, its_summary, its_handler, its_options, \
                        its_conf_size)                                                             \
    STI_PLUGIN_OF_OPTIONS_(its_name, its_version, its_license, its_summary, its_handler,           \
                           its_options, its_conf_size, 4)

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_HTTP_H */
