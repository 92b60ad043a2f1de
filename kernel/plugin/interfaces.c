/* interfaces.c -- the table of the SDK's interfaces and of their required slots. */
#include "kernel/plugin/interfaces.h"

#include <inttypes.h>
#include <stdcountof.h>

#include "streamit/assignment.h"
#include "streamit/auth.h"
#include "streamit/broker.h"
#include "streamit/gateway.h"
#include "streamit/http.h"
#include "streamit/identity.h"
#include "streamit/metadata.h"
#include "streamit/metrics.h"
#include "streamit/objects.h"
#include "streamit/peer.h"
#include "streamit/protocol.h"
#include "streamit/replication.h"
#include "streamit/storage.h"
#include "streamit/transport.h"
#include "streamit/validator.h"

enum { ID_MAX = 64 };

#define SLOT(type, slot)                                                                           \
    {                                                                                              \
#slot, offsetof(struct type, slot), 0                                                      \
    }
#define SLOT_WITH(type, slot, promise) {#slot, offsetof(struct type, slot), (promise)}

static const struct kernel_slot storage_slots[] = {
    SLOT(sti_storage, open),
    SLOT(sti_storage, configure),
    SLOT(sti_storage, state),
    SLOT(sti_storage, append),
    SLOT(sti_storage, read),
    SLOT_WITH(sti_storage, sync, STI_STORAGE_DURABLE),
    SLOT(sti_storage, offset_for_time),
    SLOT(sti_storage, truncate),
    SLOT(sti_storage, trim),
    SLOT(sti_storage, segment),
    SLOT(sti_storage, usage),
    SLOT(sti_storage, close),
    SLOT(sti_storage, remove),
    SLOT(sti_storage, list),
    SLOT_WITH(sti_storage, blob_put, STI_STORAGE_BLOBS),
    SLOT_WITH(sti_storage, blob_get, STI_STORAGE_BLOBS),
    SLOT(sti_storage, headers),
    SLOT(sti_storage, reset),
};

static const struct kernel_slot broker_slots[] = {
    SLOT(sti_broker, produce),        SLOT(sti_broker, fetch),
    SLOT(sti_broker, fetch_cancel),   SLOT(sti_broker, list_offsets),
    SLOT(sti_broker, create_topic),   SLOT(sti_broker, alter_topic),
    SLOT(sti_broker, delete_topic),   SLOT(sti_broker, list_topics),
    SLOT(sti_broker, describe_topic), SLOT(sti_broker, find_leader),
    SLOT(sti_broker, admit),
};

static const struct kernel_slot gateway_slots[] = {
    SLOT(sti_gateway, open),    SLOT(sti_gateway, close),     SLOT(sti_gateway, poll),
    SLOT(sti_gateway, publish), SLOT(sti_gateway, subscribe), SLOT(sti_gateway, unsubscribe),
    SLOT(sti_gateway, pause),   SLOT(sti_gateway, resume),
};

static const struct kernel_slot metadata_slots[] = {
    SLOT(sti_metadata, open),
    SLOT(sti_metadata, propose),
    SLOT(sti_metadata, is_leader),
    SLOT(sti_metadata, close),
    SLOT(sti_metadata, note_put),
    SLOT(sti_metadata, note_get),
    SLOT_WITH(sti_metadata, members, STI_METADATA_REPLICATED),
};

static const struct kernel_slot replication_slots[] = {
    SLOT(sti_replication, open),
    SLOT(sti_replication, role),
    SLOT(sti_replication, progress),
    SLOT(sti_replication, close),
};

static const struct kernel_slot peer_slots[] = {
    SLOT(sti_peer, serve), SLOT(sti_peer, withdraw), SLOT(sti_peer, respond),
    SLOT(sti_peer, dial),  SLOT(sti_peer, call),     SLOT(sti_peer, cancel),
    SLOT(sti_peer, sever), SLOT(sti_peer, hang_up),  SLOT(sti_peer, info),
};

static const struct kernel_slot objects_slots[] = {
    SLOT(sti_objects, put),    SLOT(sti_objects, get),    SLOT(sti_objects, list),
    SLOT(sti_objects, remove), SLOT(sti_objects, cancel), SLOT(sti_objects, location),
};

static const struct kernel_slot transport_slots[] = {SLOT(sti_transport, endpoint),
                                                     SLOT(sti_transport, offers)};
static const struct kernel_slot protocol_slots[] = {SLOT(sti_protocol, receive)};
static const struct kernel_slot http_slots[] = {SLOT(sti_http, request)};
static const struct kernel_slot metrics_slots[] = {SLOT(sti_metrics, export_now)};
static const struct kernel_slot assignment_slots[] = {SLOT(sti_assignment, assign)};
static const struct kernel_slot validator_slots[] = {SLOT(sti_validator, check)};
static const struct kernel_slot auth_slots[] = {
    SLOT(sti_auth, authenticate),
    SLOT(sti_auth, authorize),
    SLOT_WITH(sti_auth, load, STI_AUTH_MANAGED),
    SLOT_WITH(sti_auth, manage, STI_AUTH_MANAGED),
    SLOT_WITH(sti_auth, login, STI_AUTH_MANAGED),
    SLOT_WITH(sti_auth, reachable, STI_AUTH_MANAGED),
    SLOT_WITH(sti_auth, exchange, STI_AUTH_SCRAM),
    SLOT_WITH(sti_auth, login_policy, STI_AUTH_IDENTITIES),
    SLOT_WITH(sti_auth, has_user, STI_AUTH_IDENTITIES)};
static const struct kernel_slot identity_slots[] = {
    SLOT_WITH(sti_identity, verify_password, STI_IDENTITY_PASSWORDS),
    SLOT_WITH(sti_identity, verify_token, STI_IDENTITY_TOKENS)};

enum { ONE, MANY }; /* ONE: a plugin that needs the interface must choose one provider */

/* `last` is the last slot of the vtable in the minor `oldest`. Later slots are optional, so older
 * plugins still load. */
#define INTERFACE(name, lower, oldest, last, binds, swap)                                          \
    {STI_##name##_ID,                                                                              \
     STI_##name##_MAJOR,                                                                           \
     STI_##name##_MINOR,                                                                           \
     (oldest),                                                                                     \
     offsetof(struct sti_##lower, last) + sizeof(void *),                                          \
     lower##_slots,                                                                                \
     countof(lower##_slots),                                                                       \
     (binds) == ONE,                                                                               \
     KERNEL_SWAP_##swap}

static const struct kernel_interface interfaces[] = {
    INTERFACE(STORAGE, storage, 0, blob_get, MANY, ADD_REMOVE),
    INTERFACE(BROKER, broker, STI_BROKER_MINOR_MIN, plugins, MANY, NEVER),
    INTERFACE(GATEWAY, gateway, 0, resume, MANY, NEVER),
    INTERFACE(METADATA, metadata, 0, remove, ONE, NEVER),
    INTERFACE(REPLICATION, replication, 0, close, ONE, NEVER),
    INTERFACE(PEER, peer, 0, info, MANY, NEVER), /* one may wrap another */
    INTERFACE(TRANSPORT, transport, 0, offers, MANY, ALL),
    INTERFACE(PROTOCOL, protocol, 0, unsubscribed, ONE, ALL),
    INTERFACE(HTTP, http, 0, unsubscribed, ONE, ALL),
    INTERFACE(METRICS, metrics, 0, export_now, MANY, ALL),
    INTERFACE(ASSIGNMENT, assignment, 0, assign, ONE, ALL),
    INTERFACE(AUTH, auth, STI_AUTH_MINOR_MIN, has_user, MANY, NEVER),
    INTERFACE(IDENTITY, identity, 0, still_valid, MANY, NEVER),
    INTERFACE(OBJECTS, objects, 0, location, ONE, ADD_REMOVE),
    INTERFACE(VALIDATOR, validator, 0, check, MANY, ALL),
};

const struct kernel_interface *kernel_interface_at(size_t index)
{
    return index < countof(interfaces) ? &interfaces[index] : NULL;
}

const struct kernel_interface *kernel_interface_find(const char *id)
{
    for (size_t i = 0; i < countof(interfaces); i++) {
        if (strcmp(interfaces[i].id, id) == 0) {
            return &interfaces[i];
        }
    }
    return NULL;
}

int kernel_interface_check_need(const char *id, uint16_t major, uint16_t minor, struct sti_err *err)
{
    const struct kernel_interface *known = kernel_interface_find(id);
    if (known != NULL && major == known->major && minor < known->minor_min) {
        return sti_err_set(err, STI_E_ABI_MISMATCH,
                           "needs %s %u.%u, which has changed in %u.%u: rebuild the plugin against "
                           "this SDK",
                           id, major, minor, known->major, known->minor_min);
    }
    return STI_OK;
}

const char *kernel_interface_below(const struct sti_plugin *desc, enum kernel_swap wanted)
{
    for (size_t i = 0; desc->provides != NULL && desc->provides[i] != NULL; i++) {
        const struct kernel_interface *known = kernel_interface_find(desc->provides[i]->id);
        if (known != NULL && known->swap < wanted) {
            return known->id;
        }
    }
    return NULL;
}

static bool slot_is_null(const struct sti_iface *iface, size_t offset)
{
    /* The vtable of an older plugin may end before this slot. */
    void *slot = NULL;
    if (offset + sizeof slot <= iface->struct_size) {
        memcpy(&slot, (const char *)iface + offset, sizeof slot);
    }
    return slot == NULL;
}

static int check_slots(const struct sti_iface *iface, const struct kernel_interface *known,
                       struct sti_err *err)
{
    /* The slots that every provider needs are reported first. */
    for (size_t i = 0; i < known->slot_count; i++) {
        const struct kernel_slot *slot = &known->slots[i];
        if (slot->caps == 0 && slot_is_null(iface, slot->offset)) {
            return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                               "%s: slot %s is null, expected a function: fill it in", iface->id,
                               slot->name);
        }
    }

    /* Callers test a capability, and then call its slots without a test for NULL. */
    for (size_t i = 0; i < known->slot_count; i++) {
        const struct kernel_slot *slot = &known->slots[i];
        bool is_promised = (slot->caps & iface->caps) != 0;
        if (is_promised && slot_is_null(iface, slot->offset)) {
            return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                               "%s: caps 0x%" PRIx64 " promise 0x%" PRIx64
                               ", which needs slot %s, and that is null: fill it in or withdraw "
                               "the promise",
                               iface->id, iface->caps, slot->caps, slot->name);
        }
    }

    return STI_OK;
}

int kernel_interface_check(const struct sti_iface *iface, struct sti_err *err)
{
    if (iface->struct_size < sizeof *iface) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "interface: struct_size %" PRIu32 ", expected at least %zu: rebuild the "
                           "plugin",
                           iface->struct_size, sizeof *iface);
    }
    if (iface->id == NULL || iface->id[0] == '\0' || strnlen(iface->id, ID_MAX + 1) > ID_MAX) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "interface: id of 0 bytes or more than %d, expected a name such as "
                           "streamit.storage: correct the descriptor",
                           ID_MAX);
    }

    /* Plugins may define interfaces among themselves, which the kernel cannot check. */
    const struct kernel_interface *known = kernel_interface_find(iface->id);
    if (known == NULL) {
        return STI_OK;
    }

    if (iface->major != known->major) {
        return sti_err_set(
            err, STI_E_ABI_MISMATCH,
            "%s: interface %u.%u, kernel expects %u.%u (major %u): rebuild the plugin "
            "against this SDK",
            iface->id, iface->major, iface->minor, known->major, known->minor, known->major);
    }

    if (iface->minor < known->minor_min) {
        return sti_err_set(err, STI_E_ABI_MISMATCH,
                           "%s: interface %u.%u, kernel needs %u.%u or later: rebuild the plugin "
                           "against this SDK",
                           iface->id, iface->major, iface->minor, known->major, known->minor_min);
    }
    if (known->major == 0 && iface->minor > known->minor) { /* its layout may have changed */
        return sti_err_set(err, STI_E_ABI_MISMATCH,
                           "%s: interface 0.%u, kernel supports up to 0.%u: upgrade StreamIt or "
                           "rebuild the plugin",
                           iface->id, iface->minor, known->minor);
    }

    if (iface->struct_size < known->size_min) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "%s: struct_size %" PRIu32 ", expected at least %zu: rebuild the plugin "
                           "against this SDK",
                           iface->id, iface->struct_size, known->size_min);
    }

    /* Compaction needs both steps, so neither is of use alone. */
    if (strcmp(iface->id, STI_STORAGE_ID) == 0) {
        bool has_stage = !slot_is_null(iface, offsetof(struct sti_storage, stage));
        bool has_replace = !slot_is_null(iface, offsetof(struct sti_storage, replace));
        if (has_stage != has_replace) {
            return sti_err_set(
                err, STI_E_PLUGIN_REFUSED,
                "%s: one of the slots stage and replace is null: fill in both, or none", iface->id);
        }
    }

    return check_slots(iface, known, err);
}
