/* lines.h -- splits a file into lines, or returns it whole.
 *
 * A line ends with LF or CR LF, and a byte order mark is no part of it. A file in UTF-16 is refused,
 * and so is one whose only line ends are CR. With a delimiter, or as a whole, every byte is kept.
 *
 * An empty line counts, and so does a last line without a newline. A line over the limit is an
 * error, so that a binary file cannot fill the memory. A line from a pipe is returned as soon as it
 * is complete.
 */
#ifndef STREAMIT_CLI_LINES_H
#define STREAMIT_CLI_LINES_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "streamit/status.h"

struct lines {
    int fd;
    const char *name; /* for messages */
    uint8_t *buf;
    size_t capacity, begin, end; /* unread bytes are buf[begin..end) */
    size_t scanned;              /* unread bytes that are known to begin no line end */
    size_t line_max;
    uint64_t number; /* of the last line returned, from 1 */
    bool whole;      /* set after lines_open: the file is one line, even if it is empty */
    bool eof;

    /* Set after lines_open: lines end with these bytes. A length of 0 is for text. */
    const char *delimiter;
    size_t delimiter_len;
    const char *ending; /* what has ended the last line; "\n" also if nothing has */

    /* Set after lines_open, or NULL. It sees the lines of a text as soon as they are read, with
     * their CR and mark, so that it can refuse a file before its first line is used.
     * @return STI_OK; STI_E_END: it needs no more lines; or the error for lines_next */
    int (*inspect)(void *arg, const char *line, size_t len, struct sti_err *err);
    void *inspect_arg;
    size_t inspected; /* buf[..inspected) has these lines */
    uint64_t inspected_number;
};

/* Open a file, or standard input for "-".
 * @return STI_OK, STI_E_NOT_FOUND, STI_E_PERMISSION_DENIED, STI_E_INVALID_ARGUMENT (a directory),
 * STI_E_IO */
[[nodiscard]] int lines_open(struct lines *lines, const char *path, size_t line_max,
                             struct sti_err *err);
/* Get the next line, which is borrowed until the next call.
 * @return STI_OK; STI_E_END; STI_E_WOULD_BLOCK (no input for 100 ms, or a signal; call again);
 * STI_E_MESSAGE_TOO_LARGE; STI_E_INVALID_ARGUMENT (a refused file); STI_E_IO; STI_E_NO_MEMORY */
[[nodiscard]] int lines_next(struct lines *lines, const uint8_t **line, size_t *len,
                             struct sti_err *err);
/* Prefix an error's message with the file name and the number of the last line. Returns `code`. */
int lines_wrap_error(const struct lines *lines, int code, struct sti_err *err);
/* Close the file and free the buffer. */
void lines_close(struct lines *lines);

#endif /* STREAMIT_CLI_LINES_H */
