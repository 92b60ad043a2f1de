/* decoder.c -- chooses how a key or value is decoded, and loads the module in registry/.
 *
 * Without a URL, the cluster is asked for its own registry, but only when a record needs one. */
#include "decoder.h"

#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <pthread.h>
#include <unistd.h>

#include "discovery.h"
#include "lib/base/secret.h"
#include "lib/base/xalloc.h"
#include "profile.h"

enum { ASK_AGAIN_US = 10000000 };

struct own_registry {
    struct cli *cli;
    pthread_mutex_t mu;       /* for the rest; held while the cluster is asked */
    struct cli_decoder found; /* its module, registry and credentials */
    struct sti_err failure;
    uint64_t ask_at_us;
    atomic_bool has_warned;
};

/* The module is never unloaded, because a DNS lookup may outlive its request. */
static int module_load(struct cli_decoder *decoder, struct sti_err *err)
{
    char prefix[PATH_MAX], path[2 * PATH_MAX];
    int rc = cli_find_prefix(prefix, err);
    if (rc != STI_OK) {
        return rc;
    }

    (void)snprintf(path, sizeof path, "%s/" STREAMIT_LIBDIR "/streamit-registry.so", prefix);
    void *library = dlopen(path, RTLD_NOW | RTLD_LOCAL);
    if (library == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND,
                           "a schema registry needs the package streamit-schema-id, the archive, "
                           "or a build with libcurl: %.140s",
                           dlerror());
    }

    decoder->module = dlsym(library, "registry_module");
    if (decoder->module == NULL || strcmp(decoder->module->version, STREAMIT_VERSION) != 0) {
        return sti_err_set(err, STI_E_NOT_FOUND,
                           "%.160s is from another version: install " STREAMIT_VERSION, path);
    }
    return STI_OK;
}

static int credentials_read(struct cli_decoder *decoder, struct sti_err *err)
{
    char *password;
    int rc = cli_secret_read(CLI_REGISTRY_PASSWORD, decoder->password_file, decoder->user,
                             &password, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (asprintf(&decoder->credentials, "%s:%s", decoder->user, password) < 0) {
        xalloc_fail();
    }
    secret_free(password);
    return STI_OK;
}

/* ---- the cluster's own registry ---- */

static int own_locate(void *cli, size_t skip, json_t **out, struct sti_err *err)
{
    return cli_registry_locate(cli, skip, out, err);
}

/* Open it with the login and the certificates that the command has for the cluster. */
static int own_open(struct own_registry *own, const char *ca_file, struct sti_err *err)
{
    struct cli_decoder *found = &own->found;
    struct sti_client_config client;
    json_t *places;

    /* The module is loaded only if there is a registry. */
    int rc = cli_registry_locate(own->cli, 0, &places, err);
    json_decref(places);
    if (rc != STI_OK) {
        return rc;
    }
    if (module_load(found, err) != STI_OK) {
        return err->code = STI_E_CONFIG;
    }

    sti_client_config_init(&client);
    rc = cli_credentials_apply(own->cli, &client, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (client.user != NULL && found->credentials == NULL &&
        asprintf(&found->credentials, "%s:%s", client.user, client.password) < 0) {
        xalloc_fail();
    }

    const struct registry_config config = {
        .ca_file = ca_file != NULL ? ca_file : client.tls_ca,
        .credentials = found->credentials,
        .allow_plaintext = (client.flags & STI_CLIENT_ALLOW_PLAINTEXT) != 0,
        .timeout_ms = own->cli->timeout_ms,
        .token = client.token,
        .certificate = client.tls_certificate,
        .key = client.tls_key,
        .locate = own_locate,
        .arg = own->cli,
    };
    return found->module->open(&config, &found->registry, err);
}

int cli_decoder_registry(const struct cli_decoder *decoder, const struct registry_module **module,
                         struct registry **registry, struct sti_err *err)
{
    struct own_registry *own = decoder->own;

    *module = decoder->module;
    *registry = decoder->registry;
    if (own == NULL) {
        return *registry != NULL
                   ? STI_OK
                   : sti_err_set(err, STI_E_UNSUPPORTED, "--schema-registry '' names no registry");
    }

    pthread_mutex_lock(&own->mu);
    if (own->found.registry == NULL && cli_now_us() >= own->ask_at_us) {
        (void)own_open(own, decoder->ca_file, &own->failure);
        own->ask_at_us = cli_now_us() + ASK_AGAIN_US;
    }

    *module = own->found.module;
    *registry = own->found.registry;
    int rc =
        *registry != NULL ? STI_OK : sti_err_set(err, own->failure.code, "%s", own->failure.msg);
    pthread_mutex_unlock(&own->mu);
    return rc;
}

/* ---- options ---- */

bool cli_decoder_option(struct cli_decoder *decoder, int option, const char *value)
{
    switch (option) {
    case CLI_OPT_REGISTRY:
        decoder->url = value;
        return true;
    case CLI_OPT_REGISTRY_CA:
        decoder->ca_file = value;
        return true;
    case CLI_OPT_REGISTRY_USER:
        decoder->user = value;
        return true;
    case CLI_OPT_REGISTRY_PASSWORD_FILE:
        decoder->password_file = value;
        return true;
    default:
        return false;
    }
}

int cli_decoder_open(struct cli *cli, struct cli_decoder *decoder)
{
    if (cli_profile_apply(cli) != CLI_OK) {
        return CLI_FAILED;
    }
    cli_profile_apply_registry(decoder);
    bool wants_own = decoder->url == NULL;
    if (decoder->url != NULL && decoder->url[0] == '\0') {
        decoder->url = NULL;
    }

    if (decoder->password_file != NULL && decoder->user == NULL) {
        return cli_usage(cli, "--registry-password-file needs --registry-user");
    }
    if (decoder->url == NULL && decoder->user != NULL) {
        return cli_usage(cli, "--registry-user needs --schema-registry; the cluster's own registry "
                              "gets the login of --user");
    }
    if (decoder->url == NULL && !wants_own && decoder->ca_file != NULL) {
        return cli_usage(cli, "--registry-ca needs a schema registry");
    }
    if (decoder->user != NULL && strchr(decoder->user, ':') != NULL) {
        return cli_secret_as_argument(cli, CLI_REGISTRY_PASSWORD);
    }
    if (decoder->ca_file != NULL && access(decoder->ca_file, R_OK) != 0) {
        return cli_usage(cli, "--registry-ca: %s: %s", decoder->ca_file, strerror(errno));
    }

    if (wants_own) {
        decoder->own = xcalloc(1, sizeof *decoder->own);
        decoder->own->cli = cli;
        pthread_mutex_init(&decoder->own->mu, NULL);
    }
    if (decoder->url == NULL) {
        return CLI_OK;
    }

    struct sti_err err;
    int rc = module_load(decoder, &err);
    if (rc == STI_OK && decoder->user != NULL) {
        rc = credentials_read(decoder, &err);
    }
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    const struct registry_config config = {
        .url = decoder->url,
        .ca_file = decoder->ca_file,
        .credentials = decoder->credentials,
        .allow_plaintext = (cli->credentials->flags & STI_CLIENT_ALLOW_PLAINTEXT) != 0,
        .timeout_ms = cli->timeout_ms,
    };
    rc = decoder->module->open(&config, &decoder->registry, &err);
    if (rc == STI_E_INVALID_ARGUMENT) {
        return cli_usage(cli, "%s", err.msg);
    }
    return rc == STI_OK ? CLI_OK : cli_error(rc, &err);
}

static void registry_close(struct cli_decoder *decoder)
{
    if (decoder->registry != NULL) {
        decoder->module->close(decoder->registry);
    }
    secret_free(decoder->credentials);
}

void cli_decoder_close(struct cli_decoder *decoder)
{
    json_decref(decoder->warnings);
    registry_close(decoder);
    if (decoder->own != NULL) {
        registry_close(&decoder->own->found);
        pthread_mutex_destroy(&decoder->own->mu);
        free(decoder->own);
    }
}

/* ---- decoding ---- */

static int registry_ask(const struct cli_decoder *decoder, const struct sti_schema_id *id,
                        bool is_guess, struct serde_schema **out, struct sti_err *err)
{
    const struct registry_module *module;
    struct registry *registry;

    *out = NULL;
    int rc = cli_decoder_registry(decoder, &module, &registry, err);
    return rc == STI_OK ? module->find(registry, id, is_guess, out, err) : rc;
}

int cli_decoder_find(const struct cli_decoder *decoder, const struct sti_schema_id *id,
                     struct serde_schema **out, struct sti_err *err)
{
    return registry_ask(decoder, id, false, out, err);
}

/* With the cluster's own registry, nobody has asked for decoding, and binary data may only look as
 * if it had a schema id. So a missing registry or id is no failure, and trouble with the registry is
 * reported only once. */
static int schema_get(const struct cli_decoder *decoder, const struct sti_schema_id *id,
                      bool is_guess, struct serde_schema **out, struct sti_err *err)
{
    struct own_registry *own = decoder->own;

    int rc = registry_ask(decoder, id, is_guess, out, err);
    if (rc == STI_OK || rc == STI_E_INVALID_ARGUMENT || own == NULL) {
        return rc;
    }

    bool is_missing = rc == STI_E_NOT_FOUND || rc == STI_E_UNSUPPORTED;
    if (!is_missing && decoder->is_strict) {
        return rc;
    }
    if (!is_missing && !atomic_exchange(&own->has_warned, true)) {
        cli_line(stderr, "warning: records with a schema are printed unchanged: %s", err->msg);
    }
    return STI_OK;
}

static int schema_find(void *arg, const struct sti_schema_id *id, struct serde_schema **out,
                       struct sti_err *err)
{
    return schema_get(arg, id, false, out, err);
}

static int schema_guess(void *arg, const struct sti_schema_id *id, struct serde_schema **out,
                        struct sti_err *err)
{
    return schema_get(arg, id, true, out, err);
}

static int owner_find(void *arg, const struct sti_schema_id *id, const char *topic, bool is_key,
                      enum sti_schema_owner *out, struct sti_err *err)
{
    const struct registry_module *module;
    struct registry *registry;

    int rc = cli_decoder_registry(arg, &module, &registry, err);
    return rc == STI_OK ? module->find_owner(registry, id, topic, is_key, out, err) : rc;
}

/* Readers repeat a warning: each thread has its own, and they take turns with their topics. */
static void warning_print(void *arg, const char *warning)
{
    static pthread_mutex_t mu = PTHREAD_MUTEX_INITIALIZER;
    struct cli_decoder *decoder = arg;

    pthread_mutex_lock(&mu);
    if (json_object_get(decoder->warnings, warning) == NULL) {
        decoder->warnings = decoder->warnings != NULL ? decoder->warnings : xcheck(json_object());
        (void)json_object_set_new_nocheck(decoder->warnings, warning, json_null());
        cli_line(stderr, "warning: %s", warning);
    }
    pthread_mutex_unlock(&mu);
}

struct serde_reader cli_decoder_reader(struct cli_decoder *decoder)
{
    /* A profile is for all topics, also for those without a schema. */
    return (struct serde_reader){
        .find = decoder->registry != NULL || decoder->own != NULL ? schema_find : NULL,
        .guess = decoder->own != NULL && !decoder->is_strict ? schema_guess : NULL,
        .find_owner = owner_find,
        .warn = warning_print,
        .arg = decoder,
        .as = {decoder->key_as, decoder->value_as},
        .expects_schema = decoder->registry != NULL && !decoder->from_profile};
}
