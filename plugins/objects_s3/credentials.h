/* credentials.h -- reads the access key from a file (see README.md) or from the environment. */
#ifndef STREAMIT_OBJECTS_S3_CREDENTIALS_H
#define STREAMIT_OBJECTS_S3_CREDENTIALS_H

#include "streamit/status.h"

/* Unused bytes are zero, so memcmp compares two of these. Wipe it with explicit_bzero. */
struct s3_credentials {
    char key[256], secret[256];
    char token[8192]; /* "" if there is none */
};

/* Read a file. No message quotes its content. After an error `out` is zero.
 * @return STI_OK; STI_E_CONFIG */
[[nodiscard]] int s3_credentials_read(const char *path, struct s3_credentials *out,
                                      struct sti_err *err);
/* Read AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN. No message quotes them.
 * @return STI_OK; STI_E_CONFIG */
[[nodiscard]] int s3_credentials_from_environment(struct s3_credentials *out, struct sti_err *err);

/* Set a field of the credentials. @return what is wrong with the value, or NULL */
const char *s3_value_copy(char *to, size_t size, const char *value);
/* The value of an environment variable; `fallback` if it is missing or empty. */
const char *s3_variable(const char *name, const char *fallback);
/* Read a file of at most 64 KiB.
 * @return its text, which the caller frees with s3_secret_free; NULL, with STI_E_CONFIG in `err` */
char *s3_secret_read(const char *path, size_t *len, struct sti_err *err);
/* Wipe and free a text, which may be NULL. */
void s3_secret_free(char *text, size_t len);

#endif /* STREAMIT_OBJECTS_S3_CREDENTIALS_H */
