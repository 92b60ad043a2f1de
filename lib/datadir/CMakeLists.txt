streamit_library(datadir identity.c engine.c lastend.c machine.c LINK lib_base)

foreach(name identity engine lastend machine)
  streamit_unit_test(test_datadir_${name} tests/test_${name}.c LINK lib_datadir streamit_test_host)
endforeach()
