streamit_plugin(objects_folder plugin.c files.c LINK lib_objects)
