/* group_settings_fixture.h -- a node with three users, and calls about the settings of groups. */
#ifndef STREAMIT_BROKER_TESTS_GROUP_SETTINGS_FIXTURE_H
#define STREAMIT_BROKER_TESTS_GROUP_SETTINGS_FIXTURE_H

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/group_config.h"
#include "cluster_fixture.h"
#include "streamit/broker_queues.h"

#define DEAD_TOPIC "errors.deadletterqueue.topic.name"
#define COPIES     "errors.deadletterqueue.copy.record.enable"
#define CLIENT(name)                                                                               \
    {                                                                                              \
        .struct_size = sizeof(struct sti_request), .principal = (name), .client_id = "",           \
        .peer = "127.0.0.1:1", .listener = "", .trace_id = ""                                      \
    }

static const struct sti_request root = CLIENT("User:root"), eve = CLIENT("User:eve"),
                                bob = CLIENT("User:bob");
static _Atomic int denied_to_eve; /* an operation, or -1 */

/* Eve and Bob may not alter the cluster. Everything else is allowed, except denied_to_eve. */
static inline int authorize(void *self, const struct sti_request *request, int operation,
                            int resource, const char *name, struct sti_err *err)
{
    bool is_eve = strcmp(request->principal, eve.principal) == 0;
    bool limited = is_eve || strcmp(request->principal, bob.principal) == 0;
    (void)self;
    (void)name;

    return (limited && resource == STI_RESOURCE_CLUSTER) || (is_eve && operation == denied_to_eve)
               ? sti_err_set(err, STI_E_PERMISSION_DENIED, "no rule")
               : STI_OK;
}

/* The tests name their principals themselves, so only the node's own probe comes here. */
static inline int authenticate(void *self, const struct sti_credentials *credentials,
                               char *principal, size_t principal_max, struct sti_err *err)
{
    (void)self;
    (void)credentials;
    (void)err;
    (void)snprintf(principal, principal_max, "User:anonymous");
    return STI_OK;
}

/* cmocka setup: *state is a node that is not started. */
static inline int node_setup(void **state)
{
    static const struct sti_auth guard = {.iface = {.struct_size = sizeof guard,
                                                    .major = STI_AUTH_MAJOR,
                                                    .minor = STI_AUTH_MINOR,
                                                    .id = STI_AUTH_ID,
                                                    .caps = STI_AUTH_CONFIGS},
                                          .authenticate = authenticate,
                                          .authorize = authorize};
    struct fixture *fix = *state = fix_new();

    test_host_provide(fix->th, "guard", &guard.iface, NULL);
    fix->node.last_end = STI_END_UNCLEAN; /* a first start finalizes the feature level */
    fix->conf.limits.auth = "guard";
    denied_to_eve = -1;
    return 0;
}
#define NODE_TEST(test) cmocka_unit_test_setup_teardown(test, node_setup, fix_teardown)

struct settings_call {
    struct sti_group_settings call;
    struct sti_config_entry entries[2];
    const struct sti_config_entry *rows[2];
    struct flag done;
};

static inline void settings_done(struct sti_group_settings *call)
{
    flag_raise(&((struct settings_call *)call->user)->done);
}

/* Prepare the change of one setting. */
static inline void settings_init(struct settings_call *s, const struct sti_request *client,
                                 const char *group, const char *key, const char *value)
{
    *s = (struct settings_call){.call = {.struct_size = sizeof s->call,
                                         .operation = STI_GROUP_SETTINGS_ALTER,
                                         .request = client,
                                         .group = group,
                                         .config = s->rows,
                                         .config_count = 1,
                                         .done = settings_done,
                                         .user = s},
                                .entries = {{key, value}},
                                .rows = {&s->entries[0], &s->entries[1]}};
}

/* Call and wait. @return the status */
static inline int settings_run(struct fixture *fix, struct settings_call *s)
{
    assert_int_equal(fix->vt->group_settings(fix->self, &s->call, NULL), STI_OK);
    flag_wait(&s->done, 1);
    return s->call.status;
}

static inline void assert_says(const char *text, const char *part)
{
    if (strstr(text, part) == NULL) {
        fail_msg("\"%s\" lacks \"%s\"", text, part);
    }
}

#endif /* STREAMIT_BROKER_TESTS_GROUP_SETTINGS_FIXTURE_H */
