/* wire.c -- the parts of wire.h that are not inline. */
#include "wire.h"

/* A group has no length, so each level reads all levels within it again. A schema nests no deeper. */
enum { GROUP_DEPTH_MAX = 32 };

struct wire wire_group_skip(struct wire in, struct wire_field *group, int depth)
{
    struct wire_field inner = {0};

    while (depth <= GROUP_DEPTH_MAX && !in.failed && inner.wire != WIRE_GROUP_END) {
        group->value = (uint64_t)(in.at - group->data);
        wire_read(&in, &inner, depth);
    }
    if (inner.number != group->number) {
        (void)wire_fail(&in);
    }
    return in;
}

bool wire_next(struct wire *in, struct wire_field *field)
{
    if (in->at == in->end) {
        return false;
    }

    wire_read(in, field, 0);
    return !in->failed;
}
