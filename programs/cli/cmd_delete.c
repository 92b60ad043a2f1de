/* cmd_delete.c -- `topic delete` and `group delete`, for names and patterns.
 *
 *     names and patterns -> targets -> confirmation -> one call for each target
 *
 * A name needs no confirmation, but a person is asked if unfinished work goes with it. A pattern can
 * match more than the user has in mind, so it needs --yes or an answer on the terminal. Only the
 * names that were shown are then deleted, unless they would lose more by then. A target that is
 * refused does not stop the others.
 */
#include <stdlib.h>
#include <string.h>

#include "ask.h"
#include "cli.h"
#include "lib/base/xalloc.h"
#include "names.h"
#include "preview.h"

enum { OPT_NAME = CLI_OPT_OWN, OPT_ONLY_TOPIC, OPT_DRY_RUN, OPT_YES };
enum { PHRASE_SIZE = 1024 };

struct deletion;

/* What differs between topics and groups. */
struct deletion_kind {
    const char *noun, *plural;
    int missing;            /* the error for a name that does not exist */
    const char *unselected; /* what no pattern selects */
    Streamit__V1__ChangeKind change;

    /* True if a word is clearly a mistake. */
    bool (*is_invalid)(const struct deletion *d, const char *word);
    /* Fill d->existing. */
    int (*list)(struct deletion *d, struct sti_err *err);
    bool (*selects)(const char *pattern, const char *name);
    int (*erase)(const struct deletion *d, const char *name, struct sti_err *err);
};

struct target {
    const char *name; /* borrowed from the arguments, or from `existing` */
    bool is_matched;  /* only a pattern has selected it */
    json_t *preview;  /* what it loses, as it was shown; or NULL */
};

struct deletion {
    struct cli *cli;
    const struct deletion_kind *kind;
    const char **words; /* names and patterns */
    size_t word_count;
    const char *topic; /* of groups: delete only their offsets in this topic; or NULL */
    bool dry_run, yes;

    json_t *existing; /* by name: a remark for the preview, or ""; NULL: nothing was listed */
    struct target *targets;
    size_t target_count;
    bool has_pattern;

    json_t *results, *unmatched; /* arrays, for --json */
    int status;
};

/* ---- the plan ---- */

/* A group may have a wildcard in its name. If it exists, the word means that group alone. */
static bool is_pattern(const struct deletion *d, const char *word)
{
    return cli_is_pattern(word) && json_object_get(d->existing, word) == NULL;
}

/* Add a target, unless the name is among those that are `planned`. */
static void target_add(struct deletion *d, json_t *planned, const char *name, bool is_matched)
{
    if (json_object_get(planned, name) == NULL) {
        json_object_set_new_nocheck(planned, name, json_true());
        d->targets[d->target_count++] = (struct target){.name = name, .is_matched = is_matched};
    }
}

/* A pattern that matches nothing is like a name that does not exist. */
static void report_unmatched(struct deletion *d, const char *pattern)
{
    struct sti_err err;
    (void)sti_err_set(&err, d->kind->missing,
                      "no %s matches \"%.100s\". The wildcards are * and ?, and they skip %s",
                      d->kind->noun, pattern, d->kind->unselected);

    json_array_append_new(d->unmatched, cli_json_name(pattern));
    if (!d->cli->if_exists) {
        d->status = cli_error(err.code, &err);
    } else if (!d->cli->json) {
        cli_line(stdout, "skipped: no %s matches \"%s\"", d->kind->noun, pattern);
    }
}

static void plan_pattern(struct deletion *d, json_t *planned, const char *pattern)
{
    const char *name;
    const json_t *remark;
    bool has_match = false;

    json_object_foreach(d->existing, name, remark)
    {
        if (d->kind->selects(pattern, name)) {
            target_add(d, planned, name, true);
            has_match = true;
        }
    }

    if (!has_match) {
        report_unmatched(d, pattern);
    }
}

/* Fill d->targets. */
static int plan(struct deletion *d, struct sti_err *err)
{
    /* Plain names need no list, so they can be deleted while some coordinators are unavailable. */
    bool needs_list = d->dry_run;
    for (size_t i = 0; i < d->word_count; i++) {
        needs_list = needs_list || cli_is_pattern(d->words[i]);
    }

    if (needs_list) {
        d->existing = json_object();
        int rc = d->kind->list(d, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    json_t *planned = json_object();
    d->targets = xcalloc(d->word_count + json_object_size(d->existing), sizeof *d->targets);
    for (size_t i = 0; i < d->word_count; i++) {
        if (!is_pattern(d, d->words[i])) {
            target_add(d, planned, d->words[i], false);
        }
    }
    for (size_t i = 0; i < d->word_count; i++) {
        if (is_pattern(d, d->words[i])) {
            d->has_pattern = true;
            plan_pattern(d, planned, d->words[i]);
        }
    }

    json_decref(planned);
    return STI_OK;
}

/* ---- preview and confirmation ---- */

/* Say what a target deletes, such as "topic orders". @return `phrase` */
static const char *phrase_of(const struct deletion *d, const char *name, char phrase[PHRASE_SIZE])
{
    if (d->topic != NULL) {
        snprintf(phrase, PHRASE_SIZE, "the offsets of group %s in topic %s", name, d->topic);
    } else {
        snprintf(phrase, PHRASE_SIZE, "%s %s", d->kind->noun, name);
    }
    return phrase;
}

static cli_change change_of(const struct deletion *d, const char *name)
{
    if (d->kind->change == STREAMIT__V1__CHANGE_KIND__CHANGE_KIND_DELETE_TOPIC) {
        return cli_change_of(d->kind->change, name, NULL, NULL);
    }
    return cli_change_of(d->kind->change, d->topic, name, NULL);
}

/* Fill target->preview. An older node has none. @return STI_OK, or why the deletion would fail */
static int preview_load(const struct deletion *d, struct target *target, struct sti_err *err)
{
    const cli_change change = change_of(d, target->name);

    int rc = cli_preview(d->cli, &change, &target->preview, err);
    return rc == STI_E_UNSUPPORTED ? STI_OK : rc;
}

static void print_preview(const struct deletion *d, FILE *out, const struct target *target)
{
    const char *remark = json_string_value(json_object_get(d->existing, target->name));
    char phrase[PHRASE_SIZE];

    cli_line(out, "would delete %s%s", phrase_of(d, target->name, phrase),
             remark != NULL ? remark : " (not found)");
    (void)fflush(out);
    cli_preview_print(stderr, target->preview);
}

/* Show the targets on standard error, and ask if there is a terminal.
 * @return STI_OK, STI_E_CANCELLED (the user has declined), STI_E_PRECONDITION (no terminal) */
static int confirm(const struct deletion *d, struct sti_err *err)
{
    const char *noun = d->target_count == 1 ? d->kind->noun : d->kind->plural;

    (void)fflush(stdout);
    for (size_t i = 0; i < d->target_count; i++) {
        if (cli_can_ask()) {
            (void)preview_load(d, &d->targets[i], err); /* its deletion gives the error */
        }
        print_preview(d, stderr, &d->targets[i]);
    }

    if (!cli_can_ask()) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "nothing was deleted: a pattern needs --yes, and selects %zu %s",
                           d->target_count, noun);
    }

    if (!cli_ask("Delete %s%zu %s? This cannot be undone.",
                 d->topic != NULL ? "these offsets of " : "", d->target_count, noun)) {
        return sti_err_set(err, STI_E_CANCELLED, "nothing was deleted");
    }
    return STI_OK;
}

/* ---- deleting ---- */

/* Ask a person about a loss that was not shown yet. @return STI_OK: delete the target */
static int target_confirm(const struct deletion *d, struct target *target, struct sti_err *err)
{
    const cli_change change = change_of(d, target->name);
    char phrase[PHRASE_SIZE], question[PHRASE_SIZE + 16];
    snprintf(question, sizeof question, "Delete %s?", phrase_of(d, target->name, phrase));

    if (target->preview == NULL) {
        return cli_preview_guard(d->cli, &change, question, NULL, err);
    }

    bool has_grown;
    int rc = cli_preview_recheck(d->cli, &change, &target->preview, &has_grown, err);
    if (!has_grown) {
        return rc;
    }

    cli_line(stderr, "The loss has changed since the question.");
    return cli_preview_ask(d->cli, &change, &target->preview, question, err);
}

/* Delete a target, or in a dry run check that it exists. Prints everything but JSON.
 * @return STI_OK, also if it was skipped; or its error */
static int target_delete(struct deletion *d, struct target *target)
{
    struct sti_err err;
    int rc = STI_OK;
    if (!d->dry_run) {
        rc = d->yes ? STI_OK : target_confirm(d, target, &err);
        rc = rc == STI_OK ? d->kind->erase(d, target->name, &err) : rc;
    } else if (json_object_get(d->existing, target->name) == NULL) {
        rc = sti_err_set(&err, d->kind->missing, "%s %.200s does not exist", d->kind->noun,
                         target->name);
    } else {
        rc = preview_load(d, target, &err);
    }

    json_t *result = json_pack("{s:o,s:O*}", "name", cli_json_name(target->name), "losses",
                               d->dry_run ? cli_preview_losses(target->preview) : NULL);
    json_array_append_new(d->results, result);

    /* A match may have been deleted meanwhile, or have no offsets in the topic. */
    bool is_missing = rc == STI_E_NOT_FOUND || rc == STI_E_UNKNOWN_TOPIC;
    if (is_missing && (d->cli->if_exists || (target->is_matched && rc == d->kind->missing))) {
        json_object_set_new(result, "skipped", json_true());
        if (!d->cli->json) {
            cli_line(stdout, "skipped: %s", err.msg);
        }
        return STI_OK;
    }

    if (rc != STI_OK) {
        json_object_set_new(result, "error", json_string(sti_status_name(rc)));
        if (d->target_count > 1 && strstr(err.msg, target->name) == NULL) {
            (void)sti_err_wrap(&err, rc, "%s %.100s", d->kind->noun, target->name);
        }
        d->status = cli_error(rc, &err);
        return rc;
    }

    char phrase[PHRASE_SIZE];
    if (d->cli->json && d->topic != NULL) {
        json_object_set_new(result, "topic", cli_json_name(d->topic));
    } else if (!d->cli->json && d->dry_run) {
        print_preview(d, stdout, target);
    } else if (!d->cli->json) {
        cli_line(stdout, "deleted %s", phrase_of(d, target->name, phrase));
    }
    return STI_OK;
}

static void targets_delete(struct deletion *d)
{
    size_t tried = 0, left = 0;
    bool stops = false;

    /* After an interrupt, the output must still say what is gone. */
    if (d->target_count > 1) {
        cli_enable_graceful_stop();
    }

    while (tried < d->target_count && !stops && !cli_interrupted) {
        int rc = target_delete(d, &d->targets[tried++]);
        left += rc != STI_OK;

        /* Each further target would fail in the same way, perhaps after a whole timeout. */
        stops = rc == STI_E_UNAVAILABLE || rc == STI_E_TIMED_OUT || rc == STI_E_UNAUTHENTICATED;
    }

    for (size_t i = tried; i < d->target_count; i++) {
        json_array_append_new(d->results,
                              json_pack("{s:o,s:s}", "name", cli_json_name(d->targets[i].name),
                                        "error", sti_status_name(STI_E_CANCELLED)));
    }

    (void)fflush(stdout);
    if (tried > 0 && tried < d->target_count) {
        cli_line(stderr, "The %s after %s were not deleted.", d->kind->plural,
                 d->targets[tried - 1].name);
    } else if (left > 0 && d->target_count > 1 && !d->dry_run) {
        cli_line(stderr, "%zu of %zu %s could not be deleted.", left, d->target_count,
                 d->kind->plural);
    }
}

/* One name gives its own result, or nothing after an error. All else gives a list. */
static void print_json(const struct deletion *d)
{
    json_t *document;
    if (d->word_count > 1 || d->has_pattern) {
        document = json_pack("{s:O,s:O*}", d->kind->plural, d->results, "unmatched",
                             json_array_size(d->unmatched) > 0 ? d->unmatched : NULL);
    } else if (json_object_get(json_array_get(d->results, 0), "error") == NULL) {
        document = json_incref(json_array_get(d->results, 0));
    } else {
        return;
    }

    if (d->dry_run) {
        json_object_set_new(document, "dry_run", json_true());
    }
    cli_print_json(document);
}

static int deletion_run(struct deletion *d)
{
    struct sti_err err;

    if (d->word_count == 0) {
        return cli_usage(d->cli, "the name of the %s is missing", d->kind->noun);
    }

    /* An invalid name may be a mistyped option, which was meant to prevent the deletion. */
    for (size_t i = 0; i < d->word_count; i++) {
        if (d->kind->is_invalid(d, d->words[i])) {
            (void)sti_err_set(&err, STI_E_INVALID_ARGUMENT,
                              "\"%.100s\" is not a valid %s name; nothing was deleted", d->words[i],
                              d->kind->noun);
            return cli_error(err.code, &err);
        }
    }

    if (cli_connect(d->cli) != CLI_OK) {
        return CLI_FAILED;
    }

    int rc = plan(d, &err);
    if (rc == STI_OK && d->has_pattern && d->target_count > 0 && !d->dry_run && !d->yes) {
        rc = confirm(d, &err);
    }
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    targets_delete(d);
    if (d->cli->json) {
        print_json(d);
    }
    return cli_interrupted ? CLI_INTERRUPTED : d->status;
}

static int run(struct cli *cli, int argc, char **argv, const struct deletion_kind *kind)
{
    struct deletion d = {.cli = cli,
                         .kind = kind,
                         .words = xcalloc((size_t)argc, sizeof *d.words),
                         .results = json_array(),
                         .unmatched = json_array(),
                         .status = CLI_OK};
    int status, option;

    cli->arguments = argc;
    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        if (option == OPT_DRY_RUN) {
            d.dry_run = true;
        } else if (option == OPT_YES) {
            d.yes = true;
        } else if (option == OPT_ONLY_TOPIC) {
            d.topic = optarg;
        } else {
            d.words[d.word_count++] = optarg;

            /* In `group delete --group G T`, the argument is probably meant as a topic. */
            cli->arguments = cli->command == &cli_delete_group ? 0 : argc;
        }
    }

    if (option != CLI_MUST_EXIT) {
        while (optind < argc) {
            d.words[d.word_count++] = argv[optind++];
        }
        status = deletion_run(&d);
    }

    json_decref(d.unmatched);
    json_decref(d.results);
    json_decref(d.existing);
    for (size_t i = 0; i < d.target_count; i++) {
        json_decref(d.targets[i].preview);
    }
    free(d.targets);
    free(d.words);
    return status;
}

/* ---- topics ---- */

static bool topic_is_invalid(const struct deletion *d, const char *word)
{
    (void)d;
    return !cli_is_topic_name(word) && !cli_is_topic_pattern(word);
}

static int topics_list(struct deletion *d, struct sti_err *err)
{
    struct sti_admin_topics *list;
    int rc = sti_admin_list_topics(d->cli->client, &list, err);
    if (rc != STI_OK) {
        return rc;
    }

    for (size_t i = 0; i < list->count; i++) {
        json_object_set_new(d->existing, list->topics[i].name, json_string(""));
    }
    sti_admin_topics_free(list);
    return STI_OK;
}

static int topic_erase(const struct deletion *d, const char *name, struct sti_err *err)
{
    uint64_t began_us = cli_now_us();
    int rc;
    do {
        rc = sti_admin_delete_topic(d->cli->client, name, err);
    } while (cli_should_repeat(d->cli, rc, began_us));

    if (rc == STI_E_UNKNOWN_TOPIC && d->cli->if_exists) {
        return sti_err_set(err, rc, "topic %s does not exist", name);
    }
    return rc;
}

static int run_topics(struct cli *cli, int argc, char **argv)
{
    static const struct deletion_kind topics = {
        .noun = "topic",
        .plural = "topics",
        .missing = STI_E_UNKNOWN_TOPIC,
        .unselected = "internal topics",
        .change = STREAMIT__V1__CHANGE_KIND__CHANGE_KIND_DELETE_TOPIC,
        .is_invalid = topic_is_invalid,
        .list = topics_list,
        .selects = cli_pattern_selects_topic,
        .erase = topic_erase};
    return run(cli, argc, argv, &topics);
}

/* ---- groups ---- */

/* A group can have almost any name. But beside other names, an empty word is an unset variable, and
 * one that starts with a typographic dash (U+2010 to U+2015) is an option from a web page. */
static bool group_is_invalid(const struct deletion *d, const char *word)
{
    bool starts_with_dash =
        strncmp(word, "\xe2\x80", 2) == 0 && (uint8_t)word[2] >= 0x90 && (uint8_t)word[2] <= 0x95;
    return d->word_count > 1 && (word[0] == '\0' || starts_with_dash);
}

/* An expired group is in no list, but can be deleted by its name. */
static void expired_groups_add(struct deletion *d)
{
    for (size_t i = 0; i < d->word_count; i++) {
        const char *name = d->words[i];
        struct sti_admin_group_description *found = NULL;

        if (!cli_is_pattern(name) && json_object_get(d->existing, name) == NULL &&
            sti_admin_describe_group(d->cli->client, name, &found, NULL) == STI_OK) {
            json_object_set_new_nocheck(d->existing, name, json_string(" (expired)"));
        }
        sti_admin_group_description_free(found);
    }
}

static int groups_list(struct deletion *d, struct sti_err *err)
{
    struct sti_admin_groups *list;
    int rc = sti_admin_list_groups(d->cli->client, &list, err);
    if (rc != STI_OK) {
        return rc;
    }

    for (size_t i = 0; i < list->count; i++) {
        const struct sti_admin_group *group = &list->groups[i];
        char remark[64] = "";
        if (group->members > 0) {
            snprintf(remark, sizeof remark, " (in use by %d member%s)", group->members,
                     group->members == 1 ? "" : "s");
        }
        json_object_set_new_nocheck(d->existing, group->name, json_string(remark));
    }

    if (list->incomplete == NULL) {
        expired_groups_add(d);
    }

    /* The groups that are known can be deleted, but the command must not look complete. */
    if (list->incomplete != NULL) {
        (void)sti_err_set(err, STI_E_UNAVAILABLE, "some groups may be left out: %s",
                          list->incomplete);
        d->status = cli_error(err->code, err);
    }

    sti_admin_groups_free(list);
    return STI_OK;
}

static int group_erase(const struct deletion *d, const char *name, struct sti_err *err)
{
    if (d->topic != NULL) {
        return sti_admin_delete_offsets(d->cli->client, name, d->topic, err);
    }
    return sti_admin_delete_group(d->cli->client, name, err);
}

static int run_groups(struct cli *cli, int argc, char **argv)
{
    static const struct deletion_kind groups = {
        .noun = "group",
        .plural = "groups",
        .missing = STI_E_NOT_FOUND,
        .unselected = "the groups of plugins",
        .change = STREAMIT__V1__CHANGE_KIND__CHANGE_KIND_DELETE_GROUP,
        .is_invalid = group_is_invalid,
        .list = groups_list,
        .selects = cli_pattern_selects_group,
        .erase = group_erase};
    return run(cli, argc, argv, &groups);
}

/* ---- the commands ---- */

#define DRY_RUN_HELP "delete nothing; print what would be deleted and lost"
#define YES_HELP     "do not ask about the matches of a pattern, or about unfinished work"
#define PATTERN_HELP                                                                               \
    "A pattern has * and ?, as in the shell; put it in quotes. The command prints its matches "    \
    "and asks before it deletes. Without a terminal, it needs --yes. A pattern that matches "      \
    "nothing is an error, except with --if-exists. "

static const struct cli_option delete_topic_options[] = {
    {"topic", "T", OPT_NAME, "a topic or a pattern, also --name T or just T; repeatable"},
    {"name", "T", OPT_NAME, NULL},
    {"dry-run", NULL, OPT_DRY_RUN, DRY_RUN_HELP},
    {"yes", NULL, OPT_YES, YES_HELP},
    CLI_IF_EXISTS_OPTION,
    {0},
};
const struct cli_command cli_delete_topic = {
    "topic delete", "delete topics and all their records",
    PATTERN_HELP "It never matches an internal topic: __* or _schemas.\n\n"
                 "If one topic is refused, the others are still deleted, and the exit status is 1. "
                 "With several topics or a pattern, the JSON result has a list \"topics\".\n\n"
                 "Example:\n"
                 "  streamit topic delete orders returns --if-exists\n"
                 "  streamit topic delete 'test-*' --if-exists --dry-run\n",
    run_topics, delete_topic_options};

static const struct cli_option delete_group_options[] = {
    {"group", "G", OPT_NAME, "the group or a pattern, also --name G; or several as arguments"},
    {"topic", "T", OPT_ONLY_TOPIC, "delete only the offsets in this topic"},
    {"name", "G", OPT_NAME, NULL},
    {"dry-run", NULL, OPT_DRY_RUN, DRY_RUN_HELP},
    {"yes", NULL, OPT_YES, YES_HELP},
    CLI_IF_EXISTS_OPTION,
    {0},
};
const struct cli_command cli_delete_group = {
    "group delete", "delete groups and their offsets",
    "A group must have no members; with --topic, none that reads the topic. Its settings stay; "
    "`group alter` removes them. " CLI_NEW_COORDINATOR_HELP PATTERN_HELP
    "It never matches a plugin's group, streamit.*. If a group has the pattern as its name, only "
    "that group is meant.\n\n"
    "If one group is refused, the others are still deleted, and the exit status is 1. With several "
    "groups or a pattern, the JSON result has a list \"groups\".\n\n"
    "Example:\n"
    "  streamit group delete billing\n"
    "  streamit group delete 'console-consumer-*' --if-exists --yes\n",
    run_groups, delete_group_options};
