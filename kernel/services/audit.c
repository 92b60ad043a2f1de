/* audit.c -- counts audit events in a hash table, and writes them to the audit log. */
#include "kernel/services/audit.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kernel/services/host.h"
#include "lib/base/xalloc.h"
#include "lib/limits/client_key.h"

enum {
    SHARDS = 64,
    BUCKETS = 512,    /* in each shard */
    CLIENTS = 4096,   /* counters, for each kind of event */
    FIELD_MAX = 600,  /* bytes; longer texts are cut */
    LINE_BYTES = 200, /* the longest line, without the texts of its fields */
    SOON_US = 20000,  /* delay from a new event to its line */
    TICK_US = 1000000 /* between writes while there are entries */
};

enum field { PRINCIPAL, ACTION, RESOURCE, ADDRESS, LISTENER, NAME, REASON, FIELDS };

/* Each kind of event has its own part of the table, so a flood of one cannot hide the others. */
enum kind { ALLOWED, DONE, DENIED, UNAUTHENTICATED, KINDS };

static const struct {
    const char *result;
    int part, client_part; /* divisors of entries_max: in total, and for one client */
    int bytes_part;        /* divisor of bytes_per_client_max; 0: no limit */
    int client;            /* the fields up to this one identify a client */
    size_t name_max;
} kinds[KINDS] = {[ALLOWED] = {"allowed", 1, 1, 1, PRINCIPAL, 256},
                  [DONE] = {"done", 1, 1, 0, PRINCIPAL, FIELD_MAX},
                  [DENIED] = {"denied", 10, 500, 64, RESOURCE, 256},
                  [UNAUTHENTICATED] = {"denied", 50, 1000, 64, ADDRESS, 64}};

/* How much of the limits an entry may use. Summaries get more room than the events that they stand
 * for. The first four differ only in the part of the client's limits that they allow. */
enum room { ROOM_HALF, ROOM_MOST, ROOM_NORMAL, ROOM_RESERVE, ROOM_DOUBLE, ROOM_UNLIMITED };

struct entry {
    struct entry *chain; /* in its bucket */
    struct entry *next;  /* in its shard */
    uint64_t hash;
    uint64_t count;             /* events that have not been written yet */
    uint64_t first_us, last_us; /* wall clock of the first and last of them */
    uint64_t seen, seen_us;     /* `count` at the writer's last change of it, and the time */
    uint64_t written_us;        /* time of its last line; 0: none yet */
    uint32_t client, len;
    uint32_t line_len; /* upper bound on the bytes of one line */
    enum kind kind;
    bool stopped; /* its repeats have paused at least once */
    char text[];  /* the fields, each with a terminating zero */
};

/* An event in the form of a table key. */
struct key {
    uint64_t hash;
    uint32_t len, client_len;
    enum kind kind;
    char text[FIELDS * (FIELD_MAX + 1)];
};

struct shard {
    pthread_mutex_t mu;
    struct entry *entries;
};

/* The numbers of entries in use, and the bytes of one line of each. */
struct usage {
    _Atomic int64_t all;
    _Atomic uint64_t keys[CLIENTS]; /* of the clients: see client_key_slot */
    _Atomic int32_t clients[CLIENTS];
    _Atomic int64_t client_bytes[CLIENTS];
};

struct kernel_audit {
    struct sti_timer timer; /* first */
    struct kernel_audit_conf conf;
    struct kernel_executor *executor;
    struct kernel_log *log;
    uint64_t seed;
    _Atomic uint64_t lines, refused;
    _Atomic int error;
    pthread_mutex_t timer_mu;
    bool running;       /* the timer is armed, or its task runs. @locks timer_mu */
    uint64_t wanted_us; /* requested time of the next run; 0: none. @locks timer_mu */
    pthread_mutex_t write_mu;
    char *unwritten; /* pending lines; `sent` bytes are written. @locks write_mu */
    size_t len, sent;
    struct shard shards[SHARDS];
    struct usage usage[KINDS];
    struct entry *buckets[BUCKETS * SHARDS]; /* bucket i belongs to shard i % SHARDS */
};

enum flush_mode {
    FLUSH_DUE,  /* write what is due, and retry after a failure */
    FLUSH_FINAL /* write everything; there will be no retry */
};

/* A line that is due. */
struct line {
    const struct entry *entry;
    uint64_t count, first_us, last_us;
};

/* ---- events -------------------------------------------------------------------------------- */

/* Hash a key. The hash is seeded, because clients choose the texts. */
static uint64_t hash_of(uint64_t seed, const char *text, size_t len)
{
    uint64_t hash = seed;
    for (size_t at = 0; at < len; at += 8) {
        uint64_t word = 0;
        if (len - at >= 8) {
            memcpy(&word, text + at, 8);
        } else {
            memcpy(&word, text + at, len - at);
        }

        __uint128_t product = (__uint128_t)(hash ^ word) * UINT64_C(0x9e3779b97f4a7c15);
        hash = (uint64_t)product ^ (uint64_t)(product >> 64);
    }
    return hash;
}

static enum kind kind_of(const struct sti_audit *event)
{
    if (event->allowed) {
        return event->done ? DONE : ALLOWED;
    }

    bool has_principal = event->principal != NULL && event->principal[0] != '\0';
    return has_principal ? DENIED : UNAUTHENTICATED;
}

static void key_fill(struct key *key, uint64_t seed, const struct sti_audit *event)
{
    const char *const fields[FIELDS] = {event->principal, event->action,   event->resource,
                                        event->peer,      event->listener, event->name,
                                        event->reason};

    key->len = key->client_len = 0;
    key->kind = kind_of(event);

    for (int i = 0; i < FIELDS; i++) {
        const char *text = fields[i] == NULL ? "" : fields[i];
        size_t len = strnlen(text, i == NAME ? kinds[key->kind].name_max : FIELD_MAX);

        /* With the port, each connection of a client would need its own entry. */
        const char *port = i == ADDRESS ? memrchr(text, ':', len) : NULL;
        if (port != NULL) {
            len = (size_t)(port - text);
        }

        memcpy(key->text + key->len, text, len);
        key->len += (uint32_t)len;
        key->text[key->len++] = '\0';

        if (i == kinds[key->kind].client) {
            key->client_len = key->len;
        }
    }

    key->hash = hash_of(seed, key->text, key->len);
}

/* Schedule the writer for `due_us` or earlier. */
static void schedule_writer(struct kernel_audit *audit, uint64_t due_us)
{
    pthread_mutex_lock(&audit->timer_mu);
    if (audit->wanted_us == 0 || due_us < audit->wanted_us) {
        audit->wanted_us = due_us;

        /* If the timer cannot be cancelled, its task is queued or runs, and arms it again. */
        if (!audit->running || kernel_timer_cancel(audit->executor, &audit->timer)) {
            audit->running = true;
            kernel_timer_arm(audit->executor, &audit->timer, due_us);
        }
    }
    pthread_mutex_unlock(&audit->timer_mu);
}

/* An upper bound on the bytes of a line. An escape takes up to six bytes. */
static uint32_t line_len_of(const struct key *key)
{
    uint32_t len = LINE_BYTES;
    for (uint32_t i = 0; i < key->len; i++) {
        uint8_t c = (uint8_t)key->text[i];
        bool is_escaped = c >= 0x7f || c == '"' || c == '\\';
        len += is_escaped ? 6 : 1;
    }
    return len;
}

/* True if the total limit and the limits of the client allow one more entry. */
static bool has_room(const struct kernel_audit *audit, enum kind kind, uint32_t client,
                     uint32_t line_len, enum room room)
{
    static const int client_eighths[] = {
        [ROOM_HALF] = 4, [ROOM_MOST] = 6, [ROOM_NORMAL] = 8, [ROOM_RESERVE] = 9};

    if (room == ROOM_UNLIMITED) {
        return true;
    }

    const struct usage *usage = &audit->usage[kind];
    int64_t factor = room == ROOM_DOUBLE ? 2 : 1;
    int64_t eighths = room <= ROOM_RESERVE ? client_eighths[room] : 8;
    int64_t max = audit->conf.entries_max * factor;

    /* The client's usage is scaled up, instead of scaling each of its limits down. */
    int64_t own = (int64_t)usage->clients[client] * 8 / eighths;
    int64_t bytes = (usage->client_bytes[client] + line_len) * kinds[kind].bytes_part * 8 / eighths;

    if (own >= max / kinds[kind].client_part) {
        return false;
    }

    /* A client may have only as many entries as are still free, which leaves room for others. */
    int64_t free_entries = max / kinds[kind].part - usage->all;
    if (own >= free_entries) {
        return false;
    }

    return bytes <= audit->conf.bytes_per_client_max * factor;
}

/* Create an entry. @return NULL if there is no room for it */
static struct entry *entry_new(struct kernel_audit *audit, const struct key *key, enum room room)
{
    struct usage *usage = &audit->usage[key->kind];
    uint64_t hash = hash_of(audit->seed, key->text, key->client_len);
    uint32_t client = (uint32_t)client_key_slot(usage->keys, CLIENTS, hash);
    uint32_t line_len = line_len_of(key);
    if (!has_room(audit, key->kind, client, line_len, room)) {
        return NULL;
    }

    struct entry *entry = xcalloc(1, sizeof *entry + key->len);
    entry->hash = key->hash;
    entry->client = client;
    entry->len = key->len;
    entry->line_len = line_len;
    entry->kind = key->kind;
    memcpy(entry->text, key->text, key->len);

    usage->all++;
    usage->clients[client]++;
    usage->client_bytes[client] += line_len;
    return entry;
}

static bool entry_matches(const struct entry *entry, const struct key *key)
{
    if (entry->hash != key->hash || entry->kind != key->kind) {
        return false;
    }
    return entry->len == key->len && memcmp(entry->text, key->text, key->len) == 0;
}

/* Count an event in its entry. @return false if it needs a new entry and the table is full */
static bool count(struct kernel_audit *audit, const struct sti_audit *event, enum room room)
{
    struct key key;
    key_fill(&key, audit->seed, event);

    struct shard *shard = &audit->shards[key.hash % SHARDS];
    struct entry **at = &audit->buckets[key.hash % (BUCKETS * SHARDS)];
    uint64_t now_us = kernel_clock_us(STI_CLOCK_REALTIME);

    pthread_mutex_lock(&shard->mu);
    while (*at != NULL && !entry_matches(*at, &key)) {
        at = &(*at)->chain;
    }

    struct entry *entry = *at;
    bool is_new = false;
    if (entry == NULL) {
        entry = entry_new(audit, &key, room);
        is_new = entry != NULL;
    }
    if (is_new) {
        *at = entry;
        entry->next = shard->entries;
        shard->entries = entry;
    }

    if (entry != NULL) {
        if (entry->count++ == 0) {
            entry->first_us = now_us;
        }
        entry->last_us = now_us;
    }
    pthread_mutex_unlock(&shard->mu);

    /* Repeats wait for `repeat_ms`, except those of a completed change. */
    if (is_new || key.kind == DONE) {
        schedule_writer(audit, kernel_clock_us(STI_CLOCK_MONOTONIC) + SOON_US);
    }
    return entry != NULL;
}

/* Count an allowed event once by its name, and once by its address. The machines of a large
 * application then need an entry each, and not one for each name that they use. */
static bool count_apart(struct kernel_audit *audit, const struct sti_audit *event, enum room room)
{
    struct sti_audit by_name = *event;
    by_name.peer = "*";
    if (!count(audit, &by_name, room)) {
        return false;
    }

    struct sti_audit by_address = *event;
    by_address.name = "*";
    by_address.reason = "the names are in the lines with the address *";
    return count(audit, &by_address, room);
}

static bool begins_with(const char *text, const char *prefix)
{
    return text != NULL && strncmp(text, prefix, strlen(prefix)) == 0;
}

/* The room for an allowed event. A monitor describes names that other clients have chosen, so
 * descriptions must not use up its limit. A superuser must always be able to lock a client out. */
static enum room room_of(const struct sti_audit *event)
{
    if (begins_with(event->resource, "user") || begins_with(event->resource, "acl")) {
        return ROOM_RESERVE;
    }
    return begins_with(event->action, "describe") ? ROOM_MOST : ROOM_NORMAL;
}

int kernel_audit_add(struct kernel_audit *audit, const struct sti_audit *event)
{
    /* Each step records less detail than the one before, and so needs fewer entries. */
    enum kind kind = kind_of(event);
    if (count(audit, event, kind == ALLOWED ? ROOM_HALF : ROOM_NORMAL)) {
        return STI_OK;
    }
    if (kind == ALLOWED && count_apart(audit, event, room_of(event))) {
        return STI_OK;
    }

    /* A description is served without its name in the log, unless the log cannot be written. */
    bool refused = kind == ALLOWED && (room_of(event) != ROOM_MOST || audit->error != 0);
    struct sti_audit rest = *event;
    rest.allowed = event->allowed && !refused;
    if (kind == ALLOWED && !refused) {
        rest.peer = "*"; /* addresses must not multiply it */
    }
    rest.name = "*";
    rest.reason = "too many different events to list";

    if (!count(audit, &rest, ROOM_DOUBLE)) {
        /* Without the texts that a client chooses, there are too few keys to need a limit. */
        rest.principal = kind == UNAUTHENTICATED ? NULL : "*";
        rest.peer = "*";
        (void)count(audit, &rest, ROOM_UNLIMITED);
    }

    if (refused) {
        audit->refused++;
        return STI_E_THROTTLED;
    }
    return STI_OK;
}

/* ---- lines --------------------------------------------------------------------------------- */

/* @locks mu of its shard held */
static void entry_free(struct kernel_audit *audit, struct entry *entry)
{
    struct entry **at = &audit->buckets[entry->hash % (BUCKETS * SHARDS)];
    while (*at != entry) {
        at = &(*at)->chain;
    }

    *at = entry->chain;
    audit->usage[entry->kind].all--;
    audit->usage[entry->kind].clients[entry->client]--;
    audit->usage[entry->kind].client_bytes[entry->client] -= entry->line_len;
    free(entry);
}

/* Collect the entries that are due, or all, and remove idle ones. @return the number of lines */
static size_t shard_take(struct kernel_audit *audit, struct shard *shard, enum flush_mode mode,
                         struct line *lines, size_t max)
{
    uint64_t now_us = kernel_clock_us(STI_CLOCK_MONOTONIC);
    size_t taken = 0;

    pthread_mutex_lock(&shard->mu);
    for (struct entry **at = &shard->entries; *at != NULL && taken < max;) {
        struct entry *entry = *at;
        if (entry->seen != entry->count) {
            entry->seen_us = now_us;
        }
        entry->seen = entry->count;

        /* When repeated denials pause, their count is written early. This happens only once for an
         * entry, so that a client cannot force a line with each pause. */
        bool stopped =
            entry->kind >= DENIED && !entry->stopped && now_us - entry->seen_us >= TICK_US;

        bool due = mode == FLUSH_FINAL || entry->written_us == 0 ||
                   now_us - entry->written_us >= (uint64_t)audit->conf.repeat_ms * 1000u;
        if (entry->count > 0 && (due || stopped || entry->kind == DONE)) {
            entry->stopped |= stopped;
            lines[taken++] = (struct line){entry, entry->count, entry->first_us, entry->last_us};
            entry->count = entry->seen = 0;
            entry->written_us = now_us;
        } else if (due) {
            /* It has had no event since its last line. */
            *at = entry->next;
            entry_free(audit, entry);
            continue;
        }
        at = &entry->next;
    }
    pthread_mutex_unlock(&shard->mu);
    return taken;
}

static void line_print(FILE *out, const struct line *line)
{
    static const char *const names[FIELDS] = {"principal", "action", "resource", "address",
                                              "listener",  "name",   "reason"};
    const char *text = line->entry->text;
    char when[64];

    kernel_log_time(line->first_us, when, sizeof when);
    fprintf(out, "{\"time\":\"%s\",\"result\":\"%s\"", when, kinds[line->entry->kind].result);

    for (int i = 0; i < FIELDS; i++, text += strlen(text) + 1) {
        if (text[0] == '\0') {
            continue;
        }

        /* Control characters become '?': an escape takes six bytes, and line_len_of counts one. */
        char shown[FIELD_MAX + 1];
        size_t len = 0;
        for (; text[len] != '\0'; len++) {
            shown[len] = (uint8_t)text[len] < ' ' ? '?' : text[len];
        }
        shown[len] = '\0';

        fprintf(out, ",\"%s\":", names[i]);
        kernel_log_quote(out, shown);
    }

    if (line->count > 1) {
        kernel_log_time(line->last_us, when, sizeof when);
        fprintf(out, ",\"last_time\":\"%s\"", when);
    }
    fprintf(out, ",\"count\":%llu}\n", (unsigned long long)line->count);
}

static int by_time(const void *a, const void *b)
{
    const struct line *one = a;
    const struct line *other = b;
    return (one->first_us > other->first_us) - (one->first_us < other->first_us);
}

static size_t entry_count(const struct kernel_audit *audit)
{
    int64_t sum = 0;
    for (int i = 0; i < KINDS; i++) {
        sum += audit->usage[i].all;
    }
    return (size_t)sum;
}

/* After a crash or a full disk, the file can end in the middle of a line. */
static bool last_line_is_cut(const char *path)
{
    /* The path may be a pipe, which must not be opened for reading. */
    struct stat st;
    if (stat(path, &st) != 0 || !S_ISREG(st.st_mode)) {
        return false;
    }

    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return false;
    }

    char last;
    bool cut = false;
    if (st.st_size > 0 && pread(fd, &last, 1, st.st_size - 1) == 1) {
        cut = last != '\n';
    }
    (void)close(fd);
    return cut;
}

/* Format the due lines into `unwritten`, which must be empty. */
static void lines_make(struct kernel_audit *audit, enum flush_mode mode)
{
    size_t max = entry_count(audit);
    if (max == 0) {
        return;
    }

    /* Clients can make this large. Without memory, the counts stay for the next run. */
    struct line *lines = malloc(max * sizeof *lines);
    if (lines == NULL) {
        return;
    }
    FILE *out = open_memstream(&audit->unwritten, &audit->len);
    if (out == NULL) {
        free(lines);
        return;
    }

    size_t taken = 0;
    for (size_t i = 0; i < SHARDS; i++) {
        taken += shard_take(audit, &audit->shards[i], mode, lines + taken, max - taken);
    }
    qsort(lines, taken, sizeof *lines, by_time);

    /* Our first line must not continue a partial line of the previous process. */
    if (audit->lines == 0 && last_line_is_cut(audit->conf.path)) {
        fputc('\n', out);
    }

    /* No shard is locked here: texts never change, and only the writer frees entries. */
    for (size_t i = 0; i < taken; i++) {
        line_print(out, &lines[i]);
    }

    (void)fclose(out);
    audit->lines += taken;
    free(lines);
}

/* ---- the file ------------------------------------------------------------------------------ */

static int file_open(const struct kernel_audit *audit)
{
    /* Without O_NONBLOCK, a pipe that nobody reads would block this thread. */
    return open(audit->conf.path, O_WRONLY | O_APPEND | O_CREAT | O_NONBLOCK | O_CLOEXEC, 0600);
}

/* Rename a full file to PATH.old. Links and pipes are left to the operator. After a failure the
 * file keeps growing, which is better than to lose lines. */
static void file_rotate(struct kernel_audit *audit)
{
    const struct kernel_audit_conf *conf = &audit->conf;
    struct stat st;
    if (conf->file_bytes_max == 0 || lstat(conf->path, &st) != 0) {
        return;
    }
    if (!S_ISREG(st.st_mode) || st.st_size < conf->file_bytes_max) {
        return;
    }

    char *old;
    if (asprintf(&old, "%s.old", conf->path) < 0) {
        xalloc_fail();
    }
    if (rename(conf->path, old) == 0) {
        kernel_log_event(
            audit->log, STI_LOG_INFO, "audit_log_rotated",
            "the audit log has reached node.audit_log_bytes_max, and replaces this file",
            STI_F_STR("file", old));
    } else {
        kernel_log_event(audit->log, STI_LOG_WARN, "audit_log_failed",
                         "cannot rename the full audit log", STI_F_STR("file", conf->path),
                         STI_F_STR("error", strerror(errno)));
    }
    free(old);
}

/* Append `unwritten` to the file, and sync it. @return 0 or an errno value */
static int file_append(struct kernel_audit *audit)
{
    if (audit->sent == 0) { /* a line must not span two files */
        file_rotate(audit);
    }

    /* The file is opened each time, so that an operator can rotate it by renaming it. */
    int fd = file_open(audit);
    if (fd < 0) {
        return errno;
    }

    int error = 0;
    while (audit->sent < audit->len) {
        ssize_t n = write(fd, audit->unwritten + audit->sent, audit->len - audit->sent);
        if (n >= 0) {
            audit->sent += (size_t)n;
        } else if (errno != EINTR) {
            error = errno;
            break;
        }
    }

    if (error == 0 && fdatasync(fd) != 0 && errno != EINVAL) { /* a pipe has no sync */
        error = errno;
    }
    (void)close(fd);
    return error;
}

/* Write `unwritten` to the file. @return false if lines remain */
static bool lines_write(struct kernel_audit *audit, enum flush_mode mode)
{
    int error = 0;
    if (audit->len > 0) {
        error = file_append(audit);
    }

    /* An error is logged once, and not with each retry. */
    int previous = atomic_exchange(&audit->error, error);
    if (error != 0 && error != previous) {
        kernel_log_event(audit->log, STI_LOG_ERROR, "audit_log_failed",
                         "cannot write the audit log; its lines are kept and retried",
                         STI_F_STR("file", audit->conf.path), STI_F_STR("error", strerror(error)));
    }

    if (error != 0 && mode == FLUSH_DUE) {
        return false;
    }

    /* Lines that will never reach the file go to the node's log. */
    char *rest = audit->unwritten;
    while (error != 0 && rest != NULL && *rest != '\0') {
        const char *line = strsep(&rest, "\n");
        bool is_unsent = rest == NULL || rest > audit->unwritten + audit->sent;
        if (line[0] != '\0' && is_unsent) {
            kernel_log_event(audit->log, STI_LOG_ERROR | STI_LOG_EVERY, "audit_line", line);
        }
    }

    free(audit->unwritten);
    audit->unwritten = NULL;
    audit->len = audit->sent = 0;
    return true;
}

static void flush(struct kernel_audit *audit, enum flush_mode mode)
{
    /* New lines are made only after the old ones are written. While the file fails, events then
     * stay in the table, which has a limit. */
    pthread_mutex_lock(&audit->write_mu);
    if (lines_write(audit, mode)) {
        lines_make(audit, mode);
        (void)lines_write(audit, mode);
    }
    pthread_mutex_unlock(&audit->write_mu);
}

static void writer_run(struct sti_task *task)
{
    struct kernel_audit *audit = (struct kernel_audit *)(void *)task;

    pthread_mutex_lock(&audit->timer_mu);
    audit->wanted_us = 0;
    pthread_mutex_unlock(&audit->timer_mu);

    flush(audit, FLUSH_DUE);
    if (entry_count(audit) > 0) {
        schedule_writer(audit, kernel_clock_us(STI_CLOCK_MONOTONIC) + TICK_US);
    }

    /* While this task runs, schedule_writer only records the time, and cannot arm the timer. */
    pthread_mutex_lock(&audit->timer_mu);
    audit->running = audit->wanted_us != 0;
    if (audit->running) {
        kernel_timer_arm(audit->executor, &audit->timer, audit->wanted_us);
    }
    pthread_mutex_unlock(&audit->timer_mu);
}

/* ---- lifecycle ----------------------------------------------------------------------------- */

struct kernel_audit *kernel_audit_new(const struct kernel_audit_conf *conf,
                                      struct kernel_executor *executor, struct kernel_log *log)
{
    struct kernel_audit *audit = xcalloc(1, sizeof *audit);
    audit->timer.task.run = writer_run;
    audit->conf = *conf;
    audit->executor = executor;
    audit->log = log;
    kernel_host_random(NULL, &audit->seed, sizeof audit->seed);
    pthread_mutex_init(&audit->timer_mu, NULL);
    pthread_mutex_init(&audit->write_mu, NULL);

    for (size_t i = 0; i < SHARDS; i++) {
        pthread_mutex_init(&audit->shards[i].mu, NULL);
    }

    return audit;
}

int kernel_audit_check(const struct kernel_audit *audit, struct sti_err *err)
{
    /* A full disk is no mistake in the configuration, and must not prevent a start. */
    int fd = file_open(audit);
    if (fd >= 0) {
        (void)close(fd);
    } else if (errno != ENOSPC && errno != EDQUOT) {
        return sti_err_set(err, STI_E_CONFIG, "node.audit_log: cannot open %s: %s",
                           audit->conf.path, strerror(errno));
    }
    return STI_OK;
}

void kernel_audit_stats(struct kernel_audit *audit, struct kernel_audit_stats *out)
{
    *out = (struct kernel_audit_stats){.lines = audit->lines,
                                       .entries = entry_count(audit),
                                       .refused = audit->refused,
                                       .error = audit->error};
}

void kernel_audit_flush(struct kernel_audit *audit)
{
    flush(audit, FLUSH_FINAL);
}

void kernel_audit_free(struct kernel_audit *audit)
{
    if (audit == NULL) {
        return;
    }

    flush(audit, FLUSH_FINAL);
    for (size_t i = 0; i < SHARDS; i++) {
        for (struct entry *next, *entry = audit->shards[i].entries; entry != NULL; entry = next) {
            next = entry->next;
            free(entry);
        }
        pthread_mutex_destroy(&audit->shards[i].mu);
    }

    pthread_mutex_destroy(&audit->write_mu);
    pthread_mutex_destroy(&audit->timer_mu);
    free(audit);
}
