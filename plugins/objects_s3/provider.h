/* provider.h -- fetches temporary credentials from STS, the container endpoint or the instance
 * endpoint (IMDSv2). A fetch is one HTTP request, or three for the instance endpoint.
 *
 * Threads. After s3_provider_init, only the thread of the plugin.
 */
#ifndef STREAMIT_OBJECTS_S3_PROVIDER_H
#define STREAMIT_OBJECTS_S3_PROVIDER_H

#include "request.h"

enum { S3_URL_BYTES = 2048, S3_RESPONSE_BYTES_MAX = 64 << 10 };

struct s3_provider {
    const struct s3_conf *conf;
    char url[S3_URL_BYTES];
    char name[100];                      /* host and port, for messages; the path can be a secret */
    const char *role_arn, *session_name; /* borrowed from the environment */

    /* One fetch. s3_provider_end wipes it. */
    struct s3_fetch {
        CURL *curl; /* NULL unless a fetch runs */
        struct curl_slist *headers;
        enum { S3_ASK_SESSION, S3_ASK_ROLE, S3_ASK_CREDENTIALS } step;
        char token[16384]; /* proves the node's identity to the endpoint; "": none */
        char body[S3_RESPONSE_BYTES_MAX + 1];
        size_t body_len;
        /* Results. */
        bool is_complete;
        struct s3_credentials credentials;
        int64_t expires_ms; /* since 1970; INT64_MAX if the endpoint does not say */
    } fetch;
};

/* Check the options, the AWS_* variables and the token file of a source other than S3_STATIC. It
 * does not contact the endpoint. `provider` must be zero. @return STI_OK; STI_E_CONFIG */
[[nodiscard]] int s3_provider_init(struct s3_provider *provider, const struct s3_conf *conf,
                                   struct sti_err *err);
/* Add the first request of a fetch to `multi`.
 * @return STI_OK; STI_E_CONFIG (the token file); STI_E_NO_MEMORY */
[[nodiscard]] int s3_provider_begin(struct s3_provider *provider, CURLM *multi,
                                    struct sti_err *err);
/* The transfer of fetch.curl has ended with `code`. Add the next request, or set the results.
 * No message quotes the response. @return STI_OK; STI_E_UNAVAILABLE; STI_E_NO_MEMORY */
[[nodiscard]] int s3_provider_next(struct s3_provider *provider, CURLM *multi, CURLcode code,
                                   struct sti_err *err);
/* Free a fetch that is complete, has failed or still runs. Without a fetch it does nothing. */
void s3_provider_end(struct s3_provider *provider, CURLM *multi);

#endif /* STREAMIT_OBJECTS_S3_PROVIDER_H */
