# libstreamit-batch: record batches and their codecs, for brokers, clients and plugins alike.
add_library(streamit_batch SHARED batch/varint.c batch/crc.c batch/header.c batch/check.c batch/iter.c batch/walk.c batch/builder.c batch/deflate.c batch/inflate.c
  segment/log_walk.c segment/log_find.c segment/log_index.c segment/log_text.c command_log/command_log.c)
target_link_libraries(streamit_batch
  PRIVATE streamit_flags PkgConfig::ISAL PkgConfig::ZLIB PkgConfig::LZ4 PkgConfig::ZSTD ${SNAPPY_LIBRARY}
  PUBLIC streamit_sdk)
# Its own version, not that of the project: 0 until the ABI is frozen.
set_target_properties(streamit_batch PROPERTIES OUTPUT_NAME streamit-batch VERSION 1.0.0 SOVERSION 1)
if(NOT STREAMIT_SANITIZED)
  target_link_options(streamit_batch PRIVATE -Wl,-z,defs)
endif()
install(TARGETS streamit_batch LIBRARY DESTINATION "${CMAKE_INSTALL_LIBDIR}")
if(NOT PROJECT_IS_TOP_LEVEL)
  return()
endif()

set(batch_pc "${CMAKE_BINARY_DIR}/${CMAKE_INSTALL_LIBDIR}/pkgconfig/streamit-batch.pc")
configure_file(streamit-batch.pc.in "${batch_pc}" @ONLY)
install(FILES "${batch_pc}" DESTINATION "${CMAKE_INSTALL_LIBDIR}/pkgconfig")

add_subdirectory(tests)
