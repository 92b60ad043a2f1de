/* model.h -- a plain state machine and file helpers for the tests of this folder. */
#ifndef STREAMIT_LIB_METADATA_LOG_TESTS_MODEL_H
#define STREAMIT_LIB_METADATA_LOG_TESTS_MODEL_H

#include "streamit/metadata.h"

enum { MODEL_MAX = 4096 };

/* Remembers each command's first bytes by index; its snapshot is that list. */
struct model {
    uint64_t count;             /* index of the last command applied or restored */
    uint32_t values[MODEL_MAX]; /* of command i + 1 */
    uint32_t restores, snapshots;
    int verdict, fatal; /* the verdict of apply, and its return value */
    bool gap;           /* a command came out of order */
    int leader_calls;
};

extern const struct sti_metadata_fsm model_fsm;

/* Read or write a whole file. The caller frees the result of model_load. */
uint8_t *model_load(const char *dir, const char *name, size_t *len);
void model_store(const char *dir, const char *name, const uint8_t *data, size_t len);
/* Count the files whose names begin with `prefix`. */
unsigned model_files(const char *dir, const char *prefix);

#endif /* STREAMIT_LIB_METADATA_LOG_TESTS_MODEL_H */
