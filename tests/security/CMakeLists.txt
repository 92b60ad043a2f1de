# Real daemons with security switched on.
streamit_scripts(security client_login client_tls cluster open_node authorization secrets tls_peers LABELS integration security)
streamit_test(security_users LABELS integration security COMMAND test_client.py Commands)
streamit_test(security_client LABELS integration security COMMAND test_client.py Applications)
# Most of these cases wait for a timeout or for the check of a file, so the listeners are tested side by side.
streamit_test(security_tls_http2 LABELS integration security COMMAND test_tls.py Http2)
streamit_test(security_tls_core LABELS integration security COMMAND test_tls.py Core Script)
streamit_test(security_tls_http LABELS integration security COMMAND test_tls.py Http)
streamit_test(security_tls_reports LABELS integration security COMMAND test_tls.py Reports)
streamit_test(security_flood LABELS integration security COMMAND test_flood.py Quick)
streamit_test(security_flood_complete LABELS integration security release full TIMEOUT 3600 COMMAND test_flood.py Complete)
streamit_test(security_flood_backlog LABELS integration security full COMMAND test_flood_backlog.py)
streamit_test(security_flood_grpc_core LABELS integration security release full TIMEOUT 3600 COMMAND test_flood.py CompleteOnGrpcCore)
streamit_test(security_flood_kafka LABELS integration security kafka COMMAND test_flood_kafka.py Quick)
streamit_test(security_flood_kafka_complete LABELS integration security kafka release full TIMEOUT 3600 COMMAND test_flood_kafka.py Complete)

streamit_release_cases(security flood LABELS integration security CASES Quick)
streamit_release_cases(security flood_kafka LABELS integration security kafka CASES Quick)
streamit_release_cases(security tls LABELS integration security CASES Http2.test_half_open_handshakes Http.test_half_open_handshakes)
