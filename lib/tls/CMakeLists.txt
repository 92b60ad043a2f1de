streamit_library(tls certificate_limits.c crl.c files.c identity.c listener.c session.c subject.c LINK lib_base PkgConfig::GNUTLS)
