/* hanging_resolver.c -- for LD_PRELOAD: a name server that never responds to names that end with
 * ".hangs.test". A thread that waits for it is named "hanging lookup". */
#include <dlfcn.h>
#include <netdb.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

typedef int lookup_fn(const char *name, const char *service, const struct addrinfo *hints,
                      struct addrinfo **out);

/* It has another name in C, because the header declares other names for the parameters. */
__attribute__((visibility("default"))) lookup_fn hanging_lookup __asm__("getaddrinfo");

int hanging_lookup(const char *name, const char *service, const struct addrinfo *hints,
                   struct addrinfo **out)
{
    if (name != NULL && strstr(name, ".hangs.test") != NULL) {
        (void)prctl(PR_SET_NAME, "hanging lookup");
        for (;;) {
            pause();
        }
    }

    lookup_fn *real;
    void *symbol = dlsym(RTLD_NEXT, "getaddrinfo");
    memcpy((void *)&real, (const void *)&symbol, sizeof real);
    return real(name, service, hints, out);
}
