add_subdirectory(api)
add_subdirectory(http2)
add_subdirectory(core)
