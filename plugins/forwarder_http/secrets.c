/* secrets.c -- follows the files of the options `headers`, `credentials` and `secret`, which an agent
 * may renew at any time.
 *
 * New contents make a new target. A turn keeps the one that it has begun with, because other threads
 * read it. Invalid contents are reported, and the last valid ones stay in use.
 */
#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

#include "forwarder.h"
#include "streamit/option_file.h"
#include "streamit/text.h"

enum { FILE_BYTES_MAX = 64 << 10 };

static void text_free(char *text)
{
    if (text != NULL) {
        explicit_bzero(text, strlen(text));
        free(text);
    }
}

/* Read a file as the kernel has done at the start. @return NULL, or why that has failed */
static const char *file_read(const char *path, char **out)
{
    int fd = open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
    if (fd < 0) {
        return strerror(errno);
    }

    /* Unlike read, pread refuses a pipe. */
    char *bytes = sti_xmalloc(FILE_BYTES_MAX + 1);
    ssize_t got = pread(fd, bytes, FILE_BYTES_MAX + 1, 0);
    const char *text = bytes, *why = got < 0 ? strerror(errno) : NULL;
    size_t len = (size_t)MAX(got, 0);
    (void)close(fd);

    why = why != NULL ? why : sti_text_trim(&text, &len);
    if (why == NULL && (len == 0 || got > FILE_BYTES_MAX || memchr(text, '\0', len) != NULL)) {
        why = "it is empty, too large, or not a text";
    }
    *out = why == NULL ? sti_xcheck(strndup(text, len)) : NULL;
    explicit_bzero(bytes, (size_t)MAX(got, 0));
    free(bytes);
    return why;
}

/* Get the present value of an option. */
static int text_get(const char *value, char **out, struct sti_err *err)
{
    const char *path = sti_option_file(value);
    if (path == NULL) {
        *out = value == NULL ? NULL : sti_xstrdup(value);
        return STI_OK;
    }

    const char *why = file_read(path, out);
    return why == NULL ? STI_OK
                       : sti_err_set(err, STI_E_CONFIG, "cannot read %.150s: %s", path, why);
}

static bool is_same(const char *text, const char *other)
{
    return text == NULL || strcmp(text, other) == 0;
}

/* Make `next` the forwarder's secrets, if its texts are valid. */
static int secrets_use(struct hook_forwarder *fwd, struct hook_secrets *next, struct sti_err *err)
{
    struct hook_conf conf = *fwd->conf;

    conf.headers = next->headers;
    conf.credentials = next->credentials;
    conf.secret = next->secret;
    int rc = hook_target_init(&next->target, &conf, err);
    if (rc == STI_OK) {
        hook_secrets_unref(fwd->secrets);
        fwd->secrets = hook_secrets_ref(next);
    }
    return rc;
}

int hook_secrets_read(struct hook_forwarder *fwd, struct sti_err *err)
{
    const struct hook_secrets *last = fwd->secrets;
    struct hook_secrets *next = hook_secrets_ref(sti_xcalloc(1, sizeof *next));

    int rc = text_get(fwd->conf->headers, &next->headers, err);
    if (rc == STI_OK) {
        rc = text_get(fwd->conf->credentials, &next->credentials, err);
    }
    if (rc == STI_OK) {
        rc = text_get(fwd->conf->secret, &next->secret, err);
    }

    if (rc == STI_OK &&
        (last == NULL || !is_same(next->headers, last->headers) ||
         !is_same(next->credentials, last->credentials) || !is_same(next->secret, last->secret))) {
        rc = secrets_use(fwd, next, err);
    }
    hook_secrets_unref(next);
    return rc;
}

void hook_secrets_renew(struct hook_forwarder *fwd)
{
    struct sti_err err;

    fwd->renewed_us = fwd->sink.now_us;
    bool is_stale = hook_secrets_read(fwd, &err) != STI_OK;
    if (is_stale && !fwd->has_stale_secrets) {
        sti_log(fwd->sink.host, STI_LOG_WARN, "forwarder_secret_invalid",
                "the file of an option is invalid: using its last valid content",
                STI_F_STR("error", err.msg));
    }
    fwd->has_stale_secrets = is_stale;
}

struct hook_secrets *hook_secrets_ref(struct hook_secrets *secrets)
{
    secrets->refs++;
    return secrets;
}

void hook_secrets_unref(struct hook_secrets *secrets)
{
    if (secrets == NULL || --secrets->refs > 0) {
        return;
    }

    hook_target_fini(&secrets->target);
    text_free(secrets->headers);
    text_free(secrets->credentials);
    text_free(secrets->secret);
    free(secrets);
}
