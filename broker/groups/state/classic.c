/* classic.c -- the state machine of a classic group: members, protocols and generations. */
#include "broker/groups/state/classic.h"
#include "broker/groups/state/internal.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/cursor.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    STORE_WAIT_US = 5000000,  /* how long calls wait for a write of the group */
    ABSENT_WAIT_US = 1000000, /* added to a repeated wait, so that it is never a busy loop */
    MEMBER_RECORD_BYTES = 32  /* the numbers and lengths of a member in the record */
};

/* ---- parts --------------------------------------------------------------------------------- */

void group_classic_begin(struct consumer_group *group)
{
    if (group->classic != NULL) {
        return;
    }

    STI_ASSERT(group->member_count == 0);
    group->classic = xcalloc(1, sizeof *group->classic);
    group_charge_set(&group->charge, group->charge.account,
                     group->charge.bytes + GROUP_CLASSIC_BYTES);
    group->kind = GROUP_CLASSIC;
    group_classic_set_phase(group, GROUP_EMPTY, 0);
}

struct group_member *group_classic_add(struct consumer_group *group, const char *id,
                                       const char *instance_id, const char *client_id,
                                       const char *host)
{
    struct group_member *member = group_add_member(group, id, instance_id, client_id, host);
    member->classic = xcalloc(1, sizeof *member->classic);
    return member;
}

size_t group_entries_len(const struct sti_classic_entry *const *entries, uint32_t count)
{
    size_t len = 0;
    for (uint32_t i = 0; i < count; i++) {
        len += sizeof *entries[i] + strlen(entries[i]->name) + 1 + entries[i]->len;
    }
    return len;
}

size_t group_metadata_len_max(const struct sti_classic_entry *const *protocols, uint32_t count)
{
    uint32_t len = 0;
    for (uint32_t i = 0; i < count; i++) {
        len = MAX(len, protocols[i]->len);
    }
    return len;
}

bool group_classic_set_protocols(struct group_member *member,
                                 const struct sti_classic_entry *const *protocols, uint32_t count,
                                 struct pool_account *payer)
{
    size_t len = group_entries_len(protocols, count);
    struct sti_classic_entry *copies = malloc(len + 1);
    if (copies == NULL) {
        return false;
    }

    uint8_t *at = (uint8_t *)(copies + count);
    for (uint32_t i = 0; i < count; i++) {
        size_t name_len = strlen(protocols[i]->name) + 1;
        copies[i] = (struct sti_classic_entry){.len = protocols[i]->len, .data = at + name_len};
        copies[i].name = memcpy(at, protocols[i]->name, name_len);
        if (protocols[i]->len > 0) {
            memcpy(at + name_len, protocols[i]->data, protocols[i]->len);
        }
        at += name_len + protocols[i]->len;
    }

    free(member->classic->protocols);
    member->classic->protocols = copies;
    member->classic->protocol_count = count;
    member->classic->may_offer_more = false;
    member->classic->metadata_len = group_metadata_len_max(protocols, count);
    group_charge_set(&member->charge, payer, GROUP_MEMBER_BYTES + len);

    /* The group's record stores only the chosen protocol, so assume the largest one. */
    member->classic->len = MEMBER_RECORD_BYTES + member->classic->metadata_len +
                           strlen(member->id) + strlen(member->instance_id) +
                           strlen(member->client_id) + strlen(member->host) +
                           strlen(group_charged_client(&member->charge));
    return true;
}

bool group_classic_set_assignment(struct group_member *member, const uint8_t *data, uint32_t len)
{
    uint8_t *copy = len == 0 ? NULL : malloc(len);
    if (len > 0 && copy == NULL) {
        return false;
    }

    free(member->classic->assignment);
    member->classic->assignment = len == 0 ? NULL : memcpy(copy, data, len);
    member->classic->assignment_len = len;
    return true;
}

size_t group_classic_len(const struct consumer_group *group)
{
    size_t len = 0;
    for (uint32_t i = 0; i < group->member_count; i++) {
        len += group->members[i]->classic->len;
    }
    return len;
}

void group_pending_add(struct consumer_group *group, const char *id, uint64_t due_us,
                       struct pool_account *payer)
{
    size_t len = strlen(id) + 1;
    struct group_pending *pending = xcalloc(1, sizeof *pending + len);
    memcpy(pending->id, id, len);
    pending->due_us = due_us;
    group_charge_set(&pending->charge, payer, GROUP_MEMBER_BYTES);
    pending->next = group->pending;
    group->pending = pending;
    group->pending_count++;
}

struct group_pending **group_pending_find(struct consumer_group *group, const char *id)
{
    if (group == NULL) {
        return NULL;
    }

    struct group_pending **at = &group->pending;
    while (*at != NULL && strcmp((*at)->id, id) != 0) {
        at = &(*at)->next;
    }
    return *at == NULL ? NULL : at;
}

void group_pending_remove(struct consumer_group *group, struct group_pending **at)
{
    struct group_pending *pending = *at;
    *at = pending->next;
    group->pending_count--;
    group_charge_end(&pending->charge);
    free(pending);
}

uint64_t group_pending_expire(struct consumer_group *group, uint64_t now_us)
{
    uint64_t due = GROUP_NEVER;
    for (struct group_pending **at = &group->pending; *at != NULL;) {
        if ((*at)->due_us <= now_us) {
            group_pending_remove(group, at);
        } else {
            due = MIN(due, (*at)->due_us);
            at = &(*at)->next;
        }
    }
    return due;
}

/* ---- phases -------------------------------------------------------------------------------- */

void group_classic_set_phase(struct consumer_group *group, enum group_phase phase, uint64_t now_us)
{
    struct group_classic *classic = group->classic;
    uint32_t longest_ms = 0;
    for (uint32_t i = 0; i < group->member_count; i++) {
        longest_ms = MAX(longest_ms, group->members[i]->rebalance_ms);
    }

    classic->phase = phase;
    classic->phase_due_us =
        phase == GROUP_EMPTY ? GROUP_NEVER : now_us + longest_ms * UINT64_C(1000);
    classic->parsed_index = 0;
    group->moving = phase == GROUP_JOINING || phase == GROUP_SYNCING;
    group->stale = true;
}

bool group_classic_is_stable(const struct consumer_group *group)
{
    return group->classic->phase == GROUP_STABLE &&
           group->classic->assigned_epoch <= group->stored_epoch;
}

/* Have the group stored. @return the epoch that stores it */
static int32_t store(struct consumer_group *group, uint64_t now_us)
{
    group->classic->store_due_us = now_us + STORE_WAIT_US;
    return group_raise_epoch(group);
}

void group_classic_rebalance(struct consumer_group *group, uint64_t now_us)
{
    if (group->classic->phase == GROUP_JOINING) {
        return;
    }

    for (uint32_t i = 0; i < group->member_count; i++) {
        struct group_classic_member *member = group->members[i]->classic;
        member->joined = member->call != NULL && member->call->operation == STI_CLASSIC_JOIN;
    }
    group_classic_set_phase(group, GROUP_JOINING, now_us);
}

static void count_generation(struct group_classic *classic)
{
    classic->generation = group_generation_after(classic->generation);
    classic->delay_due_us = 0;
}

void group_classic_remove(struct consumer_group *group, struct group_member *member,
                          uint64_t now_us)
{
    struct group_classic *classic = group->classic;
    STI_ASSERT(member->classic->call == NULL);

    if (classic->leader == member) {
        classic->leader = NULL;
    }

    group_remove_member(group, member);
    if (group->member_count > 0) {
        group_classic_rebalance(group, now_us);
        return;
    }

    count_generation(classic);
    classic->protocol[0] = '\0';
    group_charge_end(&classic->charge);
    group_classic_set_phase(group, GROUP_EMPTY, now_us);
    (void)store(group, now_us);
}

/* ---- checks -------------------------------------------------------------------------------- */

int group_find_named(const struct consumer_group *group, const char *member_id,
                     const char *instance_id, struct group_member **out, struct sti_err *err)
{
    if (group == NULL) {
        *out = NULL;
    } else if (instance_id[0] != '\0') {
        *out = group_find_instance(group, instance_id);
    } else {
        *out = group_find_member(group, member_id);
    }

    if (*out == NULL) {
        sti_err_set(err, STI_E_UNKNOWN_MEMBER, "the group has no member %.80s", member_id);
        return STI_E_UNKNOWN_MEMBER;
    }

    /* A static member gets a new id at each restart, which fences its predecessor. */
    if (strcmp((*out)->id, member_id) != 0) {
        *out = NULL;
        sti_err_set(err, STI_E_FENCED, "another member has taken over the instance id %.80s",
                    instance_id);
        return STI_E_FENCED;
    }

    return STI_OK;
}

int group_classic_find(const struct consumer_group *group, const char *member_id,
                       const char *instance_id, struct group_member **out, struct sti_err *err)
{
    int rc = group_find_named(group, member_id, instance_id, out, err);
    if (rc == STI_OK && (*out)->classic == NULL) {
        *out = NULL;
        sti_err_set(err, STI_E_UNKNOWN_MEMBER, "member %.80s uses another protocol", member_id);
        return STI_E_UNKNOWN_MEMBER;
    }
    return rc;
}

int group_classic_touch(const struct consumer_group *group, const char *member_id,
                        const char *instance_id, int32_t generation, uint64_t now_us,
                        struct group_member **out, struct sti_err *err)
{
    int rc = group_classic_find(group, member_id, instance_id, out, err);
    if (rc != STI_OK) {
        return rc;
    }

    int32_t current =
        group->classic != NULL ? group->classic->generation : (*out)->classic->generation;
    if (generation != current) {
        return sti_err_set(err, STI_E_STALE_EPOCH, "group %.80s is in generation %d, not %d",
                           group->name, current, generation);
    }

    (*out)->session_due_us = now_us + (*out)->session_ms * UINT64_C(1000);
    return STI_OK;
}

int group_classic_check_commit(const struct consumer_group *group, const char *member_id,
                               const char *instance_id, int32_t generation, uint64_t now_us,
                               struct sti_err *err)
{
    struct group_member *member;
    int rc = group_classic_touch(group, member_id, instance_id, generation, now_us, &member, err);
    if (rc != STI_OK || group->classic == NULL) {
        return rc;
    }

    /* While the group is JOINING, members commit what they have read before they join again. */
    if (group->classic->phase != GROUP_JOINING && !group_classic_is_stable(group)) {
        rc = sti_err_set(err, STI_E_REBALANCE_IN_PROGRESS,
                         "group %.80s waits for the assignments of its leader", group->name);
    }
    return rc;
}

/* ---- protocols ----------------------------------------------------------------------------- */

const struct sti_classic_entry *group_classic_metadata(const struct group_member *member,
                                                       const char *protocol)
{
    for (uint32_t i = 0; i < member->classic->protocol_count; i++) {
        if (strcmp(member->classic->protocols[i].name, protocol) == 0) {
            return &member->classic->protocols[i];
        }
    }
    return NULL;
}

enum support { NOT_COMMON, MAYBE_COMMON, COMMON };

/* Find out whether all members that have protocols offer this one. `except` may be NULL. */
static enum support support_of(const struct consumer_group *group,
                               const struct group_member *except, const char *protocol)
{
    enum support support = COMMON;
    for (uint32_t i = 0; support != NOT_COMMON && i < group->member_count; i++) {
        const struct group_member *member = group->members[i];
        if (member != except && member->classic != NULL && member->classic->protocol_count > 0 &&
            group_classic_metadata(member, protocol) == NULL) {
            support = member->classic->may_offer_more ? MAYBE_COMMON : NOT_COMMON;
        }
    }
    return support;
}

int group_classic_check_protocols(const struct consumer_group *group,
                                  const struct sti_group_classic *call, struct sti_err *err)
{
    bool empty = group == NULL || group->member_count == 0;
    const char *type =
        empty || group->classic == NULL ? GROUP_CONSUMER_TYPE : group->classic->protocol_type;

    /* The record of a group with the type of the server would be loaded as server-driven. */
    bool is_invalid =
        call->protocol_type[0] == '\0' || strcmp(call->protocol_type, GROUP_SERVER_TYPE) == 0;
    if (is_invalid || (!empty && strcmp(call->protocol_type, type) != 0)) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "the protocol type \"%.80s\" does not fit group %.80s",
                           call->protocol_type, call->group);
    }

    /* The old protocols of a member that joins again do not count. */
    const struct group_member *self = NULL;
    if (!empty && call->instance_id[0] != '\0') {
        self = group_find_instance(group, call->instance_id);
    } else if (!empty) {
        self = group_find_member(group, call->member_id);
    }

    bool maybe = false;
    for (uint32_t i = 0; i < call->entry_count; i++) {
        enum support support = empty ? COMMON : support_of(group, self, call->entries[i]->name);
        if (support == COMMON) {
            return STI_OK;
        }
        maybe = maybe || support == MAYBE_COMMON;
    }

    if (maybe) {
        /* After a load, only the chosen protocol of each member is known. */
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "the members of group %.80s must join again first; try again",
                           call->group);
    }
    return sti_err_set(err, STI_E_PRECONDITION,
                       "the member has no protocol in common with group %.80s", call->group);
}

/* Each member votes for the first of its protocols that all offer. A tie goes to the preference of
 * `first`, whose protocols must be known. */
static const char *elect_protocol(const struct consumer_group *group,
                                  const struct group_member *first)
{
    const struct sti_classic_entry *candidates = first->classic->protocols;
    uint32_t votes[STI_CLASSIC_PROTOCOLS_MAX] = {0}, best = 0;
    bool common[STI_CLASSIC_PROTOCOLS_MAX] = {false};
    for (uint32_t k = 0; k < first->classic->protocol_count; k++) {
        common[k] = support_of(group, NULL, candidates[k].name) == COMMON;
    }

    for (uint32_t i = 0; i < group->member_count; i++) {
        const struct group_classic_member *member = group->members[i]->classic;
        for (uint32_t k = 0; k < member->protocol_count; k++) {
            const struct sti_classic_entry *candidate =
                group_classic_metadata(first, member->protocols[k].name);
            if (candidate != NULL && common[candidate - candidates]) {
                votes[candidate - candidates]++;
                break;
            }
        }
    }

    for (uint32_t k = 1; k < first->classic->protocol_count; k++) {
        best = votes[k] > votes[best] ? k : best;
    }
    return candidates[best].name;
}

static bool has_protocols(const struct group_classic_member *member,
                          const struct sti_group_classic *call)
{
    bool same = member->protocol_count == call->entry_count;
    for (uint32_t i = 0; same && i < call->entry_count; i++) {
        const struct sti_classic_entry *old = &member->protocols[i], *new = call->entries[i];
        same = strcmp(old->name, new->name) == 0 && old->len == new->len &&
               (old->len == 0 || memcmp(old->data, new->data, old->len) == 0);
    }
    return same;
}

/* ---- joining ------------------------------------------------------------------------------- */

/* Copy the ids, protocols and timeouts of a JOIN to its member. */
static bool member_update(struct consumer_group *group, struct group_member *member, const char *id,
                          const struct sti_group_classic *call, const struct group_joiner *joiner)
{
    group_rename_member(group, member, id, call->request->client_id, call->request->peer);
    if (!group_classic_set_protocols(member, call->entries, call->entry_count, joiner->payer)) {
        return false;
    }

    member->session_ms = (uint32_t)call->session_timeout_ms;
    member->rebalance_ms = group_classic_rebalance_ms(call);
    member->session_due_us = joiner->now_us + member->session_ms * UINT64_C(1000);
    return true;
}

static struct group_member *join_new(struct consumer_group *group,
                                     const struct sti_group_classic *call,
                                     const struct group_joiner *joiner)
{
    struct group_classic *classic = group->classic;
    const char *id = call->member_id[0] == '\0' ? joiner->new_id : call->member_id;

    struct group_member *member = group_classic_add(group, id, call->instance_id, "", "");
    if (!member_update(group, member, id, call, joiner)) {
        group_remove_released(group, member);
        return NULL;
    }

    struct group_pending **pending = group_pending_find(group, id);
    if (pending != NULL) {
        group_pending_remove(group, pending);
    }
    if (classic->phase == GROUP_EMPTY) {
        (void)snprintf(classic->protocol_type, sizeof classic->protocol_type, "%s",
                       call->protocol_type);
    }
    if (classic->phase == GROUP_EMPTY || classic->delay_due_us != 0) {
        classic->delay_due_us = joiner->now_us + joiner->delay_us;
    }

    group_classic_rebalance(group, joiner->now_us);
    return member;
}

/* A hash of the topics that a consumer subscribes to, in any order; 0 if they cannot be read. The
 * rest of its metadata changes with each restart. To limit the time, all that follows the first
 * GROUP_NAMES_MAX names of a longer list is hashed as one piece. */
static uint64_t subscription_hash(const struct group_classic *classic,
                                  const struct group_member *member)
{
    const struct sti_classic_entry *metadata = group_classic_metadata(member, classic->protocol);
    if (metadata == NULL || strcmp(classic->protocol_type, GROUP_CONSUMER_TYPE) != 0) {
        return 0;
    }

    struct cursor in = cursor_of_bytes(metadata->data, metadata->len);
    uint64_t hash = 0;
    (void)cursor_get16(&in); /* all versions begin alike */

    uint32_t count = cursor_get32(&in);
    for (uint32_t i = 0; i < count && i <= GROUP_NAMES_MAX; i++) {
        size_t len = i < GROUP_NAMES_MAX ? cursor_get16(&in) : in.left;
        const uint8_t *name = cursor_get_bytes(&in, len);
        if (name == NULL) {
            return 0;
        }
        hash += siphash_slot(0, name, len);
    }

    return hash;
}

/* A static member has restarted. A stable group goes on without a rebalance, unless the protocol or
 * the member's topics change. While the group is SYNCING, the leader may already have assigned
 * partitions to the old id, so that needs one. */
static bool join_replacing(struct consumer_group *group, struct group_member *member,
                           const struct sti_group_classic *call, const struct group_joiner *joiner)
{
    struct group_classic *classic = group->classic;
    uint64_t subscribed = subscription_hash(classic, member);

    if (classic->leader == member && member->classic->former_id == NULL) {
        member->classic->former_id = xstrdup(member->id);
    }
    if (!member_update(group, member, joiner->new_id, call, joiner)) {
        return false;
    }

    member->join_epoch = store(group, joiner->now_us);
    classic->parsed_index = 0;
    group->stale = true;

    if (classic->phase != GROUP_STABLE || subscription_hash(classic, member) != subscribed ||
        strcmp(elect_protocol(group, member), classic->protocol) != 0) {
        group_classic_rebalance(group, joiner->now_us);
    }
    return true;
}

/* A member joins again. If nothing has changed, it has only missed the last response. But the
 * leader of a stable group joins because it wants to assign again. */
static bool join_again(struct consumer_group *group, struct group_member *member,
                       const struct sti_group_classic *call, const struct group_joiner *joiner)
{
    const struct group_classic *classic = group->classic;
    bool same = has_protocols(member->classic, call);

    if (!member_update(group, member, call->member_id, call, joiner)) {
        return false;
    }
    if (!same || (classic->phase == GROUP_STABLE && classic->leader == member)) {
        group_classic_rebalance(group, joiner->now_us);
    }
    return true;
}

bool group_classic_join(struct consumer_group *group, const struct sti_group_classic *call,
                        const struct group_joiner *joiner, struct group_member **member)
{
    bool ok;
    if (*member == NULL) {
        *member = join_new(group, call, joiner);
        ok = *member != NULL;
    } else if (call->member_id[0] == '\0') {
        ok = join_replacing(group, *member, call, joiner);
    } else {
        ok = join_again(group, *member, call, joiner);
    }

    if (ok) {
        (*member)->classic->joined = true;
    }
    return ok;
}

bool group_classic_join_is_over(const struct consumer_group *group, uint64_t now_us)
{
    const struct group_classic *classic = group->classic;
    bool all = group->pending == NULL && now_us >= classic->delay_due_us;
    for (uint32_t i = 0; all && i < group->member_count; i++) {
        all = group->members[i]->classic->joined;
    }
    return classic->phase == GROUP_JOINING && (all || now_us >= classic->phase_due_us);
}

bool group_classic_is_absent(const struct group_member *member)
{
    return !member->classic->joined &&
           (member->instance_id[0] == '\0' || member->classic->protocol_count == 0);
}

/* The old leader if it waits for the response, else the first member that does, else any that has
 * joined. @return NULL if none has joined */
static struct group_member *elect_leader(const struct consumer_group *group)
{
    struct group_member *best = NULL;
    int best_rank = 0;
    for (uint32_t i = 0; i < group->member_count; i++) {
        struct group_member *member = group->members[i];
        if (!member->classic->joined) {
            continue;
        }

        int rank = 1;
        if (member->classic->call != NULL) {
            rank = member == group->classic->leader ? 3 : 2;
        }
        if (rank > best_rank) {
            best = member;
            best_rank = rank;
        }
    }

    return best;
}

void group_classic_next_generation(struct consumer_group *group, uint64_t now_us)
{
    struct group_classic *classic = group->classic;
    struct group_member *leader = elect_leader(group);
    if (leader == NULL) {
        group_classic_set_phase(group, GROUP_JOINING, now_us + ABSENT_WAIT_US);
        return;
    }

    count_generation(classic);
    classic->leader = leader;
    (void)snprintf(classic->protocol, sizeof classic->protocol, "%s",
                   elect_protocol(group, leader));

    for (uint32_t i = 0; i < group->member_count; i++) {
        struct group_classic_member *member = group->members[i]->classic;
        member->synced = false;
        free(member->former_id);
        member->former_id = NULL;
        (void)group_classic_set_assignment(group->members[i], NULL, 0);
    }

    group_classic_set_phase(group, GROUP_SYNCING, now_us);
}

/* ---- assignments --------------------------------------------------------------------------- */

static int by_id(const void *a, const void *b)
{
    return strcmp((*(struct group_member *const *)a)->id, (*(struct group_member *const *)b)->id);
}

static int has_id(const void *id, const void *member)
{
    return strcmp(id, (*(struct group_member *const *)member)->id);
}

bool group_classic_assign(struct consumer_group *group, const struct sti_group_classic *call,
                          struct pool_account *payer, uint64_t now_us)
{
    struct group_classic *classic = group->classic;
    size_t count = group->member_count;
    struct group_member **sorted = xmalloc(count * sizeof(*sorted));
    memcpy(sorted, group->members, count * sizeof(*sorted));
    qsort(sorted, count, sizeof(*sorted), by_id);

    /* As in Kafka, an assignment for an unknown member is ignored. */
    bool ok = true;
    for (uint32_t i = 0; ok && i < call->entry_count; i++) {
        const struct sti_classic_entry *entry = call->entries[i];
        struct group_member **found = bsearch(entry->name, sorted, count, sizeof(*sorted), has_id);
        if (found != NULL) {
            ok = group_classic_set_assignment(*found, entry->data, entry->len);
        }
    }
    free(sorted);

    if (!ok) {
        for (uint32_t i = 0; i < group->member_count; i++) {
            (void)group_classic_set_assignment(group->members[i], NULL, 0);
        }
        return false;
    }

    size_t len = 0;
    for (uint32_t i = 0; i < group->member_count; i++) {
        len += group->members[i]->classic->assignment_len;
    }

    group_charge_set(&classic->charge, payer, len);
    group_classic_set_phase(group, GROUP_STABLE, now_us);
    classic->assigned_epoch = store(group, now_us);
    return true;
}
