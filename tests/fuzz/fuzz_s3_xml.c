/* fuzz_s3_xml.c -- the XML of an S3 server: each input is read as an error, as a page of a listing,
 * and as a response of STS.
 */
#include <string.h>

#include "fuzz.h"
#include "xml.h"

enum { TEXT_LEN_MAX = 8192 };

struct visits {
    unsigned count, count_max;
};

/* The text goes into a log line, so it must end within its field and have no control character. */
static void check_printable(const char *text, size_t size)
{
    FUZZ_EXPECT(strnlen(text, size) < size);
    for (; *text != '\0'; text++) {
        FUZZ_EXPECT((unsigned char)*text >= ' ' && *text != 0x7f);
    }
}

static bool on_key(void *arg, const char *key, uint64_t size)
{
    struct visits *visits = arg;

    FUZZ_EXPECT(strlen(key) <= TEXT_LEN_MAX && size <= INT64_MAX);
    FUZZ_EXPECT(visits->count < visits->count_max);
    return ++visits->count < visits->count_max;
}

static const char *on_field(void *arg, const char *name, const char *text)
{
    FUZZ_EXPECT(name[0] != '\0');
    return on_key(arg, text, 0) ? NULL : "it has too many fields";
}

static void check_page(const uint8_t *data, size_t len, unsigned keys_max)
{
    struct visits visits = {.count_max = keys_max};
    char token[S3_TEXT_BYTES];

    const char *flaw = s3_xml_page(data, len, on_key, &visits, token);
    FUZZ_EXPECT(strnlen(token, sizeof token) < sizeof token);
    if (flaw != NULL) {
        return;
    }

    /* Neither an interrupted listing nor a truncated one may count as complete. */
    FUZZ_EXPECT(visits.count < keys_max);
    const uint8_t *end_tag = memmem(data, len, "</ListBucketResult", strlen("</ListBucketResult"));
    if (end_tag != NULL) {
        visits.count = 0;
        FUZZ_EXPECT(s3_xml_page(data, (size_t)(end_tag - data), on_key, &visits, token) != NULL);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    struct s3_error error;
    s3_xml_error(data, len, &error);
    check_printable(error.code, sizeof error.code);
    check_printable(error.message, sizeof error.message);
    check_printable(error.region, sizeof error.region);

    check_page(data, len, UINT32_MAX);
    check_page(data, len, 2);

    struct visits visits = {.count_max = 8};
    const char *flaw =
        s3_xml_fields(data, len, "AssumeRoleWithWebIdentityResponse", on_field, &visits);
    FUZZ_EXPECT(flaw != NULL || (visits.count > 0 && visits.count < visits.count_max));
    return 0;
}
