/* json_text.c -- replaces the escapes of letters (RFC 8259, section 7). */
#include "json_text.h"

#include "jtree.h"
#include "lib/base/xalloc.h"

static bool begins_like_json(const uint8_t *text, size_t len)
{
    for (size_t at = 0; at < len; at++) {
        if (text[at] != ' ' && text[at] != '\t' && text[at] != '\n' && text[at] != '\r') {
            return text[at] == '{' || text[at] == '[' || text[at] == '"';
        }
    }
    return false;
}

bool json_text_unescape(const uint8_t *text, size_t len, struct buffer *out)
{
    if (!begins_like_json(text, len)) {
        return false;
    }

    const uint8_t *end = text + len, *copied = text, *at = text;
    while ((at = memchr(at, '\\', (size_t)(end - at))) != NULL) {
        uint32_t point;
        size_t left = (size_t)(end - at), escape_len = jtree_escape_read(at, left, &point);

        if (escape_len == 0) {
            escape_len = left > 1 ? 2 : 1;
        } else if (point >= ' ' && point != '"' && point != '\\' && !jtree_is_surrogate(point)) {
            uint8_t letter[4];
            buffer_put(out, copied, (size_t)(at - copied));
            buffer_put(out, letter, jtree_utf8_write(letter, point));
            copied = at + escape_len;
        }
        at += escape_len;
    }
    if (copied == text) {
        return false;
    }

    buffer_put(out, copied, (size_t)(end - copied));
    if (out->failed) {
        xalloc_fail();
    }
    return true;
}
