#!/bin/bash
# Builds libtenure as it is published, and records the system libraries that a static link needs.
# The results are libtenure.so, libtenure.a and system-libraries in target/dist or, for the minimal
# build, in target/dist-minimal.
# Usage: dist-library.sh [minimal]
set -euo pipefail
cd "$(dirname "$0")/.."
profile=dist${1:+-$1}
out=$(realpath -m "${CARGO_TARGET_DIR:-target}")/$profile

scripts/progress.sh cargo rustc -p tenure-c --profile "$profile" ${1:+--no-default-features} \
  -- --print "native-static-libs=$out/system-libraries"
