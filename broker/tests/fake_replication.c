/* fake_replication.c -- behaves like replication_none, but a test can hold back the watermark. */
#include <stdlib.h>
#include <string.h>

#include "fakes.h"

struct sti_replication_partition {
    struct sti_replication_partition *next;
    struct fake_replication *fr;
    struct sti_replication_open args;
    struct sti_replication_role role;
    int64_t written, synced;
    bool opened;
};

/* Tell the broker how far the local log is, unless the watermark is held back or another node moves
 * it. */
static void part_tell(struct sti_replication_partition *part)
{
    struct fake_replication *fr = part->fr;

    pthread_mutex_lock(&fr->mu);
    bool held = fr->hold && part->opened; /* what is in the log at an open is safe */
    bool tell = part->role.leader == part->role.node && !held;
    int64_t end = part->role.durable_ends ? part->synced : part->written;
    uint32_t generation = part->role.generation;
    int32_t replicas = fr->replicas, replicas_synced = fr->replicas_synced;
    pthread_mutex_unlock(&fr->mu);

    if (tell) {
        part->args.ops->set_high_watermark(part->args.ctx, generation, end, replicas,
                                           replicas_synced);
    }
}

static void fake_role(struct sti_replication_partition *part,
                      const struct sti_replication_role *role)
{
    pthread_mutex_lock(&part->fr->mu);
    part->role = *role;
    part->written = role->written_end;
    part->synced = role->synced_end;
    pthread_mutex_unlock(&part->fr->mu);
    part_tell(part);
}

static int fake_open(void *self, const struct sti_replication_open *args,
                     struct sti_replication_partition **out, struct sti_err *err)
{
    struct fake_replication *fr = self;

    pthread_mutex_lock(&fr->mu);
    int rc = fr->open_status;
    struct sti_replication_partition *part = rc == STI_OK ? calloc(1, sizeof *part) : NULL;
    if (part != NULL) {
        *part = (struct sti_replication_partition){.next = fr->parts, .fr = fr, .args = *args};
        fr->parts = part;
        fr->opens++;
    }
    pthread_mutex_unlock(&fr->mu);

    if (part != NULL) {
        fake_role(part, args->role);

        pthread_mutex_lock(&fr->mu);
        part->opened = true;
        pthread_mutex_unlock(&fr->mu);
    }

    *out = part;
    return rc == STI_OK ? STI_OK : sti_err_set(err, rc, "replication does not open");
}

static void fake_progress(struct sti_replication_partition *part, uint32_t generation,
                          int64_t written, int64_t synced)
{
    struct fake_replication *fr = part->fr;

    pthread_mutex_lock(&fr->mu);
    fr->synced_ahead += synced > written;
    if (generation == part->role.generation) {
        part->written = written > part->written ? written : part->written;
        part->synced = synced > part->synced ? synced : part->synced;
    }
    pthread_mutex_unlock(&fr->mu);
    part_tell(part);
}

static void fake_close(struct sti_replication_partition *part)
{
    struct fake_replication *fr = part->fr;

    pthread_mutex_lock(&fr->mu);
    struct sti_replication_partition **at = &fr->parts;
    while (*at != part) {
        at = &(*at)->next;
    }

    *at = part->next;
    fr->closes++;
    pthread_mutex_unlock(&fr->mu);
    free(part);
}

static void fake_nodes(void *self, const struct sti_replication_node *const *nodes, uint32_t count)
{
    struct fake_replication *fr = self;
    (void)nodes;
    FAKE_SET(fr, nodes, count);
}

struct fake_replication *fake_replication_new(void)
{
    struct fake_replication *fr = calloc(1, sizeof *fr);
    if (fr == NULL) {
        abort();
    }

    fr->vtable = (struct sti_replication){.iface = {.struct_size = sizeof fr->vtable,
                                                    .major = STI_REPLICATION_MAJOR,
                                                    .minor = STI_REPLICATION_MINOR,
                                                    .id = STI_REPLICATION_ID},
                                          .open = fake_open,
                                          .role = fake_role,
                                          .progress = fake_progress,
                                          .close = fake_close,
                                          .nodes = fake_nodes};
    fr->replicas = fr->replicas_synced = 1;
    pthread_mutex_init(&fr->mu, NULL);
    return fr;
}

void fake_replication_free(struct fake_replication *fr)
{
    pthread_mutex_destroy(&fr->mu);
    free(fr);
}

void fake_replication_release(struct fake_replication *fr)
{
    struct sti_replication_partition *parts[64];
    unsigned count = 0;

    pthread_mutex_lock(&fr->mu);
    fr->hold = false;

    for (struct sti_replication_partition *part = fr->parts; part != NULL && count < 64;
         part = part->next) {
        parts[count++] = part;
    }
    pthread_mutex_unlock(&fr->mu);

    for (unsigned i = 0; i < count; i++) {
        part_tell(parts[i]);
    }
}

struct fake_replication_partition fake_replication_partition(struct fake_replication *fr,
                                                             const char *topic, int32_t partition)
{
    struct fake_replication_partition out = {.ops = NULL};

    pthread_mutex_lock(&fr->mu);
    for (struct sti_replication_partition *part = fr->parts; part != NULL; part = part->next) {
        if (part->args.partition == partition && strcmp(part->args.topic, topic) == 0) {
            out = (struct fake_replication_partition){
                .ops = part->args.ops, .ctx = part->args.ctx, .role = part->role};
        }
    }
    pthread_mutex_unlock(&fr->mu);
    return out;
}
