/* output.c -- sends the pieces that a protocol has queued.
 *
 * A piece of a file with at least SENDFILE_MIN bytes is sent with sendfile. A smaller one would
 * cost a system call of its own, so it is sent from memory together with its neighbours. With TLS,
 * all pieces of files are read with pread, because an I/O error in a mapped file would kill the
 * process.
 *
 * Storage returns slices whose pages are cached, but Linux may evict them before a slow client has
 * read them. The output then pauses while the executor loads them again. A loop has one such load
 * at a time, so a slow disk cannot take all threads of the executor.
 *
 * A connection has a struct net_output only during a flush and while it cannot send. Each loop
 * keeps one spare, so a flush normally allocates nothing.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <unistd.h>

#include "lib/base/page_cache.h"
#include "lib/base/poison.h"
#include "lib/base/xalloc.h"
#include "net_internal.h"

enum {
    PIECES_MAX = 128,
    PIECES_SPARE = 4,
    QUEUED_BYTES_MAX = 1 << 20,
    SENDFILE_MIN = 64 << 10,
    FILE_STEP_MAX = 1 << 20, /* bytes that are probed, loaded or sent at once */
    COPY_MAX = 1024,         /* a slice of up to this many bytes is copied */
    FILE_COPIES_PART = 16,   /* of memory_bytes_max; beyond it, small pieces use sendfile too */
    IOVECS_MAX = 64,
    FILLS_MAX = 4, /* in one flush, before other connections get their turn */
};

static const char file_unreadable[] = "a part of a response could not be read from its file";

struct piece {
    const uint8_t *data; /* NULL: the bytes are in the file */
    uint64_t len, file_pos;
    int fd;
};

/* What is known about the pages of the first piece. */
enum pages {
    PAGES_UNKNOWN,
    PAGES_COLD,
    PAGES_LOADING,
    PAGES_LOADED /* the next send does not test them, so that it always makes progress */
};

struct net_output {
    enum pages pages;
    struct net_conn *conn;
    struct list_node cold_node; /* in loop->cold_outputs until its load starts */
    unsigned first, end;        /* the pieces that have not been sent */
    size_t copied;              /* bytes used of the copy area */
    struct piece pieces[PIECES_MAX];
    uint8_t copy_area[NET_OUT_COPY_BYTES];
};

/* A small part of a file, kept in memory until it has been sent. */
struct file_copy {
    struct net_mark mark;
    struct net *net;
    uint64_t len;
    uint8_t data[] __attribute__((counted_by(len)));
};

/* ---- queue ----------------------------------------------------------------------------------- */

bool net_out_has_room(const struct net_conn *conn, size_t copy_bytes)
{
    const struct net_output *out = conn->out;
    return out->end + PIECES_SPARE < PIECES_MAX && out->copied + copy_bytes <= NET_OUT_COPY_BYTES &&
           conn->queued_bytes - conn->sent_bytes < QUEUED_BYTES_MAX;
}

unsigned net_out_pieces_left(const struct net_conn *conn)
{
    return PIECES_MAX - conn->out->end;
}

/* Append a piece, or extend the last one if the two are adjacent in memory. */
static void add_piece(struct net_conn *conn, struct piece piece)
{
    struct net_output *out = conn->out;
    struct piece *next = &out->pieces[out->end];
    STI_ASSERT(piece.len > 0 && out->end < PIECES_MAX);

    conn->queued_bytes += piece.len;
    if (out->end > out->first && piece.data != NULL && next[-1].data != NULL &&
        next[-1].data + next[-1].len == piece.data) {
        next[-1].len += piece.len;
        return;
    }

    *next = piece;
    out->end++;
}

uint8_t *net_out_reserve(struct net_conn *conn, size_t len)
{
    uint8_t *data = conn->out->copy_area + conn->out->copied;
    STI_ASSERT(conn->out->copied + len <= NET_OUT_COPY_BYTES);
    conn->out->copied += len;
    add_piece(conn, (struct piece){.data = data, .len = len, .fd = -1});
    return data;
}

void net_out_copy(struct net_conn *conn, const void *data, size_t len)
{
    memcpy(net_out_reserve(conn, len), data, len);
}

static void add_memory(struct net_conn *conn, const uint8_t *data, uint64_t len)
{
    if (len <= COPY_MAX && conn->out->copied + len <= NET_OUT_COPY_BYTES) {
        net_out_copy(conn, data, (size_t)len);
    } else {
        add_piece(conn, (struct piece){.data = data, .len = len, .fd = -1});
    }
}

/* Read exactly `len` bytes.
 * @param nowait  fail with EAGAIN if they are not cached, provided that the file system can tell
 * @return 0 or an errno */
static int read_file(int fd, uint64_t pos, void *data, size_t len, bool nowait)
{
    for (size_t done = 0; done < len;) {
        struct iovec rest = {(uint8_t *)data + done, len - done};
        ssize_t n = preadv2(fd, &rest, 1, (off_t)(pos + done), nowait ? RWF_NOWAIT : 0);
        if (n > 0) {
            done += (size_t)n;
        } else if (nowait && (n == 0 || errno == EOPNOTSUPP)) {
            nowait = false;
        } else if (n == 0) {
            return ENODATA;
        } else if (errno != EINTR) {
            return errno;
        }
    }

    return 0;
}

static void file_copy_free(struct net_mark *mark, bool sent)
{
    struct file_copy *copy = STI_CONTAINER_OF(mark, struct file_copy, mark);
    (void)sent;
    (void)atomic_fetch_sub(&copy->net->file_copy_bytes, copy->len);
    free(copy);
}

/* Copies stay for as long as their clients do not read, so all connections together have a
 * limit. */
static bool may_copy_file(const struct net *net)
{
    uint64_t max = net->conf.memory_bytes_max / FILE_COPIES_PART;
    return max == 0 || atomic_load(&net->file_copy_bytes) < max;
}

bool net_out_slice(struct net_conn *conn, const struct sti_slice *slice, uint64_t pos, uint64_t len)
{
    const struct piece in_file = {.len = len, .file_pos = slice->file_pos + pos, .fd = slice->fd};
    bool stays_in_file = slice->fd >= 0 && (len >= SENDFILE_MIN || conn->tls != NULL ||
                                            (slice->data == NULL && !may_copy_file(conn->net)));
    if (stays_in_file) {
        add_piece(conn, in_file);
        return true;
    }
    if (slice->data != NULL) {
        add_memory(conn, slice->data + pos, len);
        return true;
    }

    /* The piece is below SENDFILE_MIN. As a copy, it leaves in one sendmsg with its neighbours. */
    struct file_copy *copy = xmalloc(sizeof *copy + (size_t)len);
    copy->len = len;
    int error = read_file(slice->fd, in_file.file_pos, copy->data, (size_t)len, true);
    if (error == EAGAIN) {
        free(copy);
        add_piece(conn, in_file);
        return true;
    }
    if (error != 0) {
        free(copy);
        net_conn_set_error(conn, file_unreadable);
        return false;
    }

    copy->net = conn->net;
    (void)atomic_fetch_add(&conn->net->file_copy_bytes, len);
    add_memory(conn, copy->data, len);
    net_out_mark(conn, &copy->mark, file_copy_free);
    return true;
}

void net_out_mark(struct net_conn *conn, struct net_mark *mark,
                  void (*done)(struct net_mark *mark, bool sent))
{
    *mark = (struct net_mark){.pos = conn->queued_bytes, .done = done};
    *conn->marks_end = mark;
    conn->marks_end = &mark->next;
}

/* ---- cold pages ------------------------------------------------------------------------------ */

static void load_next(struct net_loop *loop);

static void on_loaded(struct net_task *task)
{
    struct net_loop *loop = STI_CONTAINER_OF(task, struct net_loop, load.done);
    struct net_conn *conn = loop->load.conn;
    if (!conn->closed && loop->load.error != 0) {
        net_conn_close_now(conn, file_unreadable);
    } else if (!conn->closed) {
        conn->out->pages = PAGES_LOADED;
        net_schedule_flush(conn);
    }

    loop->load.conn = NULL;
    load_next(loop);
    net_conn_unref(conn);
}

/* @thread executor */
static void run_load(struct sti_task *task)
{
    struct net_load *load = STI_CONTAINER_OF(task, struct net_load, task);
    struct net_conn *conn = load->conn;
    if (load->fd >= 0) { /* without a free descriptor, the loop has to read the pages */
        load->error = page_cache_load(load->fd, load->pos, load->len);
        (void)close(load->fd);
    }

    net_conn_ref(conn);                /* until net_post has woken the loop */
    (void)net_post(conn, &load->done); /* a loop does not end during a load */
    net_conn_unref(conn);
}

/* Start the load for the output that has waited longest, unless one runs. */
static void load_next(struct net_loop *loop)
{
    if (loop->load.conn != NULL || list_is_empty(&loop->cold_outputs)) {
        return;
    }

    struct list_node *node = list_pop_front(&loop->cold_outputs);
    const struct net_output *out = STI_CONTAINER_OF(node, struct net_output, cold_node);
    const struct piece *piece = &out->pieces[out->first];
    STI_ASSERT(out->pages == PAGES_LOADING && piece->data == NULL);

    net_conn_ref(out->conn);
    loop->load = (struct net_load){.task.run = run_load,
                                   .done.run = on_loaded,
                                   .conn = out->conn,
                                   .fd = fcntl(piece->fd, F_DUPFD_CLOEXEC, 0),
                                   .pos = piece->file_pos,
                                   .len = MIN(piece->len, FILE_STEP_MAX)};
    loop->net->host->post(loop->net->host->ctx, &loop->load.task);
}

/* ---- send ------------------------------------------------------------------------------------ */

/* Complete the marks whose bytes have been sent; on a closed connection, complete all. */
static void complete_marks(struct net_conn *conn)
{
    struct net_mark *mark;

    while ((mark = conn->marks) != NULL && (mark->pos <= conn->sent_bytes || conn->closed)) {
        conn->marks = mark->next;
        if (conn->marks == NULL) {
            conn->marks_end = &conn->marks;
        }
        mark->done(mark, !conn->closed);
    }
}

/* Send the first pieces with TLS. After EAGAIN the session keeps their ciphertext, and the next
 * call returns their length. @return as send_some */
static ssize_t send_encrypted(struct net_conn *conn, const struct piece *piece,
                              const struct piece *end)
{
    uint8_t plain[TLS_WRITE_MAX];
    size_t len = 0;
    ssize_t flushed = tls_flush(conn->tls);
    if (flushed != 0) {
        return flushed;
    }

    for (; piece < end && len < sizeof plain; piece++) {
        size_t n = (size_t)MIN(piece->len, sizeof plain - len);
        int error = 0;
        if (piece->data != NULL) {
            memcpy(plain + len, piece->data, n);
        } else {
            bool loaded = len == 0 && conn->out->pages == PAGES_LOADED;
            error = read_file(piece->fd, piece->file_pos, plain + len, n, !loaded);
        }

        if (error == EAGAIN) {
            break;
        }
        if (error != 0) {
            net_conn_set_error(conn, file_unreadable);
            return 0;
        }
        len += n;
    }

    if (len == 0) {
        conn->out->pages = PAGES_COLD;
        return 0;
    }
    return tls_write(conn->tls, plain, len);
}

/* @return as send_some */
static ssize_t send_file(struct net_conn *conn, const struct piece *piece)
{
    size_t len = (size_t)MIN(piece->len, FILE_STEP_MAX);
    bool loaded = conn->out->pages == PAGES_LOADED;
    if (!loaded && page_cache_probe(piece->fd, piece->file_pos, len) == EAGAIN) {
        conn->out->pages = PAGES_COLD;
        return 0;
    }

    off_t pos = (off_t)piece->file_pos;
    ssize_t sent = sendfile(conn->fd, piece->fd, &pos, len);
    if (sent == 0) {
        net_conn_set_error(conn, "a file is shorter than the response that was started from it");
    }
    return sent;
}

/* Send the first pieces with one system call.
 * @return the number of bytes sent; 0 if a file could not be read, or with PAGES_COLD; -1 with
 *         errno */
static ssize_t send_some(struct net_conn *conn)
{
    const struct net_output *out = conn->out;
    const struct piece *piece = &out->pieces[out->first], *end = &out->pieces[out->end];
    struct iovec iov[IOVECS_MAX];
    struct msghdr msg = {.msg_iov = iov};
    if (conn->tls != NULL) {
        return send_encrypted(conn, piece, end);
    }
    if (piece->data == NULL) {
        return send_file(conn, piece);
    }

    for (; piece < end && piece->data != NULL && msg.msg_iovlen < IOVECS_MAX; piece++) {
        iov[msg.msg_iovlen++] = (struct iovec){(void *)(uintptr_t)piece->data, (size_t)piece->len};
    }
    /* MSG_MORE keeps the kernel from sending a partial packet before the next piece. */
    return sendmsg(conn->fd, &msg, MSG_NOSIGNAL | (piece < end ? MSG_MORE : 0));
}

/* Send until the output is empty, the socket is full, or pages are cold.
 * @return false on failure */
static bool send_queued(struct net_conn *conn)
{
    struct net_output *out = conn->out;
    while (out->first < out->end) {
        ssize_t sent = conn->is_reset ? (ssize_t)out->pieces[out->first].len : send_some(conn);
        if (out->pages == PAGES_COLD) {
            return true;
        }

        out->pages = PAGES_UNKNOWN;
        if (sent < 0 && (errno == EAGAIN || errno == EINTR)) {
            conn->blocked = true;
            return true;
        }
        if (sent < 0 && conn->survives_reset && (errno == EPIPE || errno == ECONNRESET)) {
            conn->is_reset = true;
            continue;
        }
        if (sent <= 0) {
            net_conn_set_error(conn, strerror(errno));
            return false;
        }

        conn->sent_bytes += (uint64_t)sent;
        conn->write_us = conn->loop->now_us;

        /* One send can cover several pieces, and end within the last of them. */
        while (sent > 0) {
            struct piece *piece = &out->pieces[out->first];
            uint64_t n = MIN(piece->len, (uint64_t)sent);
            piece->len -= n;
            piece->file_pos += n;

            if (piece->data != NULL) {
                piece->data += n;
            }

            sent -= (ssize_t)n;
            if (piece->len == 0) {
                out->first++;
            }
        }
    }

    return true;
}

/* Give the connection an empty output, unless it has one. */
static void output_acquire(struct net_conn *conn)
{
    struct net_loop *loop = conn->loop;
    if (conn->out != NULL) {
        return;
    }

    conn->out = loop->spare_out;
    loop->spare_out = NULL;
    if (conn->out == NULL) {
        conn->out = xmalloc(sizeof *conn->out);
    }

    memory_unpoison(conn->out, sizeof *conn->out);
    conn->out->first = conn->out->end = 0;
    conn->out->copied = 0;
    conn->out->pages = PAGES_UNKNOWN;
    conn->out->conn = conn;
    conn->out->cold_node = (struct list_node){0};
    conn->write_us = loop->now_us;
}

static void output_release(struct net_conn *conn)
{
    free(conn->loop->spare_out);
    memory_poison(conn->out, sizeof *conn->out);
    conn->loop->spare_out = conn->out;
    conn->out = NULL;
}

bool net_out_flush(struct net_conn *conn)
{
    bool loading = conn->out != NULL && conn->out->pages == PAGES_LOADING;
    if (conn->blocked || loading) {
        return true;
    }

    for (int i = 0; i < FILLS_MAX; i++) {
        output_acquire(conn);
        enum net_fill fill = conn->net->protocol->fill(conn);
        if (fill == NET_FILL_FAILED) {
            return false;
        }

        bool ok = send_queued(conn);
        complete_marks(conn);
        if (!ok || conn->blocked) {
            return ok;
        }

        if (conn->out->pages == PAGES_COLD) {
            conn->out->pages = PAGES_LOADING;
            list_push_back(&conn->loop->cold_outputs, &conn->out->cold_node);
            load_next(conn->loop);
            return true;
        }

        output_release(conn);
        if (fill != NET_FILL_MORE) {
            return fill == NET_FILL_DONE;
        }
    }
    net_schedule_flush(conn);
    return true;
}

void net_out_discard(struct net_conn *conn)
{
    if (conn->out != NULL) {
        list_remove(&conn->out->cold_node);
        output_release(conn);
    }
    complete_marks(conn);
}
