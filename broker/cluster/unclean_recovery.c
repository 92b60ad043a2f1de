/* unclean_recovery.c -- asks the replicas of partitions without a leader where their logs end, and
 * elects leaders by the responses.
 *
 * The controller does that by itself, and retries undecided partitions. An operator who accepts a
 * loss does it on any node (maintenance.c). The rules are in log_election.c.
 *
 * The command names the partition epoch, so outdated responses have no effect.
 */
#include <stdlib.h>

#include "broker/cluster/cluster.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { ENTRIES_MAX = 1000, RETRY_US = 200000, REQUEST_TIMEOUT_MS = 2000 };

/* A partition whose longest log is being searched. */
struct undecided {
    struct catalog_elect *elect;
    const struct catalog_topic *topic;
    struct broker_replica_end *ends; /* the response of each replica */
};

struct round;

struct query {
    struct broker_ends_query ends;
    struct round *round;
};

struct round {
    struct broker *broker;
    struct broker_log_search *search;
    _Atomic uint32_t pending; /* queries in flight, plus 1 while they are being sent */
    uint32_t count, query_count;
    struct query *queries;
    struct undecided partitions[];
};

/* ---- responses ------------------------------------------------------------------------------ */

/* Apply the rules to the responses for one partition. @return as broker_log_elect */
static int decide(const struct round *round, const struct undecided *undecided, int32_t *awaited)
{
    const struct catalog_image *image = round->search->image;
    const struct catalog_partition *p = &undecided->topic->partitions[undecided->elect->partition];
    uint32_t up = catalog_replicas_up(image, p);

    uint32_t started = (p->restarted & up) != 0 ? p->restarted & up : up;
    uint64_t waited_us = UINT64_MAX;
    for (uint32_t set = started; set != 0; set &= set - 1) {
        const struct catalog_node *node = catalog_node(image, p->replicas[__builtin_ctz(set)]);
        uint64_t passed_us = broker_registered_for_us(round->broker, node);
        waited_us = MIN(waited_us, passed_us);
    }

    bool newly_down = false;
    for (uint32_t set = catalog_replica_mask(p->replica_count) & ~up; set != 0; set &= set - 1) {
        newly_down |= broker_is_newly_down(round->broker, p->replicas[__builtin_ctz(set)]);
    }

    const struct broker_log_election election = {
        .partition = p,
        .ends = undecided->ends,
        .up = up,
        .newly_down = newly_down,
        .sessions = waited_us / broker_session_us(round->broker),
        .unclean = catalog_allows_unclean(undecided->topic),
        .forced = round->search->forced};
    return broker_log_elect(&election, undecided->elect, awaited);
}

/* End one query. After the last one, complete the search and free the round. */
static void query_end(struct round *round)
{
    struct broker_log_search *search = round->search;
    struct sti_err err;
    uint32_t unreadable = 0;

    if (atomic_fetch_sub(&round->pending, 1) != 1) {
        return;
    }

    sti_err_clear(&err);
    for (uint32_t i = 0; i < round->count; i++) {
        const struct undecided *undecided = &round->partitions[i];
        int32_t awaited;
        int rc = decide(round, undecided, &awaited);
        free(undecided->ends);

        /* An entry without a readable log has no effect, and stops no other. */
        unreadable += rc == STI_E_DATA_LOSS;
        if (awaited >= 0) {
            sti_err_set(&err, STI_E_UNAVAILABLE,
                        "%.100s-%d: node %d did not report the end of its log, which may be the "
                        "longest; try again, or stop that node if its disk is dead",
                        undecided->topic->name, undecided->elect->partition, awaited);
        } else if (unreadable == round->count) {
            sti_err_set(&err, STI_E_DATA_LOSS,
                        "%.100s-%d: no replica that is up has a readable log; start another "
                        "replica's node, restore the files, or delete the topic",
                        undecided->topic->name, undecided->elect->partition);
        }
    }

    free(round->queries);
    free(round);
    search->done(search, err.code, &err);
}

/* Record a node's response for one partition. It needs no lock: each node has its own element. */
static void record_end(struct undecided *undecided, int32_t node,
                       const struct broker_replica_end *end)
{
    const struct catalog_partition *p = &undecided->topic->partitions[undecided->elect->partition];
    int replica = catalog_replica_index(p, node);
    if (replica >= 0) {
        undecided->ends[replica] = *end;
    }
}

static void on_ends(struct broker_ends_query *query, const struct broker_replica_end *ends)
{
    struct round *round = STI_CONTAINER_OF(query, struct query, ends)->round;
    for (uint32_t i = 0; ends != NULL && i < round->count; i++) {
        record_end(&round->partitions[i], query->node, &ends[i]);
    }
    query_end(round);
}

/* ---- queries -------------------------------------------------------------------------------- */

/* Query another node, or read the local replicas if `node` is this node. */
static void query_send(struct round *round, int32_t node, const struct broker_replica_id *ids)
{
    struct broker *broker = round->broker;
    struct query *query = &round->queries[round->query_count++];

    if (node == broker->host->node->node_id) {
        for (uint32_t i = 0; i < round->count; i++) {
            struct undecided *undecided = &round->partitions[i];
            struct broker_replica_end end =
                broker_replica_end_get(broker, undecided->topic->id, undecided->elect->partition);
            record_end(undecided, node, &end);
        }
        return;
    }

    query->round = round;
    query->ends = (struct broker_ends_query){.node = node,
                                             .timeout_ms = REQUEST_TIMEOUT_MS,
                                             .count = round->count,
                                             .urgent = true,
                                             .done = on_ends};
    atomic_fetch_add(&round->pending, 1);
    broker_replica_ends_query(broker, &query->ends, ids);
}

/* Add an entry of the search to the round, unless its partition has a leader. */
static void round_add(struct round *round, const struct broker_log_search *search,
                      struct catalog_elect *entry)
{
    const struct catalog_topic *topic = catalog_find_id(search->image, entry->id);
    const struct catalog_partition *p = &topic->partitions[entry->partition];
    if (p->leader >= 0) {
        return;
    }

    struct broker_replica_end *ends = xcalloc(p->replica_count, sizeof *ends);
    round->partitions[round->count++] =
        (struct undecided){.elect = entry, .topic = topic, .ends = ends};
}

void broker_find_longest_logs(struct broker *broker, struct broker_log_search *search)
{
    const struct catalog_image *image = search->image;
    struct round *round = calloc(1, sizeof *round + search->count * sizeof round->partitions[0]);
    struct query *queries = xcalloc(image->nodes->count, sizeof *queries);

    struct broker_replica_id *ids = calloc(search->count + 1u, sizeof *ids);
    if (round == NULL || ids == NULL) {
        struct sti_err err;
        free(ids);
        free(queries);
        free(round);
        search->done(search, sti_err_set(&err, STI_E_NO_MEMORY, "out of memory"), &err);
        return;
    }

    for (uint32_t i = 0; i < search->count; i++) {
        ids[round->count] = (struct broker_replica_id){
            .topic_id = search->partitions[i].id, .partition = search->partitions[i].partition};
        round_add(round, search, &search->partitions[i]);
    }

    round->broker = broker;
    round->search = search;
    round->queries = queries;

    /* This function counts as one query, so that an early response cannot end the round. */
    atomic_init(&round->pending, 1);

    for (uint32_t i = 0; round->count > 0 && i < image->nodes->count; i++) {
        if (!image->nodes->nodes[i]->fenced) {
            query_send(round, image->nodes->nodes[i]->id, ids);
        }
    }

    free(ids);
    query_end(round);
}

/* ---- elections that the controller starts --------------------------------------------------- */

struct election {
    struct broker_log_search search;
    struct broker_proposal proposal;
    uint32_t decided, unclean; /* the entries of the command, and those that accept a loss */
    struct catalog_elect entries[ENTRIES_MAX];
};

static void election_free(struct election *election)
{
    struct broker *broker = election->proposal.broker;

    catalog_unref(election->search.image);
    free(election);
    atomic_store(&broker->cluster->recovery.in_progress, false);
    broker_periodic_task_schedule(&broker->cluster->recovery.periodic_task,
                                  sti_now_us(broker->host) + RETRY_US);
}

static void election_done(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct election *election = STI_CONTAINER_OF(proposal, struct election, proposal);
    const struct sti_host *host = proposal->broker->host;

    if (election->unclean > 0) {
        sti_log(host, STI_LOG_WARN,
                status == STI_OK ? "doubtful_leaders_elected" : "doubtful_leaders_refused",
                status == STI_OK ? "no available replica of some partitions is certain to have all "
                                   "records: the one with the longest log becomes leader"
                                 : err->msg,
                STI_F_UINT("partitions", election->unclean));
    }
    if (election->decided > election->unclean && status == STI_OK) {
        sti_log(host, STI_LOG_INFO, "restarted_leaders_elected",
                "all in-sync replicas of some partitions have restarted: the one with the longest "
                "log becomes leader",
                STI_F_UINT("partitions", election->decided - election->unclean));
    }

    election_free(election);
}

/* Propose an election for the partitions whose required replicas have all responded. */
static void search_done(struct broker_log_search *search, int status, const struct sti_err *err)
{
    struct election *election = STI_CONTAINER_OF(search, struct election, search);
    struct broker *broker = election->proposal.broker;
    uint64_t term;
    size_t len = 0;
    (void)status;
    (void)err;

    for (uint32_t i = 0; i < search->count; i++) {
        if (election->entries[i].leader >= 0) {
            election->unclean += election->entries[i].accept_loss;
            election->entries[election->decided++] = election->entries[i];
        }
    }

    uint32_t *skip = &broker->cluster->recovery.skip;
    *skip = search->count == ENTRIES_MAX ? *skip + search->count - election->decided : 0;

    if (election->decided > 0 && broker_is_controller(broker, &term)) {
        uint8_t *command = catalog_encode_elect(election->entries, election->decided, term, &len);
        broker_propose(broker, &election->proposal, 0, command, len);
    } else {
        election_free(election);
    }
}

/* Fill `entries` with the partitions whose logs are worth comparing, omitting the first `skip` of
 * them. Returns the number of entries. */
static uint32_t find_decidable(const struct catalog_image *image, uint32_t skip,
                               struct catalog_elect entries[ENTRIES_MAX])
{
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;
    uint32_t count = 0;
    uint32_t seen = 0;
    while ((topic = catalog_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count && count < ENTRIES_MAX; i++) {
            const struct catalog_partition *p = &topic->partitions[i];
            if (broker_log_election_is_due(image, topic, p) && seen++ >= skip) {
                entries[count++] = (struct catalog_elect){
                    .id = topic->id, .partition = i, .partition_epoch = p->epoch, .leader = -1};
            }
        }
    }
    return count;
}

uint64_t broker_unclean_recovery_run(void *ctx)
{
    struct broker *broker = ctx;
    uint64_t term;

    if (!broker_is_controller(broker, &term) ||
        atomic_load(&broker->cluster->recovery.in_progress)) {
        return BROKER_NEVER;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    bool any = image->leaderless > 0 && image->nodes != NULL;
    struct election *election = any ? xcalloc(1, sizeof *election) : NULL;
    uint32_t skip = broker->cluster->recovery.skip;

    uint32_t count = election == NULL ? 0 : find_decidable(image, skip, election->entries);
    if (count == 0) {
        free(election);
        catalog_unref(image);
        broker->cluster->recovery.skip = 0;

        /* The partitions that were skipped may still be undecided, so start over. */
        return skip > 0 ? sti_now_us(broker->host) + RETRY_US : BROKER_NEVER;
    }

    election->proposal.broker = broker;
    election->proposal.done = election_done;
    election->search = (struct broker_log_search){
        .image = image, .partitions = election->entries, .count = count, .done = search_done};
    atomic_store(&broker->cluster->recovery.in_progress, true);
    broker_find_longest_logs(broker, &election->search);
    return BROKER_NEVER;
}
