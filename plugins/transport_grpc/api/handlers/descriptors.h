/* descriptors.h -- the descriptors of all .proto files that this listener serves, for reflection.
 */
#ifndef STREAMIT_GRPC_HANDLERS_DESCRIPTORS_H
#define STREAMIT_GRPC_HANDLERS_DESCRIPTORS_H

#include <stdbool.h>

#include "streamit/slice.h"

/* Find the serialized FileDescriptorProto of a file ("streamit/v1/streamit.proto"). The bytes are
 * static. @return false if there is none */
bool rpc_descriptor_by_name(const char *file, struct sti_slice *out);
/* Find the file that defines a message, enum, value, field, service or method, by its full name.
 * @return false if there is none */
bool rpc_descriptor_by_symbol(const char *symbol, struct sti_slice *out);
/* Call `visit` with the full name of every service; the name is borrowed for the visit. */
void rpc_descriptor_services(void (*visit)(void *arg, const char *name), void *arg);

#endif /* STREAMIT_GRPC_HANDLERS_DESCRIPTORS_H */
