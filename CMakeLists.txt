include(cmake/require.cmake)
streamit_require(cmake CMAKE "${CMAKE_COMMAND}")
cmake_minimum_required(VERSION 4.4)
project(streamit VERSION 0.7.0 DESCRIPTION "A distributed commit log" LANGUAGES C)
streamit_require(cc CC "${CMAKE_C_COMPILER}${CMAKE_C_COMPILER_ARG1}")

list(PREPEND CMAKE_MODULE_PATH "${CMAKE_CURRENT_SOURCE_DIR}/cmake")
include(streamit)

# As a part of another project, StreamIt is only libstreamit: the target streamit::client. These folders then return
# when they have defined what it needs.
if(NOT PROJECT_IS_TOP_LEVEL)
  foreach(folder sdk lib proto client)
    add_subdirectory(${folder})
  endforeach()
  return()
endif()

enable_testing()

# The top layer of docs/internals/ARCHITECTURE.md last: an arrow from a folder points to folders above it here.
# Each program names its build folder, because a folder build/programs would clash with the target `programs`.
include(cmake/protobuf_builtin.cmake)
add_subdirectory(sdk)
add_subdirectory(lib)
add_subdirectory(kernel)
add_subdirectory(programs/conformance conformance)
add_subdirectory(proto)
add_subdirectory(broker)
add_subdirectory(plugins)
add_subdirectory(programs/daemon daemon)
add_subdirectory(client)
add_subdirectory(programs/cli cli)
add_subdirectory(programs/mirror mirror)
if(NOT STREAMIT_SANITIZED)
  add_subdirectory(bench)
endif()
add_subdirectory(tests)

# `node`: the daemon and its plugins. `programs`: everything that is installed. `all` adds tests and benchmarks, most of
# the work.
get_property(streamit_plugins GLOBAL PROPERTY STREAMIT_PLUGINS)
add_custom_target(node DEPENDS streamitd ${streamit_plugins})
add_custom_target(programs DEPENDS node streamit streamit_client streamit_batch streamit_engine streamit-conform streamit_manuals
  streamit_configuration)
if(TARGET streamit-mirror)
  add_dependencies(programs streamit-mirror)
endif()
