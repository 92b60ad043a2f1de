/* topic_names.h -- finds the plain names in the regular expression of the option `topics`.
 *
 * In "sales|sensors\..*", the first alternative is the name of one topic, and the second is not. The
 * forwarder can ask its node whether a name exists, but cannot list topics to try an expression.
 */
#ifndef STREAMIT_FORWARDER_KAFKA_TOPIC_NAMES_H
#define STREAMIT_FORWARDER_KAFKA_TOPIC_NAMES_H

enum { FWD_TOPIC_MAX = 249 };

#define FWD_NAME_CHARACTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-"

/* Find the `]` of the character class that begins at `at`, or the end of the text. */
const char *fwd_class_end(const char *at);

/* Call `visit` for each alternative that is a plain name, perhaps between ^ and $. A dot counts as
 * itself, also without a backslash. One pair of parentheses may enclose all alternatives. */
void fwd_topic_names(const char *expression, void (*visit)(void *ctx, const char *name), void *ctx);

#endif /* STREAMIT_FORWARDER_KAFKA_TOPIC_NAMES_H */
