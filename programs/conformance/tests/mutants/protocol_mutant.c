/* protocol_mutant.c -- a protocol that publishes each line, with one planted bug. */
#include <stdlib.h>
#include <unistd.h>

#include "bugs.h"
#include "streamit/protocol.h"

static const enum bug bug = BUG;
#define IS(name) (bug == BUG_protocol_##name)

static void on_opened(const struct sti_connection *conn)
{
    *(void **)conn->state = malloc(100);
    if (!IS(login_missing)) {
        conn->login(conn, NULL);
    }
}

static size_t on_receive(const struct sti_connection *conn, const uint8_t *data, size_t len)
{
    const uint8_t *end = memchr(data, '\n', len);
    if (end == NULL && !IS(split_ignored)) {
        return IS(used_too_much) && len > 1000 ? len + 1 : 0;
    }
    if (IS(blocks)) {
        (void)usleep(100);
    }

    const struct sti_gateway_message message = {.struct_size = sizeof message,
                                                .topic = "test",
                                                .value = data,
                                                .value_len =
                                                    end != NULL ? (size_t)(end - data) + 1 : len};
    if (!IS(publishes_nothing)) {
        conn->publish(conn, &message, 0);
    }

    /* A pause after each line. */
    conn->hold(conn, STI_HOLD_INPUT);
    conn->set_timer(conn, IS(holds_for_ever) ? 0 : 1);
    return message.value_len;
}

static void on_woken(const struct sti_connection *conn)
{
    conn->hold(conn, 0);
}

static void on_ending(const struct sti_connection *conn)
{
    if (IS(last_record_unsized)) {
        conn->publish(conn, &(struct sti_gateway_message){.topic = "test"}, 0);
    }
}

static void on_published(const struct sti_connection *conn, uint64_t tag, int status,
                         int32_t partition, int64_t offset, const struct sti_err *err)
{
    (void)tag, (void)partition, (void)offset, (void)err;

    if (IS(login_twice) && status == STI_E_PERMISSION_DENIED) {
        conn->login(conn, NULL);
    }
}

static void on_closed(const struct sti_connection *conn)
{
    if (!IS(leak) || conn->principal != NULL) {
        free(*(void **)conn->state);
    }
}

static const struct sti_protocol protocol = {.iface = STI_PROTOCOL_IFACE,
                                             .state_size = sizeof(void *),
                                             .opened = on_opened,
                                             .receive = on_receive,
                                             .closed = on_closed,
                                             .published = on_published,
                                             .woken = on_woken,
                                             .ending = on_ending};

STI_PROTOCOL_PLUGIN("mutant", "0.1.0", "Apache-2.0", "A protocol with one bug planted.", protocol,
                    NULL, 0);
