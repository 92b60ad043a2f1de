streamit_plugin(replication_none plugin.c partition.c)

streamit_unit_test(test_replication_none tests/test_partition.c LINK replication_none_code)
target_include_directories(test_replication_none PRIVATE "${CMAKE_CURRENT_SOURCE_DIR}")
