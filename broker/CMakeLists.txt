# What a commit log means; to the kernel a built-in plugin.
file(GLOB_RECURSE sources CONFIGURE_DEPENDS RELATIVE "${CMAKE_CURRENT_SOURCE_DIR}" *.c)
list(FILTER sources EXCLUDE REGEX "^tests/")
add_library(streamit_broker STATIC ${sources})
target_link_libraries(streamit_broker PRIVATE streamit_flags PkgConfig::PCRE2 PUBLIC streamit_proto_internal lib_limits streamit_batch streamit_engine)

add_subdirectory(tests)
