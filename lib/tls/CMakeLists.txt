streamit_library(tls files.c identity.c listener.c session.c LINK lib_base PkgConfig::GNUTLS)
