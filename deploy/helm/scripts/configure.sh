# shellcheck shell=bash disable=SC2154 # See group.sh.
# Creates the replica group, or gives it the servers and the settings of the current values.
set -euo pipefail

servers=$(seq -f "$RELEASE-redis-%g" 0 $((SERVERS - 1)))
retry read_replicas
if [ -z "$replicas" ]; then
  retry tenure group create "$GROUP" --replicas "${servers//$'\n'/,}" \
    --lease-ttl "$LEASE_TTL" --failure-timeout "$FAILURE_TIMEOUT" --wait
else
  shrink_group
  retry tenure group alter "$GROUP" --lease-ttl "$LEASE_TTL" --failure-timeout "$FAILURE_TIMEOUT"
  for server in $servers; do retry tenure group add "$GROUP" "$server" --wait; done
fi
