/* stdfds.c -- reserves closed standard descriptors. It uses plain system calls, because it runs
 * before a sanitizer's library is initialized.
 */
#include "lib/base/stdfds.h"

#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

__attribute__((no_sanitize("address", "thread", "undefined"))) void stdfds_init(void)
{
    for (int fd = STDIN_FILENO; fd <= STDERR_FILENO; fd++) {
        /* open returns the lowest free number, which is `fd`: the lower ones are open by now. */
        if (syscall(SYS_fcntl, fd, F_GETFD) < 0) {
            (void)syscall(SYS_openat, AT_FDCWD, "/dev/null",
                          fd == STDIN_FILENO ? O_WRONLY : O_RDONLY);
        }
    }
}

/* The dynamic loader runs .preinit_array before any constructor. */
__attribute__((section(".preinit_array"), used)) static void (*const first)(void) = stdfds_init;
