/* test_csv_input.c -- tests the records of CSV files and of --key-field, and the files that are
 * refused as lines. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cmocka.h>

#include "input.h"

enum { RECORD_MAX = 1 << 16 };

static struct serde_schema *schema;

static int schema_get(void *arg, const struct sti_schema_id *id, struct serde_schema **out,
                      struct sti_err *err)
{
    (void)arg, (void)id, (void)err;
    *out = serde_schema_ref(schema);
    return STI_OK;
}

/* Append a record as a line [KEY=]VALUE, with its value decoded. */
static void record_put(struct buffer *out, const struct sti_producer_record *record)
{
    const struct sti_record stored = {.value = record->value,
                                      .value_len = (uint32_t)record->value_len};
    struct buffer json = {0};

    buffer_put(out, record->key, record->key_len);
    buffer_put(out, "=", record->key != NULL);
    if (schema != NULL) {
        assert_null(schema->codec->decode(schema, stored.value + 5, stored.value_len - 5, &json,
                                          &(const char *){NULL}));
        buffer_put(out, json.data, json.len);
    } else {
        buffer_put(out, stored.value, stored.value_len);
    }
    buffer_put(out, "\n", 1);
    free(json.data);
}

/* Check the records of a file, with ` for each of their quotes.
 * @param error  a part of the message that follows them; NULL: there is none */
static void expect_bytes(struct input_options options, const char *file, size_t len,
                         const char *records, const char *error)
{
    char path[32];
    int fd = memfd_create("input", MFD_CLOEXEC);
    assert_int_equal(write(fd, file, len), (ssize_t)len);
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    options.path = path;
    options.get_schema = schema_get;
    options.schema_ids[INPUT_VALUE] = schema != NULL;

    struct input input;
    struct sti_err err = {0};
    struct buffer found = {0};
    int rc = input_open(&input, &options, RECORD_MAX, &err);
    while (rc == STI_OK || rc == STI_E_WOULD_BLOCK) {
        struct sti_producer_record record;
        rc = input_next(&input, &record, &err);
        if (rc == STI_OK) {
            record_put(&found, &record);
        }
    }
    input_close(&input);
    close(fd);

    buffer_put8(&found, 0);
    for (char *quote; (quote = strchr((char *)found.data, '"')) != NULL;) {
        *quote = '`';
    }
    if (error == NULL ? rc != STI_E_END : rc == STI_E_END || strstr(err.msg, error) == NULL) {
        fail_msg("%.200s: expected \"%s\", found \"%s\"", file, error ? error : "", err.msg);
    }
    assert_string_equal(found.data, records);
    free(found.data);
}

static void expect_with(struct input_options options, const char *file, const char *records,
                        const char *error)
{
    expect_bytes(options, file, strlen(file), records, error);
}

#define CSV(...)   ((struct input_options){.form = INPUT_CSV, __VA_ARGS__})
#define LINES(...) ((struct input_options){.form = INPUT_LINES, __VA_ARGS__})

static void expect_csv(const char *file, const char *records, const char *error)
{
    expect_with(CSV(), file, records, error);
}

/* @param text  with ` for each quote */
static void schema_set(const char *type, const char *text)
{
    char *copy = strdup(text);
    for (char *quote; (quote = strchr(copy, '`')) != NULL;) {
        *quote = '"';
    }

    json_t *texts = json_pack("[{s:s}s]", "money.json", "{\"type\":\"number\"}", copy);
    if (strcmp(type, "JSON") != 0) {
        json_array_remove(texts, 0);
    }
    assert_int_equal(serde_schema_new(type, texts, &schema, NULL), STI_OK);
    json_decref(texts);
    free(copy);
}

static int schema_drop(void **state)
{
    (void)state;
    serde_schema_unref(schema);
    schema = NULL;
    return 0;
}

static void test_each_way_to_save_a_table_gives_the_same_records(void **state)
{
    static const char *const files[] = {
        "id,name\n007,Zoë\n8,\n",
        "\xef\xbb\xbfid,name\r\n007,Zoë\r\n8,",
        "id;name\n007;Zoë\n8;\n",
        "id\tname\n007\tZoë\n8\t\n",
        "id|name\n007|Zoë\n8|\n",
        "sep=:\r\nid:name\r\n007:Zoë\r\n8:\r\n",
        "\"id\",\"name\"\n\"007\",\"Zoë\"\n\"8\",\"\"\n",
        "id, name\n007, \"Zoë\"\n8, \n",
        "id ,name \n007,Zoë\n8,\n",
        "id,name,\n007,Zoë,\n8,,\n",
        "\n,\nid,name\n\n007,Zoë\n,\n  \n8,\n,\n\n",
        "id,name\n'007,Zoë\n8,\n",
    };
    const char *records = "{`id`:`007`,`name`:`Zoë`}\n{`id`:`8`,`name`:``}\n";
    (void)state;

    for (size_t i = 0; i < countof(files); i++) {
        expect_csv(files[i], records, NULL);
    }
    expect_with(CSV(.csv.columns = "id,name"), "007;Zoë\n8;\n", records, NULL);
    expect_with(CSV(.delimiter = "\r", .delimiter_len = 1), "id,name\r007,\"Zoë\"\r8,\r", records,
                NULL);
    expect_csv("id,name\n", "", NULL);
}

static void test_a_cell_keeps_its_bytes(void **state)
{
    (void)state;

    expect_csv("a,b\r\n\"x,\r\n\r\ny\n\"\"z\"\"\", 1 \r\n",
               "{`a`:`x,\\r\\n\\r\\ny\\n\\`z\\``,`b`:` 1 `}\n", NULL);
    expect_csv("a\n'=1\n''=1\n'tis\n\"\"\n", "{`a`:`=1`}\n{`a`:`'=1`}\n{`a`:`'tis`}\n{`a`:``}\n",
               NULL);
    expect_with(CSV(.csv.is_verbatim = true), "a\n'=1\n", "{`a`:`'=1`}\n", NULL);
    expect_with(CSV(.null_value = "NA"), "a,b\nNA,\n", "{`a`:null,`b`:``}\n", NULL);
    expect_with(CSV(.csv.separator = ';'), "a,b;c\n1,5;2\n", "{`a,b`:`1,5`,`c`:`2`}\n", NULL);
}

static void test_what_is_ambiguous_or_malformed_is_refused(void **state)
{
    (void)state;

    expect_csv("a,b;c\n", "", "line 1: the separator is ambiguous");
    expect_csv("Orders\nid;name\n", "", "line 2: the row has ';'");
    expect_csv("Orders,\nid,name\n", "", "line 2: column 2 has no name");
    expect_csv(",a,b\n0,1,2\n", "", "column 1 has no name in the header. Add one");
    expect_csv("1,fine\n", "", "name the columns with --columns");
    expect_csv("a,a\n", "", "two columns have the name \"a\"");
    expect_csv("a,b\n1,2\n3\n", "{`a`:`1`,`b`:`2`}\n",
               "line 3: the row has 1 cell, but the header");
    expect_csv("a,b\n1,2,3\n", "", "line 2: the row has 3 cells");
    expect_csv("a,b\na,b\n", "", "line 2: the row repeats the names");
    expect_csv("a,b\n1,\"x\n2,y\n", "", "the row from line 2 lacks a closing quote");
    expect_csv("a,b\n1,5\" disk\n", "", "line 2: the row from line 2 is not CSV");
    expect_csv("a,b\n1,2\r3,4\n", "", "is not CSV");
    expect_csv("a,b\n1,Zo\xeb\n", "", "line 2: column b: the text is not UTF-8");
    expect_bytes(CSV(), "a\0,\0b\0\n", 7, "", "line 1: the text is not UTF-8");
}

static void test_a_hostile_file_ends_at_a_limit(void **state)
{
    static char file[2 * RECORD_MAX];
    (void)state;

    memset(file, '\n', sizeof file);
    memcpy(file, "a\n\"", 3);
    expect_bytes(CSV(), file, sizeof file, "",
                 "from line 2 lacks a closing quote, or is too large");

    memset(file, ',', sizeof file);
    expect_bytes(CSV(), file, RECORD_MAX, "", "more than 16384 columns");
}

static void test_avro_gives_the_types(void **state)
{
    (void)state;

    schema_set("AVRO", "{`type`:`record`,`name`:`R`,`fields`:[{`name`:`zip`,`type`:`string`},"
                       "{`name`:`n`,`type`:`long`,`default`:9},{`name`:`ok`,`type`:`boolean`},"
                       "{`name`:`note`,`type`:[`null`,`string`]},"
                       "{`name`:`tags`,`type`:{`type`:`array`,`items`:`int`},`default`:[]}]}");
    expect_csv(
        "zip,n,ok,note,tags\n007, +007 ,TRUE,12,\"[1, 2]\"\n,,f,,\n1,9007199254740993,0,\"\",\n",
        "{`zip`:`007`,`n`:7,`ok`:true,`note`:`12`,`tags`:[1,2]}\n"
        "{`zip`:``,`n`:9,`ok`:false,`note`:null,`tags`:[]}\n"
        "{`zip`:`1`,`n`:9007199254740993,`ok`:false,`note`:``,`tags`:[]}\n",
        NULL);
    expect_csv("zip,n\n1,n/a\n", "", "line 2: column n: \"n/a\" is not a number");
    expect_csv("zip,ok,note\n1,,\n", "", "field ok: it is missing");
    expect_csv("Zip\n1\n", "", "has no field \"Zip\"");
    expect_csv("zip,ok,note,tags\n1,1,,\"[],\"\"n\"\":1\"\n", "", "field tags");
}

static void test_numbers_and_dates_are_never_guessed(void **state)
{
    (void)state;

    schema_set("AVRO", "{`type`:`record`,`name`:`R`,`fields`:[{`name`:`sum`,`type`:{`type`:`bytes`,"
                       "`logicalType`:`decimal`,`precision`:9,`scale`:3}},"
                       "{`name`:`day`,`type`:{`type`:`int`,`logicalType`:`date`},`default`:0}]}");
    expect_csv("sum,day\n-.5,2026-12-18\n", "{`sum`:`-0.500`,`day`:`2026-12-18`}\n", NULL);
    expect_csv("sum,day\n1,46000\n", "", "field day: \"46000\" does not fit");
    expect_csv("sum;day\n12,5;\n", "", "use --decimal-mark ,");
    expect_csv("sum;day\n1.234;\n", "", "1.234 is ambiguous");
    expect_with(CSV(.csv.decimal_mark = '.'), "sum;day\n1.234;\n",
                "{`sum`:`1.234`,`day`:`1970-01-01`}\n", NULL);
    expect_with(CSV(.csv.decimal_mark = ','), "sum;day\n12,5;\n1.234;\n",
                "{`sum`:`12.500`,`day`:`1970-01-01`}\n", "\"1.234\" is not a number");
}

static void test_json_schema_gives_the_types(void **state)
{
    (void)state;

    schema_set("JSON",
               "{`$ref`:`#/$defs/row`,`$defs`:{`n`:{`type`:[`integer`,`null`]},"
               "`row`:{`allOf`:[{`properties`:{`a`:{`$ref`:`#/$defs/n`},"
               "`b`:{`anyOf`:[{`type`:`string`},{`type`:`number`}]},`c`:{`enum`:[1,2]}}}]}}}");
    expect_csv("a,b,c,d\n1,1.50,2,3\n,007,,\n", "{`a`:1,`b`:1.50,`c`:2,`d`:`3`}\n{`b`:`007`}\n",
               NULL);
}

static void test_columns_follow_the_properties(void **state)
{
    (void)state;

    schema_set("JSON", "{`required`:[`a`,`b`],`patternProperties`:{`^n_`:{`type`:`integer`}},"
                       "`properties`:{`a`:{`type`:`string`},`b`:{`type`:[`string`,`null`]},"
                       "`total`:{`$ref`:`money.json`},`zip`:{`type`:`string`,`pattern`:`^1`},"
                       "`customer`:{`type`:`object`},`customer.id`:{`type`:`integer`}}}");
    expect_csv("a,b,total,zip,n_1,customer.id\n,,12.5,,3,4\n",
               "{`a`:``,`b`:null,`total`:12.5,`n_1`:3,`customer.id`:4}\n", NULL);
    expect_csv("a,b,zip\n,,\"\"\n", "", "it must match");
    expect_csv("a,b,Total\n", "", "differs only by case from the schema's \"total\"");
    expect_csv("a,b,customer.city\n", "", "is a part of the schema's \"customer\"");
    expect_csv("a,b,n_1\n,,1.2E+15\n", "", "has an exponent");
}

static void test_numbers_that_a_spreadsheet_has_changed_are_refused(void **state)
{
    (void)state;

    schema_set("AVRO", "{`type`:`record`,`name`:`R`,`fields`:[{`name`:`id`,`type`:`long`},"
                       "{`name`:`at`,`type`:[`null`,{`type`:`long`,"
                       "`logicalType`:`timestamp-millis`}]},{`name`:`x`,`type`:`double`}]}");
    expect_csv("id,at,x\n1,1797552000000,1E+2\n",
               "{`id`:1,`at`:`2026-12-18T00:00:00.000Z`,`x`:100}\n", NULL);
    expect_csv("id,at,x\n1,46374,0\n", "", "column at: 46374 would be a time near 1970");
    expect_csv("id,at,x\n1,20261218,0\n", "", "near 1970");
    expect_csv("id,at,x\n1,1797552000,0\n", "", "near 1970");
    expect_csv("id,at,x\n1,1.79755E+12,0\n", "", "has an exponent");
    expect_csv("id,at,x\n1.23457E+15,,0\n", "", "column id: 1.23457E+15 has an exponent");
}

static void test_one_value_has_one_key(void **state)
{
    (void)state;

    expect_with(LINES(.key_field = "a"), "{\"a\":7e2}\n{\"a\":-0.0}\n{\"a\":-5e-2}\n",
                "700={`a`:7e2}\n0={`a`:-0.0}\n-0.05={`a`:-5e-2}\n", NULL);

    schema_set("AVRO", "{`type`:`record`,`name`:`R`,`fields`:[{`name`:`id`,`type`:`long`}]}");
    expect_with(CSV(.key_field = "id"), "id\n007\n7.0\n +7\n",
                "7={`id`:7}\n7={`id`:7}\n7={`id`:7}\n", NULL);
}

static void test_a_cycle_of_references_ends(void **state)
{
    struct serde_field field = {.name = "a", .accepts = ACCEPTS_NULL};
    (void)state;

    schema_set("JSON", "{`anyOf`:[{`$ref`:`#`},{`$ref`:`#`},{`$ref`:`#`}]}");
    schema->codec->fields(schema, &field, 1);
    assert_int_equal(field.accepts, 0);
}

static void test_the_key_is_a_field(void **state)
{
    (void)state;

    expect_with(CSV(.key_field = "b"), "a,b\n1,007\n2,\n", "007={`a`:`1`,`b`:`007`}\n",
                "line 3: --key-field: the cell has no value");
    expect_with(CSV(.key_field = "B"), "a,b\n", "", "there is no column \"B\"");

    expect_with(LINES(.key_field = "c.1"),
                "{\"c\":[0,\"\\u00e9\"]}\n\n{\"c.1\":1.50}\n{\"c\":{\"1\":[ 2 ]}}\n{\"c\":[0]}\n",
                "é={`c`:[0,`\\u00e9`]}\n1.5={`c.1`:1.50}\n[2]={`c`:{`1`:[ 2 ]}}\n",
                "line 5: --key-field: \"c.1\" is missing");
    expect_with(LINES(.key_field = "a"), "{\"a\":null}", "", "\"a\" is null");
    expect_with(LINES(.key_field = "a"), "a,b\n", "", "needs JSON, or --format csv");
}

static void test_other_files_are_refused_before_their_first_line(void **state)
{
    static const char *const files[][2] = {
        {"\x1f\x8b\x08x\ny\n", "line 1: this is a gzip file: use `gzip -dc FILE |"},
        {"BZh91AY&SY\r\r", "bzip2 -dc"},
        {"\x28\xb5\x2f\xfd\n", "zstd -dc"},
        {"PK\3\4", "unzip -p"},
        {"Obj\1\4\n", "an Avro container: use `avro cat"},
        {"\xef\xbb\xbf[\r\n  {\"a\":1}\r\n]", "JSON array of several lines: use `jq -c '.[]'"},
        {"\n[{\"a\":1},\n{\"a\":2}]", "line 2: this is a JSON array"},
        {"[ {\n", "JSON array"},
        {"[{\"a\":1}\n,{\"a\":2}]", "JSON array"},
        {"{\n  \"a\": 1\n}\n", "JSON object of several lines"},
        {"id,text\r\n1,\"a,b\"\r\n\r\n2,\"late,\nand broken\"\r\n", "line 4: this CSV row has"},
        {"a\tb\tc\n1\t2\t\n\"x\ny\"\t2\t3\n", "use --format csv"},
        {"sep=;\nid;a;note\n1;2;\"x\ny\"\n", "use --format csv"},
        {"id, note\n1, \"x\ny\"\n", "use --format csv"},
        {"note\nfine\n\"x, \"\"\n\ny\"\n", "use --format csv"},
        {"\"first\nname\";id\nx;1\n", "use --format csv"},
        {"id,\"name, first\nand last\"\n", "use --format csv"},
        {"id,a,b\n1,2\n2,\"x\ny\",3\n", "use --format csv"},
        {"id,note\n1,5\" pipe\n2,6\" pipe\n3,\"x\ny\"\n", "use --format csv"},
    };
    (void)state;

    for (size_t i = 0; i < countof(files); i++) {
        expect_with(LINES(), files[i][0], "", files[i][1]);
    }
    expect_with(CSV(), files[0][0], "", "gzip");
    expect_with(LINES(.delimiter = "\n", .delimiter_len = 1), "Obj\1\n[\n", "Obj\1\n[\n", NULL);
    expect_with((struct input_options){.form = INPUT_WHOLE}, "[\n]", "[\n]\n", NULL);
}

static void test_texts_that_only_look_alike_are_lines(void **state)
{
    static const char *const files[] = {
        "[2026-12-18] started {\n",
        "[1,2]\n[\n",
        "{\"a\":[1,2]}\n{\n",
        "a,b\n1,\"x\"\n",
        "Well, he said\n\"Hello\n",
        "a,b\nno table\n1,\"x\n",
        "a,b\n1,5\" disk\n",
        "\"Hello\nyou\"\n",
        "\"Hello\nyou\", he said\n",
        "#!/bin/python\n\"\"\"Text\n\"\"\"\n",
        "Title\n\"Hello\nyou\" he said\n",
        "Title\nOne, two\nand so, on\n\"Hello\nyou\"\n",
        "10:00 start\n\"GET /\n10:01 disk 5\"\n",
        "It rains, he said.\nShe said, \"Go\nhome\"\n",
        "{\"a\":[1,2]}\n{\"a\":\"1,\"}\n",
    };
    (void)state;

    for (size_t i = 0; i < countof(files); i++) {
        char records[64] = "";
        for (size_t k = 0; files[i][k] != '\0'; k++) {
            records[k] = files[i][k] == '"' ? '`' : files[i][k];
        }
        expect_with(LINES(), files[i], records, NULL);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_each_way_to_save_a_table_gives_the_same_records),
        cmocka_unit_test(test_a_cell_keeps_its_bytes),
        cmocka_unit_test(test_what_is_ambiguous_or_malformed_is_refused),
        cmocka_unit_test(test_a_hostile_file_ends_at_a_limit),
        cmocka_unit_test_teardown(test_avro_gives_the_types, schema_drop),
        cmocka_unit_test_teardown(test_numbers_and_dates_are_never_guessed, schema_drop),
        cmocka_unit_test_teardown(test_json_schema_gives_the_types, schema_drop),
        cmocka_unit_test_teardown(test_columns_follow_the_properties, schema_drop),
        cmocka_unit_test_teardown(test_numbers_that_a_spreadsheet_has_changed_are_refused,
                                  schema_drop),
        cmocka_unit_test_teardown(test_one_value_has_one_key, schema_drop),
        cmocka_unit_test_teardown(test_a_cycle_of_references_ends, schema_drop),
        cmocka_unit_test(test_the_key_is_a_field),
        cmocka_unit_test(test_other_files_are_refused_before_their_first_line),
        cmocka_unit_test(test_texts_that_only_look_alike_are_lines),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
