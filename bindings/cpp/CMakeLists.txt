# Builds Tenure inside another CMake project, through add_subdirectory(tenure/bindings/cpp) or
# FetchContent with SOURCE_SUBDIR bindings/cpp. Runs cargo and defines the same targets as the
# installed package: tenure::shared, tenure::static and tenure::tenure.
cmake_minimum_required(VERSION 3.16)
project(tenure LANGUAGES CXX)

option(TENURE_STATIC "Make tenure::tenure the static library" OFF)
option(TENURE_MINIMAL "Build the minimal library, which has no cluster" OFF)
set(TENURE_TARGET "" CACHE STRING "Rust target; if empty, that of the C++ compiler")
set(TENURE_PROFILE release CACHE STRING "Cargo profile of the library: release, dist or dev")
set(TENURE_LIBRARY_DIR "" CACHE PATH "Directory with prebuilt libraries; if empty, build them")

get_filename_component(_root "${CMAKE_CURRENT_SOURCE_DIR}/../.." ABSOLUTE)
file(STRINGS "${_root}/include/tenure/base.h" _abi REGEX "^#define TENURE_ABI_VERSION ")
string(REGEX MATCH "[0-9]+" _abi "${_abi}")

# The loader searches for the SONAME. A symlink of that name lets programs run from the build tree.
set(_soname "libtenure.so.${_abi}")
set(_links "${CMAKE_CURRENT_BINARY_DIR}/lib")
file(MAKE_DIRECTORY "${_links}")

if(TENURE_LIBRARY_DIR)
  set(_lib "${TENURE_LIBRARY_DIR}")
  file(CREATE_LINK "${_lib}/libtenure.so" "${_links}/${_soname}" SYMBOLIC)
  add_custom_target(tenure_cargo)
else()
  find_program(CARGO cargo HINTS "$ENV{HOME}/.cargo/bin")
  if(NOT CARGO)
    message(FATAL_ERROR
      "Cannot find cargo, which builds Tenure from source. Install Rust 1.90 or later "
      "(https://rustup.rs), or pass -DCARGO=/path/to/cargo. To build without Rust, give "
      "FetchContent the URL of a release tarball: see ${_root}/docs/getting-started/install.md.")
  endif()
  include("${CMAKE_CURRENT_SOURCE_DIR}/target.cmake")
  set(_target "${CMAKE_CURRENT_BINARY_DIR}/cargo")
  if(TENURE_PROFILE STREQUAL "dev")
    set(_lib "${_target}/${_triple}/debug")
  else()
    set(_lib "${_target}/${_triple}/${TENURE_PROFILE}")
  endif()
  set(_features "")
  if(TENURE_MINIMAL)
    set(_features --no-default-features)
  endif()
  # Ninja needs a rule for every file that a program links, so the symlink is a byproduct too.
  add_custom_target(tenure_cargo
    COMMAND "${CMAKE_COMMAND}" -E env ${_cargo_environment}
            "${CARGO}" rustc --quiet --locked -p tenure-c ${_features} --profile ${TENURE_PROFILE}
            --target-dir "${_target}" --target ${_triple} -- ${_link_flags}
    COMMAND "${CMAKE_COMMAND}" -E create_symlink "${_lib}/libtenure.so" "${_links}/${_soname}"
    WORKING_DIRECTORY "${_root}"
    BYPRODUCTS "${_lib}/libtenure.so" "${_lib}/libtenure.a" "${_links}/${_soname}"
    COMMENT "Building libtenure (cargo, ${TENURE_PROFILE}, ${_triple})"
    VERBATIM)
endif()

add_custom_command(OUTPUT "${_links}/libtenure.a"
  COMMAND "${CMAKE_COMMAND}" -E env ${_archive_environment}
          "${CMAKE_CURRENT_SOURCE_DIR}/archive.sh" "${_lib}/libtenure.a" "${_links}/libtenure.a"
  DEPENDS tenure_cargo "${_lib}/libtenure.a"
  COMMENT "Hiding the private symbols of libtenure.a"
  VERBATIM)
add_custom_target(tenure_archive DEPENDS "${_links}/libtenure.a")

add_library(tenure::shared SHARED IMPORTED GLOBAL)
set_target_properties(tenure::shared PROPERTIES
  IMPORTED_LOCATION "${_links}/${_soname}"
  IMPORTED_SONAME "${_soname}"
  INTERFACE_INCLUDE_DIRECTORIES "${_root}/include")
add_library(tenure::static STATIC IMPORTED GLOBAL)
set_target_properties(tenure::static PROPERTIES
  IMPORTED_LOCATION "${_links}/libtenure.a"
  INTERFACE_LINK_LIBRARIES "util;rt;pthread;m;dl;c"
  INTERFACE_INCLUDE_DIRECTORIES "${_root}/include")
add_dependencies(tenure::shared tenure_cargo)
add_dependencies(tenure::static tenure_archive)
add_library(tenure::tenure INTERFACE IMPORTED GLOBAL)
if(TENURE_STATIC)
  set_target_properties(tenure::tenure PROPERTIES INTERFACE_LINK_LIBRARIES tenure::static)
else()
  set_target_properties(tenure::tenure PROPERTIES INTERFACE_LINK_LIBRARIES tenure::shared)
endif()
