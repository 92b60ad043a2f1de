/* topics.c -- initializes and destroys the state of this folder. */
#include "broker/topics/admin.h"
#include "broker/topics/validators.h"

bool broker_topics_init(struct broker *broker, const void *conf)
{
    struct broker_topics *topics = broker->topics;
    topics->conf = conf;
    pthread_mutex_init(&topics->wanted_mu, NULL);
    broker_topic_metrics_init(&topics->series);
    broker_ticker_init(&topics->orphans.ticker, broker->host, broker_orphans_run, broker);
    broker_ticker_init(&topics->declared_ticker, broker->host, broker_declared_run, broker);
    broker_ticker_init(&topics->recheck, broker->host, broker_recheck_run, broker);
    broker_ticker_init(&topics->note_ticker, broker->host, broker_applied_index_run, broker);
    broker_ticker_init(&topics->validators_ticker, broker->host, broker_validators_report, broker);
    broker_owners_init(broker);
    return true;
}

void broker_topics_fini(struct broker *broker)
{
    broker_ticker_fini(&broker->topics->orphans.ticker);
    broker_ticker_fini(&broker->topics->declared_ticker);
    broker_ticker_fini(&broker->topics->recheck);
    broker_ticker_fini(&broker->topics->note_ticker);
    broker_ticker_fini(&broker->topics->validators_ticker);
    broker_topic_metrics_fini(&broker->topics->series);
    broker_owners_fini(broker);
    pthread_mutex_destroy(&broker->topics->wanted_mu);
}
