#!/bin/bash
# Runs the C and C++ test programs with ThreadSanitizer. Usage: tsan.sh TARGET_DIR
#
# The standard library is rebuilt from source, because the sanitizer cannot see synchronization in
# code that is not instrumented.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
target=${1:?usage: tsan.sh TARGET}
triple=$(rustc -vV | sed -n 's/^host: //p')
if ! runtime=$(ls "$(rustc --print sysroot)/lib/rustlib/$triple/lib/"librustc-*_rt.tsan.a) ||
  ! rustup -q component add rust-src; then
  echo "SKIPPED ThreadSanitizer: its runtime or rust-src is missing; install Rust with rustup"
  exit 0
fi
# The sanitizer's reports need source locations.
export CARGO_PROFILE_DEV_DEBUG=line-tables-only
(cd "$root" && RUSTC_BOOTSTRAP=1 RUSTFLAGS="-Zsanitizer=thread" CARGO_TARGET_DIR="$target" \
  scripts/progress.sh cargo rustc -p tenure-c -Zbuild-std --target "$triple" --lib \
  --crate-type staticlib --features inject)
library=$target/$triple/debug/libtenure.a
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT

flags=(-g -O1 -fsanitize=thread -D_GNU_SOURCE -DTENURE_ENABLE_INJECT -I"$root/include")
build() { # NAME SOURCE [LIBRARY...]
  case $2 in
    *.c) cc -std=c11 "${flags[@]}" -c "$2" -o "$out/$1.o" ;;
    *) c++ -std=c++17 "${flags[@]}" -c "$2" -o "$out/$1.o" ;;
  esac
  c++ "$out/$1.o" "$library" -Wl,--whole-archive "$runtime" -Wl,--no-whole-archive -o "$out/$1" \
    -rdynamic "${@:3}" -lgcc_s -lutil -lrt -lpthread -lm -ldl -lc
}
run() {
  name=$1
  shift
  TSAN_OPTIONS="halt_on_error=1 ${options:-}" "$out/$name" "$@" > "$out/$name.log" 2>&1 ||
    { cat "$out/$name.log"; echo "$name failed" >&2; exit 1; }
  echo "$name: no race"
}

# Prove that the sanitizer works by running a program with a deliberate race.
cat > "$out/race.c" <<'EOF'
#include <pthread.h>
static int shared;
static void *add(void *unused) { return shared++, unused; }
int main(void) {
  pthread_t thread;
  pthread_create(&thread, 0, add, 0);
  shared++;
  return pthread_join(thread, 0);
}
EOF
build race "$out/race.c"
if TSAN_OPTIONS=halt_on_error=1 "$out/race" > "$out/race.log" 2>&1 ||
  ! grep -q "data race" "$out/race.log"; then
  echo "the sanitizer missed a deliberate data race" >&2
  exit 1
fi
for name in verbs gates granter orchestrator orchestrator_host panics panics_orchestrator fuzz; do
  build $name "$root/tests/c/$name.c"
done
for name in lock maintenance permits heartbeat_lease; do
  build $name "$root/tests/cpp/$name.cpp"
done
for name in verbs gates granter orchestrator orchestrator_host panics panics_orchestrator lock \
  maintenance permits heartbeat_lease; do
  run $name
done
run fuzz 1 300

# RocksDB is not instrumented, so its own accesses would appear to be unsynchronized.
build gated_db "$root/tests/cpp/gated_db.cpp" -lrocksdb
mkdir "$out/databases"
options=ignore_interceptors_accesses=1 run gated_db "$out/databases"
echo "tsan: passed"
