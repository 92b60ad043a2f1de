/* subscribe.c -- SUBSCRIBE and UNSUBSCRIBE, and the messages that a client gets.
 *
 *     subscribe to the topics ---> sync the store ---> SUBACK ---> retained messages ---> records
 *
 * Each filter has a subscription of the gateway for each topic in which its names can be, and
 * delivers its own copy. The subscriptions begin before the sync, so a retained message that was
 * acknowledged is in the store or among the records, or in both. Records are held until the
 * retained messages are sent, so the newest value of a name comes last.
 *
 * All messages are sent with QoS 0, so nothing is remembered about them.
 */
#include "headers.h"
#include "session.h"

/* The options of a filter (section 3.8.3.1). Version 3.1.1 has only the QoS. */
enum filter_options {
    OPTION_QOS = 0x03,
    NO_LOCAL = 0x04,
    RETAIN_AS_PUBLISHED = 0x08,
    RETAINED_IF_NEW = 0x10,
    RETAINED_NEVER = 0x20,
    OPTIONS_RESERVED = 0xc0
};

enum {
    FILTERS_MAX = 256,
    FILTER_BYTES_MAX = 32 << 10, /* all filters of a connection together */
    PACKET_FILTERS_MAX = 1024,
    SOURCE_BITS = 8,     /* the tag of a subscription is the slot of its filter, and its source */
    SYNC_WAIT_MS = 5000, /* after this, a client gets what this node has */
    VISITS_PER_TURN = 1000,
    SHORT_NAME_BYTES = 512
};

struct filter {
    struct bytes text;
    uint32_t subscription_id; /* 0: none */
    uint8_t options;
    uint8_t refusal; /* why a source has failed */
    bool is_granted; /* its SUBACK has been sent */
    bool wants_retained;
    uint64_t sources, pending; /* a bit for each subscription, and for each without a result */
    uint8_t data[];
};

/* The SUBSCRIBE in progress. */
struct suback {
    uint16_t packet_id;
    uint64_t sync_until_us; /* 0: the sync has not begun */
    size_t count;
    struct {
        uint8_t reason;
        uint8_t slot; /* with SUCCESS */
    } results[];
};

/* How far the retained messages of a filter have been sent. */
struct replay {
    struct session *session;
    uint32_t slot;
    uint32_t visits_left; /* in this turn */
    size_t next_len;      /* 0: begin at the first name */
    uint8_t next[RETAINED_NAME_MAX];
};

/* ---- delivering ------------------------------------------------------------------------------ */

struct delivery {
    const struct filter *filter;
    struct bytes name;
    const struct sti_record *record;
    bool retain;
    int64_t now_ms;
    size_t properties_len, body_len;
};

static void put_properties(struct writer *out, const struct delivery *delivery)
{
    uint32_t id = delivery->filter->subscription_id;

    if (id != 0) {
        mqtt_put_property(out, &(struct property){.id = SUBSCRIPTION_ID, .number = id});
    }
    mqtt_put_headers(out, delivery->record, delivery->now_ms);
}

/* Complete a delivery from its first four fields. @return false if the client does not get it */
static bool delivery_prepare(const struct session *session, struct delivery *delivery)
{
    const struct sti_host *host = session->mqtt->host;
    const struct sti_record *record = delivery->record;
    uint8_t options = delivery->filter->options;

    if (record->header_count > 0) {
        const struct marks marks = mqtt_marks_of(record);
        bool is_own = (options & NO_LOCAL) && bytes_equal(marks.origin, bytes_of(session->origin));

        delivery->now_ms = sti_now_ms(host);
        delivery->retain |= marks.retain && (options & RETAIN_AS_PUBLISHED);
        if (is_own || marks.expires_ms <= delivery->now_ms) {
            return false;
        }
    }

    delivery->body_len = 2 + delivery->name.len + record->value_len;
    if (session->version == MQTT_5) {
        struct writer counter = {0};
        put_properties(&counter, delivery);
        delivery->properties_len = counter.len;
        delivery->body_len += mqtt_varint_len(counter.len) + counter.len;
    }

    /* The server must discard what the client has declared too large (section 3.1.2.11.4). */
    size_t packet_len = 1 + mqtt_varint_len(delivery->body_len) + delivery->body_len;
    if (packet_len > session->packet_len_max || delivery->body_len > VARINT_MAX) {
        sti_limit_reached(host, "the Maximum Packet Size of an MQTT client",
                          session->conn->principal);
        return false;
    }
    return true;
}

static void delivery_send(const struct session *session, const struct delivery *delivery)
{
    struct writer out = {.conn = session->conn};

    mqtt_put_start(&out, delivery->retain ? PUBLISH | PUBLISH_RETAIN : PUBLISH, delivery->body_len);
    mqtt_put_binary(&out, delivery->name);
    if (session->version == MQTT_5) {
        mqtt_put_varint(&out, delivery->properties_len);
        put_properties(&out, delivery);
    }
    mqtt_put(&out, (struct bytes){delivery->record->value, delivery->record->value_len});
}

void mqtt_subscribe_deliver(struct session *session, uint64_t tag, const char *topic,
                            const struct sti_record *record)
{
    const struct filter *filter = session->filters[tag >> SOURCE_BITS];
    const struct bytes key = {record->key_len <= UINT16_MAX ? record->key : NULL, record->key_len};
    uint8_t short_room[SHORT_NAME_BYTES];

    size_t name_size = TOPIC_SIZE + (key.data != NULL ? key.len : 0);
    uint8_t *room = name_size <= sizeof short_room ? short_room : sti_xcheck(malloc(name_size));

    struct delivery delivery = {.filter = filter,
                                .name =
                                    mqtt_name_of_record(&session->mqtt->mapping, topic, key, room),
                                .record = record};
    bool matches = delivery.name.len > 0 && mqtt_filter_covers(filter->text, delivery.name);
    if (matches && delivery_prepare(session, &delivery)) {
        delivery_send(session, &delivery);
    }

    if (room != short_room) {
        free(room);
    }
}

/* ---- retained messages ----------------------------------------------------------------------- */

/* Send one message if the client may have it. @return false if it must wait */
static bool replay_send(struct session *session, const struct filter *filter,
                        const struct retained *message)
{
    struct delivery delivery = {
        .filter = filter, .name = message->name, .record = &message->record, .retain = true};

    /* After a change of the mapping, the name may belong to a topic that has never accepted it. */
    if (!mqtt_filter_covers(filter->text, message->name) ||
        !mqtt_name_maps_to(&session->mqtt->mapping, message->name, message->topic) ||
        !delivery_prepare(session, &delivery)) {
        return true;
    }

    int rc = session->conn->admit(session->conn, message->topic, delivery.body_len);
    if (rc == STI_OK) {
        delivery_send(session, &delivery);
    }
    return rc != STI_E_WOULD_BLOCK;
}

static bool replay_visit(void *arg, const struct retained *message)
{
    struct replay *replay = arg;
    struct session *session = replay->session;

    if (replay->visits_left == 0) {
        session->conn->wake(session->conn); /* other connections need the thread and the lock */
    } else if (replay_send(session, session->filters[replay->slot], message)) {
        replay->visits_left--;
        return true;
    }

    memcpy(replay->next, message->name.data, message->name.len);
    replay->next_len = message->name.len;
    return false;
}

/* Send the retained messages of all filters that want them, as far as that is possible now. */
static void replay_continue(struct session *session)
{
    struct replay *replay = session->replay;

    replay->visits_left = VISITS_PER_TURN;
    for (uint32_t i = 0; i < session->slot_count; i++) {
        struct filter *filter = session->filters[replay->slot];

        if (filter != NULL && filter->wants_retained) {
            uint8_t from[RETAINED_NAME_MAX];
            const struct bytes name = {memcpy(from, replay->next, replay->next_len),
                                       replay->next_len};
            if (!mqtt_store_visit(session->mqtt->store, mqtt_filter_prefix(filter->text), name,
                                  replay_visit, replay)) {
                return;
            }
            filter->wants_retained = false;
        }

        replay->slot = (replay->slot + 1) % session->slot_count;
        replay->next_len = 0;
    }

    free(replay);
    session->replay = NULL;
}

/* A filter is new, repeated or gone, so its retained messages do not continue where they were. */
static void replay_forget(struct session *session, uint32_t slot)
{
    if (session->replay != NULL && session->replay->slot == slot) {
        session->replay->next_len = 0;
    }
}

/* ---- filters --------------------------------------------------------------------------------- */

/* @return the slot of a filter, or slot_count */
static uint32_t filter_find(const struct session *session, struct bytes text)
{
    uint32_t slot = 0;

    while (slot < session->slot_count &&
           (session->filters[slot] == NULL || !bytes_equal(session->filters[slot]->text, text))) {
        slot++;
    }
    return slot;
}

static void filter_unsubscribe(struct session *session, uint32_t slot)
{
    struct filter *filter = session->filters[slot];

    for (uint32_t source = 0; filter->sources >> source != 0; source++) {
        if (filter->sources >> source & 1) {
            session->conn->unsubscribe(session->conn, slot << SOURCE_BITS | source);
        }
    }
    filter->sources = filter->pending = 0;
}

static void filter_remove(struct session *session, uint32_t slot)
{
    filter_unsubscribe(session, slot);
    replay_forget(session, slot);

    session->filter_bytes -= session->filters[slot]->text.len;
    free(session->filters[slot]);
    session->filters[slot] = NULL;
}

static enum mqtt_reason refusal_of(int status)
{
    if (status == STI_E_PERMISSION_DENIED) {
        return NOT_AUTHORIZED;
    }
    return status == STI_E_RESOURCE_EXHAUSTED ? QUOTA_EXCEEDED : UNSPECIFIED_ERROR;
}

/* A filter goes without the topics that its client may not read. Any other failure refuses it. */
static void source_fail(struct session *session, uint32_t slot, uint64_t source, int status)
{
    struct filter *filter = session->filters[slot];

    filter->sources &= ~(UINT64_C(1) << source);
    filter->refusal = (uint8_t)refusal_of(status);
    if (status != STI_E_PERMISSION_DENIED) {
        filter_unsubscribe(session, slot);
    }
}

static void filter_subscribe(struct session *session, uint32_t slot)
{
    struct filter *filter = session->filters[slot];
    struct sources sources;

    mqtt_map_filter(&session->mqtt->mapping, filter->text, &sources);
    filter->refusal = FILTER_INVALID;
    if (sources.is_all) {
        sources.topics[sources.count++] = MQTT_ALL_TOPICS;
    }

    for (uint32_t source = 0; source < sources.count; source++) {
        const struct sti_gateway_subscription subscription = {
            .struct_size = sizeof subscription,
            .partition = STI_PARTITION_ALL,
            .topic = sources.topics[source],
            .from = STI_FROM_END,
            .flags = sources.is_all ? STI_SUBSCRIBE_PATTERN : STI_SUBSCRIBE_AWAIT_TOPIC};

        int rc = session->conn->subscribe(session->conn, &subscription,
                                          slot << SOURCE_BITS | source, NULL);
        if (rc != STI_OK) {
            filter->refusal = (uint8_t)refusal_of(rc);
            filter_unsubscribe(session, slot);
            return;
        }
        filter->sources |= UINT64_C(1) << source;
        filter->pending = filter->sources;
    }
}

/* Add a filter, and begin its subscriptions. @return its slot, or FILTERS_MAX if there is no room */
static uint32_t filter_add(struct session *session, struct bytes text)
{
    uint32_t slot = 0;

    while (slot < session->slot_count && session->filters[slot] != NULL) {
        slot++;
    }
    if (slot == FILTERS_MAX || session->filter_bytes + text.len > FILTER_BYTES_MAX) {
        sti_limit_reached(session->mqtt->host, "the filters of an MQTT client",
                          session->conn->principal);
        return FILTERS_MAX;
    }

    struct filter *filter = sti_xcheck(calloc(1, sizeof *filter + text.len));
    filter->text = (struct bytes){memcpy(filter->data, text.data, text.len), text.len};
    if (slot == session->slot_count) {
        session->slot_count++;
        session->filters =
            sti_xcheck(realloc(session->filters, session->slot_count * sizeof filter));
    }
    session->filters[slot] = filter;
    session->filter_bytes += text.len;

    filter_subscribe(session, slot);
    return slot;
}

/* Add a filter, or replace the options of the same one. */
static enum mqtt_reason filter_request(struct session *session, struct bytes text, uint8_t options,
                                       uint32_t subscription_id, uint8_t *out)
{
    if (bytes_begin_with(text, bytes_of("$share/"))) {
        return SHARED_SUBSCRIPTIONS_NOT_SUPPORTED;
    }
    if (text.len > FILTER_LEN_MAX || !mqtt_is_filter(text)) {
        return FILTER_INVALID;
    }

    uint32_t slot = filter_find(session, text);
    bool is_new = slot == session->slot_count;
    if (is_new) {
        slot = filter_add(session, text);
    }
    if (slot == FILTERS_MAX) {
        return QUOTA_EXCEEDED;
    }

    struct filter *filter = session->filters[slot];
    filter->options = options;
    filter->subscription_id = subscription_id;
    if (!(options & RETAINED_NEVER) && (is_new || !(options & RETAINED_IF_NEW))) {
        filter->wants_retained = true;
        replay_forget(session, slot);
    }
    if ((options & NO_LOCAL) && session->origin[0] == '\0') {
        mqtt_random_id(session, session->origin);
    }

    *out = (uint8_t)slot;
    return SUCCESS;
}

void mqtt_subscribe_result(struct session *session, uint64_t tag, int status,
                           const struct sti_err *err)
{
    uint32_t slot = (uint32_t)(tag >> SOURCE_BITS);
    uint64_t source = tag & ((1u << SOURCE_BITS) - 1);
    struct filter *filter = session->filters[slot];

    filter->pending &= ~(UINT64_C(1) << source);
    if (status == STI_OK) {
        return;
    }

    /* MQTT cannot revoke a subscription. The client subscribes again when it has reconnected. */
    if (filter->is_granted) {
        mqtt_session_fail(session, refusal_of(status), err->msg);
    } else {
        source_fail(session, slot, source, status);
    }
}

/* ---- packets --------------------------------------------------------------------------------- */

/* Check the list of a SUBSCRIBE or UNSUBSCRIBE. @return its length; 0 if the session has failed */
static size_t count_filters(struct session *session, struct reader list, bool has_options)
{
    const uint8_t reserved = session->version == MQTT_5 ? OPTIONS_RESERVED : (uint8_t)~OPTION_QOS;
    const uint8_t both = RETAINED_IF_NEW | RETAINED_NEVER;
    size_t count = 0;

    do {
        (void)mqtt_take_text(&list);
        uint8_t options = has_options ? mqtt_take_u8(&list) : 0;
        mqtt_require(&list, !(options & reserved), MALFORMED_PACKET);
        mqtt_require(&list, (options & OPTION_QOS) <= 2 && (options & both) != both,
                     PROTOCOL_ERROR);
        count++;
    } while (list.len > 0 && list.error == SUCCESS);

    if (!mqtt_session_check(session, &list, has_options ? "SUBSCRIBE" : "UNSUBSCRIBE")) {
        return 0;
    }
    if (count > PACKET_FILTERS_MAX) {
        mqtt_session_fail(session, QUOTA_EXCEEDED, "a packet has too many filters");
        return 0;
    }
    return count;
}

/* Begin a SUBACK or an UNSUBACK. `count` reason codes must follow. */
static void put_response(struct writer *out, const struct session *session, enum mqtt_type type,
                         uint16_t packet_id, size_t count)
{
    size_t properties_len = session->version == MQTT_5 ? 1 : 0;

    mqtt_put_start(out, (uint8_t)type, 2 + properties_len + count);
    mqtt_put_u16(out, packet_id);
    if (properties_len > 0) {
        mqtt_put_varint(out, 0);
    }
}

void mqtt_handle_subscribe(struct session *session, struct reader body)
{
    uint16_t packet_id = mqtt_take_packet_id(&body);
    const struct bytes properties =
        mqtt_take_properties(&body, session->version, PROPERTY_BIT(SUBSCRIPTION_ID));
    struct property id;

    size_t count = count_filters(session, body, true);
    if (count == 0) {
        return;
    }

    struct suback *suback = sti_xcheck(calloc(1, sizeof *suback + count * sizeof *suback->results));
    suback->packet_id = packet_id;
    suback->count = count;
    session->suback = suback;

    (void)mqtt_find_property(properties, SUBSCRIPTION_ID, &id);
    for (size_t i = 0; i < count; i++) {
        const struct bytes text = mqtt_take_text(&body);
        suback->results[i].reason = (uint8_t)filter_request(session, text, mqtt_take_u8(&body),
                                                            id.number, &suback->results[i].slot);
    }
}

void mqtt_handle_unsubscribe(struct session *session, struct reader body)
{
    struct writer out = {.conn = session->conn};
    bool has_reasons = session->version == MQTT_5;

    uint16_t packet_id = mqtt_take_packet_id(&body);
    (void)mqtt_take_properties(&body, session->version, 0);
    size_t count = count_filters(session, body, false);
    if (count == 0) {
        return;
    }

    put_response(&out, session, UNSUBACK, packet_id, has_reasons ? count : 0);
    for (size_t i = 0; i < count; i++) {
        uint32_t slot = filter_find(session, mqtt_take_text(&body));
        bool exists = slot < session->slot_count;

        if (exists) {
            filter_remove(session, slot);
        }
        if (has_reasons) {
            mqtt_put_u8(&out, exists ? SUCCESS : NO_SUBSCRIPTION_EXISTED);
        }
    }
}

/* Send the SUBACK. SUCCESS grants QoS 0, and 3.1.1 has one code for all refusals. */
static void suback_send(struct session *session)
{
    struct suback *suback = session->suback;
    struct writer out = {.conn = session->conn};

    put_response(&out, session, SUBACK, suback->packet_id, suback->count);
    for (size_t i = 0; i < suback->count; i++) {
        uint8_t reason = suback->results[i].reason;
        if (reason == SUCCESS && session->filters[suback->results[i].slot]->sources == 0) {
            reason = session->filters[suback->results[i].slot]->refusal;
        }
        mqtt_put_u8(&out,
                    reason == SUCCESS || session->version == MQTT_5 ? reason : UNSPECIFIED_ERROR);
    }

    for (uint32_t slot = 0; slot < session->slot_count; slot++) {
        if (session->filters[slot] != NULL && session->filters[slot]->sources == 0) {
            filter_remove(session, slot);
        } else if (session->filters[slot] != NULL) {
            session->filters[slot]->is_granted = true;
        }
    }

    free(suback);
    session->suback = NULL;
}

/* Begin the sync of the store, or look for its end. @return true if the SUBACK need not wait */
static bool sync_advance(struct session *session, bool is_woken)
{
    const struct sti_connection *conn = session->conn;
    const struct sti_host *host = session->mqtt->host;
    struct suback *suback = session->suback;

    if (session->sync == NULL) {
        session->sync = mqtt_store_sync_new(conn);
        suback->sync_until_us = sti_now_us(host) + SYNC_WAIT_MS * UINT64_C(1000);
        conn->set_timer(conn, SYNC_WAIT_MS);
        mqtt_store_submit(session->mqtt->store, session->sync);
    }

    /* Retained messages follow the SUBACK at once, and only `woken` may send that much. */
    bool is_done = atomic_load(&session->sync->is_done);
    uint64_t now_us = sti_now_us(host);
    if (!is_woken || (!is_done && now_us < suback->sync_until_us)) {
        if (is_done) {
            conn->wake(conn);
        } else if (is_woken) {
            conn->set_timer(conn, (uint32_t)((suback->sync_until_us - now_us) / 1000 + 1));
        }
        return false;
    }

    /* A device should get its commands even while the store's partition has no leader. */
    if (!is_done || session->sync->result.code != STI_OK) {
        sti_log(host, STI_LOG_WARN, "mqtt_retained_stale",
                "a subscriber gets the retained messages that this node has, which may be old",
                STI_F_STR("peer", conn->peer), STI_F_STR("principal", conn->principal),
                STI_F_STR("reason",
                          is_done ? session->sync->result.msg : "timed out reading their topic"));
    }

    return true;
}

static void sync_end(struct session *session)
{
    if (session->sync != NULL) {
        session->conn->set_timer(session->conn, 0);
        mqtt_store_release(session->mqtt->store, session->sync);
        session->sync = NULL;
    }
}

void mqtt_subscribe_advance(struct session *session, bool is_woken)
{
    if (session->suback != NULL) {
        bool wants_retained = false;

        for (uint32_t slot = 0; slot < session->slot_count; slot++) {
            const struct filter *filter = session->filters[slot];
            if (filter != NULL && filter->pending != 0) {
                return;
            }
            wants_retained |= filter != NULL && filter->sources != 0 && filter->wants_retained;
        }
        if (wants_retained && !sync_advance(session, is_woken)) {
            return;
        }

        sync_end(session);
        suback_send(session);
        if (wants_retained && session->replay == NULL) {
            session->replay = sti_xcheck(calloc(1, sizeof *session->replay));
            session->replay->session = session;
        }

        /* An earlier replay may have missed its `woken` during this SUBSCRIBE. */
        if (session->replay != NULL && !is_woken) {
            session->conn->wake(session->conn);
        }
    }

    if (session->replay != NULL && is_woken) {
        replay_continue(session);
    }
}

void mqtt_subscribe_fini(struct session *session)
{
    sync_end(session);

    for (uint32_t slot = 0; slot < session->slot_count; slot++) {
        free(session->filters[slot]);
    }
    free(session->filters);
    free(session->suback);
    free(session->replay);
}
