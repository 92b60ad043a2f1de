# Private static libraries. They are compiled into each program or plugin that uses them, and are never installed.

# streamit_library(NAME SOURCES... [LINK libraries...]): the target lib_NAME. Its users include "lib/NAME/file.h".
function(streamit_library name)
  cmake_parse_arguments(ARG "" "" "LINK" ${ARGN})
  add_library(lib_${name} STATIC ${ARG_UNPARSED_ARGUMENTS})
  target_link_libraries(lib_${name} PRIVATE streamit_flags PUBLIC streamit_sdk Threads::Threads ${ARG_LINK})
  target_include_directories(lib_${name} PUBLIC "${PROJECT_SOURCE_DIR}")
  set_target_properties(lib_${name} PROPERTIES OUTPUT_NAME ${name})
endfunction()

add_subdirectory(base)
add_subdirectory(limits)
add_subdirectory(serde)
add_subdirectory(datadir)
add_subdirectory(tls)
add_subdirectory(net)
add_subdirectory(http2)
add_subdirectory(peer)
add_subdirectory(metadata_log)
add_subdirectory(objects)
add_subdirectory(https)
add_subdirectory(httpd)
