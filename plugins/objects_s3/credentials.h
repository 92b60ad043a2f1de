/* credentials.h -- reads the file with the access key. README.md describes its format. */
#ifndef STREAMIT_OBJECTS_S3_CREDENTIALS_H
#define STREAMIT_OBJECTS_S3_CREDENTIALS_H

#include "streamit/status.h"

/* Unused bytes are zero, so memcmp compares two of these. Wipe it with explicit_bzero. */
struct os3_credentials {
    char key[256], secret[256];
    char token[8192]; /* "" if there is none */
};

/* Read a file. No message quotes its content. After an error `out` is zero.
 * @return STI_OK; STI_E_CONFIG */
int os3_credentials_read(const char *path, struct os3_credentials *out, struct sti_err *err);

#endif /* STREAMIT_OBJECTS_S3_CREDENTIALS_H */
