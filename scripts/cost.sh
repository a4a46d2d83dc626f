#!/bin/bash
# Runs the cost test of the ledger (tests/cost). Usage: cost.sh [PART OF A CASE'S NAME]
set -euo pipefail
cd "$(dirname "$0")/.."
# With an explicit target, the flags do not apply to build scripts and macros.
host=$(rustc -vV | sed -n 's/^host: //p')
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}/cost"
export RUSTFLAGS="--cfg tenure_cost -Cpasses=sancov-module \
-Cllvm-args=-sanitizer-coverage-level=3 -Cllvm-args=-sanitizer-coverage-trace-pc"
scripts/progress.sh cargo build --locked --release --manifest-path tests/cost/Cargo.toml \
  --target "$host"
exec "$CARGO_TARGET_DIR/$host/release/tenure-cost" "$@"
