#!/bin/bash
# Runs the C and C++ test programs with the address and undefined-behavior sanitizers.
# Usage: asan.sh LIBRARY, where LIBRARY is the instrumented libtenure.a that scripts/asan.sh builds.
set -eu
root=$(cd "$(dirname "$0")/../.." && pwd)
library=${1:?usage: asan.sh LIBRARY}
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
# The tests panic once in every function. Printing the backtraces would take minutes.
export RUST_BACKTRACE=0

flags=(-g -O0 "-fsanitize=address,undefined" -fno-sanitize-recover=all -fno-omit-frame-pointer)
flags+=(-D_GNU_SOURCE -DTENURE_ENABLE_INJECT -I"$root/include")
system=(-lgcc_s -lutil -lrt -lpthread -lm -ldl -lc)
# A routing table is never freed, so that the host's pointer to it cannot dangle.
echo "leak:GroupGates*new" > "$out/permanent"
export LSAN_OPTIONS="suppressions=$out/permanent"
check() {
  name=$1
  program=$out/$name
  shift
  # A build that silently lost its sanitizer would prove nothing.
  nm "$program" | grep -q __asan_init || { echo "$name: not instrumented" >&2; exit 1; }
  ASAN_OPTIONS=detect_stack_use_after_return=1:strict_string_checks=1 \
    UBSAN_OPTIONS=print_stacktrace=1 "$program" "$@" ||
    { echo "$name failed" >&2; exit 1; }
}
cat > "$out/freed.c" <<'END'
#include "common.h"
int main(void) {
  tenure_error *volatile err = malloc(sizeof *err);
  free(err);
  return tenure_gate_reset((tenure_gate){0}, err) == TENURE_OK;
}
END
cc -std=c11 "${flags[@]}" -I"$root/tests/c" "$out/freed.c" "$library" -o "$out/freed" \
  "${system[@]}"
# Require the report for the first field, which Rust code stores. Without instrumentation, only the
# later memcpy of the message would be detected.
if "$out/freed" 2> "$out/freed.log" || ! grep -q "^WRITE of size 4 " "$out/freed.log" ||
  ! grep -q "bindings/c/src/error.rs" "$out/freed.log"; then
  echo "the sanitizer missed a deliberate use after free in the library" >&2
  exit 1
fi
with_directory="fence arguments_fence panics_fence"
for name in arguments verbs gates panics granter arguments_granter panics_granter orchestrator \
  arguments_groups panics_groups arguments_replica panics_replica arguments_shards panics_shards \
  orchestrator_host arguments_orchestrator panics_orchestrator process fuzz arguments_permit \
  $with_directory; do
  cc -std=c11 "${flags[@]}" "$root/tests/c/$name.c" "$library" -o "$out/$name" "${system[@]}"
done
for name in wrapper lock permits heartbeat_lease maintenance orchestrator; do
  [ $name = orchestrator ] && as=orchestrator_cpp || as=$name
  c++ -std=c++17 "${flags[@]}" "$root/tests/cpp/$name.cpp" "$library" -o "$out/$as" "${system[@]}"
done
c++ -std=c++17 "${flags[@]}" "$root/tests/cpp/gated_db.cpp" "$library" -o "$out/gated_db" \
  -lrocksdb "${system[@]}"
for name in arguments verbs gates panics granter arguments_granter panics_granter orchestrator \
  arguments_groups panics_groups arguments_replica panics_replica arguments_shards panics_shards \
  orchestrator_host arguments_orchestrator panics_orchestrator orchestrator_cpp maintenance lock \
  permits heartbeat_lease arguments_permit; do
  check $name
done
for name in $with_directory wrapper gated_db; do
  mkdir "$out/$name.d"
  check "$name" "$out/$name.d"
done
check process threads
check fuzz 1 300
