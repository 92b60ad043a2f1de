/* properties.c -- see properties.h. */
#include "properties.h"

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

bool properties_split(char *line, char **key, char **value)
{
    *key = *value = NULL;
    line = trim(line);
    if (line[0] == '\0' || line[0] == '#') {
        return true;
    }

    char *equals = strchr(line, '=');
    if (equals == NULL || equals == line) {
        return false;
    }

    *equals = '\0';
    *key = trim(line);
    *value = trim(equals + 1);
    return true;
}
