/* fake_groups.h -- consumer groups of the fake broker: fixed answers, and members that wait.
 *
 * A member that joins gets orders-0 from offset 7 and orders-1 from 0. With the epoch of that
 * answer it waits until it is cancelled, or until fake_groups_change(). Some groups exist only to
 * provoke answers: "busy" (the call itself is refused), "elsewhere" (owned by node 2), "gone"
 * (UNKNOWN_MEMBER).
 */
#ifndef STREAMIT_TRANSPORT_GRPC_API_TESTS_FAKE_GROUPS_H
#define STREAMIT_TRANSPORT_GRPC_API_TESTS_FAKE_GROUPS_H

#include <pthread.h>

#include "streamit/broker.h"

enum { FAKE_MEMBERS_MAX = 64 };

struct fake_groups {
    pthread_mutex_t mu;
    struct sti_group_poll *waiting[FAKE_MEMBERS_MAX]; /* all below: @locks mu */
    uint64_t waiting_count, cancels, gone;
    char call[256]; /* what the last call said */
};

int fake_groups_poll(struct fake_groups *groups, struct sti_group_poll *call, struct sti_err *err);
void fake_groups_cancel(struct fake_groups *groups, struct sti_group_poll *call);
int fake_groups_call(struct fake_groups *groups, struct sti_group_call *call, struct sti_err *err);
/* Respond to every member that waits: nothing is new. */
void fake_groups_change(struct fake_groups *groups);

#endif /* STREAMIT_TRANSPORT_GRPC_API_TESTS_FAKE_GROUPS_H */
