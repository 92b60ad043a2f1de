/* streamit/option.h -- typed options of a plugin, of the kernel and of the broker.
 *
 * A plugin describes its options in a table. The kernel parses the configuration file, rejects
 * unknown keys and bad values with file and line, applies defaults and `--set`, and passes a filled
 * struct to `create`. The plugin never sees the file, the command line or another plugin's section.
 * docs/reference/CONFIGURATION.md and etc/reference.cfg are generated from the same tables.
 *
 * A table is a NULL-terminated array of pointers to rows, so that a row can grow at its end without
 * breaking an older plugin.
 *
 *     struct conf { int64_t port; const char *host; bool tls; int32_t mode; };
 *     static const struct sti_option opt_port = {
 *         .struct_size = sizeof(struct sti_option), .key = "port", .type = STI_OPT_INT,
 *         .offset = offsetof(struct conf, port), .def = "8080", .min = 0, .max = 65535,
 *         .help = "TCP port of the listener; 0 picks a free one." };
 *     static const struct sti_option *const options[] = {&opt_port, NULL};
 *
 * The types, and the C type that each has at `offset`:
 *
 * - STI_OPT_INT, int64_t: a decimal number from min to max. With the unit "bytes", "ms", "us" or
 *   "s" it may have a suffix, as in 64M, 500ms or 7d.
 * - STI_OPT_BOOL, bool.
 * - STI_OPT_STRING, const char *: NULL if it is not set and has no default. If max > 0, its length
 *   is from min to max. The kernel replaces `file:PATH` and `env:NAME` by their values.
 * - STI_OPT_ENUM, int32_t: the index of the chosen word in `choices`.
 * - STI_OPT_STRINGS, struct sti_option_strings: a libconfig list or array of strings.
 * - STI_OPT_TABLE, struct sti_option_rows: a list of groups. `nested` describes a group, and each
 *   row is a struct of `nested_size` bytes.
 * - STI_OPT_PLACE, const char *: only in a nested table, and not a key of the file. The kernel
 *   fills it with the position of the group ("node.cfg:12: topics[0]"), for error messages.
 *
 * The kernel owns all strings and lists. They are valid until `destroy`.
 */
#ifndef STREAMIT_OPTION_H
#define STREAMIT_OPTION_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

enum sti_option_type {
    STI_OPT_INT = 1,
    STI_OPT_BOOL = 2,
    STI_OPT_STRING = 3,
    STI_OPT_ENUM = 4,
    STI_OPT_STRINGS = 5,
    STI_OPT_TABLE = 6,
    STI_OPT_PLACE = 7
};

/* `reload` can apply it. Otherwise a changed value needs a new instance, or a restart. */
#define STI_OPT_RELOADABLE 0x1u
#define STI_OPT_REQUIRED   0x2u /* has no default and must be given */
#define STI_OPT_SECRET     0x4u /* never printed in a message or a listing */
#define STI_OPT_ROOT       0x8u /* built-in plugins only: a top-level key of the file */
/* A string that is the path of a file. While it is set, each reload calls `reload`, even if no
 * option has changed. */
#define STI_OPT_FILE 0x10u

/* The value of an STI_OPT_STRINGS. Frozen. */
struct sti_option_strings {
    size_t count;
    const char *const *items;
};

/* The value of an STI_OPT_TABLE. Frozen. */
struct sti_option_rows {
    size_t count;
    const void *const *rows;
};

struct sti_option {
    uint32_t struct_size;       /* sizeof(struct sti_option) as its author built it          */
    uint32_t type;              /* enum sti_option_type                                      */
    const char *key;            /* lower-case letters, digits, '_'; unique in its table      */
    uint64_t offset;            /* position of the value in the plugin's conf struct */
    uint32_t flags;             /* STI_OPT_*                                                 */
    uint32_t reserved;          /* 0                                                         */
    const char *def;            /* default, written as in the file; NULL: none */
    int64_t min, max;           /* inclusive; both 0: unbounded                              */
    const char *unit;           /* "bytes", "ms", ...; NULL: none                            */
    const char *help;           /* one sentence with a full stop                             */
    const char *const *choices; /* STI_OPT_ENUM: NULL-terminated words                       */
    /* STI_OPT_STRING: if set, the value names an instance that must provide this interface, or the
     * node does not start. NULL: any text is allowed. */
    const char *iface;
    const struct sti_option *const *nested; /* STI_OPT_TABLE: rows of a group, NULL-terminated */
    uint64_t nested_size;                   /* STI_OPT_TABLE: bytes of one filled group */
};

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_OPTION_H */
