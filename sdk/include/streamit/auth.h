/* streamit/auth.h -- interface "streamit.auth": who may connect, and what they may do.
 *
 * Only the broker calls an auth plugin. A transport passes the credentials of a client to
 * sti_broker.authenticate and puts the returned principal into its requests. The broker then calls
 * `authorize` once for each resource of a request. The option broker.auth selects the plugin.
 * Without it every client is "User:anonymous" and may do everything. A node with an auth plugin but
 * without broker.auth does not start, because the rules would have no effect.
 *
 * A node is secured if `authorize` refuses ALTER of the cluster to "User:anonymous"; in a cluster
 * the broker asks this ten times a second. While a node is secured, nodes without an auth plugin
 * answer all clients with STI_E_UNAVAILABLE.
 *
 * Permissions that each call needs:
 *   produce                         WRITE of each topic
 *   fetch                           READ of each topic
 *   list offsets, describe, find leader, await       DESCRIBE of each topic
 *   list topics                     DESCRIBE of each topic; those that are refused are left out
 *   create, alter, delete a topic   CREATE, ALTER, DELETE of it
 *   describe, change its settings   DESCRIBE_CONFIGS, ALTER_CONFIGS of it; defaults: of the cluster
 *   delete records                  DELETE of each topic
 *   upload, verify remote records   ALTER of each topic
 *   list, restore remote logs       DESCRIBE, ALTER of the cluster
 *   join a group, commit, reset     READ of the group, and of each topic or TOPIC_PREFIX
 *   describe a group, its offsets   DESCRIBE of the group; topics without DESCRIBE are left out
 *   list groups, delete a group     DESCRIBE of each group; DELETE of it
 *   transactions, and their batches WRITE of the transactional id, besides the topics and groups
 *   list, abort transactions        DESCRIBE of each transactional id; DELETE of it
 *   describe the cluster, metrics   DESCRIBE of the cluster
 *   change the cluster              ALTER of the cluster
 *   users and ACL rules             CREATE, ALTER, DELETE, DESCRIBE of the USER or the ACL
 *   find ACL rules by a filter      DESCRIBE of the cluster
 *   list, change stored quotas      DESCRIBE_CONFIGS, ALTER_CONFIGS of the cluster
 *
 * Threads. `authenticate` and `authorize` are called on hot paths by any thread, several at a time;
 * they must not block or call the broker. No result is cached: a stream is authenticated again for
 * each message and once a second, and a fetch that has waited is authorized again. The broker
 * writes the audit log.
 *
 * Users and rules (STI_AUTH_MANAGED). The plugin does not store them. The cluster metadata has a
 * sorted set of strings for it, the entries, which only the plugin interprets. An entry must
 * not begin with the byte 1, which marks the broker's own:
 *
 *     manage ---> entries to add and remove ---> metadata log ---> load, on every node
 *
 * A change is committed only if the entries are still those that `manage` saw; otherwise `manage`
 * is called again. So it can check preconditions by looking at what it has loaded.
 *
 * Uses. gRPC and HTTP pass bearer tokens and certificate names. The Kafka transport passes SASL
 * PLAIN to `login` and SCRAM to `exchange`. It keeps the token, and presents it for each request
 * with the mechanism "session". Nodes authenticate each other by certificates (peer.h). An object
 * store behind storage has credentials of its own. Without STI_AUTH_MANAGED, `authenticate` gets
 * the secret of PLAIN and OAUTHBEARER as a bearer token.
 *
 * Versions. This header is tied to one release of StreamIt. Another release runs the plugin only if
 * the layout is compatible, and otherwise refuses it.
 *
 * Tests. `streamit-conform FILE.so` tests these rules; auth_acl and the template pass.
 *
 * Caveats. The broker writes the message of a refusal, which names principal, operation and
 * resource. What the plugin writes to `err` goes to the audit log only, since it may name rules.
 * Permissions are checked first, so a client without them cannot learn whether a topic exists.
 */
#ifndef STREAMIT_AUTH_H
#define STREAMIT_AUTH_H

#include <string.h>

#include "streamit/plugin.h"
#include "streamit/request.h"
#include "streamit/transport.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_AUTH_ID    "streamit.auth"
#define STI_AUTH_MAJOR 0
#define STI_AUTH_MINOR 8
/* The oldest minor that is compatible with this header. Major 0 allows any change. */
#define STI_AUTH_MINOR_MIN 7

#define STI_AUTH_MANAGED 0x1u /* has users and rules: needs load, manage, login and reachable */
/* With STI_AUTH_MANAGED. Has `exchange` and the commands about verifiers. `authenticate` knows the
 * mechanism "session": like "bearer", but the token does not expire. */
#define STI_AUTH_SCRAM 0x2u
/* `authorize` knows DESCRIBE_CONFIGS and ALTER_CONFIGS. Other plugins are asked for DESCRIBE and
 * ALTER instead. */
#define STI_AUTH_CONFIGS 0x4u
/* Since 0.7. `authorize` knows IDEMPOTENT_WRITE of the cluster, and allows it at least to each
 * client that may write to some topic. With other plugins, every client gets a producer id. */
#define STI_AUTH_PRODUCER_IDS 0x10u
/* With STI_AUTH_MANAGED, since 0.7. Has `login_policy` and `has_user`, and its rules can name the
 * users of identity providers (identity.h). */
#define STI_AUTH_IDENTITIES 0x20u
/* `authorize` knows the principals "Plugin:NAME" of gateway.h, and allows them whatever no rule
 * denies. Other auth plugins are not asked about them. No plugin may give that type to a client. */
#define STI_AUTH_PLUGINS 0x40u

#define STI_PRINCIPAL_MAX       255u /* characters of a principal */
#define STI_PRINCIPAL_ANONYMOUS "User:anonymous"
#define STI_TOKEN_MAX           511u  /* characters of a token */
#define STI_ACLS_MAX            1000u /* rules of one command */
#define STI_SALT_MAX            512u  /* bytes of the salt of a verifier */

#define STI_SCRAM_SHA_256 "SCRAM-SHA-256"
#define STI_SCRAM_SHA_512 "SCRAM-SHA-512"
#define STI_OAUTHBEARER   "OAUTHBEARER"

enum sti_resource {
    STI_RESOURCE_CLUSTER = 1,
    STI_RESOURCE_TOPIC = 2,
    STI_RESOURCE_GROUP = 3,
    STI_RESOURCE_TOPIC_PREFIX = 4, /* all topics that begin with the name, except internal ones */
    STI_RESOURCE_USER = 5,         /* name "": all users */
    STI_RESOURCE_ACL = 6,          /* the name is the rule as text; "": all rules */
    STI_RESOURCE_TRANSACTIONAL_ID = 7
};

enum sti_operation {
    STI_OP_READ = 1,             /* fetch; commit and fetch offsets of a group */
    STI_OP_WRITE = 2,            /* produce */
    STI_OP_CREATE = 3,           /* create the resource */
    STI_OP_DELETE = 4,           /* delete the resource */
    STI_OP_ALTER = 5,            /* change settings or the number of partitions */
    STI_OP_DESCRIBE = 6,         /* see existence, settings, offsets and leaders */
    STI_OP_CLUSTER_ACTION = 7,   /* requests between brokers */
    STI_OP_ALL = 8,              /* in a rule only */
    STI_OP_DESCRIBE_CONFIGS = 9, /* see settings; rules about DESCRIBE also apply to it */
    STI_OP_ALTER_CONFIGS = 10,   /* change settings; rules about ALTER also apply to it */
    STI_OP_IDEMPOTENT_WRITE = 11 /* get a producer id; see STI_AUTH_PRODUCER_IDS */
};

/* The credentials of a client. Everything is borrowed for the call. */
struct sti_credentials {
    uint32_t struct_size;
    uint32_t secret_len;
    const char *mechanism; /* "none", "bearer", "plain", "x509", "session", or of SASL */
    const char *identity;  /* user or certificate name; "" when the mechanism has none */
    /* secret_len bytes, never logged; NULL: none. With "x509" it is the subject of the certificate
     * as Kafka writes it ("CN=app,O=Shop"), if that has at most 255 printable ASCII characters. */
    const void *secret;
    /* The origin of the credentials, as in struct sti_request. */
    const char *peer;
    const char *listener;
    uint64_t connection;
    const char *target; /* method or page that the client asks for, for the audit log; or NULL */
    bool encrypted;     /* the connection uses TLS */
};

/* The result of a login. Frozen. */
struct sti_token {
    uint64_t expires_in_ms;
    char principal[STI_PRINCIPAL_MAX + 1];
    char text[STI_TOKEN_MAX + 1]; /* printable ASCII; a secret for the mechanism "bearer" */
};

/* True for the three topic names that are reserved for the node itself. */
static inline bool sti_topic_is_internal(const char *name)
{
    return name[0] == '_' &&
           (strcmp(name, "__consumer_offsets") == 0 || strcmp(name, "__transaction_state") == 0 ||
            strcmp(name, "__cluster_metadata") == 0);
}

/* A login of several steps. The caller zeroes it and sets struct_size before the first step. */
struct sti_exchange {
    uint32_t struct_size;
    uint32_t reply_len;
    bool complete; /* the client has proved its identity, and the token is set */
    char identity[STI_PRINCIPAL_MAX + 1]; /* the name that the client claims, for the audit log */
    uint8_t reply[1535];                  /* the message for the client */
    uint64_t state[320];                  /* for the plugin */
};

/* An operation is allowed if a rule allows it and none denies it. A rule that allows any operation
 * on a topic or group, or ALTER of the cluster, also allows DESCRIBE. A rule that allows CREATE on
 * the cluster allows it for all topics. A name with * allows nothing on internal topics
 * (sti_topic_is_internal). A rule that was added with STI_ACCESS_FROM_KAFKA implies only what it
 * does in Kafka.
 *
 * Since 0.7, a tab and a host may follow the principal: "User:alice\t10.0.0.7". The rule then
 * applies to requests whose `peer` has that address. If a request has no address, such a rule
 * applies if it denies. A rule for the cluster may have the name STI_ACL_FULL. A plugin must refuse
 * the forms that it does not implement. */
struct sti_acl {
    uint32_t struct_size;
    int32_t resource;      /* STI_RESOURCE_CLUSTER, _TOPIC, _GROUP or _TRANSACTIONAL_ID */
    const char *principal; /* "User:alice", "Cert:app", "User:*", "Cert:*", "User:CN=app" */
    const char *name;      /* "orders", the prefix "orders.*", or "*"; "" for the cluster */
    int32_t operation;     /* enum sti_operation */
    bool deny;
};

/* With this name, ALTER of the cluster also allows changing rules, DESCRIBE listing rules and
 * users, and ALL creating topics. With and without the name it is the same rule. */
#define STI_ACL_FULL "full"

enum sti_acl_match {
    STI_MATCH_ANY = 0,     /* rules with this name or this prefix */
    STI_MATCH_LITERAL = 1, /* rules with this name; "*" counts as a name */
    STI_MATCH_PREFIX = 2,  /* rules with this prefix, which is given without its * */
    STI_MATCH_COVERING = 3 /* rules that apply to a resource of this name */
};

/* Selects rules. */
struct sti_acl_filter {
    uint32_t struct_size;
    uint32_t resources;    /* a bit (1u << STI_RESOURCE_*) for each kind to select */
    const char *principal; /* without a host; NULL: any */
    const char *name;      /* NULL: any; it is ignored for rules about the cluster */
    int32_t match;         /* enum sti_acl_match */
    int32_t operation;     /* 0: any */
    bool allow, deny;      /* select the rules that allow, and those that deny */
    const char *host;      /* since 0.7. NULL: any; "*": the rules without a host */
};

/* What is stored of a password for one SCRAM mechanism (RFC 5802). */
struct sti_verifier {
    uint32_t struct_size;
    int32_t iterations;
    const char *mechanism;                 /* STI_SCRAM_* */
    const uint8_t *salt, *salted_password; /* NULL in a list */
    uint32_t salt_len, salted_password_len;
};

#define STI_QUOTA_KEEP (-1)

/* A quota that is stored in the cluster. Since 0.7, a tab and a client ID may follow the name of a
 * principal: "User:alice\texport". Each of the two may be "*". */
struct sti_quota {
    uint32_t struct_size;
    bool of_client_id; /* `name` is a client ID, not a principal */
    const char *name;  /* "*": each one that has no quota of its own */
    /* 0: none is stored. In a change also STI_QUOTA_KEEP. */
    int64_t produce_bytes_per_s, fetch_bytes_per_s;
    /* Since 0.6, with the same special values: percent of the time of one thread, and partitions
     * that are created or deleted per second. */
    double request_percentage, controller_mutation_rate;
};

enum sti_access_operation {
    /* Create the users that the configuration names. The broker repeats this at a start until it
     * changes nothing. */
    STI_ACCESS_BOOTSTRAP = 0,
    STI_ACCESS_CREATE_USER = 1,
    STI_ACCESS_REPLACE_USER = 2, /* create a user, or set the password; a new one revokes tokens */
    STI_ACCESS_DELETE_USER = 3,  /* also deletes the user's rules and tokens */
    STI_ACCESS_LIST_USERS = 4,
    STI_ACCESS_ADD_ACLS = 5, /* a rule that exists is no error */
    STI_ACCESS_REMOVE_ACLS = 6,
    STI_ACCESS_LIST_ACLS = 7,
    /* With STI_AUTH_SCRAM. A change revokes all tokens of the user; the same verifier need not. */
    STI_ACCESS_SET_VERIFIER = 8,    /* creates the user if necessary; keeps its other verifier */
    STI_ACCESS_DELETE_VERIFIER = 9, /* the last one deletes the user, but not its rules */
    STI_ACCESS_LIST_VERIFIERS = 10, /* of all users, sorted by user */
    /* The broker runs these itself; `manage` never gets them. */
    STI_ACCESS_FIND_ACLS = 11,
    STI_ACCESS_REMOVE_FOUND_ACLS = 12, /* in one commit; the rules are visited after it */
    STI_ACCESS_SET_QUOTA = 13,         /* this and the next also work without an auth plugin */
    STI_ACCESS_LIST_QUOTAS = 14,
    STI_ACCESS_LOGOUT = 15 /* since 0.8: revoke the bearer token in `credentials` */
};

#define STI_ACCESS_ANY_USER      0x1u /* ADD_ACLS: accept rules for users that do not exist */
#define STI_ACCESS_VALIDATE_ONLY 0x2u /* SET_QUOTA: change nothing */
/* Set by the broker: the feature level of the cluster allows the entries of Kafka's tools:
 * verifiers, quotas and more kinds of rules. Without it, a command that needs such an entry fails
 * with STI_E_UNSUPPORTED. */
#define STI_ACCESS_NEW_ENTRIES 0x4u
/* ADD_ACLS: the rules come from Kafka's API, and must allow no more than they do in Kafka.
 * SET_QUOTA: a new quota of a client ID applies only to principals without a stored rate. */
#define STI_ACCESS_FROM_KAFKA 0x8u
/* Set by the broker, like STI_ACCESS_NEW_ENTRIES: entries may have such rules, and rules that name
 * the subject of a certificate or "Oidc:NAME". */
#define STI_ACCESS_KAFKA_RULES 0x10u
/* Since 0.7. Likewise: rules may have a host, STI_ACL_FULL, and any operation on any resource. */
#define STI_ACCESS_SITE_RULES 0x20u

/* A command about users or rules. Its values come from a client and have not been checked. */
struct sti_access_command {
    uint32_t struct_size;
    int32_t operation;           /* enum sti_access_operation */
    uint32_t flags;              /* STI_ACCESS_* */
    const char *user, *password; /* "" where the operation has none */
    const struct sti_acl *const *acls;
    uint32_t acl_count;    /* at most STI_ACLS_MAX */
    uint32_t filter_count; /* at most STI_ACLS_MAX */
    const struct sti_acl_filter *const *filters;
    const struct sti_verifier *verifier; /* DELETE_VERIFIER reads only its mechanism */
    const struct sti_quota *quota;
    /* A list calls one of these for each row, which is borrowed for the call. */
    void (*visit_user)(void *arg, const char *name, bool superuser);
    void (*visit_acl)(void *arg, const struct sti_acl *acl);
    /* Called for each filter in turn, with each rule that it selects. */
    void (*visit_found)(void *arg, uint32_t filter, const struct sti_acl *acl);
    void (*visit_verifier)(void *arg, const char *user, const struct sti_verifier *verifier);
    void (*visit_quota)(void *arg, const struct sti_quota *quota);
    void *arg;
    const struct sti_credentials *credentials; /* since 0.8, for LOGOUT */
};

/* Receives the changes of a command, which are ignored if the command fails. Removals are applied
 * first. Strings are copied. Frozen. */
struct sti_auth_change {
    uint64_t version; /* out, also after an error: the version of the entries that `manage` used */
    void (*add)(struct sti_auth_change *change, const char *entry);
    void (*remove)(struct sti_auth_change *change, const char *prefix); /* all with this prefix */
};

/* How the broker makes tokens for the users of identity providers. Frozen. */
struct sti_login_policy {
    uint64_t token_key[2]; /* a secret that all nodes with the same entries have */
    int64_t token_lifetime_ms;
    bool is_local_token; /* the secret has the form of a token of `login`: no provider gets it */
};

struct sti_auth {
    struct sti_iface iface; /* id STI_AUTH_ID */

    /* Write the principal ("User:alice", at most STI_PRINCIPAL_MAX characters of printable ASCII)
     * to `principal`, which has room for principal_max bytes including the terminating zero. A
     * caller without credentials has the mechanism "none". Use the form TYPE:NAME, because quotas
     * can name no other. @return STI_OK, STI_E_UNAUTHENTICATED, STI_E_UNSUPPORTED (mechanism) */
    int (*authenticate)(void *self, const struct sti_credentials *credentials, char *principal,
                        size_t principal_max, struct sti_err *err);
    /* Check whether request->principal may do `operation` on the resource. The cluster has the name
     * "".
     * @return STI_OK, STI_E_PERMISSION_DENIED; any other error also counts as a refusal */
    int (*authorize)(void *self, const struct sti_request *request, int operation, int resource,
                     const char *name, struct sti_err *err);

    /* With STI_AUTH_MANAGED.
     *
     * Replace all entries; before the first call there are none, and the version is 0. They are
     * sorted by strcmp, and borrowed for the call. It must not wait for I/O, `manage` or `login`.
     * @return STI_OK; else the node stops: STI_E_DATA_LOSS (an unknown entry), STI_E_NO_MEMORY */
    int (*load)(void *self, uint64_t version, const char *const *entries, uint32_t count,
                struct sti_err *err);
    /* Check a command that has been authorized, and report its change or its rows. Nothing takes
     * effect before `load`. On the executor, one call at a time; it may take milliseconds. If
     * ADD_ACLS succeeds with the code STI_OK and a message in `err`, that is a warning for the client.
     * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_ALREADY_EXISTS, STI_E_NOT_FOUND,
     * STI_E_PRECONDITION, STI_E_RESOURCE_EXHAUSTED, STI_E_UNSUPPORTED, STI_E_CONFIG (bootstrap) */
    int (*manage)(void *self, const struct sti_access_command *command,
                  struct sti_auth_change *change, struct sti_err *err);
    /* Check that an administrator can authenticate with what the listeners offer (STI_OFFERS_*).
     * `streamitd --check` calls this without a `start`; then it must write nothing.
     * @return STI_OK; STI_E_CONFIG: the node does not start
     * @thread main */
    int (*reachable)(void *self, uint32_t offers, struct sti_err *err);
    /* Exchange a user's name and password (mechanism "plain") for a token that every node with the
     * same entries accepts. On the executor, one call at a time; it may take milliseconds. The
     * error does not tell whether the user exists. @return STI_OK, STI_E_UNAUTHENTICATED */
    int (*login)(void *self, const struct sti_credentials *credentials, struct sti_token *out,
                 struct sti_err *err);

    /* With STI_AUTH_SCRAM. Run one step of a login with a mechanism STI_SCRAM_*. The secret of the
     * credentials is the client's message, which has not been checked. STI_OK alone is no login:
     * `out` is set only with exchange->complete. After that, and after an error, all further steps
     * fail. Neither replies nor errors tell whether the user exists. On the executor, one call at a
     * time. @return STI_OK, STI_E_UNAUTHENTICATED */
    int (*exchange)(void *self, const struct sti_credentials *credentials,
                    struct sti_exchange *exchange, struct sti_token *out, struct sti_err *err);

    /* With STI_AUTH_IDENTITIES. Both are called like `authenticate`.
     *
     * Check that the connection may carry a secret. @return STI_OK, STI_E_UNAUTHENTICATED */
    int (*login_policy)(void *self, const struct sti_credentials *credentials,
                        struct sti_login_policy *out, struct sti_err *err);
    /* True if this is the name of a local user, whose password no provider may get. */
    bool (*has_user)(void *self, const char *name);

    /* Optional with STI_AUTH_MANAGED, since 0.8; called like `authenticate`. Return when a token of
     * `login` expires, in milliseconds since 1970, or 0 if the secret is no such token. The broker
     * remembers a logout until then by the text of the token, so a token must have only one
     * spelling. Without this function, a logout is refused. */
    int64_t (*token_expiry)(void *self, const struct sti_credentials *credentials);
};

/* The operation as rules and the audit log spell it: "write". */
static inline const char *sti_operation_word(int operation)
{
    static const char *const words[] = {"?",
                                        "read",
                                        "write",
                                        "create",
                                        "delete",
                                        "alter",
                                        "describe",
                                        "cluster_action",
                                        "all",
                                        "describe_configs",
                                        "alter_configs",
                                        "idempotent_write"};
    return words[operation >= STI_OP_READ && operation <= STI_OP_IDEMPOTENT_WRITE ? operation : 0];
}

/* The operation as a verb for a message: "write to". */
static inline const char *sti_operation_name(int operation)
{
    static const char *const names[] = {"?",
                                        "read",
                                        "write to",
                                        "create",
                                        "delete",
                                        "alter",
                                        "describe",
                                        "act for the cluster on",
                                        "do all with",
                                        "describe the settings of",
                                        "alter the settings of",
                                        "write idempotently to"};

    return operation >= STI_OP_READ && operation <= STI_OP_IDEMPOTENT_WRITE ? names[operation]
                                                                            : names[0];
}

/* The kind of resource as a noun for a message: "topic". */
static inline const char *sti_resource_name(int resource)
{
    static const char *const names[] = {
        "?", "cluster", "topic", "group", "topic prefix", "user", "acl", "transactional id"};
    return resource >= STI_RESOURCE_CLUSTER && resource <= STI_RESOURCE_TRANSACTIONAL_ID
               ? names[resource]
               : names[0];
}

/* The vtable behind a binding. */
static inline const struct sti_auth *sti_auth_of(const struct sti_binding *binding)
{
    return (const struct sti_auth *)(const void *)binding->vtable;
}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_AUTH_H */
