/* log.c -- formats, rate-limits and writes log lines without blocking on the reader. */
#include "kernel/services/log.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <math.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include <jansson.h>

#include "kernel/services/executor.h"
#include "lib/base/assert.h"
#include "lib/base/escape.h"
#include "lib/base/hash.h"
#include "lib/base/secret.h"
#include "lib/base/timespec.h"
#include "lib/base/xalloc.h"
#include "lib/limits/client_key.h"
#include "streamit/auth.h"
#include "streamit/minmax.h"
#include "streamit/text.h"

enum {
    SLOTS = 512, /* events, and events of a client, whose repeats are tracked at a time */
    PROBES = 8,  /* slots that a key can use */
    SECOND_US = 1000000,
    MINUTE_US = 60000000,
    WAIT_MS = 50,          /* longest wait for space in the pipe */
    END_MS = 1000,         /* longest wait for the relay thread at the end */
    TEXT_BYTES_MAX = 1024, /* of one string                                 */
    KEY_BYTES_MAX = 384,   /* of one field's name                           */
    CHUNK_BYTES = 4096     /* what a pipe takes in one piece: PIPE_BUF      */
};

/* 15 digits: what a double holds of a decimal number. */
#define DUMP_FLAGS (JSON_COMPACT | JSON_REAL_PRECISION(15))

/* Counts the lines since `start_us`. */
struct window {
    uint64_t start_us;
    uint32_t count;
};

struct slot {
    uint64_t key, used_us;
    struct window second, minute;
    uint64_t suppressed;
};

struct kernel_log {
    pthread_mutex_t mu;
    int format;
    _Atomic int level;
    _Atomic int least;              /* the lowest of all levels; read without the lock */
    _Atomic size_t component_count; /* changed under mu */
    struct kernel_log_component components[KERNEL_LOG_COMPONENTS_MAX]; /* @locks mu */
    uint64_t (*clock_us)(int clock_id);
    struct slot events[SLOTS], clients[SLOTS]; /* @locks mu */
    struct kernel_log_stats stats;
    char *recent[KERNEL_LOG_RECENT]; /* line n is at (n - 1) % KERNEL_LOG_RECENT. @locks mu */
    uint64_t recent_count;           /* the number of the newest. @locks mu */

    bool stuck; /* the last line timed out, so the next does not wait */
    bool torn;  /* only a part of the last line was written */

    /* The output. */
    int fd; /* a write to it never blocks */
    bool is_socket, is_own;
    /* The pipe of the relay thread, if there is one; see sink_open. */
    int relay_from, relay_to; /* -1: there is none */
    pthread_t relay;
    pthread_cond_t relayed;
    uint64_t relay_given, relay_done; /* bytes. @locks mu */
};

/* ---- where the lines go -------------------------------------------------------------------- */

/* The relay thread copies from the pipe to the real output, and may block. */
static void *relay_run(void *arg)
{
    struct kernel_log *log = arg;
    char buf[CHUNK_BYTES];
    ssize_t len;

    while ((len = read(log->relay_from, buf, sizeof buf)) > 0) {
        ssize_t done = 0;
        while (done < len) {
            ssize_t n = write(log->relay_to, buf + done, (size_t)(len - done));
            if (n >= 0) {
                done += n;
            } else if (errno == EAGAIN) {
                /* Another process has set O_NONBLOCK. */
                struct pollfd room = {.fd = log->relay_to, .events = POLLOUT};
                (void)poll(&room, 1, -1);
            } else if (errno != EINTR) {
                break;
            }
        }

        /* Bytes that could not be written count too, so that nobody keeps waiting for them. */
        pthread_mutex_lock(&log->mu);
        log->relay_done += (uint64_t)len;
        pthread_cond_broadcast(&log->relayed);
        pthread_mutex_unlock(&log->mu);
    }

    return NULL;
}

static void relay_start(struct kernel_log *log, int fd)
{
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) != 0) {
        return;
    }

    log->relay_from = ends[0];
    log->relay_to = fd;

    /* The thread inherits this mask. It must not take the signals of the process. */
    sigset_t all;
    sigset_t before;
    (void)sigfillset(&all);
    (void)pthread_sigmask(SIG_BLOCK, &all, &before);

    int rc = fcntl(ends[1], F_SETFL, O_NONBLOCK);
    if (rc == 0) {
        rc = pthread_create(&log->relay, NULL, relay_run, log);
    }

    if (rc == 0) {
        log->fd = ends[1];
        log->is_own = true;
    } else {
        log->relay_from = -1;
        (void)close(ends[0]);
        (void)close(ends[1]);
    }

    (void)pthread_sigmask(SIG_SETMASK, &before, NULL);
}

/* Find a way to write to the file behind `fd` without ever waiting for a reader. O_NONBLOCK cannot
 * be set on `fd` itself, since other processes share its flags: a shell, or a container's runtime.
 * Opening the file once more gives flags of our own. Where that is refused, as for a pipe that
 * another user has made, a thread does the waiting. Files on a disk have no reader. */
static void sink_open(struct kernel_log *log, int fd)
{
    struct stat st = {0};
    char path[32];

    log->fd = fd;
    log->relay_from = -1;

    /* A socket needs no descriptor of our own: send takes MSG_DONTWAIT. */
    if (fstat(fd, &st) != 0 || S_ISREG(st.st_mode) || S_ISSOCK(st.st_mode)) {
        log->is_socket = S_ISSOCK(st.st_mode);
        return;
    }

    (void)snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    int own = open(path, O_WRONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
    if (own >= 0) {
        log->fd = own;
        log->is_own = true;
    } else {
        relay_start(log, fd);
    }
}

/* Close the output. @return false if the relay thread is still blocked on a reader */
static bool sink_close(struct kernel_log *log)
{
    const struct timespec until = timespec_in_ms(CLOCK_REALTIME, END_MS);
    if (log->is_own) {
        (void)close(log->fd); /* ends the relay */
    }
    if (log->relay_from < 0) {
        return true;
    }
    if (pthread_timedjoin_np(log->relay, NULL, &until) != 0) {
        return false;
    }

    (void)close(log->relay_from);
    return true;
}

struct kernel_log *kernel_log_new(int fd, int format, int level)
{
    struct kernel_log *log = xcalloc(1, sizeof *log);
    pthread_cond_init(&log->relayed, NULL);
    pthread_mutex_init(&log->mu, NULL);
    log->format = format;
    log->clock_us = kernel_clock_us;
    atomic_init(&log->level, level);
    atomic_init(&log->least, level);
    sink_open(log, fd);
    return log;
}

void kernel_log_free(struct kernel_log *log)
{
    if (log == NULL) {
        return;
    }

    /* A relay thread that is still blocked uses the log until the process ends. */
    if (!sink_close(log)) {
        return;
    }

    for (size_t i = 0; i < KERNEL_LOG_RECENT; i++) {
        free(log->recent[i]);
    }
    pthread_cond_destroy(&log->relayed);
    pthread_mutex_destroy(&log->mu);
    free(log);
}

void kernel_log_level_set(struct kernel_log *log, int level)
{
    kernel_log_levels_set(log, level, NULL, 0);
}

void kernel_log_levels_set(struct kernel_log *log, int level,
                           const struct kernel_log_component *components, size_t count)
{
    int least = level;

    pthread_mutex_lock(&log->mu);
    count = MIN(count, KERNEL_LOG_COMPONENTS_MAX);
    for (size_t i = 0; i < count; i++) {
        log->components[i] = components[i];
        least = MIN(least, components[i].level);
    }

    atomic_store_explicit(&log->component_count, count, memory_order_relaxed);
    atomic_store_explicit(&log->level, level, memory_order_relaxed);
    atomic_store_explicit(&log->least, least, memory_order_relaxed);
    pthread_mutex_unlock(&log->mu);
}

bool kernel_log_enabled(struct kernel_log *log, const char *component, int level)
{
    level &= ~STI_LOG_EVERY;

    /* Disabled debug lines are on hot paths, and end here without the lock. */
    if (level < atomic_load_explicit(&log->least, memory_order_relaxed)) {
        return false;
    }

    int from = atomic_load_explicit(&log->level, memory_order_relaxed);
    if (atomic_load_explicit(&log->component_count, memory_order_relaxed) > 0) {
        pthread_mutex_lock(&log->mu);
        size_t count = atomic_load_explicit(&log->component_count, memory_order_relaxed);
        for (size_t i = 0; i < count; i++) {
            if (strcmp(log->components[i].name, component) == 0) {
                from = log->components[i].level;
            }
        }
        pthread_mutex_unlock(&log->mu);
    }

    return level >= from;
}

void kernel_log_clock_set(struct kernel_log *log, uint64_t (*clock_us)(int clock_id))
{
    log->clock_us = clock_us;
}

/* ---- text ---------------------------------------------------------------------------------- */

/* Copy a text as valid UTF-8, and truncate it. `out` has 3 * TEXT_BYTES_MAX + 8 bytes. */
static size_t clean(const char *text, char *out)
{
    size_t left = strnlen(text, TEXT_BYTES_MAX + 1);
    size_t used = 0;
    const unsigned char *p = (const unsigned char *)text;
    bool cut = left > TEXT_BYTES_MAX;

    left = MIN(left, TEXT_BYTES_MAX);
    while (left > 0) {
        uint32_t point;
        size_t len = sti_utf8_decode(p, left, &point);
        if (len > 0) {
            memcpy(out + used, p, len);
            used += len;
            p += len;
            left -= len;
            continue;
        }

        bool starts_sequence = (p[0] & 0xc0) == 0xc0;
        if (cut && left < 4 && starts_sequence) {
            break; /* the truncation has split this sequence */
        }

        /* JSON must be valid UTF-8, so the byte becomes the replacement character U+FFFD. */
        memcpy(out + used, "\xef\xbf\xbd", 3);
        used += 3;
        p++;
        left--;
    }

    if (cut) {
        memcpy(out + used, "...", 3);
        used += 3;
    }

    out[used] = '\0';
    return used;
}

static json_t *text_value(const char *text)
{
    char buf[3 * TEXT_BYTES_MAX + 8];
    if (text == NULL) {
        return json_null();
    }

    size_t len = clean(text, buf);
    return json_stringn_nocheck(buf, len);
}

/* A JSON string of `text`, with secret option values masked. */
static json_t *masked_value(const char *text)
{
    char masked[TEXT_BYTES_MAX + 2]; /* one byte more, so that a cut shows */
    if (text == NULL) {
        return json_null();
    }

    secret_mask(text, masked, sizeof masked);
    return text_value(masked);
}

static json_t *field_value(const struct sti_field *field)
{
    switch (field->type) {
    case STI_FIELD_STR:
        return masked_value(field->value.str);
    case STI_FIELD_INT:
        return json_integer(field->value.i);
    case STI_FIELD_UINT:
        /* The integers of jansson are signed. */
        if (field->value.u > INT64_MAX) {
            return json_real((double)field->value.u);
        }
        return json_integer((json_int_t)field->value.u);
    case STI_FIELD_DOUBLE:
        /* JSON has no NaN and no infinity. */
        if (!isfinite(field->value.d)) {
            return json_null();
        }
        return json_real(field->value.d);
    case STI_FIELD_BOOL:
        return json_boolean(field->value.u != 0);
    default:
        return json_null();
    }
}

static const char *level_name(int level)
{
    static const char *const names[] = {"debug", "info", "warn", "error"};

    /* A plugin may pass any number. */
    if (level < STI_LOG_DEBUG) {
        return names[STI_LOG_DEBUG];
    }
    return names[MIN(level, STI_LOG_ERROR)];
}

void kernel_log_quote(FILE *out, const char *text)
{
    json_t *value = text_value(text);
    char *quoted = json_dumps(value, JSON_ENCODE_ANY);
    escape_print(out, quoted == NULL ? "null" : quoted);
    free(quoted);
    json_decref(value);
}

void kernel_log_time(uint64_t us, char *out, size_t size)
{
    time_t seconds = (time_t)(us / 1000000u);
    struct tm tm;

    if (gmtime_r(&seconds, &tm) == NULL) {
        memset(&tm, 0, sizeof tm);
    }

    (void)snprintf(out, size, "%04d-%02d-%02dT%02d:%02d:%02d.%06uZ", tm.tm_year + 1900,
                   tm.tm_mon + 1, tm.tm_mday, tm.tm_hour, tm.tm_min, tm.tm_sec,
                   (unsigned)(us % 1000000u));
}

/* Add a field. One that has the name of a standard field gets a "_" in front. */
static void set_field(json_t *line, const char *key, json_t *value)
{
    char own[KEY_BYTES_MAX + 1];
    (void)snprintf(own, sizeof own, "%s", key == NULL ? "" : key);

    char name[3 * KEY_BYTES_MAX + 9]; /* "_" before the cleaned name */
    name[0] = '_';
    (void)clean(own, name + 1);

    bool taken = json_object_get(line, name + 1) != NULL;
    (void)json_object_set_new_nocheck(line, taken ? name : name + 1, value);
}

static json_t *build(struct kernel_log *log, int level, const char *component, const char *event,
                     const char *msg, const struct sti_field *const *fields, uint64_t suppressed)
{
    char when[64];
    kernel_log_time(log->clock_us(STI_CLOCK_REALTIME), when, sizeof when);

    json_t *line = json_object();
    (void)json_object_set_new_nocheck(line, "time", json_string_nocheck(when));
    (void)json_object_set_new_nocheck(line, "level", json_string_nocheck(level_name(level)));
    (void)json_object_set_new_nocheck(line, "component", text_value(component));
    (void)json_object_set_new_nocheck(line, "event", text_value(event));
    (void)json_object_set_new_nocheck(line, "message", masked_value(msg));

    for (size_t i = 0; fields != NULL && fields[i] != NULL; i++) {
        set_field(line, fields[i]->key, field_value(fields[i]));
    }

    if (suppressed > 0) {
        set_field(line, "suppressed", json_integer((json_int_t)suppressed));
    }
    return line;
}

/* `03:38:16.123456Z info  storage_mmap segment_rolled: a new segment begins  topic="t" offset=5` */
static char *render_text(json_t *line)
{
    static const char *const head[] = {"time", "level", "component", "event", "message"};
    enum { HEAD_FIELDS = countof(head) };
    const char *part[HEAD_FIELDS];

    for (size_t i = 0; i < HEAD_FIELDS; i++) {
        const char *text = json_string_value(json_object_get(line, head[i]));
        part[i] = text == NULL ? "" : text;
    }

    char *out = NULL;
    size_t size = 0;
    FILE *stream = open_memstream(&out, &size);
    if (stream == NULL) {
        return NULL;
    }

    const char *clock_part = strchr(part[0], 'T');
    fprintf(stream, "%.16s %-5s %s %s: %s", clock_part == NULL ? "" : clock_part + 1, part[1],
            part[2], part[3], part[4]);

    /* jansson keeps the order of insertion, so the fields printed above come first. */
    const char *key;
    json_t *value;
    size_t index = 0;
    json_object_foreach(line, key, value)
    {
        if (index++ < HEAD_FIELDS) {
            continue;
        }
        char *text = json_dumps(value, JSON_ENCODE_ANY | DUMP_FLAGS);
        fprintf(stream, "%s%s=%s", index == HEAD_FIELDS + 1 ? "  " : " ", key,
                text == NULL ? "" : text);
        free(text);
    }

    (void)fclose(stream);
    return out;
}

/* Format a line. All of it is escaped, because any part may come from a client. */
static char *render(json_t *line, int format)
{
    char *raw;
    if (format == KERNEL_LOG_TEXT) {
        raw = render_text(line);
    } else {
        raw = json_dumps(line, DUMP_FLAGS);
    }

    char *text = escape_copy(raw);
    free(raw);
    return text;
}

/* ---- rate limit and output ----------------------------------------------------------------- */

/* The text of a string field, or "". */
static const char *field_text(const struct sti_field *const *fields, const char *key)
{
    for (size_t i = 0; fields != NULL && fields[i] != NULL; i++) {
        const struct sti_field *field = fields[i];
        bool has_text = field->type == STI_FIELD_STR && field->value.str != NULL;
        if (has_text && field->key != NULL && strcmp(field->key, key) == 0) {
            return field->value.str;
        }
    }
    return "";
}

/* Find the slot of a key, or take over the one that was not used for the longest time. */
static struct slot *slot_find(struct slot *table, uint64_t key, uint64_t now_us)
{
    struct slot *slot = NULL;
    key |= 1u; /* 0 is a free slot */

    for (size_t i = 0; i < PROBES; i++) {
        struct slot *next = &table[((key >> 7) + i) % SLOTS];
        if (next->key == key) {
            slot = next;
            break;
        }
        if (slot == NULL || next->used_us < slot->used_us) {
            slot = next;
        }
    }

    if (slot->key != key) {
        *slot = (struct slot){.key = key, .second.start_us = now_us, .minute.start_us = now_us};
    }
    if (now_us - slot->second.start_us >= SECOND_US) {
        slot->second = (struct window){.start_us = now_us};
    }
    if (now_us - slot->minute.start_us >= MINUTE_US) {
        slot->minute = (struct window){.start_us = now_us};
    }

    slot->used_us = now_us;
    return slot;
}

/* Count a line that passes. @return the number of lines that were suppressed before it */
static uint64_t slot_pass(struct slot *slot)
{
    uint64_t suppressed = slot->suppressed;
    slot->second.count++;
    slot->minute.count++;
    slot->suppressed = 0;
    return suppressed;
}

/* True if a client has used up its lines of an event. */
static bool client_is_over(const struct slot *own, bool every)
{
    if (every) {
        return own->minute.count >= KERNEL_LOG_CHANGES_PER_MINUTE;
    }
    return own->second.count >= KERNEL_LOG_BURST ||
           own->minute.count >= KERNEL_LOG_CLIENT_PER_MINUTE;
}

/* True if the limits in log.h let this line pass. *suppressed is the number of lines dropped before
 * it. @locks log->mu held */
static bool rate_limit_allows(struct kernel_log *log, const char *component, const char *event,
                              bool every, const struct sti_field *const *fields,
                              uint64_t *suppressed)
{
    STI_ASSERT_LOCKED(&log->mu);
    const char *name = field_text(fields, "principal");
    const char *peer = field_text(fields, "peer");
    bool known = name[0] != '\0' && strcmp(name, STI_PRINCIPAL_ANONYMOUS) != 0;

    *suppressed = 0;
    if (every && !known) {
        return true; /* there may be no audit log that has the event */
    }

    uint64_t now_us = log->clock_us(STI_CLOCK_MONOTONIC);
    uint64_t key = hash64_text(hash64_step(hash64_text(HASH64_INIT, component), 0xff), event);
    struct slot *own = NULL;
    struct slot *full = NULL;

    /* The client's limit comes first, so that its flood does not use up the lines of others. */
    if (known || peer[0] != '\0') {
        /* The port is left out, or each new connection would get new limits. */
        const char *client = known ? name : peer;
        const char *port = known ? NULL : strrchr(peer, ':');
        size_t len = port == NULL ? strlen(client) : (size_t)(port - client);

        /* The lines of clients are counted apart from the node's own lines of this event. */
        key = hash64_step(key, 0xfe);
        own = slot_find(log->clients, hash64_step(key, client_key(client, len)), now_us);

        if (client_is_over(own, every)) {
            full = own;
        }
    }

    struct slot *all = slot_find(log->events, key, now_us);
    uint32_t most = own == NULL ? KERNEL_LOG_BURST : KERNEL_LOG_CLIENTS_BURST;
    if (full == NULL && !every && all->second.count >= most) {
        full = all;
    }

    if (full != NULL) {
        full->suppressed++;
        log->stats.suppressed++;
        return false;
    }

    *suppressed = slot_pass(all);
    if (own != NULL) {
        *suppressed += slot_pass(own);
    }
    return true;
}

/* The remaining part of WAIT_MS; 0 if the previous line timed out. */
static int wait_ms(const struct kernel_log *log, uint64_t since_us)
{
    uint64_t ms = (kernel_clock_us(STI_CLOCK_MONOTONIC) - since_us) / 1000u;
    if (log->stuck || ms >= WAIT_MS) {
        return 0;
    }
    return WAIT_MS - (int)ms;
}

/* Write a whole line.
 * @return false if the output stays full or has no reader
 * @locks log->mu held */
static bool write_all(struct kernel_log *log, const char *text, size_t len)
{
    STI_ASSERT_LOCKED(&log->mu);
    uint64_t since_us = kernel_clock_us(STI_CLOCK_MONOTONIC);

    size_t done = 0;
    while (done < len) {
        size_t part = MIN(len - done, CHUNK_BYTES);
        ssize_t n;
        if (log->is_socket) {
            n = send(log->fd, text + done, part, MSG_DONTWAIT | MSG_NOSIGNAL);
        } else {
            n = write(log->fd, text + done, part);
        }
        if (n >= 0) {
            done += (size_t)n;
            continue;
        }
        if (errno == EINTR) {
            continue;
        }

        /* Wait only briefly for a slow reader: every thread that logs waits with us. */
        struct pollfd room = {.fd = log->fd, .events = POLLOUT};
        int left = errno == EAGAIN ? wait_ms(log, since_us) : 0;
        if (left == 0 || poll(&room, 1, left) == 0) {
            if (done > 0) {
                log->torn = true;
            }
            return false;
        }
    }

    return true;
}

/* Wait until the relay has written a line, unless the previous line timed out.
 * @locks log->mu held; released while waiting */
static bool relay_wait(struct kernel_log *log, size_t len)
{
    STI_ASSERT_LOCKED(&log->mu);
    const struct timespec until = timespec_in_ms(CLOCK_MONOTONIC, WAIT_MS);
    log->relay_given += len;
    uint64_t end = log->relay_given;

    int rc = 0;
    while (log->relay_done < end && !log->stuck && rc == 0) {
        rc = pthread_cond_clockwait(&log->relayed, &log->mu, CLOCK_MONOTONIC, &until);
    }
    return log->relay_done >= end;
}

/* @locks log->mu held */
static void emit(struct kernel_log *log, char *text)
{
    STI_ASSERT_LOCKED(&log->mu);
    if (text == NULL) {
        log->stuck = true;
        log->stats.dropped++;
        return;
    }

    /* One buffer: a pipe keeps a write of up to CHUNK_BYTES apart from other writers. */
    size_t len = strlen(text);
    char *line = xmalloc(len + 2);
    line[0] = '\n';
    memcpy(line + 1, text, len);
    line[len + 1] = '\n';

    /* The first newline is needed only to end a partly written line. */
    size_t skip = log->torn ? 0 : 1;
    bool written = write_all(log, line + skip, len + 2 - skip);
    if (written) {
        log->torn = false;
    }

    /* With a relay, the line has so far reached only our own pipe. */
    bool delivered = written;
    if (written && log->relay_from >= 0) {
        delivered = relay_wait(log, len + 2 - skip);
    }
    free(line);

    log->stuck = !delivered;
    if (written) {
        log->stats.written++;
    } else {
        log->stats.dropped++;
    }
}

/* Add a line to the recent lines; `text` is the line in the format of the log, or NULL. They are
 * kept as text, because threads cannot safely share the reference count of a JSON value. */
static void keep(struct kernel_log *log, json_t *line, const char *text)
{
    /* Visitors always get JSON, whatever the format of the output. */
    char *kept = NULL;
    if (log->format != KERNEL_LOG_JSON) {
        kept = render(line, KERNEL_LOG_JSON);
    } else if (text != NULL) {
        kept = xstrdup(text);
    }
    if (kept == NULL) {
        return;
    }

    pthread_mutex_lock(&log->mu);
    char **place = &log->recent[log->recent_count++ % KERNEL_LOG_RECENT];
    char *old = *place;
    *place = kept;
    pthread_mutex_unlock(&log->mu);

    free(old);
}

void kernel_log_visit(struct kernel_log *log, uint64_t after,
                      void (*visit)(void *arg, uint64_t number, const char *line), void *arg)
{
    char *lines[KERNEL_LOG_RECENT];
    size_t count = 0;

    /* Work on copies: a visitor that logs needs the lock. */
    pthread_mutex_lock(&log->mu);
    uint64_t end = log->recent_count;
    uint64_t oldest = end > KERNEL_LOG_RECENT ? end - KERNEL_LOG_RECENT : 0;
    for (uint64_t n = MAX(after, oldest); n < end; n++) {
        lines[count++] = xstrdup(log->recent[n % KERNEL_LOG_RECENT]);
    }
    pthread_mutex_unlock(&log->mu);

    for (size_t i = 0; i < count; i++) {
        visit(arg, end - count + i + 1, lines[i]);
        free(lines[i]);
    }
}

void kernel_log_write_object(struct kernel_log *log, int level, const char *component,
                             const char *event, const char *msg,
                             const struct sti_field *const *fields, const char *key,
                             const struct kernel_log_pair *pairs, size_t pair_count)
{
    bool every = (level & STI_LOG_EVERY) != 0;
    level &= ~STI_LOG_EVERY;

    const char *who = component == NULL ? "" : component;
    const char *what = event == NULL ? "" : event;
    if (!kernel_log_enabled(log, who, level)) {
        return;
    }

    /* The limit comes before the formatting, so that a flood of suppressed lines costs little. */
    uint64_t suppressed = 0;
    pthread_mutex_lock(&log->mu);
    bool pass = rate_limit_allows(log, who, what, every, fields, &suppressed);
    pthread_mutex_unlock(&log->mu);

    if (!pass) {
        return;
    }

    json_t *line = build(log, level, who, what, msg, fields, suppressed);
    if (key != NULL) {
        json_t *object = json_object();
        for (size_t i = 0; i < pair_count; i++) {
            set_field(object, pairs[i].key, text_value(pairs[i].value));
        }
        set_field(line, key, object);
    }

    char *text = render(line, log->format);
    if (level >= STI_LOG_INFO && line != NULL) {
        keep(log, line, text);
    }

    json_decref(line);

    pthread_mutex_lock(&log->mu);
    emit(log, text);
    pthread_mutex_unlock(&log->mu);
    free(text);
}

void kernel_log_write(struct kernel_log *log, int level, const char *component, const char *event,
                      const char *msg, const struct sti_field *const *fields)
{
    kernel_log_write_object(log, level, component, event, msg, fields, NULL, NULL, 0);
}

void kernel_log_stats(struct kernel_log *log, struct kernel_log_stats *out)
{
    pthread_mutex_lock(&log->mu);
    *out = log->stats;
    pthread_mutex_unlock(&log->mu);
}

/* ---- the last line: all of this is async-signal-safe ---------------------------------------- */

struct fatal_line {
    char text[CHUNK_BYTES];
    size_t len;
};

static void fatal_add(struct fatal_line *line, const char *text)
{
    while (*text != '\0' && line->len < sizeof line->text) {
        line->text[line->len++] = *text++;
    }
}

/* Add a field. A byte that JSON might not take as it is becomes '?'. */
static void fatal_add_field(struct fatal_line *line, bool json, const char *key, const char *value)
{
    enum { RESERVE = 256 }; /* for the keys and quotes after a value that is cut */

    fatal_add(line, json ? ",\"" : " ");
    fatal_add(line, key);
    fatal_add(line, json ? "\":\"" : "=\"");
    for (; *value != '\0' && line->len < sizeof line->text - RESERVE; value++) {
        bool is_plain = *value >= ' ' && *value <= '~' && *value != '"' && *value != '\\';
        line->text[line->len++] = *(is_plain ? value : "?");
    }
    fatal_add(line, "\"");
}

static void fatal_add_number(struct fatal_line *line, uint64_t value, size_t digits,
                             const char *after)
{
    for (size_t i = digits; i > 0; i--, value /= 10) {
        line->text[line->len + i - 1] = (char)('0' + value % 10);
    }
    line->len += digits;
    fatal_add(line, after);
}

/* The days of a month, where 0 is January 1970. */
static uint64_t days_of_month(uint64_t month)
{
    static const uint8_t days[] = {31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
    uint64_t year = 1970 + month / 12;
    bool is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    return is_leap && month % 12 == 1 ? 29 : days[month % 12];
}

/* gmtime_r takes a lock. */
static void fatal_add_time(struct fatal_line *line, uint64_t us, bool with_date)
{
    uint64_t seconds = us / SECOND_US, day = seconds / 86400, month = 0;
    while (day >= days_of_month(month)) {
        day -= days_of_month(month++);
    }

    if (with_date) {
        fatal_add_number(line, 1970 + month / 12, 4, "-");
        fatal_add_number(line, month % 12 + 1, 2, "-");
        fatal_add_number(line, day + 1, 2, "T");
    }
    fatal_add_number(line, seconds / 3600 % 24, 2, ":");
    fatal_add_number(line, seconds / 60 % 60, 2, ":");
    fatal_add_number(line, seconds % 60, 2, ".");
    fatal_add_number(line, us % SECOND_US, 6, "");
}

void kernel_log_fatal(const struct kernel_log *log, const char *event, const char *msg,
                      const struct kernel_log_pair *fields, size_t count)
{
    bool json = log->format == KERNEL_LOG_JSON;
    struct fatal_line line = {.len = 0};

    fatal_add(&line, json ? "{\"time\":\"" : "");
    fatal_add_time(&line, log->clock_us(STI_CLOCK_REALTIME), json);
    if (json) {
        fatal_add(&line, "Z\",\"level\":\"error\",\"component\":\"kernel\"");
        fatal_add_field(&line, json, "event", event);
        fatal_add_field(&line, json, "message", msg);
    } else {
        fatal_add(&line, "Z error kernel ");
        fatal_add(&line, event);
        fatal_add(&line, ": ");
        fatal_add(&line, msg);
        fatal_add(&line, " ");
    }

    for (size_t i = 0; i < count; i++) {
        fatal_add_field(&line, json, fields[i].key, fields[i].value);
    }
    fatal_add(&line, json ? "}\n" : "\n");

    /* The relay thread would end with the process, before it has copied the line. */
    struct pollfd room = {.fd = log->relay_from >= 0 ? log->relay_to : log->fd, .events = POLLOUT};
    for (size_t done = 0; done < line.len && poll(&room, 1, END_MS) > 0;) {
        ssize_t n = write(room.fd, line.text + done, line.len - done);
        if (n <= 0) {
            return;
        }
        done += (size_t)n;
    }
}
