/* assign.c -- measures the speed of an assignment plugin.
 *
 *     assign PLUGIN.so PARTITIONS MEMBERS     {"new_ms":N,"leave_ms":N,"join_ms":N}
 *
 * The three cases are a new group, one member that leaves, and a group in which half of the members
 * are new.
 */
#include <dlfcn.h>

#include "raw.h"
#include "streamit/assignment.h"

enum { MOST = 1000000 };

static const char usage[] = "assign PLUGIN.so PARTITIONS MEMBERS";

static double assign_ms(const struct sti_assignment *plugin, const struct sti_assignment_input *in,
                        uint32_t *owners)
{
    struct sti_err err;
    double begin = raw_now_s();
    if (plugin->assign(NULL, in, owners, &err) != STI_OK) {
        (void)fprintf(stderr, "error: %s\n", err.msg);
        exit(EXIT_FAILURE);
    }
    return (raw_now_s() - begin) * 1000;
}

static const struct sti_assignment *load(const char *file)
{
    void *library = dlopen(file, RTLD_NOW | RTLD_LOCAL);
    const struct sti_plugin *plugin = library == NULL ? NULL : dlsym(library, "sti_plugin");
    if (plugin == NULL || strcmp(plugin->provides[0]->id, STI_ASSIGNMENT_ID) != 0) {
        raw_usage(usage);
    }
    return (const struct sti_assignment *)(const void *)plugin->provides[0];
}

int main(int argc, char **argv)
{
    if (argc != 4) {
        raw_usage(usage);
    }
    const struct sti_assignment *plugin = load(argv[1]);
    uint32_t partitions = (uint32_t)raw_number(argv[2], MOST, usage);
    uint32_t count = (uint32_t)raw_number(argv[3], MOST, usage);
    const struct sti_assignment_topic topic = {
        .struct_size = sizeof topic, .partition_count = partitions, .name = "t"};
    const struct sti_assignment_topic *const topics[] = {&topic};
    static const uint32_t first = 0;
    struct sti_assignment_member *members = calloc(count, sizeof *members);
    const struct sti_assignment_member **list = calloc(count, sizeof(*list));
    uint32_t *current = calloc(partitions, sizeof *current);
    uint32_t *owners = calloc(partitions, sizeof *owners);
    char(*ids)[16] = calloc(count, sizeof *ids);
    if (members == NULL || list == NULL || current == NULL || owners == NULL || ids == NULL) {
        raw_die("memory");
    }
    for (uint32_t i = 0; i < count; i++) {
        (void)snprintf(ids[i], sizeof ids[i], "%08x", i * 2654435761u);
        members[i] = (struct sti_assignment_member){.struct_size = sizeof members[i],
                                                    .topic_count = 1,
                                                    .member_id = ids[i],
                                                    .instance_id = "",
                                                    .topics = &first};
        list[i] = &members[i];
    }
    memset(current, 0xff, partitions * sizeof *current); /* STI_ASSIGNMENT_NOBODY */
    struct sti_assignment_input in = {.struct_size = sizeof in,
                                      .member_count = count,
                                      .topic_count = 1,
                                      .partition_count = partitions,
                                      .members = list,
                                      .topics = topics,
                                      .current = current};
    double new_ms = assign_ms(plugin, &in, owners);
    for (uint32_t p = 0; p < partitions; p++) {
        current[p] = owners[p] == count - 1 ? STI_ASSIGNMENT_NOBODY : owners[p];
    }
    in.member_count = count - 1;
    double leave_ms = assign_ms(plugin, &in, owners);
    for (uint32_t p = 0; p < partitions; p++) {
        current[p] = p % (count / 2 + 1);
    }
    in.member_count = count;
    double join_ms = assign_ms(plugin, &in, owners);
    (void)printf("{\"new_ms\":%.2f,\"leave_ms\":%.2f,\"join_ms\":%.2f}\n", new_ms, leave_ms,
                 join_ms);
    return EXIT_SUCCESS;
}
