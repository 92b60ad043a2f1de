/* fuzz.h -- helpers shared by the fuzzers. Each fuzzer defines LLVMFuzzerTestOneInput. It is linked
 * either with libFuzzer or with replay.c, which runs the saved corpus as an ordinary test.
 *
 * A failed FUZZ_EXPECT aborts the process, so that libFuzzer saves the input.
 *
 * An input can encode a folder as a sequence of files. Each file has one byte that selects its
 * name, a two-byte big-endian length, and its contents. A truncated or unknown entry ends the
 * sequence.
 */
#ifndef STREAMIT_FUZZ_H
#define STREAMIT_FUZZ_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/plugin.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len);

#define FUZZ_EXPECT(condition)                                                                     \
    do {                                                                                           \
        if (!(condition)) {                                                                        \
            fprintf(stderr, "%s:%d: expected %s\n", __FILE__, __LINE__, #condition);               \
            abort();                                                                               \
        }                                                                                          \
    } while (0)

/* Consume one byte of the input. @return the byte, or 0 at the end of the input */
static inline uint8_t fuzz_byte(const uint8_t **data, size_t *len)
{
    if (*len == 0) {
        return 0;
    }
    --*len;
    return *(*data)++;
}

/* Consume a line of the input. @return its text, which the caller frees */
static inline char *fuzz_line(const uint8_t **data, size_t *len)
{
    const uint8_t *end = memchr(*data, '\n', *len);
    size_t line_len = end != NULL ? (size_t)(end - *data) : *len;

    char *line = strndup((const char *)*data, line_len);
    FUZZ_EXPECT(line != NULL);
    *data += line_len + (end != NULL);
    *len -= line_len + (end != NULL);
    return line;
}

/* ---- folder.c */

struct fuzz_file {
    const char *name;
    uint8_t *bytes; /* a separate allocation, so that the sanitizer detects any overrun */
    size_t len;
};

enum { FUZZ_FILES_MAX = 16 };

/* Consume files from the input. `names` is the NULL-terminated list of possible names.
 * @return the number of files */
size_t fuzz_files(const uint8_t **data, size_t *len, const char *const *names,
                  struct fuzz_file files[FUZZ_FILES_MAX]);
void fuzz_files_free(struct fuzz_file *files, size_t count);
/* Replace the folder at `path` by one that contains these files. */
void fuzz_folder(const char *path, const struct fuzz_file *files, size_t count);
void fuzz_folder_remove(const char *path);
/* A temporary folder, on a memory file system if there is one. It is removed at exit. */
const char *fuzz_root(void);

/* ---- world.c */

#define FUZZ_BOOT_ID "11111111-1111-1111-1111-111111111111"

/* Reset the simulated host, and return it for the instance with this name. The previous instance
 * must have been destroyed.
 * @param turns  controls fuzz_turn. With 0, it runs all posted tasks. Any other value seeds a
 * random choice: it runs some tasks, and sometimes advances the clock to the next timer. */
const struct sti_host *fuzz_world(const char *instance, uint8_t turns);
/* Run posted tasks between two calls of the plugin, as selected by `turns` of fuzz_world. */
void fuzz_turn(void);
/* Run all posted tasks. */
void fuzz_settle(void);

/* ---- plugin.c */

/* Fill a plugin's configuration, which must be an array of int64_t, with its defaults. */
void fuzz_defaults(const struct sti_plugin *plugin, int64_t *conf, size_t count);

#endif /* STREAMIT_FUZZ_H */
