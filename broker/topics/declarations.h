/* declarations.h -- the declared topics of this node by name, and what each must keep.
 *
 * A declaration is a lower limit on what its topic keeps. The replicas of this node apply it from
 * their first moment on, whatever the topic's settings say. declared.c then stores it in the
 * settings, so that it also holds on nodes with another file. Settings are only ever raised, so
 * nodes with different files agree on the one that keeps most.
 *
 * Any thread. The lock of the table is a leaf.
 */
#ifndef STREAMIT_BROKER_TOPICS_DECLARATIONS_H
#define STREAMIT_BROKER_TOPICS_DECLARATIONS_H

#include "broker/catalog/topic_config.h"
#include "broker/topics/topics.h"

/* The work that a declaration may wait for, the most urgent first. */
enum declared_work { DECLARED_RAISE, DECLARED_CREATE, DECLARED_WORKS };

enum { DECLARED_RAISES_MAX = 7 };

/* Settings with which a topic keeps what it keeps now, and also what its declaration keeps. */
struct declared_raises {
    uint32_t count;
    struct {
        const char *key;
        char value[UNITS_TEXT_MAX];
    } settings[DECLARED_RAISES_MAX];
};

void broker_declarations_init(struct broker *broker);
void broker_declarations_fini(struct broker *broker);
/* Replace the declarations. `rows` is borrowed until the broker ends. New and changed ones wait for
 * all work. @return true if there is a difference */
bool broker_declarations_set(struct broker *broker, struct sti_option_rows rows);

/* Take the next declaration that waits for this work. @return NULL if there is none */
const struct broker_declared *broker_declarations_take(struct broker *broker,
                                                       enum declared_work work);
/* Let the declaration of a topic wait for this work again, if there is one. */
void broker_declarations_put(struct broker *broker, const char *name, enum declared_work work);

/* Raise the effective values of a topic to what its declaration keeps.
 * @return the declaration if that has changed them, else NULL */
const struct broker_declared *broker_declarations_protect(struct broker *broker, const char *name,
                                                          struct topic_config *values);
/* Find the settings that a topic must store. They include those that it only inherits, because
 * other nodes may have other defaults. */
void broker_declarations_raises(struct broker *broker, const struct catalog_topic *topic,
                                struct declared_raises *out);
/* Refuse a change after which a topic would keep less than its declaration.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int broker_declarations_check_change(struct broker *broker, const char *name,
                                                   struct topic_config before,
                                                   struct topic_config after, struct sti_err *err);

#endif /* STREAMIT_BROKER_TOPICS_DECLARATIONS_H */
