/* note.c -- loads, saves and searches notes. */
#include "broker/common/note.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/internal/arrivals.pb-c.h"
#include "streamit/internal/cluster.pb-c.h"
#include "streamit/metadata.h"

/* Each kind of entry begins with the fields of this message. */
typedef Streamit__Internal__Undone entry_key;
#define BEGINS_WITH_KEY(type)                                                                      \
    (offsetof(type, topic_id) == offsetof(entry_key, topic_id) &&                                  \
     offsetof(type, partition) == offsetof(entry_key, partition) &&                                \
     sizeof(type) >= sizeof(entry_key))
_Static_assert(BEGINS_WITH_KEY(Streamit__Internal__Mark) &&
                   BEGINS_WITH_KEY(Streamit__Internal__Arrivals),
               "an entry must begin with its key");

void *broker_note_load(struct broker *broker, const char *name,
                       const ProtobufCMessageDescriptor *type, int *rc, struct sti_err *err)
{
    void *data = NULL;
    size_t len = 0;

    *rc =
        sti_metadata_of(&broker->metadata)->note_get(broker->metadata.self, name, &data, &len, err);
    if (*rc != STI_OK && *rc != STI_E_NOT_FOUND) {
        return NULL;
    }

    void *note = protobuf_c_message_unpack(type, NULL, len, data);
    free(data);
    if (note == NULL) {
        *rc = sti_err_set(err, STI_E_DATA_LOSS, "the stored metadata \"%s\" is corrupted", name);
        return NULL;
    }

    *rc = STI_OK;
    return note;
}

int broker_note_save_and_free(struct broker *broker, const char *name, uint8_t *data, size_t len,
                              struct sti_err *err)
{
    if (data == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    int rc =
        sti_metadata_of(&broker->metadata)->note_put(broker->metadata.self, name, data, len, err);
    free(data);
    return rc;
}

static int entries_compare(const void *a, const void *b)
{
    entry_key left, right;

    memcpy(&left, *(void *const *)a, sizeof left);
    memcpy(&right, *(void *const *)b, sizeof right);

    if (left.topic_id.len != 16 || right.topic_id.len != 16) { /* such an entry names no topic */
        return (left.topic_id.len == 16) - (right.topic_id.len == 16);
    }

    int order = memcmp(left.topic_id.data, right.topic_id.data, 16);
    if (order != 0) {
        return order;
    }
    return (left.partition > right.partition) - (left.partition < right.partition);
}

void broker_note_sort(void *entries, size_t count)
{
    if (count > 0) {
        qsort(entries, count, sizeof(void *), entries_compare);
    }
}

const void *broker_note_find(const void *entries, size_t count, const uint8_t topic_id[16],
                             int32_t partition)
{
    entry_key entry = {.topic_id = {16, (uint8_t *)(uintptr_t)topic_id}, .partition = partition};
    void *key = &entry;
    void *const *found =
        count == 0 ? NULL : bsearch(&key, entries, count, sizeof key, entries_compare);
    return found == NULL ? NULL : *found;
}
