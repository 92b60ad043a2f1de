streamit_library(net accept.c arena.c budget.c connection.c dial.c handshake.c loop.c net.c output.c shares.c LINK lib_base lib_tls)
