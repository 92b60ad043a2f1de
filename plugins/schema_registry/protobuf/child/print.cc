/* print.cc -- writes a file as .proto text, in the layout of Confluent's registry.
 *
 * libprotobuf's DebugString is no substitute: clients compare the served text with their own, and
 * it changes the order of messages. That order must stay, because a record names its type by its
 * index in the file. The entry type of a map and the type of a group count too, at the place of
 * their field. So a nested message that precedes one of these is written before that field.
 *
 * Confluent's Java client does not count the entry of a `map<K, V>`. If a descriptor has a message
 * after an entry, the entries are therefore written as messages, which all clients count alike.
 */
#include <google/protobuf/io/tokenizer.h>
#include <google/protobuf/io/zero_copy_stream_impl_lite.h>
#include <google/protobuf/stubs/strutil.h>

#include <climits>
#include <cmath>
#include <optional>

#include "child.h"

namespace
{

using Field = pb::FieldDescriptorProto;
using Fields = pb::RepeatedPtrField<Field>;
using Message = pb::DescriptorProto;
using Messages = pb::RepeatedPtrField<Message>;
using Strings = std::vector<std::string>;
using Tokenizer = pb::io::Tokenizer;
using std::string;
using std::to_string;

/* ---- values --------------------------------------------------------------------------------- */

/* UTF-8 stays as it is, because protobufjs does not know octal escapes. */
string quoted(const string &value)
{
    bool is_utf8 = pb::internal::IsStructurallyValidUTF8(value);
    string text = "\"";

    for (char letter : value) {
        bool stays = letter == '\'' || (is_utf8 && (letter & 0x80) != 0);
        text += stays ? string(1, letter) : pb::CEscape(string(1, letter));
    }
    return text + "\"";
}

string indented(const string &lines)
{
    string text;
    bool begins_line = true;

    for (char letter : lines) {
        if (begins_line && letter != '\n') {
            text += "  ";
        }
        text += letter;
        begins_line = letter == '\n';
    }
    return text;
}

/* The items between two brackets, each on a line of its own. */
string listed(char open, const Strings &items, char close)
{
    if (items.empty()) {
        return {open, close};
    }
    return string{open, '\n'} + indented(pb::Join(items, ",\n")) + string{'\n', close};
}

/* Lays out the value of an option that is a message, which is in Protobuf's text format. It avoids
 * what protobufjs cannot read: angle brackets, empty lists, and lists of messages. */
class Aggregate : pb::io::ErrorCollector
{
  public:
    explicit Aggregate(const string &source)
        : stream(source.data(), static_cast<int>(source.size())), tokens(&stream, this)
    {
    }

    /* @return nothing if the value is malformed, which only an undefined option can be */
    std::optional<string> print()
    {
        tokens.Next();
        string text = message("");
        return failed ? std::nullopt : std::optional(text);
    }

  private:
    void AddError(int, int, const string &) override
    {
        failed = true;
    }

    string take()
    {
        string text = tokens.current().text;
        failed = failed || tokens.current().type == Tokenizer::TYPE_END;
        tokens.Next();
        return text;
    }

    bool skip(const string &text)
    {
        bool matches = tokens.current().text == text;
        if (matches) {
            tokens.Next();
        }
        return matches;
    }

    string word()
    {
        failed = failed || tokens.current().type == Tokenizer::TYPE_SYMBOL;
        return take();
    }

    string value()
    {
        if (skip("{")) {
            return message("}");
        }
        if (skip("<")) {
            return message(">");
        }
        if (skip("-")) {
            return "-" + word();
        }
        if (tokens.current().type != Tokenizer::TYPE_STRING) {
            return word();
        }

        string content;
        while (tokens.current().type == Tokenizer::TYPE_STRING) {
            Tokenizer::ParseStringAppend(take(), &content);
        }
        return quoted(content);
    }

    /* A malformed list is not repaired, or its option would begin to count in the identity. */
    void list(const string &name, Strings *entries)
    {
        Strings scalars;
        while (!failed && !skip("]")) {
            string item = value();
            if (item[0] == '{') {
                entries->push_back(name + ": " + item);
            } else {
                scalars.push_back(item);
            }

            bool has_comma = skip(",");
            failed = failed || has_comma == (tokens.current().text == "]");
        }

        if (!scalars.empty()) {
            entries->push_back(name + ": " + listed('[', scalars, ']'));
        }
    }

    /* The name of a field, or that of an extension in brackets. */
    string key()
    {
        if (!skip("[")) {
            return word();
        }

        string name = "[" + word();
        while (tokens.current().text == "." || tokens.current().text == "/") {
            name += take();
            name += word();
        }
        failed = failed || !skip("]");
        return name + "]";
    }

    /* The token after the last one is "". */
    string message(const string &end)
    {
        Strings entries;
        while (!failed && !skip(end)) {
            string name = key();
            skip(":");
            if (skip("[")) {
                list(name, &entries);
            } else {
                entries.push_back(name + ": " + value());
            }

            if (!skip(",")) {
                skip(";");
            }
        }
        return listed('{', entries, '}');
    }

    bool failed = false;
    pb::io::ArrayInputStream stream;
    Tokenizer tokens;
};

string double_text(double value)
{
    /* The parser refuses `inf` as the value of an option. */
    if (std::isinf(value)) {
        return value < 0 ? "-1e999" : "1e999";
    }

    string text = pb::SimpleDtoa(value);
    return text.find_first_not_of("-0123456789") == string::npos ? text + ".0" : text;
}

string value_text(const Option &option)
{
    if (option.has_aggregate_value()) {
        const string &source = option.aggregate_value();
        return Aggregate(source).print().value_or("{ " + source + " }");
    }
    if (option.has_string_value()) {
        return quoted(option.string_value());
    }
    if (option.has_positive_int_value()) {
        return to_string(option.positive_int_value());
    }
    if (option.has_negative_int_value()) {
        return to_string(option.negative_int_value());
    }
    return option.has_double_value() ? double_text(option.double_value())
                                     : option.identifier_value();
}

/* Each as `name = value`. */
Strings assignments(const Options &options)
{
    Strings all;
    for (const Option &option : options) {
        Strings parts;
        for (const Option::NamePart &part : option.name()) {
            parts.push_back(part.is_extension() ? "(" + part.name_part() + ")" : part.name_part());
        }
        all.push_back(pb::Join(parts, ".") + " = " + value_text(option));
    }
    return all;
}

/* The options after a field, a value or a range. */
string bracketed(const Strings &options)
{
    if (options.empty()) {
        return "";
    }
    return " " + (options.size() == 1 ? "[" + options[0] + "]" : listed('[', options, ']'));
}

string range_text(int first, int last, int max)
{
    if (first == last) {
        return to_string(first);
    }
    return to_string(first) + " to " + (last == max ? "max" : to_string(last));
}

/* ---- blocks --------------------------------------------------------------------------------- */

/* The statements of a file, or those between two braces. A blank line separates the sections. */
class Block
{
  public:
    enum Section { HEAD, IMPORTS, RESERVED, OPTIONS, MEMBERS, ONEOFS, RANGES, TYPES, EXTENDS };

    void add(Section section, const string &statement)
    {
        if (!text.empty() && section != last) {
            text += '\n';
        }
        text += statement + '\n';
        last = section;
    }

    template <typename Element> void options_add(const Element &element, Section section = OPTIONS)
    {
        for (const string &option : assignments(element.options().uninterpreted_option())) {
            add(section, "option " + option + ";");
        }
    }

    /* The ranges of an enum include their end, and those of a message do not. */
    template <typename Type> void reserved_add(const Type &type, int end_offset, int max)
    {
        for (const auto &range : type.reserved_range()) {
            add(RESERVED,
                "reserved " + range_text(range.start(), range.end() - end_offset, max) + ";");
        }
        for (const string &name : type.reserved_name()) {
            add(RESERVED, "reserved " + quoted(name) + ";");
        }
    }

    string braced() const
    {
        return text.empty() ? " {}" : " {\n" + indented(text) + "}";
    }

    string text;

  private:
    Section last = HEAD;
};

string enum_text(const pb::EnumDescriptorProto &type)
{
    Block block;
    block.reserved_add(type, 0, INT_MAX);
    block.options_add(type, Block::MEMBERS);

    for (const pb::EnumValueDescriptorProto &value : type.value()) {
        string options = bracketed(assignments(value.options().uninterpreted_option()));
        block.add(Block::MEMBERS, value.name() + " = " + to_string(value.number()) + options + ";");
    }
    return "enum " + type.name() + block.braced();
}

string service_text(const pb::ServiceDescriptorProto &service)
{
    Block block;
    block.options_add(service);

    for (const pb::MethodDescriptorProto &method : service.method()) {
        Block options;
        options.options_add(method);

        string input = (method.client_streaming() ? "stream " : "") + method.input_type();
        string output = (method.server_streaming() ? "stream " : "") + method.output_type();
        block.add(Block::MEMBERS, "rpc " + method.name() + " (" + input + ") returns (" + output +
                                      ")" + (method.has_options() ? options.braced() : ";"));
    }
    return "service " + service.name() + block.braced();
}

string type_text(const Field &field)
{
    if (field.has_type_name()) {
        return field.type_name();
    }
    return pb::FieldDescriptor::TypeName(static_cast<pb::FieldDescriptor::Type>(field.type()));
}

string field_options(const Field &field)
{
    Strings options = assignments(field.options().uninterpreted_option());

    if (field.has_default_value()) {
        string value = field.default_value();
        if (field.has_type() && field.type() == Field::TYPE_STRING) {
            value = quoted(value);
        } else if (field.has_type() && field.type() == Field::TYPE_BYTES) {
            value = '"' + value + '"'; /* a descriptor has it escaped */
        }
        options.push_back("default = " + value);
    }
    if (field.has_json_name()) {
        options.push_back("json_name = " + quoted(field.json_name()));
    }
    return bracketed(options);
}

/* ---- scopes --------------------------------------------------------------------------------- */

struct Style {
    bool proto3;
    Maps maps;
};

/* Writes the content of a file or a message, with its messages in their order. */
class Scope
{
  public:
    /* @param full_name  with a leading dot; empty for a file without a package */
    Scope(Style file_style, string full_name, const Messages &nested, const Fields &own_fields,
          const Fields &own_extensions)
        : style(file_style), name(std::move(full_name)), messages(nested), fields(own_fields),
          extensions(own_extensions)
    {
        owners_find();
    }

    /* Write the fields of `message`, which this scope must be. */
    void fields_write(const Message &message)
    {
        for (int i = 0; i < fields.size();) {
            if (!in_oneof(fields[i])) {
                messages_write_before(fields[i]);
                block.add(Block::MEMBERS, field_text(fields[i++]));
                continue;
            }

            int index = fields[i].oneof_index();
            Block oneof;
            oneof.options_add(message.oneof_decl(index));
            for (; i < fields.size() && in_oneof(fields[i]) && fields[i].oneof_index() == index;
                 i++) {
                messages_write_before(fields[i]);
                oneof.add(Block::MEMBERS, field_text(fields[i]));
            }
            block.add(Block::ONEOFS, "oneof " + message.oneof_decl(index).name() + oneof.braced());
        }
    }

    /* Write the messages and extensions that are left, and the enums. */
    void types_write(const pb::RepeatedPtrField<pb::EnumDescriptorProto> &enums)
    {
        messages_write(messages.size());
        for (const pb::EnumDescriptorProto &type : enums) {
            block.add(Block::TYPES, enum_text(type));
        }
        while (next_extension < extensions.size()) {
            extend_write();
        }
    }

    Block block;

  private:
    /* Find the fields that declare their own type: groups, and maps in the short form. */
    void owners_find()
    {
        /* The parser gives these fields a short type name, and linking a full one. */
        std::map<string, int> indexes;
        for (int i = 0; i < messages.size(); i++) {
            indexes[messages[i].name()] = indexes[name + "." + messages[i].name()] = i;
        }

        std::map<const Field *, int> entries;
        int last_entry = -1;
        bool in_order = true;
        for (const Fields *list : {&fields, &extensions}) {
            for (const Field &field : *list) {
                auto found = indexes.find(field.type_name());
                int index = found != indexes.end() ? found->second : -1;

                if (field.has_type() && field.type() == Field::TYPE_GROUP) {
                    group_check(field, index);
                    owned[&field] = index;
                } else if (index >= 0 && is_entry(messages[index]) && list == &fields) {
                    in_order = in_order && index > last_entry;
                    entries[&field] = last_entry = index;
                }
            }
        }

        bool come_last = true;
        for (const auto &[field, index] : entries) {
            come_last = come_last && index >= messages.size() - static_cast<int>(entries.size());
        }
        if (in_order && (come_last || style.maps == Maps::always)) {
            owned.merge(entries);
        }
        for (const auto &[field, index] : owned) {
            owners[index] = field;
        }
    }

    static bool is_entry(const Message &message)
    {
        return message.options().map_entry() && message.field_size() == 2;
    }

    void group_check(const Field &field, int index) const
    {
        string field_name = index >= 0 ? messages[index].name() : "";
        pb::LowerString(&field_name);
        if (field_name != field.name()) {
            throw Refusal{"the group " + field.name() + " needs a type of that name beside it"};
        }
    }

    /* Write the messages that must precede the type that `field` declares, if it declares one. */
    void messages_write_before(const Field &field)
    {
        auto own = owned.find(&field);
        if (own == owned.end()) {
            return;
        }

        messages_write(own->second);
        if (next_message != own->second) {
            order_refuse(field);
        }
        next_message++;
    }

    void messages_write(int end)
    {
        while (next_message < end) {
            auto owner = owners.find(next_message);
            if (owner == owners.end()) {
                const Message &message = messages[next_message++];
                block.add(Block::TYPES, "message " + message.name() + body_text(message));
            } else if (owner->second->has_extendee() && next_extension < extensions.size()) {
                extend_write();
            } else {
                order_refuse(*owner->second);
            }
        }
    }

    [[noreturn]] static void order_refuse(const Field &field)
    {
        throw Refusal{"the type of " + field.name() + " is not in the order of the fields"};
    }

    /* Write the next extension, and those after it that can share its block. */
    void extend_write()
    {
        const string &extendee = extensions[next_extension].extendee();
        Block members;

        do {
            const Field &field = extensions[next_extension++];
            messages_write_before(field);
            members.add(Block::MEMBERS, field_text(field));
        } while (next_extension < extensions.size() &&
                 extensions[next_extension].extendee() == extendee &&
                 owned.count(&extensions[next_extension]) == 0);

        block.add(Block::EXTENDS, "extend " + extendee + members.braced());
    }

    string label_text(const Field &field) const
    {
        if (field.label() != Field::LABEL_OPTIONAL) {
            return field.label() == Field::LABEL_REPEATED ? "repeated " : "required ";
        }
        bool is_written = style.proto3 ? field.proto3_optional() : !in_oneof(field);
        return is_written ? "optional " : "";
    }

    string field_text(const Field &field) const
    {
        string number = " = " + to_string(field.number()) + field_options(field);
        auto own = owned.find(&field);
        if (own == owned.end()) {
            return label_text(field) + type_text(field) + " " + field.name() + number + ";";
        }

        const Message &type = messages[own->second];
        if (field.has_type() && field.type() == Field::TYPE_GROUP) {
            return label_text(field) + "group " + type.name() + number + body_text(type);
        }
        return "map<" + type_text(type.field(0)) + ", " + type_text(type.field(1)) + "> " +
               field.name() + number + ";";
    }

    string body_text(const Message &message) const
    {
        Scope inner(style, name + "." + message.name(), message.nested_type(), message.field(),
                    message.extension());

        inner.block.reserved_add(message, 1, pb::FieldDescriptor::kMaxNumber);
        if (message.options().map_entry()) {
            inner.block.add(Block::OPTIONS, "option map_entry = true;");
        }
        inner.block.options_add(message);
        inner.fields_write(message);

        for (const Message::ExtensionRange &range : message.extension_range()) {
            string numbers =
                range_text(range.start(), range.end() - 1, pb::FieldDescriptor::kMaxNumber);
            string options = bracketed(assignments(range.options().uninterpreted_option()));
            inner.block.add(Block::RANGES, "extensions " + numbers + options + ";");
        }

        inner.types_write(message.enum_type());
        return inner.block.braced();
    }

    const Style style;
    const string name;
    const Messages &messages;
    const Fields &fields, &extensions;

    std::map<const Field *, int> owned; /* the index of the message that a field declares */
    std::map<int, const Field *> owners;
    int next_message = 0, next_extension = 0;
};

} // namespace

std::string text_print(const File &file, Maps maps)
{
    const Fields no_fields;
    Scope scope({file.syntax() == "proto3", maps},
                file.package().empty() ? "" : "." + file.package(), file.message_type(), no_fields,
                file.extension());
    Block &block = scope.block;

    if (file.has_syntax()) {
        block.add(Block::HEAD, "syntax = " + quoted(file.syntax()) + ";");
    }
    if (!file.package().empty()) {
        block.add(Block::HEAD, "package " + file.package() + ";");
    }

    std::map<int, string> modifiers;
    for (int index : file.weak_dependency()) {
        modifiers[index] = "weak ";
    }
    for (int index : file.public_dependency()) {
        modifiers[index] = "public ";
    }
    for (int i = 0; i < file.dependency_size(); i++) {
        block.add(Block::IMPORTS, "import " + modifiers[i] + quoted(file.dependency(i)) + ";");
    }

    block.options_add(file);
    scope.types_write(file.enum_type());
    for (const pb::ServiceDescriptorProto &service : file.service()) {
        block.add(Block::MEMBERS, service_text(service));
    }
    return block.text;
}
