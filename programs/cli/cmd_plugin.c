/* cmd_plugin.c -- `plugin new` creates a plugin from a template; `plugin check` tests whether the
 * kernel would load a file.
 */
#include <errno.h>
#include <limits.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cli.h"
#include "kernel/node.h"

/* ---- plugin new ---------------------------------------------------------------------------- */

static const char *const interfaces[] = {
    "storage", "transport", "metrics",   "metadata", "replication", "assignment", "auth",
    "peer",    "objects",   "validator", "protocol", "identity",    "http",       NULL};
static const char *const languages[] = {"c", "c++", NULL};

/* A placeholder in a template, and its replacement. */
struct word {
    const char *from, *to;
};

/* Copy a template file, and replace its placeholders.
 * @param words  ends with an element whose `from` is NULL */
static int copy(const char *from, const char *to, const struct word *words, struct sti_err *err)
{
    FILE *in = fopen(from, "re");
    if (in == NULL) {
        return sti_err_set(err, STI_E_IO, "%s: %s", from, strerror(errno));
    }

    FILE *out = fopen(to, "wxe"); /* "x": never overwrite the user's work */
    if (out == NULL) {
        int rc = sti_err_set(err, STI_E_IO, "%s: %s", to, strerror(errno));
        (void)fclose(in);
        return rc;
    }

    char *line = NULL;
    size_t size = 0;
    while (getline(&line, &size, in) > 0) {
        for (const char *at = line; *at != '\0';) {
            const struct word *word = words;
            while (word->from != NULL && strncmp(at, word->from, strlen(word->from)) != 0) {
                word++;
            }

            if (word->from != NULL) {
                fputs(word->to, out);
                at += strlen(word->from);
            } else {
                putc(*at++, out);
            }
        }
    }

    int rc = STI_OK;
    if (ferror(in)) {
        rc = sti_err_set(err, STI_E_IO, "%s: %s", from, strerror(errno));
    }
    free(line);
    (void)fclose(in);

    /* The output is buffered, so a full disk may show only now. */
    if (fclose(out) != 0 && rc == STI_OK) {
        rc = sti_err_set(err, STI_E_IO, "%s: %s", to, strerror(errno));
    }

    return rc;
}

int cli_find_prefix(char *prefix, struct sti_err *err)
{
    ssize_t len = readlink("/proc/self/exe", prefix, PATH_MAX - 1);
    if (len < 0) {
        return sti_err_set(err, STI_E_IO, "cannot find the program's own folder: %s",
                           strerror(errno));
    }

    prefix[len] = '\0';

    /* Remove the name of the program, then that of its folder. */
    for (int up = 0; up < 2; up++) {
        char *slash = strrchr(prefix, '/');
        if (slash == NULL) {
            break;
        }
        *slash = '\0';
    }
    return STI_OK;
}

static int make_plugin(const char *interface, const char *name, bool cpp, struct sti_err *err)
{
    char prefix[PATH_MAX], folder[PATH_MAX], lib[PATH_MAX + 64], source[80];
    char from[PATH_MAX + 256], to[2 * sizeof source], conform[PATH_MAX + 128] = "";

    int rc = cli_find_prefix(prefix, err);
    if (rc != STI_OK) {
        return rc;
    }

    (void)snprintf(from, sizeof from, "%s/" STREAMIT_TEMPLATES, prefix);
    if (access(from, R_OK) != 0) {
        return sti_err_set(err, STI_E_NOT_FOUND,
                           "%.160s: %s: install the SDK (make install, or libstreamit-dev)", from,
                           strerror(errno));
    }

    (void)snprintf(lib, sizeof lib, "%s/" STREAMIT_LIBDIR, prefix);
    (void)snprintf(from, sizeof from, "%s/streamit/%s.so", lib, name);

    if (strcmp(name, "broker") == 0 || strcmp(name, "node") == 0 || access(from, F_OK) == 0) {
        return sti_err_set(err, STI_E_ALREADY_EXISTS,
                           "%s is the name of a part of StreamIt: choose another one", name);
    }
    if (mkdir(name, 0755) != 0) {
        return errno == EEXIST ? sti_err_set(err, STI_E_ALREADY_EXISTS,
                                             "%s exists already: nothing was changed", name)
                               : sti_err_set(err, STI_E_IO, "%s: %s", name, strerror(errno));
    }
    if (realpath(name, folder) == NULL) {
        return sti_err_set(err, STI_E_IO, "%s: %s", name, strerror(errno));
    }

    /* The type of an identity provider's users. A name begins with a small letter. */
    char type[sizeof source];
    (void)snprintf(type, sizeof type, "%c%s", name[0] - 'a' + 'A', name + 1);

    const char *login = "";
    (void)snprintf(source, sizeof source, "%s%s", name, cpp ? ".cc" : ".c");
    if (strcmp(interface, "peer") == 0) { /* the template wraps another peer plugin */
        (void)snprintf(conform, sizeof conform,
                       " --with \"%s/streamit/peer_sim.so\" --set through=with1", lib);
    } else if (strcmp(interface, "identity") == 0) {
        (void)snprintf(conform, sizeof conform,
                       " --set password=change-me --login alice:change-me");
        login =
            "\nexport STREAMIT_USER=alice STREAMIT_PASSWORD=change-me STREAMIT_ALLOW_PLAINTEXT=1";
    } else if (strcmp(interface, "objects") == 0) {
        (void)snprintf(conform, sizeof conform, " --set 'path={dir}' --outage path=missing");
    } else if (strcmp(interface, "transport") == 0) {
        (void)snprintf(conform, sizeof conform, " --set port=0 --request produce.request");
    } else if (strcmp(interface, "protocol") == 0 || strcmp(interface, "http") == 0) {
        (void)snprintf(conform, sizeof conform, " --request produce.request");
    }

    /* A validator whose source was replaced must also build without Jansson. */
    const char *libs = strcmp(interface, "validator") == 0
                           ? " $(shell pkg-config --silence-errors --libs jansson)"
                           : "";

    /* The test of an HTTP handler uses its port. Other plugins have none, or an unknown protocol. */
    const char *test = strcmp(interface, "http") == 0 ? "http_test" : "test";
    const struct word words[] = {{"validator_json", name},
                                 {"@LIBS@", libs},
                                 {"myplugin", name},
                                 {"@FOLDER@", folder},
                                 {"@PREFIX@", prefix},
                                 {"@LIBDIR@", lib},
                                 {"@INTERFACE@", interface},
                                 {"@CONFORM@", conform},
                                 {"@TYPE@", type},
                                 {"@LOGIN@", login},
                                 {NULL, NULL}};
    const struct {
        const char *stem, *ending, *to;
    } files[] = {
        {interface, ".c", source},
        {interface, ".cfg", "node.cfg"},
        {"Makefile", "", "Makefile"},
        {test, ".sh", "test.sh"},
        {"about", ".md", "README.md"},
        {interface, ".request", "produce.request"}}; /* the last only if the suite needs it */

    size_t count = countof(files) - (strstr(conform, "--request") != NULL ? 0 : 1);
    for (size_t i = 0; i < count && rc == STI_OK; i++) {
        (void)snprintf(from, sizeof from, "%s/" STREAMIT_TEMPLATES "/%s%s", prefix, files[i].stem,
                       files[i].ending);
        (void)snprintf(to, sizeof to, "%s/%s", name, files[i].to);
        rc = copy(from, to, words, err);
    }

    return rc;
}

static bool name_ok(const char *name)
{
    size_t len = strlen(name);
    return len <= 64 && name[0] >= 'a' && name[0] <= 'z' &&
           strspn(name, "abcdefghijklmnopqrstuvwxyz0123456789_") == len;
}

enum { INTERFACE = CLI_OPT_OWN, NAME, LANGUAGE };

static int run_new(struct cli *cli, int argc, char **argv)
{
    int option, status, interface = -1, language = 0;
    const char *name = NULL;

    cli->arguments = 1;
    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        if (option == NAME) {
            name = optarg;
            cli->arguments = 0;
        } else if (option == INTERFACE) {
            interface = cli_word(cli, "interface", optarg, interfaces);
        } else {
            language = cli_word(cli, "language", optarg, languages);
        }

        if (language < 0 || (option == INTERFACE && interface < 0)) {
            return CLI_USAGE;
        }
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (optind < argc) {
        name = argv[optind];
    }
    if (interface < 0 || name == NULL) {
        return cli_usage(cli, "--%s is missing", name == NULL ? "name" : "interface");
    }
    if (!name_ok(name)) {
        return cli_usage(
            cli,
            "--name: expected up to 64 lower-case letters, digits and \"_\" that begin "
            "with a letter, found \"%s\"",
            name);
    }

    struct sti_err err = {0};
    int rc = make_plugin(interfaces[interface], name, language == 1, &err);
    if (rc != STI_OK) {
        /* A reserved name has the same error code as an existing folder. */
        return access(name, F_OK) == 0 ? cli_skip_or_error(cli, name, rc, &err)
                                       : cli_error(rc, &err);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:s, s:s}", "folder", name, "interface", interfaces[interface]));
    } else {
        printf("Created the folder %s with a working %s plugin. Next:\n  cd %s\n  make test\n",
               name, interfaces[interface], name);
    }

    return CLI_OK;
}

static const struct cli_option plugin_new_options[] = {
    {"interface", "I", INTERFACE,
     "what it provides: storage, transport, metrics, metadata, replication, assignment, auth, "
     "identity, protocol, http, peer, objects or validator"},
    {"name", "N", NAME, "name of the plugin and of its new folder; or just N"},
    {"language", "c|c++", LANGUAGE, "language of the source (default c)"},
    CLI_IF_NOT_EXISTS_OPTION,
    {0},
};
const struct cli_command cli_plugin_new = {
    "plugin new", "create a plugin to begin with",
    "The folder has a source file that works, a Makefile, a test, a configuration and a README.\n\n"
    "Example:\n"
    "  streamit plugin new storage_s3 --interface storage\n",
    run_new, plugin_new_options};

/* ---- plugin check -------------------------------------------------------------------------- */

enum { LABEL_COLUMNS = 11 /* columns: "  option   " */ };

static int run_check(struct cli *cli, int argc, char **argv)
{
    struct sti_err err;
    char *text = NULL;
    int status;

    cli->arguments = 1;
    if (cli_next_option(cli, argc, argv, &status) == CLI_MUST_EXIT) {
        return status;
    }
    if (optind == argc) {
        return cli_usage(cli, "expected a plugin file");
    }

    sti_err_clear(&err);
    int rc = kernel_plugin_check(argv[optind], cli->json, &text, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    cli_print_wrapped(text, LABEL_COLUMNS);
    free(text);
    return CLI_OK;
}

static const struct cli_option plugin_check_options[] = {
    {"FILE.so", NULL, CLI_ARGUMENT, "the plugin"},
    {0},
};
const struct cli_command cli_plugin_check = {
    "plugin check", "check whether a plugin can be loaded",
    "Prints what it is, or the refusal that streamitd would end with.\n\n"
    "Example:\n"
    "  streamit plugin check build/lib/streamit/storage_mmap.so\n",
    run_check, plugin_check_options};
