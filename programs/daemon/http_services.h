/* http_services.h -- `streamitd --http-services`: records over HTTP and the schema registry, for a
 * configuration file that does not name them. Main thread only. */
#ifndef STREAMIT_DAEMON_HTTP_SERVICES_H
#define STREAMIT_DAEMON_HTTP_SERVICES_H

#include "kernel/node.h"

/* Two functions for kernel_node_args.add_instances. The first adds only the plugin serde, which
 * every node gets if it is installed. The second also adds the services. */
void serde_add(struct kernel_config *config, const char *plugin_dir);
void http_services_add(struct kernel_config *config, const char *plugin_dir);
/* Print the address of each service that the node has, and why it is not the usual one. */
void http_services_print(struct kernel_node *node);

#endif /* STREAMIT_DAEMON_HTTP_SERVICES_H */
