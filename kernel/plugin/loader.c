/* loader.c -- checks the permissions of a plugin file, maps it, and checks its descriptor. */
#include "kernel/plugin/loader.h"

#include <ctype.h>
#include <dlfcn.h>
#include <elf.h>
#include <errno.h>
#include <inttypes.h>
#include <libgen.h>
#include <limits.h>
#include <link.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include <apr_strings.h>

#include "kernel/config/option.h"
#include "kernel/plugin/calls.h"
#include "kernel/plugin/interfaces.h"

enum { HEAD_BYTES = 16, NAME_MAX_BYTES = 64, INTERFACES_MAX = 32, LINKS_MAX = 40 };

/* ---- the descriptor ------------------------------------------------------------------------ */

/* Check the first 16 bytes of a descriptor, and its size. */
static int check_head(const struct sti_plugin *desc, size_t known, struct sti_err *err)
{
    /* `known` is the size of the symbol. No field is read before it is known to exist. */
    if (known < HEAD_BYTES) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "symbol sti_plugin has %zu bytes, expected at least %d: not a StreamIt "
                           "plugin",
                           known, HEAD_BYTES);
    }
    if (desc->magic != STI_PLUGIN_MAGIC) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "magic 0x%08" PRIx32 ", kernel expects 0x%08" PRIx32
                           ": not a StreamIt plugin, or built for another byte order",
                           desc->magic, STI_PLUGIN_MAGIC);
    }

    if (desc->abi_major != STI_ABI_MAJOR) {
        const char *remedy = "rebuild the plugin against this SDK";
        if (desc->abi_major > STI_ABI_MAJOR) {
            remedy = "upgrade StreamIt or rebuild the plugin";
        }
        return sti_err_set(err, STI_E_ABI_MISMATCH,
                           "plugin ABI %u.%u, kernel provides %u.%u (abi_major %u, expected %u): "
                           "%s",
                           desc->abi_major, desc->abi_minor, STI_ABI_MAJOR, STI_ABI_MINOR,
                           desc->abi_major, STI_ABI_MAJOR, remedy);
    }

    /* An older plugin works, but a newer one could call services that this kernel lacks. */
    if (desc->abi_minor > STI_ABI_MINOR) {
        return sti_err_set(
            err, STI_E_ABI_MISMATCH,
            "plugin ABI %u.%u, kernel provides %u.%u (needs %u.%u or later): upgrade "
            "StreamIt or rebuild the plugin (abi_minor)",
            desc->abi_major, desc->abi_minor, STI_ABI_MAJOR, STI_ABI_MINOR, desc->abi_major,
            desc->abi_minor);
    }
    if (desc->struct_size < sizeof *desc || desc->struct_size > known) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "struct_size %" PRIu32
                           ", expected at least %zu and at most the symbol's "
                           "%zu: rebuild the plugin against this SDK",
                           desc->struct_size, sizeof *desc, known);
    }

    return STI_OK;
}

static bool name_is_valid(const char *name)
{
    size_t len = name == NULL ? 0 : strnlen(name, NAME_MAX_BYTES + 1);
    if (len == 0 || len > NAME_MAX_BYTES) {
        return false;
    }

    for (size_t i = 0; i < len; i++) {
        unsigned char c = (unsigned char)name[i];
        if (!islower(c) && !isdigit(c) && c != '_') {
            return false;
        }
    }
    return true;
}

static int check_identity(const struct sti_plugin *desc, bool *optional, struct sti_err *err)
{
    if ((desc->flags & ~STI_PLUGIN_FLAGS) != 0) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "flags 0x%" PRIx32
                           ", kernel supports 0x%x: upgrade StreamIt or rebuild the plugin",
                           desc->flags, STI_PLUGIN_FLAGS);
    }

    /* Set this early: it decides whether one of the later errors fails the start. */
    *optional = (desc->flags & STI_PLUGIN_OPTIONAL) != 0;

    if (!name_is_valid(desc->name)) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "name '%.80s', expected 1 to %d lower-case letters, digits and '_': "
                           "rename the plugin",
                           desc->name == NULL ? "(null)" : desc->name, NAME_MAX_BYTES);
    }

    const char *const texts[] = {desc->version, desc->license, desc->summary};
    static const char *const names[] = {"version", "license", "summary"};
    for (size_t i = 0; i < countof(texts); i++) {
        if (texts[i] == NULL || texts[i][0] == '\0') {
            return sti_err_set(err, STI_E_PLUGIN_REFUSED, "%s is %s, expected a text: fill it in",
                               names[i], texts[i] == NULL ? "null" : "empty");
        }
    }

    return STI_OK;
}

static int check_lifecycle(const struct sti_lifecycle *life, struct sti_err *err)
{
    if (life == NULL) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED, "life is null, expected a lifecycle table");
    }
    if (life->struct_size < sizeof *life) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "life: struct_size %" PRIu32 ", expected at least %zu: rebuild the "
                           "plugin",
                           life->struct_size, sizeof *life);
    }

    /* `drain` and `reload` are optional. */
    const char *missing = NULL;
    if (life->create == NULL) {
        missing = "create";
    } else if (life->start == NULL) {
        missing = "start";
    } else if (life->stop == NULL) {
        missing = "stop";
    } else if (life->destroy == NULL) {
        missing = "destroy";
    }
    if (missing != NULL) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "life: slot %s is null, expected a function: fill it in", missing);
    }

    return STI_OK;
}

static int check_options(apr_pool_t *scratch, const struct sti_plugin *desc, struct sti_err *err)
{
    int status = kernel_option_check_table(scratch, desc->options, desc->conf_size, err);
    if (status != STI_OK) {
        return status;
    }

    /* In the section of an instance, `file` names the plugin's library. */
    for (size_t i = 0; desc->options != NULL && desc->options[i] != NULL; i++) {
        if (strcmp(desc->options[i]->key, "file") == 0) {
            return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                               "option 'file': the kernel reserves this key: rename the option");
        }
    }
    return STI_OK;
}

static int check_provides(const struct sti_plugin *desc, struct sti_err *err)
{
    for (size_t i = 0; desc->provides != NULL && desc->provides[i] != NULL; i++) {
        if (i >= INTERFACES_MAX) {
            return sti_err_set(err, STI_E_PLUGIN_REFUSED, "provides: more than %d interfaces",
                               INTERFACES_MAX);
        }

        int status = kernel_interface_check(desc->provides[i], err);
        if (status != STI_OK) {
            return status;
        }

        for (size_t k = 0; k < i; k++) {
            if (strcmp(desc->provides[k]->id, desc->provides[i]->id) == 0) {
                return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                                   "provides: %s is listed in rows %zu and %zu: keep one",
                                   desc->provides[i]->id, k, i);
            }
        }
    }

    return STI_OK;
}

static int check_needs(const struct sti_plugin *desc, struct sti_err *err)
{
    for (size_t i = 0; desc->needs != NULL && desc->needs[i] != NULL; i++) {
        const struct sti_requirement *need = desc->needs[i];
        if (i >= INTERFACES_MAX) {
            return sti_err_set(err, STI_E_PLUGIN_REFUSED, "needs: more than %d interfaces",
                               INTERFACES_MAX);
        }
        if (need->struct_size < sizeof *need) {
            return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                               "needs: row %zu: struct_size %" PRIu32 ", expected at least %zu: "
                               "rebuild the plugin",
                               i, need->struct_size, sizeof *need);
        }

        if (need->iface == NULL || need->iface[0] == '\0') {
            return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                               "needs: row %zu: iface is empty, expected an interface", i);
        }

        const struct kernel_interface *known = kernel_interface_find(need->iface);
        if (known != NULL && (need->major != known->major || need->minor > known->minor)) {
            return sti_err_set(
                err, STI_E_ABI_MISMATCH,
                "needs %s %u.%u, kernel supports %u.%u: upgrade StreamIt or rebuild the plugin",
                need->iface, need->major, need->minor, known->major, known->minor);
        }
        if (kernel_interface_check_need(need->iface, need->major, need->minor, err) != STI_OK) {
            return STI_E_ABI_MISMATCH;
        }
    }

    return STI_OK;
}

int kernel_loader_check(apr_pool_t *scratch, const struct sti_plugin *desc, size_t known,
                        bool *optional, struct sti_err *err)
{
    *optional = false;

    /* The head comes first: it proves that the other fields exist. */
    int status = check_head(desc, known, err);
    if (status != STI_OK) {
        return status;
    }

    status = check_identity(desc, optional, err);
    if (status != STI_OK) {
        return status;
    }

    status = check_lifecycle(desc->life, err);
    if (status != STI_OK) {
        return status;
    }

    status = check_options(scratch, desc, err);
    if (status != STI_OK) {
        return status;
    }

    status = check_provides(desc, err);
    if (status != STI_OK) {
        return status;
    }

    return check_needs(desc, err);
}

/* ---- the file ------------------------------------------------------------------------------ */

int kernel_loader_default_dir(apr_pool_t *pool, const char **dir, struct sti_err *err)
{
    char program[PATH_MAX];
    ssize_t len = readlink("/proc/self/exe", program, sizeof program - 1);
    if (len < 0) {
        return sti_err_set(err, STI_E_IO, "cannot find the program's own folder: %s",
                           strerror(errno));
    }
    program[len] = '\0';

    /* From PREFIX/bin/streamitd to PREFIX, so that an installation can be moved. */
    for (int up = 0; up < 2; up++) {
        char *slash = strrchr(program, '/');
        if (slash != NULL) {
            *slash = '\0';
        }
    }

    *dir = apr_pstrcat(pool, program, "/lib/streamit", NULL);
    return STI_OK;
}

/* True if a plugin file may belong to this user: root, the user of this process, or the owner of
 * the program, who could replace the program anyway. */
static bool owner_is_trusted(uid_t owner)
{
    if (owner == 0 || owner == geteuid()) {
        return true;
    }

    struct stat program;
    return stat("/proc/self/exe", &program) == 0 && owner == program.st_uid;
}

enum path_part { PART_FILE, PART_FOLDER, PART_FOLDER_ABOVE };

/* Refuse a file or folder that an untrusted user can change. */
static int check_writers(const char *path, enum path_part part, struct sti_err *err)
{
    const char *what = part == PART_FILE ? "file" : "folder";

    struct stat st;
    if (stat(path, &st) != 0) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED, "%s %s: %s", what, path, strerror(errno));
    }
    if (!S_ISDIR(st.st_mode) && !S_ISREG(st.st_mode)) {
        /* Opening a pipe would block until it has a writer. */
        return sti_err_set(err, STI_E_PLUGIN_REFUSED, "%s %s: neither a file nor a folder", what,
                           path);
    }
    if (!owner_is_trusted(st.st_uid)) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "%s %s belongs to user %u, expected root or the user who runs this "
                           "program (%u): chown it",
                           what, path, (unsigned)st.st_uid, (unsigned)geteuid());
    }

    mode_t forbidden = S_IWGRP | S_IWOTH;
    if (part == PART_FOLDER_ABOVE) {
        /* Its group may write to it, as is usual for /usr/local. With the sticky bit others may
     * too, because they cannot rename what is not theirs. */
        bool is_sticky = (st.st_mode & S_ISVTX) != 0;
        forbidden = is_sticky ? 0 : S_IWOTH;
    }
    if ((st.st_mode & forbidden) != 0) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "%s %s may be written by others (mode %04o, expected %04o): chmod go-w "
                           "it",
                           what, path, (unsigned)st.st_mode & 07777u,
                           (unsigned)st.st_mode & 07777u & ~(unsigned)(S_IWGRP | S_IWOTH));
    }

    return STI_OK;
}

static bool contains(const char *dir, const char *path)
{
    size_t len = strlen(dir);
    bool is_root = len == 1;
    return is_root || (strncmp(path, dir, len) == 0 && path[len] == '/');
}

/* Check the file, its folder, and the folders above it, up to one that also contains the program.
 */
static int check_path(apr_pool_t *pool, const char *path, struct sti_err *err)
{
    char program[PATH_MAX];
    ssize_t len = readlink("/proc/self/exe", program, sizeof program - 1);
    program[len < 0 ? 0 : len] = '\0';

    int status = check_writers(path, PART_FILE, err);
    if (status != STI_OK) {
        return status;
    }

    char *dir = dirname(apr_pstrdup(pool, path));
    status = check_writers(dir, PART_FOLDER, err);
    if (status != STI_OK) {
        return status;
    }

    /* Whoever can change a folder above the program could replace the program anyway. */
    for (dir = dirname(dir); !contains(dir, program); dir = dirname(dir)) {
        status = check_writers(dir, PART_FOLDER_ABOVE, err);
        if (status != STI_OK) {
            return status;
        }
    }
    return STI_OK;
}

/* Check the given path, every symbolic link on the way, and the file at the end. The owner of a
 * link could redirect it, even between this check and the loading.
 * @param path  in and out: the file to load; on return it contains no links */
static int check_rights(apr_pool_t *pool, const char **path, struct sti_err *err)
{
    char target[PATH_MAX];
    const char *step = *path;

    int status = check_path(pool, step, err);
    if (status != STI_OK) {
        return status;
    }

    for (int i = 0; i < LINKS_MAX; i++) {
        ssize_t len = readlink(step, target, sizeof target - 1);
        if (len <= 0) {
            break;
        }

        target[len] = '\0';
        if (target[0] == '/') {
            step = apr_pstrdup(pool, target);
        } else {
            step = apr_pstrcat(pool, dirname(apr_pstrdup(pool, step)), "/", target, NULL);
        }

        status = check_path(pool, step, err);
        if (status != STI_OK) {
            return status;
        }
    }

    /* The loop follows only the last part of a path, but folders can be links too. */
    if (realpath(*path, target) == NULL || strcmp(*path, target) == 0) {
        return STI_OK;
    }
    *path = apr_pstrdup(pool, target);
    return check_path(pool, target, err);
}

/* Map the library, and get the size of its descriptor from the symbol table. */
static int map_library(struct kernel_plugin *plugin, size_t *known, struct sti_err *err)
{
    /* RTLD_NOW finds a missing symbol here, and not in the middle of a request. Sanitizers need the
     * code for their reports at exit. */
    int mode = RTLD_NOW | RTLD_LOCAL | (STREAMIT_SANITIZED ? RTLD_NODELETE : 0);

    /* A reload compares with this, to see whether the file has changed. */
    (void)stat(plugin->path, &plugin->loaded);

    plugin->library = dlopen(plugin->path, mode);
    if (plugin->library == NULL) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED, "cannot be loaded: %s", dlerror());
    }

    const struct sti_plugin *desc = dlsym(plugin->library, "sti_plugin");
    Dl_info info;
    const ElfW(Sym) *symbol = NULL;
    if (desc == NULL || dladdr1(desc, &info, (void **)(void *)&symbol, RTLD_DL_SYMENT) == 0 ||
        symbol == NULL) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "it exports no symbol sti_plugin: not a StreamIt plugin");
    }
    if (ELF64_ST_TYPE(symbol->st_info) != STT_OBJECT) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "symbol sti_plugin is not a data object: not a StreamIt plugin");
    }

    *known = symbol->st_size;
    plugin->desc = desc;
    return STI_OK;
}

static int refuse(struct kernel_plugin *plugin, int status, struct sti_err *err)
{
    kernel_loader_close(plugin);
    return sti_err_wrap(err, status, "%s", plugin->file);
}

int kernel_loader_open(apr_pool_t *pool, const char *dir, const char *file,
                       struct kernel_plugin *out, struct sti_err *err)
{
    const char *slash = strrchr(file, '/');
    *out = (struct kernel_plugin){.file = slash == NULL ? file : slash + 1, .path = file};
    if (file[0] == '\0' || (slash != NULL && file[0] != '/')) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "file '%s': expected a bare name or an absolute path", file);
    }

    if (slash == NULL) {
        out->path = apr_pstrcat(pool, dir, "/", file, NULL);
    }
    if (slash == NULL && access(out->path, F_OK) != 0 && errno == ENOENT) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "%s: file %s: %s: check the name, install the plugin's package, or see "
                           "if the build has left it out",
                           file, out->path, strerror(ENOENT));
    }

    /* The permissions come first, because mapping a library already runs its constructors. */
    int status = check_rights(pool, &out->path, err);
    if (status != STI_OK) {
        return refuse(out, status, err);
    }

    /* A constructor can crash, and so can the check of a descriptor with an invalid pointer. */
    struct kernel_call call;
    size_t known = 0;
    kernel_plugin_files_add(out->path, "");
    kernel_call_begin_file(&call, out->path, "load");
    status = map_library(out, &known, err);
    if (status == STI_OK) {
        status = kernel_loader_check(pool, out->desc, known, &out->optional, err);
    }
    kernel_call_end(&call);

    if (status != STI_OK) {
        return refuse(out, status, err);
    }

    /* The flag can be read only after dlopen. A second dlopen adds RTLD_NODELETE permanently. */
    if ((out->desc->flags & STI_PLUGIN_RESIDENT) != 0) {
        void *again = dlopen(out->path, RTLD_NOW | RTLD_LOCAL | RTLD_NOLOAD | RTLD_NODELETE);
        if (again != NULL) {
            (void)dlclose(again);
        }
    }

    return STI_OK;
}

int kernel_loader_builtin(apr_pool_t *pool, const struct sti_plugin *desc,
                          struct kernel_plugin *out, struct sti_err *err)
{
    *out = (struct kernel_plugin){.desc = desc, .file = "built in", .path = ""};
    int status = kernel_loader_check(pool, desc, sizeof *desc, &out->optional, err);
    if (status != STI_OK) {
        return refuse(out, status, err);
    }
    return STI_OK;
}

bool kernel_loader_is_loaded(const struct kernel_plugin *plugin, const char *path)
{
    struct stat now;
    if (stat(path, &now) != 0) {
        return false;
    }

    /* A file that was overwritten in place keeps its inode. */
    const struct stat *then = &plugin->loaded;
    bool same_file = now.st_dev == then->st_dev && now.st_ino == then->st_ino;
    bool same_time =
        now.st_mtim.tv_sec == then->st_mtim.tv_sec && now.st_mtim.tv_nsec == then->st_mtim.tv_nsec;
    return same_file && same_time;
}

void kernel_loader_note(apr_hash_t *mapped, const struct kernel_plugin *plugin)
{
    apr_pool_t *pool = apr_hash_pool_get(mapped);
    struct kernel_plugin *known = apr_hash_get(mapped, plugin->path, APR_HASH_KEY_STRING);
    if (known == NULL) {
        known = apr_pcalloc(pool, sizeof *known);
        apr_hash_set(mapped, apr_pstrdup(pool, plugin->path), APR_HASH_KEY_STRING, known);
    }
    known->loaded = plugin->loaded;
}

bool kernel_loader_is_stale(apr_hash_t *mapped, const char *path)
{
    char real[PATH_MAX];
    if (realpath(path, real) == NULL) {
        return false;
    }

    const struct kernel_plugin *known = apr_hash_get(mapped, real, APR_HASH_KEY_STRING);
    if (known == NULL || kernel_loader_is_loaded(known, real)) {
        return false;
    }

    /* The file has changed. That matters only if its old code is still mapped. */
    void *library = dlopen(real, RTLD_NOW | RTLD_LOCAL | RTLD_NOLOAD);
    if (library == NULL) {
        return false;
    }
    (void)dlclose(library);
    return true;
}

void kernel_loader_close(struct kernel_plugin *plugin)
{
    plugin->desc = NULL;
    if (plugin->library != NULL) {
        struct kernel_call call;
        kernel_call_begin_file(&call, plugin->path, "unload");
        (void)dlclose(plugin->library);
        kernel_call_end(&call);

        plugin->library = NULL;
    }
}
