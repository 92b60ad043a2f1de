/* checksum.h -- the checksum of a PUT, as an HTTP header. */
#ifndef STREAMIT_OBJECTS_S3_CHECKSUM_H
#define STREAMIT_OBJECTS_S3_CHECKSUM_H

#include <openssl/evp.h>
#include <stdbool.h>
#include <stdint.h>

enum os3_checksum_kind { OS3_CRC32C, OS3_SHA256, OS3_MD5, OS3_KINDS }; /* cheapest first */
enum { OS3_CHECKSUM_HEADER_BYTES = 96 };

struct os3_checksum {
    enum os3_checksum_kind kind;
    uint32_t crc;
    EVP_MD_CTX *digest;
    bool failed;
    char header[OS3_CHECKSUM_HEADER_BYTES]; /* the result, "Name: value" */
};

const char *os3_checksum_name(enum os3_checksum_kind kind);

/* Each `begin` needs an `end`, which frees the state and sets `header`.
 * @return false if libcrypto has failed */
void os3_checksum_begin(struct os3_checksum *sum, enum os3_checksum_kind kind);
void os3_checksum_add(struct os3_checksum *sum, const void *data, size_t len);
bool os3_checksum_end(struct os3_checksum *sum);

#endif /* STREAMIT_OBJECTS_S3_CHECKSUM_H */
