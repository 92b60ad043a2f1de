/* checksum.h -- the checksum of a PUT, as an HTTP header. */
#ifndef STREAMIT_OBJECTS_S3_CHECKSUM_H
#define STREAMIT_OBJECTS_S3_CHECKSUM_H

#include <openssl/evp.h>
#include <stdbool.h>
#include <stdint.h>

enum s3_checksum_kind { S3_CRC32C, S3_SHA256, S3_MD5, S3_KINDS }; /* cheapest first */
enum { S3_CHECKSUM_HEADER_BYTES = 96 };

struct s3_checksum {
    enum s3_checksum_kind kind;
    uint32_t crc;
    EVP_MD_CTX *digest;
    bool failed;
    char header[S3_CHECKSUM_HEADER_BYTES]; /* the result, "Name: value" */
};

const char *s3_checksum_name(enum s3_checksum_kind kind);

/* Each `begin` needs an `end`, which frees the state and sets `header`.
 * @return false if libcrypto has failed */
void s3_checksum_begin(struct s3_checksum *sum, enum s3_checksum_kind kind);
void s3_checksum_add(struct s3_checksum *sum, const void *data, size_t len);
bool s3_checksum_end(struct s3_checksum *sum);

#endif /* STREAMIT_OBJECTS_S3_CHECKSUM_H */
