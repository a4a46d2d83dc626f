#!/bin/bash
# Checks that everything compiles for macOS, and tests the macOS fallback on Linux.
# Usage: portable.sh VENV
set -euo pipefail
cd "$(dirname "$0")/.."
venv=$(cd "${1:?usage: portable.sh VENV}" && pwd)
tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools")
triple=aarch64-apple-darwin

# The tests of the code that calls src/base/platform, and of clusters on real sockets and disks.
# Each entry is a substring of test names.
tests=(
  base:: crash_recovery:: engine::tests::raft gate:: hazard:: job:: net::socket node::delivery
  store::dir store::disk table::
)

# Zig provides the macOS system headers, which ring's C code needs.
scripts/tools.sh zig
# Releases are built with the minimum supported Rust version, which no other part of test-all uses.
scripts/tools.sh compilers
cross_path=$tools/compilers/bin:$tools/zig/bin:$PATH

echo "portable: checking the Rust code, the headers and the Python package for macOS"
PATH=$cross_path scripts/progress.sh \
  cargo-zigbuild clippy --target $triple -- -D warnings
object=$(mktemp --suffix .o)
trap 'rm -f "$object"' EXIT
flags=(-target aarch64-macos -Wall -Wextra -Werror -I include -c -o "$object")
echo '#include <tenure.h>' | "$tools/zig/bin/python-zig" cc "${flags[@]}" -std=c99 -x c -
echo '#include <tenure.hpp>' | "$tools/zig/bin/python-zig" c++ "${flags[@]}" -std=c++17 -x c++ -
"$venv/bin/python" -m mypy --no-error-summary --platform darwin --cache-dir /dev/null

echo "portable: testing the fallback"
scripts/progress.sh cargo test --no-run --tests --features tenure-cli/portable
# The socket test needs descriptor 0, which a test on another thread could take.
cargo test -q --tests --features tenure-cli/portable -- --test-threads=1 "${tests[@]}"
