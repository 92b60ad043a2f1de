/* topics.c -- initializes and destroys the state of this folder. */
#include "broker/topics/admin.h"
#include "broker/topics/validators.h"

bool brk_topics_init(struct broker *broker, const void *conf)
{
    struct brk_topics *topics = broker->topics;
    topics->conf = conf;
    pthread_mutex_init(&topics->wanted_mu, NULL);
    brk_topic_metrics_init(&topics->series);
    brk_ticker_init(&topics->orphans.ticker, broker->host, brk_orphans_run, broker);
    brk_ticker_init(&topics->declared_ticker, broker->host, brk_declared_run, broker);
    brk_ticker_init(&topics->recheck, broker->host, brk_recheck_run, broker);
    brk_ticker_init(&topics->note_ticker, broker->host, brk_applied_index_run, broker);
    brk_ticker_init(&topics->validators_ticker, broker->host, brk_validators_report, broker);
    brk_owners_init(broker);
    return true;
}

void brk_topics_fini(struct broker *broker)
{
    brk_ticker_fini(&broker->topics->orphans.ticker);
    brk_ticker_fini(&broker->topics->declared_ticker);
    brk_ticker_fini(&broker->topics->recheck);
    brk_ticker_fini(&broker->topics->note_ticker);
    brk_ticker_fini(&broker->topics->validators_ticker);
    brk_topic_metrics_fini(&broker->topics->series);
    brk_owners_fini(broker);
    pthread_mutex_destroy(&broker->topics->wanted_mu);
}
