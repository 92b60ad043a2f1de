if(metrics_prom IN_LIST STREAMIT_LEFT_OUT)
  return()
endif()

set(console_dir "${PROJECT_SOURCE_DIR}/lib/console")
set_source_files_properties(pages.c PROPERTIES COMPILE_DEFINITIONS "PROM_CONSOLE_DIR=\"${console_dir}\""
  OBJECT_DEPENDS "${console_dir}/console.html;${console_dir}/console.css;${console_dir}/console.js;\
${console_dir}/session.js;${console_dir}/users.js;\
${console_dir}/cleanup.js;${console_dir}/settings.js;\
${console_dir}/cluster.js;${console_dir}/lists.js;${console_dir}/decode.js;${console_dir}/record.js;\
${console_dir}/filter.js;${console_dir}/columns.js;\
${console_dir}/protobuf_encode.js;\
${console_dir}/protobuf.js;${console_dir}/matches.js;${console_dir}/records.js;${console_dir}/pages.js;\
${console_dir}/actions.js;${console_dir}/schemas.js;${console_dir}/encode.js")
streamit_plugin(metrics_prom plugin.c server.c console_http.c renderer.c
  pages.c exposition.c process.c text.c
  LINK lib_httpd lib_console m)

foreach(name pages server console actions)
  streamit_unit_test(test_metrics_prom_${name} tests/test_${name}.c tests/fake_host.c tests/promtext.c
    LINK metrics_prom_code streamit_test_host)
  target_include_directories(test_metrics_prom_${name} PRIVATE "${CMAKE_CURRENT_SOURCE_DIR}")
endforeach()
