/* xml.h -- parses the two XML documents of S3 that the plugin needs: an error, and a listing. */
#ifndef STREAMIT_OBJECTS_S3_XML_H
#define STREAMIT_OBJECTS_S3_XML_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { OS3_TEXT_BYTES = 4096 }; /* the longest text of an element, with its zero */

/* The texts are escaped for a log, and may be truncated. */
struct os3_error {
    char code[64], message[100], region[40];
};

/* All fields are "" unless the body is a complete error document. */
void os3_xml_error(const void *body, size_t len, struct os3_error *out);

/* Parse one page of ListObjectsV2. `visit` gets each key, with its URL escapes decoded, and returns
 * false to end the parsing.
 * @param token  receives the token for the next page; "" after the last one
 * @return NULL, or what is wrong with the page */
const char *os3_xml_page(const void *body, size_t len,
                         bool (*visit)(void *arg, const char *key, uint64_t size), void *arg,
                         char token[OS3_TEXT_BYTES]);

#endif /* STREAMIT_OBJECTS_S3_XML_H */
