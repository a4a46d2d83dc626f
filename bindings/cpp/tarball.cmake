# The CMakeLists.txt of a release tarball, for FetchContent and add_subdirectory. Defines
# tenure::shared, tenure::static and tenure::tenure from the prebuilt libraries.
cmake_minimum_required(VERSION 3.16)
project(tenure LANGUAGES NONE)

include("${CMAKE_CURRENT_LIST_DIR}/lib/cmake/tenure/tenureConfig.cmake")
# Otherwise the enclosing project could not see the targets.
set_target_properties(tenure::shared tenure::static tenure::tenure PROPERTIES IMPORTED_GLOBAL TRUE)
