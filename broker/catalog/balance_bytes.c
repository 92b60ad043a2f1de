/* balance_bytes.c -- evens out the bytes of the disks that belong to the same storage.
 *
 * A disk that is far above the mean gives replicas to the lightest disks, the largest replicas
 * first, until it is near the mean. It may take smaller ones in return. Each change narrows the gap
 * between two disks, so this ends.
 *
 * The counts of each topic stay as even as they are, unless nothing else helps.
 */
#include "broker/catalog/placer.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    /* Above the mean. The two differ, so that a little growth does not cause new moves. */
    BEGIN_PERCENT = 13,
    END_PERCENT = 10,
    PERCENT_BYTES_MIN = 16 << 10, /* nearly empty disks are even enough */
    RETURNS_MAX = 64,             /* replicas that are tried in return for one */
    SIZE_CLASSES = 64
};

/* One percent of the mean weight. */
static double percent_of(const struct planned_disk *disk)
{
    return MAX(disk->mean_weight / 100, PERCENT_BYTES_MIN);
}

/* The weight by which a disk is more than `percent` above the mean; negative if it is not. */
static double excess(const struct planned_disk *disk, int percent)
{
    return disk->weight - disk->mean_weight - percent * percent_of(disk);
}

/* ---- weights -------------------------------------------------------------------------------- */

/* The binary logarithm of a size. */
static int size_class(double bytes)
{
    return SIZE_CLASSES - 1 - __builtin_clzll(whole_bytes(bytes) | 1u);
}

/* The storage of a partition, also if its topic names none. NULL if no report tells it. */
static const char *storage_of(const struct placer *placer, const struct planned *p)
{
    const char *storage = p->storage;
    for (uint32_t i = 0; storage == NULL && i < p->count; i++) {
        const struct planned_disk *disk = placer_disk(placer_node(placer, p->replicas[i]), NULL);
        storage = disk == NULL ? NULL : disk->storage;
    }
    return storage;
}

/* Give weights to the partitions of a storage. Returns the largest. */
static double weigh_partitions(struct placer *placer, struct planned *list, uint32_t count,
                               const char *storage)
{
    double sums[SIZE_CLASSES] = {0};
    double total = 0;
    for (const struct planned *p = list; p < list + count; p++) {
        if (storage_of(placer, p) == storage) {
            sums[size_class(p->bytes)] += p->bytes * p->count;
            total += p->bytes * p->count;
        }
    }

    /* The smallest partitions, up to a hundredth of all bytes, get no weight. Moving them would not
     * help a full disk, and they stay free to even out the counts. */
    int smallest = 0;
    double ignored = sums[0];
    while (smallest + 1 < SIZE_CLASSES && ignored <= total / 100) {
        ignored += sums[++smallest];
    }

    double largest = 0;
    for (struct planned *p = list; p < list + count; p++) {
        if (size_class(p->bytes) < smallest || storage_of(placer, p) != storage) {
            continue;
        }

        p->weight = p->bytes;
        largest = MAX(largest, p->weight);
        for (uint32_t i = 0; i < p->count; i++) {
            struct planned_disk *disk =
                placer_disk(placer_node(placer, p->replicas[i]), p->storage);
            if (disk != NULL) {
                disk->weight += p->weight;
            }
        }
    }
    return largest;
}

/* Weigh the partitions and the disks of a storage. Returns false if nothing has a weight. */
static bool weigh_storage(struct placer *placer, struct planned *list, uint32_t count,
                          const char *storage)
{
    double largest = weigh_partitions(placer, list, count, storage);
    double sum = 0;
    uint32_t disks = 0;
    for (size_t i = 0; i < placer->count; i++) {
        const struct planned_disk *disk = placer_disk(&placer->all[i], storage);
        if (disk != NULL && !disk->report->down) {
            sum += disk->weight;
            disks++;
        }
    }

    /* No move makes the fullest disk lighter than the largest partition. */
    double mean = disks == 0 ? 0 : sum / disks;
    mean = MAX(mean, largest * 100 / (100 + END_PERCENT));

    for (size_t i = 0; i < placer->count; i++) {
        struct planned_disk *disk = placer_disk(&placer->all[i], storage);
        if (disk != NULL) {
            disk->mean_weight = mean;
            disk->weighed = true;
        }
    }
    return largest > 0;
}

bool placer_weigh(struct placer *placer, struct planned *list, uint32_t count)
{
    bool any = false;
    for (const struct candidate *c = placer->all; c < placer->all + placer->count; c++) {
        for (uint32_t k = 0; k < c->disk_count; k++) {
            if (!c->disks[k].weighed) {
                any |= weigh_storage(placer, list, count, c->disks[k].storage);
            }
        }
    }
    return any;
}

double placer_excess(const struct placer *placer)
{
    double sum = 0;
    for (const struct candidate *c = placer->all; c < placer->all + placer->count; c++) {
        for (uint32_t k = 0; k < c->disk_count; k++) {
            sum += MAX(excess(&c->disks[k], BEGIN_PERCENT), 0);
        }
    }
    return sum;
}

bool placer_keeps_bytes_even(const struct planned *p, const struct candidate *from,
                             const struct candidate *to)
{
    if (p->weight <= 0) {
        return true;
    }

    const struct planned_disk *source = placer_disk(from, p->storage);
    const struct planned_disk *target = placer_disk(to, p->storage);
    return source == NULL || target == NULL || excess(target, END_PERCENT) + p->weight <= 0 ||
           target->weight + p->weight <= source->weight;
}

/* ---- an exchange between two disks ---------------------------------------------------------- */

/* What an exchange may do. Each is tried with all disks before the next. */
enum effort { LARGE_MOVES, SWAPS, UNEVEN_COUNTS };

struct item {
    struct planned *p;
    double weight;
    int32_t *surplus; /* how many more replicas of its topic the heavy disk has than the light */
};

/* One of the two disks. */
struct side {
    const struct candidate *c;
    const struct planned_disk *disk;
    int sign;        /* 1 for the heavy disk, -1 for the light one */
    uint32_t *items; /* the indexes of those that only this side has, heaviest first */
    uint32_t count;
};

struct exchange {
    struct placer *placer;
    struct item *items; /* all partitions, heaviest first */
    uint64_t *sets;     /* for each candidate, `words` words with a bit for each item that it has */
    size_t words;
    struct side heavy, light;
    enum effort effort;
};

static uint64_t *set_of(const struct exchange *x, const struct candidate *c)
{
    return x->sets + (size_t)(c - x->placer->all) * x->words;
}

static void toggle(struct exchange *x, const struct candidate *c, uint32_t item)
{
    set_of(x, c)[item / 64] ^= UINT64_C(1) << item % 64;
}

/* List the items of a side, and count them for their topics. */
static void side_begin(struct exchange *x, struct side *side, const struct side *other)
{
    side->count = 0;
    for (uint32_t word = 0; word < x->words; word++) {
        uint64_t set = set_of(x, side->c)[word] & ~set_of(x, other->c)[word];
        for (; set != 0; set &= set - 1) {
            uint32_t index = word * 64 + (uint32_t)__builtin_ctzll(set);
            const struct item *item = &x->items[index];
            *item->surplus += side->sign;
            side->items[side->count++] = index;
        }
    }
}

static void side_end(struct exchange *x, const struct side *side)
{
    for (uint32_t i = 0; i < side->count; i++) {
        *x->items[side->items[i]].surplus = 0;
    }
}

/* True if the item is on one disk, and the racks and the space let it move to the other. */
static bool can_give(const struct exchange *x, const struct item *item, const struct side *from,
                     const struct side *to)
{
    const struct planned *p = item->p;
    uint32_t at = planned_index(p, from->c->node->id);
    return at < p->count && placer_disk(from->c, p->storage) == from->disk &&
           placer_disk(to->c, p->storage) == to->disk &&
           placer_can_replace(x->placer, p, at, to->c);
}

/* True if the topic of an item stays even enough when a side gives it away. */
static bool topic_allows(const struct exchange *x, const struct item *item, const struct side *from)
{
    return from->sign * *item->surplus > 0 || x->effort == UNEVEN_COUNTS;
}

static void give(struct exchange *x, const struct item *item, const struct side *from,
                 const struct side *to)
{
    placer_focus(x->placer, item->p, 1, 1);
    placer_set(x->placer, item->p, planned_index(item->p, from->c->node->id), to->c->node->id);
    placer_focus(x->placer, item->p, 1, -1);

    toggle(x, from->c, (uint32_t)(item - x->items));
    toggle(x, to->c, (uint32_t)(item - x->items));
    *item->surplus -= 2 * from->sign;
}

/* Find the lightest item of at least `weight_min` that the light disk can give in return for
 * `item`. Returns NULL if there is none. */
static const struct item *find_return(const struct exchange *x, const struct item *item,
                                      double weight_min)
{
    uint32_t end = 0;
    for (uint32_t high = x->light.count; end < high;) {
        uint32_t middle = (end + high) / 2;
        if (x->items[x->light.items[middle]].weight >= weight_min) {
            end = middle + 1;
        } else {
            high = middle;
        }
    }

    for (uint32_t i = end; i-- > end - MIN(end, RETURNS_MAX);) {
        const struct item *other = &x->items[x->light.items[i]];
        if (other->weight > item->weight * 0.9) {
            break; /* two copies would gain almost nothing */
        }

        bool stays_even = other->surplus == item->surplus ||
                          (topic_allows(x, item, &x->heavy) && topic_allows(x, other, &x->light));
        if (stays_even && can_give(x, other, &x->light, &x->heavy)) {
            return other;
        }
    }
    return NULL;
}

/* The weight that the heavy disk should still lose. Counts become uneven no more than needed. */
static double weight_to_lose(const struct exchange *x)
{
    return excess(x->heavy.disk, x->effort == UNEVEN_COUNTS ? BEGIN_PERCENT : END_PERCENT);
}

/* The most weight that the light disk may gain. With more, the two would only change places. */
static double weight_to_gain(const struct exchange *x)
{
    double gap = x->heavy.disk->weight - x->light.disk->weight - 2 * percent_of(x->heavy.disk);
    return x->effort == LARGE_MOVES ? MIN(gap, -excess(x->light.disk, END_PERCENT)) : gap;
}

/* Move or swap one item of the heavy disk. Returns true if it has. */
static bool try_item(struct exchange *x, const struct item *item)
{
    double gain_max = weight_to_gain(x);
    if (!can_give(x, item, &x->heavy, &x->light)) {
        return false;
    }

    if (item->weight > gain_max || !topic_allows(x, item, &x->heavy)) {
        if (x->effort == LARGE_MOVES) {
            return false;
        }

        /* Half of the gap makes the two disks equal. */
        const struct item *other = find_return(x, item, item->weight - gain_max / 2);
        if (other == NULL) {
            other = find_return(x, item, item->weight - gain_max);
        }
        if (other == NULL) {
            return false;
        }
        give(x, other, &x->light, &x->heavy);
    }

    give(x, item, &x->heavy, &x->light);
    return true;
}

static bool exchange_run(struct exchange *x)
{
    bool changed = false;
    side_begin(x, &x->heavy, &x->light);
    side_begin(x, &x->light, &x->heavy);

    for (uint32_t i = 0; i < x->heavy.count && weight_to_lose(x) > 0; i++) {
        const struct item *item = &x->items[x->heavy.items[i]];
        double weight_min = x->effort == LARGE_MOVES ? weight_to_lose(x) / 4 : 0;
        bool filled = changed && excess(x->light.disk, 0) + item->weight > 0;
        if (item->weight <= weight_min || filled) {
            break;
        }
        if (try_item(x, item)) {
            changed = true;
        }
    }

    side_end(x, &x->heavy);
    side_end(x, &x->light);
    return changed;
}

/* ---- all disks ------------------------------------------------------------------------------ */

static int lightest_first(const void *left, const void *right)
{
    const struct side *a = left;
    const struct side *b = right;
    int order = (a->disk->weight > b->disk->weight) - (a->disk->weight < b->disk->weight);
    return order != 0 ? order : (a->c > b->c) - (a->c < b->c);
}

static int heaviest_first(const void *left, const void *right)
{
    const struct item *a = left;
    const struct item *b = right;
    int order = (a->weight < b->weight) - (a->weight > b->weight);
    return order != 0 ? order : (a->p > b->p) - (a->p < b->p);
}

/* Let the heavy disk exchange with each other disk of its storage. Returns true if any has. */
static bool lighten(struct exchange *x)
{
    struct side *others = xcalloc(x->placer->count, sizeof *others);
    size_t count = 0;
    for (const struct candidate *c = x->placer->all; c < x->placer->all + x->placer->count; c++) {
        const struct planned_disk *disk = placer_disk(c, x->heavy.disk->storage);
        if (disk != NULL && c != x->heavy.c) {
            others[count++] =
                (struct side){.c = c, .disk = disk, .sign = -1, .items = x->light.items};
        }
    }
    qsort(others, count, sizeof *others, lightest_first);

    bool changed = false;
    for (size_t i = 0; i < count && weight_to_lose(x) > 0; i++) {
        x->light = others[i];
        if (weight_to_gain(x) > 0 && exchange_run(x)) {
            changed = true;
        }
    }

    free(others);
    return changed;
}

/* Lighten each disk that is far above the mean. Returns true if a replica has moved. */
static bool lighten_all(struct exchange *x)
{
    bool changed = false;
    for (const struct candidate *c = x->placer->all; c < x->placer->all + x->placer->count; c++) {
        for (uint32_t k = 0; k < c->disk_count; k++) {
            x->heavy.c = c;
            x->heavy.disk = &c->disks[k];
            if (excess(x->heavy.disk, BEGIN_PERCENT) > 0 && lighten(x)) {
                changed = true;
            }
        }
    }
    return changed;
}

bool placer_spread_bytes(struct placer *placer, struct planned *list, uint32_t count)
{
    int32_t *surpluses = xcalloc(count, sizeof *surpluses);
    struct exchange x = {.placer = placer,
                         .items = xcalloc(count, sizeof *x.items),
                         .words = count / 64 + 1,
                         .heavy = {.sign = 1, .items = xcalloc(count, sizeof(uint32_t))},
                         .light = {.sign = -1, .items = xcalloc(count, sizeof(uint32_t))}};
    x.sets = xcalloc(placer->count * x.words, sizeof *x.sets);

    for (uint32_t i = 0, topic = 0; i < count; i++) {
        topic += i > 0 && list[i].topic != list[i - 1].topic;
        x.items[i] =
            (struct item){.p = &list[i], .weight = list[i].weight, .surplus = &surpluses[topic]};
    }
    qsort(x.items, count, sizeof *x.items, heaviest_first);

    for (uint32_t i = 0; i < count; i++) {
        for (uint32_t k = 0; k < x.items[i].p->count; k++) {
            const struct candidate *c = candidate_of(placer, x.items[i].p->replicas[k]);
            if (c != NULL) {
                toggle(&x, c, i);
            }
        }
    }

    /* After a change, less effort may be enough again. */
    bool changed = false;
    while (x.effort <= (placer->counts_first ? SWAPS : UNEVEN_COUNTS)) {
        if (lighten_all(&x)) {
            changed = true;
            x.effort = LARGE_MOVES;
        } else {
            x.effort++;
        }
    }

    free(x.light.items);
    free(x.heavy.items);
    free(x.sets);
    free(x.items);
    free(surpluses);
    return changed;
}
