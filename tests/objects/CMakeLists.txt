add_executable(objects_driver driver.c)
target_link_libraries(objects_driver PRIVATE streamit_flags streamit_kernel streamit_engine lib_base)
set_target_properties(objects_driver PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}")

streamit_scripts(objects folder s3_credentials s3_hostile LABELS integration)
streamit_test(objects_s3_radosgw LABELS integration release extra COMMAND test_s3_servers.py Radosgw)
streamit_test(objects_s3_other_servers LABELS integration release extra COMMAND test_s3_servers.py Minio SeaweedFs)
