/* test_protobuf.c -- the format Protobuf, with its real child program. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <errno.h>
#include <signal.h>
#include <sys/resource.h>
#include <sys/wait.h>

#include "../protobuf/protobuf.h"
#include "formats.h"
#include "streamit/base64.h"

#define P2 "syntax = 'proto2';"
#define P3 "syntax = 'proto3';"

static const struct sr_format *const pb = &sr_protobuf;
static const struct sr_input plain = {0}, normal = {.normalize = true};

/* Parse the descriptor that the registry would serve for a text. */
static struct sr_schema *parse_as_descriptor(const char *text, struct sr_input input)
{
    struct sr_schema *first = parse(pb, text, input), *second = parse(pb, first->serialized, input);

    assert_null(first->descriptor);
    assert_string_equal(second->descriptor, first->serialized);
    pb->free(first);
    return second;
}

/* Frees both. */
static bool are_same(struct sr_schema *a, struct sr_schema *b)
{
    struct sr_budget budget = SR_BUDGET_FULL;
    bool same = false;

    assert_int_equal(pb->same(a, b, &budget, &same, NULL), STI_OK);
    pb->free(a);
    pb->free(b);
    return same;
}

static bool texts_are_same(const char *a, const char *b, struct sr_input input)
{
    return are_same(parse(pb, a, input), parse(pb, b, input));
}

/* @return a text for free() */
static char *base64_of(const void *bytes, size_t len)
{
    char *text = calloc(len / 3 * 4 + 8, 1);
    assert_non_null(text);
    (void)sti_base64_encode(text, bytes, len, true);
    return text;
}

static struct sr_schema *parse_bytes(const char *bytes, size_t len)
{
    char *text = base64_of(bytes, len);
    struct sr_schema *schema = parse(pb, text, plain);
    free(text);
    return schema;
}

/* ---- forms ---------------------------------------------------------------------------------- */

static void test_the_text_has_the_layout_of_confluent(void **state)
{
    (void)state;
    assert_stored(pb,
                  P3 "enum E{A=0;} /* gone */ option java_package='x'; package io.confluent.t;"
                     "import 'confluent/meta.proto'; service S{rpc R(M)returns(stream M);}"
                     "message M{option(confluent.message_meta)={doc:'d' params:[{key:'k'}]};"
                     "reserved 9 to max; optional M m=1[deprecated=true]; map<string,E>e=2;"
                     "oneof o{bool b=3[json_name='B',deprecated=true];} message N{}}",
                  plain,
                  "syntax = 'proto3';\npackage io.confluent.t;\n\n"
                  "import 'confluent/meta.proto';\n\n"
                  "option java_package = 'x';\n\n"
                  "message M {\n  reserved 9 to max;\n\n"
                  "  option (confluent.message_meta) = {\n    doc: 'd',\n"
                  "    params: {\n      key: 'k'\n    }\n  };\n\n"
                  "  optional M m = 1 [deprecated = true];\n  map<string, E> e = 2;\n\n"
                  "  oneof o {\n"
                  "    bool b = 3 [\n      deprecated = true,\n      json_name = 'B'\n    ];\n"
                  "  }\n\n"
                  "  message N {}\n}\n"
                  "enum E {\n  A = 0;\n}\n\n"
                  "service S {\n  rpc R (M) returns (stream M);\n}\n");
}

#define ENTRY      "message AEntry { option map_entry = true; bool key = 1; N value = 2; }"
#define WITH_MAP   P3 "message M { map<bool, N> a = 1; message N {} }"
#define WITH_ENTRY P3 "message M { repeated AEntry a = 1;" ENTRY "message N {} }"

static void test_a_map_of_a_descriptor_keeps_the_indexes_of_messages(void **state)
{
    (void)state;
    struct sr_schema *last =
        parse_as_descriptor(P3 "message M { message N {} map<bool, N> a = 1; }", plain);
    assert_has(last->text, "  message N {}\n\n  map<bool, .M.N> a = 1;\n");
    pb->free(last);

    struct sr_schema *first = parse_as_descriptor(WITH_ENTRY, plain);
    assert_has(first->text, "  repeated .M.AEntry a = 1;\n\n"
                            "  message AEntry {\n    option map_entry = true;\n");
    assert_true(texts_are_same(first->text, WITH_ENTRY, plain));
    pb->free(first);
}

static void test_two_forms_are_one_schema_only_if_their_indexes_agree(void **state)
{
    (void)state;
    assert_false(texts_are_same(WITH_MAP, WITH_ENTRY, plain));
    assert_false(are_same(parse(pb, WITH_MAP, plain), parse_as_descriptor(WITH_ENTRY, plain)));
    assert_true(are_same(parse(pb, WITH_MAP, plain), parse_as_descriptor(WITH_MAP, plain)));
    assert_true(texts_are_same(
        WITH_MAP, P3 "message M { repeated AEntry a = 1; message N {}" ENTRY "}", plain));

    /* A Java client that asks for the normal form counts as its text does. */
    assert_true(texts_are_same(WITH_MAP, WITH_ENTRY, normal));
}

static void test_a_stored_descriptor_gives_the_same_strings(void **state)
{
    (void)state;
    struct sr_schema *first = parse_as_descriptor(P3 "message M { M b = 2; M a = 1; }", normal);
    struct sr_schema *second =
        parse(pb, "", (struct sr_input){.descriptor = first->descriptor, .stored = true});

    assert_string_equal(second->text, first->text);
    assert_string_equal(second->descriptor, first->descriptor);
    assert_true(are_same(first, second));
}

static void test_invalid_schemas_are_refused_with_their_place(void **state)
{
    static const char *const cases[][2] = {
        {P3 "\nmessage M { int32 a = 1 }", "line 2, column 25: Expected ';'"},
        {P3 "\n\nmessage M { N a = 1; }", "line 3: M.a: 'N' is not defined"},
        {P3 "message M { bool a = 1; bool b = 1; }", "M.b: Field number 1 has already been used"},
        {P3 "option java_package = 5;", "java_package"},
        {P3 "message M { google.type.Date d = 1; }", "'google.type.Date' is not defined"},
        {P3 "import 'google/type/date.proto'; message M { google.type.Dat d = 1; }", "Dat'"},
        {P3 "import 'a.proto'; message M { A a = 1; }", "the import 'a.proto' has no reference"},
        {P3 "import 'a.proto';", "the import 'a.proto' has no reference"},
        {P3 "import 'google/protobuf/timestmp.proto';", "timestmp.proto' has no reference"},
        {P3 "import 'confluent/x.proto'; message M { Unknown a = 1; }", "'Unknown' is not defined"},
        {P3 "import 'google/type/color.proto'; import 'google/type/x.proto';", "has no reference"},
        {P3 "import 'child.proto';", "the import 'child.proto' has no reference"},
        {"// new\nedition = '2023'; message M {}", "editions are not supported"},
        {"YghlZGl0aW9ucw==", "editions are not supported"},
        {"nonsense", "neither .proto text nor a FileDescriptorProto"},
        {"{'type': 'string'}", "line 1, column 1"},
        {" // nothing; \n", "the schema is empty"},
    };

    (void)state;
    for (size_t i = 0; i < countof(cases); i++) {
        assert_refused(pb, cases[i][0], plain, cases[i][1]);
    }
    pb->free(parse(pb, P3 "import 'a.proto';", (struct sr_input){.stored = true}));
}

/* ---- identity ------------------------------------------------------------------------------- */

#define DECIMAL(scale)                                                                             \
    P3 "package io.confluent.x; import 'confluent/meta.proto'; import 'google/type/money.proto';"  \
       "message M { google.type.Money m = 1"                                                       \
       "  [(confluent.field_meta) = { params: [{ key: 'scale', value: '" scale "' }] }]; }"

static void test_identity_ignores_the_spelling_but_not_options(void **state)
{
    (void)state;
    assert_true(texts_are_same("package p; message M { optional M a_b = 1; } // x",
                               P2 "package p;message M{optional .p.M a_b=1[json_name='aB'];}",
                               plain));
    assert_true(texts_are_same(P3 "message M { oneof o { M a = 1; } M b = 2; }",
                               P3 "message M { M b = 2; oneof o { M a = 1; } }", plain));
    assert_false(
        texts_are_same(P3 "message M {} message N {}", P3 "message N {} message M {}", normal));

    const char *sorted = P3 "message M { M a = 1; M b = 2; }";
    const char *unsorted = P3 "message M { M b = 2; M a = 1; }";
    assert_false(texts_are_same(sorted, unsorted, plain));
    assert_true(texts_are_same(sorted, unsorted, normal));

    assert_false(texts_are_same(DECIMAL("2"), DECIMAL("3"), plain));
    assert_true(are_same(parse(pb, DECIMAL("2"), plain), parse_as_descriptor(DECIMAL("2"), plain)));
    assert_false(
        are_same(parse(pb, DECIMAL("2"), plain), parse_as_descriptor(DECIMAL("3"), plain)));
}

static void test_an_undefined_option_counts_only_within_one_form(void **state)
{
    const char *one = P3 "import 'rules.proto'; message M { option (min) = 1; }";
    const char *two = P3 "import 'rules.proto'; message M { option (min) = 2; }";

    /* The files a and b, with the message M and its option 5000. */
    static const char a_1[] = "\012\001a\042\011\012\001M\072\004\300\270\002\001\142\006proto3";
    static const char b_1[] = "\012\001b\042\011\012\001M\072\004\300\270\002\001\142\006proto3";
    static const char a_2[] = "\012\001a\042\011\012\001M\072\004\300\270\002\002\142\006proto3";
    const size_t len = sizeof a_1 - 1;

    (void)state;
    assert_stored(pb, one, normal,
                  "syntax = 'proto3';\n\nimport 'rules.proto';\n\n"
                  "message M {\n  option (min) = 1;\n}\n");
    assert_false(texts_are_same(one, two, plain));
    assert_stored(pb, "option (x) = { a: [1 2] };", plain, "option (x) = { a : [ 1 2 ] };\n");
    assert_true(are_same(parse_bytes(a_1, len), parse_bytes(b_1, len)));
    assert_false(are_same(parse_bytes(a_1, len), parse_bytes(a_2, len)));
    assert_true(are_same(parse_bytes(a_1, len), parse(pb, two, plain)));
}

/* ---- compatibility -------------------------------------------------------------------------- */

static void test_a_message_names_the_field_and_the_rule(void **state)
{
    static const struct change changes[] = {
        {"package a;", "package b;", "The package is 'b' in the new schema, but 'a' in version 1"},
        {"message M { message N {} }", "message M {}", "Message M.N is defined in version 1"},
        {"message M {} message N {} enum E { A = 0; }", "message N {} message M {}", NULL},
        {P3 "message M { int32 a = 1; }", P3 "message M { string b = 1; }",
         "Field M.b (number 1) has the type string in the new schema, but int32 in version 1"},
        {P3 "message M { string a = 1; }", P3 "message M { bytes a = 1; }", NULL},
        {P3 "message M { M a = 1; } message N {}", P3 "message M { N a = 1; } message N {}",
         "has the type N in the new schema, but M"},
        {P3 "message M { map<bool, M> a = 1; }", P3 "message M { map<string, M> a = 1; }",
         "map<string, M> in the new schema, but map<bool, M>"},
        {P3 "message M { map<bool, M> a = 1; }", P3 "message M { map<int32, M> b = 1; }", NULL},
        {"message M { optional group A = 1 {} }", "message M { optional A a = 1; message A {} }",
         "but group M.A"},
        {"message M { optional bool a = 1; }", "message M { repeated bool a = 1; }",
         "M.a (number 1) is repeated in the new schema, but optional in version 1"},
        {"message M {}", "message M { required M a = 1; }", "is required in the new schema"},
        {"message M { required M a = 1; }", "message M {}", "is required in version 1"},
        {P3 "message M { oneof o { M a = 1; M b = 2; } }", P3 "message M { oneof o { M a = 1; } }",
         "Field M.b (number 2) is in the oneof o in version 1"},
        {P3 "message M { M a = 1; M b = 2; }", P3 "message M { oneof o { M a = 1; M b = 2; } }",
         "Fields M.a and b share the oneof o in the new schema"},
        {P3 "message M { M a = 1; }", P3 "message M { oneof o { M a = 1; M b = 2; } }", NULL},
        {P3 "import 'google/type/month.proto'; message M { google.type.Month a = 1; }",
         P3 "message M { int32 a = 1; }", NULL},
    };

    (void)state;
    assert_changes(pb, changes, countof(changes));
}

/* A schema that reaches the file `inner` through another reference. */
static struct sr_schema *parse_with_inner(const char *inner)
{
    struct sr_reference references[] = {{.name = "inner.proto"}, {.name = "default"}};
    struct sr_input input = {.references = references};

    struct sr_schema *first = parse_as_descriptor(inner, input);
    references[input.reference_count++].schema = first;
    struct sr_schema *second = parse(pb, P3 "import 'inner.proto'; message B { A a = 1; }", input);
    references[input.reference_count++].schema = second;
    struct sr_schema *root = parse(pb, P3 "import 'default'; message M { B b = 1; }", input);

    pb->free(first);
    pb->free(second);
    return root;
}

static void test_imported_messages_are_compared_if_they_are_used(void **state)
{
    const char *old = P3 "message A { int32 x = 1; A next = 2; } message Unused {}";

    (void)state;
    assert_verdict(parse_with_inner(old), parse_with_inner(P3 "message A { int64 x = 1; }"), NULL);
    assert_verdict(parse_with_inner(old), parse_with_inner(P3 "message A { float x = 1; }"),
                   "Field A.x (number 1)");
}

static void test_a_well_known_import_may_have_a_reference_or_be_stored(void **state)
{
    struct sr_schema *newer = parse(pb, P3 "package google.protobuf; message Newer {}", plain);
    struct sr_reference reference = {.name = "google/protobuf/any.proto", .schema = newer};

    (void)state;
    assert_verdict(
        parse(pb,
              P3 "import 'google/protobuf/any.proto'; message M { google.protobuf.Newer a = 1; }",
              (struct sr_input){.references = &reference, .reference_count = 1}),
        parse_as_descriptor(
            P3 "import 'google/protobuf/newer.proto'; message M { .google.protobuf.Newer a = 1; }",
            (struct sr_input){.stored = true}),
        NULL);
    pb->free(newer);
}

/* ---- limits --------------------------------------------------------------------------------- */

static void assert_no_child_is_left(void)
{
    assert_int_equal(waitpid(-1, NULL, WNOHANG), -1);
    assert_int_equal(errno, ECHILD);
    pb->free(parse(pb, "message M {}", plain));
}

/* Frees `text`. */
static void assert_costs_one_request(char *text, int expected, const char *message)
{
    struct sr_schema *schema = NULL;
    struct sti_err err = {0};

    assert_in_range(strlen(text), 1, SR_TEXT_BYTES_MAX);
    int rc = try_parse(pb, text, plain, &schema, &err);
    free(text);

    /* On a busy machine, the limit on wall time comes before that on CPU time. */
    if (expected == STI_E_RESOURCE_EXHAUSTED && rc == STI_E_UNAVAILABLE) {
        assert_has(err.msg, "timed out");
    } else {
        assert_has(err.msg, message);
        assert_int_equal(rc, expected);
    }
    assert_null(schema);
    assert_no_child_is_left();
}

/* A length-delimited field inside itself, `count` times. The lengths are varints of three bytes. */
static uint8_t *nested_fields(uint8_t tag, size_t count)
{
    uint8_t *bytes = calloc(count, 4);
    assert_non_null(bytes);

    for (size_t i = 0; i < count; i++) {
        size_t len = 4 * (count - 1 - i);
        uint8_t header[] = {tag, (uint8_t)(len | 128), (uint8_t)(len >> 7 | 128),
                            (uint8_t)(len >> 14)};
        memcpy(bytes + 4 * i, header, sizeof header);
    }
    return bytes;
}

static void test_deep_nesting_is_refused_before_it_is_parsed(void **state)
{
    enum { LEVELS = 100000, MESSAGE_TYPE = 4 << 3 | 2, NESTED_TYPE = 3 << 3 | 2 };
    const char *too_deep = "64 levels of nesting";
    const char *option =
        "import 'google/protobuf/descriptor.proto'; message O { optional O o = 1; }"
        "extend google.protobuf.FileOptions { optional O o = 5000; } option (o) = {";

    (void)state;
    char *braces = nest("o{", "", "}", LEVELS), *angles = nest("o<", "", ">", LEVELS);
    assert_costs_one_request(repeat(option, braces, 1, "};"), STI_E_INVALID_ARGUMENT, too_deep);
    assert_costs_one_request(repeat(option, angles, 1, "};"), STI_E_INVALID_ARGUMENT, too_deep);
    assert_costs_one_request(nest("message A{", "", "}", 20000), STI_E_INVALID_ARGUMENT, too_deep);
    free(braces);
    free(angles);

    uint8_t *bytes = nested_fields(NESTED_TYPE, LEVELS);
    bytes[0] = MESSAGE_TYPE;
    assert_costs_one_request(base64_of(bytes, (size_t)4 * LEVELS), STI_E_INVALID_ARGUMENT,
                             too_deep);

    /* The same bytes from a child that was taken over. */
    struct sr_budget budget = SR_BUDGET_FULL;
    struct sr_schema *schema = NULL;
    assert_int_equal(sr_pb_reply_read(bytes, (size_t)4 * LEVELS, &budget, &schema, NULL),
                     STI_E_UNAVAILABLE);
    free(bytes);
}

static void test_the_child_has_limits_on_memory_and_time(void **state)
{
    (void)state;

    /* Each field has a full name, which includes that of its message. */
    char *start = repeat("message ", "N", 100000, "{");
    assert_costs_one_request(repeat(start, "optional bool f# = @;", 10000, "}"),
                             STI_E_RESOURCE_EXHAUSTED, "too much memory");
    free(start);

    /* The registry could not read its own text again. */
    char *fields = repeat("", "bool f#=@;", 40000, ""), *deep = nest("message A{", fields, "}", 30);
    assert_costs_one_request(repeat(P3, deep, 1, ""), STI_E_INVALID_ARGUMENT, "with indentation");
    free(fields);
    free(deep);

    /* libprotobuf compares each range with each other one. */
    assert_costs_one_request(repeat("message M { reserved ", "@,", 100000, "999999; }"),
                             STI_E_RESOURCE_EXHAUSTED, "CPU time");
}

static void test_a_large_schema_fits_into_the_limits(void **state)
{
    char *text =
        repeat(P3, "message M# { string name = 1; map<string, M#> others = 2; }\n", 2000, "");

    (void)state;
    assert_verdict(parse(pb, text, plain), parse(pb, text, plain), NULL);
    free(text);
}

static void test_a_node_without_free_files_reports_its_own_fault(void **state)
{
    struct rlimit before, none;
    struct sr_schema *schema = NULL;
    struct sti_err err = {0};

    (void)state;
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &before), 0);
    none = (struct rlimit){.rlim_max = before.rlim_max};
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &none), 0);
    int rc = try_parse(pb, "message M {}", plain, &schema, &err);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &before), 0);

    assert_int_equal(rc, STI_E_UNAVAILABLE);
    assert_has(err.msg, "cannot start the Protobuf parser");
    assert_no_child_is_left();
}

static void test_a_small_budget_fails_cleanly(void **state)
{
    (void)state;
    assert_every_budget_is_safe(pb, "message M { oneof o { M a = 1; } }");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_text_has_the_layout_of_confluent),
        cmocka_unit_test(test_a_map_of_a_descriptor_keeps_the_indexes_of_messages),
        cmocka_unit_test(test_two_forms_are_one_schema_only_if_their_indexes_agree),
        cmocka_unit_test(test_a_stored_descriptor_gives_the_same_strings),
        cmocka_unit_test(test_invalid_schemas_are_refused_with_their_place),
        cmocka_unit_test(test_identity_ignores_the_spelling_but_not_options),
        cmocka_unit_test(test_an_undefined_option_counts_only_within_one_form),
        cmocka_unit_test(test_a_message_names_the_field_and_the_rule),
        cmocka_unit_test(test_imported_messages_are_compared_if_they_are_used),
        cmocka_unit_test(test_a_well_known_import_may_have_a_reference_or_be_stored),
        cmocka_unit_test(test_deep_nesting_is_refused_before_it_is_parsed),
        cmocka_unit_test(test_the_child_has_limits_on_memory_and_time),
        cmocka_unit_test(test_a_large_schema_fits_into_the_limits),
        cmocka_unit_test(test_a_node_without_free_files_reports_its_own_fault),
        cmocka_unit_test(test_a_small_budget_fails_cleanly),
    };

    /* Like a node, this process blocks signals that the child needs. */
    sigset_t blocked;
    sigemptyset(&blocked);
    sigaddset(&blocked, SIGXCPU);
    sigaddset(&blocked, SIGALRM);
    sigprocmask(SIG_BLOCK, &blocked, NULL);

    return cmocka_run_group_tests(tests, NULL, NULL);
}
