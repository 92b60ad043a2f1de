/* member_index.c -- the hash table of a group. It finds members by id or instance id, and
 * subscriptions by their names. So the time to load a record does not grow with the size of its
 * group. */
#include "broker/groups/state/internal.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"

enum key { BY_ID, BY_INSTANCE, KEYS };

struct group_slot {
    struct group_member *members[KEYS];
    struct group_subscription *subscriptions;
};

/* ---- members ------------------------------------------------------------------------------- */

static const char *key_of(const struct group_member *member, enum key key)
{
    return key == BY_ID ? member->id : member->instance_id;
}

static struct group_member **slot_of(const struct consumer_group *group, enum key key,
                                     const char *text)
{
    size_t slot = (size_t)siphash_slot(0, text, strlen(text)) & (group->slot_count - 1);
    return &group->slots[slot].members[key];
}

static struct group_member *find(const struct consumer_group *group, enum key key, const char *text)
{
    struct group_member *member = group->slot_count == 0 ? NULL : *slot_of(group, key, text);
    while (member != NULL && strcmp(key_of(member, key), text) != 0) {
        member = member->next_in_slot[key];
    }
    return member;
}

struct group_member *group_find_member(const struct consumer_group *group, const char *id)
{
    return find(group, BY_ID, id);
}

struct group_member *group_find_instance(const struct consumer_group *group,
                                         const char *instance_id)
{
    return find(group, BY_INSTANCE, instance_id);
}

void group_index_add(struct consumer_group *group, struct group_member *member)
{
    for (enum key key = 0; key < KEYS; key++) {
        if (key_of(member, key)[0] != '\0') {
            struct group_member **slot = slot_of(group, key, key_of(member, key));
            member->next_in_slot[key] = *slot;
            *slot = member;
        }
    }
}

void group_index_remove(struct consumer_group *group, const struct group_member *member)
{
    for (enum key key = 0; key < KEYS; key++) {
        if (key_of(member, key)[0] != '\0') {
            struct group_member **at = slot_of(group, key, key_of(member, key));
            while (*at != member) {
                at = &(*at)->next_in_slot[key];
            }
            *at = member->next_in_slot[key];
        }
    }
}

/* ---- subscriptions ------------------------------------------------------------------------- */

bool group_has_topics(const struct group_subscription *subscription, const char *const *topics,
                      uint32_t count)
{
    bool same = subscription->topic_count == count;
    bool is_own = topics == (const char *const *)subscription->topics;
    for (uint32_t i = 0; same && !is_own && i < count; i++) {
        same = strcmp(subscription->topics[i], topics[i]) == 0;
    }
    return same;
}

uint64_t group_topics_hash(const char *const *topics, uint32_t count)
{
    uint64_t hash = 0;
    for (uint32_t i = 0; i < count; i++) {
        hash = siphash_slot(hash, topics[i], strlen(topics[i]));
    }
    return hash;
}

static struct group_subscription **chain_of(const struct consumer_group *group, uint64_t hash)
{
    return &group->slots[hash & (group->slot_count - 1)].subscriptions;
}

struct group_subscription *group_find_subscription(const struct consumer_group *group,
                                                   const char *const *topics, uint32_t count)
{
    uint64_t hash = group_topics_hash(topics, count);
    struct group_subscription *s;

    for (s = group->subscriptions; group_is_past(s); s = s->next) {
        if (s->hash == hash && group_has_topics(s, topics, count)) {
            return s;
        }
    }

    s = group->slot_count == 0 ? NULL : *chain_of(group, hash);
    while (s != NULL && (s->hash != hash || !group_has_topics(s, topics, count))) {
        s = s->next_in_slot;
    }
    return s;
}

void group_index_add_subscription(struct consumer_group *group, struct group_subscription *s)
{
    s->next_in_slot = *chain_of(group, s->hash);
    *chain_of(group, s->hash) = s;
}

void group_index_remove_subscription(struct consumer_group *group,
                                     const struct group_subscription *s)
{
    struct group_subscription **at = chain_of(group, s->hash);
    while (*at != s) {
        at = &(*at)->next_in_slot;
    }
    *at = s->next_in_slot;
}

/* ---- the table ----------------------------------------------------------------------------- */

void group_index_fit(struct consumer_group *group)
{
    /* Shrink late, so that a member that comes and goes does not resize the index each time. */
    uint32_t count = group->slot_count;
    if (group->member_count < count && group->member_count >= count / 8) {
        return;
    }

    if (count == 0) {
        count = 2;
    } else if (group->member_count < count) {
        count /= 2;
    } else {
        count *= 2;
    }

    free(group->slots);
    group->slots = xcalloc(count, sizeof *group->slots);
    group->slot_count = count;

    for (uint32_t i = 0; i < group->member_count; i++) {
        group_index_add(group, group->members[i]);
    }

    for (struct group_subscription *s = group->subscriptions; s != NULL; s = s->next) {
        if (!group_is_past(s)) {
            group_index_add_subscription(group, s);
        }
    }
}

/* ---- sets of names ------------------------------------------------------------------------- */

static int compare_hashes(const void *a, const void *b)
{
    uint32_t x = *(const uint32_t *)a, y = *(const uint32_t *)b;
    return (x > y) - (x < y);
}

void group_names_add(struct group_names *names, const char *name)
{
    uint32_t *hashes = names->hashes;
    if (!names->any && (names->count & (names->count - 1)) == 0) { /* 0 or a power of two: full */
        hashes = realloc(hashes, (names->count * 2 + 1) * sizeof *hashes);
        names->any = hashes == NULL;
    }

    if (!names->any) {
        names->hashes = hashes;
        hashes[names->count++] = (uint32_t)siphash_slot(0, name, strlen(name));
    }
}

void group_names_seal(struct group_names *names, struct pool_account *payer)
{
    size_t bytes = names->count * sizeof *names->hashes;
    if (names->any || (bytes > 0 && group_check_room(NULL, payer, bytes, NULL) != STI_OK)) {
        group_names_free(names);
        names->any = true;
    } else if (bytes > 0) {
        names->hashes = xrealloc(names->hashes, bytes);
        qsort(names->hashes, names->count, sizeof *names->hashes, compare_hashes);
        group_charge_set(&names->charge, payer, bytes);
    }
}

bool group_names_overlap(const struct group_names *a, const struct group_names *b)
{
    const struct group_names *few = a->count < b->count ? a : b, *many = few == a ? b : a;
    bool found = a->any || b->any;
    for (uint32_t i = 0; !found && i < few->count; i++) {
        found = bsearch(&few->hashes[i], many->hashes, many->count, sizeof *many->hashes,
                        compare_hashes) != NULL;
    }
    return found;
}

void group_names_free(struct group_names *names)
{
    free(names->hashes);
    group_charge_end(&names->charge);
    *names = (struct group_names){.hashes = NULL};
}
