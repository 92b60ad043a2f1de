/* child.h -- the parts of the child program. main.cc shows how they work together. */
#ifndef SCHEMA_REGISTRY_CHILD_H
#define SCHEMA_REGISTRY_CHILD_H

#include <google/protobuf/compiler/parser.h>
#include <google/protobuf/descriptor.h>
#include <google/protobuf/descriptor.pb.h>

#include <map>
#include <set>
#include <string>
#include <vector>

#include "child.pb.h"

namespace pb = google::protobuf;

using File = pb::FileDescriptorProto;
using Option = pb::UninterpretedOption;
using Options = pb::RepeatedPtrField<Option>;
using Positions = pb::compiler::SourceLocationTable;

/* Thrown for an invalid schema. The client gets the reason. */
struct Refusal {
    std::string reason;
};

/* ---- read.cc: from either form to a file. Both throw Refusal. */

/* The result has names and options as they were written. `positions` may be null. */
void text_read(const std::string &text, File *file, Positions *positions);

/* @return false if `source` is not Base64, and so must be text */
bool descriptor_read(const std::string &source, File *file);

/* ---- builtin.cc */

/* True for a name in one of the folders of the built-in files. */
bool is_well_known(const std::string &name);

/* @return false if this program does not have that file */
bool builtin_read(const std::string &name, File *file);

/* ---- link.cc */

/* Every part of a file that can have options, in an order that linking does not change. */
std::vector<pb::Message *> elements_of(File *file);

/* Remove the options that are not interpreted. @return true if there were any */
bool written_options_remove(File *file);

/* A file whose names are resolved and whose rules are checked. */
class Linked
{
  public:
    /* Throws Refusal. `source` is changed. `positions` belongs to it, and may be null. */
    Linked(const sr::pb::Request &request, File *source, const Positions *positions);

    /* The file with full names, as protoc would describe it. It lacks the options without a
     * definition that a text has, and the imports in `missing`. */
    File descriptor() const;

    /* `file`, a descriptor of this file, with each option as a name and a value, for text_print.
     * @param unknown  set to true if an option had no definition and was left out */
    File spelled(File file, bool *unknown) const;

    /* Give a result of `descriptor` or `spelled` the options and imports that it lacks. */
    void restore(File *file) const;

    const pb::FileDescriptor *root = nullptr;
    std::vector<std::string> missing;               /* imports without a reference */
    std::vector<std::pair<size_t, Option>> dropped; /* with their index in elements_of */

  private:
    bool load(const std::string &name);
    std::vector<std::string> imports_load(File *file);
    void root_build(File *source, const Positions *positions);

    pb::DescriptorPool pool;
    std::map<std::string, const std::string *> references;
    std::set<std::string> loading;
    bool is_stored;
    File imports; /* only the imports of the source, before any was removed */
};

/* ---- print.cc */

/* When the entry type of a map is written as `map<K, V>`, and not as a nested message. */
enum class Maps { always, if_indexes_stay };

/* Write a file from text_read or Linked::spelled as .proto text. Throws Refusal. */
std::string text_print(const File &file, Maps maps);

/* ---- model.cc */

/* Sort what has no meaning in its order. The order of messages stays. */
void normalize(File *file);

/* Move the entry types that `text` declares as `map<K, V>` behind the other nested messages of
 * `file`, which is the linked form of `text`. Then both forms give each message the same index. */
void entries_move_last(const File &text, File *file);

/* Bytes that are equal for two results of Linked::spelled if they are the same schema. */
std::string identity_of(File file);

/* Set the package and the messages of `schema`. */
void model_fill(const pb::FileDescriptor *root, sr::pb::Schema *schema);

/* True if the field is in a oneof that the text shows. proto3's `optional` has a hidden one. */
inline bool in_oneof(const pb::FieldDescriptorProto &field)
{
    return field.has_oneof_index() && !field.proto3_optional();
}

#endif
