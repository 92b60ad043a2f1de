# The descriptors of every service that is served here, for reflection, as one FileDescriptorSet.
set(descriptor_set "${CMAKE_CURRENT_BINARY_DIR}/descriptors.bin")
set(proto_root "${PROJECT_SOURCE_DIR}/proto")
set(proto_files streamit/v1/streamit.proto grpc/health/v1/health.proto grpc/reflection/v1/reflection.proto
  grpc/reflection/v1alpha/reflection.proto)
list(TRANSFORM proto_files PREPEND "${proto_root}/" OUTPUT_VARIABLE proto_paths)
add_custom_command(OUTPUT "${descriptor_set}"
  COMMAND ${PROTOC} -I "${proto_root}" --include_imports --descriptor_set_out=${descriptor_set} ${proto_paths}
  DEPENDS ${proto_paths} VERBATIM)
add_custom_target(grpc_services_descriptors DEPENDS "${descriptor_set}")

add_library(grpc_services STATIC access.c batches.c calls.c clients.c cluster.c context.c descriptors.c fetch.c fetch_encode.c fetch_stream.c groups.c
  health.c connection_order.c leader.c metrics.c stream_order.c park.c produce.c produce_decode.c produce_stream.c records.c reflection.c reload.c remote.c rpc.c services.c
  status_map.c topics.c transactions.c wire.c
  keys.c message.c job.c nested.c links.c subcall.c route_request.c route.c routed.c reader.c routed_fetch_stream.c consume_member.c consume.c)
set_source_files_properties(descriptors.c PROPERTIES OBJECT_DEPENDS "${descriptor_set}"
  COMPILE_DEFINITIONS "GSV_DESCRIPTOR_SET=\"${descriptor_set}\"")
add_dependencies(grpc_services grpc_services_descriptors)
target_include_directories(grpc_services PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}")
target_link_libraries(grpc_services PRIVATE streamit_flags streamit_proto_forward
  PUBLIC lib_base lib_net streamit_sdk streamit_batch streamit_engine streamit_proto streamit_proto_grpc Threads::Threads)

add_subdirectory(tests)
