/* link.cc -- resolves the names of a file, and converts its options between the two forms.
 *
 * A text names a custom option, and a descriptor numbers it. Converting one needs its definition,
 * which is in an import. Confluent's registry accepts options that have none, and so does this one.
 * Such an option stays in the form in which it arrived, and is absent from the other.
 */
#include <google/protobuf/dynamic_message.h>
#include <google/protobuf/text_format.h>

#include <memory>

#include "child.h"

namespace
{

using Field = pb::FieldDescriptor;

/* ---- walking a file ------------------------------------------------------------------------- */

/* @return null if that kind of part has no options */
const Field *options_field(const pb::Message &element)
{
    return element.GetDescriptor()->FindFieldByName("options");
}

/* The options of an element that are not interpreted. This gives it a set of options. */
Options *written_options(pb::Message *element)
{
    pb::Message *options =
        element->GetReflection()->MutableMessage(element, options_field(*element));
    const Field *list = options->GetDescriptor()->FindFieldByName("uninterpreted_option");

    /* The newer accessor cannot remove an item from the middle. */
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wdeprecated-declarations"
    return options->GetReflection()->MutableRepeatedPtrField<Option>(options, list);
#pragma GCC diagnostic pop
}

bool has_options(const pb::Message &element)
{
    return element.GetReflection()->HasField(element, options_field(element));
}

void elements_collect(pb::Message *element, std::vector<pb::Message *> *all)
{
    const pb::Descriptor *type = element->GetDescriptor();
    const pb::Reflection *reflection = element->GetReflection();
    all->push_back(element);

    for (int i = 0; i < type->field_count(); i++) {
        const Field *list = type->field(i);
        bool has_elements = list->is_repeated() && list->message_type() != nullptr &&
                            list->message_type()->FindFieldByName("options") != nullptr;

        for (int j = 0; has_elements && j < reflection->FieldSize(*element, list); j++) {
            elements_collect(reflection->MutableRepeatedMessage(element, list, j), all);
        }
    }
}

/* ---- building ------------------------------------------------------------------------------- */

/* The first error of a build, apart from the options that are to be left out. */
struct BuildErrors : pb::DescriptorPool::ErrorCollector {
    const Positions *positions = nullptr;
    std::string first;
    std::set<const pb::Message *> unknown_options;

    void AddError(const std::string &file, const std::string &element, const pb::Message *part,
                  ErrorLocation location, const std::string &message) override
    {
        const auto *option = dynamic_cast<const Option *>(part);
        if (option != nullptr && option->name_size() > 0) {
            /* A standard option can be newer than this libprotobuf. */
            if (option->name(0).is_extension() || message.find("\" unknown") != std::string::npos) {
                unknown_options.insert(option);
                return;
            }
        }
        if (!first.empty()) {
            return;
        }

        int line = 0, column = 0;
        if (positions != nullptr && positions->Find(part, location, &line, &column)) {
            first = "line " + std::to_string(line + 1) + ": ";
        }
        first += element == file ? message : element + ": " + message;
    }
};

/* Remove from a list of indexes into the imports what `places` lacks, and renumber the rest. */
void indexes_update(pb::RepeatedField<int32_t> *indexes, const std::map<int, int> &places)
{
    pb::RepeatedField<int32_t> kept;
    for (int index : *indexes) {
        if (places.count(index) != 0) {
            kept.Add(places.at(index));
        }
    }
    indexes->Swap(&kept);
}

/* ---- options as text ------------------------------------------------------------------------ */

/* Set the value of `option` to that of a field. `index` is -1 unless the field is repeated. */
void value_spell(const pb::Message &options, const Field *field, int index, Option *option)
{
    const pb::Reflection *reflection = options.GetReflection();
    if (field->cpp_type() == Field::CPPTYPE_STRING) {
        option->set_string_value(index < 0 ? reflection->GetString(options, field)
                                           : reflection->GetRepeatedString(options, field, index));
        return;
    }

    pb::TextFormat::Printer printer;
    std::string text;
    printer.SetSingleLineMode(true);
    printer.PrintFieldValueToString(options, field, index, &text);

    /* The printer writes an identifier as it is, so that also serves for an integer. */
    bool is_real = field->type() == Field::TYPE_FLOAT || field->type() == Field::TYPE_DOUBLE;
    if (field->cpp_type() == Field::CPPTYPE_MESSAGE) {
        option->set_aggregate_value(text);
    } else if (is_real && text != "nan") {
        option->set_double_value(std::strtod(text.c_str(), nullptr));
    } else {
        option->set_identifier_value(text);
    }
}

/* Writes the interpreted options of one file as names and values. */
class Speller
{
  public:
    Speller(const pb::DescriptorPool &definitions, const std::vector<pb::Message *> &elements,
            const std::string &file_package)
        : pool(definitions), package(file_package)
    {
        for (const pb::Message *element : elements) {
            if (const Field *name = element->GetDescriptor()->FindFieldByName("name")) {
                declared.insert(element->GetReflection()->GetString(*element, name));
            }
        }
    }

    /* @return false if a part of the options has no definition, and was left out */
    bool spell(pb::Message *element)
    {
        const pb::Reflection *reflection = element->GetReflection();
        pb::Message *options = reflection->MutableMessage(element, options_field(*element));

        Options spelled;
        spelled.Swap(written_options(element));
        const std::string bytes = options->SerializeAsString();

        /* Only the pool's own type of options finds the extensions that the imports define. */
        const pb::Descriptor *type = pool.FindMessageTypeByName(options->GetTypeName());
        std::unique_ptr<pb::Message> parsed(type != nullptr ? factory.GetPrototype(type)->New()
                                                            : options->New());
        bool is_complete = parsed->ParsePartialFromString(bytes);
        size_t size = parsed->ByteSizeLong();
        parsed->DiscardUnknownFields();
        is_complete = is_complete && parsed->ByteSizeLong() == size;

        std::vector<const Field *> fields;
        parsed->GetReflection()->ListFields(*parsed, &fields);
        for (const Field *field : fields) {
            field_spell(*parsed, field, &spelled);
        }

        auto *message = dynamic_cast<pb::DescriptorProto *>(element);
        bool is_entry = message != nullptr && message->options().map_entry();
        reflection->ClearField(element, options_field(*element));
        if (is_entry) {
            message->mutable_options()->set_map_entry(true);
        }
        if (!spelled.empty()) {
            written_options(element)->Swap(&spelled);
        }
        return is_complete;
    }

  private:
    void field_spell(const pb::Message &options, const Field *field, Options *spelled)
    {
        if (field->full_name() == "google.protobuf.MessageOptions.map_entry") {
            return;
        }

        int count = field->is_repeated() ? options.GetReflection()->FieldSize(options, field) : 1;
        for (int i = 0; i < count; i++) {
            Option *option = spelled->Add();
            Option::NamePart *name = option->add_name();
            name->set_is_extension(field->is_extension());
            name->set_name_part(field->is_extension() ? extension_name(field) : field->name());
            value_spell(options, field, field->is_repeated() ? i : -1, option);
        }
    }

    /* The name gets a leading dot only if an inner scope may hide it, as the package
     * io.confluent.x hides confluent.field_meta. Some clients find an option by its text. */
    std::string extension_name(const Field *field) const
    {
        const std::string &name = field->full_name();
        const std::string first = name.substr(0, name.find('.'));
        bool is_hidden = declared.count(first) != 0;

        for (std::string scope = package; !scope.empty() && !is_hidden;) {
            is_hidden = pool.FindFileContainingSymbol(scope + "." + first) != nullptr;
            size_t dot = scope.rfind('.');
            scope.resize(dot != std::string::npos ? dot : 0);
        }
        return is_hidden ? "." + name : name;
    }

    const pb::DescriptorPool &pool;
    const std::string &package;
    pb::DynamicMessageFactory factory;
    std::set<std::string> declared;
};

/* The name that a field has in JSON if it sets none. */
std::string json_name_default(const std::string &name)
{
    std::string result;
    bool begins_word = false;

    for (char letter : name) {
        if (letter != '_') {
            result += begins_word ? static_cast<char>(toupper(letter)) : letter;
        }
        begins_word = letter == '_';
    }
    return result;
}

} // namespace

std::vector<pb::Message *> elements_of(File *file)
{
    std::vector<pb::Message *> all;
    elements_collect(file, &all);
    return all;
}

bool written_options_remove(File *file)
{
    bool found = false;
    for (pb::Message *element : elements_of(file)) {
        if (has_options(*element)) {
            found = found || !written_options(element)->empty();
            written_options(element)->Clear();
        }
    }
    return found;
}

/* Put an imported file into the pool. A reference wins over a built-in file, since it may be newer.
 * @return false if the file is unknown and needs a reference */
bool Linked::load(const std::string &name)
{
    if (pool.FindFileByName(name) != nullptr) {
        return true;
    }
    if (!loading.insert(name).second) {
        throw Refusal{"the file \"" + name + "\" imports itself"};
    }

    File file;
    auto reference = references.find(name);
    bool is_known = reference != references.end() ? descriptor_read(*reference->second, &file)
                                                  : builtin_read(name, &file);
    if (!is_known) {
        loading.erase(name);

        /* A stored schema, and so each reference, may come from a registry with more built-in
         * files. Their types are guessed. In a new schema, such a name is a typing error. */
        bool is_guessed = is_well_known(name) && (is_stored || !loading.empty());
        if (is_guessed) {
            pool.AllowUnknownDependencies();
        }
        return is_guessed;
    }

    BuildErrors errors;
    file.set_name(name);
    (void)imports_load(&file);
    loading.erase(name);
    if (pool.BuildFileCollectingErrors(file, &errors) == nullptr) {
        throw Refusal{"in the import \"" + name +
                      "\": " + (errors.first.empty() ? "an option is invalid" : errors.first)};
    }
    return true;
}

/* Load the imports of a file, and remove the unknown ones from it. @return their names */
std::vector<std::string> Linked::imports_load(File *file)
{
    std::vector<std::string> unknown;
    pb::RepeatedPtrField<std::string> known;
    std::map<int, int> places;

    for (int i = 0; i < file->dependency_size(); i++) {
        if (load(file->dependency(i))) {
            places[i] = known.size();
            *known.Add() = file->dependency(i);
        } else {
            unknown.push_back(file->dependency(i));
        }
    }

    if (!unknown.empty()) {
        file->mutable_dependency()->Swap(&known);
        indexes_update(file->mutable_public_dependency(), places);
        indexes_update(file->mutable_weak_dependency(), places);
    }
    return unknown;
}

/* Build the file again and again, each time without the options that failed. */
void Linked::root_build(File *source, const Positions *positions)
{
    std::map<const pb::Message *, Option> as_written;

    for (;;) {
        BuildErrors errors;
        errors.positions = positions;
        root = pool.BuildFileCollectingErrors(*source, &errors);
        if (root != nullptr) {
            return;
        }

        if (!errors.first.empty() && !missing.empty()) {
            throw Refusal{"the import \"" + missing[0] + "\" has no reference, and " +
                          errors.first};
        }
        if (!errors.first.empty()) {
            throw Refusal{errors.first};
        }

        const std::vector<pb::Message *> elements = elements_of(source);
        for (size_t i = 0; i < elements.size(); i++) {
            Options *options = has_options(*elements[i]) ? written_options(elements[i]) : nullptr;

            for (int j = options != nullptr ? options->size() - 1 : -1; j >= 0; j--) {
                Option *option = options->Mutable(j);
                if (errors.unknown_options.count(option) == 0) {
                    continue;
                }

                /* Confluent's Java client writes a full name without its dot, even if it is hidden. */
                as_written.emplace(option, *option);
                Option::NamePart *name = option->mutable_name(0);
                if (name->is_extension() && name->name_part()[0] != '.') {
                    name->set_name_part("." + name->name_part());
                } else {
                    dropped.emplace_back(i, as_written.extract(option).mapped());
                    options->DeleteSubrange(j, 1);
                }
            }
        }
    }
}

Linked::Linked(const sr::pb::Request &request, File *source, const Positions *positions)
    : is_stored(request.stored())
{
    for (const sr::pb::Import &reference : request.imports()) {
        references[reference.name()] = &reference.serialized();
    }

    *imports.mutable_dependency() = source->dependency();
    *imports.mutable_public_dependency() = source->public_dependency();
    *imports.mutable_weak_dependency() = source->weak_dependency();
    missing = imports_load(source);

    /* A text has no file name, and that of a descriptor does not count. */
    std::string name = "default";
    while (references.count(name) != 0) {
        name += '_';
    }
    source->set_name(name);
    root_build(source, positions);
}

File Linked::descriptor() const
{
    File file;
    root->CopyTo(&file);
    return file;
}

File Linked::spelled(File file, bool *unknown) const
{
    const std::vector<pb::Message *> elements = elements_of(&file);
    Speller speller(pool, elements, root->package());

    for (pb::Message *element : elements) {
        if (has_options(*element) && !speller.spell(element)) {
            *unknown = true;
        }

        /* Some compilers set it for every field. */
        auto *field = dynamic_cast<pb::FieldDescriptorProto *>(element);
        if (field != nullptr && field->json_name() == json_name_default(field->name())) {
            field->clear_json_name();
        }
    }

    if (!file.has_syntax()) {
        file.set_syntax("proto2");
    }
    return file;
}

void Linked::restore(File *file) const
{
    const std::vector<pb::Message *> elements = elements_of(file);
    for (const auto &[index, option] : dropped) {
        *written_options(elements.at(index))->Add() = option;
    }

    *file->mutable_dependency() = imports.dependency();
    *file->mutable_public_dependency() = imports.public_dependency();
    *file->mutable_weak_dependency() = imports.weak_dependency();
}
