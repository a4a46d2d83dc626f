#!/bin/bash
# Runs the C, C++ and Python tests against a library built with AddressSanitizer.
# Usage: asan.sh TARGET_DIR VENV
#
# The standard library is not rebuilt: its generic code is instrumented where it is instantiated,
# and the runtime intercepts its allocations and copies. The runtime is the C compiler's, because
# Rust ships none that can be preloaded into Python.
set -euo pipefail
cd "$(dirname "$0")/.."
target=${1:?usage: asan.sh TARGET_DIR VENV}
venv=$(cd "$2" && pwd)
# Guards against a run that passes because it selected almost nothing.
minimum_tests=550
triple=$(rustc -vV | sed -n 's/^host: //p')
runtime=$(cc -print-file-name=libasan.so)
if [ ! -e "$runtime" ]; then
  echo "SKIPPED AddressSanitizer: the C compiler has no libasan.so; use gcc"
  exit 0
fi
site() { "$1/bin/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))'; }

echo "asan: building"
# The sanitizer's reports need source locations.
export CARGO_PROFILE_DEV_DEBUG=line-tables-only
CARGO_TARGET_DIR=$target RUSTC_BOOTSTRAP=1 RUSTFLAGS="-Zsanitizer=address" scripts/progress.sh \
  cargo build --target "$triple" -p tenure-c -p tenure-python --features tenure-c/inject
built=$target/$triple/debug

echo "asan: C and C++"
# The programs print the panics that they inject, so show their output only on failure.
tests/c/asan.sh "$built/libtenure.a" >"$target/c.log" 2>&1 || { tail -60 "$target/c.log"; exit 1; }

# A second environment with the instrumented extension, which borrows the tools of VENV.
rm -rf "$target/python" "$target/venv" "$target/reports"
mkdir -p "$target/python" "$target/reports"
cp -R python/tenure "$target/python/"
install -m 755 "$built/lib_core.so" "$target/python/tenure/_core.abi3.so"
"$venv/bin/python" -m venv --without-pip "$target/venv"
printf '%s\n' "$target/python" "$(site "$venv")" >"$(site "$target/venv")/asan.pth"

echo "asan: Python"
echo "SKIPPED gevent and eventlet: greenlet aborts under the preloaded AddressSanitizer runtime"
# The runtime of GCC 12 does not take its allocator's locks around fork. This test forks while the
# node's threads are starting, so a worker can inherit a held lock and hang in malloc.
# See https://github.com/llvm/llvm-project/pull/75290.
echo "SKIPPED a shared gate in gunicorn: the AddressSanitizer runtime can deadlock after a fork"
skipped="gevent or eventlet or test_shared_gate_admits_writes_after_a_reload"
# The tests that exercise the extension itself, rather than other programs or large clusters.
tests=(
  backends c_api/test_asan.py catalog cluster/test_client.py gate locks
  orchestrator/test_orchestrator{,_aio}.py runtime shards/test_shard_api.py storage
)
# Leaks do not change the exit status, because the interpreter has its own. asanlog.py finds the
# extension's by the module name (%M) in each stack frame.
options="abort_on_error=1:exitcode=0:detect_stack_use_after_return=1:strict_string_checks=1"
options+=":stack_trace_format='    #%n %p %F %L %M':log_path=$target/reports/log"
TENURE_ASAN=1 TENURE_TEST_TIME_SCALE=${TENURE_TEST_TIME_SCALE:-2} RUST_BACKTRACE=0 \
  PYTHONMALLOC=malloc LSAN_OPTIONS=max_leaks=0 ASAN_OPTIONS=$options LD_PRELOAD=$runtime \
  "$target/venv/bin/python" -m pytest --suite asan,unit,integration -q -n 3 -p no:cacheprovider \
  -k "not ($skipped)" --junitxml "$target/reports/tests.xml" \
  "${tests[@]/#/tests/python/}" ||
  [ -e "$target/reports/tests.xml" ]
"$venv/bin/python" tests/python/support/asanlog.py "$target/reports" $minimum_tests
