/* read.cc -- reads the two forms of a schema: .proto text, and a descriptor in Base64. */
#include <google/protobuf/io/tokenizer.h>
#include <google/protobuf/io/zero_copy_stream_impl_lite.h>
#include <google/protobuf/stubs/strutil.h>

#include "../child_limits.h"
#include "child.h"

namespace
{

const char NO_EDITIONS[] = "Protobuf editions are not supported. Use syntax = \"proto2\" or "
                           "syntax = \"proto3\"";

/* Lines and columns count from 0 in libprotobuf. */
struct RefuseAtError : pb::io::ErrorCollector {
    void AddError(int line, int column, const std::string &message) override
    {
        throw Refusal{"line " + std::to_string(line + 1) + ", column " +
                      std::to_string(column + 1) + ": " + message};
    }
};

/* The parser recurses without a limit, and its memory grows with the square of the depth. */
void tokens_check(const std::string &text)
{
    pb::io::ArrayInputStream stream(text.data(), static_cast<int>(text.size()));
    RefuseAtError errors;
    pb::io::Tokenizer tokens(&stream, &errors);
    int depth = 0;

    for (bool first = true; tokens.Next(); first = false) {
        const pb::io::Tokenizer::Token &token = tokens.current();
        if (first && token.text == "edition") {
            throw Refusal{NO_EDITIONS};
        }

        if (token.text == "{" || token.text == "<" || token.text == "[") {
            depth++;
        } else if (token.text == "}" || token.text == ">" || token.text == "]") {
            depth = std::max(depth - 1, 0);
        }
        if (depth > SR_PB_DEPTH_MAX) {
            errors.AddError(token.line, token.column,
                            "the schema has more than " + std::to_string(SR_PB_DEPTH_MAX) +
                                " levels of nesting");
        }
    }
}

} // namespace

void text_read(const std::string &text, File *file, Positions *positions)
{
    tokens_check(text);

    pb::io::ArrayInputStream stream(text.data(), static_cast<int>(text.size()));
    RefuseAtError errors;
    pb::io::Tokenizer tokens(&stream, &errors);
    pb::compiler::Parser parser;

    parser.RecordErrorsTo(&errors);
    parser.RecordSourceLocationsTo(positions);
    if (!parser.Parse(&tokens, file)) {
        throw Refusal{"the schema is not valid .proto text"};
    }

    /* Clearing alone would keep the memory, which is more than that of the rest. */
    delete file->release_source_code_info();
}

bool descriptor_read(const std::string &source, File *file)
{
    /* Every statement of a text ends with one of these, and Base64 has none of them. */
    bool may_be_text = source.find_first_of(";{}") != std::string::npos;
    std::string bytes;
    if (may_be_text || !pb::Base64Unescape(source, &bytes) || bytes.empty()) {
        return false;
    }

    /* libprotobuf stops at 100 levels. Random bytes often parse, as fields that it does not know. */
    bool is_valid = file->ParseFromString(bytes);
    if (!is_valid || (!file->has_name() && !file->unknown_fields().empty())) {
        throw Refusal{"the schema is neither .proto text nor a FileDescriptorProto in Base64 with "
                      "at most " +
                      std::to_string(SR_PB_DEPTH_MAX) + " levels of nesting"};
    }
    if (file->syntax() == "editions") {
        throw Refusal{NO_EDITIONS};
    }
    return true;
}
