/* streamit/json.h -- checks JSON (RFC 8259) without converting it. It is in libstreamit-engine.a.
 * Since ABI 1.5.
 *
 * A parser that builds a tree would round or refuse numbers such as 0.10 and 12345678901234567890,
 * and need up to 80 times the size of the text. This one allocates nothing. Any thread.
 */
#ifndef STREAMIT_JSON_H
#define STREAMIT_JSON_H

#include <stddef.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Check the value at the start of a text, which may have up to 1,000 levels of nesting.
 * @param pos  out: the position of the mistake; or that after the value and the white space behind
 *             it, which is `len` if the text has nothing else
 * @return NULL; or a constant that says what was expected at `pos`, such as "a digit" */
const char *sti_json_check(const char *text, size_t len, size_t *pos);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_JSON_H */
