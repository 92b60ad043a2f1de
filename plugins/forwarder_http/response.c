/* response.c -- see response.h. */
#include "response.h"

#include <curl/curl.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/json.h"
#include "streamit/minmax.h"

enum hook_verdict hook_verdict_of(long status)
{
    switch (status) {
    case 408: /* Request Timeout */
    case 425: /* Too Early */
    case 429: /* Too Many Requests */
        return HOOK_FAILED;
    case 401: /* Unauthorized */
    case 403: /* Forbidden */
    case 404: /* Not Found */
    case 405: /* Method Not Allowed */
    case 407: /* Proxy Authentication Required */
    case 410: /* Gone */
    case 414: /* URI Too Long */
    case 421: /* Misdirected Request */
    case 426: /* Upgrade Required */
        return HOOK_MISDIRECTED;
    default:
        break;
    }

    switch (status / 100) {
    case 2:
        return HOOK_DELIVERED;
    case 3:
        return HOOK_MISDIRECTED;
    case 4:
        return HOOK_REFUSED;
    default:
        return HOOK_FAILED;
    }
}

static bool is_token(const char *text, size_t len, const char *wanted)
{
    return len == strlen(wanted) && memcmp(text, wanted, len) == 0;
}

bool hook_body_has_errors(const char *body, size_t len)
{
    struct sti_json_scanner in = {.at = body, .end = body + len};
    const char *name, *value;
    size_t name_len, value_len;

    if (!sti_json_take(&in, '{')) {
        return false;
    }
    for (size_t i = 0; sti_json_more(&in, i, '}') && sti_json_name(&in, &name, &name_len) &&
                       sti_json_value(&in, &value, &value_len);
         i++) {
        if (is_token(name, name_len, "\"errors\"")) {
            return is_token(value, value_len, "true");
        }
    }
    return false;
}

uint32_t hook_retry_after_s(const char *text, const char *date, int64_t now_s)
{
    if (text[strspn(text, "0123456789")] == '\0') {
        unsigned long long seconds = strtoull(text, NULL, 10); /* an overflow gives the maximum */
        return (uint32_t)MIN(seconds, HOOK_RETRY_AFTER_S_MAX);
    }

    int64_t until_s = curl_getdate(text, NULL);
    int64_t sent_s = date == NULL ? -1 : curl_getdate(date, NULL);
    int64_t from_s = sent_s >= 0 ? sent_s : MAX(now_s, 0);
    return until_s <= from_s ? 0 : (uint32_t)MIN(until_s - from_s, HOOK_RETRY_AFTER_S_MAX);
}
