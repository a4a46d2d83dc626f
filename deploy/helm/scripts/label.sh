# shellcheck shell=bash disable=SC2154 # See api.sh.
# Keeps the label by which the Services find the primary and the replicas. A stale label costs only
# time, because a former primary rejects writes.
set -u
trap exit TERM

# Seconds after which the labels are written again. A former primary's request may arrive late.
REFRESH_INTERVAL=10

is_primary() {
  local code=
  {
    printf 'GET /health/primary/%s HTTP/1.1\r\nHost: localhost\r\n\r\n' "$GROUP" >&3
    read -r -t 2 _ code _ <&3
  } 2>/dev/null 3<>/dev/tcp/127.0.0.1/7080
  [ "$code" = 200 ]
}

# Usage: label POD ROLE
label() { merge "pods/$1" <<<"{\"metadata\": {\"labels\": {\"tenure/role\": \"$2\"}}}"; }

# A former primary that is cut off cannot change its own label. The Role ends at the last pod.
label_others() {
  local ordinal
  for ((ordinal = 0; ; ordinal++)); do
    [ "${POD%-*}-$ordinal" != "$POD" ] || continue
    label "${POD%-*}-$ordinal" replica
    [[ $status =~ 200|404 ]] || return
  done
}

labelled='' refresh_at=0
while sleep 0.2; do
  if is_primary; then role=primary; else role=replica; fi
  if [ $role = "$labelled" ] && [ $SECONDS -lt $refresh_at ]; then continue; fi
  label "$POD" $role
  if [ "$status" != 200 ]; then
    echo "cannot label the pod: $body" >&2
    sleep 1
    continue
  fi
  if [ $role = primary ]; then label_others; fi
  labelled=$role refresh_at=$((SECONDS + REFRESH_INTERVAL))
done
