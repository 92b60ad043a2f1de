/* selection.h -- which partitions `consume` reads, and where each of them starts and ends.
 *
 * The command line gives names and patterns of topics, and perhaps ranges of partitions. They are
 * resolved once, before the readers start. A named topic must exist, and have all partitions of the
 * ranges. A topic that only a pattern matches gives those that it has, and may be deleted at any time.
 */
#ifndef STREAMIT_CLI_SELECTION_H
#define STREAMIT_CLI_SELECTION_H

#include "cli.h"

struct selected_partition {
    struct cli_source *source; /* its topic */
    int32_t index;
    int64_t start;   /* outside a group: the first offset to read */
    bool is_offline; /* it has no leader, so its start and end are not known yet */
};

struct selection {
    /* The options. */
    const struct cli *cli;
    struct cli_source common; /* what all sources share; it has no topic */
    struct sti_assigned from;
    int64_t last; /* start this many records before the end; -1: use `from` */
    char **words; /* names and patterns, each once */
    size_t word_count, pattern_count;
    struct partition_range {
        int32_t first, last;
    } * ranges; /* none: all partitions */
    size_t range_count;

    /* Set by selection_look_up. */
    struct cli_source *sources; /* sorted by name */
    size_t source_count;
    struct selected_partition *partitions; /* sorted by topic and index */
    size_t partition_count;
    struct sti_admin_topics *listed; /* owns the names of the matches; or NULL */
};

/* Add names and patterns, with commas between them. */
void selection_add_topics(struct selection *selection, const char *text);
/* Add partitions such as "0,2,4-7", or print a usage error and return false. */
bool selection_add_partitions(struct selection *selection, const char *text);
/* Free all that the selection owns. */
void selection_fini(struct selection *selection);

/* True if --partition includes this one, or was not given. @thread any */
bool selection_has_partition(const struct selection *selection, int32_t partition);
/* True if a pattern selects the topic, and no word names it. @thread any */
bool selection_is_match(const struct selection *selection, const char *topic);
/* True if the group resolves the patterns, so that their matches are not among the sources. */
bool selection_is_left_to_group(const struct selection *selection);

/* Find the topics and their partitions, with the ends of --until-end and the starts.
 * @return STI_OK; STI_E_UNKNOWN_TOPIC (a name, or nothing matches and the read has an end);
 * STI_E_UNKNOWN_PARTITION; a request error */
[[nodiscard]] int selection_look_up(struct selection *selection, struct sti_err *err);
/* Find the source of a topic. @return NULL if it was not selected at the start @thread any */
const struct cli_source *selection_source(const struct selection *selection, const char *topic);
/* Look up the end of a partition, and outside a group its start.
 * @param from  in place of selection->from @thread any, but one for each partition */
[[nodiscard]] int selection_locate(const struct selection *selection,
                                   const struct sti_assigned *from,
                                   struct selected_partition *partition, struct sti_err *err);

#endif /* STREAMIT_CLI_SELECTION_H */
