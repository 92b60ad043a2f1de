/* log_text.c -- formats and parses the file names and the small text files of a partition.
 *
 * Parsing is strict. Each file is replaced atomically, so truncated or extra text means corruption.
 */
#include <errno.h>
#include <inttypes.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>

#include "../batch/batch.h"
#include "streamit/log_files.h"

enum { BASE_DIGITS = 20, CHECKSUM_LINE_LEN = 9 };

/* ---- names --------------------------------------------------------------------------------- */

void sti_log_name(char out[STI_LOG_NAME_LEN], int64_t base_offset, const char *suffix)
{
    (void)snprintf(out, STI_LOG_NAME_LEN, "%020" PRId64 "%s", base_offset, suffix);
}

bool sti_log_name_parse(const char *name, const char *suffix, int64_t *base_offset)
{
    *base_offset = 0;
    if (strspn(name, "0123456789") != BASE_DIGITS || strcmp(name + BASE_DIGITS, suffix) != 0) {
        return false;
    }

    errno = 0;
    long long value = strtoll(name, NULL, 10);
    *base_offset = errno == 0 ? value : 0;
    return errno == 0;
}

int sti_log_file_kind(const char *name, int64_t *base_offset)
{
    static const struct {
        const char *text;
        int kind;
    } suffixes[] = {{".log", STI_LOG_FILE_LOG},
                    {".index", STI_LOG_FILE_INDEX},
                    {".timeindex", STI_LOG_FILE_TIME_INDEX},
                    {".log.swap", STI_LOG_FILE_SWAP}},
      names[] = {{STI_FILE_META, STI_LOG_FILE_META},
                 {STI_FILE_RECOVERY, STI_LOG_FILE_RECOVERY},
                 {STI_FILE_LOG_START, STI_LOG_FILE_LOG_START},
                 {STI_FILE_EPOCHS, STI_LOG_FILE_EPOCHS},
                 {STI_FILE_DAMAGE, STI_LOG_FILE_DAMAGE}};

    for (size_t i = 0; i < countof(suffixes); i++) {
        if (sti_log_name_parse(name, suffixes[i].text, base_offset)) {
            return suffixes[i].kind;
        }
    }

    for (size_t i = 0; i < countof(names); i++) {
        size_t len = strlen(names[i].text);
        if (strncmp(name, names[i].text, len) == 0 && name[len] == '\0') {
            return names[i].kind;
        }
        if (strncmp(name, names[i].text, len) == 0 && strcmp(name + len, ".tmp") == 0) {
            return STI_LOG_FILE_TEMPORARY;
        }
    }

    for (size_t i = 0; i < countof(suffixes); i++) {
        char spare[STI_LOG_NAME_LEN];
        (void)snprintf(spare, sizeof spare, STI_FILE_SPARE "%s.tmp", suffixes[i].text);
        if (strcmp(name, spare) == 0) {
            return STI_LOG_FILE_TEMPORARY;
        }
    }

    return STI_LOG_FILE_OTHER;
}

/* ---- parsing ------------------------------------------------------------------------------- */

/* Skip `word` if the text continues with it. */
static bool take_word(const char **text, const char *word)
{
    size_t len = strlen(word);
    if (strncmp(*text, word, len) != 0) {
        return false;
    }

    *text += len;
    return true;
}

/* Read a decimal number and the character `behind` that must follow it.
 * @return false for other text, or a number outside `min` to `max` */
static bool take_number(const char **text, char behind, int64_t min, int64_t max, int64_t *out)
{
    char *end = NULL;
    if (**text != '-' && (**text < '0' || **text > '9')) {
        return false; /* strtoll would skip white space */
    }

    const char *digits = **text == '-' ? *text + 1 : *text;
    if (digits[0] == '0' && (digits != *text || (digits[1] >= '0' && digits[1] <= '9'))) {
        return false; /* refuse -0 and leading zeros */
    }

    errno = 0;
    long long value = strtoll(*text, &end, 10);
    if (errno != 0 || *end != behind || value < min || value > max) {
        return false;
    }

    *text = end + 1;
    *out = value;
    return true;
}

/* The value of a lower case hexadecimal digit, or -1. */
static int hex_value(char digit)
{
    const char *digits = "0123456789abcdef";
    const char *found = digit == '\0' ? NULL : strchr(digits, digit);
    return found == NULL ? -1 : (int)(found - digits);
}

/* Read `len` bytes of two hexadecimal digits each. */
static bool take_hex(const char **text, uint8_t *out, size_t len)
{
    for (size_t i = 0; i < len; i++) {
        int high = hex_value((*text)[0]);
        int low = high < 0 ? -1 : hex_value((*text)[1]);
        if (low < 0) {
            return false;
        }
        out[i] = (uint8_t)(high << 4 | low);
        *text += 2;
    }
    return true;
}

/* The 32 hexadecimal digits of a topic id. */
static void put_hex(char out[33], const uint8_t id[16])
{
    for (unsigned i = 0; i < 16; i++) {
        (void)snprintf(out + 2 * (size_t)i, 3, "%02x", id[i]);
    }
}

/* Make the result of a parser that stopped at `next` in `text`. */
static int parse_result(int rc, const char *text, const char *next, size_t *pos, const char *name,
                        struct sti_err *err)
{
    if (rc == STI_OK) {
        return STI_OK;
    }

    size_t at = (size_t)(next - text);
    if (pos != NULL) {
        *pos = at;
    }

    if (rc == STI_E_UNSUPPORTED) {
        return sti_err_set(err, rc, "%s: a version that this release does not know", name);
    }
    return sti_err_set(err, rc, "%s makes no sense from byte %zu on", name, at);
}

/* ---- partition.metadata -------------------------------------------------------------------- */

int sti_meta_format(char *out, size_t size, const uint8_t topic_id[16])
{
    char hex[33];
    put_hex(hex, topic_id);
    int n = snprintf(out, size, "version: 0\ntopic_id: %s\n", hex);
    return n > 0 && (size_t)n < size ? n : STI_E_INVALID_ARGUMENT;
}

int sti_meta_parse(const char *text, size_t len, uint8_t topic_id[16], size_t *pos,
                   struct sti_err *err)
{
    const char *next = text;
    int64_t version = 0;

    if (!take_word(&next, "version: ") || !take_number(&next, '\n', 0, INT64_MAX, &version)) {
        return parse_result(STI_E_DATA_LOSS, text, next, pos, STI_FILE_META, err);
    }
    if (version != 0) {
        return parse_result(STI_E_UNSUPPORTED, text, next, pos, STI_FILE_META, err);
    }

    /* Parse into a copy, so that an error leaves `topic_id` unchanged. */
    uint8_t id[16];
    bool has_id =
        take_word(&next, "topic_id: ") && take_hex(&next, id, sizeof id) && take_word(&next, "\n");
    if (!has_id || next != text + len) {
        return parse_result(STI_E_DATA_LOSS, text, next, pos, STI_FILE_META, err);
    }

    memcpy(topic_id, id, sizeof id);
    return parse_result(STI_OK, text, next, pos, STI_FILE_META, err);
}

/* ---- recovery-point ------------------------------------------------------------------------ */

int sti_recovery_point_format(char *out, size_t size, const struct sti_recovery_point *point,
                              const struct sti_log_segment *segments)
{
    char hex[33];
    int n = snprintf(out, size, "1\n%" PRId64 " %s\n%s\n", point->recovery_point,
                     point->boot_id[0] != '\0' ? point->boot_id : "-",
                     point->clean ? "clean" : "dirty");
    if (point->has_log && n > 0 && (size_t)n < size) {
        put_hex(hex, point->topic_id);
        n += snprintf(out + n, size - (size_t)n, "log %" PRId64 " %s %" PRId32 "\n",
                      point->log_start, hex, point->partition);
    }

    for (uint32_t i = 0; i < point->segment_count && n > 0 && (size_t)n < size; i++) {
        const struct sti_log_segment *seg = &segments[i];
        n += snprintf(out + n, size - (size_t)n,
                      "segment %" PRId64 " %" PRId64 " %" PRIu32 " %" PRId64 " %" PRId32 " %" PRIu32
                      " %" PRIu32 " %" PRIu32 "\n",
                      seg->base_offset, seg->end_offset, seg->size, seg->max_timestamp,
                      seg->last_epoch, seg->first_crc, seg->last_pos, seg->last_crc);
    }

    if (n < 0 || (size_t)n + CHECKSUM_LINE_LEN >= size) {
        return STI_E_INVALID_ARGUMENT;
    }

    return n +
           snprintf(out + n, size - (size_t)n, "%08" PRIx32 "\n", sti_crc32c(0, out, (size_t)n));
}

/* True if the text ends with its own checksum. */
static bool checksum_matches(const char *text, size_t len)
{
    uint8_t stored[4];
    if (len < CHECKSUM_LINE_LEN || text[len - 1] != '\n') {
        return false;
    }

    const char *hex = text + len - CHECKSUM_LINE_LEN;
    return take_hex(&hex, stored, sizeof stored) &&
           sti_crc32c(0, text, len - CHECKSUM_LINE_LEN) == batch_load32(stored);
}

/* Step over the boot id and the end of its line. */
static bool take_boot_id(const char **text, char out[37])
{
    size_t len = strspn(*text, "0123456789abcdef-");
    if (len == 0 || len > 36 || (*text)[len] != '\n') {
        return false;
    }

    memcpy(out, *text, len);
    out[len] = '\0';
    *text += len + 1;
    return true;
}

/* Parse the end of the older format without a segment list: "dirty", or "clean" with five numbers,
 * and "log" with the log start offset and a segment count. Its recovery point and boot ID stay
 * valid. */
static bool take_old_format(const char **text)
{
    int64_t number;
    if (!take_word(text, "dirty\n")) {
        if (!take_word(text, "clean ")) {
            return false;
        }
        for (int i = 0; i < 5; i++) {
            if (!take_number(text, i < 4 ? ' ' : '\n', INT64_MIN, INT64_MAX, &number)) {
                return false;
            }
        }
    }

    return take_word(text, "log ") && take_number(text, ' ', 0, INT64_MAX, &number) &&
           take_number(text, '\n', 0, UINT32_MAX, &number);
}

/* Parse the optional "log" line. */
static bool take_log(const char **text, struct sti_recovery_point *out)
{
    int64_t partition = 0;
    if (!take_word(text, "log ")) {
        return true;
    }

    out->has_log = take_number(text, ' ', 0, INT64_MAX, &out->log_start) &&
                   take_hex(text, out->topic_id, sizeof out->topic_id) && take_word(text, " ") &&
                   take_number(text, '\n', 0, INT32_MAX, &partition);
    out->partition = (int32_t)partition;
    return out->has_log;
}

static bool take_segment(const char **text, struct sti_log_segment *out)
{
    int64_t size, epoch, first_crc, last_pos, last_crc;
    if (!take_word(text, "segment ") || !take_number(text, ' ', 0, INT64_MAX, &out->base_offset) ||
        !take_number(text, ' ', out->base_offset, INT64_MAX, &out->end_offset) ||
        !take_number(text, ' ', 0, STI_LOG_POS_MAX, &size) ||
        !take_number(text, ' ', INT64_MIN, INT64_MAX, &out->max_timestamp) ||
        !take_number(text, ' ', INT32_MIN, INT32_MAX, &epoch) ||
        !take_number(text, ' ', 0, UINT32_MAX, &first_crc) ||
        !take_number(text, ' ', 0, size, &last_pos) ||
        !take_number(text, '\n', 0, UINT32_MAX, &last_crc)) {
        return false;
    }

    out->size = (uint32_t)size;
    out->last_epoch = (int32_t)epoch;
    out->first_crc = (uint32_t)first_crc;
    out->last_pos = (uint32_t)last_pos;
    out->last_crc = (uint32_t)last_crc;
    out->reserved = 0;
    return true;
}

/* Parse all segment lines. Segments must be in order and must not overlap.
 * @return false if a line is invalid; *text then points to it */
static bool take_segments(const char **text, uint32_t *count)
{
    struct sti_log_segment seg;
    int64_t end = 0;
    for (*count = 0; strncmp(*text, "segment ", 8) == 0; ++*count) {
        const char *line = *text;
        if (!take_segment(text, &seg) || seg.base_offset < end) {
            *text = line;
            return false;
        }
        end = seg.end_offset;
    }
    return true;
}

/* Parse the text after the boot ID. *lines is set to the first segment line. */
static bool take_rest(const char **text, struct sti_recovery_point *out, const char **lines)
{
    const char *older = *text;
    if (take_old_format(&older)) {
        *text = *lines = older;
        return true;
    }

    out->clean = take_word(text, "clean\n");
    if ((!out->clean && !take_word(text, "dirty\n")) || !take_log(text, out)) {
        return false;
    }

    *lines = *text;
    return take_segments(text, &out->segment_count);
}

int sti_recovery_point_parse(const char *text, size_t len, struct sti_recovery_point *out,
                             size_t *segments, size_t *pos, struct sti_err *err)
{
    struct sti_recovery_point got = {.boot_id = ""};
    const char *next = text, *lines = text;
    int64_t version = 0;
    int rc = STI_E_DATA_LOSS;

    if (!checksum_matches(text, len)) {
        next = len < CHECKSUM_LINE_LEN ? text : text + len - CHECKSUM_LINE_LEN;
    } else if (take_number(&next, '\n', 1, INT64_MAX, &version) && version != 1) {
        rc = STI_E_UNSUPPORTED;
    } else if (version == 1 && take_number(&next, ' ', 0, INT64_MAX, &got.recovery_point) &&
               take_boot_id(&next, got.boot_id)) {
        if (take_rest(&next, &got, &lines) && next + CHECKSUM_LINE_LEN == text + len) {
            *out = got;
            rc = STI_OK;
        }
    }

    if (segments != NULL) {
        *segments = (size_t)(lines - text);
    }
    return parse_result(rc, text, next, pos, STI_FILE_RECOVERY, err);
}

bool sti_recovery_segment_next(const char *text, size_t *at, struct sti_log_segment *out)
{
    const char *next = text + *at;
    bool found = take_segment(&next, out);
    *at = (size_t)(next - text);
    return found;
}

/* ---- log-start-offset, leader-epoch-checkpoint --------------------------------------------- */

int sti_offset_format(char *out, size_t size, int64_t offset)
{
    int n = snprintf(out, size, "0\n%" PRId64 "\n", offset);
    return n > 0 && (size_t)n < size ? n : STI_E_INVALID_ARGUMENT;
}

int sti_offset_parse(const char *text, size_t len, int64_t *offset, size_t *pos,
                     struct sti_err *err)
{
    const char *next = text;
    int64_t version = -1, value = -1;
    int rc = STI_E_DATA_LOSS;

    if (take_number(&next, '\n', 0, INT64_MAX, &version)) {
        if (version != 0) {
            rc = STI_E_UNSUPPORTED;
        }
        if (version == 0 && take_number(&next, '\n', 0, INT64_MAX, &value) && next == text + len) {
            *offset = value;
            rc = STI_OK;
        }
    }
    return parse_result(rc, text, next, pos, "the file of an offset", err);
}

int sti_epochs_format(char *out, size_t size, const struct sti_epoch_entry *entries, uint32_t count)
{
    int n = snprintf(out, size, "0\n%" PRIu32 "\n", count);
    for (uint32_t i = 0; i < count && n > 0 && (size_t)n < size; i++) {
        int line = snprintf(out + n, size - (size_t)n, "%" PRId32 " %" PRId64 "\n",
                            entries[i].epoch, entries[i].start_offset);
        n = line < 0 ? line : n + line;
    }
    return n > 0 && (size_t)n < size ? n : STI_E_INVALID_ARGUMENT;
}

int sti_epochs_next(const char *text, size_t len, size_t *at, struct sti_epoch_entry *out,
                    struct sti_err *err)
{
    const char *next = text + *at;
    int64_t version = -1, count = -1, lines = 0, epoch, offset;

    if (*at == 0) {
        if (take_number(&next, '\n', 0, INT64_MAX, &version) && version != 0) {
            return parse_result(STI_E_UNSUPPORTED, text, text, at, STI_FILE_EPOCHS, err);
        }

        const char *second = next;
        if (version != 0 || !take_number(&next, '\n', 0, INT32_MAX, &count)) {
            return parse_result(STI_E_DATA_LOSS, text, second, at, STI_FILE_EPOCHS, err);
        }

        for (const char *c = next; c < text + len; c++) {
            lines += *c == '\n';
        }

        if (lines != count) { /* the file was truncated at the end of a line */
            return parse_result(STI_E_DATA_LOSS, text, second, at, STI_FILE_EPOCHS, err);
        }
    }

    if (next == text + len) {
        *at = len;
        return STI_E_END;
    }

    const char *line = next;
    if (!take_number(&next, ' ', 0, INT32_MAX, &epoch) ||
        !take_number(&next, '\n', 0, INT64_MAX, &offset)) {
        return parse_result(STI_E_DATA_LOSS, text, line, at, STI_FILE_EPOCHS, err);
    }

    *out = (struct sti_epoch_entry){.epoch = (int32_t)epoch, .start_offset = offset};
    *at = (size_t)(next - text);
    return STI_OK;
}

/* ---- corruption ---------------------------------------------------------------------------- */

int sti_damage_put(char *out, size_t size, size_t *len, const struct sti_damage_range *range)
{
    int n = 0;
    size_t at = *len;

    /* The first line is the version of the format. */
    if (at == 0) {
        n = snprintf(out, size, "0\n");
        if (n >= 0 && (size_t)n < size) {
            at = (size_t)n;
        }
    }
    if (n < 0 || at >= size) {
        return STI_E_INVALID_ARGUMENT;
    }

    if (range != NULL) {
        n = snprintf(out + at, size - at,
                     "%" PRId64 " %" PRIu32 " %" PRIu32 " %" PRId64 " %" PRId64 " %" PRIu32 "\n",
                     range->base_offset, range->from_pos, range->to_pos, range->from_offset,
                     range->to_offset, range->crc);
    } else {
        n = snprintf(out + at, size - at, "%08" PRIx32 "\n", sti_crc32c(0, out, at));
    }

    if (n < 0 || (size_t)n >= size - at) {
        return STI_E_INVALID_ARGUMENT;
    }

    *len = at + (size_t)n;
    return STI_OK;
}

/* Parse a line of six numbers. */
static bool take_range(const char **text, struct sti_damage_range *out)
{
    int64_t from_pos, to_pos, crc;
    if (!take_number(text, ' ', 0, INT64_MAX, &out->base_offset) ||
        !take_number(text, ' ', 0, STI_LOG_POS_MAX, &from_pos) ||
        !take_number(text, ' ', from_pos, STI_LOG_POS_MAX, &to_pos) ||
        !take_number(text, ' ', 0, INT64_MAX - 1, &out->from_offset) ||
        !take_number(text, ' ', out->from_offset + 1, INT64_MAX, &out->to_offset) ||
        !take_number(text, '\n', 0, UINT32_MAX, &crc)) {
        return false;
    }

    out->from_pos = (uint32_t)from_pos;
    out->to_pos = (uint32_t)to_pos;
    out->crc = (uint32_t)crc;
    return true;
}

int sti_damage_next(const char *text, size_t len, size_t *at, struct sti_damage_range *out,
                    struct sti_err *err)
{
    struct sti_damage_range got = {0};
    const char *next = text + *at;
    int64_t version = -1;

    if (*at == 0) {
        if (!checksum_matches(text, len)) {
            next = len < CHECKSUM_LINE_LEN ? text : text + len - CHECKSUM_LINE_LEN;
            return parse_result(STI_E_DATA_LOSS, text, next, at, STI_FILE_DAMAGE, err);
        }

        if (!take_number(&next, '\n', 0, INT64_MAX, &version) || version != 0) {
            return parse_result(version > 0 ? STI_E_UNSUPPORTED : STI_E_DATA_LOSS, text, text, at,
                                STI_FILE_DAMAGE, err);
        }
    }

    if (next + CHECKSUM_LINE_LEN == text + len) {
        *at = (size_t)(next - text);
        return STI_E_END;
    }

    const char *line = next;
    if (!take_range(&next, &got) || next + CHECKSUM_LINE_LEN > text + len) {
        return parse_result(STI_E_DATA_LOSS, text, line, at, STI_FILE_DAMAGE, err);
    }

    *out = got;
    *at = (size_t)(next - text);
    return STI_OK;
}
