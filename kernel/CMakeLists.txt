# The executor alone also serves the tests of plugins and broker, through tests/lib/test_host.c.
add_library(streamit_executor STATIC services/executor.c)
target_link_libraries(streamit_executor PRIVATE streamit_flags PUBLIC lib_limits)

add_library(streamit_kernel STATIC node.c
  config/check.c config/config.c config/config_text.c config/export.c config/foreign.c config/hosts.c config/option.c config/plan.c config/reload.c
  plugin/calls.c plugin/describe.c plugin/interfaces.c plugin/lifecycle.c plugin/loader.c plugin/registry.c
  services/audit.c services/host.c services/log.c services/log_levels.c services/metrics.c services/resources.c services/sockets.c)
target_link_libraries(streamit_kernel PRIVATE streamit_flags PkgConfig::LIBCONFIG PkgConfig::JANSSON ${CMAKE_DL_LIBS}
  PUBLIC streamit_executor lib_datadir PkgConfig::APR)
target_compile_definitions(streamit_kernel PRIVATE STREAMIT_VERSION="${PROJECT_VERSION}")

# The commit, for /version: looked up in each build, and written only when it has changed.
set(commit_dir "${CMAKE_CURRENT_BINARY_DIR}/commit")
add_custom_target(streamit_commit BYPRODUCTS "${commit_dir}/streamit_commit.h"
  COMMAND ${CMAKE_COMMAND} "-DSOURCE=${PROJECT_SOURCE_DIR}" "-DOUT=${commit_dir}/streamit_commit.h"
    -P "${PROJECT_SOURCE_DIR}/cmake/commit.cmake" VERBATIM)
add_dependencies(streamit_kernel streamit_commit)
target_include_directories(streamit_kernel PRIVATE "${commit_dir}")

add_subdirectory(tests)
