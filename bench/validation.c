/* validation.c -- the CPU time of validating JSON lines, divided by that of parsing them. records.py
 * runs it:
 *
 *     validation SCHEMA_FILE LINES_FILE
 *
 * The first lines are parsed with and without validation in turns, and the fastest round of each
 * counts. So other load on the machine cancels out.
 */
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "lib/serde/json_schema/json_schema.h"
#include "streamit/minmax.h"

enum { TEXT_BYTES_MAX = 1 << 20, ROUNDS = 40 };

static size_t file_read(const char *path, char text[TEXT_BYTES_MAX])
{
    FILE *file = fopen(path, "r");
    if (file == NULL) {
        perror(path);
        exit(EXIT_FAILURE);
    }

    size_t len = fread(text, 1, TEXT_BYTES_MAX, file);
    (void)fclose(file);
    return len;
}

static double cpu_s(void)
{
    struct timespec now;

    (void)clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

/* @param schema  NULL: only parse   @return the CPU time */
static double lines_run(const struct json_schema *schema, const char *at, const char *end)
{
    struct jtree tree = {0};
    struct sti_err err;
    double start_s = cpu_s();

    for (const char *newline; (newline = memchr(at, '\n', (size_t)(end - at))) != NULL;
         at = newline + 1) {
        const struct jnode *value = jtree_parse(&tree, at, (size_t)(newline - at), JTREE_STRICT);
        if (value == NULL ||
            (schema != NULL && json_schema_validate(schema, value, &err) != STI_OK)) {
            (void)fprintf(stderr, "a line is refused: %s\n", value == NULL ? tree.error : err.msg);
            exit(EXIT_FAILURE);
        }
    }
    jtree_fini(&tree);
    return cpu_s() - start_s;
}

int main(int argc, char **argv)
{
    static char text[TEXT_BYTES_MAX];
    if (argc != 3) {
        (void)fputs("usage: validation SCHEMA_FILE LINES_FILE\n", stderr);
        return 2;
    }

    json_t *string = json_stringn(text, file_read(argv[1], text));
    struct json_schema *schema = json_schema_new(string, NULL, &(size_t){0});
    const char *end = text + file_read(argv[2], text);
    double parsing_s = 1e9, both_s = 1e9;

    for (int round = 0; round < ROUNDS; round++) {
        double without_s = lines_run(NULL, text, end), with_s = lines_run(schema, text, end);
        parsing_s = MIN(parsing_s, without_s);
        both_s = MIN(both_s, with_s);
    }

    json_schema_free(schema);
    json_decref(string);
    return printf("%.3f\n", both_s / parsing_s - 1) < 0;
}
