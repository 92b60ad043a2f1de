/* logs.c -- counts what a change takes from the partitions that this node leads.
 *
 * Offsets and sizes are in memory. Searches by time and the reading of keys need the disk, so they
 * end after a time. A partition that was not searched loses all its records, and a record that was
 * not read counts for every loss that it could be part of.
 */
#include <string.h>

#include "broker/compaction/offset_map.h"
#include "broker/losses/internal.h"
#include "broker/partition/age/age.h"
#include "broker/requests/fetch.h"
#include "broker/requests/requests.h"
#include "lib/base/cursor.h"
#include "streamit/record_batch.h"

enum {
    BUDGET_US = 400000,
    /* These steps do not depend on the budget, so a busy node still counts a small topic. */
    SURE_SEARCHES = 1,
    SURE_READS = 16,
    SEARCH_ROWS = 64,          /* in one step */
    SEARCH_WAIT_US = 2000000,  /* for the object store */
    READ_BYTES = 256 << 10,    /* in one step, unless its first batch is larger */
    INFLATED_BYTES = 16 << 20, /* a larger batch ends the reading of its partition */
    KEYS_MAX = 1 << 18         /* of one partition; likewise */
};

struct count {
    struct sti_task task;
    struct broker *broker;
    const Streamit__Internal__LossRequest *request;
    loss_respond_fn *respond;
    void *arg;
    uint64_t due_us;

    Streamit__Internal__LogLoss *logs;
    size_t log_count;
    size_t next;    /* the index of the log at which the searches, and then the reads, continue */
    uint32_t steps; /* likewise of the searches, and then of the reads */

    struct sti_request search_request;
    struct sti_list_offsets search;
    struct sti_list_offsets_row search_rows[SEARCH_ROWS], *search_pointers[SEARCH_ROWS];
    Streamit__Internal__LogLoss *searched[SEARCH_ROWS];

    struct sti_fetch fetch;
    struct sti_fetch_row row, *rows[1];
    struct sti_batch_iter iter;
    struct offset_map keys; /* of log `next`; zeroed before its first read */
};

static const Streamit__Internal__LossRule *rule_of(const struct count *count,
                                                   const Streamit__Internal__LogLoss *log)
{
    return count->request->rules[log->rule];
}

static void continue_with(struct count *count, void (*run)(struct sti_task *task))
{
    const struct sti_host *host = count->broker->host;

    count->task.run = run;
    host->post(host->ctx, &count->task);
}

static bool has_time(const struct count *count, uint32_t sure_steps)
{
    return count->steps < sure_steps || sti_now_us(count->broker->host) < count->due_us;
}

static void finish(struct count *count)
{
    Streamit__Internal__LossResponse response = STREAMIT__INTERNAL__LOSS_RESPONSE__INIT;

    response.n_logs = count->log_count;
    response.logs = xcalloc(count->log_count + 1, sizeof(void *));
    for (size_t i = 0; i < count->log_count; i++) {
        response.logs[i] = &count->logs[i];
    }
    count->respond(count->arg, &response);

    free(response.logs);
    offset_map_fini(&count->keys);
    sti_batch_iter_fini(&count->iter);
    free(count->logs);
    free(count);
}

/* ---- keys ------------------------------------------------------------------------------------ */

/* Count the records of a batch. @return false if the reading of this log must end */
static bool batch_count(struct count *count, Streamit__Internal__LogLoss *log, const uint8_t *data,
                        size_t len)
{
    struct sti_record record;

    int rc = sti_batch_iter_init(&count->iter, data, len, INFLATED_BYTES, NULL);
    while (rc == STI_OK && (rc = sti_batch_iter_next(&count->iter, &record, NULL)) == STI_OK) {
        if (record.offset < log->end - log->unread || record.offset >= log->end) {
            continue;
        }

        uint64_t known = count->keys.count;
        if (record.key == NULL) {
            log->keyless++;
        } else if (!offset_map_put(&count->keys, record.key, record.key_len, record.offset)) {
            return false;
        } else if (count->keys.count > known) {
            log->keys++;
        } else {
            log->older_values++;
        }
        log->tombstones += record.key != NULL && record.value == NULL;
        log->unread = log->end - record.offset - 1;
    }
    return rc == STI_E_END;
}

/* Count the batches of a read. @return as batch_count */
static bool batches_count(struct count *count, Streamit__Internal__LogLoss *log,
                          const uint8_t *data, size_t len)
{
    struct sti_batch_header header;
    int64_t unread = log->unread;

    for (size_t pos = 0; pos < len; pos += (size_t)header.total_len) {
        int rc = sti_batch_header_decode(data + pos, len - pos, &header, NULL);
        if (rc != STI_OK || header.total_len > len - pos) {
            return false;
        }

        log->has_transactions |= (header.attributes & STI_BATCH_TRANSACTIONAL) != 0;
        if (sti_batch_is_visible(&header, NULL, 0) &&
            !batch_count(count, log, data + pos, (size_t)header.total_len)) {
            return false;
        }

        int64_t after = log->end - header.base_offset - header.last_offset_delta - 1;
        log->unread = MIN(log->unread, MAX(after, 0));
        if (!has_time(count, SURE_READS)) {
            return false;
        }
    }
    return log->unread < unread;
}

static void reads_run(struct sti_task *task);

static void read_ended(struct sti_task *task)
{
    struct count *count = STI_CONTAINER_OF(task, struct count, task);
    Streamit__Internal__LogLoss *log = &count->logs[count->next];
    bool goes_on = false;

    if (count->row.status == STI_OK && count->row.slice_count > 0) {
        size_t len;
        uint8_t *data = slices_join(count->row.slices, count->row.slice_count, &len);
        goes_on = data != NULL && batches_count(count, log, data, len);
        free(data);
    }
    sti_fetch_release(&count->fetch);

    if (!goes_on || log->unread == 0) {
        offset_map_fini(&count->keys);
        count->keys = (struct offset_map){0};
        count->next++;
    }
    count->steps++;
    continue_with(count, reads_run);
}

static void on_read(struct sti_fetch *call)
{
    continue_with(call->user, read_ended);
}

static bool keys_init(struct count *count, const Streamit__Internal__LogLoss *log)
{
    const struct sti_host *host = count->broker->host;
    uint64_t secret[2];

    host->random(host->ctx, secret, sizeof secret);
    size_t bytes = (size_t)offset_map_bytes_for((uint64_t)MIN(log->unread, KEYS_MAX));
    return offset_map_init(&count->keys, bytes, log->start, secret);
}

static void reads_run(struct sti_task *task)
{
    struct count *count = STI_CONTAINER_OF(task, struct count, task);

    while (count->next < count->log_count && count->logs[count->next].unread == 0) {
        count->next++;
    }
    if (count->next == count->log_count || !has_time(count, SURE_READS)) {
        finish(count);
        return;
    }

    const Streamit__Internal__LogLoss *log = &count->logs[count->next];
    if (count->keys.slots == NULL && !keys_init(count, log)) {
        finish(count);
        return;
    }

    count->row = (struct sti_fetch_row){.struct_size = sizeof count->row,
                                        .partition = log->partition,
                                        .topic = "",
                                        .offset = log->end - log->unread,
                                        .max_bytes = READ_BYTES,
                                        .leader_epoch = -1,
                                        .last_epoch = -1};
    memcpy(count->row.topic_id, rule_of(count, log)->topic_id.data, sizeof count->row.topic_id);
    count->rows[0] = &count->row;
    count->fetch = (struct sti_fetch){.struct_size = sizeof count->fetch,
                                      .flags = BROKER_FETCH_NESTED | STI_FETCH_MEMORY,
                                      .request = &broker_internal_request,
                                      .rows = count->rows,
                                      .row_count = 1,
                                      .max_bytes = READ_BYTES,
                                      .isolation = STI_READ_UNCOMMITTED,
                                      .done = on_read,
                                      .user = count};
    if (broker_fetch(count->broker, &count->fetch, &(struct sti_err){0}) != STI_OK) {
        finish(count);
    }
}

/* ---- times ----------------------------------------------------------------------------------- */

static void searches_run(struct sti_task *task);

static void on_searched(struct sti_list_offsets *call)
{
    struct count *count = call->user;

    for (uint32_t i = 0; i < call->row_count; i++) {
        Streamit__Internal__LogLoss *log = count->searched[i];
        const struct sti_list_offsets_row *row = call->rows[i];

        /* Such a record ages from its arrival, so retention does not stop at it. */
        bool is_future = rule_of(count, log)->ages_from_arrival &&
                         broker_clock_is_future(count->broker, row->found_ms);
        if (row->status == STI_OK && row->offset >= 0 && !is_future) {
            log->position_cut = MAX(MIN(row->offset, log->position_cut), log->start);
        }
    }

    count->steps++;
    continue_with(count, searches_run);
}

static void searches_run(struct sti_task *task)
{
    struct count *count = STI_CONTAINER_OF(task, struct count, task);
    uint32_t row_count = 0;

    for (; count->next < count->log_count && row_count < SEARCH_ROWS; count->next++) {
        Streamit__Internal__LogLoss *log = &count->logs[count->next];
        const Streamit__Internal__LossRule *rule = rule_of(count, log);
        if (rule->since_ms < 0 || log->position_cut == log->start) {
            continue;
        }

        struct sti_list_offsets_row *row = &count->search_rows[row_count];
        *row = (struct sti_list_offsets_row){.struct_size = sizeof *row,
                                             .partition = log->partition,
                                             .topic = "",
                                             .timestamp_ms = rule->since_ms,
                                             .known_epoch = -1};
        memcpy(row->topic_id, rule->topic_id.data, sizeof row->topic_id);
        count->search_pointers[row_count] = row;
        count->searched[row_count++] = log;
    }

    count->search = (struct sti_list_offsets){.struct_size = sizeof count->search,
                                              .row_count = row_count,
                                              .request = &count->search_request,
                                              .rows = count->search_pointers,
                                              .done = on_searched,
                                              .user = count};
    if (row_count > 0 && has_time(count, SURE_SEARCHES) &&
        broker_search_offsets(count->broker, &count->search, &(struct sti_err){0}) == STI_OK) {
        return;
    }

    count->next = count->steps = 0;
    reads_run(task);
}

/* ---- what is in memory ----------------------------------------------------------------------- */

/* Fill in a log, as if no search found a record. @return false if this node cannot speak for it */
static bool log_fill(struct broker_partition *part, const Streamit__Internal__LossRule *rule,
                     uint64_t remote_bytes, Streamit__Internal__LogLoss *out)
{
    struct broker_partition_snapshot snapshot;
    if (broker_partition_check_serving(part, -1, &snapshot, NULL) != STI_OK ||
        !snapshot.high_known) {
        return false;
    }

    struct broker_log *log = broker_log_get(part);
    if (log == NULL) {
        return false;
    }
    uint64_t bytes = broker_log_state(log).bytes + remote_bytes;
    broker_log_put(log);

    int64_t start = MAX(snapshot.log_start, 0), end = MAX(snapshot.high_watermark, start);
    int64_t cut = rule->since_ms >= 0 ? end : rule->before;
    int64_t stable = rule->stops_at_transaction ? broker_deletable_end(part) : -1;

    out->start = start;
    out->end = end;
    out->position_cut = MAX(MIN(cut, stable >= 0 ? MIN(stable, end) : end), start);
    out->size_cut = rule->keep_bytes >= 0 && bytes > (uint64_t)rule->keep_bytes ? end : start;
    out->tier_cut = rule->untiers ? MAX(MIN(snapshot.local_start, end), start) : start;
    out->unread = rule->reads_keys ? end - start : 0;
    return true;
}

static void logs_add(struct count *count, const struct catalog_topic *topic, uint32_t rule_index)
{
    const Streamit__Internal__LossRule *rule = count->request->rules[rule_index];

    for (int32_t i = 0; i < topic->partition_count; i++) {
        struct broker_partition *part;
        bool is_wanted = rule->partition < 0 || rule->partition == i;
        if (!is_wanted || topic->partitions[i].leader != count->broker->host->node->node_id ||
            broker_lookup(count->broker, topic->name, topic->id, i, &part, NULL) != STI_OK) {
            continue;
        }

        Streamit__Internal__LogLoss log = STREAMIT__INTERNAL__LOG_LOSS__INIT;
        log.rule = rule_index;
        log.partition = i;
        if (log_fill(part, rule, topic->remotes == NULL ? 0 : topic->remotes[i].bytes, &log)) {
            count->logs = loss_array_grow(count->logs, count->log_count, sizeof log);
            count->logs[count->log_count++] = log;
        }
        broker_partition_unref(part);
    }
}

void loss_logs_count(struct broker *broker, const Streamit__Internal__LossRequest *request,
                     loss_respond_fn *respond, void *arg)
{
    struct count *count = xcalloc(1, sizeof *count);
    uint64_t now_us = sti_now_us(broker->host);

    count->broker = broker;
    count->request = request;
    count->respond = respond;
    count->arg = arg;
    count->due_us = now_us + BUDGET_US;
    count->search_request = broker_internal_request;
    count->search_request.deadline_us = now_us + SEARCH_WAIT_US;

    const struct catalog_image *image = catalog_get(broker->catalog);
    for (uint32_t i = 0; i < request->n_rules; i++) {
        const struct catalog_topic *topic =
            catalog_find_id(image, request->rules[i]->topic_id.data);
        if (topic != NULL) {
            logs_add(count, topic, i);
        }
    }
    catalog_unref(image);

    searches_run(&count->task);
}
