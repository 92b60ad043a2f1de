/* note.c -- loads, saves and searches notes. */
#include "broker/common/note.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/internal/cluster.pb-c.h"
#include "streamit/metadata.h"

/* Each kind of row begins with the fields of this message. */
typedef Streamit__Internal__Undone row_key;
_Static_assert(offsetof(Streamit__Internal__Mark, topic_id) == offsetof(row_key, topic_id) &&
                   offsetof(Streamit__Internal__Mark, partition) == offsetof(row_key, partition) &&
                   sizeof(Streamit__Internal__Mark) >= sizeof(row_key),
               "a row must begin with its key");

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
    *rc = note != NULL
              ? STI_OK
              : sti_err_set(err, STI_E_DATA_LOSS, "the stored metadata \"%s\" is corrupted", name);
    return note;
}

int broker_note_save(struct broker *broker, const char *name, uint8_t *data, size_t len,
                     struct sti_err *err)
{
    int rc = data == NULL ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory")
                          : sti_metadata_of(&broker->metadata)
                                ->note_put(broker->metadata.self, name, data, len, err);
    free(data);
    return rc;
}

static int rows_compare(const void *a, const void *b)
{
    row_key left, right;

    memcpy(&left, *(void *const *)a, sizeof left);
    memcpy(&right, *(void *const *)b, sizeof right);

    if (left.topic_id.len != 16 || right.topic_id.len != 16) { /* such a row names no topic */
        return (left.topic_id.len == 16) - (right.topic_id.len == 16);
    }

    int order = memcmp(left.topic_id.data, right.topic_id.data, 16);
    return order != 0 ? order
                      : (left.partition > right.partition) - (left.partition < right.partition);
}

void broker_note_sort(void *rows, size_t count)
{
    if (count > 0) {
        qsort(rows, count, sizeof(void *), rows_compare);
    }
}

const void *broker_note_find(const void *rows, size_t count, const uint8_t topic_id[16],
                             int32_t partition)
{
    row_key row = {.topic_id = {16, (uint8_t *)(uintptr_t)topic_id}, .partition = partition};
    void *key = &row;
    void *const *found = count == 0 ? NULL : bsearch(&key, rows, count, sizeof key, rows_compare);
    return found == NULL ? NULL : *found;
}
