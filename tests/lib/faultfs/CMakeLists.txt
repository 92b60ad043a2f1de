# The fault layer: file calls of an unmodified daemon, noted and failed. See README.md. It is loaded before
# AddressSanitizer, so it is built without it. ThreadSanitizer must see these calls itself.
if(NOT STREAMIT_TSAN)
  add_library(faultfs MODULE cache.c faultfs.c journal.c rules.c)
  target_link_libraries(faultfs PRIVATE streamit_flags streamit_sdk)
  target_compile_options(faultfs PRIVATE -fno-sanitize=all)
  target_link_options(faultfs PRIVATE -fno-sanitize=all)
  set_target_properties(faultfs PROPERTIES LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}")
endif()
