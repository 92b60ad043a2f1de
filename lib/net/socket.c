/* socket.c -- the only place that reads and writes a connection once it speaks HTTP/2.
 *
 * All functions return as the system calls do: -1 with EAGAIN when nothing can be done now.
 */
#include <errno.h>
#include <string.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <unistd.h>

#include "http2_internal.h"

ssize_t h2_socket_read(struct conn *conn, struct iovec *iov, int count)
{
    if (conn->tls == NULL) {
        return readv(conn->fd, iov, count);
    }
    ssize_t got = tls_read(conn->tls, iov, count);
    if (got < 0 && tls_error(conn->tls)[0] != '\0') {
        h2_conn_broken(conn, tls_error(conn->tls));
    }
    return got;
}

bool h2_socket_pending(const struct conn *conn)
{
    return conn->tls != NULL && tls_pending(conn->tls);
}

/* `more`: further bytes follow at once, so that the kernel need not send half a packet. */
ssize_t h2_socket_write(struct conn *conn, struct iovec *iov, size_t count, bool more)
{
    struct msghdr msg = {.msg_iov = iov, .msg_iovlen = count};
    return sendmsg(conn->fd, &msg, MSG_NOSIGNAL | (more ? MSG_MORE : 0));
}

/* 0: the file has no such bytes. */
ssize_t h2_socket_file(struct conn *conn, int fd, uint64_t pos, uint64_t len)
{
    off_t at = (off_t)pos;
    return sendfile(conn->fd, fd, &at, len);
}

bool h2_file_read(int fd, uint64_t pos, void *to, size_t len)
{
    for (size_t got = 0; got < len;) {
        ssize_t n = pread(fd, (uint8_t *)to + got, len - got, (off_t)(pos + got));
        if (n == 0 || (n < 0 && errno != EINTR)) {
            return false;
        }
        got += n > 0 ? (size_t)n : 0;
    }
    return true;
}

/* Send the first pieces over TLS. After EAGAIN the next call must begin with the same bytes. Files
 * are read with pread: an I/O error in their map would kill the process. 0: as h2_socket_file. */
ssize_t h2_socket_encrypt(struct conn *conn, const struct out_piece *pieces, size_t count)
{
    uint8_t plain[TLS_WRITE_MAX];
    size_t len = 0;
    ssize_t flushed = tls_flush(conn->tls);
    if (flushed != 0) {
        return flushed;
    }
    for (const struct out_piece *at = pieces; at < pieces + count && len < sizeof plain; at++) {
        size_t n = at->len < sizeof plain - len ? (size_t)at->len : sizeof plain - len;
        if (at->data != NULL) {
            memcpy(plain + len, at->data, n);
        } else if (!h2_file_read(at->fd, at->file_pos, plain + len, n)) {
            h2_conn_broken(conn, "a part of a response could not be read from its file");
            return 0;
        }
        len += n;
    }
    return tls_write(conn->tls, plain, len);
}
