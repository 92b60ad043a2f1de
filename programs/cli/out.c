/* out.c -- prints results, errors and summaries, as text or JSON. */
#include <poll.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

#include "cli.h"
#include "lib/base/assert.h"
#include "lib/base/escape.h"
#include "profile.h"
#include "streamit/base64.h"

enum { COLUMNS_DEFAULT = 80 };

void cli_line(FILE *out, const char *fmt, ...)
{
    char text[2048];
    va_list args;

    va_start(args, fmt);
    (void)vsnprintf(text, sizeof text, fmt, args);
    va_end(args);
    char shown[ESCAPE_GROWTH * sizeof text];
    (void)escape_text(shown, sizeof shown, text, strlen(text));
    fprintf(out, "%s\n", shown);
}

const char cli_default_server[] = "localhost:8080";
static bool server_is_default; /* no option, variable or profile has named one */

_Thread_local json_t *cli_capture;

int cli_error(int code, const struct sti_err *err)
{
    bool has_message = err != NULL && err->msg[0] != '\0';

    if (cli_capture != NULL) {
        json_object_set_new(cli_capture, "code", json_string(sti_status_name(code)));
        json_object_set_new(cli_capture, "error",
                            cli_json_name(has_message ? err->msg : sti_status_text(code)));
        return CLI_FAILED;
    }

    fflush(stdout);
    cli_line(stderr, "error: %s: %s", sti_status_name(code),
             has_message ? err->msg : sti_status_text(code));

    bool default_unavailable = server_is_default && code == STI_E_UNAVAILABLE;
    if (default_unavailable && has_message && strstr(err->msg, cli_default_server) != NULL) {
        cli_line(stderr,
                 "hint: %s is the default server. In a cluster, name several nodes, so that one "
                 "can be down: export STREAMIT_SERVER=HOST:PORT,HOST:PORT,HOST:PORT",
                 cli_default_server);
    }
    return CLI_FAILED;
}

int cli_skip_or_error(const struct cli *cli, const char *name, int code, const struct sti_err *err)
{
    bool missing = code == STI_E_NOT_FOUND || code == STI_E_UNKNOWN_TOPIC;
    bool excused =
        (cli->if_exists && missing) || (cli->if_not_exists && code == STI_E_ALREADY_EXISTS);
    if (!excused) {
        return cli_error(code, err);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:o,s:b}", "name", cli_json_name(name), "skipped", true));
    } else {
        cli_line(stdout, "skipped: %s", err->msg);
    }
    return CLI_OK;
}

static void on_waiting(void *arg, const char *why)
{
    const struct cli *cli = arg;
    cli_line(stderr, "warning: %s; trying for %.1f s in all", why, cli->timeout_ms / 1000.0);
}

static void on_forwarding(void *arg, const char *why)
{
    (void)arg;
    cli_line(stderr, "warning: %s", why);
}

_Atomic uint64_t cli_throttled_until_us;

/* Warn once, and only of a wait that a person notices. */
static void on_throttled(void *arg, const char *why, uint32_t wait_ms)
{
    static _Atomic uint64_t total_ms;
    const uint64_t noticed_ms = 1000;
    (void)arg;

    atomic_store(&cli_throttled_until_us, cli_now_us() + wait_ms * UINT64_C(1000));
    uint64_t before_ms = atomic_fetch_add(&total_ms, wait_ms);
    if (before_ms < noticed_ms && before_ms + wait_ms >= noticed_ms) {
        cli_line(stderr, "warning: slowed down: %s", why);
    }
}

int cli_client_new(const struct cli *cli, struct sti_client **out)
{
    struct sti_client_config config;
    struct sti_err err;

    STI_ASSERT(cli->profile_applied);
    sti_client_config_init(&config);
    config.servers = cli->server;
    config.client_id = cli->client_id;
    config.trace_id = cli->trace_id;
    config.timeout_ms = cli->timeout_ms;

    if (cli->refresh_ms > 0) {
        config.metadata_refresh_ms = cli->refresh_ms;
    }

    config.on_waiting = on_waiting;
    config.on_forwarding = on_forwarding;
    config.on_throttled = on_throttled;
    config.arg = (void *)(uintptr_t)cli;

    int rc = cli_credentials_apply(cli, &config, &err);
    if (rc == STI_OK) {
        rc = sti_client_new(out, &config, &err);
    }
    return rc == STI_OK ? CLI_OK : cli_error(rc, &err);
}

int cli_connect(struct cli *cli)
{
    if (cli->client != NULL) {
        return CLI_OK;
    }
    if (cli_profile_apply(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    server_is_default = cli->server == cli_default_server;
    return cli_client_new(cli, &cli->client);
}

bool cli_begin(struct cli *cli, int argc, char **argv, int *status)
{
    if (cli_next_option(cli, argc, argv, status) == CLI_MUST_EXIT) {
        return false;
    }
    *status = cli_connect(cli);
    return *status == CLI_OK;
}

bool cli_write_json(int fd, const json_t *document)
{
    FILE *file = fdopen(fd, "w");
    if (file == NULL) {
        (void)close(fd);
        return false;
    }

    /* Otherwise C1 controls in a name would reach the terminal that shows the file. */
    int dumped =
        json_dumpf(document, file, JSON_ENSURE_ASCII | JSON_INDENT(2) | JSON_REAL_PRECISION(9));
    (void)fputc('\n', file);
    (void)fflush(file);

    bool failed = dumped != 0 || ferror(file) != 0 || fsync(fd) != 0;
    return fclose(file) == 0 && !failed;
}

void cli_print_json(json_t *document)
{
    if (cli_capture != NULL) {
        json_object_update(cli_capture, document);
        json_decref(document);
        return;
    }

    char *text = json_dumps(document, JSON_COMPACT | JSON_PRESERVE_ORDER | JSON_REAL_PRECISION(9));
    if (text == NULL) {
        struct sti_err err;
        sti_err_set(&err, STI_E_INTERNAL, "the result cannot be written as JSON");
        (void)cli_error(err.code, &err);
    }

    escape_print(stdout, text);
    fputc('\n', stdout);
    free(text);
    json_decref(document);
}

void cli_uuid(const uint8_t id[16], char out[37])
{
    static const char digits[] = "0123456789abcdef";
    char *p = out;
    for (int i = 0; i < 16; i++) {
        if (i == 4 || i == 6 || i == 8 || i == 10) {
            *p++ = '-';
        }
        *p++ = digits[id[i] >> 4];
        *p++ = digits[id[i] & 15];
    }
    *p = '\0';
}

json_t *cli_json_text(const uint8_t *data, size_t len)
{
    return json_stringn((const char *)data, len);
}

json_t *cli_json_name(const char *name)
{
    json_t *text = json_string(name);
    char *escaped = text == NULL ? escape_copy(name) : NULL;
    if (escaped != NULL) {
        text = json_string(escaped);
    }

    free(escaped);
    return text;
}

json_t *cli_json_ints(const int32_t *values, uint32_t count)
{
    json_t *array = json_array();
    for (uint32_t i = 0; i < count; i++) {
        json_array_append_new(array, json_integer(values[i]));
    }
    return array;
}

char *cli_base64(const uint8_t *data, size_t len)
{
    char *out = malloc(STI_BASE64_LEN(len) + 1);
    if (out != NULL) {
        out[sti_base64_encode(out, data, len, true)] = '\0';
    }
    return out;
}

static double ms(const struct histogram *histogram, double q)
{
    return (double)histogram_quantile(histogram, q) / 1000.0;
}

void cli_print_summary(const struct cli *cli, const struct cli_summary *s)
{
    char text[CLI_SUMMARY_MAX];
    cli_summary_text(cli, s, text);
    fputs(text, cli->json ? stdout : stderr);
    fflush(stdout);
}

/* Format a size, such as "104.9 MB". */
static void size_text(uint64_t bytes, char out[24])
{
    static const char *const units[] = {"bytes", "kB", "MB", "GB", "TB", "PB", "EB"};
    double size = (double)bytes;
    int unit = 0;
    for (; size >= 1000; unit++) {
        size /= 1000;
    }
    snprintf(out, 24, "%.*f %s", unit == 0 ? 0 : 1, size, bytes == 1 ? "byte" : units[unit]);
}

/* Format "3 records sent (12 bytes)", with rates if the run took a second or more. */
static void sentence(const struct cli_summary *s, char out[CLI_SUMMARY_MAX])
{
    char size[24], failed[40] = "", rates[80] = "";

    size_text(s->bytes, size);
    if (s->errors > 0) {
        snprintf(failed, sizeof failed, ", %llu failed", (unsigned long long)s->errors);
    }
    if (s->seconds >= 1) {
        snprintf(rates, sizeof rates, " in %.1f s: %.0f records/s, %.1f MB/s", s->seconds,
                 (double)s->records / s->seconds, (double)s->bytes / s->seconds / 1e6);
    }

    /* After an interrupt, start a new line after the terminal's ^C. */
    snprintf(out, CLI_SUMMARY_MAX, "%s%llu record%s %s%s (%s%s)\n",
             cli_interrupted || s->interrupted ? "\n" : "", (unsigned long long)s->records,
             s->records == 1 ? "" : "s", s->verb, failed, size, rates);
}

void cli_summary_text(const struct cli *cli, const struct cli_summary *s, char out[CLI_SUMMARY_MAX])
{
    const struct histogram *h = s->latency_us;
    double seconds = s->seconds > 0 ? s->seconds : 0;
    double per_s = seconds > 0 ? 1.0 / seconds : 0;

    if (!cli->json && isatty(STDERR_FILENO)) {
        sentence(s, out);
        return;
    }

    /* Printed by hand: the order and the digits of the fields are part of the interface. */
    snprintf(out, CLI_SUMMARY_MAX,
             "{\"records\":%llu,\"bytes\":%llu,\"seconds\":%.6f,\"records_per_s\":%.0f,"
             "\"mb_per_s\":%.3f,\"errors\":%llu,\"latency_ms\":{\"p50\":%.3f,\"p95\":%.3f,"
             "\"p99\":%.3f,\"p999\":%.3f,\"max\":%.3f}}\n",
             (unsigned long long)s->records, (unsigned long long)s->bytes, seconds,
             (double)s->records * per_s, (double)s->bytes * per_s / 1e6,
             (unsigned long long)s->errors, ms(h, 0.5), ms(h, 0.95), ms(h, 0.99), ms(h, 0.999),
             (double)h->max / 1000.0);
}

int cli_terminal_width(void)
{
    struct winsize size;
    if (!isatty(STDOUT_FILENO)) {
        return 0;
    }

    return ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) == 0 && size.ws_col > 0 ? size.ws_col
                                                                           : COLUMNS_DEFAULT;
}

bool cli_reader_gone(void)
{
    struct pollfd out = {.fd = STDOUT_FILENO};
    return poll(&out, 1, 0) == 1 && (out.revents & POLLERR) != 0;
}

static uint64_t clock_us(clockid_t id)
{
    struct timespec ts;
    clock_gettime(id, &ts);
    return (uint64_t)ts.tv_sec * 1000000u + (uint64_t)ts.tv_nsec / 1000u;
}

uint64_t cli_now_us(void)
{
    return clock_us(CLOCK_MONOTONIC);
}

uint64_t cli_real_us(void)
{
    return clock_us(CLOCK_REALTIME);
}
