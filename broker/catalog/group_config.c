/* group_config.c -- the table of group settings, and the parser of their values.
 *
 * The state machine runs these checks. So a new key or a wider range needs a feature level.
 */
#include "broker/catalog/group_config.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "lib/base/suggest.h"
#include "streamit/broker.h"

#define BY_DURATION "by_duration:"

enum { HOUR_MS = 3600000, DIGITS_MAX = 9 };

const struct group_setting group_settings[GROUP_SETTING_COUNT] = {
    [GROUP_CONSUMER_INTERVAL] =
        {.key = "consumer.heartbeat.interval.ms",
         .def = "1000",
         .min = 50,
         .max = HOUR_MS,
         .unit = "ms",
         .help = "Time between the heartbeats of a member with group.protocol=consumer while no "
                 "partitions move. A member gets at most half of its session timeout or rebalance "
                 "timeout."},
    [GROUP_CONSUMER_SESSION] =
        {.key = "consumer.session.timeout.ms",
         .def = "45000",
         .min = 100,
         .max = INT64_C(24) * HOUR_MS,
         .unit = "ms",
         .help = "Replaces broker.group_session_timeout_ms for this group. Must be between "
                 "broker.group_session_timeout_min_ms and broker.group_session_timeout_max_ms."},
    [GROUP_DEAD_LETTER_COPIES] =
        {.key = "errors.deadletterqueue.copy.record.enable",
         .def = "true",
         .forms = "true or false",
         .help = "Whether a dead letter has the key, the value and the headers of its record."},
    [GROUP_DEAD_LETTER_TOPIC] =
        {.key = "errors.deadletterqueue.topic.name",
         .def = "",
         .forms = "the name of a topic that is not internal",
         .help =
             "Topic that gets a dead letter for each record that is rejected, or whose deliveries "
             "are used up. Empty: they wait for `streamit group retry`. Dead letters are written "
             "as the principal that last set this or errors.deadletterqueue.copy.record.enable."},
    [GROUP_OFFSET_RESET] = {.key = "share.auto.offset.reset",
                            .def = "earliest",
                            .forms = "latest, earliest, or an age such as by_duration:PT1H",
                            .help =
                                "Where the group starts in a topic that it has not read before."},
    [GROUP_DELIVERY_COUNT_LIMIT] =
        {.key = "share.delivery.count.limit",
         .def = "5",
         .min = 1,
         .max = 10000,
         .help = "A record that is not accepted after this many deliveries becomes a dead letter, "
                 "or a failed record."},
    [GROUP_HEARTBEAT_INTERVAL] = {.key = "share.heartbeat.interval.ms",
                                  .def = "5000",
                                  .min = 50,
                                  .max = HOUR_MS,
                                  .unit = "ms",
                                  .help = "Time between the heartbeats of a worker. Must be "
                                          "shorter than share.session.timeout.ms."},
    [GROUP_ISOLATION_LEVEL] =
        {.key = "share.isolation.level",
         .def = "read_committed",
         .forms = "read_committed",
         .help = "Workers get only committed records. read_uncommitted is not supported."},
    [GROUP_UNFINISHED_MAX] =
        {.key = "share.partition.max.record.locks",
         .def = "10000",
         .min = 1,
         .max = 100000,
         .help = "Limit on the records of a partition that were delivered and are not finished."},
    [GROUP_LOCK_DURATION] =
        {.key = "share.record.lock.duration.ms",
         .def = "30000",
         .min = 100,
         .max = INT64_C(12) * HOUR_MS,
         .unit = "ms",
         .help = "How long a worker can hold a record before it is delivered again."},
    [GROUP_MAY_RENEW] = {.key = "share.renew.acknowledge.enable",
                         .def = "true",
                         .forms = "true or false",
                         .help = "Whether a worker can renew its locks."},
    [GROUP_RETRY_BACKOFF] = {.key = "share.retry.backoff.ms",
                             .def = "1000",
                             .max = HOUR_MS,
                             .unit = "ms",
                             .help =
                                 "How long a record waits after a release or a lost lock. The time "
                                 "doubles with each delivery. Kafka does not have this setting."},
    [GROUP_SESSION_TIMEOUT] =
        {.key = "share.session.timeout.ms",
         .def = "45000",
         .min = 100,
         .max = HOUR_MS,
         .unit = "ms",
         .help = "A worker that sends no heartbeat for this long is no longer a member."},
};

const struct group_config group_config_defaults = {.offset_reset = GROUP_RESET_EARLIEST,
                                                   .lock_ms = 30000,
                                                   .retry_backoff_ms = 1000,
                                                   .session_timeout_ms = 45000,
                                                   .heartbeat_interval_ms = 5000,
                                                   .delivery_count_limit = 5,
                                                   .unfinished_max = 10000,
                                                   .may_renew = true,
                                                   .dead_letter_copies = true,
                                                   .dead_letter_topic = "",
                                                   .dead_letter_principal = ""};

int group_setting_find(const char *key, struct sti_err *err)
{
    struct suggestion near = {.word = key};

    for (int i = 0; i < GROUP_SETTING_COUNT; i++) {
        if (strcmp(group_settings[i].key, key) == 0) {
            return i;
        }
    }

    /* Kafka has these settings, so "unknown" would mislead. */
    if (strncmp(key, "consumer.assign", 15) == 0 || strncmp(key, "streams.", 8) == 0) {
        (void)sti_err_set(err, STI_E_CONFIG, "Kafka's group setting %.80s is not supported", key);
        return -1;
    }

    for (int i = 0; i < GROUP_SETTING_COUNT; i++) {
        suggestion_try(&near, group_settings[i].key);
    }

    if (near.nearest == NULL) {
        (void)sti_err_set(err, STI_E_CONFIG, "unknown group setting \"%.80s\"", key);
    } else {
        (void)sti_err_set(err, STI_E_CONFIG,
                          "unknown group setting \"%.80s\"; did you mean \"%s\"?", key,
                          near.nearest);
    }
    return -1;
}

/* If the text begins with a number and `letter`, add that many units to *ms, and skip them. Only
 * seconds can have a fraction. */
static bool duration_part(const char **text, char letter, int64_t unit_ms, int64_t *ms)
{
    size_t digits = strspn(*text, "0123456789");
    const char *at = *text + digits;
    int64_t fraction_ms = 0;

    if (letter == 'S' && *at == '.') {
        /* From the fourth digit on, the weight is 0: such digits are only skipped. */
        for (int64_t weight = 100; isdigit((unsigned char)*++at); weight /= 10) {
            fraction_ms += (*at - '0') * weight;
        }
    }

    /* The limit on digits keeps the sum from overflowing. */
    if (digits == 0 || digits > DIGITS_MAX || toupper((unsigned char)*at) != letter) {
        return false;
    }

    *ms += strtoll(*text, NULL, 10) * unit_ms + fraction_ms;
    *text = at + 1;
    return true;
}

/* Parse a duration of ISO 8601, PnDTnHnMn.nS, or one with a suffix such as 1h. */
static bool parse_duration(const char *text, int64_t *ms)
{
    if (toupper((unsigned char)*text) != 'P') {
        return units_parse("ms", text, ms) && *ms >= 0;
    }

    text++;
    *ms = 0;
    bool valid = duration_part(&text, 'D', INT64_C(24) * HOUR_MS, ms);

    if (toupper((unsigned char)*text) == 'T') {
        text++;
        bool has_hours = duration_part(&text, 'H', HOUR_MS, ms);
        bool has_minutes = duration_part(&text, 'M', 60000, ms);
        bool has_seconds = duration_part(&text, 'S', 1000, ms);

        /* A T needs at least one part after it, even if days came before. */
        valid = has_hours || has_minutes || has_seconds;
    }
    return valid && *text == '\0';
}

static bool parse_reset(const char *value, struct group_config *config)
{
    if (strncmp(value, BY_DURATION, sizeof BY_DURATION - 1) == 0) {
        config->offset_reset = GROUP_RESET_BY_DURATION;
        return parse_duration(value + sizeof BY_DURATION - 1, &config->offset_reset_ms);
    }

    bool earliest = strcmp(value, "earliest") == 0;
    config->offset_reset = earliest ? GROUP_RESET_EARLIEST : GROUP_RESET_LATEST;
    return earliest || strcmp(value, "latest") == 0;
}

static bool parse_bool(const char *value, bool *out)
{
    *out = strcasecmp(value, "true") == 0;
    return *out || strcasecmp(value, "false") == 0;
}

static bool parse_number(const struct group_setting *setting, const char *value, uint32_t *out)
{
    int64_t number;
    bool valid = units_parse(setting->unit, value, &number) && number >= setting->min &&
                 number <= setting->max;
    *out = valid ? (uint32_t)number : 0;
    return valid;
}

static bool parse_value(int index, const char *value, struct group_config *config)
{
    const struct group_setting *setting = &group_settings[index];
    switch (index) {
    case GROUP_CONSUMER_INTERVAL:
        return parse_number(setting, value, &config->consumer_interval_ms);
    case GROUP_CONSUMER_SESSION:
        return parse_number(setting, value, &config->consumer_session_ms);
    case GROUP_DEAD_LETTER_COPIES:
        return parse_bool(value, &config->dead_letter_copies);
    case GROUP_DEAD_LETTER_TOPIC:
        config->dead_letter_topic = value;
        return !sti_topic_is_internal(value);
    case GROUP_OFFSET_RESET:
        return parse_reset(value, config);
    case GROUP_DELIVERY_COUNT_LIMIT:
        return parse_number(setting, value, &config->delivery_count_limit);
    case GROUP_HEARTBEAT_INTERVAL:
        return parse_number(setting, value, &config->heartbeat_interval_ms);
    case GROUP_UNFINISHED_MAX:
        return parse_number(setting, value, &config->unfinished_max);
    case GROUP_LOCK_DURATION:
        return parse_number(setting, value, &config->lock_ms);
    case GROUP_MAY_RENEW:
        return parse_bool(value, &config->may_renew);
    case GROUP_RETRY_BACKOFF:
        return parse_number(setting, value, &config->retry_backoff_ms);
    case GROUP_SESSION_TIMEOUT:
        return parse_number(setting, value, &config->session_timeout_ms);
    default:
        /* The isolation level has only one supported value. */
        return strcmp(value, setting->def) == 0;
    }
}

static int value_refused(int index, const char *value, struct sti_err *err)
{
    const struct group_setting *setting = &group_settings[index];
    char range[UNITS_EXPECTED_MAX];

    if (index == GROUP_ISOLATION_LEVEL && strcmp(value, "read_uncommitted") == 0) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%s=read_uncommitted is not supported: workers get only committed "
                           "records. Leave it out; without transactions there is no difference",
                           setting->key);
    }

    units_expected(setting->unit, setting->min, setting->max, range);
    return sti_err_set(err, STI_E_CONFIG, "%s: expected %s, found \"%.40s\"", setting->key,
                       setting->forms != NULL ? setting->forms : range, value);
}

int group_config_parse(const char *const values[GROUP_SETTING_COUNT], struct group_config *out,
                       struct sti_err *err)
{
    *out = group_config_defaults;
    for (int i = 0; i < GROUP_SETTING_COUNT; i++) {
        if (values[i] == NULL) {
            continue;
        }

        /* Values are stored as text, and none needs to be longer than the name of a topic. */
        if (strlen(values[i]) > STI_TOPIC_NAME_MAX || !parse_value(i, values[i], out)) {
            return value_refused(i, values[i], err);
        }
    }

    if (out->session_timeout_ms <= out->heartbeat_interval_ms) {
        return sti_err_set(
            err, STI_E_CONFIG,
            "share.session.timeout.ms=%u must be longer than share.heartbeat.interval.ms=%u",
            out->session_timeout_ms, out->heartbeat_interval_ms);
    }

    return STI_OK;
}

const char *group_setting_stored(int index, const char *value, char number[UNITS_TEXT_MAX])
{
    const struct group_setting *setting = &group_settings[index];
    uint32_t parsed;
    bool on;

    if (setting->forms == NULL && parse_number(setting, value, &parsed)) {
        units_text(NULL, parsed, number);
        return number;
    }

    /* Nodes of older releases read this text too, and know only the short suffixes. */
    int64_t ms;
    if (index == GROUP_OFFSET_RESET && strncmp(value, BY_DURATION, sizeof BY_DURATION - 1) == 0 &&
        units_parse("ms", value + sizeof BY_DURATION - 1, &ms)) {
        char duration[UNITS_TEXT_MAX];
        units_text("ms", ms, duration);
        (void)snprintf(number, UNITS_TEXT_MAX, BY_DURATION "%.24s", duration);
        return number;
    }

    /* The default tells whether the setting is a boolean: a topic may be named "TRUE". */
    if (parse_bool(setting->def, &on) && parse_bool(value, &on)) {
        return on ? "true" : "false";
    }
    return value;
}
