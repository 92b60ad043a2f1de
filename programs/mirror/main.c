/* main.c -- streamit-mirror: copies topics into StreamIt, and keeps the offset of every record.
 *
 * One thread copies records, and one copies group offsets. The main thread runs a round every
 * second: it reads the topics and offsets of the source, starts the partitions that do not run, and
 * decides whether the work is done.
 */
#include <unistd.h>

#include "lib/base/arguments.h"
#include "mirror.h"
#include "schemas.h"

enum {
    ROUND_MS = 1000,
    LAST_ROUND_MS = 100,
    ROUND_MAX_MS = 15000,
    GROUPS_MS = 2000,
    GROUPS_MAX_MS = 30000,
    PARTITION_BYTES = 120, /* about what a round costs on the wire for each partition */
    GROUP_BYTES = 400,     /* and the copy of a group */
    SLEEP_MS = 50,
    FIRST_REASON_MS = 2000,
    REASON_MS = 10000,
    REASONS_MAX = 10
};

struct rounds {
    bool connected;     /* both clusters have responded */
    int64_t reasons_ms; /* when to say next what the program waits for */
};

static void on_signal(int number)
{
    (void)number;
    _exit(CLI_INTERRUPTED); /* there is no state to save */
}

static int target_open(struct mirror *m, struct sti_err *err)
{
    struct sti_client_config config;

    sti_client_config_init(&config);
    if (m->options.server != NULL) {
        config.servers = m->options.server;
    }
    config.client_id = "streamit-mirror";
    config.timeout_ms = (uint32_t)m->options.timeout_ms;

    int rc =
        cli_credentials_apply(&(struct cli){.credentials = &m->options.credentials}, &config, err);
    if (rc != STI_OK) {
        return rc;
    }

    config.flags |= STI_CLIENT_NARROW_LINK;
    rc = sti_client_new(&m->target, &config, err);
    if (rc != STI_OK) {
        return rc;
    }
    return sti_batch_builder_new(&m->builder, m->options.codec, 0, err);
}

/* Check the target and --topics, after the source has responded for the first time. */
static int first_contact(struct mirror *m, struct sti_err *err)
{
    struct sti_admin_topics *topics = NULL;
    int rc = sti_admin_list_topics(m->target, &topics, err);

    sti_admin_topics_free(topics);
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "target");
    }
    if (m->topics.count > 0) {
        return STI_OK;
    }

    rc = sti_err_set(err, STI_E_NOT_FOUND, "no topic of the source matches \"%.100s\"",
                     m->options.topics);

    if (m->options.until_end || m->options.finish) {
        return rc;
    }

    report_line("warning: %s yet", err->msg);
    return STI_OK;
}

/* Why --until-end or --finish must wait for a partition, or NULL.
 * @param asked_ms  a time before the offsets of the source were read */
static const char *wait_reason(const struct options *options, const struct partition *part,
                               int64_t asked_ms)
{
    if (part->leader < 0) {
        return "it has no leader in the source";
    }
    if (!part->running) {
        return "its copy has not started";
    }
    if (options->finish && asked_ms - part->written_ms < options->idle_ms) {
        return part->source_end == part->first_end ? "the source must have no write for --idle-ms"
                                                   : "a producer has written to the source within "
                                                     "--idle-ms; stop it, or use --exclude-topics";
    }

    bool at_end =
        options->finish ? part->acked == part->source_end : part->acked >= part->first_end;
    if (!at_end && part->eof == part->acked && part->eof < part->source_end) {
        return "the source has an open transaction";
    }
    if (part->comparing || part->deletions.are_in_doubt) {
        return "it is being compared with the source";
    }
    return at_end ? NULL : "records are being copied";
}

/* True if all records are copied that --until-end or --finish waits for, except in stopped
 * topics. */
static bool is_copied(const struct mirror *m, struct rounds *rounds, int64_t asked_ms)
{
    if (!m->options.until_end && !m->options.finish) {
        return false;
    }

    bool explains = m->options.finish && asked_ms >= rounds->reasons_ms;
    size_t waiting = 0;
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        if (!topic_is_active(topic) || topic_is_stopped(topic)) {
            continue;
        }

        for (int32_t i = 0; i < topic->partition_count; i++) {
            const char *reason = wait_reason(&m->options, topic->partitions[i], asked_ms);
            if (reason == NULL) {
                continue;
            }
            if (explains && waiting < REASONS_MAX) {
                report_line("waiting for %s-%d: %s", topic->name, i, reason);
            }

            waiting++;
            break;
        }
    }

    if (explains) {
        rounds->reasons_ms = asked_ms + REASON_MS;
    }
    if (explains && waiting > REASONS_MAX) {
        report_line("waiting for %zu more topics", waiting - REASONS_MAX);
    }
    return waiting == 0;
}

/* Copy the groups a last time, open the topics, and end the program. That needs a round without
 * errors.
 * @param warnings  their number at the start of the round */
static void work_end(struct mirror *m, struct rounds *rounds, int64_t began_ms, uint64_t warnings)
{
    state_unlock();
    pthread_mutex_lock(&m->groups_mu);
    groups_copy(m, true);
    state_lock();

    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        if (topic_is_stopped(topic)) {
            report_error(m, topic->error.code, &topic->error);
        }
    }

    bool is_done = m->warnings == warnings && is_copied(m, rounds, began_ms);
    if (is_done && m->options.finish) {
        topics_finish(m);
    }
    if (is_done && m->warnings == warnings) {
        m->ending = true;
    }
    pthread_mutex_unlock(&m->groups_mu);
}

static void round_run(struct mirror *m, struct rounds *rounds)
{
    int64_t began_ms = now_ms();
    uint64_t warnings = m->warnings;
    struct sti_err err;

    int rc = topics_discover(m, &err);
    m->source.discovery_ms = now_ms() - began_ms + 1;

    if (rc == STI_OK && !rounds->connected) {
        rc = first_contact(m, &err);
        rounds->connected = rc == STI_OK;
    }
    if (rc != STI_OK) {
        if (rounds->connected) { /* for example, one topic has just lost its rights */
            err.traits |= STI_TRAIT_RETRIABLE;
        } else if (now_ms() - m->started_ms >= m->options.timeout_ms) {
            err.traits = 0;
        }
        report_error(m, rc, &err);
        return;
    }

    topics_fit_link(m); /* before a partition starts behind a fetch that waits long */

    bool copied = is_copied(m, rounds, began_ms);
    topics_start(m, copied);
    if (copied && is_copied(m, rounds, began_ms)) { /* the target may have lost a topic */
        work_end(m, rounds, began_ms, warnings);
    }
}

/* True if requests that only look for changes should be rare. */
static bool saves_traffic(const struct mirror *m)
{
    return m->link.is_full || link_is_quiet(&m->link);
}

/* Wait until the next round is due. That is later if all partitions run, and traffic is saved. */
static void round_await(struct mirror *m)
{
    bool ends = m->options.until_end || m->options.finish;
    int64_t bytes = topics_partition_count(m) * PARTITION_BYTES;
    int64_t due_ms = now_ms() + link_pause_ms(bytes, ROUND_MS, ROUND_MAX_MS);
    bool may_wait;

    do {
        report_progress(m, false);
        verify_records(m, now_ms() + (ends ? LAST_ROUND_MS : ROUND_MS));
        topics_fit_link(m);

        bool has_work = m->ending || m->is_checking || link_is_disturbed(&m->link);
        may_wait = !has_work && (ends ? m->link.is_full : saves_traffic(m));
    } while (may_wait && now_ms() < due_ms);
}

static void *groups_thread(void *arg)
{
    struct mirror *m = arg;
    int64_t copied_ms = now_ms(), pause_ms = GROUPS_MS;

    while (!m->ending) {
        if (now_ms() < copied_ms + (saves_traffic(m) ? pause_ms : GROUPS_MS)) {
            (void)usleep(SLEEP_MS * 1000);
            continue;
        }

        pthread_mutex_lock(&m->groups_mu);
        groups_copy(m, false);
        pause_ms = link_pause_ms((int64_t)m->groups.count * GROUP_BYTES, GROUPS_MS, GROUPS_MAX_MS);
        pthread_mutex_unlock(&m->groups_mu);
        copied_ms = now_ms();
    }
    return NULL;
}

pthread_t thread_start(void *(*run)(void *), void *arg)
{
    pthread_t thread;
    int code = pthread_create(&thread, NULL, run, arg);
    if (code != 0) {
        report_line("error: RESOURCE_EXHAUSTED: cannot start a thread: %s", strerror(code));
        _exit(CLI_FAILED);
    }
    return thread;
}

static void mirror_run(struct mirror *m)
{
    struct rounds rounds = {.reasons_ms = m->started_ms + FIRST_REASON_MS};
    pthread_t records = thread_start(copy_thread, m);
    pthread_t groups = thread_start(groups_thread, m);

    state_lock();
    round_run(m, &rounds);
    while (!m->ending) {
        round_await(m);
        round_run(m, &rounds);
    }
    state_unlock();

    pthread_join(records, NULL);
    pthread_join(groups, NULL);
}

int main(int argc, char **argv)
{
    static struct mirror mirror = {.link.mu = PTHREAD_MUTEX_INITIALIZER,
                                   .groups_mu = PTHREAD_MUTEX_INITIALIZER};
    struct mirror *m = &mirror;
    struct sti_err err;

    argv = arguments_take(argc, argv);
    options_parse(&m->options, argc, argv);
    (void)signal(SIGINT, on_signal);
    (void)signal(SIGTERM, on_signal);
    (void)signal(SIGPIPE, SIG_IGN);

    int rc = target_open(m, &err);
    if (rc == STI_OK) {
        rc = source_open(m, &err);
    }
    if (rc == STI_OK) {
        rc = metrics_open(m, &err);
    }

    if (rc == STI_OK) {
        m->started_ms = now_ms();
        mirror_run(m);
    } else {
        m->failure = err;
    }

    metrics_close(m);

    if (m->failure.code == STI_OK) {
        report_progress(m, true);
    } else {
        report_line("error: %s: %s", sti_status_name(m->failure.code), m->failure.msg);
    }

    groups_free(m);
    topics_free(m);
    plugin_topics_free(m);
    schemas_free(m);
    source_close(&m->source);
    link_fini(&m->link);
    sti_client_free(m->target);
    sti_batch_builder_free(m->builder);
    free(m->headers.data);
    options_fini(&m->options);
    return m->failure.code == STI_OK ? CLI_OK : CLI_FAILED;
}
