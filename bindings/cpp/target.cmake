# Sets what makes cargo build for the platform of the C++ compiler:
#
#   _triple               the Rust target
#   _cargo_environment    the variables that name its C compiler and linker
#   _link_flags           rustc's arguments for the link
#   _archive_environment  the variables of archive.sh

execute_process(COMMAND "${CARGO}" --version --verbose OUTPUT_VARIABLE _host
  WORKING_DIRECTORY "${_root}")
if(NOT _host MATCHES "host: ([^\n]+)")
  message(FATAL_ERROR "Cannot run ${CARGO}. Check that `cargo --version` works.")
endif()
set(_host "${CMAKE_MATCH_1}")

# The compiler's name does not reveal its target, and CMAKE_SYSTEM_PROCESSOR is optional.
include(CheckCXXSymbolExists)
set(CMAKE_REQUIRED_QUIET ON)
set(CMAKE_TRY_COMPILE_TARGET_TYPE STATIC_LIBRARY)
check_cxx_symbol_exists(__GLIBC__ features.h TENURE_IS_GLIBC)
check_cxx_symbol_exists(__x86_64__ features.h TENURE_IS_X86_64)
check_cxx_symbol_exists(__aarch64__ features.h TENURE_IS_AARCH64)
if(TENURE_IS_GLIBC)
  set(_libc gnu)
else()
  set(_libc musl)
endif()
if(TENURE_IS_X86_64)
  set(_cpu x86_64)
elseif(TENURE_IS_AARCH64)
  set(_cpu aarch64)
elseif(NOT TENURE_TARGET)
  message(FATAL_ERROR "Cannot choose a Rust target: the C++ compiler builds for neither x86-64 nor "
    "aarch64 Linux. Pass -DTENURE_TARGET=TRIPLE to try another platform.")
endif()

if(TENURE_TARGET)
  set(_triple "${TENURE_TARGET}")
elseif(_host MATCHES "^${_cpu}-.*-linux-${_libc}$")
  # A distribution's Rust may have its own vendor, as in x86_64-alpine-linux-musl.
  set(_triple "${_host}")
else()
  set(_triple "${_cpu}-unknown-linux-${_libc}")
endif()

set(_cargo_environment "")
set(_link_flags "")
set(_archive_environment "")
if(_triple STREQUAL _host AND NOT CMAKE_CROSSCOMPILING)
  return()
endif()

string(REPLACE "-" "_" _name "${_triple}")
string(TOUPPER "${_name}" _upper_name)
# A project without C leaves the choice of a C compiler to cargo. Its C++ compiler can link.
if(CMAKE_C_COMPILER)
  set(_linker "${CMAKE_C_COMPILER}")
  list(APPEND _cargo_environment "CC_${_name}=${CMAKE_C_COMPILER}")
else()
  set(_linker "${CMAKE_CXX_COMPILER}")
endif()
list(APPEND _cargo_environment
  "CARGO_TARGET_${_upper_name}_LINKER=${_linker}" "AR_${_name}=${CMAKE_AR}")
if(CMAKE_SYSROOT)
  list(APPEND _cargo_environment "CFLAGS_${_name}=--sysroot=${CMAKE_SYSROOT}")
  list(APPEND _link_flags "-Clink-arg=--sysroot=${CMAKE_SYSROOT}")
endif()
if(CMAKE_CXX_COMPILER_TARGET)
  list(APPEND _link_flags "-Clink-arg=--target=${CMAKE_CXX_COMPILER_TARGET}")
endif()
if(NOT _host MATCHES "^${_cpu}-")
  set(_archive_environment "LD=${CMAKE_LINKER}" "OBJCOPY=${CMAKE_OBJCOPY}" "AR=${CMAKE_AR}")
endif()
