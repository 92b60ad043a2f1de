streamit_library(datadir identity.c plugin_marker.c clean_shutdown.c system_limits.c LINK lib_base)

foreach(name identity plugin_marker clean_shutdown system_limits)
  streamit_unit_test(test_datadir_${name} tests/test_${name}.c LINK lib_datadir streamit_test_host streamit_file_trace)
endforeach()
target_link_options(test_datadir_plugin_marker PRIVATE -Wl,--wrap=readdir64)
