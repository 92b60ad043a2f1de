/* load_generator.h -- generated record values and their schedule, for `produce --size` and
 * `bench`. */
#ifndef STREAMIT_CLI_LOAD_GENERATOR_H
#define STREAMIT_CLI_LOAD_GENERATOR_H

#include "cli.h"

/* A source of incompressible values of one size: windows into a pool of random bytes. A copy of the
 * struct shares the pool, and has its own position. */
struct load_values {
    uint8_t *pool;
    size_t size, pos;
};

/* Create the pool for values of `size` bytes.
 * @return STI_OK, STI_E_NO_MEMORY */
[[nodiscard]] int load_values_init(struct load_values *values, size_t size, struct sti_err *err);
/* Return the next value, which is borrowed until load_values_fini. */
const uint8_t *load_values_next(struct load_values *values);
/* Free the pool; call it for only one of the copies. A zeroed struct is allowed. */
void load_values_fini(struct load_values *values);

/* Return the time at which record `index` is due, at `rate` (> 0) records per second. */
uint64_t load_due_us(uint64_t started_us, uint64_t index, double rate);
/* Sleep until `due_us`. A signal ends the sleep early. */
void load_wait(uint64_t due_us);
/* Minimize the calling thread's timer slack, so that its sleeps end on time. */
void load_exact_sleep(void);

#endif /* STREAMIT_CLI_LOAD_GENERATOR_H */
