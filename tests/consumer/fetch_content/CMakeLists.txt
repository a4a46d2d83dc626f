# ORIGIN is a list of options for FetchContent_Declare.
cmake_minimum_required(VERSION 3.18)
project(consumer CXX)
set(CMAKE_CXX_STANDARD 17)
include(FetchContent)
FetchContent_Declare(tenure ${ORIGIN})
FetchContent_MakeAvailable(tenure)
add_executable(consumer ../main.cpp)
target_link_libraries(consumer PRIVATE tenure::tenure)
