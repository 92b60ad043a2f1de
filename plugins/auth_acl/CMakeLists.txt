pkg_check_modules(NETTLE REQUIRED IMPORTED_TARGET GLOBAL nettle)

streamit_plugin(auth_acl plugin.c manage.c rules.c scram.c state.c superuser.c users.c verifiers.c LINK streamit_engine PkgConfig::NETTLE Threads::Threads)
