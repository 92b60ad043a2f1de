# What every folder's CMakeLists.txt shares: flags, output folders, and the few kinds of target that the project has.

if(NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE RelWithDebInfo)
endif()

option(STREAMIT_STRICT "For the gates: warnings are errors, and no plugin may be left out" OFF)
option(STREAMIT_ASAN "AddressSanitizer" OFF)
option(STREAMIT_UBSAN "UndefinedBehaviorSanitizer" OFF)
option(STREAMIT_TSAN "ThreadSanitizer" OFF)
option(STREAMIT_COVERAGE "Count the lines and branches that run (gcc)" OFF)
option(STREAMIT_FAULTS "Compile the fault points in (never in a release)" OFF)

option(STREAMIT_FUZZ "Build the fuzzers for libFuzzer (clang), with AddressSanitizer and UBSan" OFF)

if(STREAMIT_STRICT)
  set(CMAKE_COMPILE_WARNING_AS_ERROR ON)
endif()
set(CMAKE_C_STANDARD 23)
set(CMAKE_C_STANDARD_REQUIRED ON)
set(CMAKE_C_EXTENSIONS ON)
set(CMAKE_C_VISIBILITY_PRESET hidden)
set(CMAKE_POSITION_INDEPENDENT_CODE ON)
set(CMAKE_C_FLAGS_RELWITHDEBINFO "-O2 -g")

set(CMAKE_RUNTIME_OUTPUT_DIRECTORY "${PROJECT_BINARY_DIR}/bin")
set(CMAKE_LIBRARY_OUTPUT_DIRECTORY "${PROJECT_BINARY_DIR}/lib")
set(STREAMIT_PLUGIN_DIR "${PROJECT_BINARY_DIR}/lib/streamit")
set(STREAMIT_TEST_DIR "${PROJECT_BINARY_DIR}/tests")

if(PROJECT_IS_TOP_LEVEL)
  set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
  # The programs look for plugins in ../lib/streamit, also where the system's libraries are in lib64.
  set(CMAKE_INSTALL_LIBDIR lib)
endif()
include(GNUInstallDirs)
# From the folder of the pkg-config files to the prefix.
file(RELATIVE_PATH STREAMIT_PC_TO_PREFIX "/prefix/${CMAKE_INSTALL_LIBDIR}/pkgconfig" "/prefix")
string(REGEX REPLACE "/$" "" STREAMIT_PC_TO_PREFIX "${STREAMIT_PC_TO_PREFIX}")
# The build folder has the layout of an installation, and uses the same RUNPATH. A RUNPATH that CMake rewrites during
# installation is padded with empty entries, and the loader takes an empty entry for the working directory.
set(CMAKE_BUILD_WITH_INSTALL_RPATH ON)
set(CMAKE_INSTALL_RPATH "$ORIGIN/../lib")

include(libraries)

if(STREAMIT_ASAN)
  target_sources(streamit_grpc INTERFACE "${PROJECT_SOURCE_DIR}/tests/lib/threads_end.c")
endif()

add_library(streamit_flags INTERFACE)
target_compile_definitions(streamit_flags INTERFACE _GNU_SOURCE _FILE_OFFSET_BITS=64)
target_compile_options(streamit_flags INTERFACE -Wall -Wextra -Wshadow -Wconversion -Wstrict-prototypes
  -Wmissing-prototypes -Wpointer-arith -Wwrite-strings -Wformat=2 -Wundef -Wvla
  -fno-strict-aliasing -fno-omit-frame-pointer)
# Our integer constants are enumerators, also those that a double is compared with.
target_compile_options(streamit_flags INTERFACE $<$<C_COMPILER_ID:Clang>:-Wno-enum-float-conversion>)

set(STREAMIT_SANITIZED OFF)
foreach(pair "ASAN;address" "UBSAN;undefined" "TSAN;thread")
  list(GET pair 0 name)
  list(GET pair 1 flag)
  if(STREAMIT_${name})
    add_compile_options(-fsanitize=${flag} -fno-sanitize-recover=all)
    add_link_options(-fsanitize=${flag})
    set(STREAMIT_SANITIZED ON)
  endif()
endforeach()
if(STREAMIT_ASAN AND STREAMIT_UBSAN)
  # Undefined behavior traps, and AddressSanitizer reports the line. UBSan's messages would add megabytes that each
  # process relocates at its start and scans for leaks at its end. To get the message, build with STREAMIT_UBSAN alone.
  add_compile_options(-fsanitize-trap=undefined)
  add_link_options(-fsanitize-trap=undefined)
endif()
if(STREAMIT_FUZZ)
  # Without the depth of the stack, which is another on every machine: the same seed shall lead to the same inputs.
  add_compile_options(-fsanitize=fuzzer-no-link,address,undefined -fno-sanitize-recover=all -fno-sanitize-coverage=stack-depth)
  add_link_options(-fsanitize=address,undefined)
  set(STREAMIT_SANITIZED ON)
endif()
if(STREAMIT_COVERAGE)
  # gcov derives most counts from others, so an increment lost between threads would mark lines that never ran.
  add_compile_options(--coverage -fprofile-update=atomic -Og)
  add_link_options(--coverage)
  # As with a sanitizer, plugins stay loaded, and no test measures speed or memory or inspects the binaries.
  set(STREAMIT_SANITIZED ON)
endif()
include(hardening)
if(STREAMIT_SANITIZED)
  # These builds run once, so the time to compile counts. -g1 is enough for stack traces with lines.
  set(CMAKE_C_FLAGS_RELWITHDEBINFO "-O1 -g1")
  # At -O1 gcc knows less about the ranges of values, and warns of things that cannot happen.
  target_compile_options(streamit_flags INTERFACE "$<$<C_COMPILER_ID:GNU>:-Wno-format-truncation;-Wno-maybe-uninitialized>")
  target_compile_definitions(streamit_flags INTERFACE STREAMIT_SANITIZED=1)
else()
  target_compile_definitions(streamit_flags INTERFACE STREAMIT_SANITIZED=0)
endif()
if(STREAMIT_FAULTS)
  target_compile_definitions(streamit_flags INTERFACE STREAMIT_FAULTS=1)
else()
  target_compile_definitions(streamit_flags INTERFACE STREAMIT_FAULTS=0)
endif()

# streamit_module(NAME SOURCES...): a file that a node loads. The loader refuses it if the group may write to it or to
# its folder, which the umask 002 of ordinary users would allow.
function(streamit_module name)
  add_library(${name} MODULE ${ARGN})
  add_custom_command(TARGET ${name} POST_BUILD COMMAND chmod go-w "$<TARGET_FILE:${name}>" "$<TARGET_FILE_DIR:${name}>" VERBATIM)
endfunction()

# streamit_plugin(NAME plugin.c SOURCES... [LINK libraries...]): build/lib/streamit/NAME.so, which exports one symbol.
#
# Tests share its objects through two more targets. NAME_code has all sources except plugin.c. NAME_linked adds plugin.c
# with the descriptor renamed to sti_plugin_NAME, for a program that contains several plugins.
function(streamit_plugin name)
  cmake_parse_arguments(ARG "" "" "LINK" ${ARGN})
  list(REMOVE_ITEM ARG_UNPARSED_ARGUMENTS plugin.c)
  set(code streamit_flags ${ARG_LINK} lib_limits)
  if(ARG_UNPARSED_ARGUMENTS)
    add_library(${name}_code STATIC ${ARG_UNPARSED_ARGUMENTS})
    target_link_libraries(${name}_code PUBLIC ${code})
    set(code ${name}_code)
  endif()
  add_library(${name}_linked STATIC EXCLUDE_FROM_ALL plugin.c)
  target_link_libraries(${name}_linked PUBLIC ${code})
  target_compile_definitions(${name}_linked PRIVATE sti_plugin=sti_plugin_${name})

  streamit_module(${name} plugin.c)
  target_link_libraries(${name} PRIVATE ${code})
  set_target_properties(${name} PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_PLUGIN_DIR}"
    INSTALL_RPATH "$ORIGIN/..")
  if(NOT STREAMIT_SANITIZED)
    target_link_options(${name} PRIVATE -Wl,-z,defs)
  endif()
  set_property(GLOBAL APPEND PROPERTY STREAMIT_PLUGINS ${name})
  install(TARGETS ${name} LIBRARY DESTINATION "${CMAKE_INSTALL_LIBDIR}/streamit")
endfunction()

if(PROJECT_IS_TOP_LEVEL)
  include(tests)
endif()
