#!/bin/bash
# Runs a build command. A terminal gets its full output. A log gets warnings, errors and one
# progress line every 30 seconds.
# Usage: progress.sh COMMAND [ARGUMENT ...]
set -euo pipefail
[ ! -t 2 ] || exec "$@" >&2

interval=${TENURE_PROGRESS_S:-30}
steps='^ *(Compiling|Checking|Building|Finished|Fresh|Dirty|Updating|Downloading|Downloaded'
steps+='|Locking|Adding|Blocking|Running|Generated) |^\[ *[0-9]+%\]|^-- '

filter_output() {
  local part='' line='' last='starting' count=0 reported_at=0 status=0
  SECONDS=0
  # A status above 128 means that `read` timed out, possibly in the middle of a line.
  while [ "$status" = 0 ] || [ "$status" -gt 128 ]; do
    status=0
    IFS= read -r -t 1 part || status=$?
    line+=$part
    if [ "$status" -le 128 ] && [ -n "$line" ]; then
      if [[ $line =~ $steps ]]; then
        last=${line#"${line%%[! ]*}"}
        count=$((count + 1))
      else
        printf '%s\n' "$line"
      fi
      line=''
    fi
    if [ $((SECONDS - reported_at)) -ge "$interval" ]; then
      reported_at=$SECONDS
      echo "  $SECONDS s, step $count, latest: $last"
    fi
  done
}

"$@" 2>&1 | filter_output >&2
