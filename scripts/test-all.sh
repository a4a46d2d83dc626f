#!/bin/bash
# Runs make targets one after another, continuing after a failure. Then prints each target's result
# and duration, and everything that was skipped, with the reason.
# Usage: test-all.sh TARGET...
set -uo pipefail
cd "$(dirname "$0")/.."
logs=${CARGO_TARGET_DIR:-target}/test-all
rm -rf "$logs"
mkdir -p "$logs"

# Link-time optimization is slow and single-threaded, so run it in the CPU time that the other parts
# leave idle. test-dist runs the same commands: it waits for cargo's lock and reports any failure.
if [[ " $* " = *" test-dist "* ]]; then
  # Job control creates a process group, so that the trap stops the compilers too.
  set -m
  nice -n 19 sh -c 'scripts/dist-library.sh && scripts/dist-library.sh minimal' \
    >"$logs/dist-library.log" 2>&1 </dev/null &
  background=$!
  set +m
  trap 'kill -- -$background 2>/dev/null' EXIT
fi

summary=()
status=0
for part in "$@"; do
  echo "==== make $part"
  start=$SECONDS
  if make "$part" 2>&1 | tee "$logs/$part.log"; then
    result=passed
  else
    result=FAILED status=1
  fi
  summary+=("$(printf '%-14s %s  %4d s' "$part" $result $((SECONDS - start)))")
done

echo "==== make test-all: $((SECONDS / 60)) min; the logs are in $logs"
printf '%s\n' "${summary[@]}"
# pytest and the scripts start such lines with SKIPPED.
(cd "$logs" && grep -H '^SKIPPED' -- *.log | sed 's/\.log:/: /' | sort -u)
exit $status
