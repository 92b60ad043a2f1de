/* origins.c -- see origins.h. */
#include "origins.h"

#include <inttypes.h>
#include <search.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/alloc.h"
#include "streamit/minmax.h"

enum { KEY_SIZE = FWD_TOPIC_MAX + 16, RETRY_S = 10 };

static void hex_format(char *out, const uint8_t *bytes, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        (void)snprintf(out + 2 * i, 3, "%02x", bytes[i]);
    }
}

/* ---- the partitions in memory --------------------------------------------------------------- */

static int origin_compare(const void *a, const void *b)
{
    return strcmp(((const struct fwd_origin *)a)->key, ((const struct fwd_origin *)b)->key);
}

static void origin_free(void *item)
{
    struct fwd_origin *origin = item;

    free(origin->spans.items);
    free(origin);
}

/* Find or add a partition. */
static struct fwd_origin *origin_get(struct fwd_origins *origins, const void *key, size_t len)
{
    struct fwd_origin *origin = sti_xcalloc(1, sizeof *origin + len + 1);
    origin->key = memcpy(origin + 1, key, len);

    struct fwd_origin **found =
        (struct fwd_origin **)tsearch(origin, &origins->tree, origin_compare);
    if (found == NULL) {
        abort(); /* as sti_xcalloc does without memory */
    }
    if (*found != origin) {
        free(origin);
    }
    return *found;
}

static void record_apply(struct fwd_reader *reader, const struct sti_record *record)
{
    if (record->key == NULL || record->value == NULL) {
        return;
    }

    /* What this node has changed is newer than the echo of its last write. */
    struct fwd_origin *origin =
        origin_get((struct fwd_origins *)reader, record->key, record->key_len);
    if (!origin->is_loaded && !origin->is_queued && !origin->is_writing) {
        fwd_spans_parse(&origin->spans, record->value, record->value_len);
    }
}

/* ---- writing -------------------------------------------------------------------------------- */

static void enqueue(struct fwd_origins *origins, struct fwd_origin *origin)
{
    if (!origin->is_queued && !origin->is_writing) {
        origin->is_queued = true;
        STAILQ_INSERT_TAIL(&origins->unwritten, origin, node);
    }
}

static void origin_changed(struct fwd_origins *origins, struct fwd_origin *origin)
{
    origin->version++;
    enqueue(origins, origin);
    origins->reader.site->wake(origins->reader.site->user);
}

static void write_ended(struct fwd_reader *reader, uint64_t tag, const struct sti_err *err)
{
    struct fwd_origins *origins = (struct fwd_origins *)reader;
    struct fwd_origin *origin = (struct fwd_origin *)(uintptr_t)tag;
    bool has_failed = err->code != STI_OK;

    origins->error = *err;
    origins->is_ensured = !has_failed;
    if (has_failed) {
        origins->retry_us = sti_now_us(reader->site->host) + RETRY_S * FWD_SECOND_US;
    }
    if (origin == NULL) {
        origins->is_ensuring = false;
        return;
    }

    origin->is_writing = false;
    origins->writing_count--;
    origin->settled = MAX(origin->settled, origin->written);
    if (has_failed || origin->version > origin->written) {
        enqueue(origins, origin);
    }
}

static void topic_ensure(struct fwd_origins *origins)
{
    static const char *const settings[] = {"cleanup.policy=compact", "flush.policy=commit",
                                           "segment.bytes=1048576", NULL};
    const struct sti_gateway_topic topic = {
        .struct_size = sizeof topic, .partitions = 1, .name = origins->topic, .settings = settings};

    origins->is_ensuring = origins->reader.site->gateway->ensure_topic(
                               origins->reader.client, &topic, 0, &origins->error) == STI_OK;
}

/* @return false if the gateway takes no record now */
static bool write_begin(struct fwd_origins *origins, struct fwd_origin *origin)
{
    char *value = fwd_spans_format(&origin->spans);
    if (value == NULL) {
        return false;
    }

    const struct sti_gateway_message message = {.struct_size = sizeof message,
                                                .topic = origins->topic,
                                                .key = origin->key,
                                                .key_len = strlen(origin->key),
                                                .value = value,
                                                .value_len = strlen(value)};
    origin->written = origin->version;
    origin->is_writing = origins->reader.site->gateway->publish(origins->reader.client, &message,
                                                                (uintptr_t)origin, NULL) == STI_OK;
    origins->writing_count += origin->is_writing;
    free(value);
    return origin->is_writing;
}

bool fwd_origins_poll(struct fwd_origins *origins, uint64_t now_us)
{
    bool has_news = fwd_reader_poll(&origins->reader, now_us);
    if (STAILQ_EMPTY(&origins->unwritten) || origins->is_ensuring || now_us < origins->retry_us) {
        return has_news;
    }

    if (!origins->is_ensured) {
        topic_ensure(origins);
        return has_news;
    }

    for (struct fwd_origin *origin; (origin = STAILQ_FIRST(&origins->unwritten)) != NULL;) {
        /* After a failure, the next owner may have stored something newer. */
        bool is_stale = origin->owner_count == 0 && origin->written == origin->version;
        if (!is_stale && !write_begin(origins, origin)) {
            break;
        }
        origin->is_queued = false;
        STAILQ_REMOVE_HEAD(&origins->unwritten, node);
    }
    return has_news;
}

/* ---- all partitions ------------------------------------------------------------------------- */

void fwd_origins_init(struct fwd_origins *origins, const struct fwd_site *site,
                      const char *site_name)
{
    *origins = (struct fwd_origins){
        .reader = {.site = site,
                   .topic = origins->topic,
                   .rights = STI_RIGHT_READ | STI_RIGHT_WRITE | STI_RIGHT_CREATE,
                   .apply = record_apply,
                   .written = write_ended},
        .site_name = site_name};
    STAILQ_INIT(&origins->unwritten);
    (void)snprintf(origins->topic, sizeof origins->topic, STI_PLUGIN_TOPIC_PREFIX "%s.origins",
                   site->host->instance);
}

void fwd_origins_fini(struct fwd_origins *origins)
{
    fwd_reader_close(&origins->reader);
    tdestroy(origins->tree, origin_free);
}

bool fwd_origins_are_writing(const struct fwd_origins *origins)
{
    return origins->error.code == STI_OK &&
           (origins->writing_count > 0 || !STAILQ_EMPTY(&origins->unwritten));
}

/* Another site may have our name, so the span must be from our cluster too, if there is one. */
static bool is_own(const struct fwd_origins *origins, const uint8_t *text, size_t len)
{
    size_t name_len = strlen(origins->site_name);
    if (len <= name_len || text[name_len] != '/' ||
        memcmp(text, origins->site_name, name_len) != 0) {
        return false;
    }

    const uint8_t *end = text + len, *topic = text + name_len + 1;
    const uint8_t *partition = memchr(topic, '/', (size_t)(end - topic));
    const uint8_t *dot =
        partition == NULL ? NULL : memchr(partition, '.', (size_t)(end - partition));
    return dot == NULL || (end - dot > FWD_CLUSTER_DIGITS &&
                           memcmp(dot + 1, origins->cluster_id, FWD_CLUSTER_DIGITS) == 0);
}

bool fwd_origins_has_own(const struct fwd_origins *origins, const struct sti_record *record)
{
    const uint8_t *at = record->headers, *value;
    const char *name;
    uint32_t name_len;
    int64_t value_len;

    while (record->header_count > 0 &&
           sti_record_header_next(&at, record->headers + record->headers_len, &name, &name_len,
                                  &value, &value_len) == STI_OK) {
        bool is_origin =
            name_len == strlen(FWD_ORIGIN_HEADER) && memcmp(name, FWD_ORIGIN_HEADER, name_len) == 0;
        if (is_origin && value_len > 0 && is_own(origins, value, (size_t)value_len)) {
            return true;
        }
    }
    return false;
}

/* ---- one partition -------------------------------------------------------------------------- */

struct fwd_origin *fwd_origin_acquire(struct fwd_origins *origins, const char *topic, int32_t index,
                                      const uint8_t topic_id[16])
{
    const struct sti_host *host = origins->reader.site->host;
    char key[KEY_SIZE];

    host->cluster_id(host->ctx, origins->cluster_id); /* a node that joins has none at its start */

    (void)snprintf(key, sizeof key, "%s/%" PRId32, topic, index);

    struct fwd_origin *origin = origin_get(origins, key, strlen(key));
    hex_format(origin->topic_id, topic_id, 16);
    origin->owner_count++;
    origin->is_loaded = false;
    origin->ticket = fwd_reader_ticket(&origins->reader);
    origin->unsent = -1;
    return origin;
}

void fwd_origin_release(struct fwd_origin *origin)
{
    if (--origin->owner_count == 0) {
        origin->is_loaded = false;
    }
}

bool fwd_origin_load(struct fwd_origins *origins, struct fwd_origin *origin)
{
    if (origin->is_loaded || !fwd_reader_has(&origins->reader, origin->ticket)) {
        return origin->is_loaded;
    }

    if (strcmp(origin->spans.topic_id, origin->topic_id) != 0) {
        memcpy(origin->spans.topic_id, origin->topic_id, sizeof origin->topic_id);
        origin->spans.count = 0;
        origin->spans.refused_end = 0;
    }
    origin->is_loaded = true;
    return true;
}

const struct fwd_span *fwd_origin_span(struct fwd_origins *origins, struct fwd_origin *origin,
                                       struct fwd_mark record, int64_t log_end,
                                       int32_t partition_count)
{
    const struct sti_host *host = origins->reader.site->host;

    if (origin->unsent < 0) {
        origin->unsent = log_end;
    }

    bool is_unsent = origin->unsent >= 0 && record.offset >= origin->unsent;
    const struct fwd_span *span =
        fwd_spans_find(&origin->spans, record, partition_count, is_unsent);
    if (span == NULL) {
        uint8_t random[(FWD_SPAN_ID_LEN - FWD_CLUSTER_DIGITS) / 2];
        char id[FWD_SPAN_ID_LEN + 1];

        host->random(host->ctx, random, sizeof random);
        memcpy(id, origins->cluster_id, FWD_CLUSTER_DIGITS);
        hex_format(id + FWD_CLUSTER_DIGITS, random, sizeof random);

        /* After a loss, the offsets of the last epoch say nothing about a newer one. */
        struct fwd_spans *spans = &origin->spans;
        if (fwd_spans_add(spans, record, partition_count, id) &&
            strcmp(spans->items[spans->count - 1].id, id) == 0) {
            origin->unsent = record.offset;
        }
        origin_changed(origins, origin);
        origin->needed = origin->version;
        span = fwd_spans_find(spans, record, partition_count, false);
    }

    if (origin->settled < origin->needed && origins->error.code == STI_OK) {
        return NULL;
    }
    if (origin->unsent >= 0 && record.offset >= origin->unsent) {
        origin->unsent = record.offset + 1;
    }
    return span;
}

void fwd_origin_format(const struct fwd_origins *origins, const struct fwd_origin *origin,
                       const struct fwd_span *span, struct fwd_mark record,
                       char out[FWD_ORIGIN_SIZE])
{
    (void)snprintf(out, FWD_ORIGIN_SIZE, "%s/%s.%s/%" PRId32 "/%" PRId64, origins->site_name,
                   origin->key, span->id, record.epoch, record.offset);
}

void fwd_origin_close(struct fwd_origins *origins, struct fwd_origin *origin, int64_t log_end)
{
    if (origin->is_loaded && fwd_spans_close(&origin->spans, MAX(origin->unsent, log_end))) {
        origin_changed(origins, origin);
    }
}

void fwd_origin_set_refused(struct fwd_origins *origins, struct fwd_origin *origin, int64_t end,
                            int64_t backlog_end)
{
    if (origin->is_loaded &&
        (origin->spans.refused_end != end || origin->spans.backlog_end != backlog_end)) {
        origin->spans.backlog_end = backlog_end;
        origin->spans.refused_end = end;
        origin_changed(origins, origin);
    }
}
