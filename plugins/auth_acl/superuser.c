/* superuser.c -- makes sure that a superuser can always log in.
 *
 * A cluster node gets the users only after it has joined, which is too late to refuse the start. So
 * a marker file in the data folder names a superuser that is known to exist. A node without the
 * marker needs the password file, or a superuser with a certificate or of an identity provider.
 */
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "auth_acl.h"
#include "streamit/text.h"

/* Strip "User:" from a principal. Other names, such as "Cert:app", stay unchanged. */
static const char *short_name(const char *principal)
{
    return acl_is(principal, ACL_USER) ? principal + ACL_KIND_LEN : principal;
}

bool acl_is_superuser(const struct acl_conf *conf, const char *principal)
{
    for (size_t i = 0; i < conf->superusers.count; i++) {
        if (strcmp(short_name(conf->superusers.items[i]), short_name(principal)) == 0) {
            return true;
        }
    }
    return false;
}

/* Return the first superuser that logs in by password, or NULL. With `state`, the user must
 * exist. */
static const char *first_user(const struct acl_conf *conf, const struct acl_state *state)
{
    for (size_t i = 0; i < conf->superusers.count; i++) {
        const char *name = short_name(conf->superusers.items[i]);
        if (acl_is(name, ACL_CERT) || acl_is_provided(name)) {
            continue;
        }
        if (state == NULL || acl_user_find(state, name) != NULL) {
            return name;
        }
    }
    return NULL;
}

/* True if a superuser is of this kind: ACL_CERT or ACL_OIDC. */
static bool has_kind(const struct acl_conf *conf, const char *kind)
{
    bool found = false;
    for (size_t i = 0; i < conf->superusers.count; i++) {
        found = found || acl_is(conf->superusers.items[i], kind);
    }
    return found;
}

/* True if an identity provider of this node can log a superuser in. */
static bool has_provided_superuser(const struct acl *acl, const struct acl_conf *conf)
{
    bool found = false;
    for (size_t i = 0; i < conf->superusers.count; i++) {
        found = found || acl_has_provider(acl, conf->superusers.items[i]);
    }
    return found;
}

/* Read a small file without its last newline. Follows symbolic links. @return 0 or an errno
 * value */
static int line_read(const char *path, char *out, size_t size)
{
    int fd = open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    ssize_t len = fd < 0 ? -1 : read(fd, out, size - 1);
    int error = len < 0 ? errno : 0;

    if (len > 0 && out[len - 1] == '\n') {
        len -= len > 1 && out[len - 2] == '\r' ? 2 : 1;
    }

    out[len < 0 ? 0 : len] = '\0';
    if (fd >= 0) {
        (void)close(fd);
    }
    return error;
}

/* Read the password file, and add or upgrade the first superuser unless `job` is NULL. */
static int from_password_file(const struct acl_conf *conf, const struct acl_job *job,
                              struct sti_err *err)
{
    const char *path = conf->superuser_password_file;
    const char *name = first_user(conf, NULL);
    char password[ACL_PASSWORD_MAX + 64] = ""; /* with room for a byte order mark and blank lines */

    if (path == NULL || name == NULL) {
        return sti_err_set(err, STI_E_CONFIG,
                           "no superuser could log in: set superuser_password_file to a file with "
                           "the password of the first user in superusers");
    }

    int error = line_read(path, password, sizeof password);
    const char *text = password;
    size_t len = strlen(password);
    const char *why = error != 0 ? strerror(error) : sti_text_trim(&text, &len);
    memmove(password, text, len);
    password[len] = '\0';

    int rc;
    if (why != NULL) {
        rc = sti_err_set(err, STI_E_CONFIG, "%s", why);
    } else {
        rc = acl_password_check(conf, password, err);
    }

    if (rc == STI_OK && job != NULL) {
        const struct acl_user *user = acl_user_find(job->state, name);
        if (user == NULL) {
            acl_password_store(job, name, password);
        } else {
            (void)acl_password_keep(job, user, password);
        }
    }

    explicit_bzero(password, sizeof password);
    if (rc == STI_OK) {
        return STI_OK;
    }

    /* The message omits the path: the option may hold the password itself by mistake. */
    return sti_err_wrap(err, STI_E_CONFIG,
                        "superuser %.60s needs a password at the first start of a "
                        "node: superuser_password_file",
                        name);
}

static bool has_marker(const struct acl *acl, const struct acl_conf *conf)
{
    char path[PATH_MAX], name[ACL_USER_MAX + 1];
    (void)snprintf(path, sizeof path, "%s/%s/superuser", acl->host->node->data_dir,
                   acl->host->instance);
    return line_read(path, name, sizeof name) == 0 && acl_is_superuser(conf, name);
}

/* Write the marker file. If this fails, the next start needs the password file. */
static void write_marker(const struct acl *acl, const struct acl_conf *conf, const char *name)
{
    char path[PATH_MAX];
    if (has_marker(acl, conf)) {
        return;
    }

    (void)snprintf(path, sizeof path, "%s/%s", acl->host->node->data_dir, acl->host->instance);
    (void)mkdir(path, 0750);

    int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd >= 0) {
        (void)sti_file_replace(fd, "superuser", name, strlen(name), true);
        (void)close(fd);
    }
}

static int names_check(const struct acl *acl, const struct acl_conf *conf, struct sti_err *err)
{
    for (size_t i = 0; i < conf->superusers.count; i++) {
        const char *principal = conf->superusers.items[i];
        if ((strchr(principal, ':') != NULL ? acl_principal_check(principal, err)
                                            : acl_user_check(principal, err)) != STI_OK) {
            return sti_err_wrap(err, STI_E_CONFIG, "superusers[%zu]", i);
        }
        if (principal_is_plugin(principal)) {
            return sti_err_set(err, STI_E_CONFIG, "superusers[%zu]: a plugin cannot be a superuser",
                               i);
        }
        if (acl_type_check(acl, principal, err) != STI_OK) {
            return sti_err_wrap(err, STI_E_CONFIG, "superusers[%zu]", i);
        }
    }

    return conf->superusers.count > 0
               ? STI_OK
               : sti_err_set(err, STI_E_CONFIG,
                             "superusers is empty, so nobody could create users and rules: set "
                             "superusers = [ \"admin\" ] and superuser_password_file");
}

int acl_superuser_check(struct acl *acl, const struct acl_conf *conf, struct sti_err *err)
{
    int rc = names_check(acl, conf, err);
    if (rc != STI_OK ||
        (has_kind(conf, ACL_CERT) && (acl->offers & STI_OFFERS_CERTIFICATES) != 0)) {
        return rc;
    }

    bool has_provided = has_provided_superuser(acl, conf);
    if (!has_provided && first_user(conf, NULL) == NULL) {
        return sti_err_set(err, STI_E_CONFIG, "no superuser could log in: %s",
                           has_kind(conf, ACL_OIDC)
                               ? "Oidc:NAME needs the plugin auth_oidc of this version"
                               : "all need a certificate, but no gRPC or Kafka listener has "
                                 "tls_client_certificate");
    }
    if ((acl->offers & STI_OFFERS_TLS) == 0 && !conf->allow_plaintext) {
        return sti_err_set(
            err, STI_E_CONFIG,
            "no superuser could log in: %s need TLS, but no gRPC or Kafka listener has it. "
            "Set tls, or allow_plaintext in auth_acl",
            has_provided ? "passwords and tokens" : "passwords");
    }

    if (has_provided) {
        return STI_OK;
    }
    if (acl->host->node_state(acl->host->ctx) == STI_NODE_STARTING) {
        return has_marker(acl, conf) ? STI_OK : from_password_file(conf, NULL, err);
    }

    struct acl_state *state = acl_get(acl); /* a reload creates no user */
    const char *name = first_user(conf, state);
    sti_shared_unref(&state->shared);

    if (name == NULL) {
        return sti_err_set(err, STI_E_CONFIG,
                           "no superuser could log in: none of them exists. Create one first, or "
                           "restart with superuser_password_file");
    }

    write_marker(acl, conf, name);
    return STI_OK;
}

int acl_bootstrap(const struct acl_job *job, struct sti_err *err)
{
    struct acl *acl = job->acl;
    const struct acl_conf *conf = job->conf;

    /* All nodes derive the key for the tokens of a provider's users from this entry. */
    bool needs_salt =
        (acl->provider_caps & STI_IDENTITY_PASSWORDS) != 0 && !job->state->has_salt_key;
    if (needs_salt) {
        acl_salt_store(job);
        return STI_OK;
    }

    const char *existing = first_user(conf, job->state);
    if (existing != first_user(conf, NULL) && from_password_file(conf, job, err) == STI_OK) {
        const struct sti_audit event = {.struct_size = sizeof event,
                                        .allowed = true,
                                        .action = "create",
                                        .resource = "user",
                                        .name = first_user(conf, NULL),
                                        .reason = "superuser_password_file"};

        (void)acl->host->audit(acl->host->ctx, &event);
        return STI_OK;
    }

    if (existing != NULL) {
        write_marker(acl, conf, existing);
    }

    /* An earlier release may have stored the superuser with only one verifier. */
    bool first_exists = existing != NULL && existing == first_user(conf, NULL);
    if (first_exists && acl_user_find(job->state, existing)->has_old_form) {
        (void)from_password_file(conf, job, NULL);
    }

    /* A superuser with a certificate or of an identity provider needs no stored user. */
    bool has_superuser =
        existing != NULL || has_kind(conf, ACL_CERT) || has_provided_superuser(acl, conf);
    return has_superuser ? STI_OK : STI_E_CONFIG;
}
