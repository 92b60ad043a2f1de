/* journal_member.c -- the part of one partition in the journal: its token, its durable end, and its
 * pins. See journal.h.
 *
 * A partition has a token while its policy is `commit`. The sync job creates, revokes and deletes
 * it, and appends are direct until that is durable. A revocation needs neither a working journal
 * nor a free block. If no new token can be created, each later sync tries again.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "journal.h"

/* ---- the token ----------------------------------------------------------------------------- */

static void set_token(struct sti_storage_partition *part, int64_t token)
{
    pthread_mutex_lock(&part->mu);
    part->member.token = token;
    part->dir_dirty = true;
    pthread_mutex_unlock(&part->mu);
}

void seglog_token_create(struct sti_storage_partition *part, int dir_fd)
{
    const struct sti_host *host = part->store->host;
    char name[SEGLOG_NAME_LEN];
    int64_t token;

    host->random(host->ctx, &token, sizeof token);
    token &= INT64_MAX; /* the file is named like a segment, without a sign */
    sti_log_name(name, token, SEGLOG_TOKEN_SUFFIX);

    int fd = -1;
    if (STI_FAULT("journal.token") == 0) {
        fd = openat(dir_fd, name, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0640);
    }
    if (fd >= 0) {
        (void)close(fd);
        set_token(part, token);
    }
}

int seglog_token_found(struct sti_storage_partition *part, int dir_fd, const char *name)
{
    int64_t token;
    bool is_token = sti_log_name_parse(name, SEGLOG_TOKEN_SUFFIX, &token);
    if (is_token && (part->member.token < 0 || part->member.token == token)) {
        part->member.token = token;
        return 0;
    }
    if (!is_token && !sti_log_name_parse(name, SEGLOG_JOURNAL_V1_SUFFIX, &token)) {
        return 0;
    }

    /* The replay is over. No other token may let old entries overwrite later changes. */
    part->dir_dirty = true;
    return unlinkat(dir_fd, name, 0) == 0 || !part->store->journal->has_closed ? 0 : errno;
}

void seglog_token_suspend(struct sti_storage_partition *part, bool revokes)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct seglog_member *member = &part->member;

    atomic_store(&member->ready, false);
    member->unsettled = true;
    member->must_revoke = member->must_revoke || revokes;
}

/* Delete the token if `deletes`, and create one if `needed`. @return 0 or an errno */
static int change_token(struct sti_storage_partition *part, bool deletes, bool needed)
{
    int dir_fd = seglog_part_dir(part);
    if (dir_fd < 0) {
        return errno;
    }

    int rc = 0;
    if (deletes) {
        char name[SEGLOG_NAME_LEN];
        sti_log_name(name, part->member.token, SEGLOG_TOKEN_SUFFIX);

        rc = STI_FAULT("journal.leave");
        if (rc == 0 && unlinkat(dir_fd, name, 0) != 0 && errno != ENOENT) {
            rc = errno;
        }
        if (rc == 0) {
            set_token(part, -1);
        }
    }

    if (rc == 0 && needed) {
        seglog_token_create(part, dir_fd);
    }
    (void)close(dir_fd);
    return rc;
}

int seglog_token_settle(struct sti_storage_partition *part, struct sti_err *err)
{
    struct seglog_member *member = &part->member;

    pthread_mutex_lock(&part->mu);
    bool needed = part->settings.flush_policy == STI_FLUSH_COMMIT;
    bool creates = needed && member->token < 0;
    bool deletes = member->token >= 0 && (member->must_revoke || !needed);
    bool due = (member->unsettled || creates) && !part->poisoned; /* else the sync proves nothing */
    pthread_mutex_unlock(&part->mu);

    if (!due) {
        return STI_OK;
    }

    int saved = creates || deletes ? change_token(part, deletes, needed) : 0;
    if (saved != 0 && deletes) {
        int status =
            seglog_is_retriable(sti_errno_status(saved)) ? sti_errno_status(saved) : STI_E_IO;
        return sti_err_set(err, status, "%s: delete its token: %s", part->name, strerror(saved));
    }

    int rc = seglog_flush_folder(part, err);

    pthread_mutex_lock(&part->mu);
    member->unsettled = rc != STI_OK;
    if (rc == STI_OK && member->must_revoke) {
        member->must_revoke = false;
        atomic_store(&member->has_entries, false);
    }

    bool ready = rc == STI_OK && member->token >= 0 && part->store->conf->journal_bytes_max > 0;
    atomic_store(&member->ready, ready);
    pthread_mutex_unlock(&part->mu);

    if (ready) {
        seglog_journal_prepare(part->store->journal);
    }
    return rc;
}

int seglog_journal_leave(struct sti_storage_partition *part, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    if (!atomic_load(&part->member.has_entries)) {
        return STI_OK;
    }

    seglog_journal_cancel(part);
    pthread_mutex_lock(&part->mu);
    seglog_token_suspend(part, /* revokes */ true);
    pthread_mutex_unlock(&part->mu);

    /* Sync first: without the token, the segments have the only copy that counts. */
    int rc = seglog_flush_now(part, INT64_MAX, err);
    if (rc == STI_OK) {
        rc = seglog_token_settle(part, err);
    }
    if (rc == STI_OK && part->poisoned) {
        rc = sti_err_set(err, STI_E_IO, "%s: poisoned", part->name);
    }

    if (rc != STI_OK && !seglog_is_retriable(rc)) {
        rc = sti_err_wrap(err, STI_E_IO, "leave the journal");
        seglog_poison(part, err);
    }
    return rc;
}

/* ---- the durable end ----------------------------------------------------------------------- */

/* Move the durable end over the range that the journal has, if nothing is missing before it.
 * @locks part->mu held */
static void catch_up(struct sti_storage_partition *part)
{
    struct seglog_range *ahead = &part->member.ahead;
    if (ahead->to <= part->durable_end || ahead->from > part->durable_end) {
        return;
    }

    part->durable_end = ahead->to;
    struct seglog_segment *seg = part->segs[seglog_segment_find(part, ahead->to - 1)];
    if (seg->base_offset < ahead->to) { /* otherwise it was trimmed */
        seg->journaled_size = ahead->end_pos;
    }
}

/* Take note of records that are synced in a file of the journal. @locks part->mu held */
static void add_range(struct sti_storage_partition *part, const struct seglog_range *range,
                      int file)
{
    struct seglog_member *member = &part->member;

    if (member->pinned_until[file] == 0) {
        atomic_fetch_add(&part->store->journal->files[file].pins, 1);
    }
    member->pinned_until[file] = range->to;

    /* After a gap, the earlier range can go: the sync of the direct append covers it. */
    int64_t from = member->ahead.to == range->from ? member->ahead.from : range->from;
    member->ahead = *range;
    member->ahead.from = from;
    catch_up(part);
}

void seglog_member_report(const struct seglog_slot *slot, int file)
{
    struct sti_storage_partition *part = slot->part;

    pthread_mutex_lock(&part->mu);
    bool waits = !part->poisoned && slot->range.to > part->synced_end;
    if (waits && file >= 0) {
        add_range(part, &slot->range, file);
        seglog_flush_notify(part);
    } else if (waits) {
        seglog_flush_direct(part, slot->range.to);
    }

    atomic_fetch_sub(&part->member.reports, 1);
    pthread_cond_broadcast(&part->changed);
    pthread_mutex_unlock(&part->mu);
}

void seglog_member_synced(struct sti_storage_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct seglog_journal *journal = part->store->journal;

    part->durable_end = MAX(part->durable_end, part->synced_end);
    catch_up(part);

    for (int file = 0; file < 2; file++) {
        int64_t *until = &part->member.pinned_until[file];
        if (*until == 0 || *until > part->synced_end) {
            continue;
        }

        *until = 0;
        if (atomic_fetch_sub(&journal->files[file].pins, 1) == 1) {
            pthread_mutex_lock(&journal->mu);
            seglog_journal_wake_and_unlock(journal);
        }
    }
}

void seglog_member_truncated(struct sti_storage_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct seglog_member *member = &part->member;
    int64_t end = part->written_end;

    part->durable_end = MIN(part->durable_end, end);
    part->direct_end = MIN(part->direct_end, end);
    part->notified_end = MIN(part->notified_end, end);
    member->ahead = (struct seglog_range){0};
    seglog_pace_count_waiting(part);

    /* A pin at offset 0 would look like none. The next sync releases it all the same. */
    for (int file = 0; file < 2; file++) {
        if (member->pinned_until[file] > end) {
            member->pinned_until[file] = end > 0 ? end : -1;
        }
    }

    if (atomic_load(&member->has_entries)) {
        seglog_token_suspend(part, /* revokes */ true);
    }
}

/* ---- pins ---------------------------------------------------------------------------------- */

void seglog_members_sync(struct seglog_store *store, int file)
{
    for (uint32_t i = 0; i < SEGLOG_BUCKETS && store->journal->files[file].pins > 0; i++) {
        pthread_mutex_lock(&store->table_mu);
        for (struct sti_storage_partition *part = store->table[i]; part != NULL;
             part = part->table_next) {
            if (!atomic_load(&part->opened)) {
                continue;
            }

            pthread_mutex_lock(&part->mu);
            int64_t until = part->member.pinned_until[file];
            pthread_mutex_unlock(&part->mu);

            if (until > 0) {
                seglog_flush_request(part, until);
            }
        }
        pthread_mutex_unlock(&store->table_mu);
    }
}

struct seglog_unreplayed *seglog_unreplayed_new(const char *name)
{
    struct seglog_unreplayed *closed = xcalloc(1, sizeof *closed + strlen(name) + 1);
    memcpy(closed->name, name, strlen(name) + 1);
    return closed;
}

void seglog_member_close(struct sti_storage_partition *part)
{
    struct seglog_journal *journal = part->store->journal;
    const struct seglog_member *member = &part->member;

    if (atomic_load(&member->has_entries)) {
        atomic_store(&journal->has_closed, true);
    }
    if (member->pinned_until[0] == 0 && member->pinned_until[1] == 0) {
        return;
    }

    /* The segments are not synced, so the next open needs the entries. */
    struct seglog_unreplayed *closed = seglog_unreplayed_new(part->name);

    pthread_mutex_lock(&journal->mu);
    closed->from_number = closed->to_number = journal->synced_number;
    for (int file = 0; file < 2; file++) {
        closed->pins[file] = member->pinned_until[file] != 0;
        if (closed->pins[file]) {
            closed->from_number = MIN(closed->from_number, journal->files[file].first_number);
        }
    }

    list_push_back(&journal->unreplayed, &closed->node);
    pthread_mutex_unlock(&journal->mu);
}

void seglog_journal_forget(struct seglog_journal *journal, const char *name)
{
    pthread_mutex_lock(&journal->mu);
    LIST_FOR_EACH_SAFE (closed, &journal->unreplayed, struct seglog_unreplayed, node) {
        if (strcmp(closed->name, name) != 0) {
            continue;
        }

        for (int file = 0; file < 2; file++) {
            atomic_fetch_sub(&journal->files[file].pins, closed->pins[file] ? 1 : 0);
        }
        list_remove(&closed->node);
        free(closed);
    }
    seglog_journal_wake_and_unlock(journal);
}
