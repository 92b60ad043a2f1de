/* streamit/json.h -- checks JSON (RFC 8259) without converting it. It is in libstreamit-engine.a.
 * Since ABI 1.5.
 *
 * A parser that builds a tree would round or refuse numbers such as 0.10 and 12345678901234567890,
 * and need up to 80 times the size of the text. This one allocates nothing. Any thread.
 */
#ifndef STREAMIT_JSON_H
#define STREAMIT_JSON_H

#include <stdbool.h>
#include <stddef.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Check the value at the start of a text, which may have up to 1,000 levels of nesting.
 * @param pos  out: the position of the mistake; or that after the value and the white space behind
 *             it, which is `len` if the text has nothing else
 * @return NULL; or a constant that says what was expected at `pos`, such as "a digit" */
const char *sti_json_check(const char *text, size_t len, size_t *pos);

/* Checks a text while its caller takes it apart. Set `at` and `end`, and leave the rest zero. Each
 * function skips white space first. Frozen. */
struct sti_json_scanner {
    const char *at, *end;
    const char *expected; /* after a mistake: a constant that says what must stand at `at` */
    bool has_space;       /* between the tokens of the last value */
};

/* Take a character, such as a bracket, if it is next. Otherwise there is no mistake. */
bool sti_json_take(struct sti_json_scanner *in, char c);
/* Go to element `index` of the array or object that is open, or take its `closer`.
 * @return false at its end, or after a mistake */
bool sti_json_more(struct sti_json_scanner *in, size_t index, char closer);
/* Take the name of a member and its colon. The name has its quotes and escapes.
 * @return false after a mistake */
bool sti_json_name(struct sti_json_scanner *in, const char **name, size_t *len);
/* Take a whole value. @return false after a mistake */
bool sti_json_value(struct sti_json_scanner *in, const char **value, size_t *len);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_JSON_H */
