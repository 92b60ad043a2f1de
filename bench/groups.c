/* groups.c -- runs members of consumer groups, each with its own connection and thread.
 *
 *     groups HOST:PORT TOPIC PARTITIONS MEMBERS GROUPS      MEMBERS is a multiple of GROUPS
 *
 * The members connect, and then execute the commands from standard input, one per line. Each
 * command prints one JSON object. At the end of the input, the members leave and the program exits.
 *
 *     join         {"ms":N}            time until all partitions are assigned evenly
 *     leave        {"ms":N,"moved":N}  one member leaves: time until its partitions are reassigned,
 *                                      and how many partitions of other members moved
 *     commits N    {"per_s":N}         every member commits N times, one commit at a time
 *     calls N      {"per_s":N}         the same with FindLeader, which does almost no work
 */
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <unistd.h>

#include "raw.h"
#include "streamit/client.h"

enum { MEMBERS_MAX = 1000, PARTITIONS_MAX = 100000, TIMES_MAX = 1000000, LOOK_US = 100 };

static const char usage[] = "groups HOST:PORT TOPIC PARTITIONS MEMBERS GROUPS";

enum order { REST, JOIN, LEAVE, COMMITS, CALLS };

struct member {
    pthread_t thread;
    struct sti_client *client;
    struct sti_consumer *consumer;
    char group[16];
    _Atomic enum order order; /* the member resets it to REST when it is done */
    _Atomic int64_t has, gave_up;
};

static const char *servers, *topic;
static uint64_t partitions, member_count, group_count, times;
static struct member *members;

static void check(int rc, const struct sti_err *err)
{
    if (rc != STI_OK) {
        (void)fprintf(stderr, "error: %s: %s\n", sti_status_name(rc), err->msg);
        exit(EXIT_FAILURE);
    }
}

static void on_rebalance(void *arg, enum sti_rebalance what, const struct sti_assigned *rows,
                         size_t count)
{
    struct member *m = arg;
    (void)rows;
    if (what == STI_REBALANCE_ASSIGNED) {
        atomic_fetch_add(&m->has, (int64_t)count);
    } else {
        atomic_fetch_sub(&m->has, (int64_t)count);
        atomic_fetch_add(&m->gave_up, (int64_t)count);
    }
}

static void join(struct member *m)
{
    struct sti_subscription subscription;
    struct sti_consumer_config config;
    struct sti_err err;
    sti_consumer_config_init(&config);
    check(sti_consumer_new(&m->consumer, m->client, &config, NULL, 0, &err), &err);
    sti_subscription_init(&subscription);
    subscription.group = m->group;
    subscription.topics = &topic;
    subscription.topic_count = 1;
    subscription.commit_interval_ms = 0;
    subscription.on_rebalance = on_rebalance;
    subscription.arg = m;
    check(sti_consumer_subscribe(m->consumer, &subscription, &err), &err);
}

static void obey(struct member *m, enum order order)
{
    const struct sti_assigned offset = {.topic = topic, .timestamp_ms = -1};
    struct sti_admin_leader leader;
    struct sti_err err;
    if (order == JOIN) {
        join(m);
    } else if (order == LEAVE) {
        sti_consumer_close(m->consumer);
        m->consumer = NULL;
    }
    for (uint64_t i = 0; order == COMMITS && i < times; i++) {
        check(sti_consumer_commit(m->consumer, &offset, 1, &err), &err);
    }
    for (uint64_t i = 0; order == CALLS && i < times; i++) {
        check(sti_admin_find_leader(m->client, topic, 0, &leader, &err), &err);
    }
}

static void *live(void *arg)
{
    struct member *m = arg;
    struct sti_records records = {.struct_size = sizeof records};
    struct sti_err err;
    for (;;) {
        enum order order = atomic_load(&m->order);
        if (order != REST) {
            obey(m, order);
            atomic_store(&m->order, REST);
        } else if (m->consumer == NULL) {
            (void)usleep(LOOK_US);
        } else {
            int rc = sti_consumer_poll(m->consumer, 1000, &records, &err);
            check(rc == STI_E_WOULD_BLOCK || rc == STI_E_CANCELLED ? STI_OK : rc, &err);
        }
    }
    return NULL;
}

/* Give a command to all members. @return the seconds until all have executed it */
static double order_all(enum order order)
{
    double begin = raw_now_s();
    for (uint64_t i = 0; i < member_count; i++) {
        atomic_store(&members[i].order, order);
        if (members[i].consumer != NULL) {
            sti_consumer_wakeup(members[i].consumer);
        }
    }
    for (uint64_t i = 0; i < member_count; i++) {
        while (atomic_load(&members[i].order) != REST) {
            (void)usleep(LOOK_US);
        }
    }
    return raw_now_s() - begin;
}

/* True if all partitions are assigned, and evenly within each group. */
static bool is_settled(void)
{
    int64_t all = (int64_t)(partitions * group_count), sum = 0;
    int64_t least = all / (int64_t)member_count, most = least + (all % (int64_t)member_count != 0);
    bool equal = true;
    for (uint64_t i = 0; i < member_count; i++) {
        int64_t has = atomic_load(&members[i].has);
        equal = equal && has >= least && has <= most;
        sum += has;
    }
    return equal && sum == all;
}

static double settled_ms(double begin)
{
    while (!is_settled()) {
        (void)usleep(LOOK_US);
    }
    return (raw_now_s() - begin) * 1000;
}

static void leave_one(void)
{
    double begin = raw_now_s();
    int64_t moved = 0;
    struct member *last = &members[--member_count];
    for (uint64_t i = 0; i < member_count; i++) {
        moved -= atomic_load(&members[i].gave_up);
    }
    atomic_store(&last->order, LEAVE);
    sti_consumer_wakeup(last->consumer);
    double ms = settled_ms(begin);
    for (uint64_t i = 0; i < member_count; i++) {
        moved += atomic_load(&members[i].gave_up);
    }
    (void)printf("{\"ms\":%.1f,\"moved\":%" PRId64 "}\n", ms, moved);
}

static void connect_all(void)
{
    struct sti_client_config config;
    struct sti_admin_leader leader;
    struct sti_err err;
    sti_client_config_init(&config);
    config.servers = servers;
    config.client_id = "groups";
    for (uint64_t i = 0; i < member_count; i++) {
        struct member *m = &members[i];
        (void)snprintf(m->group, sizeof m->group, "g%u", (unsigned)(i % group_count));
        check(sti_client_new(&m->client, &config, &err), &err);
        check(sti_admin_find_leader(m->client, topic, 0, &leader, &err), &err);
        if (pthread_create(&m->thread, NULL, live, m) != 0) {
            raw_die("thread");
        }
    }
}

int main(int argc, char **argv)
{
    char line[64];
    if (argc != 6) {
        raw_usage(usage);
    }
    servers = argv[1];
    topic = argv[2];
    partitions = raw_number(argv[3], PARTITIONS_MAX, usage);
    member_count = raw_number(argv[4], MEMBERS_MAX, usage);
    group_count = raw_number(argv[5], member_count, usage);
    members = calloc(member_count, sizeof *members);
    if (members == NULL) {
        raw_die("memory");
    }
    (void)setvbuf(stdout, NULL, _IOLBF, 0);
    connect_all();
    while (fgets(line, sizeof line, stdin) != NULL) {
        double begin = raw_now_s();
        if (strcmp(line, "join\n") == 0) {
            (void)order_all(JOIN);
            (void)printf("{\"ms\":%.1f}\n", settled_ms(begin));
        } else if (strcmp(line, "leave\n") == 0 && member_count > 1) {
            leave_one();
        } else if (strncmp(line, "commits ", 8) == 0 || strncmp(line, "calls ", 6) == 0) {
            line[strcspn(line, "\n")] = '\0';
            times = raw_number(strchr(line, ' ') + 1, TIMES_MAX, usage);
            double seconds = order_all(line[1] == 'o' ? COMMITS : CALLS);
            (void)printf("{\"per_s\":%.0f}\n", (double)(times * member_count) / seconds);
        } else {
            raw_usage(usage);
        }
    }
    (void)order_all(LEAVE);
    return EXIT_SUCCESS;
}
