/* foreign.h -- recognises the configuration files of other brokers, which new users try first. */
#ifndef STREAMIT_KERNEL_CONFIG_FOREIGN_H
#define STREAMIT_KERNEL_CONFIG_FOREIGN_H

/* Name the kind of a text that libconfig has refused, such as "a Kafka server.properties".
 * @return a constant; NULL if the text is of no known kind, or is StreamIt's with a mistake */
const char *kernel_config_foreign_kind(const char *text);

#endif /* STREAMIT_KERNEL_CONFIG_FOREIGN_H */
