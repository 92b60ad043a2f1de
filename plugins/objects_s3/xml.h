/* xml.h -- parses the errors and listings of S3, and the responses of STS. */
#ifndef STREAMIT_OBJECTS_S3_XML_H
#define STREAMIT_OBJECTS_S3_XML_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { S3_TEXT_BYTES = 4096 }; /* the longest continuation token, with its zero */

/* The texts are escaped for a log, and may be truncated. */
struct s3_error {
    char code[64], message[100], region[40];
};

/* All fields are "" unless the body is a complete error document. */
void s3_xml_error(const void *body, size_t len, struct s3_error *out);

/* Parse one page of ListObjectsV2. `visit` gets each key, with its URL escapes decoded, and returns
 * false to end the parsing.
 * @param token  receives the token for the next page; "" after the last one
 * @return NULL, or what is wrong with the page */
const char *s3_xml_page(const void *body, size_t len,
                        bool (*visit)(void *arg, const char *key, uint64_t size), void *arg,
                        char token[S3_TEXT_BYTES]);

/* Pass the name and text of each element to `take`, which returns NULL or what is wrong with it. A
 * text is truncated to 8,192 bytes, which is too long for every field of the credentials.
 * @return NULL, or what is wrong with the document */
const char *s3_xml_fields(const void *body, size_t len, const char *root,
                          const char *(*take)(void *arg, const char *name, const char *text),
                          void *arg);

#endif /* STREAMIT_OBJECTS_S3_XML_H */
