# streamit_require(TOOL VARIABLE PROGRAM): stop if the program is too old. tools/toolchain.sh has the versions, the
# names of tools and variables, and the message. Every version of CMake must be able to read this file.
function(streamit_require tool variable program)
  execute_process(COMMAND "${CMAKE_COMMAND}" -E env "${variable}=${program}"
    sh "${STREAMIT_TOOLCHAIN_SCRIPT}" check ${tool} RESULT_VARIABLE status ERROR_VARIABLE text)
  if(status)
    execute_process(COMMAND sh "${STREAMIT_TOOLCHAIN_SCRIPT}" check ${tool} RESULT_VARIABLE usual ERROR_QUIET)
    if(NOT usual AND NOT tool STREQUAL "cmake")
      string(REGEX REPLACE "\n.*" "\nThe usual ${tool} is new enough, so name no other compiler.\n" text "${text}")
    endif()
    string(REPLACE "\n" "\n " text " ${text}") # CMake does not wrap indented lines
    message(FATAL_ERROR "${text}Then delete ${CMAKE_BINARY_DIR}/CMakeCache.txt, in which CMake keeps its choice.")
  endif()
endfunction()
set(STREAMIT_TOOLCHAIN_SCRIPT "${CMAKE_CURRENT_LIST_DIR}/../tools/toolchain.sh")
