/* virtual_cluster.c -- registers the fakes with a virtual host, and starts a clustered broker. */
#include "virtual_cluster.h"

#include <stdlib.h>

#include "cluster_fixture.h"

struct virtual_host *vh;
struct virtual_node *vnode;

struct fixture *virtual_cluster_new(void)
{
    static const char id[] = "00000000000000000000000000000001";
    const struct sti_node facts = {
        .node_id = SELF, .last_end = STI_END_ORDERLY, .data_dir = "/nonexistent", .disk_id = id};

    vh = virtual_host_new(1);
    struct virtual_node *node = vnode = virtual_node_new(vh, &facts, id);
    struct fixture *fix = fix_new_on(virtual_node_host(node, "broker"));

    virtual_node_provide(node, "storage_mmap", &fix->fs->vtable.iface, fix->fs);
    virtual_node_provide(node, "metadata", &fix->fm->vtable.iface, fix->fm);
    virtual_node_provide(node, "replication", &fix->fr->vtable.iface, fix->fr);
    virtual_node_provide(node, "assignment", &fake_assignment.iface, NULL);
    virtual_node_provide(node, "peer", &fix->fp->vtable.iface, fix->fp);
    return fix;
}

void virtual_cluster_start(struct fixture *fix, uint32_t level)
{
    /* This node supports no higher level, so the cluster cannot finalize one by itself. */
    const struct catalog_node oldest = {
        .id = NODES + 1, .level = level, .address = "", .rack = "", .version = ""};
    size_t len;

    uint8_t *command = catalog_encode_register(&(struct catalog_register){.node = &oldest}, &len);
    fake_metadata_append(fix->fm, command, len);
    free(command);

    command = catalog_encode_level(level, &len);
    fake_metadata_append(fix->fm, command, len);
    free(command);

    cl_start(fix);
    for (int32_t id = SECOND; id <= NODES; id++) {
        cl_join(fix, id);
    }
}

int virtual_cluster_teardown(void **state)
{
    fix_free(*state);
    virtual_host_free(vh);
    return 0;
}
