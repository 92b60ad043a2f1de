/* discovery.h -- asks a cluster where its own schema registry is. */
#ifndef STREAMIT_CLI_DISCOVERY_H
#define STREAMIT_CLI_DISCOVERY_H

#include "cli.h"

/* Ask any node that responds, after cli_connect. This needs no right.
 * @param skip  prefer a node that is not among this many at the start of --server
 * @param out   returned: {"cluster_id": ID, "urls": [URL, ...], "has_more": whether a larger `skip`
 *              asks another node}, the most likely URL first; or NULL
 * @return STI_OK; STI_E_UNSUPPORTED: the node has no registry; as sti_admin_call @thread any */
[[nodiscard]] int cli_registry_locate(const struct cli *cli, size_t skip, json_t **out,
                                      struct sti_err *err);

#endif /* STREAMIT_CLI_DISCOVERY_H */
