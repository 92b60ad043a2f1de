/* interfaces.h -- the interfaces of the SDK: versions, required slots, and which capability needs
 * which slots.
 *
 * The kernel calls none of these functions. It checks that they are there, so that an incomplete
 * vtable is found when the plugin is loaded and not at the first call. For an interface that is not
 * part of the SDK, only the header is checked.
 */
#ifndef STREAMIT_KERNEL_PLUGIN_INTERFACES_H
#define STREAMIT_KERNEL_PLUGIN_INTERFACES_H

#include "streamit/plugin.h"

struct kernel_slot {
    const char *name;
    size_t offset;
    uint64_t caps; /* required with any of these capabilities; 0: always */
};

/* What a reload may do with an instance that provides an interface. */
enum kernel_swap {
    KERNEL_SWAP_NEVER,      /* it holds the state of every partition, or others have relied on it */
    KERNEL_SWAP_ADD_REMOVE, /* it holds data, so no other instance can take over */
    KERNEL_SWAP_ALL
};

struct kernel_interface {
    const char *id;
    uint16_t major, minor; /* the version in this kernel's SDK */
    uint16_t minor_min;    /* the lowest minor that is compatible with it */
    size_t size_min;       /* of the vtable at minor_min           */
    const struct kernel_slot *slots;
    size_t slot_count;
    bool single; /* a plugin that needs it uses one instance, so it must be able to choose */
    enum kernel_swap swap;
};

/* Find an interface of the SDK by its id. @return NULL if there is none */
const struct kernel_interface *kernel_interface_find(const char *id);
/* The interface with this index. @return NULL after the last one */
const struct kernel_interface *kernel_interface_at(size_t index);

/* The id of a plugin's first interface that allows less than `wanted`, or NULL. */
const char *kernel_interface_below(const struct sti_plugin *desc, enum kernel_swap wanted);

/* Check one vtable: its header, its size, and the slots that its capabilities require.
 * @return STI_OK, STI_E_ABI_MISMATCH (major, minor), STI_E_PLUGIN_REFUSED. The message starts with
 * the interface's id. */
[[nodiscard]] int kernel_interface_check(const struct sti_iface *iface, struct sti_err *err);
/* Check that a plugin which uses this version of an interface knows its present layout. An
 * interface with major 0 may have changed since.
 * @return STI_OK, STI_E_ABI_MISMATCH */
[[nodiscard]] int kernel_interface_check_need(const char *id, uint16_t major, uint16_t minor,
                                              struct sti_err *err);

#endif /* STREAMIT_KERNEL_PLUGIN_INTERFACES_H */
