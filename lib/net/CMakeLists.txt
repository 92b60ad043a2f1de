streamit_library(net arena.c LINK lib_base)
