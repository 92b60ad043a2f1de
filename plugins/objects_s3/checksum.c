/* checksum.c -- CRC-32C from libstreamit-batch; SHA-256 and MD5 from libcrypto. */
#include "checksum.h"

#include <stdio.h>

#include "lib/base/encoding.h"
#include "streamit/base64.h"
#include "streamit/record_batch.h"

const char *s3_checksum_name(enum s3_checksum_kind kind)
{
    switch (kind) {
    case S3_CRC32C:
        return "CRC-32C";
    case S3_SHA256:
        return "SHA-256";
    default:
        return "MD5";
    }
}

void s3_checksum_begin(struct s3_checksum *sum, enum s3_checksum_kind kind)
{
    *sum = (struct s3_checksum){.kind = kind};
    if (kind != S3_CRC32C) {
        sum->digest = EVP_MD_CTX_new();
        sum->failed = sum->digest == NULL ||
                      EVP_DigestInit(sum->digest, kind == S3_MD5 ? EVP_md5() : EVP_sha256()) != 1;
    }
}

void s3_checksum_add(struct s3_checksum *sum, const void *data, size_t len)
{
    if (sum->kind == S3_CRC32C) {
        sum->crc = sti_crc32c(sum->crc, data, len);
    } else if (!sum->failed) {
        sum->failed = EVP_DigestUpdate(sum->digest, data, len) != 1;
    }
}

bool s3_checksum_end(struct s3_checksum *sum)
{
    static const char *const headers[S3_KINDS] = {"x-amz-checksum-crc32c", "x-amz-content-sha256",
                                                  "Content-MD5"};
    uint8_t bytes[EVP_MAX_MD_SIZE];
    char text[2 * 32 + 1];
    unsigned len = 4;

    store_be32(bytes, sum->crc);
    if (sum->kind != S3_CRC32C && !sum->failed) {
        sum->failed = EVP_DigestFinal_ex(sum->digest, bytes, &len) != 1;
    }

    EVP_MD_CTX_free(sum->digest);
    sum->digest = NULL;

    if (sum->failed) {
        return false;
    }

    if (sum->kind == S3_SHA256) {
        for (unsigned i = 0; i < len; i++) {
            (void)snprintf(text + 2 * i, 3, "%02x", bytes[i]);
        }
    } else {
        text[sti_base64_encode(text, bytes, len, true)] = '\0';
    }

    (void)snprintf(sum->header, sizeof sum->header, "%s: %s", headers[sum->kind], text);
    return true;
}
