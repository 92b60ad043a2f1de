# The executor alone also serves the tests of plugins and broker, through tests/lib/test_host.c.
add_library(streamit_executor STATIC executor.c)
target_link_libraries(streamit_executor PRIVATE streamit_flags PUBLIC streamit_sdk Threads::Threads)
target_include_directories(streamit_executor PUBLIC "${PROJECT_SOURCE_DIR}")

# What people write, and mistype: the broker needs it too, for the settings of topics.
add_library(streamit_words STATIC units.c words.c)
target_link_libraries(streamit_words PRIVATE streamit_flags)
target_include_directories(streamit_words PUBLIC "${PROJECT_SOURCE_DIR}")

add_library(streamit_kernel STATIC audit.c config.c configtext.c describe.c engine.c host.c identity.c interfaces.c lastend.c lifecycle.c loader.c
  log.c loglevels.c machine.c metrics.c node.c option.c registry.c reload.c secret.c stdfds.c)
target_link_libraries(streamit_kernel PRIVATE streamit_flags PkgConfig::LIBCONFIG PkgConfig::JANSSON ${CMAKE_DL_LIBS}
  PUBLIC streamit_executor streamit_words PkgConfig::APR)
target_compile_definitions(streamit_kernel PRIVATE STREAMIT_VERSION="${PROJECT_VERSION}")

# The commit, for /version: looked up in each build, and written only when it has changed.
set(commit_dir "${CMAKE_CURRENT_BINARY_DIR}/commit")
add_custom_target(streamit_commit BYPRODUCTS "${commit_dir}/streamit_commit.h"
  COMMAND ${CMAKE_COMMAND} "-DSOURCE=${PROJECT_SOURCE_DIR}" "-DOUT=${commit_dir}/streamit_commit.h"
    -P "${PROJECT_SOURCE_DIR}/cmake/commit.cmake" VERBATIM)
add_dependencies(streamit_kernel streamit_commit)
target_include_directories(streamit_kernel PRIVATE "${commit_dir}")

if(EXISTS "${CMAKE_CURRENT_SOURCE_DIR}/tests/CMakeLists.txt")
  add_subdirectory(tests)
endif()
