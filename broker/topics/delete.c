/* delete.c -- checks and proposes the deletion of a topic. */
#include <string.h>

#include "broker/topics/admin.h"
#include "broker/topics/claims.h"

static int delete_run(struct broker *broker, struct sti_topic_change *call, const char *caller,
                      struct sti_err *err)
{
    if (!broker->topics->conf->delete_topics) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "topic deletion is disabled: to allow it, restart the node with "
                           "broker.delete_topics = true");
    }

    int rc = broker_claim_check_deletion(broker, call->name, "it", err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The command names the ID, so it cannot delete a later topic of the same name. */
    uint8_t id[16];
    pthread_mutex_lock(&broker->admin_mu);
    const struct catalog_topic *catalog = catalog_find(broker->catalog->image, call->name);
    bool by_id = (call->flags & STI_TOPIC_MATCH_ID) != 0;
    if (catalog == NULL || (by_id && memcmp(catalog->id, call->topic_id, sizeof id) != 0)) {
        pthread_mutex_unlock(&broker->admin_mu);
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %s does not exist", call->name);
    }

    memcpy(id, catalog->id, sizeof id);
    memcpy(call->topic_id, id, sizeof id);
    int32_t partitions = catalog->partition_count;
    pthread_mutex_unlock(&broker->admin_mu);

    if ((call->flags & STI_TOPIC_VALIDATE_ONLY) != 0) {
        broker_topic_call_respond(call, STI_OK, NULL);
        return STI_OK;
    }

    rc = broker_mutations_take(broker, call, partitions, err);
    if (rc != STI_OK) {
        return rc;
    }

    size_t len = 0;
    uint8_t *command = catalog_encode_delete(id, &len);
    const struct broker_quota_charge quota_charge = {caller, partitions};
    return broker_change_propose(broker, call, id, command, len, quota_charge, BROKER_CHANGE_DELETE,
                                 (struct broker_growth){0}, err);
}

int broker_delete_topic(void *self, struct sti_topic_change *call, struct sti_err *err)
{
    static const struct broker_topic_call_kind kind = {STI_OP_DELETE, delete_run};
    return broker_topic_call_run(self, call, &kind, err);
}
