/* secret.c -- resolves `file:` and `env:` references, and masks their values in messages. */
#include "lib/base/secret.h"

#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include <apr_strings.h>

#include "lib/base/xalloc.h"
#include "streamit/text.h"

enum { PART_MIN = 24 }; /* shortest prefix by which a truncated value is recognised */

/* ---- masking ------------------------------------------------------------------------------- */

static pthread_mutex_t mu = PTHREAD_MUTEX_INITIALIZER;
static struct known_secret {
    char *value, *reference;
} known[SECRET_REMEMBERED]; /* the newest first; ends early with a value NULL. @locks mu */

static bool remember(const char *value, const char *reference)
{
    struct known_secret secret = {.value = strdup(value), .reference = strdup(reference)};
    if (secret.value == NULL || secret.reference == NULL) {
        secret_free(secret.value);
        free(secret.reference);
        return false;
    }

    /* Replace the same value, or else an empty slot, or else the oldest secret. */
    pthread_mutex_lock(&mu);
    size_t i = 0;
    while (i + 1 < SECRET_REMEMBERED && known[i].value != NULL &&
           strcmp(known[i].value, value) != 0) {
        i++;
    }

    struct known_secret old = known[i];
    memmove(known + 1, known, i * sizeof *known);
    known[0] = secret;
    pthread_mutex_unlock(&mu);

    secret_free(old.value);
    free(old.reference);
    return true;
}

static bool inside_word(const char *text, size_t pos)
{
    return pos > 0 && isalnum((unsigned char)text[pos - 1]) && isalnum((unsigned char)text[pos]);
}

/* The number of bytes at text[pos] that match the value, or a truncated beginning of it; else 0. */
static size_t match_len(const char *text, size_t pos, const char *value)
{
    size_t len = 0;
    while (value[len] != '\0' && text[pos + len] == value[len]) {
        len++;
    }

    bool cut = len >= PART_MIN && strchr("'\":", text[pos + len]) != NULL; /* also at the end */
    bool found = value[len] == '\0' || cut;
    return found && !inside_word(text, pos) && !inside_word(text, pos + len) ? len : 0;
}

void secret_mask(const char *text, char *out, size_t size)
{
    size_t used = 0;

    pthread_mutex_lock(&mu);
    for (size_t pos = 0; text[pos] != '\0' && used + 1 < size;) {
        const char *reference = NULL;
        size_t longest = 0;
        for (size_t i = 0; i < SECRET_REMEMBERED && known[i].value != NULL; i++) {
            size_t len = match_len(text, pos, known[i].value);
            if (len > longest) {
                longest = len;
                reference = known[i].reference;
            }
        }

        if (reference == NULL) {
            out[used++] = text[pos++];
        } else {
            (void)snprintf(out + used, size - used, "(%s)", reference);
            used += strlen(out + used);
            pos += longest;
        }
    }
    pthread_mutex_unlock(&mu);
    out[used] = '\0';
}

/* ---- reading ------------------------------------------------------------------------------- */

void secret_free(char *secret)
{
    if (secret != NULL) {
        explicit_bzero(secret, strlen(secret));
        free(secret);
    }
}

const char *secret_read(int fd, char **out)
{
    char *bytes = xmalloc(SECRET_BYTES_MAX + 1);
    size_t len = 0;
    ssize_t got = 1;

    *out = NULL;

    /* One byte beyond the limit shows that the file is too large. */
    while (got > 0 && len <= SECRET_BYTES_MAX) {
        got = read(fd, bytes + len, SECRET_BYTES_MAX + 1 - len);
        if (got > 0) {
            len += (size_t)got;
        }
    }

    const char *text = bytes;
    size_t text_len = len;
    const char *why = sti_text_trim(&text, &text_len);
    if (got < 0) {
        why = strerror(errno);
    } else if (len > SECRET_BYTES_MAX) {
        why = "the file is larger than 64 KiB";
    } else if (why == NULL && memchr(bytes, '\0', len) != NULL) {
        why = "the file contains a NUL byte";
    }
    if (why != NULL) {
        explicit_bzero(bytes, len);
        free(bytes);
        return why;
    }

    memmove(bytes, text, text_len);
    explicit_bzero(bytes + text_len, len + 1 - text_len);
    *out = bytes;
    return NULL;
}

/* Read a regular file. A pipe is refused: it could block the node, and could not be read again on
 * SIGHUP. */
static const char *file_read(const char *path, char **out)
{
    struct stat st;
    if (stat(path, &st) == 0 && !S_ISREG(st.st_mode)) {
        return "not a regular file";
    }

    int fd = open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
    if (fd < 0) {
        return strerror(errno);
    }

    const char *why = secret_read(fd, out);
    (void)close(fd);
    return why;
}

static apr_status_t wipe(void *text)
{
    explicit_bzero(text, strlen(text));
    return APR_SUCCESS;
}

static const char file[] = "file:", env[] = "env:";

bool secret_is_reference(const char *text)
{
    return strncmp(text, file, strlen(file)) == 0 || strncmp(text, env, strlen(env)) == 0;
}

int secret_resolve(apr_pool_t *pool, const struct sti_option *opt, const char *where,
                   const char *text, const char **out, struct sti_err *err)
{
    const char *value = text, *path = "", *why = "the environment variable is not set";
    char *content = NULL;

    if (strncmp(text, file, strlen(file)) == 0) {
        path = text + strlen(file);
        why = file_read(path, &content);
        value = content;
    } else if (strncmp(text, env, strlen(env)) == 0) {
        value = getenv(text + strlen(env));
    }

    *out = "";
    if (value == NULL) {
        return sti_err_set(err, STI_E_CONFIG, "%s: cannot read %.120s: %s", where, text, why);
    }

    bool safe = value == text || (opt->flags & STI_OPT_SECRET) != 0 || remember(value, text);

    /* streamit/option_file.h finds the path behind the value. */
    char *copy = apr_palloc(pool, strlen(value) + 1 + strlen(path) + 1);
    (void)stpcpy(stpcpy(copy, value) + 1, path);
    *out = copy;
    apr_pool_cleanup_register(pool, *out, wipe, apr_pool_cleanup_null);
    secret_free(content);
    return safe ? STI_OK : sti_err_set(err, STI_E_CONFIG, "%s: out of memory", where);
}
