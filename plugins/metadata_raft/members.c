/* members.c -- who belongs to the cluster: the part of the replicated state that is the plugin's.
 */
#include <stdlib.h>
#include <string.h>

#include "internal.h"

/* Append a string of at most 255 bytes, after one byte with its length. */
static void put_text(struct buffer *out, const char *text)
{
    size_t len = strlen(text);
    buffer_put8(out, (uint8_t)len);
    buffer_put(out, text, len);
}

/* Read such a string into `text`, which is all zero. The cursor fails if it does not fit. */
static void get_text(struct cursor *in, char *text, size_t size)
{
    size_t len = cursor_get8(in);
    in->failed = in->failed || len >= size;
    (void)cursor_copy(in, text, len);
}

void mra_card_put(struct buffer *out, const struct mra_card *card)
{
    put_text(out, card->cluster_id);
    buffer_put64(out, card->raft_id);
    buffer_put32(out, (uint32_t)card->node_id);
    put_text(out, card->disk_id);
    put_text(out, card->address);
}

void mra_card_get(struct cursor *in, struct mra_card *card)
{
    *card = (struct mra_card){0};
    get_text(in, card->cluster_id, sizeof card->cluster_id);
    card->raft_id = cursor_get64(in);
    card->node_id = (int32_t)cursor_get32(in);
    get_text(in, card->disk_id, sizeof card->disk_id);
    get_text(in, card->address, sizeof card->address);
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
        members->items = mra_realloc(members->items, members->capacity * sizeof *members->items);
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

void mra_members_put(const struct mra_members *members, struct buffer *out)
{
    buffer_put32(out, (uint32_t)members->count);
    for (size_t i = 0; i < members->count; i++) {
        mra_card_put(out, &members->items[i].card);
        buffer_put8(out, members->items[i].leaving);
    }
    for (int i = 0; i < MRA_FORGOTTEN_MAX; i++) {
        buffer_put64(out, members->forgotten[i]);
    }
}

void mra_members_get(struct mra_members *members, struct cursor *in)
{
    uint32_t count = cursor_get32(in);
    members->count = 0;
    for (uint32_t i = 0; i < count && !in->failed; i++) {
        struct mra_member member = {.role = -1};
        mra_card_get(in, &member.card);
        member.leaving = cursor_get8(in) != 0;
        make_room(members, members->count + 1);
        members->items[members->count++] = member;
    }
    for (int i = 0; i < MRA_FORGOTTEN_MAX; i++) {
        members->forgotten[i] = cursor_get64(in);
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
