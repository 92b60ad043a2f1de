/* plugin.c -- objects_s3: an object store in an S3 bucket. Its lifecycle, options and descriptor.
 *
 * The start does not contact the server, so a node starts while the store is down.
 */
#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "store.h"
#include "streamit/option_row.h"

static const char *const source_words[] = {"static", "web_identity", "container", "instance", NULL};

static bool wake(struct object_calls *calls)
{
    (void)curl_multi_wakeup(STI_CONTAINER_OF(calls, struct s3_store, calls)->multi);
    return true;
}

static void destroy(void *self)
{
    struct s3_store *store = self;
    object_calls_fini(&store->calls);
    explicit_bzero(&store->client.credentials, sizeof store->client.credentials);
    free(store);
}

static int init_credentials(struct s3_store *store, const struct s3_conf *conf, struct sti_err *err)
{
    bool is_static = conf->credentials == S3_STATIC;
    if ((is_static ? conf->credentials_endpoint : conf->credentials_file) != NULL) {
        return sti_err_set(err, STI_E_CONFIG, "%s: it cannot be used with credentials = \"%s\"",
                           is_static ? "credentials_endpoint" : "credentials_file",
                           source_words[conf->credentials]);
    }
    if (!is_static) {
        return s3_provider_init(&store->provider, conf, err);
    }

    if (conf->credentials_file != NULL) {
        return s3_credentials_read(conf->credentials_file, &store->client.credentials, err);
    }
    return s3_credentials_from_environment(&store->client.credentials, err);
}

static int create(const struct sti_host *host, const void *given, void **self, struct sti_err *err)
{
    const struct s3_conf *conf = given;
    struct s3_store *store = xcalloc(1, sizeof *store);

    *self = NULL;
    store->client.conf = conf;
    store->calls = (struct object_calls){.host = host,
                                         .location = store->client.address.location,
                                         .running_max = (size_t)conf->calls_max,
                                         .wake = wake};

    int rc = object_calls_init(&store->calls, err);
    if (rc == STI_OK) {
        rc = s3_address_init(&store->client.address, conf, err);
    }
    if (rc == STI_OK) {
        rc = init_credentials(store, conf, err);
    }

    if (rc != STI_OK) {
        destroy(store);
        return rc;
    }

    *self = store;
    return STI_OK;
}

/* There is no curl_global_cleanup, because a DNS lookup may outlive the stop. For the same reason
 * the plugin is resident. */
static int start(void *self, struct sti_err *err)
{
    struct s3_store *store = self;
    if (curl_global_init(CURL_GLOBAL_DEFAULT) != CURLE_OK) {
        return sti_err_set(err, STI_E_NO_MEMORY, "cannot initialize libcurl");
    }

    store->multi = curl_multi_init();
    if (store->multi == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "cannot initialize libcurl");
    }

    (void)curl_multi_setopt(store->multi, CURLMOPT_MAXCONNECTS,
                            (long)(OBJECT_OPS * store->calls.running_max));

    if (store->client.conf->credentials != S3_STATIC) {
        sti_log(store->calls.host, STI_LOG_INFO, "credentials_endpoint",
                "the object store will be used with temporary credentials",
                STI_F_STR("endpoint", store->provider.name));
    }

    int error = pthread_create(&store->thread, NULL, s3_store_main, store);
    if (error != 0) {
        (void)curl_multi_cleanup(store->multi);
        return sti_err_set(err, STI_E_NO_MEMORY, "cannot start a thread: %s", strerror(error));
    }

    return STI_OK;
}

/* The file is read here only to report its errors. The thread reads it before its next request. */
static int reload(void *self, const void *conf, struct sti_err *err)
{
    struct s3_store *store = self;
    struct s3_credentials fresh;
    (void)conf;

    if (store->client.conf->credentials_file == NULL) {
        return STI_OK;
    }

    int rc = s3_credentials_read(store->client.conf->credentials_file, &fresh, err);
    explicit_bzero(&fresh, sizeof fresh);

    if (rc == STI_OK) {
        store->must_reread = true;
    }
    return rc;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct s3_store *store = self;
    int rc = object_calls_stop(&store->calls, deadline_ms, err);
    if (rc == STI_OK) {
        (void)pthread_join(store->thread, NULL);
        (void)curl_multi_cleanup(store->multi);
    }
    return rc;
}

/* ---- descriptor ----------------------------------------------------------------------------- */

#define CONF struct s3_conf
static const struct sti_option *const options[] = {
    STI_OPTION_STRING(
        CONF, "endpoint", endpoint, NULL, 1, S3_ENDPOINT_MAX,
        "URL of the server, without the bucket: https://HOST[:PORT] or http://HOST[:PORT].",
        .flags = STI_OPT_REQUIRED),
    STI_OPTION_STRING(CONF, "region", region, "us-east-1", 1, S3_NAME_MAX,
                      "Region of the bucket. Most servers other than AWS accept the default."),
    STI_OPTION_STRING(CONF, "bucket", bucket, NULL, 1, S3_NAME_MAX,
                      "Name of the bucket. It must exist.", .flags = STI_OPT_REQUIRED),
    STI_OPTION_STRING(
        CONF, "prefix", prefix, NULL, 0, S3_PREFIX_MAX,
        "Folder in the bucket that holds all objects of this cluster (default: the whole bucket)."),
    STI_OPTION_BOOL(
        CONF, "path_style", path_style, "true",
        "Put the bucket into the path of the URL. If false, it is part of the host name."),
    STI_OPTION_STRING(CONF, "tls_ca", tls_ca, NULL, 1, 4095,
                      "PEM file with the CA certificates that the server and STS are verified "
                      "against (default: those of the system)."),
    STI_OPTION_ENUM(
        CONF, "credentials", credentials, "static", source_words,
        "Source of the credentials. static: credentials_file, or else the variables "
        "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. The others fetch and renew those of a role, "
        "from STS, the endpoint of ECS or EKS Pod Identity, or that of EC2."),
    STI_OPTION_STRING(CONF, "credentials_endpoint", credentials_endpoint, NULL, 1, S3_ENDPOINT_MAX,
                      "URL from which the credentials of a role are fetched (default: from the "
                      "AWS_* variables, or else the address at AWS)."),
    STI_OPTION_STRING(CONF, "credentials_file", credentials_file, NULL, 1, 4095,
                      "File with the lines aws_access_key_id = ..., aws_secret_access_key = ... "
                      "and optionally aws_session_token = ...; it is read again at SIGHUP, every "
                      "minute, and when the server refuses the key.",
                      .flags = STI_OPT_FILE),
    STI_OPTION_INT(CONF, "calls_max", calls_max, "16", 1, 256, NULL,
                   "How many calls of each kind (get, put, list, remove) run at once, each on a "
                   "connection. Further calls wait."),
    STI_OPTION_INT(CONF, "list_page_keys", list_page_keys, "1000", 1, 1000, NULL,
                   "How many keys one request of a listing asks for."),
    STI_OPTION_INT(CONF, "stall_timeout_ms", stall_timeout_ms, "30000", 1000, 3600000, "ms",
                   "A request fails if it cannot connect, or transfers nothing, for this long."),
    NULL};

static const struct sti_iface *const provides[] = {&object_vtable.iface, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof(struct sti_lifecycle),
                                          .create = create,
                                          .start = start,
                                          .reload = reload,
                                          .stop = stop,
                                          .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,
    .flags = STI_PLUGIN_RESIDENT | STI_PLUGIN_LIVE,
    .name = "objects_s3",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Object store for tiered topics: a bucket of an S3-compatible server.",
    .options = options,
    .conf_size = sizeof(struct s3_conf),
    .provides = provides,
    .life = &life};
