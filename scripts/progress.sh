#!/bin/bash
# Runs a build command. A terminal gets its full output. A log gets warnings, errors and one
# progress line every 30 seconds, which says how many steps are done.
# Usage: progress.sh COMMAND [ARGUMENT ...]
set -euo pipefail
[ ! -t 2 ] || exec "$@" >&2

interval=${TENURE_PROGRESS_S:-30}
steps='^ *(Compiling|Checking|Building|Finished|Fresh|Dirty|Updating|Downloading|Downloaded'
steps+='|Locking|Adding|Blocking|Running|Generated|Executable|Fetch) |^ *$|^-- '
cargo_bar='^ *Building \[.*\] ([0-9]+)/([0-9]+):? ?(.*[^ ])?'
cmake_step='^\[ *[0-9]+%\]'

filter_output() {
  local part='' line='' last='starting' reported_at=0 status=0
  SECONDS=0
  # A status above 128 means that `read` timed out, possibly in the middle of a line.
  while [ "$status" = 0 ] || [ "$status" -gt 128 ]; do
    status=0
    IFS= read -r -t 1 part || status=$?
    line+=$part
    if [ "$status" -le 128 ] && [ -n "$line" ]; then
      if [[ $line =~ $cargo_bar ]]; then
        last="${BASH_REMATCH[1]} of ${BASH_REMATCH[2]} steps done; compiling ${BASH_REMATCH[3]}"
      elif [[ $line =~ $cmake_step ]]; then
        last=$line
      elif ! [[ $line =~ $steps ]]; then
        printf '%s\n' "$line"
      fi
      line=''
    fi
    if [ $((SECONDS - reported_at)) -ge "$interval" ]; then
      reported_at=$SECONDS
      echo "  $SECONDS s: $last"
    fi
  done
}

# Cargo ends each update of its progress bar with a carriage return.
CARGO_TERM_PROGRESS_WHEN=always CARGO_TERM_PROGRESS_WIDTH=120 "$@" 2>&1 |
  stdbuf -oL tr '\r' '\n' | filter_output >&2
