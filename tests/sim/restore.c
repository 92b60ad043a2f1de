/* restore.c -- scenarios in which a disk or the metadata goes back in time.
 *
 * Each scenario harms one machine while every replica is in sync, so a correct cluster loses no
 * acknowledged record and recovers without an operator.
 */
#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "sim.h"
#include "streamit/engine.h"

enum { ROUNDS = 2, FAULTS_US = 3000000, DELAY_US_MAX = 3000000, STEP_US = 50000, STEPS_MAX = 1200 };

static struct sim_node *any_node(struct sim *sim)
{
    return &sim->nodes[sim_random(sim, (uint64_t)sim->node_count)];
}

static void pass_time(struct sim *sim)
{
    virtual_host_run(sim->vh, sim_random(sim, sim_chance(sim, 2) ? DELAY_US_MAX : STEP_US));
}

/* Run until every machine votes, and knows that all replicas are in sync and intact. */
static void wait_whole(struct sim *sim)
{
    for (int step = 0, whole_steps = 0; whole_steps < 5; step++) {
        bool whole = true, all_vote = false;
        if (step == STEPS_MAX) {
            (void)sim_history_settled(sim, true);
            sim_fail(sim, "the cluster does not recover");
        }

        virtual_host_run(sim->vh, STEP_US);
        for (int32_t i = 0; i < sim->node_count; i++) {
            const struct sim_node *node = &sim->nodes[i];
            whole = whole && sim_node_all_in_sync(node) && !sim_disk_is_corrupt(node->disk);
            all_vote = all_vote || sim_node_voters(node) == (uint32_t)sim->node_count;
        }
        whole_steps = whole && all_vote ? whole_steps + 1 : 0;
    }
}

static void random_faults(struct sim *sim)
{
    sim_faults_start(sim);
    virtual_host_run(sim->vh, FAULTS_US);
    sim_faults_heal(sim);
}

/* Start the machines that are down, in random order. */
static void boot_all(struct sim *sim)
{
    int32_t first = any_node(sim)->id, step = sim_chance(sim, 2) ? 1 : sim->node_count - 1;

    for (int32_t i = 0; i < sim->node_count; i++) {
        struct sim_node *node = &sim->nodes[(first + i * step) % sim->node_count];
        if (node->process == NULL) {
            sim_node_boot(node);
            pass_time(sim);
        }
    }
}

/* ---- a copy of a disk ---------------------------------------------------------------------- */

/* Copy the folder `from` of one open folder to the new folder `to` of another. */
/* NOLINTNEXTLINE(misc-no-recursion) */
static void copy_folder(int from_parent, const char *from, int to_parent, const char *to)
{
    DIR *dir = fdopendir(openat(from_parent, from, O_RDONLY | O_DIRECTORY));
    int to_fd =
        mkdirat(to_parent, to, 0700) == 0 ? openat(to_parent, to, O_RDONLY | O_DIRECTORY) : -1;
    if (dir == NULL || to_fd < 0) {
        abort();
    }

    for (const struct dirent *entry; (entry = readdir(dir)) != NULL;) {
        char *data = NULL;
        size_t len;

        if (entry->d_type == DT_DIR && entry->d_name[0] != '.') {
            copy_folder(dirfd(dir), entry->d_name, to_fd, entry->d_name);
        } else if (entry->d_type == DT_REG) {
            int fd = openat(to_fd, entry->d_name, O_WRONLY | O_CREAT, 0600);
            if (sti_file_read(dirfd(dir), entry->d_name, SIZE_MAX / 2, &data, &len) != 0 ||
                write(fd, data, len) != (ssize_t)len || close(fd) != 0) {
                abort();
            }
        }
        free(data);
    }

    (void)close(to_fd);
    (void)closedir(dir);
}

struct sim_node sim_node_copy(const struct sim_node *node)
{
    static int count;
    struct sim_node copy = *node;

    sim_note(node->sim, "the disk of node %d is copied", (int)node->id);
    if (node->process != NULL) {
        (void)snprintf(copy.cluster_id, sizeof copy.cluster_id, "%s",
                       virtual_node_cluster_id(node->process));
    }
    if (asprintf(&copy.data_dir, "%s/copy%d", node->sim->dir, count++) < 0) {
        abort();
    }

    copy_folder(AT_FDCWD, node->data_dir, AT_FDCWD, copy.data_dir);
    copy.disk = sim_disk_copy(node->disk);
    return copy;
}

static void restore(struct sim_node *node, const struct sim_node *copy)
{
    sim_note(node->sim, "node %d is restored from the copy", (int)node->id);
    node->data_dir = copy->data_dir;
    node->disk = copy->disk;

    node->last_end = sim_chance(node->sim, 3) ? STI_END_COPIED : copy->last_end;
    if (node->last_end != STI_END_COPIED) {
        sim_tiers_restore(node);
    }
    memcpy(node->cluster_id, copy->cluster_id, sizeof node->cluster_id);
}

static void on_stopped(struct sim_node *node)
{
    (void)node;
}

/* A machine may notice that its disk is a copy. The others notice it if the machine has registered
 * again since. A copy can also escape both. */
void sim_faults_restore(struct sim *sim)
{
    wait_whole(sim);
    for (int round = 0; round < ROUNDS; round++) {
        struct sim_node *node = any_node(sim);
        if (sim_chance(sim, 4)) {
            sim_node_stop(node, on_stopped);
            while (node->process != NULL) {
                virtual_host_run(sim->vh, STEP_US);
            }
        }

        const struct sim_node copy = sim_node_copy(node);
        boot_all(sim);

        if (sim_chance(sim, 2)) {
            random_faults(sim);
        }

        pass_time(sim);
        wait_whole(sim);
        bool all = sim_chance(sim, 2);

        for (int32_t i = 0; i < sim->node_count; i++) {
            if (all || &sim->nodes[i] == node || sim_chance(sim, 3)) {
                sim_node_kill(&sim->nodes[i], false);
            }
        }

        /* The cluster refuses a copy of a disk that has been replaced since. */
        if (strcmp(node->disk_id, copy.disk_id) == 0) {
            restore(node, &copy);
        }

        sim_faults_during_recovery(sim);
        boot_all(sim);
        wait_whole(sim);
    }
}

/* ---- a copy with deleted keys -------------------------------------------------------------- */

/* Run until all machines have the same end of the compacted topic, and check their keys. */
static void expect_keys(struct sim *sim, uint32_t live)
{
    for (int step = 0, same = 0; same < sim->node_count; step++) {
        if (step == STEPS_MAX) {
            sim_fail(sim, "the replicas of the compacted topic do not catch up");
        }

        virtual_host_run(sim->vh, STEP_US);
        int64_t end = sim_keys_stored(&sim->nodes[0]).end;
        for (same = 1; same < sim->node_count && sim_keys_stored(&sim->nodes[same]).end == end;) {
            same++;
        }
    }

    for (int32_t i = 0; i < sim->node_count; i++) {
        uint32_t stored = sim_keys_stored(&sim->nodes[i]).live;
        if (stored != live) {
            sim_fail(sim, "node %d has the keys %08x instead of %08x", (int)sim->nodes[i].id,
                     (unsigned)stored, (unsigned)live);
        }
    }
}

void sim_faults_tombstones(struct sim *sim)
{
    uint32_t deleted = (uint32_t)sim_random(sim, UINT16_MAX) + 1, mentioned = deleted;
    struct sim_node *node = any_node(sim);

    wait_whole(sim);
    sim_keys_create(sim);
    sim_keys_write(sim, UINT32_MAX, false);
    expect_keys(sim, UINT32_MAX);

    const struct sim_node copy = sim_node_copy(node);
    sim_keys_write(sim, deleted, true);

    /* Other records close the segments, until compaction has removed the tombstones. */
    for (int step = 0; (mentioned & deleted) != 0; step++) {
        if (step == STEPS_MAX) {
            sim_fail(sim, "compaction does not remove the tombstones");
        }

        sim_keys_write(sim, ~deleted, false);
        virtual_host_run(sim->vh, STEP_US);
        mentioned = 0;

        for (int32_t i = 0; i < sim->node_count; i++) {
            mentioned |= sim_keys_stored(&sim->nodes[i]).mentioned;
        }
    }

    wait_whole(sim);
    for (int32_t i = 0; i < sim->node_count; i++) {
        if (&sim->nodes[i] == node || sim_chance(sim, 2)) {
            sim_node_kill(&sim->nodes[i], false);
        }
    }

    restore(node, &copy);
    boot_all(sim);
    wait_whole(sim);
    expect_keys(sim, ~deleted);
}

/* ---- a lost majority ----------------------------------------------------------------------- */

/* Do to a data folder what `streamit cluster recover` does, with or without `--join`. */
static void recover(struct sim_node *node, bool join)
{
    char path[512];

    sim_note(node->sim, "node %d %s a recovered cluster", (int)node->id, join ? "joins" : "begins");
    (void)snprintf(node->cluster_id, sizeof node->cluster_id, "%032d", 2);
    (void)snprintf(path, sizeof path, "%s/metadata", node->data_dir);

    DIR *dir = opendir(path);
    if (dir == NULL || (!join && sti_file_replace(dirfd(dir), "recover", node->cluster_id,
                                                  STI_CLUSTER_ID_LEN, false) != 0)) {
        abort();
    }

    for (const struct dirent *entry; join && (entry = readdir(dir)) != NULL;) {
        if (strncmp(entry->d_name, "log-", 4) == 0 || strncmp(entry->d_name, "snapshot-", 9) == 0) {
            (void)unlinkat(dirfd(dir), entry->d_name, 0);
        }
    }

    (void)closedir(dir);
}

/* The state of a stored log. A log that does not exist is empty. */
static struct sti_storage_state stored_state(const struct sim_node *node, int32_t partition)
{
    struct sti_storage_partition *part = sim_disk_find(node->disk, partition);
    struct sti_storage_state state = {.struct_size = sizeof state, .last_epoch = -1};

    if (part != NULL) {
        sim_disk_storage->state(part, &state);
    }
    return state;
}

/* The survivor has missed the last deletions. If its log is longer than all others, and none has a
 * newer epoch, it must lead nevertheless. The deleted records then come back
 * (decisions/replication.md#deleting-records). */
static void allow_missed_deletions(struct sim *sim, const struct sim_node *survivor)
{
    for (int32_t p = 0; sim->deletions && p < sim->partition_count; p++) {
        const struct sti_storage_state own = stored_state(survivor, p);
        bool longest = true;
        for (int32_t i = 0; longest && i < sim->node_count; i++) {
            const struct sti_storage_state other = stored_state(&sim->nodes[i], p);
            longest = &sim->nodes[i] == survivor ||
                      (other.written_end < own.written_end && other.last_epoch <= own.last_epoch);
        }

        if (sim->tiered) { /* the log start is in the cluster state, which goes back */
            sim_clients_undo_deletion(sim, p, 0);
        } else if (longest) {
            sim_clients_undo_deletion(sim, p, own.log_start);
        }
    }
}

/* The survivor fails first, and the others go on without it. One of them may lose its disk. */
void sim_faults_recover(struct sim *sim)
{
    random_faults(sim);
    wait_whole(sim);
    struct sim_node *survivor = any_node(sim), *lost = any_node(sim);
    sim_node_kill(survivor, false);
    pass_time(sim);

    for (int32_t i = 0; i < sim->node_count; i++) {
        if (&sim->nodes[i] != survivor) {
            sim_node_kill(&sim->nodes[i], false);
        }
        recover(&sim->nodes[i], &sim->nodes[i] != survivor);
    }

    if (lost != survivor) {
        sim_node_replace_disk(lost);
    }

    allow_missed_deletions(sim, survivor);
    sim_tiers_recover(sim);
    sim_node_boot(survivor);
    pass_time(sim);
    sim_faults_during_recovery(sim);
    boot_all(sim);
}
