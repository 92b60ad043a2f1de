/* names.c -- tells names from patterns, and matches patterns; see names.h. */
#include "names.h"

#include <fnmatch.h>
#include <string.h>

#include "streamit/broker.h"
#include "streamit/gateway.h"

#define TOPIC_CHARACTERS "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-"

bool cli_is_pattern(const char *text)
{
    return strpbrk(text, "*?[") != NULL;
}

bool cli_pattern_selects_topic(const char *pattern, const char *topic)
{
    bool is_internal = strncmp(topic, "__", 2) == 0 || strcmp(topic, "_schemas") == 0;
    return !is_internal && fnmatch(pattern, topic, 0) == 0;
}

bool cli_pattern_selects_group(const char *pattern, const char *group)
{
    bool is_internal =
        strncmp(group, STI_PLUGIN_GROUP_PREFIX, strlen(STI_PLUGIN_GROUP_PREFIX)) == 0;
    return !is_internal && fnmatch(pattern, group, 0) == 0;
}

bool cli_is_topic_name(const char *text)
{
    size_t len = strspn(text, TOPIC_CHARACTERS);
    bool is_folder = strcmp(text, ".") == 0 || strcmp(text, "..") == 0;
    return text[len] == '\0' && len > 0 && len <= STI_TOPIC_NAME_MAX && !is_folder;
}

bool cli_is_topic_pattern(const char *text)
{
    return cli_is_pattern(text) && text[strspn(text, TOPIC_CHARACTERS "*?[]!^")] == '\0';
}
