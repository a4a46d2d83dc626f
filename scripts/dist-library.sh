#!/bin/bash
# Builds libtenure as it is published, and records the system libraries that a static link needs.
# The results are libtenure.so, libtenure.a and system-libraries in target/dist.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# Cargo skips link-time optimization of a library that is also built as an rlib, and gives both
# variants the same file name. A separate target directory keeps them from overwriting each other.
build=$target/libtenure

scripts/progress.sh cargo rustc -p tenure --profile dist --target-dir "$build" --features capi \
  --lib --crate-type cdylib,staticlib -- --print "native-static-libs=$build/dist/system-libraries"
mkdir -p "$target/dist"
ln -f "$build"/dist/{libtenure.so,libtenure.a,system-libraries} "$target/dist"
