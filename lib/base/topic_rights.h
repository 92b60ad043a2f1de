/* topic_rights.h -- what a principal may do on a topic, and why. The console and gRPC both show it.
 *
 * The auth plugin decides each operation in a dry run. So the result is that of a real request,
 * whatever the rules mean to that plugin.
 */
#ifndef STREAMIT_LIB_BASE_TOPIC_RIGHTS_H
#define STREAMIT_LIB_BASE_TOPIC_RIGHTS_H

#include <arpa/inet.h>

#include "lib/base/address.h"
#include "streamit/broker.h"

enum { TOPIC_RIGHTS = 8 }; /* the operations that a topic has */

struct topic_right {
    int operation; /* enum sti_operation */
    bool allowed;
    struct sti_err reason; /* its message names the rule, if one decides */
};

/* The texts come from a client, and have not been checked. */
struct topic_question {
    const char *principal; /* of one client: "User:alice" */
    const char *topic;     /* it need not exist */
    const char *host;      /* the client's IP address; "": not known */
};

/* @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] static inline int topic_question_check(const struct topic_question *question,
                                                     struct sti_err *err)
{
    const char *principal = question->principal, *colon = strchr(principal, ':');
    struct in6_addr address;

    if (colon == NULL || colon == principal || colon[1] == '\0' || colon[1] == '*' ||
        strchr(principal, '\t') != NULL || strlen(principal) > STI_PRINCIPAL_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "principal: expected one client, such as User:alice or Cert:app");
    }
    if (question->topic[0] == '\0' || strchr(question->topic, '*') != NULL ||
        strlen(question->topic) > STI_TOPIC_NAME_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "topic: expected the name of one topic");
    }
    if (question->host[0] != '\0' && inet_pton(AF_INET, question->host, &address) != 1 &&
        inet_pton(AF_INET6, question->host, &address) != 1) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "host: expected an IP address");
    }
    return STI_OK;
}

/* Fill in `rights`. The reasons name rules, so `caller` needs the right to list those. Any thread.
 * @return STI_OK, STI_E_INVALID_ARGUMENT, or an error of sti_broker.authorize for the caller */
[[nodiscard]] static inline int topic_rights_find(const struct sti_binding *broker,
                                                  const struct sti_request *caller,
                                                  const struct topic_question *question,
                                                  struct topic_right rights[TOPIC_RIGHTS],
                                                  struct sti_err *err)
{
    static const int operations[TOPIC_RIGHTS] = {
        STI_OP_READ,   STI_OP_WRITE, STI_OP_DESCRIBE,         STI_OP_CREATE,
        STI_OP_DELETE, STI_OP_ALTER, STI_OP_DESCRIBE_CONFIGS, STI_OP_ALTER_CONFIGS};
    const struct sti_broker *api = sti_broker_of(broker);

    int rc = api->authorize(broker->self, caller, STI_OP_DESCRIBE, STI_RESOURCE_ACL, "", err);
    if (rc == STI_OK) {
        rc = topic_question_check(question, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    char peer[INET6_ADDRSTRLEN + sizeof "[]:1"] = "";
    if (question->host[0] != '\0') {
        address_format(peer, sizeof peer, question->host, 1);
    }

    const struct sti_request request = {.struct_size = sizeof request,
                                        .principal = question->principal,
                                        .client_id = "",
                                        .peer = peer,
                                        .listener = caller->listener,
                                        .trace_id = ""};
    for (size_t i = 0; i < TOPIC_RIGHTS; i++) {
        struct topic_right *right = &rights[i];
        *right = (struct topic_right){.operation = operations[i]};
        rc = api->authorize(broker->self, &request, operations[i] | STI_AUTHORIZE_DRY_RUN,
                            STI_RESOURCE_TOPIC, question->topic, &right->reason);
        right->allowed = rc == STI_OK;
    }
    return STI_OK;
}

#endif /* STREAMIT_LIB_BASE_TOPIC_RIGHTS_H */
