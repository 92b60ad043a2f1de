streamit_library(objects calls.c LINK lib_base streamit_engine)
