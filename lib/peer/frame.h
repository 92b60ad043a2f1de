/* frame.h -- the frames that peers exchange over a link.
 *
 * A message of a link holds one or more frames. All numbers are little-endian.
 *
 *     0  u32  length of the frame, including this field
 *     4  u8   kind: 1 hello, 2 call, 3 response
 *     5  u8   call: length of the service's name, 1 to 63; else 0
 *     6  u8   call: length of the method's name, 1 to 63; else 0
 *     7  u8   0
 *     8  u64  call, response: id of the call, ascending on each link
 *             hello: the largest payload that the sender accepts
 *    16  u32  call: timeout in ms; hello, response: status (signed)
 *    20  u32  hello, response: length of the error text, at most 247; call: 0
 *    24       hello: the 56 bytes below; call: service, method
 *             hello, response: the error text
 *             call, response: the payload, up to the end of the frame
 *
 * Each side starts with a hello. The side that was dialed refuses a link by the status in its own.
 *
 *     0  u32  magic "STIP"
 *     4  u16  major version of this protocol
 *     6  u16  minor version
 *     8  i32  node id of the sender
 *    12  i32  node id that the sender expects, -1: any
 *    16  32   cluster id of the sender, padded with zeros
 *    48  u64  incarnation of the sender's process
 *
 * Input is not trusted: a malformed frame closes the link.
 */
#ifndef STREAMIT_LIB_PEER_FRAME_H
#define STREAMIT_LIB_PEER_FRAME_H

#include "lib/base/cursor.h"
#include "streamit/engine.h"
#include "streamit/peer.h"

enum peerconn_kind { PEERCONN_HELLO = 1, PEERCONN_CALL = 2, PEERCONN_RESPONSE = 3 };

/* The version of the protocol between nodes. It does not follow that of the plugin interface: nodes
 * with different majors refuse each other, which would stop a rolling upgrade. */
enum { PEERCONN_MAJOR = 0, PEERCONN_MINOR = 4 };

enum {
    PEERCONN_FIXED_BYTES = 24,
    PEERCONN_HELLO_BYTES = 56,
    PEERCONN_CLUSTER_ID_MAX = 32,
    PEERCONN_TEXT_MAX = 247,
    /* The largest number of bytes before a payload. */
    PEERCONN_HEAD_MAX = PEERCONN_FIXED_BYTES + PEERCONN_HELLO_BYTES + PEERCONN_TEXT_MAX
};

struct peerconn_hello {
    uint16_t major, minor;
    int32_t node_id, expected_id;
    uint64_t incarnation;
    char cluster_id[PEERCONN_CLUSTER_ID_MAX + 1];
};

struct peerconn_frame {
    enum peerconn_kind kind;
    int32_t status;
    uint64_t id;
    uint32_t timeout_ms;
    char service[STI_PEER_NAME_MAX + 1], method[STI_PEER_NAME_MAX + 1];
    char text[PEERCONN_TEXT_MAX + 1];
    struct peerconn_hello hello;
    uint64_t payload_len;
};

/* Read the next frame up to its payload. The cursor then has at least `payload_len` bytes left.
 * @return STI_OK, STI_E_CORRUPT_BATCH (malformed, or a payload above `payload_max`) */
[[nodiscard]] int peerconn_frame_read(struct cursor *cursor, uint64_t payload_max,
                                      struct peerconn_frame *out, struct sti_err *err);

/* An outgoing frame. It is reference counted, and owns the slices that point into it. */
struct peerconn_message {
    struct sti_shared shared;      /* must be first */
    struct peerconn_message *next; /* for a queue */
    uint64_t id;                   /* the id of the call */
    uint64_t len;                  /* the length of the frame */
    uint64_t payload_len;          /* the length of its payload */
    uint64_t copied;               /* payload bytes that were copied */
    uint32_t slice_count;
    struct sti_slice *slices; /* the header, then the payload; each holds a reference */
};

/* Build a frame. Payload slices with an owner are referenced; the others are copied.
 * @return NULL if memory has run out */
struct peerconn_message *peerconn_message_new(const struct peerconn_frame *frame,
                                              const struct sti_slice *payload,
                                              uint32_t payload_count);
/* Set the call id in a frame that has been built already. */
void peerconn_message_set_id(struct peerconn_message *message, uint64_t id);
/* Release a message, and the references of its slices. */
void peerconn_message_free(struct peerconn_message *message);
/* True if `name` has 1 to STI_PEER_NAME_MAX printable ASCII characters, and no space. */
bool peerconn_name_is_valid(const char *name);

#endif /* STREAMIT_LIB_PEER_FRAME_H */
