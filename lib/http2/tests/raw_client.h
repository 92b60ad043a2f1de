/* raw_client.h -- HTTP/2 frame by frame, for clients that do what no library would. */
#ifndef STREAMIT_LIB_HTTP2_TESTS_RAW_CLIENT_H
#define STREAMIT_LIB_HTTP2_TESTS_RAW_CLIENT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum {
    RAW_DATA,
    RAW_HEADERS,
    RAW_RST = 3,
    RAW_SETTINGS,
    RAW_PING = 6,
    RAW_GOAWAY,
    RAW_WINDOW,
    RAW_CONTINUATION
};
enum { RAW_END_STREAM = 1, RAW_END_HEADERS = 4, RAW_PADDED = 8 };

struct raw_frame {
    uint32_t len;
    uint8_t type, flags;
    uint32_t stream;
    uint8_t payload[1 << 14]; /* the first bytes */
};

int raw_connect(int port); /* the socket alone */
int raw_connect_from(const char *address, int port);
int raw_open(int port); /* with preface and SETTINGS */
/* @return false: the connection is gone */
bool raw_send(int fd, const void *data, size_t len);
bool raw_frame(int fd, uint8_t type, uint8_t flags, uint32_t stream, const void *payload,
               size_t len);
/* A literal header. @return its length */
size_t raw_header(uint8_t *to, const char *name, const char *value);
/* The headers of a gRPC call. @return their length */
size_t raw_request(uint8_t *to, const char *path);
bool raw_call(int fd, uint32_t stream, const char *path, bool ended);
/* A message, or the beginning of one that claims to have `claimed` bytes. */
bool raw_message(int fd, uint32_t stream, const void *data, size_t len, size_t claimed, bool ended);
/* @return false: the connection is gone, or `wait_ms` are over */
bool raw_read(int fd, struct raw_frame *frame, int wait_ms);
/* Skip frames until one of this type and stream. */
bool raw_until(int fd, struct raw_frame *frame, uint8_t type, uint32_t stream, int wait_ms);
/* Read until the other side closes. */
bool raw_closed(int fd, int wait_ms);

#endif /* STREAMIT_LIB_HTTP2_TESTS_RAW_CLIENT_H */
