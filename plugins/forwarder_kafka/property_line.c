/* property_line.c -- see property_line.h. */
#include "property_line.h"

#include <string.h>

static char *trim(char *text)
{
    static const char blanks[] = " \t\r\n";
    text += strspn(text, blanks);
    for (size_t len = strlen(text); len > 0 && strchr(blanks, text[len - 1]) != NULL; len--) {
        text[len - 1] = '\0';
    }
    return text;
}

bool fwd_property_split(char *line, char **key, char **value)
{
    *key = *value = NULL;
    line = trim(line);
    if (line[0] == '\0' || line[0] == '#') {
        return true;
    }

    char *end = line + strcspn(line, "=: \t");
    char *separator = end + strspn(end, " \t");
    if (end == line || (*separator != '=' && *separator != ':')) {
        return false;
    }

    *value = trim(separator + 1);
    *end = '\0';
    *key = line;
    return true;
}
