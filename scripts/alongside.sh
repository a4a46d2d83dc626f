#!/bin/bash
# Runs COMMAND while `make TARGETS` uses the idle CPU time, and fails if either fails. The output of
# make is printed after that of COMMAND.
# Usage: alongside.sh "TARGET ..." COMMAND [ARGUMENT ...]
set -euo pipefail
read -r -a targets <<<"$1"
shift
log=$(mktemp)

# Job control gives make its own process group, so that an interrupt can stop the compilers too.
set -m
nice -n 19 make "${targets[@]}" >"$log" 2>&1 </dev/null &
background=$!
set +m
trap 'kill -- -$background 2>/dev/null || true; rm -f "$log"' EXIT

status=0
"$@" || status=$?
tail -n +1 -f --pid=$background "$log"
wait $background || status=$?
exit $status
