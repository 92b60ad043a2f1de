# How a test is defined. tests/README.md describes the labels.
include(heavy_tests)
include(quick_tests)
include(test_times)

# The daemon with fault points is in this build if it was configured so, or else in the folder that `make build-faults`
# builds.
set(STREAMIT_FAULT_BUILD "${CMAKE_BINARY_DIR}-faults")
if(STREAMIT_FAULTS)
  set(STREAMIT_FAULT_BUILD "${CMAKE_BINARY_DIR}")
endif()
set(STREAMIT_TEST_ENVIRONMENT "STREAMIT_BUILD=${CMAKE_BINARY_DIR}" "STREAMIT_FAULT_BUILD=${STREAMIT_FAULT_BUILD}"
  "STREAMIT_SANITIZED=$<BOOL:${STREAMIT_SANITIZED}>" PYTHONDONTWRITEBYTECODE=1
  STREAMIT_PROFILES_FILE=/dev/null STREAMIT_PROFILE=)
if(STREAMIT_ASAN)
  set(options detect_leaks=1:abort_on_error=0:halt_on_error=1:detect_stack_use_after_return=0:quarantine_size_mb=64)
  string(APPEND options :handle_sigill=1:handle_sigtrap=1) # the traps of UBSan
  list(APPEND STREAMIT_TEST_ENVIRONMENT
    "LSAN_OPTIONS=suppressions=${PROJECT_SOURCE_DIR}/tests/lib/lsan.supp:print_suppressions=0"
    ASAN_OPTIONS=${options})
endif()
if(STREAMIT_COVERAGE)
  # A process that runs as another user or under a limit cannot write its counters, and must not say so in its log.
  list(APPEND STREAMIT_TEST_ENVIRONMENT GCOV_ERROR_FILE=/dev/null)
endif()
if(STREAMIT_UBSAN)
  list(APPEND STREAMIT_TEST_ENVIRONMENT UBSAN_OPTIONS=print_stacktrace=1:halt_on_error=1)
endif()
if(STREAMIT_TSAN)
  # ThreadSanitizer cannot see how other libraries synchronize, so it must ignore their calls of memcpy and free.
  # ignore_noninstrumented_modules does that too, but also hides every report on the order of locks.
  set(options ignore_interceptors_accesses=1:history_size=4)
  string(APPEND options :detect_deadlocks=1:second_deadlock_stack=1)
  list(APPEND STREAMIT_TEST_ENVIRONMENT "TSAN_OPTIONS=suppressions=${PROJECT_SOURCE_DIR}/tests/lib/tsan.supp:${options}")
endif()

# streamit_test(NAME LABELS labels... [TIMEOUT seconds] [SERIAL] COMMAND command...)
#
# The command is a target, a program, or a Python script relative to the current folder. The timeout only ends a hang;
# it is 900 s by default. A SERIAL test runs alone. A test with the label `release` does not exist in a sanitizer build.
# A test with the label `full`, `extra` or `bench` runs only with `ctest -C LABEL`. A script gets the label `slow`,
# unless it is a unit or conformance test or is listed in quick_tests.cmake. heavy_tests.cmake decides which gate
# has the sanitizers, and test_times.cmake when a test starts.
function(streamit_test name)
  cmake_parse_arguments(ARG "SERIAL" "TIMEOUT" "LABELS;COMMAND" ${ARGN})
  if(STREAMIT_SANITIZED AND "release" IN_LIST ARG_LABELS)
    return()
  endif()
  if(NOT ARG_TIMEOUT)
    set(ARG_TIMEOUT 900)
  endif()
  set(properties TIMEOUT ${ARG_TIMEOUT} RUN_SERIAL ${ARG_SERIAL})

  list(GET ARG_COMMAND 0 program)
  if(program MATCHES "\\.py$")
    cmake_path(ABSOLUTE_PATH program NORMALIZE)
    list(POP_FRONT ARG_COMMAND)
    list(PREPEND ARG_COMMAND "${PROJECT_SOURCE_DIR}/tests/python" "${program}")
    list(APPEND properties SKIP_RETURN_CODE 77)
    if(NOT name IN_LIST STREAMIT_QUICK_TESTS AND NOT ";${ARG_LABELS};" MATCHES ";(unit|conformance);")
      list(APPEND ARG_LABELS slow)
    endif()
  endif()

  # These tests have the network threads of a machine with 16 cores. Other tests of clusters keep the default.
  set(environment ${STREAMIT_TEST_ENVIRONMENT})
  if(STREAMIT_TSAN OR (name MATCHES "^(cluster|groups)_" AND NOT "release" IN_LIST ARG_LABELS))
    list(APPEND environment STREAMIT_TEST_NETWORK_THREADS=8)
  endif()

  if(name IN_LIST STREAMIT_HEAVY_TESTS)
    list(APPEND ARG_LABELS heavy)
    if(NOT STREAMIT_SANITIZED)
      list(APPEND ARG_LABELS release)
    endif()
  endif()

  if(";${STREAMIT_TEST_TIMES};" MATCHES ";${name} +([0-9]+);")
    list(APPEND properties COST ${CMAKE_MATCH_1})
  endif()
  if(";${ARG_LABELS};" MATCHES ";(integration|chaos);")
    set_property(GLOBAL APPEND PROPERTY STREAMIT_DAEMON_TESTS ${name})
  endif()
  set(configuration "")
  if(";${ARG_LABELS};" MATCHES ";(full|extra|bench);")
    set(configuration CONFIGURATIONS ${CMAKE_MATCH_1})
  endif()

  add_test(NAME ${name} ${configuration} COMMAND ${ARG_COMMAND})
  set_tests_properties(${name} PROPERTIES ${properties} LABELS "${ARG_LABELS}" ENVIRONMENT "${environment}")
endfunction()

# streamit_scripts(PREFIX NAMES... LABELS ...): the test PREFIX_NAME for each script test_NAME.py, with the options of
# streamit_test.
function(streamit_scripts prefix)
  list(FIND ARGN LABELS count)
  list(SUBLIST ARGN 0 ${count} names)
  list(SUBLIST ARGN ${count} -1 options)
  foreach(name ${names})
    streamit_test(${prefix}_${name} ${options} COMMAND test_${name}.py)
  endforeach()
endfunction()

# streamit_release_cases(PREFIX NAME LABELS labels... CASES cases...): the test PREFIX_NAME_release. It runs the cases
# of test_NAME.py that check something only without sanitizers: they measure memory, or preload libfaketime. Without
# CASES it runs all.
function(streamit_release_cases prefix name)
  cmake_parse_arguments(ARG "" "" "LABELS;CASES" ${ARGN})
  streamit_test(${prefix}_${name}_release LABELS ${ARG_LABELS} release COMMAND test_${name}.py ${ARG_CASES})
endfunction()

# streamit_unit_test(NAME SOURCES... [LINK libraries...] [LABELS labels...]): a cmocka program. Its label is `unit` by
# default.
function(streamit_unit_test name)
  cmake_parse_arguments(ARG "" "" "LINK;LABELS" ${ARGN})
  if(NOT ARG_LABELS)
    set(ARG_LABELS unit)
  endif()
  add_executable(${name} ${ARG_UNPARSED_ARGUMENTS})
  target_link_libraries(${name} PRIVATE streamit_flags PkgConfig::CMOCKA ${ARG_LINK} lib_limits lib_base)
  set_target_properties(${name} PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}")
  if(NOT ";${ARG_LABELS};" MATCHES ";(one_thread|long_form);")
    # These tests compute little themselves, and optimizing them would take three times as long as compiling them.
    target_compile_options(${name} PRIVATE -O0 -U_FORTIFY_SOURCE "$<$<C_COMPILER_ID:GNU>:-Wno-format-truncation>")
  endif()
  streamit_test(${name} LABELS ${ARG_LABELS} COMMAND ${name})
endfunction()

function(streamit_write_ctest_custom)
  get_property(daemon_tests GLOBAL PROPERTY STREAMIT_DAEMON_TESTS)
  configure_file("${PROJECT_SOURCE_DIR}/cmake/CTestCustom.cmake.in" "${CMAKE_BINARY_DIR}/CTestCustom.cmake" @ONLY)
endfunction()
cmake_language(DEFER CALL streamit_write_ctest_custom)
