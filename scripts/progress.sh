#!/bin/bash
# Runs a build command. A terminal gets its full output. A log gets warnings, errors and one
# progress line every 30 seconds.
# Usage: progress.sh COMMAND [ARGUMENT ...]
set -euo pipefail
[ ! -t 2 ] || exec "$@" >&2

every=${TENURE_PROGRESS_S:-30}
steps='^ *(Compiling|Checking|Building|Finished|Fresh|Dirty|Updating|Downloading|Downloaded|Locking|Adding|Blocking|Running|Generated) |^\[ *[0-9]+%\]|^-- '

follow() {
  local part='' line='' last='starting' count=0 told=0 status=0
  SECONDS=0
  while [ "$status" = 0 ] || [ "$status" -gt 128 ]; do  # Above 128 a second has passed in which no line was ended.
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
    if [ $((SECONDS - told)) -ge "$every" ]; then
      told=$SECONDS
      echo "  $SECONDS s, step $count, begun last: $last"
    fi
  done
}

"$@" 2>&1 | follow >&2
