grpc_transport_tests(transport_grpc)

# Batches are not copied: with sanitizers, which have memcpy themselves, this cannot be counted.
if(NOT STREAMIT_ASAN AND NOT STREAMIT_TSAN)
  add_test(NAME test_transport_grpc_copies COMMAND grpc_served_copies $<TARGET_FILE:transport_grpc>)
  set_tests_properties(test_transport_grpc_copies PROPERTIES LABELS integration)
endif()
