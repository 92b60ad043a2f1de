/* json_text.h -- JSON as other programs write it: with escaped letters, and with long integers.
 *
 * All functions abort if memory runs out. @thread any */
#ifndef STREAMIT_CLI_JSON_TEXT_H
#define STREAMIT_CLI_JSON_TEXT_H

#include <jansson.h>

#include "lib/base/buffer.h"

/* Append `text` to `out` as people should see it: "Chlo\u00e9" becomes "Chloé", and "\/" a slash.
 * Quotes, backslashes, control characters and half surrogate pairs stay escaped, so that the result
 * is the same JSON. A text counts as JSON if it begins with {, [ or ", also after spaces.
 * `unescaped` in lib/console/records.js has the same rule.
 * @return false, and append nothing, if the text has nothing to replace */
bool json_text_unescape(const uint8_t *text, size_t len, struct buffer *out);

/* Parse any JSON value. Two things that jansson refuses must not hide the other fields: an integer
 * beyond int64_t becomes a string of its digits, and half a surrogate pair becomes U+FFFD.
 * @return the value, which the caller releases; NULL if the text is not JSON */
json_t *json_text_parse(const void *text, size_t len);

#endif /* STREAMIT_CLI_JSON_TEXT_H */
