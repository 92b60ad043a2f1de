/* plugin.c -- the descriptor, options and lifecycle of metadata_raft. */
#include <stdlib.h>

#include "internal.h"
#include "lib/base/disk_reserve.h"
#include "streamit/option_row.h"

static bool raft_is_leader(void *self, uint64_t *term, int32_t *leader_id)
{
    struct quorum *quorum = self;

    pthread_mutex_lock(&quorum->mu);
    bool leads = quorum->leads;

    if (term != NULL) {
        *term = quorum->term;
    }
    if (leader_id != NULL) {
        *leader_id = quorum->leader;
    }
    pthread_mutex_unlock(&quorum->mu);
    return leads;
}

static int raft_members(void *self,
                        void (*visit)(void *arg, const struct sti_metadata_member *member),
                        void *arg)
{
    struct quorum *quorum = self;
    struct quorum_members copy = {0};

    pthread_mutex_lock(&quorum->mu);
    quorum_members_copy(&copy, &quorum->view);
    int32_t leader = quorum->leader;
    pthread_mutex_unlock(&quorum->mu);

    for (size_t i = 0; i < copy.count; i++) {
        const struct quorum_member *member = &copy.items[i];
        const struct sti_metadata_member out = {.struct_size = sizeof out,
                                                .node_id = member->identity.node_id,
                                                .address = member->identity.address,
                                                .voter = member->role == RAFT_VOTER,
                                                .leader = member->role == RAFT_VOTER &&
                                                          member->identity.node_id == leader};
        visit(arg, &out);
    }

    quorum_members_fini(&copy);
    return STI_OK;
}

static int raft_note_put(void *self, const char *name, const void *data, size_t len,
                         struct sti_err *err)
{
    struct quorum *quorum = self;
    int dir_fd = quorum->raft_log.dir_fd;

    /* After a full disk, the next command may be far off. */
    (void)disk_reserve_resize(dir_fd, (uint64_t)quorum->conf->log_reserve_bytes);
    return metalog_note_write(dir_fd, quorum->raft_log.path, name, data, len, err);
}

static int raft_note_get(void *self, const char *name, void **data, size_t *len,
                         struct sti_err *err)
{
    struct quorum *quorum = self;
    return metalog_note_read(quorum->raft_log.dir_fd, quorum->raft_log.path, name, data, len, err);
}

static uint64_t disk_operation(void *self)
{
    uint64_t steps = ((struct quorum *)self)->io.disk_steps;
    return steps % 2 == 1 ? steps : 0;
}

static const struct sti_metadata raft_metadata = {
    .iface = {.struct_size = sizeof(struct sti_metadata),
              .major = STI_METADATA_MAJOR,
              .minor = STI_METADATA_MINOR,
              .id = STI_METADATA_ID,
              .caps = STI_METADATA_REPLICATED},
    .open = quorum_open,
    .propose = quorum_propose,
    .is_leader = raft_is_leader,
    .close = quorum_close,
    .members = raft_members,
    .note_put = raft_note_put,
    .note_get = raft_note_get,
    .disk_operation = disk_operation,
    .resign = quorum_resign,
    .remove = quorum_remove};

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    const struct quorum_conf *options = conf;

    *self = NULL;
    if (options->heartbeat_ms * 3 > options->election_timeout_ms) {
        return sti_err_set(err, STI_E_CONFIG,
                           "heartbeat_ms, %lld, must be at most a third of election_timeout_ms, "
                           "%lld",
                           (long long)options->heartbeat_ms,
                           (long long)options->election_timeout_ms);
    }
    if (options->voters_max % 2 == 0) {
        return sti_err_set(err, STI_E_CONFIG, "voters_max must be 1, 3 or 5");
    }

    *self = quorum_new(host, conf);
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct quorum *quorum = self;
    const struct sti_host *host = quorum->host;
    return host->bind(host->ctx, STI_PEER_ID, NULL, STI_PEER_MAJOR, 0, &quorum->peer, err);
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)deadline_ms;
    (void)err;
    quorum_close(self);
    return STI_OK;
}

#define CONF struct quorum_conf
static const struct sti_option *const options[] = {
    STI_OPTION_INT(CONF, "election_timeout_ms", election_timeout_ms, "500", 50, 60000, "ms",
                   "The voters elect another leader after one to two times this long without a "
                   "heartbeat. Raise it if the network between the nodes is slow."),
    STI_OPTION_INT(CONF, "heartbeat_ms", heartbeat_ms, "50", 5, 20000, "ms",
                   "Interval of the leader's heartbeats."),
    STI_OPTION_INT(CONF, "proposal_timeout_ms", proposal_timeout_ms, "10000", 100, 600000, "ms",
                   "Timeout for committing a change of the cluster's metadata."),
    STI_OPTION_INT(
        CONF, "voters_max", voters_max, "3", 1, 5, NULL,
        "Nodes that vote on metadata: 1, 3 or 5. Other nodes get a copy. With 3, one "
        "node may fail; with 5, two. With three or more racks, 5 is reduced to 3 if one rack "
        "would have the majority."),
    STI_OPTION_INT(
        CONF, "snapshot_log_bytes", snapshot_log_bytes, "8M", 4096, INT64_C(1) << 32, "bytes",
        "A snapshot is stored when this many bytes of changes were committed after the last one."),
    STI_OPTION_INT(CONF, "snapshot_log_entries", snapshot_log_entries, "20000", 16, 100000000, NULL,
                   "A snapshot is also stored after this many entries of the Raft log, or as many "
                   "commands in them, but at least 1,024."),
    STI_OPTION_INT(
        CONF, "log_reserve_bytes", log_reserve_bytes, "1M", 4096, 1 << 30, "bytes",
        "Disk space kept allocated ahead of the log, and again in the file `reserve`, so "
        "that topics can be deleted on a full disk."),
    STI_OPTION_INT(
        CONF, "proposals_max", proposals_max, "10000", 1, 1000000, NULL,
        "Limit on the commands that wait to be committed. Further ones fail with THROTTLED."),
    NULL};

static const struct sti_iface *const provides[] = {&raft_metadata.iface, NULL};
static const struct sti_requirement need_peer = {
    .struct_size = sizeof need_peer, .major = STI_PEER_MAJOR, .minor = 0, .iface = STI_PEER_ID};
static const struct sti_requirement *const needs[] = {&need_peer, NULL};
static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                          .create = create,
                                          .start = start,
                                          .stop = stop,
                                          .destroy = quorum_free};

extern const struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,
    .name = "metadata_raft",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Cluster metadata on several nodes, replicated with Raft.",
    .options = options,
    .conf_size = sizeof(struct quorum_conf),
    .provides = provides,
    .needs = needs,
    .life = &life};
