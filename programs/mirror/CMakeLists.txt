# The program streamit-mirror. Of the daemon, only the plugin forwarder_kafka links librdkafka (docs/internals/decisions/kafka.md#the-mirror).
if(streamit-mirror IN_LIST STREAMIT_LEFT_OUT)
  return()
endif()

add_executable(streamit-mirror main.c options.c groups.c topics.c settings.c schemas.c copy.c verify.c tombstones.c plugin_topics.c metrics.c link.c lock.c target.c source.c report.c ../cli/credentials.c
  ../../plugins/forwarder_kafka/property.c ../../plugins/forwarder_kafka/property_line.c)
target_compile_definitions(streamit-mirror PRIVATE STREAMIT_VERSION="${PROJECT_VERSION}")
target_link_libraries(streamit-mirror PRIVATE streamit_flags lib_base streamit_client PkgConfig::RDKAFKA PkgConfig::MICROHTTPD Threads::Threads PkgConfig::APR PkgConfig::JANSSON)
install(TARGETS streamit-mirror RUNTIME DESTINATION "${CMAKE_INSTALL_BINDIR}")
