/* base64.h -- Base64 with the standard alphabet of RFC 4648. */
#ifndef STREAMIT_LIB_BASE_BASE64_H
#define STREAMIT_LIB_BASE_BASE64_H

#include <stdbool.h>
#include <stddef.h>

/* The number of characters for `len` bytes, with padding. */
#define BASE64_LEN(len) (((len) + 2) / 3 * 4)

/* Encode `len` bytes, without a terminating zero. @return the number of characters written */
size_t base64_encode(char *out, const void *data, size_t len, bool padded);

/* Decode the digits at the start of `text` into `*out_len` bytes. `out` may be `text`.
 * @return true if the rest of the text is exactly the padding that the digits need */
bool base64_decode(void *out, size_t *out_len, const char *text, size_t len);

#endif /* STREAMIT_LIB_BASE_BASE64_H */
