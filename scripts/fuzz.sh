#!/bin/bash
# Runs libFuzzer on the decoders and on the C API. Usage: fuzz.sh SECONDS [TARGET ...]
# Works on the stable toolchain, because LLVM's own pass adds the instrumentation. A failing input
# is saved in tests/fuzz/corpus/TARGET, where it becomes a regression test.
set -euo pipefail
cd "$(dirname "$0")/.."
seconds=$1
shift
host=$(rustc -vV | sed -n 's/^host: //p')
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}/fuzz"
export RUSTFLAGS="--cfg tenure_fuzz -Cdebug-assertions -Copt-level=${FUZZ_OPT_LEVEL:-2} \
-Ccodegen-units=1 -Cpasses=sancov-module \
-Cllvm-args=-sanitizer-coverage-level=3 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
-Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares"
scripts/progress.sh cargo build --locked --manifest-path tests/fuzz/Cargo.toml --target "$host"
program=$CARGO_TARGET_DIR/$host/debug/tenure-fuzz
targets=("$@")
if [ ${#targets[@]} = 0 ]; then
  mapfile -t targets < <(sed -n '/TARGETS/,/^];/s/.*name: "\([a-z_]*\)".*/\1/p' src/testing/fuzz.rs)
  targets+=(calls sql resp)
fi
# Unoptimized, a valid conversation can take several seconds.
timeout=10
if [ "${FUZZ_OPT_LEVEL:-2}" = 0 ]; then timeout=120; fi
status=0
for target in "${targets[@]}"; do
  work=$CARGO_TARGET_DIR/corpus/$target
  mkdir -p "$work" "tests/fuzz/corpus/$target"
  log=$work.log
  echo "fuzz: $target, $seconds s"
  result=passed
  if ! TENURE_FUZZ_TARGET=$target TENURE_FUZZ_SEEDS=$work "$program" "$work" \
    "tests/fuzz/corpus/$target" -max_total_time="$seconds" -max_len=16384 \
    -rss_limit_mb=1024 -malloc_limit_mb=64 -timeout="$timeout" -print_final_stats=1 \
    -artifact_prefix="tests/fuzz/corpus/$target/" >"$log" 2>&1; then
    grep -A1 "panicked" "$log" || true
    tail -40 "$log"
    echo "REPLAY make test-all PARTS=fuzz TARGETS=$target"
    result=failed status=1
  fi
  rmdir --ignore-fail-on-non-empty "tests/fuzz/corpus/$target"
  executions=$(sed -n 's/^stat::number_of_executed_units: *//p' "$log")
  memory=$(sed -n 's/^stat::peak_rss_mb: *//p' "$log")
  # So few inputs reach little beyond the corpus.
  if [ $result = passed ] && [ "$executions" -lt 1000 ]; then result=inconclusive; fi
  echo "RESULT $result fuzz $target: $executions executions in $seconds s, $memory MB peak RSS"
done
exit $status
