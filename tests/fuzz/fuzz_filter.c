/* fuzz_filter.c -- fuzzes the filter language. The input is a filter, a zero byte, and the bytes
 * that are the key and the value of a record. The key counts as decoded. */
#include <string.h>

#include "fuzz.h"
#include "lib/serde/expression.h"
#include "lib/serde/json_text.h"

static void part_load(void *arg, enum expression_subject subject, struct expression_part *out)
{
    const struct sti_record *record = arg;

    out->data = record->value;
    out->len = record->value_len;
    out->is_decoded = subject == SUBJECT_KEY && record->value != NULL;
}

static bool matches(struct expression *tree, struct sti_record *record)
{
    struct expression_input input = {.record = record, .load = part_load, .arg = record};
    bool verdict = expression_matches(tree, &input);

    expression_input_fini(&input);
    return verdict;
}

/* Every filter can be an operand, unless that exceeds a limit. */
static void check_negation(const char *text, struct sti_record *record, bool verdict)
{
    struct expression_mistake mistake;
    char *negated;

    FUZZ_EXPECT(asprintf(&negated, "not (%s)", text) > 0);
    struct expression *tree = expression_parse(negated, &mistake);
    if (tree != NULL) {
        FUZZ_EXPECT(matches(tree, record) != verdict);
    } else {
        FUZZ_EXPECT(strstr(mistake.expected, "at most") != NULL);
    }

    expression_free(tree);
    free(negated);
}

/* What is shown must be the same JSON. */
static void check_unescaping(const uint8_t *data, size_t len)
{
    struct buffer shown = {0};
    if (!json_text_unescape(data, len, &shown)) {
        FUZZ_EXPECT(shown.data == NULL);
        return;
    }

    struct jtree trees[2] = {0};
    const struct jnode *before = jtree_parse(&trees[0], data, len, JTREE_LENIENT);
    const struct jnode *after = jtree_parse(&trees[1], shown.data, shown.len, JTREE_LENIENT);
    FUZZ_EXPECT(shown.len < len && (before == NULL || jnode_equal(before, after)));
    jtree_fini(&trees[0]);
    jtree_fini(&trees[1]);
    free(shown.data);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    char *text = strndup(len == 0 ? "" : (const char *)data, len);
    FUZZ_EXPECT(text != NULL);

    size_t text_len = strlen(text);
    struct sti_record record = {0};
    if (text_len < len) {
        record.value = data + text_len + 1;
        record.value_len = (uint32_t)(len - text_len - 1);
    }

    struct expression_mistake mistake;
    struct expression *tree = expression_parse(text, &mistake);
    if (tree != NULL) {
        check_negation(text, &record, matches(tree, &record));
    } else {
        FUZZ_EXPECT(mistake.expected != NULL && mistake.at >= text &&
                    mistake.at <= text + text_len);
        FUZZ_EXPECT(mistake.position >= 1 && mistake.position <= text_len + 1);
    }
    check_unescaping(record.value, record.value_len);

    expression_free(tree);
    free(text);
    return 0;
}
