/* topics.c -- initializes and destroys the state of this folder. */
#include "broker/topics/admin.h"
#include "broker/topics/claims.h"
#include "broker/topics/declarations.h"
#include "broker/topics/validators.h"
#include "streamit/internal/cluster.pb-c.h"

void broker_topics_init(struct broker *broker, const void *conf)
{
    struct broker_topics *topics = broker->topics;

    topics->conf = conf;
    pthread_mutex_init(&topics->wanted_mu, NULL);
    broker_topic_metrics_init(&topics->series);
    broker_periodic_task_init(&topics->orphans.periodic_task, broker->host, broker_orphans_run,
                              broker);
    broker_periodic_task_init(&topics->declared_task, broker->host, broker_declared_run, broker);
    broker_periodic_task_init(&topics->recheck, broker->host, broker_recheck_run, broker);
    broker_periodic_task_init(&topics->note_task, broker->host, broker_applied_index_run, broker);
    broker_periodic_task_init(&topics->validators_task, broker->host, broker_validators_report,
                              broker);
    broker_owners_init(broker);
    broker_claims_init(broker);
    broker_declarations_init(broker);
}

void broker_topics_fini(struct broker *broker)
{
    streamit__internal__done__free_unpacked(broker->topics->stored_note, NULL); /* never opened */
    broker_periodic_task_fini(&broker->topics->orphans.periodic_task);
    broker_periodic_task_fini(&broker->topics->declared_task);
    broker_periodic_task_fini(&broker->topics->recheck);
    broker_periodic_task_fini(&broker->topics->note_task);
    broker_periodic_task_fini(&broker->topics->validators_task);
    broker_topic_metrics_fini(&broker->topics->series);
    broker_orphans_fini(broker);
    broker_owners_fini(broker);
    broker_claims_fini(broker);
    broker_declarations_fini(broker);
    pthread_mutex_destroy(&broker->topics->wanted_mu);
}
