/* descriptors.c -- finds the descriptors of .proto files, for reflection.
 *
 * The build writes a FileDescriptorSet with protoc and this file embeds its bytes. Each lookup
 * parses them again, because there are few files and lookups are rare. These field numbers are
 * used:
 *
 *     FileDescriptorSet    1 file
 *     FileDescriptorProto  1 name  2 package  4 message  5 enum  6 service
 *     DescriptorProto      1 name  2 field  3 nested message  4 enum
 *     EnumDescriptorProto  1 name  2 value       ServiceDescriptorProto  1 name  2 method
 */
#include "descriptors.h"

#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "codec/protobuf_reader.h"

/* An old ccache overlooks changes of an embedded file, unless a source mentions __TIME__. */
static const uint8_t embedded_set[] = {
#embed RPC_DESCRIPTOR_SET
};

enum { NAME_MAX_LEN = 512 };

enum { FIELD_NAME = 1, FIELD_PACKAGE = 2 };

enum kind { KIND_FILE, KIND_MESSAGE, KIND_ENUM, KIND_SERVICE, KIND_LEAF };

/* The kind of descriptor in a field; KIND_FILE if the field is not needed. */
static enum kind child_kind(enum kind kind, uint32_t number)
{
    static const struct {
        enum kind parent;
        uint32_t number;
        enum kind child;
    } fields[] = {
        {KIND_FILE, 4, KIND_MESSAGE},    /* message_type */
        {KIND_FILE, 5, KIND_ENUM},       /* enum_type */
        {KIND_FILE, 6, KIND_SERVICE},    /* service */
        {KIND_MESSAGE, 2, KIND_LEAF},    /* field */
        {KIND_MESSAGE, 3, KIND_MESSAGE}, /* nested_type */
        {KIND_MESSAGE, 4, KIND_ENUM},    /* enum_type */
        {KIND_ENUM, 2, KIND_LEAF},       /* value */
        {KIND_SERVICE, 2, KIND_LEAF},    /* method */
    };

    for (size_t i = 0; i < countof(fields); i++) {
        if (fields[i].parent == kind && fields[i].number == number) {
            return fields[i].child;
        }
    }
    return KIND_FILE;
}

/* Read the next length-delimited field, and skip fields of other types. */
static bool next_bytes(struct cursor *cur, uint32_t *number, struct sti_slice *out)
{
    uint32_t type;

    while (rpc_read_key(cur, number, &type)) {
        if (type == RPC_WIRE_BYTES) {
            return rpc_read_bytes(cur, out);
        }
        (void)rpc_skip_field(cur, type); /* a failure ends the loop */
    }
    return false;
}

/* Copy the first field with that number as a string; "" if there is none. */
static void text_of(const struct sti_slice *message, uint32_t wanted, char out[NAME_MAX_LEN])
{
    struct sti_slice field;
    uint32_t number;

    out[0] = '\0';
    struct cursor cur = cursor_of_slices(message, 1);
    while (next_bytes(&cur, &number, &field)) {
        if (number == wanted && field.len < NAME_MAX_LEN) {
            memcpy(out, field.data, (size_t)field.len);
            out[field.len] = '\0';
            return;
        }
    }
}

/* True if the descriptor `scope` defines `symbol`, which is relative to it. */
static bool defines(enum kind kind, const struct sti_slice *scope, const char *symbol)
{
    struct sti_slice child;
    uint32_t number;

    struct cursor cur = cursor_of_slices(scope, 1);
    while (next_bytes(&cur, &number, &child)) {
        enum kind what = child_kind(kind, number);
        if (what == KIND_FILE) {
            continue;
        }

        char name[NAME_MAX_LEN];
        text_of(&child, FIELD_NAME, name);
        if (strcmp(symbol, name) == 0) {
            return true;
        }

        size_t len = strlen(name);
        bool in_child = strncmp(symbol, name, len) == 0 && symbol[len] == '.';
        if (in_child && defines(what, &child, symbol + len + 1)) {
            return true;
        }

        /* The values of an enum are siblings of the enum. */
        if (what == KIND_ENUM && defines(KIND_ENUM, &child, symbol)) {
            return true;
        }
    }

    return false;
}

static struct sti_slice descriptor_set(void)
{
    return sti_slice_borrow(embedded_set, sizeof embedded_set);
}

bool rpc_descriptor_by_name(const char *file, struct sti_slice *out)
{
    struct sti_slice set = descriptor_set();
    uint32_t number;
    char name[NAME_MAX_LEN];

    struct cursor cur = cursor_of_slices(&set, 1);
    while (next_bytes(&cur, &number, out)) {
        text_of(out, FIELD_NAME, name);
        if (strcmp(name, file) == 0) {
            return true;
        }
    }
    return false;
}

bool rpc_descriptor_by_symbol(const char *symbol, struct sti_slice *out)
{
    struct sti_slice set = descriptor_set();
    uint32_t number;
    char package[NAME_MAX_LEN];

    struct cursor cur = cursor_of_slices(&set, 1);
    while (next_bytes(&cur, &number, out)) {
        text_of(out, FIELD_PACKAGE, package);
        size_t len = strlen(package);
        bool in_package = strncmp(symbol, package, len) == 0 && symbol[len] == '.';
        if (in_package && defines(KIND_FILE, out, symbol + len + 1)) {
            return true;
        }
    }
    return false;
}

static void services_of(const struct sti_slice *file, void (*visit)(void *arg, const char *name),
                        void *arg)
{
    struct sti_slice child;
    uint32_t number;
    char package[NAME_MAX_LEN];
    char name[NAME_MAX_LEN];
    char full[2 * NAME_MAX_LEN];

    text_of(file, FIELD_PACKAGE, package);
    struct cursor cur = cursor_of_slices(file, 1);
    while (next_bytes(&cur, &number, &child)) {
        if (child_kind(KIND_FILE, number) == KIND_SERVICE) {
            text_of(&child, FIELD_NAME, name);
            (void)snprintf(full, sizeof full, "%s.%s", package, name);
            visit(arg, full);
        }
    }
}

void rpc_descriptor_services(void (*visit)(void *arg, const char *name), void *arg)
{
    struct sti_slice set = descriptor_set();
    struct sti_slice file;
    uint32_t number;

    struct cursor cur = cursor_of_slices(&set, 1);
    while (next_bytes(&cur, &number, &file)) {
        services_of(&file, visit, arg);
    }
}
