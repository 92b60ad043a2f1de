# What plugins share, compiled into each that uses it: no plugin links another (docs/decisions/0018).
add_library(peer_common STATIC peer/connection.c peer/core.c peer/frame.c peer/link.c)
target_link_libraries(peer_common PRIVATE streamit_flags PUBLIC streamit_sdk Threads::Threads)

add_library(tls_common STATIC tls/files.c tls/identity.c tls/listener.c tls/session.c)
target_link_libraries(tls_common PRIVATE streamit_flags PkgConfig::GNUTLS PUBLIC streamit_sdk Threads::Threads)

add_library(grpc_listen STATIC grpc/listen.c)
target_link_libraries(grpc_listen PRIVATE streamit_flags PUBLIC streamit_sdk)
add_subdirectory(grpc_services)

add_library(http2_common STATIC http2/accept.c http2/call.c http2/connection.c http2/dial.c http2/frames_in.c http2/headers.c
  http2/handshake.c http2/loop.c http2/memory.c http2/message_in.c http2/node.c http2/out.c http2/session.c http2/socket.c)
target_link_libraries(http2_common PRIVATE streamit_flags PkgConfig::NGHTTP2 PUBLIC tls_common streamit_sdk Threads::Threads)

streamit_unit_test(test_peer_frame peer/tests/test_frame.c LINK peer_common)

# Over loopback, with gRPC's own client and with frames by hand.
streamit_unit_test(test_http2 http2/tests/test_http2.c http2/tests/service.c http2/tests/core_client.c
  LINK http2_common streamit_grpc streamit_test_host)
streamit_unit_test(test_http2_dial http2/tests/test_dial.c http2/tests/service.c LINK http2_common streamit_test_host)
streamit_unit_test(test_http2_limits http2/tests/test_limits.c http2/tests/service.c http2/tests/raw_client.c
  LINK http2_common streamit_test_host)
set_tests_properties(test_http2 test_http2_dial test_http2_limits PROPERTIES LABELS integration)

add_library(metadata_common STATIC metadata/file.c metadata/folder.c metadata/log.c metadata/snapshot.c)
target_link_libraries(metadata_common PRIVATE streamit_flags PUBLIC streamit_sdk streamit_batch streamit_engine)

# For tests that stand between these sources and the system calls.
add_library(metadata_faults STATIC metadata/tests/faults.c metadata/tests/model.c)
target_link_libraries(metadata_faults PRIVATE streamit_flags PUBLIC streamit_sdk)
foreach(call pwrite64 fdatasync fsync fallocate64 ftruncate64 renameat)
  target_link_options(metadata_faults INTERFACE "LINKER:--wrap=${call}")
endforeach()
foreach(name log snapshot)
  streamit_unit_test(test_metadata_${name} metadata/tests/test_${name}.c LINK metadata_faults metadata_common streamit_test_host)
endforeach()
