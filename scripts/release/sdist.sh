#!/bin/bash
# Builds the source distribution of the Python package into DIRECTORY.
# Usage: sdist.sh MATURIN DIRECTORY
#
# maturin omits the workspace's other crates but leaves them in Cargo.lock, which `cargo --locked`
# then rejects (https://github.com/PyO3/maturin/issues/2609). So the archive is packed again.
set -euo pipefail
maturin=$(realpath "${1:?usage: sdist.sh MATURIN DIRECTORY}")
directory=$(realpath "${2:?usage: sdist.sh MATURIN DIRECTORY}")
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

"$maturin" sdist -o "$work"
cd "$work"
name=$(basename ./*.tar.gz .tar.gz)
tar -xpzf "$name.tar.gz"
# With --workspace, cargo only drops the unused crates, and the others keep their versions.
cargo update --quiet --offline --workspace --manifest-path "$name/Cargo.toml"
tar -tzf "$name.tar.gz" | tar -czf "$directory/$name.tar.gz" --files-from=- \
  --owner=0 --group=0 --numeric-owner --mtime="./$name/PKG-INFO"
