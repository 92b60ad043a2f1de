# Finds the libraries. All that are required and missing are named in one error. A plugin whose own library is missing
# or too old is left out: its name is in STREAMIT_LEFT_OUT, and the file left-out.txt of the build folder has the reason
# and the cost.
include(CheckCSourceCompiles)
find_package(PkgConfig REQUIRED)
find_package(Threads REQUIRED)

# streamit_find(NAME MODULE): the target PkgConfig::NAME, if pkg-config has the module. MODULE may end with >=VERSION
# or =VERSION. Otherwise it appends the module to the list `missing`.
macro(streamit_find name module)
  pkg_check_modules(${name} QUIET IMPORTED_TARGET ${module})
  if(NOT ${name}_FOUND)
    list(APPEND missing ${module})
  endif()
endmacro()

# streamit_optional(PART COST): leave the part out if the list `missing` is not empty, and empty that list.
macro(streamit_optional part cost)
  if(missing)
    list(JOIN missing " and " missing)
    list(APPEND STREAMIT_LEFT_OUT ${part})
    string(APPEND left_out "${part} is left out, because this system lacks ${missing}. ${cost}\n")
    set(missing "")
  endif()
endmacro()

set(missing "")
streamit_find(APR apr-1)
streamit_find(CRYPTO libcrypto)
streamit_find(ISAL libisal)
streamit_find(LZ4 liblz4)
streamit_find(PROTOBUF_C libprotobuf-c)
streamit_find(ZLIB zlib)
streamit_find(ZSTD libzstd)
set(purpose client)
if(PROJECT_IS_TOP_LEVEL)
  set(purpose build)
  streamit_find(GNUTLS gnutls)
  streamit_find(JANSSON jansson)
  streamit_find(LIBCONFIG libconfig)
  streamit_find(NETTLE nettle)
  streamit_find(NGHTTP2 libnghttp2)
  streamit_find(PCRE2 libpcre2-8)
endif()
# libcsv has no pkg-config file, nor has Snappy on some systems. That of gRPC lists some seventy libraries that
# libgrpc.so brings by itself.
set(libraries snappy grpc gpr)
if(PROJECT_IS_TOP_LEVEL)
  list(APPEND libraries csv)
endif()
foreach(library ${libraries})
  string(TOUPPER ${library}_LIBRARY variable)
  find_library(${variable} ${library})
  if(NOT ${variable})
    list(APPEND missing ${library})
  endif()
endforeach()
list(TRANSFORM missing REPLACE "(.+)" "'pkgconfig(\\1)'" OUTPUT_VARIABLE rpm_names)
list(TRANSFORM rpm_names REPLACE "^'pkgconfig\\(csv\\)'$" libcsv-devel)
foreach(program protoc protoc-gen-c)
  string(MAKE_C_IDENTIFIER ${program} variable)
  string(TOUPPER ${variable} variable)
  find_program(${variable} ${program})
  if(NOT ${variable})
    list(APPEND missing ${program})
    list(APPEND rpm_names /usr/bin/${program})
  endif()
endforeach()
find_path(PROTOBUF_WELL_KNOWN google/protobuf/timestamp.proto)
if(PROJECT_IS_TOP_LEVEL AND NOT PROTOBUF_WELL_KNOWN)
  list(APPEND missing google/protobuf/timestamp.proto)
  list(APPEND rpm_names protobuf-devel)
endif()
if(missing)
  list(JOIN missing ", " missing)
  list(JOIN rpm_names " " rpm_names)
  message(FATAL_ERROR "StreamIt needs these libraries with their headers, or programs: ${missing}.\n"
    "  Debian, Ubuntu:  ${PROJECT_SOURCE_DIR}/tools/install-deps.sh ${purpose}\n"
    "  Fedora:          sudo dnf install ${rpm_names}\n")
endif()

add_library(streamit_grpc INTERFACE)
target_link_libraries(streamit_grpc INTERFACE ${GRPC_LIBRARY} ${GPR_LIBRARY} Threads::Threads)

# The C API of gRPC changes between releases.
# streamit_grpc_feature(NAME HEADER CALL): define GRPC_HAS_NAME, in CMake and in C, if the call compiles and links.
function(streamit_grpc_feature name header call)
  set(CMAKE_REQUIRED_LIBRARIES ${GRPC_LIBRARY} ${GPR_LIBRARY})
  set(CMAKE_REQUIRED_FLAGS -Werror=implicit-function-declaration)
  check_c_source_compiles("#include <grpc/${header}>\nint main(void) { ${call}; return 0; }" GRPC_HAS_${name})
  if(GRPC_HAS_${name})
    target_compile_definitions(streamit_grpc INTERFACE GRPC_HAS_${name})
  endif()
endfunction()
streamit_grpc_feature(LOG_FUNCTION support/log.h "gpr_set_log_function(0), gpr_set_log_verbosity(0)")
streamit_grpc_feature(CREDENTIALS_HEADER credentials.h "grpc_insecure_credentials_create()")
streamit_grpc_feature(SPIFFE_ARGUMENT credentials.h "grpc_tls_certificate_provider_file_watcher_create(0, 0, 0, 0, 1)")
streamit_grpc_feature(ROOT_PROVIDER credentials.h "grpc_tls_credentials_options_set_root_certificate_provider(0, 0)")
if(GRPC_HAS_CREDENTIALS_HEADER) # it has declarations that were in grpc_security.h before
  target_compile_options(streamit_grpc INTERFACE "SHELL:-include grpc/credentials.h")
endif()

if(NOT PROJECT_IS_TOP_LEVEL)
  return()
endif()

set(STREAMIT_LEFT_OUT "")
set(left_out "")

# Older versions of C-Raft lose data in clusters, and a newer one needs a review (decisions/metadata.md#raft).
streamit_find(RAFT raft=0.22.1)
streamit_optional(metadata_raft "A single node works. For a cluster, use the container image or the archive (docs/guides/deploy.md).")

streamit_find(CURL libcurl>=7.88)
streamit_find(EXPAT expat)
streamit_optional(objects_s3 "Tiered storage can use a folder, but not S3.")

streamit_find(CURL libcurl>=7.88)
streamit_find(CJOSE cjose>=0.6.2)
streamit_optional(auth_oidc "Clients can log in with passwords and certificates, but not with OAuth.")

streamit_find(CURL libcurl>=7.88)
streamit_optional(validator_schema_id "Clients can use a schema registry, but nodes cannot check their schema ids.")

streamit_find(MICROHTTPD libmicrohttpd>=0.9.75)
streamit_optional(metrics_prom "A node has no web console, /metrics or /ready. Remove this plugin from its configuration file.")

streamit_find(MICROHTTPD libmicrohttpd>=0.9.75)
streamit_optional(transport_http "A node has no port for records over HTTP or for the schema registry.")

if(NOT GRPC_HAS_LOG_FUNCTION)
  set(missing "grpc<1.67")
endif()
streamit_optional(transport_grpc_core "transport_grpc serves the same API, and all shipped configurations use it.")

streamit_find(MICROHTTPD libmicrohttpd>=0.9.75)
streamit_find(RDKAFKA rdkafka>=2.0.2)
streamit_optional(streamit-mirror "Topics cannot be copied from another cluster with their offsets.")

streamit_find(CURL libcurl>=7.88)
streamit_find(RDKAFKA rdkafka>=2.0.2)
streamit_optional(forwarder_kafka "A site cannot forward its topics to a central cluster.")

streamit_find(CURL libcurl>=7.88)
streamit_optional(forwarder_http "A node cannot post its records to a URL.")

streamit_find(CURL libcurl>=7.88)
streamit_optional(streamit-registry "The command line cannot decode records with a schema registry.")

# CMake would prefer the c++ beside the C compiler to the one on the PATH, which tools/toolchain.sh checks.
find_program(cxx_on_path c++ NO_CACHE)
if(cxx_on_path AND NOT CMAKE_CXX_COMPILER AND NOT DEFINED ENV{CXX} AND NOT CMAKE_CROSSCOMPILING)
  set(CMAKE_CXX_COMPILER "${cxx_on_path}" CACHE FILEPATH "C++ compiler" FORCE)
endif()
include(CheckLanguage)
check_language(CXX)

# Version 22 of libprotobuf changed the API. Debian has the header of its parser in another package.
streamit_find(PROTOBUF protobuf>=3.19)
find_path(PROTOBUF_PARSER_INCLUDE google/protobuf/compiler/parser.h)
if(PROTOBUF_VERSION VERSION_GREATER_EQUAL 4)
  set(missing "protobuf<22")
elseif(NOT PROTOBUF_PARSER_INCLUDE)
  list(APPEND missing google/protobuf/compiler/parser.h)
endif()
if(NOT CMAKE_CXX_COMPILER)
  list(APPEND missing "a C++ compiler")
endif()
streamit_optional(schema_registry_child "The schema registry accepts Avro and JSON Schema, but not Protobuf.")

streamit_find(CMOCKA cmocka)
streamit_optional("make test" "The programs are complete.")
if(NOT CMOCKA_FOUND)
  add_library(PkgConfig::CMOCKA INTERFACE IMPORTED) # the targets of the tests still name it
endif()

file(WRITE "${CMAKE_BINARY_DIR}/left-out.txt" "${left_out}")
if(left_out AND STREAMIT_STRICT)
  message(FATAL_ERROR "${left_out}STREAMIT_STRICT needs all parts.")
elseif(left_out)
  message(NOTICE "${left_out}")
endif()
