/* fuzz_input.c -- fuzzes the files that `streamit produce` reads. An input is
 *
 *     OPTIONS SCHEMA newline FILE
 *
 * The byte OPTIONS has the bits below. SCHEMA is Avro, or else a JSON Schema, or empty. A row of CSV
 * must become a JSON object. The shortcut for plain lines must give the cells that libcsv gives, and
 * a cell that was written must be read again.
 */
#include <sys/mman.h>
#include <unistd.h>

#include "fuzz.h"
#include "programs/cli/input.h"

enum { AS_LINES = 1, KEY_FIELD = 2, DECIMAL_COMMA = 4, NULL_VALUE = 8, COLUMNS = 16, CR = 32 };
enum { RECORD_MAX = 4096 };

static int schema_get(void *schema, const struct sti_schema_id *id, struct serde_schema **out,
                      struct sti_err *err)
{
    (void)id, (void)err;
    *out = serde_schema_ref(schema);
    return STI_OK;
}

static struct serde_schema *schema_parse(const char *text)
{
    struct serde_schema *schema = NULL;
    json_t *texts = text[0] != '\0' ? json_pack("[s]", text) : NULL;

    if (texts != NULL && serde_schema_new("AVRO", texts, &schema, &(struct sti_err){0}) != STI_OK) {
        (void)serde_schema_new("JSON", texts, &schema, &(struct sti_err){0});
    }
    json_decref(texts);
    return schema;
}

static void file_check(uint8_t bits, struct serde_schema *schema, const uint8_t *data, size_t len)
{
    char path[32];
    int fd = memfd_create("input", MFD_CLOEXEC);
    FUZZ_EXPECT(fd >= 0 && write(fd, data, len) == (ssize_t)len);
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);

    const struct input_options options = {.path = path,
                                          .form = (bits & AS_LINES) != 0 ? INPUT_LINES : INPUT_CSV,
                                          .delimiter = "\r",
                                          .delimiter_len = (bits & CR) != 0,
                                          .null_value = (bits & NULL_VALUE) != 0 ? "NA" : NULL,
                                          .key_field = (bits & KEY_FIELD) != 0 ? "a.0" : NULL,
                                          .csv.decimal_mark =
                                              (bits & DECIMAL_COMMA) != 0 ? ',' : '\0',
                                          .csv.columns = (bits & COLUMNS) != 0 ? "a.0,b" : NULL,
                                          .schema_ids[INPUT_VALUE] = schema != NULL,
                                          .get_schema = schema_get,
                                          .arg = schema};
    struct input input;
    struct sti_err err;
    struct jtree tree = {0};

    int rc = input_open(&input, &options, RECORD_MAX, &err);
    while (rc == STI_OK || rc == STI_E_WOULD_BLOCK) {
        struct sti_producer_record record;
        rc = input_next(&input, &record, &err);
        if (rc == STI_OK && options.form == INPUT_CSV) {
            const struct buffer *json = &input.csv.json;
            FUZZ_EXPECT(
                jnode_is(jtree_parse(&tree, json->data, json->len, JTREE_STRICT), JNODE_OBJECT));
        }
    }
    FUZZ_EXPECT(rc == STI_E_END || rc == STI_E_INVALID_ARGUMENT || rc == STI_E_MESSAGE_TOO_LARGE);

    jtree_fini(&tree);
    input_close(&input);
    close(fd);
}

static bool cell_equal(struct csv_cell a, struct csv_cell b)
{
    return (a.text == NULL) == (b.text == NULL) && a.len == b.len &&
           (a.len == 0 || memcmp(a.text, b.text, a.len) == 0);
}

static void cells_check(char separator, const char *text, size_t len)
{
    struct csv_row row, parsed;
    struct buffer line = {0};

    csv_row_init(&row, separator, false);
    csv_row_init(&parsed, separator, false);

    /* A last cell with a backslash takes the line to libcsv. */
    if (csv_row_add(&row, text, len, "\n") && row.is_plain && row.count < CSV_CELLS_MAX) {
        buffer_put(&line, text, len);
        buffer_put(&line, (char[]){separator, '\\'}, 2);
        FUZZ_EXPECT(csv_row_add(&parsed, (char *)line.data, line.len, "\n"));
        FUZZ_EXPECT(!parsed.is_plain && parsed.count == row.count + 1);
        for (size_t i = 0; i < row.count; i++) {
            FUZZ_EXPECT(cell_equal(row.cells[i], parsed.cells[i]));
        }
    }

    line.len = 0;
    csv_cell_put(&line, separator, '\0', text, len);
    FUZZ_EXPECT(csv_row_add(&parsed, (char *)line.data, line.len, "\n") && !parsed.is_open);
    FUZZ_EXPECT(parsed.count == 1 && cell_equal(parsed.cells[0], (struct csv_cell){text, len}));

    free(line.data);
    csv_row_fini(&parsed);
    csv_row_fini(&row);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    uint8_t bits = fuzz_byte(&data, &len);
    if (len == 0) {
        return 0;
    }

    char *text = fuzz_line(&data, &len);
    struct serde_schema *schema = schema_parse(text);

    file_check(bits, schema, data, len);
    cells_check((bits & CR) != 0 ? '\t' : ',', (const char *)data, len);

    serde_schema_unref(schema);
    free(text);
    return 0;
}
