/* storage_needs.h -- what the settings of a topic need from its storage engine. */
#ifndef STREAMIT_BROKER_CATALOG_STORAGE_NEEDS_H
#define STREAMIT_BROKER_CATALOG_STORAGE_NEEDS_H

#include "broker/catalog/placement.h"
#include "broker/catalog/topic_config.h"

/* The CATALOG_STORAGE_* that a topic with these values needs. */
static inline uint32_t catalog_storage_needs(const struct topic_config *values)
{
    return (topic_config_compacts(values) ? CATALOG_STORAGE_COMPACT : 0u) |
           (values->must_sync ? CATALOG_STORAGE_SYNC : 0u);
}

/* Describe a storage that lacks `missing`, which is not 0, for the message of a refusal. */
static inline const char *catalog_storage_problem(uint32_t missing)
{
    return (missing & CATALOG_STORAGE_COMPACT) != 0
               ? "cannot compact; use cleanup.policy=delete, or another storage"
               : "is not durable; use flush.policy=onroll, or another storage";
}

#endif /* STREAMIT_BROKER_CATALOG_STORAGE_NEEDS_H */
