/* classic_records.c -- encodes and decodes the record of a classic group: see records.h. */
#include "broker/groups/state/records.h"

#include "broker/groups/state/internal.h"
#include "streamit/minmax.h"

static void put_optional(struct buffer *out, const char *text)
{
    put_text(out, text[0] == '\0' ? NULL : text);
}

static void put_bytes(struct buffer *out, const uint8_t *data, uint32_t len)
{
    buffer_put32(out, len);
    buffer_put(out, data, len);
}

void group_classic_encode(struct buffer *out, const struct consumer_group *group)
{
    const struct group_classic *classic = group->classic;

    put_text(out, classic->protocol_type);
    buffer_put32(out, (uint32_t)classic->generation);
    put_optional(out, classic->protocol);
    put_text(out, classic->leader == NULL ? NULL : classic->leader->id);
    buffer_put64(out, (uint64_t)group->active_ms);
    buffer_put32(out, group->member_count);

    for (uint32_t i = 0; i < group->member_count; i++) {
        const struct group_member *member = group->members[i];
        const struct sti_classic_entry *metadata =
            group_classic_metadata(member, classic->protocol);

        put_text(out, member->id);
        put_optional(out, member->instance_id);
        put_text(out, member->client_id);
        put_text(out, member->host);
        buffer_put32(out, member->rebalance_ms);
        buffer_put32(out, member->session_ms);
        put_bytes(out, metadata == NULL ? NULL : metadata->data,
                  metadata == NULL ? 0 : metadata->len);
        put_bytes(out, member->classic->assignment, member->classic->assignment_len);
    }

    /* Kafka's record ends here. The following fields are our own. */
    buffer_put32(out, (uint32_t)group->epoch);
    buffer_put8(out, classic->phase == GROUP_JOINING || classic->phase == GROUP_SYNCING);
    put_text(out, group_charged_client(&group->charge));
    put_text(out, group_charged_client(&classic->charge));

    for (uint32_t i = 0; i < group->member_count; i++) {
        put_text(out, group_charged_client(&group->members[i]->charge));
    }
}

static int read_member(struct consumer_group *group, struct cursor *in, struct sti_err *err)
{
    char id[GROUP_NAME_MAX + 1], instance_id[GROUP_NAME_MAX + 1], client_id[GROUP_NAME_MAX + 1],
        host[GROUP_NAME_MAX + 1];

    get_name(in, id);
    get_name(in, instance_id);
    get_name(in, client_id);
    get_name(in, host);

    int32_t rebalance_ms = (int32_t)cursor_get32(in), session_ms = (int32_t)cursor_get32(in);
    struct cursor metadata = get_block(in), assignment = get_block(in);

    if (in->failed || id[0] == '\0' || rebalance_ms <= 0 || session_ms <= 0) {
        return malformed(err, "a member");
    }

    const struct sti_classic_entry protocol = {.name = group->classic->protocol,
                                               .data = metadata.at,
                                               .len = (uint32_t)metadata.left},
                                   *const protocols[] = {&protocol};

    struct group_member *member = group_classic_add(group, id, instance_id, client_id, host);
    if (!group_classic_set_protocols(member, protocols, 1, NULL) ||
        !group_classic_set_assignment(member, assignment.at, (uint32_t)assignment.left)) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    member->rebalance_ms = (uint32_t)rebalance_ms;
    member->session_ms = (uint32_t)session_ms;

    /* The record has only the chosen protocol. The member may have offered others too. */
    member->classic->synced = member->classic->may_offer_more = true;
    return STI_OK;
}

/* Read an owner, and charge `bytes` to it. */
static void read_owner(const struct group_table *table, struct cursor *in,
                       struct group_charge *charge, size_t bytes)
{
    struct pool_account *payer = get_owner(table, in);
    group_charge_set(charge, payer, bytes);
    pool_close(payer);
}

/* Read what follows Kafka's fields. A record that Kafka has written ends before it. */
static void read_rest(const struct group_table *table, struct consumer_group *group,
                      struct cursor *in, int32_t *epoch)
{
    size_t assigned = 0;
    int32_t stored = in->left > 0 ? (int32_t)cursor_get32(in) : 0;
    bool rebalancing = in->left > 0 && cursor_get8(in) != 0;
    *epoch = MAX(stored, 1);
    for (uint32_t i = 0; i < group->member_count; i++) {
        assigned += group->members[i]->classic->assignment_len;
    }

    struct pool_account *creator = get_owner(table, in);
    group_charge_retained(&group->charge, creator, group->charge.bytes);
    pool_close(creator);

    read_owner(table, in, &group->classic->charge, assigned);
    for (uint32_t i = 0; i < group->member_count; i++) {
        struct group_member *member = group->members[i];
        read_owner(table, in, &member->charge, member->charge.bytes);
        if (rebalancing) { /* the member may not offer the protocol of the last generation */
            member->classic->protocol_count = 0;
        }
    }
    if (group->member_count > 0) {
        group_classic_set_phase(group, rebalancing ? GROUP_JOINING : GROUP_STABLE, 0);
    }
}

int group_classic_decode(const struct group_table *table, struct consumer_group *group,
                         const char *protocol_type, struct cursor *in, int32_t *epoch,
                         struct sti_err *err)
{
    char leader[GROUP_NAME_MAX + 1];
    group_classic_begin(group);

    struct group_classic *classic = group->classic;
    (void)snprintf(classic->protocol_type, sizeof classic->protocol_type, "%s", protocol_type);
    int32_t generation = (int32_t)cursor_get32(in);
    get_name(in, classic->protocol);
    get_name(in, leader);

    int64_t active_ms = (int64_t)cursor_get64(in), count = (int32_t)cursor_get32(in);
    int rc = in->failed || generation < 0 || count < 0 ? malformed(err, "a group") : STI_OK;
    for (int64_t i = 0; rc == STI_OK && i < count; i++) {
        rc = read_member(group, in, err);
    }

    if (rc == STI_OK) {
        classic->generation = generation;
        classic->leader = group_find_member(group, leader);
        group->active_ms = MAX(group->active_ms, active_ms);
        read_rest(table, group, in, epoch);
    }

    return rc;
}
