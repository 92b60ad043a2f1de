/* model.cc -- what the node learns about a schema: its normal form, its identity and its fields. */
#include <algorithm>
#include <climits>

#include "child.h"

namespace
{

using Field = pb::FieldDescriptor;
using FieldProto = pb::FieldDescriptorProto;
using Model = sr::pb::Field;

/* Sort by a key. Items with equal keys keep their order. */
template <typename Item, typename Key>
void sort_by(pb::RepeatedPtrField<Item> *items, Key key, int first = 0)
{
    std::multimap<decltype(key(items->Get(0))), Item *> sorted;
    for (int i = first; i < items->size(); i++) {
        sorted.emplace(key(items->Get(i)), items->Mutable(i));
    }
    for (const auto &entry : sorted) {
        items->pointer_begin()[first++] = entry.second;
    }
}

template <typename Type> void reserved_sort(Type *type)
{
    sort_by(type->mutable_reserved_range(), [](const auto &range) { return range.start(); });
    sort_by(type->mutable_reserved_name(), [](const std::string &name) { return name; });
}

/* Put the entry types of maps into the order of their fields. Other messages keep their places. */
void entries_sort(pb::DescriptorProto *message)
{
    std::map<std::string, int> field_places;
    for (int i = 0; i < message->field_size(); i++) {
        const std::string &type = message->field(i).type_name();
        field_places[type.substr(type.rfind('.') + 1)] = i;
    }

    std::vector<int> places;
    std::multimap<int, pb::DescriptorProto *> entries;
    for (int i = 0; i < message->nested_type_size(); i++) {
        if (message->nested_type(i).options().map_entry()) {
            places.push_back(i);
            entries.emplace(field_places[message->nested_type(i).name()],
                            message->mutable_nested_type(i));
        }
    }

    auto place = places.begin();
    for (const auto &entry : entries) {
        message->mutable_nested_type()->pointer_begin()[*place++] = entry.second;
    }
}

void message_normalize(pb::DescriptorProto *message)
{
    reserved_sort(message);

    /* A group is a field and a message at once, so moving it would change the order of messages. */
    std::map<int, int> lowest_numbers;
    for (const FieldProto &field : message->field()) {
        if (field.type() == FieldProto::TYPE_GROUP) {
            return;
        }
        if (in_oneof(field)) {
            int &lowest = lowest_numbers.emplace(field.oneof_index(), INT_MAX).first->second;
            lowest = std::min(lowest, field.number());
        }
    }

    /* The fields of a oneof must stay together. */
    sort_by(message->mutable_field(), [&](const FieldProto &field) {
        return std::pair(in_oneof(field) ? lowest_numbers[field.oneof_index()] : 0, field.number());
    });
    entries_sort(message);
}

/* The parser sets `map_entry` for a `map<K, V>`. As a written option, it is not interpreted yet. */
void nested_reorder(const pb::DescriptorProto &text, pb::DescriptorProto *message)
{
    std::map<const pb::DescriptorProto *, bool> is_hidden;
    for (int i = 0; i < text.nested_type_size(); i++) {
        nested_reorder(text.nested_type(i), message->mutable_nested_type(i));
        is_hidden[&message->nested_type(i)] = text.nested_type(i).options().map_entry();
    }
    sort_by(message->mutable_nested_type(), [&](const auto &one) { return is_hidden.at(&one); });
}

void imports_sort(File *file)
{
    std::set<std::string> public_names, weak_names;
    for (int index : file->public_dependency()) {
        public_names.insert(file->dependency().at(index));
    }
    for (int index : file->weak_dependency()) {
        weak_names.insert(file->dependency().at(index));
    }

    sort_by(file->mutable_dependency(), [](const std::string &name) { return name; });
    file->clear_public_dependency();
    file->clear_weak_dependency();
    for (int i = 0; i < file->dependency_size(); i++) {
        if (public_names.count(file->dependency(i)) != 0) {
            file->add_public_dependency(i);
        } else if (weak_names.count(file->dependency(i)) != 0) {
            file->add_weak_dependency(i);
        }
    }
}

/* ---- the fields for the comparison ---------------------------------------------------------- */

Model::Kind kind_of(const Field *field)
{
    switch (field->type()) {
    case Field::TYPE_SINT32:
    case Field::TYPE_SINT64:
        return Model::ZIGZAG;
    case Field::TYPE_FIXED32:
    case Field::TYPE_SFIXED32:
        return Model::FIXED32;
    case Field::TYPE_FIXED64:
    case Field::TYPE_SFIXED64:
        return Model::FIXED64;
    case Field::TYPE_FLOAT:
        return Model::FLOAT;
    case Field::TYPE_DOUBLE:
        return Model::DOUBLE;
    case Field::TYPE_STRING:
    case Field::TYPE_BYTES:
        return Model::BYTES;
    case Field::TYPE_MESSAGE:
        return Model::MESSAGE;
    case Field::TYPE_GROUP:
        return Model::GROUP;
    default:
        return Model::VARINT;
    }
}

Model::Label label_of(const Field *field)
{
    if (field->is_repeated()) {
        return field->is_map() ? Model::NONE : Model::REPEATED;
    }
    if (field->is_required()) {
        return Model::REQUIRED;
    }
    return field->has_optional_keyword() ? Model::OPTIONAL : Model::NONE;
}

/* @return the message that the field leads to, or null */
const pb::Descriptor *field_fill(const Field *field, Model *model)
{
    model->set_name(field->name());
    model->set_number(field->number());
    model->set_label(label_of(field));
    model->set_key_kind(Model::NO_KEY);

    const Field *value = field;
    if (field->is_map()) {
        value = field->message_type()->map_value();
        model->set_key_kind(kind_of(field->message_type()->map_key()));
        model->set_key_type(field->message_type()->map_key()->type_name());
    }

    model->set_kind(kind_of(value));
    if (value->message_type() != nullptr) {
        model->set_type(value->message_type()->full_name());
    } else if (value->enum_type() != nullptr) {
        model->set_type(value->enum_type()->full_name());
    } else {
        model->set_type(value->type_name());
    }
    return value->message_type();
}

/* @return the messages that its fields lead to; null for a field of another type */
std::vector<const pb::Descriptor *> message_fill(const pb::Descriptor *type, sr::pb::Message *model)
{
    std::map<std::string, uint32_t> oneofs;
    for (int i = 0; i < type->real_oneof_decl_count(); i++) {
        oneofs[type->oneof_decl(i)->name()] = 0;
    }
    for (auto &[name, index] : oneofs) {
        index = static_cast<uint32_t>(model->oneofs_size());
        model->add_oneofs(name);
    }

    std::vector<const pb::Descriptor *> used;
    for (int i = 0; i < type->field_count(); i++) {
        Model *field = model->add_fields();
        used.push_back(field_fill(type->field(i), field));
        if (const pb::OneofDescriptor *oneof = type->field(i)->real_containing_oneof()) {
            field->set_oneof(oneofs[oneof->name()]);
        }
    }
    return used;
}

} // namespace

void normalize(File *file)
{
    imports_sort(file);

    for (pb::Message *element : elements_of(file)) {
        if (auto *message = dynamic_cast<pb::DescriptorProto *>(element)) {
            message_normalize(message);
        } else if (auto *type = dynamic_cast<pb::EnumDescriptorProto *>(element)) {
            /* The first value is the default. */
            const int first_sorted = 1;
            sort_by(
                type->mutable_value(),
                [](const pb::EnumValueDescriptorProto &value) { return value.number(); },
                first_sorted);
            reserved_sort(type);
        }
    }
}

void entries_move_last(const File &text, File *file)
{
    for (int i = 0; i < text.message_type_size(); i++) {
        nested_reorder(text.message_type(i), file->mutable_message_type(i));
    }
}

std::string identity_of(File file)
{
    file.clear_name();

    /* Confluent's Java client writes the oneofs after the other fields. */
    for (pb::Message *element : elements_of(&file)) {
        if (auto *message = dynamic_cast<pb::DescriptorProto *>(element)) {
            sort_by(message->mutable_field(), in_oneof);
        }
    }
    return file.SerializeAsString();
}

void model_fill(const pb::FileDescriptor *root, sr::pb::Schema *schema)
{
    std::vector<const pb::Descriptor *> queue;
    std::set<const pb::Descriptor *> queued;
    auto enqueue = [&](const pb::Descriptor *type) {
        if (type != nullptr && !type->options().map_entry() && queued.insert(type).second) {
            queue.push_back(type);
        }
    };

    schema->set_package(root->package());
    for (int i = 0; i < root->message_type_count(); i++) {
        enqueue(root->message_type(i));
    }

    for (size_t next = 0; next < queue.size(); next++) {
        const pb::Descriptor *type = queue[next];
        sr::pb::Message *model = schema->add_messages();
        model->set_name(type->full_name());
        model->set_imported(type->file() != root);

        for (const pb::Descriptor *used : message_fill(type, model)) {
            enqueue(used);
        }
        for (int i = 0; !model->imported() && i < type->nested_type_count(); i++) {
            enqueue(type->nested_type(i));
        }
    }
}
