/* sleep.c -- measures how late the machine wakes a thread that only sleeps.
 *
 *     raw_sleep          {"late_max_ms":N,"late_pct":N,"real_time":B}
 *
 * One thread on each CPU sleeps 2 ms at a time, until the standard input ends. As root they are
 * real-time threads: then only the kernel or the hypervisor can delay them. `late_pct` is the share
 * of the time that the worst thread lost in delays of more than 1 ms.
 */
#include <pthread.h>
#include <sched.h>
#include <stdatomic.h>
#include <stdbool.h>

#include "../raw.h"

#define SLEEP_S 0.002
#define LATE_S  0.001

struct sleeper {
    pthread_t thread;
    size_t cpu;
    double max_s, lost_s;
};

static atomic_bool ended;

static void *sleeper_main(void *arg)
{
    struct sleeper *sleeper = arg;
    cpu_set_t one;

    CPU_ZERO(&one);
    CPU_SET(sleeper->cpu, &one);
    (void)sched_setaffinity(0, sizeof one, &one);

    while (!ended) {
        double due = raw_now_s() + SLEEP_S;
        raw_sleep_until(due);
        double late = raw_now_s() - due;
        sleeper->max_s = late > sleeper->max_s ? late : sleeper->max_s;
        sleeper->lost_s += late > LATE_S ? late : 0;
    }
    return NULL;
}

int main(int argc, char **argv)
{
    static struct sleeper sleepers[CPU_SETSIZE];
    size_t count = 0;
    cpu_set_t cpus;
    (void)argv;

    if (argc != 1) {
        raw_usage("raw_sleep");
    }
    if (sched_getaffinity(0, sizeof cpus, &cpus) != 0) {
        raw_die("sched_getaffinity");
    }

    /* The threads inherit the policy. */
    bool real_time = sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){1}) == 0;
    double begin = raw_now_s(), max_s = 0, lost_s = 0;

    for (size_t cpu = 0; cpu < CPU_SETSIZE; cpu++) {
        if (CPU_ISSET(cpu, &cpus)) {
            struct sleeper *sleeper = &sleepers[count++];
            sleeper->cpu = cpu;
            errno = pthread_create(&sleeper->thread, NULL, sleeper_main, sleeper);
            if (errno != 0) {
                raw_die("thread");
            }
        }
    }

    while (getchar() != EOF) {
    }

    ended = true;
    for (size_t i = 0; i < count; i++) {
        (void)pthread_join(sleepers[i].thread, NULL);
        max_s = sleepers[i].max_s > max_s ? sleepers[i].max_s : max_s;
        lost_s = sleepers[i].lost_s > lost_s ? sleepers[i].lost_s : lost_s;
    }

    (void)printf("{\"late_max_ms\":%.3f,\"late_pct\":%.3f,\"real_time\":%s}\n", max_s * 1e3,
                 lost_s / (raw_now_s() - begin) * 100, real_time ? "true" : "false");
    return EXIT_SUCCESS;
}
