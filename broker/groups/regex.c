/* regex.c -- compiles and runs a regular expression within limits. */
#include "broker/groups/regex.h"

#include <stdlib.h>
#include <string.h>

#define PCRE2_CODE_UNIT_WIDTH 8
#include <pcre2.h>

/* The limits count PCRE2's backtracking points. */
enum {
    NAME_LIMIT_FIRST = 16,
    NAME_LIMIT = 1 << 18,
    SEARCH_LIMIT = 1 << 25,
    POINT_STEPS = 4, /* the steps that one point counts as */
    HEAP_KIB_MAX = 4096
};

struct grp_regex {
    pcre2_code *code;
    pcre2_match_data *data;
    pcre2_match_context *context;
    uint64_t points;
};

int grp_regex_new(const char *text, struct grp_regex **out, struct sti_err *err)
{
    PCRE2_UCHAR reason[128] = "back references are not supported";
    PCRE2_SIZE pos = 0;
    uint32_t references = 0;
    int code = 0;
    struct grp_regex *regex = calloc(1, sizeof *regex);
    *out = NULL;
    if (regex == NULL || (regex->data = pcre2_match_data_create(1, NULL)) == NULL ||
        (regex->context = pcre2_match_context_create(NULL)) == NULL) {
        grp_regex_free(regex);
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    regex->code =
        pcre2_compile((PCRE2_SPTR)text, strlen(text),
                      PCRE2_ANCHORED | PCRE2_ENDANCHORED | PCRE2_NEVER_UTF, &code, &pos, NULL);
    if (regex->code == NULL) {
        (void)pcre2_get_error_message(code, reason, sizeof reason);
    } else {
        (void)pcre2_pattern_info(regex->code, PCRE2_INFO_BACKREFMAX, &references);
    }
    if (regex->code == NULL || references > 0) {
        grp_regex_free(regex);
        return sti_err_set(err, code == PCRE2_ERROR_HEAP_FAILED ? STI_E_NO_MEMORY : STI_E_CONFIG,
                           "the regular expression is not valid: %s", (const char *)reason);
    }
    size_t size = 0;
    (void)pcre2_pattern_info(regex->code, PCRE2_INFO_SIZE, &size);
    (void)pcre2_set_heap_limit(regex->context, HEAP_KIB_MAX);
    regex->points = size; /* for the compilation */
    *out = regex;
    return STI_OK;
}

void grp_regex_free(struct grp_regex *regex)
{
    if (regex != NULL) {
        pcre2_code_free(regex->code);
        pcre2_match_data_free(regex->data);
        pcre2_match_context_free(regex->context);
        free(regex);
    }
}

int grp_regex_match(struct grp_regex *regex, const char *topic, bool *matches, struct sti_err *err)
{
    int result = PCRE2_ERROR_MATCHLIMIT;
    /* PCRE2 does not report its work. A limit that doubles measures it. */
    for (uint32_t limit = NAME_LIMIT_FIRST;
         result == PCRE2_ERROR_MATCHLIMIT && limit <= NAME_LIMIT && regex->points < SEARCH_LIMIT;
         limit *= 2) {
        (void)pcre2_set_match_limit(regex->context, limit);
        result = pcre2_match(regex->code, (PCRE2_SPTR)topic, strlen(topic), 0, 0, regex->data,
                             regex->context);
        regex->points += limit;
    }
    *matches = result >= 0;
    if (result == PCRE2_ERROR_NOMEMORY) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    return result >= 0 || result == PCRE2_ERROR_NOMATCH
               ? STI_OK
               : sti_err_set(
                     err, STI_E_CONFIG,
                     "the regular expression takes too long to match: avoid nested repetitions");
}

uint64_t grp_regex_steps(const struct grp_regex *regex)
{
    return regex == NULL ? 0 : regex->points * POINT_STEPS;
}
