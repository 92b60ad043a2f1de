# The broker over plain fakes of its plugins: one program an area.
add_library(broker_fixture STATIC EXCLUDE_FROM_ALL cluster_fixture.c fake_assignment.c fake_blobs.c fake_metadata.c fake_peer.c fake_replication.c fake_storage.c fake_storage_control.c fixture.c)
target_link_libraries(broker_fixture PRIVATE streamit_flags
  PUBLIC streamit_broker streamit_test_host streamit_batch streamit_proto_internal PkgConfig::CMOCKA)
target_include_directories(broker_fixture PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}")

foreach(area group groups classic cluster membership gray elections histories placement auth quota context settings catalog ids admin topic_creation owners timestamp boot role moves topology faults repair replica epochs open_queue produce idempotence order inflate inline acks timeouts fetch watch seek retention reopen diskspace deletion metrics threads)
  streamit_unit_test(test_broker_${area} test_${area}.c LINK broker_fixture)
endforeach()
streamit_unit_test(test_broker_group_shares test_group_shares.c LINK broker_fixture)
streamit_unit_test(test_broker_heartbeats test_heartbeats.c LINK broker_fixture)
streamit_unit_test(test_broker_transactions test_transactions.c LINK broker_fixture)
streamit_unit_test(test_broker_transaction_cleanup test_transaction_cleanup.c LINK storage_memory_tested streamit_engine_tested broker_fixture)
streamit_unit_test(test_broker_transaction_offsets test_transaction_offsets.c LINK broker_fixture)
streamit_unit_test(test_broker_transaction_shares test_transaction_shares.c LINK broker_fixture)
streamit_unit_test(test_broker_pauses test_pauses.c LINK broker_fixture)
foreach(area pauses transactions transaction_shares transaction_cleanup transaction_offsets)
  target_sources(test_broker_${area} PRIVATE transaction_fixture.c)
endforeach()
foreach(area pauses heartbeats groups classic group_shares transactions transaction_shares transaction_cleanup transaction_offsets)
  target_sources(test_broker_${area} PRIVATE group_fixture.c)
  target_link_libraries(test_broker_${area} PRIVATE streamit_virtual_host)
endforeach()

streamit_unit_test(test_broker_producers test_producers.c LINK streamit_broker)
# streamit_engine_tested comes first, because the broker links the same library without fault points.
foreach(engine memory mmap)
  streamit_unit_test(test_broker_compaction_${engine} test_compaction.c LINK storage_${engine}_tested streamit_engine_tested broker_fixture)
endforeach()
