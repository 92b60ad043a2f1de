# The Protobuf files that a schema can import without a reference: those of proto/builtin/, and Google's well-known types.
# The registry and lib/serde embed the same FileDescriptorSet, so that each knows the types of the other.
set(builtin_set "${PROJECT_BINARY_DIR}/protobuf_builtin.bin")
file(GLOB_RECURSE builtin_files CONFIGURE_DEPENDS "${PROJECT_SOURCE_DIR}/proto/builtin/*.proto")
set(well_known any api descriptor duration empty field_mask source_context struct timestamp type wrappers)
list(TRANSFORM well_known REPLACE "(.+)" "google/protobuf/\\1.proto")

add_custom_command(OUTPUT "${builtin_set}"
  COMMAND ${PROTOC} -I "${PROJECT_SOURCE_DIR}/proto/builtin" -I "${PROTOBUF_WELL_KNOWN}" -o "${builtin_set}"
    ${well_known} ${builtin_files}
  DEPENDS ${builtin_files} VERBATIM)
add_custom_target(protobuf_builtin DEPENDS "${builtin_set}")

# Give `source` of `target` the path of that set, as the macro PROTOBUF_BUILTIN_SET.
function(streamit_protobuf_builtin target source)
  set(path "${PROJECT_BINARY_DIR}/protobuf_builtin.bin")
  set_source_files_properties(${source} TARGET_DIRECTORY ${target} PROPERTIES OBJECT_DEPENDS "${path}"
    COMPILE_DEFINITIONS "PROTOBUF_BUILTIN_SET=\"${path}\"")
  add_dependencies(${target} protobuf_builtin)
endfunction()
