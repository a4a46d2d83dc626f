#!/bin/bash
# Builds the Python package of an older revision for the upgrade test, unless it is cached, and
# prints its directory for PYTHONPATH. Usage: keep-release.sh REVISION
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
commit=$(git rev-parse --verify --short=12 "$1^{commit}")
package=$target/old-releases/$commit
if [ ! -e "$package/tenure/_core.abi3.so" ]; then
  source=$target/old-releases/source-$commit
  mkdir -p "$source"
  git archive "$commit" | tar -x --touch -C "$source"
  # A separate target directory keeps the old revision from overwriting the development build.
  scripts/progress.sh cargo build -p tenure-python --manifest-path "$source/Cargo.toml" \
    --target-dir "$target/old-releases/build"
  mkdir -p "$package"
  cp -R "$source/python/tenure" "$package/"
  install -m 755 "$target/old-releases/build/debug/lib_core.so" "$package/tenure/_core.abi3.so"
  rm -rf "$source"
fi
echo "$package"
