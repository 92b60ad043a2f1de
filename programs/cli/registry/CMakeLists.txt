# The module for commands that use a schema registry. It is no plugin of a node, so it is not in their folder.
add_library(streamit-registry MODULE registry.c rest.c)
target_compile_definitions(streamit-registry PRIVATE STREAMIT_VERSION="${PROJECT_VERSION}")
target_link_libraries(streamit-registry PRIVATE streamit_flags lib_serde_codecs lib_https)
set_target_properties(streamit-registry PROPERTIES PREFIX "" INSTALL_RPATH "$ORIGIN")
add_dependencies(streamit streamit-registry)
install(TARGETS streamit-registry LIBRARY DESTINATION "${CMAKE_INSTALL_LIBDIR}")
