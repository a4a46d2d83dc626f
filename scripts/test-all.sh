#!/bin/bash
# Runs parts one after another, continuing after a failure. Then prints each part's result
# and duration, everything that was skipped, with the reason, and how to replay each failure.
# Usage: test-all.sh PART...
set -uo pipefail
cd "$(dirname "$0")/.." || exit
logs=$(realpath -m "${CARGO_TARGET_DIR:-target}/test-all")
mkdir -p "$logs"

export SEED=${SEED:-$((RANDOM << 15 | RANDOM))}
summary=()
status=0
for part in "$@"; do
  echo "==== $part, SEED=$SEED"
  start=$SECONDS
  if scripts/part.sh "$part" 2>&1 | tee "$logs/$part.log"; then
    result=passed
  else
    result=FAILED status=1
    grep -q '^REPLAY' "$logs/$part.log" ||
      echo "REPLAY make test-all PARTS=$part SEED=$SEED" >>"$logs/$part.log"
  fi
  summary+=("$(printf '%-14s %s  %4d s' "$part" $result $((SECONDS - start)))")
done

echo "==== make test-all: $((SECONDS / 60)) min; the logs are in $logs"
printf '%s\n' "${summary[@]}"
# pytest and the scripts start such lines with these words.
(cd "$logs" && grep -HE '^(SKIPPED|REPLAY)' -- "${@/%/.log}" | sed 's/\.log:/: /' | sort -u)
exit $status
