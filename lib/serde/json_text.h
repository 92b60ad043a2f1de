/* json_text.h -- shows JSON that another program has written with escaped letters. @thread any */
#ifndef STREAMIT_LIB_SERDE_JSON_TEXT_H
#define STREAMIT_LIB_SERDE_JSON_TEXT_H

#include "lib/base/buffer.h"

/* Append `text` to `out` as people should see it: "Chlo\u00e9" becomes "Chloé", and "\/" a slash.
 * Quotes, backslashes, control characters and half surrogate pairs stay escaped, so that the result
 * is the same JSON. A text counts as JSON if it begins with {, [ or ", also after spaces.
 * It aborts if memory runs out.
 * @return false, and append nothing, if the text has nothing to replace */
bool json_text_unescape(const uint8_t *text, size_t len, struct buffer *out);

#endif /* STREAMIT_LIB_SERDE_JSON_TEXT_H */
