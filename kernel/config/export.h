/* export.h -- a configuration file as JSON, for bug reports. */
#ifndef STREAMIT_KERNEL_CONFIG_EXPORT_H
#define STREAMIT_KERNEL_CONFIG_EXPORT_H

#include <jansson.h>

#include "streamit/status.h"

/* Parse a file and those that it includes. Options are not checked, references to variables and
 * files are not resolved, and the caller must remove secrets.
 * @param out  returned: release it with json_decref
 * @return STI_OK, STI_E_CONFIG  @thread main */
[[nodiscard]] int kernel_config_export(const char *path, json_t **out, struct sti_err *err);

#endif /* STREAMIT_KERNEL_CONFIG_EXPORT_H */
