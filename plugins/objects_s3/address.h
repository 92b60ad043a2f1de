/* address.h -- the options of objects_s3, and the URLs that follow from them. */
#ifndef STREAMIT_OBJECTS_S3_ADDRESS_H
#define STREAMIT_OBJECTS_S3_ADDRESS_H

#include "streamit/plugin.h"

enum { S3_ENDPOINT_MAX = 300, S3_NAME_MAX = 63, S3_PREFIX_MAX = 255 }; /* characters */

enum s3_source { S3_STATIC, S3_WEB_IDENTITY, S3_CONTAINER, S3_INSTANCE };

struct s3_conf {
    const char *endpoint, *region, *bucket, *prefix, *tls_ca, *credentials_file;
    const char *credentials_endpoint;
    int32_t credentials; /* enum s3_source */
    bool path_style;
    int64_t calls_max, list_page_keys, stall_timeout_ms;
};

struct s3_address {
    char bucket_url[S3_ENDPOINT_MAX + S3_NAME_MAX + 8]; /* without a slash at its end */
    char prefix[S3_PREFIX_MAX + 2];                     /* "", or ends with a slash */
    char location[S3_ENDPOINT_MAX + S3_NAME_MAX + S3_PREFIX_MAX + 16];
    char signing[S3_NAME_MAX + 16]; /* for CURLOPT_AWS_SIGV4 */
};

/* Check all options except the credentials. It does not contact the server.
 * @return STI_OK; STI_E_CONFIG, with the name of the option */
[[nodiscard]] int s3_address_init(struct s3_address *address, const struct s3_conf *conf,
                                  struct sti_err *err);

#endif /* STREAMIT_OBJECTS_S3_ADDRESS_H */
