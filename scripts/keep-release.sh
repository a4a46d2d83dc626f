#!/bin/bash
# Builds the Python package of a revision, with its command, and keeps it for tests of upgrades (development profile). Prints the
# folder for PYTHONPATH. Does nothing if the package is there already. Usage: keep-release.sh REVISION
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
commit=$(git rev-parse --verify --short=12 "$1^{commit}")
package=$target/kept/$commit
if [ ! -e "$package/tenure/_core.abi3.so" ]; then
  source=$target/kept/source-$commit
  mkdir -p "$source"
  git archive "$commit" | tar -x -C "$source"
  # A separate target directory keeps the old revision from overwriting the development build.
  scripts/progress.sh cargo build -p tenure-python --manifest-path "$source/Cargo.toml" \
    --target-dir "$target/kept/build"
  mkdir -p "$package"
  cp -r "$source/python/tenure" "$package/"
  install -m 755 "$target/kept/build/debug/lib_core.so" "$package/tenure/_core.abi3.so"
  rm -rf "$source"
fi
echo "$package"
