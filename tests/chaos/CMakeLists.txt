# Nodes that crash, run out of resources, or whose disk or network fails.
streamit_scripts(chaos fault_points LABELS chaos)
streamit_scripts(chaos declared LABELS chaos)
streamit_scripts(chaos damage kill_points LABELS chaos TIMEOUT 1800)
streamit_scripts(chaos cluster groups lost_acks LABELS chaos TIMEOUT 3600)
streamit_scripts(chaos copy disk_full transaction_loss LABELS chaos slow TIMEOUT 3600)

# These use tests/lib/faultfs, which replaces the same calls as the sanitizers.
streamit_scripts(chaos power LABELS chaos release TIMEOUT 3600)
streamit_scripts(chaos move_crashes LABELS chaos release)
streamit_scripts(chaos io_errors LABELS chaos release slow TIMEOUT 3600)

foreach(name cluster groups)
  streamit_test(chaos_${name}_kafka LABELS chaos kafka full TIMEOUT 3600
    COMMAND env STREAMIT_CLIENTS=kafka /usr/bin/python3 ${CMAKE_CURRENT_SOURCE_DIR}/test_${name}.py)
endforeach()
