/* remote_frame.c -- the frame around the messages of remote.proto, and the check of a remote
 * snapshot.
 *
 * Whoever can write the object store can also write a correct checksum. Two bytes of a message can
 * decode to a hundred, so the decoder gets only the memory that a valid message can need.
 */
#include <stdlib.h>

#include "broker/partition/remote/remote.h"
#include "lib/base/encoding.h"
#include "streamit/minmax.h"

enum { FRAME_VERSION = 1, FRAME_CRC_POS = 2, FRAME_HEAD = 6 };

enum {
    DECODED_MIN = 16 << 10,
    DECODED_RATIO = 16,     /* a list of objects needs less than 10 times its encoded size */
    DECODED_MAX = 16 << 20, /* beside a copy of the bytes; enough for 90,000 objects or pages */
    MALLOC_OVERHEAD = 16
};

uint8_t *broker_frame_pack(const ProtobufCMessage *message, size_t *len)
{
    *len = FRAME_HEAD + protobuf_c_message_get_packed_size(message);
    uint8_t *data = malloc(*len);
    if (data == NULL) {
        return NULL;
    }

    (void)protobuf_c_message_pack(message, data + FRAME_HEAD);
    store_be16(data, FRAME_VERSION);
    store_be32(data + FRAME_CRC_POS, sti_crc32c(0, data + FRAME_HEAD, *len - FRAME_HEAD));
    return data;
}

/* @param arg  the bytes that are left */
static void *limited_alloc(void *arg, size_t len)
{
    size_t *left = arg;
    if (len > *left || *left - len < MALLOC_OVERHEAD) {
        return NULL;
    }

    *left -= len + MALLOC_OVERHEAD;
    return malloc(len);
}

static void limited_free(void *arg, void *data)
{
    (void)arg;
    free(data);
}

void *broker_frame_unpack(const ProtobufCMessageDescriptor *type, const uint8_t *data, size_t len)
{
    if (len <= FRAME_HEAD || load_be16(data) != FRAME_VERSION) {
        return NULL;
    }
    if (load_be32(data + FRAME_CRC_POS) != sti_crc32c(0, data + FRAME_HEAD, len - FRAME_HEAD)) {
        return NULL;
    }

    /* A correct checksum does not make the sender trusted, so the decoder's memory is limited. */
    size_t left = MIN(DECODED_MIN + DECODED_RATIO * len, DECODED_MAX + len);
    ProtobufCAllocator limited = {
        .alloc = limited_alloc, .free = limited_free, .allocator_data = &left};

    return protobuf_c_message_unpack(type, &limited, len - FRAME_HEAD, data + FRAME_HEAD);
}

bool broker_remote_state_is_valid(const Streamit__Internal__RemoteState *state)
{
    if (state == NULL || state->n_epochs == 0 || state->n_epochs != state->n_epoch_starts) {
        return false;
    }

    /* The epochs and their starts must both ascend, from 0 or above. */
    int32_t epoch = -1;
    int64_t start = -1;
    for (size_t i = 0; i < state->n_epochs; i++) {
        if (state->epochs[i] <= epoch || state->epoch_starts[i] <= start) {
            return false;
        }
        epoch = state->epochs[i];
        start = state->epoch_starts[i];
    }

    return start < state->end;
}
