if(CURL_FOUND)
  streamit_library(https https.c LINK lib_base PkgConfig::CURL)
endif()
