/* threads_end.c -- waits for the threads of gRPC's C core to end before LeakSanitizer runs.
 *
 * grpc_shutdown() returns before its threads have ended, and LeakSanitizer can crash on a thread
 * that ends while the process exits. A build with AddressSanitizer therefore links this file into
 * everything that uses gRPC; destructors run before the leak check. The wait is bounded, because
 * the threads never end if the program exits without a shutdown.
 */
#include <dirent.h>
#include <time.h>

enum { WAIT_MS_MAX = 2000 };

static int threads(void)
{
    DIR *tasks = opendir("/proc/self/task");
    if (tasks == NULL) {
        return 1;
    }

    int count = -2; /* "." and ".." */
    while (readdir(tasks) != NULL) {
        count++;
    }

    (void)closedir(tasks);
    return count;
}

__attribute__((destructor)) static void threads_end(void)
{
    const struct timespec step = {.tv_nsec = 1000000};
    for (int ms = 0; ms < WAIT_MS_MAX && threads() > 1; ms++) {
        (void)nanosleep(&step, NULL);
    }
}
