/* virtual_cluster.h -- the cluster of cluster_fixture.h on a virtual host.
 *
 * The tasks of the broker run while the test waits or calls virtual_host_run.
 */
#ifndef STREAMIT_BROKER_TESTS_VIRTUAL_CLUSTER_H
#define STREAMIT_BROKER_TESTS_VIRTUAL_CLUSTER_H

#include "fixture.h"
#include "virtual_host.h"

extern struct virtual_host *vh;
extern struct virtual_node *vnode;

/* Create the fixture without starting it, so that the test can change the fakes. */
struct fixture *virtual_cluster_new(void);
/* Start the broker in a cluster of three nodes, with this feature level. */
void virtual_cluster_start(struct fixture *fix, uint32_t level);
int virtual_cluster_teardown(void **state);

#endif /* STREAMIT_BROKER_TESTS_VIRTUAL_CLUSTER_H */
