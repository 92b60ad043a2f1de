/* discovery.h -- asks a cluster where its own schema registry is. */
#ifndef STREAMIT_CLI_DISCOVERY_H
#define STREAMIT_CLI_DISCOVERY_H

#include "cli.h"

/* Ask any node that responds, after cli_connect. This needs no right.
 * @param out  returned: {"cluster_id": ID, "urls": [URL, ...]}, the most likely URL first; or NULL
 * @return STI_OK; STI_E_UNSUPPORTED: the node has no registry; as sti_admin_call @thread any */
int cli_registry_locate(const struct cli *cli, json_t **out, struct sti_err *err);

#endif /* STREAMIT_CLI_DISCOVERY_H */
