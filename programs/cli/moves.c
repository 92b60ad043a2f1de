/* moves.c -- `topic reassign --status` and `topic reassign --wait`. */
#include "moves.h"

#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "call.h"
#include "streamit/minmax.h"

enum { POLL_US = 500000, BAR_WIDTH = 20, TEXT_SIZE = 128, KEY_SIZE = 288 };

/* The sums of a response to CLUSTER_PROGRESS. */
struct progress {
    double total_bytes, copied_bytes;
    json_int_t partitions;
    json_int_t left_ms;     /* 0: unknown */
    json_int_t paused_node; /* one whose copies are paused; -1: none */
    json_int_t down_node;   /* one that is to get a copy, but is fenced; -1: none */
};

static json_int_t integer_of(const json_t *object, const char *key)
{
    return json_integer_value(json_object_get(object, key));
}

/* @param topic  NULL: all topics @param out  the caller frees it */
static int progress_request(struct cli *cli, const char *topic, json_t **out, struct sti_err *err)
{
    Streamit__V1__ChangeClusterRequest request = STREAMIT__V1__CHANGE_CLUSTER_REQUEST__INIT;

    request.operation = STREAMIT__V1__CLUSTER_OPERATION__CLUSTER_PROGRESS;
    if (topic != NULL) {
        request.topic = (char *)(uintptr_t)topic;
    }

    return cli_try_call(cli, "ChangeCluster", &request.base, STI_CALL_IDEMPOTENT, out, err);
}

/* Returns a fenced node that one of `copies` goes to, or -1 if none is known. */
static json_int_t find_down_target(struct cli *cli, const json_t *copies)
{
    struct sti_admin_cluster *cluster;
    if (json_array_size(copies) == 0 ||
        sti_admin_describe_cluster(cli->client, &cluster, NULL) != STI_OK) {
        return -1;
    }

    json_int_t found = -1;
    for (size_t i = 0; i < cluster->node_count; i++) {
        const struct sti_admin_node *node = &cluster->nodes[i];
        if (strcmp(node->state, "fenced") != 0) {
            continue;
        }

        for (size_t k = 0; found < 0 && k < json_array_size(copies); k++) {
            if (integer_of(json_array_get(copies, k), "node_id") == node->node_id) {
                found = node->node_id;
            }
        }
    }

    sti_admin_cluster_free(cluster);
    return found;
}

static struct progress progress_of(struct cli *cli, const json_t *response)
{
    struct progress progress = {.partitions = integer_of(response, "changed"),
                                .left_ms = integer_of(response, "left_ms"),
                                .paused_node = -1};
    const json_t *copies = json_object_get(response, "copies");

    for (size_t i = 0; i < json_array_size(copies); i++) {
        const json_t *copy = json_array_get(copies, i);
        progress.total_bytes += (double)integer_of(copy, "total_bytes");
        progress.copied_bytes += (double)integer_of(copy, "copied_bytes");
        if (json_is_true(json_object_get(copy, "paused"))) {
            progress.paused_node = integer_of(copy, "node_id");
        }
    }

    /* The time left is known only while all copies advance. */
    progress.down_node = progress.left_ms > 0 ? -1 : find_down_target(cli, copies);
    return progress;
}

static void progress_text(const struct progress *progress, char out[TEXT_SIZE])
{
    char left[48] = "time left unknown";
    long long seconds = progress->left_ms / 1000 + 1;

    if (progress->paused_node >= 0) {
        (void)snprintf(left, sizeof left, "paused");
    } else if (progress->left_ms > 0) {
        (void)snprintf(left, sizeof left, "%lld:%02lld:%02lld left", seconds / 3600,
                       seconds / 60 % 60, seconds % 60);
    }

    (void)snprintf(out, TEXT_SIZE, "%.1f of %.1f MB copied, %s", progress->copied_bytes / 1e6,
                   progress->total_bytes / 1e6, left);
}

static void explain_pause(FILE *out, const struct progress *progress)
{
    fprintf(out,
            "Copies to node %lld are paused, because its disk is nearly full.\n"
            "Free space there, or run `streamit topic reassign --cancel`.\n",
            (long long)progress->paused_node);
}

static void explain_down_target(FILE *out, const struct progress *progress)
{
    fprintf(out,
            "Copies to node %lld wait, because it is down.\n"
            "Start it, or run `streamit topic reassign --cancel`.\n",
            (long long)progress->down_node);
}

/* ---- status ---- */

/* Add the partitions of a topic that are being moved. */
static void moves_gather(struct cli *cli, const char *topic, json_t *rows)
{
    struct sti_admin_description *d;
    if (sti_admin_describe_topic(cli->client, topic, &d, NULL) != STI_OK) {
        return; /* it was deleted meanwhile */
    }

    for (size_t i = 0; i < d->partition_count; i++) {
        const struct sti_admin_partition *p = &d->partitions[i];
        if (p->target_count > 0) {
            json_array_append_new(
                rows,
                json_pack("{s:s,s:i,s:o,s:o,s:o,s:I}", "topic", topic, "partition", p->partition,
                          "replicas", cli_json_ints(p->replicas, p->replica_count), "target",
                          cli_json_ints(p->target, p->target_count), "isr",
                          cli_json_ints(p->isr, p->isr_count), "bytes", (json_int_t)p->bytes));
        }
    }

    sti_admin_description_free(d);
}

static void partition_key(const json_t *row, char key[KEY_SIZE])
{
    (void)snprintf(key, KEY_SIZE, "%lld %.249s", (long long)integer_of(row, "partition"),
                   json_string_value(json_object_get(row, "topic")));
}

/* Give each row the bytes of its shortest copy, if the response has any. */
static void moves_add_copied(json_t *rows, const json_t *response)
{
    const json_t *copies = json_object_get(response, "copies");
    json_t *shortest = json_object();
    char key[KEY_SIZE];

    for (size_t i = 0; i < json_array_size(copies); i++) {
        const json_t *copy = json_array_get(copies, i);
        json_int_t bytes = integer_of(copy, "copied_bytes");

        partition_key(copy, key);
        if (json_object_get(shortest, key) == NULL || bytes < integer_of(shortest, key)) {
            json_object_set_new(shortest, key, json_integer(bytes));
        }
    }

    for (size_t i = 0; i < json_array_size(rows); i++) {
        json_t *row = json_array_get(rows, i);

        partition_key(row, key);
        json_t *bytes = json_object_get(shortest, key);
        if (bytes != NULL) {
            json_object_set(row, "copied_bytes", bytes);
        }
    }
    json_decref(shortest);
}

static void moves_json(json_t *rows, const struct progress *progress)
{
    json_t *result =
        json_pack("{s:i,s:O}", "moving", (int)json_array_size(rows), "partitions", rows);

    if (progress->total_bytes > 0) {
        json_object_set_new(result, "total_bytes", json_integer((json_int_t)progress->total_bytes));
        json_object_set_new(result, "copied_bytes",
                            json_integer((json_int_t)progress->copied_bytes));
        json_object_set_new(result, "left_ms",
                            progress->left_ms > 0 ? json_integer(progress->left_ms) : json_null());
        json_object_set_new(result, "paused", json_boolean(progress->paused_node >= 0));
    }
    if (progress->down_node >= 0) {
        json_object_set_new(result, "down_node", json_integer(progress->down_node));
    }
    cli_print_json(result);
}

static void moves_text(const json_t *rows, const struct progress *progress)
{
    static const struct cli_column columns[] = {{"TOPIC", "topic", CLI_COLUMN_CUT},
                                                {"PARTITION", "partition", 0},
                                                {"TO-NODES", "target", 0},
                                                {"IN-SYNC", "isr", 0},
                                                {"BYTES", "bytes", 0},
                                                {"COPIED", "copied_bytes", 0},
                                                {NULL, NULL, 0}};

    printf("partitions that are being moved: %zu\n", json_array_size(rows));
    if (progress->total_bytes > 0) {
        char text[TEXT_SIZE];
        progress_text(progress, text);
        puts(text);
    }
    if (progress->paused_node >= 0) {
        explain_pause(stdout, progress);
    }
    if (progress->down_node >= 0) {
        explain_down_target(stdout, progress);
    }

    if (json_array_size(rows) > 0) {
        putchar('\n');
        cli_print_table(rows, columns);
    }
}

int cli_moves_status(struct cli *cli)
{
    struct sti_admin_cluster *cluster;
    struct sti_admin_topics *topics = NULL;
    struct sti_err err;

    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    int rc = sti_admin_describe_cluster(cli->client, &cluster, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    bool moving = cluster->moving > 0;
    sti_admin_cluster_free(cluster);

    /* Finding the moves takes a request for each topic, so skip it if there are none. */
    if (moving) {
        rc = sti_admin_list_topics(cli->client, &topics, &err);
        if (rc != STI_OK) {
            return cli_error(rc, &err);
        }
    }

    json_t *rows = json_array();
    for (size_t i = 0; topics != NULL && i < topics->count; i++) {
        moves_gather(cli, topics->topics[i].name, rows);
    }

    sti_admin_topics_free(topics);

    /* The list is useful without the progress, so an error is ignored. */
    json_t *response = NULL;
    if (moving) {
        (void)progress_request(cli, NULL, &response, &err);
    }
    const struct progress progress = progress_of(cli, response);
    moves_add_copied(rows, response);
    json_decref(response);

    if (cli->json) {
        moves_json(rows, &progress);
    } else {
        moves_text(rows, &progress);
    }

    json_decref(rows);
    return CLI_OK;
}

/* ---- waiting ---- */

static void draw_bar(const struct progress *progress)
{
    static const char bar[] = "####################....................";
    double share = progress->total_bytes > 0 ? progress->copied_bytes / progress->total_bytes : 0;
    int percent = (int)(100 * MIN(MAX(share, 0), 1));
    char text[TEXT_SIZE], line[2 * TEXT_SIZE];

    progress_text(progress, text);
    (void)snprintf(line, sizeof line, "[%.*s] %3d%%  %s", BAR_WIDTH,
                   &bar[BAR_WIDTH - percent * BAR_WIDTH / 100], percent, text);

    /* A wrapped line could not be overwritten. */
    struct winsize size;
    bool has_width = ioctl(STDERR_FILENO, TIOCGWINSZ, &size) == 0 && size.ws_col > 1;
    fprintf(stderr, "%.*s", has_width ? size.ws_col - 1 : 79, line);
}

int cli_moves_wait(struct cli *cli)
{
    bool is_terminal = isatty(STDERR_FILENO) != 0;
    bool was_paused = false;
    json_int_t down_node = -1;
    double copied_bytes = 0, left_bytes = 0;

    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }
    (void)fflush(stdout);

    for (;;) {
        struct sti_err err;
        json_t *response = NULL;

        int rc = progress_request(cli, cli->topic, &response, &err);
        if (is_terminal) {
            fputs("\r\033[K", stderr);
        }
        if (rc != STI_OK) {
            return cli_error(rc, &err);
        }

        struct progress progress = progress_of(cli, response);
        json_decref(response);
        if (progress.partitions == 0) {
            return CLI_OK;
        }

        /* A response lacks the moves that have ended, but the bar must not go back. */
        double now_left = progress.total_bytes - progress.copied_bytes;
        copied_bytes += MAX(left_bytes - now_left, 0);
        copied_bytes = MAX(copied_bytes, progress.copied_bytes);
        left_bytes = now_left;
        progress.copied_bytes = copied_bytes;
        progress.total_bytes = copied_bytes + left_bytes;

        if (progress.paused_node >= 0 && !was_paused) {
            explain_pause(stderr, &progress);
        }
        was_paused = progress.paused_node >= 0;

        if (progress.down_node >= 0 && progress.down_node != down_node) {
            explain_down_target(stderr, &progress);
        }
        down_node = progress.down_node;

        if (is_terminal) {
            draw_bar(&progress);
        }
        (void)usleep(POLL_US);
    }
}
