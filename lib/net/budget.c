/* memory.c -- buffers of messages, and who may have how much.
 *
 * A buffer is released on any thread, and used again: a fresh megabyte costs 256 page faults, more
 * than its copy. Small ones are malloc's. Large ones come from the system directly, in classes of
 * four sizes to each power of two, and go back to it when a second has passed without a need for
 * them (h2_pool_trim).
 *
 * The budget counts the bytes of messages, from the moment when their length is known until the
 * user releases them, and whatever else the user takes with h2_take. What does not fit waits in the
 * loop's list (message_in.c); a thread that gives memory back wakes the loops that have such a
 * list.
 */
#include <stdlib.h>
#include <sys/mman.h>

#include "http2_internal.h"

enum {
    POOL_NONE = UINT32_MAX,
    POOL_FROM = 32 << 10,     /* smaller ones are malloc's */
    POOL_KEPT_MAX = 64 << 20, /* bytes that wait to be used again */
    TRIM_US = 1000000,
    DATA_AT = (sizeof(struct buffer) + 63) / 64 * 64
};

/* ---- the budget ------------------------------------------------------------------------------ */

enum room h2_room_take(struct conn *conn, uint64_t bytes, bool conn_must, bool node_must)
{
    struct h2 *h2 = conn->h2;
    uint64_t conn_max = h2->conf->connection_bytes_max, node_max = h2->conf->memory_bytes_max;
    uint64_t of_conn = atomic_fetch_add(&conn->held, bytes) + bytes;
    uint64_t of_node = atomic_fetch_add(&h2->held, bytes) + bytes;
    bool conn_full = conn_max > 0 && of_conn > conn_max && !conn_must;
    bool node_full = node_max > 0 && of_node > node_max && !node_must;
    if (!conn_full && !node_full) {
        return ROOM;
    }
    (void)atomic_fetch_sub(&conn->held, bytes);
    (void)atomic_fetch_sub(&h2->held, bytes);
    return node_full ? ROOM_NOT_NODE : ROOM_NOT_CONNECTION;
}

void h2_room_give(struct conn *conn, uint64_t bytes)
{
    (void)atomic_fetch_sub(&conn->held, bytes);
    (void)atomic_fetch_sub(&conn->h2->held, bytes);
    if (atomic_load(&conn->h2->waiting) > 0) {
        h2_want(conn->h2, NULL, WANT_LOOK);
    }
}

bool h2_take(struct h2_call *call, uint64_t bytes)
{
    const struct conn *conn = call->conn;
    return h2_room_take(call->conn, bytes, atomic_load(&conn->held) < STREAM_WINDOW,
                        atomic_load(&conn->h2->held) < STREAM_WINDOW) == ROOM;
}

void h2_give(struct h2_call *call, uint64_t bytes)
{
    h2_room_give(call->conn, bytes);
}

/* ---- buffers --------------------------------------------------------------------------------- */

static size_t class_size(uint32_t size_class)
{
    return (size_t)(4 + size_class % 4) * (POOL_FROM / 4) << (size_class / 4);
}

static uint32_t class_of(size_t size)
{
    uint32_t size_class = 0;
    while (size_class < POOL_CLASSES && class_size(size_class) < size) {
        size_class++;
    }
    return size_class;
}

static void buffer_last(struct sti_shared *shared)
{
    h2_buffer_free(STI_CONTAINER_OF(shared, struct buffer, shared));
}

static struct buffer *pool_take(struct pool *pool, uint32_t size_class)
{
    struct buffer *buffer = NULL;
    if (atomic_load(&pool->bytes) > 0) {
        pthread_mutex_lock(&pool->mu);
        buffer = pool->classes[size_class].first;
        if (buffer != NULL) {
            pool->classes[size_class].first = buffer->next;
            pool->classes[size_class].count--;
            if (pool->classes[size_class].least > pool->classes[size_class].count) {
                pool->classes[size_class].least = pool->classes[size_class].count;
            }
            (void)atomic_fetch_sub(&pool->bytes, class_size(size_class));
        }
        pthread_mutex_unlock(&pool->mu);
    }
    if (buffer == NULL) {
        void *at = mmap(NULL, class_size(size_class), PROT_READ | PROT_WRITE,
                        MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
        buffer = at != MAP_FAILED ? at : NULL;
    }
    return buffer;
}

/* @return true: the pool was empty, so somebody has to trim it later */
static bool pool_give(struct pool *pool, struct buffer *buffer)
{
    uint32_t size_class = buffer->size_class;
    size_t size = class_size(size_class);
    uint64_t before = atomic_fetch_add(&pool->bytes, size);
    if (before + size > POOL_KEPT_MAX) {
        (void)atomic_fetch_sub(&pool->bytes, size);
        (void)munmap(buffer, size);
        return false;
    }
    pthread_mutex_lock(&pool->mu);
    buffer->next = pool->classes[size_class].first;
    pool->classes[size_class].first = buffer;
    pool->classes[size_class].count++;
    pthread_mutex_unlock(&pool->mu);
    return before == 0;
}

/* Give back what was not needed since the last time, at most once a second. */
void h2_pool_trim(struct pool *pool, uint64_t now_us, bool all)
{
    struct buffer *gone = NULL;
    if (!all && now_us - atomic_load(&pool->trimmed_us) < TRIM_US) {
        return;
    }
    atomic_store(&pool->trimmed_us, now_us);
    pthread_mutex_lock(&pool->mu);
    for (uint32_t c = 0; c < POOL_CLASSES; c++) {
        uint32_t n = all ? pool->classes[c].count : pool->classes[c].least;
        for (; n > 0; n--) {
            struct buffer *buffer = pool->classes[c].first;
            pool->classes[c].first = buffer->next;
            pool->classes[c].count--;
            (void)atomic_fetch_sub(&pool->bytes, class_size(c));
            buffer->next = gone;
            gone = buffer;
        }
        pool->classes[c].least = pool->classes[c].count;
    }
    pthread_mutex_unlock(&pool->mu);
    while (gone != NULL) {
        struct buffer *next = gone->next;
        (void)munmap(gone, class_size(gone->size_class));
        gone = next;
    }
}

struct buffer *h2_buffer_new(struct conn *conn, size_t len)
{
    uint32_t size_class = POOL_NONE;
    struct buffer *buffer;
    if (len + DATA_AT < POOL_FROM) {
        buffer = malloc(DATA_AT + len);
    } else {
        size_class = class_of(len + DATA_AT);
        buffer = size_class < POOL_CLASSES ? pool_take(&conn->h2->pool, size_class) : NULL;
    }
    if (buffer == NULL) {
        return NULL;
    }
    *buffer = (struct buffer){
        .size_class = size_class, .conn = conn, .len = len, .data = (uint8_t *)buffer + DATA_AT};
    sti_shared_init(&buffer->shared, buffer_last);
    h2_conn_ref(conn);
    return buffer;
}

void h2_buffer_free(struct buffer *buffer)
{
    struct conn *conn = buffer->conn;
    uint64_t charged = buffer->charged;
    if (buffer->granted) {
        (void)atomic_fetch_sub(&conn->granted, 1);
        (void)atomic_fetch_sub(&conn->h2->granted, 1);
    }
    if (buffer->size_class == POOL_NONE) {
        free(buffer);
    } else if (pool_give(&conn->h2->pool, buffer)) {
        h2_wake(&conn->h2->loops[0]);
    }
    h2_room_give(conn, charged);
    h2_conn_unref(conn);
}
