/* topic_forms.h -- describes the table of topic settings to tools that build a form from it. */
#ifndef STREAMIT_BROKER_CATALOG_TOPIC_FORMS_H
#define STREAMIT_BROKER_CATALOG_TOPIC_FORMS_H

#include "streamit/broker_settings.h"

/* Describe row number `i` of the table, with the built-in default as its value. Any thread. */
struct sti_topic_setting topic_setting_form(int i);

#endif /* STREAMIT_BROKER_CATALOG_TOPIC_FORMS_H */
