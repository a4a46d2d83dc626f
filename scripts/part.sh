#!/bin/bash
# Runs one part of `make test-all`. docs/internals/testing.md describes the parts and the variables.
# Usage: part.sh PART
set -euo pipefail
cd "$(dirname "$0")/.."
venv=$PWD/.venv
python=$venv/bin/python

setup() { scripts/setup.sh "$venv" tools "$@"; }
read -r -a tests <<<"${TESTS:-}"
pytest=("$python" -m pytest)
suite() { "${pytest[@]}" -n "$JOBS" --dist worksteal --suite "$@" "${tests[@]}"; }

# Random tests use a fixed seed without these variables.
export TENURE_SEED=$SEED PROPTEST_RNG_SEED=$SEED

# Usage: sweep DEFAULT_MINUTES PROGRAM [ARGUMENT ...]
sweep() { "$python" "${@:2}" --seed "$SEED" --minutes "${MINUTES:-$1}"; }

case $1 in
  lint | test | release-check) make "$1" ;;
  variants)
    setup native etcd
    make server redis-module
    # Without nextest, `make test` has run all Rust tests.
    if command -v cargo-nextest >/dev/null; then scripts/rust-tests.sh variants; fi
    suite variants
    ;;
  slow)
    setup native clang celery ninja promtool systemd web
    make server
    # `make test` runs these too, but does not install promtool.
    scripts/rust-tests.sh default -- observability::
    suite slow
    ;;
  slow-rust)
    setup
    scripts/rust-tests.sh default --profile sim -- --ignored --skip etcd:: --skip ::benchmark::
    ;;
  faults)
    setup native faults
    make server
    status=0
    suite faults -n 2 || status=1
    sweep 0 tests/python/kvgate/faults.py || status=1
    exit $status
    ;;
  etcd)
    setup etcd
    make python
    if command -v etcd >/dev/null; then scripts/rust-tests.sh default -- --ignored etcd::; fi
    suite etcd
    ;;
  postgres)
    setup native postgresql-dev pgbouncer etcd curl
    scripts/tools.sh postgres patroni
    make lib
    scripts/postgres-extension.sh debug 16 17 18
    suite postgres
    ;;
  redis)
    setup native celery systemd curl
    scripts/tools.sh redis node
    make redis-module
    suite redis
    ;;
  rocksdb)
    setup native
    scripts/tools.sh rocksdb
    make lib
    suite rocksdb
    ;;
  kubernetes)
    if [ "$(id -u)" != 0 ]; then
      echo "SKIPPED the Helm chart: its cluster needs root"
      exit
    fi
    setup native kubernetes
    scripts/tools.sh redis kubernetes
    make redis-module
    tests/python/kubernetes/cluster.sh "${pytest[@]}" -sv --suite kubernetes tests/python/kubernetes
    ;;
  sql)
    setup postgresql drivers
    make python
    # Without a PostgreSQL server, as in `make test`, this test uses recorded results.
    scripts/rust-tests.sh default -- engine::tests::postgresql
    suite sql
    ;;
  browser)
    setup browser
    make python
    suite browser -n 2
    ;;
  docs)
    setup browser
    make docs
    suite docs -n 0
    ;;
  pythons)
    scripts/tools.sh pythons
    make python
    status=0
    for version in 3.10 3.15; do
      environment=$CARGO_TARGET_DIR/pythons/$version
      "$CARGO_TARGET_DIR/tools/python-$version-x86_64/bin/python" -m venv "$environment"
      "$environment/bin/pip" install -q --disable-pip-version-check -c requirements-dev.txt \
        eventlet gevent gunicorn mypy pytest{,-asyncio,-timeout,-xdist}
      echo "$PWD/python" >"$environment/lib/python$version/site-packages/tenure-dev.pth"
      "$environment/bin/python" -m pytest \
        -n "$JOBS" --dist worksteal "${tests[@]:-tests/python/runtime}" || status=1
    done
    exit $status
    ;;
  valgrind)
    setup native valgrind
    make lib
    suite valgrind
    ;;
  asan)
    setup native
    make python
    scripts/asan.sh "$CARGO_TARGET_DIR/asan" "$venv"
    ;;
  tsan)
    setup native
    tests/c/tsan.sh "$CARGO_TARGET_DIR/tsan"
    ;;
  dist)
    setup native etcd valgrind
    make python
    scripts/dist-library.sh
    scripts/dist-library.sh minimal
    suite dist
    ;;
  upgrade)
    make python
    package=$(scripts/keep-release.sh "${OLD:-7ef0bf53}")
    TENURE_OLD_PACKAGE=$package suite upgrade -n 0
    ;;
  sim)
    setup
    read -r -a names <<<"${SIMULATORS:-}"
    "$python" scripts/simulate.py "${names[@]}" --seed "$SEED" ${MINUTES:+--minutes "$MINUTES"}
    ;;
  mutants)
    make python
    read -r -a names <<<"${MUTANTS:---sample}"
    if [ "${names[*]}" = all ]; then names=(); fi
    "$python" scripts/mutants.py "${names[@]}"
    ;;
  cost) scripts/cost.sh ;;
  models)
    setup
    for model in failsafe failover; do
      "$python" "tests/models/$model.py"
    done
    ;;
  fuzz)
    setup native
    read -r -a names <<<"${TARGETS:-}"
    # A short run does not repay an optimized build.
    if [ -z "${FUZZ_SECONDS:-}" ]; then export FUZZ_OPT_LEVEL=0; fi
    scripts/fuzz.sh "${FUZZ_SECONDS:-5}" "${names[@]}"
    ;;
  bench)
    make server
    "$python" bench/run.py --build-only --profile dev --suite all
    ;;
  portable)
    setup native portable
    scripts/portable.sh "$venv"
    scripts/tools.sh musl
    make python
    suite portable -n 0
    ;;
  soak)
    make python
    "$python" tests/python/support/soak.py --minutes "${MINUTES:-10}" \
      --sessions "${SESSIONS:-10000}"
    ;;
  elections)
    setup faults
    make python
    sweep 20 tests/python/elections/nemesis.py
    ;;
  engines)
    setup native etcd
    make lib
    status=0
    for engine in ${ENGINES:-memory durable cluster etcd}; do
      sweep 1 tests/python/locks/engines.py "$engine" || status=1
    done
    exit $status
    ;;
  maintenance)
    make python
    sweep 10 tests/python/maintenance/operations.py
    ;;
  hostile)
    make python
    "$python" tests/python/security/hostile.py --seconds "$((60 * ${MINUTES:-1}))" \
      --connections "${CONNECTIONS:-1000}"
    ;;
  orchestrator)
    make python
    TENURE_KILLS=${KILLS:-50} TENURE_SECONDS=$((60 * ${MINUTES:-5})) "${pytest[@]}" -q -s \
      --timeout 0 tests/python/orchestrator/test_orchestrator_{kills,faults}.py
    ;;
  *)
    echo "cannot run the part '$1': it does not exist; \`make help\` lists the parts" >&2
    exit 64
    ;;
esac
