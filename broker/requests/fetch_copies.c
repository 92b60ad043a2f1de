/* fetch_copies.c -- removes the batches without records from the result of a read, lists its
 * aborted transactions, and charges the memory of copies.
 *
 * Compaction leaves such batches, to cover offsets and to keep the state of producers. Several
 * Kafka clients stall or crash on them (STI_FETCH_NO_EMPTY). They may alternate with other batches,
 * so the rest is copied; a partition has too few slices to describe it. Only the compacted part of
 * a log is read this way.
 *
 * Copies and lists are charged to their client until they are released. A fetch can wait in several
 * queues while it holds them, before its transport counts them as an unread response. The same
 * goes for the copies that a storage with files returns: of small reads, and when it cannot keep a
 * file open.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/requests/fetch.h"

enum {
    CODEC_POS = 22,       /* the low byte of the attributes in a batch header */
    FREE_BYTES = 32 << 10 /* this many bytes of a fetch are not charged */
};

struct copy {
    struct sti_slice_owner owner; /* must be first */
    _Atomic uint32_t refs;
    struct pool_account *account; /* holds a reference */
    size_t len;                   /* what is charged: for `bytes`, or for the read of `stored` */
    struct sti_slice stored;      /* a slice from storage, or all zero */
    _Alignas(struct sti_aborted) uint8_t bytes[];
};

/* @return NULL if memory has run out */
static struct pool_account *account_open(const struct broker_fetch *f)
{
    char client[CLIENT_NAME_SIZE];
    client_name_of(f->call->request, client);
    return pool_open(&f->broker->requests->copies, client);
}

uint64_t broker_fetch_copy_room(const struct broker_fetch *f, uint64_t wanted)
{
    /* A response that has records does not wait for a long search among empty batches. */
    if (f->bytes > 0 && f->copied > f->bytes + BROKER_FETCH_EXCESS_MAX) {
        return 0;
    }

    struct pool_account *account = account_open(f);
    uint64_t room = account != NULL ? pool_grant(account, wanted) : 0;
    pool_close(account);
    return room;
}

/* Charge `len` bytes to the client of a fetch, and allocate `capacity` bytes.
 * @param rc  out, with NULL: STI_E_THROTTLED, STI_E_NO_MEMORY */
static struct copy *copy_new(const struct broker_fetch *f, size_t len, size_t capacity, int *rc,
                             struct sti_err *err)
{
    struct pool_account *account = account_open(f);
    if (account == NULL) {
        *rc = STI_E_NO_MEMORY;
        return NULL;
    }

    /* A response that has records ends here, and leaves the rest to the client's other fetches. */
    enum pool_verdict verdict = pool_check(account, len, 0);
    if (verdict == POOL_OK && f->bytes > 0 && pool_is_tight(account)) {
        verdict = pool_report(account, POOL_OVER_CLIENT);
    }
    if (verdict != POOL_OK) {
        *rc = pool_refusal(account, verdict, STI_E_THROTTLED, err);
        pool_close(account);
        return NULL;
    }

    struct copy *copy = malloc(sizeof *copy + capacity);
    if (copy == NULL) {
        *rc = STI_E_NO_MEMORY;
        pool_close(account);
        return NULL;
    }

    pool_force(account, len);
    copy->account = account;
    copy->len = len;
    copy->stored = (struct sti_slice){0};
    return copy;
}

static void copy_free(struct copy *copy)
{
    sti_slice_release(&copy->stored);
    pool_give(copy->account, copy->len);
    pool_close(copy->account);
    free(copy);
}

static struct copy *copy_shrink(struct copy *copy, size_t len)
{
    struct copy *smaller = realloc(copy, sizeof *copy + len);
    if (smaller == NULL) {
        return copy;
    }

    pool_give(smaller->account, smaller->len - len);
    smaller->len = len;
    return smaller;
}

static void copy_ref(struct sti_slice_owner *owner)
{
    atomic_fetch_add_explicit(&((struct copy *)(void *)owner)->refs, 1, memory_order_relaxed);
}

static void copy_unref(struct sti_slice_owner *owner)
{
    struct copy *copy = (struct copy *)(void *)owner;
    if (atomic_fetch_sub_explicit(&copy->refs, 1, memory_order_acq_rel) == 1) {
        copy_free(copy);
    }
}

/* Make the first `len` bytes of a copy a slice, which owns it. */
static struct sti_slice copy_slice(struct copy *copy, size_t len)
{
    struct sti_slice slice = sti_slice_borrow(copy->bytes, len);
    copy->owner = (struct sti_slice_owner){.ref = copy_ref, .unref = copy_unref};
    atomic_init(&copy->refs, 1);
    slice.owner = &copy->owner;
    return slice;
}

/* Release the slices of a read, after copying them unless `copy` is NULL. */
static void copy_take(struct copy *copy, struct sti_storage_read *read)
{
    size_t len = 0;
    for (uint32_t i = 0; i < read->slice_count; i++) {
        if (copy != NULL) {
            memcpy(copy->bytes + len, read->slices[i].data, read->slices[i].len);
        }
        len += read->slices[i].len;
        sti_slice_release(&read->slices[i]);
    }

    read->slice_count = 0;
    read->bytes = 0;
}

/* Write the batch that takes a reader past the gap at the end of a log. `to` has room for a marker.
 *
 * A growing copy ends with a gap after each transaction of its source, and librdkafka reports an
 * error after ten responses with only an empty batch. So there the reader gets a marker, as from
 * the source. That marker has no producer, and ends no transaction.
 * @return the length of the batch */
static size_t put_end_gap(const struct broker_partition *part, uint8_t *to, const uint8_t *from,
                          const struct sti_batch_header *header)
{
    if (atomic_load(&broker_live_config(part)->append_mode) == TOPIC_APPEND_MIRROR) {
        sti_batch_marker(to, -1, -1, true, 0, header->max_timestamp);
        sti_batch_patch(to, sti_batch_last_offset(header), STI_MARKER_LEN, header->leader_epoch);
        return STI_MARKER_LEN;
    }

    memmove(to, from, STI_BATCH_HEADER_LEN);

    /* Older versions kept the codec of the removed records. */
    if ((to[CODEC_POS] & STI_BATCH_CODEC_MASK) != 0) {
        sti_batch_gap(to, header->base_offset, sti_batch_last_offset(header), header->leader_epoch);
    }
    return STI_BATCH_HEADER_LEN;
}

int broker_fetch_drop_empty(struct broker_fetch_partition *partition, bool keeps_last,
                            struct sti_err *err)
{
    struct broker_fetch *f = partition->fetch;
    struct sti_storage_read *read = &f->read;
    size_t len = read->bytes;

    /* put_end_gap may replace an empty batch by a marker, which is longer. */
    size_t capacity = MAX(len, STI_MARKER_LEN);
    int rc = STI_OK;
    struct copy *copy = copy_new(f, capacity, capacity, &rc, err);

    copy_take(copy, read);
    if (copy == NULL) {
        return rc;
    }

    /* Move the batches that have records to the front of the copy. */
    size_t kept = 0;
    for (size_t pos = 0; pos < len;) {
        struct sti_batch_header header;
        const uint8_t *batch = copy->bytes + pos;
        if (sti_batch_header_decode(batch, len - pos, &header, NULL) != STI_OK ||
            header.total_len > len - pos) {
            copy_free(copy);
            return STI_E_DATA_LOSS;
        }

        pos += header.total_len;
        if (header.record_count > 0) {
            memmove(copy->bytes + kept, batch, header.total_len);
            kept += header.total_len;
        } else if (kept == 0 && pos == len && keeps_last) {
            kept = put_end_gap(partition->part, copy->bytes, batch, &header);
        }
    }

    if (kept == 0) {
        copy_free(copy);
        return STI_OK;
    }

    read->slices[0] = copy_slice(copy_shrink(copy, kept), kept);
    read->slice_count = 1;
    read->bytes = kept;
    return STI_OK;
}

int broker_fetch_charge_stored(struct broker_fetch_partition *partition, struct sti_err *err)
{
    struct broker_fetch *f = partition->fetch;
    struct sti_storage_read *read = &f->read;
    size_t len = 0;
    int rc = STI_OK;

    for (uint32_t i = 0; i < read->slice_count; i++) {
        const struct sti_slice *slice = &read->slices[i];
        bool may_be_copy = slice->fd < 0 || slice->len <= STI_READ_COPY_MAX;
        if (slice->data != NULL && may_be_copy) {
            len += slice->len;
        }
    }

    f->storage_copied += len;
    if (f->is_remote) {
        len = f->remote.held;
    } else if (len == 0 || f->storage_copied <= FREE_BYTES || !f->has_files) {
        /* Too little to charge, or the memory in which a storage without files keeps its log. */
        return STI_OK;
    }

    struct copy *copy = copy_new(f, len, 0, &rc, err);
    if (copy == NULL) {
        copy_take(NULL, read);
        return rc;
    }

    /* The last slice carries the whole charge. Its new owner releases the old one. */
    struct sti_slice *last = &read->slices[read->slice_count - 1];
    copy->stored = *last;
    last->owner = copy_slice(copy, 0).owner;
    return STI_OK;
}

int broker_fetch_list_aborted(struct broker_fetch_partition *partition, struct broker_log *log,
                              struct sti_err *err)
{
    struct sti_storage_read *read = &partition->fetch->read;
    struct buffer found = {0};
    int rc;

    if (partition->fetch->is_remote) {
        found = partition->fetch->remote.aborted;
        rc = found.failed ? STI_E_NO_MEMORY : STI_OK;
    } else {
        rc = broker_aborted_find(partition->part, log, read->offset, read->next_offset, &found);
        if (partition->fetch->version != broker_transactions_version(partition->part)) {
            /* The log has changed since the read, so the list may not match the batches. */
            rc = STI_E_WOULD_BLOCK;
        }
    }

    if (rc == STI_OK && found.len > 0) {
        struct copy *copy = copy_new(partition->fetch, found.len, found.len, &rc, err);
        if (copy != NULL) {
            memcpy(copy->bytes, found.data, found.len);
            partition->data->aborted = copy_slice(copy, found.len);
        }
    }

    free(found.data);

    /* Without their list, the consumer would take aborted records for committed ones. */
    if (rc != STI_OK) {
        for (uint32_t i = 0; i < read->slice_count; i++) {
            sti_slice_release(&read->slices[i]);
        }
    }
    return rc;
}
