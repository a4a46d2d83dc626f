#!/bin/bash
# Checks format, lints, types and licenses. Usage: lint.sh VENV PYTHON_SOURCE...
set -euo pipefail
cd "$(dirname "$0")/.."
bin=$1/bin
shift

echo "lint: format and types"
cargo fmt --all --check
"$bin/ruff" check -q "$@"
"$bin/ruff" format -q --check "$@"
git ls-files -z '*.[ch]' '*.[ch]pp' | xargs -0 "$bin/clang-format" --dry-run --Werror
git grep -lzE '^(#!/bin/(ba)?sh|# shellcheck shell=bash)$' -- ':!*.md' ':!*.py' |
  xargs -0 "$bin/shellcheck" --external-sources
"$bin/python" -m mypy --no-error-summary

echo "lint: mutants and the evidence page"
"$bin/python" scripts/mutants.py --check
"$bin/python" scripts/evidence.py --check

echo "lint: one build of the core"
# Prints the core and its dependencies, with the features that they have in a build of the packages.
core_features() {
  cargo tree --locked --edges normal,build --no-dedupe --prefix depth --format ' {p} {f}' "$@" |
    awk '$1 <= depth { depth = 0 } $2 == "tenure" { depth = $1 } depth { $1 = ""; print }' | sort -u
}
everything=$(core_features -p tenure-c -p tenure-python -p tenure-sql)
if ! diff <(core_features -p tenure-cli) <(echo "$everything"); then
  echo "lint: the core would be compiled twice; add these features to programs/common" >&2
  exit 1
fi

dev_features() {
  cargo tree --locked --features tenure-c/inject --prefix none --format '{p} {f}' "$@" |
    sed 's/ (\*)$//' | sort -u
}
if comm -23 <(dev_features -p tenure -p tenure-c -p tenure-cli) <(dev_features) | grep .; then
  echo "lint: the tests would compile these crates again after the demo; see programs/common" >&2
  exit 1
fi

echo "lint: clippy"
# --workspace adds the benchmark crate, so that an API change cannot break it unnoticed.
scripts/progress.sh cargo clippy --workspace --all-targets --features tenure-c/inject -- -D warnings
# Otherwise, a release would be the first to compile the minimal build.
scripts/progress.sh cargo clippy -p tenure-c --no-default-features -- -D warnings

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
