streamit_unit_test(test_forwarder_window tests/test_window.c window.c)
streamit_unit_test(test_forwarder_spans tests/test_spans.c spans.c LINK streamit_batch PkgConfig::JANSSON)

if(NOT forwarder_kafka IN_LIST STREAMIT_LEFT_OUT)
  streamit_plugin(forwarder_kafka plugin.c forwarder.c producer.c properties.c property.c property_line.c report.c sources.c
    origins.c reader.c registry.c schemas.c spans.c trial.c window.c
    LINK streamit_batch streamit_engine PkgConfig::CURL PkgConfig::JANSSON PkgConfig::RDKAFKA Threads::Threads)
  streamit_unit_test(test_forwarder_sources tests/test_sources.c LINK forwarder_kafka_code -Wl,--wrap=sti_sink_commit)
endif()
