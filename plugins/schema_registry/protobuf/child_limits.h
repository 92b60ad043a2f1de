/* child_limits.h -- the limits that the child program sets for itself, and that the node reports. */
#ifndef SCHEMA_REGISTRY_CHILD_LIMITS_H
#define SCHEMA_REGISTRY_CHILD_LIMITS_H

#define SR_PB_PROGRAM "schema_registry_protobuf"

enum {
    SR_PB_MEMORY_MIB_MAX = 256, /* of address space */
    SR_PB_CPU_S_MAX = 2,
    SR_PB_WALL_S_MAX = 12, /* so that the CPU time runs out first, also on a busy machine */
    SR_PB_DEPTH_MAX = 64,
    SR_PB_TEXT_BYTES_MAX = 2 << 20, /* after printing, which adds white space */
    SR_PB_REPLY_BYTES_MAX = 16 << 20,
    SR_PB_EXIT_NO_MEMORY = 3 /* the exit status at the limit on memory */
};

#endif
