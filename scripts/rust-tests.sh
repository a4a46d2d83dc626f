#!/bin/bash
# Runs the Rust tests of a profile in .config/nextest.toml, or those of the part `variants`.
# Usage: rust-tests.sh PROFILE [CARGO-OPTION ...] [-- TEST-OPTION ...]
set -euo pipefail
cd "$(dirname "$0")/.."
profile=$1
shift
build=(--tests)
while [ $# -gt 0 ] && [ "$1" != -- ]; do
  build+=("$1")
  shift
done

scripts/progress.sh cargo test --no-run "${build[@]}"
if ! command -v cargo-nextest >/dev/null; then
  echo "SKIPPED the timeouts and the filter of the profile $profile: cargo-nextest is not installed"
  exec cargo test -q "${build[@]}" "$@"
fi
# The part `variants` has the tests that the profile `test` leaves out.
selection=()
if [ "$profile" = variants ]; then
  profile=test selection=(--ignore-default-filter --filterset 'not default()')
fi
# Many tests wait more than they compute, so two of them share each core.
cargo nextest run --cargo-quiet --profile "$profile" "${build[@]/#--profile/--cargo-profile}" \
  -j "$((2 * $(nproc)))" "${selection[@]}" "$@"
