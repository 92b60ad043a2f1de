/* settings.c -- parses and prints the settings of topics and groups. */
#include <string.h>

#include "cli.h"
#include "lib/base/units.h"

bool cli_setting_parse(struct cli *cli, struct cli_settings *settings, char *text, bool alter)
{
    char *equals = strchr(text, '=');
    if (equals == NULL || equals == text) {
        (void)cli_usage(cli, "--config: expected KEY=VALUE, found \"%s\"", text);
        return false;
    }

    if (settings->count == CLI_SETTINGS_MAX) {
        (void)cli_usage(cli, "--config: more than %d settings", CLI_SETTINGS_MAX);
        return false;
    }

    *equals = '\0';
    settings->rows[settings->count++] = (struct sti_admin_setting){
        .key = text, .value = alter && equals[1] == '\0' ? NULL : equals + 1};
    return true;
}

const char *cli_no_effect(const struct sti_admin_config *config)
{
    static const char prefix[] = "No effect. ";
    return strcmp(config->source, "default") != 0 &&
                   strncmp(config->help, prefix, sizeof prefix - 1) == 0
               ? config->help + sizeof prefix - 1
               : NULL;
}

/* Return the unit that ends the name of a setting, or NULL. */
static const char *unit_of(const char *key)
{
    size_t len = strlen(key);
    if (len > 3 && strcmp(key + len - 3, ".ms") == 0) {
        return "ms";
    }
    if (len > 6 && strcmp(key + len - 6, ".bytes") == 0) {
        return "bytes";
    }
    return NULL;
}

void cli_print_settings(const struct sti_admin_config *config, size_t count)
{
    static const struct cli_column columns[] = {{"SETTING", "key", 0},
                                                {"VALUE", "value", CLI_COLUMN_CUT},
                                                {"FROM", "source", 0},
                                                {NULL, NULL, 0}};
    json_t *rows = json_array();

    for (size_t i = 0; i < count; i++) {
        const struct sti_admin_config *c = &config[i];
        const char *unit = unit_of(c->key);
        char text[UNITS_TEXT_MAX];
        int64_t number;

        bool explain = unit != NULL && units_parse(NULL, c->value, &number);
        if (explain && (number == -1 || number == INT64_MAX)) {
            snprintf(text, sizeof text, "unlimited");
        } else if (explain) {
            units_text(unit, number, text);
            explain = strlen(text) < strlen(c->value);
        }

        json_t *value = explain ? json_sprintf("%s (%s)", c->value, text) : json_string(c->value);
        json_array_append_new(
            rows, json_pack("{s:s,s:o,s:s}", "key", c->key, "value", value, "source", c->source));
    }

    cli_print_table(rows, columns);
    json_decref(rows);

    /* The server begins the help like this if the default flush.policy does not apply. */
    static const char not_synced[] = "Not synced. ";
    const char *gap = "\n";
    for (size_t i = 0; i < count; i++) {
        const char *reason = cli_no_effect(&config[i]);
        if (reason != NULL) {
            fputs(gap, stdout);
            cli_line(stdout, "%s: the value that was set has no effect. %s", config[i].key, reason);
            gap = "";
        } else if (strncmp(config[i].help, not_synced, sizeof not_synced - 1) == 0) {
            fputs(gap, stdout);
            cli_line(stdout, "%s: %s", config[i].key, config[i].help + sizeof not_synced - 1);
            gap = "";
        }
    }
}

json_t *cli_settings_json(const struct sti_admin_config *config, size_t count)
{
    json_t *out = json_object();

    for (size_t i = 0; i < count; i++) {
        const struct sti_admin_config *c = &config[i];
        json_object_set_new(out, c->key,
                            json_pack("{s:s,s:s,s:s*}", "value", c->value, "source", c->source,
                                      "no_effect", cli_no_effect(c)));
    }
    return out;
}
