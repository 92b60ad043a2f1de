/* output.h -- queues what a connection sends, as pieces of memory and of files.
 *
 * The output of a connection is small and bounded: a list of pieces, and a copy area for headers
 * and other small pieces. The protocol keeps its own queue of responses, and moves bytes from there
 * to the output in its callback `fill`, as long as net_out_has_room. The loop sends adjacent pieces
 * of memory with one sendmsg, and pieces of files with sendfile.
 *
 * Large pieces are not copied. The protocol must keep their memory and their files until a mark
 * behind them completes.
 *
 * Bytes may be queued only from `fill`. The process must ignore SIGPIPE.
 */
#ifndef STREAMIT_LIB_NET_OUTPUT_H
#define STREAMIT_LIB_NET_OUTPUT_H

#include "net.h"
#include "streamit/slice.h"

enum { NET_OUT_COPY_BYTES = 36 << 10 /* the size of the copy area */ };

/* A position in the output. It is a member of the response that ends there. */
struct net_mark {
    struct net_mark *next; /* private, as are the other fields */
    uint64_t pos;
    void (*done)(struct net_mark *mark, bool sent);
};

/* True if the output can take four more pieces, and `copy_bytes` in its copy area, and holds less
 * than 1 MiB. An empty output has room for up to NET_OUT_COPY_BYTES. */
bool net_out_has_room(const struct net_conn *conn, size_t copy_bytes);

/* The number of pieces that the output can still take, for a protocol that adds more than four
 * after one net_out_has_room. Each of the next three functions adds at most one piece. */
unsigned net_out_pieces_left(const struct net_conn *conn);

/* Queue `len` bytes of the copy area, where len > 0. The caller writes them before `fill` returns.
 * @return the first of these bytes */
uint8_t *net_out_reserve(struct net_conn *conn, size_t len);

/* Queue a copy of `len` bytes, where len > 0. They must fit into the copy area. */
void net_out_copy(struct net_conn *conn, const void *data, size_t len);

/* Queue the `len` bytes at `pos` in a slice, where len > 0. The slice may be in memory, in a file,
 * or both; it is borrowed until a later mark completes. Up to 1 KiB may go into the copy area.
 * @return false if the file could not be read or memory has run out; conn->error is set */
bool net_out_slice(struct net_conn *conn, const struct sti_slice *slice, uint64_t pos,
                   uint64_t len);

/* Set a mark behind all that is queued. `done` runs once on the loop, with `sent` true when the
 * kernel has taken these bytes, or false when the connection has closed before. Marks complete in
 * order. Do not call this after the callback `closed` has returned. */
void net_out_mark(struct net_conn *conn, struct net_mark *mark,
                  void (*done)(struct net_mark *mark, bool sent));

#endif /* STREAMIT_LIB_NET_OUTPUT_H */
