/* test_json_schema.c -- validates JSON. In these texts, an apostrophe stands for a quote. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

#include "lib/serde/json_out.h"
#include "lib/serde/json_schema/json_schema.h"

#define COUNT_OF(array) (countof(array))
#define DRAFT_4         "'$schema':'http://json-schema.org/draft-04/schema#',"
#define DRAFT_2019      "'$schema':'https://json-schema.org/draft/2019-09/schema',"
#define DRAFT_2020      "'$schema':'https://json-schema.org/draft/2020-12/schema',"

struct example {
    const char *schema;
    const char *good; /* or NULL */
    const char *bad, *reason;
};

static json_t *quoted(const char *text)
{
    char *copy = strdup(text);

    for (char *at = copy; (at = strchr(at, '\'')) != NULL;) {
        *at = '"';
    }
    json_t *string = json_string(copy);
    free(copy);
    return string;
}

/* @param reason  a part of the error; NULL: the value fits */
static void assert_verdict(const char *schema_text, const char *value_text, const char *reason)
{
    json_t *text = quoted(schema_text), *value = quoted(value_text);
    json_t *references =
        json_pack("{s:o,s:o}", "money.json", quoted("{'$ref':'parts/sign.json#plus'}"),
                  "parts/sign.json", quoted("{'$defs':{'a':{'$anchor':'plus','minimum':0}}}"));
    struct json_schema *schema = json_schema_new(text, references, &(size_t){0});
    struct jtree tree = {0};
    struct sti_err err = {0};

    const struct jnode *root =
        jtree_parse(&tree, json_string_value(value), json_string_length(value), JTREE_STRICT);
    assert_non_null(root);
    int rc = json_schema_validate(schema, root, &err);

    jtree_fini(&tree);
    json_schema_free(schema);
    json_decref(references);
    json_decref(value);
    json_decref(text);
    if (reason == NULL ? rc != STI_OK : rc == STI_OK || strstr(err.msg, reason) == NULL) {
        fail_msg("%.200s with %.100s: \"%s\"", schema_text, value_text, err.msg);
    }
}

static void assert_examples(const struct example *examples, size_t count)
{
    for (const struct example *one = examples; one < examples + count; one++) {
        if (one->good != NULL) {
            assert_verdict(one->schema, one->good, NULL);
        }
        assert_verdict(one->schema, one->bad, one->reason);
    }
}

static void test_scalars_are_checked_exactly(void **state)
{
    static const struct example examples[] = {
        {"{'type':'integer'}", "2.0", "2.5", "2.5 does not fit the type integer"},
        {"{" DRAFT_4 "'type':'integer'}", "2", "2.0", "type integer"},
        {"{'type':['string','null']}", "null", "false", "type string or null"},
        {"{'enum':[{'a':1,'b':2},0]}", "{'b':2.0,'a':1}", "{'a':1}", "must be one of {"},
        {"{'const':0}", "-0.0", "false", "it must be 0"},
        {"{'maximum':9007199254740992}", "9007199254740992", "9007199254740993", "at most"},
        {"{'minimum':1,'exclusiveMinimum':true}", "1.01", "1", "more than 1"},
        {"{'exclusiveMaximum':0}", "-1e-400", "0", "less than 0"},
        {"{'multipleOf':0.01}", "19.99", "19.995", "a multiple of 0.01"},
        {"{'multipleOf':7}", "7e300", "1e300", "a multiple of 7"},
        {"{'maxLength':1}", "'😀'", "'ab'", "at most 1 character"},
        {"{'minLength':2}", "'ab'", "'😀'", "at least 2 characters"},
        {"{'pattern':'^\\\\d+$'}", "'12'", "'12\\n'", "must match"},
        {"{'pattern':'^\\\\p{Letter}\\\\s[\\\\w-.]$'}", "'é\\u00a0-'", "'1 a'", "must match"},
        {"{'pattern':'^[A-Z]{2}-[a-c_-]{1,2}x?$'}", "'AB-a-'", "'AB-abc'", "must match"},
        {"{'pattern':'^\\\\d*1\\\\.'}", "'21.5'", "'21x'", "must match"},
        {"{'minimum':0}", "-0", "-0.1", "at least 0"},
        {"{'exclusiveMinimum':0}", "0.1", "0", "more than 0"},
        {"{'pattern':'^.$'}", "'😀'", "'\\u2028'", "must match"},
        {"{'pattern':'\\\\ud83d\\\\ude00'}", "'a😀'", "'a'", "must match"},
    };
    (void)state;
    assert_examples(examples, COUNT_OF(examples));
}

static void test_formats_count_up_to_draft_7(void **state)
{
    static const char *const rows[][3] = {
        {"date", "'2028-02-29'", "'2027-02-29'"},
        {"time", "'00:59:60+01:00'", "'10:59:60Z'"},
        {"date-time", "'2027-01-09T10:00:00.25Z'", "'2027-01-09T10:00:00'"},
        {"duration", "'P1DT2H'", "'P2H'"},
        {"uuid", "'0c6f1b5e-7a52-4d0e-9b1c-3f2a8e4d7c10'", "'0c6f1b5e7a524d0e9b1c3f2a8e4d7c10'"},
        {"ipv4", "'192.0.2.1'", "'192.0.2.256'"},
        {"ipv6", "'2001:db8::1'", "'2001:db8::1\\u0000'"},
        {"email", "'anna.k@shop.example'", "'anna..k@shop.example'"},
        {"hostname", "'a-b.example'", "'a-.example'"},
        {"uri", "'https://shop.example:8443/a%20b?c#d'", "'/a'"},
        {"uri-reference", "'../a'", "'a b'"},
        {"iri", "'https://shop.example/tür'", "'tür'"},
        {"uri-template", "'/orders/{id}{?a,b}'", "'/orders/{id'"},
        {"json-pointer", "'/a~1b'", "'/a~b'"},
        {"relative-json-pointer", "'1/a'", "'01/a'"},
        {"regex", "'[a-z]+'", "'[a-z'"}};
    char schema[128];

    (void)state;
    for (size_t i = 0; i < COUNT_OF(rows); i++) {
        (void)snprintf(schema, sizeof schema, "{'format':'%s'}", rows[i][0]);
        assert_verdict(schema, rows[i][1], NULL);
        assert_verdict(schema, rows[i][2], "must have the format");
    }
    assert_verdict("{" DRAFT_2020 "'format':'date'}", "'soon'", NULL);
    assert_verdict("{'format':'order-number'}", "'soon'", NULL);
}

static void test_an_error_names_the_field(void **state)
{
    static const struct example examples[] = {
        {"{'required':['a','id','a']}", "{'id':1,'a':1}", "{'a':1}", "the field id is missing"},
        {"{'properties':{'l':{'items':{'properties':{'n':{'minimum':1}}}}}}", "{'l':[{}]}",
         "{'x':[1],'l':[{'n':1},{'n':0}]}", "field l.1.n: it must be at least 1"},
        {"{'patternProperties':{'^x':{}},'required':['x'],'additionalProperties':false}",
         "{'x':1,'x1':1}", "{'x':1,'totl':1}", "field totl: the schema does not allow it"},
        {"{'propertyNames':{'maxLength':1}}", "{'a':'long'}", "{'ab':1}", "field ab: its name"},
        {"{'maxProperties':1}", "{'a':1}", "{'a':1,'b':1}", "at most 1 field"},
        {"{'dependencies':{'a':['b']}}", "{'b':1}", "{'a':1}", "the field b is missing"},
        {"{'dependentSchemas':{'a':{'minProperties':2}}}", "{'b':1}", "{'a':1}", "2 fields"},
        {"{'items':[{}],'additionalItems':false}", "[1]", "[1,2]", "field 1: the schema"},
        {"{'prefixItems':[{}],'items':{'type':'string'}}", "[1,'a']", "[1,2]", "field 1: 2 does"},
        {"{'uniqueItems':true}", "[[1,2],[2,1],1,'1']", "[{'a':1,'b':2},0,{'b':2,'a':1e0}]",
         "must differ"},
        {"{'contains':{'const':1},'maxContains':1}", "[1,2]", "[1,1]", "1 to 1 of its items"},
        {"{'anyOf':[{'type':'null'},{'required':['a']}]}", "null", "{}", "the field a is missing"},
        {"{'anyOf':[{'type':'null'},{'type':'array'}]}", "[]", "1", "type array or null"},
        {"{'oneOf':[{'minimum':2},{'maximum':5}]}", "1", "3", "several alternatives"},
        {"{'oneOf':[{'const':1},{'const':2}]}", "2", "3", "none of the alternatives"},
        {"{'if':{'minimum':2},'then':{'maximum':3},'else':{'not':{'const':0}}}", "3", "0", "not"},
    };
    (void)state;
    assert_examples(examples, COUNT_OF(examples));
}

static void test_references_and_unevaluated_parts(void **state)
{
    static const struct example examples[] = {
        {"{'properties':{'next':{'$ref':'#'},'n':{'$ref':'#/x/a~1b'}},'x':{'a/b':false}}", "{}",
         "{'next':{'n':1}}", "field next.n"},
        {"{'$id':'https://shop.example/o','items':{'$ref':'money.json'}}", "[0]", "[-1]", "least"},
        {"{'$id':'a/b?x','not':{'$ref':'?y'},'$defs':{'y':{'$id':'b?y','const':1}}}", "2", "1",
         "not"},
        {"{'$ref':'money.json','maximum':1}", "2", "-1", "at least 0"},
        {"{" DRAFT_2019 "'$ref':'money.json','maximum':1}", "1", "2", "at most 1"},
        {"{'anyOf':[{'properties':{'a':{'const':1}}},{}],'unevaluatedProperties':false}", "{'a':1}",
         "{'a':2}", "field a"},
        {"{'properties':{'a':{}},'allOf':[{'unevaluatedProperties':false}]}", "{}", "{'a':1}",
         "field a"},
        {"{" DRAFT_2020 "'contains':{'const':1},'unevaluatedItems':false}", "[1]", "[1,2]",
         "field 1"},
        {"{" DRAFT_2020 "'$ref':'list','$defs':{'mine':{'$dynamicAnchor':'t','type':'string'},"
         "'list':{'$id':'list','items':{'$dynamicRef':'#t'},'$defs':{'t':{'$dynamicAnchor':'t'}}}}"
         "}",
         "['a']", "[1]", "type string"},
        {"{" DRAFT_2019 "'$recursiveAnchor':true,'maxItems':1,'$ref':'tree','$defs':{'tree':"
         "{'$id':'tree','$recursiveAnchor':true,'items':{'$recursiveRef':'#'}}}}",
         "[[1]]", "[[1,2]]", "field 0: it may have at most 1 item"},
    };
    (void)state;
    assert_examples(examples, COUNT_OF(examples));
}

/* Not even `not` turns a keyword that cannot be checked into a success. */
static void test_what_cannot_be_checked_is_refused(void **state)
{
    static const struct example examples[] = {
        {"{'items':{'not':{'$ref':'elsewhere'}}}", "[]", "[1]", "\"elsewhere\" leads to no schema"},
        {"{'not':{'type':'string','pattern':'('}}", "1", "'a'", "the pattern ( is invalid"},
        {"{'minimum':'1'}", "'a'", "5", "\"minimum\" has an invalid value"},
        {"{'type':'text'}", NULL, "'a'", "\"type\" has an invalid value"},
        {"{'items':5}", "[]", "[1]", "a schema must be an object"},
        {"{'multipleOf':1.2345678901234567891}", "null", "0", "more than 18 digits"},
        {"{", NULL, "1", "the JSON Schema cannot be used"},
        {"{'anyOf':[{'$ref':'#'},true]}", NULL, "1", "is a loop"},
    };
    (void)state;
    assert_examples(examples, COUNT_OF(examples));
}

/* @return `before`, `count` parts with their index and the next one, and `after`; the caller frees it */
static char *repeated(const char *before, const char *part, int count, const char *after)
{
    struct buffer out = {0};

    json_put(&out, before);
    for (int i = 0; i < count; i++) {
        for (const char *at = part; *at != '\0'; at++) {
            if (*at == '@' || *at == '&') {
                json_put_integer(&out, i + (*at == '&'));
            } else {
                json_put_bytes(&out, at, 1);
            }
        }
    }
    json_put_bytes(&out, after, strlen(after) + 1);
    return (char *)out.data;
}

static void test_hostile_input_meets_a_limit(void **state)
{
    char *doubling =
        repeated("{'$ref':'#/d/0','d':{", "'@':{'allOf':[{'$ref':'#/d/&'},{'$ref':'#/d/&'}]},", 60,
                 "'60':{}}}");
    char *folding = repeated("{'pattern':'(?i)", "[\\\\0-\\\\u{10ffff}]", 400, "'}");
    char *letters = repeated("'", "a", 20000, "!b'"), *numbers = repeated("[", "@,", 20000, "-1]");

    (void)state;
    assert_verdict(doubling, "1", "too many steps");
    assert_verdict(folding, "'a'", "too complex");
    assert_verdict("{'pattern':'^(a+)+$'}", "'aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa!'",
                   "too many steps");
    assert_verdict("{'pattern':'a*+b'}", letters, "too many steps");
    assert_verdict("{'pattern':'^[a!]*b$','format':'uri-reference'}", letters, NULL);
    assert_verdict("{'uniqueItems':true,'items':{'type':'integer'}}", numbers, NULL);

    free(doubling);
    free(folding);
    free(letters);
    free(numbers);
}

static void test_a_repeated_group_matches_the_largest_value(void **state)
{
    static const char *const schemas[] = {
        "{'pattern':'^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$'}",
        "{'pattern':'^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{4}|[A-Za-z0-9+/]{3}=|[A-Za-z0-9+/"
        "]{2}==)$'}"};
    static char value[(2 << 20) - 1];
    (void)state;

    memset(value, 'A', sizeof value - 1);
    value[0] = value[sizeof value - 2] = '\'';
    for (size_t i = 0; i < COUNT_OF(schemas); i++) {
        assert_verdict(schemas[i], value, NULL);
    }
    assert_verdict("{'pattern':'^(A*A){4}B(?:A{4})*$'}", value, "cannot be validated");

    value[sizeof value - 3] = '!';
    assert_verdict(schemas[0], value, "it must match");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_repeated_group_matches_the_largest_value),
        cmocka_unit_test(test_scalars_are_checked_exactly),
        cmocka_unit_test(test_formats_count_up_to_draft_7),
        cmocka_unit_test(test_an_error_names_the_field),
        cmocka_unit_test(test_references_and_unevaluated_parts),
        cmocka_unit_test(test_what_cannot_be_checked_is_refused),
        cmocka_unit_test(test_hostile_input_meets_a_limit),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
