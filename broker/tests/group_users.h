/* group_users.h -- two users, and their calls about groups. */
#ifndef STREAMIT_BROKER_TESTS_GROUP_USERS_H
#define STREAMIT_BROKER_TESTS_GROUP_USERS_H

#include "broker/groups/shard.h"
#include "group_fixture.h"

#define USER(name)                                                                                 \
    {                                                                                              \
        .struct_size = sizeof(struct sti_request), .principal = "User:" name, .client_id = "",     \
        .peer = "127.0.0.1:1", .listener = "", .trace_id = ""                                      \
    }
static const struct sti_request eve = USER("eve"), bob = USER("bob");

/* The group "g". The shard is idle while the test runs. */
static inline const struct consumer_group *group_g(struct fixture *fix)
{
    const struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
    assert_non_null(group);
    return group;
}

/* Commit an offset of topic "t" without a member. */
static inline int commit_as(struct fixture *fix, const struct sti_request *who, const char *group,
                            int32_t partition, const char *metadata)
{
    struct offsets o;

    offsets_init(&o, STI_GROUP_COMMIT, group, NULL);
    offsets_add(&o, "t", partition, 1);
    o.call.request = who;
    o.rows[0].metadata = metadata;
    int rc = offsets_run(fix, &o);
    return rc != STI_OK ? rc : o.rows[0].status;
}

static inline int run_as(struct fixture *fix, const struct sti_request *who, int operation,
                         const char *group, const struct reader *r)
{
    struct offsets o;

    offsets_init(&o, operation, group, r);
    if (operation == STI_GROUP_RESET) {
        offsets_add(&o, "t", -1, 0);
    }

    o.call.request = who;
    return offsets_run(fix, &o);
}

static inline int join_as(struct fixture *fix, struct reader *r, const struct sti_request *who,
                          const char *group, const char *topic)
{
    reader_init(r, group, topic);
    r->call.request = who;
    r->call.session_timeout_ms = 30000;
    return reader_poll(fix, r);
}

/* Give eve a produce quota of 1,000 bytes a second. */
static inline void limit_eve(struct fixture *fix)
{
    static const struct quota_rule rule = {.principal = "User:eve", .rate = {1000}};
    static const void *const rules[] = {&rule};
    fix->conf.limits.quota.rules = (struct sti_option_rows){.rows = rules, .count = 1};
    fix_restart(fix);
}

#endif /* STREAMIT_BROKER_TESTS_GROUP_USERS_H */
