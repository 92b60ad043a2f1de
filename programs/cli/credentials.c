/* credentials.c -- the global options for TLS and authentication. Each has an environment variable,
 * which is used if the option is not given. */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <termios.h>
#include <unistd.h>

#include "cli.h"
#include "lib/base/secret.h"
#include "lib/base/xalloc.h"

const char *cli_or_env(const char *option, const char *variable)
{
    const char *value = option != NULL ? option : getenv(variable);
    return value == NULL || value[0] == '\0' ? NULL : value;
}

/* ---- secrets ---- */

static const struct {
    const char *what, *option, *variable, *file_variable;
} secrets[] = {
    [CLI_PASSWORD] = {"password", "--password-file", "STREAMIT_PASSWORD", "STREAMIT_PASSWORD_FILE"},
    [CLI_NEW_PASSWORD] = {"new password", "--new-password-file", "STREAMIT_NEW_PASSWORD",
                          "STREAMIT_NEW_PASSWORD_FILE"},
    [CLI_REGISTRY_PASSWORD] = {"registry password", "--registry-password-file",
                               "STREAMIT_REGISTRY_PASSWORD", "STREAMIT_REGISTRY_PASSWORD_FILE"},
    [CLI_TOKEN] = {"token", "--token-file", "STREAMIT_TOKEN", "STREAMIT_TOKEN_FILE"}};

int cli_secret_as_argument(const struct cli *cli, enum cli_secret kind)
{
    return cli_usage(
        cli, "a %s cannot be an argument, because other users can see arguments: use %s or $%s",
        secrets[kind].what, secrets[kind].option, secrets[kind].variable);
}

static struct termios terminal; /* the settings before a prompt */

static void prompt_interrupted(int signo)
{
    (void)signo;
    (void)tcsetattr(STDIN_FILENO, TCSAFLUSH, &terminal);
    _exit(CLI_INTERRUPTED);
}

/* Read a line from the terminal without echo. Returns NULL without a terminal or without input. */
static char *prompt(const char *question, const char *user)
{
    struct sigaction leave = {.sa_handler = prompt_interrupted}, on_int, on_term;
    char line[4096]; /* the longest line of a terminal */

    if (!isatty(STDERR_FILENO) || tcgetattr(STDIN_FILENO, &terminal) != 0) {
        return NULL;
    }

    struct termios quiet = terminal;
    quiet.c_lflag = (quiet.c_lflag & ~(tcflag_t)ECHO) | ECHONL | ICANON;
    sigaction(SIGINT, &leave, &on_int);
    sigaction(SIGTERM, &leave, &on_term);
    (void)tcsetattr(STDIN_FILENO, TCSANOW, &quiet);
    fprintf(stderr, "%s for %s: ", question, user);

    ssize_t len = read(STDIN_FILENO, line, sizeof line);
    (void)tcsetattr(STDIN_FILENO, TCSANOW, &terminal);
    sigaction(SIGINT, &on_int, NULL);
    sigaction(SIGTERM, &on_term, NULL);

    char *response =
        len > 1 && line[len - 1] == '\n' ? xcheck(strndup(line, (size_t)len - 1)) : NULL;
    explicit_bzero(line, sizeof line);
    return response;
}

/* Read a secret from a file. An error names the option or variable, but not its value, which may be
 * the secret by mistake. */
static int secret_from_file(const char *source, const char *file, char **out, struct sti_err *err)
{
    int fd = strcmp(file, "-") == 0 ? dup(STDIN_FILENO) : open(file, O_RDONLY | O_CLOEXEC);
    const char *why = fd < 0 ? strerror(errno) : secret_read(fd, out);

    if (fd >= 0) {
        (void)close(fd);
    }

    return why == NULL ? STI_OK
                       : sti_err_set(err, STI_E_INVALID_ARGUMENT,
                                     "cannot read the file named by %s: %s", source, why);
}

int cli_secret_read(enum cli_secret kind, const char *file, const char *user, char **out,
                    struct sti_err *err)
{
    const char *value = cli_or_env(NULL, secrets[kind].variable);

    *out = NULL;
    bool from_env = file == NULL;
    file = cli_or_env(file, secrets[kind].file_variable);
    if (from_env && file != NULL && value != NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "both $%s and $%s are set: unset one of them", secrets[kind].variable,
                           secrets[kind].file_variable);
    }
    if (file != NULL) {
        return secret_from_file(from_env ? secrets[kind].file_variable : secrets[kind].option, file,
                                out, err);
    }

    if (value != NULL) {
        *out = xstrdup(value);
        return STI_OK;
    }

    const char *question = "Password";
    if (kind == CLI_NEW_PASSWORD) {
        question = "New password";
    } else if (kind == CLI_REGISTRY_PASSWORD) {
        question = "Schema registry password";
    }

    char *secret = prompt(question, user);
    if (secret == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the %s is missing: use %s or $%s",
                           secrets[kind].what, secrets[kind].option, secrets[kind].variable);
    }

    /* The terminal does not echo, so a typing error would go unnoticed. */
    if (kind == CLI_NEW_PASSWORD) {
        char *again = prompt("Repeat the new password", user);
        bool same = again != NULL && strcmp(again, secret) == 0;
        secret_free(again);
        if (!same) {
            secret_free(secret);
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the two passwords differ");
        }
    }

    *out = secret;
    return STI_OK;
}

/* ---- options ---- */

/* Add `flag` if its environment variable is 1 or true. */
static int flag_from_env(const char *variable, uint32_t flag, uint32_t *flags, struct sti_err *err)
{
    const char *value = cli_or_env(NULL, variable);
    if (value == NULL || strcmp(value, "0") == 0 || strcmp(value, "false") == 0) {
        return STI_OK;
    }
    if (strcmp(value, "1") != 0 && strcmp(value, "true") != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "$%s: expected 1, true, 0 or false",
                           variable);
    }

    *flags |= flag;
    return STI_OK;
}

bool cli_credentials_option(struct cli *cli, int option, const char *value, int *status)
{
    struct cli_credentials *given = cli->credentials;
    switch (option) {
    case CLI_OPT_TLS:
        given->flags |= STI_CLIENT_TLS;
        return true;
    case CLI_OPT_TLS_CA:
        given->flags |= STI_CLIENT_TLS; /* also if the value is empty */
        given->ca = value;
        return true;
    case CLI_OPT_TLS_CERTIFICATE:
        given->certificate = value;
        return true;
    case CLI_OPT_TLS_KEY:
        given->key = value;
        return true;
    case CLI_OPT_USER:
    case CLI_OPT_TOKEN_FILE:
        *(option == CLI_OPT_USER ? &given->user : &given->token_file) = value;
        if (given->user != NULL && given->token_file != NULL) {
            *status = cli_usage(cli, "expected either --user or --token-file");
        }
        return true;
    case CLI_OPT_PASSWORD_FILE:
        given->password_file = value;
        return true;
    case CLI_OPT_ALLOW_PLAINTEXT:
        given->flags |= STI_CLIENT_ALLOW_PLAINTEXT;
        return true;
    case CLI_OPT_PASSWORD:
    case CLI_OPT_TOKEN:
        *status = cli_secret_as_argument(cli, option == CLI_OPT_TOKEN ? CLI_TOKEN : CLI_PASSWORD);
        return true;
    default:
        return false;
    }
}

/* Choose the identity, in this order: --user or --token-file, --tls-certificate, a token from the
 * environment, $STREAMIT_USER. --password-file always selects a login. */
static int identity_apply(struct cli_credentials *given, struct sti_client_config *config,
                          struct sti_err *err)
{
    bool wants_login =
        given->user != NULL || given->token_file != NULL || given->password_file != NULL;
    if (given->certificate != NULL && !given->certificate_from_profile && !wants_login) {
        return STI_OK;
    }

    bool token = given->user == NULL &&
                 (cli_or_env(given->token_file, secrets[CLI_TOKEN].file_variable) != NULL ||
                  cli_or_env(NULL, secrets[CLI_TOKEN].variable) != NULL);
    int rc = STI_OK;

    config->user = token ? NULL : cli_or_env(given->user, "STREAMIT_USER");
    if (config->user == NULL && given->password_file != NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "--password-file needs --user NAME");
    }

    /* The secret is kept, so that a command with several clients asks for it only once. */
    if (given->secret == NULL && token) {
        rc = cli_secret_read(CLI_TOKEN, given->token_file, "", &given->secret, err);
    } else if (given->secret == NULL && config->user != NULL) {
        rc = cli_secret_read(CLI_PASSWORD, given->password_file, config->user, &given->secret, err);
    }

    if (token) {
        config->token = given->secret;
    } else {
        config->password = given->secret;
    }
    return rc;
}

int cli_credentials_apply(const struct cli *cli, struct sti_client_config *config,
                          struct sti_err *err)
{
    const struct cli_credentials *given = cli->credentials;

    config->flags = given->flags;
    config->tls_ca = cli_or_env(given->ca, "STREAMIT_TLS_CA");
    config->tls_certificate = cli_or_env(given->certificate, "STREAMIT_TLS_CERTIFICATE");
    config->tls_key = cli_or_env(given->key, "STREAMIT_TLS_KEY");

    int rc = flag_from_env("STREAMIT_TLS", STI_CLIENT_TLS, &config->flags, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = flag_from_env("STREAMIT_ALLOW_PLAINTEXT", STI_CLIENT_ALLOW_PLAINTEXT, &config->flags, err);
    if (rc != STI_OK) {
        return rc;
    }

    return identity_apply(cli->credentials, config, err);
}
