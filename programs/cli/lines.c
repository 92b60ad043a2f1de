/* lines.c -- a buffered reader of lines that never blocks for long. */
#include "lines.h"
#include "lib/base/xalloc.h"
#include "streamit/text.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "streamit/minmax.h"

enum { BLOCK = 1 << 20, WAIT_MS = 100, MARK_LEN = 3 };

int lines_open(struct lines *lines, const char *path, size_t line_max, struct sti_err *err)
{
    bool standard = strcmp(path, "-") == 0;
    struct stat st;

    memset(lines, 0, sizeof *lines);
    lines->name = standard ? "standard input" : path;
    lines->line_max = line_max;

    lines->fd = standard ? STDIN_FILENO : open(path, O_RDONLY | O_CLOEXEC);
    if (lines->fd < 0) {
        int code = STI_E_IO;
        if (errno == ENOENT) {
            code = STI_E_NOT_FOUND;
        } else if (errno == EACCES) {
            code = STI_E_PERMISSION_DENIED;
        }
        return sti_err_set(err, code, "%s: %s", path, strerror(errno));
    }

    /* Opening a directory succeeds; only the first read would fail. */
    if (fstat(lines->fd, &st) == 0 && S_ISDIR(st.st_mode)) {
        lines_close(lines);
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: is a directory", path);
    }

    lines->capacity = 2 * BLOCK;
    lines->buf = xmalloc(lines->capacity);

    return STI_OK;
}

void lines_close(struct lines *lines)
{
    if (lines->fd > STDIN_FILENO) {
        close(lines->fd);
    }

    lines->fd = -1;
    free(lines->buf);
    lines->buf = NULL;
}

/* Make space for one block after the unread bytes. */
static int lines_reserve(struct lines *lines, struct sti_err *err)
{
    if (lines->begin > 0) {
        memmove(lines->buf, lines->buf + lines->begin, lines->end - lines->begin);
        lines->end -= lines->begin;
        lines->inspected -= MIN(lines->inspected, lines->begin);
        lines->begin = 0;
    }

    if (lines->capacity - lines->end >= BLOCK) {
        return STI_OK;
    }

    uint8_t *buf = realloc(lines->buf, lines->capacity * 2);
    if (buf == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: line %llu: no memory for %zu bytes",
                           lines->name, (unsigned long long)lines->number + 1, lines->capacity * 2);
    }

    lines->buf = buf;
    lines->capacity *= 2;
    return STI_OK;
}

/* Show `inspect` the lines that the last `len` bytes have completed. */
static int lines_inspect(struct lines *lines, size_t len, struct sti_err *err)
{
    const char *text = (const char *)lines->buf;

    for (size_t pos = lines->end - len; lines->inspect != NULL && lines->inspected < lines->end;) {
        const char *newline = memchr(text + pos, '\n', lines->end - pos);
        if (newline == NULL && !lines->eof) {
            break;
        }

        size_t end = newline != NULL ? (size_t)(newline - text) : lines->end;
        int rc = lines->inspect(lines->inspect_arg, text + lines->inspected, end - lines->inspected,
                                err);
        pos = lines->inspected = end + (newline != NULL);
        lines->inspected_number++;

        if (rc == STI_E_END) {
            lines->inspect = NULL;
        } else if (rc != STI_OK) {
            lines->number = lines->inspected_number;
            return lines_wrap_error(lines, rc, err);
        }
    }
    return STI_OK;
}

static int lines_fill(struct lines *lines, struct sti_err *err)
{
    int rc = lines_reserve(lines, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct pollfd ready = {.fd = lines->fd, .events = POLLIN};
    if (poll(&ready, 1, WAIT_MS) <= 0) {
        return STI_E_WOULD_BLOCK; /* also after a signal, because a read would block */
    }

    ssize_t n = read(lines->fd, lines->buf + lines->end, lines->capacity - lines->end);
    if (n < 0) {
        return errno == EINTR || errno == EAGAIN
                   ? STI_E_WOULD_BLOCK
                   : sti_err_set(err, STI_E_IO, "%s: %s", lines->name, strerror(errno));
    }

    lines->eof = n == 0;
    lines->end += (size_t)n;
    return lines_inspect(lines, (size_t)n, err);
}

int lines_wrap_error(const struct lines *lines, int code, struct sti_err *err)
{
    enum { NAME_MIN = 24, REST = sizeof "...: line 1000000000: " };

    /* A long path must not push the advice out of the message. Its end says the most. */
    size_t used = strlen(err->msg) + REST, len = strlen(lines->name);
    size_t room = used + NAME_MIN < sizeof err->msg ? sizeof err->msg - used : NAME_MIN;
    const char *dots = len > room ? "..." : "", *name = lines->name + len - MIN(len, room);

    return lines->whole ? sti_err_wrap(err, code, "%s%s", dots, name)
                        : sti_err_wrap(err, code, "%s%s: line %llu", dots, name,
                                       (unsigned long long)lines->number);
}

static int too_long(struct lines *lines, struct sti_err *err)
{
    (void)sti_err_set(err, STI_E_MESSAGE_TOO_LARGE, "longer than the largest message, %zu bytes",
                      lines->line_max);
    return lines_wrap_error(lines, STI_E_MESSAGE_TOO_LARGE, err);
}

/* Find the end of the first unread line, or return NULL. */
static const uint8_t *end_find(const struct lines *lines)
{
    const uint8_t *from = lines->buf + lines->begin + lines->scanned;
    size_t len = lines->end - lines->begin - lines->scanned;

    if (lines->whole) {
        return NULL;
    }
    return lines->delimiter_len == 0 ? memchr(from, '\n', len)
                                     : memmem(from, len, lines->delimiter, lines->delimiter_len);
}

/* Return the next `found` bytes as a line, and pass the `end_len` bytes of its end. */
static int line_take(struct lines *lines, size_t found, size_t end_len, const uint8_t **line,
                     size_t *len, struct sti_err *err)
{
    const char *text = (const char *)lines->buf + lines->begin;

    lines->begin += found + end_len;
    lines->scanned = 0;
    lines->number++;
    lines->ending = lines->delimiter;

    /* Any line can have a mark, because `cat` may have joined several files. */
    if (!lines->whole && lines->delimiter_len == 0) {
        const char *refusal = sti_text_start(&text, &found);
        if (refusal != NULL) {
            (void)sti_err_set(err, STI_E_INVALID_ARGUMENT,
                              "%s, or use --delimiter or --whole-file for binary data", refusal);
            return lines_wrap_error(lines, STI_E_INVALID_ARGUMENT, err);
        }
        if (lines->number == 1 && end_len == 0 && found > 1 &&
            memchr(text, '\r', found - 1) != NULL) {
            (void)sti_err_set(err, STI_E_INVALID_ARGUMENT,
                              "the lines end with CR alone: use --delimiter '\\r', or --whole-file "
                              "for one record");
            return lines_wrap_error(lines, STI_E_INVALID_ARGUMENT, err);
        }

        bool has_cr = found > 0 && text[found - 1] == '\r';
        found -= has_cr;
        lines->ending = has_cr ? "\r\n" : "\n";
    }

    *line = (const uint8_t *)text;
    *len = found;
    return found > lines->line_max ? too_long(lines, err) : STI_OK;
}

int lines_next(struct lines *lines, const uint8_t **line, size_t *len, struct sti_err *err)
{
    size_t end_len = lines->delimiter_len > 0 ? lines->delimiter_len : 1;

    for (;;) {
        const uint8_t *end = end_find(lines);
        if (end != NULL) {
            size_t found = (size_t)(end - (lines->buf + lines->begin));
            return line_take(lines, found, end_len, line, len, err);
        }

        /* The last line needs no newline, and a whole file is a record even if it is empty. */
        size_t have = lines->end - lines->begin;
        if (lines->eof) {
            bool has_rest = have > 0 || (lines->whole && lines->number == 0);
            return has_rest ? line_take(lines, have, 0, line, len, err) : STI_E_END;
        }

        /* A mark and the beginning of a line end do not count for the limit. */
        if (have > lines->line_max + MARK_LEN + end_len) {
            lines->number++;
            return too_long(lines, err);
        }

        /* A delimiter may begin in these bytes, and end in the next block. */
        lines->scanned = have >= end_len ? have - (end_len - 1) : 0;
        int rc = lines_fill(lines, err);
        if (rc != STI_OK) {
            return rc;
        }
    }
}
