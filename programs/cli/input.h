/* input.h -- reads records from a file or standard input, in the formats of `produce`.
 *
 *     INPUT_LINES  a line is a value, or KEY SEPARATOR VALUE
 *     INPUT_JSON   a line is an object as `consume --format json` writes it
 *     INPUT_CSV    a row is a value, as a JSON object; see csv_input.h
 *     INPUT_WHOLE  the whole file is one record, in the form of a line
 *
 * Parsing is strict. A missing separator, an unknown member or a value of the wrong type is an
 * error that names the line. Only lines that hold no record are skipped: a blank line where an empty
 * value is impossible, and the summary of `consume --json`. Without a delimiter, the files of
 * not_lines.h are refused.
 *
 * A key or value never goes as text to a topic that has a schema for it. It is encoded, or it has a
 * schema id already and fits that schema, or it is refused.
 */
#ifndef STREAMIT_CLI_INPUT_H
#define STREAMIT_CLI_INPUT_H

#include "csv_input.h"
#include "lib/serde/serde.h"
#include "lines.h"
#include "not_lines.h"
#include "streamit/client.h"

enum input_form { INPUT_LINES, INPUT_JSON, INPUT_CSV, INPUT_WHOLE };

enum input_part { INPUT_KEY = SUBJECT_KEY, INPUT_VALUE = SUBJECT_VALUE, INPUT_PARTS };

struct input_options {
    const char *path; /* "-": standard input */
    enum input_form form;
    const char *delimiter; /* after each line; delimiter_len 0: a newline, as in a text */
    size_t delimiter_len;
    const char *separator; /* between key and value; separator_len 0: there are no keys */
    size_t separator_len;
    const char *null_value;            /* a value or cell with this text is null; NULL: off */
    bool keep_partitions;              /* use the "partition" of JSON records */
    struct sti_record_header *headers; /* added to each record, after its own headers */
    size_t header_count;
    const char *key;       /* of every line of text; NULL: none */
    const char *key_field; /* the column, or the field of a line's JSON, that is the key; or NULL */
    struct csv_options csv;

    /* A part with a schema id is JSON, and is encoded with it. A JSON line may have its own ids. */
    uint32_t schema_ids[INPUT_PARTS]; /* 0: none */
    /* Like registry_module.find. It is needed if there are ids, and gets `arg`. */
    int (*get_schema)(void *arg, const struct sti_schema_id *id, struct serde_schema **out,
                      struct sti_err *err);
    /* Optional. Get the id of the topic's schema for a part, or 0 if it has none. It is called once,
     * for the first key or value that has no id, and an error ends the input. */
    int (*find_schema)(void *arg, enum input_part part, uint32_t *id, struct sti_err *err);
    /* Optional. It may refuse the input after find_schema has found nothing. It is not called for
     * the copy of a mixed topic, in which earlier lines have had their own ids. */
    int (*check_raw)(void *arg, enum input_part part, struct sti_err *err);
    void *arg;
};

struct input {
    const struct input_options *options; /* borrowed */
    struct lines lines;
    struct not_lines not_lines;
    struct csv_input csv;
    struct buffer key; /* from key_field */
    size_t record_max;
    struct jtree tree; /* the last record points into this, `headers` and `bytes` */
    struct sti_record_header *headers;
    size_t header_count;
    uint8_t *bytes; /* decoded from Base64 */
    size_t bytes_len;
    struct buffer encoded[INPUT_PARTS], id_headers[INPUT_PARTS];
    struct serde_schema *schemas[INPUT_PARTS]; /* the last that was used, and its id */
    struct sti_schema_id used_ids[INPUT_PARTS];
    bool has_asked[INPUT_PARTS];  /* find_schema */
    bool had_own_id[INPUT_PARTS]; /* in an earlier JSON line */
    uint32_t found_ids[INPUT_PARTS];
    bool is_plain;        /* no part of a line of text has a schema */
    uint64_t empty_lines; /* the last lines of text that were empty */
};

/* Open the input. Call input_close even after an error.
 * @param record_max  limit of a record's key and value together, in bytes
 * @return as lines_open */
[[nodiscard]] int input_open(struct input *input, const struct input_options *options,
                             size_t record_max, struct sti_err *err);
/* Get the next record, which is borrowed until the next call. Its partition is STI_PARTITION_ANY
 * unless keep_partitions is set.
 * @return as lines_next; STI_E_WOULD_BLOCK also for a line without a record;
 * STI_E_INVALID_ARGUMENT (malformed); the errors of find_schema and get_schema */
[[nodiscard]] int input_next(struct input *input, struct sti_producer_record *record,
                             struct sti_err *err);
/* Close the input and free its memory. */
void input_close(struct input *input);

#endif /* STREAMIT_CLI_INPUT_H */
