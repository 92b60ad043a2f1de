/* names.h -- the names and patterns with which a command selects topics or groups.
 *
 * A pattern has the wildcards of the shell, and must match the whole name. To read or delete what
 * belongs to the broker or to a plugin, a user must give its name: no pattern selects it. Only
 * the pattern that a group follows is not matched here, but by the broker.
 */
#ifndef STREAMIT_CLI_NAMES_H
#define STREAMIT_CLI_NAMES_H

#include <stdbool.h>

/* True if the text has *, ? or [. No topic has such a name, but a group may. */
bool cli_is_pattern(const char *text);
/* True if a pattern selects the topic. It selects neither __* nor _schemas. */
bool cli_pattern_selects_topic(const char *pattern, const char *topic);
/* True if a pattern selects the group. It does not select a plugin's, which is streamit.*. */
bool cli_pattern_selects_group(const char *pattern, const char *group);

/* True if a topic could have this name. */
bool cli_is_topic_name(const char *text);
/* True for a pattern that has only wildcards and the characters of topic names. */
bool cli_is_topic_pattern(const char *text);

#endif /* STREAMIT_CLI_NAMES_H */
