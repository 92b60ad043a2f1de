if(NOT forwarder_http IN_LIST STREAMIT_LEFT_OUT)
  streamit_plugin(forwarder_http plugin.c dead_letter.c decode.c parcel.c response.c sender.c sources.c target.c trouble.c
    LINK streamit_engine streamit_batch PkgConfig::CURL PkgConfig::CRYPTO Threads::Threads)
endif()
