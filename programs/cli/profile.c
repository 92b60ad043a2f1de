/* profile.c -- the file of profiles, its effect on a connection, and the `profile` commands.
 *
 *     {"current": "prod", "profiles": {"prod": {"server": "alpha:8080", "user": "alice"}}}
 *
 * The keys of a profile are the names of options. It has paths of secrets, never secrets.
 * Writers lock the folder and replace the file by a rename, so readers need no lock.
 */
#include "profile.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "decoder.h"
#include "lib/base/xalloc.h"
#include "streamit/text.h"

enum { OPT_UNSET = CLI_OPT_OWN, OPT_NONE, NAME_LEN_MAX = 64 };

/* The first FLAG_COUNT keys are booleans, the others are strings. */
static const char *const keys[] = {"tls",
                                   "allow-plaintext",
                                   "server",
                                   "user",
                                   "tls-ca",
                                   "tls-certificate",
                                   "tls-key",
                                   "password-file",
                                   "token-file",
                                   "schema-registry",
                                   "registry-ca",
                                   "registry-user",
                                   "registry-password-file",
                                   NULL};
enum { FLAG_COUNT = 2 };

/* The file. It stays loaded until the process ends, because `struct cli` borrows its strings. */
static struct {
    char path[PATH_MAX]; /* "": the user has no home folder */
    json_t *root, *profiles;
    const json_t *applied; /* the profile that this command uses, or NULL */
} store;

static const char *text_of(const json_t *object, const char *key)
{
    return json_string_value(json_object_get(object, key));
}

/* ---- the file ---- */

static void store_locate(void)
{
    const char *file = cli_or_env(NULL, "STREAMIT_PROFILES_FILE");
    const char *config = cli_or_env(NULL, "XDG_CONFIG_HOME");
    const char *home = cli_or_env(NULL, "HOME");
    char path[PATH_MAX] = "";

    if (file != NULL) {
        (void)snprintf(path, sizeof path, "%s%s", file[0] == '/' ? "" : "./", file);
    } else if (config != NULL && config[0] == '/') {
        (void)snprintf(path, sizeof path, "%s/streamit/profiles.json", config);
    } else if (home != NULL) {
        (void)snprintf(path, sizeof path, "%s/.config/streamit/profiles.json", home);
    }

    /* A write must replace the target of a symbolic link, and keep the link. */
    if (realpath(path, store.path) == NULL) {
        memcpy(store.path, path, sizeof path);
    }
}

static int store_failed(struct sti_err *err)
{
    return sti_err_set(err, STI_E_IO, "%s: %s", store.path, strerror(errno));
}

/* @return what is wrong with the options for a schema registry, or NULL */
static const char *registry_check(const json_t *profile)
{
    const char *url = text_of(profile, "schema-registry");
    const char *user = text_of(profile, "registry-user");

    if (user == NULL && text_of(profile, "registry-password-file") != NULL) {
        return "--registry-password-file needs --registry-user";
    }
    if (url == NULL && (user != NULL || text_of(profile, "registry-ca") != NULL)) {
        return "--registry-user and --registry-ca need --schema-registry";
    }

    /* These two keep a password out of the profile. */
    if (user != NULL && strchr(user, ':') != NULL) {
        return "--registry-user must not contain a password: use --registry-password-file";
    }
    return url != NULL ? registry_url_check(url) : NULL;
}

/* A misspelled key is an error, because ignoring it could switch TLS off. */
static int profile_check(const char *name, json_t *profile, struct sti_err *err)
{
    const char *key;
    json_t *value;

    json_object_foreach(profile, key, value)
    {
        size_t i = 0;
        while (keys[i] != NULL && strcmp(keys[i], key) != 0) {
            i++;
        }
        if (keys[i] == NULL) {
            return sti_err_set(err, STI_E_CONFIG, "%s: profile %s: unknown key \"%s\"", store.path,
                               name, key);
        }

        bool valid = i < FLAG_COUNT ? json_is_boolean(value) : json_string_length(value) > 0;
        if (!valid) {
            return sti_err_set(err, STI_E_CONFIG, "%s: profile %s: %s: expected %s", store.path,
                               name, key,
                               i < FLAG_COUNT ? "true or false" : "a string that is not empty");
        }
    }

    bool has_user = text_of(profile, "user") != NULL;
    const char *why = registry_check(profile);
    if (text_of(profile, "server") == NULL) {
        why = "--server is missing";
    } else if (has_user && text_of(profile, "token-file") != NULL) {
        why = "expected either --user or --token-file";
    } else if (!has_user && text_of(profile, "password-file") != NULL) {
        why = "--password-file needs --user";
    }
    return why == NULL ? STI_OK : sti_err_set(err, STI_E_CONFIG, "profile %s: %s", name, why);
}

static int store_load(struct sti_err *err)
{
    struct stat file;
    json_error_t error;

    /* Services and containers often have a home folder that they cannot enter. */
    if (stat(store.path, &file) != 0 || file.st_size == 0) {
        store.root = xcheck(json_pack("{s:{}}", "profiles"));
        store.profiles = json_object_get(store.root, "profiles");
        return STI_OK;
    }

    if (access(store.path, R_OK) != 0) {
        return store_failed(err);
    }
    if ((file.st_mode & S_IWOTH) != 0) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%s: other users can change this file: run chmod 600 on it", store.path);
    }

    FILE *stream = fopen(store.path, "re");
    if (stream == NULL) {
        return store_failed(err);
    }

    char *bytes = xmalloc((size_t)file.st_size + 1);
    size_t len = fread(bytes, 1, (size_t)file.st_size, stream);
    const char *text = bytes, *refusal = sti_text_start(&text, &len);
    (void)fclose(stream);

    store.root = json_loadb(text, len, JSON_REJECT_DUPLICATES, &error);
    free(bytes);
    if (refusal != NULL) {
        return sti_err_set(err, STI_E_CONFIG, "%s: %s", store.path, refusal);
    }
    if (store.root == NULL) {
        return sti_err_set(err, STI_E_CONFIG, "%s:%d: invalid JSON: correct or remove the file",
                           store.path, error.line);
    }

    store.profiles = json_object_get(store.root, "profiles");
    if (!json_is_object(store.profiles)) {
        return sti_err_set(err, STI_E_CONFIG, "%s: expected an object \"profiles\"", store.path);
    }
    return STI_OK;
}

/* Create the folder of the file, and lock it. The caller closes *fd unless it is -1. */
static int store_lock(int *fd, struct sti_err *err)
{
    char folder[PATH_MAX];
    struct stat file;

    *fd = -1;
    bool special = stat(store.path, &file) == 0 && !S_ISREG(file.st_mode);
    if (store.path[0] == '\0' || special) {
        return sti_err_set(err, STI_E_CONFIG,
                           "cannot store profiles: set $STREAMIT_PROFILES_FILE to a regular file");
    }

    memcpy(folder, store.path, sizeof folder);
    strrchr(folder, '/')[1] = '\0';
    for (char *slash = strchr(folder + 1, '/'); slash != NULL; slash = strchr(slash + 1, '/')) {
        *slash = '\0';
        if (mkdir(folder, 0700) != 0 && errno != EEXIST) {
            return store_failed(err);
        }
        *slash = '/';
    }

    *fd = open(folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (*fd < 0) {
        return store_failed(err);
    }

    (void)flock(*fd, LOCK_EX); /* where folders cannot be locked, the last writer wins */
    return STI_OK;
}

static int store_save(struct sti_err *err)
{
    char temporary[PATH_MAX + 8];

    (void)snprintf(temporary, sizeof temporary, "%s.XXXXXX", store.path);
    int fd = mkstemp(temporary);
    if (fd < 0) {
        return store_failed(err);
    }

    if (!cli_write_json(fd, store.root) || rename(temporary, store.path) != 0) {
        int rc = store_failed(err);
        (void)unlink(temporary);
        return rc;
    }
    return STI_OK;
}

/* Find a profile. *out is borrowed. */
static int store_find(const char *name, json_t **out, struct sti_err *err)
{
    *out = json_object_get(store.profiles, name);
    if (*out == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND,
                           "profile %s does not exist: see `streamit profile list`", name);
    }
    return STI_OK;
}

/* Return the name of the profile that commands use, or NULL. */
static const char *selected_name(const struct cli *cli)
{
    const char *name = cli->profile != NULL ? cli->profile : cli_or_env(NULL, "STREAMIT_PROFILE");
    return name != NULL ? name : text_of(store.root, "current");
}

/* ---- connecting ---- */

static bool list_contains(const char *list, const char *item, size_t len)
{
    while (*list != '\0') {
        size_t found = strcspn(list, ", ");
        if (found == len && memcmp(list, item, len) == 0) {
            return true;
        }
        list += found + strspn(list + found, ", ");
    }
    return false;
}

static bool has_all_servers(const json_t *profile, const char *servers)
{
    while (*servers != '\0') {
        size_t len = strcspn(servers, ", ");
        if (!list_contains(text_of(profile, "server"), servers, len)) {
            return false;
        }
        servers += len + strspn(servers + len, ", ");
    }
    return true;
}

static bool is_given(const char *option, const char *variable)
{
    return option != NULL || cli_or_env(NULL, variable) != NULL;
}

static void apply_identity(const json_t *profile, struct cli_credentials *given)
{
    bool has_token =
        is_given(given->token_file, "STREAMIT_TOKEN_FILE") || is_given(NULL, "STREAMIT_TOKEN");
    bool has_password = is_given(given->password_file, "STREAMIT_PASSWORD_FILE") ||
                        is_given(NULL, "STREAMIT_PASSWORD");
    bool has_certificate = is_given(given->certificate, "STREAMIT_TLS_CERTIFICATE");
    if (given->user == NULL && (has_token || has_certificate)) {
        return;
    }

    const char *stored_user = text_of(profile, "user");
    if (!is_given(given->user, "STREAMIT_USER")) {
        given->user = stored_user;
        given->token_file = text_of(profile, "token-file");
    }

    /* The password is only for the profile's own user. */
    const char *user = cli_or_env(given->user, "STREAMIT_USER");
    bool same_user = user != NULL && stored_user != NULL && strcmp(user, stored_user) == 0;
    if (same_user && !has_password) {
        given->password_file = text_of(profile, "password-file");
    }
}

static void apply_tls(const json_t *profile, struct cli_credentials *given)
{
    if (json_is_true(json_object_get(profile, "allow-plaintext")) &&
        !is_given(NULL, "STREAMIT_ALLOW_PLAINTEXT")) {
        given->flags |= STI_CLIENT_ALLOW_PLAINTEXT;
    }

    const char *tls = cli_or_env(NULL, "STREAMIT_TLS");
    bool switched_off = tls != NULL && (strcmp(tls, "0") == 0 || strcmp(tls, "false") == 0);
    if (switched_off && (given->flags & STI_CLIENT_TLS) == 0) {
        return;
    }

    if (json_is_true(json_object_get(profile, "tls"))) {
        given->flags |= STI_CLIENT_TLS;
    }
    if (!is_given(given->ca, "STREAMIT_TLS_CA")) {
        given->ca = text_of(profile, "tls-ca");
    }

    if (!is_given(given->certificate, "STREAMIT_TLS_CERTIFICATE")) {
        given->certificate = text_of(profile, "tls-certificate");
        given->certificate_from_profile = true;
        if (!is_given(given->key, "STREAMIT_TLS_KEY")) {
            given->key = text_of(profile, "tls-key");
        }
    }
}

static int apply(struct cli *cli, const char *name, struct sti_err *err)
{
    json_t *profile;
    if (store_find(name, &profile, err) != STI_OK || profile_check(name, profile, err) != STI_OK) {
        return err->code;
    }

    const char *servers = cli_or_env(cli->server, "STREAMIT_SERVER");
    if (servers != NULL && !has_all_servers(profile, servers)) {
        /* A forgotten variable must not send a command for one cluster to another one. */
        if (cli->profile != NULL && cli->server == NULL) {
            return sti_err_set(
                err, STI_E_INVALID_ARGUMENT,
                "--profile %s and $STREAMIT_SERVER name different servers: unset the variable",
                name);
        }
        if (is_given(cli->profile, "STREAMIT_PROFILE")) {
            cli_line(stderr, "warning: profile %s is not used, because it is not for %s", name,
                     servers);
        }
        return STI_OK;
    }

    if (!is_given(cli->server, "STREAMIT_SERVER")) {
        cli->server = text_of(profile, "server");
    }
    apply_identity(profile, cli->credentials); /* first: it must not see the stored certificate */
    apply_tls(profile, cli->credentials);
    store.applied = profile;
    return STI_OK;
}

int cli_profile_apply(struct cli *cli)
{
    struct sti_err err;

    if (cli->profile_applied) {
        return CLI_OK;
    }

    store_locate();
    int rc = store_load(&err);
    if (rc == STI_OK && selected_name(cli) != NULL) {
        rc = apply(cli, selected_name(cli), &err);
    }
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    if (cli->server == NULL) {
        const char *variable = cli_or_env(NULL, "STREAMIT_SERVER");
        cli->server = variable != NULL ? variable : cli_default_server;
    }
    cli->profile_applied = true;
    return CLI_OK;
}

void cli_profile_apply_registry(struct cli_decoder *decoder)
{
    const char *url = text_of(store.applied, "schema-registry");
    const char *user = text_of(store.applied, "registry-user");

    /* The login must not go to another registry. */
    if (url == NULL || (decoder->url != NULL && strcmp(decoder->url, url) != 0)) {
        return;
    }

    decoder->from_profile = decoder->url == NULL;
    decoder->url = url;
    if (decoder->ca_file == NULL) {
        decoder->ca_file = text_of(store.applied, "registry-ca");
    }
    if (decoder->user == NULL) {
        decoder->user = user;
    }

    bool has_password = is_given(decoder->password_file, "STREAMIT_REGISTRY_PASSWORD_FILE") ||
                        is_given(NULL, "STREAMIT_REGISTRY_PASSWORD");
    if (user != NULL && strcmp(decoder->user, user) == 0 && !has_password) {
        decoder->password_file = text_of(store.applied, "registry-password-file");
    }
}

/* ---- changing profiles ---- */

struct change {
    const char *name;            /* NULL with --none */
    unsigned unset;              /* a bit for each of `keys` */
    struct cli_decoder registry; /* only its options */
};

/* Store an absolute path, so that the profile works in every folder. Links are not resolved,
 * because the renewal of a certificate may change them. */
static int put_path(json_t *profile, const char *key, const char *path, struct sti_err *err)
{
    char folder[PATH_MAX];
    struct stat file;

    /* This also keeps a password out of the profile, if it was given instead of its file. */
    if (stat(path, &file) != 0 || !S_ISREG(file.st_mode)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "--%s: expected an existing file", key);
    }

    json_t *absolute = NULL;
    if (path[0] == '/') {
        absolute = json_string(path);
    } else if (getcwd(folder, sizeof folder) != NULL) {
        absolute = json_sprintf("%s/%s", folder, path);
    }

    if (json_object_set_new(profile, key, absolute) != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "--%s: expected a path in UTF-8", key);
    }
    return STI_OK;
}

/* Let the library parse the addresses. It connects only for a call. */
static int servers_check(const char *servers, struct sti_err *err)
{
    struct sti_client_config config;
    struct sti_client *client = NULL;

    sti_client_config_init(&config);
    config.servers = servers;
    int rc = sti_client_new(&client, &config, err);
    sti_client_free(client);
    return rc;
}

/* Copy the options of this command line into a profile. The environment is not stored. */
static int put_options(const struct cli *cli, const struct change *change, json_t *profile,
                       struct sti_err *err)
{
    const struct cli_credentials *given = cli->credentials;
    const char *const paths[][2] = {{"tls-ca", given->ca},
                                    {"tls-certificate", given->certificate},
                                    {"tls-key", given->key},
                                    {"password-file", given->password_file},
                                    {"token-file", given->token_file},
                                    {"registry-ca", change->registry.ca_file},
                                    {"registry-password-file", change->registry.password_file}};

    if (cli->server != NULL) {
        /* This also keeps a URL with a password out of the profile. */
        if (servers_check(cli->server, err) != STI_OK) {
            return err->code;
        }
        json_object_set_new(profile, "server", cli_json_name(cli->server));
    }
    if (given->user != NULL) {
        json_object_set_new(profile, "user", cli_json_name(given->user));
    }
    if (change->registry.url != NULL) {
        json_object_set_new(profile, "schema-registry", cli_json_name(change->registry.url));
    }
    if (change->registry.user != NULL) {
        json_object_set_new(profile, "registry-user", cli_json_name(change->registry.user));
    }
    if ((given->flags & STI_CLIENT_TLS) != 0) {
        json_object_set_new(profile, "tls", json_true());
    }
    if ((given->flags & STI_CLIENT_ALLOW_PLAINTEXT) != 0) {
        json_object_set_new(profile, "allow-plaintext", json_true());
    }

    for (size_t i = 0; i < countof(paths); i++) {
        if (paths[i][1] != NULL && put_path(profile, paths[i][0], paths[i][1], err) != STI_OK) {
            return err->code;
        }
    }
    return profile_check(change->name, profile, err);
}

static int change_create(const struct cli *cli, const struct change *change, struct sti_err *err)
{
    const char *name = change->name;

    size_t len = strspn(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-");
    if (len == 0 || len > NAME_LEN_MAX || name[len] != '\0') {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "the name of a profile has 1 to %d letters, digits, '.', '_' and '-'",
                           NAME_LEN_MAX);
    }
    if (json_object_get(store.profiles, name) != NULL) {
        return sti_err_set(err, STI_E_ALREADY_EXISTS, "profile %s already exists", name);
    }

    json_t *profile = json_object();
    json_object_set_new(store.profiles, name, profile);
    return put_options(cli, change, profile, err);
}

static int change_set(const struct cli *cli, const struct change *change, struct sti_err *err)
{
    json_t *profile;
    if (store_find(change->name, &profile, err) != STI_OK) {
        return err->code;
    }

    for (size_t i = 0; keys[i] != NULL; i++) {
        if ((change->unset & 1u << i) != 0) {
            json_object_del(profile, keys[i]);
        }
    }
    return put_options(cli, change, profile, err);
}

static int change_use(const struct cli *cli, const struct change *change, struct sti_err *err)
{
    json_t *profile;
    (void)cli;

    if (change->name == NULL) {
        json_object_del(store.root, "current");
        return STI_OK;
    }
    if (store_find(change->name, &profile, err) != STI_OK) {
        return err->code;
    }

    if (is_given(NULL, "STREAMIT_SERVER") || is_given(NULL, "STREAMIT_PROFILE")) {
        cli_line(stderr, "warning: $STREAMIT_SERVER or $STREAMIT_PROFILE is set, and overrides the "
                         "current profile");
    }
    json_object_set_new(store.root, "current", json_string(change->name));
    return STI_OK;
}

static int change_delete(const struct cli *cli, const struct change *change, struct sti_err *err)
{
    json_t *profile;
    (void)cli;

    if (store_find(change->name, &profile, err) != STI_OK) {
        return err->code;
    }

    const char *current = text_of(store.root, "current");
    if (current != NULL && strcmp(current, change->name) == 0) {
        json_object_del(store.root, "current");
    }
    json_object_del(store.profiles, change->name);
    return STI_OK;
}

typedef int change_fn(const struct cli *cli, const struct change *change, struct sti_err *err);

/* Run a command that changes the file. @param done  the verb of its report */
static int run_change(struct cli *cli, int argc, char **argv, change_fn *edit, const char *done)
{
    struct change change = {.name = NULL};
    struct sti_err err;
    int status, option, lock;

    cli->arguments = 1;
    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        if (cli_decoder_option(&change.registry, option, optarg)) {
            continue;
        }
        if (option == OPT_NONE) {
            cli->arguments = 0;
            continue;
        }

        int key = cli_word(cli, "unset", optarg, keys);
        if (key < 0) {
            return CLI_USAGE;
        }
        change.unset |= 1u << key;
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (argc - optind < cli->arguments) {
        return cli_usage(cli, "the name of the profile is missing");
    }
    change.name = argv[optind];

    store_locate();
    int rc = store_lock(&lock, &err);
    if (rc == STI_OK) {
        rc = store_load(&err);
    }
    if (rc == STI_OK) {
        rc = edit(cli, &change, &err);
    }
    if (rc == STI_OK) {
        rc = store_save(&err);
    }
    if (lock >= 0) {
        (void)close(lock);
    }

    if (rc != STI_OK) {
        return cli_skip_or_error(cli, change.name, rc, &err);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:s?}", "name", change.name));
    } else if (change.name == NULL) {
        puts("there is no current profile now");
    } else if (edit == change_create) {
        cli_line(stdout, "%s profile %s; select it with `streamit profile use %s`", done,
                 change.name, change.name);
    } else {
        cli_line(stdout, "%s profile %s", done, change.name);
    }
    return CLI_OK;
}

static int run_create(struct cli *cli, int argc, char **argv)
{
    return run_change(cli, argc, argv, change_create, "created");
}

static int run_set(struct cli *cli, int argc, char **argv)
{
    return run_change(cli, argc, argv, change_set, "changed");
}

static int run_use(struct cli *cli, int argc, char **argv)
{
    return run_change(cli, argc, argv, change_use, "switched to");
}

static int run_delete(struct cli *cli, int argc, char **argv)
{
    return run_change(cli, argc, argv, change_delete, "deleted");
}

/* ---- showing profiles ---- */

/* Parse the options, and load the file. Returns CLI_CONTINUE, or the exit status. */
static int begin_reading(struct cli *cli, int argc, char **argv)
{
    struct sti_err err;
    int status;

    if (cli_next_option(cli, argc, argv, &status) == CLI_MUST_EXIT) {
        return status;
    }

    store_locate();
    return store_load(&err) == STI_OK ? CLI_CONTINUE : cli_error(err.code, &err);
}

static int run_list(struct cli *cli, int argc, char **argv)
{
    static const struct cli_column columns[] = {{"PROFILE", "name", 0},
                                                {"CURRENT", "current", 0},
                                                {"SERVER", "server", CLI_COLUMN_CUT},
                                                {"USER", "user", 0},
                                                {NULL, NULL, 0}};

    int status = begin_reading(cli, argc, argv);
    if (status != CLI_CONTINUE) {
        return status;
    }

    const char *selected = selected_name(cli), *name;
    json_t *list = json_array(), *profile;
    json_object_foreach(store.profiles, name, profile)
    {
        bool current = selected != NULL && strcmp(selected, name) == 0;
        json_array_append_new(list, json_pack("{s:s,s:b,s:s?,s:s?}", "name", name, "current",
                                              current, "server", text_of(profile, "server"), "user",
                                              text_of(profile, "user")));
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:O}", "profiles", list));
    } else {
        cli_print_table(list, columns);
    }

    json_decref(list);
    return CLI_OK;
}

static int run_show(struct cli *cli, int argc, char **argv)
{
    struct sti_err err;
    json_t *profile;

    cli->arguments = 1;
    int status = begin_reading(cli, argc, argv);
    if (status != CLI_CONTINUE) {
        return status;
    }

    const char *name = optind < argc ? argv[optind] : selected_name(cli);
    if (name == NULL) {
        return cli_error(sti_err_set(&err, STI_E_NOT_FOUND, "there is no current profile"), &err);
    }
    if (store_find(name, &profile, &err) != STI_OK ||
        profile_check(name, profile, &err) != STI_OK) {
        return cli_error(err.code, &err);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:s,s:o,s:O}", "name", name, "file", cli_json_name(store.path),
                                 "options", profile));
        return CLI_OK;
    }

    cli_line(stdout, "profile %s in %s", name, store.path);
    for (size_t i = 0; keys[i] != NULL; i++) {
        if (text_of(profile, keys[i]) != NULL) {
            cli_line(stdout, "  --%s %s", keys[i], text_of(profile, keys[i]));
        } else if (json_is_true(json_object_get(profile, keys[i]))) {
            cli_line(stdout, "  --%s", keys[i]);
        }
    }
    return CLI_OK;
}

/* ---- the commands ---- */

static const struct cli_option create_options[] = {
    {"NAME", NULL, CLI_ARGUMENT, "1 to 64 letters, digits and . _ -"},
    CLI_REGISTRY_OPTIONS("the schema registry for consume and produce"),
    CLI_IF_NOT_EXISTS_OPTION,
    {0},
};
const struct cli_command cli_profile_create = {
    "profile create", "store a server, TLS options and a user under a name",
    "Stores --server and the options for TLS and authentication of this command line. It stores "
    "the paths of files, never a password or a token. Options override variables, and variables "
    "override the profile. A profile is used only for its own servers.\n\n"
    "The file is $STREAMIT_PROFILES_FILE, or streamit/profiles.json in $XDG_CONFIG_HOME (default: "
    "~/.config).\n\n"
    "Example:\n"
    "  streamit profile create prod --server alpha:8080,beta:8080 --tls --user alice\n",
    run_create, create_options};

static const struct cli_option set_options[] = {
    {"NAME", NULL, CLI_ARGUMENT, "the profile"},
    CLI_REGISTRY_OPTIONS("the schema registry for consume and produce"),
    {"unset", "OPTION", OPT_UNSET, "remove an option, such as password-file; repeatable"},
    {0},
};
const struct cli_command cli_profile_set = {
    "profile set", "change the options of a profile",
    "Options that you do not give keep their values. So a new --server gets the stored "
    "credentials.\n\n"
    "Example:\n"
    "  streamit profile set prod --user bob --unset password-file\n",
    run_set, set_options};

static const struct cli_option use_options[] = {
    {"NAME", NULL, CLI_ARGUMENT, "the profile"},
    {"none", NULL, OPT_NONE, "instead of a name: use no profile"},
    {0},
};
const struct cli_command cli_profile_use = {
    "profile use", "make a profile the current one",
    "This applies to all your shells. For one shell, set $STREAMIT_PROFILE.\n\n"
    "Example:\n"
    "  streamit profile use prod\n",
    run_use, use_options};

const struct cli_command cli_profile_list = {"profile list", "list the profiles",
                                             "Example:\n"
                                             "  streamit profile list\n",
                                             run_list, NULL};

static const struct cli_option show_options[] = {
    {"NAME", NULL, CLI_ARGUMENT, "the profile (default: the current one)"},
    {0},
};
const struct cli_command cli_profile_show = {"profile show", "print the options of a profile",
                                             "Example:\n"
                                             "  streamit profile show prod\n",
                                             run_show, show_options};

static const struct cli_option delete_options[] = {
    {"NAME", NULL, CLI_ARGUMENT, "the profile"},
    CLI_IF_EXISTS_OPTION,
    {0},
};
const struct cli_command cli_profile_delete = {"profile delete", "delete a profile",
                                               "The files that it names are not deleted.\n\n"
                                               "Example:\n"
                                               "  streamit profile delete prod\n",
                                               run_delete, delete_options};
