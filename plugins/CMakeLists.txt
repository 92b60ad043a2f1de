# One folder a plugin; a new folder is found by itself. cmake/libraries.cmake decides which plugins are left out.
file(GLOB plugin_lists CONFIGURE_DEPENDS "${CMAKE_CURRENT_SOURCE_DIR}/*/CMakeLists.txt")
foreach(list_file ${plugin_lists})
  get_filename_component(dir "${list_file}" DIRECTORY)
  add_subdirectory("${dir}")
endforeach()

# The loader refuses a folder that the group may write to, so its mode must not depend on the umask.
install(DIRECTORY DESTINATION "${CMAKE_INSTALL_LIBDIR}/streamit"
  DIRECTORY_PERMISSIONS OWNER_READ OWNER_WRITE OWNER_EXECUTE GROUP_READ GROUP_EXECUTE WORLD_READ WORLD_EXECUTE)
