/* session.h -- who the client of a connection is.
 *
 * A connection starts with the credentials of its TLS certificate, or with none. SASL replaces them
 * with kafka_session_login. The broker checks the credentials again before each request that is not
 * KAFKA_API_PUBLIC, and the connection closes if they are not valid. Until a check has succeeded, a
 * request has at most KAFKA_PUBLIC_BYTES_MAX, and the connection counts as unused: it is the first
 * to be evicted, and is closed after stall_timeout_ms. After that, kafka_session_recheck also
 * covers public requests, and those that take long.
 *
 * Threads. A request that does not overlap has the session for itself until its handler ends, and
 * may use it on any thread. The session outlives all requests of its connection.
 */
#ifndef STREAMIT_TRANSPORT_KAFKA_SESSION_H
#define STREAMIT_TRANSPORT_KAFKA_SESSION_H

#include "lib/base/list.h"
#include "lib/net/usage.h"
#include "listener.h"

enum { KAFKA_PUBLIC_BYTES_MAX = 64 << 10 };

/* The state of api/producer_failover.h. Produce requests overlap, so they change only atomics. */
struct kafka_failover {
    bool is_librdkafka;
    atomic_int gaps_expected;     /* how many more sequence gaps get NOT_LEADER_OR_FOLLOWER */
    _Atomic uint64_t partition;   /* the hash of a partition that was sent to the wrong node */
    _Atomic uint64_t refused_us;  /* its last refusal; 0: none */
    _Atomic uint64_t informed_us; /* the first Metadata response after its first refusal; 0: none */
};

struct kafka_session {
    /* For the handlers of SASL. */
    void *sasl;                    /* their state */
    void (*sasl_free)(void *sasl); /* optional; runs when the session ends */
    bool exchanging;               /* a login has begun: only KAFKA_API_PUBLIC is served */
    /* After SaslHandshake 0, frames are tokens without Kafka headers. Each reaches the handler of
     * SaslAuthenticate as a request of version 0. Of the response only auth_bytes is sent, and an
     * error closes the connection. The handler clears this flag with the last token. */
    bool raw_tokens;
    uint64_t expires_us; /* the client must log in again before this time; 0: never */
    bool token_expires;  /* the broker ends the login at a time that its provider has set */

    /* For the handler of Fetch: api/fetch_session.h. */
    void *fetch;                     /* the fetch session, or NULL */
    void (*fetch_free)(void *fetch); /* runs when the connection ends with one */

    /* Likewise for ShareFetch and ShareAcknowledge: api/share_session.h. */
    void *share;
    void (*share_free)(void *share);
    uint64_t share_locks_end_us; /* the share session has no locks after this time */

    struct list commits; /* for the handler of OffsetCommit: api/commit_queue.c */

    /* For the handler of Metadata. */
    bool admitted;               /* ApiVersions 3 or later has had a response */
    bool uses_records;           /* the client has sent Produce or Fetch */
    uint32_t old_metadata_count; /* responses in a row whose state was not current */

    char software[NET_SOFTWARE_SIZE]; /* the handler of ApiVersions sets it */
    struct kafka_failover failover;

    /* Handlers may read the rest. */
    struct kafka_listener *listener;
    struct sti_credentials credentials;
    bool authenticated; /* a check of the credentials has succeeded */
    bool logged_in;     /* kafka_session_login has succeeded */
    char principal[STI_PRINCIPAL_MAX + 1];
    struct pool_account *account; /* unauthenticated clients have one in common */
    struct pool_account *unread;  /* in listener->unread; NULL until it has authenticated */
    char *login;                  /* the memory of the identity and the secret */
};

/* Start the session of a connection that has just opened. @return false if memory has run out */
bool kafka_session_init(struct kafka_session *session, struct kafka_listener *listener,
                        const struct net_conn *conn);

/* Free a session, also after a failed kafka_session_init. */
void kafka_session_fini(struct kafka_session *session);

/* Have the broker check the credentials.
 * @param target  the name of the request, for the audit log
 * @return as sti_broker.authenticate; STI_E_NO_MEMORY */
[[nodiscard]] int kafka_session_check(struct kafka_session *session, const char *target,
                                      struct sti_err *err);

/* Check that credentials which the broker has accepted were not revoked since. This succeeds for a
 * session without any, during a login, and after `expires_us`. @thread any
 * @return as sti_broker.authenticate */
[[nodiscard]] int kafka_session_recheck(const struct kafka_session *session, struct sti_err *err);

/* Replace the credentials, if the broker accepts the new ones. A later login must have the same
 * principal. `mechanism` is a constant; the identity and the secret are copied.
 * @return as kafka_session_check */
[[nodiscard]] int kafka_session_login(struct kafka_session *session, const char *mechanism,
                                      const char *identity, const void *secret, uint32_t secret_len,
                                      struct sti_err *err);

#endif /* STREAMIT_TRANSPORT_KAFKA_SESSION_H */
