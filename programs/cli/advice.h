/* advice.h -- what `streamit doctor` says about each kind of finding. */
#ifndef STREAMIT_CLI_ADVICE_H
#define STREAMIT_CLI_ADVICE_H

#include <stdbool.h>
#include <stddef.h>

struct advice {
    const char *name;
    bool problem; /* it fails now or will fail under load; false: a risk */
    const char *why;
    const char *remedy; /* " T " stands for a topic */
};

enum { ADVICE_MAX = 160 };

/* One entry for each kind of finding, the worst first. There are at most ADVICE_MAX. */
extern const struct advice advice[];
extern const size_t advice_count;

#endif /* STREAMIT_CLI_ADVICE_H */
