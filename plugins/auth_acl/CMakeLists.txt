streamit_plugin(auth_acl plugin.c effect.c hosts.c manage.c rules.c scram.c state.c superuser.c users.c verifiers.c
  LINK streamit_engine PkgConfig::NETTLE Threads::Threads)

foreach(name rules users)
  streamit_unit_test(test_auth_acl_${name} tests/test_${name}.c LINK auth_acl_code)
  target_include_directories(test_auth_acl_${name} PRIVATE "${CMAKE_CURRENT_SOURCE_DIR}")
endforeach()
