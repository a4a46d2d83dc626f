#!/bin/bash
# Installs the C library of a build under target/prefix/BUILD, for tests, examples and benchmarks.
# Usage: dev-prefix.sh BUILD, where BUILD is a subdirectory of the target directory, such as debug.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
prefix=$target/prefix/$1
stamp=$prefix/.installed

inputs=(include bindings/cpp/*.* "$target/$1/libtenure.so")
# Cargo may link an older build into place, which changes only the status time of the file.
if [ ! -e "$stamp" ] || [ -n "$(find "${inputs[@]}" -cnewer "$stamp" -print -quit)" ]; then
  STRIP='' STATIC=0 PROGRAMS='' bindings/cpp/install.sh "$prefix" "$target/$1" >/dev/null
  touch "$stamp"
fi
