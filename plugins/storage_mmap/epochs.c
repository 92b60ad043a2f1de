/* epochs.c -- reads the broker's leader epoch file, which recovery uses as a hint.
 *
 * The file has Kafka's format and no checksum. It is written some time after an epoch begins, so it
 * may lack the newest epochs. It may also list epochs that the log has lost with its tail. So the
 * file alone never causes a valid batch to be rejected.
 */
#include <stdlib.h>

#include "storage_mmap.h"

enum { EPOCHS_FILE_MAX = 16 << 20 };

void seglog_epochs_read(int dir_fd, struct seglog_epochs *out)
{
    struct sti_epoch_entry entry;
    struct sti_epoch_entry *grown;
    char *text;
    size_t len;
    size_t at = 0;
    uint32_t capacity = 0;

    *out = (struct seglog_epochs){0};
    if (sti_file_read(dir_fd, STI_FILE_EPOCHS, EPOCHS_FILE_MAX, &text, &len) != 0) {
        return;
    }

    int rc;
    while ((rc = sti_epochs_next(text, len, &at, &entry, NULL)) == STI_OK) {
        const struct sti_epoch_entry *last = out->count > 0 ? &out->entries[out->count - 1] : NULL;
        if (last != NULL &&
            (entry.epoch <= last->epoch || entry.start_offset < last->start_offset)) {
            rc = STI_E_DATA_LOSS;
            break;
        }

        if (out->count == capacity) {
            capacity = capacity == 0 ? 4 : capacity * 2;
            grown = realloc(out->entries, capacity * sizeof *grown);
            if (grown == NULL) {
                break;
            }
            out->entries = grown;
        }
        out->entries[out->count++] = entry;
    }

    free(text);

    /* A part of the list would make the later epochs look wrong. */
    if (rc != STI_E_END) {
        seglog_epochs_free(out);
    }
}

void seglog_epochs_free(struct seglog_epochs *epochs)
{
    free(epochs->entries);
    *epochs = (struct seglog_epochs){0};
}

const struct sti_epoch_entry *seglog_epochs_at(const struct seglog_epochs *epochs, int64_t offset)
{
    uint32_t low = 0;
    uint32_t high = epochs->count; /* the entries before low start at or below `offset` */
    while (low < high) {
        uint32_t mid = low + (high - low) / 2;
        if (epochs->entries[mid].start_offset <= offset) {
            low = mid + 1;
        } else {
            high = mid;
        }
    }
    return low == 0 ? NULL : &epochs->entries[low - 1];
}

bool seglog_epochs_may_begin(const struct seglog_epochs *epochs, int32_t epoch, int64_t offset,
                             int32_t epoch_end)
{
    if (epochs->count == 0) {
        return true;
    }

    /* The file is written late, so it may lack the newest epochs. */
    if (epoch > epochs->entries[epochs->count - 1].epoch && epoch < epoch_end) {
        return true;
    }

    for (uint32_t i = 0; i < epochs->count; i++) {
        if (epochs->entries[i].epoch == epoch || epochs->entries[i].start_offset == offset) {
            return true;
        }
    }
    return false;
}
