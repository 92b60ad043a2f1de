/* raw_client.c -- writes and reads single HTTP/2 frames on a blocking socket. */
#include "raw_client.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

int raw_connect_from(const char *address, int port)
{
    const int on = 1;
    struct sockaddr_in from = {.sin_family = AF_INET, .sin_addr.s_addr = inet_addr(address)};
    struct sockaddr_in at = {.sin_family = AF_INET,
                             .sin_port = htons((uint16_t)port),
                             .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};

    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd >= 0 && (bind(fd, (struct sockaddr *)&from, sizeof from) != 0 ||
                    connect(fd, (struct sockaddr *)&at, sizeof at) != 0)) {
        (void)close(fd);
        return -1;
    }

    (void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    return fd;
}

int raw_connect(int port)
{
    return raw_connect_from("127.0.0.1", port);
}

bool raw_send(int fd, const void *data, size_t len)
{
    const uint8_t *at = data;
    while (len > 0) {
        ssize_t n = send(fd, at, len, MSG_NOSIGNAL);
        if (n <= 0) {
            return false;
        }
        at += n;
        len -= (size_t)n;
    }
    return true;
}

bool raw_frame(int fd, uint8_t type, uint8_t flags, uint32_t stream, const void *payload,
               size_t len)
{
    uint8_t *all = malloc(9 + len);
    if (all == NULL) {
        abort();
    }

    const uint8_t header[9] = {(uint8_t)(len >> 16),
                               (uint8_t)(len >> 8),
                               (uint8_t)len,
                               type,
                               flags,
                               (uint8_t)(stream >> 24),
                               (uint8_t)(stream >> 16),
                               (uint8_t)(stream >> 8),
                               (uint8_t)stream};
    memcpy(all, header, sizeof header);

    if (len > 0) {
        memcpy(all + 9, payload, len);
    }

    bool ok = raw_send(fd, all, 9 + len);
    free(all);
    return ok;
}

int raw_open(int port)
{
    int fd = raw_connect(port);
    if (fd >= 0) {
        (void)raw_send(fd, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 24);
        (void)raw_frame(fd, RAW_SETTINGS, 0, 0, NULL, 0);
    }
    return fd;
}

static size_t put_text(uint8_t *to, const char *text)
{
    size_t len = strlen(text), at = 0, left = len;

    to[at++] = (uint8_t)(len < 127 ? len : 127);
    if (len >= 127) {
        for (left -= 127; left >= 128; left /= 128) {
            to[at++] = (uint8_t)(left % 128 + 128);
        }
        to[at++] = (uint8_t)left;
    }

    memcpy(to + at, text, len);
    return at + len;
}

size_t raw_header(uint8_t *to, const char *name, const char *value)
{
    size_t len = 1;
    to[0] = 0;
    len += put_text(to + len, name);
    return len + put_text(to + len, value);
}

size_t raw_request(uint8_t *to, const char *path)
{
    size_t len = raw_header(to, ":method", "POST");
    len += raw_header(to + len, ":scheme", "http");
    len += raw_header(to + len, ":path", path);
    len += raw_header(to + len, ":authority", "localhost");
    return len + raw_header(to + len, "content-type", "application/grpc");
}

bool raw_call(int fd, uint32_t stream, const char *path, bool ended)
{
    uint8_t block[512];
    size_t len = raw_request(block, path);
    return raw_frame(fd, RAW_HEADERS, (uint8_t)(RAW_END_HEADERS | (ended ? RAW_END_STREAM : 0)),
                     stream, block, len);
}

bool raw_message(int fd, uint32_t stream, const void *data, size_t len, size_t claimed, bool ended)
{
    uint8_t *all = malloc(5 + len);
    if (all == NULL) {
        abort();
    }

    const uint8_t prefix[5] = {0, (uint8_t)(claimed >> 24), (uint8_t)(claimed >> 16),
                               (uint8_t)(claimed >> 8), (uint8_t)claimed};
    memcpy(all, prefix, 5);
    memcpy(all + 5, data, len);

    bool ok = raw_frame(fd, RAW_DATA, ended ? RAW_END_STREAM : 0, stream, all, 5 + len);
    free(all);
    return ok;
}

static bool read_all(int fd, uint8_t *to, size_t len, int wait_ms)
{
    while (len > 0) {
        struct pollfd at = {.fd = fd, .events = POLLIN};
        ssize_t n = poll(&at, 1, wait_ms) == 1 ? recv(fd, to, len, 0) : 0;
        if (n <= 0) {
            return false;
        }
        to += n;
        len -= (size_t)n;
    }
    return true;
}

bool raw_read(int fd, struct raw_frame *frame, int wait_ms)
{
    uint8_t h[9], rest[4096];
    if (!read_all(fd, h, 9, wait_ms)) {
        return false;
    }

    frame->len = (uint32_t)h[0] << 16 | (uint32_t)h[1] << 8 | h[2];
    frame->type = h[3];
    frame->flags = h[4];
    frame->stream = (uint32_t)h[5] << 24 | (uint32_t)h[6] << 16 | (uint32_t)h[7] << 8 | h[8];

    size_t first = frame->len < sizeof frame->payload ? frame->len : sizeof frame->payload;
    bool ok = read_all(fd, frame->payload, first, wait_ms);
    for (size_t left = frame->len - first; ok && left > 0;) {
        size_t n = left < sizeof rest ? left : sizeof rest;
        ok = read_all(fd, rest, n, wait_ms);
        left -= n;
    }

    return ok;
}

bool raw_until(int fd, struct raw_frame *frame, uint8_t type, uint32_t stream, int wait_ms)
{
    while (raw_read(fd, frame, wait_ms)) {
        if (frame->type == type && frame->stream == stream) {
            return true;
        }
    }
    return false;
}

bool raw_closed(int fd, int wait_ms)
{
    uint8_t rest[4096];

    for (;;) {
        struct pollfd at = {.fd = fd, .events = POLLIN};
        if (poll(&at, 1, wait_ms) != 1) {
            return false;
        }
        if (recv(fd, rest, sizeof rest, 0) <= 0) {
            return true;
        }
    }
}
