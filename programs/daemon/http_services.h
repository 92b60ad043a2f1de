/* http_services.h -- `streamitd --http-services`: records over HTTP and the schema registry, for a
 * configuration file that does not name them. Main thread only. */
#ifndef STREAMIT_DAEMON_HTTP_SERVICES_H
#define STREAMIT_DAEMON_HTTP_SERVICES_H

#include "kernel/node.h"

/* The function kernel_node_args.add_instances. */
void http_services_add(struct kernel_config *config, const char *plugin_dir);
/* Print the address of each service that the node has, and why it is not the usual one. */
void http_services_print(struct kernel_node *node);

#endif /* STREAMIT_DAEMON_HTTP_SERVICES_H */
