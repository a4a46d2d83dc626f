#!/bin/bash
# Promotes a standby while its primary is healthy, and shows that only one of them commits.
# Usage: demo.sh [tenure|etcd]. `make demo DEMO=postgres` builds what it needs and runs it.
set -euo pipefail
target=$(realpath "${CARGO_TARGET_DIR:-$(dirname "$0")/../../target}")
host=${HOST:-127.0.0.1}
PATH=$(pg_config --bindir):$PATH
export PGHOST=$host PGUSER=postgres PGDATABASE=postgres

# PostgreSQL does not run as root, and its user may be unable to read the checkout.
owner=()
[ "$(id -u)" != 0 ] || owner=(setpriv --reuid postgres --regid postgres --clear-groups)
umask 022
directory=$(mktemp -d)
cd "$directory"
[ "$(id -u)" != 0 ] || chown postgres .
cp -P "$target"/postgres/debug/pg_tenure.so "$target"/prefix/debug/lib/libtenure.so.* .
chmod a+rx pg_tenure.so libtenure.so.*
pg() { LD_LIBRARY_PATH=$directory "${owner[@]}" "$@"; }

cleanup() {
  for server in a b; do pg pg_ctl -s -D $server -m immediate stop 2>/dev/null || true; done
  jobs -p | xargs -r kill
  wait
  rm -rf "$directory"
}
trap cleanup EXIT

retry() {
  local deadline=$((SECONDS + 60))
  until "$@" >output 2>&1; do
    [ $SECONDS -lt $deadline ] || { tail -n 20 output ./*.log && exit 1; }
    sleep 0.2
  done
  cat output
}

# The script plays a failover manager that has lost track, and calls each server the primary.
start_server() {
  printf 'node_id = %s\n%s\n' "$1" "$service" >"$1.conf"
  cat >>"$1/postgresql.conf" <<END
listen_addresses = '$host'
port = $2
unix_socket_directories = ''
dynamic_library_path = '$directory:\$libdir'
shared_preload_libraries = 'pg_tenure'
tenure.config_file = '$directory/$1.conf'
tenure.manager_command = 'psql -XAt -p $2 -c "SELECT pg_postmaster_start_time()"'
END
  pg pg_ctl -s -D "$1" -l "$1.log" start
}

echo "1. Start the lease service, the primary a (port 5441) and the standby b (port 5442)."
if [ "${1:-tenure}" = etcd ]; then
  etcd --data-dir leases --listen-peer-urls "http://$host:5439" \
    --listen-client-urls "http://$host:5440" --advertise-client-urls "http://$host:5440" \
    >leases.log 2>&1 &
  service="etcd = http://$host:5440"
else
  tenure node --node-id n1 --data-dir leases --listen "$host:5440" --peers "n1=$host:5440" \
    --set ops_listen=off >leases.log 2>&1 &
  service="connect = $host:5440"
fi
pg initdb --no-sync --no-locale -A trust -U postgres a >/dev/null
echo "host all,replication all 127.0.0.0/8 trust" >>a/pg_hba.conf
start_server a 5441
retry psql -X -p 5441 -c "CREATE TABLE IF NOT EXISTS t (note text)"
pg pg_basebackup --no-sync -p 5441 -c fast -R -D b
start_server b 5442

echo "2. Promote b without stopping a, like a failover manager that cannot reach a."
pg pg_ctl -s -D b promote
retry psql -X -p 5442 -c "INSERT INTO t VALUES ('on b')"

echo "3. Try to write on a, which still runs as a primary."
if psql -X -p 5441 -c "INSERT INTO t VALUES ('on a')" 2>&1; then exit 1; fi
retry grep -m 1 -A 2 "cannot accept the lease.*timeline" a.log

echo "4. Connect to both with target_session_attrs=read-write, and show the port."
retry psql -XAt "host=$host,$host port=5441,5442 target_session_attrs=read-write" -c "SHOW port"
