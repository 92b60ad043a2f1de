/* placer_space.c -- derives the sizes of partitions and the space of disks from the reports.
 *
 * A report may be older than the image. But it has both the free bytes of a disk and the replicas
 * that were on it then. What the image assigns to the disk beyond these is still to be copied, and
 * what it does not assign is still to be deleted. So a late report leads to the same sums as a
 * fresh one, and no move is planned twice.
 */
#include <math.h>

#include "broker/catalog/placer.h"
#include "broker/catalog/storage_needs.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

/* ---- disks ---------------------------------------------------------------------------------- */

const char *placer_storage(const struct placer *placer, const char *name)
{
    for (size_t i = 0; name != NULL && i < placer->node_count; i++) {
        const struct candidate *c = &placer->all[i];
        for (uint32_t k = 0; k < c->disk_count; k++) {
            if (strcmp(c->disks[k].storage, name) == 0) {
                return c->disks[k].storage;
            }
        }
    }
    return name;
}

double placer_share(const struct planned_disk *disk, double percent)
{
    uint64_t total = disk->report->total_bytes;
    return total == 0 ? HUGE_VAL : (double)total * percent / 100;
}

/* The used share of the emptiest disk that the candidates have for a storage. */
static double emptiest_percent(const struct placer *placer, const char *storage)
{
    double least = 100;
    for (size_t i = 0; i < placer->count; i++) {
        const struct planned_disk *disk = placer_disk(&placer->all[i], storage);
        if (disk != NULL && !disk->report->down) {
            least = MIN(least, disk->peak / placer_share(disk, 1));
        }
    }
    return least;
}

void placer_init_disks(struct placer *placer, const struct catalog_space *space)
{
    for (uint32_t i = 0; space != NULL && i < space->count; i++) {
        struct candidate *c = placer_node(placer, space->nodes[i].node);
        if (c == NULL || c->report != NULL) {
            continue;
        }

        c->report = &space->nodes[i];
        c->disks = xcalloc(c->report->disk_count, sizeof *c->disks);
        for (uint32_t k = 0; k < c->report->disk_count; k++) {
            const struct catalog_disk *report = &c->report->disks[k];
            double used =
                (double)(report->total_bytes - MIN(report->free_bytes, report->total_bytes));
            c->disks[k] = (struct planned_disk){.report = report,
                                                .storage = placer_storage(placer, report->storage),
                                                .peak = used,
                                                .settled = used,
                                                .foreign = used};
            c->disks[k].limit = placer_share(&c->disks[k], 100) - (double)report->reserved_bytes;
            c->disk_count++;
        }
    }

    /* Disks that are about equally full, as on a shared file system, are equally good. */
    enum { GAP_PERCENT = CATALOG_NEARLY_FULL_PERCENT - CATALOG_RELIEVED_PERCENT };
    for (struct candidate *c = placer->all; c < placer->all + placer->count; c++) {
        for (uint32_t k = 0; k < c->disk_count; k++) {
            double percent = emptiest_percent(placer, c->disks[k].storage) + GAP_PERCENT;
            c->disks[k].crowded =
                placer_share(&c->disks[k], MAX(percent, CATALOG_NEARLY_FULL_PERCENT));
        }
    }
}

double placer_peak_with(const struct planned_disk *disk, const struct candidate *c,
                        const struct planned *p)
{
    bool counted = p->now == NULL || planned_index(p, c->node->id) < p->count ||
                   catalog_replica_index(p->now, c->node->id) >= 0;
    return counted ? disk->peak : disk->peak + p->bytes;
}

uint32_t placer_missing(const struct candidate *c, const struct planned *p)
{
    const struct planned_disk *disk = p->needs == 0 ? NULL : placer_disk(c, p->storage);
    if (disk == NULL || catalog_replica_index(p->now, c->node->id) >= 0) {
        return 0;
    }
    return p->needs & disk->report->lacks;
}

enum room placer_room(const struct candidate *c, const struct planned *p)
{
    if (c->report == NULL) {
        return ROOM_AMPLE;
    }

    const struct planned_disk *disk = placer_disk(c, p->storage);
    if (disk == NULL || disk->report->down || placer_missing(c, p) != 0) {
        return ROOM_NO_DISK;
    }

    double peak = placer_peak_with(disk, c, p);
    if (peak > disk->limit) {
        return ROOM_NONE;
    }
    return peak > disk->crowded ? ROOM_CROWDED : ROOM_AMPLE;
}

int placer_check_space(const struct placer *placer, struct sti_err *err)
{
    const struct planned_disk *worst = NULL;
    int32_t node = -1;

    for (const struct candidate *c = placer->all; c < placer->all + placer->node_count; c++) {
        for (uint32_t k = 0; k < c->disk_count; k++) {
            const struct planned_disk *disk = &c->disks[k];
            double most = worst == NULL ? 0 : worst->peak - worst->limit;
            if (disk->copied > 0 && disk->peak - disk->limit > most) {
                worst = disk;
                node = c->node->id;
            }
        }
    }

    if (worst == NULL) {
        return STI_OK;
    }

    double missing = worst->peak - worst->limit;
    return sti_err_set(err, STI_E_PRECONDITION,
                       "the replicas do not fit: node %d lacks %.0f bytes (%.1f MiB) on %.64s; "
                       "add a node or disk space, or delete records",
                       node, missing, missing / (1 << 20), worst->storage);
}

/* ---- partitions ----------------------------------------------------------------------------- */

struct placer_topic {
    struct hash_node node;
    uint8_t id[16];
    uint32_t first; /* an index into placer->list */
    int32_t partition_count;
};

static uint64_t hash_of(const uint8_t id[16])
{
    return siphash_slot(0, id, 16);
}

static struct planned *find(const struct placer *placer, uint64_t hash, const uint8_t id[16],
                            int32_t partition)
{
    HASH_FOR_BUCKET (topic, &placer->topics_by_id, hash, struct placer_topic, node) {
        if (memcmp(topic->id, id, 16) == 0 && partition >= 0 &&
            partition < topic->partition_count) {
            return &placer->list[topic->first + (uint32_t)partition];
        }
    }
    return NULL;
}

struct planned *placer_find(const struct placer *placer, const uint8_t id[16], int32_t partition)
{
    return find(placer, hash_of(id), id, partition);
}

/* The CATALOG_STORAGE_* that only some nodes lack. If all do, a move makes nothing worse. */
static uint32_t uneven_of(const struct placer *placer, const char *storage)
{
    uint32_t some_lack = 0, all_lack = UINT32_MAX;
    for (size_t i = 0; i < placer->node_count; i++) {
        const struct planned_disk *disk = placer_disk(&placer->all[i], storage);
        if (disk != NULL) {
            some_lack |= disk->report->lacks;
            all_lack &= disk->report->lacks;
        }
    }

    return some_lack & ~all_lack;
}

static uint32_t needs_of(const struct catalog_topic *topic)
{
    /* The options of other nodes are unknown, so only stored settings count. */
    static const struct topic_config_defaults no_options = {.storage = ""};
    struct topic_config values;
    topic_config_of(&no_options, topic, &values);
    return catalog_storage_needs(&values);
}

static void list_partitions(struct placer *placer)
{
    const struct catalog_image *image = placer->image;
    placer->list = xcalloc(image->partition_count, sizeof *placer->list);
    placer->topics = xcalloc(image->topic_count, sizeof *placer->topics);

    uint32_t uneven = 0;
    struct planned *p = placer->list;
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;
    for (struct placer_topic *entry = placer->topics; (topic = catalog_next(image, &at)) != NULL;
         entry++) {
        memcpy(entry->id, topic->id, sizeof entry->id);
        entry->first = (uint32_t)(p - placer->list);
        entry->partition_count = topic->partition_count;
        if (!hash_table_add(&placer->topics_by_id, &entry->node, hash_of(topic->id))) {
            xalloc_fail();
        }

        const char *storage = placer_storage(placer, catalog_setting(topic, "storage", NULL));
        if (p == placer->list || storage != p[-1].storage) {
            uneven = uneven_of(placer, storage);
        }

        uint32_t needs = uneven == 0 ? 0 : needs_of(topic) & uneven;
        for (int32_t i = 0; i < topic->partition_count; i++, p++) {
            p->topic = topic;
            p->now = &topic->partitions[i];
            p->storage = storage;
            p->incomplete = catalog_replica_mask(p->now->replica_count);
            p->moving = p->now->target > 0;
            p->needs = needs;
            p->count = catalog_final_replica_count(p->now);
            memcpy(p->replicas, p->now->replicas, p->count * sizeof p->replicas[0]);
        }
    }
}

/* Take the size of a partition from a reported replica. */
static void count_reported(const struct candidate *c, const struct catalog_replica_size *size,
                           struct planned *p)
{
    double bytes = (double)size->bytes;
    p->bytes = MAX(p->bytes, bytes);
    p->measured = p->measured || !size->behind;

    struct planned_disk *disk = placer_disk(c, p->storage);
    if (disk == NULL) {
        return;
    }

    disk->foreign = MAX(disk->foreign - bytes, 0);

    uint32_t at = planned_index(p, c->node->id);
    bool stays = at < p->count;
    int replica = stays ? (int)at : catalog_replica_index(p->now, c->node->id);

    /* Replicas in sync differ in size, because each compacts and deletes by itself. For one that is
     * behind, count_copies adds the whole partition, so take off what it has already. */
    if (replica >= 0 && size->behind) {
        disk->peak -= bytes;
    } else if (replica >= 0) {
        p->incomplete &= ~(1u << replica);
    }

    if (!stays || size->behind) {
        disk->settled -= bytes;
    }
}

/* In a large cluster, each step of a search misses the cache. So take each step for a batch of
 * replicas, which lets the misses overlap. */
static void count_report(const struct placer *placer, const struct candidate *c)
{
    enum { BATCH = 32 };
    uint64_t hashes[BATCH];
    struct planned *found[BATCH];

    for (size_t first = 0; first < c->report->replica_count; first += BATCH) {
        const struct catalog_replica_size *sizes = c->report->replicas + first;
        size_t count = MIN(c->report->replica_count - first, BATCH);

        for (size_t i = 0; i < count; i++) {
            hashes[i] = hash_of(sizes[i].id);
        }
        for (size_t i = 0; i < count; i++) {
            __builtin_prefetch(hash_table_bucket(&placer->topics_by_id, hashes[i]));
        }

        for (size_t i = 0; i < count; i++) {
            found[i] = find(placer, hashes[i], sizes[i].id, sizes[i].partition);
            if (found[i] != NULL) {
                __builtin_prefetch(&found[i]->storage);
                __builtin_prefetch(&found[i]->replicas[2]);
            }
        }

        for (size_t i = 0; i < count; i++) {
            if (found[i] != NULL) {
                count_reported(c, &sizes[i], found[i]);
            }
        }
    }
}

/* Add a partition to the disks that have not reported a complete replica of it. */
static void count_copies(struct placer *placer, const struct planned *p)
{
    for (uint32_t set = p->incomplete; set != 0; set &= set - 1) {
        uint32_t i = (uint32_t)__builtin_ctz(set);
        struct planned_disk *disk =
            placer_disk(placer_node(placer, p->now->replicas[i]), p->storage);
        if (disk == NULL) {
            continue;
        }

        disk->peak += p->bytes;
        disk->settled += i < p->count ? p->bytes : 0;

        /* The source of a move is down, or has reported after the move and the target before. */
        if (!p->measured && ((p->now->isr | p->now->joining) >> i & 1u) != 0) {
            disk->uncertain = true;
        }
    }
}

void placer_load(struct placer *placer)
{
    list_partitions(placer);

    for (const struct candidate *c = placer->all; c < placer->all + placer->node_count; c++) {
        if (c->report != NULL) {
            count_report(placer, c);
        }
    }

    for (uint32_t i = 0; i < placer->image->partition_count; i++) {
        count_copies(placer, &placer->list[i]);
    }
}
