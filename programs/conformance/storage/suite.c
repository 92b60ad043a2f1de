/* suite.c -- defines the storage suite for the runner. */
#include "cases.h"

#include <stdcountof.h>

#define ROW(case_name, caps_, timeout, promise_)                                                   \
    {.name = #case_name,                                                                           \
     .promise = (promise_),                                                                        \
     .run = storage_case_##case_name,                                                              \
     .caps = (caps_),                                                                              \
     .timeout_s = (timeout)},

static const struct conform_case cases[] = {STORAGE_CASES(ROW)};
static const char *const cap_names[] = {"STI_STORAGE_DURABLE", "STI_STORAGE_FILES",
                                        "STI_STORAGE_BLOBS", "STI_STORAGE_NO_WAIT", NULL};

const struct conform_suite conform_storage_suite = {.name = "storage",
                                                    .iface = STI_STORAGE_ID,
                                                    .major = STI_STORAGE_MAJOR,
                                                    .minor_min = 0,
                                                    .cases = cases,
                                                    .case_count = countof(cases),
                                                    .cap_names = cap_names};
