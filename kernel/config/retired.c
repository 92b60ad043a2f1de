/* retired.c -- the table of removed options; see retired.h. */
#include "kernel/config/retired.h"

#include <string.h>

static const struct kernel_retired retired[] = {
    {"storage_mmap", "journal_min_partitions", "journal_bytes_max"},
};

const struct kernel_retired *kernel_retired_find(const char *plugin, const char *key)
{
    for (size_t i = 0; i < sizeof retired / sizeof *retired; i++) {
        if (strcmp(retired[i].key, key) == 0 && strcmp(retired[i].plugin, plugin) == 0) {
            return &retired[i];
        }
    }
    return NULL;
}
