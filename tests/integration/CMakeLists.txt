# Real daemons on loopback. One ctest test a file; each file uses folders and ports of its own and may run beside
# others.
streamit_scripts(integration cli cli_edges cli_groups cli_produce cli_queues cli_remote cli_transactions client_groups client_waits daemon dump epochs erase grpc http idempotence
  leaders metrics prometheus records recover retention scrub storage tiering topics LABELS integration)
streamit_scripts(integration avro_values cli_decode cli_tasks conditional storage_move swaps LABELS integration)
streamit_scripts(integration cli_many LABELS integration threads)
streamit_scripts(integration cli_csv cli_delivery cli_exec LABELS integration)
streamit_scripts(integration protobuf_records LABELS integration)
streamit_scripts(integration cli_grammar options raw_or_schema schema_guide LABELS integration)
streamit_scripts(integration cli_schemas console_filter console_subjects LABELS integration)
streamit_scripts(integration cli_alter cli_shift saved_files LABELS integration)
streamit_scripts(integration cli_completion LABELS integration release)
streamit_scripts(integration client_recovery compaction dev forwarder_reports localhost recovery slow_stop LABELS integration)
streamit_test(integration_forwarder_http LABELS integration threads COMMAND test_forwarder_http.py Requests)
streamit_test(integration_forwarder_http_failures LABELS integration threads COMMAND test_forwarder_http.py Failures)
streamit_test(integration_forwarder_http_receivers LABELS integration threads COMMAND test_forwarder_http.py Receivers)
streamit_test(integration_forwarder_http_outages LABELS integration COMMAND test_forwarder_http.py Outages)
streamit_test(integration_forwarder_http_refusals LABELS integration COMMAND test_forwarder_http.py Refusals Rights)
streamit_test(integration_forwarder_http_schemas LABELS integration threads COMMAND test_forwarder_http.py Schemas)
streamit_test(integration_forwarder_http_operation LABELS integration threads COMMAND test_forwarder_http.py Operation)
streamit_test(integration_console LABELS integration COMMAND test_console.py Data)
streamit_test(integration_console_browser LABELS integration COMMAND test_console.py Page OfACluster)
streamit_test(integration_console_schemas LABELS integration COMMAND test_console_schemas.py)
streamit_scripts(integration client client_transactions flow forwarding grpc_streams hostile limits reload roundtrip scrapes validators LABELS integration threads)
streamit_scripts(integration http_encoding LABELS integration threads)
streamit_scripts(integration http_fitting LABELS integration)
streamit_release_cases(integration http_fitting LABELS integration
  CASES Fitting.test_json_that_exceeds_the_memory_of_the_worker_is_too_large)
streamit_scripts(integration http_records schema_identity schema_registry serde LABELS integration threads)
streamit_test(integration_http_reads LABELS integration threads COMMAND test_http_reads.py Topics Pages Gaps)
streamit_test(integration_http_reads_live LABELS integration threads COMMAND test_http_reads.py Streams Schemas Rights)
streamit_test(integration_schema_references LABELS integration COMMAND test_schema_registry.py
  Schemas.test_deletions_and_references Rights.test_a_subject_has_the_rights_of_its_topic)
streamit_scripts(integration large LABELS integration full TIMEOUT 3600 SERIAL)

streamit_release_cases(integration cli_transactions LABELS integration)
streamit_release_cases(integration flow LABELS integration CASES Memory)
streamit_release_cases(integration hostile LABELS integration)
streamit_release_cases(integration records LABELS integration CASES Refusals.test_others_do_not_wait_for_what_is_decompressed)
streamit_release_cases(integration recovery LABELS integration)
streamit_release_cases(integration reload LABELS integration CASES Listeners.test_applications_do_not_notice_replacements)
streamit_release_cases(integration retention LABELS integration CASES Retention.test_a_jump_of_the_clock
  Retention.test_new_records_survive_a_clock_that_is_set_after_the_boot)
streamit_release_cases(integration tiering LABELS integration CASES Memory)

# The documents. The README uses the default ports, so its test runs alone.
streamit_scripts(integration docs guides LABELS integration release)
streamit_scripts(integration readme LABELS integration release SERIAL)
