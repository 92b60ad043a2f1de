/* parallel.h -- makes a blocking call for each item of a list, several at a time. */
#ifndef STREAMIT_CLI_PARALLEL_H
#define STREAMIT_CLI_PARALLEL_H

#include "streamit/client.h"

/* Load item `i`. Runs on several threads at once. Leave *result NULL to skip the item. */
typedef int cli_load_fn(void *ctx, size_t i, void **result, struct sti_err *err);
/* Use and free a result. Runs on one thread at a time, in the order of the items. */
typedef void cli_visit_fn(void *ctx, void *result);

/* Load and visit `count` items, and wait for all of them. An error stops further loads.
 * @param visit  NULL: `load` returns no results, and no item waits for the earlier ones
 * @return STI_OK, or the first error of `load` */
[[nodiscard]] int cli_parallel(size_t count, cli_load_fn *load, cli_visit_fn *visit, void *ctx,
                               struct sti_err *err);

/* Describe all topics, and call `visit` as above. It borrows the description.
 * @return STI_OK, or the first error of the client */
[[nodiscard]] int cli_each_topic(struct sti_client *client,
                                 void (*visit)(void *ctx,
                                               const struct sti_admin_description *topic),
                                 void *ctx, struct sti_err *err);

#endif /* STREAMIT_CLI_PARALLEL_H */
