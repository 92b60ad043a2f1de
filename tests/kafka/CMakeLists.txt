# Real daemons and the Kafka protocol.
streamit_scripts(kafka connections metadata records record_clients topics offsets classic consumer_groups transactions security
  LABELS integration kafka)
streamit_scripts(kafka racks LABELS integration kafka slow)
streamit_scripts(kafka queues LABELS integration kafka threads)
streamit_scripts(kafka queue_failover LABELS integration kafka slow threads)
streamit_scripts(kafka dead_letters queue_storage quorum site_rules LABELS integration kafka)
streamit_scripts(kafka client_list LABELS integration kafka threads)
streamit_scripts(kafka variables LABELS integration kafka deploy)
streamit_test(kafka_mirror_standby LABELS integration kafka COMMAND test_standby.py)
streamit_test(kafka_mirror_move LABELS integration kafka COMMAND test_mirror.py Move)
streamit_test(kafka_mirror_unattended LABELS integration kafka COMMAND test_mirror.py Unattended)
streamit_test(kafka_mirror_checks LABELS integration kafka full COMMAND test_mirror.py Checks Coordinators)
streamit_test(kafka_mirror_idle_link LABELS integration kafka full COMMAND test_mirror_links.py Idle)
streamit_test(kafka_mirror_narrow_source LABELS integration kafka full COMMAND test_mirror_links.py NarrowSource)
streamit_test(kafka_mirror_narrow_target LABELS integration kafka full COMMAND test_mirror_links.py NarrowTarget)
streamit_test(kafka_mirror_faults LABELS integration kafka COMMAND test_mirror.py Follow Stops Connections Crashes)
# No label `threads`: ThreadSanitizer does not know the C11 threads of Debian's librdkafka.
streamit_test(kafka_forwarder_records LABELS integration kafka COMMAND test_forwarder.py Records Options.test_wrong_options_are_refused)
streamit_test(kafka_forwarder_faults LABELS integration kafka COMMAND test_forwarder.py Sources Restarts)
streamit_test(kafka_forwarder_links LABELS integration kafka full TIMEOUT 1800 COMMAND test_forwarder.py Options Cluster Links)
streamit_test(kafka_site_guide LABELS integration kafka release COMMAND test_sites.py Guide Demo)
streamit_test(kafka_sites_short LABELS integration kafka COMMAND test_sites.py Short)
streamit_test(kafka_site_card LABELS integration kafka COMMAND test_sites.py Card)
streamit_test(kafka_sites LABELS integration kafka full TIMEOUT 1800 COMMAND test_sites.py StreamIt)
streamit_test(kafka_suite_runner LABELS kafka COMMAND suite/test_runner.py)

# These download Kafka's jars and other clients.
streamit_scripts(kafka rack_clients queue_clients refusals LABELS integration kafka extra TIMEOUT 3600)
streamit_test(kafka_sites_to_kafka LABELS integration kafka extra TIMEOUT 3600 COMMAND test_sites.py Kafka)
streamit_scripts(kafka tables LABELS kafka extra)
streamit_scripts(kafka oracle java_clients streams applications exactly_once tools mirror_maker moving connect librdkafka libraries oauth recipes rsyslog validators
  LABELS integration kafka extra TIMEOUT 3600)
