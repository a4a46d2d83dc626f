#!/bin/bash
# Builds libtenure as it is published, and records the system libraries that a static link needs.
# The results are libtenure.so, libtenure.a and system-libraries in target/dist or, for the minimal
# build, in target/dist-minimal.
# Usage: dist-library.sh [minimal]
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# Cargo skips link-time optimization of a library that is also built as an rlib, and gives both
# variants the same file name. A separate target directory keeps them from overwriting each other.
build=$target/libtenure${1:+-$1}
out=$target/dist${1:+-$1}

scripts/progress.sh cargo rustc -p tenure --profile dist --target-dir "$build" --features capi \
  ${1:+--no-default-features} --lib --crate-type cdylib,staticlib \
  -- --print "native-static-libs=$build/dist/system-libraries"
mkdir -p "$out"
ln -f "$build"/dist/{libtenure.so,libtenure.a,system-libraries} "$out"
