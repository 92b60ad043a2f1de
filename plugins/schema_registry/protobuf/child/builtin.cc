/* builtin.cc -- the files that a schema can import without a reference.
 *
 * They are those of proto/builtin/ and Google's well-known types. lib/serde embeds the same set.
 */
#include "child.h"

/* An old ccache overlooks changes of an embedded file, unless a source mentions __TIME__. */
static const unsigned char builtin_set[] = {
#embed PROTOBUF_BUILTIN_SET
};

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
        (void)builtin.ParseFromArray(builtin_set, sizeof builtin_set);
    }

    for (const File &one : builtin.file()) {
        if (one.name() == name) {
            *file = one;
            return true;
        }
    }
    return false;
}
