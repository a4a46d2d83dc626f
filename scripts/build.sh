#!/bin/bash
# Builds the C library, the Python extension and the programs in the development profile,
# and makes the package and the programs available in VENV.
# Usage: build.sh VENV
set -euo pipefail
cd "$(dirname "$0")/.."
venv=$(cd "$1" && pwd)
target=${CARGO_TARGET_DIR:-target}

# Cargo resolves the features of dev-dependencies only if it builds a test or an example. With
# --examples this build has the same features as `cargo test`, so neither invalidates the other.
scripts/progress.sh cargo build --lib --bins --examples --features tenure-c/inject

site=$("$venv/bin/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
echo "$PWD/python" >"$site/tenure-dev.pth"
ln -sfn "$(realpath "$target")/debug"/{tenure,tenure-sql} "$venv/bin"

extension=python/tenure/_core.abi3.so
if ! cmp -s "$target/debug/lib_core.so" "$extension"; then
  # Rename, so that a running process keeps the file that it has mapped.
  install -m 755 "$target/debug/lib_core.so" "$extension.$$"
  mv -f "$extension.$$" "$extension"
fi
# The tests compare this timestamp with the sources to detect a stale extension.
touch "$extension"
