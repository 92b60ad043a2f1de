streamit_library(limits descriptors.c fair_queue.c pool_sizes.c resource_pool.c trusted_addresses.c LINK lib_base)

foreach(name fair_queue resource_pool)
  streamit_unit_test(test_limits_${name} tests/test_${name}.c LINK lib_limits)
endforeach()
