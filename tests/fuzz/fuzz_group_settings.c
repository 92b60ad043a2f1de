/* fuzz_group_settings.c -- fuzzes the values of group settings, their command and their snapshots.
 *
 * Each line of the input is a change: a byte that selects the setting, one that names the group,
 * and the value, where none is a reset. The whole input is also used as an encoded GroupSettings.
 */
#include "broker/catalog/catalog.h"
#include "broker/catalog/group_config.h"
#include "fuzz.h"
#include "lib/base/buffer.h"

enum { STEPS_MAX = 50, VERSION_TAG = 1 << 3, ALTER_GROUP_TAG = 26 << 3 | 2 };

static struct catalog catalog = {.mu = PTHREAD_MUTEX_INITIALIZER};

/* `command` is given. @return its verdict, or the error of its decoding */
static int apply(uint8_t *command, size_t len)
{
    struct catalog_image *next;
    int verdict;
    int rc =
        catalog_apply(catalog.image, catalog.image->index + 1, command, len, &next, &verdict, NULL);

    free(command);
    if (rc == STI_OK) {
        catalog_publish(&catalog, next);
    }
    return rc == STI_OK ? verdict : rc;
}

static void apply_line(const char *line)
{
    char name[] = {line[1], '\0'}, number[UNITS_TEXT_MAX];
    int index = (uint8_t)(line[0] - 'a') % GROUP_SETTING_COUNT;
    const char *value = line[2] == '\0' ? NULL : group_setting_stored(index, line + 2, number);
    const struct catalog_group_change change = {
        name, line, line, {{group_settings[index].key, value}}, 1};
    size_t len;
    int verdict = catalog_check_group(catalog.image, &change, NULL);
    uint8_t *command = catalog_encode_group(&change, &len);

    FUZZ_EXPECT(apply(command, len) == verdict);
    const struct catalog_group *group = catalog_group_find(catalog.image, name);
    const char *stored = group == NULL ? NULL : group->values[index];
    FUZZ_EXPECT(verdict != STI_OK ||
                (stored == NULL || value == NULL ? stored == value : strcmp(stored, value) == 0));
}

static int on_write(void *ctx, const void *data, size_t len, struct sti_err *err)
{
    (void)err;
    buffer_put(ctx, data, len);
    return STI_OK;
}

static struct buffer snapshot_of(const struct catalog_image *image)
{
    struct buffer out = {0};
    FUZZ_EXPECT(catalog_snapshot(image, &(struct sti_metadata_sink){.write = on_write, .ctx = &out},
                                 NULL) == STI_OK);
    return out;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    char *text = strndup(len > 0 ? (const char *)data : "", len), *rest = text, *line;
    struct buffer command = {0};
    struct catalog_image *restored;

    catalog.image = catalog_image_copy(NULL, 0);
    catalog.image->level = CATALOG_LEVEL_QUEUES;

    for (int step = 0; step < STEPS_MAX && (line = strsep(&rest, "\n")) != NULL; step++) {
        if (strlen(line) >= 2) {
            apply_line(line);
        }
    }

    buffer_put_uvarint(&command, VERSION_TAG);
    buffer_put_uvarint(&command, CATALOG_LEVEL_QUEUES);
    buffer_put_uvarint(&command, ALTER_GROUP_TAG);
    buffer_put_uvarint(&command, len);
    buffer_put(&command, data, len);
    FUZZ_EXPECT(apply(command.data, command.len) != STI_E_UNSUPPORTED);

    struct buffer first = snapshot_of(catalog.image);
    FUZZ_EXPECT(catalog_restore(1, first.data, first.len, &restored, NULL) == STI_OK);
    struct buffer second = snapshot_of(restored);
    FUZZ_EXPECT(restored->group_count == catalog.image->group_count && first.len == second.len &&
                memcmp(first.data, second.data, first.len) == 0);

    catalog_unref(restored);
    catalog_unref(catalog.image);
    free(first.data);
    free(second.data);
    free(text);
    return 0;
}
