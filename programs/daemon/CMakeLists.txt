# The daemon exports only pthread_create (crash.c): plugins get every service from the host table.
add_executable(streamitd main.c crash.c heap.c http_services.c kafka_variables.c notify.c precheck.c)
target_link_libraries(streamitd PRIVATE streamit_flags streamit_kernel streamit_broker)
target_include_directories(streamitd PRIVATE "${PROJECT_SOURCE_DIR}")
install(TARGETS streamitd RUNTIME DESTINATION "${CMAKE_INSTALL_BINDIR}")

# The sanitizers replace malloc.
streamit_unit_test(test_daemon_heap tests/test_heap.c heap.c LABELS release)

# The generator of documents links what the daemon links.
add_subdirectory("${PROJECT_SOURCE_DIR}/tools" "${CMAKE_BINARY_DIR}/tools")
# To begin with; an operator copies one.
install(FILES "${PROJECT_SOURCE_DIR}/etc/standalone.cfg" "${PROJECT_SOURCE_DIR}/etc/reference.cfg"
  "${PROJECT_SOURCE_DIR}/etc/site.cfg"
  "${PROJECT_SOURCE_DIR}/etc/broker1.cfg" "${PROJECT_SOURCE_DIR}/etc/broker2.cfg" "${PROJECT_SOURCE_DIR}/etc/broker3.cfg"
  DESTINATION "${CMAKE_INSTALL_DATADIR}/streamit/etc")
