/* cmd_dump.c -- `streamit dump`: its options, and the traversal of files and folders. */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "dump.h"
#include "lib/base/disk_reserve.h"
#include "lib/base/xalloc.h"

enum { DEPTH_MAX = 3 };
enum { OPT_VERIFY = CLI_OPT_OWN, OPT_RECORDS, OPT_QUIET };

/* ---- folders ------------------------------------------------------------------------------- */

struct listing {
    char **names; /* sorted */
    size_t count, capacity;
};

static int by_name(const void *a, const void *b)
{
    return strcmp(*(char *const *)a, *(char *const *)b);
}

static void list_free(struct listing *list)
{
    for (size_t i = 0; i < list->count; i++) {
        free(list->names[i]);
    }
    free(list->names);
    *list = (struct listing){0};
}

static int list_add(struct listing *list, const char *name)
{
    if (list->count == list->capacity) {
        size_t capacity = list->capacity == 0 ? 64 : list->capacity * 2;
        char **grown = realloc(list->names, capacity * sizeof *grown);
        if (grown == NULL) {
            return ENOMEM;
        }
        list->names = grown;
        list->capacity = capacity;
    }

    list->names[list->count++] = xstrdup(name);
    return 0;
}

/* List the names in an open folder, sorted. Returns 0 or an errno value. */
static int list_folder(int dir_fd, struct listing *list)
{
    *list = (struct listing){0};

    /* closedir closes the descriptor, so it must not be the caller's. */
    int fd = openat(dir_fd, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) {
        return errno;
    }

    DIR *dir = fdopendir(fd);
    if (dir == NULL) {
        int error = errno;
        (void)close(fd);
        return error;
    }

    int rc = 0;
    while (rc == 0) {
        const struct dirent *entry = readdir(dir);
        if (entry == NULL) {
            break;
        }
        if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0) {
            rc = list_add(list, entry->d_name);
        }
    }
    (void)closedir(dir);

    if (list->count > 1) {
        qsort(list->names, list->count, sizeof *list->names, by_name);
    }

    return rc;
}

int dump_file_kind(int dir_fd, const char *name, int64_t *base_offset)
{
    struct stat st;
    int kind = sti_log_file_kind(name, base_offset);
    if (kind != STI_LOG_FILE_OTHER && fstatat(dir_fd, name, &st, AT_SYMLINK_NOFOLLOW) == 0 &&
        !S_ISREG(st.st_mode)) {
        kind = STI_LOG_FILE_OTHER;
    }
    return kind;
}

bool dump_has_later_log(int dir_fd, int64_t base_offset)
{
    struct listing list;
    bool found = false;
    int64_t base;

    if (list_folder(dir_fd, &list) == 0) {
        for (size_t i = list.count; i > 0 && !found; i--) {
            found = dump_file_kind(dir_fd, list.names[i - 1], &base) == STI_LOG_FILE_LOG &&
                    base > base_offset;
        }
    }

    list_free(&list);
    return found;
}

static bool is_partition(int dir_fd, const struct listing *list)
{
    int64_t base;

    for (size_t i = 0; i < list->count; i++) {
        int kind = dump_file_kind(dir_fd, list->names[i], &base);
        if (kind == STI_LOG_FILE_LOG || kind == STI_LOG_FILE_META ||
            kind == STI_LOG_FILE_RECOVERY) {
            return true;
        }
    }
    return false;
}

bool dump_ends_with(const char *text, const char *suffix)
{
    size_t len = strlen(text), suffix_len = strlen(suffix);
    return len > suffix_len && strcmp(text + len - suffix_len, suffix) == 0;
}

static void dump_folder(struct dump *dump, int dir_fd, const char *path, int depth);

/* Handle an entry of a folder that is not a partition: a subfolder, a known file or another file.
 */
static void dump_entry(struct dump *dump, int dir_fd, const char *path, const char *name, int depth)
{
    struct dump_file file;
    struct stat st;

    if (fstatat(dir_fd, name, &st, AT_SYMLINK_NOFOLLOW) != 0) {
        return; /* it was removed meanwhile */
    }
    if (S_ISREG(st.st_mode) && dump_command_file(dump, dir_fd, path, name)) {
        return;
    }

    dump_file_begin(dump, &file, path, name, NULL, -1);
    if (S_ISDIR(st.st_mode) && depth < DEPTH_MAX && !dump_ends_with(name, ".deleted")) {
        int fd = openat(dir_fd, name, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW);
        if (fd < 0) {
            dump_failure(dump, &file, errno);
        } else {
            dump_folder(dump, fd, file.path, depth + 1);
        }
        return;
    }

    const char *kind = "not a StreamIt file, skipped";
    if (S_ISDIR(st.st_mode) && dump_ends_with(name, ".deleted")) {
        kind = "a deleted partition, removed at the next start";
    } else if (strcmp(name, "lock") == 0) {
        kind = "the lock of the data folder";
    } else if (strcmp(name, "last-end") == 0) {
        kind = "how the last node ended";
    } else if (strcmp(name, DISK_RESERVE_FILE) == 0) {
        kind = "space for a full disk";
    } else if (strncmp(name, "note-", strlen("note-")) == 0 && dump_ends_with(name, ".tmp")) {
        kind = "space for the next version of a note";
    }
    dump_file_begin(dump, &file, path, name, kind, -1);
}

/* Dump a folder, and close dir_fd. */
static void dump_folder(struct dump *dump, int dir_fd, const char *path, int depth)
{
    struct listing list;
    struct dump_file file;

    int rc = list_folder(dir_fd, &list);
    if (rc != 0) {
        dump_file_begin(dump, &file, path, "", NULL, -1);
        dump_failure(dump, &file, rc);
    } else if (is_partition(dir_fd, &list)) {
        dump_partition_folder(dump, dir_fd, path, list.names, list.count);
    } else {
        for (size_t i = 0; i < list.count && !cli_interrupted; i++) {
            dump_entry(dump, dir_fd, path, list.names[i], depth);
        }
    }

    list_free(&list);
    (void)close(dir_fd);
}

/* ---- a path -------------------------------------------------------------------------------- */

static int dump_one_file(struct dump *dump, const char *path)
{
    struct sti_err err;
    char *dir_copy = xstrdup(path);
    char *name_copy = xstrdup(path);
    int status = CLI_OK;

    const char *dir = dirname(dir_copy), *name = basename(name_copy);
    const char *shown = strchr(path, '/') == NULL ? "" : dir; /* as the user wrote it */
    int dir_fd = open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (dir_fd < 0) {
        sti_err_set(&err, STI_E_IO, "%.180s: %s", dir, strerror(errno));
        status = cli_error(err.code, &err);
    } else if (!dump_partition_file(dump, dir_fd, shown, name) &&
               !dump_command_file(dump, dir_fd, shown, name)) {
        sti_err_set(&err, STI_E_INVALID_ARGUMENT,
                    "%.180s: by its name this is no file of a partition or of the metadata log",
                    path);
        status = cli_error(err.code, &err);
    }

    if (dir_fd >= 0) {
        (void)close(dir_fd);
    }

    free(dir_copy);
    free(name_copy);
    return status;
}

static int dump_path(struct dump *dump, const char *path)
{
    struct sti_err err;
    struct stat st;

    if (stat(path, &st) != 0) {
        int code = errno == ENOENT ? STI_E_NOT_FOUND : STI_E_IO;
        sti_err_set(&err, code, "%.180s: %s", path, strerror(errno));
        return cli_error(code, &err);
    }

    if (S_ISREG(st.st_mode)) {
        return dump_one_file(dump, path);
    }

    int fd = S_ISDIR(st.st_mode) ? open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC) : -1;
    if (fd < 0) {
        sti_err_set(&err, STI_E_IO, "%.180s: %s", path,
                    S_ISDIR(st.st_mode) ? strerror(errno) : "neither a file nor a folder");
        return cli_error(STI_E_IO, &err);
    }

    dump_folder(dump, fd, path, 0);
    return CLI_OK;
}

static int run(struct cli *cli, int argc, char **argv)
{
    struct dump dump = {.cli = cli};
    int status, option;

    cli->arguments = INT_MAX;
    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        dump.verify = dump.verify || option == OPT_VERIFY;
        dump.records = dump.records || option == OPT_RECORDS;
        dump.quiet = dump.quiet || option == OPT_QUIET;
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (optind == argc) {
        return cli_usage(cli, "expected a file or a folder");
    }

    status = CLI_OK;
    for (int i = optind; i < argc && !cli_interrupted && ferror(stdout) == 0; i++) {
        if (dump_path(&dump, argv[i]) != CLI_OK) {
            status = CLI_FAILED;
        }
    }

    int verdict = dump_end(&dump);
    return verdict != CLI_OK ? verdict : status;
}

static const struct cli_option dump_options[] = {
    {"PATH...", NULL, CLI_ARGUMENT,
     "a .log, .index, .timeindex or small file; the folder of a partition; or one that holds such "
     "folders, up to a node's whole data folder"},
    {"verify", NULL, OPT_VERIFY, "check the files; exit status 1 if anything is corrupt"},
    {"records", NULL, OPT_RECORDS, "also print the records of each batch, decompressed"},
    {"quiet", NULL, OPT_QUIET, "print only problems and the totals"},
    {0},
};
const struct cli_command cli_dump = {
    "dump", "inspect a node's data files offline",
    "It reads the files directly and changes nothing, so the node may be running. For each "
    "damaged\n"
    "file it prints the first problem on standard error:\n"
    "  error: DATA_LOSS: FILE: position N: sentence\n"
    "Incomplete data at the end of a log is a warning: the next start removes it.\n\n"
    "Example:\n"
    "  streamit dump --verify --quiet /var/lib/streamit\n",
    run, dump_options};
