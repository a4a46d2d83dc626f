#!/bin/bash
# Builds and checks a release of the current revision. Each step is a part of `make test-all` on
# fixed seeds. The run stops at a step that fails, and the next run of that revision resumes there.
set -euo pipefail
cd "$(dirname "$0")/../.."
# The first three are those of .ci/run.
steps=(lint test variants sim cost upgrade faults redis release-check)

fail() {
  echo "release: $1" >&2
  exit 1
}

# The caller's variables would select other tests or seeds. Make also passes them in MAKEFLAGS.
unset MAKEFLAGS MFLAGS MINUTES PROFILE SIMULATORS TESTS PYTEST_ADDOPTS TENURE_SEEDS TENURE_SECONDS
export SEED=1 CARGO_INCREMENTAL=0

[ -z "$(git status --porcelain)" ] ||
  fail "cannot release a tree with uncommitted changes; commit or stash them"
[ "$(id -u)" = 0 ] || fail "cannot run the fault tests or install the packages; run as root"
command -v micromamba >/dev/null || fail "cannot install the compilers; install micromamba"
if grep '^[^#]' tests/evidence/open-failures.txt >&2; then
  fail "cannot release with these open failures of tests/evidence/open-failures.txt; fix them"
fi
revision=$(git rev-parse HEAD)

# Holds the revision, and a file with the duration in seconds of each step that has passed on it.
finished=${CARGO_TARGET_DIR:-target}/release-steps
if [ "$(cat "$finished/revision" 2>/dev/null)" != "$revision" ]; then
  rm -rf "$finished"
  mkdir -p "$finished"
  echo "$revision" >"$finished/revision"
fi
# A later `make dist`, such as one with PROFILE=dev, replaces the artifacts that were tested.
if ! cmp -s dist/SHA256SUMS "$finished/SHA256SUMS"; then rm -f "$finished/release-check"; fi

# Usage: report STEP RESULT SECONDS
report() { printf 'release: %-14s %s  %3d min %02d s\n' "$1" "$2" $(($3 / 60)) $(($3 % 60)); }

for step in "${steps[@]}"; do
  if [ ! -e "$finished/$step" ]; then
    start=$SECONDS
    if ! scripts/test-all.sh "$step"; then
      report "$step" FAILED $((SECONDS - start))
      fail "stopped; run \`make release\` again to resume at $step"
    fi
    if [ -n "$(git status --porcelain)" ] || [ "$(git rev-parse HEAD)" != "$revision" ]; then
      fail "cannot continue: the source has changed during the step $step"
    fi
    echo $((SECONDS - start)) >"$finished/$step"
  fi
  report "$step" passed "$(cat "$finished/$step")"
done
cp dist/SHA256SUMS "$finished"

echo "==== make release: ${revision:0:8} has passed; its artifacts are in dist/"
total=0
for step in "${steps[@]}"; do
  seconds=$(cat "$finished/$step")
  report "$step" passed "$seconds"
  total=$((total + seconds))
done
report "all steps" passed "$total"
