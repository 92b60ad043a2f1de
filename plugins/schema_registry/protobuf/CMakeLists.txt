set(proto "${CMAKE_CURRENT_SOURCE_DIR}/child.proto")

add_custom_command(OUTPUT child.pb-c.c child.pb-c.h
  COMMAND ${PROTOC} --plugin=${PROTOC_GEN_C} -I "${CMAKE_CURRENT_SOURCE_DIR}" --c_out=. "${proto}" DEPENDS "${proto}" VERBATIM)
add_library(schema_registry_protobuf STATIC compare.c protobuf.c spawn.c child.pb-c.c)
set_source_files_properties(child.pb-c.c child.pb.cc PROPERTIES COMPILE_OPTIONS -w)
target_include_directories(schema_registry_protobuf SYSTEM PUBLIC "${CMAKE_CURRENT_BINARY_DIR}")
target_link_libraries(schema_registry_protobuf PUBLIC streamit_flags streamit_engine PkgConfig::PROTOBUF_C)

if(schema_registry_child IN_LIST STREAMIT_LEFT_OUT)
  return()
endif()

# The child program: lib/streamit/schema_registry_protobuf, beside the plugin.
enable_language(CXX)
streamit_require(c++ CXX "${CMAKE_CXX_COMPILER}${CMAKE_CXX_COMPILER_ARG1}")
set(CMAKE_CXX_FLAGS_RELWITHDEBINFO "-O1 -g1")
add_custom_command(OUTPUT child.pb.cc child.pb.h
  COMMAND ${PROTOC} -I "${CMAKE_CURRENT_SOURCE_DIR}" --cpp_out=. "${proto}" DEPENDS "${proto}" VERBATIM)
add_executable(schema_registry_child child/builtin.cc child/link.cc child/main.cc child/model.cc child/print.cc
  child/read.cc child.pb.cc "${PROJECT_SOURCE_DIR}/sdk/engine/confine.c")
target_compile_definitions(schema_registry_child PRIVATE STREAMIT_SANITIZED=0)
streamit_protobuf_builtin(schema_registry_child child/builtin.cc)
target_compile_features(schema_registry_child PRIVATE cxx_std_23)
target_compile_options(schema_registry_child PRIVATE -Wall -Wextra -Wshadow -Wconversion
  $<$<CXX_COMPILER_ID:Clang>:-Wno-c23-extensions>) # for #embed
target_include_directories(schema_registry_child SYSTEM PRIVATE "${CMAKE_CURRENT_BINARY_DIR}")
target_link_libraries(schema_registry_child PRIVATE streamit_sdk PkgConfig::PROTOBUF)
target_link_options(schema_registry_child PRIVATE -Wl,--as-needed)

# A compiler that is not the system's has a C++ runtime of its own, which the machines that run the program lack.
execute_process(COMMAND ${CMAKE_CXX_COMPILER} -print-file-name=libstdc++.a OUTPUT_VARIABLE runtime
  OUTPUT_STRIP_TRAILING_WHITESPACE)
cmake_path(NORMAL_PATH runtime)
if(EXISTS "${runtime}" AND NOT runtime MATCHES "^(/usr)?/lib")
  target_link_options(schema_registry_child PRIVATE -static-libstdc++)
  # Protobuf's headers include <iostream>, which names this symbol only to have std::cout linked, with 1 MB of locales.
  # The program uses no streams, and libprotobuf has those of the system.
  target_link_options(schema_registry_child PRIVATE LINKER:--defsym=_ZSt21ios_base_library_initv=0)
endif()

set_target_properties(schema_registry_child PROPERTIES OUTPUT_NAME schema_registry_protobuf
  RUNTIME_OUTPUT_DIRECTORY "${STREAMIT_PLUGIN_DIR}" INSTALL_RPATH "$ORIGIN/..")
add_custom_command(TARGET schema_registry_child POST_BUILD COMMAND chmod go-w "$<TARGET_FILE:schema_registry_child>" VERBATIM)
add_dependencies(schema_registry_protobuf schema_registry_child)
set_property(GLOBAL APPEND PROPERTY STREAMIT_PLUGINS schema_registry_child) # the target `node` builds it
install(TARGETS schema_registry_child RUNTIME DESTINATION "${CMAKE_INSTALL_LIBDIR}/streamit")

# A sanitizer needs terabytes of address space, and coverage writes files. The child's limits allow neither.
foreach(property COMPILE_OPTIONS LINK_OPTIONS)
  get_target_property(options schema_registry_child ${property})
  list(FILTER options EXCLUDE REGEX "sanitize|coverage|profile")
  set_property(TARGET schema_registry_child PROPERTY ${property} ${options})
endforeach()

streamit_unit_test(test_schema_protobuf ../tests/test_protobuf.c LINK schema_registry_protobuf LABELS unit slow)
streamit_unit_test(test_schema_verdicts_protobuf ../tests/test_verdicts.c
  LINK schema_registry_protobuf PkgConfig::JANSSON PkgConfig::ZLIB LABELS unit slow one_thread)
target_compile_definitions(test_schema_verdicts_protobuf PRIVATE VERDICTS_OF_PROTOBUF
  "VERDICTS_FILE=\"${CMAKE_CURRENT_SOURCE_DIR}/../tests/verdicts.jsonl.gz\"")
streamit_test(schema_protoc LABELS integration release COMMAND ../tests/test_protoc.py)
streamit_test(schema_protobuf_child LABELS integration COMMAND ../tests/test_child.py)
