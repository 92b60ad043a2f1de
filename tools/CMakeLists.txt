# config_doc writes docs/reference/CONFIGURATION.md and etc/reference.cfg from the option tables; `docs` rewrites both,
# and two tests compare them with the tree. The tree has the short form of that page. The full one is output of the
# build, and takes its place in the site and in an installation.
if(TARGET config_doc)
  return()
endif()

add_executable(config_doc config_doc.c)
target_link_libraries(config_doc PRIVATE streamit_flags streamit_kernel streamit_broker)
target_include_directories(config_doc PRIVATE "${PROJECT_SOURCE_DIR}")
target_compile_definitions(config_doc PRIVATE SOURCE_DIR="${PROJECT_SOURCE_DIR}")
set_target_properties(config_doc PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${CMAKE_BINARY_DIR}/tools")

set(config_md "${PROJECT_SOURCE_DIR}/docs/reference/CONFIGURATION.md")
set(reference_cfg "${PROJECT_SOURCE_DIR}/etc/reference.cfg")
add_custom_target(docs
  COMMAND config_doc summary "${STREAMIT_PLUGIN_DIR}" > "${config_md}"
  COMMAND config_doc reference "${STREAMIT_PLUGIN_DIR}" > "${reference_cfg}"
  COMMAND config_doc keys > "${PROJECT_SOURCE_DIR}/programs/cli/completions/settings.inc"
  VERBATIM)
get_property(plugin_targets GLOBAL PROPERTY STREAMIT_PLUGINS)
add_dependencies(docs ${plugin_targets})

# With sanitizers, the generator would check every plugin that it loads, and ThreadSanitizer may not start at all.
set(installed_md "${config_md}")
if(NOT STREAMIT_SANITIZED)
  set(installed_md "${CMAKE_CURRENT_BINARY_DIR}/CONFIGURATION.md")
  add_custom_command(OUTPUT "${installed_md}"
    COMMAND config_doc markdown "${STREAMIT_PLUGIN_DIR}" > "${installed_md}.new"
    COMMAND ${CMAKE_COMMAND} -E rename "${installed_md}.new" "${installed_md}"
    DEPENDS config_doc ${plugin_targets} "${config_md}" VERBATIM)
endif()
add_custom_target(streamit_configuration ALL DEPENDS "${installed_md}")
install(FILES "${installed_md}" DESTINATION "${CMAKE_INSTALL_DOCDIR}/reference")

# The documents describe all plugins.
if(NOT STREAMIT_LEFT_OUT)
  streamit_test(config_doc_markdown LABELS unit release
    COMMAND config_doc summary "${STREAMIT_PLUGIN_DIR}" --check "${config_md}")
  streamit_test(config_doc_reference LABELS unit release
    COMMAND config_doc reference "${STREAMIT_PLUGIN_DIR}" --check "${reference_cfg}")
endif()

streamit_test(build_hardening LABELS unit release COMMAND tests/test_hardening.py)
streamit_test(build_systems LABELS unit slow release full COMMAND tests/test_systems.py)
streamit_test(build_site LABELS unit slow release COMMAND tests/test_site.py)
streamit_test(build_selection LABELS unit release COMMAND tests/test_selection.py)
streamit_test(build_full_suite LABELS unit release COMMAND tests/test_full_suite.py)
streamit_test(build_skipped LABELS unit release COMMAND tests/test_skipped.py)
streamit_test(build_cli_choice LABELS unit release COMMAND tests/test_cli_choice.py)
streamit_test(build_environment LABELS unit release COMMAND tests/test_environment.py)
