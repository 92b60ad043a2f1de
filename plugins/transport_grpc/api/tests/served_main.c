/* served_main.c -- a transport in front of the fake broker, for clients in other languages.
 *
 * Prints "port N" when it accepts. Standard input: a line "drain" drains, end of file stops.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>
#include <stdio.h>
#include <string.h>

#include "served.h"

static void serve(void **state)
{
    struct served *f = served_new("poller_threads=2 fetch_response_bytes_max=1048576", 0);
    char line[64];
    struct sti_err err;
    (void)state;

    printf("port %d\n", f->port);
    fflush(stdout);

    while (fgets(line, sizeof line, stdin) != NULL) {
        if (strcmp(line, "drain\n") == 0) {
            printf("drained %s\n", sti_status_name(served_drain(f, 5000, &err)));
            fflush(stdout);
        }
    }
    served_free(f);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(serve)};
    served_file = argc > 1 ? argv[1] : "";
    return cmocka_run_group_tests(tests, NULL, NULL);
}
