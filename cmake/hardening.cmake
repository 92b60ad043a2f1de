# Hardening of every target, generated code included.
include(CheckCSourceCompiles)

# streamit_try_flags(RESULT FLAGS...): use FLAGS if the compiler and the C library accept them without a warning.
function(streamit_try_flags result)
  string(JOIN " " CMAKE_REQUIRED_FLAGS -O2 -Werror ${ARGN})
  check_c_source_compiles("#include <string.h>\nint main(void) { return 0; }" ${result})
  if(${result})
    add_compile_options(${ARGN})
  endif()
endfunction()

add_compile_options(-fstack-protector-strong -fstack-clash-protection)
add_link_options(-Wl,-z,relro -Wl,-z,now)
streamit_try_flags(STREAMIT_HAS_CF_PROTECTION -fcf-protection)
streamit_try_flags(STREAMIT_HAS_BRANCH_PROTECTION -mbranch-protection=standard)

# _FORTIFY_SOURCE needs optimisation, and its __*_chk functions hide calls from the sanitizers. A distribution's flags
# may have defined it already. Code that replaces a function of the C library must replace its __*_chk or __*_2 variant
# too.
if(NOT STREAMIT_SANITIZED AND CMAKE_BUILD_TYPE MATCHES "Rel")
  add_compile_options(-U_FORTIFY_SOURCE -D_FORTIFY_SOURCE=3)
endif()
