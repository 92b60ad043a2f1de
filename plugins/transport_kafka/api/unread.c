/* unread.c -- charges the records of a Fetch or ShareFetch response to its client. */
#include "unread.h"

#include "streamit/minmax.h"

void kafka_drop_records(struct sti_fetch_row *partition)
{
    while (partition->slice_count > 0) {
        sti_slice_release(&partition->slices[--partition->slice_count]);
    }
}

/* Copy the small parts of files, so that a response from many partitions keeps few files open. As
 * with max_bytes, partitions that do not fit into the client's memory get no records this time.
 * @return false if the client has no memory for that now */
static bool copy_small(struct kafka_request *request, const struct sti_fetch *call, uint64_t wanted)
{
    uint64_t room = pool_grant(request->arena.account, MIN(wanted, kafka_room(request) / 2));
    bool first = true;

    if (net_arena_reserve(&request->arena, room, NULL) != STI_OK) {
        return false;
    }

    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_fetch_row *partition = call->rows[i];
        uint64_t bytes = net_slices_small_bytes(partition->slices, partition->slice_count);
        if (bytes <= room || first) {
            first = first && partition->slice_count == 0;
            room -= MIN(bytes, room);
            net_slices_copy_small(partition->slices, partition->slice_count, &request->arena);
        } else {
            kafka_drop_records(partition);
        }
    }

    return true;
}

int kafka_unread_admit(struct kafka_request *request, struct net_unread *unread,
                       const struct sti_fetch *call, struct net_fetched size, struct sti_err *err)
{
    if (size.bytes > 0 && kafka_session_recheck(request->session, err) != STI_OK) {
        return STI_E_UNAUTHENTICATED;
    }
    if (net_unread_charge(unread, MAX(size.bytes, size.file_bytes), call->max_bytes, NULL) ==
            STI_OK &&
        (size.copy_bytes == 0 || copy_small(request, call, size.copy_bytes))) {
        return STI_OK;
    }

    (void)net_unread_release(unread, 0);
    return STI_E_THROTTLED;
}
