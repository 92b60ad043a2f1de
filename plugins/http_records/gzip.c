/* gzip.c -- decompresses the body of a POST (RFC 1952). The result has the same limit as a plain
 * body, and is charged to its client while it grows. */
#define ZLIB_CONST
#include <strings.h>
#include <zlib.h>

#include "post.h"
#include "streamit/minmax.h"

enum {
    GZIP_WINDOW_BITS = 15 + 16, /* zlib then expects the header and trailer of gzip */
    FIRST_RATIO = 8,
    FIRST_BYTES = 1024
};

/* Make room for more output. One byte beyond the limit shows that the body exceeds it. */
static bool output_grow(struct records_post *post, z_stream *stream)
{
    const struct sti_http_request *request = post->request;
    size_t len = post->body.len;
    size_t wanted = len == 0 ? request->body_len * FIRST_RATIO + FIRST_BYTES : 2 * len;
    size_t capacity = MIN(wanted, request->body_len_max + 1);

    if (!records_post_charge(post, capacity - len)) {
        return false;
    }

    char *grown = records_post_resize(post, post->inflated, len, capacity);
    if (grown == NULL) {
        return false;
    }

    post->body.data = post->inflated = grown;
    stream->next_out = (Bytef *)grown + len;
    stream->avail_out = (uInt)(capacity - len);
    return true;
}

static bool members_inflate(struct records_post *post, z_stream *stream)
{
    const struct sti_http_request *request = post->request;

    for (;;) {
        if (stream->avail_out == 0 && !output_grow(post, stream)) {
            return false;
        }

        int rc = inflate(stream, Z_NO_FLUSH);
        post->body.len = (size_t)((char *)stream->next_out - post->inflated);
        if (post->body.len > request->body_len_max) {
            records_refuse(request, 413,
                           "the decompressed body is larger than %zu bytes "
                           "(plugins.%s.max_message_bytes)",
                           request->body_len_max, request->listener);
            return false;
        }

        if (rc == Z_STREAM_END && stream->avail_in == 0) {
            return true;
        }
        if (rc == Z_STREAM_END) {
            rc = inflateReset(stream); /* another member follows */
        }
        if (rc != Z_OK) {
            const char *why = rc == Z_BUF_ERROR ? "it is cut off" : zError(rc);
            records_refuse(request, rc == Z_MEM_ERROR ? 503 : 400,
                           "the body cannot be decompressed as gzip: %s",
                           stream->msg != NULL ? stream->msg : why);
            return false;
        }
    }
}

bool records_body_inflate(struct records_post *post)
{
    const struct sti_http_request *request = post->request;
    const char *encoding = NULL;
    size_t count = 0;

    for (size_t i = 0; i < request->header_count; i++) {
        const struct sti_http_field *header = &request->headers[i];
        if (strcmp(header->name, "content-encoding") == 0 && header->value_len > 0 &&
            strcasecmp(header->value, "identity") != 0) {
            encoding = header->value;
            count++;
        }
    }

    if (count == 0) {
        post->body = (struct records_span){request->body, request->body_len};
        return true;
    }

    /* A consumer could not tell that the value is compressed. */
    if (count > 1 || (strcasecmp(encoding, "gzip") != 0 && strcasecmp(encoding, "x-gzip") != 0)) {
        request->add_header(request, "Accept-Encoding", "gzip");
        records_refuse(request, 415,
                       "Content-Encoding \"%.40s\" is not supported: use gzip once, or send the "
                       "body uncompressed",
                       encoding);
        return false;
    }

    z_stream stream = {.next_in = (const Bytef *)request->body,
                       .avail_in = (uInt)request->body_len};
    if (inflateInit2(&stream, GZIP_WINDOW_BITS) != Z_OK) {
        sti_xalloc_fail();
    }

    bool is_whole = members_inflate(post, &stream);
    (void)inflateEnd(&stream);
    return is_whole;
}
