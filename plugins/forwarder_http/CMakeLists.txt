if(NOT forwarder_http IN_LIST STREAMIT_LEFT_OUT)
  streamit_plugin(forwarder_http plugin.c dead_letter.c decode.c parcel.c response.c secrets.c sender.c sources.c target.c trouble.c
    LINK streamit_engine streamit_batch PkgConfig::CURL PkgConfig::CRYPTO Threads::Threads)
  streamit_unit_test(test_forwarder_http_response tests/test_response.c LINK forwarder_http_code)
endif()
