/* escape.c -- see escape.h. */
#include "lib/base/escape.h"

#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"
#include "streamit/text.h"

static bool is_unsafe(uint32_t point)
{
    /* Control characters can command a terminal, or forge a line of the log. */
    if (point < 0x20 || (point >= 0x7f && point <= 0x9f)) {
        return true;
    }

    /* Marks of the writing direction reorder the text that a reader sees. */
    if (point == 0x61c || point == 0x200e || point == 0x200f) {
        return true;
    }

    bool is_separator_or_override = point >= 0x2028 && point <= 0x202e;
    bool is_isolate = point >= 0x2066 && point <= 0x2069;
    return is_separator_or_override || is_isolate;
}

/* The number of printable ASCII characters at the start of a text. */
static size_t plain_len(const uint8_t *bytes, size_t len)
{
    size_t count = 0;
    while (count < len && bytes[count] >= 0x20 && bytes[count] < 0x7f) {
        count++;
    }
    return count;
}

size_t escape_text(char *out, size_t size, const void *text, size_t len)
{
    const uint8_t *bytes = text;
    size_t at = 0, used = 0;
    while (at < len) {
        size_t plain = plain_len(bytes + at, MIN(len - at, size - used - 1));
        if (plain > 0) {
            memcpy(out + used, bytes + at, plain);
            used += plain;
            at += plain;
            continue;
        }

        char code[16];
        uint32_t point;
        size_t step = sti_utf8_decode(bytes + at, len - at, &point);
        const char *shown = code;

        if (step == 0) {
            (void)snprintf(code, sizeof code, "\\x%02x", (unsigned)bytes[at]);
        } else if (point == '\n') {
            shown = "\\n";
        } else if (point == '\r') {
            shown = "\\r";
        } else if (point == '\t') {
            shown = "\\t";
        } else if (is_unsafe(point)) {
            (void)snprintf(code, sizeof code, "\\u%04x", (unsigned)point);
        } else {
            shown = NULL;
        }

        /* Never write half of a character or of an escape sequence. */
        size_t shown_len = shown == NULL ? step : strlen(shown);
        if (shown_len >= size - used) {
            break;
        }

        memcpy(out + used, shown == NULL ? (const char *)bytes + at : shown, shown_len);
        used += shown_len;
        at += step == 0 ? 1 : step;
    }

    out[used] = '\0';
    return at;
}

void escape_print(FILE *out, const char *text)
{
    char piece[512];
    for (size_t at = 0, len = text == NULL ? 0 : strlen(text); at < len;) {
        at += escape_text(piece, sizeof piece, text + at, len - at);
        (void)fputs(piece, out);
    }
}

char *escape_copy(const char *text)
{
    if (text == NULL) {
        return NULL;
    }

    size_t len = strlen(text), size = len * ESCAPE_GROWTH + 1;
    char *copy = malloc(size);
    if (copy != NULL) {
        (void)escape_text(copy, size, text, len);
    }
    return copy;
}
