# Each fuzzer twice: in an ordinary build it runs the kept corpus as a test; with -DSTREAMIT_FUZZ=ON (clang) it is a
# libFuzzer program. `ninja fuzzers` builds them all; tests/fuzz/run.sh runs them.
add_custom_target(fuzzers)

# WORLD: it runs a plugin, in a world of its own (world.c).
function(streamit_fuzzer name)
  cmake_parse_arguments(ARG "WORLD" "" "SOURCES;LINK;INCLUDE" ${ARGN})
  set(corpus "${CMAKE_CURRENT_SOURCE_DIR}/corpus/${name}")
  add_executable(fuzz_${name} fuzz_${name}.c folder.c plugin.c ${ARG_SOURCES})
  target_link_libraries(fuzz_${name} PRIVATE streamit_flags ${ARG_LINK} lib_limits lib_base)
  target_include_directories(fuzz_${name} PRIVATE "${CMAKE_CURRENT_SOURCE_DIR}" ${ARG_INCLUDE})
  set_target_properties(fuzz_${name} PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}")
  add_dependencies(fuzzers fuzz_${name})
  if(ARG_WORLD)
    target_sources(fuzz_${name} PRIVATE world.c)
    foreach(symbol pthread_cond_wait pthread_cond_timedwait open64 openat64 fstatvfs64 fallocate64 fsync fdatasync mincore
            copy_file_range readdir64 closedir)
      target_link_options(fuzz_${name} PRIVATE "-Wl,--wrap=${symbol}")
    endforeach()
  endif()
  if(STREAMIT_FUZZ)
    target_link_options(fuzz_${name} PRIVATE -fsanitize=fuzzer)
  else()
    target_sources(fuzz_${name} PRIVATE replay.c)
    streamit_test(fuzz_${name}_corpus LABELS unit one_thread COMMAND fuzz_${name} "${corpus}")
  endif()
endfunction()

streamit_fuzzer(batch LINK streamit_batch)
streamit_fuzzer(files SOURCES "${PROJECT_SOURCE_DIR}/broker/partition/producers/producer_state.c" LINK streamit_batch
  INCLUDE "${PROJECT_SOURCE_DIR}")
streamit_fuzzer(groups SOURCES "${PROJECT_SOURCE_DIR}/broker/groups/state/memory.c" "${PROJECT_SOURCE_DIR}/broker/groups/state/pattern.c"
  "${PROJECT_SOURCE_DIR}/broker/groups/state/member_index.c" "${PROJECT_SOURCE_DIR}/broker/groups/state/topics.c"
  "${PROJECT_SOURCE_DIR}/broker/groups/state/group.c" "${PROJECT_SOURCE_DIR}/broker/groups/state/records.c"
  "${PROJECT_SOURCE_DIR}/broker/groups/state/classic.c" "${PROJECT_SOURCE_DIR}/broker/groups/state/classic_records.c"
  "${PROJECT_SOURCE_DIR}/broker/groups/state/record_writer.c" "${PROJECT_SOURCE_DIR}/broker/groups/state/queue.c"
  "${PROJECT_SOURCE_DIR}/broker/groups/state/mixed.c" "${PROJECT_SOURCE_DIR}/broker/groups/state/consumer_protocol.c"
  LINK streamit_batch INCLUDE "${PROJECT_SOURCE_DIR}")
streamit_fuzzer(replica WORLD SOURCES "${PROJECT_SOURCE_DIR}/plugins/replication_isr/plugin.c" LINK replication_isr_code
  INCLUDE "${PROJECT_SOURCE_DIR}/plugins/replication_isr")
streamit_fuzzer(storage WORLD LINK storage_mmap_tested streamit_batch)
streamit_fuzzer(metadata WORLD SOURCES "${PROJECT_SOURCE_DIR}/plugins/metadata_local/plugin.c" LINK metadata_local_code
  INCLUDE "${PROJECT_SOURCE_DIR}/plugins/metadata_local")
file(GLOB auth_sources "${PROJECT_SOURCE_DIR}/plugins/auth_acl/plugin.c" "${PROJECT_SOURCE_DIR}/broker/catalog/*.c")
streamit_fuzzer(auth WORLD SOURCES ${auth_sources} LINK auth_acl_code streamit_proto_internal
  INCLUDE "${PROJECT_SOURCE_DIR}/plugins/auth_acl" "${PROJECT_SOURCE_DIR}")
file(GLOB catalog_sources "${PROJECT_SOURCE_DIR}/broker/catalog/*.c")
streamit_fuzzer(group_settings SOURCES ${catalog_sources} LINK streamit_proto_internal streamit_batch INCLUDE "${PROJECT_SOURCE_DIR}")
streamit_fuzzer(tiering SOURCES ${catalog_sources} "${PROJECT_SOURCE_DIR}/broker/tiering/format.c"
  "${PROJECT_SOURCE_DIR}/broker/partition/remote/remote_frame.c" LINK streamit_proto_internal streamit_batch INCLUDE "${PROJECT_SOURCE_DIR}")
if(NOT auth_oidc IN_LIST STREAMIT_LEFT_OUT)
  streamit_fuzzer(oidc SOURCES "${PROJECT_SOURCE_DIR}/plugins/transport_kafka/oauthbearer.c"
    LINK auth_oidc_code INCLUDE "${PROJECT_SOURCE_DIR}/plugins/auth_oidc" "${PROJECT_SOURCE_DIR}/plugins/transport_kafka")
endif()
if(NOT validator_schema_id IN_LIST STREAMIT_LEFT_OUT)
  streamit_fuzzer(validators LINK validator_json_linked validator_schema_id_linked)
endif()
streamit_fuzzer(serde LINK lib_serde_codecs)
streamit_fuzzer(input LINK cli_input lib_serde_codecs)
streamit_fuzzer(schema_protobuf LINK schema_registry_protobuf INCLUDE "${PROJECT_SOURCE_DIR}/plugins/schema_registry/protobuf")
streamit_fuzzer(schema_formats LINK schema_registry_json INCLUDE "${PROJECT_SOURCE_DIR}/plugins/schema_registry")
streamit_fuzzer(config LINK streamit_kernel)
streamit_fuzzer(properties SOURCES "${PROJECT_SOURCE_DIR}/plugins/forwarder_kafka/property_line.c" LINK streamit_batch INCLUDE "${PROJECT_SOURCE_DIR}")
if(NOT forwarder_kafka IN_LIST STREAMIT_LEFT_OUT)
  streamit_fuzzer(forwarder LINK forwarder_kafka_code INCLUDE "${PROJECT_SOURCE_DIR}")
endif()
if(NOT forwarder_http IN_LIST STREAMIT_LEFT_OUT)
  streamit_fuzzer(forwarder_http LINK forwarder_http_code INCLUDE "${PROJECT_SOURCE_DIR}")
endif()
streamit_fuzzer(offset_header SOURCES "${PROJECT_SOURCE_DIR}/broker/requests/offset_header.c" LINK streamit_batch INCLUDE "${PROJECT_SOURCE_DIR}")
streamit_fuzzer(mqtt LINK mqtt_linked SOURCES mqtt_node.c
  "${PROJECT_SOURCE_DIR}/programs/conformance/protocol/memory_listener.c" INCLUDE "${PROJECT_SOURCE_DIR}")
streamit_fuzzer(http_records LINK http_records_linked PkgConfig::JANSSON PkgConfig::ZLIB INCLUDE "${PROJECT_SOURCE_DIR}")
if(NOT transport_http IN_LIST STREAMIT_LEFT_OUT)
  streamit_fuzzer(http_listener LINK transport_http_code PkgConfig::JANSSON)
endif()
streamit_fuzzer(http_reads LINK http_records_linked PkgConfig::JANSSON PkgConfig::NETTLE INCLUDE "${PROJECT_SOURCE_DIR}")
streamit_fuzzer(schema_registry LINK schema_registry_world)
streamit_fuzzer(wire LINK grpc_services)
streamit_fuzzer(http2 LINK lib_http2)
target_link_options(fuzz_http2 PRIVATE -Wl,--wrap=connect)
streamit_fuzzer(kafka LINK kafka_codec INCLUDE "${PROJECT_SOURCE_DIR}/plugins/transport_kafka/codec")
streamit_fuzzer(answer LINK client_code)
target_link_options(fuzz_answer PRIVATE -Wl,--wrap=client_request_run -Wl,--wrap=client_topic_get)
if(NOT objects_s3 IN_LIST STREAMIT_LEFT_OUT)
  streamit_fuzzer(s3_xml LINK objects_s3_code INCLUDE "${PROJECT_SOURCE_DIR}/plugins/objects_s3")
endif()

# The fuzzers that start a whole node.
if(TARGET metadata_raft AND TARGET replication_isr)
  set(plugins auth_acl coordinator_sticky metadata_local metadata_raft peer_sim replication_isr replication_none
    storage_memory transport_kafka)
  list(TRANSFORM plugins APPEND _linked)
  set(codec "${PROJECT_SOURCE_DIR}/plugins/transport_kafka/codec")
  add_library(fuzz_node OBJECT node/node.c node/kafka_client.c)
  target_link_libraries(fuzz_node PUBLIC streamit_flags ${plugins} streamit_broker streamit_kernel streamit_virtual_host)
  target_include_directories(fuzz_node PUBLIC "${codec}")
  target_link_options(fuzz_node INTERFACE LINKER:--wrap=net_listen,--wrap=epoll_wait,--wrap=cores_available)

  # Every build compiles the mutations, but they can be linked only with libFuzzer.
  add_library(fuzz_mutations OBJECT node/mutate.c)
  target_link_libraries(fuzz_mutations PRIVATE streamit_flags kafka_codec)
  target_include_directories(fuzz_mutations PRIVATE "${codec}")
  if(STREAMIT_FUZZ)
    target_sources(fuzz_node INTERFACE $<TARGET_OBJECTS:fuzz_mutations>)
  endif()

  streamit_fuzzer(kafka_handlers LINK fuzz_node)
  streamit_fuzzer(queues LINK fuzz_node)
  if(TARGET metrics_prom_code)
    streamit_fuzzer(console LINK fuzz_node metrics_prom_code)
  endif()
endif()
