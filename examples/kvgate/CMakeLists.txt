cmake_minimum_required(VERSION 3.16)
project(kvgate CXX)

set(CMAKE_CXX_STANDARD 17)
set(CMAKE_CXX_STANDARD_REQUIRED ON)
set(CMAKE_CXX_EXTENSIONS OFF)
if(NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE RelWithDebInfo)
endif()

find_package(Threads REQUIRED)
find_package(RocksDB CONFIG REQUIRED)
# Inside the library's own CMake project the target exists already.
if(NOT TARGET tenure::tenure)
  find_package(tenure CONFIG REQUIRED)
endif()

add_executable(kvgate
  src/batch.cpp
  src/cluster.cpp
  src/commands.cpp
  src/commands_cluster.cpp
  src/commands_collection.cpp
  src/commands_index.cpp
  src/commands_keyspace.cpp
  src/commands_server.cpp
  src/commands_string.cpp
  src/config.cpp
  src/data.cpp
  src/event_loop.cpp
  src/failover.cpp
  src/feeder.cpp
  src/gatekeeper.cpp
  src/group.cpp
  src/indexes.cpp
  src/info.cpp
  src/json.cpp
  src/link.cpp
  src/log.cpp
  src/main.cpp
  src/metrics.cpp
  src/parking.cpp
  src/replica.cpp
  src/replica_group.cpp
  src/resp.cpp
  src/server.cpp
  src/shard_host.cpp
  src/sharding.cpp
  src/slot_access.cpp
  src/slot_migrator.cpp
  src/slot_receiver.cpp
  src/slot_sender.cpp
  src/slot_store.cpp
  src/slots.cpp
  src/status_text.cpp
  src/storage.cpp)
# Tenure's C++ headers require neither exceptions nor RTTI. Those of RocksDB 10 have come to
# require exceptions and C++20.
target_compile_options(kvgate PRIVATE -Wall -Wextra -Wpedantic -fno-rtti)
if(RocksDB_VERSION VERSION_LESS 10)
  target_compile_options(kvgate PRIVATE -fno-exceptions)
else()
  target_compile_features(kvgate PRIVATE cxx_std_20)
endif()
# Headers and templates take most of the compile time, so compile the sources in two large batches.
set_target_properties(kvgate PROPERTIES UNITY_BUILD ON UNITY_BUILD_BATCH_SIZE 19)
target_link_libraries(kvgate PRIVATE tenure::tenure RocksDB::rocksdb-shared Threads::Threads)
