/* members.c -- who belongs to the cluster: the part of the replicated state that is the plugin's.
 */
#include <stdlib.h>
#include <string.h>

#include "internal.h"

void mra_card_put(struct mra_out *out, const struct mra_card *card)
{
    mra_put_text(out, card->cluster_id);
    mra_put64(out, card->raft_id);
    mra_put32(out, (uint32_t)card->node_id);
    mra_put_text(out, card->disk_id);
    mra_put_text(out, card->address);
}

void mra_card_get(struct mra_in *in, struct mra_card *card)
{
    *card = (struct mra_card){0};
    mra_get_text(in, card->cluster_id, sizeof card->cluster_id);
    card->raft_id = mra_get64(in);
    card->node_id = (int32_t)mra_get32(in);
    mra_get_text(in, card->disk_id, sizeof card->disk_id);
    mra_get_text(in, card->address, sizeof card->address);
}

struct mra_member *mra_member_of(const struct mra_members *members, uint64_t raft_id)
{
    for (size_t i = 0; i < members->count; i++) {
        if (members->items[i].card.raft_id == raft_id) {
            return &members->items[i];
        }
    }
    return NULL;
}

bool mra_is_forgotten(const struct mra_members *members, uint64_t raft_id)
{
    for (int i = 0; i < MRA_FORGOTTEN_MAX; i++) {
        if (members->forgotten[i] == raft_id) {
            return true;
        }
    }
    return false;
}

static void make_room(struct mra_members *members, size_t count)
{
    if (count > members->capacity) {
        members->capacity = 2 * count + 4;
        members->items = raft_realloc(members->items, members->capacity * sizeof *members->items);
        if (members->items == NULL) {
            abort();
        }
    }
}

void mra_members_join(struct mra_members *members, const struct mra_card *card)
{
    struct mra_member *member = mra_member_of(members, card->raft_id);
    if (member != NULL) {
        member->card = *card;
    } else if (!mra_is_forgotten(members, card->raft_id)) {
        make_room(members, members->count + 1);
        members->items[members->count++] = (struct mra_member){.card = *card, .role = -1};
    }
}

void mra_members_forget(struct mra_members *members, uint64_t raft_id)
{
    struct mra_member *member = mra_member_of(members, raft_id);
    if (member == NULL) {
        return;
    }
    size_t behind = (size_t)(members->items + members->count - (member + 1));
    memmove(member, member + 1, behind * sizeof *member);
    members->count--;
    memmove(members->forgotten + 1, members->forgotten,
            sizeof members->forgotten - sizeof members->forgotten[0]);
    members->forgotten[0] = raft_id;
}

void mra_members_put(const struct mra_members *members, struct mra_out *out)
{
    mra_put32(out, (uint32_t)members->count);
    for (size_t i = 0; i < members->count; i++) {
        mra_card_put(out, &members->items[i].card);
        mra_put8(out, members->items[i].leaving);
    }
    for (int i = 0; i < MRA_FORGOTTEN_MAX; i++) {
        mra_put64(out, members->forgotten[i]);
    }
}

void mra_members_get(struct mra_members *members, struct mra_in *in)
{
    uint32_t count = mra_get32(in);
    members->count = 0;
    for (uint32_t i = 0; i < count && !in->bad; i++) {
        struct mra_member member = {.role = -1};
        mra_card_get(in, &member.card);
        member.leaving = mra_get8(in) != 0;
        make_room(members, members->count + 1);
        members->items[members->count++] = member;
    }
    for (int i = 0; i < MRA_FORGOTTEN_MAX; i++) {
        members->forgotten[i] = mra_get64(in);
    }
}

void mra_members_copy(struct mra_members *to, const struct mra_members *from)
{
    make_room(to, from->count);
    to->count = from->count;
    if (from->count > 0) {
        memcpy(to->items, from->items, from->count * sizeof *to->items);
    }
    memcpy(to->forgotten, from->forgotten, sizeof to->forgotten);
}

void mra_members_fini(struct mra_members *members)
{
    raft_free(members->items);
    *members = (struct mra_members){0};
}
