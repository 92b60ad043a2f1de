/* image.c -- copies, searches, compares, publishes and frees images of the cluster state. */
#include "broker/catalog/image.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/assert.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"

/* ---- topics --------------------------------------------------------------------------------- */

static const char *text_copy(char **at, const char *text)
{
    size_t len = strlen(text) + 1;
    char *copy = memcpy(*at, text, len);
    *at += len;
    return copy;
}

/* Returns a deep copy in one block. */
static struct catalog_topic *topic_copy(const struct catalog_topic *from)
{
    size_t count = (size_t)from->partition_count;
    size_t replica_count = 0;
    const char *owner = from->owner == NULL ? "" : from->owner;
    const char *adopted_folders = from->adopted_folders == NULL ? "" : from->adopted_folders;
    const char *sources = from->sources == NULL ? "" : from->sources;
    size_t remote_count = from->remotes == NULL ? 0 : count;

    for (size_t i = 0; i < count; i++) {
        replica_count += from->partitions[i].replica_count;
    }

    size_t size = sizeof *from + count * sizeof *from->partitions +
                  replica_count * sizeof(int32_t) + from->setting_count * sizeof *from->settings +
                  remote_count * sizeof *from->remotes + strlen(from->name) + strlen(owner) +
                  strlen(adopted_folders) + strlen(sources) + 4;

    for (uint32_t i = 0; i < from->setting_count; i++) {
        size += strlen(from->settings[i].key) + strlen(from->settings[i].value) + 2;
    }

    struct catalog_topic *topic = xmalloc(size);

    /* The arrays follow in the order of their alignment, so that none needs padding. */
    struct catalog_partition *partitions = (struct catalog_partition *)(void *)(topic + 1);
    struct catalog_remote *remotes = (struct catalog_remote *)(void *)(partitions + count);
    struct catalog_setting *settings = (struct catalog_setting *)(void *)(remotes + remote_count);
    int32_t *replicas = (int32_t *)(void *)(settings + from->setting_count);
    char *text = (char *)(replicas + replica_count);

    *topic = *from;
    topic->partitions = partitions;
    topic->settings = settings;
    topic->name = text_copy(&text, from->name);
    topic->owner = text_copy(&text, owner);
    topic->adopted_folders = text_copy(&text, adopted_folders);
    topic->sources = text_copy(&text, sources);

    if (from->remotes != NULL) {
        topic->remotes = memcpy(remotes, from->remotes, remote_count * sizeof *remotes);
    }

    for (size_t i = 0; i < count; replicas += partitions[i++].replica_count) {
        partitions[i] = from->partitions[i];
        partitions[i].replicas = memcpy(replicas, partitions[i].replicas,
                                        partitions[i].replica_count * sizeof *replicas);
    }

    for (uint32_t i = 0; i < from->setting_count; i++) {
        settings[i].key = text_copy(&text, from->settings[i].key);
        settings[i].value = text_copy(&text, from->settings[i].value);
    }
    return topic;
}

const char *catalog_setting(const struct catalog_topic *topic, const char *key, bool *own)
{
    /* The defaults are a topic too, which has no defaults itself. */
    for (const struct catalog_topic *from = topic; from != NULL; from = from->defaults) {
        for (uint32_t i = 0; i < from->setting_count; i++) {
            if (strcmp(from->settings[i].key, key) == 0) {
                if (own != NULL) {
                    *own = from == topic;
                }
                return from->settings[i].value;
            }
        }
    }
    return NULL;
}

/* ---- nodes --------------------------------------------------------------------------------- */

/* Returns a deep copy in one block. */
static struct catalog_node *node_copy(const struct catalog_node *from)
{
    size_t size = sizeof *from + from->listener_count * sizeof *from->listeners +
                  strlen(from->address) + strlen(from->rack) + strlen(from->version) + 3;

    for (uint32_t i = 0; i < from->listener_count; i++) {
        size += strlen(from->listeners[i].name) + strlen(from->listeners[i].host) + 2;
    }

    struct catalog_node *node = xmalloc(size);

    struct catalog_listener *listeners = (struct catalog_listener *)(void *)(node + 1);
    char *text = (char *)(listeners + from->listener_count);

    *node = *from;
    node->listeners = listeners;
    node->address = text_copy(&text, from->address);
    node->rack = text_copy(&text, from->rack);
    node->version = text_copy(&text, from->version);

    for (uint32_t i = 0; i < from->listener_count; i++) {
        listeners[i] = (struct catalog_listener){.name = text_copy(&text, from->listeners[i].name),
                                                 .host = text_copy(&text, from->listeners[i].host),
                                                 .port = from->listeners[i].port};
    }

    return node;
}

const struct catalog_listener *catalog_node_listener(const struct catalog_node *node,
                                                     const char *name)
{
    for (uint32_t i = 0; i < node->listener_count; i++) {
        if (strcmp(node->listeners[i].name, name) == 0) {
            return &node->listeners[i];
        }
    }
    return NULL;
}

const struct catalog_node *catalog_node(const struct catalog_image *image, int32_t id)
{
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        if (image->nodes->nodes[i]->id == id) {
            return image->nodes->nodes[i];
        }
    }
    return NULL;
}

bool catalog_node_is_up(const struct catalog_image *image, int32_t id)
{
    const struct catalog_node *node = catalog_node(image, id);
    return node != NULL && !node->fenced;
}

int catalog_replica_index(const struct catalog_partition *partition, int32_t node)
{
    for (uint32_t i = 0; i < partition->replica_count; i++) {
        if (partition->replicas[i] == node) {
            return (int)i;
        }
    }
    return -1;
}

/* ---- pages ---------------------------------------------------------------------------------- */

/* The two hashes differ from run to run, so topics are listed by other pages. */
static uint32_t hash_name(const char *name)
{
    return (uint32_t)siphash_slot(0, name, strlen(name));
}

static uint32_t hash_id(const uint8_t id[16])
{
    return (uint32_t)siphash_slot(0, id, 16);
}

/* Schedule a block to be freed with the last older image, whose readers may still use it. */
static void retire(struct catalog_image *image, const void *block)
{
    struct catalog_block *old = (struct catalog_block *)(uintptr_t)block;
    if (old != NULL) {
        old->next = image->replaced;
        image->replaced = old;
    }
}

/* Copy a page unless it belongs to this image already, and make space for one more topic. */
static struct catalog_page *page_make_writable(struct catalog_image *image,
                                               struct catalog_page **at)
{
    struct catalog_page *old = *at;
    bool own = old != NULL && old->index == image->index;
    uint32_t count = old == NULL ? 0 : old->count;
    size_t size = sizeof *old + count * sizeof old->slots[0];

    /* Readers of older images may be using a shared page, so only an own page is resized. */
    struct catalog_page *page = xrealloc(own ? old : NULL, size + sizeof old->slots[0]);

    if (!own && old != NULL) {
        memcpy(page, old, size);
        retire(image, old);
    }

    page->index = image->index;
    page->count = count;
    *at = page;
    return page;
}

static void page_put(struct catalog_image *image, struct catalog_page **at, uint32_t hash,
                     const struct catalog_topic *old, const struct catalog_topic *topic)
{
    struct catalog_page *page = page_make_writable(image, at);

    /* For a new topic, `old` is NULL, and the search ends at the free slot. */
    uint32_t i = 0;
    while (i < page->count && page->slots[i].topic != old) {
        i++;
    }

    if (topic != NULL) {
        if (i == page->count) {
            page->count++;
        }
        page->slots[i].hash = hash;
        page->slots[i].topic = topic;
    } else {
        /* Keep the order: catalog_next_since and is_near rely on it. */
        page->count--;
        memmove(&page->slots[i], &page->slots[i + 1], (page->count - i) * sizeof page->slots[0]);
    }
}

/* ---- images --------------------------------------------------------------------------------- */

static void free_topics(struct catalog_page *page)
{
    for (uint32_t i = 0; page != NULL && i < page->count; i++) {
        free((void *)(uintptr_t)page->slots[i].topic);
    }
    free(page);
}

static void free_replaced(struct catalog_image *image)
{
    while (image->replaced != NULL) {
        struct catalog_block *block = image->replaced;
        image->replaced = block->next;
        free(block);
    }
}

/* Free an image that has no successor, with all its blocks. */
static void free_all(struct catalog_image *image)
{
    for (int i = 0; i < CATALOG_PAGES; i++) {
        /* Each topic is in all three tables, and is freed through one of them. */
        free_topics(image->listed[i]);
        free(image->by_id[i]);
        free(image->by_name[i]);
    }

    free_topics(image->deleted);
    for (int i = 0; i < CATALOG_GROUP_PAGES; i++) {
        for (uint32_t k = 0; image->groups[i] != NULL && k < image->groups[i]->count; k++) {
            free((void *)(uintptr_t)image->groups[i]->groups[k]);
        }
        free(image->groups[i]);
    }

    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        free((void *)(uintptr_t)image->nodes->nodes[i]);
    }

    free(image->nodes);
    free((void *)(uintptr_t)image->defaults);
    free((void *)(uintptr_t)image->access);
    free((void *)(uintptr_t)image->removals);
    free(image);
}

void catalog_unref(const struct catalog_image *image)
{
    struct catalog_image *own = (struct catalog_image *)(uintptr_t)image;

    /* An image holds a reference to its successor, so freeing one may free a whole chain. */
    while (own != NULL && atomic_fetch_sub_explicit(&own->refs, 1, memory_order_acq_rel) == 1) {
        struct catalog_image *after = own->after;
        free_replaced(own); /* an image from a snapshot has no predecessor that has done this */

        if (after == NULL) {
            free_all(own);
            return;
        }

        /* The successor keeps the shared blocks. Only those that it replaced are unused now. */
        free_replaced(after);
        free(own);
        own = after;
    }
}

const struct catalog_image *catalog_get(struct catalog *catalog)
{
    pthread_mutex_lock(&catalog->mu);
    struct catalog_image *image = catalog->image;
    atomic_fetch_add_explicit(&image->refs, 1, memory_order_relaxed);
    pthread_mutex_unlock(&catalog->mu);
    return image;
}

void catalog_publish(struct catalog *catalog, struct catalog_image *image)
{
    /* Only this thread replaces the image, so it can read the pointer without the lock. */
    struct catalog_image *old = catalog->image;
    if (old != NULL && image->base == old) {
        /* The shared blocks are freed through the successor, so it must outlive `old`. */
        old->after = image;
        atomic_fetch_add_explicit(&image->refs, 1, memory_order_relaxed);
    }

    pthread_mutex_lock(&catalog->mu);
    catalog->image = image;
    pthread_mutex_unlock(&catalog->mu);
    catalog_unref(old);
}

const struct catalog_topic *catalog_find(const struct catalog_image *image, const char *name)
{
    uint32_t hash = hash_name(name);
    const struct catalog_page *page = image->by_name[hash % CATALOG_PAGES];
    for (uint32_t i = 0; page != NULL && i < page->count; i++) {
        if (page->slots[i].hash == hash && strcmp(page->slots[i].topic->name, name) == 0) {
            return page->slots[i].topic;
        }
    }
    return NULL;
}

const struct catalog_topic *catalog_find_id(const struct catalog_image *image, const uint8_t id[16])
{
    uint32_t hash = hash_id(id);
    const struct catalog_page *page = image->by_id[hash % CATALOG_PAGES];
    for (uint32_t i = 0; page != NULL && i < page->count; i++) {
        if (page->slots[i].hash == hash && memcmp(page->slots[i].topic->id, id, 16) == 0) {
            return page->slots[i].topic;
        }
    }
    return NULL;
}

const struct catalog_topic *catalog_next(const struct catalog_image *image,
                                         struct catalog_cursor *at)
{
    for (; at->page < CATALOG_PAGES; at->page++, at->slot = 0) {
        const struct catalog_page *page = image->listed[at->page];
        if (page != NULL && at->slot < page->count) {
            return page->slots[at->slot++].topic;
        }
    }
    return NULL;
}

/* A page is read from its end, because a deletion moves topics towards its start. */
const struct catalog_topic *catalog_next_since(const struct catalog_image *image, uint64_t since,
                                               struct catalog_cursor *at)
{
    for (; at->page < CATALOG_PAGES; at->page++, at->slot = 0) {
        const struct catalog_page *page = image->listed[at->page];
        uint32_t left = page == NULL || page->index <= since ? 0 : page->count;

        /* The cursor is one above the slot returned last, or 0 at the start of a page. */
        if (at->slot > 0 && at->slot - 1 < left) {
            left = at->slot - 1;
        }
        if (left > 0) {
            at->slot = left;
            return page->slots[left - 1].topic;
        }
    }
    return NULL;
}

uint32_t catalog_replicas_on(const struct catalog_image *image, int32_t node)
{
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;
    uint32_t count = 0;
    while ((topic = catalog_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            if (catalog_replica_index(&topic->partitions[i], node) >= 0) {
                count++;
            }
        }
    }
    return count;
}

uint32_t catalog_isr_bits(const int32_t *replicas, uint32_t replica_count, int32_t leader,
                          const int32_t *nodes, size_t count)
{
    uint32_t bits = 0;
    bool leads = false;
    for (size_t n = 0; n < count; n++) {
        uint32_t i = 0;
        while (i < replica_count && replicas[i] != nodes[n]) {
            i++;
        }

        if (i == replica_count || (bits >> i & 1u) != 0) {
            return 0;
        }

        bits |= 1u << i;
        leads = leads || nodes[n] == leader;
    }

    return leads ? bits : 0;
}

/* True if a page has this topic in slot `k` or next to it. A command moves the other topics of a
 * page by at most one slot. So they need no search, even if a client has chosen IDs that all fall
 * into one page. */
static bool is_near(const struct catalog_page *page, uint32_t k, const struct catalog_topic *topic)
{
    for (uint32_t i = k == 0 ? 0 : k - 1; page != NULL && i <= k + 1 && i < page->count; i++) {
        if (page->slots[i].topic == topic) {
            return true;
        }
    }
    return false;
}

/* Returns the version of a topic in another image, which may be NULL. The ID does not prove that it
 * is the same topic: earlier versions let a client choose an ID that had left image->deleted. */
static const struct catalog_topic *find_same(const struct catalog_image *image,
                                             const struct catalog_topic *topic)
{
    if (image == NULL) {
        return NULL;
    }

    const struct catalog_topic *found = catalog_find_id(image, topic->id);
    if (found == NULL || catalog_created_index(found) != catalog_created_index(topic)) {
        return NULL;
    }
    return found;
}

void catalog_diff(const struct catalog_image *before, const struct catalog_image *after,
                  void (*changed)(void *ctx, const struct catalog_topic *before,
                                  const struct catalog_topic *after),
                  void *ctx)
{
    /* Deletions come first, because a new topic may have the name of a deleted one. */
    for (int i = 0; before != NULL && i < CATALOG_PAGES; i++) {
        const struct catalog_page *page = before->listed[i];
        if (page == NULL || page == after->listed[i]) {
            continue;
        }

        for (uint32_t k = 0; k < page->count; k++) {
            if (!is_near(after->listed[i], k, page->slots[k].topic) &&
                find_same(after, page->slots[k].topic) == NULL) {
                changed(ctx, page->slots[k].topic, NULL);
            }
        }
    }

    for (int i = 0; i < CATALOG_PAGES; i++) {
        /* Published pages and topics never change, so equal pointers mean equal contents. */
        const struct catalog_page *page = after->listed[i];
        bool shared = before != NULL && page == before->listed[i];
        if (page == NULL || shared) {
            continue;
        }

        for (uint32_t k = 0; k < page->count; k++) {
            const struct catalog_topic *topic = page->slots[k].topic;
            if (before != NULL && is_near(before->listed[i], k, topic)) {
                continue;
            }

            const struct catalog_topic *old = find_same(before, topic);
            if (old != topic) {
                changed(ctx, old, topic);
            }
        }
    }
}

struct catalog_image *catalog_image_copy(const struct catalog_image *from, uint64_t index)
{
    struct catalog_image *image = xcalloc(1, sizeof *image);

    atomic_init(&image->refs, 1);
    image->index = index;
    image->level = CATALOG_LEVEL_FIRST;

    if (from != NULL) {
        /* No struct assignment: other threads may be changing from->refs. */
        image->level = from->level;
        image->lowest_level = from->lowest_level;
        image->topic_count = from->topic_count;
        image->partition_count = from->partition_count;
        image->leaderless = from->leaderless;
        image->elections = from->elections;
        image->losses = from->losses;
        image->next_producer_id = from->next_producer_id;
        memcpy(image->producer_key, from->producer_key, sizeof image->producer_key);
        image->base = from;
        memcpy(image->by_name, from->by_name, sizeof image->by_name);
        memcpy(image->by_id, from->by_id, sizeof image->by_id);
        memcpy(image->listed, from->listed, sizeof image->listed);
        image->deleted = from->deleted;
        memcpy(image->groups, from->groups, sizeof image->groups);
        image->group_count = from->group_count;
        image->term = from->term;
        image->recovered = from->recovered;
        image->nodes = from->nodes;
        image->defaults = from->defaults;
        image->access = from->access;
        image->removals = from->removals;
        image->store_id = from->store_id;
    }

    return image;
}

void catalog_image_put_node(struct catalog_image *image, const struct catalog_node *old,
                            const struct catalog_node *value)
{
    uint32_t count = image->nodes == NULL ? 0 : image->nodes->count;
    uint32_t at = 0;
    struct catalog_nodes *nodes = xmalloc(sizeof *nodes + (count + 1u) * sizeof nodes->nodes[0]);

    const struct catalog_node *node = value == NULL ? NULL : node_copy(value);

    /* Insert the node at the place of its ID. `node` becomes NULL once it is in the list. */
    for (uint32_t i = 0; i < count; i++) {
        const struct catalog_node *other = image->nodes->nodes[i];
        if (node != NULL && other->id >= node->id) {
            nodes->nodes[at++] = node;
            node = NULL;
        }

        if (other != old) {
            nodes->nodes[at++] = other;
        }
    }

    if (node != NULL) {
        nodes->nodes[at++] = node;
    }

    nodes->count = at;
    retire(image, old);
    retire(image, image->nodes);
    image->nodes = nodes;
}

static uint32_t leaderless(const struct catalog_topic *topic)
{
    uint32_t count = 0;
    for (int32_t i = 0; i < topic->partition_count; i++) {
        count += topic->partitions[i].leader < 0;
    }
    return count;
}

static void count_election(struct catalog_image *image, const struct catalog_partition *previous,
                           const struct catalog_partition *current)
{
    image->elections += current->leader >= 0 && current->leader != previous->leader;
    image->losses += current->loss_epoch != previous->loss_epoch;
}

void catalog_image_set(struct catalog_image *image, const struct catalog_topic *topic,
                       int32_t partition, const struct catalog_partition *value)
{
    STI_ASSERT(topic->image_index == image->index);
    struct catalog_partition *own =
        (struct catalog_partition *)(uintptr_t)&topic->partitions[partition];

    image->leaderless -= own->leader < 0;
    image->leaderless += value->leader < 0;
    count_election(image, own, value);
    *own = *value;
}

void catalog_image_put(struct catalog_image *image, const struct catalog_topic *old,
                       const struct catalog_topic *value)
{
    /* Both have the same name and ID. */
    const struct catalog_topic *any = value == NULL ? old : value;
    uint32_t name = hash_name(any->name);
    uint32_t id = hash_id(any->id);

    struct catalog_topic *topic = value == NULL ? NULL : topic_copy(value);

    if (old != NULL) {
        image->topic_count--;
        image->partition_count -= (uint32_t)old->partition_count;
        image->leaderless -= leaderless(old);
    }

    if (topic != NULL) {
        topic->image_index = image->index;
        topic->defaults = image->defaults;
        image->topic_count++;
        image->partition_count += (uint32_t)topic->partition_count;
        image->leaderless += leaderless(topic);
    }

    if (old != NULL && topic != NULL) {
        /* Partitions are never removed, so the new version has all those of the old one. */
        for (int32_t i = 0; i < old->partition_count; i++) {
            count_election(image, &old->partitions[i], &topic->partitions[i]);
        }
    }

    retire(image, old);
    page_put(image, &image->by_name[name % CATALOG_PAGES], name, old, topic);
    page_put(image, &image->by_id[id % CATALOG_PAGES], id, old, topic);
    page_put(image, &image->listed[any->id[0] % CATALOG_PAGES], 0, old, topic);
}

void catalog_image_put_group(struct catalog_image *image, struct catalog_cursor at,
                             const struct catalog_group *old, struct catalog_group *group)
{
    struct catalog_group_page *from = image->groups[at.page];
    uint32_t count = from == NULL ? 0 : from->count;
    uint32_t removed = old != NULL;
    uint32_t added = group != NULL;

    struct catalog_group_page *page =
        xmalloc(sizeof *page + (count + added) * sizeof page->groups[0]);

    page->index = image->index;
    page->count = count + added - removed;

    if (from != NULL) {
        memcpy(page->groups, from->groups, at.slot * sizeof page->groups[0]);
        memcpy(&page->groups[at.slot + added], &from->groups[at.slot + removed],
               (count - at.slot - removed) * sizeof page->groups[0]);
    }

    if (group != NULL) {
        page->groups[at.slot] = group;
    }

    if (from != NULL && from->index == image->index) {
        free(from); /* no reader has seen it */
    } else {
        retire(image, from);
    }

    retire(image, old);
    image->groups[at.page] = page;
    image->group_count = image->group_count + added - removed;
}

void catalog_image_defaults(struct catalog_image *image, const struct catalog_topic *value)
{
    const struct catalog_topic *defaults = topic_copy(value);
    retire(image, image->defaults);
    image->defaults = defaults;
}

void catalog_image_strings(struct catalog_image *image, const struct catalog_entries **list,
                           uint64_t version, const char *const *entries, uint32_t count)
{
    size_t size = sizeof **list + count * sizeof *entries;
    for (uint32_t i = 0; i < count; i++) {
        size += strlen(entries[i]) + 1;
    }

    struct catalog_entries *copy = xmalloc(size);

    char *text = (char *)&copy->entries[count];
    copy->version = version;
    copy->count = count;
    for (uint32_t i = 0; i < count; i++) {
        copy->entries[i] = text_copy(&text, entries[i]);
    }

    retire(image, *list);
    *list = copy;
}

/* Cut the older deleted topics down to one partition, so that snapshots stay small. Their IDs stay,
 * because verdicts depend on them. image->deleted must have been copied for this image. */
static void deleted_shrink(struct catalog_image *image)
{
    struct catalog_page *page = image->deleted;

    /* Count from the newest topic, which always keeps all its partitions. */
    int64_t partitions = page->slots[page->count - 1].topic->partition_count;
    for (uint32_t i = page->count - 1; i-- > 0;) {
        const struct catalog_topic *old = page->slots[i].topic;
        partitions += old->partition_count;
        if (partitions <= CATALOG_DELETED_PARTITIONS_MAX || old->partition_count == 1) {
            continue;
        }

        struct catalog_topic draft = *old;
        draft.partition_count = 1;

        const struct catalog_topic *topic = topic_copy(&draft);

        page->slots[i].topic = topic;
        retire(image, old);
    }
}

void catalog_image_add_deleted(struct catalog_image *image, const struct catalog_topic *value)
{
    const struct catalog_page *page = image->deleted;
    const struct catalog_topic *topic = topic_copy(value);

    if (page != NULL && page->count >= CATALOG_DELETED_MAX) {
        const struct catalog_topic *oldest = page->slots[0].topic;
        retire(image, oldest);
        page_put(image, &image->deleted, 0, oldest, NULL);
    }

    page_put(image, &image->deleted, 0, NULL, topic);
    deleted_shrink(image);
}
