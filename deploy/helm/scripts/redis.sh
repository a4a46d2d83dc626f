# shellcheck shell=bash
# Starts the server. Its configuration comes from standard input, so that no password is on a disk
# or a command line.
set -euo pipefail

quote() { printf '"%s"' "$(printf %s "$1" | sed 's/["\\]/\\&/g')"; }

exec "$(command -v valkey-server || echo redis-server)" - <<END
dir /data
appendonly yes
save ""
requirepass $(quote "$REDISCLI_AUTH")
user replica on $(quote ">$REPLICATION_PASSWORD") +psync +replconf +ping
masteruser replica
masterauth $(quote "$REPLICATION_PASSWORD")
loadmodule /usr/local/lib/tenure/tenure_redis.so group $GROUP node_id $POD address $POD_IP:6379 \
  connect $RELEASE-cluster:7001 failsafe_listen 0.0.0.0:7379 \
  ops_listen 0.0.0.0:7080 ops_read_token_file /etc/tenure/metrics-token \
  tls_ca /etc/tenure/ca.pem tls_cert /etc/tenure/$POD.pem tls_key /etc/tenure/$POD.key
$CONFIG
END
