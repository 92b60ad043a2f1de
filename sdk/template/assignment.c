/* myplugin: assigns the partitions of a consumer group to its members by rendezvous hashing.
 *
 * Each partition goes to the subscriber with the highest hash of member and partition. The result
 * does not depend on earlier assignments, and when a member joins or leaves, only its own
 * partitions move. The members get only roughly equal numbers of partitions, so the plugin does not
 * set STI_ASSIGNMENT_BALANCED.
 *
 * streamit/assignment.h has the contract. `assign` must be pure: it may not use the clock or random
 * numbers.
 */
#include <stdlib.h>

#include "streamit/assignment.h"
#include "streamit/plugin.h"

/* Different seeds keep equal names of different kinds apart. */
enum { SEED_INSTANCE = 1, SEED_MEMBER = 2, SEED_TOPIC = 3 };

/* FNV-1a */
static uint64_t hash_text(uint64_t hash, const char *text)
{
    for (; *text != '\0'; text++) {
        hash = (hash ^ (uint8_t)*text) * UINT64_C(0x100000001b3);
    }
    return hash;
}

/* The finalizer of splitmix64: every output bit depends on every input bit. */
static uint64_t mix(uint64_t hash)
{
    hash = (hash ^ (hash >> 30)) * UINT64_C(0xbf58476d1ce4e5b9);
    hash = (hash ^ (hash >> 27)) * UINT64_C(0x94d049bb133111eb);
    return hash ^ (hash >> 31);
}

/* Hash a static member by its instance ID, which stays the same after a restart. */
static uint64_t hash_member(const struct sti_assignment_member *member)
{
    if (member->instance_id[0] != '\0') {
        return hash_text(SEED_INSTANCE, member->instance_id);
    }
    return hash_text(SEED_MEMBER, member->member_id);
}

static int assign(void *self, const struct sti_assignment_input *input, uint32_t *assignees,
                  struct sti_err *err)
{
    (void)self;

    /* The highest hash so far for each partition. calloc may return NULL for 0 items. */
    uint64_t *best = (uint64_t *)calloc(input->partition_count + 1u, sizeof(uint64_t));
    if (best == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory to assign %u partitions",
                           input->partition_count);
    }

    for (uint32_t p = 0; p < input->partition_count; p++) {
        assignees[p] = STI_ASSIGNMENT_NOBODY;
    }

    for (uint32_t m = 0; m < input->member_count; m++) {
        const struct sti_assignment_member *member = input->members[m];
        uint64_t id = hash_member(member);

        for (uint32_t i = 0; i < member->topic_count; i++) {
            const struct sti_assignment_topic *topic = input->topics[member->topics[i]];
            uint64_t seed = mix(id ^ mix(hash_text(SEED_TOPIC, topic->name)));

            for (uint32_t p = 0; p < topic->partition_count; p++) {
                uint32_t at = topic->first + p;
                uint64_t hash = mix(seed + p);

                /* A tie must not depend on the order of the members in the input. */
                bool better = assignees[at] == STI_ASSIGNMENT_NOBODY || hash > best[at] ||
                              (hash == best[at] &&
                               sti_assignment_compare(member, input->members[assignees[at]]) < 0);
                if (better) {
                    assignees[at] = m;
                    best[at] = hash;
                }
            }
        }
    }

    free(best);
    return STI_OK;
}

/* ---- lifecycle: an instance has no state */

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    (void)conf;
    (void)err;
    *self = (void *)(uintptr_t)host;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    (void)self;
    (void)err;
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)self;
    (void)deadline_ms;
    (void)err;
    return STI_OK;
}

static void destroy(void *self)
{
    (void)self;
}

static const struct sti_assignment assignment = {
    .iface = {.struct_size = sizeof(struct sti_assignment),
              .major = STI_ASSIGNMENT_MAJOR,
              .minor = STI_ASSIGNMENT_MINOR,
              .id = STI_ASSIGNMENT_ID,
              .caps = 0},
    .assign = assign,
};
static const struct sti_iface *const provides[] = {&assignment.iface, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof(struct sti_lifecycle),
                                          .create = create,
                                          .start = start,
                                          .stop = stop,
                                          .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,           /* the oldest ABI version that the plugin needs */
    .flags = STI_PLUGIN_LIVE, /* it can stop while the node goes on */
    .name = "myplugin",
    .version = "0.1.0",
    .license = "Apache-2.0",
    .summary = "Assigns partitions to members of consumer groups by a hash.",
    .provides = provides,
    .life = &life,
};
