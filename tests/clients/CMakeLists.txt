# Judges from outside. Those of Debian packages are part of `make test`; label `extra`: what needs more than Debian has, by
# `make test-extra` only.
set(STREAMIT_PYTHON /usr/bin/python3)

function(streamit_client_test name label)
  streamit_when("${label}")
  add_test(NAME clients_${name} ${when} COMMAND ${STREAMIT_PYTHON} "${CMAKE_CURRENT_SOURCE_DIR}/test_${name}.py")
  set_tests_properties(clients_${name} PROPERTIES LABELS "${label}" TIMEOUT 900 SKIP_RETURN_CODE 77
    ENVIRONMENT "STREAMIT_BUILD=${CMAKE_BINARY_DIR};PYTHONDONTWRITEBYTECODE=1")
endfunction()

streamit_client_test(kafka_python clients)
streamit_client_test(kafka_tool extra)
streamit_client_test(go extra)
