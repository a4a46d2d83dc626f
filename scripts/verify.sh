#!/bin/bash
# The read-only checks that compile nothing. Usage: verify.sh VENV PYTHON_SOURCE...
set -euo pipefail
cd "$(dirname "$0")/.."
bin=$1/bin
shift

echo "verify: format, lints and types"
cargo fmt --all --check
"$bin/ruff" check -q "$@"
"$bin/ruff" format -q --check "$@"
"$bin/python" -m mypy --no-error-summary

if ! command -v cargo-deny >/dev/null; then
  echo "SKIPPED license and advisory checks: cargo-deny is not installed"
  exit 0
fi
cargo deny --all-features --log-level error check licenses bans sources >/dev/null
if cargo deny --log-level off fetch db >/dev/null 2>&1; then
  cargo deny --all-features --log-level error check advisories
else
  echo "SKIPPED advisory check: cannot fetch the advisory database"
fi
