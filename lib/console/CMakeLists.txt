streamit_library(console console.c logins.c session.c peers.c cluster.c groups.c transactions.c records.c history.c users.c
  clients.c schemas.c actions.c produce.c
  settings.c
  LINK lib_limits lib_base streamit_batch PkgConfig::JANSSON)
