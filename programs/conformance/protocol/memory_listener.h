/* memory_listener.h -- runs one connection of a protocol plugin without a socket or a node.
 *
 * It plays transport_tcp and the gateway, and checks the rules of streamit/protocol.h. It needs only
 * headers, so a fuzzer can link it too. Any thread may run a connection.
 */
#ifndef STREAMIT_CONFORM_PROTOCOL_MEMORY_LISTENER_H
#define STREAMIT_CONFORM_PROTOCOL_MEMORY_LISTENER_H

#include "streamit/protocol.h"

/* What happens to the connection. All zero: the input arrives at once, and everything succeeds. */
struct memory_script {
    size_t piece_len;     /* the input arrives in pieces of this size */
    int login_status;     /* for `closing`, instead of `logged_in` */
    int publish_status;   /* of every record */
    int subscribe_status; /* for `unsubscribed`, instead of `subscribed` */
    int admit_status;     /* with STI_E_WOULD_BLOCK, every second call succeeds */
    bool is_slow;         /* records get their results only after all input, or if it is held */
    uint32_t end_after;   /* the connection ends after this many steps, */
    int end_status;       /* with this status for `closing`; STI_OK: without that callback */
    bool breaks;          /* instead, its socket fails then: `ending` and the results follow */
};

struct memory_result {
    const char *violation; /* the first rule that the protocol has broken, a constant; or NULL */
    uint32_t steps;   /* callbacks before `closing` and `closed`, whether or not they are set */
    uint64_t records; /* published */
    uint64_t records_hash; /* of their topics, keys, values and headers */
    uint64_t sent_hash;    /* of the output */
    long own_waits;        /* context switches while it waited for a wake, outside of callbacks */
};

/* Run a connection from `opened` to `closed`. Each subscription gets records with null, empty and
 * long values, and fails after the input. A timer fires at once when nothing else is left to do.
 * A read beyond the input is a segmentation fault.
 * @param protocol  only its vtable and `self` are used
 * @param host      for sti_connection.host */
struct memory_result memory_listener_run(const struct sti_binding *protocol,
                                         const struct sti_host *host,
                                         const struct memory_script *script, const uint8_t *input,
                                         size_t len);

#endif /* STREAMIT_CONFORM_PROTOCOL_MEMORY_LISTENER_H */
