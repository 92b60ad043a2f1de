/* streamit/validator.h -- interface "streamit.validator": accepts or refuses the records of a topic
 * before they are stored. Since ABI 1.1.
 *
 * The topic setting `validator` names an instance, and `validator.config` is a text for it. The
 * leader of a partition calls `check` for each produced batch, after it has verified the format.
 * One refused record refuses its whole batch. Followers do not call it, and neither do transaction
 * markers or the copies of a mirror.
 *
 * Caveats. A batch may be checked several times, and an accepted batch may still fail. Clients
 * decide which records share a batch. So the result for a record must not depend on other records
 * or on earlier calls. The retry of a stored batch succeeds even if `check` now refuses it.
 * Keys, values and headers are untrusted bytes without a terminating zero. Never change them.
 *
 * Tests. `streamit-conform FILE.so` tests these rules.
 */
#ifndef STREAMIT_VALIDATOR_H
#define STREAMIT_VALIDATOR_H

#include "streamit/plugin.h"
#include "streamit/record_batch.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_VALIDATOR_ID    "streamit.validator"
#define STI_VALIDATOR_MAJOR 1
#define STI_VALIDATOR_MINOR 0

/* One batch to check. All pointers are borrowed until `check` returns, and none is NULL. */
struct sti_validation {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    const char *config;    /* validator.config of the topic; "" if it is not set */
    const char *principal; /* of the producer: "User:alice", or "User:anonymous" */
    const char *client;    /* for limits: the principal, or the address of an anonymous producer */
    uint64_t received_us;  /* STI_CLOCK_MONOTONIC; it stays the same while the request waits */
    struct sti_batch_iter *records; /* for sti_validation_next */
    /* The index of the record that sti_validation_next has returned last; -1 before the first. A
     * refusal names this record. */
    int32_t record;
    /* With STI_E_UNAVAILABLE the plugin may set this. The request then waits, and the batch is
     * checked again after about this time, or after at most 100 ms. Later batches of the connection
     * wait behind it. If this stays 0, or after half of the request's timeout, the producer must
     * retry. */
    uint32_t retry_after_ms;
};

struct sti_validator {
    struct sti_iface iface; /* id STI_VALIDATOR_ID */

    /* Check a value of validator.config: up to 1,024 printable ASCII characters. It must be fast,
     * and store nothing: `check` may get a text that only another node has seen. Any thread, from
     * `create` on. Optional; without it, only the empty text is valid.
     * @return STI_OK; STI_E_INVALID_ARGUMENT with the reason */
    int (*configure)(void *self, const char *config, struct sti_err *err);

    /* Check a batch. It must not wait for a disk or the network. Its time counts for the producer's
     * quota request_percentage. Executor threads; several batches at once.
     * @return STI_OK; STI_E_INVALID_ARGUMENT: batch->record is refused. The producer and the log
     * get the first 135 bytes of the reason, so it must not quote the record.
     * STI_E_UNAVAILABLE: there is no result now. The broker treats all other errors like this
     * one */
    int (*check)(void *self, struct sti_validation *batch, struct sti_err *err);
};

/* The vtable of a binding of this interface. */
static inline const struct sti_validator *sti_validator_of(const struct sti_binding *binding)
{
    return (const struct sti_validator *)(const void *)binding->vtable;
}

/* Read the next record. Its `offset` is its index in the batch. This needs libstreamit-batch.
 * @return false after the last one */
static inline bool sti_validation_next(struct sti_validation *batch, struct sti_record *record)
{
    if (sti_batch_iter_next(batch->records, record, NULL) != STI_OK) {
        return false;
    }
    batch->record++;
    return true;
}

/* Define the whole descriptor of a validator that has no options and no state, in C11 or C++20. A
 * reload can replace it. Its functions get the instance's `const struct sti_host *` as `self`. */
#define STI_VALIDATOR_PLUGIN(its_name, its_version, its_license, its_summary, its_configure,       \
                             its_check)                                                            \
    static int sti_create_(const struct sti_host *host, const void *conf, void **self,             \
                           struct sti_err *err)                                                    \
    {                                                                                              \
        (void)conf, (void)err;                                                                     \
        *self = (void *)(uintptr_t)host;                                                           \
        return STI_OK;                                                                             \
    }                                                                                              \
    static int sti_start_(void *self, struct sti_err *err)                                         \
    {                                                                                              \
        (void)self, (void)err;                                                                     \
        return STI_OK;                                                                             \
    }                                                                                              \
    static int sti_stop_(void *self, uint32_t deadline_ms, struct sti_err *err)                    \
    {                                                                                              \
        (void)self, (void)deadline_ms, (void)err;                                                  \
        return STI_OK;                                                                             \
    }                                                                                              \
    static void sti_destroy_(void *self)                                                           \
    {                                                                                              \
        (void)self;                                                                                \
    }                                                                                              \
    static const struct sti_lifecycle sti_life_ = {.struct_size = sizeof(struct sti_lifecycle),    \
                                                   .create = sti_create_,                          \
                                                   .start = sti_start_,                            \
                                                   .stop = sti_stop_,                              \
                                                   .destroy = sti_destroy_};                       \
    static const struct sti_validator sti_validator_ = {                                           \
        .iface = {.struct_size = sizeof(struct sti_validator),                                     \
                  .major = STI_VALIDATOR_MAJOR,                                                    \
                  .minor = STI_VALIDATOR_MINOR,                                                    \
                  .id = STI_VALIDATOR_ID},                                                         \
        .configure = (its_configure),                                                              \
        .check = (its_check)};                                                                     \
    static const struct sti_iface *const sti_provides_[] = {&sti_validator_.iface, NULL};          \
    STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {.magic = STI_PLUGIN_MAGIC,             \
                                                            .struct_size =                         \
                                                                sizeof(struct sti_plugin),         \
                                                            .abi_major = STI_ABI_MAJOR,            \
                                                            .abi_minor = 1,                        \
                                                            .flags = STI_PLUGIN_LIVE,              \
                                                            .name = (its_name),                    \
                                                            .version = (its_version),              \
                                                            .license = (its_license),              \
                                                            .summary = (its_summary),              \
                                                            .provides = sti_provides_,             \
                                                            .life = &sti_life_}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_VALIDATOR_H */
