set(metrics_prom_core server.c questions.c connections.c relay.c pages.c exposition.c process.c text.c
  console/console.c console/peers.c console/cluster.c console/groups.c console/records.c)
set(console_dir "${CMAKE_CURRENT_SOURCE_DIR}/console")
set_source_files_properties(pages.c PROPERTIES COMPILE_DEFINITIONS "MPR_CONSOLE_DIR=\"${console_dir}\""
  OBJECT_DEPENDS "${console_dir}/console.html;${console_dir}/console.css;${console_dir}/console.js")
streamit_plugin(metrics_prom plugin.c ${metrics_prom_core} LINK PkgConfig::MICROHTTPD PkgConfig::JANSSON grpc_listen tls_common streamit_batch m)

foreach(name pages server console)
  streamit_unit_test(test_metrics_prom_${name} tests/test_${name}.c tests/fake_host.c tests/promtext.c
    ${metrics_prom_core} LINK streamit_test_host PkgConfig::MICROHTTPD PkgConfig::JANSSON grpc_listen tls_common streamit_batch m)
  target_include_directories(test_metrics_prom_${name} PRIVATE "${CMAKE_CURRENT_SOURCE_DIR}")
endforeach()
