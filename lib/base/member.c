/* member.c -- takes part in a consumer group: polls, commits and leaves. See member.h. */
#include "lib/base/member.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

enum {
    SESSION_MS_DEFAULT = 10000,
    SESSION_MS_MIN = 1000,
    PAUSE_US = 200000,  /* between polls that do not wait, and after a failed commit */
    LEAVE_US = 2000000, /* the time for the last commit and for leaving */
    COMMIT_PARTITIONS_MAX = 2048
};

static uint64_t now_of(struct member *member)
{
    return member->ops->now_us(member);
}

static void call_begin(struct member *member, enum member_call call)
{
    member->is_calling[call] = member->ops->call_begin(member, call);
}

/* Take the result of a call, if it has one. @return true if it has just ended */
static bool call_step(struct member *member, enum member_call call)
{
    if (!member->is_calling[call] || !member->ops->call_step(member, call)) {
        return false;
    }

    member->is_calling[call] = false;
    return true;
}

/* ---- errors --------------------------------------------------------------------------------- */

void member_end(struct member *member, const struct sti_err *err)
{
    if (member->is_ending) {
        return;
    }

    member->is_ending = true;
    member->next_commit_us = 0; /* the last commit does not wait for the usual pause */
    member->leave_by_us = now_of(member) + LEAVE_US;
    member->end = err != NULL ? *err : (struct sti_err){.code = STI_OK};
}

/* End the member so that its application joins again. */
static void end_unavailable(struct member *member, const struct sti_err *cause)
{
    struct sti_err err;
    (void)sti_err_set(&err, STI_E_UNAVAILABLE, "the member has lost its partitions: %.200s",
                      cause->msg);
    member_end(member, &err);
}

/* End the member if a call must not be tried again after this error. @return true if it may */
static bool retry_or_end(struct member *member, const struct sti_err *err)
{
    if (err->code == STI_E_UNKNOWN_MEMBER) {
        end_unavailable(member, err);
        return false;
    }

    /* Polls and commits can be repeated, so an unknown outcome is no reason to stop. */
    if ((err->traits & (STI_TRAIT_RETRIABLE | STI_TRAIT_INDEFINITE)) != 0) {
        return true;
    }

    member_end(member, err);
    return false;
}

/* ---- partitions ----------------------------------------------------------------------------- */

static void read_start(struct member *member, struct member_partition *partition)
{
    partition->is_reading = true;
    member->ops->read_start(member, partition);
}

static void partition_add(struct member *member, const struct member_assignment *from)
{
    struct member_partition *partition = member->ops->partition_new(member, from->topic);
    if (partition == NULL) {
        return;
    }

    memcpy(partition->topic_id, from->topic_id, sizeof partition->topic_id);
    partition->partition = from->partition;
    partition->confirmed = from->start;
    partition->committed = from->start.offset;
    partition->is_assigned = true;

    list_push_back(&member->partitions, &partition->node);
    member->partition_count++;
    read_start(member, partition);
}

static void partition_free(struct member *member, struct member_partition *partition)
{
    list_remove(&partition->node);
    member->partition_count--;
    member->ops->partition_free(member, partition);
}

void member_fini(struct member *member)
{
    LIST_FOR_EACH_SAFE (partition, &member->partitions, struct member_partition, node) {
        partition_free(member, partition);
    }
}

static bool is_uncommitted(const struct member_partition *partition)
{
    return partition->committed != partition->confirmed.offset;
}

void member_confirm(struct member *member, struct member_partition *partition,
                    struct member_mark mark)
{
    partition->confirmed = mark;
    member->is_dirty = member->is_dirty || is_uncommitted(partition) || partition->is_committing;
}

/* ---- the assignment ------------------------------------------------------------------------- */

static int compare(const char *topic, int32_t partition, const uint8_t id[16],
                   const struct member_assignment *with)
{
    static const uint8_t unknown[16];

    if (partition != with->partition) {
        return partition > with->partition ? 1 : -1;
    }

    int order = strcmp(topic, with->topic);
    if (order != 0) {
        return order;
    }

    /* A topic that was created again under its name is another topic. That shows only if both sides
     * have an id. */
    if (memcmp(id, unknown, 16) == 0 || memcmp(with->topic_id, unknown, 16) == 0) {
        return 0;
    }
    return memcmp(id, with->topic_id, 16);
}

static int compare_assigned(const void *a, const void *b)
{
    const struct member_assignment *x = a;
    return compare(x->topic, x->partition, x->topic_id, b);
}

static int compare_owned(const void *key, const void *b)
{
    const struct member_partition *x = key;
    return compare(x->topic, x->partition, x->topic_id, b);
}

static void assignment_apply(struct member *member, struct member_assignment *assigned,
                             size_t count)
{
    /* An empty assignment may have a NULL array, which qsort and bsearch must not get. */
    if (count > 0) {
        qsort(assigned, count, sizeof *assigned, compare_assigned);
    }

    LIST_FOR_EACH (partition, &member->partitions, struct member_partition, node) {
        struct member_assignment *found = NULL;
        if (count > 0) {
            found = bsearch(partition, assigned, count, sizeof *assigned, compare_owned);
        }

        partition->is_assigned = found != NULL;
        if (found != NULL) {
            found->is_owned = true;
        } else if (partition->is_reading) {
            /* It stays owned until what was read is committed; see release_revoked. */
            partition->is_reading = false;
            member->ops->read_stop(member, partition);
            member->is_revoking = true;
        }
    }

    for (size_t i = 0; i < count && !member->is_ending; i++) {
        if (!assigned[i].is_owned) {
            partition_add(member, &assigned[i]);
        }
    }
}

static void poll_failed(struct member *member, const struct sti_err *err)
{
    uint64_t now_us = now_of(member);
    uint32_t session_ms = SESSION_MS_DEFAULT;
    if (member->session_ms != 0) {
        session_ms = MAX(member->session_ms, (uint32_t)SESSION_MS_MIN);
    }

    if (member->failing_since_us == 0) {
        member->failing_since_us = now_us;
    }

    member->next_poll_us = now_us + PAUSE_US;
    if (err->code == STI_E_UNKNOWN_MEMBER && member->epoch == 0) {
        /* The former coordinator has not stored the join. Nothing was assigned, so join again. */
        member->id[0] = '\0';
    } else if (!retry_or_end(member, err)) {
        return;
    }

    /* After a whole session without a poll, other members may have the partitions. */
    if (now_us > member->failing_since_us + session_ms * UINT64_C(1000)) {
        end_unavailable(member, err);
    }
}

void member_poll_ended(struct member *member, const struct member_response *response,
                       const struct sti_err *err)
{
    member->next_poll_us = 0;
    if (response == NULL) {
        if (err->code != STI_E_CANCELLED) {
            poll_failed(member, err);
        }
        return;
    }

    member->failing_since_us = 0;
    member->epoch = response->epoch;
    (void)snprintf(member->id, sizeof member->id, "%s", response->id);

    if (!response->is_unchanged && !member->is_ending) {
        assignment_apply(member, response->assigned, response->assigned_count);
    } else if (!response->was_cancelled) {
        /* Polls that return at once without a change must not become a busy loop. */
        member->next_poll_us = member->polled_us + PAUSE_US;
    }
}

void member_poll_now(struct member *member)
{
    member->next_poll_us = 0;
    if (member->is_calling[MEMBER_POLL]) {
        member->ops->poll_cancel(member);
    }
}

/* Release the revoked partitions that are finished, and tell the coordinator at once. One that has
 * been assigned again meanwhile is read on. */
static void release_revoked(struct member *member)
{
    member->is_revoking = false;
    LIST_FOR_EACH_SAFE (partition, &member->partitions, struct member_partition, node) {
        if (partition->is_reading) {
            continue;
        }

        /* The next member begins at the committed offset, so an earlier release would make it
         * repeat records. */
        if (member->ops->is_in_use(member, partition) || partition->is_committing ||
            is_uncommitted(partition)) {
            member->is_revoking = true;
        } else if (partition->is_assigned) {
            read_start(member, partition);
        } else {
            partition_free(member, partition);
            member_poll_now(member);
        }
    }
}

/* ---- commits -------------------------------------------------------------------------------- */

static void commit_begin(struct member *member)
{
    struct list chosen = {0};
    size_t count = 0;

    LIST_FOR_EACH_SAFE (partition, &member->partitions, struct member_partition, node) {
        if (count < COMMIT_PARTITIONS_MAX && is_uncommitted(partition)) {
            partition->is_committing = true;
            partition->committing = partition->confirmed;
            list_remove(&partition->node);
            list_push_back(&chosen, &partition->node);
            count++;
        }
    }

    /* A full request may have left partitions out. Those come first next time. */
    list_move_all(&member->partitions, &chosen);
    member->is_dirty = count == COMMIT_PARTITIONS_MAX;
    member->next_commit_us = now_of(member) + member->commit_pause_ms * UINT64_C(1000);

    if (count > 0) {
        call_begin(member, MEMBER_COMMIT);
    }
}

bool member_commit_took(struct member_partition *partition, int status)
{
    /* After these errors the partition is gone or is another member's. */
    bool is_lost = status == STI_E_FENCED || status == STI_E_UNKNOWN_TOPIC ||
                   status == STI_E_UNKNOWN_PARTITION;
    if (status != STI_OK && !is_lost) {
        return false;
    }

    partition->committed = partition->committing.offset;
    return true;
}

void member_commit_ended(struct member *member, const struct sti_err *err)
{
    LIST_FOR_EACH (partition, &member->partitions, struct member_partition, node) {
        partition->is_committing = false;
    }

    if (err->code == STI_OK) {
        /* Other members may be waiting for these partitions, so the next commit has no pause. */
        if (member->is_ending || member->is_revoking) {
            member->next_commit_us = 0;
        }
        return;
    }

    member->next_commit_us = MIN(member->next_commit_us, now_of(member) + PAUSE_US);
    member->is_dirty = retry_or_end(member, err);

    /* A commit that has failed also fails a member that its application has ended. */
    if (member->is_ending && member->end.code == STI_OK && !member->is_dirty) {
        member->end = *err;
    }
}

static void commit_step(struct member *member)
{
    (void)call_step(member, MEMBER_COMMIT);
    if (member->is_calling[MEMBER_COMMIT] || !member->is_dirty) {
        return;
    }

    if (now_of(member) >= member->next_commit_us) {
        commit_begin(member);
    } else {
        member->ops->wake_at(member, member->next_commit_us);
    }
}

/* ---- steps ---------------------------------------------------------------------------------- */

void member_step(struct member *member)
{
    /* In this order: a commit allows a release, and the next poll reports it. */
    commit_step(member);
    if (member->is_revoking) {
        release_revoked(member);
    }

    /* The next step may be able to release what this poll has revoked. */
    if (call_step(member, MEMBER_POLL) && member->is_revoking) {
        member->ops->wake_at(member, 0);
    }

    if (member->is_calling[MEMBER_POLL] || member->is_ending) {
        return;
    }

    uint64_t now_us = now_of(member);
    if (now_us >= member->next_poll_us) {
        member->polled_us = now_us;
        call_begin(member, MEMBER_POLL);
    } else {
        member->ops->wake_at(member, member->next_poll_us);
    }
}

bool member_leave(struct member *member)
{
    bool is_late = now_of(member) >= member->leave_by_us;

    /* Commit first: the coordinator refuses the commits of a member that has left. */
    if (is_late) {
        member->is_dirty = false;
    }
    commit_step(member);
    bool has_committed = !member->is_calling[MEMBER_COMMIT] && !member->is_dirty;

    /* A member that is joining needs its id to leave. */
    if (is_late || (has_committed && member->id[0] != '\0')) {
        member_poll_now(member);
    } else {
        member->ops->wake_at(member, member->leave_by_us);
    }

    (void)call_step(member, MEMBER_POLL);
    if (!has_committed || member->is_calling[MEMBER_POLL]) {
        return false;
    }

    /* The end is orderly only if all that the application has confirmed is committed. */
    LIST_FOR_EACH (partition, &member->partitions, struct member_partition, node) {
        if (member->end.code == STI_OK && is_uncommitted(partition)) {
            (void)sti_err_set(&member->end, STI_E_UNAVAILABLE,
                              "the last confirmation was not committed in time");
        }
    }

    bool must_leave = member->id[0] != '\0' && !member->keeps_partitions;
    if (must_leave && !member->has_decided_to_leave && !is_late) {
        call_begin(member, MEMBER_LEAVE);
    }
    member->has_decided_to_leave = true;

    /* The result does not matter: without it, the session expires. */
    (void)call_step(member, MEMBER_LEAVE);
    return !member->is_calling[MEMBER_LEAVE];
}
