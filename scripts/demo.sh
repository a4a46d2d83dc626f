#!/bin/bash
# Builds what a demo runs, and runs it. Usage: demo.sh DEMO
set -euo pipefail
cd "$(dirname "$0")/.."
venv=$PWD/.venv

setup() { scripts/setup.sh "$venv" "$@"; }
run() { PYTHONPATH=$PWD/tests/python/rigs "$venv/bin/python" "examples/demo/$1.py"; }

# Only the SQL demo builds no server from Debian's packages.
if [ "$(uname -s)" != Linux ] && [ "$1" != sql ]; then
  echo "cannot run the demo '$1': it needs Linux. For a failover that runs here," \
    "run \`make python\`, and then \`.venv/bin/python -m tenure.demo\`" >&2
  exit 1
fi

case $1 in
  failover)
    setup kvgate
    echo "demo: [1/3] building the C library and the tenure command"
    # These options give each crate the features that it has in build.sh, so that `make test` reuses
    # this build. `make lint` checks that.
    scripts/progress.sh cargo build -p tenure -p tenure-c -p tenure-cli --lib --bins --examples \
      --features tenure-c/inject
    scripts/dev-prefix.sh debug
    echo "demo: [2/3] building kvgate, a RocksDB server that links the library"
    scripts/server.sh debug
    echo "demo: [3/3] running"
    run demo
    ;;
  orchestrator | shards)
    make server
    run "$1"
    ;;
  postgres)
    setup native postgresql-dev
    if [ "${SERVICE:-}" = etcd ]; then setup etcd; fi
    make lib
    scripts/postgres-extension.sh debug
    PATH=$venv/bin:$PATH integrations/postgres/demo.sh "${SERVICE:-tenure}"
    ;;
  redis)
    make redis-module
    run redis_failover
    ;;
  sql)
    setup postgresql
    make python
    run operator_sql
    ;;
  *)
    echo "cannot run the demo '$1': it does not exist; \`make help\` lists the demos" >&2
    exit 64
    ;;
esac
