add_library(streamit_sdk INTERFACE)
target_include_directories(streamit_sdk INTERFACE "${CMAKE_CURRENT_SOURCE_DIR}/include")
install(DIRECTORY include/streamit DESTINATION "${CMAKE_INSTALL_INCLUDEDIR}")

add_subdirectory(format)
if(NOT PROJECT_IS_TOP_LEVEL)
  return()
endif()
add_subdirectory(fault)
add_subdirectory(engine)
add_subdirectory(tests)

# What a plugin author gets. The build folder has the same layout, so that `streamit plugin new` works there, too.
file(RELATIVE_PATH STREAMIT_CMAKE_TO_PREFIX "/prefix/${CMAKE_INSTALL_LIBDIR}/cmake/streamit-sdk" "/prefix")
set(sdk_lib "${CMAKE_BINARY_DIR}/${CMAKE_INSTALL_LIBDIR}")
configure_file(streamit-sdk.pc.in "${sdk_lib}/pkgconfig/streamit-sdk.pc" @ONLY)
configure_file(streamit-sdk-config.cmake.in "${sdk_lib}/cmake/streamit-sdk/streamit-sdk-config.cmake" @ONLY)
include(CMakePackageConfigHelpers)
# The stable headers only grow, so a plugin that asks for an earlier SDK builds with this one.
write_basic_package_version_file("${sdk_lib}/cmake/streamit-sdk/streamit-sdk-config-version.cmake" COMPATIBILITY SameMajorVersion)
install(FILES "${sdk_lib}/pkgconfig/streamit-sdk.pc" DESTINATION "${CMAKE_INSTALL_LIBDIR}/pkgconfig")
install(DIRECTORY "${sdk_lib}/cmake/streamit-sdk" DESTINATION "${CMAKE_INSTALL_LIBDIR}/cmake")
install(DIRECTORY examples template DESTINATION "${CMAKE_INSTALL_DATADIR}/streamit")
install(FILES ABI_HISTORY.md DESTINATION "${CMAKE_INSTALL_DOCDIR}")
install(DIRECTORY "${PROJECT_SOURCE_DIR}/docs/" DESTINATION "${CMAKE_INSTALL_DOCDIR}" FILES_MATCHING
  PATTERN "*.md" PATTERN "*.svg" PATTERN decisions EXCLUDE PATTERN README.md EXCLUDE
  PATTERN ARCHITECTURE.md EXCLUDE PATTERN LOCKS.md EXCLUDE PATTERN TESTING.md EXCLUDE
  PATTERN CONFIGURATION.md EXCLUDE) # tools/ installs its full form
file(MAKE_DIRECTORY "${CMAKE_BINARY_DIR}/${CMAKE_INSTALL_DATADIR}/streamit")
file(CREATE_LINK "${CMAKE_CURRENT_SOURCE_DIR}/template" "${CMAKE_BINARY_DIR}/${CMAKE_INSTALL_DATADIR}/streamit/template" SYMBOLIC)
file(CREATE_LINK "${CMAKE_CURRENT_SOURCE_DIR}/include" "${CMAKE_BINARY_DIR}/${CMAKE_INSTALL_INCLUDEDIR}" SYMBOLIC)
