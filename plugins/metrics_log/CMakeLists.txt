streamit_plugin(metrics_log plugin.c stats.c LINK Threads::Threads m)

streamit_unit_test(test_metrics_log tests/test_stats.c LINK metrics_log_code)
target_include_directories(test_metrics_log PRIVATE "${CMAKE_CURRENT_SOURCE_DIR}")
