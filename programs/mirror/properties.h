/* properties.h -- reads the lines KEY=VALUE of a file with librdkafka's properties. */
#ifndef STREAMIT_MIRROR_PROPERTIES_H
#define STREAMIT_MIRROR_PROPERTIES_H

#include <stdbool.h>

/* Split one line in place, and remove the blanks around its key and its value.
 * @param key  out: NULL for an empty line, and for a comment, which begins with #
 * @return false if the line has another form */
bool properties_split(char *line, char **key, char **value);

#endif /* STREAMIT_MIRROR_PROPERTIES_H */
