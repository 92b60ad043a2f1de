/* s3.c -- a baseline for tiered storage: bare requests to an S3 server, one at a time.
 *
 *     raw_s3 put|get URL BYTES [URL BYTES]...     {"bytes":N,"mb_per_s":N,"cpu_s":N}
 *
 * `put` stores each object from memory, with its CRC-32C. `get` reads each object into memory, in
 * ranges of 8 MiB. All requests use one connection, and are signed with $S3_KEY and $S3_SECRET.
 */
#include <arpa/inet.h>
#include <curl/curl.h>
#include <openssl/evp.h>
#include <stdbool.h>

#include "../raw.h"
#include "streamit/record_batch.h"

enum { OBJECT_MAX = 256 << 20, RANGE_BYTES = 8 << 20, BUFFER_BYTES = 512 << 10, TIMEOUT_S = 60 };

static const char usage[] = "raw_s3 put|get URL BYTES [URL BYTES]...   (BYTES at most 256 MiB)";

/* The body of a request or of its response. */
static struct {
    uint8_t *data;
    size_t len, pos;
} body;

static size_t on_read(char *to, size_t size, size_t count, void *arg)
{
    size_t len = size * count < body.len - body.pos ? size * count : body.len - body.pos;
    (void)arg;
    memcpy(to, body.data + body.pos, len);
    body.pos += len;
    return len;
}

static size_t on_write(const char *from, size_t size, size_t count, void *arg)
{
    size_t len = size * count;
    (void)arg;

    if (len > body.len - body.pos) {
        return 0;
    }

    memcpy(body.data + body.pos, from, len);
    body.pos += len;
    return len;
}

/* Run a request that transfers `len` bytes, or exit. `header` may be NULL. */
static void perform(CURL *curl, const char *url, size_t len, const char *header)
{
    struct curl_slist *headers = curl_slist_append(NULL, "x-amz-content-sha256: UNSIGNED-PAYLOAD");
    if (headers == NULL || (header != NULL && curl_slist_append(headers, header) == NULL)) {
        raw_die("memory");
    }

    body.len = len;
    body.pos = 0;
    (void)curl_easy_setopt(curl, CURLOPT_URL, url);
    (void)curl_easy_setopt(curl, CURLOPT_HTTPHEADER, headers);

    CURLcode code = curl_easy_perform(curl);
    if (code != CURLE_OK || body.pos != len) {
        long status = 0;
        (void)curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &status);
        (void)fprintf(stderr, "error: %s: %s (HTTP %ld, %zu of %zu bytes)\n", url,
                      curl_easy_strerror(code), status, body.pos, len);
        exit(EXIT_FAILURE);
    }

    curl_slist_free_all(headers);
}

static void put(CURL *curl, const char *url, size_t len)
{
    char header[64] = "x-amz-checksum-crc32c: ";
    uint32_t crc = htonl(sti_crc32c(0, body.data, len));

    (void)EVP_EncodeBlock((uint8_t *)header + strlen(header), (const uint8_t *)&crc, sizeof crc);
    (void)curl_easy_setopt(curl, CURLOPT_UPLOAD, 1L);
    (void)curl_easy_setopt(curl, CURLOPT_INFILESIZE_LARGE, (curl_off_t)len);
    perform(curl, url, len, header);
}

static void get(CURL *curl, const char *url, size_t len)
{
    for (size_t pos = 0; pos < len; pos += RANGE_BYTES) {
        size_t end = len - pos < RANGE_BYTES ? len : pos + RANGE_BYTES;
        char range[48];
        (void)snprintf(range, sizeof range, "%zu-%zu", pos, end - 1);
        (void)curl_easy_setopt(curl, CURLOPT_RANGE, range);
        perform(curl, url, end - pos, NULL);
    }
}

static CURL *client_new(void)
{
    CURL *curl = curl_easy_init();
    if (curl == NULL) {
        raw_die("libcurl");
    }

    (void)curl_easy_setopt(curl, CURLOPT_AWS_SIGV4, "aws:amz:us-east-1:s3");
    (void)curl_easy_setopt(curl, CURLOPT_USERNAME, getenv("S3_KEY"));
    (void)curl_easy_setopt(curl, CURLOPT_PASSWORD, getenv("S3_SECRET"));
    (void)curl_easy_setopt(curl, CURLOPT_PROXY, "");
    (void)curl_easy_setopt(curl, CURLOPT_FAILONERROR, 1L);
    (void)curl_easy_setopt(curl, CURLOPT_NOSIGNAL, 1L);
    (void)curl_easy_setopt(curl, CURLOPT_TIMEOUT, (long)TIMEOUT_S);
    (void)curl_easy_setopt(curl, CURLOPT_BUFFERSIZE, (long)BUFFER_BYTES);
    (void)curl_easy_setopt(curl, CURLOPT_UPLOAD_BUFFERSIZE, (long)BUFFER_BYTES);
    (void)curl_easy_setopt(curl, CURLOPT_READFUNCTION, on_read);
    (void)curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, on_write);
    return curl;
}

int main(int argc, char **argv)
{
    bool is_put = argc > 1 && strcmp(argv[1], "put") == 0;
    if (argc < 4 || argc % 2 != 0 || (!is_put && strcmp(argv[1], "get") != 0)) {
        raw_usage(usage);
    }

    size_t total = 0, largest = RANGE_BYTES;
    for (int i = 3; i < argc; i += 2) {
        size_t len = raw_number(argv[i], OBJECT_MAX, usage);
        total += len;
        largest = is_put && len > largest ? len : largest;
    }

    CURL *curl = client_new();
    body.data = raw_buffer(largest);
    double begin = raw_now_s();
    clock_t cpu = clock();

    for (int i = 2; i < argc; i += 2) {
        (is_put ? put : get)(curl, argv[i], raw_number(argv[i + 1], OBJECT_MAX, usage));
    }

    (void)printf("{\"bytes\":%zu,\"mb_per_s\":%.1f,\"cpu_s\":%.6f}\n", total,
                 (double)total / 1e6 / (raw_now_s() - begin),
                 (double)(clock() - cpu) / CLOCKS_PER_SEC);
    curl_easy_cleanup(curl);
    free(body.data);
    return EXIT_SUCCESS;
}
