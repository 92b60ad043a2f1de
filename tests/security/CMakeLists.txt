# Real daemons with security switched on.
foreach(name tls tls_peers secrets client client_login client_tls rights cluster open_node)
  add_test(NAME security_${name} COMMAND /usr/bin/python3 "${CMAKE_CURRENT_SOURCE_DIR}/test_${name}.py")
  set_tests_properties(security_${name} PROPERTIES LABELS integration TIMEOUT 600
    ENVIRONMENT "STREAMIT_BUILD=${CMAKE_BINARY_DIR};PYTHONDONTWRITEBYTECODE=1")
endforeach()
