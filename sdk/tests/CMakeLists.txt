# What the public headers promise by themselves: the status list, the helpers, use from C++, and that each stands alone.
foreach(name base64 minmax status slice plugin)
  streamit_unit_test(test_sdk_${name} test_${name}.c)
endforeach()
target_compile_definitions(test_sdk_status PRIVATE PROTO_FILE="${PROJECT_SOURCE_DIR}/proto/streamit/v1/streamit.proto")
target_link_libraries(test_sdk_plugin PRIVATE Threads::Threads)
streamit_unit_test(test_sdk_text test_text.c LINK PkgConfig::JANSSON)
streamit_unit_test(test_sdk_storage_template test_storage_template.c ../template/storage.c
  LINK storage_fixture streamit_engine)

# Compiling these is the test. The flags are the strictest that a plugin author might use, without our own.
set(strict -Wall -Wextra -Wshadow -Wconversion -pedantic)
include(CheckLanguage)
if(NOT CMAKE_CXX_COMPILER)
  unset(CMAKE_CXX_COMPILER CACHE) # it may have been installed since the last configure run
endif()
check_language(CXX)
set(languages C)
if(CMAKE_CXX_COMPILER)
  enable_language(CXX)
  list(APPEND languages CXX)
else()
  message(STATUS "No C++ compiler: the headers are not checked in C++")
endif()

file(GLOB headers CONFIGURE_DEPENDS RELATIVE "${PROJECT_SOURCE_DIR}/sdk/include/streamit"
  "${PROJECT_SOURCE_DIR}/sdk/include/streamit/*.h")
foreach(language ${languages})
  string(TOLOWER ${language} suffix)
  set(alone "")
  foreach(header ${headers})
    configure_file(header.c.in "${CMAKE_CURRENT_BINARY_DIR}/${header}.${suffix}" @ONLY)
    list(APPEND alone "${CMAKE_CURRENT_BINARY_DIR}/${header}.${suffix}")
  endforeach()
  if(language STREQUAL CXX)
    list(APPEND alone cplusplus.cpp)
  endif()
  add_library(sdk_headers_${suffix} OBJECT ${alone})
  target_link_libraries(sdk_headers_${suffix} PRIVATE streamit_sdk)
  target_compile_options(sdk_headers_${suffix} PRIVATE ${strict})
  set_target_properties(sdk_headers_${suffix} PROPERTIES C_STANDARD 11 C_EXTENSIONS OFF
    CXX_STANDARD 17 CXX_STANDARD_REQUIRED ON CXX_EXTENSIONS OFF)
endforeach()

# The installed SDK, used as outsiders do. With a sanitizer each program would need its library loaded first.
streamit_test(sdk_template LABELS integration release COMMAND test_install.py Author.test_transport_takes_datagrams)
streamit_test(sdk_install LABELS integration release TIMEOUT 1800 COMMAND test_install.py)

# The promise of the ABI; see ../abi/README.md.
streamit_test(sdk_abi LABELS integration release COMMAND test_abi.py Gate)
streamit_test(sdk_frozen_headers LABELS integration release COMMAND test_abi.py FrozenHeaders)
