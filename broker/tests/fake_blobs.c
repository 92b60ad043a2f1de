/* fake_blobs.c -- the files that the broker keeps beside a log, in memory. */
#include <stdlib.h>
#include <string.h>

#include "fakes.h"

static struct fake_blob *find(const struct fake_blobs *blobs, const char *name)
{
    struct fake_blob *blob = blobs->first;
    while (blob != NULL && strcmp(blob->name, name) != 0) {
        blob = blob->next;
    }
    return blob;
}

void blobs_set(struct fake_blobs *blobs, const char *name, const void *data, size_t len)
{
    struct fake_blob *blob = find(blobs, name);
    if (blob == NULL) {
        blob = calloc(1, sizeof *blob + strlen(name) + 1);
        if (blob == NULL) {
            abort();
        }
        memcpy(blob->name, name, strlen(name));
        blob->next = blobs->first;
        blobs->first = blob;
    }

    free(blob->data);
    blob->data = calloc(1, len + 1);
    if (blob->data == NULL) {
        abort();
    }

    memcpy(blob->data, data, len);
    blob->len = len;
}

char *blobs_get(const struct fake_blobs *blobs, const char *name, size_t *len)
{
    const struct fake_blob *blob = find(blobs, name);

    *len = blob == NULL ? 0 : blob->len;
    char *copy = blob == NULL ? NULL : calloc(1, *len + 1);
    if (copy != NULL) {
        memcpy(copy, blob->data, *len);
    }
    return copy;
}

void blobs_clear(struct fake_blobs *blobs)
{
    while (blobs->first != NULL) {
        struct fake_blob *blob = blobs->first;
        blobs->first = blob->next;
        free(blob->data);
        free(blob);
    }
}
