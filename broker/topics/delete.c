/* delete.c -- checks and proposes the deletion of a topic. */
#include <string.h>

#include "broker/topics/admin.h"

static int delete_run(struct broker *broker, struct sti_topic_change *call, const char *caller,
                      struct sti_err *err)
{
    uint8_t id[16];
    int32_t partitions = 0;
    int rc = brk_topic_check_not_reserved(call->name, err);
    if (rc == STI_OK) {
        pthread_mutex_lock(&broker->admin_mu);
        const struct cat_topic *cat = cat_find(broker->catalog->image, call->name);
        bool by_id = (call->flags & STI_TOPIC_MATCH_ID) != 0;
        if (cat == NULL || (by_id && memcmp(cat->id, call->topic_id, sizeof id) != 0)) {
            rc = sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %s does not exist", call->name);
        } else {
            memcpy(id, cat->id, sizeof id);
            memcpy(call->topic_id, id, sizeof id);
            partitions = cat->partition_count;
        }
        pthread_mutex_unlock(&broker->admin_mu);
    }
    bool dry_run = (call->flags & STI_TOPIC_VALIDATE_ONLY) != 0;
    if (rc == STI_OK && !dry_run) {
        rc = brk_mutations_take(broker, call, partitions, err);
    }
    if (rc == STI_OK && dry_run) {
        brk_topic_call_answer(call, STI_OK, NULL);
    } else if (rc == STI_OK) {
        size_t len = 0;
        uint8_t *command = cat_encode_delete(id, &len);
        const struct brk_bill bill = {caller, partitions};
        rc = brk_change_propose(broker, call, id, command, len, bill, BRK_CHANGE_DELETE,
                                (struct brk_growth){0}, err);
    }
    return rc;
}

int brk_delete_topic(void *self, struct sti_topic_change *call, struct sti_err *err)
{
    static const struct brk_topic_call_kind kind = {STI_OP_DELETE, delete_run};
    return brk_topic_call_run(self, call, &kind, err);
}
