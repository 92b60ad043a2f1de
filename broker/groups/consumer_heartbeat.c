/* consumer_heartbeat.c -- runs the heartbeats of KIP-848 on the state machine of polls.
 *
 * A heartbeat names only what has changed. This file completes it from the state of its member to a
 * *view*, which is an ordinary poll. The response waits until the changes are stored, because the
 * member will not send them again.
 */
#include "broker/common/regex.h"
#include "broker/groups/admission.h"
#include "broker/groups/requests.h"
#include "lib/base/xalloc.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

enum {
    WAIT_US = 5000000,   /* longest wait for the write */
    SEARCH_US = 10000000 /* shortest time between searches for topics with changed permissions */
};

struct beat {
    struct group_shard *shard;
    struct consumer_group *group;
    struct group_member *member; /* NULL for a new one */
    struct sti_group_poll *call, view;
    const struct sti_group_heartbeat *fields; /* those of the call; none if it pauses */
    const char **topics; /* the array of the view, if the subscription may change */
    char *regex;         /* the entry for a new regular expression */
    char assignor[GROUP_ASSIGNOR_MAX + 1];
};

/* ---- the member ---------------------------------------------------------------------------- */

/* Check a join to a classic group. If it must be repeated, it gets the error of a load. */
static int classic_check(const struct beat *beat, struct sti_err *err)
{
    struct sti_group_poll *call = beat->call;
    struct consumer_group *group = beat->group;
    if (group->classic == NULL || group->member_count == 0 || call->member_epoch != 0) {
        return STI_OK;
    }
    if (strcmp(group->classic->protocol_type, GROUP_CONSUMER_TYPE) != 0) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "group %.80s is not a consumer group: its protocol type is \"%.80s\"",
                           group->name, group->classic->protocol_type);
    }

    int rc = group_check_mixable(beat->shard, group, call->request, call->instance_id, err);
    if (rc != STI_OK) {
        call->leader_hint = beat->shard->broker->host->node->node_id;
    }
    return rc;
}

/* Find the member that a join continues or replaces, if there is one. */
static int joiner_find(struct beat *beat, struct sti_err *err)
{
    const struct sti_group_poll *call = beat->call;
    struct group_member *same = group_find_member(beat->group, call->member_id);
    struct group_member *holder = group_find_instance(beat->group, call->instance_id);

    /* The client chooses its id. A classic member may be about to join with the same one. */
    bool is_taken = same != NULL && (!same->kafka || same->classic != NULL ||
                                     strcmp(same->instance_id, call->instance_id) != 0);
    if (is_taken || group_pending_find(beat->group, call->member_id) != NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "another member has the id %.80s",
                           call->member_id);
    }

    /* A static classic member does not report that it stops, so it can always be replaced. */
    if (holder != NULL && holder != same && !holder->paused && holder->classic == NULL) {
        return sti_err_set(err, STI_E_IN_USE, "member %.80s still has the instance id %.80s",
                           holder->id, call->instance_id);
    }

    beat->member = holder != NULL ? holder : same;
    if (same != NULL && !same->paused) { /* it has given up its partitions, or lost the response */
        beat->view.member_epoch = same->notified_epoch;
    } else {
        beat->view.member_id = "";
    }

    return STI_OK;
}

static int member_find(struct beat *beat, struct sti_err *err)
{
    const struct sti_group_poll *call = beat->call;
    struct group_member *member;
    if (call->instance_id[0] != '\0') {
        member = group_find_instance(beat->group, call->instance_id);
    } else {
        member = group_find_member(beat->group, call->member_id);
    }

    /* A member that a classic one has replaced must be fenced, or it would join again. */
    bool is_classic = member != NULL && member->classic != NULL;
    if (member == NULL ||
        (is_classic ? strcmp(member->id, call->member_id) == 0 : !member->kafka)) {
        return sti_err_set(err, STI_E_UNKNOWN_MEMBER, "group %.80s has no member %.80s",
                           call->group, call->member_id);
    }
    if (strcmp(member->id, call->member_id) != 0) {
        return sti_err_set(err, STI_E_FENCED, "another member has taken over the instance id %.80s",
                           call->instance_id);
    }

    if (call->member_epoch > member->notified_epoch || (member->paused && call->member_epoch > 0)) {
        return sti_err_set(
            err, STI_E_UNKNOWN_EPOCH,
            "member %.80s does not have epoch %d: give up all partitions and join again",
            member->id, call->member_epoch);
    }

    beat->member = member;

    if (call->member_epoch < 0) {
        beat->view.member_epoch = member->notified_epoch;
    } else if (call->owned == NULL) {
        /* Epoch 0 keeps the view from releasing partitions. */
        beat->view.member_epoch = 0;
    } else {
        beat->view.member_epoch = call->member_epoch;
    }
    return STI_OK;
}

/* ---- the view ------------------------------------------------------------------------------ */

/* True if the fields that the heartbeat leaves out keep their values. A join starts without any. */
static bool is_known(const struct beat *beat)
{
    return beat->member != NULL && beat->call->member_epoch != 0;
}

/* Check a regular expression, and make its entry for the subscription: see pattern.h. */
static int regex_entry(struct beat *beat, const char *text, struct sti_err *err)
{
    const char *principal = beat->call->request == NULL ? "" : beat->call->request->principal;
    struct broker_regex *regex;

    if (strchr(text, GROUP_REGEX_MARK) != NULL) {
        return sti_err_set(err, STI_E_CONFIG, "a regular expression must not have line breaks");
    }

    int rc = broker_regex_new(text, &regex, err);
    broker_regex_free(regex);

    if (rc != STI_OK) {
        return rc;
    }

    beat->regex = xmalloc(GROUP_ENTRY_SIZE);
    (void)snprintf(beat->regex, GROUP_ENTRY_SIZE, "%c%.255s%c%s", GROUP_REGEX_MARK, principal,
                   GROUP_REGEX_MARK, text);
    return STI_OK;
}

/* Set the topics of the view. The names and the regular expression change independently. */
static int view_subscribe(struct beat *beat, struct sti_err *err)
{
    const char *regex = beat->fields->regex;
    const struct group_subscription *old = is_known(beat) ? beat->member->subscription : NULL;

    /* A heartbeat omits the fields that have not changed. */
    if (old != NULL && beat->view.topics == NULL) {
        beat->view.topics = (const char *const *)old->topics;
        beat->view.topic_count = old->topic_count;
        if (regex == NULL) {
            return STI_OK;
        }
    }

    if (regex != NULL && regex[0] != '\0') {
        int rc = regex_entry(beat, regex, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    beat->topics = calloc(beat->view.topic_count + 1u, sizeof *beat->topics);
    if (beat->topics == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    uint32_t count = 0;
    for (uint32_t i = 0; i < beat->view.topic_count; i++) {
        if (group_is_topic_name(beat->view.topics[i])) {
            beat->topics[count++] = beat->view.topics[i];
        }
    }

    if (beat->regex != NULL) {
        beat->topics[count++] = beat->regex;
    } else if (regex == NULL && old != NULL && group_regex_of(old) != NULL) {
        beat->topics[count++] = old->topics[old->topic_count - 1];
    }

    beat->view.topics = beat->topics;
    beat->view.topic_count = count;
    return STI_OK;
}

static int assignor_find(struct beat *beat, struct sti_err *err)
{
    const char *name = beat->fields->assignor;

    if (name == NULL) {
        name = is_known(beat) ? beat->member->assignor : "";
    } else if (name[0] != '\0' &&
               group_assignor_find(beat->shard->broker->groups->assignors, name) == NULL) {
        return sti_err_set(
            err, STI_E_NOT_FOUND,
            "there is no assignor %.64s: use \"uniform\" (plugin coordinator_sticky), \"range\" "
            "(coordinator_range), or the instance name of an assignment plugin",
            name);
    }

    (void)snprintf(beat->assignor, sizeof beat->assignor, "%s", name);
    return STI_OK;
}

/* Set or clear `reported` in the partitions that the member lists as owned. */
static void mark_owned(const struct beat *beat, bool reported)
{
    const struct catalog_image *image = catalog_get(beat->shard->broker->catalog);
    const struct catalog_topic *catalog = NULL;
    for (uint32_t i = 0; i < beat->call->owned_count; i++) {
        const struct sti_group_row *entry = beat->call->owned[i];
        if (i == 0 || memcmp(entry->topic_id, beat->call->owned[i - 1]->topic_id, 16) != 0) {
            catalog = catalog_find_id(image, entry->topic_id);
        }

        /* A topic that this node does not have is dropped from the group with its partitions. */
        struct group_partition *p =
            catalog == NULL || entry->partition < 0
                ? NULL
                : group_find_partition(beat->group, catalog->name, catalog->id, entry->partition);
        if (p != NULL) {
            p->reported = reported;
        }
    }

    catalog_unref(image);
}

/* ---- the changes --------------------------------------------------------------------------- */

static bool rack_differs(const struct beat *beat)
{
    const char *rack = beat->fields->rack, *old = beat->member->rack;
    return rack != NULL && strncmp(rack, old == NULL ? "" : old, GROUP_NAME_MAX) != 0;
}

/* True if a heartbeat shows that its member has given up the deleted topics. The epoch alone does
 * not: clients send it while they still revoke, and then commit their last offsets. */
static bool has_dropped_topics(const struct beat *beat)
{
    const struct sti_group_poll *call = beat->call;
    const struct catalog_image *image = catalog_get(beat->shard->broker->catalog);
    bool all = call->owned != NULL && call->member_epoch >= beat->member->dropped_epoch;
    for (uint32_t i = 0; all && i < call->owned_count; i++) {
        all = catalog_find_id(image, call->owned[i]->topic_id) != NULL;
    }

    catalog_unref(image);
    return all;
}

/* Apply what a poll does not have, and note the epoch that the response waits for. */
static void member_update(const struct beat *beat)
{
    struct consumer_group *group = beat->group;
    struct group_member *member = beat->member;
    bool pauses = beat->call->member_epoch == STI_MEMBER_PAUSES;
    bool other_assignor = strcmp(member->assignor, beat->assignor) != 0;
    if (rack_differs(beat) || other_assignor || member->paused != pauses) {
        if (rack_differs(beat)) {
            group_set_rack(member, beat->fields->rack);
        }
        group->stale = group->stale || other_assignor;
        memcpy(member->assignor, beat->assignor, sizeof member->assignor);
        member->paused = pauses;
        member->join_epoch = group_raise_epoch(group);
    }

    if (member->dropped != 0 && (beat->call->member_epoch == 0 || has_dropped_topics(beat))) {
        member->dropped = 0;
        member->release_epoch = group_next_epoch(group);
    }

    group->epoch = MAX(group->epoch, member->release_epoch);
    member->awaited_epoch = MAX(member->join_epoch, member->release_epoch);
}

static int view_run(struct beat *beat, struct group_times times, const char *new_id,
                    struct pool_account *payer, struct sti_err *err)
{
    struct sti_group_poll *call = beat->call;
    const struct group_member *old = beat->member;
    if (old != NULL && (call->rebalance_timeout_ms == 0 || call->member_epoch < 0)) {
        times.rebalance_ms = old->rebalance_ms;
    }

    bool rewrites =
        old != NULL && (rack_differs(beat) || strcmp(old->assignor, beat->assignor) != 0 ||
                        old->rebalance_ms != times.rebalance_ms);

    /* A pause needs no quota, like leaving. But the record of the member has its subscription. */
    bool pauses = old != NULL && !old->paused && call->member_epoch == STI_MEMBER_PAUSES;
    int rc = pauses ? group_admit_member_write(beat->group, old->subscription->len,
                                               &beat->view.retry_after_ms, err)
                    : STI_OK;
    if (rc == STI_OK) {
        rc = group_admit_poll(beat->shard, beat->group, &beat->view, rewrites, payer, err);
    }

    /* This is the last step that can refuse, so a refused join does not disturb the members. */
    if (rc == STI_OK && beat->group->classic != NULL && beat->group->member_count > 0) {
        rc = group_make_mixed(beat->shard, beat->group, err);
    }

    call->retry_after_ms = beat->view.retry_after_ms;
    if (rc != STI_OK) {
        return rc;
    }

    if (old != NULL && old->classic != NULL) {
        group_fence(beat->shard, beat->group, beat->member);
    }

    bool releases = old != NULL && old->revoking > 0 && call->member_epoch > 0;
    if (releases) {
        mark_owned(beat, true);
    }

    rc = group_run_poll(beat->shard->broker, beat->group, &beat->view, &times,
                        call->member_id[0] == '\0' ? new_id : call->member_id, payer, &beat->member,
                        err);

    if (releases) {
        mark_owned(beat, false);
    }
    if (rc == STI_OK) {
        member_update(beat);
    }

    return rc;
}

/* Permissions decide which topics a regular expression matches. Search again if they may have
 * changed. */
static void search_again(const struct beat *beat, uint64_t now)
{
    struct group_subscription *s = beat->member->subscription;
    struct broker *broker = beat->shard->broker;
    if (broker->limits->has_auth && group_regex_of(s) != NULL && s->checked_index != 0 &&
        now > s->searched_us + SEARCH_US && s->searched_rules != group_rules_version(broker)) {
        s->checked_index = 0;
        beat->group->stale = true;
    }
}

/* Respond to the heartbeat, at once or when its changes are stored. */
static void respond(const struct beat *beat, uint64_t now)
{
    struct group_shard *shard = beat->shard;
    struct consumer_group *group = beat->group;
    struct group_member *member = beat->member;
    bool searches = beat->regex != NULL && member->subscription->checked_index == 0;

    if (member->poll != NULL) {
        group_poll_end(shard, member, STI_OK, NULL);
    }

    member->poll = beat->call;
    member->poll_due_us = now + WAIT_US;

    if (group->stale || group->epoch != group->stored_epoch) {
        group_mark_dirty(shard, group);
    }

    if (searches) { /* now, so that the response reports an expression that is too slow */
        shard->on_executor = true;
        (void)group_refresh(shard, group);
        shard->on_executor = false;
        group_mark_dirty(shard, group);
    }

    if (member->poll != NULL) { /* a removed member lives until its removal is stored */
        group_notify_member(shard, group, member);
    }
    coordinator_schedule(&shard->base, now + GROUP_TICK_US);
}

static void leave(const struct beat *beat)
{
    struct broker *broker = beat->shard->broker;

    group_set_cause(beat->group, beat->call->request);
    group_evict(beat->shard, beat->group, beat->member, NULL);
    beat->call->epoch = STI_MEMBER_LEAVES;
    beat->call->member = beat->call->member_id;
    beat->call->unchanged = true;
    group_poll_complete(broker, beat->call, STI_OK, NULL);
}

int group_heartbeat(struct group_shard *shard, struct consumer_group *group,
                    struct sti_group_poll *call, const struct group_times *times,
                    const char *new_id, struct pool_account *payer, struct sti_err *err)
{
    static const struct sti_group_heartbeat unchanged = {.struct_size = sizeof unchanged};
    struct beat beat = {.shard = shard, .group = group, .call = call, .fields = call->heartbeat};

    beat.view = (struct sti_group_poll){.struct_size = sizeof beat.view,
                                        .request = call->request,
                                        .group = call->group,
                                        .member_id = call->member_id,
                                        .instance_id = call->instance_id,
                                        .topics = call->topics,
                                        .topic_count = call->topic_count,
                                        .heartbeat = call->heartbeat};

    /* A pause is not charged, so it changes nothing else. */
    if (call->member_epoch == STI_MEMBER_PAUSES) {
        beat.fields = &unchanged;
        beat.view.topics = NULL;
    }

    int rc = classic_check(&beat, err);
    if (rc == STI_OK) {
        rc = call->member_epoch == 0 ? joiner_find(&beat, err) : member_find(&beat, err);
    }

    if (rc == STI_OK && call->member_epoch == STI_MEMBER_LEAVES) {
        leave(&beat);
        return STI_OK;
    }

    if (rc == STI_OK) {
        rc = assignor_find(&beat, err);
    }
    if (rc == STI_OK) {
        rc = view_subscribe(&beat, err);
    }
    if (rc == STI_OK) {
        rc = view_run(&beat, *times, new_id, payer, err);
    }

    if (rc == STI_OK) {
        search_again(&beat, times->now_us);
        respond(&beat, times->now_us);
    }

    free((void *)beat.topics);
    free(beat.regex);
    return rc;
}
