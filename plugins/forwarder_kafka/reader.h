/* reader.h -- keeps a topic of state in memory: it applies each record, and tells when it is current.
 *
 * It has a gateway client of its own, which it opens at the first ticket. One strand makes all calls.
 */
#ifndef STREAMIT_FORWARDER_KAFKA_READER_H
#define STREAMIT_FORWARDER_KAFKA_READER_H

#include <stdio.h>

#include "streamit/gateway.h"
#include "streamit/request.h"

#define FWD_SECOND_US UINT64_C(1000000)

/* What the parts of a forwarder need of their node. */
struct fwd_site {
    const struct sti_host *host;
    const struct sti_gateway *gateway;
    void *gateway_self;
    void (*wake)(void *user); /* arranges a step; any thread */
    void *user;
};

enum { FWD_PRINCIPAL_SIZE = 128 };

/* A request with the rights of the plugin itself. It borrows `principal`. */
static inline struct sti_request fwd_site_request(const struct fwd_site *site,
                                                  char principal[FWD_PRINCIPAL_SIZE])
{
    (void)snprintf(principal, FWD_PRINCIPAL_SIZE, "Plugin:%s", site->host->instance);
    return (struct sti_request){.struct_size = sizeof(struct sti_request),
                                .principal = principal,
                                .client_id = "",
                                .peer = "",
                                .listener = site->host->instance,
                                .trace_id = "",
                                .received_us = sti_now_us(site->host)};
}

/* The owner sets the first group of fields, and clears the rest. */
struct fwd_reader {
    const struct fwd_site *site;
    const char *topic; /* it has one partition; a missing one counts as empty */
    uint32_t rights;
    void (*apply)(struct fwd_reader *reader, const struct sti_record *record);
    /* The result of `publish` with this tag, or of `ensure_topic` with the tag 0. Only for writers. */
    void (*written)(struct fwd_reader *reader, uint64_t tag, const struct sti_err *err);

    struct sti_gateway_client *client;
    bool is_subscribed, is_syncing, has_news;
    uint64_t wanted, asked, synced; /* tickets */
    uint64_t retry_us;
    struct sti_err error; /* why the last sync has failed */
};

/* Ask for all that the topic has now. @return the ticket for fwd_reader_has */
uint64_t fwd_reader_ticket(struct fwd_reader *reader);

static inline bool fwd_reader_has(const struct fwd_reader *reader, uint64_t ticket)
{
    return reader->synced >= ticket;
}

/* Do the reader's work. Call it after each wake, and each second.
 * @return true if a sync or a write has ended */
bool fwd_reader_poll(struct fwd_reader *reader, uint64_t now_us);
void fwd_reader_close(struct fwd_reader *reader);

/* When to try again after a fault that began at `since_us`. One that has lasted long is not repaired
 * soon, and each attempt costs traffic. */
static inline uint64_t fwd_retry_us(uint64_t now_us, uint64_t since_us, uint64_t max_s)
{
    uint64_t pause_us = (now_us - since_us) / 4;

    if (pause_us < 2 * FWD_SECOND_US) {
        return now_us + 2 * FWD_SECOND_US;
    }
    return now_us + (pause_us < max_s * FWD_SECOND_US ? pause_us : max_s * FWD_SECOND_US);
}

#endif /* STREAMIT_FORWARDER_KAFKA_READER_H */
