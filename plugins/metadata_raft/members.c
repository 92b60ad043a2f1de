/* members.c -- the list of members, which is the plugin's own part of the replicated state. */
#include <stdlib.h>
#include <string.h>

#include "internal.h"

void quorum_text_put(struct buffer *out, const char *text)
{
    size_t len = strlen(text);
    buffer_put8(out, (uint8_t)len);
    buffer_put(out, text, len);
}

void quorum_text_get(struct cursor *in, char *text, size_t size)
{
    size_t len = cursor_get8(in);
    in->failed = in->failed || len >= size;
    (void)cursor_copy(in, text, len);
}

void quorum_identity_put(struct buffer *out, const struct quorum_identity *identity)
{
    quorum_text_put(out, identity->cluster_id);
    buffer_put64(out, identity->raft_id);
    buffer_put32(out, (uint32_t)identity->node_id);
    quorum_text_put(out, identity->disk_id);
    quorum_text_put(out, identity->address);
}

void quorum_identity_get(struct cursor *in, struct quorum_identity *identity)
{
    *identity = (struct quorum_identity){0};
    quorum_text_get(in, identity->cluster_id, sizeof identity->cluster_id);
    identity->raft_id = cursor_get64(in);
    identity->node_id = (int32_t)cursor_get32(in);
    quorum_text_get(in, identity->disk_id, sizeof identity->disk_id);
    quorum_text_get(in, identity->address, sizeof identity->address);
}

struct quorum_member *quorum_member_of(const struct quorum_members *members, uint64_t raft_id)
{
    for (size_t i = 0; i < members->count; i++) {
        if (members->items[i].identity.raft_id == raft_id) {
            return &members->items[i];
        }
    }
    return NULL;
}

bool quorum_was_removed(const struct quorum_members *members, uint64_t raft_id)
{
    for (int i = 0; i < QUORUM_REMOVED_MAX; i++) {
        if (members->removed_ids[i] == raft_id) {
            return true;
        }
    }
    return false;
}

static void reserve(struct quorum_members *members, size_t count)
{
    if (count > members->capacity) {
        members->capacity = 2 * count + 4;
        members->items = quorum_realloc(members->items, members->capacity * sizeof *members->items);
    }
}

void quorum_members_join(struct quorum_members *members, const struct quorum_identity *identity)
{
    struct quorum_member *member = quorum_member_of(members, identity->raft_id);
    if (member != NULL) {
        member->identity = *identity;
    } else if (!quorum_was_removed(members, identity->raft_id)) {
        reserve(members, members->count + 1);
        members->items[members->count++] =
            (struct quorum_member){.identity = *identity, .role = -1};
    }
}

void quorum_members_remove(struct quorum_members *members, uint64_t raft_id)
{
    struct quorum_member *member = quorum_member_of(members, raft_id);
    if (member == NULL) {
        return;
    }

    size_t following = (size_t)(members->items + members->count - (member + 1));
    memmove(member, member + 1, following * sizeof *member);
    members->count--;
    memmove(members->removed_ids + 1, members->removed_ids,
            sizeof members->removed_ids - sizeof members->removed_ids[0]);
    members->removed_ids[0] = raft_id;
}

void quorum_members_put(const struct quorum_members *members, struct buffer *out)
{
    buffer_put32(out, (uint32_t)members->count);
    for (size_t i = 0; i < members->count; i++) {
        quorum_identity_put(out, &members->items[i].identity);
        buffer_put8(out, members->items[i].leaving);
    }

    for (int i = 0; i < QUORUM_REMOVED_MAX; i++) {
        buffer_put64(out, members->removed_ids[i]);
    }
}

void quorum_members_get(struct quorum_members *members, struct cursor *in)
{
    uint32_t count = cursor_get32(in);
    members->count = 0;
    for (uint32_t i = 0; i < count && !in->failed; i++) {
        struct quorum_member member = {.role = -1};
        quorum_identity_get(in, &member.identity);
        member.leaving = cursor_get8(in) != 0;
        reserve(members, members->count + 1);
        members->items[members->count++] = member;
    }

    for (int i = 0; i < QUORUM_REMOVED_MAX; i++) {
        members->removed_ids[i] = cursor_get64(in);
    }
}

void quorum_members_copy(struct quorum_members *to, const struct quorum_members *from)
{
    reserve(to, from->count);
    to->count = from->count;
    if (from->count > 0) {
        memcpy(to->items, from->items, from->count * sizeof *to->items);
    }
    memcpy(to->removed_ids, from->removed_ids, sizeof to->removed_ids);
}

void quorum_members_fini(struct quorum_members *members)
{
    raft_free(members->items);
    *members = (struct quorum_members){0};
}
