# shellcheck shell=bash
# Changes of the replica group. The chart puts this file in front of the scripts that need it.

# The deadline of the Job ends the retries.
retry() { until "$@"; do sleep 2; done; }

# Sets $replicas to the servers of the group, which has none if it does not exist.
read_replicas() {
  local groups
  groups=$(tenure group list --json) || return
  replicas=$(jq -r 'select(.name == env.GROUP) | .replicas[].node' <<<"$groups")
}

# Removes the servers beyond $SERVERS. A primary among them switches over first.
shrink_group() {
  local server
  retry read_replicas
  [ -n "$replicas" ] || return 0
  # Otherwise Tenure would replace them.
  retry tenure group alter "$GROUP" --size "$SERVERS"
  for server in $replicas; do
    if [ "${server##*-}" -ge "$SERVERS" ]; then
      retry tenure group remove "$GROUP" "$server" --wait
    fi
  done
}
