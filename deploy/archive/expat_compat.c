/* expat_compat.c -- what tools/dist.sh links with Debian's libexpat.a, to get a shared library that
 * runs on glibc 2.34. The linker's --wrap sends expat's uses of two symbols here. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/random.h>

/* The static library is compiled for programs, so it cannot refer to a variable of glibc. */
FILE *compat_stderr __asm__("__wrap_stderr");
extern FILE *glibc_stderr __asm__("__real_stderr");

__attribute__((constructor)) static void copy_stderr(void)
{
    compat_stderr = glibc_stderr;
}

/* arc4random_buf is new in glibc 2.36. expat takes the salt of its hash tables from it, which is
 * far below the 256 bytes that getentropy can return. Like the original, this cannot fail. */
void compat_random(void *buffer, size_t len) __asm__("__wrap_arc4random_buf");

void compat_random(void *buffer, size_t len)
{
    if (getentropy(buffer, len) != 0) {
        abort();
    }
}
