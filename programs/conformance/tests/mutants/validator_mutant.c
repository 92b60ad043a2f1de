/* validator_mutant.c -- a validator that refuses long values, with one planted bug. */
#include <unistd.h>

#include "bugs.h"
#include "streamit/validator.h"

static const enum bug bug = BUG;
#define IS(name) (bug == BUG_validator_##name)

static size_t len_max = 3;

static int configure(void *self, const char *config, struct sti_err *err)
{
    (void)self;
    (void)err;

    if (IS(config_stored)) {
        len_max = strlen(config);
    }
    return STI_OK;
}

static int refuse(struct sti_validation *batch, const struct sti_record *record,
                  struct sti_err *err)
{
    if (IS(index_wrong)) {
        batch->record = 0;
    } else if (IS(record_changed)) {
        *(uint8_t *)(uintptr_t)record->value ^= 1;
    }

    return sti_err_set(IS(reason_missing) ? NULL : err,
                       IS(status_wrong) ? STI_E_CORRUPT_BATCH : STI_E_INVALID_ARGUMENT,
                       "the value is too long%.*s", IS(record_quoted) ? (int)record->value_len : 0,
                       (const char *)record->value);
}

static int check(void *self, struct sti_validation *batch, struct sti_err *err)
{
    struct sti_record record;
    (void)self;

    if (IS(blocks)) {
        (void)usleep(1000);
    }

    while (sti_validation_next(batch, &record) && !(IS(first_only) && batch->record > 0)) {
        if (record.value_len > len_max) {
            return refuse(batch, &record, err);
        }
    }
    return STI_OK;
}

STI_VALIDATOR_PLUGIN("mutant", "0.1.0", "Apache-2.0", "A validator with one bug planted.",
                     configure, check);
