streamit_library(httpd_parse parse.c LINK lib_base)

if(MICROHTTPD_FOUND)
  streamit_library(httpd httpd.c acceptor.c connections.c host_names.c
    LINK lib_httpd_parse lib_limits lib_tls PkgConfig::MICROHTTPD)
endif()
