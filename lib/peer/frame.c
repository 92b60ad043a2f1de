/* frame.c -- encodes frames, and decodes them with checks. frame.h shows the format. */
#include "frame.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/encoding.h"

enum { MAGIC = 0x50495453 }; /* "STIP" */

/* ---- reading -------------------------------------------------------------------------------- */

static bool is_printable(const char *text, size_t len)
{
    for (size_t i = 0; i < len; i++) {
        if (text[i] <= ' ' || text[i] > '~') {
            return false;
        }
    }
    return len > 0;
}

bool peerconn_name_is_valid(const char *name)
{
    size_t len = name == NULL ? 0 : strnlen(name, STI_PEER_NAME_MAX + 1);
    return len <= STI_PEER_NAME_MAX && is_printable(name, len);
}

static int malformed(struct sti_err *err, const char *what)
{
    return sti_err_set(err, STI_E_CORRUPT_BATCH, "a malformed frame: %s", what);
}

static int read_hello(struct cursor *cursor, struct peerconn_frame *out, struct sti_err *err)
{
    uint8_t at[PEERCONN_HELLO_BYTES];
    if (!cursor_copy(cursor, at, sizeof at)) {
        return malformed(err, "a short hello");
    }
    if (load_le32(at) != MAGIC) {
        return malformed(err, "a hello of another protocol");
    }

    out->hello.major = load_le16(at + 4);
    out->hello.minor = load_le16(at + 6);
    out->hello.node_id = (int32_t)load_le32(at + 8);
    out->hello.expected_id = (int32_t)load_le32(at + 12);
    out->hello.incarnation = load_le64(at + 48);
    memcpy(out->hello.cluster_id, at + 16, PEERCONN_CLUSTER_ID_MAX);
    out->hello.cluster_id[PEERCONN_CLUSTER_ID_MAX] = '\0';

    size_t len = strlen(out->hello.cluster_id);
    return len == 0 || is_printable(out->hello.cluster_id, len) ? STI_OK
                                                                : malformed(err, "its cluster id");
}

static int read_names(struct cursor *cursor, uint8_t service_len, uint8_t method_len,
                      struct peerconn_frame *out, struct sti_err *err)
{
    if (service_len == 0 || service_len > STI_PEER_NAME_MAX || method_len == 0 ||
        method_len > STI_PEER_NAME_MAX) {
        return malformed(err, "the length of a name");
    }
    if (!cursor_copy(cursor, out->service, service_len) ||
        !cursor_copy(cursor, out->method, method_len)) {
        return malformed(err, "it ends in a name");
    }

    out->service[service_len] = '\0';
    out->method[method_len] = '\0';
    if (!is_printable(out->service, service_len) || !is_printable(out->method, method_len)) {
        return malformed(err, "a name");
    }
    return STI_OK;
}

/* Read the error text. It goes into logs, so unprintable characters are replaced by '?'. */
static int read_text(struct cursor *cursor, uint32_t len, struct peerconn_frame *out,
                     struct sti_err *err)
{
    if (len > PEERCONN_TEXT_MAX || !cursor_copy(cursor, out->text, len)) {
        return malformed(err, "the length of its sentence");
    }

    out->text[len] = '\0';
    for (uint32_t i = 0; i < len; i++) {
        if (out->text[i] < ' ' || out->text[i] > '~') {
            out->text[i] = '?';
        }
    }
    return STI_OK;
}

int peerconn_frame_read(struct cursor *cursor, uint64_t payload_max, struct peerconn_frame *out,
                        struct sti_err *err)
{
    uint8_t at[PEERCONN_FIXED_BYTES];
    uint64_t all = cursor->left;

    memset(out, 0, offsetof(struct peerconn_frame, service));
    out->service[0] = out->method[0] = out->text[0] = '\0';
    out->payload_len = 0;

    if (!cursor_copy(cursor, at, sizeof at)) {
        return malformed(err, "it is too short");
    }

    /* frame.h shows the layout. */
    uint64_t len = load_le32(at);
    uint8_t service_len = at[5];
    uint8_t method_len = at[6];
    uint32_t text_len = load_le32(at + 20);

    if (len < PEERCONN_FIXED_BYTES || len > all) {
        return malformed(err, "its length");
    }

    out->kind = at[4];
    out->id = load_le64(at + 8);

    bool call = out->kind == PEERCONN_CALL;
    bool has_names = service_len != 0 || method_len != 0;
    bool has_stray_field = call ? text_len != 0 : has_names;
    if (at[7] != 0 || has_stray_field) {
        return malformed(err, "a field that should be zero");
    }

    int rc = STI_OK;
    if (call) {
        out->timeout_ms = load_le32(at + 16);
        rc = read_names(cursor, service_len, method_len, out, err);
    } else {
        out->status = (int32_t)load_le32(at + 16);
        if (out->kind == PEERCONN_HELLO) {
            rc = read_hello(cursor, out, err);
        } else if (out->kind != PEERCONN_RESPONSE) {
            return malformed(err, "its kind");
        }
    }

    if (rc == STI_OK && !call) {
        rc = read_text(cursor, text_len, out, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    if (out->status > 0) {
        return malformed(err, "its status");
    }

    uint64_t used = all - cursor->left;
    if (used > len) {
        return malformed(err, "it is shorter than what it holds");
    }

    out->payload_len = len - used;
    bool must_be_empty = out->kind == PEERCONN_HELLO || out->status != 0;
    if (out->payload_len > payload_max || (must_be_empty && out->payload_len > 0)) {
        return malformed(err, "the length of its payload");
    }

    return STI_OK;
}

/* ---- writing -------------------------------------------------------------------------------- */

static void message_destroy(struct sti_shared *shared)
{
    free(shared);
}

/* Write everything before the payload, except the frame length. @return the number of bytes */
static size_t write_head(uint8_t *at, const struct peerconn_frame *frame)
{
    size_t text_len = frame->kind == PEERCONN_CALL ? 0 : strnlen(frame->text, PEERCONN_TEXT_MAX);
    size_t len = PEERCONN_FIXED_BYTES;

    memset(at, 0, PEERCONN_FIXED_BYTES + PEERCONN_HELLO_BYTES);
    at[4] = (uint8_t)frame->kind;
    store_le64(at + 8, frame->id);
    store_le32(at + 16, frame->kind == PEERCONN_CALL ? frame->timeout_ms : (uint32_t)frame->status);
    store_le32(at + 20, (uint32_t)text_len);

    if (frame->kind == PEERCONN_CALL) {
        at[5] = (uint8_t)strlen(frame->service);
        at[6] = (uint8_t)strlen(frame->method);
        memcpy(at + len, frame->service, at[5]);
        memcpy(at + len + at[5], frame->method, at[6]);
        len += (size_t)at[5] + at[6];
    } else if (frame->kind == PEERCONN_HELLO) {
        store_le32(at + len, MAGIC);
        store_le16(at + len + 4, frame->hello.major);
        store_le16(at + len + 6, frame->hello.minor);
        store_le32(at + len + 8, (uint32_t)frame->hello.node_id);
        store_le32(at + len + 12, (uint32_t)frame->hello.expected_id);
        memcpy(at + len + 16, frame->hello.cluster_id, strlen(frame->hello.cluster_id));
        store_le64(at + len + 48, frame->hello.incarnation);
        len += PEERCONN_HELLO_BYTES;
    }

    memcpy(at + len, frame->text, text_len);
    return len + text_len;
}

struct peerconn_message *peerconn_message_new(const struct peerconn_frame *frame,
                                              const struct sti_slice *payload,
                                              uint32_t payload_count)
{
    uint8_t head[PEERCONN_HEAD_MAX];
    size_t head_len = write_head(head, frame);
    uint64_t copied = 0, len = head_len;
    for (uint32_t i = 0; i < payload_count; i++) {
        copied += payload[i].owner == NULL ? payload[i].len : 0;
        len += payload[i].len;
    }

    store_le32(head, (uint32_t)len);

    /* One allocation has the message, its slices, the head, and copies of borrowed slices. */
    size_t slices_len = ((size_t)payload_count + 1) * sizeof(struct sti_slice);
    struct peerconn_message *m = malloc(sizeof *m + slices_len + head_len + (size_t)copied);
    if (m == NULL) {
        return NULL;
    }

    *m = (struct peerconn_message){.id = frame->id,
                                   .len = len,
                                   .payload_len = len - head_len,
                                   .copied = copied,
                                   .slices = (struct sti_slice *)(void *)(m + 1)};

    uint8_t *at = (uint8_t *)(m + 1) + slices_len;
    sti_shared_init(&m->shared, message_destroy);
    memcpy(at, head, head_len);
    m->slices[m->slice_count] = sti_slice_borrow(at, head_len);
    m->slices[m->slice_count++].owner = &m->shared.owner;
    at += head_len;

    for (uint32_t i = 0; i < payload_count; i++) {
        struct sti_slice *slice = &m->slices[m->slice_count];
        if (payload[i].len == 0) {
            continue;
        }

        *slice = payload[i];
        if (slice->owner == NULL) {
            memcpy(at, payload[i].data, (size_t)payload[i].len);
            *slice = sti_slice_borrow(at, (size_t)payload[i].len);
            slice->owner = &m->shared.owner;
            at += payload[i].len;
        }
        m->slice_count++;
    }

    for (uint32_t i = 0; i < m->slice_count; i++) {
        sti_slice_ref(&m->slices[i]);
    }
    return m;
}

void peerconn_message_set_id(struct peerconn_message *message, uint64_t id)
{
    message->id = id;
    store_le64((uint8_t *)(uintptr_t)message->slices[0].data + 8, id);
}

void peerconn_message_free(struct peerconn_message *message)
{
    for (uint32_t i = 0; i < message->slice_count; i++) {
        sti_slice_release(&message->slices[i]);
    }
    sti_shared_unref(&message->shared);
}
