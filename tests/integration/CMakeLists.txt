# Real daemons on loopback. One ctest test a file; each file uses folders and ports of its own and may run beside others.
streamit_scripts(integration cli cli_edges cli_groups cli_produce cli_remote cli_transactions client_groups client_waits daemon dump epochs grpc http idempotence
  leaders metrics prometheus records recover retention scrub storage tiering topics LABELS integration)
streamit_scripts(integration storage_move swaps LABELS integration)
streamit_scripts(integration client_recovery compaction console recovery LABELS integration)
streamit_scripts(integration client client_transactions flow forwarding grpc_streams hostile limits reload roundtrip scrapes LABELS integration threads)
streamit_scripts(integration large LABELS integration full TIMEOUT 3600 SERIAL)

# The documents. The README uses the default ports, so its test runs alone.
streamit_scripts(integration docs guides LABELS integration release)
streamit_scripts(integration readme LABELS integration release SERIAL)
