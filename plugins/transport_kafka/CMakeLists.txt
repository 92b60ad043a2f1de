add_subdirectory(codec)

file(GLOB apis CONFIGURE_DEPENDS api/*.c)
streamit_plugin(transport_kafka plugin.c connection.c errors.c metrics.c oauthbearer.c request.c sasl.c session.c ${apis}
  LINK kafka_codec lib_net streamit_batch streamit_engine Threads::Threads)

streamit_unit_test(test_kafka_charges tests/test_charges.c connection.c errors.c metrics.c request.c session.c
  api/commit_queue.c api/fetch.c api/fetch_session.c api/group_admin.c api/group_call.c api/metadata.c api/offsets.c
  api/partitions.c api/produce.c api/producer_failover.c api/metadata_view.c api/transaction_call.c api/transactions.c api/unread.c
  LINK kafka_codec lib_net streamit_engine streamit_test_host)
streamit_unit_test(test_kafka_oauthbearer tests/test_oauthbearer.c oauthbearer.c)
