# shellcheck shell=bash
# Starts the server, and keeps its passwords equal to those of the Secret. Its configuration comes
# from standard input, so that no password is on a disk or a command line.
set -euo pipefail
cd /etc/tenure

quote() { printf '"%s"' "$(printf %s "$1" | sed 's/["\\]/\\&/g')"; }

# Prints the ACL rule that accepts a password.
accept() { printf '#%s ' "$(printf %s "$1" | sha256sum | cut -c-64)"; }

# Prints the rules for a key of the Secret, and for its alternate.
accept_key() {
  accept "$(<"$1")"
  if [ -s "$1-alternate" ]; then accept "$(<"$1-alternate")"; fi
}

has_passwords() { [ -s redis-password ] && [ -s replication-password ]; }

read_passwords() { tail ./*-password*; }

# Connections that have authenticated stay open. Usage: follow_passwords INITIAL_PASSWORDS
follow_passwords() {
  local applied=$1 current replies
  set +e
  while sleep 1; do
    current=$(read_passwords)
    if [ "$current" = "$applied" ] || ! has_passwords; then continue; fi
    replies=$(REDISCLI_AUTH=$own_password redis-cli --user passwords 2>&1 <<END
ACL SETUSER default resetpass $(accept_key redis-password)
ACL SETUSER replica resetpass $(accept_key replication-password)
CONFIG SET masterauth $(quote "$(<replication-password)")
END
    )
    if [ "$replies" = $'OK\nOK\nOK' ]; then
      applied=$current
    else
      echo "cannot apply the passwords; retrying: ${replies%%$'\n'*}" >&2
    fi
  done
}

if ! has_passwords; then
  echo "cannot start: the Secret lacks redis-password or replication-password" >&2
  exit 1
fi
own_password=$(head -c 20 /dev/urandom | base32 -w0)
initial_passwords=$(read_passwords)
follow_passwords "$initial_passwords" &

exec "$(command -v valkey-server || echo redis-server)" - <<END
dir /data
appendonly yes
save ""
user default on $(accept_key redis-password) ~* &* +@all
user replica on $(accept_key replication-password) +psync +replconf +ping
user passwords on $(accept "$own_password") +acl|setuser +config|set
masteruser replica
masterauth $(quote "$(<replication-password)")
loadmodule /usr/local/lib/tenure/tenure_redis.so group $GROUP node_id $POD address $POD_IP:6379 \
  connect $RELEASE-cluster:7001 failsafe_listen 0.0.0.0:7379 \
  ops_listen 0.0.0.0:7080 ops_read_token_file /etc/tenure/metrics-token \
  tls_ca /etc/tenure/ca.pem tls_cert /etc/tenure/$POD.pem tls_key /etc/tenure/$POD.key
$CONFIG
END
