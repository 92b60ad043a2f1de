/* main.cc -- the child program of the schema registry: it converts one Protobuf schema.
 *
 * It reads a request from its input, writes a reply to its output (child.proto), and exits. Hostile
 * input can make libprotobuf crash, or use any amount of memory and time. So the program first
 * gives up all that it does not need, and the node survives whatever happens afterwards.
 *
 * A descriptor is printed as text, and that text is parsed like any other. So both forms get their
 * identity in the same way, and the text that the registry serves is known to be valid.
 */
#include <google/protobuf/stubs/strutil.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <cstddef>
#include <cstdio>

#include "../child_limits.h"
#include "child.h"
#include "streamit/child.h"

namespace
{

/* ---- limits --------------------------------------------------------------------------------- */

void limits_set()
{
    (void)alarm(SR_PB_WALL_S_MAX);
    std::set_new_handler([] { _exit(SR_PB_EXIT_NO_MEMORY); });
    sti_child_confine(uint64_t{SR_PB_MEMORY_MIB_MAX} << 20, SR_PB_CPU_S_MAX);
}

/* ---- conversion ----------------------------------------------------------------------------- */

std::string base64_of(const File &file)
{
    std::string text;
    pb::Base64Escape(file.SerializeAsString(), &text);
    return text;
}

/* An import needs a reference. Many schemas import files only for options such as
 * (validate.rules), and never register those. No reader needs them, so that is allowed. */
void imports_check(const sr::pb::Request &request, const Linked &linked, bool has_unknown_options)
{
    if (!linked.missing.empty() && !has_unknown_options && !request.stored()) {
        throw Refusal{"the import \"" + linked.missing[0] +
                      "\" has no reference. Register that file, and add a reference with its name"};
    }
}

/* Set all members of `schema` from a text. The text is printed again, without its comments. */
void text_convert(const sr::pb::Request &request, const std::string &text, sr::pb::Schema *schema)
{
    File source;
    Positions positions;
    text_read(text, &source, &positions);
    schema->set_text(text_print(source, Maps::always));
    if (schema->text().empty()) {
        throw Refusal{"the schema is empty"};
    }
    if (schema->text().size() > SR_PB_TEXT_BYTES_MAX) {
        throw Refusal{"the schema is too large: with indentation it exceeds " +
                      std::to_string(SR_PB_TEXT_BYTES_MAX >> 20) + " MiB"};
    }

    Linked linked(request, &source, &positions);
    imports_check(request, linked, !linked.dropped.empty());
    model_fill(linked.root, schema);

    /* The order of messages is part of the identity, since records name them by index. */
    auto ordered = [&source](File file) {
        entries_move_last(source, &file);
        return file;
    };
    schema->set_serialized(base64_of(ordered(linked.descriptor())));
    schema->set_from_descriptor(false);

    bool unknown = false;
    File spelled = linked.spelled(linked.descriptor(), &unknown);
    schema->set_identity(identity_of(ordered(spelled)));
    schema->set_unconverted("");
    if (!linked.dropped.empty() || !linked.missing.empty()) {
        linked.restore(&spelled);
        schema->set_unconverted(identity_of(ordered(std::move(spelled))));
    }
}

std::string text_normalize(const sr::pb::Request &request)
{
    File source;
    Positions positions;
    text_read(request.source(), &source, &positions);
    Linked linked(request, &source, &positions);

    bool unknown = false;
    File spelled = linked.spelled(linked.descriptor(), &unknown);
    linked.restore(&spelled);
    normalize(&spelled);
    return text_print(spelled, Maps::always);
}

/* Check a descriptor. The result has only `text`, `serialized` and `unconverted`. */
sr::pb::Schema descriptor_print(const sr::pb::Request &request, File *source)
{
    sr::pb::Schema schema;
    schema.set_serialized(base64_of(*source));

    Linked linked(request, source, nullptr);
    File descriptor = linked.descriptor();

    /* Nothing has checked an option that is still uninterpreted, so it could inject any text. */
    File checked = descriptor;
    bool unknown = written_options_remove(&checked) || !linked.dropped.empty();
    schema.set_text(text_print(linked.spelled(checked, &unknown), Maps::if_indexes_stay));
    imports_check(request, linked, unknown);

    linked.restore(&descriptor);
    schema.set_unconverted(unknown ? identity_of(descriptor) : "");
    return schema;
}

void descriptor_normalize(const sr::pb::Request &request, File *file)
{
    const std::string name = file->name();
    Linked linked(request, file, nullptr);

    *file = linked.descriptor();
    file->set_name(name);
    linked.restore(file);
    normalize(file);
}

void descriptor_convert(sr::pb::Request request, File *source, sr::pb::Schema *schema)
{
    if (request.normalize()) {
        descriptor_normalize(request, source);
    }
    const sr::pb::Schema printed = descriptor_print(request, source);

    try {
        request.set_stored(true); /* the imports are checked already */
        text_convert(request, printed.text(), schema);
    } catch (const Refusal &refusal) {
        throw Refusal{"the descriptor cannot be written as .proto text: " + refusal.reason};
    }

    schema->set_from_descriptor(true);
    schema->set_serialized(printed.serialized());
    schema->mutable_unconverted()->append(printed.unconverted());
}

void convert(const sr::pb::Request &request, sr::pb::Schema *schema)
{
    File source;

    if (descriptor_read(request.source(), &source)) {
        descriptor_convert(request, &source, schema);
    } else if (request.normalize()) {
        text_convert(request, text_normalize(request), schema);
    } else {
        text_convert(request, request.source(), schema);
    }
}

} // namespace

int main(int argc, char **)
{
    /* The node passes no argument. `--version` shows that an installation is complete. */
    if (argc > 1) {
        std::printf(SR_PB_PROGRAM ", a part of StreamIt's schema registry, with libprotobuf %s\n",
                    pb::internal::VersionString(GOOGLE_PROTOBUF_VERSION).c_str());
        return EXIT_SUCCESS;
    }

    limits_set();
    pb::SetLogHandler(nullptr);

    sr::pb::Request request;
    sr::pb::Reply reply;
    if (!request.ParseFromFileDescriptor(STDIN_FILENO)) {
        return EXIT_FAILURE;
    }

    try {
        convert(request, reply.mutable_schema());
    } catch (const Refusal &refusal) {
        /* The reason can quote any bytes of a descriptor. */
        bool is_utf8 = pb::internal::IsStructurallyValidUTF8(refusal.reason);
        reply.clear_schema();
        reply.set_refusal(is_utf8 ? refusal.reason : pb::CEscape(refusal.reason));
    }

    /* Freeing a large schema would only take time. */
    _exit(reply.SerializeToFileDescriptor(STDOUT_FILENO) ? EXIT_SUCCESS : EXIT_FAILURE);
}
