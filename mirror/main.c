/* main.c -- streamit-mirror: copies topics into StreamIt, and keeps the offset of every record.
 *
 * The program alternates between copying records and a round. A round reads the topics and offsets of
 * the source, starts the partitions that do not run, copies group offsets, and decides whether the work
 * is done. It comes every second. With a backlog, rounds take at most a fifth of the time.
 */
#include <unistd.h>

#include "mirror.h"

enum { ROUND_MS = 1000, LAST_ROUND_MS = 100, BUSY_MAX_MS = 30000, GROUPS_MS = 2000 };

struct rounds {
    bool connected;     /* both clusters have answered */
    int64_t groups_ms;  /* when the groups were copied */
    uint64_t ends;      /* the sum of the source's log ends */
    int64_t written_ms; /* when that sum has changed */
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
    config.servers = m->options.server != NULL ? m->options.server : config.servers;
    config.client_id = "streamit-mirror";
    config.timeout_ms = (uint32_t)m->options.timeout_ms;
    int rc =
        cli_credentials_apply(&(struct cli){.credentials = &m->options.credentials}, &config, err);
    if (rc == STI_OK) {
        rc = sti_client_new(&m->target, &config, err);
    }
    return rc == STI_OK ? sti_batch_builder_new(&m->builder, m->options.codec, 0, err) : rc;
}

/* Check the target and --topics, after the source has answered for the first time. */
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

/* True if all records are copied that --until-end or --finish waits for.
 * @param asked_ms  a time before the offsets of the source were read */
static bool is_copied(const struct mirror *m, struct rounds *rounds, int64_t asked_ms)
{
    const struct options *options = &m->options;
    bool copied = options->until_end || options->finish;
    uint64_t ends = 0;
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        for (int32_t i = 0; topic_is_active(topic) && i < topic->partition_count; i++) {
            const struct partition *part = topic->partitions[i];
            ends += (uint64_t)part->source_end + 1;
            copied =
                copied && part->running && !part->comparing &&
                (options->finish ? part->end == part->source_end : part->end >= part->first_end);
        }
    }
    if (ends != rounds->ends) {
        rounds->ends = ends;
        rounds->written_ms = now_ms();
    }
    return copied && (!options->finish || asked_ms - rounds->written_ms >= options->idle_ms);
}

/* @return true if the work is done. Only a round without any error can say so. */
static bool round_run(struct mirror *m, struct rounds *rounds)
{
    int64_t began_ms = now_ms();
    uint64_t warnings = m->warnings;
    struct sti_err err;
    int rc = topics_discover(m, &err);
    if (rc == STI_OK && !rounds->connected) {
        rc = first_contact(m, &err);
        rounds->connected = rc == STI_OK;
    }
    if (rc != STI_OK) {
        bool gives_up = !rounds->connected && now_ms() - m->started_ms >= m->options.timeout_ms;
        err.traits = gives_up ? 0 : err.traits;
        report_error(m, rc, &err);
        return false;
    }
    bool done = is_copied(m, rounds, began_ms);
    topics_start(m, done);
    done = done && is_copied(m, rounds, began_ms); /* the target may have lost a topic */
    if (done || began_ms - rounds->groups_ms >= GROUPS_MS) {
        groups_copy(m, done);
        rounds->groups_ms = now_ms();
    }
    if (done && m->options.finish && m->warnings == warnings) {
        topics_finish(m);
    }
    return done && m->warnings == warnings;
}

static void mirror_run(struct mirror *m)
{
    struct rounds rounds = {.groups_ms = m->started_ms};
    bool ends = m->options.until_end || m->options.finish;
    for (int64_t began_ms = now_ms(); m->failure.code == STI_OK && !round_run(m, &rounds);
         began_ms = now_ms()) {
        int64_t now = now_ms(), busy_ms = MIN(4 * (now - began_ms), BUSY_MAX_MS);
        report_progress(m, false);
        copy_records(m, now + (ends ? LAST_ROUND_MS : ROUND_MS), now + MAX(busy_ms, ROUND_MS));
    }
}

int main(int argc, char **argv)
{
    static struct mirror mirror;
    struct mirror *m = &mirror;
    struct sti_err err;
    options_parse(&m->options, argc, argv);
    (void)signal(SIGINT, on_signal);
    (void)signal(SIGTERM, on_signal);
    (void)signal(SIGPIPE, SIG_IGN);
    if (target_open(m, &err) == STI_OK && source_open(m, &err) == STI_OK) {
        m->started_ms = now_ms();
        mirror_run(m);
    } else {
        m->failure = err;
    }
    if (m->failure.code == STI_OK) {
        report_progress(m, true);
    } else {
        report_line("error: %s: %s", sti_status_name(m->failure.code), m->failure.msg);
    }
    groups_free(m);
    topics_free(m);
    source_close(&m->source);
    sti_client_free(m->target);
    sti_batch_builder_free(m->builder);
    free(m->headers.data);
    options_fini(&m->options);
    return m->failure.code == STI_OK ? CLI_OK : CLI_FAILED;
}
