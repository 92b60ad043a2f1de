/* link.c -- one end of a simulated connection, and the delivery of its events.
 *
 * Events wait in a queue, in the order of their arrival times. The link's timer delivers all that
 * are due; `delivering` prevents a second delivery at the same time. A cut delays events, and a
 * break discards them. The core is never called back under the network's lock.
 */
#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"
#include "sim.h"
#include "streamit/engine.h"
#include "streamit/minmax.h"

enum { PIECES_MAX = 3, PART_US = 100000 /* time between two parts of a slow message */ };

/* A copy of a message. As on a real network, the sender may reuse its memory after sending. */
struct message_copy {
    struct sti_shared shared; /* must be first */
    uint8_t bytes[];
};

static void copy_destroy(struct sti_shared *shared)
{
    free(shared);
}

static bool copy_message(const struct peerconn_message *message, struct sti_slice *out)
{
    struct message_copy *message_copy = malloc(sizeof *message_copy + (size_t)message->len);
    if (message_copy == NULL) {
        return false;
    }

    sti_shared_init(&message_copy->shared, copy_destroy);
    struct cursor bytes = cursor_of_slices(message->slices, message->slice_count);
    (void)cursor_copy(&bytes, message_copy->bytes, message->len);
    *out = sti_slice_borrow(message_copy->bytes, (size_t)message->len);
    out->owner = &message_copy->shared.owner;
    return true;
}

static struct simpeer_link *link_of(struct peerconn_link *base)
{
    return (struct simpeer_link *)(void *)base;
}

static struct simpeer_network *net_of(const struct simpeer_link *link)
{
    return link->node->network;
}

static uint64_t now_of(const struct simpeer_link *link)
{
    return sti_now_us(link->node->core.host);
}

/* ---- timing ---------------------------------------------------------------------------------- */

/* Return when the link has something to deliver, or UINT64_MAX. @locks network->mu held */
static uint64_t next_due_us(const struct simpeer_link *link)
{
    STI_ASSERT_LOCKED(&net_of(link)->mu);
    if (link->ended) {
        return UINT64_MAX;
    }
    if (link->broken != NULL) {
        return 0;
    }

    uint64_t due_us = link->break_us == 0 ? UINT64_MAX : link->break_us;
    const struct simpeer_event *first = link->events;
    if (first == NULL) {
        return due_us;
    }

    /* Events arrive in order, so none is due while the first one must wait. */
    bool is_paused = first->kind == SIMPEER_MESSAGE && link->paused;
    if (is_paused || simpeer_is_cut(net_of(link), link->to, link->node->address)) {
        return due_us;
    }
    return MIN(due_us, first->due_us);
}

void simpeer_link_arm(struct simpeer_link *link)
{
    const struct sti_host *host = link->node->core.host;
    uint64_t due_us = next_due_us(link);

    /* A running delivery arms the timer when it ends. */
    bool fires_in_time = link->armed && link->timer.due_us <= due_us;
    if (link->delivering || due_us == UINT64_MAX || fires_in_time) {
        return;
    }

    if (!link->armed) {
        peerconn_link_ref(&link->base);
    } else if (!host->timer_cancel(host->ctx, &link->timer)) {
        return; /* it is firing, and will arm itself again */
    }

    link->armed = true;
    uint64_t now_us = now_of(link);
    host->timer_arm(host->ctx, &link->timer, MAX(due_us, now_us));
}

static void break_link(struct simpeer_link *link, const char *reason)
{
    STI_ASSERT_LOCKED(&net_of(link)->mu);
    if (link->broken == NULL && !link->ended) {
        link->broken = reason;
        simpeer_link_arm(link);
    }
}

bool simpeer_link_check_cut(struct simpeer_link *link)
{
    STI_ASSERT_LOCKED(&net_of(link)->mu);
    const struct simpeer_network *net = net_of(link);

    bool cut = simpeer_is_cut(net, link->to, link->node->address) ||
               simpeer_is_cut(net, link->node->address, link->to);
    if (!cut) {
        link->break_us = 0;
    } else if (link->break_us == 0) {
        link->break_us = now_of(link) + (net->cuts_refuse ? 0 : net->weather.detect_us);
    }

    simpeer_link_arm(link);
    return cut;
}

static void enqueue(struct simpeer_link *to, struct simpeer_event *event, uint64_t due_us)
{
    event->next = NULL;
    event->due_us = to->last_due_us = due_us;
    *to->events_end = event;
    to->events_end = &event->next;
}

/* Send an event to the other end, with a delay.
 * @return false if that end is gone
 * @locks network->mu held */
static bool post(struct simpeer_link *link, struct simpeer_event *event)
{
    STI_ASSERT_LOCKED(&net_of(link)->mu);
    struct simpeer_link *other = link->other;
    if (other == NULL || other->ended || other->broken != NULL) {
        return false;
    }

    /* As on TCP, an event never overtakes an earlier one, whatever delay it draws. */
    uint64_t rate = net_of(link)->bytes_per_second;
    uint64_t start_us = now_of(link) + simpeer_delay_us(net_of(link));
    start_us = MAX(start_us, other->last_due_us);

    /* The parts tell the receiver that a slow message is still arriving. */
    uint64_t end_us = start_us + (rate == 0 ? 0 : event->frame_len * 1000000u / rate);
    for (uint64_t at_us = start_us + PART_US; at_us < end_us; at_us += PART_US) {
        struct simpeer_event *part = xcalloc(1, sizeof *part);
        part->kind = SIMPEER_PART;
        enqueue(other, part, at_us);
    }

    enqueue(other, event, end_us);
    simpeer_link_arm(other);
    return true;
}

void simpeer_link_hang_up(struct simpeer_link *link, const char *reason)
{
    STI_ASSERT_LOCKED(&net_of(link)->mu);
    struct simpeer_event *event = xcalloc(1, sizeof *event);
    *event = (struct simpeer_event){.kind = SIMPEER_CLOSE, .reason = reason};
    if (!post(link, event)) {
        free(event);
    }
}

/* ---- delivery ------------------------------------------------------------------------------ */

static void event_free(struct simpeer_event *event)
{
    sti_slice_release(&event->message);
    if (event->sender != NULL) {
        peerconn_link_unref(&event->sender->base);
    }
    free(event);
}

void simpeer_events_free(struct simpeer_event *events)
{
    while (events != NULL) {
        struct simpeer_event *next = events->next;
        event_free(events);
        events = next;
    }
}

/* Discard the events of a link, and report its end to the core. @locks none */
static void end_link(struct simpeer_link *link, const char *reason)
{
    struct simpeer_network *net = net_of(link);
    struct sti_err err;

    pthread_mutex_lock(&net->mu);
    simpeer_link_hang_up(link, "the other side closed it"); /* a cut may delay this event */
    struct simpeer_event *dropped = link->events;
    struct simpeer_link *other = link->other;
    bool taken = link->accepted || !link->base.incoming;
    link->events = NULL;
    link->events_end = &link->events;
    link->other = NULL;
    link->ended = true;
    pthread_mutex_unlock(&net->mu);

    simpeer_events_free(dropped);
    if (other != NULL) {
        peerconn_link_unref(&other->base);
    }

    if (taken) {
        (void)sti_err_set(&err, link->refused ? STI_E_NOT_FOUND : STI_E_CONNECTION_LOST, "%s",
                          reason);
        peerconn_link_closed(&link->base, &err);
    } else {
        peerconn_link_unref(&link->base);
    }
}

static void deliver_message(struct simpeer_link *link, struct simpeer_event *event)
{
    struct simpeer_network *net = net_of(link);
    struct sti_slice pieces[PIECES_MAX];
    uint32_t count = 0;
    uint64_t pos = 0;

    pthread_mutex_lock(&net->mu);
    link->paused = true; /* set first, so that a concurrent resume is not lost */

    /* Split the message at random places, as reads from a socket do. */
    uint32_t wanted = 1 + simpeer_random(net) % PIECES_MAX;
    for (; count < wanted && pos < event->message.len; count++) {
        uint64_t left = event->message.len - pos;
        uint64_t len = count + 1 == wanted ? left : 1 + simpeer_random(net) % left;
        pieces[count] = event->message;
        pieces[count].data += pos;
        pieces[count].len = len;
        pos += len;
    }
    pthread_mutex_unlock(&net->mu);

    if (event->sender != NULL) {
        peerconn_link_sent(&event->sender->base, event->frame_len);
    }

    bool ok = peerconn_link_received(&link->base, pieces, count);
    bool can_read = peerconn_link_can_read(&link->base);

    pthread_mutex_lock(&net->mu);
    if (can_read) {
        link->paused = false;
    }

    if (!ok) {
        simpeer_link_hang_up(link, "the other side could not read a message");
        break_link(link, "a message could not be read");
    }
    pthread_mutex_unlock(&net->mu);
}

static void deliver(struct simpeer_link *link, struct simpeer_event *event)
{
    struct simpeer_network *net = net_of(link);

    if (event->kind == SIMPEER_MESSAGE) {
        deliver_message(link, event);
    } else if (event->kind == SIMPEER_PART) {
        peerconn_link_arriving(&link->base);
    } else if (event->kind == SIMPEER_CLOSE) {
        end_link(link, event->reason);
    } else if (peerconn_link_accept(&link->base)) {
        pthread_mutex_lock(&net->mu);
        link->accepted = true;
        pthread_mutex_unlock(&net->mu);
    } else {
        pthread_mutex_lock(&net->mu);
        simpeer_link_hang_up(link, "the node takes no more connections");
        pthread_mutex_unlock(&net->mu);
        end_link(link, "");
    }

    event_free(event);
}

/* Take the next due event, or the reason for a break.
 * @return false if nothing is due
 * @locks network->mu held */
static bool take_due(struct simpeer_link *link, struct simpeer_event **event, const char **broken)
{
    struct simpeer_network *net = net_of(link);
    uint64_t now_us = now_of(link);

    *event = NULL;
    *broken = NULL;

    if (next_due_us(link) > now_us) {
        return false;
    }
    if (link->broken == NULL && link->break_us != 0 && link->break_us <= now_us) {
        link->broken = "the connection lets nothing pass any more";
    }

    *broken = link->broken;
    if (link->broken != NULL) {
        simpeer_trace_event(net, now_us, link->to, link->node->address, SIMPEER_CLOSE, 0);
        return true;
    }

    *event = link->taken = link->events;
    link->events = link->events->next;
    if (link->events == NULL) {
        link->events_end = &link->events;
    }

    simpeer_trace_event(net, now_us, link->to, link->node->address, (*event)->kind,
                        (*event)->message.len);
    return true;
}

static void on_timer(struct sti_task *task)
{
    struct simpeer_link *link = STI_CONTAINER_OF(task, struct simpeer_link, timer.task);
    struct simpeer_network *net = net_of(link);
    struct simpeer_event *event;
    const char *broken;

    pthread_mutex_lock(&net->mu);
    link->armed = false;
    link->delivering = true;

    while (take_due(link, &event, &broken)) {
        pthread_mutex_unlock(&net->mu);

        if (event != NULL) {
            deliver(link, event);
        } else {
            end_link(link, broken);
        }

        pthread_mutex_lock(&net->mu);
        link->taken = NULL;
    }

    link->delivering = false;
    simpeer_link_arm(link);
    pthread_mutex_unlock(&net->mu);
    peerconn_link_unref(&link->base);
}

/* ---- the engine ---------------------------------------------------------------------------- */

/* Allocate a link of `node`, and add it to the network. @locks network->mu held */
static struct simpeer_link *link_new(struct simpeer_node *node, const char *to)
{
    STI_ASSERT_LOCKED(&node->network->mu);
    struct simpeer_link *link = xcalloc(1, sizeof *link);
    link->node = node;
    link->timer.task.run = on_timer;
    link->events_end = &link->events;
    (void)snprintf(link->to, sizeof link->to, "%s", to);
    list_push_front(&node->network->links, &link->in_network);
    node->live++;
    return link;
}

static struct peerconn_link *new_link(void *engine, const char *address)
{
    struct simpeer_node *node = engine;

    pthread_mutex_lock(&node->network->mu);
    struct simpeer_link *link = link_new(node, address);
    pthread_mutex_unlock(&node->network->mu);

    peerconn_link_init(&link->base, &node->core, false);
    return &link->base;
}

/* Create the other end. @locks network->mu held */
static void connect_to(struct simpeer_link *link, struct simpeer_node *target)
{
    STI_ASSERT_LOCKED(&net_of(link)->mu);
    struct simpeer_link *other = link_new(target, link->node->address);

    peerconn_link_init(&other->base, &target->core, true);
    peerconn_link_ref(&other->base);
    peerconn_link_ref(&link->base);
    link->other = other;
    other->other = link;
    simpeer_link_check_cut(other);
    other->last_due_us = now_of(link) + (uint64_t)target->conf->accept_delay_ms * 1000u;

    struct simpeer_event *event = xcalloc(1, sizeof *event);
    event->kind = SIMPEER_OPEN;
    (void)post(link, event);
}

static void open_link(struct peerconn_link *base)
{
    struct simpeer_link *link = link_of(base);
    struct simpeer_network *net = net_of(link);

    pthread_mutex_lock(&net->mu);
    if (link->broken != NULL) { /* it was closed first, so nothing would release the other end */
        pthread_mutex_unlock(&net->mu);
        return;
    }

    struct simpeer_node *target = net->nodes;
    while (target != NULL && strcmp(target->address, link->to) != 0) {
        target = target->next;
    }

    /* Across a silent cut, nobody learns that the target is down: the attempt hangs. */
    bool cut = simpeer_link_check_cut(link);
    link->refused = cut ? net->cuts_refuse : target == NULL;

    if (link->refused) {
        break_link(link, "connection refused");
    } else if (target != NULL) {
        connect_to(link, target);
    }
    pthread_mutex_unlock(&net->mu);
}

static void queue(struct peerconn_link *base, struct peerconn_message *message)
{
    STI_ASSERT_LOCKED(&base->mu);
    struct simpeer_link *link = link_of(base);
    struct simpeer_network *net = net_of(link);
    struct simpeer_event *event = xcalloc(1, sizeof *event);

    pthread_mutex_lock(&net->mu);
    bool lost = simpeer_random(net) % 1000000u < net->weather.lost_per_million;

    if (!copy_message(message, &event->message)) {
        lost = true;
    }

    if (lost) {
        /* A stream has no gaps, so a lost message ends the connection. */
        net->trace.broken++;
        break_link(link, "a message was lost");
        if (link->other != NULL) {
            break_link(link->other, "a message was lost");
        }
    } else {
        event->kind = SIMPEER_MESSAGE;
        event->frame_len = message->len;
        event->sender = link;

        if (post(link, event)) {
            peerconn_link_ref(base); /* for event->sender */
            event = NULL;
        } else if (!simpeer_is_cut(net, link->node->address, link->to) &&
                   !simpeer_is_cut(net, link->to, link->node->address)) {
            break_link(link, "the other side closed it"); /* like a TCP reset */
        }
    }
    pthread_mutex_unlock(&net->mu);

    if (event != NULL) {
        sti_slice_release(&event->message);
        free(event);
    }
    peerconn_message_free(message);
}

static void flush(struct peerconn_link *base)
{
    (void)base; /* queue has sent the message already */
}

/* Take the references that the other end and its events hold to an ended link. The events are
 * still delivered, like the buffer of a closed socket.
 * @return their number; the caller releases them after unlocking
 * @locks network->mu held */
static unsigned take_references(const struct simpeer_link *link)
{
    STI_ASSERT_LOCKED(&net_of(link)->mu);
    unsigned count = 0;
    LIST_FOR_EACH (other, &net_of(link)->links, struct simpeer_link, in_network) {
        if (other->other != link) {
            continue;
        }

        other->other = NULL;
        count++;

        for (struct simpeer_event *event = other->events; event != NULL; event = event->next) {
            count += event->sender == link ? 1 : 0;
            event->sender = NULL;
        }
    }

    return count;
}

/* An ended link lives until the other end has read everything, or until it is closed again. */
static void close_link(struct peerconn_link *base)
{
    struct simpeer_link *link = link_of(base);
    struct simpeer_network *net = net_of(link);

    pthread_mutex_lock(&net->mu);
    if (link->broken == NULL && !link->ended) {
        simpeer_link_hang_up(link, "the other side closed it");
        break_link(link, "it was closed");
    }

    unsigned references = link->ended ? take_references(link) : 0;
    pthread_mutex_unlock(&net->mu);

    for (; references > 0; references--) {
        peerconn_link_unref(base);
    }
}

static void resume(struct peerconn_link *base)
{
    struct simpeer_link *link = link_of(base);
    pthread_mutex_lock(&net_of(link)->mu);
    link->paused = false;
    simpeer_link_arm(link);
    pthread_mutex_unlock(&net_of(link)->mu);
}

static void free_link(struct peerconn_link *base)
{
    struct simpeer_link *link = link_of(base);
    struct simpeer_network *net = net_of(link);

    pthread_mutex_lock(&net->mu);
    list_remove(&link->in_network);
    link->node->live--;
    pthread_cond_broadcast(&net->changed);
    pthread_mutex_unlock(&net->mu);
    free(link);
}

static uint32_t random_of(void *engine)
{
    struct simpeer_network *net = ((struct simpeer_node *)engine)->network;
    pthread_mutex_lock(&net->mu);
    uint32_t number = simpeer_random(net);
    pthread_mutex_unlock(&net->mu);
    return number;
}

void simpeer_links_refuse(struct simpeer_node *node)
{
    pthread_mutex_lock(&node->network->mu);
    LIST_FOR_EACH (link, &node->network->links, struct simpeer_link, in_network) {
        if (link->node == node && link->base.incoming && !link->accepted) {
            break_link(link, "the node is stopping");
        }
    }
    pthread_mutex_unlock(&node->network->mu);
}

const struct peerconn_ops simpeer_ops = {.new_link = new_link,
                                         .open = open_link,
                                         .queue = queue,
                                         .flush = flush,
                                         .close = close_link,
                                         .finish =
                                             close_link, /* the close event follows all messages */
                                         .resume = resume,
                                         .free = free_link,
                                         .random = random_of};
