streamit_plugin(objects_folder plugin.c files.c LINK lib_objects)

streamit_unit_test(test_objects_folder_sync_order tests/test_sync_order.c
  LINK objects_folder_linked streamit_test_host streamit_file_trace)
