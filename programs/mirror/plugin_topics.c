/* plugin_topics.c -- names the state of plugins, which the copy lacks.
 *
 * The topics __plugin.INSTANCE.KIND refer to the topic IDs, leader epochs and nodes of their cluster,
 * and the plugins of the target have topics with the same names. So they are never copied.
 */
#include <stdcountof.h>

#include "mirror.h"
#include "streamit/gateway.h"

/* A topic that has been named. */
struct plugin_topic {
    struct hash_node node;
    char name[];
};

static const char *consequence_of(const char *name)
{
    static const struct {
        const char *kind, *consequence;
    } known[] = {
        {".sessions",
         "MQTT sessions stay behind. After a switch, devices must subscribe again, and "
         "do not get the messages that have waited for them"},
        {".retained", "retained MQTT messages stay behind. After a switch, publish them again"},
        {".origins", "after a switch, the centre cannot recognize the records that this forwarder "
                     "sends again"}};

    for (size_t i = 0; i < countof(known); i++) {
        if (strcmp(strrchr(name, '.'), known[i].kind) == 0) {
            return known[i].consequence;
        }
    }
    return "the state of this plugin stays behind";
}

void plugin_topics_note(struct mirror *m, const char *name)
{
    bool is_of_plugin =
        strncmp(name, STI_PLUGIN_TOPIC_PREFIX, strlen(STI_PLUGIN_TOPIC_PREFIX)) == 0;
    if (!is_of_plugin || topic_is_excluded(&m->options, name)) {
        return;
    }

    uint64_t hash = hash64_text(HASH64_INIT, name);
    HASH_FOR_BUCKET (known, &m->plugin_topics, hash, struct plugin_topic, node) {
        if (strcmp(known->name, name) == 0) {
            return;
        }
    }

    size_t size = strlen(name) + 1;
    struct plugin_topic *topic = xcalloc(1, sizeof *topic + size);
    memcpy(topic->name, name, size);
    if (!hash_table_add(&m->plugin_topics, &topic->node, hash)) {
        xalloc_fail();
    }
    report_line("warning: %s is not copied: %s", name, consequence_of(name));
}

void plugin_topics_free(struct mirror *m)
{
    HASH_FOR_EACH (topic, &m->plugin_topics, struct plugin_topic, node) {
        hash_table_remove(&m->plugin_topics, &topic->node);
        free(topic);
    }
    hash_table_fini(&m->plugin_topics);
}
