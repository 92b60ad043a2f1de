/* rules.c -- rules that fail, shorten or delay calls. The rules are in a mapped file, which the
 * test writes while the process runs. Each rule counts its matches and its faults, so that the test
 * can check that the fault happened.
 */
#undef _FILE_OFFSET_BITS
#include <fcntl.h>
#include <fnmatch.h>
#include <signal.h>
#include <stdatomic.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "faultfs.h"

static struct faultfs_control *control;

bool faultfs_control_open(const char *path)
{
    long fd = syscall(SYS_openat, AT_FDCWD, path, O_RDWR | O_CLOEXEC, 0);
    if (fd < 0) {
        return false;
    }

    long map =
        syscall(SYS_mmap, NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, (int)fd, 0);
    (void)syscall(SYS_close, (int)fd);

    if (map == -1) {
        return false;
    }

    control = (struct faultfs_control *)map;
    return control->magic == FAULTFS_CONTROL_MAGIC && control->rules_count == FAULTFS_RULES;
}

bool faultfs_control_on(void)
{
    return control != NULL;
}

struct faultfs_file *faultfs_control_files(void)
{
    return control->files;
}

/* The next random number of the rule (splitmix64). */
static uint64_t next_random(struct faultfs_rule *rule)
{
    uint64_t z = atomic_fetch_add(&rule->random, UINT64_C(0x9e3779b97f4a7c15)) +
                 UINT64_C(0x9e3779b97f4a7c15);
    z = (z ^ z >> 30) * UINT64_C(0xbf58476d1ce4e5b9);
    z = (z ^ z >> 27) * UINT64_C(0x94d049bb133111eb);
    return z ^ z >> 31;
}

static bool matches(const struct faultfs_rule *rule, enum faultfs_call call, const char *path)
{
    return atomic_load(&rule->active) != 0 && (rule->calls & (uint32_t)call) != 0 &&
           (rule->path[0] == '\0' || fnmatch(rule->path, path, 0) == 0);
}

static bool hits(struct faultfs_rule *rule)
{
    if (atomic_fetch_add(&rule->seen, 1) < rule->after ||
        (rule->per_million != 0 && next_random(rule) % 1000000u >= rule->per_million)) {
        return false;
    }
    if (rule->times != 0 && atomic_load(&rule->hits) >= rule->times) {
        return false;
    }

    (void)atomic_fetch_add(&rule->hits, 1);
    return true;
}

/* The delay ends early if the rule is cleared, as when a hung disk responds again. */
static void delay(const struct faultfs_rule *rule)
{
    enum { STEP_US = 50000 };

    for (uint32_t us = rule->delay_us; us > 0 && atomic_load(&rule->active) != 0;) {
        uint32_t step_us = us < STEP_US ? us : STEP_US;
        struct timespec left = {.tv_nsec = (long)step_us * 1000};
        while (nanosleep(&left, &left) != 0) {
        }
        us -= step_us;
    }
}

int faultfs_fault(enum faultfs_call call, const char *path, size_t *len)
{
    int error = 0;
    for (int i = 0; control != NULL && i < FAULTFS_RULES && error == 0; i++) {
        struct faultfs_rule *rule = &control->rules[i];
        if (!matches(rule, call, path) || !hits(rule)) {
            continue;
        }

        delay(rule);
        if (rule->kill != 0) {
            (void)kill(getpid(), SIGKILL);
        }

        if (rule->error == FAULTFS_SHORT && len != NULL) {
            *len = *len > 1 ? *len / 2 : *len;
        } else if (rule->error > 0) {
            error = rule->error;
        }
    }

    return error;
}
