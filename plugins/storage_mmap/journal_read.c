/* journal_read.c -- reads the files of the journal, and finds the entries that are needed.
 *
 * The newest valid frame names the oldest one that is needed. If a frame between them is missing,
 * acknowledged records of unknown partitions may be missing too. The valid frames are still
 * returned. Each frame has the random ID of its journal, so neither a client nor an old block can
 * imitate one. The ID comes from the start of a file, which no client controls. If that is lost,
 * any ID is accepted: an entry still needs the token of its partition.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "journal.h"
#include "lib/base/encoding.h"

enum {
    BLOCK_BYTES = 4096,
    BAD_BLOCKS_MAX = 16, /* reading ends there, because a failing disk can take seconds for each */
    FILE_BYTES_MAX = 2 * SEGLOG_JOURNAL_BYTES_MAX /* the last frame may lie beyond the limit */
};

/* The bytes of one file. */
struct image {
    const char *name;
    uint8_t *data;
    size_t len;
};

/* A valid frame. */
struct found {
    uint64_t number;
    const struct image *image;
    size_t pos, len;
};

/* ---- files --------------------------------------------------------------------------------- */

/* Read block by block, so that a bad sector costs only its own frames. */
static void read_blocks(struct seglog_entries *out, struct image *image, int fd, size_t len)
{
    uint32_t bad_blocks = 0;

    while (image->len < len && bad_blocks < BAD_BLOCKS_MAX) {
        size_t want = MIN(len - image->len, (size_t)BLOCK_BYTES);
        size_t got;
        uint8_t *to = image->data + image->len;

        if (seglog_pread(fd, to, want, image->len, SEGLOG_MAY_WAIT, &got) != 0) {
            got = 0;
            bad_blocks++;
            if (!out->unreadable) {
                out->unreadable = true;
                out->bad_file = image->name;
                out->bad_pos = image->len;
            }
        }

        memset(to + got, 0, want - got); /* the task may be shrinking a file that is not needed */
        image->len += want;
    }
}

/* Read the file image->name into out->data[i]. A missing one is empty. @return 0 or an errno */
static int read_file(struct seglog_entries *out, int i, struct image *image,
                     const struct seglog_store *store)
{
    struct stat st;

    int fd = openat(store->dir_fd, image->name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0 && errno == ENOENT) {
        out->missing_count++;
        return 0;
    }
    if (fd < 0 || fstat(fd, &st) != 0) {
        int error = errno;
        seglog_fd_close(fd);
        return error;
    }

    size_t len = (size_t)MIN(st.st_size, (off_t)FILE_BYTES_MAX);
    image->data = out->data[i] = malloc(len + 1);
    if (image->data != NULL) {
        read_blocks(out, image, fd, len);
    }

    (void)close(fd);
    return image->data == NULL ? ENOMEM : 0;
}

/* The length of the frame at `pos`; 0 if there is no valid one.
 * @param first  the frame whose ID it must have, or NULL */
static size_t frame_len(const struct image *image, size_t pos, size_t head, const uint8_t *first)
{
    if (pos + head > image->len) {
        return 0;
    }

    const uint8_t *frame = image->data + pos;
    size_t len = load_be32(frame + SEGLOG_FRAME_LEN_AT);
    if (len < head || len > image->len - pos || len > SEGLOG_FRAME_BYTES_MAX) {
        return 0;
    }
    if (first != NULL && memcmp(frame + SEGLOG_FRAME_ID_AT, first + SEGLOG_FRAME_ID_AT, 8) != 0) {
        return 0;
    }

    uint32_t crc = sti_crc32c(0, frame + SEGLOG_FRAME_LEN_AT, len - SEGLOG_FRAME_LEN_AT);
    return load_be32(frame) == crc ? len : 0;
}

static void note_bad(struct seglog_entries *out, const struct image *image, uint64_t pos)
{
    if (out->bad_file == NULL) {
        out->bad_file = image->name;
        out->bad_pos = pos;
    }
}

/* ---- entries ------------------------------------------------------------------------------- */

/* Each entry has at least one batch, which bounds their number. @return 0 or ENOMEM */
static int reserve_entries(struct seglog_entries *out, size_t bytes)
{
    out->entries = malloc((bytes / STI_BATCH_HEADER_LEN + 1) * sizeof(*out->entries));
    return out->entries == NULL ? ENOMEM : 0;
}

/* Add the entries between two positions. @return false if one is malformed */
static bool add_entries(struct seglog_entries *out, const struct image *image, size_t pos,
                        size_t end)
{
    out->bytes += end - pos;

    while (pos + SEGLOG_ENTRY_HEAD <= end) {
        const uint8_t *entry = image->data + pos;
        uint64_t len = load_be32(entry + SEGLOG_ENTRY_LEN_AT);
        pos += SEGLOG_ENTRY_HEAD + entry[SEGLOG_ENTRY_NAME_LEN_AT] + len;
        if (pos > end || len < STI_BATCH_HEADER_LEN) {
            return false;
        }
        if (load_be32(entry + SEGLOG_ENTRY_POS_AT) + len > SEGLOG_POS_MAX) {
            return false;
        }

        /* The token and the base offset become file names, which have no sign. */
        if ((load_be64(entry) | load_be64(entry + SEGLOG_ENTRY_BASE_AT)) > INT64_MAX) {
            return false;
        }

        /* The name is opened in the folder of the instance, so it must not be a path. */
        const uint8_t *name = entry + SEGLOG_ENTRY_HEAD;
        size_t name_len = entry[SEGLOG_ENTRY_NAME_LEN_AT];
        if (name_len == 0 || name[0] == '\0' || memchr(name, '/', name_len) != NULL) {
            return false;
        }

        out->entries[out->count++] = entry;
    }

    return pos == end;
}

/* Compare the tokens and the names. A copied folder has the token of its original. */
static int compare_owners(const uint8_t *x, const uint8_t *y)
{
    int order = memcmp(x, y, SEGLOG_ENTRY_BASE_AT);
    if (order == 0) {
        order = x[SEGLOG_ENTRY_NAME_LEN_AT] - y[SEGLOG_ENTRY_NAME_LEN_AT];
    }
    if (order == 0) {
        order = memcmp(x + SEGLOG_ENTRY_HEAD, y + SEGLOG_ENTRY_HEAD, x[SEGLOG_ENTRY_NAME_LEN_AT]);
    }
    return order;
}

static int by_place(const void *a, const void *b)
{
    const uint8_t *x = *(const uint8_t *const *)a;
    const uint8_t *y = *(const uint8_t *const *)b;

    /* The base offset and the position are big-endian, and follow the token. */
    int order = compare_owners(x, y);
    return order != 0 ? order : memcmp(x, y, SEGLOG_ENTRY_LEN_AT);
}

size_t seglog_entries_group(const struct seglog_entries *entries, size_t first,
                            char name[NAME_MAX + 1])
{
    const uint8_t *entry = entries->entries[first];
    size_t end = first + 1;

    memcpy(name, entry + SEGLOG_ENTRY_HEAD, entry[SEGLOG_ENTRY_NAME_LEN_AT]);
    name[entry[SEGLOG_ENTRY_NAME_LEN_AT]] = '\0';

    while (end < entries->count && compare_owners(entries->entries[end], entry) == 0) {
        end++;
    }
    return end;
}

void seglog_entries_free(struct seglog_entries *entries)
{
    free(entries->data[0]);
    free(entries->data[1]);
    free(entries->entries);
}

/* ---- the two files ------------------------------------------------------------------------- */

/* Append the valid frames of a file to `frames`. @return their new count */
static size_t find_frames(const struct image *image, const uint8_t *first, struct found *frames,
                          size_t count)
{
    for (size_t pos = 0; pos < image->len;) {
        size_t len = frame_len(image, pos, SEGLOG_FRAME_HEAD, first);
        if (len > 0) {
            uint64_t number = load_be64(image->data + pos + SEGLOG_FRAME_NUMBER_AT);
            frames[count++] = (struct found){number, image, pos, len};
        }
        pos += roundup(MAX(len, 1), (size_t)SEGLOG_FRAME_ALIGN);
    }
    return count;
}

static int by_number(const void *a, const void *b)
{
    uint64_t x = ((const struct found *)a)->number;
    uint64_t y = ((const struct found *)b)->number;
    return (x > y) - (x < y);
}

/* Add the entries of the frames with the numbers `from` to `to`, and note the first one that is
 * missing. It would follow its predecessor, or begin a file. */
static void take_frames(struct seglog_entries *out, const struct found *frames, size_t count,
                        uint64_t from, uint64_t to)
{
    const struct found *last = NULL;
    uint64_t next = from;

    for (const struct found *frame = frames; frame < frames + count; frame++) {
        if (frame->number < next || frame->number > to) {
            continue;
        }

        if (frame->number > next && last != NULL &&
            (last->image == frame->image || frame->pos == 0)) {
            note_bad(out, last->image, last->pos + roundup(last->len, (size_t)SEGLOG_FRAME_ALIGN));
        } else if (frame->number > next) {
            note_bad(out, frame->image, 0);
        }

        if (!add_entries(out, frame->image, frame->pos + SEGLOG_FRAME_HEAD,
                         frame->pos + frame->len)) {
            note_bad(out, frame->image, frame->pos);
        }
        last = frame;
        next = frame->number + 1;
    }

    if (next <= to) {
        note_bad(out, frames[count - 1].image, frames[count - 1].pos);
    }
}

int seglog_entries_read(struct seglog_entries *out, const struct seglog_store *store,
                        uint64_t from_number, uint64_t to_number)
{
    struct image images[2] = {{.name = SEGLOG_JOURNAL_A}, {.name = SEGLOG_JOURNAL_B}};
    const uint8_t *first = NULL;

    *out = (struct seglog_entries){.token_suffix = SEGLOG_TOKEN_SUFFIX};
    for (int i = 0; i < 2; i++) {
        int rc = read_file(out, i, &images[i], store);
        if (rc != 0) {
            return rc;
        }
        if (first == NULL && frame_len(&images[i], 0, SEGLOG_FRAME_HEAD, NULL) > 0) {
            first = images[i].data;
        }
    }

    if (first == NULL) { /* one frame was synced before the journal was used */
        note_bad(out, &images[images[0].len == 0 && images[1].len > 0], 0);
    } else if (memcmp(first + SEGLOG_FRAME_MAGIC_AT, SEGLOG_JOURNAL_MAGIC,
                      sizeof SEGLOG_JOURNAL_MAGIC - 1) != 0) {
        return EPROTONOSUPPORT;
    }

    size_t bytes = images[0].len + images[1].len;
    struct found *frames = malloc((bytes / SEGLOG_FRAME_ALIGN + 2) * sizeof *frames);
    if (frames == NULL || reserve_entries(out, bytes) != 0) {
        free(frames);
        return ENOMEM;
    }

    size_t count = find_frames(&images[0], first, frames, 0);
    count = find_frames(&images[1], first, frames, count);
    qsort(frames, count, sizeof *frames, by_number);

    if (count > 0) {
        const struct found *newest = &frames[count - 1];
        if (to_number == 0) {
            from_number = load_be64(newest->image->data + newest->pos + SEGLOG_FRAME_OLDEST_AT);
            to_number = newest->number;
        }
        take_frames(out, frames, count, from_number, to_number);
    }

    free(frames);
    qsort(out->entries, out->count, sizeof(*out->entries), by_place);
    return 0;
}

/* ---- the file of the feature levels 5 to 7 ------------------------------------------------- */

int seglog_entries_read_v1(struct seglog_entries *out, const struct seglog_store *store)
{
    struct image image = {.name = SEGLOG_JOURNAL_V1};
    const uint8_t *first = NULL;

    *out = (struct seglog_entries){.token_suffix = SEGLOG_JOURNAL_V1_SUFFIX};
    int rc = read_file(out, 0, &image, store);
    if (rc != 0 || out->missing_count > 0) {
        return rc;
    }
    if (reserve_entries(out, image.len) != 0) {
        return ENOMEM;
    }

    /* The first frame has only the magic. It was synced before the file got its name. */
    if (image.len < SEGLOG_FRAME_V1_ALIGN ||
        frame_len(&image, 0, SEGLOG_FRAME_V1_HEAD, NULL) == 0) {
        note_bad(out, &image, 0);
    } else if (memcmp(image.data + SEGLOG_FRAME_V1_HEAD, SEGLOG_JOURNAL_V1_MAGIC,
                      sizeof SEGLOG_JOURNAL_V1_MAGIC) != 0) {
        return EPROTONOSUPPORT;
    } else {
        first = image.data;
    }

    /* Its frames have no numbers. An invalid one is unfinished only if no valid one follows. */
    size_t valid_end = SEGLOG_FRAME_V1_ALIGN;
    for (size_t pos = valid_end, next; pos < image.len; pos = next) {
        size_t len = frame_len(&image, pos, SEGLOG_FRAME_V1_HEAD, first);
        next = pos + roundup(MAX(len, 1), (size_t)SEGLOG_FRAME_V1_ALIGN);
        if (len == 0) {
            continue;
        }

        if (!add_entries(out, &image, pos + SEGLOG_FRAME_V1_HEAD, pos + len) || pos != valid_end) {
            note_bad(out, &image, valid_end);
        }
        valid_end = next;
    }

    qsort(out->entries, out->count, sizeof(*out->entries), by_place);
    return 0;
}
