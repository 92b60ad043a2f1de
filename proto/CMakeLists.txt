# The public API as C messages (protobuf-c) and as descriptors, for whoever speaks it: transport_grpc, client, cli.
set(proto_dir "${CMAKE_CURRENT_SOURCE_DIR}")
set(gen_dir "${CMAKE_CURRENT_BINARY_DIR}")

function(streamit_protobuf_c target)
  set(generated "")
  foreach(file ${ARGN})
    string(REGEX REPLACE "\\.proto$" "" stem "${file}")
    add_custom_command(OUTPUT "${gen_dir}/${stem}.pb-c.c" "${gen_dir}/${stem}.pb-c.h"
      COMMAND ${PROTOC} --plugin=${PROTOC_GEN_C} -I "${proto_dir}" --c_out=${gen_dir} "${proto_dir}/${file}"
      DEPENDS "${proto_dir}/${file}" VERBATIM)
    list(APPEND generated "${gen_dir}/${stem}.pb-c.c")
  endforeach()
  add_library(${target} STATIC ${generated})
  set_source_files_properties(${generated} PROPERTIES COMPILE_OPTIONS -w)
  target_include_directories(${target} SYSTEM PUBLIC "${gen_dir}")
  target_link_libraries(${target} PUBLIC PkgConfig::PROTOBUF_C)
endfunction()

streamit_protobuf_c(streamit_proto streamit/v1/streamit.proto)
if(NOT PROJECT_IS_TOP_LEVEL)
  return()
endif()
# For whoever generates a client: docs/guides/applications.md.
install(DIRECTORY streamit/v1 DESTINATION "${CMAKE_INSTALL_DATADIR}/streamit/proto/streamit" FILES_MATCHING PATTERN "*.proto")
install(DIRECTORY grpc DESTINATION "${CMAKE_INSTALL_DATADIR}/streamit/proto" FILES_MATCHING PATTERN "*.proto")

# What gRPC tools expect of every server.
streamit_protobuf_c(streamit_proto_grpc grpc/health/v1/health.proto grpc/reflection/v1/reflection.proto
  grpc/reflection/v1alpha/reflection.proto)

# Commands and snapshots of the cluster state machine, calls between brokers, and manifests; the broker's alone.
streamit_protobuf_c(streamit_proto_internal streamit/internal/cluster.proto streamit/internal/control.proto
  streamit/internal/remote.proto streamit/internal/arrivals.proto streamit/internal/losses.proto)

# Calls that a gRPC listener forwards to another node.
streamit_protobuf_c(streamit_proto_forward streamit/peer/forward.proto)
