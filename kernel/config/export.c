/* export.c -- converts libconfig's tree to JSON. */
#include "kernel/config/export.h"

#include <apr_general.h>
#include <libconfig.h>
#include <stdbool.h>

#include "kernel/config/config_text.h"
#include "lib/base/xalloc.h"

/* Returns NULL for a value that JSON cannot hold; it is then left out. */
static json_t *setting_json(const config_setting_t *setting)
{
    switch (config_setting_type(setting)) {
    case CONFIG_TYPE_INT:
    case CONFIG_TYPE_INT64:
        return json_integer(config_setting_get_int64(setting));
    case CONFIG_TYPE_FLOAT:
        return json_real(config_setting_get_float(setting));
    case CONFIG_TYPE_BOOL:
        return json_boolean(config_setting_get_bool(setting));
    case CONFIG_TYPE_STRING:
        return json_string(config_setting_get_string(setting));
    default:
        break;
    }

    bool is_group = config_setting_is_group(setting);
    json_t *members = xcheck(is_group ? json_object() : json_array());
    for (int i = 0; i < config_setting_length(setting); i++) {
        const config_setting_t *member = config_setting_get_elem(setting, (unsigned)i);
        if (is_group) {
            json_object_set_new(members, config_setting_name(member), setting_json(member));
        } else {
            json_array_append_new(members, setting_json(member));
        }
    }
    return members;
}

static int parse(const struct kernel_config_text *text, json_t **out, struct sti_err *err)
{
    config_t config;
    int rc = STI_OK;

    config_init(&config);
    if (config_read_string(&config, text->text) == CONFIG_TRUE) {
        *out = setting_json(config_root_setting(&config));
    } else {
        struct kernel_config_line origin =
            kernel_config_text_origin(text, (unsigned)config_error_line(&config));
        rc = sti_err_set(err, STI_E_CONFIG, "%s:%u: %s", origin.file, origin.line,
                         config_error_text(&config));
    }

    config_destroy(&config);
    return rc;
}

int kernel_config_export(const char *path, json_t **out, struct sti_err *err)
{
    struct kernel_config_text text;
    apr_pool_t *pool;

    *out = NULL;
    if (apr_initialize() != APR_SUCCESS || apr_pool_create(&pool, NULL) != APR_SUCCESS) {
        xalloc_fail();
    }

    int rc = kernel_config_text_read(pool, path, &text, err);
    if (rc == STI_OK) {
        rc = parse(&text, out, err);
    }

    apr_pool_destroy(pool);
    apr_terminate();
    return rc;
}
