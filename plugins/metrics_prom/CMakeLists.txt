if(metrics_prom IN_LIST STREAMIT_LEFT_OUT)
  return()
endif()

# The rows of the table in pages.c that embed the files of the console.
file(GLOB console_files CONFIGURE_DEPENDS console/page/*.html console/page/*.css console/page/*.js)
set(rows "")
foreach(file ${console_files})
  cmake_path(GET file FILENAME name)
  string(REGEX REPLACE ".*\\." "" type "${name}")
  set(paths "/${name}")
  if(name STREQUAL console.html)
    set(paths / /console)
  endif()
  foreach(path ${paths})
    string(APPEND rows "{\"${path}\", .type = type_${type}, .text = (const unsigned char[]){\n#embed \"${file}\"\n, 0}},\n")
  endforeach()
endforeach()
file(CONFIGURE OUTPUT console_files.inc CONTENT "@rows@" @ONLY)
set_source_files_properties(pages.c PROPERTIES INCLUDE_DIRECTORIES "${CMAKE_CURRENT_BINARY_DIR}")

streamit_plugin(metrics_prom plugin.c server.c console_http.c renderer.c
  pages.c exposition.c process.c text.c
  console/console.c console/logins.c console/session.c console/peers.c console/cluster.c console/groups.c
  console/transactions.c console/records.c console/history.c console/users.c console/clients.c console/schemas.c
  console/rows.c console/codecs.c
  console/actions.c console/produce.c console/settings.c
  LINK lib_httpd lib_serde lib_base streamit_batch PkgConfig::JANSSON m)

foreach(name pages server console actions)
  streamit_unit_test(test_metrics_prom_${name} tests/test_${name}.c tests/fake_host.c tests/promtext.c
    LINK metrics_prom_code streamit_test_host)
  target_include_directories(test_metrics_prom_${name} PRIVATE "${CMAKE_CURRENT_SOURCE_DIR}")
endforeach()
