/* downloads.h -- requests to the registry, and the downloads of schemas for streamit.schemas. */
#ifndef STREAMIT_PLUGINS_VALIDATOR_SCHEMA_ID_DOWNLOADS_H
#define STREAMIT_PLUGINS_VALIDATOR_SCHEMA_ID_DOWNLOADS_H

#include "lib/https/https.h"
#include "schema_id.h"
#include "streamit/schemas.h"

struct schema_downloads {
    const struct sti_host *host;
    const struct schema_conf *conf;
    struct https_worker worker;
    pthread_mutex_t mu;  /* a leaf; it protects the list and the results in it */
    struct list entries; /* oldest first; only the worker removes them */
};

/* Request a path below the registry's URL. It returns like https_get, but HTTP 404 is STI_OK.
 * @thread the worker's */
[[nodiscard]] int schema_registry_get(struct https_worker *worker, const struct schema_conf *conf,
                                      const char *path, struct buffer *body, struct sti_err *err);

/* Find the ids that a record's id or GUID stands for. It returns like schema_registry_get. */
[[nodiscard]] int schema_ids_get(struct https_worker *worker, const struct schema_conf *conf,
                                 const struct sti_schema_id *id, struct schema_ids *ids,
                                 struct sti_err *err);

/* Initialize downloads that are all zero. The caller starts and stops their worker, which must run
 * schema_downloads_run with them. */
void schema_downloads_init(struct schema_downloads *downloads, const struct sti_host *host,
                           const struct schema_conf *conf);
void schema_downloads_fini(struct schema_downloads *downloads);
uint32_t schema_downloads_run(void *arg);

/* See `get` in streamit/schemas.h. */
[[nodiscard]] int schema_downloads_get(struct schema_downloads *downloads,
                                       const struct sti_schema_query *query, struct sti_err *err);

#endif /* STREAMIT_PLUGINS_VALIDATOR_SCHEMA_ID_DOWNLOADS_H */
