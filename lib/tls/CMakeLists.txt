streamit_library(tls crl.c files.c identity.c listener.c session.c LINK lib_base PkgConfig::GNUTLS)
