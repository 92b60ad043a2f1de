streamit_library(httpd_parse parse.c LINK lib_base)

if(MICROHTTPD_FOUND)
  streamit_library(httpd httpd.c acceptor.c connections.c head.c host_names.c login.c web_pages.c
    LINK lib_httpd_parse lib_limits lib_tls PkgConfig::MICROHTTPD)
  streamit_unit_test(test_httpd_policy tests/test_policy.c LINK lib_httpd)
endif()
