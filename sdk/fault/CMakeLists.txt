# What a fault build, and the unit tests of code with fault points, link; no part of a release.
add_library(streamit_fault STATIC EXCLUDE_FROM_ALL fault.c)
target_compile_definitions(streamit_fault PRIVATE STI_FAULT_TESTED=1)
target_link_libraries(streamit_fault PRIVATE streamit_flags PUBLIC Threads::Threads)
target_include_directories(streamit_fault PUBLIC "${PROJECT_SOURCE_DIR}/sdk/include")
if(STREAMIT_FAULTS)
  target_link_libraries(streamit_sdk INTERFACE streamit_fault)
endif()

streamit_unit_test(test_sdk_fault tests/test_fault.c LINK streamit_fault LABELS unit one_thread)
target_compile_definitions(test_sdk_fault PRIVATE STI_FAULT_TESTED=1)
