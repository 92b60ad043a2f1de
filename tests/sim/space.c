/* space.c -- the scenario --full-disks: disks fill up, and get space again.
 *
 * At random times the logs of some disks, or of all, are limited to little more than their size.
 * With some room left, the broker slows and then refuses appends. With none, writes fail before the
 * broker has measured the disk. Removed segments free their space. The metadata always has space.
 */
#include "disk.h"

#include "streamit/minmax.h"

enum {
    ROOM_BYTES_MAX = 128 << 10, /* a little more than the tenth at which appends are slowed */
    CHANGE_US_MAX = 2500000,
    FILL_ODDS = 4 /* that a change fills a certain disk */
};

static struct {
    struct sti_timer timer; /* runs the next change */
    struct sim *sim;
    bool disturbed;
} space;

static uint64_t used_bytes(const struct sim_disk *disk)
{
    uint64_t bytes = 0;
    for (const struct log *log = disk->logs; log != NULL; log = log->next) {
        bytes += disk_log_state(log).bytes;
    }
    return bytes;
}

void space_limit(struct sim_disk *disk, uint64_t room_bytes)
{
    disk->limited = true;
    disk->total_bytes = SPACE_TOTAL_BYTES;
    disk->limit_bytes = used_bytes(disk) + room_bytes;
}

struct sti_storage_space space_measure(const struct sim_disk *disk)
{
    uint64_t used = used_bytes(disk), left = disk->limit_bytes - MIN(used, disk->limit_bytes);
    return (struct sti_storage_space){.struct_size = sizeof(struct sti_storage_space),
                                      .total_bytes = disk->total_bytes,
                                      .free_bytes = MIN(left, disk->total_bytes)};
}

int space_check(const struct sim_disk *disk, uint64_t bytes, struct sti_err *err)
{
    if (!disk->limited || bytes <= space_measure(disk).free_bytes) {
        return STI_OK;
    }
    disk->sim->reached[SIM_FAILED_WRITES]++;
    return sti_err_set(err, STI_E_DISK_FULL, "no space left on the simulated disk");
}

static void set_limited(const struct sim_node *node, struct sim_disk *disk, bool limited)
{
    struct sim *sim = node->sim;
    const char *name = disk_names[disk->instance];

    if (limited && !disk->limited) {
        uint64_t room = sim_random(sim, sim_chance(sim, 2) ? SPACE_BLOCK_BYTES : ROOM_BYTES_MAX);
        sim_note(sim, "disk `%s` of node %d has %u bytes left", name, (int)node->id,
                 (unsigned)room);
        space_limit(disk, room);
        sim->reached[SIM_FILLS]++;
    } else if (disk->limited && !limited) {
        sim_note(sim, "disk `%s` of node %d has space again", name, (int)node->id);
    }
    disk->limited = limited;
}

static void change_later(const struct sim *sim)
{
    sim->host->timer_arm(sim->host->ctx, &space.timer,
                         sti_now_us(sim->host) + sim_random(sim, CHANGE_US_MAX));
}

/* Choose the disks that are limited from now on. */
static void change(struct sti_task *task)
{
    struct sim *sim = space.sim;
    bool all = sim_chance(sim, 2 * FILL_ODDS);
    (void)task;

    for (int32_t i = 0; i < sim->node_count; i++) {
        for (struct sim_disk *disk = sim->nodes[i].disk; disk != NULL; disk = disk_next(disk)) {
            set_limited(&sim->nodes[i], disk,
                        space.disturbed && (all || sim_chance(sim, disk->limited ? 2 : FILL_ODDS)));
        }
    }

    if (space.disturbed) {
        change_later(sim);
    }
}

void sim_space_disturb(struct sim *sim, bool disturbed)
{
    if (!sim->full_disks) {
        return;
    }

    space.sim = sim;
    space.disturbed = disturbed;
    space.timer.task.run = change;

    if (disturbed) {
        change_later(sim);
    } else {
        change(NULL);
    }
}

void sim_space_count(struct sim *sim, int status)
{
    sim->reached[SIM_REFUSALS] += status == STI_E_DISK_FULL;
    sim->reached[SIM_THROTTLES] += status == STI_E_THROTTLED;
}
