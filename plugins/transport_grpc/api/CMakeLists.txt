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

add_library(grpc_services STATIC handlers/access.c codec/records_decode.c calls.c client_limits.c handlers/clients.c handlers/cluster.c context.c handlers/descriptors.c handlers/fetch.c codec/fetch_encode.c handlers/fetch_stream.c handlers/groups.c handlers/group_settings.c
  handlers/health.c handlers/connection_order.c handlers/leader.c metrics.c handlers/stream_order.c waiting_calls.c handlers/produce.c codec/produce_decode.c handlers/produce_stream.c codec/records_encode.c handlers/reflection.c handlers/reload.c handlers/remote.c rpc.c services.c
  codec/status_map.c handlers/topics.c handlers/transactions.c codec/protobuf_reader.c
  handlers/failed_records.c handlers/preview.c handlers/partitioner.c forward/message.c forward/async_call.c forward/local_call.c forward/peer_connections.c forward/internal_call.c forward/route_request.c forward/route.c forward/routed.c forward/multi_leader_fetch.c forward/routed_fetch_stream.c consume/consume_member.c consume/consume.c)
set_source_files_properties(handlers/descriptors.c PROPERTIES OBJECT_DEPENDS "${descriptor_set}"
  COMPILE_DEFINITIONS "RPC_DESCRIPTOR_SET=\"${descriptor_set}\"")
add_dependencies(grpc_services grpc_services_descriptors)
target_include_directories(grpc_services PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}")
target_link_libraries(grpc_services PRIVATE streamit_flags streamit_proto_forward
  PUBLIC lib_base lib_net streamit_sdk streamit_batch streamit_engine streamit_proto streamit_proto_grpc Threads::Threads)

add_subdirectory(tests)
