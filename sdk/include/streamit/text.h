/* streamit/text.h -- reads a text as editors save it.
 *
 * Pass every file and request body that a person may have written through one of these functions.
 * They change no byte, and only narrow the range. The text is UTF-8: no other encoding is guessed
 * or converted. Any thread.
 */
#ifndef STREAMIT_TEXT_H
#define STREAMIT_TEXT_H

#include <stddef.h>
#include <string.h>

/* Skip the byte order mark of UTF-8, if the text begins with one.
 * @return NULL, or a constant that says why the text is refused: it has the mark of UTF-16 */
static inline const char *sti_text_start(const char **text, size_t *len)
{
    if (*len >= 3 && memcmp(*text, "\xef\xbb\xbf", 3) == 0) {
        *text += 3;
        *len -= 3;
    } else if (*len >= 2 &&
               (memcmp(*text, "\xff\xfe", 2) == 0 || memcmp(*text, "\xfe\xff", 2) == 0)) {
        return "the text is UTF-16: save it as UTF-8";
    }
    return NULL;
}

/* Like sti_text_start, and also leave out the spaces, tabs and line ends after the text. */
static inline const char *sti_text_trim(const char **text, size_t *len)
{
    const char *refusal = sti_text_start(text, len);

    while (*len > 0 && memchr(" \t\r\n", (*text)[*len - 1], 4) != NULL) {
        --*len;
    }
    return refusal;
}

#endif /* STREAMIT_TEXT_H */
