/* confine.c -- lets a helper program give up all that it does not need: see streamit/child.h. */
#include "streamit/child.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "streamit/minmax.h"

/* Lower a limit. One that is already lower stays. */
static void limit_set(__rlimit_resource_t resource, rlim_t soft, rlim_t hard)
{
    struct rlimit limit = {0};
    (void)getrlimit(resource, &limit);

    limit = (struct rlimit){MIN(soft, limit.rlim_max), MIN(hard, limit.rlim_max)};
    if (setrlimit(resource, &limit) != 0) {
        _exit(EXIT_FAILURE);
    }
}

#define ALLOW(call)                                                                                \
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, (call), 0, 1), BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)

/* Let all system calls fail, except those for memory, for time and for the open socket. This is a
 * second defense, so the program also runs where seccomp is not available, as in an emulator. */
static void system_calls_restrict(void)
{
#if defined(__x86_64__) || defined(__aarch64__)
#ifdef __x86_64__
    const uint32_t architecture = AUDIT_ARCH_X86_64;
#else
    const uint32_t architecture = AUDIT_ARCH_AARCH64;
#endif
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, arch)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, architecture, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_KILL_PROCESS),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        ALLOW(SYS_read),
        ALLOW(SYS_write),
        ALLOW(SYS_brk),
        ALLOW(SYS_mmap),
        ALLOW(SYS_mremap),
        ALLOW(SYS_munmap),
        ALLOW(SYS_futex),
        ALLOW(SYS_clock_gettime),
        ALLOW(SYS_setitimer),
        ALLOW(SYS_exit_group),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EPERM)};

    struct sock_fprog program = {countof(filter), filter};
    (void)prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    (void)prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program);
#endif
}

void sti_child_confine(uint64_t memory_bytes, uint32_t cpu_s)
{
    /* If the node has died before this call, the input ends, and so does the program. */
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);

    /* If the machine or the container runs out of memory, the kernel shall not choose the node. */
    int fd = open("/proc/self/oom_score_adj", O_WRONLY | O_CLOEXEC);
    if (fd >= 0) {
        ssize_t written = write(fd, "1000", 4);
        (void)written;
        (void)close(fd);
    }

    /* A client must not be able to fill the disk with core dumps. */
    (void)prctl(PR_SET_DUMPABLE, 0);

    if (cpu_s > 0) {
        limit_set(RLIMIT_CPU, cpu_s, cpu_s + 1);
    }

    /* A sanitizer needs terabytes of address space, and coverage writes files. */
    if (!STREAMIT_SANITIZED) {
        limit_set(RLIMIT_AS, memory_bytes, memory_bytes);
        limit_set(RLIMIT_NOFILE, 0, 0);
        system_calls_restrict();
    }
}
