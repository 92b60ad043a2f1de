/* streamit/access.h -- users, rules and quotas in libstreamit. client.h has the rules for all
 * functions, and includes this file. */
#ifndef STREAMIT_ACCESS_H
#define STREAMIT_ACCESS_H

#include "streamit/client.h"

#ifdef __cplusplus
extern "C" {
#endif

/* ---- users and their rights ---------------------------------------------------------------------
 *
 * Only superusers may change users. The lists and the changes of rules also take a full rule for
 * the cluster (struct sti_admin_acl). Other users get STI_E_PERMISSION_DENIED. STI_E_UNSUPPORTED
 * means that the node has no auth plugin that manages users. Of the changes, only
 * sti_admin_add_acls is retried after an unknown outcome.
 *
 * Quotas differ: they need no auth plugin, the rights alter_configs and describe_configs of the
 * cluster are enough, and a change is retried. */

#define STI_TOKEN_SIZE 512 /* bytes of the longest token of a login, with its zero */

struct sti_admin_token {
    uint64_t expires_in_ms;
    char principal[256]; /* "User:alice" */
    char token[STI_TOKEN_SIZE];
};

/* Get a token for another program, with the client's user and password. Every node accepts it.
 * @return STI_OK; STI_E_UNAUTHENTICATED (wrong user or password); STI_E_INVALID_ARGUMENT (the
 * client has no user); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_login(struct sti_client *client,
                                                 struct sti_admin_token *out, struct sti_err *err);

/* Create a user.
 * @param name      1 to 128 letters, digits and . _ - @
 * @param password  8 to 1,024 bytes
 * @param replace   if the user exists, change its password; its tokens become invalid
 * @return STI_OK; STI_E_ALREADY_EXISTS; STI_E_INVALID_ARGUMENT (name, password, or neither TLS nor
 * STI_CLIENT_ALLOW_PLAINTEXT); STI_E_RESOURCE_EXHAUSTED (entries_max); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_create_user(struct sti_client *client, const char *name,
                                                       const char *password, bool replace,
                                                       struct sti_err *err);

/* Delete a user and its rules. Its tokens become invalid.
 * @return STI_OK; STI_E_NOT_FOUND; STI_E_PRECONDITION (it is a superuser); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_delete_user(struct sti_client *client, const char *name,
                                                       struct sti_err *err);

enum sti_admin_acl_resource {
    STI_ADMIN_ACL_CLUSTER = 1, /* has ALTER and DESCRIBE; CREATE allows creating every topic */
    STI_ADMIN_ACL_TOPIC = 2,   /* has all operations */
    STI_ADMIN_ACL_GROUP = 3,   /* has READ, DELETE and DESCRIBE */
    STI_ADMIN_ACL_TRANSACTIONAL_ID = 7 /* has WRITE, DELETE and DESCRIBE */
};

enum sti_admin_acl_operation {
    STI_ADMIN_ACL_READ = 1,
    STI_ADMIN_ACL_WRITE = 2,
    STI_ADMIN_ACL_CREATE = 3,
    STI_ADMIN_ACL_DELETE = 4,
    STI_ADMIN_ACL_ALTER = 5,
    STI_ADMIN_ACL_DESCRIBE = 6,       /* a rule that allows any operation also allows this one */
    STI_ADMIN_ACL_CLUSTER_ACTION = 7, /* stored for Kafka's tools, without effect */
    STI_ADMIN_ACL_ALL = 8,
    STI_ADMIN_ACL_DESCRIBE_CONFIGS = 9, /* only the settings, which DESCRIBE also covers */
    STI_ADMIN_ACL_ALTER_CONFIGS = 10,   /* only the settings, which ALTER also covers */
    STI_ADMIN_ACL_IDEMPOTENT_WRITE = 11 /* gives a Kafka client a producer id */
};

/* A rule. An operation is allowed if a rule allows it and no rule denies it.
 *
 * A tab and an IP address or subnet may follow the principal: "User:alice\t10.0.0.0/8". The rule
 * then applies only to that host. A rule for the cluster may have the name "full": ALTER then also
 * allows changing rules, DESCRIBE listing rules and users, and ALL creating topics. */
struct sti_admin_acl {
    const char *principal; /* "User:NAME", "Cert:NAME" or "Oidc:NAME"; NAME may be "*" */
    const char *name;      /* of the resource, "PREFIX*" or "*"; "" for the cluster */
    int resource;          /* enum sti_admin_acl_resource */
    int operation;         /* enum sti_admin_acl_operation */
    bool deny;
};

/* Add 1 to 1,000 rules, all or none. A rule that already exists is not an error. After STI_OK,
 * err->msg is "", or a warning that one of the rules has no effect on this node.
 * @return STI_OK; STI_E_INVALID_ARGUMENT (a rule, or the count); STI_E_RESOURCE_EXHAUSTED
 * (entries_max); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_add_acls(struct sti_client *client,
                                                    const struct sti_admin_acl *acls, size_t count,
                                                    struct sti_err *err);

/* Remove exactly these rules, all or none.
 * @return STI_OK; STI_E_NOT_FOUND (a rule); STI_E_INVALID_ARGUMENT (as above); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_remove_acls(struct sti_client *client,
                                                       const struct sti_admin_acl *acls,
                                                       size_t count, struct sti_err *err);

struct sti_admin_user {
    const char *name;
    bool superuser; /* according to the configuration of the node that responded */
};

enum sti_admin_rate {
    STI_ADMIN_PRODUCER_BYTE_RATE = 0,       /* bytes per second; a whole number */
    STI_ADMIN_CONSUMER_BYTE_RATE = 1,       /* likewise */
    STI_ADMIN_REQUEST_PERCENTAGE = 2,       /* percent of the time of one thread */
    STI_ADMIN_CONTROLLER_MUTATION_RATE = 3, /* partitions created or deleted per second */
    STI_ADMIN_RATE_COUNT = 4
};
#define STI_ADMIN_RATE_REMOVE (-1.0)

/* A quota that is stored in the cluster. A tab and a client ID or "*" may follow a principal. */
struct sti_admin_quota {
    const char *name;  /* a principal ("User:alice"); "*": each one that has no rate of its own */
    bool of_client_id; /* `name` is a client ID */
    double rates[STI_ADMIN_RATE_COUNT]; /* by enum sti_admin_rate; 0: none */
};

/* Store the positive rates of a quota, remove those that are STI_ADMIN_RATE_REMOVE, and keep those
 * that are 0. It is no error to remove a rate that is not stored. After STI_OK, err->msg is "", or
 * a warning that the quota has no effect on this node.
 * @return STI_OK; STI_E_INVALID_ARGUMENT (it could limit no client); STI_E_RESOURCE_EXHAUSTED (too
 * many quotas); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_alter_quota(struct sti_client *client,
                                                       const struct sti_admin_quota *quota,
                                                       struct sti_err *err);

struct sti_admin_access {
    size_t user_count, acl_count;
    const struct sti_admin_user *users; /* from sti_admin_list_users; sorted by name */
    const struct sti_admin_acl *acls;   /* from sti_admin_list_acls; sorted by principal */
    size_t quota_count;
    const struct sti_admin_quota *quotas; /* from sti_admin_list_quotas; client IDs first */
};

/* List the users. Free *out with sti_admin_access_free. @return STI_OK; a request error */
STI_NODISCARD STI_CLIENT_API int
sti_admin_list_users(struct sti_client *client, struct sti_admin_access **out, struct sti_err *err);
/* List the rules. Free *out with sti_admin_access_free. @return STI_OK; a request error */
STI_NODISCARD STI_CLIENT_API int
sti_admin_list_acls(struct sti_client *client, struct sti_admin_access **out, struct sti_err *err);
/* List the stored quotas. Free *out with sti_admin_access_free. @return STI_OK; a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_list_quotas(struct sti_client *client,
                                                       struct sti_admin_access **out,
                                                       struct sti_err *err);
/* Free a list of users, rules or quotas. NULL is allowed. */
STI_CLIENT_API void sti_admin_access_free(struct sti_admin_access *access);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_ACCESS_H */
