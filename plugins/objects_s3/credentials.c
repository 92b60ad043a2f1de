/* credentials.c -- the profile `default` of a credentials file of AWS, and the AWS_* variables. */
#include "credentials.h"

#include <errno.h>
#include <fcntl.h>
#include <stdcountof.h>
#include <stdlib.h>

#include "streamit/engine.h"
#include "streamit/text.h"

enum { FILE_BYTES_MAX = 65536 };

static char *trim(char *text)
{
    text += strspn(text, " \t\r");
    for (size_t len = strlen(text); len > 0 && strchr(" \t\r", text[len - 1]) != NULL; len--) {
        text[len - 1] = '\0';
    }
    return text;
}

const char *s3_value_copy(char *to, size_t size, const char *value)
{
    for (const unsigned char *at = (const unsigned char *)value; *at != '\0'; at++) {
        if (*at <= ' ' || *at > '~' || *at == '"' || *at == '\'') {
            return "the value has a quote, a space or a character that is not ASCII";
        }
    }

    explicit_bzero(to, size);
    return (size_t)snprintf(to, size, "%s", value) < size ? NULL : "the value is too long";
}

/* @return what is wrong with the line, or NULL */
static const char *parse_setting(char *line, struct s3_credentials *out)
{
    const char *name = trim(strsep(&line, "="));
    if (line == NULL) {
        return "expected NAME = VALUE";
    }
    if (strcmp(name, "aws_access_key_id") == 0) {
        return s3_value_copy(out->key, sizeof out->key, trim(line));
    }
    if (strcmp(name, "aws_secret_access_key") == 0) {
        return s3_value_copy(out->secret, sizeof out->secret, trim(line));
    }

    if (strcmp(name, "aws_session_token") == 0) {
        return s3_value_copy(out->token, sizeof out->token, trim(line));
    }
    return NULL;
}

static int parse(char *text, struct s3_credentials *out, struct sti_err *err)
{
    bool is_default = true;
    for (unsigned number = 1; text != NULL; number++) {
        char *line = trim(strsep(&text, "\n"));
        if (line[0] == '\0' || line[0] == '#' || line[0] == ';') {
            continue;
        }

        const char *flaw = NULL;
        if (line[0] == '[') {
            is_default = strcmp(line, "[default]") == 0;
        } else if (is_default) {
            flaw = parse_setting(line, out);
        }

        if (flaw != NULL) {
            return sti_err_set(err, STI_E_CONFIG, "line %u: %s", number, flaw);
        }
    }

    if (out->key[0] == '\0' || out->secret[0] == '\0') {
        return sti_err_set(err, STI_E_CONFIG, "%s is missing from the profile [default]",
                           out->key[0] == '\0' ? "aws_access_key_id" : "aws_secret_access_key");
    }
    return STI_OK;
}

const char *s3_variable(const char *name, const char *fallback)
{
    const char *value = getenv(name);
    return value == NULL || value[0] == '\0' ? fallback : value;
}

int s3_credentials_from_environment(struct s3_credentials *out, struct sti_err *err)
{
    const struct {
        const char *name;
        char *to;
        size_t size;
    } variables[] = {{"AWS_ACCESS_KEY_ID", out->key, sizeof out->key},
                     {"AWS_SECRET_ACCESS_KEY", out->secret, sizeof out->secret},
                     {"AWS_SESSION_TOKEN", out->token, sizeof out->token}};

    for (size_t i = 0; i < countof(variables); i++) {
        const char *flaw =
            s3_value_copy(variables[i].to, variables[i].size, s3_variable(variables[i].name, ""));
        if (flaw != NULL) {
            return sti_err_set(err, STI_E_CONFIG, "%s: %s", variables[i].name, flaw);
        }
    }

    if (out->key[0] == '\0' || out->secret[0] == '\0') {
        return sti_err_set(err, STI_E_CONFIG,
                           "no credentials: set credentials_file, or AWS_ACCESS_KEY_ID and "
                           "AWS_SECRET_ACCESS_KEY, or credentials = \"web_identity\", "
                           "\"container\" or \"instance\"");
    }

    return STI_OK;
}

char *s3_secret_read(const char *path, size_t *len, struct sti_err *err)
{
    char *text = NULL;

    *len = 0;
    char *real = realpath(path, NULL); /* Kubernetes mounts a secret as a symbolic link */
    int error = real == NULL ? errno : sti_file_read(AT_FDCWD, real, FILE_BYTES_MAX, &text, len);
    free(real);

    if (text == NULL) {
        (void)sti_err_set(err, STI_E_CONFIG, "%s",
                          error == EFBIG ? "expected a file of at most 64 KiB" : strerror(error));
        return NULL;
    }

    const char *start = text;
    size_t file_len = *len;
    const char *refusal = sti_text_trim(&start, len);
    if (refusal != NULL) {
        (void)sti_err_set(err, STI_E_CONFIG, "%s", refusal);
        s3_secret_free(text, file_len);
        return NULL;
    }

    memmove(text, start, *len);
    explicit_bzero(text + *len, file_len - *len);
    return text;
}

void s3_secret_free(char *text, size_t len)
{
    if (text != NULL) {
        explicit_bzero(text, len);
        free(text);
    }
}

int s3_credentials_read(const char *path, struct s3_credentials *out, struct sti_err *err)
{
    size_t len;
    char *text = s3_secret_read(path, &len, err);

    explicit_bzero(out, sizeof *out);
    int rc = text != NULL ? parse(text, out, err) : STI_E_CONFIG;
    s3_secret_free(text, len);

    if (rc != STI_OK) {
        explicit_bzero(out, sizeof *out);
        return sti_err_wrap(err, rc, "credentials_file: %.130s", path);
    }
    return STI_OK;
}
