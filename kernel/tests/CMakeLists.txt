# One plugin in many faulty editions; each becomes a module of its own beside the tests.
set(subject_dir "${STREAMIT_TEST_DIR}/kernel_plugins")
set(subjects good NO_SYMBOL FUNCTION TINY MAGIC ABI_MAJOR ABI_MINOR STRUCT_SIZE STRUCT_LARGE FLAGS NAME VERSION LIFE
  LIFE_SIZE LIFE_SLOT OPTION_SIZE OPTION_KEY OPTION_TWICE OPTION_FILE OPTION_TYPE OPTION_OFFSET OPTION_DEFAULT CONF_SIZE
  IFACE_SIZE IFACE_ID TWICE STORAGE_SIZE STORAGE_SLOT STORAGE_CAPS STORAGE_MAJOR AUTH_MINOR AUTH_NEWER
  NEED_SIZE NEED_MAJOR NEED_MINOR ABI_ZERO)
set(subject_targets "")
foreach(subject ${subjects})
  string(TOLOWER "${subject}" lower)
  set(target kernel_subject_${lower})
  streamit_module(${target} plugins/subject.c)
  target_link_libraries(${target} PRIVATE streamit_flags streamit_sdk)
  if(NOT subject STREQUAL "good")
    target_compile_definitions(${target} PRIVATE WRONG_${subject})
  endif()
  set_target_properties(${target} PROPERTIES PREFIX "" OUTPUT_NAME "${lower}" LIBRARY_OUTPUT_DIRECTORY "${subject_dir}")
  list(APPEND subject_targets ${target})
endforeach()

foreach(name audit config loader lifecycle executor log metrics resources)
  streamit_unit_test(test_kernel_${name} test_${name}.c LINK streamit_kernel streamit_test_host PkgConfig::JANSSON)
endforeach()
target_link_libraries(test_kernel_audit PRIVATE streamit_file_trace)
add_dependencies(test_kernel_loader ${subject_targets})
target_compile_definitions(test_kernel_loader PRIVATE SUBJECT_DIR="${subject_dir}")
