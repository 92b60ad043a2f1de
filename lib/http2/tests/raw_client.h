/* raw_client.h -- an HTTP/2 client that sends single frames, including invalid ones. */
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
    uint8_t payload[1 << 14]; /* truncated if the frame is longer */
};

int raw_connect(int port); /* connects, but sends nothing */
int raw_connect_from(const char *address, int port);
int raw_open(int port); /* also sends the preface and SETTINGS */
/* Send bytes, or one frame. @return false if the connection has closed */
bool raw_send(int fd, const void *data, size_t len);
bool raw_frame(int fd, uint8_t type, uint8_t flags, uint32_t stream, const void *payload,
               size_t len);
/* Encode a literal header. @return its length */
size_t raw_header(uint8_t *to, const char *name, const char *value);
/* Encode the headers of a gRPC call. @return their length */
size_t raw_request(uint8_t *to, const char *path);
bool raw_call(int fd, uint32_t stream, const char *path, bool ended);
/* Send a message, or the start of one whose prefix announces `claimed` bytes. */
bool raw_message(int fd, uint32_t stream, const void *data, size_t len, size_t claimed, bool ended);
/* Read one frame. @return false if the connection has closed or `wait_ms` have passed */
bool raw_read(int fd, struct raw_frame *frame, int wait_ms);
/* Skip frames until one of this type and stream. */
bool raw_until(int fd, struct raw_frame *frame, uint8_t type, uint32_t stream, int wait_ms);
/* Read until the other side closes. */
bool raw_closed(int fd, int wait_ms);

#endif /* STREAMIT_LIB_HTTP2_TESTS_RAW_CLIENT_H */
