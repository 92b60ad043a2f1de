/* property_line.h -- reads the lines KEY=VALUE of a file with librdkafka's properties. */
#ifndef FORWARDER_PROPERTY_LINE_H
#define FORWARDER_PROPERTY_LINE_H

#include <stdbool.h>

/* Split one line in place, and remove the blanks around its key and its value. As in Java, a
 * colon may take the place of the =. Any part of a line may be a secret: see property.h.
 * @param key  out: NULL for an empty line, and for a comment, which begins with #
 * @return false if the line has another form */
bool fwd_property_split(char *line, char **key, char **value);

#endif /* FORWARDER_PROPERTY_LINE_H */
