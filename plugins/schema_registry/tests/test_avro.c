/* test_avro.c -- the format Avro: what the verdicts of test_verdicts.c do not cover. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "formats.h"

#define NAMED(name, fields)  "{'type':'record','name':'" name "','fields':[" fields "]}"
#define RECORD(fields)       NAMED("R", fields)
#define FIELD(name, type)    "{'name':'" name "','type':" type "}"
#define DEFAULT(type, value) RECORD(FIELD("a", type ",'default':" value))
#define ENUM(rest)           "{'type':'enum','name':'E','symbols':" rest "}"
#define FIXED(name, rest)    "{'type':'fixed','name':'" name "','size':" rest "}"

static const struct sr_input plain = {0}, normalize = {.normalize = true};

static void test_stored_text(void **state)
{
    static const char *const rows[][2] = {
        {" { 'type' : 'string', 'doc': 'dropped' } ", "'string'"},
        {"/* a */ ['null', // b\n {'type':'int'}]", "['null','int']"},
        {"{'scale':2,'type':'bytes','logicalType':'decimal'}",
         "{'type':'bytes','scale':2,'logicalType':'decimal'}"},
        {"{'x':1,'aliases':['n.O','m.P','.Q'],'fields':[],'doc':'d','name':'n.R','type':'error'}",
         "{'type':'error','name':'R','namespace':'n','doc':'d','fields':[],'x':1,"
         "'aliases':['O','m.P','.Q']}"},
        {RECORD("{'x':1,'aliases':['b'],'order':'IGNORE','default':1,'doc':'d','type':'int',"
                "'name':'a'},{'name':'c','type':'int','order':'ascending','aliases':[]}"),
         RECORD("{'name':'a','type':'int','doc':'d','default':1,'order':'ignore','aliases':['b'],"
                "'x':1}," FIELD("c", "'int'"))},
        {NAMED("n.R", FIELD("a", FIXED("n.F", "1")) "," FIELD("b", "{'type':'n.F'}") "," FIELD(
                          "c", FIXED("G", "1,'namespace':''")) "," FIELD("d", "'G'")),
         "{'type':'record','name':'R','namespace':'n','fields':[{'name':'a','type':{'type':'fixed',"
         "'name':'F','size':1}},{'name':'b','type':'F'},{'name':'c','type':{'type':'fixed',"
         "'name':'G','namespace':'','size':1}},{'name':'d','type':'G'}]}"},
        {DEFAULT("'bytes'", "'\\u0000\\u00ff\\n\\/\\u001f 12'"),
         DEFAULT("'bytes'", "'\\u0000\xc3\xbf\\n/\\u001F 12'")},
        {"{'type':'int','n':[0.1, 1.50, -0, 1E400, 123456789012345678901234567890]}",
         "{'type':'int','n':[0.1,1.50,-0,1E400,123456789012345678901234567890]}"},
    };

    (void)state;
    for (size_t i = 0; i < countof(rows); i++) {
        assert_stored(&sr_avro, rows[i][0], plain, rows[i][1]);
    }
    assert_stored(&sr_avro, FIXED("F", "1,'z':{'b':1,'a':2},'y':0,'aliases':['B','A']"), normalize,
                  FIXED("F", "1,'y':0,'z':{'a':2,'b':1},'aliases':['A','B']"));
}

static void test_docs_and_defaults_count_for_identity(void **state)
{
    static const char *const texts[] = {DEFAULT("{'type':'int'}", "1"), DEFAULT("'int'", "2"),
                                        DEFAULT("'int'", "1,'doc':'d'"),
                                        DEFAULT("{'type':'int','logicalType':'date'}", "1")};
    struct sr_schema *first = parse(&sr_avro, DEFAULT("'int'", "1"), plain);

    (void)state;
    for (size_t i = 0; i < countof(texts); i++) {
        struct sr_schema *other = parse(&sr_avro, texts[i], plain);
        struct sr_budget budget = SR_BUDGET_FULL;
        bool same = false;

        assert_int_equal(sr_avro.same(first, other, &budget, &same, NULL), STI_OK);
        assert_int_equal(same, i == 0);
        sr_avro.free(other);
    }
    sr_avro.free(first);
}

static void test_invalid_schemas(void **state)
{
    static const char *const rows[][2] = {
        {"", "not valid JSON"},
        {"string", "not valid JSON"},
        {"'int' 'int'", "not valid JSON"},
        {"/* a\n */ {'type':\n'int' 7}", "line 3"},
        {"'int' /*", "a comment does not end"},
        {FIXED("F", "01"), "malformed number"},
        {FIXED("F", "1.2.3"), "malformed number"},
        {"7", "a type is needed"},
        {"'int\\u0000'", "a type is needed"},
        {"{}", "needs 'type'"},
        {"{'type':['null','int']}", "needs 'type'"},
        {"{'type':'record','fields':[]}", "needs 'name'"},
        {"{'type':'record','name':'R'}", "needs 'fields'"},
        {"{'type':'array'}", "needs 'items'"},
        {"{'type':'map','items':'int'}", "needs 'values'"},
        {NAMED("a-b", ""), "the name 'a-b' is not valid"},
        {NAMED("n.1", ""), "is not valid"},
        {NAMED("int", ""), "cannot be the name"},
        {RECORD(FIELD("a.b", "'int'")), "the field name 'a.b'"},
        {RECORD("{'name':'a'}"), "field 'a': a type is needed"},
        {RECORD("7"), "needs 'name'"},
        {RECORD(FIELD("a", "'int'") "," FIELD("a", "'int'")), "field 'a': the record 'R' has two"},
        {RECORD(FIELD("a", "{'type':'array','items':'X'}")), "field 'a[]': the type 'X' is unk"},
        {RECORD(FIELD("a", RECORD(""))), "defined twice"},
        {RECORD(FIELD("a", "'int','order':'up'")), "'order' must be"},
        {RECORD(FIELD("a", "'int','aliases':'b'")), "'aliases' must be"},
        {RECORD(FIELD("a", "'int','aliases':[1]")), "'aliases' must be"},
        {"['int',['long']]", "cannot contain a union"},
        {"['int',{'type':'int','logicalType':'date'}]", "the type 'int' twice"},
        {"[{'type':'map','values':'int'},{'type':'map','values':'long'}]", "'map' twice"},
        {ENUM("['A','A']"), "the symbol 'A' twice"},
        {ENUM("['A b']"), "the symbol 'A b' is not valid"},
        {ENUM("[1]"), "needs 'symbols'"},
        {ENUM("['A'],'default':'B'"), "the default 'B' is not a symbol"},
        {FIXED("F", "-1"), "needs 'size'"},
        {FIXED("F", "'1'"), "needs 'size'"},
        {FIXED("F", "1.5"), "needs 'size'"},
    };

    (void)state;
    for (size_t i = 0; i < countof(rows); i++) {
        assert_refused(&sr_avro, rows[i][0], plain, rows[i][1]);
    }
    assert_stored(&sr_avro, NAMED("a-b", ""), (struct sr_input){.stored = true}, NAMED("a-b", ""));
}

static void test_a_namespace_may_have_any_spelling(void **state)
{
    const char *text = "{'type':'record','name':'R','namespace':'db-1.2024','fields':[{'name':'a',"
                       "'type':['null','R']}]}";

    (void)state;
    assert_stored(&sr_avro, text, plain, text);
}

static void test_defaults_are_checked_with_normalize(void **state)
{
    static const char *const valid[] = {
        DEFAULT("'int'", "-2147483648"),
        DEFAULT("'long'", "9223372036854775807"),
        DEFAULT("'double'", "1"),
        DEFAULT("'float'", "'NaN'"),
        DEFAULT("['null','string']", "'x'"),
        DEFAULT("{'type':'map','values':'boolean'}", "{'k':true}"),
        DEFAULT("['null','R']", "{'a':{}}"),
    };
    static const char *const invalid[] = {
        DEFAULT("'string'", "null"),
        DEFAULT("'string'", "1"),
        DEFAULT("'int'", "2147483648"),
        DEFAULT("'long'", "9223372036854775808"),
        DEFAULT("'long'", "1.0"),
        DEFAULT("['null','int']", "'null'"),
        DEFAULT("{'type':'array','items':'int'}", "[1,'x']"),
        DEFAULT(NAMED("S", FIELD("b", "'int'")), "{}"),
    };
    const struct sr_input stored = {.normalize = true, .stored = true};

    (void)state;
    for (size_t i = 0; i < countof(valid); i++) {
        assert_stored(&sr_avro, valid[i], normalize, valid[i]);
    }
    for (size_t i = 0; i < countof(invalid); i++) {
        assert_refused(&sr_avro, invalid[i], normalize, "field 'a': the default is not a value");
        assert_stored(&sr_avro, invalid[i], plain, invalid[i]);
        assert_stored(&sr_avro, invalid[i], stored, invalid[i]);
    }
}

static void test_resolution(void **state)
{
#define LIST(type) RECORD(FIELD("next", "['null','R']") "," FIELD("value", type))
    static const struct change changes[] = {
        {"'int'", "'double'", NULL},
        {"'long'", "'float'", NULL},
        {"'bytes'", "'string'", NULL},
        {"'boolean'", "'int'", "TYPE_MISMATCH"},
        {"'long'", "'int'", "top level: int in the new schema cannot read long, which version 1"},
        {"['int','float']", "'double'", NULL},
        {"['null','int']", "'int'", "cannot read null"},
        {"['null','int']", "['long','string']", "version 1 can write null, but the union"},
        {"[]", "'int'", NULL},
        {"'int'", "[]", "MISSING_UNION_BRANCH"},
        {"{'type':'bytes','logicalType':'decimal','precision':4,'scale':2}",
         "{'type':'bytes','logicalType':'decimal','precision':3}", NULL},
        {ENUM("['A','B']"), ENUM("['A']"), "the symbol 'B' in version 1, but not in the new"},
        {ENUM("['A','B']"), ENUM("['A'],'default':'A'"), NULL},
        {FIXED("F", "1"), FIXED("F", "2"), "has 2 bytes in the new schema, but 1 in version 1"},
        {FIXED("n.F", "1"), FIXED("m.F", "1"), NULL},
        {FIXED("n.F", "1"), FIXED("n.G", "1,'aliases':['F']"), NULL},
        {FIXED("n.F", "1"), FIXED("m.G", "1,'aliases':['F']"), "NAME_MISMATCH"},
        {FIXED("F", "1"), FIXED("m.G", "1,'aliases':['.F']"), NULL},
        {FIXED("F", "1,'aliases':['G']"), FIXED("G", "1"), "the fixed is named G in the new"},
        {RECORD(""), RECORD(FIELD("a", ENUM("['A'],'default':'A'"))), "field 'a': the new schema"},
        {RECORD(FIELD("a", "'int'") "," FIELD("b", "'int'")),
         RECORD(FIELD("a", "'int','aliases':['b']")), "match both 'a' and 'b'"},
        {RECORD(FIELD("a", "['null',{'type':'array','items':" NAMED("S", "") "}]")),
         RECORD(
             FIELD("a", "['null',{'type':'array','items':" NAMED("S", FIELD("b", "'int'")) "}]")),
         "field 'a[].b': the new schema has it without a default"},
        {LIST("'int'"), LIST("'long'"), NULL},
        {LIST("'long'"), LIST("'int'"), "field 'value'"},
    };

    (void)state;
    assert_changes(&sr_avro, changes, countof(changes));
}

/* S is first compared while x.A is assumed to read A. That fails, and y.A reads A instead. The
 * reader's S still has x.A, so the field z cannot be read. */
static void test_a_failed_assumption_is_forgotten(void **state)
{
#define INNER(type) FIELD("a", NAMED("S", FIELD("back", "['null','A']"))) "," FIELD("b", type)
    static const struct change change = {
        RECORD(FIELD("u", NAMED("A", INNER("'long'"))) "," FIELD("z", "'S'")),
        RECORD(FIELD("u", "[" NAMED("x.A", INNER("'int'")) "," NAMED("y.A", "") "]") "," FIELD(
            "z", "'x.S'")),
        "field 'z.back.b'"};

    (void)state;
    assert_changes(&sr_avro, &change, 1);
}

static void test_references(void **state)
{
    struct sr_schema *narrow = parse(&sr_avro, NAMED("n.A", FIELD("f", FIXED("F", "1"))), plain);
    struct sr_schema *wide = parse(&sr_avro, NAMED("n.A", FIELD("f", FIXED("F", "2"))), plain);
    const struct sr_reference references[] = {{"any", narrow, true}, {"n.A", wide, true}};
    const struct sr_input first = {.references = &references[0], .reference_count = 1};
    const struct sr_input second = {.references = &references[1], .reference_count = 1};

    (void)state;
    assert_stored(&sr_avro, "{'type':'n.A'}", first, "'n.A'");
    assert_stored(&sr_avro, "['n.A', 'n.F']", first, "['n.A','n.F']");
    assert_refused(&sr_avro, "'A'", first, "add a reference");
    assert_verdict(parse(&sr_avro, "'n.A'", first), parse(&sr_avro, "['null','n.A']", first), NULL);
    assert_verdict(parse(&sr_avro, "'n.A'", first), parse(&sr_avro, "'n.A'", second), "field 'f'");
    sr_avro.free(narrow);
    sr_avro.free(wide);
}

static void test_nesting_is_limited(void **state)
{
    static const char *const levels[][2] = {
        {"{'type':'array','items':", "}"},
        {"['null',{'type':'record','name':'R#','fields':[{'name':'a','type':", "}]}]"},
    };

    (void)state;
    for (size_t i = 0; i < countof(levels); i++) {
        char *deepest = nest(levels[i][0], "'int'", levels[i][1], SR_DEPTH_MAX);
        char *deeper = nest(levels[i][0], "'int'", levels[i][1], SR_DEPTH_MAX + 1);

        assert_changes(&sr_avro, &(struct change){deepest, deepest, NULL}, 1);
        assert_refused(&sr_avro, deeper, plain, "the limit is 64 levels");
        free(deepest);
        free(deeper);
    }

    /* No type is nested here, so only the check of the text protects the stack. */
    char *arrays = nest("[", "", "]", 2000), *text = repeat("{'type':'int','x':", arrays, 1, "}");
    assert_refused(&sr_avro, text, plain, "the limit is 64 levels");
    free(arrays);
    free(text);
}

static void test_large_schemas_are_compared(void **state)
{
    char *texts[] = {
        /* Written out, the last record would have 2^100 fields. */
        repeat("[" NAMED("T0", ""), "," NAMED("T@", FIELD("a", "'T#'") "," FIELD("b", "'T#'")), 100,
               "]"),
        repeat("['null'", "," NAMED("T#", ""), 5000, "]"),
        repeat("{'type':'record','name':'R','fields':[", FIELD("f#", "'int'") ",", 10000,
               FIELD("last", "'int'") "]}"),
    };

    (void)state;
    for (size_t i = 0; i < countof(texts); i++) {
        assert_verdict(parse(&sr_avro, texts[i], plain), parse(&sr_avro, texts[i], plain), NULL);
        free(texts[i]);
    }
}

static void test_hostile_schemas_exceed_a_limit(void **state)
{
    /* The field a is compared first, and leads through all records. */
    char *chain =
        repeat("{'type':'record','name':'R','fields':[{'name':'b','type':[" NAMED("T0", ""),
               "," NAMED("T@", FIELD("a", "'T#'")), 1000, "]}," FIELD("a", "'T1000'") "]}");
    /* Each branch of the one must be tried with each branch of the other. */
    char *ones = repeat("['null'", "," FIXED("n#.F", "1"), 1000, "]");
    char *twos = repeat("['null'", "," FIXED("n#.F", "2"), 1000, "," FIXED("F", "1") "]");
    char *name = repeat("'", "a", 2000, "'");

    (void)state;
    assert_too_complex(parse(&sr_avro, chain, plain), parse(&sr_avro, chain, plain), "chain");
    assert_too_complex(parse(&sr_avro, ones, plain), parse(&sr_avro, twos, plain), "too complex");
    assert_refused(&sr_avro, name, plain, "more than 1024 bytes");
    free(chain);
    free(ones);
    free(twos);
    free(name);
}

static void test_the_budget_can_end_anywhere(void **state)
{
    (void)state;
    assert_every_budget_is_safe(
        &sr_avro, "{'type':'record','name':'n.R','fields':[{'name':'a','type':['null','R',"
                  "{'type':'enum','name':'E','symbols':['A'],'aliases':['D']}],'default':{'b':{}},"
                  "'aliases':['c'],'x':[1]},{'name':'b','type':{'type':'map','values':"
                  "{'type':'fixed','name':'F','size':1}}}]}");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_stored_text),
        cmocka_unit_test(test_docs_and_defaults_count_for_identity),
        cmocka_unit_test(test_invalid_schemas),
        cmocka_unit_test(test_a_namespace_may_have_any_spelling),
        cmocka_unit_test(test_defaults_are_checked_with_normalize),
        cmocka_unit_test(test_resolution),
        cmocka_unit_test(test_a_failed_assumption_is_forgotten),
        cmocka_unit_test(test_references),
        cmocka_unit_test(test_nesting_is_limited),
        cmocka_unit_test(test_large_schemas_are_compared),
        cmocka_unit_test(test_hostile_schemas_exceed_a_limit),
        cmocka_unit_test(test_the_budget_can_end_anywhere),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
