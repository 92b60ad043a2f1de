/* test_json_schema.c -- the format JSON Schema: what the verdicts of test_verdicts.c do not cover.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "formats.h"

#define STRING  "{'type':'string'}"
#define INTEGER "{'type':'integer'}"
#define NUMBER  "{'type':'number'}"
#define CLOSED  "'additionalProperties':false"
#define MODERN  "'$schema':'https://json-schema.org/draft/2020-12/schema'"

static const struct sr_format *const format = &sr_json_schema;
static const struct sr_input plain = {0}, stored = {.stored = true};

/* The second schema accepts more than the first. */
struct widening {
    const char *narrow, *wide;
    const char *message; /* for the change from wide to narrow; NULL: they accept the same */
};

static void assert_widenings(const struct widening *rows, size_t count)
{
    for (const struct widening *row = rows; row < rows + count; row++) {
        const struct change changes[] = {{row->narrow, row->wide, NULL},
                                         {row->wide, row->narrow, row->message}};
        assert_changes(format, changes, countof(changes));
    }
}

static void test_stored_text(void **state)
{
    const char *text = "{ 'type': 'number', 'maximum': 18446744073709551616,\n'default': 0.10 }";

    (void)state;
    assert_stored(format, " true ", plain, "true");
    assert_stored(format, text, plain,
                  "{'type':'number','maximum':18446744073709551616,'default':0.10}");
    assert_stored(format, text, (struct sr_input){.normalize = true},
                  "{'default':0.10,'maximum':18446744073709551616,'type':'number'}");
}

static void test_invalid_schemas(void **state)
{
    static const char *const rows[][2] = {
        {"{'type':'record'}", "'type' must be null, boolean"},
        {"{'type':['string',1]}", "'type' must be"},
        {"{'properties':[]}", "'properties' must be an object"},
        {"{'properties':{'a':'string'}}", "field 'a': a schema must be"},
        {"{'properties':{'a':{'required':true}}}", "field 'a': 'required' must be an array"},
        {"{'required':[1]}", "'required' must be"},
        {"{'items':{'minimum':'1'}}", "field '[]': 'minimum' must be a number"},
        {"{'maxLength':1.5}", "'maxLength' must be an integer"},
        {"{'multipleOf':0}", "greater than 0"},
        {"{'pattern':1}", "'pattern' must be a string"},
        {"{'enum':'a'}", "'enum' must be an array"},
        {"{'oneOf':{}}", "'oneOf' must be an array"},
        {"{'$ref':'#/definitions/a'}", "the $ref '#/definitions/a' leads to no schema"},
        {"{'$ref':'http://127.0.0.1/a.json'}", "fetches no URL"},
        {"{'$ref':'#'}", "leads only to further $refs"},
    };

    (void)state;
    for (size_t i = 0; i < countof(rows); i++) {
        assert_refused(format, rows[i][0], plain, rows[i][1]);
        assert_verdict(parse(format, rows[i][0], stored), parse(format, rows[i][0], stored), NULL);
    }
    assert_refused(format, "'string'", stored, "a schema must be");
    assert_refused(format, "{} // a", stored, "not valid JSON");
}

static void test_numbers_and_strings(void **state)
{
    static const struct widening rows[] = {
        {"false", STRING, "allows string, but the new schema allows no value"},
        {"{'not':{}}", STRING, "'not'"},
        {STRING, "{}", "version 1 allows any type"},
        {"true", "{'title':'t','x-custom':1,'format':'date'}", NULL},
        {"{'maximum':18446744073709551616}", "{'maximum':18446744073709551617}", "stricter"},
        {"{'minimum':-0.1}", "{'minimum':-0.10000000000000000001}", "'minimum': -0.1 in the new"},
        {"{'minimum':0.05}", "{'minimum':5e-2}", NULL},
        {"{'exclusiveMinimum':1}", "{'minimum':1}", "(exclusive)"},
        {"{'maximum':1,'exclusiveMaximum':true}", "{'exclusiveMaximum':1,'maximum':2}", NULL},
        {"{'minimum':2,'exclusiveMinimum':1}", "{'exclusiveMinimum':1}", "'minimum': 2"},
        {"{'multipleOf':0.3}", "{'multipleOf':0.1}", "'multipleOf': 0.3"},
        {"{'multipleOf':1e30}", "{'multipleOf':1024}", "multipleOf"},
        {"{'minLength':0}", "{}", NULL},
        {"{'maxLength':9}", "{'maxLength':10}", "maxLength"},
        {"{'pattern':'^a'}", "{}", "'pattern' ^a"},
        {"{'type':'string','minimum':1}", STRING, NULL},
        {"{'enum':[1.0,{'a':1,'b':2}]}", "{'enum':[{'b':2,'a':1},1]}", NULL},
        {"{'const':'1'}", "{'enum':['1',1]}", "allows the value 1, but the 'const'"},
        {"{'type':'string','enum':['a']}", STRING, "the 'enum' of the new schema refuses"},
        {"{'enum':['a']}", "{'type':'string','enum':['a','b']}", "the value 'b'"},
        {"{'type':'string','enum':['a']}", "{'type':['string','null'],'enum':['a',null]}", "null"},
    };

    (void)state;
    assert_widenings(rows, countof(rows));
}

static void test_arrays(void **state)
{
    static const struct widening rows[] = {
        {"{'uniqueItems':true}", "{'uniqueItems':false}", "allows duplicates"},
        {"{'minItems':2}", "{'minItems':1}", "minItems"},
        {"{'items':[" STRING "," INTEGER "]}", "{'items':[" STRING "]}", "field '[1]'"},
        {"{'items':[" STRING "],'additionalItems':false}",
         "{'items':[" STRING "," INTEGER "],'additionalItems':false}", "field '[1]'"},
        {"{'items':[" INTEGER "],'additionalItems':" INTEGER "}", "{'items':" NUMBER "}", "[0]"},
        {"{'prefixItems':[" STRING "],'items':false}",
         "{'items':[" STRING "],'additionalItems':false}", NULL},
        {"{'prefixItems':[true],'unevaluatedItems':false}", "{'prefixItems':[true]}", "field '[]'"},
    };

    (void)state;
    assert_widenings(rows, countof(rows));
}

static void test_objects(void **state)
{
    static const struct widening rows[] = {
        {"{'properties':{'a':" STRING "}}", "{}", "field 'a': the new schema restricts"},
        {"{'properties':{'a':true}}", "{}", NULL},
        {"{" CLOSED "}", "{'properties':{'a':" STRING "}," CLOSED "}", "the new schema forbids it"},
        {"{'unevaluatedProperties':false}", "{" CLOSED "}", NULL},
        {"{'maxProperties':1}", "{}", "maxProperties"},
        {"{'required':['a']}", "{}", "field 'a': the new schema requires"},
        {"{'patternProperties':{'^\\\\d+$':" INTEGER "}," CLOSED "}",
         "{'properties':{'12':" NUMBER "},'patternProperties':{'^\\\\d+$':" NUMBER "}," CLOSED "}",
         "version 1 allows number"},
        {"{'properties':{'s_a':" STRING "},'patternProperties':{'^s_':" STRING "}}",
         "{'patternProperties':{'^s_':" STRING "}}", NULL},
        {"{'properties':{'a':" STRING "},'patternProperties':{'^s_':" STRING "}}",
         "{'patternProperties':{'^s_':" STRING "}}", "field 'a'"},
        {"{'properties':{'s_a':" STRING "}," CLOSED "}",
         "{'patternProperties':{'^s_':" STRING "}," CLOSED "}", "field '^s_'"},
        {"{'patternProperties':{'^s_':" STRING "}}", "{}", "field '^s_'"},
        {"{'dependencies':{'a':['b','c']}}", "{'dependentRequired':{'a':['b']}}", "demands more"},
        {"{'dependencies':{'a':['b']},'dependentRequired':{'a':['c']}}", "{}", "demands more"},
        {"{'dependencies':{'a':{'required':['b']}}}", "{'dependentSchemas':{'a':{}}}", "field 'a'"},
    };
    static const struct change changes[] = {
        {"{'properties':{'a':" STRING "}}",
         "{'properties':{'a':{'$ref':'#/$defs/a'}},'required':['a'],'$defs':{'a':{'default':''}}}",
         NULL},
        {"{'properties':{'a':" STRING "}," CLOSED "}",
         "{'properties':{'a':" STRING "},'patternProperties':{'a':" INTEGER "}," CLOSED "}",
         "field 'a'"},
        {"{'patternProperties':{'^a':" STRING "}," CLOSED "}",
         "{'patternProperties':{'^a':" STRING ",'^b':" INTEGER "}," CLOSED "}", NULL},
        {"{'patternProperties':{'^a':" STRING "}," CLOSED "}",
         "{'patternProperties':{'^a':" STRING ",'^b?':" INTEGER "}," CLOSED "}",
         "field '^b?': this pattern"},
        /* The pattern is not valid, so it may or may not match. */
        {"{'patternProperties':{'(':" INTEGER "}," CLOSED "}",
         "{'properties':{'a':" STRING "},'patternProperties':{'(':" INTEGER "}}", "field 'a'"},
    };

    (void)state;
    assert_widenings(rows, countof(rows));
    assert_changes(format, changes, countof(changes));
}

static void test_combinations(void **state)
{
    static const struct widening rows[] = {
        {"{'anyOf':[" STRING "," INTEGER "]}", "{'type':['integer','string']}", NULL},
        {"{'oneOf':[" STRING "," INTEGER "]}", "{'type':['integer','string']}", "use 'anyOf'"},
        {"{'allOf':[" STRING "]}", "{'anyOf':[" STRING "]}", NULL},
        {"{'allOf':[" STRING ",{'maxLength':1}]}", "{'allOf':[" STRING "]}", "maxLength"},
        {"{'allOf':[" STRING ",{'maxLength':1}]}", "{'type':['null','string']}", "allows null"},
        {"{'not':" NUMBER "}", "{'not':" INTEGER "}", "the 'not' of the new schema refuses"},
        {"{'type':'object','oneOf':[{'required':['a']}]}",
         "{'type':'object','oneOf':[{'required':['b']},{'required':['a']}]}", "field 'a'"},
        /* The first branch must leave the first match to the second. */
        {"{'anyOf':[" INTEGER ",{'type':'number','minimum':0}]}",
         "{'anyOf':[" NUMBER "," INTEGER "]}", "top level"},
    };
    static const struct change changes[] = {
        {"{'type':['null','string']}", "{'anyOf':[{'type':['null','string']}," INTEGER "]}",
         "allows string, but the 'anyOf' of the new schema has no branch of its own"},
        {"{'type':'string','enum':['a']}", "{'oneOf':[{'type':'string','enum':['a']}," INTEGER "]}",
         "cannot become a branch"},
    };

    (void)state;
    assert_widenings(rows, countof(rows));
    assert_changes(format, changes, countof(changes));
}

static void test_other_keywords_must_stay(void **state)
{
#define CONDITION(type) "{'if':{'$ref':'#/$defs/a'},'then':false,'$defs':{'a':" type "}}"
#define EXTENDED(properties)                                                                       \
    "{'allOf':[{'properties':{" properties "}}],'unevaluatedProperties':false}"
    static const struct change changes[] = {
        {"{}", CONDITION(INTEGER), "'if', or what it depends on, differs"},
        {CONDITION(INTEGER), CONDITION(NUMBER), "'if'"},
        {CONDITION(INTEGER), CONDITION("{'type':'integer','title':'t'}"), NULL},
        {CONDITION(INTEGER), "{}", NULL},
        {"{'contains':" STRING "}", "{'contains':" STRING ",'minContains':2}", "'contains'"},
        {"{'propertyNames':{'maxLength':2}}", "{'propertyNames':{'maxLength':1}}", "propertyNames"},
        {EXTENDED("'a':" STRING), EXTENDED(""), "'unevaluatedProperties'"},
        {"{}", "{'$ref':'http://json-schema.org/draft-07/schema#'}", "'$ref'"},
    };

    (void)state;
    assert_changes(format, changes, countof(changes));
}

static void test_refs_inside_a_schema(void **state)
{
#define TREE(type) "{'properties':{'children':{'items':{'$ref':'#'}},'value':" type "}}"
    static const struct widening rows[] = {
        {TREE(INTEGER), TREE(NUMBER), "field 'value'"},
        {STRING, "{'$ref':'#/definitions/a~1b%20c','definitions':{'a/b c':" STRING "}}", NULL},
        {STRING,
         "{'$schema':'http://json-schema.org/draft-04/schema#','$ref':'a.json',"
         "'definitions':{'a':{'id':'a.json','type':'string'}}}",
         NULL},
        {STRING, "{'$ref':'#/x/1','x':[1,{'$ref':'#/y'}],'y':" STRING "}", NULL},
        {STRING, "{'$ref':'#s','$defs':{'a':{'$anchor':'s','type':'string'}}}", NULL},
        {STRING, "{'$ref':'#s','definitions':{'a':{'$id':'#s','type':'string'}}}", NULL},
        {STRING,
         "{'$id':'http://h/a/b.json','$ref':'../c.json#/$defs/s','$defs':{'c':{'$id':'/c.json',"
         "'$defs':{'s':{'$ref':'#/$defs/t'},'t':" STRING "}}}}",
         NULL},
        {STRING, "{'$ref':'#/$defs/a','maxLength':1,'$defs':{'a':" STRING "}}", NULL},
        {"{" MODERN ",'$ref':'#/$defs/a','maxLength':1,'$defs':{'a':" STRING "}}", STRING,
         "maxLength"},
    };

    (void)state;
    assert_widenings(rows, countof(rows));
}

static void test_references(void **state)
{
    static const char *const texts[] = {
        "{'properties':{'a':{'$ref':'dir/middle.json#/$defs/m'}}}",
        "{'$id':'https://example.com/root.json','properties':{'a':{'$ref':'./dir/middle.json'}}}",
    };
    struct sr_schema *leaves[] = {parse(format, NUMBER, plain), parse(format, INTEGER, plain)};
    struct sr_reference references[2][2];
    struct sr_input inputs[2];

    (void)state;
    for (size_t i = 0; i < 2; i++) {
        references[i][0] = (struct sr_reference){"leaf.json", leaves[i], false};
        inputs[i] = (struct sr_input){.references = references[i], .reference_count = 1};
        references[i][1] = (struct sr_reference){
            "dir/middle.json",
            parse(format, "{'$ref':'#/$defs/m','$defs':{'m':{'$ref':'leaf.json'}}}", inputs[i]),
            true};
        inputs[i].reference_count = 2;
    }

    for (size_t i = 0; i < countof(texts); i++) {
        assert_stored(format, texts[i], inputs[0], texts[i]);
        assert_refused(format, texts[i], plain, "add a reference");
        assert_verdict(parse(format, texts[i], inputs[1]), parse(format, texts[i], inputs[0]),
                       NULL);
        assert_verdict(parse(format, texts[i], inputs[0]), parse(format, texts[i], inputs[1]),
                       "field 'a': version 1 allows number, but the new schema allows integer");
    }

    for (size_t i = 0; i < 2; i++) {
        format->free((struct sr_schema *)references[i][1].schema);
        format->free(leaves[i]);
    }
}

static void test_nesting_is_limited(void **state)
{
    char *deepest = nest("{'properties':{'a':", STRING, "}}", SR_DEPTH_MAX);
    char *deeper = nest("{'not':", STRING, "}", SR_DEPTH_MAX + 1);

    (void)state;
    assert_changes(format, &(struct change){deepest, deepest, NULL}, 1);
    assert_refused(format, deeper, plain, "the limit is 64 levels");
    free(deepest);
    free(deeper);
}

#define DEFINITIONS(part, count)                                                                   \
    repeat("{'$ref':'#/$defs/0','$defs':{", "'#':" part ",", count, "'" #count "':" STRING "}}")
#define NEXT "{'$ref':'%/$defs/@'}"

static void test_large_schemas_are_compared(void **state)
{
    char *texts[] = {
        /* Written out, this would have 2^100 properties. */
        DEFINITIONS("{'properties':{'a':" NEXT ",'b':" NEXT "}}", 100),
        repeat("{'oneOf':[", "{'properties':{'kind':{'const':#}}},", 3000, "false]}"),
        repeat("{'properties':{", "'p#':" STRING ",", 10000, "'last':true}}"),
    };

    (void)state;
    for (size_t i = 0; i < countof(texts); i++) {
        assert_verdict(parse(format, texts[i], plain), parse(format, texts[i], plain), NULL);
        free(texts[i]);
    }
}

static void test_hostile_schemas_exceed_a_limit(void **state)
{
    char *chain = DEFINITIONS("{'items':" NEXT "}", 1000);
    char *name = repeat("{'properties':{'", "a", 60, "!':" STRING "}}");
    const char *backtracking = "{'patternProperties':{'^(a|aa)+$':true}}";

    (void)state;
    assert_too_complex(parse(format, chain, plain), parse(format, chain, plain), "chain");
    assert_too_complex(parse(format, backtracking, plain), parse(format, name, plain), "steps");
    free(chain);
    free(name);
}

static void test_the_budget_can_end_anywhere(void **state)
{
    (void)state;
    assert_every_budget_is_safe(
        format, "{" MODERN ",'$id':'a','type':['object','null'],'required':['a'],'minimum':1,"
                "'properties':{'a':{'$ref':'#b'},'b':{'$anchor':'b','enum':[1,'x']}},"
                "'patternProperties':{'c':{'oneOf':[true,{'$ref':'#/not'}]}},'not':{'const':1},"
                "'dependencies':{'a':['b'],'b':{}},'contains':{},'unevaluatedItems':false}");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_stored_text),
        cmocka_unit_test(test_invalid_schemas),
        cmocka_unit_test(test_numbers_and_strings),
        cmocka_unit_test(test_arrays),
        cmocka_unit_test(test_objects),
        cmocka_unit_test(test_combinations),
        cmocka_unit_test(test_other_keywords_must_stay),
        cmocka_unit_test(test_refs_inside_a_schema),
        cmocka_unit_test(test_references),
        cmocka_unit_test(test_nesting_is_limited),
        cmocka_unit_test(test_large_schemas_are_compared),
        cmocka_unit_test(test_hostile_schemas_exceed_a_limit),
        cmocka_unit_test(test_the_budget_can_end_anywhere),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
