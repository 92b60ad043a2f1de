/* htpasswd: logins from a file with lines NAME:HASH, as Apache's htpasswd writes it.
 *
 * The file is read at the start and at each reload, and libcrypt checks the passwords. A login's
 * stamp is derived from the user's hash. So a new password or a removed line ends its logins, and
 * all nodes with the same line accept the same tokens.
 */
#include <crypt.h>
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

#include "streamit/identity.h"
#include "streamit/option_row.h"
#include "streamit/stateless.h"
#include "streamit/text.h"

enum { NAME_LEN_MAX = 128, HASH_LEN_MAX = 190 };

struct conf {
    const char *path;
};

struct user {
    char name[NAME_LEN_MAX + 1]; /* first, so that a name can be the key of a search */
    char hash[HASH_LEN_MAX + 1];
    uint64_t stamp;
};

struct users {
    struct user *items; /* sorted by name */
    size_t count, capacity;
};

struct htpasswd {
    pthread_mutex_t mu; /* protects `users` */
    struct users users;
    struct crypt_data scratch; /* for verify_password, whose calls never overlap */
};

static int by_name(const void *a, const void *b)
{
    return strcmp(a, b);
}

/* ---- the file */

/* FNV-1a. Without the salt in the hash, a stamp does not help to guess the password. */
static uint64_t stamp_of(const char *hash)
{
    uint64_t stamp = UINT64_C(0xcbf29ce484222325);
    for (; *hash != '\0'; hash++) {
        stamp = (stamp ^ (unsigned char)*hash) * UINT64_C(0x100000001b3);
    }
    return stamp;
}

/* libcrypt checks only the start of a hash, and computing each one would take too long. So compare
 * the length after the last $, for the usual methods: bcrypt, yescrypt, SHA-256 and SHA-512. */
static bool has_right_length(const char *hash)
{
    static const struct {
        const char *prefix;
        size_t len;
    } methods[] = {{"$2", 53}, {"$y$", 43}, {"$5$", 43}, {"$6$", 86}};

    for (size_t i = 0; i < sizeof methods / sizeof *methods; i++) {
        if (strncmp(hash, methods[i].prefix, strlen(methods[i].prefix)) == 0) {
            return strlen(strrchr(hash, '$') + 1) == methods[i].len;
        }
    }
    return true;
}

/* Add the user of a line NAME:HASH[:COMMENT]. Errors never quote the line. */
static int line_parse(char *line, struct users *users, struct sti_err *err)
{
    const char *name = strsep(&line, ":");
    const char *hash = strsep(&line, ":");
    if (hash == NULL || name[0] == '\0' || strlen(name) > NAME_LEN_MAX) {
        return sti_err_set(err, STI_E_CONFIG, "expected NAME:HASH, with a name of 1 to %d bytes",
                           NAME_LEN_MAX);
    }

    /* A hash without a $ is plain text, or DES, which ignores all but 8 characters. */
    int method = crypt_checksalt(hash);
    bool is_known = method == CRYPT_SALT_OK || method == CRYPT_SALT_METHOD_LEGACY;
    if (!is_known || hash[0] != '$' || strlen(hash) > HASH_LEN_MAX) {
        return sti_err_set(err, STI_E_CONFIG,
                           "this kind of hash is not supported: set the password with htpasswd -B");
    }
    if (!has_right_length(hash)) {
        return sti_err_set(err, STI_E_CONFIG, "the hash has a wrong length: is the file complete?");
    }

    if (users->count == users->capacity) {
        size_t capacity = 2 * users->capacity + 16;
        struct user *items = reallocarray(users->items, capacity, sizeof *items);
        if (items == NULL) {
            return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
        }
        users->items = items;
        users->capacity = capacity;
    }

    struct user *user = &users->items[users->count++];
    memcpy(user->name, name, strlen(name) + 1);
    memcpy(user->hash, hash, strlen(hash) + 1);
    user->stamp = stamp_of(hash);
    return STI_OK;
}

static int users_sort(struct users *users, struct sti_err *err)
{
    if (users->count > 0) {
        qsort(users->items, users->count, sizeof *users->items, by_name);
    }

    for (size_t i = 1; i < users->count; i++) {
        if (by_name(&users->items[i - 1], &users->items[i]) == 0) {
            return sti_err_set(err, STI_E_CONFIG, "user %s has two lines", users->items[i].name);
        }
    }
    return STI_OK;
}

/* The caller frees users->items, also after an error. */
static int users_read(const char *path, struct users *users, struct sti_err *err)
{
    FILE *file = fopen(path, "re");
    if (file == NULL) {
        return sti_err_set(err, STI_E_CONFIG, "%s", strerror(errno));
    }

    char *line = NULL;
    size_t size = 0, number = 0;
    int rc = STI_OK;
    while (rc == STI_OK && getline(&line, &size, file) >= 0) {
        number++;
        const char *text = line;
        size_t len = strlen(line);
        const char *refusal = sti_text_trim(&text, &len);
        memmove(line, text, len);
        line[len] = '\0';

        if (refusal != NULL) {
            rc = sti_err_set(err, STI_E_CONFIG, "%s", refusal);
        } else if (line[0] != '\0' && line[0] != '#') {
            rc = line_parse(line, users, err);
        }
    }

    if (rc != STI_OK) {
        (void)sti_err_wrap(err, rc, "line %zu", number);
    } else if (!feof(file)) {
        rc = sti_err_set(err, STI_E_CONFIG, "%s", strerror(errno));
    } else {
        rc = users_sort(users, err);
    }

    free(line);
    (void)fclose(file);
    return rc;
}

/* ---- streamit.identity */

/* Copy a user. If it does not exist, copy any other one, and return false. */
static bool user_get(struct htpasswd *plugin, const char *name, struct user *out)
{
    const struct users *users = &plugin->users;
    const struct user *found = NULL;

    pthread_mutex_lock(&plugin->mu);
    if (users->count > 0) {
        found = bsearch(name, users->items, users->count, sizeof *users->items, by_name);
        *out = found != NULL ? *found : users->items[0];
    }
    pthread_mutex_unlock(&plugin->mu);

    return found != NULL;
}

static bool password_matches(const char *password, const char *hash, struct crypt_data *scratch)
{
    const char *computed = crypt_rn(password, hash, scratch, sizeof *scratch);
    if (computed == NULL || strlen(computed) != strlen(hash)) {
        return false;
    }

    /* The time must not reveal how many characters match. */
    int differs = 0;
    for (size_t i = 0; hash[i] != '\0'; i++) {
        differs |= computed[i] ^ hash[i];
    }
    return differs == 0;
}

static void verify_password(void *self, struct sti_verification *call)
{
    struct htpasswd *plugin = self;
    struct user user = {0};

    /* An unknown user costs a hash too, so that the time does not reveal which users exist. */
    bool exists = user_get(plugin, call->user, &user);
    bool matches = password_matches(call->secret, user.hash, &plugin->scratch);

    if (!exists) {
        call->done(call, STI_E_NOT_FOUND);
    } else if (!matches) {
        call->done(call, sti_err_set(&call->err, STI_E_UNAUTHENTICATED, "wrong password"));
    } else {
        (void)snprintf(call->name, sizeof call->name, "%s", user.name);
        call->stamp = user.stamp;
        call->done(call, STI_OK);
    }
}

static bool still_valid(void *self, const char *name, uint64_t stamp)
{
    struct user user = {0};
    return user_get(self, name, &user) && user.stamp == stamp;
}

/* ---- lifecycle */

/* After an error, the old users stay. */
static int reload(void *self, const void *conf, struct sti_err *err)
{
    struct htpasswd *plugin = self;
    const char *path = ((const struct conf *)conf)->path;
    struct users users = {0};

    int rc = users_read(path, &users, err);
    if (rc != STI_OK) {
        free(users.items);
        return sti_err_wrap(err, rc, "%.120s", path);
    }

    pthread_mutex_lock(&plugin->mu);
    free(plugin->users.items);
    plugin->users = users;
    pthread_mutex_unlock(&plugin->mu);
    return STI_OK;
}

static void destroy(void *self)
{
    struct htpasswd *plugin = self;

    pthread_mutex_destroy(&plugin->mu);
    free(plugin->users.items);
    free(plugin);
}

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    (void)host;

    struct htpasswd *plugin = calloc(1, sizeof *plugin);
    if (plugin == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    pthread_mutex_init(&plugin->mu, NULL);
    int rc = reload(plugin, conf, err);
    if (rc != STI_OK) {
        destroy(plugin);
        return rc;
    }

    *self = plugin;
    return STI_OK;
}

static const struct sti_option *const options[] = {
    STI_OPTION_STRING(struct conf, "path", path, NULL, 1, 4095,
                      "File with the users and their hashes. Each reload reads it again.",
                      .flags = STI_OPT_REQUIRED | STI_OPT_RELOADABLE | STI_OPT_FILE),
    NULL};

static const struct sti_identity identity = {
    .iface = {.struct_size = sizeof identity,
              .major = STI_IDENTITY_MAJOR,
              .minor = STI_IDENTITY_MINOR,
              .id = STI_IDENTITY_ID,
              .caps = STI_IDENTITY_PASSWORDS},
    .verify_password = verify_password,
    .still_valid = still_valid,
};
static const struct sti_iface *const provides[] = {&identity.iface, NULL};

static const struct sti_lifecycle life = {
    .struct_size = sizeof life,
    .create = create,
    .start = sti_stateless_start,
    .reload = reload,
    .stop = sti_stateless_stop,
    .destroy = destroy,
};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 3,
    .name = "htpasswd",
    .version = "0.1.0",
    .license = "Apache-2.0",
    .summary = "Logins from an htpasswd file.",
    .options = options,
    .conf_size = sizeof(struct conf),
    .provides = provides,
    .life = &life,
};
