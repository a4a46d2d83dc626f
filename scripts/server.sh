#!/bin/bash
# Builds the example server against the library that dev-prefix.sh has installed.
# Usage: server.sh BUILD. The program is target/kvgate/kvgate for the debug build, and
# target/kvgate-BUILD/kvgate for an optimized one.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
if [ "$1" = debug ]; then
  build=$target/kvgate type=Debug
else
  build=$target/kvgate-$1 type=RelWithDebInfo
fi

# CMake rejects a cache that was created for another source directory, as after moving the clone.
source=$(sed -n 's/^CMAKE_HOME_DIRECTORY:INTERNAL=//p' "$build/CMakeCache.txt" 2>/dev/null || true)
[ -z "$source" ] || [ "$source" -ef examples/kvgate ] || rm -rf "$build"

# Line tables are enough for a backtrace, and quicker to compile than full debug information.
cmake -S examples/kvgate -B "$build" -DCMAKE_PREFIX_PATH="$target/prefix/$1" \
  -DCMAKE_CXX_FLAGS_DEBUG=-g1 \
  -DCMAKE_BUILD_TYPE=$type -DCMAKE_COMPILE_WARNING_AS_ERROR=ON >"$build.log" 2>&1 ||
  { cat "$build.log" >&2; exit 1; }
MAKEFLAGS=--no-print-directory scripts/progress.sh cmake --build "$build" -j "$(nproc)"
