/* delete.c -- checks and proposes the deletion of a topic. */
#include <string.h>

#include "broker/topics/admin.h"

static int delete_run(struct broker *broker, struct sti_topic_change *call, const char *caller,
                      struct sti_err *err)
{
    uint8_t id[16];
    int32_t partitions = 0;

    int rc = broker_topic_check_not_reserved(call->name, err);
    if (rc == STI_OK) {
        pthread_mutex_lock(&broker->admin_mu);
        const struct catalog_topic *catalog = catalog_find(broker->catalog->image, call->name);
        bool by_id = (call->flags & STI_TOPIC_MATCH_ID) != 0;
        if (catalog == NULL || (by_id && memcmp(catalog->id, call->topic_id, sizeof id) != 0)) {
            rc = sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %s does not exist", call->name);
        } else {
            memcpy(id, catalog->id, sizeof id);
            memcpy(call->topic_id, id, sizeof id);
            partitions = catalog->partition_count;
        }
        pthread_mutex_unlock(&broker->admin_mu);
    }

    bool dry_run = (call->flags & STI_TOPIC_VALIDATE_ONLY) != 0;
    if (rc == STI_OK && !dry_run) {
        rc = broker_mutations_take(broker, call, partitions, err);
    }

    if (rc == STI_OK && dry_run) {
        broker_topic_call_respond(call, STI_OK, NULL);
    } else if (rc == STI_OK) {
        size_t len = 0;
        uint8_t *command = catalog_encode_delete(id, &len);
        const struct broker_quota_charge quota_charge = {caller, partitions};
        rc = broker_change_propose(broker, call, id, command, len, quota_charge,
                                   BROKER_CHANGE_DELETE, (struct broker_growth){0}, err);
    }

    return rc;
}

int broker_delete_topic(void *self, struct sti_topic_change *call, struct sti_err *err)
{
    static const struct broker_topic_call_kind kind = {STI_OP_DELETE, delete_run};
    return broker_topic_call_run(self, call, &kind, err);
}
