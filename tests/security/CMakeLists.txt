# Real daemons with security switched on.
streamit_scripts(security client client_login client_tls cluster open_node authorization secrets tls tls_peers
  LABELS integration security)
