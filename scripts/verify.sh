#!/bin/bash
# Read-only checks. Usage: verify.sh VENV
set -euo pipefail
cd "$(dirname "$0")/.."
bin=$1/bin
cargo fmt --all --check
scripts/progress.sh cargo clippy --all-targets --features capi -- -D warnings
# Checks the library too, which the extension uses without its C interface.
PYO3_BUILD_EXTENSION_MODULE=1 PYO3_PYTHON=$bin/python scripts/progress.sh cargo clippy -p tenure-python -p tenure-sql --all-targets -- -D warnings
"$bin/ruff" check -q python tests/python examples bench
"$bin/ruff" format -q --check python tests/python examples bench
"$bin/python" -m mypy
# Licences and sources need nothing but the registry's index, advisories a database.
if ! command -v cargo-deny >/dev/null; then
  echo "verify: licences and advisories skipped: cargo-deny is not installed"
else
  cargo deny --all-features --log-level error check licenses bans sources >/dev/null
  if cargo deny --log-level off fetch db >/dev/null 2>&1; then
    cargo deny --all-features --log-level error check advisories
  else
    echo "verify: advisories skipped: their database cannot be fetched"
  fi
fi
