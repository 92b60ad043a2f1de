/* unclean_recovery.c -- finds a leader where no replica that is up is certain to have every
 * acknowledged record.
 *
 * Every replica that is up reports how far its log reaches. The one with the last record of the
 * highest epoch leads, and among those the one with the longest log: what it lacks is lost, and the
 * cluster state says so (loss_epoch). There are three occasions:
 *
 *   - The machines of all in-sync replicas lost power, and are back. The controller decides, one
 *     round at a time. Each doubtful replica has to answer, since each may be the longest. What
 *     could not be decided is asked again.
 *   - The topic has unclean.leader.election.enable. The controller decides in the same way. Each
 *     replica that is up has to answer. One that has failed is passed over: it takes no writes.
 *   - An operator accepts a loss (maintenance.c), on any node. Each replica that is up has to
 * answer. A damaged log counts too: most of its records can still be read.
 *
 * The command names the partition's epoch, so an old answer has no effect.
 */
#include <stdlib.h>

#include "broker/cluster/cluster.h"
#include "streamit/internal/control.pb-c.h"

enum { ROWS_MAX = 1000, AGAIN_US = 200000, ANSWER_MS = 2000 };

/* A partition to be decided. */
struct doubt {
    struct cat_elect *elect; /* `leader` is the best one so far */
    const struct cat_topic *topic;
    uint32_t awaited; /* replicas that have to answer and have not, a bit for each */
    bool unclean;     /* decided by the setting of the topic */
    struct brk_replica_end best;
};

struct round;

struct question {
    struct sti_peer_call call;
    struct round *round;
    int32_t node;
};

struct round {
    struct broker *broker;
    struct brk_choice *choice;
    pthread_mutex_t mu;    /* a leaf, for the doubts */
    _Atomic uint32_t open; /* questions, and one for who asks them */
    uint32_t count, question_count;
    struct question *questions;
    struct doubt doubts[];
};

/* ---- answers ------------------------------------------------------------------------------- */

/* One question less. After the last one the choice is complete. */
static void question_end(struct round *round)
{
    struct brk_choice *choice = round->choice;
    struct sti_err err;
    if (atomic_fetch_sub(&round->open, 1) != 1) {
        return;
    }
    sti_err_clear(&err);
    for (uint32_t i = 0; i < round->count; i++) {
        const struct doubt *doubt = &round->doubts[i];
        const struct cat_partition *p = &doubt->topic->partitions[doubt->elect->partition];
        if (doubt->awaited != 0) {
            doubt->elect->leader = -1;
            sti_err_set(
                &err, STI_E_UNAVAILABLE,
                "%.100s-%d: node %d did not report the end of its log, which may be the "
                "longest; try again, or set unclean.leader.election.enable if its disk has failed",
                doubt->topic->name, doubt->elect->partition,
                p->replicas[__builtin_ctz(doubt->awaited)]);
        }
    }
    pthread_mutex_destroy(&round->mu);
    free(round->questions);
    free(round);
    choice->done(choice, err.code, &err);
}

/* Above 0: the first log is the better one. 0: they are equally good. */
static int end_compare(const struct brk_replica_end *a, const struct brk_replica_end *b)
{
    if (a->epoch != b->epoch) {
        return a->epoch > b->epoch ? 1 : -1;
    }
    if (a->end != b->end) {
        return a->end > b->end ? 1 : -1;
    }
    return (int)b->damaged - (int)a->damaged;
}

/* The answer of a node for one partition. Among equal logs the order of the replicas decides. */
static void take(struct round *round, struct doubt *doubt, int32_t node,
                 const struct brk_replica_end *end)
{
    const struct cat_partition *p = &doubt->topic->partitions[doubt->elect->partition];
    int replica = cat_replica_index(p, node);
    bool candidate = end->known || (end->damaged && round->choice->forced);
    if (replica < 0 || !(candidate || (end->failed && doubt->unclean))) {
        return;
    }
    pthread_mutex_lock(&round->mu);
    doubt->awaited &= ~(1u << replica);
    int order = !candidate ? -1 : doubt->elect->leader < 0 ? 1 : end_compare(end, &doubt->best);
    if (order > 0 || (order == 0 && replica < cat_replica_index(p, doubt->elect->leader))) {
        doubt->elect->leader = node;
        doubt->best = *end;
    }
    pthread_mutex_unlock(&round->mu);
}

static void answered(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct question *question = STI_CONTAINER_OF(call, struct question, call);
    struct round *round = question->round;
    Streamit__Internal__EndsAnswer *m = NULL;
    (void)err;
    if (status == STI_OK) {
        m = brk_peer_unpack(&streamit__internal__ends_answer__descriptor, call->response,
                            call->response_count);
    }
    for (size_t i = 0; m != NULL && i < m->n_rows && i < round->count; i++) {
        const struct brk_replica_end end = {.known = m->rows[i]->known,
                                            .failed = m->rows[i]->failed,
                                            .damaged = m->rows[i]->damaged,
                                            .epoch = m->rows[i]->epoch,
                                            .end = m->rows[i]->end};
        take(round, &round->doubts[i], question->node, &end);
    }
    streamit__internal__ends_answer__free_unpacked(m, NULL);
    question_end(round);
}

/* ---- questions ----------------------------------------------------------------------------- */

/* The same question for each node. @return NULL: no memory */
static uint8_t *question_pack(const struct round *round, size_t *len)
{
    Streamit__Internal__EndsRequest m = STREAMIT__INTERNAL__ENDS_REQUEST__INIT;
    m.n_rows = round->count;
    m.rows = cat_alloc_rows(round->count, sizeof **m.rows);
    for (uint32_t i = 0; m.rows != NULL && i < round->count; i++) {
        streamit__internal__replica_of__init(m.rows[i]);
        m.rows[i]->topic_id = (ProtobufCBinaryData){
            .len = 16, .data = (uint8_t *)(uintptr_t)round->doubts[i].topic->id};
        m.rows[i]->partition = round->doubts[i].elect->partition;
    }
    uint8_t *data = m.rows == NULL ? NULL : cat_pack(&m.base, len);
    free(m.rows);
    return data;
}

/* Ask a node, or look here. */
static void ask(struct round *round, int32_t node, const struct sti_slice *request)
{
    struct broker *broker = round->broker;
    struct question *question = &round->questions[round->question_count++];
    if (node == broker->host->node->node_id) {
        for (uint32_t i = 0; i < round->count; i++) {
            struct doubt *doubt = &round->doubts[i];
            struct brk_replica_end end =
                brk_replica_end_get(broker, doubt->topic->id, doubt->elect->partition);
            take(round, doubt, node, &end);
        }
        return;
    }
    *question = (struct question){.round = round,
                                  .node = node,
                                  .call = {.struct_size = sizeof question->call,
                                           .timeout_ms = ANSWER_MS,
                                           .service = BRK_CLUSTER_SERVICE,
                                           .method = "ends",
                                           .request = request,
                                           .request_count = 1,
                                           .done = answered}};
    atomic_fetch_add(&round->open, 1);
    if (brk_controller_call(broker, node, &question->call) != STI_OK) {
        question_end(round); /* not the last one: who asks has one */
    }
}

uint32_t brk_replicas_up(const struct cat_image *image, const struct cat_partition *p)
{
    uint32_t up = 0;
    for (uint32_t i = 0; i < p->replica_count; i++) {
        up |= cat_node_is_up(image, p->replicas[i]) ? 1u << i : 0;
    }
    return up;
}

void brk_choose(struct broker *broker, struct brk_choice *choice)
{
    const struct cat_image *image = choice->image;
    struct round *round = calloc(1, sizeof *round + choice->count * sizeof round->doubts[0]);
    struct question *questions = calloc(image->nodes->count + 1u, sizeof *questions);
    size_t len = 0;
    for (uint32_t i = 0; round != NULL && i < choice->count; i++) {
        const struct cat_topic *topic = cat_find_id(image, choice->rows[i].id);
        const struct cat_partition *p = &topic->partitions[choice->rows[i].partition];
        if (p->leader < 0) {
            bool unclean = !choice->forced && cat_allows_unclean(topic);
            choice->rows[i].accept_loss = true;
            round->doubts[round->count++] = (struct doubt){
                .elect = &choice->rows[i],
                .topic = topic,
                .unclean = unclean,
                .awaited = choice->forced || unclean ? brk_replicas_up(image, p) : p->doubtful};
        }
    }
    uint8_t *data = round == NULL || questions == NULL ? NULL : question_pack(round, &len);
    if (data == NULL) {
        struct sti_err err;
        free(questions);
        free(round);
        choice->done(choice, sti_err_set(&err, STI_E_NO_MEMORY, "out of memory"), &err);
        return;
    }
    const struct sti_slice request = sti_slice_borrow(data, len);
    round->broker = broker;
    round->choice = choice;
    round->questions = questions;
    pthread_mutex_init(&round->mu, NULL);
    atomic_init(&round->open, 1);
    for (uint32_t i = 0; round->count > 0 && i < image->nodes->count; i++) {
        if (!image->nodes->rows[i]->fenced) {
            ask(round, image->nodes->rows[i]->id, &request);
        }
    }
    free(data);
    question_end(round);
}

/* ---- what the controller decides by itself ------------------------------------------------- */

struct election {
    struct brk_choice choice;
    struct brk_proposal commit;
    uint32_t decided;
    struct cat_elect rows[ROWS_MAX];
};

static void election_free(struct election *election)
{
    struct broker *broker = election->commit.broker;
    cat_unref(election->choice.image);
    free(election);
    atomic_store(&broker->cluster->resolving.asking, false);
    brk_ticker_schedule(&broker->cluster->resolving.ticker, sti_now_us(broker->host) + AGAIN_US);
}

static void elected(struct brk_proposal *commit, int status, const struct sti_err *err)
{
    struct election *election = STI_CONTAINER_OF(commit, struct election, commit);
    sti_log(commit->broker->host, STI_LOG_WARN,
            status == STI_OK ? "doubtful_leaders_elected" : "doubtful_leaders_refused",
            status == STI_OK ? "no available replica of some partitions is certain to have all "
                               "records: the one with the longest log becomes leader"
                             : err->msg,
            STI_F_UINT("partitions", election->decided));
    election_free(election);
}

/* Elect where all replicas have answered that had to. */
static void chosen(struct brk_choice *choice, int status, const struct sti_err *err)
{
    struct election *election = STI_CONTAINER_OF(choice, struct election, choice);
    struct broker *broker = election->commit.broker;
    uint64_t term;
    size_t len = 0;
    (void)status;
    (void)err;
    for (uint32_t i = 0; i < choice->count; i++) {
        if (election->rows[i].leader >= 0) {
            election->rows[election->decided++] = election->rows[i];
        }
    }
    uint32_t *skip = &broker->cluster->resolving.skip;
    *skip = choice->count == ROWS_MAX ? *skip + choice->count - election->decided : 0;
    if (election->decided > 0 && brk_is_controller(broker, &term)) {
        uint8_t *command = cat_encode_elect(election->rows, election->decided, term, &len);
        brk_propose(broker, &election->commit, 0, command, len);
    } else {
        election_free(election);
    }
}

/* May the controller accept a loss for this partition, which has no leader? */
static bool is_decidable(const struct cat_image *image, const struct cat_topic *topic,
                         const struct cat_partition *p)
{
    uint32_t up = brk_replicas_up(image, p);
    return cat_allows_unclean(topic)
               ? up != 0
               : (p->isr | p->eligible) == 0 && p->doubtful != 0 && (p->doubtful & ~up) == 0;
}

/* Rows for such partitions, without the first `skip`. @return their number */
static uint32_t find(const struct cat_image *image, uint32_t skip, struct cat_elect rows[ROWS_MAX])
{
    struct cat_cursor at = {0};
    const struct cat_topic *topic;
    uint32_t count = 0, seen = 0;
    while ((topic = cat_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count && count < ROWS_MAX; i++) {
            const struct cat_partition *p = &topic->partitions[i];
            if (p->leader < 0 && is_decidable(image, topic, p) && seen++ >= skip) {
                rows[count++] = (struct cat_elect){
                    .id = topic->id, .partition = i, .partition_epoch = p->epoch, .leader = -1};
            }
        }
    }
    return count;
}

uint64_t brk_doubtful_run(void *ctx)
{
    struct broker *broker = ctx;
    uint64_t term;
    if (!brk_is_controller(broker, &term) || atomic_load(&broker->cluster->resolving.asking)) {
        return BRK_NEVER;
    }
    const struct cat_image *image = cat_get(broker->catalog);
    bool any = image->leaderless > 0 && image->nodes != NULL;
    struct election *election = any ? calloc(1, sizeof *election) : NULL;
    uint32_t skip = broker->cluster->resolving.skip;
    uint32_t count = election == NULL ? 0 : find(image, skip, election->rows);
    if (count == 0) {
        free(election);
        cat_unref(image);
        broker->cluster->resolving.skip = 0;
        return skip > 0 ? sti_now_us(broker->host) + AGAIN_US : BRK_NEVER;
    }
    election->commit.broker = broker;
    election->commit.done = elected;
    election->choice =
        (struct brk_choice){.image = image, .rows = election->rows, .count = count, .done = chosen};
    atomic_store(&broker->cluster->resolving.asking, true);
    brk_choose(broker, &election->choice);
    return BRK_NEVER;
}
