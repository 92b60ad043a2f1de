streamit_library(net arena.c shares.c LINK lib_base)
