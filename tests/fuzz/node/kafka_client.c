/* kafka_client.c -- sends the Kafka requests of an input over socket pairs, and checks responses.
 *
 * The listener gets no thread and no port: its loop runs here, between the tasks of the node. Each
 * response must belong to the oldest open request, and must decode in that request's version.
 *
 * Placeholders. In the fields of `latest` below, the number -2 or the string "$" becomes the value
 * of the latest response. So does the producer of a batch with the checksum 0, which also gets its
 * correct length and checksum.
 */
#include <errno.h>
#include <stdcountof.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "lib/base/encoding.h"
#include "lib/base/xalloc.h"
#include "lib/net/net_internal.h"
#include "messages.h"
#include "node.h"
#include "streamit/record_batch.h"

enum { PLACEHOLDER = -2, WAIT_MS = 1000, SIZE_BYTES = 4, HEADER_BYTES = 8, READ_BYTES = 4096 };

/* Positions in a record batch. */
enum {
    BATCH_LENGTH = 8,
    BATCH_CRC = 17,
    BATCH_CHECKED = 21,
    BATCH_PRODUCER = 43,
    BATCH_EPOCH = 51
};

struct sent {
    struct kafka_header header;
    bool must_succeed;
};

struct connection {
    bool is_open;
    bool is_raw; /* after SaslHandshake 0, frames may have no header */
    int fd;
    struct sent sent[FUZZ_STEPS_MAX];
    unsigned pending; /* the length of `sent` */
    uint8_t *input;
    size_t input_len;
};

static struct net *net;
static struct connection connections[3]; /* the last one is for fuzz_kafka_stop */
static struct {
    int64_t producer_id;
    int16_t producer_epoch;
    int32_t session_id, generation_id, member_epoch;
    char member_id[256];
} latest;

FUZZ_WRAP(int, net_listen, struct net *listener, const char *host, int *port, struct sti_err *err)
{
    (void)host;
    (void)err;

    net = listener;
    *port = 9092;
    memset(&latest, 0, sizeof latest);
    return STI_OK;
}

FUZZ_WRAP(int, epoll_wait, int fd, struct epoll_event *events, int count, int timeout_ms)
{
    (void)timeout_ms;
    return __real_epoll_wait(fd, events, count, 0);
}

/* ---- messages ------------------------------------------------------------------------------- */

static bool has_version(const struct kafka_schema *schema, int16_t version)
{
    return schema != NULL && version >= schema->version_min && version <= schema->version_max;
}

bool fuzz_request_decode(const struct fuzz_step *step, struct fuzz_request *request)
{
    struct cursor in = cursor_of_bytes(step->body, step->len);

    memset(request, 0, sizeof *request);
    if (!kafka_decode_header(&in, &request->header)) {
        return false;
    }

    request->schema = kafka_schema_find(request->header.key);
    if (!has_version(request->schema, request->header.version)) {
        return false;
    }

    return kafka_decode_request(request->schema, request->header.version, &in, &request->arena,
                                UINT64_MAX, &request->message) == STI_OK;
}

void fuzz_request_encode(struct fuzz_request *request, struct fuzz_step *step)
{
    const struct kafka_schema *schema = request->schema;
    int16_t version = request->header.version;
    struct kafka_encoded out;

    int rc =
        kafka_encode(schema, schema->request, version, request->message, &request->arena, &out);
    size_t pos = HEADER_BYTES + sizeof(int16_t) + request->header.client_id.len;
    if (rc != STI_OK || pos + 1 + out.len > FUZZ_BODY_MAX) {
        return;
    }

    size_t len;
    uint8_t *bytes = slices_join(out.slices, out.count, &len);
    FUZZ_EXPECT(bytes != NULL);

    store_be16(step->body + sizeof(int16_t), (uint16_t)version);
    if (version >= schema->flexible_from) {
        step->body[pos++] = 0; /* no tagged fields */
    }
    memcpy(step->body + pos, bytes, len);
    step->len = pos + len;
    free(bytes);
}

void fuzz_fields_visit(const struct kafka_type *type, int16_t version, void *message,
                       void (*visit)(void *arg, const struct kafka_field *field, void *value),
                       void *arg)
{
    for (uint16_t i = 0; i < type->field_count; i++) {
        const struct kafka_field *field = &type->fields[i];
        char *value = (char *)message + field->offset;
        if ((field->versions >> version & 1) == 0) {
            continue;
        }

        visit(arg, field, value);

        char *items = value;
        uint32_t count = field->type != NULL ? 1 : 0;
        if (field->kind == KAFKA_KIND_POINTER || field->kind == KAFKA_KIND_ARRAY) {
            memcpy(&items, value, sizeof items);
        }
        if (field->kind == KAFKA_KIND_ARRAY) {
            memcpy(&count, value + sizeof items, sizeof count);
        }

        for (size_t k = 0; field->type != NULL && items != NULL && k < count; k++) {
            fuzz_fields_visit(field->type, version, items + k * field->type->size, visit, arg);
        }
    }
}

/* ---- placeholders --------------------------------------------------------------------------- */

static bool is_field(const struct kafka_field *field, enum kafka_kind kind, const char *part)
{
    return field->kind == kind && field->name != NULL && strstr(field->name, part) != NULL;
}

/* @return the member of `latest` for a field of 32 bits, or NULL */
static int32_t *latest_int32(const struct kafka_field *field)
{
    if (is_field(field, KAFKA_KIND_INT32, "session_id")) {
        return &latest.session_id;
    }
    if (is_field(field, KAFKA_KIND_INT32, "generation_id")) {
        return &latest.generation_id;
    }
    return is_field(field, KAFKA_KIND_INT32, "member_epoch") ? &latest.member_epoch : NULL;
}

void fuzz_batch_fill(uint8_t *batch, size_t len)
{
    if (len < STI_BATCH_HEADER_LEN || load_be32(batch + BATCH_CRC) != 0) {
        return;
    }

    if ((int64_t)load_be64(batch + BATCH_PRODUCER) == PLACEHOLDER) {
        store_be64(batch + BATCH_PRODUCER, (uint64_t)latest.producer_id);
    }
    if ((int16_t)load_be16(batch + BATCH_EPOCH) == PLACEHOLDER) {
        store_be16(batch + BATCH_EPOCH, (uint16_t)latest.producer_epoch);
    }

    store_be32(batch + BATCH_LENGTH, (uint32_t)(len - STI_BATCH_PREFIX_LEN));
    store_be32(batch + BATCH_CRC, sti_crc32c(0, batch + BATCH_CHECKED, len - BATCH_CHECKED));
}

static void fill_field(void *arg, const struct kafka_field *field, void *value)
{
    const int32_t *number = latest_int32(field);
    (void)arg;

    if (number != NULL && *(int32_t *)value == PLACEHOLDER) {
        *(int32_t *)value = *number;
    } else if (is_field(field, KAFKA_KIND_INT64, "producer_id") &&
               *(int64_t *)value == PLACEHOLDER) {
        *(int64_t *)value = latest.producer_id;
    } else if (is_field(field, KAFKA_KIND_INT16, "producer_epoch") &&
               *(int16_t *)value == PLACEHOLDER) {
        *(int16_t *)value = latest.producer_epoch;
    } else if (is_field(field, KAFKA_KIND_STRING, "member_id")) {
        const char **text = value;
        if (*text != NULL && strcmp(*text, "$") == 0) {
            *text = latest.member_id;
        }
    } else if (field->kind == KAFKA_KIND_RECORDS) {
        const struct kafka_records *records = value;
        if (records->count == 1) {
            fuzz_batch_fill((uint8_t *)(uintptr_t)records->slices->data, records->slices->len);
        }
    }
}

/* Note a field of a response. @param arg  receives its error code, if it has one */
static void note_field(void *arg, const struct kafka_field *field, void *value)
{
    int32_t *number = latest_int32(field);

    if (number != NULL && *(int32_t *)value > 0) {
        *number = *(int32_t *)value;
    } else if (is_field(field, KAFKA_KIND_INT64, "producer_id") && *(int64_t *)value >= 0) {
        latest.producer_id = *(int64_t *)value;
    } else if (is_field(field, KAFKA_KIND_INT16, "producer_epoch") && *(int16_t *)value >= 0) {
        latest.producer_epoch = *(int16_t *)value;
    } else if (is_field(field, KAFKA_KIND_STRING, "member_id") && *(char **)value != NULL) {
        (void)snprintf(latest.member_id, sizeof latest.member_id, "%s", *(char **)value);
    } else if (is_field(field, KAFKA_KIND_INT16, "error_code") && *(int16_t *)value != 0) {
        *(int16_t *)arg = *(int16_t *)value;
    }
}

/* ---- connections ---------------------------------------------------------------------------- */

static void connection_open(struct connection *c)
{
    int pair[2];
    FUZZ_EXPECT(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, pair) == 0);
    *c = (struct connection){.is_open = true, .fd = pair[0]};

    struct net_conn *conn = net_conn_new(net, pair[1]);
    FUZZ_EXPECT(conn != NULL);
    (void)snprintf(conn->peer, sizeof conn->peer, "127.0.0.%d:1", (int)(c - connections + 1) % 10);
    conn->task.run = net_accept_admit;
    FUZZ_EXPECT(net_post(conn, &conn->task));
}

static void connection_close(struct connection *c)
{
    for (unsigned i = 0; i < c->pending; i++) {
        FUZZ_EXPECT(!c->sent[i].must_succeed);
    }

    if (c->is_open) {
        (void)close(c->fd);
    }
    free(c->input);
    *c = (struct connection){.is_open = false};
}

static void check_response(const struct sent *sent, struct cursor in)
{
    const struct kafka_schema *schema = kafka_schema_find(sent->header.key);
    int16_t version = sent->header.version;

    FUZZ_EXPECT((int32_t)cursor_get32(&in) == sent->header.correlation_id);
    if (schema == &kafka_schema_api_versions && !has_version(schema, version)) {
        version = 0;
    }
    FUZZ_EXPECT(has_version(schema, version));
    if (schema != &kafka_schema_api_versions && version >= schema->flexible_from) {
        FUZZ_EXPECT(cursor_get8(&in) == 0); /* no tagged fields */
    }

    struct net_arena arena = {0};
    void *response;
    int rc = kafka_decode(schema, schema->response, version, &in, &arena, UINT64_MAX, &response);
    FUZZ_EXPECT(rc == STI_OK && in.left == 0);

    int16_t error_code = 0;
    fuzz_fields_visit(schema->response, version, response, note_field, &error_code);
    net_arena_fini(&arena);

    if (sent->must_succeed && error_code != 0) {
        fprintf(stderr, "expected success of %s %d, not error %d\n", schema->name, version,
                error_code);
        abort();
    }
}

static void take_responses(struct connection *c)
{
    while (c->input_len >= SIZE_BYTES && c->input_len - SIZE_BYTES >= load_be32(c->input)) {
        size_t len = load_be32(c->input);
        if (!c->is_raw) {
            FUZZ_EXPECT(c->pending > 0);
            check_response(c->sent, cursor_of_bytes(c->input + SIZE_BYTES, len));

            const struct kafka_header *header = &c->sent->header;
            c->is_raw = header->key == kafka_schema_sasl_handshake.key && header->version == 0;
        }

        if (c->pending > 0) {
            memmove(c->sent, c->sent + 1, --c->pending * sizeof *c->sent);
        }
        c->input_len -= SIZE_BYTES + len;
        memmove(c->input, c->input + SIZE_BYTES + len, c->input_len);
    }
}

static void connection_read(struct connection *c)
{
    uint8_t bytes[READ_BYTES];
    ssize_t got;

    while ((got = read(c->fd, bytes, sizeof bytes)) > 0) {
        c->input = xcheck(realloc(c->input, c->input_len + (size_t)got));
        memcpy(c->input + c->input_len, bytes, (size_t)got);
        c->input_len += (size_t)got;
        take_responses(c);
    }

    if (got == 0 || errno != EAGAIN) {
        connection_close(c);
    }
}

static void connection_send(struct connection *c, struct fuzz_step *step)
{
    struct fuzz_request request;
    bool has_response = true;

    if (fuzz_request_decode(step, &request)) {
        if (request.schema == &kafka_schema_produce) {
            has_response = ((struct kafka_produce_request *)request.message)->acks != 0;
        }
        fuzz_fields_visit(request.schema->request, request.header.version, request.message,
                          fill_field, NULL);
        fuzz_request_encode(&request, step);
    }
    net_arena_fini(&request.arena);

    if (!c->is_open) {
        connection_open(c);
    }
    if (has_response) {
        c->sent[c->pending++] =
            (struct sent){request.header, (step->flags & FUZZ_STEP_SUCCEEDS) != 0};
    }

    uint8_t frame[SIZE_BYTES + FUZZ_BODY_MAX];
    size_t len = SIZE_BYTES + step->len;
    store_be32(frame, (uint32_t)step->len);
    memcpy(frame + SIZE_BYTES, step->body, step->len);
    if (send(c->fd, frame, len, MSG_NOSIGNAL) != (ssize_t)len) {
        connection_close(c);
    }

    (void)fuzz_node_wait(&c->pending, (step->flags & FUZZ_STEP_NO_WAIT) != 0 ? 0 : WAIT_MS);
}

void fuzz_kafka_step(struct fuzz_step *step)
{
    struct connection *c = &connections[(step->flags & FUZZ_STEP_SECOND) != 0];

    if ((step->flags & FUZZ_STEP_KIND) == FUZZ_STEP_CLOSE) {
        connection_close(c);
    } else {
        connection_send(c, step);
    }
}

void fuzz_kafka_poll(void)
{
    net_current_loop = net->loops;
    net_loop_pass(net->loops);
    net_current_loop = NULL;

    for (size_t i = 0; i < countof(connections); i++) {
        if (connections[i].is_open) {
            connection_read(&connections[i]);
        }
    }
}

void fuzz_kafka_stop(void)
{
    struct fuzz_step api_versions = {.flags = FUZZ_STEP_SUCCEEDS,
                                     .len = HEADER_BYTES + sizeof(int16_t)};
    store_be16(api_versions.body, (uint16_t)kafka_schema_api_versions.key);
    connection_send(&connections[2], &api_versions);

    atomic_store(&net->loops->stop_requested, STOP_DRAIN);
    (void)fuzz_node_wait(&connections[0].pending, WAIT_MS);

    atomic_store(&net->loops->stop_requested, STOP_ABORT);
    net->running++;
    (void)net_loop_main(net->loops);
    net = NULL;

    for (size_t i = 0; i < countof(connections); i++) {
        connection_close(&connections[i]);
    }
}
