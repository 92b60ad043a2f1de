/* builtin.cc -- the files that a schema can import without a reference.
 *
 * They are those of proto/builtin/ and Google's well-known types. lib/serde embeds the same set.
 */
#include "child.h"

__asm__(".pushsection .rodata\n"
        "builtin_begin: .incbin \"" PROTOBUF_BUILTIN_SET "\"\n"
        "builtin_end: .popsection\n");
extern "C" __attribute__((visibility("hidden"))) const char builtin_begin[], builtin_end[];

bool is_well_known(const std::string &name)
{
    for (const char *folder : {"google/protobuf/", "google/type/", "confluent/"}) {
        if (name.rfind(folder, 0) == 0) {
            return true;
        }
    }
    return false;
}

bool builtin_read(const std::string &name, File *file)
{
    static pb::FileDescriptorSet builtin;
    if (builtin.file().empty()) {
        (void)builtin.ParseFromArray(builtin_begin, static_cast<int>(builtin_end - builtin_begin));
    }

    for (const File &one : builtin.file()) {
        if (one.name() == name) {
            *file = one;
            return true;
        }
    }
    return false;
}
