/* preview.c -- the steps of a preview, on the node that gets the call.
 *
 *     check the change --> plan a rule for each topic --> the leaders count records (logs.c)
 *         --> the coordinators and plugins count unfinished work (readers.c) --> report
 *
 * The plan for the deletion of a group first asks its coordinator for its topics.
 */
#include <string.h>

#include "broker/coordinator/record_fields.h"
#include "broker/losses/internal.h"
#include "broker/topics/claims.h"
#include "broker/topics/topics.h"

enum { PREVIEWS_MAX = 4, PREVIEWS_PER_CLIENT_MAX = 2 }; /* at once; further ones wait */

struct preview {
    struct fair_task turn; /* its task runs all steps */
    struct sti_preview *call;
    struct sti_topic_change change; /* checks a change of a topic */
    struct loss_plan plan;
    struct loss_round round;
    bool lacks_readers;
};

static struct preview *preview_of(struct sti_task *task)
{
    return STI_CONTAINER_OF(task, struct preview, turn.task);
}

static void preview_free(struct preview *preview)
{
    struct sti_work *pending = preview->plan.broker->losses->pending;

    loss_round_fini(&preview->round);
    loss_plan_fini(&preview->plan);
    free(preview);
    sti_work_end(pending);
}

/* End a preview whose call has its status and error. */
static void refuse(struct preview *preview)
{
    preview->call->done(preview->call);
    preview_free(preview);
}

static void turn_leave(struct preview *preview)
{
    fair_queue_leave(&preview->plan.broker->losses->turns, preview->turn.client_key);
}

/* ---- counting -------------------------------------------------------------------------------- */

static void ask(struct preview *preview, const char *method, void (*then)(struct sti_task *task))
{
    preview->turn.task.run = then;
    loss_round_start(&preview->round, preview->plan.broker, method, &preview->plan.request,
                     &preview->turn.task);
}

static void report(struct preview *preview, const struct loss_round *readers)
{
    loss_report(&preview->plan, preview->call, readers, preview->lacks_readers);
    turn_leave(preview);
    preview_free(preview);
}

static void on_readers(struct sti_task *task)
{
    struct preview *preview = preview_of(task);
    report(preview, &preview->round);
}

static void on_logs(struct sti_task *task)
{
    struct preview *preview = preview_of(task);

    if (loss_plan_take_logs(&preview->plan, &preview->round)) {
        ask(preview, BROKER_READER_LOSSES, on_readers);
    } else {
        report(preview, NULL);
    }
}

static void count(struct preview *preview)
{
    loss_plan_seal(&preview->plan);

    if (preview->plan.topic_count > 0) {
        ask(preview, BROKER_LOG_LOSSES, on_logs);
    } else {
        report(preview, NULL);
    }
}

/* ---- planning -------------------------------------------------------------------------------- */

static void on_group_topics(struct sti_task *task)
{
    struct preview *preview = preview_of(task);

    for (uint32_t i = 0; i < preview->round.count; i++) {
        const Streamit__Internal__LossResponse *response = preview->round.answers[i].response;
        preview->lacks_readers |= response == NULL || response->lacks_readers;

        for (size_t k = 0; response != NULL && k < response->n_readers; k++) {
            const ProtobufCBinaryData id = response->readers[k]->topic_id;
            const struct catalog_topic *topic =
                id.len == 16 ? catalog_find_id(preview->plan.image, id.data) : NULL;
            if (topic != NULL) {
                loss_plan_add(&preview->plan, topic);
            }
        }
    }
    count(preview);
}

/* Add the one topic that a deletion or a reset names. */
static int topic_plan(struct loss_plan *plan, struct sti_err *err)
{
    const struct sti_preview *call = plan->call;
    const struct catalog_topic *topic = catalog_find(plan->image, call->topic);
    if (topic == NULL) {
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %.200s does not exist", call->topic);
    }
    if (call->partition >= topic->partition_count) {
        return sti_err_set(err, STI_E_UNKNOWN_PARTITION, "topic %.200s has no partition %d",
                           call->topic, call->partition);
    }

    struct topic_config values;
    topic_config_of(plan->broker->defaults, topic, &values);
    if (call->change == STI_CHANGE_DELETE_RECORDS && !topic_config_deletes(&values)) {
        return sti_err_set(
            err, STI_E_PRECONDITION,
            "topic %.100s is compacted and keeps the last record of each key: delete "
            "a key with a null value, or set cleanup.policy=compact,delete",
            call->topic);
    }

    loss_plan_add(plan, topic);
    return STI_OK;
}

static void on_turn(struct sti_task *task)
{
    struct preview *preview = preview_of(task);
    struct sti_preview *call = preview->call;
    struct loss_plan *plan = &preview->plan;

    plan->image = catalog_get(plan->broker->catalog);
    int rc = broker_request_check_alive(plan->broker, call->request);
    if (rc != STI_OK) {
        call->status = sti_err_set(&call->err, rc, "the preview has waited too long for its turn");
    } else if (call->change == STI_CHANGE_ALTER_TOPIC) {
        loss_plan_add_altered(plan, &preview->change);
    } else if (call->change == STI_CHANGE_DELETE_GROUP && call->topic[0] == '\0') {
        ask(preview, BROKER_READER_LOSSES, on_group_topics);
        return;
    } else {
        call->status = topic_plan(plan, &call->err);
    }

    if (call->status == STI_OK) {
        count(preview);
    } else {
        turn_leave(preview);
        refuse(preview);
    }
}

/* ---- the checks of the change itself --------------------------------------------------------- */

static void checked(struct preview *preview, int status)
{
    preview->call->status = status;
    if (status == STI_OK) {
        fair_queue_enter(&preview->plan.broker->losses->turns, &preview->turn);
    } else {
        refuse(preview);
    }
}

static void on_topic_checked(struct sti_topic_change *change)
{
    struct preview *preview = change->user;

    preview->call->err = change->err;
    preview->call->retry_after_ms = change->retry_after_ms;
    checked(preview, change->status);
}

static void topic_check(struct preview *preview)
{
    struct sti_preview *call = preview->call;
    bool alters = call->change == STI_CHANGE_ALTER_TOPIC;
    uint32_t flags = call->flags & (STI_TOPIC_DEFAULTS | STI_TOPIC_ALLOW_DATA_LOSS);

    preview->change = (struct sti_topic_change){.struct_size = sizeof preview->change,
                                                .partitions = alters ? call->partitions : -1,
                                                .replication = -1,
                                                .flags = flags | STI_TOPIC_VALIDATE_ONLY,
                                                .request = call->request,
                                                .name = call->topic,
                                                .config = call->config,
                                                .config_count = alters ? call->config_count : 0,
                                                .done = on_topic_checked,
                                                .user = preview};

    int rc = (alters ? broker_alter_topic : broker_delete_topic)(preview->plan.broker,
                                                                 &preview->change, &call->err);
    if (rc != STI_OK) {
        checked(preview, rc);
    }
}

static int records_check(struct broker *broker, const struct sti_preview *call, struct sti_err *err)
{
    int rc = broker_topic_name_check(call->topic, err);
    if (rc == STI_OK) {
        rc = broker_authorize_action(broker, call->request, STI_OP_DELETE, STI_RESOURCE_TOPIC,
                                     call->topic, "delete records", err);
    }
    return rc == STI_OK ? broker_claim_check_deletion(broker, call->topic, "its records", err) : rc;
}

static int group_check(struct broker *broker, const struct sti_preview *call, struct sti_err *err)
{
    bool resets = call->change == STI_CHANGE_RESET_OFFSETS;

    int rc = broker_group_name_check(call->group, err);
    if (rc == STI_OK) {
        rc = broker_authorize_action(broker, call->request, resets ? STI_OP_READ : STI_OP_DELETE,
                                     STI_RESOURCE_GROUP, call->group,
                                     resets ? "reset offsets" : NULL, err);
    }
    if (rc != STI_OK || (!resets && call->topic[0] == '\0')) {
        return rc;
    }

    rc = broker_topic_name_check(call->topic, err);
    if (rc == STI_OK) {
        rc = broker_authorize(broker, call->request, resets ? STI_OP_READ : STI_OP_DESCRIBE,
                              call->topic, err);
    }
    return rc;
}

/* Check a change that the broker cannot be asked to validate on this node. */
static int other_check(struct broker *broker, struct sti_preview *call, struct sti_err *err)
{
    int rc = broker_request_enter(broker, call->request, sti_now_us(broker->host),
                                  &call->retry_after_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (call->to.offset < 0 && call->to.timestamp_ms < STI_OFFSET_EARLIEST) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the timestamp %lld is not valid",
                           (long long)call->to.timestamp_ms);
    }
    if (call->change == STI_CHANGE_DELETE_RECORDS) {
        return records_check(broker, call, err);
    }
    if (loss_is_of_group(call)) {
        return group_check(broker, call, err);
    }
    return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the kind of change %d is unknown",
                       call->change);
}

int broker_preview(void *self, struct sti_preview *call, struct sti_err *err)
{
    struct broker *broker = self;

    int rc = broker_node_check_serving(broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    call->retry_after_ms = call->loss_count = call->offset_count = 0;
    call->receipt = "";
    call->is_confirmed = false;
    sti_err_clear(&call->err);

    struct preview *preview = xmalloc(sizeof *preview);
    *preview = (struct preview){
        .turn = {.task.run = on_turn, .client_key = client_key_of(call->request)},
        .call = call,
        .plan = {
            .call = call, .broker = broker, .request = STREAMIT__INTERNAL__LOSS_REQUEST__INIT}};
    if (loss_is_of_group(call)) {
        preview->plan.request.group = (char *)(uintptr_t)call->group;
    }

    sti_work_begin(broker->losses->pending);
    if (call->change == STI_CHANGE_ALTER_TOPIC || call->change == STI_CHANGE_DELETE_TOPIC) {
        topic_check(preview);
    } else {
        checked(preview, other_check(broker, call, &call->err));
    }
    return STI_OK;
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

void broker_losses_init(struct broker *broker, const void *conf)
{
    (void)conf;
    fair_queue_init(&broker->losses->turns, broker->host, PREVIEWS_MAX, PREVIEWS_PER_CLIENT_MAX);
    broker->losses->pending = xcheck(sti_work_new());
}

bool broker_losses_stopped(struct broker *broker, uint32_t deadline_ms)
{
    return sti_work_wait(broker->losses->pending, deadline_ms, NULL) == STI_OK;
}

void broker_losses_fini(struct broker *broker)
{
    sti_work_free(broker->losses->pending);
    fair_queue_fini(&broker->losses->turns);
}
