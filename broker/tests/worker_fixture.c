/* worker_fixture.c -- makes the calls of workers, and checks the batches of each response. */
#include "worker_fixture.h"

#include <string.h>
#include <time.h>

#include "broker/queues/queues.h"

static void altered(struct sti_group_settings *call)
{
    flag_raise(call->user);
}

void queue_set(struct fixture *fix, const char *key, const char *value)
{
    struct flag done = {0};
    const struct sti_config_entry entry = {key, value}, *entries[] = {&entry};
    struct sti_group_settings call = {.struct_size = sizeof call,
                                      .operation = STI_GROUP_SETTINGS_ALTER,
                                      .request = &broker_internal_request,
                                      .group = "g",
                                      .config = entries,
                                      .config_count = 1,
                                      .done = altered,
                                      .user = &done};

    assert_int_equal(fix->vt->group_settings(fix->self, &call, NULL), STI_OK);
    flag_wait(&done, 1);
    assert_int_equal(call.status, STI_OK);
}

static void polled(struct sti_group_poll *call)
{
    flag_raise(call->user);
}

static int send_heartbeat(struct fixture *fix, int32_t epoch)
{
    struct flag done = {0};
    struct sti_group_heartbeat heartbeat = {.struct_size = sizeof heartbeat,
                                            .flags = STI_HEARTBEAT_QUEUE};
    const char *topics[] = {"t"};
    struct sti_group_poll call = {.struct_size = sizeof call,
                                  .group = "g",
                                  .member_id = "m",
                                  .member_epoch = epoch,
                                  .instance_id = "",
                                  .topics = topics,
                                  .topic_count = 1,
                                  .heartbeat = &heartbeat,
                                  .done = polled,
                                  .user = &done};

    assert_int_equal(fix->vt->group_poll(fix->self, &call, NULL), STI_OK);
    flag_wait(&done, 1);
    return call.status;
}

void queue_create(struct fixture *fix)
{
    int rc;

    queue_set(fix, "share.retry.backoff.ms", "0");
    while ((rc = send_heartbeat(fix, 0)) == STI_E_UNAVAILABLE) {
        (void)nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    }

    assert_int_equal(rc, STI_OK);
    assert_int_equal(send_heartbeat(fix, STI_MEMBER_LEAVES), STI_OK);
}

struct series {
    char name[80], labels[80];
    int64_t value;
};

static void visit(void *arg, int type, const char *name, const char *labels, const char *help,
                  double value)
{
    struct series *series = arg;
    (void)type, (void)help;
    if (strcmp(name, series->name) == 0 && strcmp(labels, series->labels) == 0) {
        series->value = (int64_t)value;
    }
}

int64_t queue_metric(struct fixture *fix, const char *group, const char *name)
{
    struct sti_collector *collector = &((struct broker *)fix->self)->queues->collector;
    struct series series = {.value = -1};

    snprintf(series.name, sizeof series.name, "streamit_queue_%s", name);
    snprintf(series.labels, sizeof series.labels, "group=\"%s\"", group);
    collector->collect(collector, &(struct sti_metrics_visitor){.value = visit}, &series);
    return series.value;
}

STI_PRINTF(2, 3) static void describe(struct worker *w, const char *format, ...)
{
    size_t len = strlen(w->got);
    va_list args;

    va_start(args, format);
    (void)vsnprintf(w->got + len, sizeof w->got - len, format, args);
    va_end(args);

    if (len == 0) { /* remove the first space */
        memmove(w->got, w->got + 1, strlen(w->got));
    }
}

/* Check that each batch is a marker or has a locked offset, and release it.
 * @return the number of these offsets */
static int64_t check_batches(struct worker *w, struct sti_fetch_row *row,
                             const struct sti_queue_delivery *delivery)
{
    struct buffer all = {0};
    struct sti_batch_header header;
    int64_t covered = 0;

    for (uint32_t i = 0; i < row->slice_count; i++) {
        buffer_put(&all, row->slices[i].data, row->slices[i].len);
        sti_slice_release(&row->slices[i]);
    }

    assert_int_equal(all.len, row->bytes);
    assert_int_equal(row->aborted.len, 0);

    for (size_t pos = 0; pos < all.len; pos += header.total_len, w->batches++) {
        int64_t before = covered;
        assert_int_equal(sti_batch_header_decode(all.data + pos, all.len - pos, &header, NULL),
                         STI_OK);

        for (uint32_t i = 0; i < delivery->lock_count; i++) {
            int64_t first = MAX(delivery->locks[i].first, header.base_offset);
            int64_t last = MIN(delivery->locks[i].last, sti_batch_last_offset(&header));
            covered += MAX(last + 1 - first, 0);
        }

        assert_int_equal(covered == before, (header.attributes & STI_BATCH_CONTROL) != 0);
        assert_true(header.total_len <= all.len - pos);
    }

    free(all.data);
    return covered;
}

static void responded(struct sti_queue_call *call)
{
    struct worker *w = call->user;
    int64_t covered = 0;

    w->got[0] = '\0';
    w->records = w->batches = call->row_count = 0;

    for (uint32_t i = 0; i < call->fetched_count; i++) {
        struct sti_fetch_row *row = call->fetched[i];
        if (row->status != STI_OK) {
            describe(w, " %s", sti_status_name(row->status));
        }

        for (uint32_t k = 0; k < call->deliveries[i].lock_count; k++) {
            const struct sti_queue_lock *lock = &call->deliveries[i].locks[k];
            describe(w, " %.0d%s%d", row->partition, row->partition > 0 ? ":" : "",
                     (int)lock->first);

            if (lock->last > lock->first) {
                describe(w, "-%d", (int)lock->last);
            }
            if (lock->delivery_count != 1) {
                describe(w, "x%d", lock->delivery_count);
            }
            w->records += (uint32_t)(lock->last + 1 - lock->first);
        }
        covered += check_batches(w, row, &call->deliveries[i]);
    }

    assert_int_equal(covered, w->records);
    flag_raise(&w->done);
}

void worker_open(struct fixture *fix, struct worker *w, const struct sti_request *request)
{
    struct broker_topic *topic = broker_topic_get(fix->self, "t");
    uint32_t count = (uint32_t)topic->partition_count;
    struct sti_queue_row *rows = calloc(count, sizeof *rows);
    struct sti_queue_row **pointers = (struct sti_queue_row **)calloc(count, sizeof *pointers);

    *w = (struct worker){.fix = fix,
                         .row.struct_size = sizeof w->row,
                         .rows = {&w->row},
                         .call = {.struct_size = sizeof w->call,
                                  .flags = STI_QUEUE_RECORD_LIMIT,
                                  .request = request,
                                  .rows = pointers,
                                  .row_count = count,
                                  .max_bytes = 1 << 20,
                                  .done = responded,
                                  .user = w}};
    memcpy(w->row.topic_id, topic->id, sizeof topic->id);
    broker_topic_unref(topic);

    for (uint32_t i = 0; i < count; i++) {
        rows[i] = w->row;
        rows[i].partition = (int32_t)i;
        rows[i].flags = STI_QUEUE_ROW_ADD;
        pointers[i] = &rows[i];
    }

    assert_int_equal(fix->vt->queue_open(fix->self, request, "g", &w->call.session, NULL), STI_OK);
    TAKE(w, 0, "");
    w->call.rows = w->rows;
    free(rows);
    free((void *)pointers);
}

void worker_close(struct worker *w)
{
    w->fix->vt->queue_close(w->fix->self, w->call.session);
}

void worker_prepare(struct worker *w, int type, int64_t first, int64_t last)
{
    w->ack = (struct sti_queue_ack){.first = first, .last = last, .type = type};
    w->row.acks = &w->ack;
    w->row.ack_count = w->call.row_count = 1;
}

int worker_send(struct worker *w, uint32_t max_records, uint32_t wait_ms)
{
    w->call.max_records = max_records;
    w->call.max_wait_ms = wait_ms;
    memset((void *)w->call.state, 0, sizeof w->call.state);
    int rc = w->fix->vt->queue_call(w->fix->self, &w->call, NULL);
    w->calls += rc == STI_OK;
    return rc;
}

bool worker_is_done(struct worker *w)
{
    return flag_get(&w->done) == w->calls;
}

const char *worker_wait(struct worker *w)
{
    flag_wait(&w->done, w->calls);
    return w->got;
}

const char *worker_take(struct worker *w, uint32_t max_records)
{
    assert_int_equal(worker_send(w, max_records, WORKER_WAIT_MS), STI_OK);
    return worker_wait(w);
}

int worker_ack(struct worker *w, int type, int64_t first, int64_t last)
{
    worker_prepare(w, type, first, last);
    TAKE(w, 0, "");
    return w->call.status != STI_OK ? w->call.status : w->row.status;
}
