/* streamit/option_file.h -- the file that the value of an option comes from. Since ABI 1.6.
 *
 * The kernel reads an option that is given as `file:PATH` only at a start or a reload. A plugin that
 * uses a short-lived token needs the path, to read the file again.
 */
#ifndef STREAMIT_OPTION_FILE_H
#define STREAMIT_OPTION_FILE_H

#include <string.h>

/* Get that path. The kernel stores it behind the zero that ends the value, so a plugin that calls
 * this must declare an `abi_minor` of at least 6. Any thread.
 * @param value  the pointer that the kernel has filled in for a string, and not a copy; or NULL
 * @return valid as long as `value`; NULL if the option is not set, or not read from a file */
static inline const char *sti_option_file(const char *value)
{
    const char *path = value == NULL ? "" : value + strlen(value) + 1;
    return path[0] == '\0' ? NULL : path;
}

#endif /* STREAMIT_OPTION_FILE_H */
