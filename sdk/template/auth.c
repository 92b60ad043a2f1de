/* myplugin: a minimal auth plugin with one token.
 *
 * A client that sends the token is User:admin and may do everything. A client without a token is
 * User:anonymous: it may use topics, but may not delete them or change the cluster. Name the plugin
 * in broker.auth; otherwise the node does not start.
 *
 * streamit/auth.h has the contract. Many threads call both functions at once, for every request, so
 * the functions must decide from memory.
 */
#include <stdlib.h>
#include <string.h>

#include "streamit/auth.h"
#include "streamit/plugin.h"

#define ADMIN "User:admin"

struct conf {
    const char *token;
};

/* Compare in constant time, so that the timing does not reveal how many characters match. */
static bool is_token(const struct conf *conf, const struct sti_credentials *from)
{
    const unsigned char *given = (const unsigned char *)from->secret;
    size_t len = conf->token == NULL ? 0 : strlen(conf->token);

    /* Without a configured token nothing matches, not even an empty secret. */
    unsigned char differs = len > 0 && len == from->secret_len ? 0 : 1;
    for (size_t i = 0; i < from->secret_len; i++) {
        differs |= (unsigned char)(given[i] ^ (unsigned char)(i < len ? conf->token[i] : 0));
    }
    return differs == 0;
}

static int authenticate(void *self, const struct sti_credentials *from, char *principal,
                        size_t principal_max, struct sti_err *err)
{
    const struct conf *conf = (const struct conf *)self;
    const char *who = STI_PRINCIPAL_ANONYMOUS;

    if (strcmp(from->mechanism, "bearer") == 0) {
        if (!is_token(conf, from)) {
            /* Do not quote the token: error messages reach clients and logs. */
            return sti_err_set(err, STI_E_UNAUTHENTICATED, "unknown token");
        }
        who = ADMIN;
    } else if (strcmp(from->mechanism, "none") != 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "only bearer tokens are supported");
    }

    (void)snprintf(principal, principal_max, "%s", who);
    return STI_OK;
}

static int authorize(void *self, const struct sti_request *request, int operation, int resource,
                     const char *name, struct sti_err *err)
{
    (void)self;
    (void)name;
    bool harmless = operation != STI_OP_DELETE &&
                    (resource != STI_RESOURCE_CLUSTER || operation == STI_OP_DESCRIBE);

    if (harmless || strcmp(request->principal, ADMIN) == 0) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_PERMISSION_DENIED, "this needs the token");
}

/* ---- lifecycle: an instance is its configuration */

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    (void)host;
    (void)err;
    *self = (void *)(uintptr_t)conf;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    (void)self;
    (void)err;
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)self;
    (void)deadline_ms;
    (void)err;
    return STI_OK;
}

static void destroy(void *self)
{
    (void)self;
}

static const struct sti_option opt_token = {
    .struct_size = sizeof(struct sti_option),
    .type = STI_OPT_STRING,
    .key = "token",
    .offset = offsetof(struct conf, token),
    .flags = STI_OPT_SECRET,
    .min = 8,
    .max = 200,
    .help =
        "What clients send as \"authorization: Bearer TOKEN\" to be User:admin; unset: nobody is."};
static const struct sti_option *const options[] = {&opt_token, NULL};

static const struct sti_auth auth = {
    .iface = {.struct_size = sizeof(struct sti_auth),
              .major = STI_AUTH_MAJOR,
              .minor = STI_AUTH_MINOR,
              .id = STI_AUTH_ID,
              .caps = 0},
    .authenticate = authenticate,
    .authorize = authorize,
};
static const struct sti_iface *const provides[] = {&auth.iface, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof(struct sti_lifecycle),
                                          .create = create,
                                          .start = start,
                                          .stop = stop,
                                          .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0, /* the oldest ABI version that the plugin needs */
    .name = "myplugin",
    .version = "0.1.0",
    .license = "Apache-2.0",
    .summary = "Protects topics and the cluster by a token.",
    .options = options,
    .conf_size = sizeof(struct conf),
    .provides = provides,
    .life = &life,
};
