# The tests with real nodes that `make test` runs: one for each capability that the README names. They may use only the
# packages with the purposes `build` and `test` in tools/packages.txt. Every other script with real nodes gets the label
# `slow`.
set(STREAMIT_QUICK_TESTS
  integration_readme          # the README as written: kcat, Python, a swapped plugin, kill -9, and the first steps
  integration_docs            # links and names in the documents
  integration_daemon          # a small node: start, configuration and stop
  integration_options         # an option has an effect, or says that it has none
  integration_roundtrip       # the command line
  integration_grpc            # generated gRPC stubs
  client_guide                # the C library
  kafka_classic               # Kafka's clients in a consumer group
  kafka_transactions          # exactly once
  kafka_mirror_move           # moving in with the same offsets
  integration_http_records    # records with curl
  integration_schema_guide    # the schema registry
  integration_schema_references # what a schema refers to stays, and needs a right
  security_mqtt               # devices with MQTT
  security_mqtt_sessions      # and their stored sessions
  kafka_forwarder_records     # a site forwards to its centre
  integration_forwarder_http  # records go to a URL
  cluster_failover            # replication, and kill -9 of a leader
  chaos_lost_acks             # no loss and no duplicate under random faults
  chaos_failed_writes         # no loss after a failed write
  cluster_tiering             # tiered storage, and a restore from the store alone
  integration_console         # the web console
  security_users              # TLS and users
  security_http_hosts         # rules for a host, over HTTP
  security_oidc               # logins with OAuth
  sdk_template                # streamit plugin new
  sdk_frozen_headers          # the stable plugin ABI
)
